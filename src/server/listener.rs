//! One socket where clients connect, and what becomes of whom it brings.

use std::fs;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::path::Path;
use std::sync::Arc;

use crate::rt::socket;
use crate::tls::Handshakes;

use super::handoff::HandoffQueue;

/// A socket that listens.
pub struct Listener {
    socket: OwnedFd,
    pub(super) door: Door,
}

/// What becomes of its connections.
pub(super) enum Door {
    /// The core that accepts them serves them.
    Plain,
    /// So it does once they have a handshake behind them.
    Secured(Handshakes),
    Local(Local),
}

impl Door {
    pub fn handshakes(&self) -> Option<&Handshakes> {
        match self {
            Door::Secured(handshakes) => Some(handshakes),
            Door::Plain | Door::Local(_) => None,
        }
    }
}

/// A Unix socket. The kernel cannot spread its connections among several listeners, so one core accepts for all.
pub(super) struct Local {
    path: Arc<str>,
    cores: Vec<HandoffQueue>,
    next: usize,
}

impl Local {
    /// Whose turn it is to serve a connection, and the socket's path.
    pub fn next(&mut self) -> (&HandoffQueue, Arc<str>) {
        self.next = (self.next + 1) % self.cores.len();
        (&self.cores[self.next], self.path.clone())
    }
}

impl Drop for Local {
    fn drop(&mut self) {
        // Somebody may have removed it already.
        let _ = fs::remove_file(Path::new(&*self.path));
    }
}

impl Listener {
    /// A connection from the backlog, as a non-blocking socket. Never waits: `WouldBlock` if there is none.
    pub(super) fn accept_queued(&self) -> io::Result<OwnedFd> {
        socket::accept_queued(&self.socket)
    }

    pub(super) fn plain(socket: impl Into<OwnedFd>) -> Listener {
        Listener {
            socket: socket.into(),
            door: Door::Plain,
        }
    }

    pub(super) fn secured(socket: impl Into<OwnedFd>, handshakes: Handshakes) -> Listener {
        Listener {
            socket: socket.into(),
            door: Door::Secured(handshakes),
        }
    }

    /// `cores` are those that serve clients, at least one.
    pub(super) fn local(socket: OwnedFd, path: &str, cores: &[HandoffQueue]) -> Listener {
        let (path, cores) = (path.into(), cores.to_vec());
        Listener {
            socket,
            door: Door::Local(Local {
                path,
                cores,
                next: 0,
            }),
        }
    }
}

impl AsRawFd for Listener {
    fn as_raw_fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }
}
