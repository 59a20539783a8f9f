//! Statistics of the transport between nodes.

use std::cell::Cell;

/// Totals since the transport started listening.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TransportCounters {
    /// Connections dropped before authentication: by the peer, or for a protocol error, a wrong secret, a timeout, or
    /// too many pending handshakes.
    pub unauthenticated_connections_dropped: u64,
    /// The subset of `unauthenticated_connections_dropped` that had a wrong secret.
    pub wrong_secret_connections: u64,
    /// Connections of accepted peers that wanted another node at this address. Counted only on a node that is set up
    /// for peers on other machines, because unrelated local clusters often reuse a port.
    pub wrong_node_connections: u64,
    /// Authenticated connections dropped for a protocol error.
    pub protocol_errors: u64,
    /// Connections to peers that were re-established.
    pub reconnects: u64,
    pub bytes_sent: u64,
    pub bytes_received: u64,
    /// Checkpoints that were fully sent and installed.
    pub checkpoints_sent: u64,
    /// Bytes of checkpoint chunks sent.
    pub checkpoint_bytes_sent: u64,
    /// Bytes of checkpoint chunks received and stored.
    pub checkpoint_bytes_received: u64,
    /// Checkpoint chunks that did not have to be sent again, because the transfer was resumed after a connection broke.
    pub checkpoint_chunks_resumed: u64,
}

#[derive(Default)]
pub(super) struct Counters(Cell<TransportCounters>);

impl Counters {
    pub(super) fn snapshot(&self) -> TransportCounters {
        self.0.get()
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut TransportCounters)) {
        let mut counters = self.0.get();
        change(&mut counters);
        self.0.set(counters);
    }

    pub(super) fn record_sent(&self, bytes: usize) {
        self.update(|counters| counters.bytes_sent += bytes as u64);
    }

    pub(super) fn record_received(&self, bytes: usize) {
        self.update(|counters| counters.bytes_received += bytes as u64);
    }
}
