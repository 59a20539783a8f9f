//! The effective `maxmemory` of a Raft group, and how the nodes agree on it.
//!
//! Each data node publishes its `maxmemory` in the catalog (the replicated state other than keys). The leader enforces
//! the smallest of the voters' limits, so that no voter exceeds its own. A witness stores no data, so it has no limit
//! here. The leader decides whether memory is full, and followers learn that from the catalog.
//!
//! After a split or a move, a group stores keys that it is about to drop. Until then the limit is at least the usage
//! with which that state began, so that those keys displace none of the group's own. Nor do the buffers with
//! which a leader sends keys to a learner or another group: it evicts only beyond a margin meanwhile.

use std::cell::Cell;

use crate::base::clock;
use crate::base::config::Config;
use crate::base::limits::{
    KEY_DROP_MARGIN_BYTES_MIN, KEY_DROP_MARGIN_DIVISOR, SPLIT_ADVICE_MEMORY_PERCENT,
    VERSION_POLL_MS,
};
use crate::catalog::{Catalog, CatalogChange};
use crate::node::raft_status::RaftRole;
use crate::raft::{GroupState, MemberState};
use crate::rt::{self, memory};

use super::RaftCore;
use super::script_cache::ScriptCacheTrimmer;

/// The Raft core's state for enforcing `maxmemory`.
#[derive(Debug, Default)]
pub struct MemoryLimits {
    /// This node's `maxmemory`; 0 means no limit.
    local_bytes: Cell<u64>,
    /// The effective limit, and the id of the node that sets it.
    effective_limit: Cell<(u64, u64)>,
    /// While the group has keys to drop: the lowest limit that is enforced.
    key_drop_limit_bytes: Cell<Option<u64>>,
    pub other_data_members: Cell<u64>,
    /// The leader has reported that memory is full.
    pub is_full: Cell<bool>,
    /// When this node last proposed a change of the catalog's memory state. Cleared when the catalog changes.
    last_proposal_ms: Cell<Option<u64>>,
    has_advised_split: Cell<bool>,
    pub script_cache: ScriptCacheTrimmer,
}

impl MemoryLimits {
    /// This node's `maxmemory`; 0 means no limit.
    pub(super) fn local_bytes(&self) -> u64 {
        self.local_bytes.get()
    }

    /// The effective limit in bytes, and the id of the node that sets it; `(0, 0)` if there is no limit.
    pub fn limit(&self) -> (u64, u64) {
        self.effective_limit.get()
    }
}

/// Whether this node leads, and copies slots to another group, or brings a learner up to its last checkpoint and to the
/// entry at `membership_index`, which is not before the one that added the learner.
fn is_sending_keys(state: &GroupState, membership_index: Option<u64>, catalog: &Catalog) -> bool {
    let goal = state.checkpoint_index.max(membership_index);
    let is_catching_up =
        |peer: &MemberState| !peer.is_voter && peer.is_reachable && peer.matched_index < goal;
    state.leader == Some(state.node_id)
        && (catalog
            .outgoing_move()
            .is_some_and(|outgoing| outgoing.phase.is_undecided())
            || state.members.iter().any(is_catching_up))
}

impl RaftCore {
    pub fn apply_maxmemory(&self, config: &Config) {
        let bytes = config.memory_bytes_max(memory::total_bytes());
        self.memory_limits.local_bytes.set(bytes);
        self.update_effective_limit(None);
    }

    /// On the leader of a cluster that does not evict: warns when the dataset's size, `bytes`, approaches the limit,
    /// and suggests `RAFT SPLIT`.
    pub fn warn_if_near_maxmemory(&self, catalog: &Catalog, bytes: u64) {
        let percent = (bytes * 100)
            .checked_div(self.memory_limits.limit().0)
            .unwrap_or(0);
        if percent < SPLIT_ADVICE_MEMORY_PERCENT / 2 {
            self.memory_limits.has_advised_split.set(false);
        }
        let is_leader = matches!(self.sequencer.raft_status().role, RaftRole::Leader { .. });
        let grows = catalog.eviction().policy.is_none() && !catalog.has_unowned_keys();
        if percent >= SPLIT_ADVICE_MEMORY_PERCENT
            && is_leader
            && grows
            && !self.memory_limits.has_advised_split.replace(true)
        {
            tracing::warn!(
                "the data takes {percent} % of the smallest maxmemory: raise it, or use RAFT SPLIT before it is \
                 full, because the new nodes must hold all data once"
            );
        }
    }

    /// Adopts the catalog's memory limits and its memory-full flag.
    pub(super) fn apply_catalog_memory(&self, catalog: &Catalog) {
        self.memory_limits.last_proposal_ms.set(None);
        self.memory_limits.is_full.set(catalog.is_memory_full());
        self.update_effective_limit(Some(catalog));
    }

    /// Recomputes the smallest limit among the voters. Without a `catalog`, the current effective limit is used in
    /// place of the other nodes' limits.
    fn update_effective_limit(&self, catalog: Option<&Catalog>) {
        let state = self.group.state();
        let local = (self.memory_limits.local_bytes.get(), state.node_id);
        let is_voter = |node: u64| {
            let mut members = state.members.iter();
            members.any(|peer| peer.is_voter && peer.member.id == node)
        };
        let others: Vec<(u64, u64)> = match catalog {
            Some(catalog) => catalog
                .memory_limits()
                .filter(|(node, _)| *node != state.node_id && is_voter(*node))
                .map(|(node, bytes)| (bytes, node))
                .collect(),
            None => vec![self.memory_limits.limit()],
        };
        let others = others
            .into_iter()
            .filter(|(_, node)| *node != state.node_id);
        let all = others.chain([local]).filter(|(bytes, _)| *bytes > 0);
        let smallest = all.min().unwrap_or_default();
        self.memory_limits.effective_limit.set(smallest);
        let members = state.members.iter().map(|peer| &peer.member);
        let peers = members.filter(|member| member.id != state.node_id && !member.is_witness);
        self.memory_limits
            .other_data_members
            .set(peers.count() as u64);
        if let Some(catalog) = catalog {
            self.update_key_drop_limit(catalog, smallest.0);
            if is_sending_keys(&state, self.group.membership_index(), catalog) {
                self.sequencer.allow_transfer_margin();
            }
        }
        let raised = self.memory_limits.key_drop_limit_bytes.get();
        self.sequencer.set_key_drop_limit(raised.unwrap_or(0));
        self.sequencer.set_memory_limit(smallest.0);
    }

    fn update_key_drop_limit(&self, catalog: &Catalog, limit_bytes: u64) {
        let raised = &self.memory_limits.key_drop_limit_bytes;
        if !catalog.has_keys_to_drop() {
            // The last large values may still be waiting to be freed.
            raised.set(raised.get().filter(|_| rt::is_discarding()));
        } else if raised.get().is_none() || !self.sequencer.raft_status().is_active_leader() {
            let margin = KEY_DROP_MARGIN_BYTES_MIN.max(limit_bytes / KEY_DROP_MARGIN_DIVISOR);
            raised.set(Some(self.sequencer.used_memory_bytes() + margin));
        }
    }

    /// The catalog change that publishes this node's memory state, if needed. Called about ten times a second.
    pub fn next_memory_catalog_change(&self, catalog: &Catalog) -> Option<CatalogChange> {
        self.update_effective_limit(Some(catalog));
        let memory = &self.memory_limits;
        let now_ms = clock::monotonic_ms();
        let is_in_flight = |at: u64| now_ms.saturating_sub(at) < VERSION_POLL_MS;
        if memory.last_proposal_ms.get().is_some_and(is_in_flight) {
            return None;
        }
        let state = self.group.state();
        let mut change = CatalogChange::default();
        let local_bytes = memory.local_bytes.get();
        let mut limits = catalog.memory_limits();
        let published = limits.find(|(node, _)| *node == state.node_id);
        if published.map_or(0, |(_, bytes)| bytes) != local_bytes {
            change.set_node_memory_limit(state.node_id, local_bytes);
        }
        self.report_script_memory(catalog, &mut change);
        self.report_registrations(catalog, &mut change);
        if self.sequencer.raft_status().is_active_leader() {
            let is_member = |node| state.members.iter().any(|peer| peer.member.id == node);
            for (node, _) in catalog.memory_limits() {
                if !is_member(node) {
                    change.set_node_memory_limit(node, 0);
                }
            }
            for (node, _) in catalog.script_memory_limits() {
                if !is_member(node) {
                    change.set_node_script_memory_limit(node, 0);
                }
            }
            let is_full = self.sequencer.is_memory_full();
            if is_full != catalog.is_memory_full() {
                change.set_memory_full(is_full);
            }
        }
        if change.rows.is_empty() {
            return None;
        }
        memory.last_proposal_ms.set(Some(now_ms));
        Some(change)
    }
}
