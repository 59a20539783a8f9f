//! Reads by rounds, where an old answer comes late.

use std::time::{Duration, Instant};

use openraft::AsyncRuntime;

use super::lan::Way;
use super::nodes::{Cluster, LEASE, Node, payloads, propose, until};
use crate::error::Unavailable;
use crate::raft::runtime::Glommio;
use crate::raft::types::{LeaderId, Vote};
use crate::raft::{Allegiance, MemberCopy};

/// A leader whose disk holds an entry back that both others have; one has said so, the other's
/// answer is on its way for long.
struct Scene {
    cluster: Cluster,
    leader: u64,
    told: u64,
    late: u64,
    /// The entry that the disk holds back.
    index: u64,
}

impl Scene {
    async fn set() -> Self {
        let cluster = Cluster::start().await;
        let leader = cluster.leader(|_| true).await;
        let (told, late) = match cluster.others(leader.id)[..] {
            [told, late] => (told, late),
            _ => unreachable!("three nodes"),
        };
        propose(leader, 0..5).await;
        cluster.agree(&payloads(0..5)).await;
        // It goes on voting, and never campaigns.
        late.group.leave().await;
        cluster.lan.hold_answers(late.id, leader.id);
        leader.log.stall();
        let last = |node: &Node| node.log.records().last().map(|one| one.position.index);
        let index = last(leader).expect("entries") + 1;
        let payload = payloads(5..6).remove(0);
        let taken = leader.group.propose(5, payload, true);
        taken.expect("it leads");
        let known = || {
            let copies = leader.group.copies().unwrap_or_default();
            let has = |copy: &MemberCopy| copy.id == told.id && copy.has(index);
            copies.iter().any(has)
        };
        until(|| (known() && last(late) >= Some(index)).then_some(())).await;
        let (leader, told, late) = (leader.id, told.id, late.id);
        Scene {
            cluster,
            leader,
            told,
            late,
            index,
        }
    }

    /// Asks the leader for a read index. What comes of it is there later.
    async fn ask(&self) -> impl Future<Output = Result<u64, Unavailable>> {
        let leader = self.cluster.node(self.leader).group.clone();
        let asked = Glommio::spawn(async move { leader.read_index().await });
        // The round has begun.
        Glommio::sleep(Duration::from_millis(5)).await;
        async { asked.await.expect("no panic") }
    }

    /// The leader's disk comes to an end with the entry, which completes its commit: the others are
    /// told. Only then the late answer comes.
    async fn commit_then_let_come(&self) {
        let leader = self.cluster.node(self.leader);
        leader.log.resume();
        until(|| (leader.group.applied_index() == Some(self.index)).then_some(())).await;
        Glommio::sleep(Duration::from_millis(3)).await;
        self.cluster.lan.set(self.late, self.leader, Way::default());
    }
}

#[test]
fn an_answer_from_before_another_leader_confirms_no_read() {
    Glommio::run(async {
        let scene = Scene::set().await;
        let cluster = &scene.cluster;
        cluster.lan.cut(scene.leader);
        let new = cluster.leader(|id| id == scene.told).await;
        propose(new, 6..7).await;

        let asked = scene.ask().await;
        scene.commit_then_let_come().await;
        // What has been acknowledged elsewhere is not in this node's log.
        assert_eq!(asked.await, Err(Unavailable::NoLeader));
        cluster.lan.heal_all();
        cluster.agree(&payloads(0..7)).await;
        cluster.stop().await;
    });
}

#[test]
fn a_read_waits_for_the_answer_to_its_own_round() {
    Glommio::run(async {
        let scene = Scene::set().await;
        let cluster = &scene.cluster;
        let delay = LEASE / 20;
        let slow = Way {
            delay,
            ..Way::default()
        };
        cluster.lan.set(scene.leader, scene.told, slow);
        cluster.lan.cut_way(scene.leader, scene.late);

        let began = Instant::now();
        let asked = scene.ask().await;
        scene.commit_then_let_come().await;
        let index = asked.await.expect("one of the others answers");
        assert!(index >= scene.index - 1, "{index}");
        assert!(began.elapsed() >= delay, "{:?}", began.elapsed());
        cluster.lan.heal_all();
        cluster.agree(&payloads(0..6)).await;
        cluster.stop().await;
    });
}

/// A read of a group of three costs one question to one voter; none where the node that reads has said
/// whom it follows. Neither counts where that is somebody else.
#[test]
fn a_read_asks_no_more_voters_than_it_needs() {
    Glommio::run(async {
        let cluster = Cluster::start().await;
        let leader = cluster.leader(|_| true).await;
        propose(leader, 0..3).await;
        cluster.agree(&payloads(0..3)).await;
        let asked = || cluster.lan.served("follows");
        let applied = leader.group.applied_index();
        for count in 1..=5 {
            assert_eq!(leader.group.read_index().await.ok(), applied);
            assert_eq!(asked(), count);
        }
        let follower = cluster.others(leader.id)[0];
        let said = follower.group.allegiance().expect("it has voted");
        let index = leader.group.read_index_for(Some((follower.id, said)));
        assert_eq!((index.await.ok(), asked()), (applied, 5));

        let term = said.term - 1;
        let outdated = Allegiance { term, ..said };
        for said in [(follower.id, outdated), (leader.id, said), (99, said)] {
            let before = asked();
            let index = leader.group.read_index_for(Some(said));
            assert_eq!((index.await.ok(), asked()), (applied, before + 1));
        }
        cluster.stop().await;
    });
}

/// What a round asks: nobody says that it follows a leader once it has voted for another one.
#[test]
fn a_voter_follows_one_leader_at_a_time() {
    Glommio::run(async {
        let cluster = Cluster::start().await;
        let old = cluster.leader(|_| true).await;
        propose(old, 0..3).await;
        cluster.agree(&payloads(0..3)).await;
        let follow = |leader: Allegiance| {
            let leader_id = LeaderId {
                term: leader.term,
                node_id: leader.leader,
            };
            let committed = true;
            let vote = Vote {
                leader_id,
                committed,
            };
            let others = cluster.others(old.id);
            let follow = others.iter().filter(|one| one.group.follows(vote));
            follow.count()
        };
        let of_old = old.group.allegiance().expect("it leads");
        assert_eq!(follow(of_old), 2);
        cluster.lan.cut(old.id);
        let new = cluster.leader(|id| id != old.id).await;
        propose(new, 3..4).await;
        let of_new = new.group.allegiance().expect("it leads");
        assert_eq!((follow(of_old), follow(of_new)), (0, 2));
        cluster.lan.heal_all();
        // What has been acknowledged elsewhere may be missing here.
        assert!(old.group.read_index().await.is_err());
        cluster.agree(&payloads(0..4)).await;
        cluster.stop().await;
    });
}
