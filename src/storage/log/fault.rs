//! Disk fault injection for tests, and the poisoned state of a failed log.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::failure_marker;

/// One access to the disk that is about to happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskAccess {
    /// A write that the operating system may keep in memory.
    Write,
    /// A write that must be on disk before it is acknowledged. In the segment log, a [`DiskAccess::Sync`] follows.
    WriteDurable,
    /// A sync of what was written before.
    Sync,
    /// The preallocation of a new segment.
    Preallocate,
}

/// Called before each disk access. It returns `Ok` to allow the access, or the error to inject.
pub type FaultHook = Arc<dyn Fn(DiskAccess) -> io::Result<()> + Send + Sync>;

/// Runs the fault hook, if there is one.
pub(crate) fn check(faults: &Option<FaultHook>, access: DiskAccess) -> io::Result<()> {
    faults.as_ref().map_or(Ok(()), |decide| decide(access))
}

/// The first failure of a poisoned log, which every later write returns.
#[derive(Debug, Clone)]
pub(crate) struct Poison {
    kind: io::ErrorKind,
    message: String,
}

impl Poison {
    /// Logs the failure, and sets the failure marker in `directory` for the next recovery unless the error is an
    /// [`AbandonedWrite`].
    pub(crate) fn new(directory: &Path, action: &str, error: &io::Error) -> Self {
        let message = format!("{action} failed: {error}");
        tracing::error!("log failure, no further writes are acknowledged: {message}");
        let is_abandoned = error
            .get_ref()
            .is_some_and(|inner| inner.is::<AbandonedWrite>());
        if !is_abandoned && let Err(error) = failure_marker::set(directory) {
            tracing::warn!("cannot record the log failure; reboot before restarting: {error}");
        }
        Poison {
            kind: error.kind(),
            message,
        }
    }

    pub(crate) fn error(&self) -> io::Error {
        io::Error::new(self.kind, self.message.clone())
    }
}

/// A write that was still waiting for space or a descriptor when the log was closed. It never reached the disk, so
/// nothing is lost.
#[derive(Debug)]
pub(super) struct AbandonedWrite(String);

impl AbandonedWrite {
    pub(super) fn error(shortage: &io::Error) -> io::Error {
        io::Error::new(shortage.kind(), AbandonedWrite(shortage.to_string()))
    }
}

impl std::fmt::Display for AbandonedWrite {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for AbandonedWrite {}
