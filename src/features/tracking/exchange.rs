//! One core's `CLIENT TRACKING` state: which connections have read the keys of this core's shard (a key's *readers*),
//! and the invalidations that have not been sent yet.

use std::collections::HashSet;
use std::sync::Arc;

use crate::base::layout::Layout;
use crate::base::limits::{
    CLEANUP_ITEMS_PER_ITERATION_MAX, TRACKING_LEADERLESS_FLUSH_MS, TRACKING_SWEEP_READERS_PER_TICK,
    TRACKING_TABLE_SHARE,
};
use crate::base::slot::{shard_of, slot_of};
use crate::rt::mesh::Outbox;
use crate::rt::per_core::PerCore;

use super::flags::TrackingFlags;
use super::message::{
    ClientRef, Invalidation, PendingInvalidations, RedirectedInvalidation, TrackingMessage,
};
use super::peers::PeerInvalidation;
use super::prefixes::TrackingClients;
use super::table::{KeyWithReaders, TableLimits, TrackingTable};

/// One core's tracking state.
pub struct Tracking {
    pub(super) core: usize,
    pub(super) layout: Layout,
    /// Whether any connection of the node had tracking on at the last [`Tracking::refresh`].
    pub(super) is_active: bool,
    pub(super) prefixes: TrackingClients,
    /// The readers of the keys in this core's shard.
    pub(super) table: TrackingTable,
    /// This shard's portion of `tracking-table-max-keys`, and of the table's memory.
    limits: TableLimits,
    /// This core's connections that have closed since the last tick.
    closed: Vec<ClientRef>,
    /// Pending invalidations for each core, including this one.
    pub(super) pending_invalidations: PerCore<PendingInvalidations>,
    /// Pending messages for `REDIRECT` targets on each core, including this one.
    pub(super) pending_redirects: PerCore<Vec<RedirectedInvalidation>>,
    /// Pending messages for `REDIRECT` targets on other nodes, each with its route.
    pub(super) for_peers: Vec<(u64, PeerInvalidation)>,
    /// Every tracking connection of this core must drop its whole cache.
    pub(super) invalidate_all: bool,
    /// When all client caches were last invalidated because the node was cut off from a quorum, in Unix ms.
    last_isolation_flush_ms: Option<u64>,
}

/// Tracking statistics of one core, or merged from several.
#[derive(Debug, Default)]
pub struct TrackingStats {
    pub clients: usize,
    pub keys: usize,
    /// The number of (key, reader) pairs, as in Redis' `tracking_total_items`.
    pub items: usize,
    /// The approximate memory of the tracking table.
    pub bytes: usize,
    /// The distinct `BCAST` prefixes. Several cores may have the same prefix, so a count could not be merged.
    pub prefixes: HashSet<Arc<[u8]>>,
}

impl TrackingStats {
    /// Adds another core's statistics.
    pub fn merge(&mut self, other: &TrackingStats) {
        self.clients += other.clients;
        self.keys += other.keys;
        self.items += other.items;
        self.bytes += other.bytes;
        self.prefixes.extend(other.prefixes.iter().cloned());
    }
}

impl Tracking {
    pub fn new(core: usize, layout: Layout, flags: TrackingFlags) -> Tracking {
        Tracking {
            core,
            layout,
            is_active: false,
            prefixes: TrackingClients::new(core, flags),
            table: TrackingTable::default(),
            limits: TableLimits {
                keys_max: 0,
                bytes_max: TRACKING_TABLE_SHARE.bytes_max / layout.shards,
            },
            closed: Vec::new(),
            pending_invalidations: PerCore::new(layout.cores),
            pending_redirects: PerCore::new(layout.cores),
            for_peers: Vec::new(),
            invalidate_all: false,
            last_isolation_flush_ms: None,
        }
    }

    /// Applies `tracking-table-max-keys`, divided evenly among the shards.
    pub fn set_keys_max(&mut self, keys_max: usize) {
        self.limits.keys_max = keys_max.div_ceil(self.layout.shards);
    }

    /// Applies the effective `maxmemory`.
    pub fn set_memory_limit(&mut self, limit_bytes: u64) {
        self.limits.bytes_max = TRACKING_TABLE_SHARE.of(limit_bytes) / self.layout.shards;
    }

    /// Updates the cached `is_active` flag from the node-wide one. Call it before handling each message from another
    /// core, because the message may contain a read by a client that has just turned tracking on.
    #[inline]
    pub fn refresh(&mut self) {
        self.is_active = self.prefixes.flags().is_active();
    }

    /// Whether any connection of the node had tracking on at the last [`Tracking::refresh`]. If so, this core must
    /// record key reads and changes.
    #[inline]
    pub fn is_active(&self) -> bool {
        self.is_active
    }

    /// Removes connection `id`, which has closed or turned tracking off.
    pub(super) fn remove_client(&mut self, id: u64) {
        self.prefixes.unregister(id);
    }

    /// Removes connection `id`, and its reads from the next tick on. The reads of a connection that has only turned
    /// tracking off stay, since a sweep could not distinguish them from those after it turns tracking on again.
    pub fn on_client_closed(&mut self, id: u64) {
        self.remove_client(id);
        if self.prefixes.flags().is_active() {
            self.closed.push(ClientRef::new(self.core, id));
        }
    }

    /// Reports this core's closed connections to all shards, and removes some reads of closed connections. Called about
    /// ten times a second.
    pub fn sweep_closed_clients(&mut self, out: &mut impl Outbox<TrackingMessage>) {
        if !self.closed.is_empty() {
            let closed: Arc<[ClientRef]> = std::mem::take(&mut self.closed).into();
            for shard in 0..self.layout.shards {
                let message = TrackingMessage::Closed(closed.clone());
                out.send(self.layout.core_of(shard), message);
            }
        }
        self.table.sweep(TRACKING_SWEEP_READERS_PER_TICK);
    }

    /// Does a bounded amount of cleanup: removes the `BCAST` prefixes of closed connections, and evicts keys from the
    /// tracking table while it is over its limit. Returns whether more cleanup remains.
    #[inline]
    pub fn clean_up(&mut self) -> bool {
        (self.prefixes.needs_cleanup() || !self.table.is_empty()) && self.clean_up_step()
    }

    #[inline(never)]
    fn clean_up_step(&mut self) -> bool {
        let more = self.prefixes.clean_up(CLEANUP_ITEMS_PER_ITERATION_MAX);
        if !self.prefixes.flags().is_active() {
            // No client has tracking on, and one that enables it later has cached nothing, so the table is not needed.
            self.table.clear();
        }
        more | self.evict(CLEANUP_ITEMS_PER_ITERATION_MAX)
    }

    /// Evicts up to `keys_max` keys from the tracking table while it is over its limit, and invalidates them for their
    /// readers. Returns whether the table may still be over its limit.
    fn evict(&mut self, keys_max: usize) -> bool {
        for _ in 0..keys_max {
            let Some(evicted) = self.table.evict(self.limits) else {
                return false;
            };
            self.notify_readers(evicted, None);
        }
        true
    }

    /// The core that runs the shard to which `key` belongs.
    pub(super) fn core_of_key(&self, key: &[u8]) -> usize {
        match self.layout.shards {
            1 => self.layout.core_of(0),
            shards => self.layout.core_of(shard_of(slot_of(key), shards)),
        }
    }

    /// Records a read of a key in this core's shard.
    pub(super) fn track_key(&mut self, key: &[u8], reader: ClientRef) {
        self.table.insert(key, reader);
        // If `tracking-table-max-keys` was lowered sharply, `clean_up` evicts the other excess keys later.
        self.evict(2);
    }

    /// Invalidates a changed key of this core's shard for its readers.
    pub(super) fn invalidate_key(&mut self, key: &[u8], writer: Option<ClientRef>) {
        if let Some(readers) = self.table.remove(key) {
            self.notify_readers(readers, writer);
        }
    }

    pub(super) fn notify_readers(
        &mut self,
        (key, readers): KeyWithReaders,
        writer: Option<ClientRef>,
    ) {
        let invalidation = Invalidation::from_keys([&*key].into_iter());
        for reader in readers {
            let read = &mut self.pending_invalidations.add_to(reader.core()).for_readers;
            read.push((
                reader.client(),
                writer == Some(reader),
                invalidation.clone(),
            ));
        }
    }

    /// Queues a changed key for every core that has `BCAST` clients.
    pub(super) fn queue_for_bcast_clients(&mut self, key: &[u8], writer: Option<ClientRef>) {
        let mut shared: Option<Arc<[u8]>> = None;
        for core in 0..self.layout.cores {
            if self.prefixes.flags().has_prefixes(core) {
                let key = shared.get_or_insert_with(|| Arc::from(key));
                self.pending_invalidations
                    .add_to(core)
                    .for_bcast
                    .push((key.clone(), writer));
            }
        }
    }

    /// Makes every tracking connection of this core drop its cache, after a command such as `FLUSHALL` or `SWAPDB`.
    pub(super) fn on_flush(&mut self) {
        self.table.clear();
        self.invalidate_all = true;
    }

    /// Clears the tracking table without sending invalidations, when this core's shard installs a snapshot or its slots
    /// change. The caller must invalidate all keys afterwards.
    pub fn clear_readers(&mut self) {
        self.table.clear();
    }

    /// Periodically invalidates all client caches while the node is isolated (cut off from a quorum), because it then
    /// misses writes. Called about ten times a second.
    pub fn invalidate_all_if_isolated(&mut self, is_isolated: bool, now_ms: u64) {
        let last_ms = self.last_isolation_flush_ms.filter(|_| is_isolated);
        let is_due = |last_ms: u64| now_ms.abs_diff(last_ms) >= TRACKING_LEADERLESS_FLUSH_MS;
        self.last_isolation_flush_ms = last_ms;
        if is_isolated && last_ms.is_none_or(is_due) {
            self.last_isolation_flush_ms = Some(now_ms);
            self.invalidate_all = true;
        }
    }

    /// Sends the other cores the invalidations that were queued for them in this event loop iteration.
    pub fn send_to_cores(&mut self, out: &mut impl Outbox<TrackingMessage>) {
        let mut cores = self.pending_invalidations.pending_cores();
        cores.extend(self.pending_redirects.pending_cores());
        cores.remove(self.core);
        for core in cores.iter() {
            if let Some(stale) = self.pending_invalidations.take(core) {
                out.send(core, TrackingMessage::Invalidate(stale));
            }
            if let Some(redirected) = self.pending_redirects.take(core) {
                out.send(core, TrackingMessage::Redirected(redirected));
            }
        }
    }

    /// Whether invalidations are pending for this core's connections.
    #[inline]
    pub(super) fn has_pending_invalidations(&self) -> bool {
        self.invalidate_all
            || self
                .pending_invalidations
                .pending_cores()
                .contains(self.core)
            || self.pending_redirects.pending_cores().contains(self.core)
    }

    /// Whether there are invalidations to send or cleanup to do in the next event loop iteration.
    pub fn has_work(&self) -> bool {
        let is_over = self.table.is_over_limit(self.limits);
        self.has_pending_invalidations() || self.prefixes.needs_cleanup() || is_over
    }

    /// Whether any connection of this core has tracking on.
    pub fn has_tracking_clients(&self) -> bool {
        self.prefixes.clients().next().is_some()
    }

    pub fn stats(&self) -> TrackingStats {
        TrackingStats {
            clients: self.prefixes.clients().count(),
            keys: self.table.len(),
            items: self.table.total_readers(),
            bytes: self.table.memory_bytes(),
            prefixes: self.prefixes.all_prefixes().cloned().collect(),
        }
    }
}
