//! Keeps the log from filling the disk.
//!
//! Only a checkpoint lets the log be purged, and writing that checkpoint needs free space. So when free space is low:
//! - A checkpoint starts early, while it still fits.
//! - The log may grow only into the space that the checkpoint will not need. Once the log reaches that limit, writes
//!   wait.
//! - The log is purged up to the checkpoint, even if a follower still needs those entries.
//!
//! If the checkpoint does not fit even then, the log may use the rest of the disk, so that clients can still delete
//! keys.

use std::cell::Cell;

use crate::base::limits::{
    CHECKPOINT_NO_SPACE_RETRY_MS, CHECKPOINT_RESERVE_BYTES, LOG_GROWTH_BYTES_MIN,
    LOG_GROWTH_FREE_SPACE_DIVISOR, LOG_RESERVE_BYTES,
};

use super::RaftCore;
use super::growth::CHECKPOINT_RETRY_DELAY_MS;

/// The state that the disk space checks keep between ticks.
#[derive(Default)]
pub struct DiskSpace {
    /// The log's last index and its size at startup.
    log_at_startup: Cell<Option<(u64, u64)>>,
    /// When a checkpoint was last started, or last seen running.
    last_checkpoint_activity_ms: Cell<u64>,
}

/// Used and free disk space.
#[derive(Debug, Clone, Copy)]
struct DiskUsage {
    free_bytes: u64,
    checkpoint_bytes: u64,
    /// The size of the log entries that the checkpoint does not cover.
    uncovered_bytes: u64,
}

impl DiskUsage {
    /// Estimates the next checkpoint's size, assuming a full checkpoint and that every write has added data.
    fn next_checkpoint_bytes(self) -> u64 {
        self.checkpoint_bytes + self.uncovered_bytes
    }

    /// The minimum growth of the log that justifies another checkpoint.
    fn min_growth_bytes(self) -> u64 {
        (self.free_bytes / LOG_GROWTH_FREE_SPACE_DIVISOR).max(LOG_GROWTH_BYTES_MIN)
    }

    fn is_checkpoint_due(self) -> bool {
        self.next_checkpoint_bytes() > self.free_bytes / 2
            && self.uncovered_bytes >= self.min_growth_bytes()
    }

    /// How much the log may grow while the next checkpoint, which may grow by the same amount, still fits.
    fn allowed_log_growth_bytes(self) -> u64 {
        let reserved_bytes = self.next_checkpoint_bytes() + LOG_RESERVE_BYTES;
        self.free_bytes.saturating_sub(reserved_bytes) / 2
    }
}

impl RaftCore {
    /// Limits the log's growth and purges the log, according to the free disk space. Returns whether to start a
    /// checkpoint. Called about ten times a second.
    pub(super) fn manage_disk_space(&self, now_ms: u64) -> bool {
        let Some(space) = self.log.disk_space() else {
            return false;
        };
        let (machine, state) = (&self.state_machine, &self.disk_space);
        let is_receiving = machine.incoming.is_in_progress();
        if (space.are_appends_waiting || self.log.disk_bytes() > space.free_bytes) && !is_receiving
        {
            self.group.reclaim_log();
        }
        if machine.is_writing_checkpoint() {
            // The running checkpoint has already used some of the free space, so keep the log's previous growth limit.
            state.last_checkpoint_activity_ms.set(now_ms);
            return false;
        }
        let usage = self.disk_usage(space.free_bytes);
        let (has_failed, checkpoint_index) = {
            let status = machine.status.borrow();
            (status.last_failed, status.last_index)
        };
        let is_too_large = has_failed && machine.store.ran_out_of_space();
        let is_possible = !is_receiving
            && !machine.is_splitting()
            && self.sequencer.position().index > checkpoint_index
            && space.free_bytes >= 2 * CHECKPOINT_RESERVE_BYTES;
        // If checkpoints fail for a reason other than space, keep enough space free for the next one. Otherwise always
        // let the log grow by a minimum amount.
        let fits = !is_too_large && usage.next_checkpoint_bytes() <= usage.free_bytes;
        self.log
            .limit_growth(match has_failed && fits && is_possible {
                true => usage.allowed_log_growth_bytes(),
                false => usage
                    .allowed_log_growth_bytes()
                    .max(usage.min_growth_bytes()),
            });
        let pause_ms = match (has_failed, is_too_large) {
            (false, _) => 0,
            (true, false) => CHECKPOINT_RETRY_DELAY_MS,
            (true, true) => CHECKPOINT_NO_SPACE_RETRY_MS,
        };
        let starts = is_possible
            && (space.are_appends_waiting || usage.is_checkpoint_due())
            && now_ms >= state.last_checkpoint_activity_ms.get() + pause_ms;
        if starts {
            state.last_checkpoint_activity_ms.set(now_ms);
        }
        starts
    }

    fn disk_usage(&self, free_bytes: u64) -> DiskUsage {
        let at_start = self.disk_space.log_at_startup.get().unwrap_or_else(|| {
            let last_index = self.log.last().map_or(0, |last| last.index);
            (last_index, self.log.disk_bytes())
        });
        self.disk_space.log_at_startup.set(Some(at_start));
        let status = self.state_machine.status.borrow();
        // A checkpoint that is taken during the replay at startup resets the growth counter, but covers only a part of
        // the log. So count the whole replayed log as uncovered until a checkpoint covers it.
        let replayed_bytes = match status.last_index < at_start.0 {
            true => at_start.1.min(self.log.disk_bytes()),
            false => 0,
        };
        let newest = self.state_machine.store.newest();
        DiskUsage {
            free_bytes,
            checkpoint_bytes: newest.map_or(0, |newest| newest.total_bytes()),
            uncovered_bytes: status.growth.grown_bytes().max(replayed_bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Grows the log by 1 MiB at a time until a checkpoint is due.
    fn usage_when_checkpoint_is_due(disk_bytes: u64, checkpoint_bytes: u64) -> DiskUsage {
        let usage = |uncovered_bytes| DiskUsage {
            free_bytes: disk_bytes - checkpoint_bytes - uncovered_bytes,
            checkpoint_bytes,
            uncovered_bytes,
        };
        let mut usages = (0..).map(|mib| usage(mib * MIB));
        usages.find(|usage| usage.is_checkpoint_due()).unwrap()
    }

    #[test]
    fn checkpoint_starts_while_there_is_space_for_it_and_for_log_growth() {
        for disk_bytes in [16 * MIB, 300 * MIB, 100_000 * MIB] {
            for percent in [0, 10, 25, 40] {
                let usage = usage_when_checkpoint_is_due(disk_bytes, disk_bytes * percent / 100);
                let allowance_bytes = usage
                    .allowed_log_growth_bytes()
                    .max(usage.min_growth_bytes());
                let peak_bytes = usage.next_checkpoint_bytes() + allowance_bytes;
                assert!(peak_bytes < usage.free_bytes, "{usage:?}");
            }
        }
    }

    #[test]
    fn checkpoint_is_not_started_early_on_a_large_disk() {
        let usage = usage_when_checkpoint_is_due(100_000 * MIB, 10_000 * MIB);
        assert!(usage.uncovered_bytes > usage.checkpoint_bytes, "{usage:?}");
    }
}
