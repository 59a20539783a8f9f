//! Handles I/O completions (io_uring or epoll) for client sockets: accepts, receives and sends.

use std::io;

use crate::base::hint::unlikely;
use crate::node::Engine;
use crate::rt::{Completion, Ring};

use super::connection::{Connection, Phase};
use super::connections::{Connections, index_of};

impl Connections {
    #[inline]
    pub(super) fn on_completion(
        &mut self,
        ring: &Ring,
        completion: Completion,
        engine: &mut Engine,
    ) {
        match completion {
            Completion::Received {
                token,
                result,
                buffer,
                more,
            } => {
                let mut scratch = std::mem::take(&mut self.scratch);
                let has_deferred_connections = self.has_deferred_connections;
                self.on_receive(ring, token, (result, buffer, more), |connection, bytes| {
                    connection.receive(
                        bytes,
                        token,
                        engine,
                        &mut scratch,
                        has_deferred_connections,
                    );
                });
                self.scratch = scratch;
            }
            Completion::Sent { token, result } => self.on_send(ring, token, result),
            Completion::Accepted { token, result } => {
                self.on_accept(ring, token, result, engine.now_ms())
            }
        }
    }

    /// Handles received data, which it passes to `receive`, or EOF or a receive error.
    pub(super) fn on_receive(
        &mut self,
        ring: &Ring,
        id: u64,
        (result, buffer, more): (io::Result<usize>, Option<u16>, bool),
        mut receive: impl FnMut(&mut Connection, &[u8]),
    ) {
        self.counters.socket_reads += 1;
        self.counters.input_bytes += *result.as_ref().unwrap_or(&0) as u64;
        self.receive_count += u64::from(result.is_ok());
        let (receive_number, tick, is_paused) =
            (self.receive_count, self.tick_count, self.is_paused);
        let mut receive = |connection: &mut Connection, bytes: &[u8]| {
            connection.active_tick = tick;
            receive(connection, bytes);
        };
        if let Some(connection) = self.get(id) {
            let was_connected = connection.is_peer_connected();
            connection.transport.receive_in_flight = more;
            match result {
                Ok(0) => connection.on_eof(is_paused),
                Ok(length) => {
                    connection.last_receive_number = receive_number;
                    let session = connection.transport.session.take();
                    match (buffer, session) {
                        (Some(buffer), None) => ring.with_bytes(buffer, length, |bytes| {
                            receive(connection, bytes);
                        }),
                        (Some(buffer), Some(mut session)) => {
                            let decrypted = ring.with_bytes_mut(buffer, length, |bytes| {
                                session.decrypt(bytes, |plaintext| {
                                    receive(connection, plaintext);
                                })
                            });
                            let peer_closed = session.peer_closed();
                            connection.transport.session = Some(session);
                            if decrypted.is_err() {
                                connection.phase = Phase::Broken;
                            } else if peer_closed {
                                connection.on_eof(is_paused);
                            }
                        }
                        (None, session) => connection.transport.session = session,
                    }
                }
                // Out of buffers, cancelled or interrupted: `after_receive` rearms the receive.
                Err(error)
                    if matches!(
                        error.raw_os_error(),
                        Some(libc::ENOBUFS | libc::ECANCELED | libc::EINTR | libc::EAGAIN)
                    ) => {}
                Err(_) => connection.on_socket_error(is_paused),
            }
            if was_connected
                && !connection.is_peer_connected()
                && connection.give_up_if_waiting(tick)
            {
                let seq = connection.client.next_reply_seq();
                self.abandoned.push((id, seq));
            }
        }
        if let Some(buffer) = buffer {
            ring.recycle(buffer);
        }
        self.after_receive(ring, id, more);
    }

    /// Applies backpressure and limits after a receive. `more` says whether the multishot receive is still armed.
    #[inline]
    pub(super) fn after_receive(&mut self, ring: &Ring, id: u64, more: bool) {
        let query_bytes_max = self.limits.query_bytes_max;
        let is_crowded = self.crowded_until_ms.is_some();
        if self.get(id).is_some_and(|one| one.needs_permit()) {
            self.request_permit(id);
        }
        let Some(connection) = self.get(id) else {
            return;
        };
        connection.reserve_input();
        let should_pause = connection.should_pause_input();
        let over_limit = connection.input_bytes() > query_bytes_max;
        let is_buffering = connection.input_bytes() > 0;
        let (is_open, peer_closed) = (connection.phase == Phase::Open, connection.peer_closed);
        let waits = connection.is_waiting;
        let was_queued = std::mem::replace(&mut connection.is_registered_as_waiting, waits);
        if more && (should_pause || is_crowded && !connection.has_large_input()) {
            ring.cancel_receive(connection.transport.descriptor(), id);
        } else if !more && !should_pause && !peer_closed {
            self.to_rearm.push(id);
        }
        if !is_open {
            self.to_reap.push(id);
        } else if waits && !was_queued {
            self.register_waiting(id);
        }
        if over_limit {
            self.abort_for_query_limit(id);
        } else if is_buffering {
            self.account_memory(id, 0);
            self.enforce_memory_limit();
        }
        self.mark_dirty(id);
    }

    /// Restarts the stopped receives of connections that may get more input. Returns whether any was restarted.
    #[inline]
    pub(super) fn rearm_receives(&mut self, ring: &Ring) -> bool {
        if !unlikely(!self.to_rearm.is_empty()) {
            return false;
        }
        let (mut any, mut ids) = (false, std::mem::take(&mut self.to_rearm));
        // When buffers run out, the first receives take them all. So the connection that has waited longest goes first.
        ids.sort_unstable_by_key(|id| {
            let connection = self.entries[index_of(*id)].connection.as_ref();
            connection.map(|one| one.last_receive_number)
        });
        let (is_crowded, tick) = (self.crowded_until_ms.is_some(), self.tick_count);
        for id in ids {
            if self.get(id).is_some_and(|one| one.needs_permit()) {
                self.request_permit(id);
            }
            if let Some(connection) = self.get(id)
                && !connection.transport.receive_in_flight
                && !connection.peer_closed
                && !connection.should_pause_input()
                && connection.phase != Phase::Broken
            {
                match is_crowded && !connection.has_large_input() {
                    true => connection.transport.receive_once(ring, id),
                    false => connection.transport.receive(ring, id),
                }
                (connection.active_tick, any) = (tick, true);
            }
        }
        any
    }

    pub(super) fn on_send(&mut self, ring: &Ring, id: u64, result: io::Result<usize>) {
        if matches!(&result, Err(error) if error.kind() == io::ErrorKind::WouldBlock) {
            // io_uring cannot wait for room in a socket whose peer has shut down its side: the socket polls as ready.
            return self.sends_to_retry.push(id);
        }
        self.counters.socket_writes += 1;
        self.counters.output_bytes += *result.as_ref().unwrap_or(&0) as u64;
        let (tick, is_paused) = (self.tick_count, self.is_paused);
        let Some(connection) = self.get(id) else {
            return;
        };
        connection.active_tick = tick;
        let (may_continue, marks) = (
            connection.phase != Phase::Broken,
            &mut connection.client.marks,
        );
        match connection
            .transport
            .on_send(ring, id, result, may_continue, marks)
        {
            Ok(true) => return,
            Ok(false) => {}
            Err(_) => connection.on_socket_error(is_paused),
        }
        if connection.phase != Phase::Open {
            self.to_reap.push(id);
        }
        self.mark_dirty(id);
    }
}
