//! [`Group`], the handle to this node's member of a Raft group: startup, proposals, reads, membership changes and
//! status.

mod apply_lag;
mod confirm_leader;
mod failure_detector;
mod followers;
mod handle;
mod install;
mod membership;
mod options;
mod propose;
mod quorum;
mod read_lease;
mod reads;
mod retention;
mod serve;
mod split;
mod stall;
mod start;
mod state;
mod status;
mod sync_notice;
mod transfer;
mod vote_state;
mod watch;

use std::cell::Cell;
use std::io;
use std::rc::{Rc, Weak};

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal as RaftFatal;

use super::applier::{Applier, CheckpointMeta};
pub use super::member::Member;
use crate::base::error::Unavailable;
use crate::storage::log::Log;

use super::lease::Lease;
use super::pending_io::PendingIo;
use super::proposals::Proposals;
use super::types::TypeConfig;

pub use confirm_leader::CurrentVote;
use confirm_leader::VoterClient;
pub use followers::MemberProgress;
use handle::RaftHandle;
pub use membership::{MembershipChangeError, witness_ratio_error};
pub use options::GroupOptions;
pub use quorum::Leadership;
pub(super) use start::{append_offline, write_membership};
pub use state::{GroupState, MemberState, Role};
pub use status::GroupStatus;
use vote_state::VoteState;

/// The error text when a checkpoint is requested before any entry was applied, as on a node that has not joined a
/// cluster yet.
pub const NOTHING_APPLIED_ERROR: &str = "nothing is applied yet";

/// One member of one Raft group, running on the executor that started it.
///
/// Clones are handles to the same member. It runs until [`stop`](Group::stop), even if every clone is dropped.
#[derive(Clone)]
pub struct Group {
    pub(super) raft: RaftHandle,
    applier: Rc<dyn Applier>,
    proposals: Rc<Proposals>,
    /// Weak, so that a handle that outlives the group does not keep the log's directory locked.
    log: Weak<dyn Log>,
    pending_io: Rc<PendingIo>,
    read_lease: Rc<Lease>,
    is_stopping: Rc<Cell<bool>>,
    vote_state: Rc<VoteState>,
    voter_client: Rc<VoterClient>,
}

impl Group {
    /// Whether this node is the leader, as far as it knows.
    pub fn is_leader(&self) -> bool {
        self.raft.is_leader() && self.leader_hint().is_none()
    }

    /// Waits until a leader is known and everything that was committed before this node started
    /// is applied here. Before that, state read here may be older than what was acknowledged.
    ///
    /// # Errors
    /// If the group stopped first.
    pub async fn wait_leader_and_recovered(&self) -> Result<(), Unavailable> {
        let wait = self.raft.wait(None);
        let has_leader = wait.metrics(|now| now.current_leader.is_some(), "a leader is known");
        has_leader.await.map_err(|_| self.stop_reason())?;
        // Waiting only for recovery would not be enough: openraft considers a node whose checkpoint covers its entire
        // log to be recovered even without a leader.
        let recovered = self.raft.core().wait_for_recovery(None).await;
        recovered.map(|_metrics| ()).map_err(|_| self.stop_reason())
    }

    /// Makes the applier write a checkpoint (a Raft snapshot), then purges the log entries that the checkpoint covers.
    ///
    /// The purge happens soon after this resolves, but spares the entries that reachable followers still need (see
    /// `retention`). A follower that lags further receives the checkpoint. Calls must not overlap.
    ///
    /// # Errors
    /// If the checkpoint could not be completed. The log is kept, and the group keeps running.
    pub async fn checkpoint(&self) -> io::Result<CheckpointMeta> {
        let applied = self.raft.metrics().borrow_watched().last_applied;
        let applied = self.proposals.last_complete_entry.get().or(applied);
        let applied = applied.ok_or_else(|| io::Error::other(NOTHING_APPLIED_ERROR))?;
        let meta = self.applier.build_checkpoint(applied.into()).await?;
        // If the group has stopped meanwhile, nothing is purged, but the checkpoint is valid.
        self.start_purge(meta.position.index).await;
        Ok(meta)
    }

    /// The reason why this member has failed, if it has: the first storage failure, or a panic.
    pub fn failure(&self) -> Option<String> {
        if let Some(poison) = self.proposals.poison_reason() {
            return Some(poison);
        }
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        match &metrics.running_state {
            Ok(()) | Err(RaftFatal::Stopped) => None,
            Err(_) if self.pending_io.is_aborted() => None,
            Err(fatal) => Some(fatal.to_string()),
        }
    }

    /// Stops this member. Proposals in flight fail with [`Unavailable::Uncertain`]. The log and the vote store are no
    /// longer used once this resolves; syncing the log is left to its owner.
    pub async fn stop(&self) {
        self.is_stopping.set(true);
        self.voter_client.close();
        self.shut_down_openraft().await;
        self.wait_for_background_purges().await;
    }

    /// The reason why nothing can be proposed any more.
    fn stop_reason(&self) -> Unavailable {
        match self.failure() {
            Some(reason) => Unavailable::Poisoned(reason),
            None => Unavailable::Stopping,
        }
    }

    fn map_fatal(&self, fatal: &RaftFatal<TypeConfig>) -> Unavailable {
        match (self.proposals.poison_reason(), fatal) {
            (Some(reason), _) => Unavailable::Poisoned(reason),
            (None, RaftFatal::Stopped) => Unavailable::Stopping,
            (None, fatal) => Unavailable::Poisoned(fatal.to_string()),
        }
    }
}
