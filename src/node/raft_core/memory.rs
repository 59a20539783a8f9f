//! Whose limit of memory counts, and what the other nodes are told of it.
//!
//! Each node tells its own `maxmemory`, and the smallest of all voters is the leader's: none of them is to
//! hold more than it may. A witness holds nothing, and has no say. Whether memory is full is the leader's word,
//! which followers hear from the catalog.

use std::cell::Cell;

use crate::catalog::{Catalog, Change};
use crate::clock;
use crate::config::Config;
use crate::limits::{SPLIT_ADVICE_PERCENT, VERSIONS_ASKED_MS};
use crate::node::raft_status::Authority;
use crate::rt::memory;

use super::Raft;

/// The Raft core's part of `maxmemory`.
#[derive(Debug, Default)]
pub struct MemoryKeeper {
    /// This node's own, in bytes; 0: it has none.
    own_bytes: Cell<u64>,
    /// The one that counts, and whose it is.
    counts: Cell<(u64, u64)>,
    /// The leader has said that memory is full.
    pub is_full: Cell<bool>,
    proposed_ms: Cell<Option<u64>>,
    has_advised: Cell<bool>,
}

impl MemoryKeeper {
    /// This node's `maxmemory`, in bytes; 0: it has none.
    pub(super) fn own_bytes(&self) -> u64 {
        self.own_bytes.get()
    }

    /// The limit that counts, in bytes, and the node that has it; 0 where none does.
    pub fn limit(&self) -> (u64, u64) {
        self.counts.get()
    }
}

impl Raft {
    /// Follows `maxmemory`.
    pub fn limit_memory(&self, config: &Config) {
        let bytes = config.memory_bytes_max(memory::there_is());
        self.memory.own_bytes.set(bytes);
        self.find_limit(None);
    }

    /// On the leader of a cluster that does not evict: warns when `bytes` of data near the limit.
    pub fn advise_split(&self, catalog: &Catalog, bytes: u64) {
        let percent = (bytes * 100)
            .checked_div(self.memory.limit().0)
            .unwrap_or(0);
        if percent < SPLIT_ADVICE_PERCENT / 2 {
            self.memory.has_advised.set(false);
        }
        let leads = matches!(
            self.sequencer.standing().0.authority,
            Authority::Leader { .. }
        );
        let grows = catalog.eviction().policy.is_none() && !catalog.has_unowned_keys();
        if percent >= SPLIT_ADVICE_PERCENT
            && leads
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
    pub(super) fn follow_memory(&self, catalog: &Catalog) {
        self.memory.proposed_ms.set(None);
        self.memory.is_full.set(catalog.is_memory_full());
        self.find_limit(Some(catalog));
    }

    /// Finds the smallest limit of all voters. Without the `catalog`, one that is another node's stays.
    fn find_limit(&self, catalog: Option<&Catalog>) {
        let state = self.group.state();
        let own = (self.memory.own_bytes.get(), state.node_id);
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
        let all = others.chain([own]).filter(|(bytes, _)| *bytes > 0);
        let smallest = all.min().unwrap_or_default();
        self.memory.counts.set(smallest);
        self.sequencer.limit_memory(smallest.0);
    }

    /// What this node has to tell the others of its memory. About ten times a second.
    pub fn memory_change(&self, catalog: &Catalog) -> Option<Change> {
        self.find_limit(Some(catalog));
        let feed_writer = &self.memory;
        let now_ms = clock::steady_ms();
        let is_on_its_way = |at: u64| now_ms.saturating_sub(at) < VERSIONS_ASKED_MS;
        if feed_writer.proposed_ms.get().is_some_and(is_on_its_way) {
            return None;
        }
        let state = self.group.state();
        let mut change = Change::default();
        let own_bytes = feed_writer.own_bytes.get();
        let mut limits = catalog.memory_limits();
        let told = limits.find(|(node, _)| *node == state.node_id);
        if told.map_or(0, |(_, bytes)| bytes) != own_bytes {
            change.limit_memory(state.node_id, own_bytes);
        }
        self.report_script_memory(catalog, &mut change);
        if self.sequencer.standing().0.leads() {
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
                change.fill_memory(is_full);
            }
        }
        if change.rows.is_empty() {
            return None;
        }
        feed_writer.proposed_ms.set(Some(now_ms));
        Some(change)
    }
}
