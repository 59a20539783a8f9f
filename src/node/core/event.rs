//! Lifecycle events of a running node.

use crate::base::error::Fatal;

/// An event for the thread that supervises the cores.
#[derive(Debug)]
pub enum Event {
    /// The event loop thread of the given core has exited, on shutdown or with an error.
    CoreEnded(usize, Result<(), Fatal>),
    /// A client sent `SHUTDOWN`, or the process received a signal.
    StopRequested,
}
