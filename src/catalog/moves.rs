//! Moves slots from a *source* group to a *target* group, from cluster version 3 on. Each step is one log entry.
//!
//! | step | log | effect |
//! |---|---|---|
//! | begin | source | The move exists. |
//! | restart | source | A new *attempt* at the copy begins, and any earlier one is void. |
//! | import, take | target | It stores the attempt's numbered *pieces*, and does not serve their keys. |
//! | pause, resume | source | It stops serving the slots, or serves them again. |
//! | take (the last) | target | It is *ready*: it has the slots as of the pause. |
//! | decide or abort | source | **The decision: the first in the source's log wins.** |
//! | own | target | It claims the slots at a higher epoch, and serves them. |
//! | finish | source | It adopts that claim, and keeps the keys. |
//! | verified | source | The digests are equal, so it drops the keys. |
//!
//! Invariants
//! - A claim exists only once its owner has committed it, so any node may act on any claim that it hears of.
//! - The target never ends an import by itself: it asks the source.
//! - A step does nothing unless the catalog is in the state that it was proposed for, so it may be repeated or late.
//! - An import begins only while the group has no keys to drop, so no stale key can reappear.

use crate::base::limits::{MOVE_ATTEMPTS_MAX, MOVE_HISTORY_MAX};
use crate::base::slot::SlotRange;
use crate::base::slot_owners::{Claim, SlotOwners};
use crate::base::slot_set::SlotSet;

use super::handover::change_from_rows;
use super::move_records::{
    BOUNDARY_ROW, CLOSED_ROW, ENDED_ROW, INCOMING_ROW, OUTGOING_ROW, OWNERS_ROW, PAUSES_ROW,
    SPLIT_ROW, put_row, remove_row,
};
use super::owned_slots::{END_ROW, UNOWNED_KEYS_ROW, number_row};
use super::{Catalog, CatalogChange, Import, Move, MovePhase, Row, Table};

/// The source's steps.
impl Catalog {
    /// Why this group cannot start to move `slots` now.
    pub fn objection_to_move(&self, slots: &SlotSet) -> Option<String> {
        let group = self.group_id();
        if let Some(outgoing) = self.outgoing_move() {
            Some(format!("group {group} is busy with move {}", outgoing.id))
        } else if self.undecided_split().is_some() || self.planned_group_count() > 1 {
            Some(format!("group {group} is being split"))
        } else if !self.is_partitioned() || slots.is_empty() || !slots.is_subset(self.owned_slots())
        {
            Some(format!("group {group} does not own slots {slots}"))
        } else {
            None
        }
    }

    pub fn has_move(&self, id: u64) -> bool {
        let mut moves = self.ended_moves().iter().chain(self.outgoing_move());
        moves.any(|known| known.id == id)
    }

    pub fn change_to_begin_move(
        &self,
        id: u64,
        target: u16,
        slots: SlotSet,
    ) -> Option<CatalogChange> {
        if self.has_move(id) || self.objection_to_move(&slots).is_some() {
            return None;
        }
        let begun = Move {
            id,
            target,
            slots,
            phase: MovePhase::Copying,
            attempt: 0,
            attempt_count: 0,
            paused_version: 0,
            epoch: 0,
            piece_count: 0,
            bytes: 0,
            digest: 0,
            reason: String::new(),
        };
        Some(change_from_rows([put_row(OUTGOING_ROW, begun)]))
    }

    fn undecided_move(&self, id: u64) -> Option<Move> {
        self.outgoing_move()
            .filter(|one| one.id == id && one.phase.is_undecided())
            .cloned()
    }

    fn move_in_phase(&self, attempt: u64, phase: MovePhase) -> Option<Move> {
        self.outgoing_move()
            .filter(|one| one.attempt == attempt && one.phase == phase)
            .cloned()
    }

    /// `reason` says what ended the previous attempt, if any.
    pub fn change_to_restart_move(
        &self,
        id: u64,
        attempt: u64,
        reason: &str,
    ) -> Option<CatalogChange> {
        let mut outgoing = self.undecided_move(id)?;
        if outgoing.attempt_count >= MOVE_ATTEMPTS_MAX {
            let reason =
                format!("the copy failed {MOVE_ATTEMPTS_MAX} times, last because {reason}");
            return self.change_to_abort_move(id, &reason);
        }
        if outgoing.attempt_count > 0 {
            outgoing.reason = single_line(reason);
        }
        outgoing.attempt_count += 1;
        (outgoing.phase, outgoing.attempt) = (MovePhase::Copying, attempt);
        Some(change_from_rows([put_row(OUTGOING_ROW, outgoing)]))
    }

    pub fn change_to_pause_move(&self, attempt: u64, version: u64) -> Option<CatalogChange> {
        let mut outgoing = self
            .move_in_phase(attempt, MovePhase::Copying)
            .filter(|one| !self.is_any_locked(&one.slots))?;
        (outgoing.phase, outgoing.paused_version) = (MovePhase::Paused, version);
        Some(change_from_rows([
            put_row(OUTGOING_ROW, outgoing),
            put_row(PAUSES_ROW, self.pause_count() + 1),
        ]))
    }

    pub fn change_to_resume_move(&self, attempt: u64) -> Option<CatalogChange> {
        let mut outgoing = self.move_in_phase(attempt, MovePhase::Paused)?;
        outgoing.phase = MovePhase::Copying;
        Some(change_from_rows([put_row(OUTGOING_ROW, outgoing)]))
    }

    /// `ready` is the target's record after the last piece of the pause that began at `paused_version`.
    pub fn change_to_decide_move(
        &self,
        ready: &Import,
        paused_version: u64,
        bytes: u64,
    ) -> Option<CatalogChange> {
        let mut outgoing = self.move_in_phase(ready.attempt, MovePhase::Paused)?;
        (outgoing.phase, outgoing.epoch) = (
            MovePhase::Decided,
            self.slot_owners().next_epoch(&outgoing.slots),
        );
        (outgoing.piece_count, outgoing.bytes, outgoing.digest) =
            (ready.piece_count, bytes, ready.digest);
        (ready.is_ready && outgoing.paused_version == paused_version)
            .then(|| change_from_rows([put_row(OUTGOING_ROW, outgoing)]))
    }

    pub fn change_to_abort_move(&self, id: u64, reason: &str) -> Option<CatalogChange> {
        Some(change_from_rows(self.rows_to_end_move(
            self.undecided_move(id)?,
            MovePhase::Aborted,
            reason,
        )))
    }

    /// The target has confirmed that it owns the slots.
    pub fn change_to_finish_move(&self, attempt: u64) -> Option<CatalogChange> {
        let Move {
            slots,
            target: owner,
            epoch,
            ..
        } = self.move_in_phase(attempt, MovePhase::Decided)?;
        self.change_to_adopt_owners(&SlotOwners::with_claim(&slots, Claim { epoch, owner }))
    }

    /// The target has lost its import in a forced recovery, so the source takes the slots back.
    pub fn change_to_reclaim_slots(&self, attempt: u64) -> Option<CatalogChange> {
        let outgoing = self.move_in_phase(attempt, MovePhase::Decided)?;
        let claim = Claim {
            epoch: outgoing.epoch + 1,
            owner: self.group_id(),
        };
        let owners = self
            .slot_owners()
            .merged(&SlotOwners::with_claim(&outgoing.slots, claim));
        let ended =
            self.rows_to_end_move(outgoing, MovePhase::Aborted, "the target has lost the copy");
        Some(change_from_rows(
            ended.into_iter().chain([put_row(OWNERS_ROW, owners)]),
        ))
    }

    pub fn change_to_record_verification(
        &self,
        attempt: u64,
        is_equal: bool,
    ) -> Option<CatalogChange> {
        let mut outgoing = self.move_in_phase(attempt, MovePhase::Verifying)?;
        if is_equal {
            return Some(self.change_to_drop_moved_keys(outgoing, ""));
        }
        (outgoing.phase, outgoing.reason) = (
            MovePhase::Diverged,
            "the target's digest differs from the source's".into(),
        );
        Some(change_from_rows([put_row(OUTGOING_ROW, outgoing)]))
    }

    pub fn change_to_discard_diverged_copy(&self, id: u64) -> Option<CatalogChange> {
        let outgoing = self
            .outgoing_move()
            .filter(|one| one.id == id && one.phase == MovePhase::Diverged)?;
        Some(self.change_to_drop_moved_keys(outgoing.clone(), &outgoing.reason))
    }

    fn change_to_drop_moved_keys(&self, outgoing: Move, reason: &str) -> CatalogChange {
        let ended = self.rows_to_end_move(outgoing, MovePhase::Done, reason);
        change_from_rows(ended.into_iter().chain([self.row_to_mark_unowned_keys()]))
    }

    fn rows_to_end_move(&self, mut outgoing: Move, phase: MovePhase, reason: &str) -> [Row; 2] {
        (outgoing.phase, outgoing.reason) = (phase, single_line(reason));
        let earlier = self.ended_moves();
        let earlier = &earlier[earlier.len().saturating_sub(MOVE_HISTORY_MAX - 1)..];
        let lines: Vec<String> = earlier
            .iter()
            .chain([&outgoing])
            .map(Move::to_string)
            .collect();
        [
            remove_row(OUTGOING_ROW),
            put_row(ENDED_ROW, lines.join("\n")),
        ]
    }

    /// Keeps a permission to drop keys, because the replicas' keyspaces may already differ.
    fn row_to_mark_unowned_keys(&self) -> Row {
        number_row(
            UNOWNED_KEYS_ROW,
            self.partition_row_value(UNOWNED_KEYS_ROW).max(1),
        )
    }
}

/// The target's steps.
impl Catalog {
    /// Why this group cannot start to import `slots` now.
    pub fn objection_to_import(&self, slots: &SlotSet) -> Option<&'static str> {
        if self.is_closed() {
            Some("is being retired")
        } else if self.import().is_some() {
            Some("is receiving other slots")
        } else if self.undecided_split().is_some() || self.awaited_split().is_some() {
            Some("is being split")
        } else if self.has_unowned_keys() || slots.overlaps(self.kept_slots()) {
            Some("has yet to drop the keys of an earlier move or split")
        } else {
            None
        }
    }

    pub fn import_of(&self, attempt: u64) -> Option<&Import> {
        self.import().filter(|import| import.attempt == attempt)
    }

    pub fn change_to_begin_import(
        &self,
        source: u16,
        attempt: u64,
        slots: SlotSet,
        started_version: u64,
    ) -> Option<CatalogChange> {
        self.objection_to_import(&slots).is_none().then(|| {
            CatalogChange::update_import(&Import {
                source,
                attempt,
                slots,
                started_version,
                piece_count: 0,
                is_ready: false,
                digest: 0,
            })
        })
    }

    pub fn change_to_cancel_import(&self, attempt: u64) -> Option<CatalogChange> {
        self.import_of(attempt)?;
        // The row `pauses` stays behind, for `has_seen_moves`.
        let trace = put_row(PAUSES_ROW, self.pause_count());
        Some(change_from_rows([
            remove_row(INCOMING_ROW),
            trace,
            self.row_to_mark_unowned_keys(),
        ]))
    }

    pub fn change_to_own_import(
        &self,
        attempt: u64,
        piece_count: u64,
        epoch: u32,
    ) -> Option<CatalogChange> {
        let import = self
            .import_of(attempt)
            .filter(|one| one.is_ready && one.piece_count == piece_count)?;
        let claim = Claim {
            epoch,
            owner: self.group_id(),
        };
        self.change_to_adopt_owners(&SlotOwners::with_claim(&import.slots, claim))
    }
}

impl CatalogChange {
    pub fn update_import(import: &Import) -> CatalogChange {
        change_from_rows([put_row(INCOMING_ROW, import)])
    }
}

/// Changes of ownership other than by a move's own steps.
impl Catalog {
    /// Merges `owners` into this group's table, and ends the moves that the result overtakes. `None` if it has nothing
    /// new.
    pub fn change_to_adopt_owners(&self, owners: &SlotOwners) -> Option<CatalogChange> {
        let merged = Some(self.slot_owners().merged(owners))
            .filter(|merged| merged != self.slot_owners())?;
        let (before, after) = (
            self.slot_owners().slots_of(self.home_range()),
            merged.slots_of(self.home_range()),
        );
        let mut rows = vec![put_row(OWNERS_ROW, &merged)];
        if !self.is_partitioned() && !after.is_all() {
            rows.push(number_row(END_ROW, SlotRange::ALL.end.into()));
        }
        let mut abandoned = before.difference(&after);
        if let Some(mut outgoing) = self.outgoing_move().cloned() {
            let is_ours = outgoing.phase.is_undecided() || outgoing.phase == MovePhase::Decided;
            if outgoing.phase == MovePhase::Decided && !outgoing.slots.overlaps(&after) {
                abandoned = abandoned.difference(&outgoing.slots);
                outgoing.phase = MovePhase::Verifying;
                rows.push(put_row(OUTGOING_ROW, outgoing));
            } else if outgoing.slots.intersection(&before) != outgoing.slots.intersection(&after) {
                abandoned = abandoned.union(&outgoing.slots.difference(&after));
                let phase = if is_ours {
                    MovePhase::Aborted
                } else {
                    MovePhase::Done
                };
                rows.extend(self.rows_to_end_move(
                    outgoing,
                    phase,
                    "a forced recovery has overtaken it",
                ));
            }
        }
        if let Some(import) = self.import().filter(|import| import.slots.overlaps(&after)) {
            abandoned = abandoned.union(&import.slots.difference(&after));
            rows.push(remove_row(INCOMING_ROW));
        }
        if !abandoned.is_empty() {
            rows.push(self.row_to_mark_unowned_keys());
        }
        Some(change_from_rows(rows))
    }

    /// Whether this group has no slots, and takes part in no move, split or transaction.
    pub fn is_drained(&self) -> bool {
        self.kept_slots().is_empty()
            && !self.has_unconfirmed_commits()
            && self.undecided_split().is_none()
            && self.awaited_split().is_none()
    }

    pub fn change_to_close_group(&self) -> Option<CatalogChange> {
        self.is_drained()
            .then(|| change_from_rows([put_row(CLOSED_ROW, 1)]))
    }

    /// Ends the partitioning of a cluster in which only group 0 is left.
    pub fn change_to_unify(&self) -> Option<CatalogChange> {
        let is_idle = self.outgoing_move().is_none()
            && self.locked_slots().is_none()
            && !self.has_unowned_keys()
            && self.planned_group_count() == 1;
        // A partitioned cluster has ignored these rows, and they must not take effect now.
        let source = self
            .rows_of(Table::Source)
            .map(|(name, _)| Row::remove(Table::Source, name));
        let eventual = Row::remove(Table::Settings, b"eventual-databases");
        (self.is_partitioned() && self.group_id() == 0 && self.owned_slots().is_all() && is_idle)
            .then(|| change_from_rows(source.chain([eventual, number_row(END_ROW, 0)])))
    }
}

/// The part of a split that concerns moved slots.
impl Catalog {
    /// Makes the next split, which creates `group`, give away this group's slots from `boundary` on. If the two differ,
    /// the home ranges cannot express that, so all of this group's slots get claims.
    pub fn change_to_plan_split(&self, group: u16, boundary: u16) -> Option<CatalogChange> {
        if self.undecided_split().is_some() || self.outgoing_move().is_some() {
            return None;
        }
        let mut rows = vec![put_row(BOUNDARY_ROW, boundary)];
        if group != boundary {
            let unmoved = self
                .owned_slots()
                .difference(&self.slot_owners().slots_where(|_| true));
            let pinned = SlotOwners::with_claim(
                &unmoved,
                Claim {
                    epoch: 1,
                    owner: self.group_id(),
                },
            );
            rows.push(put_row(OWNERS_ROW, self.slot_owners().merged(&pinned)));
        }
        Some(change_from_rows(rows))
    }

    pub(super) fn rows_to_promise_moved_slots(&self, group: u16) -> Vec<Row> {
        let Some(start) = self.moves.boundary else {
            return Vec::new();
        };
        let moved = self
            .slot_owners()
            .slots_where(|claim| claim.owner == self.group_id());
        let slots = moved.intersection(
            &SlotRange {
                start,
                ..SlotRange::ALL
            }
            .into(),
        );
        let claim = Claim {
            epoch: self.slot_owners().next_epoch(&slots),
            owner: group,
        };
        vec![
            remove_row(BOUNDARY_ROW),
            put_row(SPLIT_ROW, SlotOwners::with_claim(&slots, claim)),
        ]
    }

    /// The moved slots that an undecided split gives to the new group.
    pub fn slots_promised_to_split(&self) -> SlotSet {
        let claims = self.moves.split.as_ref();
        claims.map_or_else(SlotSet::empty, |claims| claims.slots_where(|_| true))
    }

    pub(super) fn rows_to_end_split(&self, is_committed: bool) -> Vec<Row> {
        let Some(claims) = &self.moves.split else {
            return Vec::new();
        };
        let owners = is_committed.then(|| put_row(OWNERS_ROW, self.slot_owners().merged(claims)));
        owners.into_iter().chain([remove_row(SPLIT_ROW)]).collect()
    }

    /// A new group does not report its parent's moves.
    pub(super) fn rows_to_forget_ended_moves(&self) -> Option<Row> {
        (!self.ended_moves().is_empty()).then(|| remove_row(ENDED_ROW))
    }
}

fn single_line(text: &str) -> String {
    text.replace(['\r', '\n'], " ")
}
