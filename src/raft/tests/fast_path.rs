//! Tests the fast path of a group's only member, and its handover to openraft.

use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use openraft::AsyncRuntime;
use openraft::async_runtime::watch::WatchReceiver;

use super::nodes::wait_until;
use super::single::{NodeStorage, applied_tags_and_payloads, payload, wait_for_proposals};
use super::{Event, TestApplier};
use crate::base::error::Unavailable;
use crate::base::limits::{FAST_PATH_ANNOUNCE_ENTRIES, FAST_PATH_LEAD_MAX, PROPOSAL_PART_BYTES};
use crate::raft::runtime::Glommio;
use crate::raft::{Group, Member, Role};

/// A single node, which numbers its proposals from 0.
struct Node {
    storage: NodeStorage,
    applier: Rc<TestApplier>,
    group: Group,
    proposed: u64,
}

impl Node {
    /// Starts a node, and opens its fast path.
    async fn start() -> Node {
        let (storage, applier) = (NodeStorage::new(), TestApplier::new());
        let group = storage.start(&applier).await;
        let mut node = Node {
            storage,
            applier,
            group,
            proposed: 0,
        };
        node.open_fast_path().await;
        node
    }

    async fn open_fast_path(&mut self) {
        self.propose(1);
        self.wait_until_applied().await;
        self.propose(1);
        assert_eq!(self.applied(), self.proposed, "no task had to run");
    }

    fn propose(&mut self, count: u64) {
        for tag in self.proposed..self.proposed + count {
            self.group.propose(tag, payload(tag), true).unwrap();
        }
        self.proposed += count;
    }

    fn applied(&self) -> u64 {
        self.applier.state().len() as u64
    }

    async fn wait_until_applied(&self) {
        wait_until(|| (self.applied() == self.proposed).then_some(())).await;
    }

    fn openraft_last_index(&self) -> u64 {
        let metrics = self.group.raft.metrics();
        metrics.borrow_watched().last_log_index.unwrap()
    }

    /// Asserts that every proposal was applied once, in order and with its tag, and that a restart replays the same.
    async fn check_and_stop(self) {
        self.wait_until_applied().await;
        wait_for_proposals(&self.group).await;
        let expected: Vec<_> = (0..self.proposed)
            .map(|tag| (Some(tag), payload(tag)))
            .collect();
        assert_eq!(applied_tags_and_payloads(&self.applier), expected);
        assert_eq!(self.group.failure(), None);
        self.group.stop().await;
        let restarted = self.applier.restart();
        self.storage.start(&restarted).await.stop().await;
        assert_eq!(restarted.state(), self.applier.state());
    }
}

async fn let_tasks_run() {
    Glommio::sleep(Duration::from_millis(5)).await;
}

#[test]
fn the_status_shows_entries_that_openraft_learns_of_later() {
    Glommio::run(async {
        let mut node = Node::start().await;
        node.propose(10);
        let_tasks_run().await;
        let last = node.storage.log.records().last().unwrap().position.index;
        assert_eq!(node.openraft_last_index(), last - 11);
        let (group, state) = (&node.group, node.group.state());
        let indexes = [
            state.last_index,
            state.committed_index,
            state.applied_index,
            state.members[0].matched_index,
            Some(group.last_index()),
            group.read_index().await.ok(),
        ];
        assert_eq!(indexes, [Some(last); 6]);

        node.propose(FAST_PATH_ANNOUNCE_ENTRIES);
        assert_eq!(node.applied(), node.proposed);
        wait_until(|| (node.openraft_last_index() > last).then_some(())).await;
        node.propose(1);
        assert_eq!(node.applied(), node.proposed, "the path stays open");
        node.check_and_stop().await;
    });
}

#[test]
fn the_lead_over_openraft_is_bounded() {
    Glommio::run(async {
        let mut node = Node::start().await;
        node.propose(2 * FAST_PATH_LEAD_MAX);
        assert_eq!(node.applied(), 1 + FAST_PATH_LEAD_MAX);
        node.check_and_stop().await;
    });
}

#[test]
fn an_entry_is_not_applied_before_it_is_written_even_if_the_path_closes() {
    for closes in [false, true] {
        Glommio::run(async move {
            let mut node = Node::start().await;
            node.storage.log.stall();
            node.propose(3);
            if closes {
                node.group.raft.core();
            }
            let_tasks_run().await;
            node.propose(2);
            let_tasks_run().await;
            assert_eq!(node.applied(), 2);
            node.storage.log.resume();
            node.check_and_stop().await;
        });
    }
}

#[test]
fn a_failed_write_makes_the_entries_in_flight_uncertain() {
    for closes in [false, true] {
        Glommio::run(async move {
            let mut node = Node::start().await;
            node.storage.log.stall();
            node.propose(2);
            if closes {
                node.group.raft.core();
                let_tasks_run().await;
            }
            node.storage.log.poison("disk on fire");
            node.storage.log.resume();
            wait_until(|| (node.group.status().has_failed).then_some(())).await;
            node.group.stop().await;
            let mut failures = node.applier.events();
            failures.retain(|event| matches!(event, Event::Failed(..)));
            let expected = [2, 3].map(|tag| Event::Failed(tag, Unavailable::Uncertain));
            assert_eq!((node.applied(), &failures[..]), (2, &expected[..]));
        });
    }
}

#[test]
fn a_panic_in_apply_poisons_the_group() {
    Glommio::run(async {
        let mut node = Node::start().await;
        *node.applier.poison_pill.borrow_mut() = Some(payload(2));
        node.propose(1);
        let lost = Event::Failed(2, Unavailable::Uncertain);
        assert!(node.applier.events().contains(&lost));
        assert!(node.group.failure().unwrap().contains("poison pill"));
        assert_eq!(node.group.state().role, Role::Down);
        wait_until(|| (node.group.status().has_failed).then_some(())).await;
        node.group.stop().await;
    });
}

#[test]
fn entries_wait_for_the_appliers_capacity() {
    Glommio::run(async {
        let mut node = Node::start().await;
        node.applier.is_full.set(true);
        node.propose(3);
        for _ in 0..100 {
            crate::rt::yield_now().await;
        }
        assert_eq!(node.applied(), 2);
        node.applier.is_full.set(false);
        node.open_fast_path().await;
        node.check_and_stop().await;
    });
}

#[test]
fn a_membership_change_and_an_election_follow_the_entries_in_flight() {
    Glommio::run(async {
        let mut node = Node::start().await;
        node.propose(5);
        let moved = Member::new(1, "127.0.0.1:7001");
        node.group.update_member(moved.clone()).await.unwrap();
        assert_eq!(node.group.state().voters, [moved]);
        node.open_fast_path().await;

        let term = node.group.state().term;
        node.group.raft.core().trigger().elect(false).await.unwrap();
        let_tasks_run().await;
        wait_until(|| node.group.status().is_single_node.then_some(())).await;
        assert!(node.group.state().term >= term);
        node.open_fast_path().await;
        node.check_and_stop().await;
    });
}

#[test]
fn a_group_with_a_learner_has_no_fast_path() {
    Glommio::run(async {
        let mut node = Node::start().await;
        let learner = Member::new(2, "127.0.0.1:7002");
        node.group.add_learner(learner).await.unwrap();
        for _ in 0..3 {
            node.propose(1);
            assert_eq!(node.applied(), node.proposed - 1);
            node.wait_until_applied().await;
        }
        node.group.stop().await;
    });
}

#[test]
fn a_checkpoint_of_unannounced_entries_purges_them() {
    Glommio::run(async {
        let mut node = Node::start().await;
        node.propose(20);
        let index = Some(node.group.checkpoint().await.unwrap().position.index);
        assert_eq!(index, node.group.applied_index());
        wait_until(|| (node.group.state().purged_index == index).then_some(())).await;
        node.open_fast_path().await;
        node.check_and_stop().await;
    });
}

#[test]
fn a_fragmented_payload_keeps_its_place() {
    Glommio::run(async {
        let mut node = Node::start().await;
        let large = Bytes::from(vec![7; 2 * PROPOSAL_PART_BYTES + 1]);
        node.group.propose(2, large.clone(), true).unwrap();
        node.proposed += 1;
        node.open_fast_path().await;
        let expected = [payload(0), payload(1), large, payload(3), payload(4)];
        assert_eq!(node.applier.state(), expected);
        node.group.stop().await;
    });
}

#[test]
fn a_wait_for_an_index_sees_the_entries_of_the_fast_path() {
    Glommio::run(async {
        let mut node = Node::start().await;
        let (group, index) = (node.group.clone(), node.group.last_index() + 6);
        let deadline = Instant::now() + Duration::from_secs(60);
        let propose = async {
            for _ in 0..6 {
                let_tasks_run().await;
                node.propose(1);
            }
        };
        let (waited, ()) = futures::join!(group.wait_applied(index, deadline), propose);
        assert_eq!(waited, Ok(()));
        node.check_and_stop().await;
    });
}
