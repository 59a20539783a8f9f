//! Whose limit of memory counts, and what the other nodes are told of it.
//!
//! Each node tells its own `maxmemory`, and the smallest of all voters is the leader's: none of them is to
//! hold more than it may. A witness holds nothing, and has no say. Whether memory is full is the leader's word,
//! which followers hear from the catalog.

use std::cell::Cell;

use crate::catalog::{Catalog, Change};
use crate::clock;
use crate::config::Config;
use crate::limits::{SPLIT_ADVICE_PERCENT, VERSION_POLL_MS};
use crate::node::raft_status::RaftRole;
use crate::rt::memory;

use super::Raft;

/// The Raft core's part of `maxmemory`.
#[derive(Debug, Default)]
pub struct MemoryLimits {
    /// This node's own, in bytes; 0: it has none.
    local_bytes: Cell<u64>,
    /// The one that counts, and whose it is.
    effective: Cell<(u64, u64)>,
    /// The leader has said that memory is full.
    pub is_full: Cell<bool>,
    proposed_ms: Cell<Option<u64>>,
    has_advised: Cell<bool>,
}

impl MemoryLimits {
    /// This node's `maxmemory`, in bytes; 0: it has none.
    pub(super) fn local_bytes(&self) -> u64 {
        self.local_bytes.get()
    }

    /// The limit that counts, in bytes, and the node that has it; 0 where none does.
    pub fn limit(&self) -> (u64, u64) {
        self.effective.get()
    }
}

impl Raft {
    /// Follows `maxmemory`.
    pub fn apply_maxmemory(&self, config: &Config) {
        let bytes = config.memory_bytes_max(memory::total_bytes());
        self.memory.local_bytes.set(bytes);
        self.update_limit(None);
    }

    /// On the leader of a cluster that does not evict: warns when `bytes` of data near the limit.
    pub fn advise_split(&self, catalog: &Catalog, bytes: u64) {
        let percent = (bytes * 100)
            .checked_div(self.memory.limit().0)
            .unwrap_or(0);
        if percent < SPLIT_ADVICE_PERCENT / 2 {
            self.memory.has_advised.set(false);
        }
        let is_leader = matches!(self.sequencer.raft_status().0.role, RaftRole::Leader { .. });
        let grows = catalog.eviction().policy.is_none() && !catalog.has_unowned_keys();
        if percent >= SPLIT_ADVICE_PERCENT
            && is_leader
            && grows
            && !self.memory.has_advised.replace(true)
        {
            tracing::warn!(
                "the data takes {percent} % of the smallest maxmemory: raise it, or use RAFT SPLIT before it is \
                 full, because the new nodes must hold all data once"
            );
        }
    }

    /// Takes over what the catalog says of memory.
    pub(super) fn apply_catalog_memory(&self, catalog: &Catalog) {
        self.memory.proposed_ms.set(None);
        self.memory.is_full.set(catalog.is_memory_full());
        self.update_limit(Some(catalog));
    }

    /// Finds the smallest limit of all voters. Without the `catalog`, one that is another node's stays.
    fn update_limit(&self, catalog: Option<&Catalog>) {
        let state = self.group.state();
        let local = (self.memory.local_bytes.get(), state.node_id);
        let is_voter = |node: u64| {
            let mut members = state.members.iter();
            members.any(|one| one.is_voter && one.member.id == node)
        };
        let others: Vec<(u64, u64)> = match catalog {
            Some(catalog) => catalog
                .memory_limits()
                .filter(|(node, _)| *node != state.node_id && is_voter(*node))
                .map(|(node, bytes)| (bytes, node))
                .collect(),
            None => vec![self.memory.limit()],
        };
        let others = others
            .into_iter()
            .filter(|(_, node)| *node != state.node_id);
        let all = others.chain([local]).filter(|(bytes, _)| *bytes > 0);
        let smallest = all.min().unwrap_or_default();
        self.memory.effective.set(smallest);
        self.sequencer.set_memory_limit(smallest.0);
    }

    /// What this node has to tell the others of its memory. About ten times a second.
    pub fn memory_change(&self, catalog: &Catalog) -> Option<Change> {
        self.update_limit(Some(catalog));
        let memory = &self.memory;
        let now_ms = clock::monotonic_ms();
        let is_in_flight = |at: u64| now_ms.saturating_sub(at) < VERSION_POLL_MS;
        if memory.proposed_ms.get().is_some_and(is_in_flight) {
            return None;
        }
        let state = self.group.state();
        let mut change = Change::default();
        let local_bytes = memory.local_bytes.get();
        let mut limits = catalog.memory_limits();
        let published = limits.find(|(node, _)| *node == state.node_id);
        if published.map_or(0, |(_, bytes)| bytes) != local_bytes {
            change.limit_memory(state.node_id, local_bytes);
        }
        self.report_script_memory(catalog, &mut change);
        if self.sequencer.raft_status().0.leads() {
            let is_member = |node| state.members.iter().any(|one| one.member.id == node);
            for (node, _) in catalog.memory_limits() {
                if !is_member(node) {
                    change.limit_memory(node, 0);
                }
            }
            for (node, _) in catalog.script_memory_limits() {
                if !is_member(node) {
                    change.limit_script_memory(node, 0);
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
        memory.proposed_ms.set(Some(now_ms));
        Some(change)
    }
}
