//! The thread on which clients' connections begin. A handshake takes up to a millisecond of a CPU, and many
//! come at once where clients connect anew: the cores go on serving meanwhile.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::ServerConfig;

use crate::limits::TLS_HANDSHAKE_MS;
use crate::rt::{descriptor_budget, stand_back};
use crate::sync::Mutex;

use super::{Handshake, Session, Settings};

/// How often a handshake that failed is told of: a scanner begins thousands.
const TOLD_EVERY: Duration = Duration::from_secs(10);

/// Takes a connection whose handshake is done.
pub type Receiver = Box<dyn FnOnce(TcpStream, Box<Session>) + Send>;

/// Gives clients' connections to the thread. Clones share it; it ends with the last of them.
#[derive(Clone)]
pub struct Handshakes(Arc<Handle>);

struct Handle {
    shared: Arc<Shared>,
    /// Wakes the thread.
    bell: UnixStream,
    /// The thread's end of it, until there is one.
    heard: Mutex<Option<UnixStream>>,
}

struct Shared(Mutex<Orders>);

struct Orders {
    server: Arc<ServerConfig>,
    settings: Settings,
    /// The files are to be read again.
    reads_again: bool,
    new: Vec<(TcpStream, Receiver)>,
    ends: bool,
}

impl Handshakes {
    /// Reads the files that the settings name. Blocks. There is no thread before the first
    /// [`Handshakes::start`].
    ///
    /// # Errors
    /// What is wrong with them.
    pub fn new(settings: Settings) -> Result<Handshakes, String> {
        let server = settings.server()?;
        let (bell, heard) = UnixStream::pair().map_err(|error| error.to_string())?;
        for end in [&bell, &heard] {
            end.set_nonblocking(true)
                .map_err(|error| error.to_string())?;
        }
        let orders = Orders {
            server,
            settings,
            reads_again: false,
            new: Vec::new(),
            ends: false,
        };
        Ok(Handshakes(Arc::new(Handle {
            shared: Arc::new(Shared(Mutex::new(orders))),
            bell,
            heard: Mutex::new(Some(heard)),
        })))
    }

    /// Starts the thread, once.
    ///
    /// # Errors
    /// There can be no more threads.
    pub fn start(&self) -> io::Result<()> {
        let heard = self.0.heard.lock().take();
        if let Some(heard) = heard {
            let shared = self.0.shared.clone();
            let thread = std::thread::Builder::new().name("handshakes".into());
            thread.spawn(move || {
                stand_back();
                Greeter::new(shared, heard).run();
            })?;
        }
        Ok(())
    }

    /// Has a connection begin, whose socket does not block. `receiver` gets it where it does, on the thread.
    pub fn begin(&self, socket: TcpStream, receiver: Receiver) {
        self.0.shared.0.lock().new.push((socket, receiver));
        self.0.wake();
    }

    /// Has connections that begin from now on be greeted as these settings say. Those that are there stay.
    /// Where the files are wrong, the log says so and everything stays as it was.
    pub fn follow(&self, settings: Settings) {
        let mut orders = self.0.shared.0.lock();
        (orders.settings, orders.reads_again) = (settings, true);
        drop(orders);
        self.0.wake();
    }

    /// The same with the settings of before: the files may be others.
    pub fn read_again(&self) {
        self.0.shared.0.lock().reads_again = true;
        self.0.wake();
    }
}

impl Handle {
    fn wake(&self) {
        // Where it is full, the thread has enough to be woken by.
        let _ = (&self.bell).write(&[0]);
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.0.lock().ends = true;
        self.wake();
    }
}

/// A connection that begins.
struct Guest {
    socket: TcpStream,
    handshake: Handshake,
    receiver: Receiver,
    sent: usize,
    is_done: bool,
    until: Instant,
}

/// What became of a connection that could go on.
enum Progress {
    Waits,
    Done,
}

impl Guest {
    /// Goes on as far as it can without waiting.
    ///
    /// # Errors
    /// Why it ends.
    fn go_on(&mut self) -> Result<Progress, String> {
        let mut bytes = [0; 16 * 1024];
        loop {
            self.send().map_err(|error| error.to_string())?;
            let is_sent = self.sent == self.handshake.outgoing.len();
            if self.is_done || !is_sent {
                return Ok(match self.is_done && is_sent {
                    true => Progress::Done,
                    false => Progress::Waits,
                });
            }
            match self.socket.read(&mut bytes) {
                Ok(0) => return Err("the client disconnected".into()),
                Ok(count) => match self.handshake.take(&bytes[..count]) {
                    Ok(is_done) => self.is_done = is_done,
                    Err(why) => {
                        // The client hears why, as far as that goes without waiting.
                        let _ = self.send();
                        return Err(why);
                    }
                },
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return Ok(Progress::Waits);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error.to_string()),
            }
        }
    }

    fn send(&mut self) -> io::Result<()> {
        while self.sent < self.handshake.outgoing.len() {
            match self.socket.write(&self.handshake.outgoing[self.sent..]) {
                Ok(count) => self.sent += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.handshake.outgoing.clear();
        self.sent = 0;
        Ok(())
    }

    /// What is waited for.
    fn events(&self) -> i16 {
        match self.handshake.outgoing.is_empty() {
            true => libc::POLLIN,
            false => libc::POLLOUT,
        }
    }
}

/// The thread's own.
struct Greeter {
    shared: Arc<Shared>,
    heard: UnixStream,
    server: Arc<ServerConfig>,
    /// In the order in which they came.
    guests: Vec<Guest>,
    told: Option<Instant>,
    untold: u64,
}

impl Greeter {
    fn new(shared: Arc<Shared>, heard: UnixStream) -> Greeter {
        let server = shared.0.lock().server.clone();
        Greeter {
            shared,
            heard,
            server,
            guests: Vec::new(),
            told: None,
            untold: 0,
        }
    }

    fn run(&mut self) {
        while self.take_orders() {
            let mut polled = vec![libc::pollfd {
                fd: self.heard.as_raw_fd(),
                events: libc::POLLIN,
                revents: 0,
            }];
            polled.extend(self.guests.iter().map(|guest| libc::pollfd {
                fd: guest.socket.as_raw_fd(),
                events: guest.events(),
                revents: 0,
            }));
            let first = self.guests.first().map(|guest| guest.until);
            let wait = first.map(|until| until.saturating_duration_since(Instant::now()));
            let wait_ms = wait.map_or(-1, |wait| wait.as_millis() as i32 + 1);
            // SAFETY: the array is whole and of the length given; its descriptors are open.
            let ready = unsafe { libc::poll(polled.as_mut_ptr(), polled.len() as u64, wait_ms) };
            let is_ready = |polled: &libc::pollfd| ready > 0 && polled.revents != 0;
            if is_ready(&polled[0]) {
                let mut bytes = [0; 256];
                while (&self.heard).read(&mut bytes).is_ok_and(|count| count > 0) {}
            }
            let ready: Vec<bool> = polled[1..].iter().map(is_ready).collect();
            self.go_on(&ready);
        }
    }

    /// Goes on with those whose sockets are ready, and ends those who take too long.
    fn go_on(&mut self, ready: &[bool]) {
        let now = Instant::now();
        let guests = std::mem::take(&mut self.guests);
        for (mut guest, is_ready) in guests.into_iter().zip(ready) {
            let progress = match is_ready {
                _ if guest.until <= now => Err("timed out".into()),
                true => guest.go_on(),
                false => Ok(Progress::Waits),
            };
            self.settle(guest, progress);
        }
    }

    fn settle(&mut self, guest: Guest, progress: Result<Progress, String>) {
        match progress {
            Ok(Progress::Waits) => self.guests.push(guest),
            Ok(Progress::Done) => {
                let session = Box::new(guest.handshake.into_session());
                (guest.receiver)(guest.socket, session);
            }
            Err(why) => self.tell(guest.socket.peer_addr().ok(), &why),
        }
    }

    /// Takes what others want. Answers whether the thread goes on.
    fn take_orders(&mut self) -> bool {
        let mut orders = self.shared.0.lock();
        let new = std::mem::take(&mut orders.new);
        let reads_again = std::mem::take(&mut orders.reads_again);
        let (settings, ends) = (orders.settings.clone(), orders.ends);
        drop(orders);
        if reads_again {
            match settings.server() {
                Ok(server) => {
                    self.server = server;
                    tracing::info!("TLS certificates for clients reloaded");
                }
                Err(why) => {
                    tracing::error!("TLS reload failed; keeping the old certificate: {why}")
                }
            }
        }
        for (socket, receiver) in new {
            self.greet(socket, receiver);
        }
        !ends
    }

    fn greet(&mut self, socket: TcpStream, receiver: Receiver) {
        let handshake = match Handshake::new(self.server.clone()) {
            Ok(handshake) => handshake,
            Err(why) => return self.tell(None, &why),
        };
        if self.guests.len() >= descriptor_budget().tls_handshakes() {
            // Who says nothing keeps nobody out.
            let oldest = self.guests.remove(0);
            self.tell(
                oldest.socket.peer_addr().ok(),
                "too many concurrent handshakes",
            );
        }
        let mut guest = Guest {
            socket,
            handshake,
            receiver,
            sent: 0,
            is_done: false,
            until: Instant::now() + Duration::from_millis(TLS_HANDSHAKE_MS),
        };
        let progress = guest.go_on();
        self.settle(guest, progress);
    }

    fn tell(&mut self, client: Option<SocketAddr>, why: &str) {
        if self.told.is_some_and(|told| told.elapsed() < TOLD_EVERY) {
            self.untold += 1;
            return;
        }
        let client = client.map_or_else(|| "a client".into(), |client| client.to_string());
        let others = match std::mem::take(&mut self.untold) {
            0 => String::new(),
            count => format!("; {count} earlier failures were not logged"),
        };
        tracing::warn!("TLS handshake with {client} failed: {why}{others}");
        self.told = Some(Instant::now());
    }
}
