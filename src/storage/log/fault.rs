//! Disk fault injection for tests, and log poisoning: after a failed write or sync, every later write fails too.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::failure_marker;

/// The type of disk access that the log is about to make, as passed to a [`FaultHook`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskAccess {
    /// A buffered write, which may stay in the page cache.
    Write,
    /// A write that must be on disk before it is acknowledged. In the segment log, a [`DiskAccess::Sync`] follows.
    WriteDurable,
    /// An fsync of earlier writes.
    Sync,
    /// The preallocation of a new segment.
    Preallocate,
}

/// Called before each disk access. It returns `Ok` to allow the access, or the error to inject.
pub type FaultHook = Arc<dyn Fn(DiskAccess) -> io::Result<()> + Send + Sync>;

/// Runs the fault hook, if there is one.
pub(crate) fn run_hook(fault_hook: &Option<FaultHook>, access: DiskAccess) -> io::Result<()> {
    fault_hook.as_ref().map_or(Ok(()), |decide| decide(access))
}

/// The first failure of a poisoned log, which every later write returns.
#[derive(Debug, Clone)]
pub(crate) struct Poison {
    kind: io::ErrorKind,
    message: String,
}

impl Poison {
    /// Logs the failure. Unless the error is an [`AbandonedWrite`], also creates the failure marker file in
    /// `directory`, which tells the next recovery that unsynced data may be lost.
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

/// The error for a write that was still waiting for disk space or a file descriptor when the log was closed. The write
/// was never started or acknowledged, so it does not count as data loss.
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
