//! How nodes reach each other: openraft's requests ([`Peers`](super::peers::Peers)), and nodes' own,
//! over TCP.
//!
//! ```text
//! Transport: Peers -> Link (a lane to one node) -> Outbox -> socket
//!            socket -> Reader -> Session (serving) -> the group, a PeerHandler, the Receiver
//! ```
//!
//! A node listens at one port. To each peer it makes up to five connections, one a [`lane`], so
//! that votes and heartbeats wait behind nothing, and a leader may make one more for when its core
//! is busy ([`repeater`]); requests go from the side that connected, answers come back. Each begins
//! with a [`handshake`] by which both show that they know the cluster's secret; without one, who
//! comes from another machine is refused ([`admission`]). What follows is encrypted by certificates, or by
//! keys that come of the secret ([`noise`]).
//!
//! Invariants
//! - Requests on one lane to one node arrive in the order they were made, or not at all.
//! - A request ends as answered, as refused, as surely not sent, or as unanswered: then it may have
//!   been served.
//! - Nothing is believed of a connection before its handshake, and nothing of a frame before its
//!   checksum. No bytes make this node panic, or take more memory than came.
//! - An append is answered once it is on disk, a heartbeat once it was heard.
//! - A checkpoint reaches the group when it is whole, and not before.
//! - Every queue has a bound: bytes to a node, requests in flight, requests served, strangers.
//! - Strangers take no member's place: members are connected before they need it ([`warm`]), and who comes
//!   from where a member was has places of his own.
//!
//! Not done here: repeating requests (openraft does, and whoever calls), finding nodes
//! (`discovery/`), and noticing that certificates were renewed (a node reads them at its start).

mod admission;
mod architecture;
mod channel;
mod connection;
mod connections;
mod counters;
mod frame;
mod handshake;
mod lane;
mod link;
mod noise;
mod receiving;
mod repeater;
mod requests;
pub mod response;
mod sending;
mod serving;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod tls_tests;
mod transport;
mod warm;

use std::fmt;

use bytes::Bytes;
use futures::future::LocalBoxFuture;

pub use admission::Admission;
pub use architecture::Architecture;
pub use channel::PeerCertificates;
pub use connections::PeerConnection;
pub use counters::TransportCounters;
pub use transport::{Transport, TransportOptions};

/// Why a call to a node brought nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CallError {
    /// The request did not leave this node: it was surely not served.
    NotSent(String),
    /// No answer came: it may have been served.
    NoResponse(String),
    /// The node says no, and why: as its [`PeerHandler`] has it.
    Refused(String),
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CallError::NotSent(reason) => write!(f, "not sent: {reason}"),
            CallError::NoResponse(reason) => write!(f, "no answer: {reason}"),
            CallError::Refused(reason) => write!(f, "refused: {reason}"),
        }
    }
}

impl std::error::Error for CallError {}

/// Answers what other nodes ask of this one.
pub trait PeerHandler {
    /// A request of node `from`. The call itself runs in the order of arrival and must not wait;
    /// its future may take its time, and goes on when the asking side is gone.
    ///
    /// # Errors
    /// The text that the asking side gets in [`CallError::Refused`].
    fn call(&self, from: u64, request: Bytes) -> LocalBoxFuture<'static, Result<Bytes, String>>;
}
