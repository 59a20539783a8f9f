//! Back-pressure on large input under `maxmemory`.
//!
//! A connection that has buffered or announced [`LARGE_INPUT_BYTES_MIN`] is read further only with a *permit*. The node grants
//! permits in the order of the requests, while their total stays within [`LARGE_INPUT_SHARE`]. A permit counts until its
//! request is answered, but no longer than [`LARGE_INPUT_PERMIT_MS`], so every waiting connection gets its turn.
//!
//! A multishot receive can take a whole large request before the core sees its first byte. So while a core is *crowded*
//! with waiting connections, its other connections receive one buffer at a time.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use crate::base::clock;
use crate::base::limits::{
    INPUT_PAUSE_BYTES, LARGE_INPUT_BYTES_MIN, LARGE_INPUT_CROWD_MIN, LARGE_INPUT_CROWDED_MS,
    LARGE_INPUT_PERMIT_MS, LARGE_INPUT_SHARE,
};
use crate::base::sync::Mutex;
use crate::rt::Ring;

use super::connection::Connection;
use super::connections::Connections;

/// The expiry of a permit that has not been granted.
const NOT_GRANTED: u64 = u64::MAX;

/// A connection's permit, or its place in the queue for one. Dropping it frees either.
#[derive(Debug)]
pub struct Permit {
    bytes: AtomicUsize,
    /// On the monotonic clock.
    expires_ms: AtomicU64,
}

impl Permit {
    pub fn is_granted(&self) -> bool {
        self.expires_ms.load(Relaxed) != NOT_GRANTED
    }

    fn has_expired(&self, now_ms: u64) -> bool {
        self.expires_ms.load(Relaxed) <= now_ms
    }
}

/// The permits of all cores.
#[derive(Debug, Default)]
pub(super) struct Permits(Mutex<PermitQueue>);

#[derive(Debug, Default)]
struct PermitQueue {
    granted: Vec<Weak<Permit>>,
    waiting: VecDeque<Weak<Permit>>,
}

impl Permits {
    fn request(&self, bytes: usize) -> Arc<Permit> {
        let permit = Arc::new(Permit {
            bytes: bytes.into(),
            expires_ms: NOT_GRANTED.into(),
        });
        self.0.lock().waiting.push_back(Arc::downgrade(&permit));
        permit
    }

    /// Grants the permits that fit within `bytes_max`, or the first one if none counts. O(granted permits).
    fn grant(&self, bytes_max: usize, now_ms: u64) {
        let (mut queue, mut bytes) = (self.0.lock(), 0);
        queue.granted.retain(|permit| {
            let counted = permit.upgrade().filter(|one| !one.has_expired(now_ms));
            bytes += counted.as_ref().map_or(0, |one| one.bytes.load(Relaxed));
            counted.is_some()
        });
        while let Some(next) = queue.waiting.front().map(Weak::upgrade) {
            if let Some(permit) = next {
                bytes += permit.bytes.load(Relaxed);
                if bytes > bytes_max && !queue.granted.is_empty() {
                    return;
                }
                let expires_ms = now_ms + LARGE_INPUT_PERMIT_MS;
                permit.expires_ms.store(expires_ms, Relaxed);
                queue.granted.push(Arc::downgrade(&permit));
            }
            queue.waiting.pop_front();
        }
    }
}

impl Connection {
    #[inline]
    pub(super) fn has_large_input(&self) -> bool {
        self.declared_input_bytes() >= LARGE_INPUT_BYTES_MIN
    }

    /// The size to which the input may grow before another request is dispatched.
    fn expected_input_bytes(&self) -> usize {
        let backlog_bytes = usize::from(self.is_waiting) * INPUT_PAUSE_BYTES;
        backlog_bytes.max(self.declared_input_bytes())
    }

    /// Frees the permit, if the large input has been dispatched and its permit no longer needs to count.
    #[inline]
    pub(super) fn release_spent_permit(&mut self) {
        if let Some(permit) = &self.permit
            && !self.has_large_input()
            && (self.client.is_idle()
                || !permit.is_granted()
                || permit.has_expired(clock::monotonic_ms()))
        {
            self.permit = None;
            self.release_input_buffer();
        }
    }
}

impl Connections {
    /// Applies the effective `maxmemory`, and ends a crowded period that is over. Called once per tick.
    pub(super) fn tick_permits(&mut self, limit_bytes: u64) {
        self.crowded_until_ms
            .take_if(|until_ms| *until_ms <= clock::monotonic_ms());
        self.large_input_bytes_max = LARGE_INPUT_SHARE.of(limit_bytes);
    }

    /// Requests a permit for a connection that has buffered much input, or updates its size.
    #[cold]
    pub(super) fn request_permit(&mut self, id: u64) {
        let (shared, bytes_max) = (self.shared.clone(), self.large_input_bytes_max);
        let is_limited = bytes_max < LARGE_INPUT_SHARE.bytes_max;
        let Some(connection) = self.get(id).filter(|_| is_limited) else {
            return;
        };
        let bytes = connection.expected_input_bytes();
        if let Some(permit) = &connection.permit {
            return permit.bytes.store(bytes, Relaxed);
        }
        let permit = connection.permit.insert(shared.permits().request(bytes));
        shared.permits().grant(bytes_max, clock::monotonic_ms());
        if !permit.is_granted() && !std::mem::replace(&mut connection.is_queued_for_permit, true) {
            self.awaiting_permits.push(id);
        }
    }

    /// Resumes reading from the connections that no longer wait for a permit. Returns whether any still does.
    #[cold]
    pub(super) fn poll_permits(&mut self, ring: &Ring) -> bool {
        let permits = self.shared.permits();
        permits.grant(self.large_input_bytes_max, clock::monotonic_ms());
        let mut ids = std::mem::take(&mut self.awaiting_permits);
        ids.retain(|id| {
            let Some(connection) = self.get(*id) else {
                return false;
            };
            connection.release_spent_permit();
            connection.client.backlog.on_buffer_full();
            let is_queued = connection.awaits_permit();
            connection.is_queued_for_permit = is_queued;
            self.to_rearm.extend((!is_queued).then_some(*id));
            is_queued
        });
        self.awaiting_permits = ids;
        if self.awaiting_permits.len() >= LARGE_INPUT_CROWD_MIN {
            let until_ms = clock::monotonic_ms() + LARGE_INPUT_CROWDED_MS;
            if self.crowded_until_ms.replace(until_ms).is_none() {
                self.cancel_small_receives(ring);
            }
        }
        !self.awaiting_permits.is_empty()
    }

    /// Cancels the receives of the connections without large input, which are then rearmed for a single buffer.
    fn cancel_small_receives(&mut self, ring: &Ring) {
        for id in self.connection_ids() {
            if let Some(connection) = self.get(id)
                && connection.transport.receive_in_flight
                && !connection.has_large_input()
            {
                ring.cancel_receive(connection.transport.descriptor(), id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permits_are_granted_in_order_within_the_limit() {
        let permits = Permits::default();
        let [first, second, large, small] = [4, 4, 50, 1].map(|bytes| permits.request(bytes));
        permits.grant(10, 0);
        assert!(first.is_granted() && second.is_granted());
        drop(first);
        permits.grant(10, 1);
        assert!(!large.is_granted() && !small.is_granted());
        drop(second);
        permits.grant(10, 2);
        assert!(large.is_granted() && !small.is_granted());
    }

    #[test]
    fn neither_a_stalled_sender_nor_a_closed_connection_holds_up_the_queue() {
        let permits = Permits::default();
        let [stalled, closed, last] = [10; 3].map(|bytes| permits.request(bytes));
        permits.grant(10, 0);
        drop(closed);
        permits.grant(10, LARGE_INPUT_PERMIT_MS - 1);
        assert!(!last.is_granted());
        permits.grant(10, LARGE_INPUT_PERMIT_MS);
        assert!(stalled.is_granted() && last.is_granted());
    }
}
