//! Client connect and disconnect events, for an embedding application's `Watch`.

use crate::base::limits::CONNECTION_EVENTS_MAX;
use crate::base::sync::Mutex;

/// A client connected or disconnected. The first field is its `CLIENT ID`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConnectionEvent {
    /// The client connected from this address.
    Opened(u64, String),
    Closed(u64),
}

/// The events since the last poll, in order, and the number of later ones that were dropped because the buffer was
/// full.
#[derive(Debug, Default)]
pub struct ConnectionEvents(Mutex<(Vec<ConnectionEvent>, u64)>);

impl ConnectionEvents {
    pub(super) fn add(&self, event: ConnectionEvent) {
        let mut events = self.0.lock();
        match events.0.len() < CONNECTION_EVENTS_MAX {
            true => events.0.push(event),
            false => events.1 += 1,
        }
    }

    /// Takes the buffered events and the overflow count.
    pub fn take(&self) -> (Vec<ConnectionEvent>, u64) {
        let mut events = self.0.lock();
        std::mem::take(&mut *events)
    }
}
