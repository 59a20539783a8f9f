//! Times the head of an idle group: how long its writer pauses, and how long it has been silent beyond that.
//!
//! An idle group's head changes only in the time up to which it is complete. A versioned bucket would keep each such
//! version, so the writer announces a growing pause in the head, which any new entry ends. The groups of a partitioned
//! cluster never pause, because a restore reaches only the time that all of them have confirmed.

use std::time::{Duration, Instant};

use crate::base::limits::{ARCHIVE_IDLE_INTERVALS_MIN, ARCHIVE_PAUSE_INTERVALS_MAX};
use crate::storage::archive::Head;

/// What this node has observed since the head last changed.
#[derive(Default, Clone, Copy)]
pub struct Silence {
    /// For how long it has seen the head unchanged.
    unchanged: Duration,
    /// For how much of that its log had entries beyond the head.
    behind: Duration,
}

impl Silence {
    pub fn add(&mut self, time: Duration, is_behind: bool) {
        self.unchanged += time;
        self.behind += time * u32::from(is_behind);
    }

    /// The time after the announced pause. Only that shows that the writer is gone if it has another log.
    pub fn after_pause(self, head: &Head) -> Duration {
        self.unchanged
            .saturating_sub(Duration::from_millis(head.pause_ms))
    }

    /// The time for which a writer with the same log should have written.
    pub fn overdue(self, head: &Head) -> Duration {
        self.after_pause(head).max(self.behind)
    }
}

/// The writer's side.
pub struct Pacer {
    /// When the head last changed in more than its time, and when it was last written.
    changed_at: Instant,
    written_at: Instant,
}

impl Pacer {
    pub fn new() -> Pacer {
        Pacer {
            changed_at: Instant::now(),
            written_at: Instant::now(),
        }
    }

    /// Whether `head` is to replace `stored` now. If so, sets its pause.
    pub fn is_due(
        &mut self,
        stored: &Head,
        head: &mut Head,
        interval: Duration,
        may_pause: bool,
    ) -> bool {
        let pause_max = interval * ARCHIVE_PAUSE_INTERVALS_MAX * u32::from(may_pause);
        head.pause_ms = stored.pause_ms;
        let at_stored_time = Head {
            complete_ms: stored.complete_ms,
            ..head.clone()
        };
        let pause = Duration::from_millis(stored.pause_ms);
        if at_stored_time != *stored {
            self.changed_at = Instant::now();
        } else if pause <= pause_max && (head == stored || self.written_at.elapsed() < pause) {
            return false;
        }
        let idle = Some(self.changed_at.elapsed());
        let idle = idle.filter(|idle| *idle >= interval * ARCHIVE_IDLE_INTERVALS_MIN);
        head.pause_ms = idle.map_or(0, |idle| idle.min(pause_max).as_millis() as u64);
        self.written_at = Instant::now();
        true
    }
}
