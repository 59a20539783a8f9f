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

use crate::clock::moving_average;
use crate::limits::{READ_ROUND_BACKOFF_MS, READ_ROUND_MS, READ_ROUND_TRIPS};
use crate::raft::peers::{Addresses, Peer, Peers};
use crate::raft::runtime::Glommio;
use crate::raft::types::Vote;

use super::Group;

/// Whom a node has voted for last, or obeys: on its disk, and no later vote was told to anybody.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CurrentVote {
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
    stats: RefCell<BTreeMap<u64, VoterStats>>,
}

/// What is known of another voter's answers.
#[derive(Default)]
struct VoterStats {
    /// How long one usually takes. It seems less with every round in which the voter was not asked,
    /// so that it is again.
    round_trip: Duration,
    /// When it last could not be asked.
    failed_at: Option<Instant>,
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
            stats: RefCell::default(),
        })
    }

    pub(super) fn saved_vote(&self) -> Option<Vote> {
        self.vote.get()
    }

    /// Asks nobody any more.
    pub(super) fn close(&self) {
        self.peers.take();
    }

    /// Whether `id` says in time that it follows the leader of `vote`.
    async fn confirm(&self, id: u64, vote: Vote, timeout: Duration) -> bool {
        let peers = self.peers.borrow().clone();
        let (Some(peers), Some(address)) = (peers, self.addresses.get(id)) else {
            return false;
        };
        let started = Instant::now();
        let request = peers.follows(&Peer { id, address }, vote);
        let response = Glommio::timeout(timeout, request).await;
        let mut stats = self.stats.borrow_mut();
        let voter = stats.entry(id).or_default();
        voter.round_trip = moving_average(voter.round_trip, started.elapsed());
        voter.failed_at = matches!(response, Ok(Err(_))).then_some(started);
        matches!(response, Ok(Ok(true)))
    }

    /// Whether `id` says within `timeout` that it would lead, were it asked to.
    pub(super) async fn would_lead(&self, id: u64, timeout: Duration) -> bool {
        let peers = self.peers.borrow().clone();
        let (Some(peers), Some(address)) = (peers, self.addresses.get(id)) else {
            return false;
        };
        let request = peers.would_lead(&Peer { id, address });
        matches!(Glommio::timeout(timeout, request).await, Ok(Ok(true)))
    }

    /// The `count` nearest of `voters`, and how long the slowest of them usually takes. `None` where
    /// not as many can be asked.
    fn nearest(&self, mut voters: Vec<u64>, count: usize) -> Option<(Vec<u64>, Duration)> {
        let mut stats = self.stats.borrow_mut();
        let backoff = Duration::from_millis(READ_ROUND_BACKOFF_MS);
        let is_backing_off =
            |voter: &VoterStats| voter.failed_at.is_some_and(|at| at.elapsed() < backoff);
        voters.retain(|id| !stats.get(id).is_some_and(is_backing_off));
        voters.sort_by_key(|id| stats.get(id).map(|voter| voter.round_trip));
        for id in voters.iter().skip(count) {
            let decay = |voter: &mut VoterStats| voter.round_trip = voter.round_trip * 127 / 128;
            stats.entry(*id).and_modify(decay);
        }
        voters.truncate(count);
        let slowest = voters
            .iter()
            .filter_map(|id| Some(stats.get(id)?.round_trip));
        let slowest = slowest.max().unwrap_or_default();
        (voters.len() == count).then_some((voters, slowest))
    }
}

impl Group {
    /// Whom this node follows; itself where it leads.
    pub fn current_vote(&self) -> Option<CurrentVote> {
        let leader = self.voters.vote.get()?.leader_id;
        Some(CurrentVote {
            term: leader.term,
            leader: leader.node_id,
        })
    }

    /// Whether this node has voted for nobody else since the leader of `vote`.
    pub(in crate::raft) fn follows(&self, vote: Vote) -> bool {
        let saved = self.voters.vote.get();
        saved.is_some_and(|saved| saved.leader_id == vote.leader_id)
    }

    /// The index to read at, where as many voters as make a quorum with this one say that they
    /// follow it. `requester`: one of them that has said whom it follows after the read had come.
    /// `None`: nobody can tell that way.
    pub(super) async fn quick_round(&self, requester: Option<(u64, CurrentVote)>) -> Option<u64> {
        #[cfg(feature = "sim")]
        if crate::rt::sim::has_bug(crate::rt::sim::Bug::TrustStaleResponses) {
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
        let confirms = |requester: CurrentVote| {
            (requester.term, requester.leader) == (leader.term, leader.node_id)
        };
        let requester = requester.filter(|(_, requester)| confirms(*requester));
        let (others, missing) = self.other_voters(requester.map(|(id, _)| id))?;
        if missing == 0 {
            return Some(index);
        }
        let (requests, round_trip) = self.voters.nearest(others, missing)?;
        let timeout = (round_trip * READ_ROUND_TRIPS).max(Duration::from_millis(READ_ROUND_MS));
        let timeout = timeout.min(self.lease() / 4);
        let requests = requests
            .iter()
            .map(|id| self.voters.confirm(*id, vote, timeout));
        let confirmed = join_all(requests).await.into_iter().all(|follows| follows);
        confirmed.then_some(index)
    }

    /// The voters that have been heard lately, but for this node and `requester`, and how many are
    /// missing from a quorum with those two. `None` while voters change, or without this node among
    /// them.
    fn other_voters(&self, requester: Option<u64>) -> Option<(Vec<u64>, usize)> {
        let server = self.raft.server_metrics();
        let server = server.borrow_watched();
        let [voters] = &server.membership_config.get_joint_config()[..] else {
            return None;
        };
        if !voters.contains(&server.id) {
            return None;
        }
        let requester = requester.filter(|id| *id != server.id && voters.contains(id));
        let acks = &self.vote_state.acks;
        let others = voters
            .iter()
            .copied()
            .filter(|id| *id != server.id && Some(*id) != requester)
            .filter(|id| self.vote_state.is_recent(acks.last_acked(*id)));
        let missing = (voters.len() / 2).saturating_sub(requester.iter().count());
        Some((others.collect(), missing))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::peers::NoPeers;

    #[test]
    fn nearest_voters_are_preferred_and_others_are_retried() {
        let voters = Voters::new(Rc::new(NoPeers), Addresses::default(), Rc::default());
        let learn = |id, ms, failed_at| {
            let round_trip = Duration::from_millis(ms);
            let mut stats = voters.stats.borrow_mut();
            stats.insert(
                id,
                VoterStats {
                    round_trip,
                    failed_at,
                },
            );
        };
        let nearest = |count| voters.nearest(vec![1, 2, 3], count).map(|(ids, _)| ids);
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
        assert!(nearest(2).is_some_and(|ids| !ids.contains(&2)));
        assert_eq!(nearest(3), None);
    }
}
