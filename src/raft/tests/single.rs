//! Tests a Raft group with a single voter.

use std::rc::Rc;

use bytes::Bytes;
use openraft::AsyncRuntime;

use super::{Event, MemoryLog, MemoryVotes, TestApplier};
use crate::base::error::{Fatal, Unavailable};
use crate::raft::runtime::Glommio;
use crate::raft::{Group, GroupOptions, Member, Role};

/// The node's persistent state, which survives a restart.
pub(super) struct NodeStorage {
    pub(super) log: Rc<MemoryLog>,
    votes: Rc<MemoryVotes>,
}

impl NodeStorage {
    pub(super) fn new() -> Self {
        NodeStorage {
            log: MemoryLog::new(),
            votes: MemoryVotes::new(),
        }
    }

    async fn try_start(&self, applier: &Rc<TestApplier>) -> Result<Group, Fatal> {
        let options = GroupOptions::single(1, "127.0.0.1:7000");
        Group::start(
            options,
            self.log.clone(),
            self.votes.clone(),
            applier.clone(),
            None,
        )
        .await
    }

    pub(super) async fn start(&self, applier: &Rc<TestApplier>) -> Group {
        let group = self.try_start(applier).await.expect("the group starts");
        group
            .wait_leader_and_recovered()
            .await
            .expect("the node becomes leader");
        group
    }
}

pub(super) fn payload(number: u64) -> Bytes {
    Bytes::from(format!("entry {number}"))
}

async fn propose(group: &Group, tags: std::ops::Range<u64>) {
    for tag in tags {
        group
            .propose(tag, payload(tag), true)
            .expect("the proposal queue has room");
    }
    wait_for_proposals(group).await;
}

/// Waits until all earlier proposals have finished, and the group's metrics show it.
pub(super) async fn wait_for_proposals(group: &Group) {
    if let Ok(blank) = group.raft.core().write_blank().await {
        let index = Some(blank.log_id.index);
        let wait = group.raft.wait(None);
        let applied = wait
            .applied_index_at_least(index, "blank entry applied")
            .await;
        applied.expect("the group runs");
    }
}

/// The applied entries. A tag is the proposer's id for a proposal; it is not logged, so replayed entries have none.
pub(super) fn applied_tags_and_payloads(applier: &TestApplier) -> Vec<(Option<u64>, Bytes)> {
    let events = applier.events();
    let applied = events.into_iter().filter_map(|event| match event {
        Event::Applied(_, tag, payload) => Some((tag, payload)),
        _ => None,
    });
    applied.collect()
}

#[test]
fn a_single_voter_leads_and_applies_proposals_in_order() {
    Glommio::run(async {
        let node = NodeStorage::new();
        let applier = TestApplier::new();
        let group = node.start(&applier).await;
        assert!(group.is_leader());
        group
            .read_index()
            .await
            .expect("the only voter may read at once");

        propose(&group, 0..100).await;
        let expected: Vec<_> = (0..100).map(|tag| (Some(tag), payload(tag))).collect();
        assert_eq!(applied_tags_and_payloads(&applier), expected);

        let state = group.state();
        assert_eq!((state.role, state.leader), (Role::Leader, Some(1)));
        assert_eq!(state.applied_index, state.last_index);
        let voter = Member::new(1, "127.0.0.1:7000");
        assert_eq!((state.voters, state.learners), (vec![voter], vec![]));

        group.stop().await;
        assert_eq!(
            group.propose(7, payload(7), true),
            Err(Unavailable::Stopping)
        );
        assert_eq!(group.failure(), None);
    });
}

#[test]
fn a_restart_replays_the_log_without_proposal_tags() {
    Glommio::run(async {
        let node = NodeStorage::new();
        let group = node.start(&TestApplier::new()).await;
        propose(&group, 0..10).await;
        let term = group.state().term;
        group.stop().await;

        let applier = TestApplier::new();
        let group = node.start(&applier).await;
        assert!(group.state().term > term);
        let expected: Vec<_> = (0..10).map(|number| (None, payload(number))).collect();
        assert_eq!(applied_tags_and_payloads(&applier), expected);

        propose(&group, 10..12).await;
        assert_eq!(
            applied_tags_and_payloads(&applier)[10..],
            [(Some(10), payload(10)), (Some(11), payload(11)),]
        );
        group.stop().await;
    });
}

#[test]
fn a_checkpoint_purges_the_log_and_a_restart_resumes_from_it() {
    Glommio::run(async {
        let node = NodeStorage::new();
        let applier = TestApplier::new();
        let group = node.start(&applier).await;
        propose(&group, 0..20).await;
        let meta = group.checkpoint().await.expect("the checkpoint succeeds");
        propose(&group, 20..25).await;
        let state = group.state();
        assert_eq!(state.purged_index, Some(meta.position.index));
        assert_eq!(state.checkpoint_index, Some(meta.position.index));
        assert!(node.log.records()[0].position > meta.position);
        group.stop().await;

        let applier = applier.restart();
        let group = node.start(&applier).await;
        let expected: Vec<_> = (0..25).map(payload).collect();
        assert_eq!(applier.state(), expected);
        assert_eq!(
            applied_tags_and_payloads(&applier).len(),
            5,
            "only entries after the checkpoint are replayed"
        );
        assert_eq!(
            group.state().voters.len(),
            1,
            "the membership came with the checkpoint"
        );
        propose(&group, 25..26).await;
        assert_eq!(applier.state().len(), 26);
        group.stop().await;
    });
}

#[test]
fn a_node_with_a_fully_purged_log_recovers_and_leads() {
    Glommio::run(async {
        let node = NodeStorage::new();
        let applier = TestApplier::new();
        let group = node.start(&applier).await;
        propose(&group, 0..3).await;
        group.checkpoint().await.expect("the checkpoint succeeds");
        let wait = group.raft.wait(None);
        let purged = |now: &openraft::RaftMetrics<_>| now.purged == now.last_applied;
        wait.metrics(purged, "purged")
            .await
            .expect("the group runs");
        group.stop().await;
        assert!(node.log.records().is_empty());

        let applier = applier.restart();
        let group = node.start(&applier).await;
        propose(&group, 3..4).await;
        assert_eq!(applied_tags_and_payloads(&applier), [(Some(3), payload(3))]);
        assert_eq!(applier.state().len(), 4);
        group.stop().await;
    });
}

#[test]
fn start_fails_if_the_checkpoint_or_log_is_lost() {
    Glommio::run(async {
        let node = NodeStorage::new();
        let applier = TestApplier::new();
        let group = node.start(&applier).await;
        propose(&group, 0..5).await;
        group.checkpoint().await.expect("the checkpoint succeeds");
        propose(&group, 5..6).await;
        group.stop().await;

        let lost_checkpoint = node.try_start(&TestApplier::new()).await;
        assert!(matches!(lost_checkpoint, Err(Fatal::Corrupt { .. })));
        let lost_log = NodeStorage {
            log: MemoryLog::new(),
            votes: node.votes,
        };
        let lost_log = lost_log.try_start(&TestApplier::new()).await;
        assert!(matches!(lost_log, Err(Fatal::Corrupt { .. })));
    });
}

#[test]
fn a_log_write_failure_fails_proposals_and_reads_without_panic() {
    Glommio::run(async {
        let node = NodeStorage::new();
        let applier = TestApplier::new();
        let group = node.start(&applier).await;
        propose(&group, 0..3).await;

        node.log.stall();
        group
            .propose(3, payload(3), true)
            .expect("the proposal queue has room");
        Glommio::sleep(std::time::Duration::from_millis(5)).await;
        group
            .propose(4, payload(4), true)
            .expect("the proposal queue has room");
        node.log.poison("disk on fire");
        node.log.resume();
        wait_for_proposals(&group).await;

        let events = applier.events();
        assert!(events.contains(&Event::Failed(3, Unavailable::Uncertain)));
        assert!(events.contains(&Event::Failed(4, Unavailable::Uncertain)));
        assert_eq!(applied_tags_and_payloads(&applier).len(), 3);
        let refused = group.propose(5, payload(5), true);
        assert!(
            matches!(&refused, Err(Unavailable::Poisoned(reason)) if reason.contains("disk on fire")),
            "{refused:?}"
        );
        assert!(matches!(
            group.read_index().await,
            Err(Unavailable::Poisoned(_))
        ));
        assert_eq!(group.state().role, Role::Down);
        group.stop().await;
        let failures = applier
            .events()
            .iter()
            .filter(|e| matches!(e, Event::Failed(..)))
            .count();
        assert_eq!(
            failures, 2,
            "a rejected proposal is not reported to the applier"
        );
    });
}

#[test]
fn a_panic_in_apply_poisons_the_group_but_not_the_executor() {
    Glommio::run(async {
        let node = NodeStorage::new();
        let applier = TestApplier::new();
        *applier.poison_pill.borrow_mut() = Some(payload(1));
        let group = node.start(&applier).await;
        propose(&group, 0..3).await;
        assert_eq!(applied_tags_and_payloads(&applier).len(), 1);
        let reason = group.failure().expect("the group has failed");
        assert!(reason.contains("poison pill"), "{reason}");
        assert!(group.propose(9, payload(9), true).is_err());
        group.stop().await;
    });
}

#[test]
fn a_panic_in_the_raft_core_poisons_the_group_but_not_the_executor() {
    Glommio::run(async {
        let node = NodeStorage::new();
        let applier = TestApplier::new();
        let group = node.start(&applier).await;
        propose(&group, 0..2).await;
        node.log.panics_on_append.set(true);
        propose(&group, 2..3).await;
        let lost = Event::Failed(2, Unavailable::Uncertain);
        assert!(applier.events().contains(&lost));
        // The failure is detected without a further proposal.
        Glommio::sleep(std::time::Duration::from_millis(5)).await;
        assert!(group.failure().is_some());
        assert_eq!(group.state().role, Role::Down);
        assert!(matches!(
            group.propose(9, payload(9), true),
            Err(Unavailable::Poisoned(_))
        ));
        group.stop().await;
    });
}

#[test]
fn a_single_voter_becomes_leader_without_waiting_for_an_election_timeout() {
    Glommio::run(async {
        let options = super::nodes::without_timeouts(GroupOptions::single(1, "127.0.0.1:7000"));
        let (log, votes) = (MemoryLog::new(), MemoryVotes::new());
        let group = Group::start(options, log, votes, TestApplier::new(), None)
            .await
            .unwrap();
        super::nodes::wait_until(|| group.is_leader().then_some(())).await;
        group.stop().await;
    });
}
