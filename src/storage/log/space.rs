//! How a log of either backend waits for disk space or file descriptors.
//!
//! The next write waits for one of three reasons:
//! - The disk is full. That is reported at once.
//! - The log has reached its growth limit, because the rest of the disk is reserved for a checkpoint. This is
//!   back-pressure, and is reported as a full disk only if it persists.
//! - No file descriptor is free for the next file. The node treats this as a stalled disk.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::base::disk;
use crate::base::limits::{
    DISK_STALL_MS, LOG_FREE_SPACE_POLL_MS, LOG_RESERVE_BYTES, LOG_THROTTLE_POLL_MS,
};

use super::fault::AbandonedWrite;
use super::{Record, Space};

/// Why the next write cannot start.
pub(super) enum Shortage {
    GrowthLimit,
    /// An error for which [`disk::is_shortage`] holds.
    System(io::Error),
}

/// Determines how much reserved disk space a write may use. Ordered by privilege.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Priority {
    /// Records with a payload.
    Data,
    /// Truncations and empty records. Empty records need this priority because a new leader applies nothing until its
    /// empty record is committed, and so could not free space with a checkpoint.
    Control,
    Purge,
}

impl Priority {
    pub(super) fn for_record(record: &Record) -> Priority {
        match record.payload.is_empty() {
            true => Priority::Control,
            false => Priority::Data,
        }
    }

    /// The bytes that a write must leave free.
    pub(super) fn reserve_bytes(self) -> u64 {
        match self {
            Priority::Data => LOG_RESERVE_BYTES,
            Priority::Control => LOG_RESERVE_BYTES / 2,
            Priority::Purge => 0,
        }
    }
}

/// Tracks a log's growth allowance and the shortage that blocks its writer.
pub(super) struct Throttle {
    directory: PathBuf,
    /// The bytes that the log may still grow by; see [`Log::limit_growth`](super::Log::limit_growth).
    allowance_bytes: u64,
    /// When writes started waiting for space.
    waiting_since: Option<Instant>,
    disk_full_reason: Option<String>,
    lacks_descriptors: bool,
    is_closing: bool,
}

impl Throttle {
    pub(super) fn new(directory: &Path) -> Throttle {
        Throttle {
            directory: directory.to_owned(),
            allowance_bytes: u64::MAX,
            waiting_since: None,
            disk_full_reason: None,
            lacks_descriptors: false,
            is_closing: false,
        }
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    pub(super) fn space(&self) -> Space {
        Space {
            free_bytes: disk::free_bytes(&self.directory),
            is_waiting: self.waiting_since.is_some(),
        }
    }

    pub(super) fn disk_full_reason(&self) -> Option<String> {
        self.disk_full_reason.clone()
    }

    pub(super) fn set_allowance(&mut self, bytes: u64) {
        self.allowance_bytes = bytes;
    }

    #[inline]
    pub(super) fn admits(&self, priority: Priority) -> bool {
        self.allowance_bytes > 0 || priority > Priority::Data || self.is_closing
    }

    #[inline]
    pub(super) fn consume(&mut self, bytes: u64) {
        self.allowance_bytes = self.allowance_bytes.saturating_sub(bytes);
    }

    /// Marks the log as closing. Returns whether queued writes must be abandoned.
    pub(super) fn close(&mut self) -> bool {
        self.is_closing = true;
        self.disk_full_reason.is_some() || self.lacks_descriptors
    }

    /// Records that the next write has to wait. Returns the time until the next attempt.
    ///
    /// # Errors
    /// [`AbandonedWrite`] if the log is closing.
    pub(super) fn record_shortage(&mut self, shortage: Shortage) -> io::Result<Duration> {
        match shortage {
            Shortage::System(error) if self.is_closing => {
                return Err(AbandonedWrite::error(&error));
            }
            Shortage::System(error) if disk::lacks_descriptors(&error) => {
                if !std::mem::replace(&mut self.lacks_descriptors, true) {
                    tracing::error!("the log is waiting for a file descriptor: {error}");
                }
            }
            Shortage::System(error) => {
                self.waiting_since.get_or_insert_with(Instant::now);
                self.report_full(&error.to_string());
            }
            Shortage::GrowthLimit => {
                let since = self.waiting_since.get_or_insert_with(Instant::now);
                if since.elapsed() < Duration::from_millis(DISK_STALL_MS) {
                    return Ok(Duration::from_millis(LOG_THROTTLE_POLL_MS));
                }
                self.report_full("the remaining space is reserved for a checkpoint");
            }
        }
        Ok(Duration::from_millis(LOG_FREE_SPACE_POLL_MS))
    }

    fn report_full(&mut self, reason: &str) {
        if self.disk_full_reason.is_none() {
            tracing::error!("disk full: the log is waiting for space: {reason}");
            self.disk_full_reason = Some(reason.to_owned());
        }
    }

    /// Clears the shortage once writes proceed again.
    pub(super) fn resume(&mut self) {
        self.waiting_since = None;
        if self.disk_full_reason.take().is_some() {
            tracing::info!("disk space available again: log writes resumed");
        }
        if std::mem::take(&mut self.lacks_descriptors) {
            tracing::info!("file descriptors available again: log writes resumed");
        }
    }
}
