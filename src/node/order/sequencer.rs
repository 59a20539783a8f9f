//! The sequencer: turns batches into entries, and entries and reads into deliveries, in one order.
//!
//! The batches that this node's cores submit stay in one queue until they have an outcome. A leader builds entries from
//! that queue and from forwarded batches. A follower forwards its batches to the leader, one call at a time. Either
//! way, the node that accepted a batch replies when it applies the batch's entry.
//!
//! An entry holds everything that arrived since the last one. Few are in flight (`group_commit.rs`), so load makes
//! entries larger rather than more numerous.
//!
//! Invariants
//! - Batches of this node enter the log in the order of the queue: an entry is proposed only after
//!   the previous one was appended, and no batch is sent while the fate of an earlier one is in doubt.
//! - A batch in doubt is sent again only once it cannot be in the log: an entry of a later term has been applied, and
//!   the batch did not appear before it.
//! - Reads queue after the writes of their connection. They run once they are at the front and their read index is
//!   applied, or right before a later batch: that batch entered the log after the reads arrived, so the state is recent
//!   enough. Reads after a proxied batch use a read index that was requested after its response.
//! - Timeouts use the steady clock, so setting the time does not affect them. An entry's timestamp is Unix time.
//!
//! Not done here: exchanges between nodes (`forward` tracks their state, `rpc` makes the calls).

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;

use crate::base::clock;
use crate::base::error::Unavailable;
use crate::base::limits::{DELIVERIES_WAITING_MAX, FORWARD_RETRY_MS, UNSYNCED_GRACE_MS};
use crate::command::group_split::{ACQUIRE, RELEASE};
use crate::command::handover::{AWAIT, FREEZE};
use crate::command::lua;
use crate::command::{Rng, mutation};
use crate::data::keyspace::OrderSlice;
use crate::node::raft_status::{Proposer, RaftRole, RaftStatus};
use crate::raft::{Split, group_of};
use crate::rt::Parker;
use crate::shard::{BatchOrigin, Delivery, Part};
use crate::storage::checkpoint::{ChunkSink, SnapshotReader};
use crate::storage::log::Position;

use super::batching::count_requests;
use super::entry;
use super::eviction::Eviction;
use super::forward::{ForwardResponder, ForwardState, ForwardedBatch, SequencerCounts};
use super::gate::Gate;
use super::group_commit::GroupCommit;
use super::leader_clock::LeaderClock;
use super::proxied::ProxiedClients;
use super::proxy::{ProxyReplies, Proxying};
use super::queue::{Batch, BatchData, BatchState, Queue};
use super::submission::Submission;

/// Batches in, deliveries out. Lives on the Raft core; the group's applier and the core's main
/// task share it.
pub struct Sequencer {
    pub state: RefCell<State>,
    pub parker: Parker,
    /// Clients of other nodes.
    pub proxied: ProxiedClients,
}

pub struct State {
    pub node: u64,
    /// This node's pending batches, in order.
    pub queue: Queue,
    /// Batches from other nodes, for the next entry.
    pub forwarded: VecDeque<ForwardedBatch>,
    /// Forwarded batches take priority in the next entry, if they and the local ones do not both fit.
    pub forwarded_first: bool,
    /// Entries proposed here, in order.
    pub proposals: VecDeque<Proposal>,
    /// The forward call that is in flight or ready to be sent.
    pub forward: ForwardState,
    pub proxying: Option<Proxying>,
    /// The number and start time of the read index round in flight.
    pub read_round: Option<(u64, u64)>,
    /// `(fresh_as_of_ms, pending_ms, pending_read_index)`: the delivered state is current as of the first time, and as
    /// of the second once the index is delivered.
    pub freshness: (u64, u64, u64),
    /// When to retry after a rejected batch. `round_after_ms` is the same for a failed read index round.
    pub send_after_ms: u64,
    pub round_after_ms: u64,
    /// The time of the last poll.
    pub polled_ms: u64,
    /// The entry in flight is written locally, so the next may be proposed while it is replicated and applied.
    pub is_write_done: bool,
    pub group_commit: GroupCommit,
    /// Whether to pipeline entries to a distant quorum. Off in tests, because it depends on timing.
    pub pipelines: bool,
    /// The log's last index when the latest entry was proposed, while entries are pipelined.
    pub proposed_after: u64,
    /// The next entry waits for more commands until then.
    pub collects_until: Option<Instant>,
    /// The state has changed since the last [`Sequencer::propose`].
    pub needs_poll: bool,
    pub raft_status: RaftStatus,
    /// When `raft_status` was last refreshed; 0 forces a refresh.
    pub status_polled_ms: u64,
    pub next_tag: u64,
    pub next_number: u64,
    pub next_delivery: u64,
    /// Log position of the last entry delivered.
    pub position: Position,
    /// The index of the last applied fragment of a large entry. `fragment_ms` is when it was applied.
    pub(super) fragment_index: u64,
    pub fragment_ms: u64,
    /// When timeouts were last checked.
    pub ticked_ms: u64,
    /// When the leader was last asked whether it runs a long script, and until when it counts as busy.
    pub leader_polled_ms: u64,
    pub leader_busy_until_ms: u64,
    pub rng: Rng,
    /// For the main task to send: deliveries to every shard, refusals to the core they came from.
    pub outgoing: VecDeque<Outgoing>,
    /// Batches that were applied and whose replies wait for every voter, with their entries.
    awaiting_all_voters: Vec<(Position, Arc<BatchOrigin>)>,
    /// The slice whose digest the next entry requests.
    pub digest_due: Option<OrderSlice>,
    /// Index of the last entry that had batches.
    written_index: u64,
    pub eviction: Eviction,
    /// Set while this node cannot serve requests that need a current log or state.
    pub degraded: Option<Unavailable>,
    /// No leader can be elected, because a voter withholds its vote after a machine crash.
    pub(super) are_votes_withheld: bool,
    /// Until then, entries without a client's write are not synced.
    pub(super) unsynced_until_ms: u64,
    pub(super) leader_clock: LeaderClock,
    pub counts: SequencerCounts,
    pub(super) gate: Gate,
}

/// An entry proposed here.
pub struct Proposal {
    pub tag: u64,
    pub term: u64,
    pub responders: Vec<Rc<ForwardResponder>>,
}

/// The sequencer's output.
pub enum Outgoing {
    /// To the shards that need it.
    Deliver(Arc<Delivery>),
    /// To the core that the batch came from.
    Refuse(Arc<BatchOrigin>, Unavailable),
    /// To the batch's core: send the held replies. The flag is false if some voter has not acknowledged.
    Release(Arc<BatchOrigin>, bool),
    /// To the batch's core: the leader's replies to a proxied batch.
    Replies(Arc<BatchOrigin>, Arc<ProxyReplies>),
}

/// Queues the outcome of a batch ahead of the deliveries that hold no batch of this node. A lagging node always has a
/// full queue of those, and its clients would wait for the shards to apply them. This node's batches keep their order.
pub(super) fn push_outcome(outgoing: &mut VecDeque<Outgoing>, outcome: Outgoing) {
    let last_local = outgoing.iter().rposition(|queued| match queued {
        Outgoing::Deliver(delivery) => delivery.parts.iter().any(|part| part.local.is_some()),
        Outgoing::Refuse(..) | Outgoing::Release(..) | Outgoing::Replies(..) => true,
    });
    outgoing.insert(last_local.map_or(0, |index| index + 1), outcome);
}

impl Sequencer {
    /// `node` is this node's id. `parker` wakes the Raft core when there is output.
    pub fn new(node: u64, parker: Parker) -> Self {
        Sequencer {
            state: RefCell::new(State::new(node)),
            parker,
            proxied: ProxiedClients::default(),
        }
    }

    /// Queues a core's batch for the next [`Sequencer::propose`].
    pub fn submit(&self, submission: Submission) {
        let now_ms = clock::monotonic_ms();
        self.state.borrow_mut().submit(submission, now_ms);
    }

    /// Proposes the waiting batches, up to the limit of entries in flight, or prepares a call to the leader. Returns
    /// whether it proposed.
    pub fn propose(&self, group: &impl Proposer, now_ms: u64) -> bool {
        self.state.borrow_mut().poll(group, now_ms)
    }

    pub fn on_log_write_done(&self) {
        let mut state = self.state.borrow_mut();
        state.group_commit.written(Instant::now());
        let is_standalone = state.raft_status.role == RaftRole::Standalone;
        let may_follow = is_standalone || !state.group_commit.waits_for_commit();
        state.is_write_done = may_follow && !state.proposals.is_empty();
        state.needs_poll |= state.is_write_done;
    }

    /// The group committed an entry.
    pub fn committed(&self, position: Position, tag: Option<u64>, payload: Bytes) {
        self.state.borrow_mut().committed(position, tag, payload);
        self.parker.notify();
    }

    /// Records that a fragment of a large entry was applied. The payload is delivered with the last fragment.
    pub fn on_fragment(&self, position: Position) {
        self.state
            .borrow_mut()
            .on_fragment(position, clock::monotonic_ms());
        self.parker.notify();
    }

    /// Advances past an entry without commands.
    pub fn skipped(&self, position: Position) {
        self.state.borrow_mut().skipped(position);
        self.parker.notify();
    }

    /// Applies a split or fork entry, by delivering the equivalent internal command to the shards.
    pub fn split(&self, position: Position, split: &Split) {
        let (mut command, slot) = (Vec::new(), split.group.to_string());
        let epoch = split.epoch.map(|epoch| epoch.to_string());
        let (id, arguments) = match (&epoch, split.is_fork) {
            (None, false) => (RELEASE, vec![slot.as_bytes()]),
            (None, true) => (ACQUIRE, vec![slot.as_bytes()]),
            (Some(epoch), false) => (FREEZE, vec![slot.as_bytes(), epoch.as_bytes()]),
            (Some(epoch), true) => (AWAIT, vec![slot.as_bytes(), epoch.as_bytes()]),
        };
        mutation::write_slices(&mut command, id, mutation::MANY, 0, &arguments);
        let mut writer = entry::EntryWriter::new(command.len(), 1);
        writer.push(entry::LEADER, &command);
        let mut state = self.state.borrow_mut();
        if split.is_fork {
            state.leave_group();
        }
        state.status_polled_ms = 0;
        // The command reads neither the time nor the seed.
        let now_ms = state.leader_clock.now_ms();
        state.committed(position, None, writer.seal(now_ms, 0));
        drop(state);
        self.parker.notify();
    }

    /// Makes every shard capture its keyspace at the current position.
    pub fn capture(&self, sink: ChunkSink) {
        let mut state = self.state.borrow_mut();
        state.deliver(None, Bytes::new(), Vec::new());
        if let Some(Outgoing::Deliver(delivery)) = state.outgoing.back_mut()
            && let Some(delivery) = Arc::get_mut(delivery)
        {
            delivery.capture = Some(sink);
        }
        drop(state);
        self.parker.notify();
    }

    /// Makes every shard replace its keyspace with its part of the checkpoint at `position`. Later commits are
    /// delivered after it. A batch in flight may be among the skipped entries, so its outcome is uncertain.
    pub fn replace(&self, position: Position, reader: Arc<SnapshotReader>) {
        let mut state = self.state.borrow_mut();
        if group_of(position.term) != group_of(state.position.term) {
            state.leave_group();
        }
        state.skip_to(position);
        state.deliver(None, Bytes::new(), Vec::new());
        if let Some(Outgoing::Deliver(delivery)) = state.outgoing.back_mut()
            && let Some(delivery) = Arc::get_mut(delivery)
        {
            delivery.replace = Some(reader);
        }
        state.deliver_reads();
        state.needs_poll = true;
        drop(state);
        self.parker.notify();
    }

    /// Batches that were applied since the last call and whose replies wait for every voter, with
    /// their entries. To be followed by [`Sequencer::release`] for each.
    pub fn take_awaiting_all_voters(&self) -> Vec<(Position, Arc<BatchOrigin>)> {
        std::mem::take(&mut self.state.borrow_mut().awaiting_all_voters)
    }

    /// Releases a batch's held replies. Unless `is_acked` by all voters, its writes get an error instead.
    pub fn release(&self, local: Arc<BatchOrigin>, is_acked: bool) {
        let released = Outgoing::Release(local, is_acked);
        push_outcome(&mut self.state.borrow_mut().outgoing, released);
        self.parker.notify();
    }

    /// Requests the digest of `slice` in the next entry, which is proposed even without batches.
    pub fn request_digest(&self, slice: OrderSlice) {
        let mut state = self.state.borrow_mut();
        state.digest_due = Some(slice);
        state.needs_poll = true;
        drop(state);
        self.parker.notify();
    }

    /// Index of the last entry with batches.
    pub fn written_index(&self) -> u64 {
        self.state.borrow().written_index
    }

    /// Whether the output queue is below its bound.
    pub fn has_capacity(&self) -> bool {
        self.state.borrow().outgoing.len() < DELIVERIES_WAITING_MAX
    }

    /// Handles a proposal that was rejected or whose outcome is unknown.
    pub fn failed(&self, tag: u64, reason: &Unavailable) {
        self.state.borrow_mut().failed(tag, reason);
        self.parker.notify();
    }

    /// Records the degraded state and fails the batches that have timed out. Called about ten times a second.
    pub fn check_timeouts(&self, degraded: Option<Unavailable>, are_votes_withheld: bool) {
        let mut state = self.state.borrow_mut();
        (state.degraded, state.are_votes_withheld) = (degraded, are_votes_withheld);
        let now_ms = clock::monotonic_ms();
        state.discount_script_time(lua::is_busy(), now_ms);
        state.check_timeouts(now_ms);
    }

    /// The next thing for the main task to send.
    pub fn next_outgoing(&self) -> Option<Outgoing> {
        self.state.borrow_mut().outgoing.pop_front()
    }

    /// Whether something waits to be sent or could be proposed.
    pub fn has_work(&self) -> bool {
        let state = self.state.borrow();
        !state.outgoing.is_empty() || state.needs_poll || state.is_commit_delay_over()
    }

    /// Whether a proposal is in flight.
    pub fn is_proposing(&self) -> bool {
        !self.state.borrow().proposals.is_empty()
    }

    /// Log position of the last entry delivered.
    pub fn position(&self) -> Position {
        self.state.borrow().position
    }

    /// The last polled Raft status, and the time as of which the delivered state is current (0 if unknown).
    pub fn raft_status(&self) -> (RaftStatus, u64) {
        let state = self.state.borrow();
        (state.raft_status, state.freshness.0)
    }

    pub fn counts(&self) -> SequencerCounts {
        self.state.borrow().counts
    }

    /// Starts after the checkpoint at `position`.
    pub fn start_at(&self, position: Position) {
        let mut state = self.state.borrow_mut();
        state.position = position;
        state.resolve_in_doubt(position.term);
    }
}

impl State {
    pub fn new(node: u64) -> Self {
        State {
            node,
            queue: Queue::default(),
            forwarded: VecDeque::new(),
            forwarded_first: false,
            proposals: VecDeque::new(),
            forward: ForwardState::Idle,
            proxying: None,
            read_round: None,
            freshness: (0, 0, u64::MAX),
            send_after_ms: 0,
            round_after_ms: 0,
            polled_ms: 0,
            is_write_done: false,
            group_commit: GroupCommit::default(),
            pipelines: true,
            proposed_after: 0,
            collects_until: None,
            gate: Gate::Open,
            needs_poll: false,
            raft_status: RaftStatus::default(),
            status_polled_ms: 0,
            next_tag: 0,
            // A random start avoids the numbers of earlier runs without relying on the clock.
            next_number: rand::random::<u64>() >> 1,
            next_delivery: 1,
            position: Position::default(),
            fragment_index: 0,
            fragment_ms: 0,
            ticked_ms: 0,
            leader_polled_ms: 0,
            leader_busy_until_ms: 0,
            rng: Rng::new(clock::now_us()),
            outgoing: VecDeque::new(),
            awaiting_all_voters: Vec::new(),
            digest_due: None,
            written_index: 0,
            eviction: Eviction::default(),
            degraded: None,
            are_votes_withheld: false,
            unsynced_until_ms: 0,
            leader_clock: LeaderClock::default(),
            counts: SequencerCounts::default(),
        }
    }

    /// For tests, whose pauses would look like network latency.
    #[cfg(test)]
    pub fn unpipelined(node: u64) -> Self {
        State {
            pipelines: false,
            ..State::new(node)
        }
    }

    pub fn allocate_number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
    }

    pub fn submit(&mut self, mut submission: Submission, now_ms: u64) {
        if submission.is_immediate {
            return self.deliver(None, Bytes::new(), vec![reads_part(submission.local)]);
        }
        let number = self.allocate_number();
        let state = if submission.commands.is_empty() {
            BatchState::Reads {
                round: None,
                index: None,
            }
        } else {
            BatchState::Waiting
        };
        if !submission.sync && !submission.commands.is_empty() {
            match submission.is_internal() {
                true => submission.sync = self.syncs_internal(now_ms),
                false => self.unsynced_until_ms = now_ms + UNSYNCED_GRACE_MS,
            }
            submission.local.sync = submission.sync;
        }
        self.queue.push(Batch {
            number,
            data: BatchData::Commands(submission.commands),
            local: Arc::new(submission.local),
            sync: submission.sync,
            submitted_ms: now_ms,
            script_wait_ms: 0,
            state,
        });
        self.needs_poll = true;
    }

    /// Whether an entry without a client's write is synced. If it were not, a machine crash could lose it after
    /// another node has applied it, and the node could not vote after its reboot.
    pub(super) fn syncs_internal(&self, now_ms: u64) -> bool {
        now_ms >= self.unsynced_until_ms
    }

    pub fn set_raft_status(&mut self, raft_status: RaftStatus) {
        if self.raft_status != raft_status {
            if raft_status.term > self.raft_status.term {
                self.on_new_term();
            }
            if raft_status.term > self.raft_status.term || raft_status.leads() {
                self.leader_clock = LeaderClock::default();
            } else if raft_status.role == RaftRole::Leaderless {
                self.leader_clock.reset_skew();
            }
            self.raft_status = raft_status;
            self.eviction.clear_candidates();
            self.needs_poll = true;
            self.send_after_ms = 0;
            self.round_after_ms = 0;
        }
    }

    pub fn poll(&mut self, group: &impl Proposer, now_ms: u64) -> bool {
        self.polled_ms = now_ms;
        if self.status_polled_ms != now_ms {
            self.status_polled_ms = now_ms;
            self.set_raft_status(group.raft_status());
        }
        if !std::mem::take(&mut self.needs_poll) && !self.is_commit_delay_over() {
            return false;
        }
        self.collects_until = None;
        let is_standalone = self.raft_status.role == RaftRole::Standalone;
        let proposed = if is_standalone && matches!(self.degraded, Some(Unavailable::DiskFull(_))) {
            // Keep batches out of the log's queue, so that their rejection is certain.
            false
        } else if self.raft_status.leads() || self.raft_status.role == RaftRole::Down {
            self.propose(group)
        } else {
            self.reject_forwarded();
            self.prepare_forward(now_ms);
            false
        };
        self.deliver_reads();
        proposed
    }

    pub fn committed(&mut self, position: Position, tag: Option<u64>, payload: Bytes) {
        let (mut parts, mut digest, mut answered) = (Vec::new(), None, 0);
        match entry::parts(&payload) {
            Some(found) => {
                parts.reserve(found.len());
                for (id, commands) in found {
                    if id.node == entry::DIGEST_NODE {
                        digest = OrderSlice::of_code(id.number);
                        continue;
                    }
                    let local = if id.node == self.node {
                        let on_reads = |local| parts.push(reads_part_of(local));
                        let local = self.queue.take(id.number, on_reads);
                        answered += local.as_ref().map_or(0, |local| local.callers.len());
                        let awaiting = local.iter().filter(|local| local.all);
                        let awaiting = awaiting.map(|local| (position, local.clone()));
                        self.awaiting_all_voters.extend(awaiting);
                        local
                    } else {
                        None
                    };
                    parts.push(Part::new(commands, local));
                }
            }
            // Deliver a malformed entry unchanged: the shards reject it and report the fault.
            None => parts.push(Part::new(0..payload.len(), None)),
        }
        if let Some(tag) = tag
            && let Some(proposal) = self.take_proposal(tag)
        {
            answered += count_requests(proposal.responders.iter());
            proposal
                .responders
                .iter()
                .for_each(|responder| responder.complete(Ok(())));
            if self.raft_status.role != RaftRole::Standalone {
                let commands = answered + self.commands_waiting();
                self.group_commit.collect(commands, Instant::now());
            }
        }
        if !parts.is_empty() {
            self.written_index = position.index;
        }
        self.deliver(Some(position), payload, parts);
        if let Some(Outgoing::Deliver(delivery)) = self.outgoing.back_mut()
            && let Some(delivery) = Arc::get_mut(delivery)
        {
            delivery.digest = digest;
        }
        self.resolve_in_doubt(position.term);
        self.deliver_reads();
        self.needs_poll = true;
    }

    pub fn skipped(&mut self, position: Position) {
        self.position = position;
        self.status_polled_ms = 0;
        self.resolve_in_doubt(position.term);
        self.deliver_reads();
    }

    /// The log continues as a new group's, for which the old group's read indexes are meaningless.
    fn leave_group(&mut self) {
        (self.read_round, self.freshness) = (None, (0, 0, u64::MAX));
        self.queue.restart_reads();
    }

    fn on_fragment(&mut self, position: Position, now_ms: u64) {
        self.fragment_index = position.index;
        self.fragment_ms = now_ms;
        self.resolve_in_doubt(position.term);
        self.deliver_reads();
    }

    fn take_proposal(&mut self, tag: u64) -> Option<Proposal> {
        let index = self.proposals.iter().position(|one| one.tag == tag)?;
        self.is_write_done = false;
        self.eviction.on_entry_done(tag);
        self.group_commit.on_entry_done(tag, Instant::now());
        self.proposals.remove(index)
    }

    /// Skips the entries up to `position`. Batches in flight may be among them, and fail as uncertain.
    pub fn skip_to(&mut self, position: Position) {
        self.position = position;
        let outgoing = &mut self.outgoing;
        self.queue.take_sent(|batch| {
            let refused = Outgoing::Refuse(batch.local, Unavailable::Uncertain);
            push_outcome(outgoing, refused);
        });
    }

    /// Requeues the batches in doubt from before `term`, which cannot be in the log.
    pub fn resolve_in_doubt(&mut self, term: u64) {
        if self.queue.resolve_in_doubt(term) {
            self.needs_poll = true;
        }
    }

    pub fn failed(&mut self, tag: u64, reason: &Unavailable) {
        let Some(proposal) = self.take_proposal(tag) else {
            return;
        };
        self.counts.failed += 1;
        self.needs_poll = true;
        self.status_polled_ms = 0;
        // A standalone node has no other leader that could resolve the doubt.
        let is_standalone =
            self.raft_status.role == RaftRole::Standalone && *reason == Unavailable::Uncertain;
        let stopped =
            is_standalone || matches!(reason, Unavailable::Poisoned(_) | Unavailable::Stopping);
        for batch in self.queue.iter_mut() {
            if batch.state == BatchState::Proposed(tag) {
                match reason {
                    Unavailable::Uncertain => {
                        batch.state = BatchState::InDoubt {
                            term: proposal.term,
                        }
                    }
                    _ => batch.requeue(),
                }
            }
        }
        self.resolve_in_doubt(self.position.term);
        // Back off only if this node still leads. A new leader is tried at once.
        if reason.is_refusal() && self.raft_status.leads() && self.raft_status.term == proposal.term
        {
            self.send_after_ms = self.polled_ms + FORWARD_RETRY_MS;
        }
        if stopped {
            self.refuse_all(reason);
        }
        for responder in proposal.responders {
            responder.complete(Err(reason.clone()));
        }
        self.deliver_reads();
    }
}

impl State {
    /// Delivers the reads at the front of the queue that may run.
    pub fn deliver_reads(&mut self) {
        let index = self.position.index.max(self.fragment_index);
        if index >= self.freshness.2 {
            self.freshness = (self.freshness.1, 0, u64::MAX);
        }
        if self.is_held() {
            return;
        }
        let is_standalone = self.raft_status.role == RaftRole::Standalone;
        let mut parts = Vec::new();
        while let Some(local) = self.queue.pop_reads(is_standalone, index) {
            parts.push(reads_part_of(local));
        }
        if !parts.is_empty() {
            self.deliver(None, Bytes::new(), parts);
        }
    }

    /// Queues a delivery for the entry at `position`. A read-only delivery has none, and uses the leader's current
    /// time.
    pub(super) fn deliver(&mut self, position: Option<Position>, payload: Bytes, parts: Vec<Part>) {
        let (now_ms, seed) = match position {
            Some(position) => {
                self.position = position;
                let stamps = entry::time_and_seed(&payload);
                if position.term == self.raft_status.term {
                    self.leader_clock.observe_entry(stamps.0);
                }
                stamps
            }
            None => (self.leader_clock.now_ms(), self.rng.number()),
        };
        let id = self.next_delivery;
        self.next_delivery += 1;
        let index = self.position.index;
        let delivery = Delivery {
            id,
            index,
            now_ms,
            seed,
            payload,
            parts,
            capture: None,
            digest: None,
            replace: None,
        };
        self.outgoing
            .push_back(Outgoing::Deliver(Arc::new(delivery)));
    }
}

pub(super) fn reads_part(local: BatchOrigin) -> Part {
    reads_part_of(Arc::new(local))
}

pub(super) fn reads_part_of(local: Arc<BatchOrigin>) -> Part {
    Part::new(0..0, Some(local))
}
