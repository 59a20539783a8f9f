//! This node among others: how it becomes a member, what nodes ask of each other beside Raft's own
//! requests, how a node sees its cluster.
//!
//! All of it lives on the Raft core, but for the view, which is plain data.
//!
//! Not done here: Raft, and the connections between nodes (`crate::raft`).

pub mod access_reports;
pub mod acks;
pub mod bootstrap;
pub mod bootstrap_guard;
mod change;
pub mod cluster_id;
pub mod conditions;
pub mod digests;
pub mod event_log;
pub mod group_map;
pub mod membership;
mod membership_rpc;
mod presence;
pub mod probe;
pub mod raft_reply;
mod removal;
pub mod reply;
pub mod rpc;
pub mod sentinel;
pub mod topology;
pub mod view;
pub mod withheld_vote;
