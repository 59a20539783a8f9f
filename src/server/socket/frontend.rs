//! Implements the traits through which the event loop and the engine access connections.

use std::os::fd::AsRawFd;

use crate::base::clock;
use crate::base::config::{Config, Name};
use crate::base::limits::{BUFFER_IDLE_MS, CLIENT_INDEX_BITS, RECEIVE_BUFFERS_SHARE};
use crate::base::metrics::Counters;
use crate::client::{Client, ClientView, Clients, Flow, OutputProgress, WaitHandle};
use crate::command::session::Role;
use crate::data::acl::User;
use crate::net::resp::Args;
use crate::node::{Engine, Frontend};
use crate::rt::{Completion, Ring, memory};

use super::connection::Phase;
use super::connections::{Connections, id_of, index_of};
use super::limits::ConnectionLimits;

/// The periodic checks visit every connection once in this many timer ticks, that is, once per second.
const TICKS_PER_SWEEP: usize = 10;

impl Clients for Connections {
    #[inline]
    fn client(&mut self, id: u64) -> Option<&mut Client> {
        let entry = self.entries.get_mut(index_of(id))?;
        if u64::from(entry.generation) != id >> CLIENT_INDEX_BITS {
            return None;
        }
        let connection = entry.connection.as_deref_mut()?;
        if connection.phase == Phase::Broken {
            return None;
        }
        if !connection.dirty {
            connection.dirty = true;
            self.dirty.push(id);
        }
        Some(&mut connection.client)
    }

    fn for_each(&mut self, visit: &mut dyn FnMut(ClientView<'_>)) {
        for id in self.connection_ids() {
            // Skip connections that their clients already see as closed.
            if let Some(connection) = self.get(id)
                && matches!(connection.phase, Phase::Open | Phase::Draining)
                && !connection.is_rejected_or_lingering
            {
                visit(ClientView {
                    id,
                    session: &connection.client.session,
                    descriptor: connection.transport.descriptor(),
                    input_bytes: connection.input_bytes(),
                    output_bytes: connection.output_bytes(),
                    memory_bytes: connection.memory_bytes(),
                    is_sending: connection.transport.is_sending(),
                    is_blocked: connection.client.is_blocked(),
                });
            }
        }
    }

    fn take_counters(&mut self) -> Counters {
        std::mem::take(&mut self.counters)
    }

    fn serve_while_busy(&mut self, serve: &mut dyn FnMut(&mut Client, Args<'_>) -> Flow) {
        self.serve_from_script(serve);
    }

    fn kill(&mut self, id: u64) {
        if let Some(connection) = self.get(id) {
            connection.close_after_replies();
            connection.is_killed = true;
            // Stop streaming data at once: the client may have been killed because its ACL permissions were revoked.
            (connection.client.snapshot, connection.client.replica) = (None, None);
            self.to_reap.push(id);
            self.mark_dirty(id);
        }
    }

    fn take_cancelled_waits(&mut self) -> Vec<WaitHandle> {
        std::mem::take(&mut self.cancelled_waits)
    }

    fn client_for_push(&mut self, id: u64, bytes: usize) -> Option<&mut Client> {
        let output_limits = self.limits.output;
        let connection = self.get(id)?;
        if connection.phase != Phase::Open {
            return None;
        }
        let limit = output_limits.for_session(&connection.client.session);
        if limit.exceeds_hard_limit(connection.output_bytes() + bytes) {
            self.abort_for_output_limit(id);
            return None;
        }
        // One iteration may push a message to every client, many times over.
        let growth_bytes = connection.client.growth_for_push(bytes);
        if growth_bytes > 0 {
            self.account_memory(id, growth_bytes);
            self.enforce_memory_limit();
        }
        self.client(id)
    }

    fn output_progress(&mut self, id: u64) -> OutputProgress {
        if let Some(connection) = self.get(id) {
            return OutputProgress::Open(connection.client.marks.first_unsent_seq());
        }
        let unsent = self.entries[index_of(id)].unsent_at_close;
        OutputProgress::Closed(
            unsent
                .filter(|(closed, _)| *closed == id)
                .map(|(_, seq)| seq),
        )
    }

    fn take_closed(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.closed)
    }

    fn set_default_user(&mut self, user: Option<&User>) {
        self.is_default_user_nopass = user.map(User::accepts_any_password);
    }

    fn configure(&mut self, config: &Config, _: &[Name]) {
        self.limits = ConnectionLimits::from_config(config);
    }
}

impl Connections {
    /// Sizes the buffers for input by the effective `maxmemory`.
    fn apply_memory_limit(&mut self, ring: &Ring, engine: &Engine) {
        self.tick_permits(engine.memory_limit_bytes());
        let memory_bytes = match engine.memory_limit_bytes() {
            0 => memory::total_bytes(),
            limit => limit,
        };
        let pool_bytes = RECEIVE_BUFFERS_SHARE.per_core(memory_bytes, engine.shard_count());
        ring.size_buffer_pool(pool_bytes, self.count);
    }

    /// Enforces the idle timeout and the output limits, and frees idle buffers.
    fn check_connection(&mut self, id: u64, now_ms: u64) {
        let (output_limits, timeout_ms) = (self.limits.output, self.limits.timeout_s * 1000);
        let Some(connection) = self.get(id) else {
            return;
        };
        if connection.phase != Phase::Open {
            return self.to_reap.push(id);
        }
        let idle_ms = connection.idle_ms(now_ms);
        let unread_bytes = connection.output_bytes();
        let limit = output_limits.for_session(&connection.client.session);
        if limit.exceeds_hard_limit(unread_bytes) {
            return self.abort_for_output_limit(id);
        }
        if limit.soft_bytes == 0 || unread_bytes as u64 <= limit.soft_bytes {
            connection.over_soft_limit_since_ms = None;
        } else {
            let since_ms = *connection.over_soft_limit_since_ms.get_or_insert(now_ms);
            if now_ms.saturating_sub(since_ms) > limit.soft_seconds.saturating_mul(1000) {
                return self.abort_for_output_limit(id);
            }
        }
        if timeout_ms > 0 && idle_ms > timeout_ms {
            connection.close_after_replies();
            connection.is_killed = true;
            self.to_reap.push(id);
        } else if idle_ms > BUFFER_IDLE_MS || connection.client.session.role != Role::Normal {
            // Subscribers always report an idle time of 0, but their next message may be hours away, so free their
            // buffers too.
            connection.release_buffers();
            self.mark_dirty(id);
        }
    }
}

impl Frontend for Connections {
    fn open(&mut self, ring: &Ring) {
        if !self.is_open && !self.is_closing {
            self.is_open = true;
            for index in 0..self.listeners.len() {
                self.accept(ring, index as u64);
            }
            if let Some(service) = &self.service {
                service.step();
            }
        }
    }

    #[inline]
    fn complete(&mut self, ring: &Ring, completion: Completion, engine: &mut Engine) {
        self.on_completion(ring, completion, engine);
    }

    fn resume(&mut self, ring: &Ring, engine: &mut Engine) -> bool {
        if !self.awaiting_permits.is_empty() {
            self.poll_permits(ring);
        }
        for (id, end_seq) in self.abandoned.drain(..) {
            engine.abandon_requests(id, end_seq);
        }
        let mut any = self.rearm_receives(ring);
        if self.handoffs.has_pending() {
            any |= self.take_handoffs(ring, engine.now_ms());
        }
        any |= self.resume_waiting(engine) | self.rearm_receives(ring);
        if !self.awaiting_permits.is_empty() {
            engine.poll_for_memory();
        }
        any
    }

    fn has_work(&self) -> bool {
        !self.to_reap.is_empty()
            || !self.to_rearm.is_empty()
            || !self.cancelled_waits.is_empty()
            || !self.closed.is_empty()
            || !self.abandoned.is_empty()
            || self.has_unblocked_connection
            || self.needs_final_poll
            || self.handoffs.has_pending()
    }

    fn flush(&mut self, ring: &Ring, now_ms: u64) {
        let mut dirty = std::mem::take(&mut self.dirty);
        let (output_limits, is_paused) = (self.limits.output, self.is_paused);
        for &id in &dirty {
            let Some(mut connection) = self.get(id) else {
                continue;
            };
            connection.dirty = false;
            connection.update_permit();
            if connection.client.was_unblocked_by_replicaof {
                connection.close_after_replies();
            }
            // The client may have closed before its command blocked, and nothing resumes it while it waits.
            if connection.awaits_unblock && connection.peer_closed {
                connection.on_eof(is_paused);
            }
            let is_unblocked =
                connection.awaits_unblock && !connection.client.blocking.is_in_flight();
            connection.awaits_unblock &= !is_unblocked;
            if connection.is_streaming() {
                connection.refill_replication_output();
                if !self.streaming.contains(&id) {
                    self.streaming.push(id);
                }
                let Some(same) = self.get(id) else {
                    continue;
                };
                connection = same;
            }
            if !connection.send(ring, id) {
                let limit = output_limits.for_session(&connection.client.session);
                if limit.exceeds_hard_limit(connection.output_bytes()) {
                    // Close now: far more output could pile up before the next tick.
                    self.abort_for_output_limit(id);
                } else if connection.phase != Phase::Open {
                    self.to_reap.push(id);
                }
            }
            if is_unblocked {
                self.requeue_unblocked(id);
            }
            self.account_memory(id, 0);
        }
        dirty.clear();
        // Connections that were just closed stay dirty for the next flush.
        dirty.append(&mut self.dirty);
        self.dirty = dirty;
        self.enforce_memory_limit();
        if !self.to_reap.is_empty() {
            self.reap(now_ms);
        }
    }

    fn tick(&mut self, ring: &Ring, engine: &mut Engine) {
        self.tick_count += 1;
        self.apply_memory_limit(ring, engine);
        for id in std::mem::take(&mut self.sends_to_retry) {
            self.on_send(ring, id, Ok(0));
        }
        for token in std::mem::take(&mut self.listeners_to_retry) {
            self.accept(ring, token);
        }
        for id in std::mem::take(&mut self.streaming) {
            if self
                .get(id)
                .is_some_and(|connection| connection.is_dropped_replica())
            {
                self.abort(id);
            }
            self.mark_dirty(id);
        }
        let now_ms = engine.now_ms();
        let (start, len) = (self.next_sweep_index, self.entries.len());
        let end = (start + len / TICKS_PER_SWEEP + 1).min(len);
        for index in start..end {
            let entry = &self.entries[index];
            if entry.connection.is_some() {
                self.check_connection(id_of(index, entry.generation), now_ms);
            }
        }
        self.next_sweep_index = if end == len { 0 } else { end };
    }

    fn stop_listening(&mut self, ring: &Ring) {
        for (index, listener) in self.listeners.iter_mut().enumerate() {
            if listener.stop_listening() {
                ring.cancel_accept(listener.as_raw_fd(), index as u64);
            }
        }
    }

    fn announce_shutdown(&mut self) {
        self.is_shutdown_announced = true;
        if let Some(service) = &self.service {
            service.stopping();
        }
    }

    fn close(&mut self, ring: &Ring, is_graceful: bool) {
        // Request one more event-loop iteration, to pick up the requests that the kernel has already received.
        self.needs_final_poll = !self.is_closing;
        if !self.is_closing {
            self.is_closing = true;
            self.announce_shutdown();
            for (index, listener) in self.listeners.iter().enumerate() {
                ring.cancel_accept(listener.as_raw_fd(), index as u64);
            }
        }
        if self.needs_final_poll && is_graceful {
            return;
        }
        let now_ms = clock::now_ms();
        for id in self.connection_ids() {
            self.close_for_shutdown(id, is_graceful, now_ms);
        }
    }

    fn abandon(&mut self) {
        for id in self.connection_ids() {
            self.abort(id);
        }
    }

    fn is_closed(&self) -> bool {
        self.count == 0
    }
}
