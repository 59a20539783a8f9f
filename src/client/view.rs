//! A read-only view of a connection, for `CLIENT LIST` and `INFO`.

use crate::base::clock;
use crate::base::escape;
use crate::command::session::{Role, Session, TrackingMode};
use crate::net::resp::Protocol;

use super::connection::Client;

/// A connection as `CLIENT LIST` shows it.
pub struct ClientView<'v> {
    /// The connection's id in [`Clients`](super::Clients).
    pub id: u64,
    pub session: &'v Session,
    pub descriptor: i32,
    pub input_bytes: usize,
    pub output_bytes: usize,
    /// The memory of the connection's buffers and state, beyond its fixed size.
    pub memory_bytes: usize,
    /// A send is in flight.
    pub is_sending: bool,
    /// See [`Client::is_blocked`](super::Client::is_blocked).
    pub is_blocked: bool,
}

impl Client {
    /// The client's `CLIENT LIST` line, with placeholders for the socket's fields.
    pub fn client_list_line(&self) -> String {
        let view = ClientView {
            id: 0,
            session: &self.session,
            descriptor: -1,
            input_bytes: 0,
            output_bytes: self.out.len(),
            memory_bytes: self.memory_bytes(),
            is_sending: false,
            is_blocked: self.is_blocked(),
        };
        view.client_list_line(clock::now_ms())
            .trim_end()
            .to_string()
    }
}

impl ClientView<'_> {
    /// The connection's line in `CLIENT LIST`, with the same field names as Redis.
    pub fn client_list_line(&self, now_ms: u64) -> String {
        let session = self.session;
        let age_s = |since_ms: u64| now_ms.saturating_sub(since_ms) / 1000;
        let queued = session
            .transaction
            .as_ref()
            .map_or(-1, |transaction| transaction.queued_commands.len() as i64);
        let text = |bytes: &[u8]| escape::field(&String::from_utf8_lossy(bytes)).into_owned();
        format!(
            "id={} addr={} laddr={} fd={} name={} age={} idle={} flags={} db={} sub={} psub={} \
             ssub={} multi={queued} watch={} qbuf={} qbuf-free=0 argv-mem=0 multi-mem={} rbs=0 \
             rbp=0 obl=0 oll=0 omem={} tot-mem={} events={} cmd={} user={} redir={} resp={} \
             lib-name={} lib-ver={} capa={}\n",
            session.id,
            escape::field(session.peer_address()),
            escape::field(&session.local_address),
            self.descriptor,
            text(&session.name),
            age_s(session.connected_at_ms),
            age_s(session.last_active_ms),
            self.flags(),
            session.db,
            session.subscriptions.channels,
            session.subscriptions.patterns,
            session.subscriptions.shard_channels,
            session.watched_keys.len(),
            self.input_bytes,
            session
                .transaction
                .as_ref()
                .map_or(0, |transaction| transaction.queued_bytes),
            self.output_bytes,
            size_of::<Client>() + self.memory_bytes,
            if self.is_sending { "rw" } else { "r" },
            if session.last_command.is_empty() {
                "NULL"
            } else {
                session.last_command
            },
            text(session.login.name().unwrap_or(b"(superuser)")),
            session.tracking.redirect_client_id(),
            if session.protocol == Protocol::Resp3 {
                3
            } else {
                2
            },
            text(&session.library_name),
            text(&session.library_version),
            self.capabilities(),
        )
    }

    /// The `capa` field, with the same letters as Valkey.
    pub(super) fn capabilities(&self) -> &'static str {
        if self.session.follows_redirects {
            "r"
        } else {
            ""
        }
    }

    /// The `flags` field, with the same letters as Redis.
    pub(super) fn flags(&self) -> String {
        let tracking = &self.session.tracking;
        let letters = [
            (self.session.role == Role::Monitor, 'O'),
            (self.session.role == Role::Subscriber, 'P'),
            (self.session.role == Role::Replica, 'S'),
            (self.session.transaction.is_some(), 'x'),
            (self.is_blocked, 'b'),
            (tracking.is_on(), 't'),
            (tracking.is_redirect_broken, 'R'),
            (tracking.mode() == TrackingMode::Broadcast, 'B'),
            (self.session.is_unix_socket, 'U'),
            (self.session.is_readonly, 'r'),
            (self.session.is_no_evict, 'e'),
            (self.session.is_no_touch, 'T'),
        ];
        let flags: String = letters
            .into_iter()
            .filter_map(|(is, letter)| is.then_some(letter))
            .collect();
        if flags.is_empty() { "N".into() } else { flags }
    }
}
