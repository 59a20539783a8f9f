//! Connections whose next request could not be dispatched yet. They queue for the next event-loop iteration, or are set
//! aside until a `CLIENT PAUSE` ends or their blocking command gets its reply.

use crate::base::error::{ErrorCode, OVERRUN_MESSAGE};
use crate::base::hint::unlikely;
use crate::base::limits::{DEPARTED_CLIENT_BYTES, DEPARTED_CLIENTS_BYTES_MAX};
use crate::node::Engine;

use super::connection::Phase;
use super::connections::Connections;

impl Connections {
    /// Registers a connection whose next request could not be dispatched.
    pub(super) fn register_waiting(&mut self, id: u64) {
        match self.get(id) {
            Some(connection) if connection.has_left_while_paced() => self.postpone_departed(id),
            Some(connection) if connection.client.is_postponed => self.postponed.push(id),
            Some(connection) if connection.client.blocking.is_in_flight() => {
                connection.awaits_unblock = true
            }
            _ => self.waiting.push(id),
        }
    }

    /// Keeps the paced writes of a client that has left, if there is room. Such clients do not slow down when their
    /// writes wait, so without a limit they would take all connections.
    #[cold]
    fn postpone_departed(&mut self, id: u64) {
        if self.departed.contains_key(&id) {
            return self.postponed.push(id);
        }
        let has_room = self.departed.values().sum::<usize>() < DEPARTED_CLIENTS_BYTES_MAX
            && self.shared.client_count() < self.limits.clients_max * 9 / 10;
        let Some(connection) = self.get(id) else {
            return;
        };
        if has_room {
            let bytes = DEPARTED_CLIENT_BYTES + connection.input_bytes();
            self.departed.insert(id, bytes);
            return self.postponed.push(id);
        }
        connection.client.is_postponed = false;
        (connection.client).reply_error(ErrorCode::TryAgain.with(OVERRUN_MESSAGE));
        connection.close_after_replies();
        self.to_reap.push(id);
    }

    /// Queues a connection again after its blocking command got its reply.
    #[cold]
    pub(super) fn requeue_unblocked(&mut self, id: u64) {
        self.waiting.push(id);
        self.has_unblocked_connection = true;
    }

    /// Resumes the waiting connections in order. Returns whether any made progress, or will in the next iteration.
    pub(super) fn resume_waiting(&mut self, engine: &mut Engine) -> bool {
        self.is_paused = engine.is_paused();
        self.requeue_postponed(engine);
        self.has_unblocked_connection = false;
        if self.waiting.is_empty() {
            self.has_deferred_connections = false;
            return false;
        }
        let mut any = false;
        let mut scratch = std::mem::take(&mut self.scratch);
        // For fairness, connections that made progress and still wait go to the back of the queue.
        let (mut progressed, waiting) = (Vec::new(), std::mem::take(&mut self.waiting));
        let tick = self.tick_count;
        for id in waiting {
            let Some(connection) = self.get(id) else {
                continue;
            };
            if engine.is_iteration_budget_spent() {
                self.waiting.push(id);
                continue;
            }
            let before = connection.input_bytes();
            connection.resume(id, engine, &mut scratch);
            let has_progressed = connection.input_bytes() != before;
            if has_progressed {
                connection.active_tick = tick;
            }
            let (waits, phase) = (connection.is_waiting, connection.phase);
            let client = &connection.client;
            let is_blocked = client.is_postponed || client.blocking.is_in_flight();
            connection.is_registered_as_waiting = waits;
            if !connection.transport.receive_in_flight {
                self.to_rearm.push(id);
            }
            if phase != Phase::Open {
                self.to_reap.push(id);
            } else if waits && has_progressed && !is_blocked {
                progressed.push(id);
            } else if waits {
                self.register_waiting(id);
            }
            any |= has_progressed;
            self.mark_dirty(id);
        }
        self.waiting.append(&mut progressed);
        self.has_deferred_connections =
            engine.is_iteration_budget_spent() && !self.waiting.is_empty();
        self.scratch = scratch;
        any | self.has_deferred_connections
    }

    /// Moves the postponed connections back to the waiting queue, when they are due for another attempt.
    fn requeue_postponed(&mut self, engine: &mut Engine) {
        if !unlikely(!self.postponed.is_empty()) || !engine.take_postponed_retry() {
            return;
        }
        for id in std::mem::take(&mut self.postponed) {
            if let Some(connection) = self.get(id) {
                connection.client.is_postponed = false;
                self.waiting.push(id);
            }
        }
    }
}
