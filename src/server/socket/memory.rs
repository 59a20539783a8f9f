//! Enforces `maxmemory-clients`: accounts for the connections' buffers as they grow, and evicts the largest clients.
//!
//! The limit is for the node, but a core can close only its own connections. So a core leaves an excess to the cores
//! that have larger clients, as far as their clients' memory covers it. A sleeping core acts at its next tick.
//!
//! Replicas and clients with `CLIENT NO-EVICT` are neither counted nor evicted.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::base::limits::CLIENT_MEMORY_SLACK_BYTES;
use crate::base::sync::Mutex;

use super::connections::Connections;

/// The client memory of all cores.
#[derive(Debug, Default)]
pub(super) struct NodeClientMemory {
    bytes: AtomicUsize,
    cores: Mutex<Vec<Arc<PublishedUsage>>>,
}

/// One core's client memory, to within [`CLIENT_MEMORY_SLACK_BYTES`].
#[derive(Debug, Default)]
struct PublishedUsage {
    bytes: AtomicUsize,
    largest_client_bytes: AtomicUsize,
}

/// The memory of one core's connections.
#[derive(Debug)]
pub(super) struct ClientMemory {
    bytes: usize,
    published_bytes: usize,
    /// An upper bound, which is exact after an eviction.
    largest_client_bytes: usize,
    published: Arc<PublishedUsage>,
    node: Arc<NodeClientMemory>,
}

impl ClientMemory {
    pub fn new(node: Arc<NodeClientMemory>) -> ClientMemory {
        let published = Arc::<PublishedUsage>::default();
        node.cores.lock().push(published.clone());
        ClientMemory {
            bytes: 0,
            published_bytes: 0,
            largest_client_bytes: 0,
            published,
            node,
        }
    }

    /// Records that a connection's memory changed from `before` to `after` bytes.
    #[inline]
    pub fn update(&mut self, before: usize, after: usize) {
        self.bytes = self.bytes + after - before;
        self.largest_client_bytes = self.largest_client_bytes.max(after);
        if self.bytes.abs_diff(self.published_bytes) >= CLIENT_MEMORY_SLACK_BYTES {
            self.publish();
        }
    }

    fn publish(&mut self) {
        // A decrease is added as a wrapped difference; the total itself never wraps.
        let added = self.bytes.wrapping_sub(self.published_bytes);
        self.node.bytes.fetch_add(added, Relaxed);
        self.published_bytes = self.bytes;
        self.published.bytes.store(self.bytes, Relaxed);
        let largest = &self.published.largest_client_bytes;
        largest.store(self.largest_client_bytes, Relaxed);
    }

    #[inline]
    fn node_bytes(&self) -> usize {
        self.node.bytes.load(Relaxed) + self.bytes - self.published_bytes
    }

    /// Whether the node would be over `bytes_max` even without the cores that have a client larger than `client_bytes`.
    fn must_evict(&self, client_bytes: usize, bytes_max: usize) -> bool {
        let cores = self.node.cores.lock();
        let left_to_others: usize = cores
            .iter()
            .filter(|core| !Arc::ptr_eq(core, &self.published))
            .filter(|core| core.largest_client_bytes.load(Relaxed) > client_bytes)
            .map(|core| core.bytes.load(Relaxed))
            .sum();
        client_bytes > 0 && self.node_bytes().saturating_sub(left_to_others) > bytes_max
    }
}

impl Connections {
    /// Updates the accounting of a connection whose buffers are about to grow by `growth_bytes`.
    #[inline]
    pub(super) fn account_memory(&mut self, id: u64, growth_bytes: usize) {
        if let Some(connection) = self.get(id) {
            let bytes = match connection.is_evictable() {
                true => connection.memory_bytes() + growth_bytes,
                false => 0,
            };
            let before = std::mem::replace(&mut connection.accounted_memory_bytes, bytes);
            if bytes != before {
                self.memory.update(before, bytes);
            }
        }
    }

    #[inline]
    pub(super) fn enforce_memory_limit(&mut self) {
        let bytes_max = self.limits.memory_bytes_max;
        if bytes_max > 0 && self.memory.node_bytes() > bytes_max {
            self.evict_clients(bytes_max);
        }
    }

    /// Frees the empty buffers, and then closes connections, largest first, while the limit is exceeded.
    #[cold]
    fn evict_clients(&mut self, bytes_max: usize) {
        let memory = &self.memory;
        if !memory.must_evict(memory.largest_client_bytes, bytes_max) {
            return;
        }
        let mut by_size = Vec::new();
        for id in self.connection_ids() {
            let Some(connection) = self.get(id) else {
                continue;
            };
            connection.release_buffers();
            self.account_memory(id, 0);
            by_size.extend(self.get(id).map(|one| (one.accounted_memory_bytes, id)));
        }
        by_size.sort_unstable();
        while let Some((bytes, id)) =
            by_size.pop_if(|(bytes, _)| self.memory.must_evict(*bytes, bytes_max))
        {
            tracing::warn!(
                client = self.get(id).map(|one| &one.client.session.address),
                bytes,
                "client evicted: maxmemory-clients exceeded, and it had the largest buffers"
            );
            self.counters.connections_evicted += 1;
            self.abort(id);
            self.account_memory(id, 0);
        }
        self.memory.largest_client_bytes = by_size.last().map_or(0, |(bytes, _)| *bytes);
        self.memory.publish();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: usize = 1 << 20;

    fn two_cores() -> [ClientMemory; 2] {
        let node = Arc::<NodeClientMemory>::default();
        [node.clone(), node].map(ClientMemory::new)
    }

    #[test]
    fn a_core_sees_its_own_small_changes_and_the_large_ones_of_others() {
        let [mut one, mut other] = two_cores();
        one.update(0, CLIENT_MEMORY_SLACK_BYTES - 1);
        assert_eq!(one.node_bytes(), CLIENT_MEMORY_SLACK_BYTES - 1);
        assert_eq!(other.node_bytes(), 0);
        one.update(7, 8);
        other.update(0, 3 * CLIENT_MEMORY_SLACK_BYTES);
        assert_eq!(other.node_bytes(), 4 * CLIENT_MEMORY_SLACK_BYTES);
        one.update(CLIENT_MEMORY_SLACK_BYTES, 0);
        assert_eq!(other.node_bytes(), 3 * CLIENT_MEMORY_SLACK_BYTES);
    }

    #[test]
    fn small_clients_are_spared_while_evicting_another_cores_large_one_suffices() {
        let [mut crowded, mut other] = two_cores();
        other.update(0, 30 * MB);
        (0..20).for_each(|_| crowded.update(0, MB));
        assert!(other.must_evict(30 * MB, 40 * MB));
        assert!(!crowded.must_evict(MB, 40 * MB));
        (0..21).for_each(|_| crowded.update(0, MB));
        assert!(crowded.must_evict(MB, 40 * MB));
    }
}
