//! Decides how long a replica keeps its tombstones, and collects them.
//!
//! A tombstone is normally *purged* once every member has compared its keys with this node since. The *purge
//! watermark* then rises to its timestamp, and stands in for it (`model/reconcile.rs`). While a member is unreachable
//! that does not happen, so the tombstones have a memory budget:
//!
//! - Above half of it, the tombstone of an expired key is dropped as soon as the reachable members have it. That loses
//!   no write. The unreachable member's copy of the key either expires by itself, or is covered by the watermark. The
//!   exception is a key whose last change that member may have missed, and that existed before the outage or was
//!   deleted during it. Such a key is *exposed*, and keeps its tombstone.
//! - Above all of it, the other tombstones are dropped too, once they were compared with the reachable members. The
//!   watermark rises at most to `received_until`, so it never covers a write that this node has not seen. What the
//!   unreachable member has written therefore survives, even if a dropped tombstone would have deleted it.
//!
//! The order of those drops depends on when the deleted data had last changed:
//!
//! | the data is | the unreachable member | its tombstone is dropped |
//! |---|---|---|
//! | *unshared*: from after the outage's start, or absent | cannot have it | first, the older half at a time |
//! | *covered*: from before `received_until` | has it | next; the watermark stands in |
//! | *doubtful*: from the seconds in between | may have it | last; a filter stands in (`deleted_keys.rs`) |
//!
//! Only a node with a quorum drops the last two kinds, because their stand-ins also refuse the other side's
//! renewals of keys that have expired here. They cannot outnumber the keys that existed when the outage began.
//!
//! A node that was away or has restarted may never have had the data. So the record of a tombstone says if its data is
//! *shared*, that is, covered or doubtful. That is also a part of its fingerprint, so the comparison before a drop
//! brings a node the others' knowledge.
//!
//! Writes can outrun the comparisons, also without an outage. The excess that only waits for reachable members is the
//! *backlog*. If that grows too large, all nodes delay their writes (`pacing.rs`).

use std::sync::Arc;

use crate::base::clock;
use crate::base::limits::{
    DATABASES, EVENTUAL_CLOCK_ERROR_MS, EVENTUAL_GC_STEP_TOMBSTONES_MAX, EVENTUAL_SWEEP_STEP_KEYS,
    EVENTUAL_TOMBSTONE_AGE_MS_MIN, EVENTUAL_TOMBSTONE_BYTES_MAX,
};
use crate::data::keyspace::{EntryRef, Hash64};

use super::deleted_keys::DeletedKeys;
use super::metadata::DatabaseMetadata;
use super::model::{KeyStamps, Stamp};
use super::replica::Replica;
use super::tombstones::{ExpiredData, Tombstone};

/// While memory is short, the collector visits this many tombstones for each new one.
const VISITS_PER_NEW_TOMBSTONE: usize = 4;

/// What the other members are known to have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PeerProgress {
    /// Tombstones created before this monotonic time may be purged.
    pub purge_before_ms: u64,
    /// This node drops only the tombstones of unshared data.
    pub lacks_quorum: bool,
    /// Every member has compared all data up to this timestamp with this node.
    pub compared_until: Stamp,
    /// The same for the reachable members.
    pub compared_with_reachable: Stamp,
    /// This node has received every member's changes up to this timestamp. It is later than `compared_until`, or zero
    /// while the node is loading.
    pub received_until: Stamp,
    /// No unreachable member has a change of another node that is newer than this. Zero if all are reachable.
    pub outage_start: Stamp,
    /// Every member has received this node's changes up to this timestamp.
    pub delivered_to_all: Stamp,
    /// The same for the reachable members.
    pub delivered_to_reachable: Stamp,
}

/// The state of a replica's tombstone collection, which visits all tombstones in *passes*.
pub struct Collector {
    pub progress: PeerProgress,
    /// This replica's share of the node's budget, without the filter.
    budget_bytes: usize,
    node_budget_bytes: usize,
    /// By how much the tombstones exceed their budget.
    pub excess_bytes: usize,
    /// How much of their budget is unused.
    pub spare_bytes: usize,
    is_memory_short: bool,
    /// Where the pass resumes: database and scan position.
    cursor: (usize, u64),
    /// How many visits are due.
    visits_due: usize,
    /// The newest tombstone that was dropped to meet the budget, until memory and members are back. Older ones are not fetched again.
    pub dropped_until: Stamp,
    /// The keys of the doubtful tombstones that this node has dropped, until every member has compared its keys since.
    pub deleted_keys: Arc<DeletedKeys>,
    /// The tombstones that stay unless they exceed the budget: those that this pass has found so far, and those of the
    /// last pass.
    pinned: Pinned,
    last_pinned: Pinned,
}

/// Whether an unreachable member has the data that a tombstone has deleted.
#[derive(Debug, Clone, Copy)]
enum Sharing {
    Unshared,
    Covered,
    Doubtful,
}

impl Sharing {
    fn of(tombstone: &Tombstone, progress: &PeerProgress) -> Sharing {
        match tombstone.data_stamp {
            _ if !tombstone.is_shared_in(progress.outage_start) => Sharing::Unshared,
            stamp if stamp <= progress.received_until => Sharing::Covered,
            _ => Sharing::Doubtful,
        }
    }
}

#[derive(Debug, Clone, Copy, Default)]
struct Pinned {
    unshared: Tally,
    covered_bytes: usize,
    doubtful_bytes: usize,
    /// How much of those has not been compared with the reachable members.
    uncompared_bytes: usize,
    /// The size of the tombstones of expired keys, which wait only for their delivery.
    undelivered_bytes: usize,
}

/// The size of some tombstones, and the lowest and highest of the timestamps by which they are dropped.
#[derive(Debug, Clone, Copy, Default)]
struct Tally {
    bytes: usize,
    range: Option<(Stamp, Stamp)>,
}

impl Tally {
    fn add(&mut self, bytes: usize, stamp: Stamp) {
        let (lowest, highest) = self.range.unwrap_or((stamp, stamp));
        self.range = Some((lowest.min(stamp), highest.max(stamp)));
        self.bytes += bytes;
    }

    fn middle(&self) -> Option<Stamp> {
        let (lowest, highest) = self.range?;
        Some(Stamp(lowest.0.midpoint(highest.0)))
    }
}

impl Pinned {
    fn add(&mut self, tombstone: &Tombstone, progress: &PeerProgress, now_ms: u64) {
        let (bytes, end) = (tombstone.bytes(), tombstone.stamps.deletion_stamp(now_ms));
        if end > progress.compared_with_reachable {
            self.uncompared_bytes += bytes;
        }
        match Sharing::of(tombstone, progress) {
            Sharing::Unshared => self.unshared.add(bytes, end),
            Sharing::Covered => self.covered_bytes += bytes,
            Sharing::Doubtful => self.doubtful_bytes += bytes,
        }
    }

    fn shared_bytes(&self) -> usize {
        self.covered_bytes + self.doubtful_bytes
    }

    fn bytes(&self) -> usize {
        self.unshared.bytes + self.shared_bytes()
    }
}

enum Verdict {
    /// Remove the tombstone, and raise the purge watermark to this timestamp.
    Remove(Stamp),
    /// The same, although an unreachable member lacks it.
    Drop(Stamp),
    /// Remove it, and add its key to the filter.
    Filter,
    /// It stays unless the tombstones exceed their budget.
    Pinned,
    /// It can be dropped later, if memory is short.
    Kept,
}

impl Collector {
    pub fn new(deleted_keys: Arc<DeletedKeys>) -> Collector {
        Collector {
            progress: PeerProgress::default(),
            budget_bytes: EVENTUAL_TOMBSTONE_BYTES_MAX,
            node_budget_bytes: EVENTUAL_TOMBSTONE_BYTES_MAX,
            excess_bytes: 0,
            spare_bytes: 0,
            is_memory_short: false,
            cursor: (0, 0),
            visits_due: 0,
            dropped_until: Stamp::default(),
            deleted_keys,
            pinned: Pinned::default(),
            last_pinned: Pinned::default(),
        }
    }

    /// Whether memory could be freed if this node compared its keys with the reachable members ahead of time.
    pub fn needs_comparison(&self) -> bool {
        let pinned = &self.last_pinned;
        match self.progress.outage_start {
            Stamp(0) => pinned.bytes() > self.budget_bytes / 2,
            _ => pinned.bytes() > self.budget_bytes && pinned.uncompared_bytes > 0,
        }
    }

    /// By how much the tombstones exceed their budget, unless waiting for the reachable members would free little.
    pub fn backlog_bytes(&self) -> usize {
        let pinned = &self.last_pinned;
        let is_draining = self.progress.outage_start == Stamp(0)
            || pinned.uncompared_bytes + pinned.undelivered_bytes > self.budget_bytes / 2;
        // All cores read the sum, so it must not change with every write.
        let step = (self.budget_bytes / 16).max(1);
        usize::from(is_draining) * (self.excess_bytes - self.excess_bytes % step)
    }

    /// Whether the data of an expired key is kept, given the timestamp of its last change.
    fn keeps_data(&self, newest: Stamp) -> bool {
        !self.is_memory_short && newest > self.progress.delivered_to_all
    }

    /// Decides whether a pinned tombstone, which dates from `end`, is dropped to meet the budget.
    fn judge_pinned(&self, tombstone: &Tombstone, end: Stamp) -> Verdict {
        let (progress, pinned, budget) = (&self.progress, &self.last_pinned, self.budget_bytes);
        if pinned.bytes() <= budget
            || progress.outage_start == Stamp::default()
            || end > progress.compared_with_reachable
        {
            return Verdict::Pinned;
        }
        let is_excessive = |bytes: usize| bytes > budget / 2 && !progress.lacks_quorum;
        // New deletes need room even if the other kinds fill the budget.
        let is_in_older_half =
            pinned.unshared.bytes > budget / 4 && Some(end) <= pinned.unshared.middle();
        match Sharing::of(tombstone, progress) {
            Sharing::Unshared if is_in_older_half => Verdict::Drop(Stamp::default()),
            Sharing::Covered if is_excessive(pinned.shared_bytes()) => {
                Verdict::Drop(progress.received_until)
            }
            Sharing::Doubtful if is_excessive(pinned.doubtful_bytes) => Verdict::Filter,
            _ => Verdict::Pinned,
        }
    }
}

impl Replica {
    /// This replica's share of the filter of deleted keys.
    pub(super) fn filter_bytes(&self) -> usize {
        self.collector.deleted_keys.bytes() / self.shard_index_and_count.1
    }

    /// Sets the node's budget for tombstones, and whether it is close to `maxmemory`.
    pub fn set_tombstone_budget(&mut self, node_budget_bytes: usize, is_node_full: bool) {
        self.collector.node_budget_bytes = node_budget_bytes;
        let budget_bytes = node_budget_bytes / self.shard_index_and_count.1;
        let all = self.metadata_by_db.iter();
        let bytes: usize = all.map(|metadata| metadata.tombstones.bytes()).sum();
        let budget_bytes = budget_bytes - self.filter_bytes().min(budget_bytes / 2);
        self.collector.budget_bytes = budget_bytes;
        self.collector.excess_bytes = bytes.saturating_sub(budget_bytes);
        self.collector.spare_bytes = budget_bytes.saturating_sub(bytes);
        self.collector.is_memory_short = is_node_full || bytes > budget_bytes / 2;
    }

    /// Takes note of the other members' progress, and schedules a part of a pass. Called about ten times a second.
    pub fn set_peer_progress(&mut self, progress: PeerProgress) {
        if progress.outage_start == Stamp::default() {
            for metadata in &mut self.metadata_by_db {
                metadata.exposed_keys = Default::default();
            }
            if !self.collector.is_memory_short {
                self.collector.dropped_until = Stamp::default();
            }
        }
        let (filter, budget_bytes) = (
            &self.collector.deleted_keys,
            self.collector.node_budget_bytes,
        );
        let released = filter.release(progress.compared_until, budget_bytes);
        self.purge_watermark = self.purge_watermark.max(released);
        let tombstones = self.stats().tombstones;
        let collector = &mut self.collector;
        collector.progress = progress;
        let calls_per_pass = if collector.backlog_bytes() > 0 { 8 } else { 64 };
        collector.visits_due =
            (collector.visits_due + tombstones / calls_per_pass).max(EVENTUAL_SWEEP_STEP_KEYS);
    }

    /// Adds a tombstone, which is kept while another node may have missed the delete. `previous` is the timestamp of
    /// the key's last change before that, or zero.
    pub(super) fn add_tombstone(
        &mut self,
        (db, slot): (u8, u16),
        hash: Hash64,
        (mut stamps, previous): (KeyStamps, Stamp),
        data: Option<Box<ExpiredData>>,
    ) {
        if !self.has_peers {
            return;
        }
        stamps.newest_stamp = stamps.newest_stamp.max(stamps.expiry_stamp);
        let collector = &mut self.collector;
        collector.visits_due += VISITS_PER_NEW_TOMBSTONE * usize::from(collector.is_memory_short);
        let metadata = &mut self.metadata_by_db[usize::from(db)];
        let replaced = metadata.tombstone(hash);
        let exposed = || metadata.exposed_keys.get(&hash).copied();
        let tombstone = Tombstone {
            stamps,
            data_stamp: (replaced.map(|one| one.data_stamp).or_else(exposed)).unwrap_or(previous),
            is_shared: replaced.is_some_and(|one| one.is_shared),
            slot,
            created_at_s: (clock::monotonic_ms() / 1000) as u32,
            data: data.filter(|_| collector.keeps_data(stamps.newest_stamp)),
        };
        metadata.tombstones.insert(hash.sort_key(), tombstone);
    }

    /// A copy of an expired key's data, if its tombstone is to keep that.
    pub(super) fn data_to_keep(
        &self,
        db: usize,
        hash: Hash64,
        entry: EntryRef<'_>,
    ) -> Option<Box<ExpiredData>> {
        let is_kept = self.has_peers && self.collector.keeps_data(Stamp(entry.version()));
        is_kept
            .then(|| ExpiredData::new(entry.key(), self.metadata_by_db[db].state_of(hash, entry)))
    }

    /// Called before a key changes whose last change has the timestamp `previous`.
    #[inline]
    pub(super) fn remember_exposure(&mut self, db: usize, hash: Hash64, previous: Stamp) {
        let (metadata, outage_start) = (
            &mut self.metadata_by_db[db],
            self.collector.progress.outage_start,
        );
        if outage_start == Stamp::default() || previous == Stamp::default() {
            return;
        }
        let is_delete = |tombstone: &Tombstone| tombstone.stamps.expires_at_ms == 0;
        let tombstone = metadata.tombstone(hash);
        if previous <= outage_start || tombstone.is_some_and(is_delete) {
            let data_stamp = tombstone.map_or(previous, |tombstone| tombstone.data_stamp);
            let exposed = metadata.exposed_keys.entry(hash).or_default();
            *exposed = data_stamp.max(*exposed);
        }
    }

    /// The timestamp to which the purge watermark can rise without covering a write that this node has not seen. Without
    /// an outage, it need not rise.
    fn covered_until(&self) -> Stamp {
        let progress = &self.collector.progress;
        (self.purge_watermark.max(progress.compared_until)).min(progress.outage_start)
    }

    /// Whether an expired key needs its tombstone during the outage.
    fn is_exposed(
        &self,
        metadata: &DatabaseMetadata,
        (position, tombstone): (u64, &Tombstone),
    ) -> bool {
        let (covered, outage_start) = (self.covered_until(), self.collector.progress.outage_start);
        let (progress, newest) = (&self.collector.progress, tombstone.stamps.newest_stamp);
        // If another member's change is undelivered, that member finds the key exposed, and says so.
        let delivered = (progress.delivered_to_all).min(progress.compared_with_reachable);
        covered < outage_start
            && (newest > covered.max(delivered) && newest <= outage_start
                || tombstone.is_shared
                || (metadata.exposed_keys).contains_key(&Hash64::from_sort_key(position)))
    }

    /// The timestamp of a tombstone's data, if the other nodes must treat that as shared.
    pub(super) fn shared_stamp(
        &self,
        metadata: &DatabaseMetadata,
        (position, tombstone): (u64, &Tombstone),
    ) -> Option<Stamp> {
        let is_shared = self.peers_read_history
            && tombstone.is_shared_in(self.collector.progress.outage_start)
            && (tombstone.is_shared
                || tombstone.stamps.expires_at_ms == 0
                || self.is_exposed(metadata, (position, tombstone)));
        is_shared.then_some(tombstone.data_stamp)
    }

    /// Visits a bounded number of the tombstones that are due. Returns whether more are.
    pub fn collect_tombstones(&mut self, now_ms: u64) -> bool {
        let mut visits = self
            .collector
            .visits_due
            .min(EVENTUAL_GC_STEP_TOMBSTONES_MAX);
        self.collector.visits_due -= visits;
        while visits > 0 {
            let (db, start) = self.collector.cursor;
            let (visited, next) = self.collect_from(db, start, visits, now_ms);
            visits -= visited;
            let collector = &mut self.collector;
            collector.cursor = next.map_or(((db + 1) % DATABASES, 0), |next| (db, next));
            if collector.cursor == (0, 0) {
                collector.last_pinned = std::mem::take(&mut collector.pinned);
                (visits, collector.visits_due) = (0, 0);
            }
        }
        #[cfg(feature = "sim")]
        if crate::rt::sim::has_bug(crate::rt::sim::Bug::PurgeTombstonesEarly) {
            for metadata in &mut self.metadata_by_db {
                metadata.tombstones = Default::default();
            }
            self.purge_watermark = Stamp::default();
        }
        self.collector.visits_due > 0
    }

    /// Visits up to `limit` tombstones of a database. Returns how many, and the scan position of the next one.
    fn collect_from(
        &mut self,
        db: usize,
        start: u64,
        limit: usize,
        now_ms: u64,
    ) -> (usize, Option<u64>) {
        let (metadata, mut dropped_until) =
            (&self.metadata_by_db[db], self.collector.dropped_until);
        let (mut removed, mut released, mut pinned) =
            (Vec::new(), Vec::new(), self.collector.pinned);
        let (mut visited, mut next, mut watermark) = (0, None, self.purge_watermark);
        for (position, tombstone) in metadata.tombstones.range(start..) {
            if visited == limit {
                next = Some(position);
                break;
            }
            visited += 1;
            match self.judge(metadata, (position, tombstone), now_ms) {
                Verdict::Remove(covered) => {
                    watermark = watermark.max(covered);
                    removed.push(position);
                }
                Verdict::Drop(covered) => {
                    watermark = watermark.max(covered);
                    dropped_until = dropped_until.max(tombstone.stamps.deletion_stamp(now_ms));
                    removed.push(position);
                }
                Verdict::Filter => {
                    self.collector.deleted_keys.insert(
                        db as u8,
                        Hash64::from_sort_key(position),
                        tombstone.data_stamp,
                    );
                    dropped_until = dropped_until.max(tombstone.stamps.deletion_stamp(now_ms));
                    removed.push(position);
                }
                _ if tombstone.data.is_some() => {
                    let is_kept = self.collector.keeps_data(tombstone.stamps.newest_stamp);
                    released.extend((!is_kept).then_some(position));
                }
                Verdict::Pinned => pinned.add(tombstone, &self.collector.progress, now_ms),
                Verdict::Kept => pinned.undelivered_bytes += tombstone.bytes(),
            }
        }
        let metadata = &mut self.metadata_by_db[db];
        let tombstones = &mut metadata.tombstones;
        for position in removed {
            tombstones.remove(position);
            metadata
                .exposed_keys
                .remove(&Hash64::from_sort_key(position));
        }
        released
            .into_iter()
            .for_each(|one| tombstones.release_data(one));
        (self.purge_watermark, self.collector.pinned) = (watermark, pinned);
        self.collector.dropped_until = dropped_until;
        (visited, next)
    }

    fn judge(
        &self,
        metadata: &DatabaseMetadata,
        (position, tombstone): (u64, &Tombstone),
        now_ms: u64,
    ) -> Verdict {
        let (progress, stamps) = (&self.collector.progress, tombstone.stamps);
        let end = stamps.deletion_stamp(now_ms);
        if end <= metadata.floor {
            return Verdict::Remove(Stamp::default());
        }
        let age_ms_min = match self.collector.is_memory_short {
            true => EVENTUAL_CLOCK_ERROR_MS,
            false => EVENTUAL_TOMBSTONE_AGE_MS_MIN,
        };
        if u64::from(tombstone.created_at_s) < progress.purge_before_ms / 1000
            && end < Stamp::from_unix_ms(now_ms.saturating_sub(age_ms_min))
        {
            return Verdict::Remove(end);
        }
        let is_droppable = self.collector.is_memory_short && end <= progress.delivered_to_reachable;
        let is_exposed = self.is_exposed(metadata, (position, tombstone));
        match (stamps.has_expired(now_ms), is_exposed) {
            (true, false) if is_droppable => Verdict::Remove(self.covered_until()),
            (true, false) => Verdict::Kept,
            _ if !self.peers_read_history => Verdict::Pinned,
            _ => self.collector.judge_pinned(tombstone, end),
        }
    }
}
