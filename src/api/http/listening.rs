//! Opens the listening sockets for the `http-bind` setting, which has the same syntax as `bind`.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};

use socket2::{Domain, Socket, Type};

use crate::base::error::{Fatal, os_error_hint};

const BACKLOG: i32 = 1024;

/// Listens on each host. A host with a leading `-` is skipped if this machine lacks that address.
///
/// # Errors
/// An address cannot be resolved or bound.
pub fn listen(hosts: &[String], port: u16) -> Result<Vec<TcpListener>, Fatal> {
    let addresses = Vec::from_iter(hosts.iter().map(|host| resolve(host, port)));
    let has_ipv4 = addresses.iter().flatten().any(SocketAddr::is_ipv4);
    let mut listeners = Vec::new();
    for (host, address) in hosts.iter().zip(addresses) {
        let is_unknown = address.is_err();
        match address.and_then(|address| bind(address, has_ipv4)) {
            Ok(listener) => listeners.push(listener),
            Err(error)
                if host.starts_with('-') && (is_unknown || is_address_unavailable(&error)) => {}
            Err(error) => {
                let hint = match error.kind() {
                    ErrorKind::AddrInUse => ": give another --http-port",
                    _ => os_error_hint(&error),
                };
                return Err(Fatal::Setup(format!(
                    "cannot listen for HTTP on {host}, port {port}: {error}{hint}"
                )));
            }
        }
    }
    if listeners.is_empty() && !hosts.is_empty() {
        let reason = "none of the http-bind addresses exists on this machine: use one that does";
        return Err(Fatal::Setup(reason.into()));
    }
    Ok(listeners)
}

fn resolve(host: &str, port: u16) -> io::Result<SocketAddr> {
    let name = match host.strip_prefix('-').unwrap_or(host) {
        "*" => "0.0.0.0",
        "::*" => "::",
        name => name,
    };
    let mut addresses = (name, port).to_socket_addrs()?;
    addresses.next().ok_or(ErrorKind::AddrNotAvailable.into())
}

/// Binds a listener to `address`. The IPv6 wildcard also accepts IPv4, unless `has_ipv4` says that IPv4 has a separate
/// listener.
fn bind(address: SocketAddr, has_ipv4: bool) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    if address.is_ipv6() && has_ipv4 {
        socket.set_only_v6(true)?;
    }
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Whether a bind failed because this machine lacks the address, or does not support its address family.
fn is_address_unavailable(error: &io::Error) -> bool {
    let code = error.raw_os_error();
    matches!(code, Some(libc::EADDRNOTAVAIL | libc::EAFNOSUPPORT))
}
