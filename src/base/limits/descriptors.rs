//! How the limit of open files (`ulimit -n`) is divided between the node and its listeners.
//!
//! The highest descriptor numbers are a reserve for files and peer links. The kernel always assigns the lowest
//! free number, so a listener keeps out of the reserve by closing a connection whose number lies in it. That needs
//! no counting, and holds with several nodes in a process and beside an application's descriptors. The shares
//! below the reserve keep one listener from starving another.

/// The reserve is an eighth of the limit, within these bounds. The minimum covers the links of five nodes and the files
/// of a checkpoint. The maximum covers fjall's file cache and the links of the largest partitioned cluster.
pub const DESCRIPTORS_RESERVED_MIN: usize = 32;
pub const DESCRIPTORS_RESERVED_MAX: usize = 4096;

/// Descriptors that an idle node holds (standard streams, databases, log segments, peer links), and those that
/// each core adds (rings, wake-ups, listeners).
const DESCRIPTORS_PER_NODE: usize = 40;
const DESCRIPTORS_PER_CORE: usize = 8;

/// Descriptors just below the reserve that RESP listeners leave to HTTP health probes. A burst of connections exceeds
/// its listener's share while it is queued for the handshake thread or for another core.
pub const DESCRIPTORS_FOR_PROBES: usize = 4;

/// Concurrent HTTP connections. Each takes about 10 KB; a browser opens six. One more evicts the longest idle one.
pub const HTTP_CONNECTIONS_MAX: usize = 1024;

/// Connections that one listener accepts per iteration: a reconnecting fleet is served within a few iterations.
pub const ACCEPTS_PER_ITERATION_MAX: usize = 256;

/// Divides the limit of open files among the node's listeners and files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DescriptorBudget {
    pub limit: usize,
}

impl DescriptorBudget {
    /// Descriptors that no client's connection may keep.
    pub fn reserved(self) -> usize {
        (self.limit / 8).clamp(DESCRIPTORS_RESERVED_MIN, DESCRIPTORS_RESERVED_MAX)
    }

    /// Whether a new connection's descriptor leaves the reserve and `spare` more for others.
    pub fn leaves_reserve(self, descriptor: i32, spare: usize) -> bool {
        descriptor as usize + spare + self.reserved() < self.limit
    }

    /// Maximum number of concurrent HTTP connections.
    pub fn http_connections(self) -> usize {
        HTTP_CONNECTIONS_MAX.min(self.limit / 8)
    }

    /// Descriptors that HTTP connections may use. A subscriber also has a socket pair, whose other end counts as a
    /// client.
    pub fn http_descriptors(self) -> usize {
        2 * self.http_connections()
    }

    /// Maximum number of concurrent TLS handshakes with clients.
    pub fn tls_handshakes(self) -> usize {
        (self.limit / 8).clamp(1, super::TLS_HANDSHAKES_MAX)
    }

    /// Unauthenticated connections on the peer port, for each of the two classes (known and unknown addresses).
    /// Members' connections start unauthenticated, so together they may use a quarter of the reserve.
    pub fn unauthenticated_peers(self) -> usize {
        super::PEER_UNAUTHENTICATED_MAX.min(self.reserved() / 8)
    }

    /// Table files of checkpoints that fjall keeps open: a quarter of the reserve, between fjall's minimum and its
    /// default.
    pub fn cached_files(self) -> usize {
        (self.reserved() / 4).clamp(10, 900)
    }

    /// The largest `maxclients` of a node whose other listeners take `shares` descriptors. The result may be 0.
    pub fn clients(self, cores: usize, shares: usize) -> usize {
        let fixed = DESCRIPTORS_PER_NODE + DESCRIPTORS_PER_CORE * cores;
        self.limit.saturating_sub(self.reserved() + fixed + shares)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_shares_together_stay_below_the_reserve() {
        for limit in [256, 1024, 4096, 65_536, 1 << 30] {
            let budget = DescriptorBudget { limit };
            let shares = budget.http_descriptors() + budget.tls_handshakes();
            let clients = budget.clients(2, shares);
            assert!(clients > 0, "{limit}");
            assert!(budget.leaves_reserve((clients + DESCRIPTORS_PER_NODE) as i32, shares));
            assert!(!budget.leaves_reserve((limit - budget.reserved()) as i32, 0));
            assert!(budget.unauthenticated_peers() * 2 <= budget.reserved() / 4);
        }
        assert_eq!(DescriptorBudget { limit: 16 }.clients(1, 0), 0);
    }
}
