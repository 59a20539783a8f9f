//! One core's tracking state: the readers of its shard's keys, and the invalidations that wait to be sent.

use std::collections::HashSet;
use std::sync::Arc;

use crate::layout::Layout;
use crate::limits::{CLEANUP_PER_ITERATION_MAX, TRACKING_LEADERLESS_FLUSH_MS};
use crate::rt::mesh::Outbox;
use crate::slot::{shard_of, slot_of};

use super::message::{ClientRef, Invalidation, Redirected, StaleKeys, TrackingMessage};
use super::prefixes::Prefixes;
use super::table::{Readers, Table};
use super::trackers::Trackers;

/// One core's part.
pub struct Tracking {
    pub(super) core: usize,
    pub(super) layout: Layout,
    /// Whether any connection of the node tracked at the last [`Tracking::refresh`].
    pub(super) is_active: bool,
    pub(super) prefixes: Prefixes,
    /// Who has read the keys of this core's shard.
    pub(super) table: Table,
    /// See `tracking-table-max-keys`.
    keys_max: usize,
    /// For each core, this one included, what its connections are to forget.
    pub(super) stale: Vec<StaleKeys>,
    /// For each core, this one included, messages for those that others here have named.
    pub(super) redirected: Vec<Vec<Redirected>>,
    /// Every connection of this core is to forget everything.
    pub(super) invalidate_all: bool,
    /// When that was so last because the node was cut off; Unix ms.
    isolated_flush_ms: Option<u64>,
}

/// How much is tracked on one core, or on several together.
#[derive(Debug, Default)]
pub struct TrackingStats {
    pub clients: usize,
    pub keys: usize,
    pub items: usize,
    /// Cores may have the same ones.
    pub prefixes: HashSet<Arc<[u8]>>,
}

impl TrackingStats {
    /// Adds what is tracked on another core.
    pub fn merge(&mut self, other: &TrackingStats) {
        self.clients += other.clients;
        self.keys += other.keys;
        self.items += other.items;
        self.prefixes.extend(other.prefixes.iter().cloned());
    }
}

impl Tracking {
    /// Nobody on `core` tracks.
    pub fn new(core: usize, layout: Layout, trackers: Trackers) -> Tracking {
        Tracking {
            core,
            layout,
            is_active: false,
            prefixes: Prefixes::new(core, trackers),
            table: Table::default(),
            keys_max: 0,
            stale: (0..layout.cores).map(|_| StaleKeys::default()).collect(),
            redirected: (0..layout.cores).map(|_| Vec::new()).collect(),
            invalidate_all: false,
            isolated_flush_ms: None,
        }
    }

    /// Follows `tracking-table-max-keys`: each shard has its part of it.
    pub fn set_keys_max(&mut self, keys_max: usize) {
        self.keys_max = keys_max.div_ceil(self.layout.shards);
    }

    /// Reads whether any connection of the node tracks. Must precede every message from another core: a tracked read
    /// may be in it.
    #[inline]
    pub fn refresh(&mut self) {
        self.is_active = self.prefixes.trackers().is_active();
    }

    /// Whether commands have to be reported, as of the last [`Tracking::refresh`].
    #[inline]
    pub fn is_active(&self) -> bool {
        self.is_active
    }

    /// Connection `id` does not track any more, or is gone.
    pub fn remove_client(&mut self, id: u64) {
        self.prefixes.unregister(id);
    }

    /// Lets go of what is not to be kept, a part each turn: prefixes of connections that are gone, and keys for
    /// which there is no room. Answers whether there is more.
    pub fn clean_up(&mut self) -> bool {
        let more = self.prefixes.clean_up(CLEANUP_PER_ITERATION_MAX);
        if !self.prefixes.trackers().is_active() {
            // Whoever begins has read nothing.
            self.table.clear();
        }
        more | self.evict(CLEANUP_PER_ITERATION_MAX)
    }

    /// Forgets keys for which there is no room, so many at most. Answers whether there may be more of them.
    fn evict(&mut self, keys_max: usize) -> bool {
        for _ in 0..keys_max {
            let Some(evicted) = self.table.evict(self.keys_max, self.layout.shards) else {
                return false;
            };
            self.notify_readers(evicted, None);
        }
        true
    }

    /// The core of a key's shard.
    pub(super) fn owner_of(&self, key: &[u8]) -> usize {
        match self.layout.shards {
            1 => self.layout.core_of(0),
            shards => self.layout.core_of(shard_of(slot_of(key), shards)),
        }
    }

    /// Somebody has read a key of this core's shard.
    pub(super) fn track_key(&mut self, key: &[u8], by: ClientRef) {
        self.table.insert(key, by);
        // Where far less is allowed suddenly, the turns see to it.
        self.evict(2);
    }

    /// A key of this core's shard has changed: who has read it is told.
    pub(super) fn invalidate_key(&mut self, key: &[u8], by: Option<ClientRef>) {
        if let Some(readers) = self.table.remove(key) {
            self.notify_readers(readers, by);
        }
    }

    fn notify_readers(&mut self, (key, readers): Readers, by: Option<ClientRef>) {
        let invalidation = Invalidation::keys([&*key].into_iter());
        for reader in readers {
            let read = &mut self.stale[reader.core()].read;
            read.push((reader.client(), by == Some(reader), invalidation.clone()));
        }
    }

    /// Any key has changed on this core: the cores are told where somebody follows prefixes.
    pub(super) fn broadcast_key(&mut self, key: &[u8], by: Option<ClientRef>) {
        let mut shared: Option<Arc<[u8]>> = None;
        for core in 0..self.layout.cores {
            if self.prefixes.trackers().has_prefixes(core) {
                let key = shared.get_or_insert_with(|| Arc::from(key));
                self.stale[core].changed.push((key.clone(), by));
            }
        }
    }

    /// Whole databases have changed: every connection of this core is to drop its cache.
    pub(super) fn flushed(&mut self) {
        self.table.clear();
        self.invalidate_all = true;
    }

    /// The keys of this core's shard are being replaced, and nobody reads them.
    pub fn clear_readers(&mut self) {
        self.table.clear();
    }

    /// About ten times a second: while the node is cut off from its leader, changes go unheard, and nothing is
    /// kept for long.
    pub fn check_isolation(&mut self, is_isolated: bool, now_ms: u64) {
        let last_ms = self.isolated_flush_ms.filter(|_| is_isolated);
        let is_due = |last_ms: u64| now_ms.abs_diff(last_ms) >= TRACKING_LEADERLESS_FLUSH_MS;
        self.isolated_flush_ms = last_ms;
        if is_isolated && last_ms.is_none_or(is_due) {
            self.isolated_flush_ms = Some(now_ms);
            self.invalidate_all = true;
        }
    }

    /// Sends this iteration's invalidations for another core.
    pub fn send_to(&mut self, core: usize, out: &mut impl Outbox<TrackingMessage>) {
        let (stale, redirected) = (&mut self.stale[core], &mut self.redirected[core]);
        if !stale.is_empty() {
            out.send(core, TrackingMessage::Stale(std::mem::take(stale)));
        }
        if !redirected.is_empty() {
            out.send(
                core,
                TrackingMessage::Redirected(std::mem::take(redirected)),
            );
        }
    }

    /// Whether connections of this core are to be told something.
    pub(super) fn has_pending(&self) -> bool {
        self.invalidate_all
            || !self.stale[self.core].is_empty()
            || !self.redirected[self.core].is_empty()
    }

    /// Whether the next turn has something to tell, or to let go of.
    pub fn has_work(&self) -> bool {
        let is_over = self.table.is_over_limit(self.keys_max, self.layout.shards);
        self.has_pending() || self.prefixes.needs_cleanup() || is_over
    }

    /// Whether any connection of this core tracks.
    pub fn has_trackers(&self) -> bool {
        self.prefixes.clients().next().is_some()
    }

    /// How much is tracked on this core.
    pub fn stats(&self) -> TrackingStats {
        TrackingStats {
            clients: self.prefixes.clients().count(),
            keys: self.table.len(),
            items: self.table.items(),
            prefixes: self.prefixes.all().cloned().collect(),
        }
    }
}
