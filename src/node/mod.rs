//! The engine: joins the shards and Raft, and is what a connection, an HTTP handler or an
//! embedding application talks to.
//!
//! | folder | what it does |
//! |---|---|
//! | `turn` | a core's work, turn after turn, from the start to the stop |
//! | `request` | what becomes of a request |
//! | `core` | what a core owns, and what cores tell each other |
//! | `order` | batches into log entries, entries into deliveries |
//! | `pubsub` | who listens to what, and messages on their way |
//! | `eventual` | databases without a log, between the nodes |
//! | `tracking` | who has read what, and is told when it changes |
//! | `raft_core` | what one core has besides: the group, the log, checkpoints |
//! | `cluster` | this node among others |
//! | `replicas` | servers of Redis that follow this node |
//!
//! Invariants
//! - Every change of a keyspace is a mutation in a batch; there is no other way.
//! - Replies leave a connection in the order of its requests.
//! - A connection's read that stands behind its own write runs behind it: it travels with the
//!   batch. A write that stands behind a read on another core waits for that read.
//! - What one core has between its connections and the log, or a read index, is bounded in bytes;
//!   past the bound, connections are not read.
//! - The sequencer delivers entries, and reads between entries, to all shards in one order.
//!
//! Not done here: sockets (`server/`), an application's calls (`embed/`), agreement (`raft/`).

mod cluster;
mod core;
mod event_loop;
mod order;
mod raft_core;
mod raft_status;
mod request;

pub use cluster::view::{Change, ClusterCounters, ClusterView, DigestView, Indexes, MemberView};
pub use core::engine::Engine;
pub use core::event::Event;
pub use core::message::Message;
pub use core::shared::Shared;
#[cfg(feature = "sim")]
#[doc(hidden)]
pub use event_loop::simulated;
pub use event_loop::{Core, Front, Running, start};
pub use order::sequencer::Sequencer;
pub use raft_core::recover;
pub use request::dispatch::{Flow, Resolved};

/// The path under which released versions name the type of `embed::Parts::layout`.
pub use crate::layout::Layout;
