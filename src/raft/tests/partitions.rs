//! Tests proposals, reads and leadership of a Raft group under network partitions.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::join_all;
use openraft::{AsyncRuntime, ReadPolicy};

use super::Event;
use super::clock;
use super::lan::LinkFaults;
use super::nodes::{Cluster, LEASE, member, payloads, propose, wait_until};
use crate::base::error::Unavailable;
use crate::raft::runtime::Glommio;
use crate::raft::{Group, MemberProgress};

/// `Some` if the node has had contact with a leader within one lease period and sees a quorum. For `wait_until`.
fn check_recent_leader_contact(group: &Group) -> Option<()> {
    let is_recent = group.last_contact_ms()? < LEASE.as_millis() as u64;
    (is_recent && group.has_quorum()).then_some(())
}

#[test]
fn a_deposed_leaders_proposal_stays_pending_then_fails_as_uncertain_once_truncated() {
    clock::run(async {
        let cluster = Cluster::start().await;
        let old = cluster.wait_for_leader(|_| true).await;
        propose(old, 0..10).await;
        cluster.lan.isolate(old.id);
        // The old leader accepts the proposal, because its lease is still valid. No other node gets the entry, so its
        // outcome is undecided.
        old.group
            .propose(900, Bytes::from_static(b"lost"), true)
            .expect("the old leader still accepts proposals");
        let new = cluster.wait_for_leader(|id| id != old.id).await;
        propose(new, 10..20).await;
        assert_eq!(old.proposal_outcome(900), None);
        // After its lease expires, the old leader rejects proposals immediately.
        wait_until(|| (!old.group.has_quorum()).then_some(())).await;
        assert_eq!(old.propose_and_wait(901).await, Err(Unavailable::NoLeader));

        cluster.lan.heal(old.id);
        cluster.wait_converged(&payloads(0..20)).await;
        let unknown = Event::Failed(900, Unavailable::Uncertain);
        assert_eq!(wait_until(|| old.proposal_outcome(900)).await, unknown);
        let not_leader = Unavailable::NotLeader {
            leader: new.id,
            address: member(new.id).address,
        };
        assert_eq!(old.propose_and_wait(902).await, Err(not_leader));
        cluster.stop().await;
    });
}

#[test]
fn a_deposed_leaders_proposal_is_applied_if_the_next_leader_commits_it() {
    clock::run(async {
        let cluster = Cluster::start().await;
        let old = cluster.wait_for_leader(|_| true).await;
        propose(old, 0..10).await;
        // Cut the links from the followers to the leader: the followers get the entry, but the leader gets no acks.
        let others = cluster.others(old.id);
        for other in &others {
            cluster.lan.cut_link(other.id, old.id);
        }
        let length = old.log.records().len();
        old.group
            .propose(900, payloads(10..11).remove(0), true)
            .expect("the old leader still accepts proposals");
        let replicated = || others.iter().any(|node| node.log.records().len() > length);
        wait_until(|| replicated().then_some(())).await;
        cluster.lan.isolate(old.id);
        assert_eq!(old.proposal_outcome(900), None);
        let new = cluster.wait_for_leader(|id| id != old.id).await;
        propose(new, 11..20).await;
        assert_eq!(
            old.proposal_outcome(900),
            None,
            "the outcome is still unknown"
        );

        cluster.lan.heal(old.id);
        cluster.wait_converged(&payloads(0..20)).await;
        let event = wait_until(|| old.proposal_outcome(900)).await;
        assert!(matches!(event, Event::Applied(..)), "{event:?}");
        cluster.stop().await;
    });
}

#[test]
fn an_isolated_leader_detects_quorum_loss_and_rejects_reads() {
    clock::run(async {
        let cluster = Cluster::start().await;
        let old = cluster.wait_for_leader(|_| true).await;
        propose(old, 0..10).await;
        assert_eq!(old.group.last_contact_ms(), Some(0));
        let other = cluster.others(old.id)[0];
        wait_until(|| check_recent_leader_contact(&other.group)).await;
        // Wait until a quorum has acknowledged a request sent after `started`.
        let started = Instant::now();
        let is_renewed = |progress: &MemberProgress| progress.last_acked > Some(started);
        wait_until(|| old.group.progress()?.into_iter().find(is_renewed)).await;

        cluster.lan.isolate(old.id);
        assert_eq!(old.group.read_index().await, Err(Unavailable::NoLeader));
        wait_until(|| (!old.group.has_quorum()).then_some(())).await;
        assert!(started.elapsed() >= LEASE);
        let new = cluster.wait_for_leader(|id| id != old.id).await;
        wait_until(|| new.group.has_quorum().then_some(())).await;
        let states = old.group.state().members;
        let reachable = states.iter().filter(|state| state.is_reachable);
        assert_eq!(
            reachable.count(),
            1,
            "only the old leader itself is reachable"
        );

        cluster.lan.heal(old.id);
        wait_until(|| check_recent_leader_contact(&old.group)).await;
        assert!(!old.group.is_leader());
        cluster.stop().await;
    });
}

#[test]
fn concurrent_reads_share_read_index_rounds() {
    clock::run(async {
        // No timer of the group fires during this test.
        let cluster = Cluster::without_timeouts().await;
        let leader = cluster.wait_for_leader(|_| true).await;
        propose(leader, 0..10).await;
        cluster.wait_converged(&payloads(0..10)).await;
        let before = cluster.lan.request_count("append");
        let reads = (0..500).map(|_| {
            leader
                .group
                .raft
                .core()
                .get_read_linearizer(ReadPolicy::ReadIndex)
        });
        assert!(join_all(reads).await.iter().all(Result::is_ok));
        let rounds = cluster.lan.request_count("append") - before;
        assert!((1..=12).contains(&rounds), "{rounds} requests");
        let indexes = join_all((0..500).map(|_| leader.group.read_index())).await;
        let acknowledged = leader.group.applied_index();
        assert!(indexes.into_iter().all(|index| index.ok() == acknowledged));
        cluster.stop().await;
    });
}

#[test]
fn a_follower_that_has_applied_the_read_index_sees_all_acknowledged_writes() {
    clock::run(async {
        let cluster = Cluster::start().await;
        let leader = cluster.wait_for_leader(|_| true).await;
        let follower = cluster.others(leader.id)[0];
        let delay = LEASE / 20;
        cluster.lan.set_faults(
            leader.id,
            follower.id,
            LinkFaults {
                delay,
                ..LinkFaults::default()
            },
        );
        for tag in 0..20 {
            leader
                .propose_and_wait(tag)
                .await
                .expect("a quorum is reachable");
            let index = leader
                .group
                .read_index()
                .await
                .expect("the node is the leader");
            let deadline = Instant::now() + Duration::from_secs(5);
            let waited = follower.group.wait_applied(index, deadline).await;
            waited.expect("the follower catches up");
            assert_eq!(follower.applier.state(), payloads(0..tag + 1));
        }
        let last = leader.group.applied_index().expect("the log has entries");
        let soon = Instant::now() + Duration::from_millis(20);
        let never = follower.group.wait_applied(last + 100, soon).await;
        assert!(matches!(never, Err(Unavailable::Busy(_))), "{never:?}");
        cluster.stop().await;
    });
}

#[test]
fn a_leader_that_can_send_but_not_receive_is_replaced() {
    clock::run(async {
        let cluster = Cluster::start().await;
        let old = cluster.wait_for_leader(|_| true).await;
        propose(old, 0..5).await;
        for other in cluster.others(old.id) {
            cluster.lan.cut_link(other.id, old.id);
        }
        let new = cluster.wait_for_leader(|id| id != old.id).await;
        propose(new, 5..10).await;
        cluster.lan.heal_all();
        cluster.wait_converged(&payloads(0..10)).await;
        cluster.stop().await;
    });
}

#[test]
fn a_partition_between_leader_and_one_follower_causes_no_election() {
    clock::run(async {
        let cluster = Cluster::start().await;
        let leader = cluster.wait_for_leader(|_| true).await;
        propose(leader, 0..5).await;
        let cut_off = cluster.others(leader.id)[0];
        cluster.lan.partition(&[leader.id], &[cut_off.id]);
        let term = leader.group.state().term;
        let mut next = 5;
        let deadline = Instant::now() + LEASE * 8;
        while Instant::now() < deadline {
            propose(leader, next..next + 1).await;
            next += 1;
            Glommio::sleep(LEASE / 10).await;
        }
        // The connected follower has a live leader, so it denies the pre-vote of the partitioned follower.
        assert_eq!(leader.group.state().term, term);
        cluster.lan.heal_all();
        cluster.wait_converged(&payloads(0..next)).await;
        cluster.stop().await;
    });
}

#[test]
fn a_lossy_and_slow_network_loses_no_acknowledged_write() {
    clock::run(async {
        let cluster = Cluster::start().await;
        cluster.wait_for_leader(|_| true).await;
        for from in 1..=3 {
            for to in 1..=3 {
                let delay = Duration::from_millis(from + to);
                let loss_percent = 10;
                cluster.lan.set_faults(
                    from,
                    to,
                    LinkFaults {
                        delay,
                        loss_percent,
                        ..LinkFaults::default()
                    },
                );
            }
        }
        let mut acknowledged = Vec::new();
        for tag in 0..60 {
            let leader = cluster.wait_for_leader(|_| true).await;
            if let Ok(index) = leader.propose_and_wait(tag).await {
                acknowledged.push((index, Bytes::from(format!("entry {tag}"))));
            }
        }
        assert!(acknowledged.len() > 30, "{}", acknowledged.len());
        cluster.lan.heal_all();
        let converged_state = || {
            let states = cluster.nodes.iter().map(|node| node.applier.state());
            let states: Vec<_> = states.collect();
            (states[0] == states[1] && states[1] == states[2]).then(|| states[0].clone())
        };
        let last = acknowledged
            .last()
            .expect("a write was acknowledged")
            .1
            .clone();
        let state = wait_until(|| converged_state().filter(|state| state.contains(&last))).await;
        for (_, payload) in &acknowledged {
            assert!(state.contains(payload), "{payload:?}");
        }
        cluster.stop().await;
    });
}
