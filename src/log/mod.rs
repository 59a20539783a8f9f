//! The replicated log on disk: opaque records, durable in order.
//!
//! Two backends behind one trait: [`segment`] (native segment files, the default) and [`rows`] (one
//! fjall row per record). What a record's payload means is not known here. Beside the log stands
//! [`meta`]: a few small keys that are always synced (vote, committed position, manifest, node id).
//!
//! Invariants:
//! - `done` callbacks run in append order, on the executor that appended, and outside any borrow,
//!   so they may call back into the log.
//! - Nothing is acknowledged after a failed write or sync: the log is poisoned until the process
//!   starts anew and reads what the disk really holds.
//! - Recovery gives back a prefix of what was appended. It cuts only what was never promised: a
//!   torn last write, or, after a machine crash, what was never asked to be on disk. Anything else
//!   that is missing or damaged makes `open` refuse, with the file, the offset and the record.
//! - A lack of disk space or file descriptors is a wait, not a failure, and a purge overtakes the appends that wait.
//! - One process has the directory ([`directory::DirectoryLock`]).
//!
//! Not done here: compaction (a checkpoint above decides what to purge), the bound on what is
//! queued (the Raft core keeps a few entries in flight, openraft bounds a follower's), and
//! interpretation of payloads.

pub mod directory;
mod failure_marker;
pub mod fault;
mod memory;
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

use crate::error::Fatal;
use crate::limits;

/// Where a record stands: the log's total order, with the leader that proposed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Hash)]
pub struct Position {
    pub term: u64,
    pub leader: u64,
    pub index: u64,
}

/// One record.
#[derive(Debug, Clone)]
pub struct Record {
    pub position: Position,
    /// What the payload is, for the layer above (blank, normal, membership). Opaque here.
    pub kind: u8,
    /// Whether `done` must wait until this record is on disk (`high`, `all`), or may follow as
    /// soon as the operating system has it (`low`, `medium`). Not kept on disk: a record that is read
    /// back from there has it set, since a follower takes its durability from this flag.
    pub sync: bool,
    pub payload: Bytes,
}

/// The state of a log's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// `u64::MAX` if the file system reports no size.
    pub free_bytes: u64,
    /// Appends wait for space, or for [`Log::limit_growth`].
    pub is_waiting: bool,
}

/// Called once, on the executor that appended, when a batch is as durable as it asked for.
pub type Done = Box<dyn FnOnce(io::Result<()>)>;

/// A durable log. Lives on one executor; nothing here is `Send`.
///
/// Once a write or a sync has failed the log is poisoned: every later call that writes fails with
/// the same reason. A disk that is full is no such failure where that is known before anything was written:
/// see [`Log::disk_full_reason`].
pub trait Log {
    /// Appends consecutive records behind the last one. `done` is called in append order, at once
    /// where no record asks for a sync, nothing is queued ahead, and the shutdown marker is set. The
    /// records can be read back as soon as this returns.
    ///
    /// # Panics
    /// When an index does not follow the one before it: a caller that leaves a hole must not go
    /// on. An empty log takes any first index.
    fn append(&self, records: Vec<Record>, done: Done);

    /// Removes every record behind `last` (`None`: all). Durable when the future resolves. Takes
    /// effect in memory, and keeps its place in the order of appends, from the call on.
    fn truncate_after(&self, last: Option<Position>) -> LocalBoxFuture<'_, io::Result<()>>;

    /// Forgets every record up to and including `through`, which may lie past the last one. Takes
    /// effect in memory, and keeps its place in the order of appends, from the call on; durable,
    /// and the disk space given back, when the future resolves.
    fn purge(&self, through: Position) -> LocalBoxFuture<'_, io::Result<()>>;

    /// The records with indexes in `range`, oldest first, ending early where their payloads would
    /// exceed `bytes_max` (at least one is returned). Recent ones come from memory. What lies
    /// outside the log (purged, or past the end) is left out.
    fn read(
        &self,
        range: Range<u64>,
        bytes_max: usize,
    ) -> LocalBoxFuture<'_, io::Result<Vec<Record>>>;

    /// The last record's position, or what was purged up to when none is left.
    fn last(&self) -> Option<Position>;

    /// What was purged up to.
    fn purged(&self) -> Option<Position>;

    /// Index up to which everything is on disk.
    fn synced(&self) -> u64;

    /// Makes everything appended so far durable (`medium`'s once a second).
    fn sync(&self) -> LocalBoxFuture<'_, io::Result<()>>;

    /// To be called once a second. After a few calls that find every record synced, with no unsynced
    /// append between them, a machine crash no longer counts as a possible loss.
    fn report_synced(&self) {}

    /// What the disk says while appends wait for room on it. They are done once there is some.
    fn disk_full_reason(&self) -> Option<String> {
        None
    }

    /// The state of the log's disk. `None` for a log that has none of its own.
    fn space(&self) -> Option<Space> {
        None
    }

    /// Lets the log grow by about `bytes` from now on. After that, appends wait for the next call.
    fn limit_growth(&self, _bytes: u64) {}

    /// Syncs and marks the stop as clean. The last call on a log.
    fn close(&self) -> LocalBoxFuture<'_, io::Result<()>> {
        self.sync()
    }

    /// Whoever opened the log has kept, durably, that acknowledged records may be lost
    /// ([`Recovery::acknowledged_may_be_lost`]): the next open need not say it again. Durable when
    /// this returns; blocks.
    ///
    /// # Errors
    /// As the disk: the next open will say it again.
    fn acknowledge_loss(&self) -> io::Result<()>;

    /// Bytes that the log takes on disk, spare segments left out.
    fn bytes(&self) -> u64;

    /// Bytes of records that are kept in memory.
    fn recent_bytes(&self) -> usize;

    /// Keeps as many in memory from the next append on, and those besides that are only there.
    fn set_cache_limit(&self, bytes_max: usize);
}

/// For a [`Log`] that wraps the one in its field `log`: the methods other than `append`, `truncate_after` and `read`.
macro_rules! forward_to_log {
    () => {
        fn purge(&self, through: Position) -> LocalBoxFuture<'_, io::Result<()>> {
            self.log.purge(through)
        }

        fn last(&self) -> Option<Position> {
            self.log.last()
        }

        fn purged(&self) -> Option<Position> {
            self.log.purged()
        }

        fn synced(&self) -> u64 {
            self.log.synced()
        }

        fn sync(&self) -> LocalBoxFuture<'_, io::Result<()>> {
            self.log.sync()
        }

        fn report_synced(&self) {
            self.log.report_synced();
        }

        fn disk_full_reason(&self) -> Option<String> {
            self.log.disk_full_reason()
        }

        fn space(&self) -> Option<$crate::log::Space> {
            self.log.space()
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

        fn bytes(&self) -> u64 {
            self.log.bytes()
        }

        fn recent_bytes(&self) -> usize {
            self.log.recent_bytes()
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

/// How a log is opened. The defaults are the product's; tests make it small, faulty, or move it
/// to another boot.
#[derive(Clone)]
pub struct Options {
    /// Bytes of one segment file, a multiple of 4096.
    pub segment_bytes: u64,
    /// Bytes of recent payloads kept in memory.
    pub recent_bytes_max: usize,
    /// Asked before every access to the disk; an error it gives stands in for the disk's.
    pub faults: Option<fault::Faults>,
    /// Stands in for the kernel's boot id.
    pub boot_id: Option<String>,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            segment_bytes: limits::SEGMENT_BYTES,
            recent_bytes_max: limits::LOG_RECENT_BYTES_MAX,
            faults: None,
            boot_id: None,
        }
    }
}

/// How far recovery is, for a progress line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    pub bytes_done: u64,
    pub bytes_total: u64,
}

/// What recovery left out at the end of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TruncatedTail {
    /// The file whose end was cut (segment), or the database's folder (fjall).
    pub file: PathBuf,
    /// Byte offset of the cut in that file; 0 where the backend does not know.
    pub offset: u64,
    /// Bytes known to have been cut, at least; 0 where the backend does not know.
    pub bytes: u64,
    /// Whether this is the unsynced end of a log that a machine crash took, and not only one
    /// write that never finished.
    pub machine_crash: bool,
}

/// What `open` found.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Recovery {
    /// Records in the log now.
    pub records: u64,
    /// The last stop was a clean one.
    pub clean: bool,
    /// The machine has rebooted since the log was last open, or a write has failed: either loses unsynced data.
    pub boot_changed: bool,
    /// What was cut, if anything.
    pub truncated: Option<TruncatedTail>,
    /// Records acknowledged at `low` or `medium` may be gone: the machine went down without a
    /// clean stop while the log held some. The node must not vote before it has caught up. Every
    /// open says so until [`Log::acknowledge_loss`].
    pub acknowledged_may_be_lost: bool,
}

/// Opens the log in `directory` (made where it is missing). Must be called inside an executor,
/// which the log then belongs to. Blocks while it recovers, calling `progress` as it goes.
///
/// # Errors
/// `Fatal::Corrupt` names the damaged record; `Fatal::Setup` a directory that another process has
/// or that cannot be written; `Fatal::Io` what else the system refused.
pub fn open(
    directory: &Path,
    backend: Backend,
    options: Options,
    progress: &mut dyn FnMut(Progress),
) -> Result<(Rc<dyn Log>, Recovery), Fatal> {
    refuse_other_backend(directory, backend)?;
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
    if let Some(truncated) = &recovery.truncated {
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

/// Nobody reads the other backend's files: a node that began anew beside them would have lost
/// everything.
pub(crate) fn refuse_other_backend(directory: &Path, backend: Backend) -> Result<(), Fatal> {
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
