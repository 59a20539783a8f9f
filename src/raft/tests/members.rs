//! Tests Raft membership changes and leadership transfers.

use std::pin::pin;
use std::time::{Duration, Instant};

use futures::future::{join, select};
use openraft::AsyncRuntime;

use super::clock;
use super::lan::LinkFaults;
use super::nodes::{Cluster, LEASE, Node, member, payloads, propose, wait_until};
use crate::base::error::Unavailable;
use crate::raft::runtime::Glommio;
use crate::raft::{Member, MembershipChangeError, Role};

fn voters(node: &Node) -> Vec<u64> {
    let members = node.group.state().members;
    let voters = members.iter().filter(|state| state.is_voter);
    voters.map(|state| state.member.id).collect()
}

fn member_ids(node: &Node) -> Vec<u64> {
    let members = node.group.state().members;
    members.iter().map(|state| state.member.id).collect()
}

#[test]
fn a_group_grows_from_one_node_to_three_and_shrinks_back_to_one() {
    clock::run(async {
        let mut cluster = Cluster::with_voters(1).await;
        propose(cluster.wait_for_leader(|_| true).await, 0..20).await;
        cluster.start_unjoined(2).await;
        cluster.start_unjoined(3).await;
        let first = cluster.node(1);
        for id in [2, 3] {
            first
                .group
                .add_learner(member(id))
                .await
                .expect("the learner is added");
            assert_eq!(member_ids(first).len() as u64, id);
            assert!(!voters(first).contains(&id));
            first
                .group
                .promote(id)
                .await
                .expect("the learner is promoted");
            first
                .group
                .promote(id)
                .await
                .expect("promoting a voter succeeds");
        }
        assert_eq!(voters(first), [1, 2, 3]);
        propose(first, 20..30).await;
        cluster.wait_converged(&payloads(0..30)).await;
        wait_until(|| (cluster.node(3).group.state().role == Role::Follower).then_some(())).await;

        // The others continue without the first node.
        cluster.lan.isolate(1);
        let next = cluster.wait_for_leader(|id| id != 1).await;
        propose(next, 30..35).await;
        cluster.lan.heal(1);
        cluster.wait_converged(&payloads(0..35)).await;

        let leader = cluster.wait_for_leader(|id| id == next.id).await;
        for other in cluster.others(leader.id) {
            leader
                .group
                .remove(other.id)
                .await
                .expect("the member is removed");
        }
        assert_eq!(
            (voters(leader), member_ids(leader)),
            (vec![leader.id], vec![leader.id])
        );
        assert!(leader.group.has_quorum());
        propose(leader, 35..40).await;
        let last = leader.group.remove(leader.id).await;
        assert!(
            matches!(last, Err(MembershipChangeError::Invalid(_))),
            "{last:?}"
        );
        cluster.stop().await;
    });
}

#[test]
fn heartbeats_are_sent_only_while_there_are_other_members() {
    clock::run(async {
        let mut cluster = Cluster::with_voters(1).await;
        cluster.wait_for_leader(|_| true).await;
        cluster.start_unjoined(2).await;
        let first = cluster.node(1);
        Glommio::sleep(LEASE).await;
        assert_eq!(cluster.lan.request_count("append"), 0);
        first
            .group
            .add_learner(member(2))
            .await
            .expect("the learner is added");
        let added = cluster.lan.request_count("append");
        Glommio::sleep(LEASE).await;
        let heartbeats = cluster.lan.request_count("append") - added;
        assert!(
            (3..=12).contains(&heartbeats),
            "{heartbeats} heartbeats in {LEASE:?}"
        );
        first.group.remove(2).await.expect("the member is removed");
        Glommio::sleep(LEASE / 2).await;
        let removed = cluster.lan.request_count("append");
        Glommio::sleep(LEASE).await;
        assert_eq!(cluster.lan.request_count("append"), removed);
        cluster.stop().await;
    });
}

#[test]
fn initialize_on_one_node_bootstraps_the_others() {
    clock::run(async {
        let mut cluster = Cluster::with_voters(0).await;
        for id in 1..=3 {
            cluster.start_unjoined(id).await;
        }
        Glommio::sleep(LEASE * 2).await;
        assert!(cluster.nodes.iter().all(|node| !node.group.is_leader()));
        let initial: Vec<Member> = (1..=3).map(member).collect();
        let without_self = cluster.node(1).group.initialize(&initial[1..]).await;
        assert!(matches!(
            without_self,
            Err(MembershipChangeError::Invalid(_))
        ));
        let initialized = cluster.node(2).group.initialize(&initial).await;
        initialized.expect("the node is not initialized yet");
        propose(cluster.wait_for_leader(|_| true).await, 0..5).await;
        cluster.wait_converged(&payloads(0..5)).await;
        let again = cluster.node(1).group.initialize(&initial).await;
        assert!(matches!(again, Err(MembershipChangeError::Invalid(_))));
        cluster.stop().await;
    });
}

#[test]
fn invalid_membership_changes_are_rejected_without_effect() {
    clock::run(async {
        let cluster = Cluster::start().await;
        let leader = cluster.wait_for_leader(|_| true).await;
        let (me, other) = (leader.id, cluster.others(leader.id)[0]);
        propose(leader, 0..1).await;
        let group = &leader.group;
        let before = group.state().last_index;
        let refusals = [
            group.promote(9).await,
            group.demote(9).await,
            group.remove(9).await,
            group.add_learner(Member::new(9, member(me).address)).await,
            group.add_learner(Member::new(me, "elsewhere")).await,
            group.update_member(member(9)).await,
            group.transfer_leadership(Some(9)).await.map(|_| ()),
            group.transfer_leadership(Some(me)).await.map(|_| ()),
        ];
        for refusal in refusals {
            assert!(
                matches!(refusal, Err(MembershipChangeError::Invalid(_))),
                "{refusal:?}"
            );
        }
        group
            .add_learner(member(other.id))
            .await
            .expect("adding an existing member succeeds");
        assert_eq!(group.state().last_index, before);

        let not_leader = Unavailable::NotLeader {
            leader: me,
            address: member(me).address,
        };
        let follower = other.group.promote(me).await;
        assert_eq!(follower, Err(not_leader.into()));
        cluster.stop().await;
    });
}

#[test]
fn a_concurrent_membership_change_fails_as_busy() {
    clock::run(async {
        let mut cluster = Cluster::start().await;
        cluster.start_unjoined(4).await;
        let leader = cluster.wait_for_leader(|_| true).await;
        propose(leader, 0..1).await;
        let both = join(
            leader.group.add_learner(member(4)),
            leader.group.transfer_leadership(None),
        );
        let (first, second) = both.await;
        first.expect("the first change succeeds");
        assert!(matches!(
            second,
            Err(MembershipChangeError::Unavailable(Unavailable::Busy(_)))
        ));
        cluster.stop().await;
    });
}

#[test]
fn a_learner_is_promoted_only_once_it_has_caught_up() {
    clock::run(async {
        let mut cluster = Cluster::start().await;
        cluster.start_unjoined(4).await;
        let leader = cluster.wait_for_leader(|_| true).await;
        propose(leader, 0..200).await;
        cluster.lan.isolate(4);
        leader
            .group
            .add_learner(member(4))
            .await
            .expect("the learner is added");
        let started = Instant::now();
        let early = leader.group.promote_with_timeout(4, LEASE).await;
        let Err(MembershipChangeError::Timeout(reason)) = early else {
            panic!("{early:?}");
        };
        assert!(
            reason.contains("node 4 has not caught up: it has nothing"),
            "{reason}"
        );
        assert!(started.elapsed() >= LEASE);
        assert_eq!(voters(leader), [1, 2, 3]);

        cluster.lan.heal(4);
        leader
            .group
            .promote(4)
            .await
            .expect("the learner catches up after healing");
        assert_eq!(voters(leader), [1, 2, 3, 4]);
        let state = leader.group.state();
        let fourth = &state.members[3];
        assert!(fourth.is_reachable && fourth.matched_index >= Some(200));
        cluster.stop().await;
    });
}

#[test]
fn removing_the_leader_transfers_leadership_first() {
    clock::run(async {
        let cluster = Cluster::start().await;
        let old = cluster.wait_for_leader(|_| true).await;
        propose(old, 0..10).await;
        let result = old.group.remove(old.id).await;
        let Err(MembershipChangeError::Unavailable(Unavailable::NotLeader { leader, address })) =
            result
        else {
            panic!("{result:?}");
        };
        assert_ne!(leader, old.id);
        assert_eq!(address, member(leader).address);
        let new = cluster.wait_for_leader(|id| id == leader).await;
        // A new leader refuses changes until a quorum has acknowledged it.
        wait_until(|| new.group.has_quorum().then_some(())).await;
        // Delay the messages to the old leader, so that it receives the membership change long after the other nodes.
        let delay = LEASE / 8;
        let slow = LinkFaults {
            delay,
            ..LinkFaults::default()
        };
        cluster.lan.set_faults(new.id, old.id, slow);
        new.group
            .remove(old.id)
            .await
            .expect("the member is removed");
        assert!(!member_ids(new).contains(&old.id));
        propose(new, 10..20).await;
        // The old leader has learned of its demotion, and does not campaign.
        assert_eq!(old.group.state().role, Role::Learner);
        let term = new.group.state().term;
        Glommio::sleep(LEASE * 4).await;
        assert_eq!(new.group.state().term, term);
        assert!(new.group.is_leader());
        cluster.stop().await;
    });
}

#[test]
fn a_node_removed_while_isolated_does_not_disrupt_the_group() {
    clock::run(async {
        let cluster = Cluster::start().await;
        let leader = cluster.wait_for_leader(|_| true).await;
        propose(leader, 0..10).await;
        let removed = cluster.others(leader.id)[0];
        cluster.lan.isolate(removed.id);
        leader
            .group
            .remove(removed.id)
            .await
            .expect("the member is removed");
        propose(leader, 10..20).await;
        let term = leader.group.state().term;
        Glommio::sleep(LEASE * 3).await;
        cluster.lan.heal(removed.id);
        // The removed node still considers itself a voter, and requests pre-votes.
        let pre_votes = cluster.lan.request_count("pre-vote");
        wait_until(|| (cluster.lan.request_count("pre-vote") > pre_votes + 2).then_some(())).await;
        propose(leader, 20..30).await;
        assert!(leader.group.is_leader());
        assert_eq!(leader.group.state().term, term);

        // The removed node does not win the election during a leadership transfer either.
        leader
            .group
            .transfer_leadership(None)
            .await
            .expect("the transfer succeeds");
        let next = cluster
            .wait_for_leader(|id| id != leader.id && id != removed.id)
            .await;
        propose(next, 30..40).await;
        assert!(!removed.group.is_leader());
        cluster.stop().await;
    });
}

#[test]
fn a_leadership_transfer_picks_the_most_caught_up_voter_and_loses_no_write() {
    clock::run(async {
        let cluster = Cluster::start().await;
        let old = cluster.wait_for_leader(|_| true).await;
        let (near, far) = (cluster.others(old.id)[0], cluster.others(old.id)[1]);
        let delay = LEASE / 8;
        cluster.lan.set_faults(
            old.id,
            far.id,
            LinkFaults {
                delay,
                ..LinkFaults::default()
            },
        );
        propose(old, 0..50).await;
        let known = near.group.leadership();
        let (new, seen) = join(
            old.group.transfer_leadership(None),
            near.group.wait_leadership_change(known),
        )
        .await;
        assert_eq!(new.expect("the transfer succeeds"), member(near.id));
        assert!(seen.expect("the group runs").term > known.term);
        assert_eq!(near.group.leader(), Some(member(near.id)));
        propose(near, 50..60).await;
        cluster.wait_converged(&payloads(0..60)).await;

        // Transfer leadership to a specific node while writes arrive. Each write must be either rejected or applied;
        // none may end with an unknown outcome.
        let delay = LEASE / 40;
        let slow = LinkFaults {
            delay,
            ..LinkFaults::default()
        };
        cluster.lan.set_faults(near.id, old.id, slow);
        let mut refused = 0;
        let pushing = async {
            for tag in 100..400 {
                let payload = payloads(tag..tag + 1).remove(0);
                refused += u64::from(near.group.propose(tag, payload, true).is_err());
                Glommio::sleep(Duration::from_micros(500)).await;
            }
        };
        let transferring = async {
            Glommio::sleep(delay * 4).await;
            near.group.transfer_leadership(Some(old.id)).await
        };
        let (_, new) = join(pushing, transferring).await;
        assert_eq!(new.expect("the transfer succeeds").id, old.id);
        assert!(refused < 300);
        let finished = || {
            (100..400)
                .filter(|tag| near.proposal_outcome(*tag).is_some())
                .count() as u64
        };
        wait_until(|| (finished() == 300 - refused).then_some(())).await;
        let uncertain = |tag: &u64| {
            let event = near.proposal_outcome(*tag);
            matches!(event, Some(super::Event::Failed(_, Unavailable::Uncertain)))
        };
        assert_eq!((100..400).filter(uncertain).count(), 0);
        cluster.stop().await;
    });
}

/// A restarted node may be barred from voting for a while, even for itself. It cannot become leader during that time.
#[test]
fn a_leadership_transfer_waits_until_a_successor_may_vote() {
    clock::run(async {
        let cluster = Cluster::start().await;
        let old = cluster.wait_for_leader(|_| true).await;
        let others = cluster.others(old.id);
        others
            .iter()
            .for_each(|other| other.group.set_may_vote(false));
        let allow_votes = async {
            Glommio::sleep(LEASE).await;
            others
                .iter()
                .for_each(|other| other.group.set_may_vote(true));
        };
        let (new, ()) = join(old.group.transfer_leadership(None), allow_votes).await;
        assert_ne!(new.expect("the transfer succeeds").id, old.id);
        cluster.stop().await;
    });
}

#[test]
fn a_leadership_transfer_to_an_unreachable_voter_times_out_and_keeps_the_leader() {
    clock::run(async {
        let cluster = Cluster::start().await;
        let leader = cluster.wait_for_leader(|_| true).await;
        let isolated = cluster.others(leader.id)[0];
        cluster.lan.isolate(isolated.id);
        Glommio::sleep(LEASE * 2).await;
        let refused = leader.group.transfer_leadership(Some(isolated.id)).await;
        assert!(
            matches!(refused, Err(MembershipChangeError::Timeout(_))),
            "{refused:?}"
        );
        propose(leader, 0..5).await;
        // With one voter isolated, demoting the other would leave no reachable quorum.
        let other = cluster.others(leader.id)[1];
        let refused = leader.group.demote(other.id).await;
        assert!(
            matches!(refused, Err(MembershipChangeError::Timeout(_))),
            "{refused:?}"
        );
        leader
            .group
            .demote(isolated.id)
            .await
            .expect("the voter is demoted");
        propose(leader, 5..10).await;
        cluster.stop().await;
    });
}

#[test]
fn a_member_that_moved_is_reached_at_its_new_address() {
    clock::run(async {
        let cluster = Cluster::start().await;
        let leader = cluster.wait_for_leader(|_| true).await;
        propose(leader, 0..5).await;
        let moved = cluster.others(leader.id)[0];
        cluster.lan.connect(moved.id, "elsewhere", &moved.group);
        let member = Member::new(moved.id, "elsewhere");
        leader
            .group
            .update_member(member.clone())
            .await
            .expect("the address is updated");
        propose(leader, 5..10).await;
        cluster.wait_converged(&payloads(0..10)).await;
        wait_until(|| {
            let states = leader.group.state().members;
            let state = states.into_iter().find(|state| state.member == member)?;
            state.is_reachable.then_some(())
        })
        .await;
        cluster.stop().await;
    });
}

#[test]
fn the_next_leader_completes_an_abandoned_joint_configuration() {
    clock::run(async {
        let mut cluster = Cluster::start().await;
        cluster.start_unjoined(4).await;
        let old = cluster.wait_for_leader(|_| true).await;
        propose(old, 0..5).await;
        old.group
            .add_learner(member(4))
            .await
            .expect("the learner is added");
        let delay = LEASE / 10;
        for other in cluster.others(old.id) {
            cluster.lan.set_faults(
                old.id,
                other.id,
                LinkFaults {
                    delay,
                    ..LinkFaults::default()
                },
            );
            cluster.lan.set_faults(
                other.id,
                old.id,
                LinkFaults {
                    delay,
                    ..LinkFaults::default()
                },
            );
        }
        let change = old.group.promote(4);
        let cut = async {
            wait_until(|| old.group.state().is_joint.then_some(())).await;
            let log = &old.log;
            let length = log.records().len();
            let others = cluster.others(old.id);
            wait_until(|| {
                others
                    .iter()
                    .all(|node| node.log.records().len() >= length)
                    .then_some(())
            })
            .await;
            cluster.lan.isolate(old.id);
        };
        let completed = async {
            cut.await;
            let next = cluster.wait_for_leader(|id| id != old.id).await;
            wait_until(|| (!next.group.state().is_joint).then_some(())).await;
            assert_eq!(voters(next), [1, 2, 3, 4]);
            cluster.lan.heal(old.id);
            next
        };
        let (changed, next) = join(change, completed).await;
        let unknown = Err(MembershipChangeError::Unavailable(Unavailable::Uncertain));
        assert!(changed.is_ok() || changed == unknown, "{changed:?}");
        propose(next, 5..10).await;
        cluster.wait_converged(&payloads(0..10)).await;
        cluster.stop().await;
    });
}

#[test]
fn a_retried_membership_change_does_not_succeed_while_its_entry_is_uncommitted() {
    clock::run(async {
        let mut cluster = Cluster::start().await;
        cluster.start_unjoined(4).await;
        let old = cluster.wait_for_leader(|_| true).await;
        propose(old, 0..5).await;
        cluster.lan.isolate(old.id);
        // Abandon the first attempt once its entry is appended, as a caller does after a timeout.
        let appended = wait_until(|| member_ids(old).contains(&4).then_some(()));
        select(pin!(old.group.add_learner(member(4))), pin!(appended)).await;
        let group = &old.group;
        let (added, replaced) = (group.add_learner(member(4)), group.update_member(member(4)));
        let uncertain = Err(MembershipChangeError::Unavailable(Unavailable::Uncertain));
        assert_eq!(added.await, uncertain);
        assert!(replaced.await.is_err() && group.demote(4).await.is_err());

        let next = cluster.wait_for_leader(|id| id != old.id).await;
        assert_eq!(member_ids(next), [1, 2, 3]);
        cluster.lan.heal(old.id);
        propose(next, 5..10).await;
        for _ in 0..2 {
            next.group
                .add_learner(member(4))
                .await
                .expect("the learner is added");
        }
        cluster.wait_converged(&payloads(0..10)).await;
        cluster.stop().await;
    });
}

#[test]
fn replace_member_is_atomic_and_rejected_for_a_member_moving_to_a_new_group() {
    clock::run(async {
        let cluster = Cluster::start().await;
        let leader = cluster.wait_for_leader(|_| true).await;
        let group = &leader.group;
        let replacement = |id, old| Member { id, ..member(old) };
        group
            .add_learner(member(4))
            .await
            .expect("the learner is added");
        assert!(group.replace_member(4, replacement(5, 9)).await.is_err());
        let before = group.last_index();
        group
            .replace_member(4, replacement(5, 4))
            .await
            .expect("the member is replaced");
        wait_until(|| (member_ids(leader) == [1, 2, 3, 5]).then_some(())).await;
        assert_eq!(
            group.last_index(),
            before + 1,
            "replacing a member takes one log entry"
        );

        group
            .split(&[5], 8192, None)
            .await
            .expect("the group split starts");
        let leaving = MembershipChangeError::Invalid("node 5 is leaving for group 8192".into());
        assert_eq!(
            group.replace_member(5, replacement(6, 4)).await,
            Err(leaving)
        );
        assert_eq!(member_ids(leader), [1, 2, 3, 5]);
        cluster.stop().await;
    });
}
