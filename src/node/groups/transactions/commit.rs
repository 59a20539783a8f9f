//! Decides the steps of one attempt at a two-phase commit. It does no I/O: the coordinator performs each [`Action`], and
//! passes the reply to [`Commit::step`].
//!
//! Invariants
//! - Participants are prepared one at a time, in the order of their groups, which excludes deadlock. An *eager* attempt
//!   has sent all prepares before its first step, so it waits for no participant's lock, and aborts instead.
//! - The decider is asked only once every participant is prepared.
//! - Once the decider may have committed, no participant is told to abort.
//! - An attempt that aborts unlocks every participant that may be prepared.

use crate::command::cross_group::{LOCKED_REPLY, MISROUTED_REPLY};
use crate::net::resp::{Token, is_null_reply, parse_int};
use crate::node::groups::ForwardedCommandReply;

/// What a reply says about its step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StepResult {
    /// The step has run, and has returned the replies of its part.
    Replies,
    /// The step has run, and has returned this number, or 0 for anything else.
    Number(u64),
    /// The group does not serve all of the part's slots.
    Misrouted,
    /// An eager prepare has found a lock, or a request that waits for one.
    Locked,
    /// The step was refused, has failed, or has found that a condition does not hold.
    Rejected,
    Unknown {
        has_timed_out: bool,
    },
}

impl StepResult {
    pub fn of(reply: &ForwardedCommandReply) -> StepResult {
        let mut bytes = match &reply.result {
            Ok(bytes) => &bytes[..],
            Err(reason) if reason.had_no_effect() => return StepResult::Rejected,
            Err(_) => {
                return StepResult::Unknown {
                    has_timed_out: reply.has_timed_out,
                };
            }
        };
        if bytes == MISROUTED_REPLY {
            return StepResult::Misrouted;
        }
        if bytes == LOCKED_REPLY {
            return StepResult::Locked;
        }
        if bytes.starts_with(b"-") || is_null_reply(bytes) {
            return StepResult::Rejected;
        }
        match Token::take(&mut bytes) {
            Some(Token::Array(_)) => StepResult::Replies,
            Some(Token::Int(digits)) => StepResult::Number(parse_int(digits).unwrap_or(0) as u64),
            _ => StepResult::Number(0),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// Sends `__prepare` to the participant at this index.
    Prepare(usize),
    Decide,
    /// The decider has committed: has every participant run its part.
    Finish,
    /// Unlocks the first `prepared_count` participants.
    Abort {
        prepared_count: usize,
        cause: AbortCause,
    },
    /// The decision is unknown. The participants will ask the decider, and the client gets the last reply.
    LeaveToResolvers,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AbortCause {
    /// The next attempt may succeed.
    Transient,
    /// The next attempt must wait for its locks.
    Contended,
    /// The decider had already aborted the attempt, or accepts only attempts of this epoch.
    TooLate { epoch: u64 },
    /// The client gets the last reply.
    Rejected,
    /// The participant at this index does not respond.
    Unresponsive(usize),
}

pub(super) struct Commit {
    participant_count: usize,
    is_eager: bool,
    last_action: Action,
}

impl Commit {
    /// Returns the attempt with its first action. `participant_count` excludes the decider.
    pub fn start(participant_count: usize, is_eager: bool) -> (Commit, Action) {
        assert!(
            participant_count > 0,
            "a transaction in one group needs no coordinator"
        );
        let last_action = Action::Prepare(0);
        (
            Commit {
                participant_count,
                is_eager,
                last_action,
            },
            last_action,
        )
    }

    /// # Panics
    /// The attempt has ended, so that a late or repeated reply could contradict its outcome.
    pub fn step(&mut self, result: StepResult) -> Action {
        let (all, is_eager) = (self.participant_count, self.is_eager);
        let abort = |prepared_count, cause| Action::Abort {
            prepared_count: if is_eager { all } else { prepared_count },
            cause,
        };
        self.last_action = match self.last_action {
            Action::Prepare(index) => match result {
                StepResult::Replies | StepResult::Number(_) if index + 1 == all => Action::Decide,
                StepResult::Replies | StepResult::Number(_) => Action::Prepare(index + 1),
                StepResult::Misrouted => abort(index, AbortCause::Transient),
                StepResult::Locked => abort(index, AbortCause::Contended),
                StepResult::Rejected => abort(index, AbortCause::Rejected),
                StepResult::Unknown {
                    has_timed_out: false,
                } => abort(index + 1, AbortCause::Transient),
                StepResult::Unknown {
                    has_timed_out: true,
                } => abort(index + 1, AbortCause::Unresponsive(index)),
            },
            Action::Decide => match result {
                StepResult::Replies => Action::Finish,
                StepResult::Number(epoch) => abort(all, AbortCause::TooLate { epoch }),
                StepResult::Misrouted | StepResult::Locked => abort(all, AbortCause::Transient),
                StepResult::Rejected => abort(all, AbortCause::Rejected),
                StepResult::Unknown { .. } => Action::LeaveToResolvers,
            },
            ended => unreachable!("{result:?} after {ended:?}"),
        };
        self.last_action
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::error::Unavailable;
    use crate::node::order::submission::internal_caller;
    use StepResult::{Locked, Misrouted, Number, Rejected, Replies, Unknown};

    const RESULTS: [StepResult; 7] = [
        Locked,
        Replies,
        Number(3),
        Misrouted,
        Rejected,
        Unknown {
            has_timed_out: false,
        },
        Unknown {
            has_timed_out: true,
        },
    ];

    /// Runs an attempt whose steps get `results` in order, and checks the invariants. Returns the last action.
    fn run(
        participant_count: usize,
        is_eager: bool,
        mut results: impl Iterator<Item = StepResult>,
    ) -> Action {
        let (mut commit, mut action) = Commit::start(participant_count, is_eager);
        let (mut prepared_count, mut decision) = (0, None);
        let mut maybe_prepared_count = if is_eager { participant_count } else { 0 };
        loop {
            let result = results.next().unwrap_or(Replies);
            match action {
                Action::Prepare(index) => {
                    assert_eq!((index, decision), (prepared_count, None));
                    prepared_count += usize::from(matches!(result, Replies | Number(_)));
                    maybe_prepared_count +=
                        usize::from(!is_eager && !matches!(result, Misrouted | Locked | Rejected));
                }
                Action::Decide => {
                    assert_eq!((prepared_count, decision), (participant_count, None));
                    decision = Some(result);
                }
                Action::Finish => assert_eq!(decision, Some(Replies)),
                Action::LeaveToResolvers => assert!(matches!(decision, Some(Unknown { .. }))),
                Action::Abort { prepared_count, .. } => {
                    assert!(!matches!(decision, Some(Replies | Unknown { .. })));
                    assert_eq!(prepared_count, maybe_prepared_count);
                }
            }
            if !matches!(action, Action::Prepare(_) | Action::Decide) {
                return action;
            }
            action = commit.step(result);
        }
    }

    #[test]
    fn every_sequence_of_results_keeps_the_invariants() {
        for participant_count in 1..=3 {
            for sequence in 0..RESULTS.len().pow(4) {
                let result = |step| RESULTS[sequence / RESULTS.len().pow(step) % RESULTS.len()];
                run(participant_count, false, (0..4).map(result));
                run(participant_count, true, (0..4).map(result));
            }
        }
    }

    #[test]
    fn decision_that_comes_after_a_resolvers_abort_names_the_deciders_epoch() {
        let cause = AbortCause::TooLate { epoch: 7 };
        assert_eq!(
            run(2, false, [Number(1), Number(1), Number(7)].into_iter()),
            Action::Abort {
                prepared_count: 2,
                cause
            }
        );
    }

    #[test]
    #[should_panic(expected = "after Finish")]
    fn repeated_reply_cannot_abort_a_committed_attempt() {
        let (mut commit, _) = Commit::start(1, false);
        for result in [Number(1), Replies, Rejected] {
            commit.step(result);
        }
    }

    #[test]
    fn only_the_type_of_a_reply_makes_its_outcome_unknown() {
        let of = |reply: &'static str| {
            StepResult::of(&ForwardedCommandReply::new(
                internal_caller(0),
                reply.into(),
            ))
        };
        let results = ["*0\r\n", ":3\r\n", "M", "*-1\r\n", "-UNCERTAIN a\r\n"].map(of);
        assert_eq!(results, [Replies, Number(3), Misrouted, Rejected, Rejected]);
        assert_eq!(of("L"), Locked);
        let failed =
            |reason| StepResult::of(&ForwardedCommandReply::failed(internal_caller(0), reason));
        assert_eq!(failed(Unavailable::NoLeader), Rejected);
        assert_eq!(
            failed(Unavailable::Poisoned("EIO".into())),
            Unknown {
                has_timed_out: false
            }
        );
    }
}
