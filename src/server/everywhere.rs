//! What the clients of all cores count together: their numbers, how many are connected, and what
//! memory their connections take; and who watches them come and go.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use crate::limits::CLIENT_BYTES_UNTOLD;
use crate::sync::Mutex;

use super::events::{ConnectionEvent, ConnectionEvents};

/// Shared by all cores.
#[derive(Debug, Clone, Default)]
pub struct Everywhere(Arc<Counts>);

#[derive(Debug, Default)]
struct Counts {
    /// The last number that a client got.
    last_client: AtomicU64,
    clients: AtomicUsize,
    bytes: AtomicUsize,
    is_watched: AtomicBool,
    watching: Mutex<Vec<Weak<ConnectionEvents>>>,
}

impl Everywhere {
    /// Counts one more client, unless there are `clients_max`.
    pub(super) fn enter(&self, clients_max: usize) -> bool {
        let is_one_more = self.0.clients.fetch_add(1, Ordering::Relaxed) < clients_max;
        if !is_one_more {
            self.leave();
        }
        is_one_more
    }

    /// Connections that come and go from now on, as long as somebody has this.
    pub fn watch(&self) -> Arc<ConnectionEvents> {
        let connection_events = Arc::<ConnectionEvents>::default();
        let mut watching = self.0.watching.lock();
        watching.push(Arc::downgrade(&connection_events));
        self.0.is_watched.store(true, Ordering::Relaxed);
        connection_events
    }

    /// Tells those who watch.
    pub(super) fn tell(&self, coming: impl FnOnce() -> ConnectionEvent) {
        if !self.0.is_watched.load(Ordering::Relaxed) {
            return;
        }
        let coming = coming();
        let mut watching = self.0.watching.lock();
        watching.retain(|one| {
            let watches = one.upgrade();
            watches.map(|one| one.add(coming.clone())).is_some()
        });
        let is_watched = !watching.is_empty();
        self.0.is_watched.store(is_watched, Ordering::Relaxed);
    }

    /// A number that no client of this node had before: what `CLIENT ID` tells.
    pub fn next_client(&self) -> u64 {
        self.0.last_client.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub(super) fn leave(&self) {
        self.0.clients.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Memory of one core's connections.
#[derive(Debug, Default)]
pub(super) struct Memory {
    bytes: usize,
    /// What of it the others know.
    told_bytes: usize,
}

impl Memory {
    /// A connection that counted with `before` bytes counts with `after` now.
    #[inline]
    pub fn count(&mut self, before: usize, after: usize) {
        self.bytes = self.bytes + after - before;
    }

    /// Bytes that the connections of all cores take, about; where the others were told anew.
    #[inline]
    pub fn tell(&mut self, everywhere: &Everywhere) -> Option<usize> {
        if self.bytes.abs_diff(self.told_bytes) < CLIENT_BYTES_UNTOLD {
            return None;
        }
        let (told, bytes) = (self.told_bytes, self.bytes);
        self.told_bytes = bytes;
        // The sum may wrap on its way, not at its end.
        let added = bytes.wrapping_sub(told);
        let before = everywhere.0.bytes.fetch_add(added, Ordering::Relaxed);
        Some(before.wrapping_add(added))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cores_add_up_and_small_changes_stay_at_home() {
        let everywhere = Everywhere::default();
        let (mut one, mut other) = (Memory::default(), Memory::default());
        one.count(0, CLIENT_BYTES_UNTOLD - 1);
        assert_eq!(one.tell(&everywhere), None);
        one.count(7, 8);
        assert_eq!(one.tell(&everywhere), Some(CLIENT_BYTES_UNTOLD));
        other.count(0, 3 * CLIENT_BYTES_UNTOLD);
        assert_eq!(other.tell(&everywhere), Some(4 * CLIENT_BYTES_UNTOLD));
        one.count(CLIENT_BYTES_UNTOLD, 0);
        assert_eq!(one.tell(&everywhere), Some(3 * CLIENT_BYTES_UNTOLD));
        assert!(everywhere.enter(1) && !everywhere.enter(1));
        everywhere.leave();
        assert!(everywhere.enter(1));
        assert!(everywhere.next_client() < everywhere.next_client());
    }
}
