//! Client connect and disconnect events, for subscribers.

use crate::limits::COMINGS_MAX;
use crate::sync::Mutex;

/// An event of the connection with this `CLIENT ID`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConnectionEvent {
    /// It was opened, from this address.
    Opened(u64, String),
    Closed(u64),
}

/// The events since the last poll, in order, and how many later ones overflowed.
#[derive(Debug, Default)]
pub struct ConnectionEvents(Mutex<(Vec<ConnectionEvent>, u64)>);

impl ConnectionEvents {
    pub(super) fn add(&self, coming: ConnectionEvent) {
        let mut seen = self.0.lock();
        match seen.0.len() < COMINGS_MAX {
            true => seen.0.push(coming),
            false => seen.1 += 1,
        }
    }

    /// Takes all of it.
    pub fn take(&self) -> (Vec<ConnectionEvent>, u64) {
        let mut seen = self.0.lock();
        std::mem::take(&mut *seen)
    }
}
