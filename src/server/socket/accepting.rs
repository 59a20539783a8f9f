//! Accepts connections, or rejects them with an error reply.

use std::io;
use std::mem;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

use crate::base::limits::{
    ACCEPTS_PER_ITERATION_MAX, DESCRIPTORS_FOR_HEALTH_PROBES, LINGERING_REJECTED_CONNECTIONS_MAX,
};
use crate::client::Client;
use crate::command::session::{Link, Login, Session, UNKNOWN_ADDRESS};
use crate::net::resp::Protocol;
use crate::rt::socket::Socket;
use crate::rt::{self, Ring};

use super::connection::Connection;
use super::connections::{CORE_CONNECTIONS_MAX, Connections};
use super::events::ConnectionEvent;
use super::handoff::Handoff;
use super::listener::ListenerKind;
use super::transport::Transport;

/// The reply to a remote client in protected mode.
const PROTECTED_MODE_REPLY: &[u8] =
    b"-DENIED quorate is running in protected mode: only local clients are accepted because the default user \
         has no password. Set one from this machine with 'CONFIG SET requirepass', or with --requirepass. On a \
         trusted network you can use 'CONFIG SET protected-mode no' instead.\r\n";

/// Sent instead of `PROTECTED_MODE_REPLY` until the node has the ACL users and knows whether the default user has a
/// password.
const USERS_UNKNOWN_REPLY: &[u8] =
    b"-LOADING this node has not heard from its cluster yet and does not know the ACL users\r\n";

/// The reply to a client that would exceed `maxclients`.
const MAXCLIENTS_REPLY: &[u8] = b"-ERR max number of clients reached\r\n";

impl Connections {
    /// Submits an accept operation for the listener with index `token`, unless the server is closing.
    pub(super) fn accept(&mut self, ring: &Ring, token: u64) {
        if let Some(listener) = self.listeners.get(token as usize)
            && listener.is_listening
            && !self.is_closing
        {
            ring.accept(listener.as_raw_fd(), token);
        }
    }

    /// Handles an accept completion, and accepts further connections from the backlog.
    pub(super) fn on_accept(
        &mut self,
        ring: &Ring,
        token: u64,
        result: io::Result<RawFd>,
        now_ms: u64,
    ) {
        // SAFETY: `accept` has just returned this descriptor, so nothing else owns it.
        let first = result.map(|fd| unsafe { OwnedFd::from_raw_fd(fd) });
        let admitted = first.and_then(|first| {
            self.descriptor_budget = rt::descriptor_budget();
            self.admit(ring, token, first, now_ms);
            for _ in 1..ACCEPTS_PER_ITERATION_MAX {
                let socket = self.listeners[token as usize].accept_queued()?;
                self.admit(ring, token, socket, now_ms);
            }
            Ok(())
        });
        match admitted {
            Err(_)
                if self
                    .listeners
                    .get(token as usize)
                    .is_some_and(|listener| !listener.is_listening) => {}
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => {
                if !self.is_closing && !std::mem::replace(&mut self.accept_failed, true) {
                    tracing::warn!("accept: {error}; connections wait until descriptors free up");
                }
                // Retry on the next tick: an immediate retry would fail again in every iteration.
                self.listeners_to_retry.push(token);
            }
            _ => {
                self.accept_failed = false;
                self.accept(ring, token);
            }
        }
    }

    /// Starts serving an accepted socket, or passes it to the TLS handshake thread or another core (event-loop thread).
    fn admit(&mut self, ring: &Ring, token: u64, socket: OwnedFd, now_ms: u64) {
        let spare = DESCRIPTORS_FOR_HEALTH_PROBES.min(self.limits.reserved_descriptors);
        if !self
            .descriptor_budget
            .is_below_reserve(socket.as_raw_fd(), spare)
        {
            self.counters.connections_rejected += 1;
            if self.listeners[token as usize].kind.handshakes().is_none() {
                Socket::from_accepted(socket, 0).send_final_message(MAXCLIENTS_REPLY);
            }
            return;
        }
        match self
            .listeners
            .get_mut(token as usize)
            .map(|listener| &mut listener.kind)
        {
            Some(ListenerKind::Tls(handshakes)) => {
                let handoffs = self.handoffs.clone();
                let receiver = move |socket, session| {
                    handoffs.push(Handoff::Tls(socket, session));
                };
                handshakes.submit(socket.into(), Box::new(receiver));
            }
            Some(ListenerKind::Unix(local)) => {
                let (core, path) = local.next_core();
                core.push(Handoff::Unix(socket, path));
            }
            Some(ListenerKind::Plain) | None => {
                self.register(ring, Handoff::Plain(socket), now_ms);
            }
        }
    }

    /// Registers the connections that other threads handed off. Returns whether there were any.
    #[cold]
    pub(super) fn take_handoffs(&mut self, ring: &Ring, now_ms: u64) -> bool {
        let handoffs = self.handoffs.take();
        let any = !handoffs.is_empty();
        for handoff in handoffs {
            // During shutdown, drop the connection.
            if self.is_closing {
                continue;
            }
            if let Some(id) = self.register(ring, handoff, now_ms) {
                self.process_data_after_tls_handshake(ring, id, now_ms);
            }
        }
        any
    }

    /// Processes the requests that arrived together with the end of the TLS handshake.
    fn process_data_after_tls_handshake(&mut self, ring: &Ring, id: u64, now_ms: u64) {
        if let Some(connection) = self.get(id) {
            let (initial_data, peer_closed) = connection.transport.take_initial_data();
            if !initial_data.is_empty() {
                connection.buffer(&initial_data, now_ms);
            }
            if peer_closed {
                // No request has been postponed yet.
                connection.on_eof(false);
            }
        }
        self.after_receive(ring, id, true);
    }

    /// Counts a new connection as a client, or returns the error that rejects it.
    fn try_admit(&self, socket: &Socket) -> Result<(), &'static [u8]> {
        if self.limits.protected_mode
            && self.is_default_user_nopass != Some(false)
            && socket
                .peer_address()
                .is_some_and(|peer| !peer.ip().is_loopback())
        {
            return Err(self
                .is_default_user_nopass
                .map_or(USERS_UNKNOWN_REPLY, |_| PROTECTED_MODE_REPLY));
        }
        if self.count >= CORE_CONNECTIONS_MAX
            || !self.shared.try_add_client(self.limits.clients_max)
        {
            return Err(MAXCLIENTS_REPLY);
        }
        Ok(())
    }

    /// Registers a new connection and returns its id, or `None` if it was closed at once.
    fn register(&mut self, ring: &Ring, handoff: Handoff, now_ms: u64) -> Option<u64> {
        let is_application = matches!(handoff, Handoff::Application(_));
        let (socket, mut session, path) = match handoff {
            Handoff::Application(socket) => (socket, None, Some("application".into())),
            Handoff::Plain(socket) => (socket, None, None),
            Handoff::Tls(socket, session) => (socket.into(), Some(session), None),
            Handoff::Unix(socket, path) => (socket, None, Some(path)),
        };
        // A rejected connection stays open for seconds so that its client can read the error (a lingering close), so it
        // must not use a descriptor reserved for HTTP or TLS handshakes.
        let reserved = self.limits.reserved_descriptors;
        let may_linger = self
            .descriptor_budget
            .is_below_reserve(socket.as_raw_fd(), reserved);
        let socket = Socket::from_accepted(socket, self.limits.keepalive_s);
        let rejection = self.try_admit(&socket).err();
        if let Some(text) = rejection {
            self.counters.connections_rejected += 1;
            if self.rejected_or_lingering_count == LINGERING_REJECTED_CONNECTIONS_MAX || !may_linger
            {
                if session.is_none() {
                    socket.send_final_message(text);
                }
                return None;
            }
            self.rejected_or_lingering_count += 1;
        } else {
            self.counters.connections_received += 1;
        }
        let format_address = |address: Option<SocketAddr>| match (address, &path) {
            (Some(address), _) => address.to_string(),
            // Redis also shows a Unix socket as `path:0`.
            (None, Some(path)) => format!("{path}:0"),
            (None, None) => UNKNOWN_ADDRESS.into(),
        };
        let mut client = Client::default();
        let user_names = session.as_mut().map(|tls| mem::take(&mut tls.user_names));
        client.session = Session {
            login: match is_application {
                true => Login::internal(),
                false => Login::with_certificate(user_names.unwrap_or_default()),
            },
            id: self.shared.next_client_id(),
            protocol: Protocol::Resp2,
            address: format_address(socket.peer_address()),
            local_address: format_address(socket.local_address()),
            is_unix_socket: path.is_some(),
            is_opened_during_shutdown: self.is_shutdown_announced && path.is_none(),
            link: match (&session, &path) {
                (Some(_), _) => Link::Tls,
                (None, None) => Link::Tcp,
                (None, Some(_)) => Link::Local,
            },
            connected_at_ms: now_ms,
            last_active_ms: now_ms,
            ..Session::default()
        };
        let mut connection = Box::new(Connection::new(Transport::new(socket, session), client));
        if let Some(text) = rejection {
            (
                connection.is_rejected_or_lingering,
                connection.counts_as_client,
            ) = (true, false);
            connection.client.out.extend_from_slice(text);
            connection.close_after_replies();
            // Most clients send a request right away. Closing with that input unread would reset the connection and
            // discard the error reply.
            connection.may_be_sending = true;
        }
        if connection.counts_as_client {
            let session = &connection.client.session;
            let opened = || ConnectionEvent::Opened(session.id, session.address.clone());
            self.shared.notify(opened);
        }
        let id = self.insert(connection);
        if let Some(connection) = self.get(id) {
            connection.transport.receive(ring, id);
        }
        self.mark_dirty(id);
        Some(id)
    }
}
