//! How a connection ends: when it is through, or at once for having passed a limit.

use crate::limits::{LINGER_MS, LINGER_SILENCE_MS, TURNED_AWAY_MAX};

use super::connection::Phase;
use super::connections::{Connections, id_of};
use super::events::ConnectionEvent;

impl Connections {
    /// Brings connections that end a step further, and lets go of those that are through.
    pub(super) fn reap(&mut self, now_ms: u64) {
        for id in std::mem::take(&mut self.ending) {
            if let Some(connection) = self.get(id)
                && connection.phase != Phase::Open
            {
                let wait = connection.client.blocking.leave();
                let is_followed = std::mem::take(&mut connection.client.is_followed);
                self.left.extend(wait);
                self.gone.extend(is_followed.then_some(id));
            }
            let has_room = self.turned_away < TURNED_AWAY_MAX;
            let Some(connection) = self.get(id) else {
                continue;
            };
            let may_linger = !connection.is_killed && (connection.turned_away || has_room);
            match connection.phase {
                Phase::Open => continue,
                // Looked at again when its replies or its send come.
                Phase::Ending if !connection.is_through() => continue,
                Phase::Ending if connection.still_sends && !connection.left && may_linger => {
                    connection.phase = Phase::Lingering {
                        until_ms: now_ms + LINGER_MS,
                        silent_until_ms: now_ms + LINGER_SILENCE_MS,
                    };
                    connection.transport.say_farewell();
                    connection.transport.socket.say_end();
                    // Somebody else may have its place: for its client it is closed.
                    let was_client = std::mem::take(&mut connection.is_client);
                    let client = connection.client.session.id;
                    let was_counted = std::mem::replace(&mut connection.turned_away, true);
                    self.turned_away += usize::from(!was_counted);
                    if was_client {
                        self.everywhere.leave();
                        self.everywhere.tell(|| ConnectionEvent::Closed(client));
                    }
                    continue;
                }
                Phase::Lingering {
                    until_ms,
                    silent_until_ms,
                } if !connection.left => {
                    if now_ms < until_ms.min(silent_until_ms) {
                        continue;
                    }
                    connection.transport.socket.abort();
                }
                Phase::Ending => connection.transport.say_farewell(),
                Phase::Lingering { .. } | Phase::Broken => {}
            }
            connection.phase = Phase::Broken;
            if !connection.transport.is_free() {
                // Ends what the kernel holds; its completions bring the connection here again.
                connection.transport.socket.shutdown();
                continue;
            }
            self.let_go(id);
        }
    }

    /// Closes a connection at once. Its client is told by a reset, also in the midst of a send.
    pub(super) fn abort(&mut self, id: u64) {
        if let Some(connection) = self.get(id)
            && connection.phase != Phase::Broken
        {
            connection.break_off();
            connection.transport.socket.abort();
            self.ending.push(id);
            self.mark_dirty(id);
        }
    }

    /// Closes a connection whose unread replies have passed a limit.
    #[cold]
    pub(super) fn overflowed(&mut self, id: u64) {
        let Some(connection) = self.get(id) else {
            return;
        };
        tracing::warn!(
            client = connection.client.session.address,
            bytes = connection.output_bytes(),
            "client disconnected: client-output-buffer-limit exceeded"
        );
        self.counters.connections_overflowed += 1;
        self.abort(id);
    }

    /// Closes a connection of which too many requests wait.
    #[cold]
    pub(super) fn overfed(&mut self, id: u64) {
        let Some(connection) = self.get(id) else {
            return;
        };
        tracing::warn!(
            client = connection.client.session.address,
            bytes = connection.input_bytes(),
            unread_bytes = connection.output_bytes(),
            "client disconnected: client-query-buffer-limit exceeded"
        );
        self.counters.connections_overfed += 1;
        self.abort(id);
    }

    /// Closes the connection that takes most, since all together take too much.
    #[cold]
    pub(super) fn evict(&mut self) {
        let connections = self.places.iter().enumerate().filter_map(|(place, found)| {
            let connection = found.connection.as_deref()?;
            (connection.phase != Phase::Broken)
                .then_some((connection.counted_bytes, id_of(place, found.generation)))
        });
        if let Some((bytes, id)) = connections.max()
            && let Some(connection) = self.get(id)
        {
            tracing::warn!(
                client = connection.client.session.address,
                bytes,
                "client evicted: maxmemory-clients exceeded, and it had the largest buffers"
            );
            self.counters.connections_evicted += 1;
            self.abort(id);
            self.weigh(id);
        }
    }
}
