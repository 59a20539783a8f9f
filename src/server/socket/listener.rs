//! A listening socket for clients: plain TCP, TLS or Unix.

use std::fs;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::path::Path;
use std::sync::Arc;

use crate::net::tls::HandshakeThreadHandle;
use crate::rt::socket;

use super::handoff::HandoffQueue;

pub struct Listener {
    socket: OwnedFd,
    pub(super) kind: ListenerKind,
    pub(super) is_listening: bool,
}

/// How a listener's connections reach the core (event-loop thread) that serves them.
pub(super) enum ListenerKind {
    /// The core that accepts them serves them.
    Plain,
    /// Like `Plain`, after a handshake on the TLS thread.
    Tls(HandshakeThreadHandle),
    Unix(UnixAcceptor),
}

impl ListenerKind {
    pub fn handshakes(&self) -> Option<&HandshakeThreadHandle> {
        match self {
            ListenerKind::Tls(handshakes) => Some(handshakes),
            ListenerKind::Plain | ListenerKind::Unix(_) => None,
        }
    }
}

/// A Unix socket. The kernel cannot spread its connections among several listeners, so one core accepts them all and
/// distributes them to the cores.
pub(super) struct UnixAcceptor {
    path: Arc<str>,
    cores: Vec<HandoffQueue>,
    last_core: usize,
}

impl UnixAcceptor {
    /// The next core's queue, round-robin, and the socket's path.
    pub fn next_core(&mut self) -> (&HandoffQueue, Arc<str>) {
        self.last_core = (self.last_core + 1) % self.cores.len();
        (&self.cores[self.last_core], self.path.clone())
    }
}

impl Drop for UnixAcceptor {
    fn drop(&mut self) {
        // The file may have been removed already.
        let _ = fs::remove_file(Path::new(&*self.path));
    }
}

impl Listener {
    /// A connection from the backlog, as a non-blocking socket. Never waits: `WouldBlock` if there is none.
    pub(super) fn accept_queued(&self) -> io::Result<OwnedFd> {
        socket::accept_queued(&self.socket)
    }

    /// Returns whether this has stopped it. A Unix socket keeps listening: it is behind no load balancer.
    pub(super) fn stop_listening(&mut self) -> bool {
        let stops = self.is_listening && !matches!(self.kind, ListenerKind::Unix(_));
        if stops {
            self.is_listening = false;
            socket::stop_listening(&self.socket);
        }
        stops
    }

    pub(super) fn plain(socket: impl Into<OwnedFd>) -> Listener {
        Listener {
            socket: socket.into(),
            kind: ListenerKind::Plain,
            is_listening: true,
        }
    }

    pub(super) fn tls(socket: impl Into<OwnedFd>, handshakes: HandshakeThreadHandle) -> Listener {
        Listener {
            socket: socket.into(),
            kind: ListenerKind::Tls(handshakes),
            is_listening: true,
        }
    }

    /// Creates a Unix socket listener. `cores` has the queues of the cores that serve clients, and must not be empty.
    pub(super) fn unix(socket: OwnedFd, path: &str, cores: &[HandoffQueue]) -> Listener {
        let (path, cores) = (path.into(), cores.to_vec());
        Listener {
            socket,
            kind: ListenerKind::Unix(UnixAcceptor {
                path,
                cores,
                last_core: 0,
            }),
            is_listening: true,
        }
    }
}

impl AsRawFd for Listener {
    fn as_raw_fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }
}
