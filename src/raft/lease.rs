//! The read lease: the promises that a voter gives, and the lease that a leader derives from them.
//!
//! A voter *promises* its leader to complete no vote for another candidate for a short time. While a quorum's promises
//! last, no other leader can be elected, so the leader may read without asking. `group/read_lease.rs` renews them.
//!
//! An index is *exposed* once any node may apply it. A follower can then acknowledge a write that the leader's shards
//! have yet to get, so a read that bypasses the Raft core must check that they have been sent every exposed entry.
//!
//! Invariants
//! - The log store holds a vote until the promise has ended, and no promise is given or used while it saves one.
//! - A restarted node, which has forgotten its promise, does not vote for the longest promise (`group/vote_state.rs`).
//! - The lease is revoked before a membership entry or a leadership transfer leaves this node. Only a transfer ends a
//!   promise early, so the leader takes no further lease in that term.
//! - The exposed index is raised before the entry is applied here, and before a commit index or a sync notice
//!   (`group/sync_notice.rs`) is sent.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crossbeam::utils::CachePadded;

use super::types::{LeaderId, LogId, Vote};
use crate::base::clock::boot_ns;
use crate::rt;

/// How often a held vote checks whether the promise has ended.
const HOLD_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The leader's lease, as all cores of the node see it.
#[derive(Clone, Default)]
pub struct SharedLease(Arc<SharedState>);

#[derive(Default)]
struct SharedState {
    /// On the clock of [`boot_ns`]; 0 without a lease.
    deadline_ns: AtomicU64,
    exposed_index: AtomicU64,
    /// The index of the last sync notice under the current vote, or 0.
    noticed_index: AtomicU64,
    delivered_index: AtomicU64,
    /// A read has bypassed the Raft core, or has tried to, since this flag was last taken.
    is_used: CachePadded<AtomicBool>,
}

impl SharedLease {
    /// Whether a read that arrived before this call is linearizable on a shard that has passed its current fence.
    #[inline]
    pub fn covers_direct_read(&self) -> bool {
        let state = &*self.0;
        // The deadline comes first: whoever sees a term's lease must also see that term's first entry as exposed.
        let deadline_ns = state.deadline_ns.load(Ordering::SeqCst);
        let is_delivered = state.exposed_index.load(Ordering::SeqCst) <= self.delivered_index();
        #[cfg(feature = "sim")]
        let is_delivered = is_delivered || rt::sim::has_bug(rt::sim::Bug::LeaseIgnoresExposedIndex);
        is_delivered && self.use_until(deadline_ns)
    }

    /// Whether a read of the leader's own state sees what followers have acknowledged before the leader's commit. Such
    /// reads pause the sync notices, so the answer is soon true.
    #[inline]
    pub fn covers_leader_read(&self) -> bool {
        self.mark_used();
        !self.has_undelivered_notice()
    }

    #[inline]
    pub fn has_undelivered_notice(&self) -> bool {
        self.0.noticed_index.load(Ordering::SeqCst) > self.delivered_index()
    }

    #[inline]
    fn mark_used(&self) {
        if !self.0.is_used.load(Ordering::Relaxed) {
            self.0.is_used.store(true, Ordering::Relaxed);
        }
    }

    #[inline]
    fn use_until(&self, deadline_ns: u64) -> bool {
        self.mark_used();
        #[cfg(feature = "sim")]
        if rt::sim::has_bug(rt::sim::Bug::LeaseNeverExpires) {
            return deadline_ns > 0;
        }
        boot_ns() < deadline_ns
    }

    #[inline]
    pub fn delivered_index(&self) -> u64 {
        self.0.delivered_index.load(Ordering::SeqCst)
    }

    /// Records that the log up to `index` has been sent to the shards, and that their fences cover it.
    pub fn set_delivered_index(&self, index: u64) {
        self.0.delivered_index.store(index, Ordering::SeqCst);
    }
}

/// A member's promise and lease. Shared by the log store, the peers' pipelines and the group.
#[derive(Default)]
pub(super) struct Lease {
    shared: RefCell<SharedLease>,
    /// The last entry that this node has committed, or has let a peer commit.
    exposed: Cell<Option<LogId>>,
    /// The leader that has this node's promise, and its end on the clock of [`boot_ns`].
    promise: Cell<Option<(LeaderId, u64)>>,
    is_saving_vote: Cell<bool>,
    /// The last membership entry that was appended since startup.
    last_membership: Cell<Option<LogId>>,
    /// The last term in which this node has started a leadership transfer.
    transferred: Cell<Option<LeaderId>>,
}

impl Lease {
    /// Publishes the lease in `shared` from now on.
    pub(super) fn share(&self, shared: SharedLease) {
        let exposed_index = self.exposed.get().map_or(0, |id| id.index);
        shared
            .0
            .exposed_index
            .store(exposed_index, Ordering::SeqCst);
        self.shared.replace(shared);
    }

    pub(super) fn exposed(&self) -> Option<LogId> {
        self.exposed.get()
    }

    /// Records that some node may apply the log up to `committed` from now on.
    pub(super) fn expose(&self, committed: Option<LogId>) {
        if let Some(id) = committed.filter(|_| committed > self.exposed.get()) {
            self.exposed.set(committed);
            let exposed_index = &self.shared.borrow().0.exposed_index;
            exposed_index.store(id.index, Ordering::SeqCst);
        }
    }

    /// As [`expose`](Self::expose), for an entry that this leader has not committed yet.
    pub(super) fn expose_by_notice(&self, last: LogId) {
        #[cfg(feature = "sim")]
        if rt::sim::has_bug(rt::sim::Bug::ReadIndexIgnoresNotice) {
            return;
        }
        self.expose(Some(last));
        self.set_noticed_index(last.index);
    }

    pub(super) fn noticed_index(&self) -> u64 {
        self.shared.borrow().0.noticed_index.load(Ordering::SeqCst)
    }

    fn set_noticed_index(&self, index: u64) {
        let noticed_index = &self.shared.borrow().0.noticed_index;
        noticed_index.store(index, Ordering::SeqCst);
    }

    /// Whether the lease is valid now. Counts as a use.
    pub(super) fn use_now(&self) -> bool {
        let shared = self.shared.borrow();
        shared.use_until(shared.0.deadline_ns.load(Ordering::SeqCst))
    }

    /// Whether a read has used the lease since the last call.
    pub(super) fn take_used(&self) -> bool {
        let is_used = &self.shared.borrow().0.is_used;
        is_used.swap(false, Ordering::Relaxed)
    }

    /// Whether `leader`, which is this node, is not giving up its term, and has appended no membership entry after
    /// `membership`.
    pub(super) fn is_established(&self, leader: LeaderId, membership: Option<LogId>) -> bool {
        let appended = self.last_membership.get();
        let is_current = appended.is_none_or(|id| id.leader_id != leader) || appended <= membership;
        is_current && !self.is_saving_vote.get() && self.transferred.get() != Some(leader)
    }

    pub(super) fn extend(&self, deadline_ns: u64) {
        let deadline = &self.shared.borrow().0.deadline_ns;
        deadline.fetch_max(deadline_ns, Ordering::SeqCst);
    }

    pub(super) fn revoke(&self) {
        let deadline = &self.shared.borrow().0.deadline_ns;
        deadline.store(0, Ordering::SeqCst);
    }

    /// The promises of the previous voters may not bind a quorum of the new ones.
    pub(super) fn on_membership_appended(&self, id: LogId) {
        self.last_membership.set(Some(id));
        self.revoke();
    }

    /// Call it before `leader`, which is this node, announces a leadership transfer.
    pub(super) fn on_transfer_sent(&self, leader: LeaderId) {
        #[cfg(feature = "sim")]
        if rt::sim::has_bug(rt::sim::Bug::LeaseOutlivesTransfer) {
            return;
        }
        self.transferred.set(Some(leader));
        self.revoke();
    }

    pub(super) fn on_transfer_received(&self, leader: LeaderId) {
        let promise = self.promise.get();
        self.promise.set(promise.filter(|(to, _)| *to != leader));
    }

    /// Gives `leader`, for which this node's saved vote is, a promise for `duration`. Returns false if it cannot.
    pub(super) fn promise(&self, leader: LeaderId, duration: Duration) -> bool {
        if self.is_saving_vote.get() {
            return false;
        }
        let earlier_ns = self.promise.get().map_or(0, |(_, until_ns)| until_ns);
        let until_ns = earlier_ns.max(boot_ns() + duration.as_nanos() as u64);
        self.promise.set(Some((leader, until_ns)));
        true
    }

    /// Awaits `save`, which writes a `vote` for another node or term, and then the end of this node's promise. The vote
    /// for a node that is already elected need not wait.
    pub(super) async fn change_vote<T>(&self, vote: Vote, save: impl Future<Output = T>) -> T {
        self.is_saving_vote.set(true);
        self.revoke();
        let saved = save.await;
        let is_held = !vote.committed;
        #[cfg(feature = "sim")]
        let is_held = is_held && !rt::sim::has_bug(rt::sim::Bug::VoteDespitePromise);
        let is_promised = || (self.promise.get()).is_some_and(|(_, until_ns)| boot_ns() < until_ns);
        while is_held && is_promised() {
            rt::sleep(HOLD_POLL_INTERVAL).await;
        }
        self.promise.set(None);
        self.set_noticed_index(0);
        self.is_saving_vote.set(false);
        saved
    }
}
