//! TCP connections between nodes. Their operations are futures that run on the core's *ring*: its io_uring or epoll I/O
//! queue ([`Ring`]).
//!
//! Only the core's event loop uses client sockets ([`Ring::receive`], [`Ring::send`]), but any task may use a
//! [`Stream`]. Each stream allows one receive and one send at a time. An operation owns its buffer and returns it with
//! the result.

use std::cell::{Cell, RefCell};
use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsRawFd, FromRawFd};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::channel::oneshot;
use futures::future::{Either, select};
use socket2::{Domain, SockAddr, SockRef, Socket, Type};

use super::driver::{Action, Op};
use super::ring::Ring;
use super::send_window::SendWindow;
use super::socket;
use crate::base::limits::{DNS_LOOKUPS_MAX, PEER_LISTEN_BACKLOG};

/// A TCP connection, shared by its clones. It is closed once all clones are dropped and all operations have completed.
#[derive(Clone)]
pub struct Stream(Rc<StreamState>);

struct StreamState {
    socket: TcpStream,
    window: RefCell<SendWindow>,
    is_finishing_round: Cell<bool>,
    resets_on_close: Cell<bool>,
}

/// Bounds of the interval at which a full send window is checked. The kernel does not signal acknowledgements.
const WINDOW_POLL_MIN: Duration = Duration::from_micros(50);
const WINDOW_POLL_MAX: Duration = Duration::from_millis(4);

/// Shuts down a connection if an operation's future is dropped. The operation would otherwise hold the socket and its
/// buffer until the peer sends, reads or closes.
struct ShutdownOnDrop<'s>(Option<&'s Stream>);

impl Drop for ShutdownOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(stream) = self.0 {
            stream.shutdown();
        }
    }
}

impl Stream {
    fn new(socket: TcpStream) -> Stream {
        Stream(Rc::new(StreamState {
            socket,
            window: RefCell::default(),
            is_finishing_round: Cell::new(false),
            resets_on_close: Cell::new(false),
        }))
    }

    /// Runs an operation to completion. Dropping the future shuts down the connection.
    ///
    /// # Safety
    /// The same as for [`Ring::run_op`], except that this function keeps the socket open.
    async unsafe fn run_op<K: 'static>(
        &self,
        ring: &Ring,
        action: Action,
        resources: K,
    ) -> (io::Result<usize>, K) {
        let mut guard = ShutdownOnDrop(Some(self));
        let fd = self.0.socket.as_raw_fd();
        // SAFETY: the caller guarantees that `resources` keeps the operation's memory valid.
        let (result, returned) =
            unsafe { ring.run_op(Op { fd, action }, (resources, self.clone())) }.await;
        guard.0 = None;
        (result, returned.0)
    }

    /// Connects to `address`. Dropping the future cancels the attempt.
    ///
    /// # Errors
    /// As connect(2), or if this core has no ring.
    pub async fn connect(address: SocketAddr) -> io::Result<Stream> {
        let ring = current_ring()?;
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
        let stream = Stream::new(socket.into());
        let raw = Box::new(SockAddr::from(address));
        let action = Action::Connect(raw.as_ptr().cast(), raw.len());
        // SAFETY: the address is on the heap and kept until the operation ends.
        unsafe { stream.run_op(&ring, action, raw) }.await.0?;
        stream.0.socket.set_nodelay(true)?;
        Ok(stream)
    }

    /// Makes the kernel close the connection if sent data stays unacknowledged for `timeout`, or keepalive probes fail
    /// for about that long.
    ///
    /// # Errors
    /// As setsockopt(2).
    pub fn set_timeout(&self, timeout: Duration) -> io::Result<()> {
        socket::set_timeout(&self.0.socket, timeout)
    }

    pub fn progress(&self) -> socket::TcpProgress {
        socket::progress(&self.0.socket)
    }

    /// Receives into `buffer`, up to its length. 0 bytes means EOF. Dropping the future shuts down the connection.
    ///
    /// # Errors
    /// As recv(2), or if this core has no ring.
    pub async fn receive(&self, buffer: Vec<u8>) -> (io::Result<usize>, Vec<u8>) {
        let ring = match current_ring() {
            Ok(ring) => ring,
            Err(error) => return (Err(error), buffer),
        };
        let mut buffer = buffer;
        let length = buffer.len().min(i32::MAX as usize) as u32;
        let action = Action::Receive(buffer.as_mut_ptr(), length);
        // SAFETY: the bytes are on the heap and kept until the operation ends; moving the vector
        // does not move them.
        unsafe { self.run_op(&ring, action, buffer) }.await
    }

    /// Sends all of `bytes`, as fast as the [window](super::send_window) allows. Dropping the future ends the
    /// connection; some of the bytes may have been sent by then.
    ///
    /// # Errors
    /// As send(2), or if this core has no ring. Part of the data may have been sent.
    pub async fn send(&self, bytes: Vec<u8>) -> (io::Result<()>, Vec<u8>) {
        let ring = match current_ring() {
            Ok(ring) => ring,
            Err(error) => return (Err(error), bytes),
        };
        let (mut bytes, mut sent, mut has_filled_window) = (bytes, 0, false);
        while sent < bytes.len() {
            let rest = &bytes[sent..];
            let mut room = self.0.window.borrow().room();
            if room < rest.len() {
                room = self.wait_for_room().await;
                has_filled_window |= room < rest.len();
            }
            let length = rest.len().min(room).min(i32::MAX as usize) as u32;
            let action = Action::Send(rest.as_ptr(), length);
            // SAFETY: as in `receive`.
            let (result, returned) = unsafe { self.run_op(&ring, action, bytes) }.await;
            bytes = returned;
            match result {
                Ok(0) => return (Err(io::ErrorKind::WriteZero.into()), bytes),
                Ok(count) => {
                    self.0.window.borrow_mut().on_sent(count);
                    sent += count;
                }
                Err(error) => return (Err(error), bytes),
            }
        }
        if has_filled_window {
            self.finish_round();
        }
        (Ok(()), bytes)
    }

    /// Waits until the send window has room, and returns it. Dropping the future shuts down the connection.
    async fn wait_for_room(&self) -> usize {
        let mut guard = ShutdownOnDrop(Some(self));
        let is_open = self.poll_window(|window| window.room() > 0).await;
        guard.0 = None;
        match is_open {
            true => self.0.window.borrow().room(),
            // The send reports the failure.
            false => usize::MAX,
        }
    }

    /// Times the window's current round to its end, so that the next send of this size need not wait.
    fn finish_round(&self) {
        if !self.0.is_finishing_round.replace(true) {
            let stream = self.clone();
            super::spawn(async move {
                stream.poll_window(|window| !window.is_in_round()).await;
                stream.0.window.borrow_mut().withdraw_room();
                stream.0.is_finishing_round.set(false);
            });
        }
    }

    /// Updates the send window until `is_done`. Returns false if the connection's state is unknown.
    async fn poll_window(&self, is_done: fn(&SendWindow) -> bool) -> bool {
        let started = Instant::now();
        while let Some(state) = socket::send_state(&self.0.socket) {
            let now = Instant::now();
            self.0.window.borrow_mut().update(state, now);
            if is_done(&self.0.window.borrow()) {
                return true;
            }
            super::sleep(((now - started) / 4).clamp(WINDOW_POLL_MIN, WINDOW_POLL_MAX)).await;
        }
        false
    }

    /// Shuts down both directions, which completes the operations in flight.
    pub fn shutdown(&self) {
        if self.0.resets_on_close.get() {
            // On failure the data is retransmitted until the connection's timeout.
            let _ = socket::disconnect(&self.0.socket);
        }
        // Fails only if the socket is already closed or not yet connected.
        let _ = self.0.socket.shutdown(std::net::Shutdown::Both);
    }

    /// As [`Stream::shutdown`], but discards the unsent data, and the other side sees an error instead of EOF.
    pub fn abort(&self) {
        self.set_reset_on_close(true);
        self.shutdown();
    }

    /// Sets whether every end of the connection is an [abort](Stream::abort), also the death of this process.
    pub fn set_reset_on_close(&self, resets: bool) {
        if self.0.resets_on_close.replace(resets) != resets {
            // Cannot fail on an open TCP socket.
            let _ = SockRef::from(&self.0.socket).set_linger(resets.then_some(Duration::ZERO));
        }
    }

    /// See [`socket::is_closed_by_peer`].
    pub fn is_closed_by_peer(&self) -> bool {
        socket::is_closed_by_peer(&self.0.socket)
    }

    /// The other side's address.
    pub fn peer(&self) -> Option<SocketAddr> {
        self.0.socket.peer_addr().ok()
    }

    /// Whether the other side is on this machine.
    pub fn is_local(&self) -> bool {
        let (Ok(peer), Ok(local)) = (self.0.socket.peer_addr(), self.0.socket.local_addr()) else {
            return false;
        };
        peer.ip().is_loopback() || peer.ip() == local.ip()
    }

    /// Converts to a non-blocking socket that can move to another thread. No operation may be in flight.
    ///
    /// # Errors
    /// If the stream has other clones, or as fcntl(2).
    pub fn detach(self) -> io::Result<TcpStream> {
        let shared = || io::Error::other("the connection is in use");
        let stream = Rc::into_inner(self.0).ok_or_else(shared)?.socket;
        stream.set_nonblocking(true)?;
        Ok(stream)
    }
}

/// A socket that peers connect to. Clones share it.
#[derive(Clone)]
pub struct Listener(Rc<TcpListener>);

impl Listener {
    /// Listens on `address`, after checking that no other socket listens there.
    ///
    /// # Errors
    /// As bind(2) and listen(2), `AddrInUse` among them.
    pub fn bind(address: SocketAddr) -> io::Result<Listener> {
        if address.port() != 0 {
            socket::check_port_free(address)?;
        }
        Listener::bind_shared(address)
    }

    /// Listens on `address`, even if this process already listens on an overlapping address (`SO_REUSEPORT`).
    ///
    /// # Errors
    /// As bind(2) and listen(2), `AddrInUse` among them.
    pub fn bind_shared(address: SocketAddr) -> io::Result<Listener> {
        let listener = socket::listen(address, PEER_LISTEN_BACKLOG)?;
        Ok(Listener(Rc::new(listener)))
    }

    /// The bound address.
    ///
    /// # Errors
    /// As getsockname(2).
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    /// Waits for the next incoming connection.
    ///
    /// # Errors
    /// The errors of accept(2), including `EINVAL` once the listener is closed.
    pub async fn accept(&self) -> io::Result<Stream> {
        let (fd, action) = (self.0.as_raw_fd(), Action::Accept(libc::SOCK_CLOEXEC));
        let op = Op { fd, action };
        // SAFETY: no memory is passed; the listener is kept until the operation ends.
        let (accepted, _listener) = unsafe { current_ring()?.run_op(op, self.clone()) }.await;
        let fd = accepted? as i32;
        // SAFETY: the descriptor is new and has no other owner.
        let stream = Stream::new(unsafe { TcpStream::from_raw_fd(fd) });
        stream.0.socket.set_nodelay(true)?;
        Ok(stream)
    }

    /// Stops accepting connections. A pending accept fails.
    pub fn close(&self) {
        let _ = SockRef::from(&*self.0).shutdown(std::net::Shutdown::Both);
    }
}

thread_local! {
    /// Counts this core's DNS lookups in flight: each holds a clone of this `Arc`.
    static DNS_LOOKUPS_IN_FLIGHT: Arc<()> = Arc::new(());
}

/// Resolves `host`. Each lookup gets a new thread, because it may take many seconds and must not block the core's
/// helper thread, which does blocking file I/O. The lookup continues if the future is dropped.
///
/// # Errors
/// If the name has no address, or no thread can be spawned. `WouldBlock` if too many lookups are in flight.
pub async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = host.parse() {
        return Ok(vec![SocketAddr::new(address, port)]);
    }
    let lookup = DNS_LOOKUPS_IN_FLIGHT.with(Arc::clone);
    if Arc::strong_count(&lookup) > 1 + DNS_LOOKUPS_MAX {
        let reason = "too many concurrent DNS lookups";
        return Err(io::Error::new(io::ErrorKind::WouldBlock, reason));
    }
    let (sender, receiver) = oneshot::channel();
    let name = host.to_string();
    super::spawn_thread("resolve", move || {
        let found = std::net::ToSocketAddrs::to_socket_addrs(&(name.as_str(), port));
        drop(lookup);
        // The caller's future may have been dropped.
        let _ = sender.send(found.map(Vec::from_iter));
    })?;
    let found = super::file::receive_from_thread(receiver).await;
    let found = found.unwrap_or_else(|| Err(io::Error::other("DNS lookup aborted")))?;
    if found.is_empty() {
        return Err(io::Error::new(
            io::ErrorKind::NotFound,
            format!("cannot resolve {host}"),
        ));
    }
    Ok(found)
}

/// Awaits `future` with a timeout. Returns `None` if `duration` elapses first.
pub async fn with_timeout<T>(duration: Duration, future: impl Future<Output = T>) -> Option<T> {
    let future = std::pin::pin!(future);
    let timer = std::pin::pin!(super::sleep(duration));
    match select(future, timer).await {
        Either::Left((value, _timer)) => Some(value),
        Either::Right(_) => None,
    }
}

fn current_ring() -> io::Result<Ring> {
    Ring::current().ok_or_else(|| io::Error::other("this core has no ring"))
}

/// Runs a unit test's `future` to completion on a new executor with a ring and an event loop, as on a node's core.
#[cfg(test)]
pub fn run_test<T: 'static>(future: impl Future<Output = T> + 'static) -> T {
    run_test_on(super::Backend::Uring, future)
}

/// Runs a test on each I/O backend: io_uring and epoll.
#[cfg(test)]
pub fn on_each_backend(test: impl AsyncFn()) {
    run_test_on(super::Backend::Uring, test());
    run_test_on(super::Backend::Epoll, test());
}

#[cfg(test)]
fn run_test_on<T>(backend: super::Backend, future: impl Future<Output = T>) -> T {
    let doorbell = super::Doorbell::new().expect("the eventfd is created");
    let runtime = super::Runtime::new(backend, doorbell).expect("the runtime starts");
    runtime.run(async |ring| ring.drive(future).await)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listener() -> (Listener, SocketAddr) {
        let listener = Listener::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = listener.address().unwrap();
        (listener, address)
    }

    #[test]
    fn a_stream_echoes_data_and_reports_eof() {
        on_each_backend(async || {
            let (listener, address) = listener();
            super::super::spawn(async move {
                let stream = listener.accept().await.unwrap();
                loop {
                    let (received, mut buffer) = stream.receive(vec![0; 70_000]).await;
                    let count = received.unwrap();
                    if count == 0 {
                        break;
                    }
                    buffer.truncate(count);
                    stream.send(buffer).await.0.unwrap();
                }
            });
            let stream = Stream::connect(address).await.unwrap();
            stream.set_timeout(Duration::from_secs(2)).unwrap();
            // The data exceeds the socket buffers, so it must be read while it is written.
            let sent: Vec<u8> = (0..8_000_000u32).map(|number| number as u8).collect();
            let (writer, copy) = (stream.clone(), sent.clone());
            super::super::spawn(async move { writer.send(copy).await.0.unwrap() });
            let mut echoed = Vec::new();
            while echoed.len() < sent.len() {
                let (received, buffer) = stream.receive(vec![0; 100_000]).await;
                echoed.extend_from_slice(&buffer[..received.unwrap()]);
            }
            assert!(echoed == sent);
            stream.shutdown();
            assert_eq!(stream.receive(vec![0; 10]).await.0.unwrap(), 0);
        });
    }

    #[test]
    fn concurrent_dns_lookups_are_limited() {
        on_each_backend(async || {
            let mut slow: Vec<_> = (0..DNS_LOOKUPS_MAX)
                .map(|_| DNS_LOOKUPS_IN_FLIGHT.with(Arc::clone))
                .collect();
            let refused = resolve("localhost", 1).await.unwrap_err();
            assert_eq!(refused.kind(), io::ErrorKind::WouldBlock);
            assert!(
                resolve("127.0.0.1", 1).await.is_ok(),
                "an IP address needs no DNS lookup"
            );
            slow.pop();
            for _ in 0..3 {
                assert!(!resolve("localhost", 1).await.unwrap().is_empty());
            }
        });
    }

    #[test]
    fn closing_completes_pending_receives_and_accepts() {
        on_each_backend(async || {
            let (listener, address) = listener();
            let stream = Stream::connect(address).await.unwrap();
            let accepted = listener.accept().await.unwrap();
            let reader = accepted.clone();
            let (done, ended) = oneshot::channel();
            super::super::spawn(async move {
                let (received, _) = reader.receive(vec![0; 10]).await;
                let _ = done.send(received.unwrap());
            });
            super::super::sleep(Duration::from_millis(5)).await;
            accepted.shutdown();
            assert_eq!(ended.await.unwrap(), 0);
            assert_eq!(stream.receive(vec![0; 10]).await.0.unwrap(), 0);

            let closing = listener.clone();
            super::super::spawn(async move {
                super::super::sleep(Duration::from_millis(5)).await;
                closing.close();
            });
            assert!(listener.accept().await.is_err());
            drop(listener);
            assert!(
                Stream::connect(address).await.is_err(),
                "the listener is closed"
            );
        });
    }

    #[test]
    fn dropping_an_operation_shuts_down_its_connection() {
        on_each_backend(async || {
            let (listener, address) = listener();
            let stream = Stream::connect(address).await.unwrap();
            let accepted = listener.accept().await.unwrap();
            let pending = stream.receive(vec![0; 10]);
            assert!(
                with_timeout(Duration::from_millis(5), pending)
                    .await
                    .is_none()
            );
            drop(stream);
            assert_eq!(accepted.receive(vec![0; 10]).await.0.unwrap(), 0);
            // A listener with a full backlog neither accepts nor refuses connections. Cancelled connects must not leak
            // their sockets.
            let unresponsive = socket::listen("127.0.0.1:0".parse().unwrap(), 0).unwrap();
            let unresponsive = unresponsive
                .local_addr()
                .map(|address| (unresponsive, address))
                .unwrap();
            for _ in 0..20 {
                let _ =
                    with_timeout(Duration::from_millis(2), Stream::connect(unresponsive.1)).await;
            }
            // An operation in flight keeps its socket open, so wait until none is left.
            let ended = async {
                while current_ring().unwrap().operations_in_flight() > 0 {
                    super::super::sleep(Duration::from_millis(1)).await;
                }
            };
            assert!(with_timeout(Duration::from_secs(30), ended).await.is_some());
        });
    }

    #[test]
    fn resolve_handles_names_literals_and_unknown_hosts() {
        on_each_backend(async || {
            let found = resolve("localhost", 7).await.unwrap();
            assert!(found.iter().all(|address| address.ip().is_loopback()));
            assert_eq!(
                resolve("::1", 7).await.unwrap(),
                ["[::1]:7".parse().unwrap()]
            );
            assert!(resolve("no-such-host.invalid", 7).await.is_err());
        });
    }
}
