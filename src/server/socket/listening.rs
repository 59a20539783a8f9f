//! Resolves the configured client addresses, and opens listeners on them for each core (event-loop thread).

use std::fmt;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;

use crate::base::clock;
use crate::base::config::Config;
use crate::base::error::{Fatal, os_error_hint};
use crate::net::tls::{Credentials, HandshakeThreadHandle};
use crate::rt::socket;

use super::handoff::HandoffQueue;
use super::listener::Listener;

/// The addresses on which a node accepts clients.
pub struct Listening {
    addresses: Vec<SocketAddr>,
    tls_addresses: Vec<SocketAddr>,
    tls: Arc<Credentials>,
    handshakes: Option<HandshakeThreadHandle>,
    /// The path of a Unix socket, and its permissions.
    unix_socket: Option<(String, Option<u32>)>,
    /// The gid to assign to the Unix socket file (`unixsocketgroup`).
    socket_gid: Option<u32>,
    backlog: i32,
}

impl Listening {
    /// Resolves `bind`, `port`, `tls-port` and `unixsocket`, and checks that the TCP addresses are free.
    ///
    /// # Errors
    /// If an address, the TLS setup or `unixsocketgroup` is unusable.
    pub fn of(config: &Config) -> Result<Listening, Fatal> {
        let resolve = |port: u16| match port {
            0 => Ok(Vec::new()),
            port => resolve_bind(config.bind(), port, socket::check_port_free),
        };
        let tls = Credentials::load(config).map_err(Fatal::Setup)?;
        if let Some(warning) = tls.expiry_warning(clock::now_ms()) {
            tracing::warn!("{warning}");
        }
        let handshakes = match config.tls_port() {
            0 => None,
            _ => Some(HandshakeThreadHandle::new(tls.clone()).map_err(Fatal::Setup)?),
        };
        let unix_socket = config.unix_socket();
        let group = unix_socket.and(config.unix_socket_group()).map(|name| {
            socket::unix_group_id(name)
                .map_err(|error| Fatal::Setup(format!("unixsocketgroup {name}: {error}")))
        });
        Ok(Listening {
            socket_gid: group.transpose()?,
            addresses: resolve(config.port())?,
            tls_addresses: resolve(config.tls_port())?,
            tls,
            handshakes,
            unix_socket: unix_socket.map(|(path, permissions)| (path.to_string(), permissions)),
            backlog: config.tcp_backlog() as i32,
        })
    }

    /// Opens one core's listeners; the kernel spreads connections among the cores. The first core also opens the Unix
    /// socket, and distributes its connections to `cores`.
    ///
    /// # Errors
    /// If an address cannot be bound, or the TLS handshake thread cannot start.
    pub fn open(&self, is_first: bool, cores: &[HandoffQueue]) -> Result<Vec<Listener>, Fatal> {
        let open = |address: &SocketAddr| {
            socket::listen(*address, self.backlog).map_err(|error| listen_error(*address, &error))
        };
        let mut listeners = Vec::new();
        for address in &self.addresses {
            listeners.push(Listener::plain(open(address)?));
        }
        if let Some(handshakes) = &self.handshakes {
            let failed =
                |error| Fatal::Setup(format!("cannot start the TLS handshake thread: {error}"));
            handshakes.start().map_err(failed)?;
            for address in &self.tls_addresses {
                listeners.push(Listener::tls(open(address)?, handshakes.clone()));
            }
        }
        if let Some((path, permissions)) = &self.unix_socket
            && is_first
        {
            let socket = socket::listen_unix(path, *permissions, self.socket_gid, self.backlog);
            let socket = socket.map_err(|error| {
                Fatal::Setup(format!("cannot listen on unixsocket {path}: {error}"))
            })?;
            listeners.push(Listener::unix(socket, path, cores));
        }
        Ok(listeners)
    }

    /// The TLS configurations of the whole node.
    pub fn tls(&self) -> Arc<Credentials> {
        self.tls.clone()
    }
}

impl fmt::Display for Listening {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts: Vec<String> = self.addresses.iter().map(ToString::to_string).collect();
        parts.extend(
            self.tls_addresses
                .iter()
                .map(|address| format!("{address} (TLS)")),
        );
        parts.extend(self.unix_socket.iter().map(|(path, _)| path.clone()));
        if parts.is_empty() {
            parts.push("no port".into());
        }
        f.write_str(&parts.join(", "))
    }
}

/// Resolves the hosts of the `bind` setting, and checks each address with `probe`. Skips optional addresses that this
/// machine lacks.
pub(crate) fn resolve_bind(
    bind: &[String],
    port: u16,
    probe: fn(SocketAddr) -> io::Result<()>,
) -> Result<Vec<SocketAddr>, Fatal> {
    let mut found = Vec::new();
    for host in bind {
        // As in Redis, an address prefixed with `-` is optional, and `*` means all interfaces.
        let (host, optional) = match host.strip_prefix('-') {
            Some(host) => (host, true),
            None => (host.as_str(), false),
        };
        let host = match host {
            "*" => "0.0.0.0",
            "::*" => "::",
            host => host,
        };
        let addresses = match (host, port).to_socket_addrs() {
            Ok(addresses) => addresses,
            Err(_) if optional => continue,
            Err(error) => {
                return Err(Fatal::Setup(format!(
                    "bind {host}: {error}: use an address of this machine"
                )));
            }
        };
        for address in addresses.take(1) {
            match probe(address) {
                Ok(()) => found.push(address),
                Err(error) if optional && is_address_unavailable(&error) => {}
                Err(error) => return Err(listen_error(address, &error)),
            }
        }
    }
    if found.is_empty() && !bind.is_empty() {
        let message = "none of the bind addresses exists on this machine: use one that does";
        return Err(Fatal::Setup(message.into()));
    }
    Ok(found)
}

/// Whether a bind failed because this machine lacks the address, or does not support its address family.
fn is_address_unavailable(error: &io::Error) -> bool {
    let code = error.raw_os_error();
    matches!(code, Some(libc::EADDRNOTAVAIL | libc::EAFNOSUPPORT))
}

fn listen_error(address: SocketAddr, error: &io::Error) -> Fatal {
    Fatal::Setup(match error.raw_os_error() {
        Some(libc::EADDRINUSE) => {
            format!(
                "{address} is already in use: stop the process that listens there, or use another --port"
            )
        }
        Some(libc::EACCES) => format!(
            "permission denied for {address}: use a --port above 1023, or grant CAP_NET_BIND_SERVICE"
        ),
        Some(libc::EMFILE | libc::ENFILE) => {
            format!(
                "cannot listen on {address}: {error}{}",
                os_error_hint(error)
            )
        }
        _ => format!("cannot listen on {address}: {error}"),
    })
}
