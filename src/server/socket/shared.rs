//! Client state shared by all cores (event-loop threads): id allocation, the client count, total buffer memory, and
//! subscribers to connection events.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use crate::base::limits::CLIENT_MEMORY_SLACK_BYTES;
use crate::base::sync::Mutex;

use super::events::{ConnectionEvent, ConnectionEvents};

/// The client counters that all cores share.
#[derive(Debug, Clone, Default)]
pub struct SharedClients(Arc<SharedClientsInner>);

#[derive(Debug, Default)]
struct SharedClientsInner {
    /// The last client id assigned.
    last_client_id: AtomicU64,
    client_count: AtomicUsize,
    memory_bytes: AtomicUsize,
    is_watched: AtomicBool,
    watchers: Mutex<Vec<Weak<ConnectionEvents>>>,
}

impl SharedClients {
    /// SharedClientsInner one more client. Returns false if `clients_max` is reached.
    pub(super) fn try_add_client(&self, clients_max: usize) -> bool {
        let is_admitted = self.0.client_count.fetch_add(1, Ordering::Relaxed) < clients_max;
        if !is_admitted {
            self.remove_client();
        }
        is_admitted
    }

    /// Subscribes to connection events for as long as the returned `Arc` is alive.
    pub fn watch(&self) -> Arc<ConnectionEvents> {
        let connection_events = Arc::<ConnectionEvents>::default();
        let mut watchers = self.0.watchers.lock();
        watchers.push(Arc::downgrade(&connection_events));
        self.0.is_watched.store(true, Ordering::Relaxed);
        connection_events
    }

    /// Sends an event to all watchers.
    pub(super) fn notify(&self, event: impl FnOnce() -> ConnectionEvent) {
        if !self.0.is_watched.load(Ordering::Relaxed) {
            return;
        }
        let event = event();
        let mut watchers = self.0.watchers.lock();
        watchers.retain(|watcher| {
            let watches = watcher.upgrade();
            watches.map(|watcher| watcher.add(event.clone())).is_some()
        });
        let is_watched = !watchers.is_empty();
        self.0.is_watched.store(is_watched, Ordering::Relaxed);
    }

    /// Allocates a `CLIENT ID` that is unique on this node.
    pub fn next_client_id(&self) -> u64 {
        self.0.last_client_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub(super) fn remove_client(&self) {
        self.0.client_count.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The buffer memory of one core's connections, as accounted for `maxmemory-clients`.
#[derive(Debug, Default)]
pub(super) struct ClientMemory {
    bytes: usize,
    /// This core's current contribution to the shared total.
    published_bytes: usize,
}

impl ClientMemory {
    /// Records that a connection's memory changed from `before` to `after` bytes.
    #[inline]
    pub fn update(&mut self, before: usize, after: usize) {
        self.bytes = self.bytes + after - before;
    }

    /// Updates the shared total if this core's usage changed by at least `CLIENT_MEMORY_SLACK_BYTES`, and then returns
    /// the approximate total. Otherwise returns `None`.
    #[inline]
    pub fn publish(&mut self, shared: &SharedClients) -> Option<usize> {
        if self.bytes.abs_diff(self.published_bytes) < CLIENT_MEMORY_SLACK_BYTES {
            return None;
        }
        let (published, bytes) = (self.published_bytes, self.bytes);
        self.published_bytes = bytes;
        // A decrease is added as a wrapped difference; the total itself never wraps.
        let added = bytes.wrapping_sub(published);
        let before = shared.0.memory_bytes.fetch_add(added, Ordering::Relaxed);
        Some(before.wrapping_add(added))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_memory_total_sums_all_cores_and_ignores_small_changes() {
        let shared = SharedClients::default();
        let (mut one, mut other) = (ClientMemory::default(), ClientMemory::default());
        one.update(0, CLIENT_MEMORY_SLACK_BYTES - 1);
        assert_eq!(one.publish(&shared), None);
        one.update(7, 8);
        assert_eq!(one.publish(&shared), Some(CLIENT_MEMORY_SLACK_BYTES));
        other.update(0, 3 * CLIENT_MEMORY_SLACK_BYTES);
        assert_eq!(other.publish(&shared), Some(4 * CLIENT_MEMORY_SLACK_BYTES));
        one.update(CLIENT_MEMORY_SLACK_BYTES, 0);
        assert_eq!(one.publish(&shared), Some(3 * CLIENT_MEMORY_SLACK_BYTES));
        assert!(shared.try_add_client(1) && !shared.try_add_client(1));
        shared.remove_client();
        assert!(shared.try_add_client(1));
        assert!(shared.next_client_id() < shared.next_client_id());
    }
}
