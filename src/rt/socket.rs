//! Creates, configures and closes sockets. Their I/O goes through the core's io_uring or epoll queue
//! ([`Ring`](super::Ring)).

use std::fs;
use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use socket2::{Domain, SockAddr, SockRef, TcpKeepalive, Type};

use crate::base::limits::PEER_TIMEOUT_CHECK_MS;

/// How long a restarting node waits for its port. The kernel closes a killed process' sockets with a delay, especially
/// those in use by an io_uring instance.
pub const PORT_RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

const PORT_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Listens on `address`. Several cores can listen on the same address (SO_REUSEPORT); the kernel spreads connections
/// among them.
///
/// # Errors
/// As bind(2) and listen(2), `AddrInUse` among them.
pub fn listen(address: SocketAddr, backlog: i32) -> io::Result<TcpListener> {
    let socket = reusable_socket(address)?;
    socket.set_reuse_port(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.bind(&address.into())?;
    socket.listen(backlog)?;
    Ok(socket.into())
}

/// Makes a TCP listener refuse connections, and resets those in its backlog. The descriptor stays open.
pub fn stop_listening(listener: &OwnedFd) {
    // This fails only if the socket does not listen.
    let _ = SockRef::from(listener).shutdown(std::net::Shutdown::Read);
}

/// Accepts a connection that is in the backlog of `listener`, as a non-blocking socket. Only one thread may accept on
/// `listener`.
///
/// # Errors
/// As accept(2); `WouldBlock` if the backlog is empty.
pub fn accept_queued(listener: &OwnedFd) -> io::Result<OwnedFd> {
    let mut watched = libc::pollfd {
        fd: listener.as_raw_fd(),
        events: libc::POLLIN,
        revents: 0,
    };
    // Polling first is cheaper than a failing accept, which allocates a socket. It also avoids waiting on a blocking
    // listener.
    // SAFETY: the pointer is to one local `pollfd`, and the count is 1.
    if unsafe { libc::poll(&mut watched, 1, 0) } != 1 {
        return Err(io::ErrorKind::WouldBlock.into());
    }
    let flags = libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC;
    Ok(SockRef::from(listener).accept4(flags)?.0.into())
}

/// An unbound TCP socket for `address`, with SO_REUSEADDR.
fn reusable_socket(address: SocketAddr) -> io::Result<socket2::Socket> {
    let socket = socket2::Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    Ok(socket)
}

/// The id of the Unix group with this name.
///
/// # Errors
/// `NotFound` if there is no such group; as getgrnam_r(3).
pub fn unix_group_id(name: &str) -> io::Result<u32> {
    let name = std::ffi::CString::new(name)?;
    // The buffer must hold the names of all group members.
    let mut buffer: Vec<libc::c_char> = vec![0; 1 << 20];
    // SAFETY: all zeros is a valid `libc::group`.
    let mut group: libc::group = unsafe { std::mem::zeroed() };
    let mut found = std::ptr::null_mut();
    let (bytes, length) = (buffer.as_mut_ptr(), buffer.len());
    // SAFETY: the name is NUL-terminated, and the other pointers are to live values of the sizes given.
    match unsafe { libc::getgrnam_r(name.as_ptr(), &mut group, bytes, length, &mut found) } {
        0 if found.is_null() => Err(io::Error::new(io::ErrorKind::NotFound, "no such group")),
        0 => Ok(group.gr_gid),
        error => Err(io::Error::from_raw_os_error(error)),
    }
}

/// Listens on a Unix socket at `path`, and sets its permissions and group if given. Removes a stale socket file first.
///
/// # Errors
/// As bind(2), listen(2), chown(2) and chmod(2); `AddrInUse` if another server listens there.
pub fn listen_unix(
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
    let address = SockAddr::unix(path).ok().filter(|_| !path.contains('\0'));
    let too_long = || io::Error::new(io::ErrorKind::InvalidInput, "the path is too long");
    let socket = socket2::Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.bind(&address.ok_or_else(too_long)?)?;
    // Set the group and permissions before `listen`, so that no client can connect until they apply.
    if group.is_some() {
        std::os::unix::fs::chown(path, None, group)?;
    }
    if let Some(permissions) = permissions {
        fs::set_permissions(path, fs::Permissions::from_mode(permissions))?;
    }
    socket.listen(backlog)?;
    Ok(socket.into())
}

/// Checks that nothing listens on `address`, before this process does: SO_REUSEPORT would let a second server of the
/// same user share the port unnoticed. Retries for up to [`PORT_RELEASE_TIMEOUT`] while the port is in use.
///
/// # Errors
/// `AddrInUse`, or as bind(2).
pub fn check_port_free(address: SocketAddr) -> io::Result<()> {
    let started = Instant::now();
    loop {
        match bind_probe_socket(address) {
            Err(error)
                if error.kind() == io::ErrorKind::AddrInUse
                    && started.elapsed() < PORT_RELEASE_TIMEOUT =>
            {
                std::thread::sleep(PORT_POLL_INTERVAL);
            }
            bound => return bound.map(drop),
        }
    }
}

/// Probes whether `address` is free by binding without SO_REUSEPORT, which fails if another socket listens on the
/// address. This socket must not listen: a child process that another thread forks holds a copy of it until its exec,
/// and would block the real listener.
fn bind_probe_socket(address: SocketAddr) -> io::Result<socket2::Socket> {
    let socket = reusable_socket(address)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

/// A client's socket: closed when dropped.
pub struct Socket(TcpStream);

impl Socket {
    /// Takes ownership of an accepted descriptor and configures it as Redis does: no Nagle, and keepalive probes after
    /// `keepalive_s` idle seconds (0 = none).
    pub fn from_accepted(socket: OwnedFd, keepalive_s: u32) -> Socket {
        let socket = Socket(socket.into());
        // These calls fail if the client has already disconnected, which the first receive reports, and on Unix
        // sockets, which do not need them.
        let _ = socket.0.set_nodelay(true);
        if keepalive_s > 0 {
            let _ = set_keepalive(
                &socket.0,
                keepalive_s.into(),
                (keepalive_s / 3).max(1).into(),
            );
        }
        socket
    }

    /// The client's address.
    pub fn peer_address(&self) -> Option<SocketAddr> {
        self.0.peer_addr().ok()
    }

    /// The address the client connected to.
    pub fn local_address(&self) -> Option<SocketAddr> {
        self.0.local_addr().ok()
    }

    /// Sends a final message before the socket is closed, best effort and without blocking.
    pub fn send_final_message(&self, bytes: &[u8]) {
        let _ = self.0.set_nonblocking(true);
        let _ = std::io::Write::write(&mut &self.0, bytes);
    }

    /// Half-closes the connection. The client's data can still be received.
    pub fn shutdown_write(&self) {
        let _ = self.0.shutdown(std::net::Shutdown::Write);
    }

    /// Makes closing send a reset and discard unsent data, so that the client notices at once, even while it is
    /// sending.
    pub fn reset_on_close(&self) {
        let _ = SockRef::from(&self.0).set_linger(Some(Duration::ZERO));
    }

    /// Shuts down both directions, which completes the operations in flight.
    pub fn shutdown(&self) {
        let _ = self.0.shutdown(std::net::Shutdown::Both);
    }
}

impl AsRawFd for Socket {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

/// Makes the kernel drop a TCP connection when sent data stays unacknowledged or unread for `timeout`, or keepalive
/// probes go unanswered for about that long.
///
/// # Errors
/// As setsockopt(2).
pub fn set_timeout(socket: &impl AsFd, timeout: Duration) -> io::Result<()> {
    let third_s = (timeout.as_secs() / 3).max(1);
    set_keepalive(socket, third_s, third_s)?;
    SockRef::from(socket).set_tcp_user_timeout(Some(timeout))
}

/// What the kernel knows of a TCP connection's recent traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TcpProgress {
    /// Repeated retransmissions have not been acknowledged. A peer that merely does not read never causes this.
    Stalled,
    /// Data has just arrived, or several segments are on their way.
    Transferring,
    /// A retransmission is unacknowledged so far, which may be the start of a stall.
    Retransmitting,
    Quiet,
}

fn tcp_info(socket: &impl AsRawFd) -> Option<libc::tcp_info> {
    // SAFETY: all zeros is a valid `libc::tcp_info`.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut length = size_of_val(&info) as libc::socklen_t;
    let (fd, out) = (socket.as_raw_fd(), (&raw mut info).cast());
    // SAFETY: the kernel writes at most `length` bytes to `info`.
    let result =
        unsafe { libc::getsockopt(fd, libc::IPPROTO_TCP, libc::TCP_INFO, out, &mut length) };
    (result == 0).then_some(info)
}

/// Whether the other side has sent a FIN, and no reset since. EOF does not prove that: after a reset, only the first
/// operation gets the error.
pub fn is_closed_by_peer(socket: &impl AsRawFd) -> bool {
    const CLOSE_WAIT: u8 = 8;
    tcp_info(socket).is_some_and(|info| info.tcpi_state == CLOSE_WAIT)
}

/// Reads `TCP_INFO`. A socket without it counts as quiet.
pub fn progress(socket: &impl AsRawFd) -> TcpProgress {
    let Some(info) = tcp_info(socket) else {
        return TcpProgress::Quiet;
    };
    // The time in which a retransmission is acknowledged if it arrives, with a delayed ACK.
    let ack_ms = 2 * info.tcpi_rtt / 1000 + 40;
    let is_recent = |ms: u32| u64::from(ms) < PEER_TIMEOUT_CHECK_MS;
    match info.tcpi_retransmits {
        3.. => TcpProgress::Stalled,
        2 if info.tcpi_last_data_sent > ack_ms => TcpProgress::Stalled,
        0 if info.tcpi_unacked > 1 && is_recent(info.tcpi_last_ack_recv) => {
            TcpProgress::Transferring
        }
        _ if is_recent(info.tcpi_last_data_recv) => TcpProgress::Transferring,
        0 => TcpProgress::Quiet,
        _ => TcpProgress::Retransmitting,
    }
}

/// What the kernel reports of a connection's sending side.
#[derive(Debug, Clone, Copy)]
pub struct SendState {
    /// Includes the unsent bytes.
    pub unacknowledged_bytes: u64,
    pub unsent_bytes: u64,
    pub segment_bytes: u64,
    pub round_trip_min: Duration,
}

/// `None` if the connection is closing, or the kernel does not report its state.
pub fn send_state(socket: &impl AsRawFd) -> Option<SendState> {
    const ESTABLISHED: u8 = 1;
    let info = tcp_info(socket).filter(|info| info.tcpi_state == ESTABLISHED)?;
    let mut queued: libc::c_int = 0;
    // SAFETY: this request writes one `c_int`.
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut queued) };
    (result == 0).then(|| SendState {
        unacknowledged_bytes: queued as u64,
        unsent_bytes: info.tcpi_notsent_bytes.into(),
        segment_bytes: info.tcpi_snd_mss.into(),
        // The minimum is all ones before the first sample.
        round_trip_min: Duration::from_micros(info.tcpi_min_rtt.min(info.tcpi_rtt).into()),
    })
}

/// Ends a connection with a reset instead of a FIN, and discards its unsent data.
///
/// # Errors
/// As connect(2).
pub fn disconnect(socket: &impl AsRawFd) -> io::Result<()> {
    let address = libc::sockaddr {
        sa_family: libc::AF_UNSPEC as libc::sa_family_t,
        sa_data: [0; 14],
    };
    let length = size_of_val(&address) as libc::socklen_t;
    // SAFETY: the kernel reads at most `length` bytes of `address`.
    match unsafe { libc::connect(socket.as_raw_fd(), &raw const address, length) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Enables TCP keepalive: up to three probes, `interval_s` apart, after `idle_s` without traffic.
fn set_keepalive(socket: &impl AsFd, idle_s: u64, interval_s: u64) -> io::Result<()> {
    let probes = TcpKeepalive::new()
        .with_time(Duration::from_secs(idle_s))
        .with_interval(Duration::from_secs(interval_s))
        .with_retries(3);
    SockRef::from(socket).set_tcp_keepalive(&probes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rt::free_port::free_port;

    #[test]
    fn a_probe_socket_inherited_by_a_child_process_does_not_block_the_listener() {
        let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
        let _inherited = bind_probe_socket(address).unwrap();
        let _listener = listen(address, 1).unwrap();
        let refused = bind_probe_socket(address).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    fn check_port_free_waits_for_the_port_to_be_released() {
        let holder = TcpListener::bind(("127.0.0.1", free_port())).unwrap();
        let address = holder.local_addr().unwrap();
        let started = Instant::now();
        let refused = check_port_free(address).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::AddrInUse);
        assert!(started.elapsed() >= PORT_RELEASE_TIMEOUT);
        let freeing = std::thread::spawn(move || {
            std::thread::sleep(PORT_RELEASE_TIMEOUT / 5);
            drop(holder);
        });
        check_port_free(address).unwrap();
        freeing.join().unwrap();
    }
}
