//! Decides what the source's leader does next in a move. It does no I/O: `task.rs` performs each [`MoveAction`], and
//! reports its result as a [`MoveEvent`].
//!
//! ```text
//! Reading -> Restarting -> Copying -> CatchingUp -> Draining -> Pausing -> Completing -> Deciding -> Reading
//!    |                                    ^------------------ Resuming <--------'
//!    +-----> HandingOver -> Routing -> Reading
//!    +-----> Verifying -> Reading
//! ```
//!
//! Invariants
//! - An attempt is continued only by the task that has logged its restart. Any other restarts it.
//! - A move is decided only on the target's record of the last piece of the current pause.
//! - The target is told to own the slots only after the decision is in the source's log.
//! - An attempt that fails is resumed or aborted, so its pause ends.

use crate::base::error::Unavailable;
use crate::base::limits::{MOVE_CATCH_UP_MS_TARGET, MOVE_CATCH_UP_PASSES_MAX};
use crate::base::retry::Deadline;
use crate::base::slot_owners::SlotOwners;
use crate::catalog::{Import, Move, MovePhase};
use crate::command::move_step::MoveStep;
use crate::node::groups::move_error::{MoveError, MoveResult};

use super::calls::LoggedState;

const LEADER_CHANGED_REASON: &str = "the source's leader changed";

/// The result of the last action.
#[derive(Debug)]
pub(super) enum MoveEvent {
    /// A new task begins. Its predecessor may have ended at any stage.
    Started,
    /// The state of the group that was asked, after the step if there was one.
    Logged(LoggedState),
    Done,
    CaughtUp {
        pause_ms_max: u64,
    },
    /// The target has acknowledged all `piece_count` pieces, the last one with the record `import`.
    Completed {
        import: Option<Import>,
        piece_count: u64,
        bytes: u64,
    },
    PauseExpired,
    Compared {
        is_equal: bool,
    },
    Failed(MoveError),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum MoveAction {
    ReadState,
    Log(MoveStep),
    /// Begins the import of this attempt, and sends every key once.
    CopyAllKeys(Move),
    CopyChangedKeys,
    /// Waits until no transaction has locked any of the slots.
    DrainLocks,
    /// Sends the last changed keys while the slots are paused.
    CompleteCopy(Deadline),
    LogInTarget(u16, MoveStep),
    /// Makes this node forward commands by these owners.
    RouteBy(SlotOwners),
    CompareDigests(Move),
    Stop(MoveResult<()>),
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Stopped,
    /// The next state from the log tells what to do.
    Reading,
    Restarting {
        attempt: u64,
    },
    Attempt(Attempt),
    HandingOver(Move),
    Routing {
        attempt: u64,
    },
    Verifying(Move),
}

/// One attempt, up to its decision.
#[derive(Debug)]
struct Attempt {
    id: u64,
    attempt: u64,
    stage: CopyStage,
    pass_count: usize,
    /// How long the last pass over the changed keys took.
    pass_ms: u64,
}

#[derive(Debug, Clone, Copy)]
enum CopyStage {
    Copying,
    CatchingUp { started_ms: u64 },
    Draining { pause_ms_max: u64 },
    Pausing(Deadline),
    Completing { paused_version: u64 },
    Resuming,
    Deciding,
}

#[derive(Default)]
pub(super) struct MoveSource {
    stage: Stage,
    /// What ended this leader's last attempt.
    last_failure: Option<String>,
}

impl MoveSource {
    /// Whether an attempt is in progress.
    pub fn is_copying(&self) -> bool {
        matches!(self.stage, Stage::Attempt(_))
    }

    /// # Panics
    /// `event` is not a result of the last action.
    pub fn step(&mut self, event: MoveEvent, now_ms: u64) -> MoveAction {
        let (stage, action) = match (std::mem::take(&mut self.stage), event) {
            (_, MoveEvent::Started) => (Stage::Reading, MoveAction::ReadState),
            (Stage::Attempt(copy), event) => self.step_copy(copy, event, now_ms),
            (_, MoveEvent::Failed(error)) => (Stage::Stopped, MoveAction::Stop(Err(error))),
            (Stage::Reading, MoveEvent::Logged(state)) => self.continue_from(state.outgoing),
            (Stage::Restarting { attempt }, MoveEvent::Logged(state)) => match state.outgoing {
                Some(outgoing) if outgoing.attempt == attempt => {
                    let copy = Attempt {
                        id: outgoing.id,
                        attempt,
                        stage: CopyStage::Copying,
                        pass_count: 0,
                        pass_ms: u64::MAX,
                    };
                    (Stage::Attempt(copy), MoveAction::CopyAllKeys(outgoing))
                }
                other => self.continue_from(other),
            },
            (Stage::HandingOver(outgoing), MoveEvent::Logged(target)) => {
                on_handover(&outgoing, target.owners)
            }
            (Stage::Routing { attempt }, MoveEvent::Done) => {
                log_and_read(MoveStep::Finish { attempt })
            }
            (Stage::Verifying(outgoing), MoveEvent::Compared { is_equal }) => {
                let Move {
                    id,
                    slots,
                    target,
                    attempt,
                    ..
                } = outgoing;
                if !is_equal {
                    tracing::error!(
                        "move {id}: the digest of slots {slots} differs from that of group {target}, so this group keeps its copy"
                    );
                }
                log_and_read(MoveStep::Verified { attempt, is_equal })
            }
            (stage, event) => unreachable!("{event:?} in {stage:?}"),
        };
        self.stage = stage;
        action
    }

    fn continue_from(&mut self, outgoing: Option<Move>) -> (Stage, MoveAction) {
        let stop = (Stage::Stopped, MoveAction::Stop(Ok(())));
        let Some(outgoing) = outgoing else {
            return stop;
        };
        match outgoing.phase {
            MovePhase::Copying | MovePhase::Paused => {
                let attempt = rand::random::<u64>().max(1);
                let reason = self
                    .last_failure
                    .take()
                    .unwrap_or(LEADER_CHANGED_REASON.into());
                let restart = MoveStep::Restart {
                    id: outgoing.id,
                    attempt,
                    reason,
                };
                (Stage::Restarting { attempt }, MoveAction::Log(restart))
            }
            MovePhase::Decided => {
                let Move {
                    attempt,
                    piece_count,
                    epoch,
                    target,
                    ..
                } = outgoing;
                let own = MoveStep::Own {
                    attempt,
                    piece_count,
                    epoch,
                };
                (
                    Stage::HandingOver(outgoing),
                    MoveAction::LogInTarget(target, own),
                )
            }
            MovePhase::Verifying => (
                Stage::Verifying(outgoing.clone()),
                MoveAction::CompareDigests(outgoing),
            ),
            MovePhase::Diverged | MovePhase::Done | MovePhase::Aborted => stop,
        }
    }

    fn step_copy(
        &mut self,
        mut copy: Attempt,
        event: MoveEvent,
        now_ms: u64,
    ) -> (Stage, MoveAction) {
        let attempt = copy.attempt;
        let (stage, action) = match (copy.stage, event) {
            (_, MoveEvent::Failed(error)) => return self.on_copy_error(&copy, error),
            (CopyStage::Copying, MoveEvent::Done) | (CopyStage::Resuming, MoveEvent::Logged(_)) => {
                return copy.start_pass(now_ms);
            }
            (CopyStage::CatchingUp { started_ms }, MoveEvent::CaughtUp { pause_ms_max }) => {
                let pass_ms = now_ms - started_ms;
                let previous_ms = std::mem::replace(&mut copy.pass_ms, pass_ms);
                // A further pass is worthwhile only while each takes much less time than the one before.
                let has_converged =
                    pass_ms <= MOVE_CATCH_UP_MS_TARGET || pass_ms >= previous_ms / 4 * 3;
                if !has_converged || pass_ms > pause_ms_max {
                    return copy.start_pass(now_ms);
                }
                (CopyStage::Draining { pause_ms_max }, MoveAction::DrainLocks)
            }
            (CopyStage::Draining { pause_ms_max }, MoveEvent::Done) => (
                CopyStage::Pausing(Deadline::after(now_ms, pause_ms_max)),
                MoveAction::Log(MoveStep::Pause { attempt }),
            ),
            (CopyStage::Pausing(deadline), MoveEvent::Logged(state)) => match state.outgoing {
                Some(paused) if paused.attempt == attempt && paused.phase == MovePhase::Paused => (
                    CopyStage::Completing {
                        paused_version: paused.paused_version,
                    },
                    MoveAction::CompleteCopy(deadline),
                ),
                _ => return self.end_attempt(&copy, "the move was aborted".into()),
            },
            (CopyStage::Completing { .. }, MoveEvent::PauseExpired) => (
                CopyStage::Resuming,
                MoveAction::Log(MoveStep::Resume { attempt }),
            ),
            (
                CopyStage::Completing { paused_version },
                MoveEvent::Completed {
                    import,
                    piece_count,
                    bytes,
                },
            ) => {
                let is_ready =
                    |import: &Import| import.is_ready && import.piece_count == piece_count;
                let Some(ready) = import.filter(is_ready) else {
                    return self.end_attempt(&copy, "the target is not ready".into());
                };
                (
                    CopyStage::Deciding,
                    MoveAction::Log(MoveStep::Decide {
                        ready,
                        paused_version,
                        bytes,
                    }),
                )
            }
            (CopyStage::Deciding, MoveEvent::Logged(state)) => {
                return self.continue_from(state.outgoing);
            }
            (stage, event) => unreachable!("{event:?} in {stage:?}"),
        };
        (Stage::Attempt(Attempt { stage, ..copy }), action)
    }

    fn on_copy_error(&mut self, copy: &Attempt, error: MoveError) -> (Stage, MoveAction) {
        match error {
            MoveError::TargetRetired(_) | MoveError::TargetFull | MoveError::KeyTooLarge => {
                copy.abort(error.reason())
            }
            MoveError::Invalid(reason) | MoveError::Temporary(reason) => {
                self.end_attempt(copy, reason)
            }
            MoveError::Unavailable(reason @ Unavailable::Other { .. }) => {
                self.end_attempt(copy, reason.to_string())
            }
            MoveError::Unavailable(_) => self.end_attempt(copy, LEADER_CHANGED_REASON.into()),
        }
    }

    /// Ends an attempt after which another may succeed. If its decision was logged after all, resuming does nothing.
    fn end_attempt(&mut self, copy: &Attempt, reason: String) -> (Stage, MoveAction) {
        tracing::info!("move {}: the copy has ended: {reason}", copy.id);
        self.last_failure = Some(reason);
        log_and_read(MoveStep::Resume {
            attempt: copy.attempt,
        })
    }
}

impl Attempt {
    fn start_pass(mut self, now_ms: u64) -> (Stage, MoveAction) {
        if self.pass_count == MOVE_CATCH_UP_PASSES_MAX {
            return self.abort(
                "the changed keys take longer to copy than slot-move-pause-max allows".into(),
            );
        }
        self.pass_count += 1;
        self.stage = CopyStage::CatchingUp { started_ms: now_ms };
        (Stage::Attempt(self), MoveAction::CopyChangedKeys)
    }

    fn abort(&self, reason: String) -> (Stage, MoveAction) {
        tracing::warn!("move {} aborted: {reason}", self.id);
        log_and_read(MoveStep::Abort {
            id: self.id,
            reason,
        })
    }
}

fn log_and_read(step: MoveStep) -> (Stage, MoveAction) {
    (Stage::Reading, MoveAction::Log(step))
}

/// `owners` is the target's table after it was told to own the slots.
fn on_handover(outgoing: &Move, owners: SlotOwners) -> (Stage, MoveAction) {
    assert_eq!(
        outgoing.phase,
        MovePhase::Decided,
        "slots were handed over without a decision"
    );
    let Move {
        id,
        target,
        attempt,
        epoch,
        ref slots,
        ..
    } = *outgoing;
    if !slots.is_subset(&owners.slots_where(|claim| claim.epoch >= epoch)) {
        tracing::error!("move {id} aborted: group {target} has lost its copy of slots {slots}");
        return log_and_read(MoveStep::Reclaim { attempt });
    }
    tracing::info!("move {id}: slots {slots} now belong to group {target}");
    (Stage::Routing { attempt }, MoveAction::RouteBy(owners))
}
