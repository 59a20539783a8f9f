//! Lifecycle events of a running node.

use crate::base::error::Fatal;

/// An event for the thread that supervises the cores.
#[derive(Debug)]
pub enum Event {
    /// The event loop thread of the given core has exited, on shutdown or with an error.
    CoreEnded(usize, Result<(), Fatal>),
    /// Hand the clients off to other nodes, then stop: on `SHUTDOWN`, a signal, or the application's request.
    StopRequested,
    /// Stop without a handoff, or end the one in progress.
    StopNowRequested,
}
