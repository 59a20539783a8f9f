//! The sequencer: puts this node's writes, and the reads that must be ordered relative to them, into log order, and
//! hands them to the shards.
//!
//! Terms
//! - A *batch* is one core's commands from one event loop iteration.
//! - A *delivery* is what the shards receive: a committed entry, the reads ordered before it, or both.
//! - A *tag* is the local number that identifies a proposal until it commits or fails.
//! - A follower *forwards* a batch for the leader to log, or *proxies* it for the leader to run and answer. A *call* is
//!   the RPC that does either.
//! - A batch is *in doubt* if it was sent and may or may not be in the log.
//! - The *gate* holds this node's batches back while its Raft group is not allowed to serve requests.
//! - A *round* is one ReadIndex request for all waiting reads.
//!
//! The batches that this node's cores submit stay in one queue until they have an outcome. A leader builds entries from
//! that queue and from forwarded batches. A follower forwards its batches to the leader. Either way, the node that
//! accepted a batch replies when it applies the batch's entry.
//!
//! An entry holds all batches that arrived since the previous entry. Few entries are in flight at a time
//! (`group_commit.rs`), so higher load makes entries larger rather than more numerous.
//!
//! Invariants
//! - Batches of this node enter the log in the order of the queue: an entry is proposed only after the previous one was
//!   appended, and no batch is sent while an earlier one is in doubt.
//! - A batch in doubt is sent again only once it cannot be in the log: its fence or an entry of a later term has been
//!   applied, and the batch did not appear before it.
//! - Reads queue after the writes of their connection. They run once no earlier batch of their connection is left and
//!   their read index is applied, or right before a later write batch: that batch entered the log after the reads
//!   arrived, so the state is recent enough. Reads after a proxied batch use a read index that was requested after its
//!   response.
//! - No entry finds a key alive that a linearizable read has found expired (`renewals`).
//! - A read never sees a later write of its connection. If that write fails with an unknown outcome, the read fails too.
//! - Timeouts use the monotonic clock, so setting the time does not affect them. An entry's timestamp is Unix time.
//!
//! The module `queue` asserts the order of sending, the rule for batches in doubt, that no read uses an outdated read
//! index, and that no write bypasses the log. The order of committed entries is not asserted, because they come from
//! the disk and from peers.
//!
//! This file passes events between modules that keep their state private: `batching` builds entries, `proposals` paces
//! them, `forward` and `proxy` prepare calls to the leader, `read_index` tracks ReadIndex requests, `timeouts` fails
//! the batches that wait too long, and `output` queues the results.
//!
//! Outside this module: sending the RPCs between nodes (`cluster::rpc`).

use std::cell::{RefCell, RefMut};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::base::clock;
use crate::base::config::Durability;
use crate::base::error::Unavailable;
use crate::base::limits::{LEADER_REQUEST_RETRY_MS, RECOVERY_EPOCH_STEP};
use crate::command::Rng;
use crate::command::{long_scan, lua};
use crate::data::keyspace::{DigestRequest, VictimSearch, Victims};
use crate::node::raft_status::{Proposer, RaftRole, RaftStatus};
use crate::raft::{SplitStep, epoch_of, group_of};
use crate::rt::Parker;
use crate::shard::{BatchOrigin, DeliveredBatch, Delivery};
use crate::storage::checkpoint::{ChunkSink, SnapshotReader};
use crate::storage::log::Position;

use super::batching::{Batcher, BuiltEntry, EntryContext, count_forward_calls};
use super::call_id::CallMarker;
use super::entry;
use super::eviction::Eviction;
use super::forward::BatchForwarder;
use super::forwarded::ForwardedBatch;
use super::gate::AdmissionGate;
use super::leader_clock::LeaderClock;
pub use super::output::Outgoing;
use super::output::Output;
use super::proposals::{Proposal, Proposals};
use super::proxied::ProxiedClients;
use super::proxy::{Proxy, must_proxy};
use super::queue::{Batch, BatchQueue, BatchState};
use super::read_index::ReadRounds;
use super::remote::Outcome;
use super::submission::Submission;
use super::timeouts::{NoQuorumTimeout, Timeouts};

mod calls;
#[cfg(test)]
mod connection_model_tests;
#[cfg(test)]
mod model_tests;
mod reads;
#[cfg(test)]
mod tests;

/// Orders client batches through Raft, and hands committed entries to the shards. It lives on the core that runs Raft,
/// where the Raft state machine and the event loop share it.
pub struct Sequencer {
    state: RefCell<SequencerState>,
    parker: Parker,
    /// The calls in which other nodes send their clients' commands to this group.
    proxied_clients: Rc<ProxiedClients>,
}

struct SequencerState {
    queue: BatchQueue,
    batcher: Batcher,
    proposals: Proposals,
    forwarder: BatchForwarder,
    proxy: Proxy,
    proxied_clients: Rc<ProxiedClients>,
    read_rounds: ReadRounds,
    timeouts: Timeouts,
    eviction: Eviction,
    leader_clock: LeaderClock,
    /// Holds this node's batches in the queue while its group is not allowed to serve requests.
    admission_gate: AdmissionGate,
    applied: ApplyProgress,
    output: Output,
    raft_status: RaftStatus,
    /// Why this node cannot serve requests that need an up-to-date log or state, such as a full disk; `None` if it can.
    degraded_reason: Option<Unavailable>,
    schedule: Schedule,
    rng: Rng,
    counts: SequencerCounts,
}

/// How far the log has been applied.
#[derive(Default)]
struct ApplyProgress {
    /// Log position of the last entry delivered.
    position: Position,
    /// Index of the last applied fragment of a large entry.
    fragment_index: u64,
    /// The stamp of the current leader's last entry, and [`BatchQueue::last_number`] when it was delivered.
    stamp_ms: u64,
    last_number_at_stamp: u64,
    /// The stamp of the last entry of any term; 0 if none was delivered.
    last_stamp_ms: u64,
    /// Index of the last entry that had batches.
    last_command_index: u64,
    logged_digests: Vec<u8>,
    /// The first index after the last forced recovery that this process has applied; 0 if there is none.
    recovery_index: u64,
    /// Batches whose replies wait for every voter, with their entries.
    awaiting_all_voters: Vec<(Position, Arc<BatchOrigin>)>,
}

impl ApplyProgress {
    fn index(&self) -> u64 {
        self.position.index.max(self.fragment_index)
    }
}

/// When the sequencer must next look for work, refresh the Raft status, and retry sending.
#[derive(Default)]
struct Schedule {
    /// The state has changed since the last poll.
    needs_poll: bool,
    polled_ms: u64,
    /// When the Raft status was last refreshed; 0 forces a refresh.
    status_polled_ms: u64,
    /// When to retry after a rejected batch.
    send_after_ms: u64,
    are_proposals_held: bool,
}

/// The sequencer's event counters.
#[derive(Debug, Clone, Copy, Default)]
pub struct SequencerCounts {
    pub forward_calls: u64,
    pub forwarded_batches_proposed: u64,
    pub read_index_rounds: u64,
    pub proposals_failed: u64,
    /// Entries proposed since [`Sequencer::take_proposed_count`] was last called.
    proposed: u64,
}

impl Sequencer {
    /// `node` is this node's id. `parker` wakes the Raft core when there is output.
    pub fn new(node: u64, parker: Parker) -> Self {
        let state = SequencerState::new(node);
        Sequencer {
            proxied_clients: state.proxied_clients.clone(),
            state: RefCell::new(state),
            parker,
        }
    }

    /// Queues a core's batch for the next [`Sequencer::propose`].
    pub fn submit(&self, submission: Submission) {
        let now_ms = clock::monotonic_ms();
        self.state.borrow_mut().submit(submission, now_ms);
    }

    /// On a leader, proposes the waiting batches, up to the limit of entries in flight. On a follower, prepares a call
    /// to the leader. Returns whether it proposed an entry.
    pub fn propose(&self, group: &impl Proposer, now_ms: u64) -> bool {
        self.state.borrow_mut().poll(group, now_ms)
    }

    pub fn on_log_write_done(&self) {
        let mut state = self.state.borrow_mut();
        let role = state.raft_status.role;
        state.schedule.needs_poll |= state.proposals.on_log_write_done(role);
    }

    /// Delivers a committed entry to the shards. `tag` identifies the proposal if this node made it.
    pub fn on_committed(&self, position: Position, tag: Option<u64>, payload: Bytes) {
        self.state.borrow_mut().on_committed(position, tag, payload);
        self.parker.notify();
    }

    /// Records that a fragment of a large entry was applied. The payload is delivered with the last fragment.
    pub fn on_fragment(&self, position: Position) {
        self.state
            .borrow_mut()
            .on_fragment(position, clock::monotonic_ms());
        self.parker.notify();
    }

    /// Advances past an entry without commands. A witness, which stores no data, also calls this to skip to a
    /// checkpoint's position.
    pub fn on_empty_entry(&self, position: Position) {
        self.state.borrow_mut().on_empty_entry(position);
        self.parker.notify();
    }

    /// Applies a group split by delivering an internal command to the shards. If the split has no epoch, it is final at
    /// once: the parent group releases the slots, and the new group (`is_fork`) acquires them. Otherwise the parent
    /// freezes the slots, and the new group waits for their handover.
    pub fn on_split(&self, position: Position, split: &SplitStep) {
        let mut state = self.state.borrow_mut();
        if split.is_fork {
            state.on_moved_to_new_group();
        }
        state.schedule.status_polled_ms = 0;
        // The command ignores the entry's timestamp and random seed, so these need not be equal on all replicas.
        let now_ms = state.leader_clock.now_ms();
        state.on_committed(position, None, entry::for_split(split, now_ms));
        drop(state);
        self.parker.notify();
    }

    /// Makes every shard write a snapshot of its keyspace at the current position to `sink`.
    pub fn take_snapshot(&self, sink: ChunkSink) {
        let mut state = self.state.borrow_mut();
        let mut delivery = state.build_delivery(None, Bytes::new(), Vec::new());
        delivery.snapshot_sink = Some(sink);
        state.output.push_delivery(delivery);
        drop(state);
        self.parker.notify();
    }

    /// Makes every shard replace its keyspace with its keys from the checkpoint at `position`. Later commits are
    /// delivered after it. A batch in flight may be among the skipped entries, so its outcome is uncertain.
    pub fn install_snapshot(&self, position: Position, reader: Arc<SnapshotReader>) {
        let mut state = self.state.borrow_mut();
        if group_of(position.term) != group_of(state.applied.position.term) {
            state.on_moved_to_new_group();
        }
        state.skip_to_position(position);
        let mut delivery = state.build_delivery(None, Bytes::new(), Vec::new());
        delivery.snapshot_to_install = Some(reader);
        state.output.push_delivery(delivery);
        state.deliver_reads();
        state.schedule.needs_poll = true;
        drop(state);
        self.parker.notify();
    }

    /// Takes the applied batches whose replies wait for every voter, with their log positions. The caller must call
    /// [`Sequencer::release_replies`] for each.
    pub fn take_batches_awaiting_all_voters(&self) -> Vec<(Position, Arc<BatchOrigin>)> {
        std::mem::take(&mut self.state.borrow_mut().applied.awaiting_all_voters)
    }

    /// Releases the replies that a batch held for durability `all`. If some voter has not acknowledged the batch, its
    /// writes get an error instead.
    pub fn release_replies(&self, origin: Arc<BatchOrigin>, is_acked: bool) {
        let released = Outgoing::ReleaseReplies(origin, is_acked);
        self.state.borrow_mut().output.push_outcome(released);
        self.parker.notify();
    }

    /// Makes an entry tell each replica to compute a digest. That entry is proposed even without batches.
    pub fn request_digest(&self, request: DigestRequest) {
        let mut state = self.state.borrow_mut();
        state.batcher.request_digest(request);
        state.schedule.needs_poll = true;
        self.parker.notify();
    }

    /// Makes the next entry record confirmed digests. That entry is proposed even without batches.
    pub fn log_digests(&self, encoded: &[u8]) {
        let mut state = self.state.borrow_mut();
        state.batcher.log_digests(encoded);
        state.schedule.needs_poll = true;
        self.parker.notify();
    }

    /// Takes the confirmed digests of the entries that were applied since the last call.
    pub fn take_logged_digests(&self) -> Vec<u8> {
        std::mem::take(&mut self.state.borrow_mut().applied.logged_digests)
    }

    pub fn recovery_index(&self) -> u64 {
        self.state.borrow().applied.recovery_index
    }

    /// Index of the last entry with batches.
    pub fn last_command_index(&self) -> u64 {
        self.state.borrow().applied.last_command_index
    }

    /// The timestamp of the last entry that this process has applied; 0 if there is none.
    pub fn last_stamp_ms(&self) -> u64 {
        self.state.borrow().applied.last_stamp_ms
    }

    /// Whether the output queue has room for more deliveries.
    pub fn has_capacity(&self) -> bool {
        self.state.borrow().output.has_capacity()
    }

    /// Handles a proposal that was rejected or whose outcome is unknown.
    pub fn on_proposal_failed(&self, tag: u64, reason: &Unavailable) {
        self.state.borrow_mut().on_proposal_failed(tag, reason);
        self.parker.notify();
    }

    /// Records why this node cannot serve requests, if so, and fails the batches that have timed out. Called about ten
    /// times a second.
    pub fn check_timeouts(
        &self,
        degraded_reason: Option<Unavailable>,
        outage_cause: Option<Unavailable>,
    ) {
        let state = &mut *self.state.borrow_mut();
        state.degraded_reason = degraded_reason;
        let (timeouts, role) = (&mut state.timeouts, state.raft_status.role);
        timeouts.set_outage_cause(outage_cause);
        let now_ms = clock::monotonic_ms();
        timeouts.record_waits(
            &mut state.queue,
            role,
            lua::is_long_script_running() || long_scan::is_long_scan_running(),
            now_ms,
        );
        state.check_timeouts(now_ms);
        let extension_ms = state.timeouts.no_quorum.extension_ms_max();
        self.proxied_clients
            .expire_outcomes(now_ms.saturating_sub(extension_ms));
    }

    /// See [`Timeouts::terms_of_waiting`]. `is_refused` tells that no leader has answered as one.
    pub fn terms_of_waiting(&self, is_refused: bool) -> (u64, Unavailable) {
        let state = self.state.borrow();
        let (timeouts, role) = (&state.timeouts, state.raft_status.role);
        let lacks_quorum = is_refused || timeouts.lacks_quorum(role, clock::monotonic_ms());
        timeouts.terms_of_waiting(role, state.degraded_reason.as_ref(), lacks_quorum)
    }

    pub fn no_quorum_timeout(&self) -> NoQuorumTimeout {
        self.state.borrow().timeouts.no_quorum
    }

    /// Sets the timeout, also for the batches that already wait.
    pub fn set_no_quorum_timeout(&self, timeout: NoQuorumTimeout) {
        self.state.borrow_mut().timeouts.no_quorum = timeout;
    }

    /// Takes the next delivery or batch outcome for the event loop to send to the cores.
    pub fn next_outgoing(&self) -> Option<Outgoing> {
        self.state.borrow_mut().output.pop()
    }

    /// Whether something waits to be sent or could be proposed.
    pub fn has_work(&self) -> bool {
        let state = self.state.borrow();
        !state.output.is_empty()
            || state.schedule.needs_poll
            || state.proposals.is_commit_delay_over()
            || state.read_rounds.delay() == Some(Duration::ZERO)
            || state.eviction.has_postponed_search()
    }

    /// Whether this follower cannot keep up with the log, so that the leader serves its clients.
    pub fn is_proxying(&self) -> bool {
        let state = self.state.borrow();
        must_proxy(state.raft_status.role, state.degraded_reason.as_ref())
    }

    pub fn is_quarantined(&self) -> bool {
        self.state.borrow().is_quarantined()
    }

    /// Stops or resumes the proposal of entries. Reads go on meanwhile.
    pub fn set_proposals_held(&self, are_held: bool) {
        let schedule = &mut self.state.borrow_mut().schedule;
        (schedule.are_proposals_held, schedule.needs_poll) = (are_held, true);
        self.parker.notify();
    }

    /// Whether a proposal is in flight.
    pub fn is_proposing(&self) -> bool {
        !self.state.borrow().proposals.is_empty()
    }

    /// Log position of the last entry delivered.
    pub fn position(&self) -> Position {
        self.state.borrow().applied.position
    }

    /// The last polled Raft status.
    pub fn raft_status(&self) -> RaftStatus {
        self.state.borrow().raft_status
    }

    /// The monotonic time at which this node was last known to be up to date (0 if never): every entry that was
    /// committed before that time is in the output.
    pub fn fresh_as_of_ms(&self) -> u64 {
        self.state.borrow().read_rounds.fresh_as_of_ms()
    }

    pub fn counts(&self) -> SequencerCounts {
        self.state.borrow().counts
    }

    /// Sets the applied position at startup to that of the loaded checkpoint.
    pub fn set_initial_position(&self, position: Position) {
        let mut state = self.state.borrow_mut();
        state.applied.position = position;
        self.proxied_clients.skip_to(position);
        state.requeue_batches_in_doubt(position.term);
    }

    /// Queues a batch that another node has forwarded.
    pub fn submit_forwarded_batch(&self, mut batch: ForwardedBatch) {
        // A restarted follower may not know the current minimum durability, so the leader enforces it too.
        batch.sync |= self.min_durability() >= Durability::High;
        self.state.borrow_mut().submit_forwarded_batch(batch);
        self.parker.notify();
    }

    /// Rejects the batches that `nodes` have forwarded and that are not proposed yet.
    pub fn reject_batches_from_nodes(&self, nodes: &[u64]) {
        let batcher = &mut self.state.borrow_mut().batcher;
        batcher.reject_forwarded_batches(|node| nodes.contains(&node));
    }

    /// The time until a delayed entry, call or read index round is due.
    pub fn next_delay(&self) -> Option<Duration> {
        let state = self.state.borrow();
        let delays = [state.proposals.commit_delay(), state.read_rounds.delay()];
        delays.into_iter().flatten().min()
    }

    pub fn set_admission_gate(&self, gate: AdmissionGate) {
        let mut state = self.state.borrow_mut();
        if std::mem::replace(&mut state.admission_gate, gate) != gate {
            state.deliver_reads();
            state.schedule.needs_poll = true;
            self.parker.notify();
        }
    }

    /// How many bytes' worth of eviction candidates to request from the shards, if any. The caller must then call
    /// [`Sequencer::start_victim_search`].
    #[inline]
    pub fn victim_bytes_wanted(&self) -> Option<u64> {
        let mut state = self.state.borrow_mut();
        if state.is_quarantined() {
            return None;
        }
        state.schedule.needs_poll |= state.eviction.needs_eviction_entry();
        state.eviction.candidate_bytes_wanted(clock::monotonic_ms)
    }

    /// See [`Eviction::start_search`].
    pub fn start_victim_search(
        &self,
        bytes: u64,
        shards: usize,
        samples: usize,
    ) -> Vec<(usize, VictimSearch)> {
        self.eviction()
            .start_search(bytes, shards, samples, clock::monotonic_ms())
    }

    /// Adds a shard's eviction candidates, which the next entries evict as needed.
    pub fn add_victims(&self, shard: usize, victims: Victims) {
        let mut state = self.state.borrow_mut();
        state
            .eviction
            .add_candidates(shard, victims, clock::monotonic_ms());
        state.schedule.needs_poll |= state.eviction.needs_eviction_entry();
    }

    pub fn take_proposed_count(&self) -> u64 {
        std::mem::take(&mut self.state.borrow_mut().counts.proposed)
    }

    /// The handle that wakes the core that runs Raft.
    pub fn parker(&self) -> &Parker {
        &self.parker
    }

    pub(super) fn proxied_clients(&self) -> &ProxiedClients {
        &self.proxied_clients
    }

    pub(super) fn eviction(&self) -> RefMut<'_, Eviction> {
        RefMut::map(self.state.borrow_mut(), |state| &mut state.eviction)
    }

    pub(super) fn leader_clock(&self) -> RefMut<'_, LeaderClock> {
        RefMut::map(self.state.borrow_mut(), |state| &mut state.leader_clock)
    }
}

impl SequencerState {
    fn new(node: u64) -> Self {
        SequencerState {
            queue: BatchQueue::new(node),
            batcher: Batcher::default(),
            proposals: Proposals::default(),
            forwarder: BatchForwarder::default(),
            proxy: Proxy::default(),
            proxied_clients: Rc::default(),
            read_rounds: ReadRounds::default(),
            timeouts: Timeouts::default(),
            eviction: Eviction::default(),
            leader_clock: LeaderClock::default(),
            applied: ApplyProgress::default(),
            output: Output::default(),
            raft_status: RaftStatus::default(),
            schedule: Schedule::default(),
            counts: SequencerCounts::default(),
            admission_gate: AdmissionGate::Open,
            degraded_reason: None,
            rng: Rng::new(clock::now_us()),
        }
    }

    /// Disables latency-adaptive pipelining, which a scheduling delay during a test could otherwise switch on.
    #[cfg(test)]
    fn without_pipelining(node: u64) -> Self {
        SequencerState {
            proposals: Proposals::without_pipelining(),
            read_rounds: ReadRounds::with_spacing(Duration::from_secs(3600)),
            ..SequencerState::new(node)
        }
    }

    fn submit(&mut self, mut submission: Submission, now_ms: u64) {
        if submission.is_immediate {
            match self.deliver_immediately(submission) {
                Some(delayed) => submission = delayed,
                None => return,
            }
        }
        if submission.local.is_overdue && self.timeouts.lacks_quorum(self.raft_status.role, now_ms)
        {
            let reason = self.timeouts.refusal(self.degraded_reason.as_ref());
            return self.output.push_failure(Arc::new(submission.local), reason);
        }
        let number = self.queue.allocate_number();
        self.batcher.decide_fsync(&mut submission, now_ms);
        self.queue.push(Batch::new(number, submission, now_ms));
        self.schedule.needs_poll = true;
    }

    fn set_raft_status(&mut self, raft_status: RaftStatus) {
        if self.raft_status != raft_status {
            if raft_status.term > self.raft_status.term {
                self.on_new_term();
            }
            if raft_status.term > self.raft_status.term || raft_status.is_active_leader() {
                self.leader_clock = LeaderClock::default();
            }
            self.raft_status = raft_status;
            self.eviction.clear_candidates();
            self.schedule.needs_poll = true;
            self.schedule.send_after_ms = 0;
            self.read_rounds.clear_backoff();
        }
    }

    fn poll(&mut self, group: &impl Proposer, now_ms: u64) -> bool {
        self.schedule.polled_ms = now_ms;
        if self.schedule.status_polled_ms != now_ms {
            self.schedule.status_polled_ms = now_ms;
            self.set_raft_status(group.raft_status());
        }
        if !std::mem::take(&mut self.schedule.needs_poll) && !self.proposals.is_commit_delay_over()
        {
            return false;
        }
        self.proposals.clear_commit_delay();
        self.reject_batches_of_other_terms();
        let is_standalone = self.raft_status.role == RaftRole::Standalone;
        let proposed = if is_standalone
            && matches!(self.degraded_reason, Some(Unavailable::DiskFull(_)))
        {
            // The disk is full. Do not propose, so that batches get a definite error rather than `-UNCERTAIN`.
            false
        } else if self.raft_status.is_active_leader() || self.raft_status.role == RaftRole::Down {
            self.propose(group)
        } else {
            self.batcher.reject_forwarded_batches(|_| true);
            self.prepare_call_to_leader(now_ms);
            false
        };
        self.deliver_reads();
        proposed
    }

    /// Rejects the unsent batches that require a term in which this node is not the leader.
    fn reject_batches_of_other_terms(&mut self) {
        let RaftStatus { term, role } = self.raft_status;
        let is_leader = matches!(role, RaftRole::Standalone | RaftRole::Leader { .. });
        let is_outdated = |required| required != term || !is_leader;
        self.queue.remove_failed(
            |batch| batch.required_term.is_some_and(is_outdated) && batch.is_unsent(),
            |batch| {
                self.output
                    .push_failure(batch.origin, Unavailable::NoLeader)
            },
        );
    }

    /// Builds and proposes entries up to the limit of entries in flight. Returns whether the group accepted any.
    fn propose(&mut self, group: &impl Proposer) -> bool {
        if self.schedule.are_proposals_held {
            return false;
        }
        if self.schedule.polled_ms < self.schedule.send_after_ms {
            // The node is backing off, for example during a leadership transfer. It retries on the next timer tick at
            // the latest.
            return false;
        }
        let status = self.raft_status;
        let waiting = || self.batcher.commands_waiting(&self.queue);
        if self.proposals.should_delay(status.role, waiting) {
            return false;
        }
        let mut proposed = false;
        while self.output.has_capacity() {
            let waiting = || self.batcher.commands_waiting(&self.queue);
            if !self.proposals.may_propose(group, status.role, waiting) {
                break;
            }
            let tag = self.proposals.next_tag();
            let Some(entry) = self.build_entry(tag) else {
                break;
            };
            self.counts.forwarded_batches_proposed += entry.responders.len() as u64;
            let (payload, sync) = (entry.payload.clone(), entry.sync);
            self.proposals.start(group, status, entry);
            if let Err(reason) = group.propose(status.term, tag, payload, sync) {
                self.on_proposal_failed(tag, &reason);
                break;
            }
            // The leader must not refuse a write for memory that an acknowledged deletion has freed.
            if let Some(round_trip) = self.proposals.round_trip_saved_by_notice(status.role)
                && !self.eviction.is_memory_full()
            {
                group.request_sync_notice(round_trip);
            }
            proposed = true;
            self.counts.proposed += 1;
        }
        proposed
    }

    fn build_entry(&mut self, tag: u64) -> Option<BuiltEntry> {
        let context = EntryContext {
            tag,
            term: self.raft_status.term,
            seed: self.rng.next_u64(),
            monotonic_ms: self.schedule.polled_ms,
            is_admission_paused: self.is_admission_paused() || self.is_quarantined(),
        };
        self.batcher
            .build_entry(&mut self.queue, &mut self.eviction, context)
    }

    #[inline]
    fn is_admission_paused(&self) -> bool {
        let term = self.raft_status.term.max(self.applied.position.term);
        self.admission_gate.holds_batches(term)
    }

    /// Whether this node's batches must wait until it can proxy them, because its own data is wrong.
    #[inline]
    fn is_quarantined(&self) -> bool {
        matches!(self.degraded_reason, Some(Unavailable::Diverged))
    }

    #[inline]
    fn detect_recovery(&mut self, next: Position) {
        let generation = |term| epoch_of(term) / RECOVERY_EPOCH_STEP;
        if generation(next.term) > generation(self.applied.position.term) {
            self.applied.recovery_index = next.index;
        }
    }

    fn on_committed(&mut self, position: Position, tag: Option<u64>, payload: Bytes) {
        self.detect_recovery(position);
        self.timeouts.on_quorum();
        let (mut batches, mut digest, mut answered) = (Vec::new(), None, 0);
        match entry::decode_batches(&payload) {
            Some(found) => {
                batches.reserve(found.len());
                for (id, mut commands) in found {
                    if id.node == entry::DIGEST_REQUEST_NODE_ID {
                        digest = DigestRequest::from_u64(id.number);
                        self.applied.logged_digests.extend(&payload[commands]);
                        continue;
                    }
                    let mut origin = if id.node == self.queue.node() {
                        if commands.is_empty() {
                            self.queue.requeue_fenced_batches(id.number);
                        }
                        let on_reads = |origin| batches.push(read_only_batch(origin));
                        let origin = self.queue.take_committed(id.number, on_reads);
                        answered += origin.as_ref().map_or(0, |origin| origin.callers.len());
                        let awaiting = origin.iter().filter(|origin| origin.needs_all_voters);
                        let awaiting = awaiting.map(|origin| (position, origin.clone()));
                        self.applied.awaiting_all_voters.extend(awaiting);
                        origin
                    } else {
                        None
                    };
                    if let Some((marker, length)) = CallMarker::decode(&payload[commands.clone()]) {
                        commands.start += length;
                        origin = origin.or_else(|| self.proxied_clients.shadow_call(&marker));
                    }
                    batches.push(DeliveredBatch::new(commands, origin));
                }
            }
            // Deliver a malformed entry unchanged: the shards reject it and report a fatal error.
            None => batches.push(DeliveredBatch::new(0..payload.len(), None)),
        }
        if let Some(tag) = tag
            && let Some(proposal) = self.take_proposal(tag)
        {
            answered += count_forward_calls(proposal.responders.iter());
            proposal
                .responders
                .iter()
                .for_each(|responder| responder.complete(Ok(())));
            for waiter in proposal.read_waiters {
                let _ = waiter.send(());
            }
            if self.raft_status.role != RaftRole::Standalone {
                let commands = answered + self.batcher.commands_waiting(&self.queue);
                self.proposals.open_batch_window(commands);
            }
        }
        if !batches.is_empty() {
            self.applied.last_command_index = position.index;
        }
        let mut delivery = self.build_delivery(Some(position), payload, batches);
        delivery.digest = digest;
        self.output.push_delivery(delivery);
        self.requeue_batches_in_doubt(position.term);
        self.deliver_reads();
        self.schedule.needs_poll = true;
    }

    fn on_empty_entry(&mut self, position: Position) {
        self.detect_recovery(position);
        self.applied.position = position;
        self.schedule.status_polled_ms = 0;
        self.requeue_batches_in_doubt(position.term);
        self.deliver_reads();
    }

    fn on_moved_to_new_group(&mut self) {
        self.read_rounds.on_moved_to_new_group(&mut self.queue);
    }

    fn on_fragment(&mut self, position: Position, now_ms: u64) {
        self.applied.fragment_index = position.index;
        self.timeouts.on_fragment(now_ms);
        self.requeue_batches_in_doubt(position.term);
        self.deliver_reads();
    }

    fn take_proposal(&mut self, tag: u64) -> Option<Proposal> {
        let proposal = self.proposals.take(tag)?;
        self.eviction.on_entry_done(tag);
        Some(proposal)
    }

    /// Skips the entries up to `position`. Batches in flight may be among them, and fail as uncertain.
    fn skip_to_position(&mut self, position: Position) {
        self.applied.position = position;
        self.proxied_clients.skip_to(position);
        let awaits_entry =
            |batch: &Batch| !batch.is_unsent() && batch.state() != BatchState::Proxied;
        self.queue.remove_failed(awaits_entry, |batch| {
            self.output
                .push_failure(batch.origin, Unavailable::Uncertain)
        });
    }

    /// Requeues the batches in doubt from before `term`, which cannot be in the log.
    fn requeue_batches_in_doubt(&mut self, term: u64) {
        if self.queue.requeue_batches_in_doubt(term) {
            self.schedule.needs_poll = true;
        }
    }

    fn on_proposal_failed(&mut self, tag: u64, reason: &Unavailable) {
        let Some(proposal) = self.take_proposal(tag) else {
            return;
        };
        self.counts.proposals_failed += 1;
        self.schedule.needs_poll = true;
        self.schedule.status_polled_ms = 0;
        // On a standalone node, no entry of a later leader will ever show whether the batches were logged.
        let is_unresolvable =
            self.raft_status.role == RaftRole::Standalone && *reason == Unavailable::Uncertain;
        let stopped =
            is_unresolvable || matches!(reason, Unavailable::Poisoned(_) | Unavailable::Stopping);
        for batch in self.queue.iter_mut() {
            if batch.state() == BatchState::Proposed(tag) {
                match reason {
                    Unavailable::Uncertain => batch.mark_in_doubt(proposal.term),
                    _ => batch.requeue(),
                }
            }
        }
        self.requeue_batches_in_doubt(self.applied.position.term);
        if *reason == Unavailable::Uncertain {
            // The entry may still commit and renew a key, so the reads that waited for it need a later read index.
            self.read_rounds.restart(&mut self.queue);
        }
        // Back off only if this node still leads. A new leader is tried at once.
        if reason.had_no_effect()
            && self.raft_status.is_active_leader()
            && self.raft_status.term == proposal.term
        {
            self.schedule.send_after_ms = self.schedule.polled_ms + LEADER_REQUEST_RETRY_MS;
        }
        if stopped {
            self.fail_all_batches(reason);
        }
        for responder in proposal.responders {
            responder.complete(Err(reason.clone()));
        }
        self.deliver_reads();
    }

    fn submit_forwarded_batch(&mut self, batch: ForwardedBatch) {
        self.batcher
            .push_forwarded_batch(batch, self.schedule.polled_ms);
        self.schedule.needs_poll = true;
    }

    /// Stops waiting for the previous term's leader, which may hang. Batches sent to it are in doubt until the first
    /// entry of a newer term is applied, and reads request a new index.
    fn on_new_term(&mut self) {
        self.timeouts.on_quorum();
        self.batcher.clear_digests();
        self.forwarder.abandon(&mut self.queue);
        // The new term's first entry may already be applied, in which case the batches can be requeued now.
        self.requeue_batches_in_doubt(self.applied.position.term);
        self.read_rounds.restart(&mut self.queue);
    }

    fn check_timeouts(&mut self, now_ms: u64) {
        // Poll at least once per tick, because a backoff may have ended.
        self.schedule.needs_poll |= !self.queue.is_empty() || self.batcher.has_forwarded_batches();
        if let Some(call) = self.proxy.call_to_deposed_leader(self.raft_status, now_ms) {
            self.on_proxy_done(call, Outcome::Unknown, now_ms);
        }
        let (role, degraded_reason) = (self.raft_status.role, self.degraded_reason.as_ref());
        if role == RaftRole::Standalone && degraded_reason.is_none() {
            return;
        }
        self.timeouts.expire(
            &mut self.queue,
            &mut self.output,
            role,
            degraded_reason,
            now_ms,
        );
        self.schedule.needs_poll |= self.proxy.drop_orphaned_call(&self.queue);
        self.deliver_reads();
    }

    /// Fails every queued batch: unsent ones with `reason`, and sent ones with `-UNCERTAIN`.
    fn fail_all_batches(&mut self, reason: &Unavailable) {
        while let Some(batch) = self.queue.pop() {
            let reason = match batch.state() {
                BatchState::Waiting | BatchState::ReadOnly { .. } => reason.clone(),
                _ => Unavailable::Uncertain,
            };
            self.output.push_failure(batch.origin, reason);
        }
    }

    /// Advances to the entry at `position`, and builds its delivery. A read-only delivery has no position, and uses the
    /// leader's current time.
    fn build_delivery(
        &mut self,
        position: Option<Position>,
        payload: Bytes,
        batches: Vec<DeliveredBatch>,
    ) -> Delivery {
        let (now_ms, seed) = match position {
            Some(position) => {
                self.applied.position = position;
                let time_and_seed = entry::time_and_seed(&payload);
                self.applied.last_stamp_ms = time_and_seed.0;
                if position.term == self.raft_status.term {
                    self.leader_clock.observe_entry(time_and_seed.0);
                    self.applied.stamp_ms = time_and_seed.0;
                    self.applied.last_number_at_stamp = self.queue.last_number();
                }
                time_and_seed
            }
            None => (self.leader_clock.now_ms(), self.rng.next_u64()),
        };
        Delivery {
            id: self.output.next_delivery_id(),
            index: self.applied.position.index,
            now_ms,
            seed,
            payload,
            batches,
            snapshot_sink: None,
            digest: None,
            snapshot_to_install: None,
        }
    }
}

fn read_only_batch(origin: Arc<BatchOrigin>) -> DeliveredBatch {
    DeliveredBatch::new(0..0, Some(origin))
}
