//! Cluster management: bootstrap, membership changes, the RPCs that nodes exchange in addition to Raft's, and this
//! node's view of the cluster.
//!
//! Everything here runs on the Raft core (the thread that runs Raft). Only the cluster view, which is plain data, is
//! also used on other threads.
//!
//! Raft itself and the connections between nodes are in `crate::raft`.

pub mod access_reports;
pub mod acks;
pub mod bootstrap;
pub mod bootstrap_guard;
mod change;
pub mod checkpoint_turn;
pub mod cluster_id;
pub mod conditions;
pub mod digests;
mod earlier_release;
pub mod edited_settings;
pub mod event_log;
pub mod group_map;
pub mod group_time;
pub mod info_requests;
pub mod initial_settings;
pub mod late_settings;
pub mod membership;
mod membership_rpc;
pub mod move_report;
mod moved_members;
mod presence;
pub mod probe;
pub mod raft_reply;
mod read_index;
pub mod referral;
mod rejoin;
mod removal;
pub mod reply;
mod rival;
pub mod rpc;
pub mod sentinel;
pub mod settle;
pub mod standalone;
pub mod subscribe_rounds;
mod time_estimate;
pub mod topology;
pub mod view;
pub mod withheld_vote;
pub mod witness_users;
