//! Serves a core's connections from within a long script, while the engine is not available.
//!
//! The I/O completions arrive while the script is preempted. Input is buffered, and each connection waits for the event
//! loop as after any other stall. Only a connection that is owed no reply gets its requests answered here, so replies
//! stay in order, and none is sent that the event loop holds back.

use crate::base::clock;
use crate::client::{Client, Flow};
use crate::net::resp::Args;
use crate::rt::{Completion, Ring};

use super::connection::{Connection, Phase};
use super::connections::Connections;

impl Connections {
    /// Passes requests to `serve`, each connection's up to the first for which it returns [`Flow::Retry`].
    pub(super) fn serve_from_script(
        &mut self,
        serve: &mut dyn FnMut(&mut Client, Args<'_>) -> Flow,
    ) {
        let Some(ring) = Ring::current() else {
            return;
        };
        let now_ms = clock::now_ms();
        for completion in ring.deferred_completions().take() {
            match completion {
                Completion::Received {
                    token,
                    result,
                    buffer,
                    more,
                } => {
                    let buffer_input = |connection: &mut Connection, bytes: &[u8]| {
                        connection.buffer(bytes, now_ms)
                    };
                    self.on_receive(&ring, token, (result, buffer, more), buffer_input);
                }
                Completion::Sent { token, result } => self.on_send(&ring, token, result),
                Completion::Accepted { token, result } => {
                    self.on_accept(&ring, token, result, now_ms)
                }
            }
        }
        ring.publish_buffers();
        self.take_handoffs(&ring, now_ms);
        for id in self.waiting.clone() {
            let Some(connection) = self
                .get(id)
                .filter(|one| one.phase == Phase::Open && one.is_drained())
            else {
                continue;
            };
            connection.serve_buffered(serve);
            let is_sending = connection.send(&ring, id);
            if !is_sending && connection.phase != Phase::Open {
                self.to_reap.push(id);
            } else if !connection.transport.receive_in_flight {
                self.to_rearm.push(id);
            }
        }
        if !self.awaiting_permits.is_empty() {
            self.poll_permits(&ring);
        }
        self.rearm_receives(&ring);
        self.reap(now_ms);
        let mut waiting = std::mem::take(&mut self.waiting);
        waiting.retain(|id| self.get(*id).is_some());
        self.waiting = waiting;
    }
}
