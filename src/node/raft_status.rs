//! A node's Raft status, and its interface for proposals.

use std::sync::Arc;

use bytes::Bytes;

use crate::error::Unavailable;

/// Accepts proposals for the group.
pub trait Proposer {
    fn standing(&self) -> RaftStatus;

    /// Index of the last entry that the group has appended to its log.
    fn last_index(&self) -> u64;

    /// Hands over an entry, to be logged in this `term` or not at all; its end is told with `tag`.
    ///
    /// # Errors
    /// It was not handed over.
    fn propose(&self, term: u64, tag: u64, payload: Bytes, sync: bool) -> Result<(), Unavailable>;
}

/// This node's status in its Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RaftStatus {
    pub term: u64,
    pub authority: Authority,
}

/// The part of the status that every core sees.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeStatus {
    pub standing: RaftStatus,
    /// What this node has is no older than this, on the steady clock; 0 where it does not know.
    pub fresh_ms: u64,
    pub troubles: Degradation,
    /// Where clients reach the leader, on a follower.
    pub leader: Option<Arc<str>>,
}

/// What is wrong on a node, and may refuse some commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Degradation {
    /// On the leader: a voter cannot be reached.
    pub voters_missing: bool,
    /// Nothing may be written that needs room.
    pub is_memory_full: bool,
    /// The smallest `maxmemory` of all voters; 0: none has one.
    pub memory_limit_bytes: u64,
    /// By how much this node's wall clock is ahead of the leader's.
    pub clock_skew_ms: i64,
    /// This node does not vote, because a machine crash may have lost entries here.
    pub withholds_vote: bool,
    /// There is no leader, and this node or a peer does so.
    pub are_votes_withheld: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Authority {
    /// The only member, with all that was ever acknowledged applied.
    Alone,
    Leader {
        /// A quorum has answered lately.
        has_quorum: bool,
    },
    /// Another node leads, if this one knows it.
    #[default]
    Lost,
    Follower {
        leader: u64,
    },
    /// The log can no longer be written here.
    Down,
}

/// What is new in a [`NodeStatus`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum News {
    Nothing,
    /// That its state is fresher, and nothing else.
    Fresher,
    Status,
}

impl NodeStatus {
    /// Whether there may be other nodes.
    pub fn has_peers(&self) -> bool {
        self.standing.authority != Authority::Alone
    }

    /// Takes over how the node stands now. Where it follows, `address_of` says where clients reach
    /// a node: it is asked until it knows, since who leads may be known before its membership is.
    pub fn follow(
        &mut self,
        standing: RaftStatus,
        fresh_ms: u64,
        troubles: Degradation,
        address_of: impl FnOnce(u64) -> Option<Arc<str>>,
    ) -> News {
        if standing != self.standing {
            self.leader = None;
        }
        let found = match standing.authority {
            Authority::Follower { leader } if self.leader.is_none() => address_of(leader),
            _ => None,
        };
        let is_as_before = (standing, troubles) == (self.standing, self.troubles);
        let news = match is_as_before && found.is_none() {
            true if fresh_ms == self.fresh_ms => News::Nothing,
            true => News::Fresher,
            false => News::Status,
        };
        self.standing = standing;
        self.fresh_ms = fresh_ms;
        self.troubles = troubles;
        self.leader = found.or(self.leader.take());
        news
    }
}

impl RaftStatus {
    pub fn leads(&self) -> bool {
        matches!(
            self.authority,
            Authority::Alone | Authority::Leader { has_quorum: true }
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Who leads a term may be known before where it is reached: the cores are told as soon as that
    /// is, and no core keeps where the leader of an older term was.
    #[test]
    fn the_leaders_address_is_told_once_it_is_known() {
        let mut stand = NodeStatus::default();
        let calm = Degradation::default();
        let missing = Degradation {
            voters_missing: true,
            ..calm
        };
        let in_term = |term, leader| RaftStatus {
            term,
            authority: Authority::Follower { leader },
        };
        let unknown = |_| None;
        let known = |node: u64| Some(Arc::from(format!("node-{node}:6379")));
        let asked_in_vain = |_| panic!("it is known already");
        let first = in_term(1, 7);
        let mut news = |fresh_ms, address_of| stand.follow(first, fresh_ms, calm, address_of);
        type AddressOf = fn(u64) -> Option<Arc<str>>;
        for (fresh_ms, address_of, expected) in [
            (10, unknown as AddressOf, News::Status),
            (10, unknown, News::Nothing),
            (20, unknown, News::Fresher),
            (20, known, News::Status),
            (20, asked_in_vain, News::Nothing),
        ] {
            assert_eq!(news(fresh_ms, address_of), expected);
        }
        assert_eq!(stand.leader.as_deref(), Some("node-7:6379"));
        assert_eq!(
            stand.follow(first, 20, missing, asked_in_vain),
            News::Status
        );
        assert_eq!(stand.leader.as_deref(), Some("node-7:6379"));
        let second = in_term(2, 8);
        assert_eq!(stand.follow(second, 20, missing, unknown), News::Status);
        assert_eq!(stand.leader, None);
        let lost = RaftStatus {
            term: 3,
            authority: Authority::Lost,
        };
        stand.follow(second, 20, missing, known);
        assert_eq!(stand.follow(lost, 20, missing, asked_in_vain), News::Status);
        assert_eq!(stand.leader, None);
    }
}
