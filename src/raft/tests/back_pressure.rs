//! Tests a member whose applier (state machine) has stalled, and so exerts back-pressure on Raft.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::{FutureExt, LocalBoxFuture, join};
use openraft::AsyncRuntime;

use super::clock;
use super::nodes::{member, wait_until};
use super::{Lan, MemoryLog, MemoryVotes};
use crate::base::error::Unavailable;
use crate::base::limits::{APPLY_LAG_ENTRIES_MAX, APPLY_PREFETCH_BYTES};
use crate::raft::runtime::Glommio;
use crate::raft::{Applier, CheckpointChunks, CheckpointMeta, Group, GroupOptions};
use crate::rt;
use crate::storage::log::Position;

const PROPOSAL_COUNT: u64 = APPLY_LAG_ENTRIES_MAX + 500;

#[derive(Default)]
struct StallingApplier {
    is_stalled: Cell<bool>,
    applied_count: Cell<u64>,
    /// The tags of the applied proposals that this node has made.
    tags: RefCell<Vec<u64>>,
}

impl Applier for StallingApplier {
    fn apply(&self, _: Position, tag: Option<u64>, _: Bytes) {
        self.tags.borrow_mut().extend(tag);
        self.applied_count.update(|count| count + 1);
    }

    fn on_internal_entry(&self, _: Position, _: Option<Bytes>) {}

    fn has_capacity(&self) -> bool {
        !self.is_stalled.get()
    }

    fn wait_for_capacity(&self) -> LocalBoxFuture<'_, io::Result<()>> {
        Glommio::sleep(Duration::from_millis(2))
            .map(Ok)
            .boxed_local()
    }

    fn checkpoint(&self) -> Option<CheckpointMeta> {
        None
    }

    fn build_checkpoint(&self, _: Position) -> LocalBoxFuture<'_, io::Result<CheckpointMeta>> {
        unreachable!("no checkpoints")
    }

    fn export_checkpoint(&self) -> Option<(CheckpointMeta, CheckpointChunks)> {
        None
    }

    fn install(
        &self,
        _: CheckpointMeta,
        _: CheckpointChunks,
    ) -> LocalBoxFuture<'_, io::Result<()>> {
        unreachable!("no checkpoints")
    }

    fn on_proposal_failed(&self, tag: u64, reason: Unavailable) {
        panic!("proposal {tag} has failed: {reason:?}");
    }
}

/// Starts one of two voters, so that every commit and every election needs both.
async fn start_voter(lan: &Rc<Lan>, id: u64) -> (Group, Rc<StallingApplier>) {
    let options = GroupOptions {
        election_ms_min: 1000,
        election_ms_max: 2000,
        ..GroupOptions::member(id, vec![member(1), member(2)])
    };
    let applier = Rc::new(StallingApplier::default());
    let (log, votes) = (MemoryLog::new(), MemoryVotes::new());
    let group = Group::start_with(options, log, votes, applier.clone(), lan.endpoint(id))
        .await
        .unwrap();
    lan.connect(id, member(id).address, &group);
    (group, applier)
}

#[test]
fn a_follower_with_a_stalled_applier_still_acknowledges_entries_and_votes() {
    clock::run(async {
        let lan = Lan::new();
        let nodes = [start_voter(&lan, 1).await, start_voter(&lan, 2).await];
        let leads = |group: &Group| group.is_leader() && group.has_quorum();
        let leader_index = wait_until(|| nodes.iter().position(|(group, _)| leads(group))).await;
        let ((leader, applier), (follower, stalled)) =
            (&nodes[leader_index], &nodes[1 - leader_index]);
        stalled.is_stalled.set(true);
        // Propose the entries one at a time, so that openraft queues each one separately for the follower's state
        // machine.
        for tag in 0..PROPOSAL_COUNT {
            leader.propose(tag, Bytes::new(), true).unwrap();
            let deadline = Instant::now() + Duration::from_secs(30);
            while applier.applied_count.get() == tag {
                assert!(Instant::now() < deadline, "entry {tag} is not committed");
                rt::yield_now().await;
            }
        }
        let queued = follower.state().committed_index.unwrap();
        assert!(
            queued < APPLY_LAG_ENTRIES_MAX + 100,
            "the stalled follower's commit index reached {queued}"
        );
        // With no new entries, heartbeats must advance the follower's commit index.
        stalled.is_stalled.set(false);
        wait_until(|| (stalled.applied_count.get() == PROPOSAL_COUNT).then_some(())).await;
        stalled.is_stalled.set(true);
        leader.propose(PROPOSAL_COUNT, Bytes::new(), true).unwrap();
        wait_until(|| (applier.applied_count.get() > PROPOSAL_COUNT).then_some(())).await;
        for (from, to) in [(leader, follower), (follower, leader)] {
            from.transfer_leadership(None).await.unwrap();
            wait_until(|| leads(to).then_some(())).await;
        }
        assert_eq!(stalled.applied_count.get(), PROPOSAL_COUNT);
        stalled.is_stalled.set(false);
        wait_until(|| (stalled.applied_count.get() > PROPOSAL_COUNT).then_some(())).await;
        leader.stop().await;
        follower.stop().await;
    });
}

#[test]
fn a_backlog_beyond_the_prefetch_limit_is_applied_in_order_and_its_callers_are_answered() {
    clock::run(async {
        let lan = Lan::new();
        let nodes = [start_voter(&lan, 1).await, start_voter(&lan, 2).await];
        let leads = |group: &Group| group.is_leader() && group.has_quorum();
        let leader_index = wait_until(|| nodes.iter().position(|(group, _)| leads(group))).await;
        let (leader, applier) = &nodes[leader_index];
        let payload = Bytes::from(vec![0; APPLY_PREFETCH_BYTES / 4]);
        let commit = async |tags: std::ops::Range<u64>| {
            for tag in tags {
                let before = leader.state().last_index;
                leader.propose(tag, payload.clone(), true).unwrap();
                wait_until(|| (leader.state().committed_index > before).then_some(())).await;
            }
        };
        nodes.iter().for_each(|(_, one)| one.is_stalled.set(true));
        commit(0..20).await;
        let before = leader.state().last_index;
        let resume = async {
            wait_until(|| (leader.state().committed_index > before).then_some(())).await;
            commit(20..30).await;
            nodes.iter().for_each(|(_, one)| one.is_stalled.set(false));
        };
        join(leader.add_learner(member(3)), resume).await.0.unwrap();
        for (_, one) in &nodes {
            wait_until(|| (one.applied_count.get() == 30).then_some(())).await;
        }
        assert_eq!(*applier.tags.borrow(), Vec::from_iter(0..30));
        for (group, _) in &nodes {
            group.stop().await;
        }
    });
}
