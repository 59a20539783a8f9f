//! Tests Raft groups with a witness: a voter that stores log ids but no payloads. With two data nodes and a witness,
//! losing any one node loses no committed entry.

use futures::future::join;
use openraft::AsyncRuntime;
use openraft::raft::VoteRequest;

use super::Event;
use super::clock;
use super::nodes::{Cluster, LEASE, Node, member, payloads, propose, wait_until};
use crate::raft::runtime::Glommio;
use crate::raft::types::{KIND_ID_ONLY, LogId, Vote};
use crate::raft::{Member, MembershipChangeError};

const WITNESS: u64 = 3;

fn two_data_nodes_and_witness() -> Vec<Member> {
    let witness = |id| Member {
        is_witness: id == WITNESS,
        ..member(id)
    };
    (1..=3).map(witness).collect()
}

/// Waits for a leader, and returns it with the other data node.
async fn wait_for_leader_and_follower(cluster: &Cluster) -> (&Node, &Node) {
    let leader = cluster.wait_for_leader(|_| true).await;
    (leader, cluster.node(WITNESS - leader.id))
}

/// Waits until both data nodes have applied `count` payloads.
async fn wait_converged(cluster: &Cluster, count: u64) {
    let expected = payloads(0..count);
    let have = |id: u64| cluster.node(id).applier.state() == expected;
    wait_until(|| (have(1) && have(2)).then_some(())).await;
}

#[test]
fn two_data_nodes_and_a_witness_survive_any_single_failure() {
    clock::run(async {
        let cluster = Cluster::with_members(&two_data_nodes_and_witness()).await;
        let mut count = 0;
        for _ in 0..3 {
            let (leader, follower) = wait_for_leader_and_follower(&cluster).await;
            for lost in [WITNESS, follower.id, leader.id] {
                // The previously isolated node may still be catching up.
                wait_converged(&cluster, count).await;
                cluster.lan.isolate(lost);
                let leader = cluster.wait_for_leader(|id| id != lost).await;
                propose(leader, count..count + 20).await;
                count += 20;
                cluster.lan.heal(lost);
            }
            wait_converged(&cluster, count).await;
        }
        let witness = cluster.node(WITNESS);
        let has_all = || witness.group.log_end() == cluster.node(1).group.log_end();
        wait_until(|| has_all().then_some(())).await;
        let records = witness.log.records();
        let id_records = records.iter().filter(|one| one.kind == KIND_ID_ONLY);
        assert!(id_records.clone().count() >= count as usize);
        assert!(id_records.clone().all(|record| record.payload.is_empty()));
        let events = witness.applier.events();
        let is_skipped = |event: &Event| matches!(event, Event::Skipped(_));
        assert!(events.iter().all(is_skipped), "{events:?}");
        cluster.stop().await;
    });
}

#[test]
fn a_witness_rejects_a_candidate_that_lacks_committed_entries() {
    clock::run(async {
        let cluster = Cluster::with_members(&two_data_nodes_and_witness()).await;
        let (leader, follower) = wait_for_leader_and_follower(&cluster).await;
        propose(leader, 0..5).await;
        wait_converged(&cluster, 5).await;
        cluster.lan.isolate(follower.id);
        // The witness replaces the isolated follower in the quorum.
        propose(leader, 5..10).await;
        cluster.lan.isolate(leader.id);
        cluster.lan.heal(follower.id);
        cluster.lan.partition(&[leader.id], &[follower.id, WITNESS]);
        Glommio::sleep(6 * LEASE).await;
        assert!(
            !follower.group.is_leader(),
            "the follower lacks committed entries"
        );
        assert!(!cluster.node(WITNESS).group.is_leader());
        cluster.lan.heal(leader.id);
        wait_converged(&cluster, 10).await;
        propose(cluster.wait_for_leader(|_| true).await, 10..15).await;
        wait_converged(&cluster, 15).await;
        cluster.stop().await;
    });
}

#[test]
fn a_stopping_leader_waits_for_a_follower_that_lags_behind_the_witness() {
    clock::run(async {
        let cluster = Cluster::with_members(&two_data_nodes_and_witness()).await;
        let (leader, follower) = wait_for_leader_and_follower(&cluster).await;
        cluster.lan.isolate(follower.id);
        propose(leader, 0..5).await;
        // The replication backoff reaches its maximum.
        Glommio::sleep(3 * LEASE).await;
        let leader = cluster.wait_for_leader(|id| id != follower.id).await;
        propose(leader, 5..10).await;
        cluster.lan.heal(follower.id);
        leader.group.prepare_shutdown().await;
        cluster.lan.isolate(leader.id);
        propose(cluster.wait_for_leader(|id| id != leader.id).await, 10..15).await;
        cluster.lan.heal(leader.id);
        wait_converged(&cluster, 15).await;
        cluster.stop().await;
    });
}

#[test]
fn a_leadership_transfer_fails_when_the_old_leader_is_re_elected() {
    clock::run(async {
        let cluster = Cluster::with_members(&two_data_nodes_and_witness()).await;
        let (leader, follower) = wait_for_leader_and_follower(&cluster).await;
        propose(leader, 0..5).await;
        wait_converged(&cluster, 5).await;
        cluster.lan.isolate_on_next_message("transfer", follower.id);
        let has_started = || cluster.lan.request_count("transfer") > 0;
        let transfer = async {
            // On a busy machine, the transfer may fail before it starts.
            loop {
                let outcome = leader.group.transfer_leadership(Some(follower.id)).await;
                if has_started() {
                    return outcome;
                }
            }
        };
        // Simulate a transfer target that sends its vote request and then becomes unreachable.
        let campaign = async {
            wait_until(|| has_started().then_some(())).await;
            let term = leader.group.status().term;
            let request = VoteRequest {
                vote: Vote::new(term + 1, follower.id),
                last_log_id: leader.group.log_end().map(LogId::from),
                leadership_transfer_from: Some(Vote::new_committed(term, leader.id)),
            };
            let response = leader.group.handle_vote(request).await.unwrap();
            assert!(response.vote_granted);
        };
        let error = join(transfer, campaign).await.0.unwrap_err().to_string();
        assert!(error.contains("re-elected"), "{error}");
        propose(leader, 5..10).await;
        cluster.lan.heal(follower.id);
        wait_converged(&cluster, 10).await;
        cluster.stop().await;
    });
}

#[test]
fn a_leader_is_re_elected_if_its_transfer_target_becomes_unreachable() {
    clock::run(async {
        let cluster = Cluster::with_members(&two_data_nodes_and_witness()).await;
        let (leader, follower) = wait_for_leader_and_follower(&cluster).await;
        propose(leader, 0..5).await;
        wait_converged(&cluster, 5).await;
        cluster.lan.isolate_on_next_message("transfer", follower.id);
        let term = leader.group.status().term;
        // On a busy machine, the transfer may fail before it starts.
        while cluster.lan.request_count("transfer") == 0 {
            let result = leader.group.transfer_leadership(Some(follower.id)).await;
            assert!(
                matches!(result, Err(MembershipChangeError::Timeout(_))),
                "{result:?}"
            );
        }
        let leads_again = || leader.group.is_leader() && leader.group.status().term > term;
        wait_until(|| leads_again().then_some(())).await;
        propose(leader, 5..10).await;
        cluster.lan.heal(follower.id);
        wait_converged(&cluster, 10).await;
        cluster.stop().await;
    });
}

#[test]
fn witnesses_cannot_lead_or_outnumber_data_voters() {
    clock::run(async {
        let mut cluster = Cluster::with_members(&two_data_nodes_and_witness()).await;
        cluster.start_unjoined(4).await;
        let (leader, follower) = wait_for_leader_and_follower(&cluster).await;
        propose(leader, 0..5).await;
        let (group, other) = (&leader.group, follower.id);
        let refused = group.transfer_leadership(Some(WITNESS)).await;
        assert!(
            matches!(refused, Err(MembershipChangeError::Invalid(_))),
            "{refused:?}"
        );
        // With a second witness, removing a data voter would leave more witnesses than data voters.
        let second = Member {
            is_witness: true,
            ..member(4)
        };
        group
            .add_learner(second.clone())
            .await
            .expect("the learner is added");
        let with_data = Member {
            is_witness: false,
            ..second
        };
        let refused = group.update_member(with_data).await;
        assert!(
            matches!(refused, Err(MembershipChangeError::Invalid(_))),
            "{refused:?}"
        );
        group.promote(4).await.expect("two of four are witnesses");
        let refused = group.remove(other).await;
        assert!(
            matches!(refused, Err(MembershipChangeError::Invalid(_))),
            "{refused:?}"
        );
        group
            .remove(4)
            .await
            .expect("the second witness is removed");
        let next = group
            .transfer_leadership(None)
            .await
            .expect("the other data node takes over");
        assert_eq!(next.id, other);
        cluster.stop().await;
    });
}

#[test]
fn commits_continue_when_a_minority_zone_is_lost() {
    clock::run(async {
        let zones = (1..=3).map(|id| Member {
            zone: if id == 3 { "small" } else { "large" }.to_string(),
            ..member(id)
        });
        let cluster = Cluster::with_members(&zones.collect::<Vec<_>>()).await;
        let leader = cluster.wait_for_leader(|_| true).await;
        propose(leader, 0..20).await;
        cluster.lan.isolate(3);
        let leader = cluster.wait_for_leader(|id| id != 3).await;
        propose(leader, 20..40).await;
        cluster.lan.heal(3);
        cluster.wait_converged(&payloads(0..40)).await;
        cluster.stop().await;
    });
}
