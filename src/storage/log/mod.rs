//! The Raft log on disk. Each Raft entry is stored as an opaque *record*, and records become durable in append order.
//!
//! Two backends implement one trait: [`segment`] (native segment files, the default) and [`rows`] (one fjall row per
//! record). Payloads are opaque. [`meta`] is a separate key-value store for node metadata, such as the Raft vote and
//! the node id, and syncs every write.
//!
//! Invariants:
//! - `done` callbacks run in append order, on the executor that appended, and while no `RefCell` of the log is
//!   borrowed, so they may call back into the log.
//! - Nothing is acknowledged after a failed write or sync: the log is poisoned until the process restarts and reads
//!   what the disk really holds.
//! - Recovery returns a prefix of what was appended. It truncates only data that was never acknowledged as durable: a
//!   torn last write or, after a machine crash, unsynced records. Any other missing or corrupt data makes `open` fail
//!   with an error that names the file, offset and record.
//! - When disk space or file descriptors run out, writes wait instead of failing, and a purge, which frees space, is
//!   written before the waiting appends.
//! - Only one process uses the directory ([`directory::DirectoryLock`]).
//!
//! The callers decide what to purge (after a checkpoint). They also keep the write queue bounded: the leader keeps few
//! proposed entries in flight, and openraft limits the entries in flight to a follower.

mod cache;
pub mod directory;
mod failure_marker;
pub mod fault;
#[cfg_attr(feature = "sim", path = "simulated_meta.rs")]
pub mod meta;
mod queue;
#[cfg(not(feature = "sim"))]
mod reserve;
pub mod rows;
pub mod segment;
mod shutdown_marker;
mod signal;
mod space;
#[cfg(not(feature = "sim"))]
mod write_counter;

#[cfg(test)]
mod tests;

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use bytes::Bytes;
use futures::future::LocalBoxFuture;

use crate::base::error::Fatal;
use crate::base::limits;

pub(crate) use shutdown_marker::kernel_boot_id;

/// A record's log id: its term, the leader that proposed it, and its index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Hash)]
pub struct Position {
    pub term: u64,
    pub leader: u64,
    pub index: u64,
}

/// One Raft log entry, as the log stores it.
#[derive(Debug, Clone)]
pub struct Record {
    pub position: Position,
    /// The payload's type (blank, normal, membership), which only the Raft layer interprets.
    pub kind: u8,
    /// Whether the append completes only once this record is on disk (durability `high`, `all`), rather than once it is
    /// in the page cache (`low`, `medium`). The flag is not persisted. It is always set on a record read from disk,
    /// because the flag also tells a follower whether to sync the record.
    pub sync: bool,
    pub payload: Bytes,
}

/// The free space on a log's disk, and whether appends are blocked by a lack of space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    /// `u64::MAX` if the file system reports no size.
    pub free_bytes: u64,
    /// Whether appends are waiting for disk space, or for [`Log::limit_growth`] to allow more growth.
    pub are_appends_waiting: bool,
}

/// Called once, on the executor that appended, when the appended records have reached their requested durability, or
/// the append has failed.
pub type AppendCallback = Box<dyn FnOnce(io::Result<()>)>;

/// A durable log. Lives on one executor; nothing here is `Send`.
///
/// After a failed write or sync the log is poisoned: every later write fails with the same error. A full disk that is
/// detected before the write is not a failure; see [`Log::disk_full_reason`].
pub trait Log {
    /// Appends consecutive records after the last one. `done` callbacks run in append order. `done` may run before this
    /// returns if no record needs a sync, nothing is queued, and the shutdown marker file already says that the log may
    /// hold unsynced records. The records are readable as soon as this returns.
    ///
    /// # Panics
    /// If an index does not follow the previous one. An empty log accepts any first index.
    fn append(&self, records: Vec<Record>, done: AppendCallback);

    /// Removes every record after `last` (all records if `last` is `None`). The removal is visible to reads, and
    /// ordered relative to appends, as soon as this returns, even if the future is not polled. It is durable when the
    /// future resolves.
    fn truncate_after(&self, last: Option<Position>) -> LocalBoxFuture<'_, io::Result<()>>;

    /// Removes every record up to and including `through`, which may be past the last record. The removal is visible to
    /// reads, and ordered relative to appends, as soon as this returns, even if the future is not polled. It is
    /// durable, and the disk space freed, when the future resolves.
    fn purge(&self, through: Position) -> LocalBoxFuture<'_, io::Result<()>>;

    /// The records with indexes in `range`, oldest first. Stops before the payloads exceed `bytes_max`, but returns at
    /// least one record. Recent records come from memory. Indexes that are purged or past the end are omitted.
    fn read(
        &self,
        range: Range<u64>,
        bytes_max: usize,
    ) -> LocalBoxFuture<'_, io::Result<Vec<Record>>>;

    /// The last record's position, or the last purged one if the log is empty.
    fn last(&self) -> Option<Position>;

    /// The last purged position.
    fn last_purged(&self) -> Option<Position>;

    /// The index up to which all records are synced to disk.
    fn synced_index(&self) -> u64;

    /// Makes everything appended so far durable. Called once a second for durability `medium`.
    fn sync(&self) -> LocalBoxFuture<'_, io::Result<()>>;

    /// A timer tick, which must be called once a second. If all records are synced on several consecutive ticks, with
    /// no unsynced append in between, the log notes that on disk. Recovery after a machine crash then does not report a
    /// possible loss of acknowledged records.
    fn on_sync_tick(&self) {}

    /// The reason why the disk counts as full, or `None` if it does not. While it is full, appends wait; they complete
    /// once space is available.
    fn disk_full_reason(&self) -> Option<String> {
        None
    }

    /// The free space on the log's disk, and whether appends wait for more. `None` for a log that is not backed by a
    /// disk.
    fn disk_space(&self) -> Option<DiskSpace> {
        None
    }

    /// Lets the log grow by about `bytes` from now on. Once that allowance is used up, appends wait until this is
    /// called again.
    fn limit_growth(&self, _bytes: u64) {}

    /// Syncs, and records a clean shutdown. Must be the last call on a log.
    fn close(&self) -> LocalBoxFuture<'_, io::Result<()>> {
        self.sync()
    }

    /// Confirms that the caller has durably recorded [`Recovery::acked_records_may_be_lost`], so that the next open
    /// need not report it again. Blocks until this is on disk.
    ///
    /// # Errors
    /// On an I/O error. The next open then reports the loss again.
    fn acknowledge_loss(&self) -> io::Result<()>;

    /// The log's size on disk, excluding segment files that are kept for reuse.
    fn disk_bytes(&self) -> u64;

    /// The size of the records cached in memory.
    fn cached_bytes(&self) -> usize;

    /// Sets the cache limit, and evicts down to it now or after the write in flight. Records that are not yet written
    /// stay in memory even above the limit.
    fn set_cache_limit(&self, bytes_max: usize);
}

/// Implements all [`Log`] methods except `append`, `truncate_after` and `read` by delegating to the field `log`.
macro_rules! forward_to_log {
    () => {
        fn purge(&self, through: Position) -> LocalBoxFuture<'_, io::Result<()>> {
            self.log.purge(through)
        }

        fn last(&self) -> Option<Position> {
            self.log.last()
        }

        fn last_purged(&self) -> Option<Position> {
            self.log.last_purged()
        }

        fn synced_index(&self) -> u64 {
            self.log.synced_index()
        }

        fn sync(&self) -> LocalBoxFuture<'_, io::Result<()>> {
            self.log.sync()
        }

        fn on_sync_tick(&self) {
            self.log.on_sync_tick();
        }

        fn disk_full_reason(&self) -> Option<String> {
            self.log.disk_full_reason()
        }

        fn disk_space(&self) -> Option<$crate::storage::log::DiskSpace> {
            self.log.disk_space()
        }

        fn limit_growth(&self, bytes: u64) {
            self.log.limit_growth(bytes);
        }

        fn close(&self) -> LocalBoxFuture<'_, io::Result<()>> {
            self.log.close()
        }

        fn acknowledge_loss(&self) -> io::Result<()> {
            self.log.acknowledge_loss()
        }

        fn disk_bytes(&self) -> u64 {
            self.log.disk_bytes()
        }

        fn cached_bytes(&self) -> usize {
            self.log.cached_bytes()
        }

        fn set_cache_limit(&self, bytes_max: usize) {
            self.log.set_cache_limit(bytes_max);
        }
    };
}

pub(crate) use forward_to_log;

/// Which engine keeps the log (`log-backend segment|fjall`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Backend {
    Segment,
    Fjall,
}

/// Options for opening a log. The defaults are for production; tests use small sizes, inject faults, or simulate a
/// reboot.
#[derive(Clone)]
pub struct Options {
    /// Bytes of one segment file, a multiple of 4096.
    pub segment_bytes: u64,
    /// Bytes of recent payloads kept in memory.
    pub cached_bytes_max: usize,
    /// Fault injection: called before every disk access, which fails with any error that it returns.
    pub fault_hook: Option<fault::FaultHook>,
    /// Overrides the kernel's boot id.
    pub boot_id: Option<String>,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            segment_bytes: limits::SEGMENT_BYTES,
            cached_bytes_max: limits::LOG_CACHE_SHARE.bytes_max,
            fault_hook: None,
            boot_id: None,
        }
    }
}

/// How much of the log recovery has scanned so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecoveryProgress {
    pub bytes_done: u64,
    pub bytes_total: u64,
}

/// The tail that recovery removed from the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TruncatedTail {
    /// The truncated segment file, or for the fjall backend the database's folder.
    pub file: PathBuf,
    /// The byte offset of the truncation in that file; 0 if unknown.
    pub offset: u64,
    /// A lower bound on the bytes removed; 0 if unknown.
    pub bytes: u64,
    /// True for an unsynced tail lost in a machine crash; false for a single torn write.
    pub machine_crash: bool,
}

/// What [`open`] found while it recovered the log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Recovery {
    /// The number of records in the recovered log.
    pub record_count: u64,
    /// Whether the last shutdown was clean.
    pub was_clean_shutdown: bool,
    /// The machine has rebooted since the log was last open, or a write has failed: either loses unsynced data.
    pub rebooted_or_write_failed: bool,
    pub truncated_tail: Option<TruncatedTail>,
    /// Records acknowledged at durability `low` or `medium` may be lost: the machine crashed while the log held
    /// unsynced ones. The node must not vote until it has caught up. Every open reports this until
    /// [`Log::acknowledge_loss`] is called.
    pub acked_records_may_be_lost: bool,
}

/// Opens the log in `directory`, creating it if needed. Must be called on the executor that will own the log. Blocks
/// during recovery, and reports to `progress`.
///
/// # Errors
/// `Fatal::Corrupt` names the damaged record. `Fatal::Setup` if the directory is locked or not writable. `Fatal::Io`
/// for other system errors.
pub fn open(
    directory: &Path,
    backend: Backend,
    options: Options,
    progress: &mut dyn FnMut(RecoveryProgress),
) -> Result<(Rc<dyn Log>, Recovery), Fatal> {
    reject_other_backend(directory, backend)?;
    let (log, recovery): (Rc<dyn Log>, Recovery) = match backend {
        Backend::Segment => {
            let (log, recovery) = segment::SegmentLog::open(directory, options, progress)?;
            (Rc::new(log), recovery)
        }
        Backend::Fjall => {
            let (log, recovery) = rows::RowLog::open(directory, options, progress)?;
            (Rc::new(log), recovery)
        }
    };
    if let Some(truncated) = &recovery.truncated_tail {
        tracing::warn!(
            file = %truncated.file.display(),
            offset = truncated.offset,
            bytes = truncated.bytes,
            machine_crash = truncated.machine_crash,
            "truncated the log's tail: a torn write, or one that was never fsynced"
        );
    }
    Ok((log, recovery))
}

/// Fails if `directory` holds the other backend's log. Otherwise the node would ignore it and start empty.
pub(crate) fn reject_other_backend(directory: &Path, backend: Backend) -> Result<(), Fatal> {
    let (found, name) = match backend {
        Backend::Segment => (rows::exists_in(directory), "fjall"),
        Backend::Fjall => (segment::exists_in(directory), "segment"),
    };
    if !found {
        return Ok(());
    }
    Err(Fatal::Setup(format!(
        "{} contains a log written with log-backend {name}: start with that setting, or use another directory",
        directory.display()
    )))
}
