//! Lists the connections to other nodes, for `CLUSTER LINKS`.

use std::time::Instant;

use super::connection::Outbox;
use super::transport::Transport;

/// An authenticated connection to or from another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerConnection {
    pub node_id: u64,
    /// Whether the connection is outbound: this node opened it and sends the requests.
    pub is_own: bool,
    /// The connection's age in milliseconds.
    pub age_ms: u64,
    /// Bytes waiting to be sent.
    pub queued_bytes: usize,
    /// The allocated size of the send buffer.
    pub room_bytes: usize,
}

impl PeerConnection {
    pub(super) fn new(node_id: u64, is_outbound: bool, since: Instant, outbox: &Outbox) -> Self {
        PeerConnection {
            node_id,
            is_own: is_outbound,
            age_ms: since.elapsed().as_millis() as u64,
            queued_bytes: outbox.len(),
            room_bytes: outbox.capacity(),
        }
    }
}

impl Transport {
    /// All peer connections, ordered by node id, outbound first.
    pub fn connections(&self) -> Vec<PeerConnection> {
        let links = self.0.links.borrow();
        let accepted = self.0.inbound.borrow();
        let outbound = links.values().filter_map(|link| link.connection());
        let inbound = accepted.values().filter_map(|connection| {
            let from = connection.peer_id?;
            Some(PeerConnection::new(
                from,
                false,
                connection.accepted_at,
                &connection.outbox,
            ))
        });
        let mut all: Vec<PeerConnection> = outbound.chain(inbound).collect();
        all.sort_by_key(|connection| {
            (
                connection.node_id,
                !connection.is_own,
                u64::MAX - connection.age_ms,
            )
        });
        all
    }
}
