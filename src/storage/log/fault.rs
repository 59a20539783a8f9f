//! Disk fault injection for tests, and the poisoned state of a failed log.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::failure_marker;

/// One access to the disk that is about to happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// A write that the operating system may keep in memory.
    Write,
    /// A write that must be on disk before it is acknowledged. In the segment log, an [`Access::Sync`] follows.
    WriteDurable,
    /// A sync of what was written before.
    Sync,
    /// The preallocation of a new segment.
    Prepare,
}

/// Decides whether an access goes through (`Ok`) or fails with the given error instead.
pub type Faults = Arc<dyn Fn(Access) -> io::Result<()> + Send + Sync>;

/// Runs the fault hook, if there is one.
pub(crate) fn check(faults: &Option<Faults>, access: Access) -> io::Result<()> {
    faults.as_ref().map_or(Ok(()), |decide| decide(access))
}

/// The first failure of a poisoned log, which every later write returns.
#[derive(Debug, Clone)]
pub(crate) struct Poison {
    kind: io::ErrorKind,
    text: String,
}

impl Poison {
    /// Also sets the failure marker in `directory` for the next recovery, unless the write was [`Abandoned`].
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
