//! What happens to a running node.

use crate::error::Fatal;

/// What happens to a running node.
#[derive(Debug)]
pub enum Event {
    /// A core ended: because the node was told to stop, or because of an error.
    CoreEnded(usize, Result<(), Fatal>),
    /// SHUTDOWN was asked for, or a signal came.
    StopRequested,
}
