//! Sockets: making, setting, closing. The traffic on them is the ring's.

use std::fs;
use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

/// The kernel closes a killed process' sockets some time after its end, those on a ring last: a
/// restart waits for so long until its port is free.
pub const FREED_WITHIN: Duration = Duration::from_secs(1);

const FREED_LOOK_EVERY: Duration = Duration::from_millis(10);

/// Listens on `address`. Several cores do so on the same one (SO_REUSEPORT); the kernel spreads
/// connections among them.
///
/// # Errors
/// As bind(2) and listen(2), `AddrInUse` among them.
pub fn listen(address: SocketAddr, backlog: i32) -> io::Result<TcpListener> {
    let socket = reusable(address)?;
    set(socket.as_raw_fd(), libc::SOL_SOCKET, libc::SO_REUSEPORT, 1)?;
    if !address.is_ipv4() {
        set(socket.as_raw_fd(), libc::IPPROTO_IPV6, libc::IPV6_V6ONLY, 1)?;
    }
    bind(socket.as_raw_fd(), address)?;
    // SAFETY: a plain call on a descriptor that is open.
    if unsafe { libc::listen(socket.as_raw_fd(), backlog) } < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(TcpListener::from(socket))
}

/// An unbound TCP socket for `address`, with SO_REUSEADDR.
fn reusable(address: SocketAddr) -> io::Result<OwnedFd> {
    let family = if address.is_ipv4() {
        libc::AF_INET
    } else {
        libc::AF_INET6
    };
    // SAFETY: socket(2) with plain arguments; the descriptor is checked and owned at once.
    let socket = unsafe {
        let fd = libc::socket(family, libc::SOCK_STREAM | libc::SOCK_CLOEXEC, 0);
        if fd < 0 {
            return Err(io::Error::last_os_error());
        }
        OwnedFd::from_raw_fd(fd)
    };
    set(socket.as_raw_fd(), libc::SOL_SOCKET, libc::SO_REUSEADDR, 1)?;
    Ok(socket)
}

/// The id of the group with this name.
///
/// # Errors
/// `NotFound` where there is none; as getgrnam_r(3).
pub fn group_id(name: &str) -> io::Result<u32> {
    let name = std::ffi::CString::new(name)?;
    // It has to hold the names of all members.
    let mut buffer: Vec<libc::c_char> = vec![0; 1 << 20];
    // SAFETY: zeros are a value of it.
    let mut group: libc::group = unsafe { std::mem::zeroed() };
    let mut found = std::ptr::null_mut();
    let (bytes, length) = (buffer.as_mut_ptr(), buffer.len());
    // SAFETY: the name is terminated, and the other pointers are to live values of the sizes given.
    match unsafe { libc::getgrnam_r(name.as_ptr(), &mut group, bytes, length, &mut found) } {
        0 if found.is_null() => Err(io::Error::new(io::ErrorKind::NotFound, "no such group")),
        0 => Ok(group.gr_gid),
        error => Err(io::Error::from_raw_os_error(error)),
    }
}

/// Listens on a Unix socket with this path, whose permissions and group it sets where they are given. What a server that
/// ended left there is removed.
///
/// # Errors
/// As bind(2), listen(2), chown(2) and chmod(2); `AddrInUse` where somebody listens there.
pub fn listen_locally(
    path: &str,
    permissions: Option<u32>,
    group: Option<u32>,
    backlog: i32,
) -> io::Result<OwnedFd> {
    if fs::symlink_metadata(path).is_ok_and(|found| found.file_type().is_socket()) {
        match UnixStream::connect(path) {
            Ok(_) => return Err(io::ErrorKind::AddrInUse.into()),
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                fs::remove_file(path)?
            }
            Err(error) => return Err(error),
        }
    }
    // SAFETY: zeros are a value of it.
    let mut address: libc::sockaddr_un = unsafe { std::mem::zeroed() };
    address.sun_family = libc::AF_UNIX as libc::sa_family_t;
    // The last byte ends it.
    if path.len() >= address.sun_path.len() || path.contains('\0') {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            "the path is too long",
        ));
    }
    for (to, from) in address.sun_path.iter_mut().zip(path.bytes()) {
        *to = from as libc::c_char;
    }
    // SAFETY: plain arguments; the descriptor is checked and owned at once.
    let socket = unsafe {
        let fd = libc::socket(libc::AF_UNIX, libc::SOCK_STREAM | libc::SOCK_CLOEXEC, 0);
        if fd < 0 {
            return Err(io::Error::last_os_error());
        }
        OwnedFd::from_raw_fd(fd)
    };
    let length = size_of::<libc::sockaddr_un>() as libc::socklen_t;
    // SAFETY: the pointer and the length are those of a whole address.
    if unsafe { libc::bind(socket.as_raw_fd(), (&raw const address).cast(), length) } < 0 {
        return Err(io::Error::last_os_error());
    }
    // Before anybody can connect.
    if group.is_some() {
        std::os::unix::fs::chown(path, None, group)?;
    }
    if let Some(permissions) = permissions {
        fs::set_permissions(path, fs::Permissions::from_mode(permissions))?;
    }
    // SAFETY: a plain call on a descriptor that is open.
    match unsafe { libc::listen(socket.as_raw_fd(), backlog) } {
        0 => Ok(socket),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Whether nobody listens on `address`, this process' own listeners excepted: SO_REUSEPORT would
/// let a second server of the same user share the port unnoticed. Blocks for up to
/// [`FREED_WITHIN`] where somebody does.
///
/// # Errors
/// `AddrInUse`, or as bind(2).
pub fn probe(address: SocketAddr) -> io::Result<()> {
    let begun = Instant::now();
    loop {
        match probe_socket(address) {
            Err(error)
                if error.kind() == io::ErrorKind::AddrInUse && begun.elapsed() < FREED_WITHIN =>
            {
                std::thread::sleep(FREED_LOOK_EVERY);
            }
            bound => return bound.map(drop),
        }
    }
}

/// Binds without SO_REUSEPORT, which fails where anyone listens. The socket itself must not listen:
/// a child that another thread forks holds a copy until its exec, and would block the real listener.
fn probe_socket(address: SocketAddr) -> io::Result<OwnedFd> {
    let socket = reusable(address)?;
    bind(socket.as_raw_fd(), address)?;
    Ok(socket)
}

fn bind(socket: RawFd, address: SocketAddr) -> io::Result<()> {
    let address = RawAddress::from(address);
    // SAFETY: the pointer and the length are those of a whole address.
    if unsafe { libc::bind(socket, address.as_ptr(), address.length()) } < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(())
    }
}

/// An address as the kernel reads it.
pub(super) enum RawAddress {
    V4(libc::sockaddr_in),
    V6(libc::sockaddr_in6),
}

impl From<SocketAddr> for RawAddress {
    fn from(address: SocketAddr) -> Self {
        match address {
            SocketAddr::V4(address) => RawAddress::V4(libc::sockaddr_in {
                sin_family: libc::AF_INET as libc::sa_family_t,
                sin_port: address.port().to_be(),
                sin_addr: libc::in_addr {
                    s_addr: u32::from_ne_bytes(address.ip().octets()),
                },
                sin_zero: [0; 8],
            }),
            SocketAddr::V6(address) => RawAddress::V6(libc::sockaddr_in6 {
                sin6_family: libc::AF_INET6 as libc::sa_family_t,
                sin6_port: address.port().to_be(),
                sin6_flowinfo: address.flowinfo(),
                sin6_addr: libc::in6_addr {
                    s6_addr: address.ip().octets(),
                },
                sin6_scope_id: address.scope_id(),
            }),
        }
    }
}

impl RawAddress {
    pub(super) fn as_ptr(&self) -> *const libc::sockaddr {
        match self {
            RawAddress::V4(address) => (&raw const *address).cast(),
            RawAddress::V6(address) => (&raw const *address).cast(),
        }
    }

    pub(super) fn length(&self) -> libc::socklen_t {
        let length = match self {
            RawAddress::V4(address) => size_of_val(address),
            RawAddress::V6(address) => size_of_val(address),
        };
        length as libc::socklen_t
    }
}

/// A client's socket: closed when dropped.
pub struct Socket(TcpStream);

impl Socket {
    /// Takes an accepted descriptor over and sets it as Redis does: no Nagle, and keep-alive
    /// probes after `keepalive_s` seconds of silence (0 = none).
    pub fn accepted(socket: OwnedFd, keepalive_s: u32) -> Socket {
        let fd = socket.as_raw_fd();
        let socket = Socket(socket.into());
        // A client that went away already makes these fail, its first receive will tell; so does a Unix
        // socket, which has no use for them.
        let _ = socket.0.set_nodelay(true);
        if keepalive_s > 0 {
            let third = (keepalive_s / 3).max(1) as i32;
            let _ = set(fd, libc::SOL_SOCKET, libc::SO_KEEPALIVE, 1);
            let _ = set(
                fd,
                libc::IPPROTO_TCP,
                libc::TCP_KEEPIDLE,
                keepalive_s as i32,
            );
            let _ = set(fd, libc::IPPROTO_TCP, libc::TCP_KEEPINTVL, third);
            let _ = set(fd, libc::IPPROTO_TCP, libc::TCP_KEEPCNT, 3);
        }
        socket
    }

    /// The client's address.
    pub fn peer(&self) -> Option<SocketAddr> {
        self.0.peer_addr().ok()
    }

    /// The address the client connected to.
    pub fn local(&self) -> Option<SocketAddr> {
        self.0.local_addr().ok()
    }

    /// Sends a last word as far as it goes without waiting.
    pub fn send_last(&self, bytes: &[u8]) {
        let _ = self.0.set_nonblocking(true);
        let _ = std::io::Write::write(&mut &self.0, bytes);
    }

    /// Says that nothing more will be sent. What the client sends can still be received.
    pub fn say_end(&self) {
        let _ = self.0.shutdown(std::net::Shutdown::Write);
    }

    /// Has the socket reset the connection when it closes, in place of sending what is left: the
    /// client learns it at once, whatever it is in the midst of.
    pub fn abort(&self) {
        let at_once = libc::linger {
            l_onoff: 1,
            l_linger: 0,
        };
        // SAFETY: the option's value is a whole structure of the length given.
        unsafe {
            libc::setsockopt(
                self.as_raw_fd(),
                libc::SOL_SOCKET,
                libc::SO_LINGER,
                (&raw const at_once).cast(),
                size_of::<libc::linger>() as libc::socklen_t,
            );
        }
    }

    /// Ends both directions: operations under way complete.
    pub fn shutdown(&self) {
        let _ = self.0.shutdown(std::net::Shutdown::Both);
    }
}

impl AsRawFd for Socket {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

/// Lets the kernel give a TCP connection up when what was sent stays unacknowledged, or unread, for
/// `silence`, or when nobody answers its probes for about that long.
///
/// # Errors
/// As setsockopt(2).
pub fn set_patience(socket: &impl AsRawFd, silence: Duration) -> io::Result<()> {
    let fd = socket.as_raw_fd();
    let silence_ms = i32::try_from(silence.as_millis()).unwrap_or(i32::MAX);
    let third_s = (silence_ms / 3000).max(1);
    set(fd, libc::SOL_SOCKET, libc::SO_KEEPALIVE, 1)?;
    set(fd, libc::IPPROTO_TCP, libc::TCP_KEEPIDLE, third_s)?;
    set(fd, libc::IPPROTO_TCP, libc::TCP_KEEPINTVL, third_s)?;
    set(fd, libc::IPPROTO_TCP, libc::TCP_KEEPCNT, 3)?;
    set(fd, libc::IPPROTO_TCP, libc::TCP_USER_TIMEOUT, silence_ms)
}

pub(super) fn set(socket: RawFd, level: i32, option: i32, value: i32) -> io::Result<()> {
    // SAFETY: the option's value is an int of the length given.
    let result = unsafe {
        libc::setsockopt(
            socket,
            level,
            option,
            (&raw const value).cast(),
            size_of::<i32>() as libc::socklen_t,
        )
    };
    if result < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rt::free_port::free_port;

    #[test]
    fn a_probe_inherited_by_a_child_does_not_block_the_listener() {
        let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
        let _inherited = probe_socket(address).unwrap();
        let _listener = listen(address, 1).unwrap();
        let refused = probe_socket(address).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    fn a_port_that_is_freed_in_time_is_free() {
        let holder = TcpListener::bind(("127.0.0.1", free_port())).unwrap();
        let address = holder.local_addr().unwrap();
        let begun = Instant::now();
        let refused = probe(address).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::AddrInUse);
        assert!(begun.elapsed() >= FREED_WITHIN);
        let freeing = std::thread::spawn(move || {
            std::thread::sleep(FREED_WITHIN / 5);
            drop(holder);
        });
        probe(address).unwrap();
        freeing.join().unwrap();
    }
}
