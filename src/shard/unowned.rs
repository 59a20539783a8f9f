//! Deletes (*drops*) unowned keys in the background: those whose slots have gone to another Raft group. The
//! deletion starts when the internal command `__allowdrop` is applied, and must be finished when `__dropped` is
//! applied.
//!
//! Each replica deletes them at its own pace, which cannot cause divergence:
//! - No command in the Raft log touches such a key. A command that names one is rejected (`ownership.rs`), and scripts
//!   and custom commands are confined to their slots. `DBSIZE` counts unowned keys, but no write can depend on its
//!   reply.
//! - The digests that compare replicas exclude unowned keys while the deletion runs.
//! - Applying `__dropped` waits until the shard has deleted all unowned keys, so no later state has any.
//!
//! The scan cursor is not persisted. A shard that loads a checkpoint scans from the start.

use std::time::{Duration, Instant};

use crate::base::hint::unlikely;
use crate::base::limits::{
    EVICTION_SCAN_KEYS, SLOT_CLEANUP_BURST_US_MAX, SLOT_CLEANUP_KEY_NS, SLOT_CLEANUP_STEP_KEYS,
    SLOT_CLEANUP_TIME_DIVISOR,
};
use crate::base::slot_set::SlotSet;
use crate::command::Spec;
use crate::command::group_split::FINISH_KEY_DROP_ID;
use crate::command::moves::ADOPT_OWNERS_ID;
use crate::data::keyspace::UnownedKeysCursor;

use super::execute::Host;
use super::worker::Shard;

/// A shard's progress in dropping unowned keys.
#[derive(Default)]
pub(super) struct KeyDropProgress {
    cursor: UnownedKeysCursor,
    /// When the next bounded deletion step is due; `None` before the first step.
    next_step_at: Option<Instant>,
}

/// Whether a shard must have dropped its unowned keys before it runs the command.
#[inline]
pub(super) fn needs_finished_key_drop(spec: &Spec) -> bool {
    matches!(spec.id, FINISH_KEY_DROP_ID | ADOPT_OWNERS_ID)
}

impl Shard {
    /// Whether this shard may delete unowned keys and has not finished doing so.
    #[inline]
    pub(super) fn is_dropping_unowned_keys(&self) -> bool {
        self.catalog.may_drop_unowned_keys() && !self.key_drop_progress.cursor.is_at_end()
    }

    /// The slots that this node's Raft group keeps, if this shard has no keys outside them.
    pub fn slots_if_no_unowned_keys(&self) -> Option<SlotSet> {
        let is_clean =
            !self.catalog.has_unowned_keys() || self.key_drop_progress.cursor.is_at_end();
        is_clean.then(|| self.catalog.kept_slots().clone())
    }

    /// The time until the next deletion step is due. `None` if there is nothing to delete, or if the deletion must wait
    /// because another shard has borrowed the keyspace, a snapshot is being installed, or writing a snapshot has fallen
    /// behind.
    #[inline]
    pub fn next_key_drop_delay(&self) -> Option<Duration> {
        if !self.is_dropping_unowned_keys()
            || self.is_keyspace_lent()
            || self.is_installing_snapshot
            || self.is_snapshot_lagging()
        {
            return None;
        }
        let remaining = |due: Instant| due.saturating_duration_since(Instant::now());
        Some(
            self.key_drop_progress
                .next_step_at
                .map_or(Duration::ZERO, remaining),
        )
    }

    /// Runs one deletion step if one is due, or several if it is overdue. Returns whether any step ran.
    #[inline]
    pub fn poll_unowned_key_drop(&mut self) -> bool {
        if !unlikely(self.next_key_drop_delay() == Some(Duration::ZERO)) {
            return false;
        }
        let started = Instant::now();
        let late = started
            .saturating_duration_since(self.key_drop_progress.next_step_at.unwrap_or(started));
        let budget = (late / SLOT_CLEANUP_TIME_DIVISOR)
            .min(Duration::from_micros(SLOT_CLEANUP_BURST_US_MAX));
        self.run_key_drop_step();
        let step = started.elapsed().max(Duration::from_micros(1));
        while self.next_key_drop_delay().is_some() && started.elapsed() + step < budget {
            self.run_key_drop_step();
        }
        self.key_drop_progress.next_step_at =
            Some(Instant::now() + step * (SLOT_CLEANUP_TIME_DIVISOR - 1));
        true
    }

    /// Deletes the remaining unowned keys without pausing between steps. Returns false if the work budget of this
    /// event-loop iteration runs out first.
    #[cold]
    pub(super) fn drop_remaining_unowned_keys(&mut self, host: &mut impl Host) -> bool {
        while self.is_dropping_unowned_keys() {
            self.run_key_drop_step();
            host.charge_work_ns(SLOT_CLEANUP_STEP_KEYS as u64 * SLOT_CLEANUP_KEY_NS);
            if host.should_yield() {
                self.is_interrupted = true;
                return false;
            }
        }
        true
    }

    /// Deletes unowned keys ahead of schedule, for as long as a search for eviction victims takes. Returns whether that
    /// has removed `count` keys, or must wait as writes do, so that none need be evicted.
    pub(super) fn drop_unowned_keys_for_memory(&mut self, count: usize) -> bool {
        let mut dropped = 0;
        for _ in 0..EVICTION_SCAN_KEYS / SLOT_CLEANUP_STEP_KEYS {
            if self.next_key_drop_delay().is_some() {
                dropped += self.run_key_drop_step();
            }
        }
        // A search for very many keys finds no more than this either.
        dropped >= count.clamp(1, SLOT_CLEANUP_STEP_KEYS) || self.is_snapshot_lagging()
    }

    /// Returns the number of deleted keys.
    pub(super) fn run_key_drop_step(&mut self) -> usize {
        let (cursor, slots) = (
            &mut self.key_drop_progress.cursor,
            self.catalog.kept_slots(),
        );
        self.keyspace.unconfirmed_pops.retain_slots(slots);
        self.keyspace
            .drop_keys_outside_slots(cursor, slots, SLOT_CLEANUP_STEP_KEYS)
    }
}
