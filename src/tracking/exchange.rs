//! One core's tracking state: the readers of its shard's keys, and the invalidations that wait to be sent.

use std::collections::HashSet;
use std::sync::Arc;

use crate::layout::Layout;
use crate::limits::{FORGOTTEN_PER_TURN_MAX, TRACKING_CUT_OFF_MS};
use crate::rt::mesh::Outbox;
use crate::slot::{shard_of, slot_of};

use super::news::{ClientAt, Forgotten, News, Redirected, Stale};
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
    pub(super) stale: Vec<Stale>,
    /// For each core, this one included, messages for those that others here have named.
    pub(super) redirected: Vec<Vec<Redirected>>,
    /// Every connection of this core is to forget everything.
    pub(super) is_void: bool,
    /// When that was so last because the node was cut off; Unix ms.
    cut_off_ms: Option<u64>,
}

/// How much is tracked on one core, or on several together.
#[derive(Debug, Default)]
pub struct Tracked {
    pub clients: usize,
    pub keys: usize,
    pub items: usize,
    /// Cores may have the same ones.
    pub prefixes: HashSet<Arc<[u8]>>,
}

impl Tracked {
    /// Adds what is tracked on another core.
    pub fn merge(&mut self, other: &Tracked) {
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
            stale: (0..layout.cores).map(|_| Stale::default()).collect(),
            redirected: (0..layout.cores).map(|_| Vec::new()).collect(),
            is_void: false,
            cut_off_ms: None,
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
        self.is_active = self.prefixes.trackers().are_there();
    }

    /// Whether commands have to be reported, as of the last [`Tracking::refresh`].
    #[inline]
    pub fn is_active(&self) -> bool {
        self.is_active
    }

    /// Connection `id` does not track any more, or is gone.
    pub fn end(&mut self, id: u64) {
        self.prefixes.end(id);
    }

    /// Lets go of what is not to be kept, a part each turn: prefixes of connections that are gone, and keys for
    /// which there is no room. Answers whether there is more.
    pub fn clear_up(&mut self) -> bool {
        let more = self.prefixes.clear_up(FORGOTTEN_PER_TURN_MAX);
        if !self.prefixes.trackers().are_there() {
            // Whoever begins has read nothing.
            self.table.clear();
        }
        more | self.make_room(FORGOTTEN_PER_TURN_MAX)
    }

    /// Forgets keys for which there is no room, so many at most. Answers whether there may be more of them.
    fn make_room(&mut self, keys_max: usize) -> bool {
        for _ in 0..keys_max {
            let Some(forgotten) = self.table.make_room(self.keys_max, self.layout.shards) else {
                return false;
            };
            self.tell_readers(forgotten, None);
        }
        true
    }

    /// The core of a key's shard.
    pub(super) fn home_of(&self, key: &[u8]) -> usize {
        match self.layout.shards {
            1 => self.layout.core_of(0),
            shards => self.layout.core_of(shard_of(slot_of(key), shards)),
        }
    }

    /// Somebody has read a key of this core's shard.
    pub(super) fn read(&mut self, key: &[u8], by: ClientAt) {
        self.table.remember(key, by);
        // Where far less is allowed suddenly, the turns see to it.
        self.make_room(2);
    }

    /// A key of this core's shard has changed: who has read it is told.
    pub(super) fn changed(&mut self, key: &[u8], by: Option<ClientAt>) {
        if let Some(readers) = self.table.forget(key) {
            self.tell_readers(readers, by);
        }
    }

    fn tell_readers(&mut self, (key, readers): Readers, by: Option<ClientAt>) {
        let forgotten = Forgotten::keys([&*key].into_iter());
        for reader in readers {
            let read = &mut self.stale[reader.core()].read;
            read.push((reader.client(), by == Some(reader), forgotten.clone()));
        }
    }

    /// Any key has changed on this core: the cores are told where somebody follows prefixes.
    pub(super) fn changed_here(&mut self, key: &[u8], by: Option<ClientAt>) {
        let mut shared: Option<Arc<[u8]>> = None;
        for core in 0..self.layout.cores {
            if self.prefixes.trackers().follow(core) {
                let key = shared.get_or_insert_with(|| Arc::from(key));
                self.stale[core].changed.push((key.clone(), by));
            }
        }
    }

    /// Whole databases have changed: every connection of this core is to drop its cache.
    pub(super) fn flushed(&mut self) {
        self.table.clear();
        self.is_void = true;
    }

    /// The keys of this core's shard are being replaced, and nobody reads them.
    pub fn forget_readers(&mut self) {
        self.table.clear();
    }

    /// About ten times a second: while the node is cut off from its leader, changes go unheard, and nothing is
    /// kept for long.
    pub fn look_at_leader(&mut self, is_cut_off: bool, now_ms: u64) {
        let told_ms = self.cut_off_ms.filter(|_| is_cut_off);
        let is_due = |told_ms: u64| now_ms.abs_diff(told_ms) >= TRACKING_CUT_OFF_MS;
        self.cut_off_ms = told_ms;
        if is_cut_off && told_ms.is_none_or(is_due) {
            self.cut_off_ms = Some(now_ms);
            self.is_void = true;
        }
    }

    /// Sends this iteration's invalidations for another core.
    pub fn send_to(&mut self, core: usize, out: &mut impl Outbox<News>) {
        let (stale, redirected) = (&mut self.stale[core], &mut self.redirected[core]);
        if !stale.is_empty() {
            out.send(core, News::Stale(std::mem::take(stale)));
        }
        if !redirected.is_empty() {
            out.send(core, News::Redirected(std::mem::take(redirected)));
        }
    }

    /// Whether connections of this core are to be told something.
    pub(super) fn has_news(&self) -> bool {
        self.is_void || !self.stale[self.core].is_empty() || !self.redirected[self.core].is_empty()
    }

    /// Whether the next turn has something to tell, or to let go of.
    pub fn has_work(&self) -> bool {
        let is_over = self.table.is_over(self.keys_max, self.layout.shards);
        self.has_news() || self.prefixes.has_gone() || is_over
    }

    /// Whether any connection of this core tracks.
    pub fn has_trackers(&self) -> bool {
        self.prefixes.clients().next().is_some()
    }

    /// How much is tracked on this core.
    pub fn tracked(&self) -> Tracked {
        Tracked {
            clients: self.prefixes.clients().count(),
            keys: self.table.len(),
            items: self.table.items(),
            prefixes: self.prefixes.all().cloned().collect(),
        }
    }
}
