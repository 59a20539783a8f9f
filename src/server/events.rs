//! Clients' connections that come and go, for who wants to hear of it.

use std::sync::{Mutex, PoisonError};

use crate::limits::COMINGS_MAX;

/// A client's connection, by the number that `CLIENT ID` tells.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConnectionEvent {
    /// It was opened, from this address.
    Opened(u64, String),
    Closed(u64),
}

/// What has come and gone since somebody looked last: in order, and how many there were behind that for which there
/// was no room.
#[derive(Debug, Default)]
pub struct ConnectionEvents(Mutex<(Vec<ConnectionEvent>, u64)>);

impl ConnectionEvents {
    pub(super) fn add(&self, coming: ConnectionEvent) {
        let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match seen.0.len() < COMINGS_MAX {
            true => seen.0.push(coming),
            false => seen.1 += 1,
        }
    }

    /// Takes all of it.
    pub fn take(&self) -> (Vec<ConnectionEvent>, u64) {
        let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut *seen)
    }
}
