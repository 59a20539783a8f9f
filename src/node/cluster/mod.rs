//! This node among others: how it becomes a member, what nodes ask of each other beside Raft's own
//! requests, how a node sees its cluster.
//!
//! All of it lives on the Raft core, but for the view, which is plain data.
//!
//! Not done here: Raft, and the connections between nodes (`crate::raft`).

pub mod abroad;
mod answering;
mod change;
pub mod chronicle;
pub mod cluster_id;
pub mod copies;
pub mod digests;
mod estranged;
pub mod founding;
pub mod membership;
mod message_queue;
mod presence;
pub mod raft_reply;
pub mod relay;
pub mod reply;
pub mod sentinel;
pub mod survey;
pub mod touches;
pub mod troubles;
mod versions;
pub mod view;
