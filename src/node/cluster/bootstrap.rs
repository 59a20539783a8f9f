//! Cluster bootstrap among nodes that have discovered each other, without a static member list.
//!
//! A candidate founder promises its vote to itself and requests promises from the others. Once it has the expected
//! number, its own included, it bootstraps the cluster with those nodes. A promise is persisted before it is sent,
//! and a node holds one at a time. So each node counts for one founder, and a second cluster needs twice the
//! expected number of new nodes.
//!
//! Among competing founders the lowest id wins: the others withdraw, which releases the nodes promised to them.
//! Nothing else releases a node: an unreachable founder may have bootstrapped its cluster.
//!
//! | first byte of a call | then | answer |
//! |---|---|---|
//! | 42 promise | id u64 of the requesting founder; 0: query only | 0, id u64 of the node, 1 if it is a cluster member, id u64 of its promised founder or 0, its address |

use std::cell::Cell;
use std::rc::Rc;

use bytes::{BufMut, Bytes, BytesMut};
use futures::future::join_all;

use crate::address::NodeAddress;
use crate::error::Fatal;
use crate::log::meta::Meta;
use crate::raft::Member;

use super::membership::Cluster;
use super::membership_rpc::{candidacy, candidate};
use super::rpc;

pub const PROMISE: u8 = 42;

/// Key in the meta store.
const FOUNDER: &str = "founder";

/// Whom a node has promised itself to that enters a cluster which has begun: no founder.
const JOINS: u64 = u64::MAX;

/// A node that has the lowest id and does nothing is waited for so many tries; then the next one is the founder.
const TRIES_PER_RANK: u32 = 15;

/// This node's persisted bootstrap vote.
pub struct Promise {
    meta: Rc<Meta>,
    /// 0: nobody.
    to: Cell<u64>,
    /// It is being changed on disk: nobody is told of it meanwhile.
    is_changing: Cell<bool>,
    /// How often a founder was told that it is promised to him.
    told: Cell<u64>,
}

impl Promise {
    /// # Errors
    /// What the disk has is no id.
    pub fn of(meta: Rc<Meta>) -> Result<Promise, Fatal> {
        let kept = meta.get(FOUNDER).unwrap_or(vec![0; 8]);
        let to = kept
            .try_into()
            .map(u64::from_le_bytes)
            .map_err(|_| Fatal::Corrupt {
                what: format!("invalid id in the meta store row `{FOUNDER}`"),
            })?;
        Ok(Promise {
            meta,
            to: Cell::new(to),
            is_changing: Cell::new(false),
            told: Cell::new(0),
        })
    }

    /// Promises this node to `to`, unless it was promised elsewhere meanwhile, or told somebody that it is his
    /// since `told`. Answers whether it is so now.
    async fn change(&self, from: u64, to: u64, told: u64) -> bool {
        if self.is_changing.get() || self.to.get() != from || self.told.get() != told {
            return false;
        }
        self.is_changing.set(true);
        let kept = self.meta.put(FOUNDER, to.to_le_bytes().to_vec()).await;
        match &kept {
            Ok(()) => self.to.set(to),
            Err(error) => tracing::warn!("cannot persist bootstrap vote: {error}"),
        }
        self.is_changing.set(false);
        kept.is_ok()
    }

    /// What a founder is told who asks for a promise; 0: nobody asks.
    async fn asked(&self, founder: u64, is_member: bool) -> u64 {
        if founder != 0 && !is_member && self.to.get() == 0 {
            self.change(0, founder, self.told.get()).await;
        }
        if self.is_changing.get() {
            return 0;
        }
        let to = self.to.get();
        if founder != 0 && to == founder {
            self.told.update(|told| told + 1);
        }
        to
    }
}

/// What another node says of itself.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Other {
    node: Member,
    is_member: bool,
    /// 0: nobody.
    promised: u64,
}

impl Other {
    fn read(answer: &[u8]) -> Option<Other> {
        let (is_member, rest) = rpc::done(answer)?.split_first()?;
        let (promised, node) = rest.split_first_chunk::<8>()?;
        Some(Other {
            node: candidate(node)?.0,
            is_member: *is_member != 0,
            promised: u64::from_le_bytes(*promised),
        })
    }
}

/// What a node does that has asked all others.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    Wait,
    /// Founds.
    Promise,
    /// Is promised to nobody any more.
    Release,
    /// Begins a cluster with these.
    Begin(Vec<Other>),
    /// Asks these for a place in theirs.
    Join(Vec<Other>),
}

/// The next step of node `own`, which was promised to `promised` when it began to ask, and has asked `tries` times.
fn next(own: u64, promised: u64, others: &[Other], expected: usize, tries: u32) -> Step {
    let members: Vec<Other> = others.iter().filter(|one| one.is_member).cloned().collect();
    if promised == JOINS {
        return match members.is_empty() {
            true => Step::Wait,
            false => Step::Join(members),
        };
    }
    if promised != 0 && promised != own {
        // What its founder does decides.
        let founder = others.iter().find(|one| one.node.id == promised);
        return match founder {
            Some(founder) if founder.is_member => Step::Join(vec![founder.clone()]),
            Some(founder) if founder.promised != founder.node.id => Step::Release,
            _ => Step::Wait,
        };
    }
    if promised == own {
        let others = others.iter();
        let rivals = others
            .clone()
            .any(|one| one.promised != 0 && one.promised < own);
        if !members.is_empty() || rivals {
            return Step::Release;
        }
        let mut promised: Vec<Other> = others.filter(|one| one.promised == own).cloned().collect();
        promised.sort_by_key(|one| one.node.id);
        promised.truncate(expected - 1);
        return match promised.len() + 1 >= expected {
            true => Step::Begin(promised),
            false => Step::Wait,
        };
    }
    if !members.is_empty() {
        return Step::Join(members);
    }
    let rank = others.iter().filter(|one| one.node.id < own).count() as u32;
    let is_next = tries >= rank * TRIES_PER_RANK;
    let is_there = others.iter().any(|one| one.promised == one.node.id);
    match others.len() + 1 >= expected && is_next && !is_there {
        true => Step::Promise,
        false => Step::Wait,
    }
}

impl Cluster {
    /// The answer to [`PROMISE`].
    pub(super) async fn promise(&self, founder: u64) -> Bytes {
        let is_member = || !self.rpc.group.state().members.is_empty();
        let promised = self.promise.asked(founder, is_member()).await;
        let mut answer = BytesMut::from(&rpc::ok()[..]);
        answer.put_u8(is_member().into());
        answer.put_u64_le(promised);
        answer.put_slice(&candidacy(&self.own, self.is_new, self.preference));
        answer.freeze()
    }

    /// Begins a cluster with the nodes that were found, or asks for a place in the one that there is. Answers
    /// whether it was taken in.
    pub(super) async fn begin_among_found(&self, expected: usize, tries: u32) -> bool {
        let found = self
            .finder
            .as_ref()
            .map_or(Vec::new(), |finder| finder.addresses());
        if !self.rpc.group.state().members.is_empty() {
            if self.rpc.group.leader().is_none() {
                self.look_for_members(&found).await;
            }
            return self.ask_for_a_place(&found).await;
        }
        let (promised, told) = (self.promise.to.get(), self.promise.told.get());
        let mut request = BytesMut::from(&[PROMISE][..]);
        request.put_u64_le(if promised == self.own.id { promised } else { 0 });
        let request = request.freeze();
        let found = found.iter().filter(|address| **address != self.address);
        let answers = join_all(found.map(|address| self.ask(address, request.clone()))).await;
        let mut others: Vec<Other> = answers
            .iter()
            .flatten()
            .filter_map(|one| Other::read(one))
            .collect();
        // One node may have several addresses, and this one may be among them.
        others.sort_by_key(|one| one.node.id);
        others.dedup_by_key(|one| one.node.id);
        others.retain(|one| one.node.id != self.own.id);
        let own = self.own.id;
        match next(own, promised, &others, expected, tries) {
            Step::Wait => {}
            // It has no data to begin with: the next one in turn does it.
            Step::Promise if self.own.is_witness => {}
            Step::Promise => {
                self.promise.change(0, own, told).await;
            }
            Step::Release => {
                self.promise.change(promised, 0, told).await;
            }
            Step::Begin(others) => {
                let others = others.into_iter().map(|one| one.node);
                let voters: Vec<Member> = others.chain([self.own.clone()]).collect();
                if let Err(error) = self.begin_cluster(&voters).await {
                    tracing::warn!("{error}");
                }
            }
            // Nobody else may count on it from here on.
            Step::Join(_) if promised == 0 && !self.promise.change(0, JOINS, told).await => {}
            Step::Join(members) => {
                let addresses = members
                    .iter()
                    .filter_map(|one| one.node.address.parse().ok());
                return self.ask_for_a_place(&addresses.collect::<Vec<_>>()).await;
            }
        }
        false
    }

    /// Finds out which members live elsewhere now. Where most of them have moved at once, they have no leader who
    /// could tell the others.
    async fn look_for_members(&self, found: &[NodeAddress]) {
        let told = join_all(found.iter().map(|address| self.who_is_at(address))).await;
        let members = self.rpc.group.state().members;
        let moved = found.iter().zip(told).filter_map(|(address, told)| {
            let id = told?.node_id;
            let member = members.iter().find(|one| one.member.id == id)?;
            let known: NodeAddress = member.member.address.parse().ok()?;
            Some(((id, known), address.clone()))
        });
        self.rpc.transport.set_moved(moved.collect());
    }
}

#[cfg(test)]
#[path = "bootstrap_tests.rs"]
mod tests;
