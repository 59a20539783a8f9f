//! Cluster bootstrap among nodes that have discovered each other, without a static member list.
//!
//! A *candidate* is a node that offers to bootstrap the cluster, and a *promise* is a node's persisted vote for a
//! candidate. Neither is related to Raft elections. A candidate votes for itself and requests promises from the other
//! nodes. Once it has as many promises as the expected cluster size, its own included, it bootstraps the cluster with
//! those nodes. A promise is persisted before it is sent, and a node has only one at a time. So a second cluster can
//! form only if there are twice as many new nodes as expected.
//!
//! Among competing candidates the lowest id wins: the others withdraw, which frees the nodes that voted for them to
//! promise again. Nothing else frees a node from its promise, because an unreachable candidate may have bootstrapped
//! its cluster.
//!
//! The `BootstrapPromise` RPC:
//! - Request: the byte 42 (`PeerCall::BootstrapPromise`), then the candidate's id (u64). Id 0 only queries the node's
//!   state.
//! - Response: the byte 0, for success; 1 if the node is a cluster member, else 0 (u8); the id of the candidate that it
//!   has voted for, or 0 (u64); then the node's id, zone and address, encoded as a join request (see `membership_rpc`).

use std::cell::Cell;
use std::rc::Rc;

use bytes::{BufMut, Bytes, BytesMut};
use futures::future::join_all;

use crate::base::error::Fatal;
use crate::raft::{Member, PeerCall};
use crate::storage::log::meta::MetaStore;

use super::membership::Cluster;
use super::membership_rpc::{decode_join_request, encode_join_request};
use super::rpc;

/// The key of this node's promise in the node's local metadata store.
const PROMISE_KEY: &str = "founder";

/// Stored in place of a candidate's id by a node that joins an existing cluster.
const JOINING_SENTINEL: u64 = u64::MAX;

/// A node delays becoming a candidate by this many bootstrap attempts for each peer with a lower id.
const ATTEMPTS_PER_LOWER_ID_PEER: u32 = 15;

/// This node's persisted bootstrap vote.
pub struct BootstrapPromise {
    meta: Rc<MetaStore>,
    /// The id of the candidate that the node has voted for, or 0 if there is none.
    promised_to: Cell<u64>,
    /// A new promise is being written to disk. Until the write ends, peers are told that there is no promise.
    is_persisting: Cell<bool>,
    /// How many times this node has confirmed its promise to a candidate. If the count changes, the candidate may rely
    /// on the promise, so a decision to withdraw it that was made earlier is void.
    confirmation_count: Cell<u64>,
}

impl BootstrapPromise {
    /// # Errors
    /// If the stored value is not a valid id.
    pub fn load(meta: Rc<MetaStore>) -> Result<BootstrapPromise, Fatal> {
        let stored = meta.get(PROMISE_KEY).unwrap_or(vec![0; 8]);
        let to = stored
            .try_into()
            .map(u64::from_le_bytes)
            .map_err(|_| Fatal::Corrupt {
                what: format!("invalid id in the meta store row `{PROMISE_KEY}`"),
            })?;
        Ok(BootstrapPromise {
            meta,
            promised_to: Cell::new(to),
            is_persisting: Cell::new(false),
            confirmation_count: Cell::new(0),
        })
    }

    /// Changes the promise from candidate `from` to candidate `to`. Does nothing if the promise has changed, or has
    /// been confirmed to a candidate since the caller read `confirmations` from `confirmation_count`. Returns whether
    /// the change was persisted.
    async fn compare_and_set(&self, from: u64, to: u64, confirmations: u64) -> bool {
        if self.is_persisting.get()
            || self.promised_to.get() != from
            || self.confirmation_count.get() != confirmations
        {
            return false;
        }
        self.is_persisting.set(true);
        let stored = self.meta.put(PROMISE_KEY, to.to_le_bytes().to_vec()).await;
        match &stored {
            Ok(()) => self.promised_to.set(to),
            Err(error) => tracing::warn!("cannot persist bootstrap vote: {error}"),
        }
        self.is_persisting.set(false);
        stored.is_ok()
    }

    /// Handles a candidate's request for a promise. A `candidate_id` of 0 only queries the current promise. Returns the
    /// id of the candidate that this node has voted for, or 0.
    async fn handle_request(&self, candidate_id: u64, is_member: bool) -> u64 {
        if candidate_id != 0 && !is_member && self.promised_to.get() == 0 {
            self.compare_and_set(0, candidate_id, self.confirmation_count.get())
                .await;
        }
        if self.is_persisting.get() {
            return 0;
        }
        let to = self.promised_to.get();
        if candidate_id != 0 && to == candidate_id {
            self.confirmation_count
                .update(|confirmations| confirmations + 1);
        }
        to
    }
}

/// A peer's response to [`PeerCall::BootstrapPromise`].
#[derive(Debug, Clone, PartialEq, Eq)]
struct PromiseResponse {
    node: Member,
    is_member: bool,
    /// The id of the candidate that the node has voted for, or 0 if there is none.
    promised_to: u64,
}

impl PromiseResponse {
    fn decode(response: &[u8]) -> Option<PromiseResponse> {
        let (is_member, rest) = rpc::parse_ok(response)?.split_first()?;
        let (promised, node) = rest.split_first_chunk::<8>()?;
        Some(PromiseResponse {
            node: decode_join_request(node)?.0,
            is_member: *is_member != 0,
            promised_to: u64::from_le_bytes(*promised),
        })
    }
}

/// A node's next action after it has queried all peers.
#[derive(Debug, PartialEq, Eq)]
enum BootstrapAction {
    Wait,
    /// Become a candidate by voting for this node itself.
    BecomeCandidate,
    /// Withdraw the current promise.
    WithdrawPromise,
    /// Bootstrap a cluster with these peers.
    Bootstrap(Vec<PromiseResponse>),
    /// Ask to join the cluster of these peers.
    Join(Vec<PromiseResponse>),
}

/// Decides what node `local_id` does next, given the responses of `peers`. `promised` is the candidate that the node
/// had voted for when it sent the queries, or 0. `expected` is the expected cluster size.
fn next_action(
    local_id: u64,
    promised: u64,
    peers: &[PromiseResponse],
    expected: usize,
    attempts: u32,
) -> BootstrapAction {
    let members: Vec<PromiseResponse> = peers
        .iter()
        .filter(|peer| peer.is_member)
        .cloned()
        .collect();
    if promised == JOINING_SENTINEL {
        return match members.is_empty() {
            true => BootstrapAction::Wait,
            false => BootstrapAction::Join(members),
        };
    }
    if promised != 0 && promised != local_id {
        // This node has voted for another candidate, so the action depends on that candidate's state.
        let chosen = peers.iter().find(|peer| peer.node.id == promised);
        return match chosen {
            Some(chosen) if chosen.is_member => BootstrapAction::Join(vec![chosen.clone()]),
            Some(chosen) if chosen.promised_to != chosen.node.id => {
                BootstrapAction::WithdrawPromise
            }
            _ => BootstrapAction::Wait,
        };
    }
    if promised == local_id {
        let peers = peers.iter();
        let rivals = peers
            .clone()
            .any(|peer| peer.promised_to != 0 && peer.promised_to < local_id);
        if !members.is_empty() || rivals {
            return BootstrapAction::WithdrawPromise;
        }
        let mut promised: Vec<PromiseResponse> = peers
            .filter(|peer| peer.promised_to == local_id)
            .cloned()
            .collect();
        promised.sort_by_key(|peer| peer.node.id);
        promised.truncate(expected - 1);
        return match promised.len() + 1 >= expected {
            true => BootstrapAction::Bootstrap(promised),
            false => BootstrapAction::Wait,
        };
    }
    if !members.is_empty() {
        return BootstrapAction::Join(members);
    }
    let rank = peers.iter().filter(|peer| peer.node.id < local_id).count() as u32;
    let is_next = attempts >= rank * ATTEMPTS_PER_LOWER_ID_PEER;
    let has_candidate = peers.iter().any(|peer| peer.promised_to == peer.node.id);
    match peers.len() + 1 >= expected && is_next && !has_candidate {
        true => BootstrapAction::BecomeCandidate,
        false => BootstrapAction::Wait,
    }
}

impl Cluster {
    /// Builds the response to [`PeerCall::BootstrapPromise`].
    pub(super) async fn handle_promise_request(&self, candidate_id: u64) -> Bytes {
        let is_member = || !self.rpc.group.state().members.is_empty();
        let promised = self
            .bootstrap_promise
            .handle_request(candidate_id, is_member())
            .await;
        let mut response = BytesMut::from(&rpc::ok()[..]);
        response.put_u8(is_member().into());
        response.put_u64_le(promised);
        response.put_slice(&encode_join_request(
            &self.local,
            self.is_new,
            self.join_options.get(),
        ));
        response.freeze()
    }

    /// Makes one attempt to bootstrap a cluster with the discovered nodes, or to join an existing one. Returns whether
    /// a join request was accepted.
    pub(super) async fn bootstrap_or_join(&self, expected: usize, attempts: u32) -> bool {
        let discovered = self
            .discovery
            .as_ref()
            .map_or(Vec::new(), |finder| finder.addresses());
        if !self.rpc.group.state().members.is_empty() {
            return self.request_join(&discovered).await;
        }
        let (promised, confirmations) = (
            self.bootstrap_promise.promised_to.get(),
            self.bootstrap_promise.confirmation_count.get(),
        );
        let mut request = BytesMut::from(&[PeerCall::BootstrapPromise as u8][..]);
        request.put_u64_le(if promised == self.local.id {
            promised
        } else {
            0
        });
        let request = request.freeze();
        let discovered = discovered
            .iter()
            .filter(|address| **address != self.address);
        let responses =
            join_all(discovered.map(|address| self.call_peer(address, request.clone()))).await;
        let mut peers: Vec<PromiseResponse> = responses
            .iter()
            .flatten()
            .filter_map(|peer| PromiseResponse::decode(peer))
            .collect();
        // Several addresses may lead to the same node, and some may lead to this node.
        peers.sort_by_key(|peer| peer.node.id);
        peers.dedup_by_key(|peer| peer.node.id);
        peers.retain(|peer| peer.node.id != self.local.id);
        let local_id = self.local.id;
        match next_action(local_id, promised, &peers, expected, attempts) {
            BootstrapAction::Wait => {}
            // A witness stores no data and cannot bootstrap. The node with the next higher id will.
            BootstrapAction::BecomeCandidate if self.local.is_witness => {}
            BootstrapAction::BecomeCandidate => {
                self.bootstrap_promise
                    .compare_and_set(0, local_id, confirmations)
                    .await;
            }
            BootstrapAction::WithdrawPromise => {
                self.bootstrap_promise
                    .compare_and_set(promised, 0, confirmations)
                    .await;
            }
            BootstrapAction::Bootstrap(peers) => {
                let peers = peers.into_iter().map(|peer| peer.node);
                let voters: Vec<Member> = peers.chain([self.local.clone()]).collect();
                if let Err(error) = self.bootstrap(&voters).await {
                    tracing::warn!("{error}");
                }
            }
            BootstrapAction::Join(members) => {
                let peers = peers
                    .iter()
                    .map(|peer| (peer.node.clone(), members.contains(peer)));
                let Some(members) = self.members_to_join(&Vec::from_iter(peers), expected).await
                else {
                    return false;
                };
                // Persist the intent to join first, so that this node can no longer promise itself to a candidate.
                let promise = &self.bootstrap_promise;
                if promised != 0
                    || promise
                        .compare_and_set(0, JOINING_SENTINEL, confirmations)
                        .await
                {
                    return self.request_join(&members).await;
                }
            }
        }
        false
    }
}

#[cfg(test)]
#[path = "bootstrap_tests.rs"]
mod tests;
