//! How the limit of open files (`ulimit -n`) is divided between the node and its listeners.
//!
//! The highest descriptor numbers are a reserve for files and peer connections. The kernel always assigns the lowest
//! free number, so a listener stays out of the reserve by closing any connection whose number lies in it. That needs no
//! counting, and works even if other nodes or an embedding application open descriptors in the same process. Below the
//! reserve, each listener has a quota, so that one listener cannot starve another.

/// The reserve is an eighth of the limit, within these bounds. The minimum covers the peer connections of a five-node
/// cluster and the files of a checkpoint. The maximum covers fjall's file cache and the peer connections of the largest
/// cluster with several Raft groups.
pub const DESCRIPTORS_RESERVED_MIN: usize = 32;
pub const DESCRIPTORS_RESERVED_MAX: usize = 4096;

/// Descriptors that an idle node holds (standard streams, fjall files, log segments, peer connections), and those that
/// each event-loop thread adds (io_uring instances, wakeup descriptors, listening sockets).
const DESCRIPTORS_PER_NODE: usize = 40;
const DESCRIPTORS_PER_CORE: usize = 8;

/// Descriptors just below the reserve that RESP listeners leave to HTTP health probes. They are needed because a burst
/// of connections can exceed a RESP listener's quota while the connections are queued for the TLS handshake thread or
/// for another event-loop thread.
pub const DESCRIPTORS_FOR_HEALTH_PROBES: usize = 4;

/// The maximum number of HTTP requests that may wait without a time limit: event streams and blocking commands. A
/// connection takes about 10 KB.
pub const HTTP_LONG_REQUESTS_MAX: usize = 1024;

/// The maximum number of connections that one listener accepts per event-loop iteration: enough to accept many clients
/// that reconnect at once within a few iterations.
pub const ACCEPTS_PER_ITERATION_MAX: usize = 256;

/// Divides the limit of open files among the node's listeners and files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DescriptorBudget {
    pub limit: usize,
}

impl DescriptorBudget {
    /// The size of the reserve, which client connections may not use.
    pub fn reserve_size(self) -> usize {
        (self.limit / 8).clamp(DESCRIPTORS_RESERVED_MIN, DESCRIPTORS_RESERVED_MAX)
    }

    /// Whether a new connection's descriptor number lies below the reserve, with at least `spare` descriptors in
    /// between.
    pub fn is_below_reserve(self, descriptor: i32, spare: usize) -> bool {
        descriptor as usize + spare + self.reserve_size() < self.limit
    }

    /// Maximum number of HTTP event streams and blocking commands.
    pub fn http_long_requests(self) -> usize {
        HTTP_LONG_REQUESTS_MAX.min(self.limit / 8)
    }

    /// Maximum number of HTTP requests other than health checks. Long ones leave an eighth more to the others.
    pub fn http_requests(self) -> usize {
        self.http_long_requests() + self.http_long_requests().div_ceil(8)
    }

    /// Maximum number of HTTP connections. At the limit, a new one evicts the one that has been idle longest. Other
    /// requests cannot occupy all of them, so a health check always gets in.
    pub fn http_connections(self) -> usize {
        self.http_requests() + self.http_long_requests().div_ceil(8)
    }

    /// The number of descriptors that HTTP connections may use. A pub/sub subscriber also holds one end of a socket
    /// pair, whose other end counts as a RESP client.
    pub fn http_descriptors(self) -> usize {
        self.http_connections() + self.http_long_requests()
    }

    /// Maximum number of concurrent TLS handshakes with clients.
    pub fn tls_handshakes(self) -> usize {
        (self.limit / 8).clamp(1, super::TLS_HANDSHAKES_MAX)
    }

    /// The maximum number of unauthenticated connections on the peer port. It applies separately to known member
    /// addresses and to unknown ones. Even members' connections start unauthenticated, so these connections come out of
    /// the reserve: both kinds together may use a quarter of it.
    pub fn unauthenticated_peers(self) -> usize {
        super::PEER_PENDING_HANDSHAKES_MAX.min(self.reserve_size() / 8)
    }

    /// The number of checkpoint SST files that fjall keeps open: a quarter of the reserve, clamped between fjall's
    /// minimum and its default.
    pub fn cached_sst_files_max(self) -> usize {
        (self.reserve_size() / 4).clamp(10, 900)
    }

    /// The largest `maxclients` that fits on a node with `cores` event-loop threads, whose HTTP connections and TLS
    /// handshakes may take `other_quotas` descriptors. The result may be 0.
    pub fn clients_max(self, cores: usize, other_quotas: usize) -> usize {
        let fixed = DESCRIPTORS_PER_NODE + DESCRIPTORS_PER_CORE * cores;
        self.limit
            .saturating_sub(self.reserve_size() + fixed + other_quotas)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listener_quotas_stay_out_of_the_descriptor_reserve() {
        for limit in [256, 1024, 4096, 65_536, 1 << 30] {
            let budget = DescriptorBudget { limit };
            let other_quotas = budget.http_descriptors() + budget.tls_handshakes();
            let clients = budget.clients_max(2, other_quotas);
            assert!(clients > 0, "{limit}");
            assert!(budget.is_below_reserve((clients + DESCRIPTORS_PER_NODE) as i32, other_quotas));
            assert!(!budget.is_below_reserve((limit - budget.reserve_size()) as i32, 0));
            assert!(budget.unauthenticated_peers() * 2 <= budget.reserve_size() / 4);
        }
        assert_eq!(DescriptorBudget { limit: 16 }.clients_max(1, 0), 0);
    }
}
