//! Closes connections: gracefully once their replies are sent, or immediately when they exceed a limit.

use crate::base::limits::{
    LINGER_IDLE_MS, LINGER_MS, LINGERING_REJECTED_CONNECTIONS_MAX, SHUTDOWN_LINGER_IDLE_MS,
};
use crate::client::Clients;

use super::connection::{Connection, Phase};
use super::connections::Connections;
use super::events::ConnectionEvent;

/// A reset discards what the kernel has yet to deliver. That may be popped elements, which count as sent.
fn reset_on_close(connection: &Connection) {
    if !connection.client.marks.has_popped {
        connection.transport.socket.reset_on_close();
    }
}

impl Connections {
    /// Advances closing connections to their next phase, and removes the finished ones.
    pub(super) fn reap(&mut self, now_ms: u64) {
        let is_shutdown = self.is_closing;
        let idle_ms = match is_shutdown {
            true => SHUTDOWN_LINGER_IDLE_MS,
            false => LINGER_IDLE_MS,
        };
        for id in std::mem::take(&mut self.to_reap) {
            if let Some(connection) = self.get(id)
                && connection.phase != Phase::Open
            {
                let wait = connection.client.blocking.cancel();
                let needs_cleanup = std::mem::take(&mut connection.client.needs_cleanup);
                self.cancelled_waits.extend(wait);
                self.closed.extend(needs_cleanup.then_some(id));
            }
            let below_limit = is_shutdown
                || self.rejected_or_lingering_count < LINGERING_REJECTED_CONNECTIONS_MAX;
            let Some(connection) = self.get(id) else {
                continue;
            };
            let may_linger =
                !connection.is_killed && (connection.is_rejected_or_lingering || below_limit);
            match connection.phase {
                Phase::Open => continue,
                // The connection is checked again when its pending replies arrive or its send completes.
                Phase::Draining if !connection.is_drained() => continue,
                Phase::Draining
                    if connection.may_be_sending && !connection.peer_closed && may_linger =>
                {
                    let linger_ms = match connection.client.has_sent_malformed_input {
                        true => LINGER_IDLE_MS,
                        false => LINGER_MS,
                    };
                    connection.phase = Phase::Lingering {
                        until_ms: now_ms + linger_ms,
                        idle_until_ms: now_ms + idle_ms,
                    };
                    connection.transport.send_close_notify();
                    connection.transport.socket.shutdown_write();
                    // The client sees the connection as closed, so it no longer counts towards `maxclients`.
                    let was_client = std::mem::take(&mut connection.counts_as_client);
                    let client = connection.client.session.id;
                    let was_counted =
                        std::mem::replace(&mut connection.is_rejected_or_lingering, true);
                    self.rejected_or_lingering_count += usize::from(!was_counted);
                    if was_client {
                        self.shared.remove_client();
                        self.shared.notify(|| ConnectionEvent::Closed(client));
                    }
                    continue;
                }
                Phase::Lingering {
                    until_ms,
                    idle_until_ms,
                } if !connection.peer_closed => {
                    if now_ms < until_ms.min(idle_until_ms) {
                        continue;
                    }
                    // At shutdown the wait is too short to be sure that the kernel has delivered the replies.
                    if !is_shutdown {
                        reset_on_close(connection);
                    }
                }
                Phase::Draining => connection.transport.send_close_notify(),
                Phase::Lingering { .. } | Phase::Broken => {}
            }
            connection.phase = Phase::Broken;
            if connection.transport.is_idle() {
                self.remove(id);
            } else {
                // Shutting the socket down ends its operations in flight. Their completions queue the connection for
                // `reap` again.
                connection.transport.socket.shutdown();
            }
        }
    }

    /// Advances a connection's close during a shutdown. While `is_graceful`, its received requests run first.
    pub(super) fn close_for_shutdown(&mut self, id: u64, is_graceful: bool, now_ms: u64) {
        let Some(connection) = self.get(id) else {
            return;
        };
        match connection.phase {
            Phase::Open if is_graceful && !connection.can_close_for_shutdown() => {}
            Phase::Open if connection.may_be_pipelining(now_ms) && !connection.is_streaming() => {
                connection.close_after_replies();
                connection.may_be_sending = true;
                self.to_reap.push(id);
                self.mark_dirty(id);
            }
            Phase::Open => self.kill(id),
            Phase::Lingering { idle_until_ms, .. } if now_ms >= idle_until_ms => {
                self.to_reap.push(id)
            }
            _ => {}
        }
    }

    /// Closes a connection immediately, even during a send.
    pub(super) fn abort(&mut self, id: u64) {
        if let Some(connection) = self.get(id)
            && connection.phase != Phase::Broken
        {
            connection.abort();
            reset_on_close(connection);
            self.to_reap.push(id);
            self.mark_dirty(id);
        }
    }

    /// Closes a connection that exceeds `client-output-buffer-limit`.
    #[cold]
    pub(super) fn abort_for_output_limit(&mut self, id: u64) {
        let Some(connection) = self.get(id) else {
            return;
        };
        tracing::warn!(
            client = connection.client.session.address,
            bytes = connection.output_bytes(),
            "client disconnected: client-output-buffer-limit exceeded"
        );
        self.counters.output_limit_disconnections += 1;
        self.abort(id);
    }

    /// Closes a connection that exceeds `client-query-buffer-limit`.
    #[cold]
    pub(super) fn abort_for_query_limit(&mut self, id: u64) {
        let Some(connection) = self.get(id) else {
            return;
        };
        tracing::warn!(
            client = connection.client.session.address,
            bytes = connection.input_bytes(),
            unread_bytes = connection.output_bytes(),
            "client disconnected: client-query-buffer-limit exceeded"
        );
        self.counters.query_limit_disconnections += 1;
        self.abort(id);
    }
}
