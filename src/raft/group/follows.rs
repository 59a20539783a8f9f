//! Asks voters whom they follow: the cheapest round for a read.
//!
//! A read only has to know that no other leader had been elected when it came. That is certain if a quorum,
//! this node included, had not voted in a later term by then. So the leader asks as many voters as it
//! needs, the nearest first. They answer from the vote on their disk, without openraft. Where one does not
//! say yes in time, openraft's own round follows: a heartbeat to every member.
//!
//! A follower says whom it follows when it asks for a read index. In a group of three, its word and the
//! leader's are a quorum, and the leader asks nobody.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{AsyncRuntime, ReadPolicy};

use crate::clock::usual;
use crate::limits::{READ_ROUND_MS, READ_ROUND_REST_MS, READ_ROUND_TRIPS};
use crate::raft::peers::{Addresses, Peer, Peers};
use crate::raft::runtime::Glommio;
use crate::raft::types::Vote;

use super::Group;

/// Whom a node has voted for last, or obeys: on its disk, and no later vote was told to anybody.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Allegiance {
    pub term: u64,
    pub leader: u64,
}

/// The way to the other voters, beside openraft's.
pub(super) struct Voters {
    /// `None` once the group has stopped: they may know the group, and neither would ever be gone.
    peers: RefCell<Option<Rc<dyn Peers>>>,
    addresses: Addresses,
    /// The vote that was saved last.
    vote: Rc<Cell<Option<Vote>>>,
    known: RefCell<BTreeMap<u64, Voter>>,
}

/// What is known of another voter's answers.
#[derive(Default)]
struct Voter {
    /// How long one usually takes. It seems less with every round in which the voter was not asked,
    /// so that it is again.
    took: Duration,
    /// When it last could not be asked.
    failed: Option<Instant>,
}

impl Voters {
    pub(super) fn new(
        peers: Rc<dyn Peers>,
        addresses: Addresses,
        vote: Rc<Cell<Option<Vote>>>,
    ) -> Rc<Self> {
        Rc::new(Voters {
            peers: RefCell::new(Some(peers)),
            addresses,
            vote,
            known: RefCell::default(),
        })
    }

    pub(super) fn saved_vote(&self) -> Option<Vote> {
        self.vote.get()
    }

    /// Asks nobody any more.
    pub(super) fn let_go(&self) {
        self.peers.take();
    }

    /// Whether `id` says in time that it follows the leader of `vote`.
    async fn ask(&self, id: u64, vote: Vote, patience: Duration) -> bool {
        let peers = self.peers.borrow().clone();
        let (Some(peers), Some(address)) = (peers, self.addresses.get(id)) else {
            return false;
        };
        let begun = Instant::now();
        let asked = peers.follows(&Peer { id, address }, vote);
        let answer = Glommio::timeout(patience, asked).await;
        let mut known = self.known.borrow_mut();
        let voter = known.entry(id).or_default();
        voter.took = usual(voter.took, begun.elapsed());
        voter.failed = matches!(answer, Ok(Err(_))).then_some(begun);
        matches!(answer, Ok(Ok(true)))
    }

    /// Whether `id` says within `patience` that it would lead, were it asked to.
    pub(super) async fn would_lead(&self, id: u64, patience: Duration) -> bool {
        let peers = self.peers.borrow().clone();
        let (Some(peers), Some(address)) = (peers, self.addresses.get(id)) else {
            return false;
        };
        let asked = peers.would_lead(&Peer { id, address });
        matches!(Glommio::timeout(patience, asked).await, Ok(Ok(true)))
    }

    /// The `count` nearest of `voters`, and how long the slowest of them usually takes. `None` where
    /// not as many can be asked.
    fn nearest(&self, mut voters: Vec<u64>, count: usize) -> Option<(Vec<u64>, Duration)> {
        let mut known = self.known.borrow_mut();
        let rest = Duration::from_millis(READ_ROUND_REST_MS);
        let rests = |voter: &Voter| voter.failed.is_some_and(|at| at.elapsed() < rest);
        voters.retain(|id| !known.get(id).is_some_and(rests));
        voters.sort_by_key(|id| known.get(id).map(|voter| voter.took));
        for id in voters.iter().skip(count) {
            let fade = |voter: &mut Voter| voter.took = voter.took * 127 / 128;
            known.entry(*id).and_modify(fade);
        }
        voters.truncate(count);
        let slowest = voters.iter().filter_map(|id| Some(known.get(id)?.took));
        let slowest = slowest.max().unwrap_or_default();
        (voters.len() == count).then_some((voters, slowest))
    }
}

impl Group {
    /// Whom this node follows; itself where it leads.
    pub fn allegiance(&self) -> Option<Allegiance> {
        let leader = self.voters.vote.get()?.leader_id;
        Some(Allegiance {
            term: leader.term,
            leader: leader.node_id,
        })
    }

    /// Whether this node has voted for nobody else since the leader of `vote`.
    pub(in crate::raft) fn follows(&self, vote: Vote) -> bool {
        let own = self.voters.vote.get();
        own.is_some_and(|own| own.leader_id == vote.leader_id)
    }

    /// The index to read at, where as many voters as make a quorum with this one say that they
    /// follow it. `said`: one of them that has said whom it follows after the read had come.
    /// `None`: nobody can tell that way.
    pub(super) async fn quick_round(&self, said: Option<(u64, Allegiance)>) -> Option<u64> {
        #[cfg(feature = "sim")]
        if crate::rt::sim::has(crate::rt::sim::Bug::BelieveOldAnswers) {
            return None;
        }
        // Taken before the index: one that is taken behind it may be for another leader, elected
        // meanwhile, whom the voters follow, too.
        let vote = self.voters.vote.get()?;
        let leader = vote.leader_id;
        if leader.node_id != *self.raft.node_id() {
            return None;
        }
        // The lease that is looked at here decides nothing: the voters do.
        let index = self.linearize(ReadPolicy::LeaseRead).await.ok()?;
        let says = |said: Allegiance| (said.term, said.leader) == (leader.term, leader.node_id);
        let said = said.filter(|(_, said)| says(*said));
        let (others, missing) = self.other_voters(said.map(|(id, _)| id))?;
        if missing == 0 {
            return Some(index);
        }
        let (asked, usual) = self.voters.nearest(others, missing)?;
        let patience = (usual * READ_ROUND_TRIPS).max(Duration::from_millis(READ_ROUND_MS));
        let patience = patience.min(self.lease() / 4);
        let asked = asked.iter().map(|id| self.voters.ask(*id, vote, patience));
        let follow = join_all(asked).await.into_iter().all(|follows| follows);
        follow.then_some(index)
    }

    /// The voters that have been heard lately, but for this node and `said`, and how many are
    /// missing from a quorum with those two. `None` while voters change, or without this node among
    /// them.
    fn other_voters(&self, said: Option<u64>) -> Option<(Vec<u64>, usize)> {
        let server = self.raft.server_metrics();
        let server = server.borrow_watched();
        let [voters] = &server.membership_config.get_joint_config()[..] else {
            return None;
        };
        if !voters.contains(&server.id) {
            return None;
        }
        let said = said.filter(|id| *id != server.id && voters.contains(id));
        let answered = &self.vote_state.answered;
        let others = voters
            .iter()
            .copied()
            .filter(|id| *id != server.id && Some(*id) != said)
            .filter(|id| self.vote_state.is_recent(answered.at(*id)));
        let missing = (voters.len() / 2).saturating_sub(said.iter().count());
        Some((others.collect(), missing))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::peers::NoPeers;

    #[test]
    fn the_nearest_are_asked_and_the_others_now_and_then() {
        let voters = Voters::new(Rc::new(NoPeers), Addresses::default(), Rc::default());
        let learn = |id, ms, failed| {
            let took = Duration::from_millis(ms);
            let mut known = voters.known.borrow_mut();
            known.insert(id, Voter { took, failed });
        };
        let nearest = |count| voters.nearest(vec![1, 2, 3], count).map(|(asked, _)| asked);
        learn(1, 30, None);
        learn(2, 10, None);
        // Nothing is known of one: it is found out.
        assert_eq!(nearest(1), Some(vec![3]));
        learn(3, 20, None);
        assert_eq!(nearest(1), Some(vec![2]));
        assert_eq!(nearest(2), Some(vec![2, 3]));
        let others = (0..100).filter(|_| nearest(1) != Some(vec![2]));
        assert!(others.count() > 0, "another one is tried");

        learn(2, 10, Some(Instant::now()));
        assert!(nearest(2).is_some_and(|asked| !asked.contains(&2)));
        assert_eq!(nearest(3), None);
    }
}
