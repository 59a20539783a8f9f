//! The seam through which a test makes the disk fail at a chosen moment.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::failure_marker;

/// One access to the disk that is about to happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// A write that the operating system may keep in memory.
    Write,
    /// A write that is to be on disk before anybody is told; in the segment log a [`Access::Sync`]
    /// follows.
    WriteDurable,
    /// A sync of what was written before.
    Sync,
    /// A new segment being made ready.
    Prepare,
}

/// Decides whether an access goes through (`Ok`) or fails with the given error instead.
pub type Faults = Arc<dyn Fn(Access) -> io::Result<()> + Send + Sync>;

/// Asks `faults`, where there are any.
pub(crate) fn check(faults: &Option<Faults>, access: Access) -> io::Result<()> {
    faults.as_ref().map_or(Ok(()), |decide| decide(access))
}

/// The reason of a poisoned log: the first failure, given again to every later write.
#[derive(Debug, Clone)]
pub(crate) struct Poison {
    kind: io::ErrorKind,
    text: String,
}

impl Poison {
    /// Also leaves a note for the next recovery of the log in `directory`, unless the write was [`Abandoned`].
    pub(crate) fn new(directory: &Path, action: &str, error: &io::Error) -> Self {
        let text = format!("{action} failed: {error}");
        tracing::error!("log failure, no further writes are acknowledged: {text}");
        let is_abandoned = error.get_ref().is_some_and(|inner| inner.is::<Abandoned>());
        if !is_abandoned && let Err(error) = failure_marker::set(directory) {
            tracing::warn!("cannot record the log failure; reboot before restarting: {error}");
        }
        Poison {
            kind: error.kind(),
            text,
        }
    }

    pub(crate) fn error(&self) -> io::Error {
        io::Error::new(self.kind, self.text.clone())
    }
}

/// A write that was still waiting for space or a descriptor when the log was closed. It never reached the disk, so
/// nothing is lost.
#[derive(Debug)]
pub(super) struct Abandoned(String);

impl Abandoned {
    pub(super) fn error(shortage: &io::Error) -> io::Error {
        io::Error::new(shortage.kind(), Abandoned(shortage.to_string()))
    }
}

impl std::fmt::Display for Abandoned {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Abandoned {}
