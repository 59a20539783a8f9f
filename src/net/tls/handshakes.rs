//! The thread that runs clients' TLS handshakes. A handshake takes up to a millisecond of CPU time, and many arrive at
//! once when clients reconnect, so they are kept off the cores' executor threads.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::ServerConfig;

use crate::base::limits::TLS_HANDSHAKE_TIMEOUT_MS;
use crate::base::sync::Mutex;
use crate::rt::{descriptor_budget, lower_priority};

use super::{Handshake, Session, Settings};

/// Rate limit for logging failed handshakes: a port scanner causes thousands.
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Called with a connection whose handshake has completed.
pub type EstablishedCallback = Box<dyn FnOnce(TcpStream, Box<Session>) + Send>;

/// A handle to the handshake thread. The thread exits when the last clone of the handle is dropped.
#[derive(Clone)]
pub struct HandshakeThreadHandle(Arc<HandleInner>);

struct HandleInner {
    shared: Arc<SharedInbox>,
    /// Wakes the thread.
    wake_tx: UnixStream,
    /// The receiving end of the wakeup socket pair. The thread takes it when it starts.
    wake_rx: Mutex<Option<UnixStream>>,
}

struct SharedInbox(Mutex<Inbox>);

/// The configuration and the requests that other threads pass to the handshake thread.
struct Inbox {
    tls_config: Arc<ServerConfig>,
    settings: Settings,
    /// The certificate and key files must be reloaded.
    needs_reload: bool,
    accepted_sockets: Vec<(TcpStream, EstablishedCallback)>,
    should_stop: bool,
}

impl HandshakeThreadHandle {
    /// Loads the certificate and key files that `settings` names, with blocking I/O. The thread is not spawned until
    /// [`HandshakeThreadHandle::start`] is called.
    ///
    /// # Errors
    /// If the settings or the files are invalid.
    pub fn new(settings: Settings) -> Result<HandshakeThreadHandle, String> {
        let tls_config = settings.load_server_config()?;
        let (wake_tx, wake_rx) = UnixStream::pair().map_err(|error| error.to_string())?;
        for end in [&wake_tx, &wake_rx] {
            end.set_nonblocking(true)
                .map_err(|error| error.to_string())?;
        }
        let inbox = Inbox {
            tls_config,
            settings,
            needs_reload: false,
            accepted_sockets: Vec::new(),
            should_stop: false,
        };
        Ok(HandshakeThreadHandle(Arc::new(HandleInner {
            shared: Arc::new(SharedInbox(Mutex::new(inbox))),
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
            let shared = self.0.shared.clone();
            let thread = std::thread::Builder::new().name("handshakes".into());
            thread.spawn(move || {
                lower_priority();
                HandshakeThread::new(shared, wake_rx).run();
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

    /// Applies these settings to new connections; existing ones are unaffected. If the files are invalid, the error is
    /// logged and the old configuration stays.
    pub fn reconfigure(&self, settings: Settings) {
        let mut inbox = self.0.shared.0.lock();
        (inbox.settings, inbox.needs_reload) = (settings, true);
        drop(inbox);
        self.0.wake();
    }

    /// Reloads the certificate and key files with the current settings.
    pub fn reload(&self) {
        self.0.shared.0.lock().needs_reload = true;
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
    tls_config: Arc<ServerConfig>,
    /// The handshakes in progress, in arrival order, which is also deadline order.
    pending: Vec<PendingHandshake>,
    failure_logged_at: Option<Instant>,
    unlogged_failures: u64,
}

impl HandshakeThread {
    fn new(shared: Arc<SharedInbox>, wake_rx: UnixStream) -> HandshakeThread {
        let tls_config = shared.0.lock().tls_config.clone();
        HandshakeThread {
            shared,
            wake_rx,
            tls_config,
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
                let session = Box::new(connection.handshake.into_session());
                (connection.on_established)(connection.socket, session);
            }
            Err(reason) => self.log_failure(connection.socket.peer_addr().ok(), &reason),
        }
    }

    /// Handles reload requests and new connections. Returns false if the thread should exit.
    fn drain_inbox(&mut self) -> bool {
        let mut inbox = self.shared.0.lock();
        let accepted = std::mem::take(&mut inbox.accepted_sockets);
        let needs_reload = std::mem::take(&mut inbox.needs_reload);
        let (settings, should_stop) = (inbox.settings.clone(), inbox.should_stop);
        drop(inbox);
        if needs_reload {
            match settings.load_server_config() {
                Ok(tls_config) => {
                    self.tls_config = tls_config;
                    tracing::info!("TLS certificates for clients reloaded");
                }
                Err(reason) => {
                    tracing::error!("TLS reload failed; keeping the old certificate: {reason}")
                }
            }
        }
        for (socket, on_established) in accepted {
            self.start_handshake(socket, on_established);
        }
        !should_stop
    }

    fn start_handshake(&mut self, socket: TcpStream, on_established: EstablishedCallback) {
        let handshake = match Handshake::new(self.tls_config.clone()) {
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
