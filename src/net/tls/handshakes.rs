//! The thread that runs clients' TLS handshakes. A handshake takes up to a millisecond of CPU time, and many arrive at
//! once when clients reconnect, so they are kept off the cores' executor threads.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::base::limits::TLS_HANDSHAKE_TIMEOUT_MS;
use crate::base::sync::Mutex;
use crate::rt::{self, descriptor_budget, lower_priority};

use super::certificate::UserField;
use super::{Credentials, Handshake, Session};

/// Rate limit for logging failed handshakes: a port scanner causes thousands.
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Called with a connection whose handshake has completed.
pub type EstablishedCallback = Box<dyn FnOnce(TcpStream, Box<Session>) + Send>;

/// A handle to the handshake thread. The thread exits when the last clone of the handle is dropped.
#[derive(Clone)]
pub struct HandshakeThreadHandle(Arc<HandleInner>);

struct HandleInner {
    credentials: Arc<Credentials>,
    shared: Arc<SharedInbox>,
    /// Wakes the thread.
    wake_tx: UnixStream,
    /// The receiving end of the wakeup socket pair. The thread takes it when it starts.
    wake_rx: Mutex<Option<UnixStream>>,
}

struct SharedInbox(Mutex<Inbox>);

/// The requests that other threads pass to the handshake thread.
#[derive(Default)]
struct Inbox {
    accepted_sockets: Vec<(TcpStream, EstablishedCallback)>,
    should_stop: bool,
}

impl HandshakeThreadHandle {
    /// The thread is not spawned until [`HandshakeThreadHandle::start`] is called.
    ///
    /// # Errors
    /// If the process is out of descriptors.
    pub fn new(credentials: Arc<Credentials>) -> Result<HandshakeThreadHandle, String> {
        let (wake_tx, wake_rx) = UnixStream::pair().map_err(|error| error.to_string())?;
        for end in [&wake_tx, &wake_rx] {
            end.set_nonblocking(true)
                .map_err(|error| error.to_string())?;
        }
        Ok(HandshakeThreadHandle(Arc::new(HandleInner {
            credentials,
            shared: Arc::new(SharedInbox(Mutex::default())),
            wake_tx,
            wake_rx: Mutex::new(Some(wake_rx)),
        })))
    }

    /// Spawns the handshake thread. Later calls do nothing.
    ///
    /// # Errors
    /// If the thread cannot be spawned.
    pub fn start(&self) -> io::Result<()> {
        let wake_rx = self.0.wake_rx.lock().take();
        if let Some(wake_rx) = wake_rx {
            let (shared, credentials) = (self.0.shared.clone(), self.0.credentials.clone());
            rt::spawn_thread("handshakes", move || {
                lower_priority();
                HandshakeThread::new(shared, wake_rx, credentials).run();
            })?;
        }
        Ok(())
    }

    /// Queues a non-blocking socket for its handshake. On success, `on_established` runs on the handshake thread.
    pub fn submit(&self, socket: TcpStream, on_established: EstablishedCallback) {
        self.0
            .shared
            .0
            .lock()
            .accepted_sockets
            .push((socket, on_established));
        self.0.wake();
    }
}

impl HandleInner {
    fn wake(&self) {
        // If the socket is full, a wake is already pending.
        let _ = (&self.wake_tx).write(&[0]);
    }
}

impl Drop for HandleInner {
    fn drop(&mut self) {
        self.shared.0.lock().should_stop = true;
        self.wake();
    }
}

/// A connection whose handshake is in progress.
struct PendingHandshake {
    socket: TcpStream,
    handshake: Handshake,
    user_field: Option<UserField>,
    on_established: EstablishedCallback,
    sent_bytes: usize,
    is_done: bool,
    deadline: Instant,
}

/// The state of a handshake that has not failed.
enum HandshakeProgress {
    Pending,
    Done,
}

impl PendingHandshake {
    /// Advances the handshake as far as possible without blocking.
    ///
    /// # Errors
    /// If the handshake or the socket fails.
    fn advance(&mut self) -> Result<HandshakeProgress, String> {
        let mut bytes = [0; 16 * 1024];
        loop {
            self.send().map_err(|error| error.to_string())?;
            let is_sent = self.sent_bytes == self.handshake.outgoing.len();
            if self.is_done || !is_sent {
                return Ok(match self.is_done && is_sent {
                    true => HandshakeProgress::Done,
                    false => HandshakeProgress::Pending,
                });
            }
            match self.socket.read(&mut bytes) {
                Ok(0) => return Err("the client disconnected".into()),
                Ok(count) => match self.handshake.receive(&bytes[..count]) {
                    Ok(is_done) => self.is_done = is_done,
                    Err(reason) => {
                        // Send the alert, best effort.
                        let _ = self.send();
                        return Err(reason);
                    }
                },
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return Ok(HandshakeProgress::Pending);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error.to_string()),
            }
        }
    }

    fn send(&mut self) -> io::Result<()> {
        while self.sent_bytes < self.handshake.outgoing.len() {
            match self
                .socket
                .write(&self.handshake.outgoing[self.sent_bytes..])
            {
                Ok(count) => self.sent_bytes += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.handshake.outgoing.clear();
        self.sent_bytes = 0;
        Ok(())
    }

    /// The poll events to wait for.
    fn poll_events(&self) -> i16 {
        match self.handshake.outgoing.is_empty() {
            true => libc::POLLIN,
            false => libc::POLLOUT,
        }
    }
}

/// The state of the handshake thread.
struct HandshakeThread {
    shared: Arc<SharedInbox>,
    wake_rx: UnixStream,
    credentials: Arc<Credentials>,
    /// The handshakes in progress, in arrival order, which is also deadline order.
    pending: Vec<PendingHandshake>,
    failure_logged_at: Option<Instant>,
    unlogged_failures: u64,
}

impl HandshakeThread {
    fn new(
        shared: Arc<SharedInbox>,
        wake_rx: UnixStream,
        credentials: Arc<Credentials>,
    ) -> HandshakeThread {
        HandshakeThread {
            shared,
            wake_rx,
            credentials,
            pending: Vec::new(),
            failure_logged_at: None,
            unlogged_failures: 0,
        }
    }

    fn run(&mut self) {
        while self.drain_inbox() {
            let mut polled = vec![libc::pollfd {
                fd: self.wake_rx.as_raw_fd(),
                events: libc::POLLIN,
                revents: 0,
            }];
            polled.extend(self.pending.iter().map(|connection| libc::pollfd {
                fd: connection.socket.as_raw_fd(),
                events: connection.poll_events(),
                revents: 0,
            }));
            let first = self.pending.first().map(|connection| connection.deadline);
            let wait = first.map(|deadline| deadline.saturating_duration_since(Instant::now()));
            let wait_ms = wait.map_or(-1, |wait| wait.as_millis() as i32 + 1);
            // SAFETY: the array is valid and of the length given; its descriptors are open.
            let ready = unsafe { libc::poll(polled.as_mut_ptr(), polled.len() as u64, wait_ms) };
            let is_ready = |polled: &libc::pollfd| ready > 0 && polled.revents != 0;
            if is_ready(&polled[0]) {
                let mut bytes = [0; 256];
                while (&self.wake_rx)
                    .read(&mut bytes)
                    .is_ok_and(|count| count > 0)
                {}
            }
            let ready: Vec<bool> = polled[1..].iter().map(is_ready).collect();
            self.advance_all(&ready);
        }
    }

    /// Advances the handshakes whose sockets are ready, and fails those that have timed out.
    fn advance_all(&mut self, ready: &[bool]) {
        let now = Instant::now();
        let pending = std::mem::take(&mut self.pending);
        for (mut connection, is_ready) in pending.into_iter().zip(ready) {
            let progress = match is_ready {
                _ if connection.deadline <= now => Err("timed out".into()),
                true => connection.advance(),
                false => Ok(HandshakeProgress::Pending),
            };
            self.handle_progress(connection, progress);
        }
    }

    fn handle_progress(
        &mut self,
        connection: PendingHandshake,
        progress: Result<HandshakeProgress, String>,
    ) {
        match progress {
            Ok(HandshakeProgress::Pending) => self.pending.push(connection),
            Ok(HandshakeProgress::Done) => {
                let mut session = Box::new(connection.handshake.into_session());
                if let Some(field) = connection.user_field {
                    session.read_user_names(field);
                }
                (connection.on_established)(connection.socket, session);
            }
            Err(reason) => self.log_failure(connection.socket.peer_addr().ok(), &reason),
        }
    }

    /// Handles new connections. Returns false if the thread should exit.
    fn drain_inbox(&mut self) -> bool {
        let mut inbox = self.shared.0.lock();
        let accepted = std::mem::take(&mut inbox.accepted_sockets);
        let should_stop = inbox.should_stop;
        drop(inbox);
        for (socket, on_established) in accepted {
            self.start_handshake(socket, on_established);
        }
        !should_stop
    }

    fn start_handshake(&mut self, socket: TcpStream, on_established: EstablishedCallback) {
        let (tls_config, user_field) = self.credentials.clients().expect("a node with a TLS port");
        let handshake = match Handshake::new(tls_config) {
            Ok(handshake) => handshake,
            Err(reason) => return self.log_failure(None, &reason),
        };
        if self.pending.len() >= descriptor_budget().tls_handshakes() {
            // Drop the oldest handshake, so that clients that connect and send nothing cannot lock others out.
            let oldest = self.pending.remove(0);
            self.log_failure(
                oldest.socket.peer_addr().ok(),
                "too many concurrent handshakes",
            );
        }
        let mut connection = PendingHandshake {
            socket,
            handshake,
            user_field,
            on_established,
            sent_bytes: 0,
            is_done: false,
            deadline: Instant::now() + Duration::from_millis(TLS_HANDSHAKE_TIMEOUT_MS),
        };
        let progress = connection.advance();
        self.handle_progress(connection, progress);
    }

    fn log_failure(&mut self, client: Option<SocketAddr>, reason: &str) {
        if self
            .failure_logged_at
            .is_some_and(|logged_at| logged_at.elapsed() < FAILURE_LOG_INTERVAL)
        {
            self.unlogged_failures += 1;
            return;
        }
        let client = client.map_or_else(|| "a client".into(), |client| client.to_string());
        let others = match std::mem::take(&mut self.unlogged_failures) {
            0 => String::new(),
            count => format!("; {count} earlier failures were not logged"),
        };
        tracing::warn!("TLS handshake with {client} failed: {reason}{others}");
        self.failure_logged_at = Some(Instant::now());
    }
}
