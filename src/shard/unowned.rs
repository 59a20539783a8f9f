//! Deletes (*drops*) unowned keys in the background: those whose slots have moved to another Raft group in a split. The
//! drop runs between the internal commands `__allowdrop` and `__dropped` in the log.
//!
//! Each replica drops at its own pace, which cannot cause divergence:
//! - No logged command touches such a key. A command that names one is rejected (`ownership.rs`), and scripts and
//!   custom commands are confined to their slots. `DBSIZE` counts them, but no write can depend on its reply.
//! - Digests exclude them meanwhile.
//! - `__dropped` waits until the shard is done, so no later state has unowned keys.
//!
//! The cursor is not persisted. A shard that loads a checkpoint scans from the start.

use std::time::{Duration, Instant};

use crate::base::limits::{DROP_CATCH_UP_US_MAX, DROP_KEY_NS, DROP_STEP_KEYS, DROP_TIME_DIVISOR};
use crate::base::slot::SlotRange;
use crate::data::keyspace::DropCursor;

use super::execute::Host;
use super::worker::Shard;

/// A shard's progress in dropping unowned keys.
#[derive(Default)]
pub(super) struct DropProgress {
    cursor: DropCursor,
    /// When the next step is due; `None` before the first.
    next_step_at: Option<Instant>,
}

impl Shard {
    /// Whether a drop is allowed and unfinished.
    #[inline]
    pub(super) fn is_dropping(&self) -> bool {
        self.catalog.may_drop_unowned() && !self.drop_progress.cursor.is_at_end()
    }

    /// The group's slots, if this shard has no keys outside them.
    pub fn slots_if_no_unowned_keys(&self) -> Option<SlotRange> {
        let is_clean = !self.catalog.has_unowned_keys() || self.drop_progress.cursor.is_at_end();
        is_clean.then(|| self.catalog.slots())
    }

    /// The time until the next step; `None` if there is no drop, or it is blocked.
    #[inline]
    pub fn next_drop_delay(&self) -> Option<Duration> {
        if !self.is_dropping()
            || self.is_lent()
            || self.is_installing_snapshot
            || self.is_snapshot_lagging()
        {
            return None;
        }
        let remaining = |due: Instant| due.saturating_duration_since(Instant::now());
        Some(
            self.drop_progress
                .next_step_at
                .map_or(Duration::ZERO, remaining),
        )
    }

    /// Runs one step of the drop if one is due, or several if it is overdue. Returns whether any step ran.
    #[inline]
    pub fn poll_drop(&mut self) -> bool {
        if self.next_drop_delay() != Some(Duration::ZERO) {
            return false;
        }
        let started = Instant::now();
        let late =
            started.saturating_duration_since(self.drop_progress.next_step_at.unwrap_or(started));
        let budget = (late / DROP_TIME_DIVISOR).min(Duration::from_micros(DROP_CATCH_UP_US_MAX));
        self.drop_step();
        let step = started.elapsed().max(Duration::from_micros(1));
        while self.next_drop_delay().is_some() && started.elapsed() + step < budget {
            self.drop_step();
        }
        self.drop_progress.next_step_at = Some(Instant::now() + step * (DROP_TIME_DIVISOR - 1));
        true
    }

    /// Drops the remaining keys without pauses. Returns false if the iteration's budget runs out first.
    #[cold]
    pub(super) fn finish_drop(&mut self, host: &mut impl Host) -> bool {
        while self.is_dropping() {
            self.drop_step();
            host.charge(DROP_STEP_KEYS as u64 * DROP_KEY_NS);
            if host.should_yield() {
                self.is_interrupted = true;
                return false;
            }
        }
        true
    }

    pub(super) fn drop_step(&mut self) {
        let (cursor, slots) = (&mut self.drop_progress.cursor, self.catalog.slots());
        self.keyspace.drop_unowned(cursor, slots, DROP_STEP_KEYS);
    }
}
