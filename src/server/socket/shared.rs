//! Client state shared by all cores (event-loop threads): id allocation, the client count, total buffer memory, and
//! subscribers to connection events.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use crate::base::limits::FIRST_CLIENT_IDS;
use crate::base::sync::Mutex;

use super::events::{ConnectionEvent, ConnectionEvents};
use super::memory::{ClientMemory, NodeClientMemory};
use super::permits::Permits;

/// The client counters that all cores share.
#[derive(Debug, Clone, Default)]
pub struct SharedClients(Arc<SharedClientsInner>);

#[derive(Debug, Default)]
struct SharedClientsInner {
    last_client_id: LastClientId,
    client_count: AtomicUsize,
    memory: Arc<NodeClientMemory>,
    permits: Permits,
    is_watched: AtomicBool,
    watchers: Mutex<Vec<Weak<ConnectionEvents>>>,
}

/// It starts at random, so that the ids of different processes differ without a quorum, which a node may lack when it
/// accepts a client.
#[derive(Debug)]
struct LastClientId(AtomicU64);

impl Default for LastClientId {
    fn default() -> LastClientId {
        LastClientId(rand::random_range(FIRST_CLIENT_IDS).into())
    }
}

impl SharedClients {
    /// Counts one more client. Returns false if `clients_max` is reached.
    pub(super) fn try_add_client(&self, clients_max: usize) -> bool {
        let is_admitted = self.0.client_count.fetch_add(1, Ordering::Relaxed) < clients_max;
        if !is_admitted {
            self.remove_client();
        }
        is_admitted
    }

    pub(super) fn client_count(&self) -> usize {
        self.0.client_count.load(Ordering::Relaxed)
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

    /// Allocates a `CLIENT ID`.
    pub fn next_client_id(&self) -> u64 {
        self.0.last_client_id.0.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Adds a core to the accounting for `maxmemory-clients`.
    pub(super) fn register_core(&self) -> ClientMemory {
        ClientMemory::new(self.0.memory.clone())
    }

    pub(super) fn permits(&self) -> &Permits {
        &self.0.permits
    }

    pub(super) fn remove_client(&self) {
        self.0.client_count.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_counted_up_to_the_limit_and_get_increasing_ids() {
        let shared = SharedClients::default();
        assert!(shared.try_add_client(1) && !shared.try_add_client(1));
        shared.remove_client();
        assert!(shared.try_add_client(1));
        assert!(shared.next_client_id() < shared.next_client_id());
    }
}
