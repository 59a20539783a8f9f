//! What the clients of all cores count together: their numbers, how many are connected, and what
//! memory their connections take; and who watches them come and go.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use crate::limits::CLIENT_MEMORY_SLACK_BYTES;
use crate::sync::Mutex;

use super::events::{ConnectionEvent, ConnectionEvents};

/// Shared by all cores.
#[derive(Debug, Clone, Default)]
pub struct SharedClients(Arc<Counts>);

#[derive(Debug, Default)]
struct Counts {
    /// The last number that a client got.
    last_client_id: AtomicU64,
    clients: AtomicUsize,
    bytes: AtomicUsize,
    is_watched: AtomicBool,
    watchers: Mutex<Vec<Weak<ConnectionEvents>>>,
}

impl SharedClients {
    /// Counts one more client, unless there are `clients_max`.
    pub(super) fn try_add_client(&self, clients_max: usize) -> bool {
        let is_admitted = self.0.clients.fetch_add(1, Ordering::Relaxed) < clients_max;
        if !is_admitted {
            self.remove_client();
        }
        is_admitted
    }

    /// Connections that come and go from now on, as long as somebody has this.
    pub fn watch(&self) -> Arc<ConnectionEvents> {
        let connection_events = Arc::<ConnectionEvents>::default();
        let mut watchers = self.0.watchers.lock();
        watchers.push(Arc::downgrade(&connection_events));
        self.0.is_watched.store(true, Ordering::Relaxed);
        connection_events
    }

    /// Tells those who watch.
    pub(super) fn notify(&self, event: impl FnOnce() -> ConnectionEvent) {
        if !self.0.is_watched.load(Ordering::Relaxed) {
            return;
        }
        let event = event();
        let mut watchers = self.0.watchers.lock();
        watchers.retain(|one| {
            let watches = one.upgrade();
            watches.map(|one| one.add(event.clone())).is_some()
        });
        let is_watched = !watchers.is_empty();
        self.0.is_watched.store(is_watched, Ordering::Relaxed);
    }

    /// A number that no client of this node had before: what `CLIENT ID` tells.
    pub fn next_client_id(&self) -> u64 {
        self.0.last_client_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub(super) fn remove_client(&self) {
        self.0.clients.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Memory of one core's connections.
#[derive(Debug, Default)]
pub(super) struct ClientMemory {
    bytes: usize,
    /// What of it the others know.
    published_bytes: usize,
}

impl ClientMemory {
    /// A connection that counted with `before` bytes counts with `after` now.
    #[inline]
    pub fn update(&mut self, before: usize, after: usize) {
        self.bytes = self.bytes + after - before;
    }

    /// Bytes that the connections of all cores take, about; where the others were told anew.
    #[inline]
    pub fn publish(&mut self, shared: &SharedClients) -> Option<usize> {
        if self.bytes.abs_diff(self.published_bytes) < CLIENT_MEMORY_SLACK_BYTES {
            return None;
        }
        let (published, bytes) = (self.published_bytes, self.bytes);
        self.published_bytes = bytes;
        // The sum may wrap on its way, not at its end.
        let added = bytes.wrapping_sub(published);
        let before = shared.0.bytes.fetch_add(added, Ordering::Relaxed);
        Some(before.wrapping_add(added))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn totals_sum_all_cores_and_small_changes_are_not_published() {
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
