//! A member's vote and lease state, beyond what openraft keeps.
//!
//! Leases use real time, less twice the allowed clock drift. openraft's timers use the core's own clock
//! ([`Moment`](crate::rt::Moment)), which stops while the core is stalled.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use crate::limits::CLOCK_DRIFT_PERMILLE;
use crate::raft::peers::{AckTracker, InSyncVoters};
use crate::raft::types::{LogId, Vote};

use super::GroupOptions;
use super::retention::Retention;
use super::split::SplitState;

/// Shared by a group's handle, its background task and its RPC handlers.
pub(super) struct VoteState {
    /// For how long a follower grants nobody else a vote, by its own clock, and a member that is not
    /// heard still counts as one that is there.
    pub lease: Duration,
    /// For how much of that a leader may count on it, by its clock: where that runs slow and the
    /// follower's fast, it has lost both drifts.
    safe_lease: Duration,
    /// How long a leader that hands over waits for its successor to have everything.
    pub transfer_timeout: Duration,
    /// The term in which this member started.
    pub term_at_start: u64,
    /// It never leads.
    pub is_witness: bool,
    /// See [`Group::may_vote`](super::Group::may_vote).
    pub may_vote: Cell<bool>,
    /// The end of the log that a candidate has to have for this node's vote, beside what openraft
    /// asks for. Only where `may_vote` is not set.
    pub vote_floor: Cell<Option<LogId>>,
    /// No vote is given and none is asked for before: a leader from before this node's restart may
    /// count on what this node has promised and forgotten.
    pub abstain_until: Cell<Option<Instant>>,
    /// When a leader was last obeyed.
    pub last_leader_contact: Cell<Option<Instant>>,
    /// The newest leader that was heard while the core was blocked, and when; see `stall.rs`.
    pub leader_hint: Cell<Option<(Vote, Instant)>>,
    /// What is kept of the log.
    pub retention: Retention,
    pub splitting: SplitState,
    /// A leader has contradicted an applied entry, and that was logged.
    pub has_diverged: Cell<bool>,
    /// Set while this node changes the membership or hands over.
    changing: Cell<bool>,
    /// Set while leadership is handed over: nothing is proposed.
    pub is_transferring: Cell<bool>,
    /// This node is about to stop: it takes the lead from nobody.
    pub is_shutting_down: Cell<bool>,
    /// Another node had better lead, see [`Group::decline_leadership`](super::Group::decline_leadership).
    pub declines_leadership: Cell<bool>,
    /// What the others answered to this member as their leader.
    pub acks: AckTracker,
    /// Which of them keep up with it.
    pub in_sync: InSyncVoters,
    /// The last term in which this member, as its leader, asked another one to take over. That one
    /// may be elected whenever it hears of it, whatever quorum has promised to wait.
    pub transfer_term: Cell<u64>,
}

impl VoteState {
    pub fn new(options: &GroupOptions, abstain: bool, term_at_start: u64) -> Rc<Self> {
        let lease = options.lease();
        Rc::new(VoteState {
            lease,
            safe_lease: lease - 2 * lease * CLOCK_DRIFT_PERMILLE / 1000,
            transfer_timeout: Duration::from_millis(options.election_ms_min),
            term_at_start,
            is_witness: options.is_witness,
            may_vote: Cell::new(options.may_vote),
            vote_floor: Cell::new(None),
            abstain_until: Cell::new(abstain.then(|| Instant::now() + lease)),
            last_leader_contact: Cell::new(None),
            leader_hint: Cell::new(None),
            retention: Retention::default(),
            splitting: SplitState::default(),
            has_diverged: Cell::new(false),
            changing: Cell::new(false),
            is_transferring: Cell::new(false),
            is_shutting_down: Cell::new(false),
            declines_leadership: Cell::new(false),
            acks: AckTracker::default(),
            in_sync: InSyncVoters::new(Duration::from_millis(options.heartbeat_ms), lease),
            transfer_term: Cell::new(0),
        })
    }

    /// Whether this node may answer who asks for its vote, and ask for one itself.
    pub fn is_voting(&self) -> bool {
        self.may_vote.get() && !self.is_abstaining()
    }

    /// Whether a candidate whose log ends at `last` may be answered.
    pub fn votes_for(&self, last: Option<LogId>) -> bool {
        let floor = self.vote_floor.get();
        let reaches_floor = floor.is_some_and(|floor| last >= Some(floor));
        (self.may_vote.get() || reaches_floor) && !self.is_abstaining()
    }

    fn is_abstaining(&self) -> bool {
        let abstain = self.abstain_until.get();
        abstain.is_some_and(|until| Instant::now() < until)
    }

    /// Whether who was heard at `last_contact` seems to be there. No promise goes by it.
    pub fn is_recent(&self, last_contact: Option<Instant>) -> bool {
        last_contact.is_some_and(|at| at.elapsed() < self.lease)
    }

    /// Whether who obeyed what was sent at `sent` grants nobody else a vote yet.
    pub fn is_promised(&self, sent: Option<Instant>) -> bool {
        sent.is_some_and(|at| at.elapsed() < self.safe_lease)
    }

    /// Takes the one place of who changes the membership, if it is free.
    pub fn try_lock_change(self: &Rc<Self>) -> Option<ChangeGuard> {
        if self.changing.replace(true) {
            return None;
        }
        Some(ChangeGuard(self.clone()))
    }

    pub fn is_changing(&self) -> bool {
        self.changing.get()
    }
}

/// A guard that serializes membership changes; released on drop.
pub(super) struct ChangeGuard(Rc<VoteState>);

impl Drop for ChangeGuard {
    fn drop(&mut self) {
        self.0.changing.set(false);
        self.0.is_transferring.set(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_lease_is_shortened_by_clock_drift() {
        let options = GroupOptions {
            election_ms_max: 100_000,
            ..GroupOptions::member(1, Vec::new())
        };
        let vote_state = VoteState::new(&options, false, 0);
        let drift = vote_state.lease * CLOCK_DRIFT_PERMILLE / 1000;
        let ago = |time: Duration| Instant::now().checked_sub(time);
        assert!(vote_state.is_promised(ago(vote_state.lease / 2)));
        // Both clocks are as wrong as they may be.
        let nearly = ago(vote_state.lease - 2 * drift);
        assert!(vote_state.is_recent(nearly) && !vote_state.is_promised(nearly));
        assert!(!vote_state.is_promised(None));
    }
}
