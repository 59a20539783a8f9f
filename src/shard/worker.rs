//! The shard and its delivery queue: deliveries run in order, and stall while a loan is outstanding.
//!
//! The queue is bounded by what connections may submit, and by back-pressure on the log. An entry counts until every
//! shard has dropped its payload, so nothing may keep a slice of it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use foldhash::HashMap;
use foldhash::fast::RandomState;
use hashbrown::HashSet;

use crate::base::clock;
use crate::base::config::EvictionOrder;
use crate::base::slot::SlotRange;
use crate::catalog::Catalog;
use crate::command::group_split::DROPPED;
use crate::command::{
    Confinement, Context, KeyScope, Rng, Spec, by_id, custom, each_db_key, is_refused_by_replica,
    mutation,
};
use crate::data::keyspace::{
    AccessTracking, ChangeSink, Compaction, EvictionPool, Keyspace, OrderSlice, PREFETCH_BATCH,
    Propagated, Victims,
};
use crate::net::resp::{Reply, Span};
use crate::rt::allocator;

use super::capture::Capture;
use super::delivery::{BatchOrigin, Caller, Delivery};
use super::execute::{Command, Host};
use super::gathered::Gathered;
use super::loan::{KeyRef, Loan, LoanId, ShardMessage};
use super::pieces::{Pieces, Results};
use super::reads::HeldRead;
use super::router::Fences;
use super::unowned::DropProgress;
use super::waiting::WaitState;

/// One shard.
pub struct Shard {
    pub(super) id: usize,
    pub(super) shards: usize,
    pub(super) keyspace: Keyspace,
    pub(super) catalog: Arc<Catalog>,
    /// The new catalog, if the current command has changed it.
    pub(super) changed_catalog: Option<Arc<Catalog>>,
    pub(super) sink: ChangeSink,
    /// The random generator for reads.
    pub(super) rng: Rng,
    pub(super) stream: VecDeque<Arc<Delivery>>,
    /// Where the first delivery of the stream stopped.
    pub(super) cursor: Cursor,
    /// Log index up to which everything has run.
    pub(super) applied: u64,
    pub(super) lent: HashSet<(u8, Vec<u8>), RandomState>,
    /// The command that blocks the whole shard: it borrowed the keyspace, or it runs on every shard.
    pub(super) held: Option<LoanId>,
    /// Received loans by command, each with its lender and whether that has waiters.
    pub(super) loans: HashMap<LoanId, Vec<(usize, Loan, bool)>>,
    /// Set while this shard holds all keyspaces, for consecutive commands that may touch any key.
    pub(super) gathered: Option<Gathered>,
    /// Commands up to this one already ran on the shard that borrowed this keyspace.
    pub(super) skip_through: Option<LoanId>,
    pub(super) partial_replies: HashMap<LoanId, Vec<Reply<'static>>>,
    /// The results of this shard's pieces of the part at the cursor.
    pub(super) pieces: Pieces,
    /// As a collector: results by delivery and part while some are missing, and the complete ones.
    pub(super) results: HashMap<(u64, usize), Vec<Results>>,
    pub(super) complete: VecDeque<Vec<Results>>,
    pub(super) confinement: Confinement,
    /// Direct reads that wait for a lent key.
    pub(super) held_reads: VecDeque<HeldRead>,
    /// Direct reads that wait for a delivery, each with its id.
    pub(super) fenced_reads: VecDeque<(u64, HeldRead)>,
    pub(super) fences: Fences,
    /// Id of the last delivery that has run.
    pub(super) finished: u64,
    pub(super) waiting: WaitState,
    /// Eviction candidates sampled earlier.
    pool: EvictionPool,
    compaction: Compaction,
    pub(super) drop_progress: DropProgress,
    pub(super) capture: Option<Capture>,
    /// The outcome of a capture that ended while it caught up, until the core collects it.
    pub(super) capture_end: Option<Result<(), String>>,
    /// The keyspace is being replaced: it is neither the old one nor the new.
    pub(super) replacing: bool,
    /// The iteration's budget ran out with deliveries left.
    pub(super) interrupted: bool,
    pub(super) spans: Vec<Span>,
    /// Set if the cluster is a replica during the current delivery. Client writes are then rejected by the rules of
    /// this cluster version.
    read_only_version: Option<u16>,
    /// In a partitioned cluster, the slots that this group serves during the delivery that runs.
    pub(super) served_slots: Option<SlotRange>,
    /// Set if the log holds something that this version cannot run. The node must stop.
    pub(super) fault: Option<String>,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Cursor {
    pub(super) has_started: bool,
    pub(super) part: usize,
    /// The index into the part's callers, or into this shard's worklist; and the first item not yet prefetched.
    pub(super) item: usize,
    pub(super) prefetched: usize,
    /// With one shard: byte offsets into the part's commands and reads.
    pub(super) command: usize,
    pub(super) read: usize,
    /// The number of the delivery's commands, and of its writes, before this command (with worklists: before this
    /// part).
    pub(super) ordinal: u32,
    pub(super) writes: u32,
    /// The command at the cursor ran here already and waits for the other shards.
    pub(super) ran: bool,
}

/// The result of trying to run a command.
#[derive(PartialEq, Eq)]
pub(super) enum Step {
    Done,
    /// The command waits for another shard.
    Stalled,
}

impl Shard {
    /// Shard `id` of `shards`, empty; `seed` fixes the order of scans.
    pub fn new(id: usize, shards: usize, seed: u64) -> Self {
        Shard {
            id,
            shards,
            keyspace: Keyspace::new(seed),
            catalog: Arc::default(),
            changed_catalog: None,
            sink: ChangeSink::default(),
            rng: Rng::new(clock::now_us().wrapping_add(id as u64)),
            stream: VecDeque::new(),
            cursor: Cursor::default(),
            applied: 0,
            lent: HashSet::default(),
            held: None,
            loans: HashMap::default(),
            gathered: None,
            skip_through: None,
            partial_replies: HashMap::default(),
            pieces: Pieces::default(),
            results: HashMap::default(),
            complete: VecDeque::new(),
            confinement: Confinement::default(),
            held_reads: VecDeque::new(),
            fenced_reads: VecDeque::new(),
            fences: Fences::new(shards),
            finished: 0,
            waiting: WaitState::default(),
            pool: EvictionPool::default(),
            compaction: Compaction::default(),
            drop_progress: DropProgress::default(),
            capture: None,
            capture_end: None,
            replacing: false,
            interrupted: false,
            spans: Vec::new(),
            read_only_version: None,
            served_slots: None,
            fault: None,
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

    /// The keyspace, for recovery and checkpoints only: nothing but deliveries changes what it
    /// holds.
    pub fn keyspace_mut(&mut self) -> &mut Keyspace {
        &mut self.keyspace
    }

    /// Log index up to which everything has run here.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// The fatal error that stopped the shard, if any.
    pub fn fault(&self) -> Option<&str> {
        self.fault.as_deref()
    }

    /// The number of unfinished deliveries.
    pub fn backlog(&self) -> usize {
        self.stream.len()
    }

    /// Whether deliveries are ready to continue in the next iteration.
    #[inline]
    pub fn is_interrupted(&self) -> bool {
        self.interrupted
    }

    /// Whether reads may run at once, whatever their keys.
    #[inline]
    pub fn is_free(&self) -> bool {
        self.lent.is_empty() && !self.is_held()
    }

    /// Whether the keyspace is with another shard, or may be.
    #[inline]
    pub fn is_lent(&self) -> bool {
        self.held.is_some()
    }

    /// Whether all keys are blocked: an all-shard command has run here but not on every shard, or the keyspace is lent
    /// or being replaced.
    #[inline]
    pub(super) fn is_held(&self) -> bool {
        self.held.is_some() || self.cursor.ran || self.replacing
    }

    /// As [`Shard::run`], which runs at least one command, unless this iteration has interrupted it already.
    pub fn run_within_budget(&mut self, host: &mut impl Host) {
        if !(self.interrupted && host.should_yield()) {
            self.run(host);
        }
    }

    /// Runs deliveries until all are done, one waits for another shard, or the iteration's budget is spent.
    pub fn run(&mut self, host: &mut impl Host) {
        self.interrupted = false;
        while let Some(delivery) = self.stream.front().cloned() {
            if self.held.is_some() || self.fault.is_some() || self.is_capture_lagging() {
                return;
            }
            if delivery.capture.is_some() && !self.start_capture(&delivery) {
                return;
            }
            if delivery.replace.is_some() {
                // `replace_step` completes this delivery.
                return self.start_replace();
            }
            host.set_delivery(Some(&delivery));
            let has_run = self.run_delivery(&delivery, host);
            host.set_delivery(None);
            self.return_keyspaces(None, host);
            if !has_run {
                return;
            }
            if let Some(slice) = delivery.digest
                && !self.report_digest(delivery.index, slice, host)
            {
                return;
            }
            self.end_delivery();
            self.run_fenced_reads(host);
        }
    }

    /// Removes the first delivery, which has run, and advances the applied index.
    pub(super) fn end_delivery(&mut self) {
        if let Some(delivery) = self.stream.pop_front() {
            self.advance_applied(delivery.index);
            self.finished = delivery.id;
        }
        self.cursor = Cursor::default();
    }

    /// Reports the digest of a slice of the keyspace. Returns false while keys are lent, since it must include them.
    fn report_digest(&mut self, index: u64, slice: OrderSlice, host: &mut impl Host) -> bool {
        if !self.lent.is_empty() {
            return false;
        }
        let started = Instant::now();
        let slots = self.catalog.compared_slots();
        let mut digest = self.keyspace.digest_of(slice, slots, index);
        if self.id == 0 {
            digest += self.catalog.digest();
        }
        host.digested(index, slice, digest, started.elapsed().as_micros() as u64);
        true
    }

    /// Configures access recording for the eviction policy. If the keyspace is lent, the next call takes effect
    /// instead.
    pub fn record_accesses(&mut self) {
        let eviction = self.catalog.eviction();
        let recording = match eviction.policy.map(|policy| policy.order) {
            Some(EvictionOrder::LeastRecentlyUsed) => AccessTracking::Recency,
            Some(EvictionOrder::LeastFrequentlyUsed) => AccessTracking::Frequency {
                log_factor: eviction.lfu_log_factor,
                decay_minutes: eviction.lfu_decay_minutes,
            },
            _ => AccessTracking::Off,
        };
        self.keyspace.record_accesses(recording);
    }

    /// Takes the sample of keys read since the last call, with their databases. `enabled` turns further sampling on or
    /// off.
    pub fn take_reads(&mut self, enabled: bool) -> Vec<(u8, Box<[u8]>)> {
        self.sink.reads.is_enabled = enabled;
        self.sink.reads.take()
    }

    /// Selects keys to evict by the policy, to free `bytes` bytes. Selects none while the keyspace is lent or being
    /// replaced.
    pub fn find_victims(&mut self, bytes: u64, now_ms: u64) -> Victims {
        if self.is_lent() || self.replacing {
            return Victims::default();
        }
        let eviction = self.catalog.eviction();
        let rng = &mut self.rng;
        let next_seed = || rng.number();
        self.keyspace
            .find_victims(&mut self.pool, eviction, bytes, now_ms, next_seed)
    }

    /// Defragments keys in sparsely used memory. Takes about 0.1 ms for each of `parts`.
    pub fn compact(&mut self, now_ms: u64, parts: usize) {
        // A drop would free what was moved, and leave new holes.
        if !self.is_lent() && !self.replacing && !self.catalog.allows_drop() {
            self.keyspace
                .compact(&mut self.compaction, now_ms, parts, allocator::is_sparse);
        }
    }

    /// The context for a read whose connection is on this shard's core.
    #[inline]
    pub fn context(&mut self, db: usize, now_ms: u64, resp3: bool) -> Context<'_> {
        Context {
            keyspace: &mut self.keyspace,
            others: &mut [],
            catalog: &self.catalog,
            changed_catalog: &mut self.changed_catalog,
            user: None,
            sink: &mut self.sink,
            db,
            now_ms,
            expiry_cutoff_ms: now_ms,
            version: 0,
            rng: &mut self.rng,
            shard: self.id,
            shards: self.shards,
            resp3,
            is_memory_full: false,
            is_legacy: false,
            is_origin: true,
            in_script: false,
            reply_bytes_max: None,
            subscriber_counts: None,
        }
    }

    /// Receives a message from another shard. [`Shard::resume`] runs the work that it unblocks.
    pub fn receive(&mut self, message: ShardMessage) {
        let was_held = self.held.is_some();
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
                id,
                through,
                loan,
                update,
            } => {
                self.restore_loan(id, through, loan);
                self.waiting.receive_update(update);
            }
            ShardMessage::Results(results) => self.take_results(*results),
            ShardMessage::Waiting(wait_message) => self.waiting.receive(wait_message),
            ShardMessage::PartialReply {
                id,
                reply,
                woke_waiters,
            } => {
                self.partial_replies.entry(id).or_default().push(reply);
                if woke_waiters {
                    self.waiting.holds.add(id);
                }
            }
            ShardMessage::CatalogChanged(catalog) => self.catalog = catalog,
            ShardMessage::Release { id } => {
                if self.held == Some(id) {
                    self.held = None;
                }
            }
        }
        if was_held && self.held.is_none() {
            self.catch_up_capture();
        }
    }

    /// Runs the deliveries and held reads that are no longer blocked.
    pub fn resume(&mut self, now_ms: u64, host: &mut impl Host) {
        self.reply_to_splits(host);
        self.handle_wait_messages(host);
        self.run_held_reads(now_ms, host);
        self.run_fenced_reads(host);
        self.run_within_budget(host);
        self.run_held_reads(now_ms, host);
    }

    #[inline]
    pub(super) fn decode(&mut self, bytes: &[u8]) -> Option<(mutation::Head, &'static Spec)> {
        let found = mutation::head(bytes).and_then(|head| Some((head, by_id(head.id)?)));
        if found.is_none() {
            self.fault = Some(
                "the log contains a command unknown to this version: run the version that wrote it, or a later \
                 one"
                    .to_string(),
            );
        }
        if let Some((_, spec)) = found
            && let Some(name) = custom::unregistered_name(spec, bytes)
        {
            self.fault = Some(format!(
                "the log contains the custom command '{name}', which this application has not registered: \
                 register it, or run the application that does"
            ));
            return None;
        }
        found
    }

    /// Runs what is left of `delivery`. False when it waits for another shard.
    fn run_delivery(&mut self, delivery: &Arc<Delivery>, host: &mut impl Host) -> bool {
        if !std::mem::replace(&mut self.cursor.has_started, true) {
            // Fixed per delivery so that all shards agree: a catalog change takes effect with the next delivery.
            self.read_only_version = self
                .catalog
                .has_active_source()
                .then(|| self.catalog.version());
            self.served_slots = self.catalog.is_partitioned().then(|| self.catalog.slots());
        }
        if self.shards > 1 {
            return self.run_worklists(delivery, host);
        }
        while let Some(part) = delivery.parts.get(self.cursor.part) {
            let commands = &delivery.payload[part.commands.clone()];
            while let Some((caller, bytes)) = self.next(commands, part.local.as_deref()) {
                if self.cursor.item.is_multiple_of(PREFETCH_BATCH) {
                    self.prefetch(bytes);
                }
                let Some((head, spec)) = self.decode(bytes) else {
                    return false;
                };
                if spec.id == DROPPED && !self.finish_drop(host) {
                    return false;
                }
                let ordinals = (self.cursor.ordinal, self.cursor.writes);
                let command =
                    Command::logged(delivery, part, ordinals, caller, (head, spec, bytes));
                match self
                    .served_slots
                    .and_then(|slots| self.misplaced(&command, slots))
                {
                    Some(placement) => self.reject_misplaced(&command, placement, host),
                    None if self.is_refused(&command) => self.refuse(&command, host),
                    None => self.execute(&command, &mut [], host),
                }
                self.advance(head.length, caller.is_some_and(|caller| caller.read));
                if host.should_yield() {
                    self.interrupted = true;
                    return false;
                }
            }
            self.cursor = Cursor {
                has_started: true,
                part: self.cursor.part + 1,
                ordinal: self.cursor.ordinal,
                writes: self.cursor.writes,
                ..Cursor::default()
            };
        }
        true
    }

    /// Prefetches the first key of each of the next few commands.
    pub fn prefetch(&self, mut commands: &[u8]) {
        self.keyspace.prefetch(std::iter::from_fn(|| {
            let head = mutation::head(commands)?;
            let key = mutation::first_argument(commands).unwrap_or_default();
            commands = &commands[head.length..];
            Some((head.db, key))
        }));
    }

    /// The command at the cursor.
    #[inline]
    fn next<'d>(
        &self,
        commands: &'d [u8],
        local: Option<&'d BatchOrigin>,
    ) -> Option<(Option<&'d Caller>, &'d [u8])> {
        let cursor = &self.cursor;
        match local {
            Some(local) => {
                let caller = local.callers.get(cursor.item)?;
                let bytes = if caller.read {
                    &local.reads[cursor.read..]
                } else {
                    &commands[cursor.command..]
                };
                Some((Some(caller), bytes))
            }
            None => (cursor.command < commands.len()).then(|| (None, &commands[cursor.command..])),
        }
    }

    #[inline]
    fn advance(&mut self, length: usize, read: bool) {
        let cursor = &mut self.cursor;
        cursor.item += 1;
        cursor.ordinal += 1;
        cursor.ran = false;
        if read {
            cursor.read += length;
        } else {
            cursor.command += length;
            cursor.writes += 1;
        }
    }

    /// Whether the command is a client's write while the cluster is a replica of another server.
    #[inline]
    pub(super) fn is_refused(&self, command: &Command<'_>) -> bool {
        self.read_only_version.is_some_and(|version| {
            !command.caller.is_some_and(|caller| caller.read)
                && is_refused_by_replica(command.spec, command.bytes, version)
        })
    }

    /// Whether the command touches a key that is lent, or everything is held.
    pub(super) fn touches_lent(&mut self, bytes: &[u8]) -> bool {
        if self.is_held() {
            return true;
        }
        let Some((head, spec)) = self.decode(bytes) else {
            return false;
        };
        let mut spans = std::mem::take(&mut self.spans);
        let lent = mutation::args(bytes, head, &mut spans).is_some_and(|args| {
            let mut lent = false;
            let scope = each_db_key(&self.catalog, spec, head.db, args, &mut |db, key| {
                lent |= self.lent.contains(&KeyRef(db, key));
            });
            lent || scope > KeyScope::Named
        });
        self.spans = spans;
        lent
    }
}

// A shard's position in the log, which never moves back.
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
        let last = self.stream.back().map_or(self.applied, |last| last.index);
        assert!(index >= last, "log index {index} delivered after {last}");
        self.stream.push_back(delivery);
    }

    pub(super) fn advance_applied(&mut self, index: u64) {
        let applied = self.applied;
        assert!(
            index >= applied,
            "applied index moves back from {applied} to {index}"
        );
        self.applied = index;
    }
}

impl Shard {
    /// Takes the commands recorded for Redis replicas since the last call. They are recorded only at the host's
    /// request.
    pub fn take_propagated(&mut self) -> Propagated {
        std::mem::take(&mut self.sink.propagated)
    }
}
