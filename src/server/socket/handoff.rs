//! Hands connections to the core (event-loop thread) that will serve them: TLS connections after their handshake, and
//! Unix socket connections, which one core accepts on behalf of all cores.

use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use crate::base::sync::Mutex;
use crate::net::tls::Session;
use crate::rt::Doorbell;

/// A connection that no core serves yet.
pub enum Handoff {
    /// A TCP connection without TLS.
    Plain(OwnedFd),
    Tls(TcpStream, Box<Session>),
    /// A connection to the Unix socket at this path.
    Unix(OwnedFd, Arc<str>),
    /// A connection of the embedding application itself, to which no ACL rules apply.
    Application(OwnedFd),
}

/// A queue of connections for one core to register. Clones share the same queue.
#[derive(Clone, Default)]
pub struct HandoffQueue(Arc<QueueInner>);

#[derive(Default)]
struct QueueInner {
    queue: Mutex<Vec<Handoff>>,
    has_pending: AtomicBool,
    doorbell: OnceLock<Doorbell>,
}

impl HandoffQueue {
    /// Sets the handle that wakes the core from other threads. Call once; earlier handoffs are seen when the core next
    /// wakes.
    pub fn set_doorbell(&self, doorbell: Doorbell) {
        // Cannot fail: the queue belongs to one core, which sets its doorbell once.
        let _ = self.0.doorbell.set(doorbell);
    }

    /// Makes the core serve one end of an in-process socket pair. Callable from any thread. `name` is shown as the
    /// client's address.
    pub fn push_unix(&self, socket: OwnedFd, name: &str) {
        self.push(Handoff::Unix(socket, name.into()));
    }

    /// Like [`HandoffQueue::push_unix`], for a connection of the application itself.
    pub fn push_application(&self, socket: OwnedFd) {
        self.push(Handoff::Application(socket));
    }

    /// Enqueues a connection and wakes the core. Callable from any thread.
    pub(super) fn push(&self, handoff: Handoff) {
        self.0.queue.lock().push(handoff);
        self.0.has_pending.store(true, Ordering::Release);
        if let Some(doorbell) = self.0.doorbell.get() {
            doorbell.ring();
        }
    }

    #[inline]
    pub(super) fn has_pending(&self) -> bool {
        self.0.has_pending.load(Ordering::Acquire)
    }

    /// Drains the queue.
    pub(super) fn take(&self) -> Vec<Handoff> {
        self.0.has_pending.store(false, Ordering::Release);
        std::mem::take(&mut *self.0.queue.lock())
    }
}
