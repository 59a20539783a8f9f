//! What comes on connections and what goes, as the ring tells it.

use std::io;

use crate::node::Engine;
use crate::rt::{Completion, Ring};

use super::connection::Phase;
use super::connections::Connections;

impl Connections {
    /// A socket's operation ended, or brought something.
    #[inline]
    pub(super) fn completed(&mut self, ring: &Ring, completion: Completion, engine: &mut Engine) {
        match completion {
            Completion::Received {
                token,
                result,
                buffer,
                more,
            } => self.received(ring, token, result, buffer, more, engine),
            Completion::Sent { token, result } => self.sent(ring, token, result),
            Completion::Accepted { token, result } => {
                self.accepted(ring, token, result, engine.now_ms())
            }
        }
    }

    /// Something came, or nothing more will.
    fn received(
        &mut self,
        ring: &Ring,
        id: u64,
        result: io::Result<usize>,
        buffer: Option<u16>,
        more: bool,
        engine: &mut Engine,
    ) {
        self.counters.socket_reads += 1;
        self.counters.input_bytes += *result.as_ref().unwrap_or(&0) as u64;
        let mut wire = std::mem::take(&mut self.wire);
        let in_line = self.in_line;
        if let Some(connection) = self.get(id) {
            connection.transport.receive_under_way = more;
            match result {
                Ok(0) => connection.client_left(),
                Ok(length) => {
                    let session = connection.transport.session.take();
                    match (buffer, session) {
                        (Some(buffer), None) => ring.with_bytes(buffer, length, |bytes| {
                            connection.receive(bytes, id, engine, &mut wire, in_line);
                        }),
                        (Some(buffer), Some(mut session)) => {
                            let opened = ring.with_bytes_mut(buffer, length, |bytes| {
                                session.open(bytes, |content| {
                                    connection.receive(content, id, engine, &mut wire, in_line);
                                })
                            });
                            let has_left = session.has_left();
                            connection.transport.session = Some(session);
                            if opened.is_err() {
                                connection.phase = Phase::Broken;
                            } else if has_left {
                                connection.client_left();
                            }
                        }
                        (None, session) => connection.transport.session = session,
                    }
                }
                // For want of buffers, or as it was told: it goes on below.
                Err(error)
                    if matches!(
                        error.raw_os_error(),
                        Some(libc::ENOBUFS | libc::ECANCELED | libc::EINTR | libc::EAGAIN)
                    ) => {}
                Err(_) => connection.phase = Phase::Broken,
            }
        }
        if let Some(buffer) = buffer {
            ring.recycle(buffer);
        }
        self.wire = wire;
        self.look_behind(ring, id, more);
    }

    /// Sees to a connection that was received from; `more` may come without being asked for.
    #[inline]
    pub(super) fn look_behind(&mut self, ring: &Ring, id: u64, more: bool) {
        let query_bytes_max = self.limits.query_bytes_max;
        let Some(connection) = self.get(id) else {
            return;
        };
        let overfed = connection.is_overfed();
        let too_much = connection.input_bytes() > query_bytes_max;
        let (is_open, left) = (connection.phase == Phase::Open, connection.left);
        let waits = connection.waiting;
        let stands_in_line = std::mem::replace(&mut connection.in_line, waits);
        if overfed && more {
            ring.cancel_receive(connection.transport.descriptor(), id);
        } else if !more && !overfed && !left {
            self.deaf.push(id);
        }
        if !is_open {
            self.ending.push(id);
        } else if waits && !stands_in_line {
            self.wait(id);
        }
        if too_much {
            self.overfed(id);
        }
        self.mark_dirty(id);
    }

    /// Receives again where that ended and more may come. Answers whether it does anywhere.
    pub(super) fn listen_again(&mut self, ring: &Ring) -> bool {
        let mut any = false;
        for id in std::mem::take(&mut self.deaf) {
            if let Some(connection) = self.get(id)
                && !connection.transport.receive_under_way
                && !connection.left
                && !connection.is_overfed()
                && connection.phase != Phase::Broken
            {
                connection.transport.receive(ring, id);
                any = true;
            }
        }
        any
    }

    /// A send ended.
    fn sent(&mut self, ring: &Ring, id: u64, result: io::Result<usize>) {
        self.counters.socket_writes += 1;
        self.counters.output_bytes += *result.as_ref().unwrap_or(&0) as u64;
        let Some(connection) = self.get(id) else {
            return;
        };
        let goes_on = connection.phase != Phase::Broken;
        match connection.transport.sent(ring, id, result, goes_on) {
            Ok(true) => return,
            Ok(false) => {}
            Err(_) => connection.phase = Phase::Broken,
        }
        if connection.phase != Phase::Open {
            self.ending.push(id);
        }
        self.mark_dirty(id);
    }
}
