//! The shard and its queue of *deliveries*: committed log entries, and reads ordered between them. Deliveries run in
//! order, and stall while they need slots that are *lent* to another shard for a cross-shard command.
//!
//! The queue is bounded by what connections may submit, and by back-pressure on applying the log. A log entry counts
//! towards the back-pressure limit until every shard has dropped its payload, so nothing may keep a slice of the
//! payload.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use foldhash::HashMap;

use crate::base::clock;
use crate::base::config::EvictionOrder;
use crate::base::slot::{ShardSet, slot_of};
use crate::catalog::{Catalog, ServedSlots};
use crate::command::{
    ConfinementCache, Context, Dataset, KeyScope, Renames, Rng, Spec, Visibility, by_id, custom,
    for_each_db_key, mutation,
};
use crate::data::keyspace::{
    AccessTracking, ChangeSink, CompactionPace, CompactionProgress, EvictionPool, Keyspace,
    PREFETCH_BATCH_LEN, PropagationBuffer, SnapshotLimits, UnconfirmedPops, VictimSearch, Victims,
};
use crate::net::resp::Span;
use crate::rt::allocator;

use super::catalog_tracker::AppliedCatalog;
use super::delivery::{BatchOrigin, Caller, Delivery};
use super::execute::{Command, Host};
use super::gathered::GatheredKeyspaces;
use super::loan::{Loan, LoanId, PartialReply, ShardMessage};
use super::parking::Parking;
use super::reads::DeferredRead;
use super::router::Fences;
use super::snapshot::RunningSnapshot;
use super::subrequests::{SubrequestOutputs, SubrequestResults};
use super::unowned::{KeyDropProgress, needs_finished_key_drop};
use super::waiting::WaitState;
use super::write_ban::WriteBan;

/// One core's part of the keyspace, with the state needed to run commands on it in log order.
pub struct Shard {
    pub(super) id: usize,
    /// The number of shards on this node.
    pub(super) shards: usize,
    pub(super) keyspace: Keyspace,
    /// The replicated state other than keys, such as settings, users and scripts.
    pub(super) catalog: Arc<Catalog>,
    /// The new catalog, if the current command has changed it.
    pub(super) changed_catalog: Option<Arc<Catalog>>,
    /// Collects the key changes that commands make, and the commands to propagate to Redis replicas.
    pub(super) sink: ChangeSink,
    /// The random number generator for read-only commands.
    pub(super) rng: Rng,
    pub(super) deliveries: VecDeque<Arc<Delivery>>,
    /// The position at which the first queued delivery resumes.
    pub(super) cursor: DeliveryCursor,
    /// The log index up to which this shard has applied all entries.
    pub(super) applied_index: u64,
    /// The stamp of the last entry that this shard has run. Entries in flight have later ones.
    pub(super) applied_ms: u64,
    /// The command that blocks the whole shard: another shard has borrowed the entire keyspace to run it, or it runs on
    /// every shard.
    pub(super) suspended_by: Option<LoanId>,
    /// The slots or keyspaces (*loans*) that other shards have lent to this one, by the command that needs them. Each
    /// comes with the id of the lending shard and whether that shard has blocked clients.
    pub(super) loans: HashMap<LoanId, Vec<(usize, Loan, bool)>>,
    /// Set while this shard has borrowed the keyspaces of all other shards, for consecutive commands that may touch any
    /// key.
    pub(super) gathered_keyspaces: Option<GatheredKeyspaces>,
    /// `None` unless a router is connected.
    pub(super) parking: Option<Parking>,
    /// On shard 0: the shards whose keyspaces it has parked since it last borrowed them.
    pub(super) parked_shards: ShardSet,
    /// This shard skips the commands up to and including this id: they already ran on the shard that borrowed its
    /// keyspace.
    pub(super) skip_commands_through: Option<LoanId>,
    /// On shard 0: the replies collected so far for each command that runs on every shard.
    pub(super) partial_replies: HashMap<LoanId, Vec<PartialReply>>,
    /// This shard's results for its *subrequests* in the current batch. A subrequest is one shard's portion of a
    /// multi-shard command such as `MGET`.
    pub(super) subrequest_outputs: SubrequestOutputs,
    /// Subrequest results from the shards, which this shard combines into replies, by delivery id and batch index. A
    /// batch's results move to `complete_results` once all have arrived.
    pub(super) pending_results: HashMap<(u64, usize), Vec<SubrequestResults>>,
    pub(super) complete_results: VecDeque<Vec<SubrequestResults>>,
    /// Caches which scripts need only the shards of their declared keys.
    pub(super) confinement_cache: ConfinementCache,
    /// On shard 0 of several: where it reports its catalog to the router.
    pub(super) applied_catalog: Option<AppliedCatalog>,
    /// Reads that bypass the log and wait for a lent slot.
    pub(super) held_reads: VecDeque<DeferredRead>,
    /// Reads that bypass the log and wait for a delivery, each with the id of the delivery that must finish first (the
    /// read's *fence*).
    pub(super) fenced_reads: VecDeque<(u64, DeferredRead)>,
    /// For each shard, the id of the delivery that it must finish before it serves a read that bypasses the log.
    pub(super) fences: Fences,
    /// Id of the last delivery that has run.
    pub(super) finished_delivery_id: u64,
    /// The state of blocked clients.
    pub(super) waiting: WaitState,
    /// Eviction candidates sampled earlier.
    eviction_pool: EvictionPool,
    compaction: CompactionProgress,
    /// The progress of deleting keys whose slots have moved to another Raft group.
    pub(super) key_drop_progress: KeyDropProgress,
    /// The copy-on-write snapshot that is being written to a checkpoint, if any.
    pub(super) snapshot: Option<RunningSnapshot>,
    pub(super) snapshot_limits: SnapshotLimits,
    /// The result of a snapshot that ended in [`Shard::catch_up_snapshot`], kept until the event loop collects it.
    pub(super) snapshot_result: Option<Result<(), String>>,
    /// A snapshot is being installed: the old keyspace is dropped, and the new one is incomplete.
    pub(super) is_installing_snapshot: bool,
    /// The work budget of the event-loop iteration ran out with deliveries left.
    pub(super) is_interrupted: bool,
    /// Scratch space for parsing a command's arguments.
    pub(super) spans: Vec<Span>,
    /// The keyspace's unconfirmed pops while a pop runs, because its reply borrows the keyspace. Otherwise empty.
    pub(super) detached_pops: UnconfirmedPops,
    pub(super) write_ban: Option<WriteBan>,
    /// The slots that this Raft group serves during the current delivery. `None` unless the cluster has several groups.
    pub(super) served_slots: Option<ServedSlots>,
    /// Whether `keyspace-scope` was `cluster` at the start of the current delivery.
    pub(super) is_cluster_scope: bool,
    /// This node has `follower-mode redirect`. That decides only what becomes of its own clients' declined commands.
    pub(super) redirects: bool,
    /// Set after a fatal error, such as a command in the log that this version cannot run. The node must stop.
    pub(super) fatal_error: Option<String>,
}

/// A shard's position within the delivery that it is running.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct DeliveryCursor {
    pub(super) has_started: bool,
    pub(super) batch_index: usize,
    /// The index of the current command in the batch or, with several shards, in this shard's *worklist*: the batch's
    /// commands that involve this shard.
    pub(super) item_index: usize,
    /// With several shards: the index of the next of the batch's items that are common to all shards.
    pub(super) common_index: usize,
    /// The index of the first worklist item whose keys are not prefetched yet.
    pub(super) prefetch_end_index: usize,
    /// With one shard: the byte offsets of the next command in the batch's encoded writes, and in its encoded reads.
    pub(super) write_offset: usize,
    pub(super) read_offset: usize,
    /// The number of commands in the delivery before the current command or, with several shards, before the current
    /// batch.
    pub(super) ordinal: u32,
    /// Like `ordinal`, but counts only writes.
    pub(super) write_ordinal: u32,
    /// The command at the cursor ran here already and waits for the other shards.
    pub(super) has_run_locally: bool,
}

/// The result of trying to run a command.
#[derive(PartialEq, Eq)]
pub(super) enum StepOutcome {
    Done,
    /// The command waits for another shard.
    Stalled,
}

impl Shard {
    /// Creates an empty shard, number `id` of `shards`. `seed` seeds the key hash, and so determines the order in which
    /// `SCAN` returns keys.
    pub fn new(id: usize, shards: usize, seed: u64) -> Self {
        Shard {
            id,
            shards,
            keyspace: Keyspace::new(seed),
            catalog: Arc::default(),
            changed_catalog: None,
            sink: ChangeSink::default(),
            rng: Rng::new(clock::now_us().wrapping_add(id as u64)),
            deliveries: VecDeque::new(),
            cursor: DeliveryCursor::default(),
            applied_index: 0,
            applied_ms: 0,
            suspended_by: None,
            loans: HashMap::default(),
            gathered_keyspaces: None,
            parking: None,
            parked_shards: ShardSet::default(),
            skip_commands_through: None,
            partial_replies: HashMap::default(),
            subrequest_outputs: SubrequestOutputs::default(),
            pending_results: HashMap::default(),
            complete_results: VecDeque::new(),
            confinement_cache: ConfinementCache::default(),
            applied_catalog: None,
            held_reads: VecDeque::new(),
            fenced_reads: VecDeque::new(),
            fences: Fences::new(shards),
            finished_delivery_id: 0,
            waiting: WaitState::default(),
            eviction_pool: EvictionPool::default(),
            compaction: CompactionProgress::default(),
            key_drop_progress: KeyDropProgress::default(),
            snapshot: None,
            snapshot_limits: SnapshotLimits::new(0, shards),
            snapshot_result: None,
            is_installing_snapshot: false,
            is_interrupted: false,
            spans: Vec::new(),
            detached_pops: UnconfirmedPops::new(),
            write_ban: None,
            served_slots: None,
            is_cluster_scope: false,
            redirects: false,
            fatal_error: None,
        }
    }

    pub fn id(&self) -> usize {
        self.id
    }

    pub fn shards(&self) -> usize {
        self.shards
    }

    pub fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    /// Mutable access to the keyspace, for recovery and checkpoints only. Only deliveries may change its contents.
    pub fn keyspace_mut(&mut self) -> &mut Keyspace {
        &mut self.keyspace
    }

    /// The log index up to which this shard has applied all entries.
    pub fn applied_index(&self) -> u64 {
        self.applied_index
    }

    /// The fatal error that stopped the shard, if any.
    pub fn fatal_error(&self) -> Option<&str> {
        self.fatal_error.as_deref()
    }

    /// The number of unfinished deliveries.
    pub fn backlog(&self) -> usize {
        self.deliveries.len()
    }

    /// Whether the work budget ran out with deliveries left, which continue in the next event-loop iteration.
    #[inline]
    pub fn is_interrupted(&self) -> bool {
        self.is_interrupted
    }

    /// Whether a read of any key can run immediately: no slot is lent and the shard is not suspended.
    #[inline]
    pub fn can_read_any_key(&self) -> bool {
        !self.keyspace.has_lent_slots() && !self.is_suspended()
    }

    /// Whether a cross-shard command has suspended this shard, in which case another shard may hold its keyspace.
    #[inline]
    pub fn is_keyspace_lent(&self) -> bool {
        self.suspended_by.is_some()
    }

    /// Whether all keys are blocked: an all-shard command has run here but not on every shard, the keyspace is lent, or
    /// a snapshot is being installed.
    #[inline]
    pub(super) fn is_suspended(&self) -> bool {
        self.suspended_by.is_some() || self.cursor.has_run_locally || self.is_installing_snapshot
    }

    /// Calls [`Shard::run`], unless the shard has already been interrupted and the work budget of this event-loop
    /// iteration is still exhausted. `run` itself always executes at least one command.
    pub fn run_within_budget(&mut self, host: &mut impl Host) {
        if !(self.is_interrupted && host.should_yield()) {
            self.run(host);
        }
    }

    /// Runs deliveries until all are done, one waits for another shard, or the work budget of this event-loop iteration
    /// is spent.
    pub fn run(&mut self, host: &mut impl Host) {
        self.is_interrupted = false;
        self.run_deliveries(host);
        self.return_keyspaces(None, host);
    }

    #[inline]
    fn run_deliveries(&mut self, host: &mut impl Host) {
        while let Some(delivery) = self.deliveries.front().cloned() {
            if self.suspended_by.is_some()
                || self.fatal_error.is_some()
                || self.is_snapshot_lagging()
            {
                return;
            }
            if delivery.snapshot_sink.is_some() || delivery.snapshot_to_install.is_some() {
                self.return_keyspaces(None, host);
            }
            if delivery.snapshot_sink.is_some() && !self.start_snapshot(&delivery) {
                return;
            }
            if delivery.snapshot_to_install.is_some() {
                // `install_snapshot_step` completes this delivery.
                return self.start_snapshot_install();
            }
            host.set_delivery(Some(&delivery));
            let has_run = self.run_delivery(&delivery, host);
            host.set_delivery(None);
            if !has_run {
                return;
            }
            if let Some(request) = delivery.digest {
                self.return_keyspaces(None, host);
                if !self.report_digest(delivery.index, request, host) {
                    return;
                }
            }
            if let Some(gathered) = &mut self.gathered_keyspaces {
                gathered.on_delivery_end(delivery.id, self.cursor.ordinal);
            }
            self.end_delivery();
            self.run_fenced_reads(host);
        }
    }

    /// Removes the first delivery, which has run, and advances the applied index.
    pub(super) fn end_delivery(&mut self) {
        if let Some(delivery) = self.deliveries.pop_front() {
            self.advance_applied(delivery.index);
            self.finished_delivery_id = delivery.id;
            if !delivery.payload.is_empty() {
                self.applied_ms = delivery.now_ms;
            }
            if let Some(applied_catalog) = &self.applied_catalog {
                applied_catalog.report(delivery.id, &self.catalog);
            }
        }
        self.cursor = DeliveryCursor::default();
    }

    /// Makes the keyspace track the recency or frequency of key accesses, as the eviction policy needs. While the
    /// keyspace is lent, this has no lasting effect, and a later call applies the setting.
    pub fn configure_access_tracking(&mut self, now_ms: u64) {
        let eviction = self.catalog.eviction();
        let recording = match eviction.policy.map(|policy| policy.order) {
            Some(EvictionOrder::LeastRecentlyUsed) => AccessTracking::Recency,
            Some(EvictionOrder::LeastFrequentlyUsed) => AccessTracking::Frequency {
                log_factor: eviction.lfu_log_factor,
                decay_minutes: eviction.lfu_decay_minutes,
            },
            _ => AccessTracking::Off,
        };
        self.keyspace.set_access_tracking(recording, now_ms);
    }

    /// Takes the sample of keys read since the last call, with their databases. `enabled` turns further sampling on or
    /// off.
    pub fn take_sampled_reads(&mut self, enabled: bool) -> Vec<(u8, Box<[u8]>)> {
        self.sink.read_sample.is_enabled = enabled;
        self.sink.read_sample.take()
    }

    /// Selects keys to evict according to the eviction policy. Selects none while the keyspace is lent or a snapshot is
    /// being installed.
    pub fn find_victims(&mut self, search: VictimSearch, now_ms: u64) -> Victims {
        if self.is_keyspace_lent() || self.is_installing_snapshot {
            return Victims::default();
        }
        if self.is_dropping_unowned_keys() && self.drop_unowned_keys_for_memory(search.key_count) {
            return Victims {
                may_find_more: true,
                drops_unowned_keys: true,
                ..Victims::default()
            };
        }
        let eviction = self.catalog.eviction();
        let rng = &mut self.rng;
        let next_seed = || rng.next_u64();
        let served = self.catalog.served_slots();
        let is_served = |key: &[u8]| {
            served.is_none_or(|served| {
                let slot = slot_of(key);
                served.slots.contains(slot) && !self.catalog.is_locked(slot)
            })
        };
        self.keyspace.find_victims(
            &mut self.eviction_pool,
            eviction,
            search,
            now_ms,
            next_seed,
            is_served,
        )
    }

    /// Defragments memory by moving keys out of allocator pages that are at most `sparse_percent` used, for one slice.
    /// Returns whether more slices are wanted at once.
    pub fn compact(&mut self, pace: CompactionPace, sparse_percent: usize) -> bool {
        // Skip this while the keys of other Raft groups are being deleted: that would free the keys just relocated, and
        // fragment memory again.
        if self.is_keyspace_lent()
            || self.is_installing_snapshot
            || self.catalog.may_drop_unowned_keys()
        {
            return false;
        }
        let is_sparse = |address| allocator::is_in_sparse_page(address, sparse_percent);
        self.keyspace
            .compact(&mut self.compaction, pace, Instant::now, is_sparse);
        !self.compaction.is_paused()
    }

    pub fn compaction(&mut self) -> &mut CompactionProgress {
        &mut self.compaction
    }

    /// Builds the command context for a read-only command whose connection is on this shard's core.
    #[inline]
    pub fn context(&mut self, db: usize, now_ms: u64, resp3: bool) -> Context<'_> {
        Context {
            dataset: Dataset::new(
                &mut self.keyspace,
                &mut [],
                (self.id, self.shards),
                Visibility::Local,
            ),
            catalog: &self.catalog,
            changed_catalog: &mut self.changed_catalog,
            user: None,
            sink: &mut self.sink,
            db,
            now_ms,
            expiry_cutoff_ms: now_ms,
            version: 0,
            rng: &mut self.rng,
            resp3,
            is_memory_full: false,
            is_legacy: false,
            is_origin: true,
            is_no_touch: false,
            is_map_write: false,
            script_mode: Default::default(),
            in_script: false,
            may_caller_write: false,
            renames: Renames::local(),
            is_reply_stored: false,
            reply_bytes_max: None,
            subscriber_counts: None,
        }
    }

    /// Receives a message from another shard. [`Shard::resume`] runs the work that it unblocks.
    pub fn receive(&mut self, message: ShardMessage) {
        let was_held = self.suspended_by.is_some();
        match message {
            ShardMessage::Lend {
                id,
                from,
                loan,
                has_waiters,
            } => {
                let lent = (from, loan, has_waiters);
                self.loans.entry(id).or_default().push(lent);
            }
            ShardMessage::Return {
                through,
                loan,
                update,
            } => {
                self.restore_lent_data(through, loan);
                self.waiting.receive_update(update);
            }
            ShardMessage::SubrequestResults(results) => self.collect_subrequest_results(*results),
            ShardMessage::Waiting(wait_message) => self.waiting.receive(wait_message),
            ShardMessage::PartialReply {
                id,
                reply,
                woke_waiters,
            } => {
                self.partial_replies.entry(id).or_default().push(reply);
                if woke_waiters {
                    self.waiting.holds.acquire(id);
                }
            }
            ShardMessage::CatalogChanged(catalog) => self.catalog = catalog,
            ShardMessage::Release { id } => {
                if self.suspended_by == Some(id) {
                    self.suspended_by = None;
                }
            }
        }
        if was_held && self.suspended_by.is_none() {
            self.catch_up_snapshot();
        }
    }

    /// Runs the deliveries and deferred reads that are no longer blocked.
    pub fn resume(&mut self, now_ms: u64, host: &mut impl Host) {
        self.reply_to_completed_batches(host);
        self.handle_wait_messages(host);
        self.run_reads_awaiting_lent_slots(now_ms, host);
        self.run_fenced_reads(host);
        self.run_within_budget(host);
        self.run_reads_awaiting_lent_slots(now_ms, host);
    }

    /// Parses the header of the command at the start of `bytes`. An unknown command is a fatal error, and gives `None`.
    #[inline]
    pub(super) fn decode(
        &mut self,
        bytes: &[u8],
    ) -> Option<(mutation::MutationHeader, &'static Spec)> {
        let found =
            mutation::parse_header(bytes).and_then(|header| Some((header, by_id(header.id)?)));
        if found.is_none() {
            self.fatal_error = Some(
                "the log contains a command unknown to this version: run the version that wrote it, or a later \
                 one"
                    .to_string(),
            );
        }
        if let Some((header, spec)) = found
            && let Some(name) =
                custom::unregistered_name(&self.catalog, spec, header, bytes, &mut self.spans)
        {
            self.fatal_error = Some(custom::unregistered_message(&name));
            return None;
        }
        found
    }

    /// Runs the rest of `delivery`. Returns false if it must wait for another shard or the next iteration.
    fn run_delivery(&mut self, delivery: &Arc<Delivery>, host: &mut impl Host) -> bool {
        host.follow_settings(&self.catalog);
        if !std::mem::replace(&mut self.cursor.has_started, true) {
            // These values are read once per delivery so that all shards agree on them: a catalog change takes effect
            // with the next delivery.
            self.write_ban = WriteBan::at(&self.catalog, delivery.now_ms);
            self.is_cluster_scope = self.catalog.is_cluster_scope();
            if self.served_slots.as_ref() != self.catalog.served_slots() {
                self.served_slots = self.catalog.served_slots().cloned();
            }
        }
        if self.shards > 1 {
            return self.run_worklists(delivery, host);
        }
        while let Some(batch) = delivery.batches.get(self.cursor.batch_index) {
            let commands = &delivery.payload[batch.commands.clone()];
            while let Some((caller, bytes)) =
                self.command_at_cursor(commands, batch.local.as_deref())
            {
                if self.cursor.item_index.is_multiple_of(PREFETCH_BATCH_LEN) {
                    self.prefetch(bytes);
                }
                let Some((header, spec)) = self.decode(bytes) else {
                    return false;
                };
                if needs_finished_key_drop(spec) && !self.drop_remaining_unowned_keys(host) {
                    return false;
                }
                let ordinals = (self.cursor.ordinal, self.cursor.write_ordinal);
                let command = Command::from_delivery(
                    delivery,
                    batch,
                    ordinals,
                    caller,
                    (header, spec, bytes),
                );
                match self.check_slots(&command) {
                    Some(decline) => self.reject_or_forward(&command, decline, host),
                    None if self.is_banned_write(&command) => {
                        self.reject_banned_write(&command, host)
                    }
                    None => self.execute(&command, &mut [], host),
                }
                self.advance_cursor(header.length, caller.is_some_and(|caller| caller.is_read));
                if host.should_yield() {
                    self.is_interrupted = true;
                    return false;
                }
            }
            self.cursor = DeliveryCursor {
                has_started: true,
                batch_index: self.cursor.batch_index + 1,
                ordinal: self.cursor.ordinal,
                write_ordinal: self.cursor.write_ordinal,
                ..DeliveryCursor::default()
            };
        }
        true
    }

    /// Prefetches the first key of each of the next few commands.
    pub fn prefetch(&self, mut commands: &[u8]) {
        self.keyspace.prefetch(std::iter::from_fn(|| {
            let header = mutation::parse_header(commands)?;
            let key = mutation::first_argument(commands).unwrap_or_default();
            commands = &commands[header.length..];
            Some((header.db, key))
        }));
    }

    /// The command at the cursor.
    #[inline]
    fn command_at_cursor<'d>(
        &self,
        commands: &'d [u8],
        local: Option<&'d BatchOrigin>,
    ) -> Option<(Option<&'d Caller>, &'d [u8])> {
        let cursor = &self.cursor;
        match local {
            Some(local) => {
                let caller = local.callers.get(cursor.item_index)?;
                let bytes = if caller.is_read {
                    &local.reads[cursor.read_offset..]
                } else {
                    &commands[cursor.write_offset..]
                };
                Some((Some(caller), bytes))
            }
            None => (cursor.write_offset < commands.len())
                .then(|| (None, &commands[cursor.write_offset..])),
        }
    }

    #[inline]
    fn advance_cursor(&mut self, length: usize, read: bool) {
        let cursor = &mut self.cursor;
        cursor.item_index += 1;
        cursor.ordinal += 1;
        cursor.has_run_locally = false;
        if read {
            cursor.read_offset += length;
        } else {
            cursor.write_offset += length;
            cursor.write_ordinal += 1;
        }
    }

    /// Whether the command touches a lent slot, or the whole shard is suspended.
    pub(super) fn touches_lent_slot(&mut self, bytes: &[u8]) -> bool {
        if self.is_suspended() {
            return true;
        }
        let Some((header, spec)) = self.decode(bytes) else {
            return false;
        };
        let mut spans = std::mem::take(&mut self.spans);
        let lent = mutation::parse_args(bytes, header, &mut spans).is_some_and(|args| {
            let mut lent = false;
            let scope = for_each_db_key(&self.catalog, spec, header.db, args, &mut |db, key| {
                lent |= self.keyspace.is_in_lent_slot(db, key);
            });
            lent || scope > KeyScope::Named
        });
        self.spans = spans;
        lent
    }
}

// The methods below ensure that a shard's log index never decreases.
//
// Indexes may repeat, since reads and checkpoints run between entries, and may have gaps: blank entries are not
// delivered, and a checkpoint install skips entries.
impl Shard {
    /// Queues a delivery for [`Shard::run`].
    ///
    /// # Panics
    /// If its index is lower than that of the previous delivery or of the loaded checkpoint.
    pub fn deliver(&mut self, delivery: Arc<Delivery>) {
        let index = delivery.index;
        let last = self
            .deliveries
            .back()
            .map_or(self.applied_index, |last| last.index);
        assert!(index >= last, "log index {index} delivered after {last}");
        self.deliveries.push_back(delivery);
    }

    pub(super) fn advance_applied(&mut self, index: u64) {
        let applied = self.applied_index;
        assert!(
            index >= applied,
            "applied index moves back from {applied} to {index}"
        );
        self.applied_index = index;
    }
}

impl Shard {
    /// Takes the commands recorded for propagation to Redis replicas since the last call. They are recorded only while
    /// the [`Host`] asks for that.
    pub fn take_propagated_commands(&mut self) -> PropagationBuffer {
        std::mem::take(&mut self.sink.propagated)
    }
}
