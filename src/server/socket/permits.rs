//! Back-pressure on large input under `maxmemory`.
//!
//! A connection that has buffered or announced [`LARGE_INPUT_BYTES_MIN`] is read further only with a *permit*. The
//! node grants permits in the order of the requests, while their total stays within [`LARGE_INPUT_SHARE`]. A permit
//! counts until its request is dispatched, or until it expires because its sender is slow. If a permit expires and no
//! other request was dispatched in its time, the queue is not waiting for the node, and all are granted: the delays of
//! stalled senders do not add up.
//!
//! A multishot receive can take a whole large request before the core sees its first byte. So while a core is *crowded*
//! with waiting connections, its other connections receive one buffer at a time.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use crate::base::clock;
use crate::base::limits::{
    INPUT_PAUSE_BYTES, LARGE_INPUT_BACKLOG_PERMIT_MS, LARGE_INPUT_BYTES_MIN,
    LARGE_INPUT_BYTES_PER_MS_MIN, LARGE_INPUT_CROWD_MIN, LARGE_INPUT_CROWDED_MS,
    LARGE_INPUT_PERMIT_MS, LARGE_INPUT_SHARE,
};
use crate::base::sync::Mutex;
use crate::rt::Ring;

use super::connection::Connection;
use super::connections::Connections;

/// The grant time of a permit that has not been granted.
const NOT_GRANTED: u64 = u64::MAX;

/// A connection's permit, or its place in the queue for one. Dropping it frees either.
#[derive(Debug)]
pub struct Permit {
    bytes: AtomicUsize,
    /// On the monotonic clock.
    granted_ms: AtomicU64,
    lifetime_ms: AtomicU64,
}

impl Permit {
    pub fn is_granted(&self) -> bool {
        self.granted_ms.load(Relaxed) != NOT_GRANTED
    }

    fn has_expired(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.granted_ms.load(Relaxed)) >= self.lifetime_ms.load(Relaxed)
    }
}

/// The permits of all cores.
#[derive(Debug, Default)]
pub(super) struct Permits(Mutex<PermitQueue>);

#[derive(Debug, Default)]
struct PermitQueue {
    granted: Vec<Weak<Permit>>,
    waiting: VecDeque<Weak<Permit>>,
    /// When a granted permit was last found to be freed.
    last_freed_ms: u64,
}

impl Permits {
    fn request(&self, bytes: usize) -> Arc<Permit> {
        let permit = Arc::new(Permit {
            bytes: bytes.into(),
            granted_ms: NOT_GRANTED.into(),
            lifetime_ms: LARGE_INPUT_PERMIT_MS.into(),
        });
        self.0.lock().waiting.push_back(Arc::downgrade(&permit));
        permit
    }

    /// Grants the permits that fit within `bytes_max`, or the first one if none counts. O(granted permits).
    fn grant(&self, bytes_max: usize, now_ms: u64) {
        let queue = &mut *self.0.lock();
        if queue.granted.iter().any(|one| one.strong_count() == 0) {
            queue.last_freed_ms = now_ms;
        }
        let (mut bytes, mut is_stalled) = (0, false);
        queue.granted.retain(|permit| match permit.upgrade() {
            Some(permit) if permit.has_expired(now_ms) => {
                is_stalled |= queue.last_freed_ms <= permit.granted_ms.load(Relaxed);
                false
            }
            Some(permit) => {
                bytes += permit.bytes.load(Relaxed);
                true
            }
            None => false,
        });
        while let Some(next) = queue.waiting.front().map(Weak::upgrade) {
            if let Some(permit) = next {
                bytes += permit.bytes.load(Relaxed);
                if bytes > bytes_max && !queue.granted.is_empty() && !is_stalled {
                    return;
                }
                permit.granted_ms.store(now_ms, Relaxed);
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

    /// Whether the input is large, and waiting would let the node catch up. It would not if the connection is blocked,
    /// does not read its replies, or is served from within a script.
    #[inline]
    pub(super) fn needs_permit(&self) -> bool {
        self.has_large_input()
            && !self.client.is_blocked()
            && !self.is_output_full()
            && !self.is_read_during_script
    }

    /// Updates the size and lifetime of the permit, if there is one, or frees it if it is no longer needed.
    #[inline]
    pub(super) fn update_permit(&mut self) {
        let Some(permit) = &self.permit else { return };
        if !self.needs_permit() {
            self.permit = None;
            return;
        }
        let (mut bytes, mut lifetime_ms) = (self.declared_input_bytes(), LARGE_INPUT_PERMIT_MS);
        lifetime_ms += (self.input_bytes() / LARGE_INPUT_BYTES_PER_MS_MIN) as u64;
        if self.is_waiting {
            bytes = bytes.max(INPUT_PAUSE_BYTES);
            lifetime_ms += LARGE_INPUT_BACKLOG_PERMIT_MS;
        }
        permit.bytes.store(bytes, Relaxed);
        permit.lifetime_ms.store(lifetime_ms, Relaxed);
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
        if connection.permit.is_some() {
            return connection.update_permit();
        }
        connection.permit = Some(shared.permits().request(connection.declared_input_bytes()));
        connection.update_permit();
        shared.permits().grant(bytes_max, clock::monotonic_ms());
        if connection.awaits_permit()
            && !std::mem::replace(&mut connection.is_queued_for_permit, true)
        {
            self.awaiting_permits.push(id);
        }
    }

    /// Resumes reading from the connections that no longer wait for a permit.
    #[cold]
    pub(super) fn poll_permits(&mut self, ring: &Ring) {
        let permits = self.shared.permits();
        permits.grant(self.large_input_bytes_max, clock::monotonic_ms());
        let (mut ids, now_ms) = (std::mem::take(&mut self.awaiting_permits), clock::now_ms());
        ids.retain(|id| {
            let Some(connection) = self.get(*id) else {
                return false;
            };
            connection.update_permit();
            // The wait is not the client's idle time.
            connection.client.session.last_active_ms = now_ms;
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
    fn the_delays_of_stalled_senders_do_not_add_up() {
        let permits = Permits::default();
        let [_stalled, closed, _also_stalled, last] = [10; 4].map(|bytes| permits.request(bytes));
        permits.grant(10, 0);
        drop(closed);
        permits.grant(10, LARGE_INPUT_PERMIT_MS - 1);
        assert!(!last.is_granted());
        permits.grant(10, LARGE_INPUT_PERMIT_MS);
        assert!(last.is_granted());
    }

    #[test]
    fn a_slow_sender_does_not_lift_the_limit_while_others_progress() {
        let permits = Permits::default();
        let [_slow, fast, next, after, last] = [5; 5].map(|bytes| permits.request(bytes));
        permits.grant(10, 0);
        drop(fast);
        permits.grant(10, 5);
        permits.grant(10, LARGE_INPUT_PERMIT_MS);
        assert!(next.is_granted() && after.is_granted() && !last.is_granted());
    }
}
