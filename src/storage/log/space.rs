//! How a log of either backend waits for disk space or file descriptors.
//!
//! The next write waits for one of three reasons:
//! - The disk is full. This is reported immediately, through `disk_full_reason`.
//! - The log has reached its growth limit, because the rest of the disk is reserved for a checkpoint. This is
//!   back-pressure, and is reported as a full disk only if it persists.
//! - No file descriptor is available to open the log's next file. The node treats this as a stalled disk.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::base::disk;
use crate::base::limits::{
    DISK_STALL_MS, LOG_FREE_SPACE_POLL_MS, LOG_RESERVE_BYTES, LOG_THROTTLE_POLL_MS,
};

use super::fault::AbandonedWrite;
use super::{DiskSpace, Record};

/// Why the next write cannot start.
pub(super) enum Shortage {
    /// The log has used up the growth allowance set by [`Log::limit_growth`](super::Log::limit_growth).
    GrowthLimit,
    /// The OS reported a lack of disk space or file descriptors; see [`disk::is_resource_exhausted`].
    OsError(io::Error),
}

/// Determines how much reserved disk space a write may use. Each variant may use more of the reserve than the one
/// before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Priority {
    /// Records with a payload.
    Data,
    /// Truncations and empty records. A new leader applies nothing until its empty (no-op) record is committed. If that
    /// record had to wait for space, the leader could never free space with a checkpoint.
    Control,
    /// A purge frees space, so it may use the whole reserve.
    Purge,
}

impl Priority {
    pub(super) fn for_record(record: &Record) -> Priority {
        match record.payload.is_empty() {
            true => Priority::Control,
            false => Priority::Data,
        }
    }

    /// The disk space that a write of this priority must leave free.
    pub(super) fn min_free_bytes(self) -> u64 {
        match self {
            Priority::Data => LOG_RESERVE_BYTES,
            Priority::Control => LOG_RESERVE_BYTES / 2,
            Priority::Purge => 0,
        }
    }
}

/// Tracks how much a log may still grow, and whether its writer is waiting for disk space or file descriptors.
pub(super) struct Throttle {
    directory: PathBuf,
    /// The bytes that the log may still grow by; see [`Log::limit_growth`](super::Log::limit_growth).
    growth_allowance_bytes: u64,
    /// When writes started waiting for space.
    waiting_since: Option<Instant>,
    disk_full_reason: Option<String>,
    is_out_of_descriptors: bool,
    is_closing: bool,
}

impl Throttle {
    pub(super) fn new(directory: &Path) -> Throttle {
        Throttle {
            directory: directory.to_owned(),
            growth_allowance_bytes: u64::MAX,
            waiting_since: None,
            disk_full_reason: None,
            is_out_of_descriptors: false,
            is_closing: false,
        }
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    pub(super) fn space(&self) -> DiskSpace {
        DiskSpace {
            free_bytes: disk::free_bytes(&self.directory),
            are_appends_waiting: self.waiting_since.is_some(),
        }
    }

    pub(super) fn disk_full_reason(&self) -> Option<String> {
        self.disk_full_reason.clone()
    }

    pub(super) fn set_allowance(&mut self, bytes: u64) {
        self.growth_allowance_bytes = bytes;
    }

    #[inline]
    pub(super) fn allows_write(&self, priority: Priority) -> bool {
        self.growth_allowance_bytes > 0 || priority > Priority::Data || self.is_closing
    }

    #[inline]
    pub(super) fn consume_allowance(&mut self, bytes: u64) {
        self.growth_allowance_bytes = self.growth_allowance_bytes.saturating_sub(bytes);
    }

    /// Marks the log as closing. Returns whether queued writes must be abandoned.
    pub(super) fn start_closing(&mut self) -> bool {
        self.is_closing = true;
        self.disk_full_reason.is_some() || self.is_out_of_descriptors
    }

    /// Records that the next write has to wait. Returns the time until the next attempt.
    ///
    /// # Errors
    /// [`AbandonedWrite`] if the log is closing.
    pub(super) fn on_shortage(&mut self, shortage: Shortage) -> io::Result<Duration> {
        match shortage {
            Shortage::OsError(error) if self.is_closing => {
                return Err(AbandonedWrite::error(&error));
            }
            Shortage::OsError(error) if disk::is_out_of_descriptors(&error) => {
                if !std::mem::replace(&mut self.is_out_of_descriptors, true) {
                    tracing::error!("the log is waiting for a file descriptor: {error}");
                }
            }
            Shortage::OsError(error) => {
                self.waiting_since.get_or_insert_with(Instant::now);
                self.report_disk_full(&error.to_string());
            }
            Shortage::GrowthLimit => {
                let since = self.waiting_since.get_or_insert_with(Instant::now);
                if since.elapsed() < Duration::from_millis(DISK_STALL_MS) {
                    return Ok(Duration::from_millis(LOG_THROTTLE_POLL_MS));
                }
                self.report_disk_full("the remaining space is reserved for a checkpoint");
            }
        }
        Ok(Duration::from_millis(LOG_FREE_SPACE_POLL_MS))
    }

    fn report_disk_full(&mut self, reason: &str) {
        if self.disk_full_reason.is_none() {
            tracing::error!("disk full: the log is waiting for space: {reason}");
            self.disk_full_reason = Some(reason.to_owned());
        }
    }

    /// Clears the waiting state. Call this when writes can proceed again.
    pub(super) fn clear_shortage(&mut self) {
        self.waiting_since = None;
        if self.disk_full_reason.take().is_some() {
            tracing::info!("disk space available again: log writes resumed");
        }
        if std::mem::take(&mut self.is_out_of_descriptors) {
            tracing::info!("file descriptors available again: log writes resumed");
        }
    }
}
