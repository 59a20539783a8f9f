//! The state that a Raft member keeps in addition to openraft's: mainly its voting restrictions and leases, and also
//! its progress in membership changes, leadership transfers, group splits and log purging.
//!
//! Times here are real time. openraft's timers instead use the event loop's clock
//! ([`CoreInstant`](crate::rt::CoreInstant)), which stops while the event loop is stalled.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use crate::base::limits::{LEASE_PROMISE_MS_MAX, MISSED_HEARTBEATS_MIN};
use crate::raft::peers::{AckTracker, InSyncVoters};
use crate::raft::types::{LogId, Vote};

use super::GroupOptions;
use super::failure_detector::FailureDetector;
use super::read_lease::LeaseRenewal;
use super::retention::Retention;
use super::split::SplitState;
use super::sync_notice::SyncNotices;

/// Shared by a group's handle, its background task and its RPC handlers.
pub(super) struct VoteState {
    /// How long a follower refuses to vote for another node, by its own clock. Also how long a member counts as
    /// reachable after its last message.
    pub lease: Duration,
    /// How long a restarted node abstains.
    pub abstention: Duration,
    pub lease_renewal: LeaseRenewal,
    pub sync_notices: SyncNotices,
    /// The shortest election timeout. Also how long a leadership transfer waits for the successor to catch up.
    pub election_timeout_min: Duration,
    /// How long a leader must be silent before a follower suspects it: the lease, unless the heartbeats are so far apart
    /// that a busy leader may pause for longer.
    pub silence_timeout: Duration,
    pub failure_detector: FailureDetector,
    /// The term at the time when this process started the member.
    pub term_at_start: u64,
    /// Whether this member is a witness: a voter that stores no data and never becomes leader.
    pub is_witness: bool,
    /// False while this node withholds its vote, because it may have lost acknowledged entries; see
    /// [`Group::set_may_vote`](super::Group::set_may_vote).
    pub may_vote: Cell<bool>,
    /// While `may_vote` is false, the log id that a candidate must have reached to get this node's vote, in addition to
    /// openraft's checks.
    pub vote_floor: Cell<Option<LogId>>,
    /// This node neither votes nor campaigns before this time, because a leader may still rely on a promise that it
    /// gave before its restart.
    pub abstain_until: Cell<Option<Instant>>,
    /// When this node last accepted a request from a leader.
    pub last_leader_contact: Cell<Option<Instant>>,
    /// The newest leader that made contact while openraft's core was blocked on the disk, and when; see `stall.rs`.
    pub leader_hint: Cell<Option<(Vote, Instant)>>,
    pub retention: Retention,
    pub split_state: SplitState,
    /// Set once a leader has sent entries that conflict with entries applied here, so that the error is logged only
    /// once.
    pub has_diverged: Cell<bool>,
    /// Set during a membership change or leadership transfer.
    is_changing_membership: Cell<bool>,
    /// Set during a leadership transfer, which pauses proposals.
    pub is_transferring: Cell<bool>,
    /// This node is about to stop, and declines leadership.
    pub is_shutting_down: Cell<bool>,
    /// See [`Group::set_declines_leadership`](super::Group::set_declines_leadership).
    pub declines_leadership: Cell<bool>,
    /// Tracks the followers' acks of the requests that this member sends as leader.
    pub acks: AckTracker,
    /// The voters that are keeping up with this member's log while it is the leader.
    pub in_sync: InSyncVoters,
}

impl VoteState {
    pub fn new(options: &GroupOptions, abstain: bool, term_at_start: u64) -> Rc<Self> {
        let (lease, acks) = (options.lease(), AckTracker::default());
        let abstention = lease.max(Duration::from_millis(LEASE_PROMISE_MS_MAX));
        #[cfg(feature = "sim")]
        let abstention = match crate::rt::sim::has_bug(crate::rt::sim::Bug::RestartForgetsPromise) {
            true => lease,
            false => abstention,
        };
        Rc::new(VoteState {
            lease,
            abstention,
            lease_renewal: LeaseRenewal::default(),
            sync_notices: SyncNotices::default(),
            election_timeout_min: Duration::from_millis(options.election_ms_min),
            silence_timeout: lease.max(Duration::from_millis(
                MISSED_HEARTBEATS_MIN * options.heartbeat_ms,
            )),
            failure_detector: FailureDetector::default(),
            term_at_start,
            is_witness: options.is_witness,
            may_vote: Cell::new(options.may_vote),
            vote_floor: Cell::new(None),
            abstain_until: Cell::new(abstain.then(|| Instant::now() + abstention)),
            last_leader_contact: Cell::new(None),
            leader_hint: Cell::new(None),
            retention: Retention::default(),
            split_state: SplitState::default(),
            has_diverged: Cell::new(false),
            is_changing_membership: Cell::new(false),
            is_transferring: Cell::new(false),
            is_shutting_down: Cell::new(false),
            declines_leadership: Cell::new(false),
            acks,
            in_sync: InSyncVoters::new(Duration::from_millis(options.heartbeat_ms), lease),
        })
    }

    /// Whether this node may vote and campaign.
    pub fn is_voting(&self) -> bool {
        self.may_vote.get() && !self.is_abstaining()
    }

    /// Whether this node may respond to a candidate whose log ends at `last`.
    pub fn accepts_candidate(&self, last: Option<LogId>) -> bool {
        let floor = self.vote_floor.get();
        let reaches_floor = floor.is_some_and(|floor| last >= Some(floor));
        (self.may_vote.get() || reaches_floor) && !self.is_abstaining()
    }

    fn is_abstaining(&self) -> bool {
        let abstain = self.abstain_until.get();
        abstain.is_some_and(|until| Instant::now() < until)
    }

    /// Whether `last_contact` is within the lease. A liveness hint that safety does not depend on.
    pub fn is_recent(&self, last_contact: Option<Instant>) -> bool {
        last_contact.is_some_and(|at| at.elapsed() < self.lease)
    }

    /// Takes the membership change lock, if it is free.
    pub fn try_lock_membership_change(self: &Rc<Self>) -> Option<MembershipChangeGuard> {
        if self.is_changing_membership.replace(true) {
            return None;
        }
        Some(MembershipChangeGuard(self.clone()))
    }

    pub fn is_changing_membership(&self) -> bool {
        self.is_changing_membership.get()
    }
}

/// A guard that serializes membership changes; released on drop.
pub(super) struct MembershipChangeGuard(Rc<VoteState>);

impl Drop for MembershipChangeGuard {
    fn drop(&mut self) {
        self.0.is_changing_membership.set(false);
        self.0.is_transferring.set(false);
    }
}
