//! Keeps the transactions over several groups (`command/cross_group.rs`) atomic.
//!
//! A cut between a transaction's steps is harmless: the replay finishes the locked parts if the decider has committed,
//! and drops them otherwise. But each group stamps its entries by its own clock, so cuts at one time may include a
//! step without an earlier one that it depends on. Such a cut moves back to before that step.
//!
//! This module matches the steps within a few seconds of the cuts by their attempts. That spares a second replay, and is
//! all that can be done for entries from before cluster version 4, which lack the causes that `causes.rs` checks.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::limits::RESTORE_CLOCK_SKEW_MS_MAX;
use crate::catalog::{Attempt, AttemptId};
use crate::command::cross_group::{DECIDE_ID, FINISH_ID, PREPARE_ID};
use crate::command::mutation::{self, MutationHeader};

use super::cut::Cut;
use super::entries::EntryReader;

/// In causal order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Prepare,
    Decide,
    /// A `__finish` that commits.
    Finish,
}

struct Step {
    phase: Phase,
    /// Which of the cuts is in the step's log.
    cut: usize,
    index: u64,
}

/// Also returns the attempt's description, which `__finish` lacks.
fn parse_step(
    (header, command): (MutationHeader, &[u8]),
) -> Option<(AttemptId, Phase, Option<Attempt>)> {
    let phase = match header.id {
        PREPARE_ID => Phase::Prepare,
        DECIDE_ID => Phase::Decide,
        FINISH_ID if mutation::parse_args(command, header, &mut Vec::new())?.try_get(2)? == [1] => {
            Phase::Finish
        }
        _ => return None,
    };
    let mut argument = mutation::first_argument(command)?;
    Some((
        *argument.first_chunk()?,
        phase,
        Attempt::take(&mut argument),
    ))
}

/// Moves `cuts` back as far as necessary. Returns the attempts around `time_ms` that have committed before them, since
/// a decider may already have forgotten those.
pub fn keep_atomic(cuts: &mut [Cut], time_ms: u64) -> Result<BTreeSet<AttemptId>, String> {
    if cuts.len() == 1 {
        return Ok(BTreeSet::new());
    }
    let mut attempts: BTreeMap<AttemptId, Vec<Step>> = BTreeMap::new();
    let mut recent = Vec::new();
    let horizon_ms = time_ms + RESTORE_CLOCK_SKEW_MS_MAX;
    for (cut, Cut { range, .. }) in cuts.iter().enumerate() {
        for indexes in range.segments_between(
            time_ms.saturating_sub(3 * RESTORE_CLOCK_SKEW_MS_MAX),
            horizon_ms,
        ) {
            let mut entries = EntryReader::new(range, indexes);
            while let Some(entry) = entries.next_entry()? {
                for (id, phase, attempt) in entry.commands().filter_map(parse_step) {
                    attempts.entry(id).or_default().push(Step {
                        phase,
                        cut,
                        index: entry.index,
                    });
                    recent.extend(
                        attempt
                            .filter(|_| entry.time_ms + RESTORE_CLOCK_SKEW_MS_MAX > time_ms)
                            .map(|attempt| (entry.time_ms, attempt)),
                    );
                }
            }
        }
    }
    // A step that is not found may lie past the end of its group's range, unless it is older than that range.
    for (cut, Cut { range, .. }) in cuts.iter().enumerate() {
        let group = range.folder.group;
        for (attempt_ms, attempt) in &recent {
            let takes_part = attempt.decider == group || attempt.participants.contains(&group);
            if !takes_part || range.until_ms >= horizon_ms || *attempt_ms < range.from_ms {
                continue;
            }
            let phase = if attempt.decider == group {
                Phase::Decide
            } else {
                Phase::Prepare
            };
            let steps = attempts.entry(attempt.id).or_default();
            if steps.iter().all(|step| step.cut != cut) {
                steps.push(Step {
                    phase,
                    cut,
                    index: u64::MAX,
                });
            }
        }
    }
    let mut indexes = Vec::from_iter(cuts.iter().map(|cut| cut.index));
    while attempts
        .values()
        .filter(|steps| exclude_dependent_steps(steps, &mut indexes))
        .count()
        > 0
    {}
    for (cut, index) in cuts.iter_mut().zip(&indexes) {
        assert!(*index <= cut.index, "a cut only moves back");
        cut.index = *index;
    }
    Ok(attempts
        .into_iter()
        .filter(|(_, steps)| has_committed(steps, &indexes))
        .map(|(id, _)| id)
        .collect())
}

fn first_excluded_phase(steps: &[Step], cuts: &[u64]) -> Option<Phase> {
    steps
        .iter()
        .filter(|step| step.index >= cuts[step.cut])
        .map(|step| step.phase)
        .min()
}

/// Returns whether it has moved a cut.
fn exclude_dependent_steps(steps: &[Step], cuts: &mut [u64]) -> bool {
    let Some(excluded) = first_excluded_phase(steps, cuts) else {
        return false;
    };
    let dependent = steps
        .iter()
        .find(|step| step.phase > excluded && step.index < cuts[step.cut]);
    dependent.map(|step| cuts[step.cut] = step.index).is_some()
}

fn has_committed(steps: &[Step], cuts: &[u64]) -> bool {
    first_excluded_phase(steps, cuts) == Some(Phase::Finish)
        && steps.iter().any(|step| step.phase == Phase::Decide)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_cut_includes_a_step_without_those_before_it() {
        let steps = [
            (Phase::Prepare, 0, 10),
            (Phase::Decide, 1, 50),
            (Phase::Finish, 0, 20),
        ];
        let steps = steps.map(|(phase, cut, index)| Step { phase, cut, index });
        for (mut cuts, expected, is_finished_by_replay) in [
            ([15, 45], [15, 45], false),
            ([15, 55], [15, 55], true),
            ([25, 55], [25, 55], false),
            ([25, 45], [20, 45], false),
            ([5, 55], [5, 50], false),
        ] {
            while exclude_dependent_steps(&steps, &mut cuts) {}
            assert_eq!(
                (cuts, has_committed(&steps, &cuts)),
                (expected, is_finished_by_replay)
            );
        }
    }
}
