//! The sequencer's exchanges with other nodes: forwarded batches and read index requests.
//!
//! **A write on a follower.** The follower sends its waiting batches to the leader, one call at a time. The leader puts
//! them into its next entries, each under its node and number. When the follower applies such an entry, it recognizes
//! its batch and replies to the clients from its own shards. So no replies travel between nodes, and pipelines,
//! transactions and `WATCH` work on every node. A call may span several entries. It counts as rejected only if none of
//! its batches was logged, and no batch is proposed after an earlier one of its call has failed.
//!
//! **Loss of the leader.** A batch in flight is then in doubt, and no later batch is sent. Applying an entry of a later
//! term resolves the doubt, because terms in a log never decrease. Either the batch has been applied by then, or it
//! never will be and is sent to the new leader. After [`BATCH_TIMEOUT_MS`](crate::base::limits::BATCH_TIMEOUT_MS) without
//! an outcome, its clients get `-UNCERTAIN`.
//!
//! **A linearizable read.** A *round* requests one read index from the leader for all waiting reads. One round runs at
//! a time. Reads queued right before a local batch need none, because that batch entered the log after they arrived.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::Bytes;
use futures::channel::oneshot;

use crate::base::clock;
use crate::base::config::Durability;
use crate::base::error::Unavailable;
use crate::base::limits::{ENTRY_BYTES_SOFT, ENTRY_PARTS_MAX, FORWARD_RETRY_MS, UNSYNCED_GRACE_MS};
use crate::node::raft_status::RaftRole;

use super::entry::{BatchId, EntryWriter};
use super::queue::{BatchState, RunTarget};
use super::sequencer::{Outgoing, Sequencer, State, push_outcome};

/// A batch that another node has forwarded to this leader.
pub struct ForwardedBatch {
    pub id: BatchId,
    pub commands: Bytes,
    pub sync: bool,
    /// The term in which the sender believes this node to be the leader.
    pub term: u64,
    /// Receives the batch's outcome. Shared by the batches of one call.
    pub responder: Rc<ForwardResponder>,
}

/// Responds to a forward call once all its batches have an outcome. They may span several entries, so the call counts
/// as rejected only if every batch was.
pub struct ForwardResponder {
    sender: RefCell<Option<oneshot::Sender<Result<(), Unavailable>>>>,
    pending: Cell<usize>,
    /// Some batch is in the log, or may be.
    logged: Cell<bool>,
    failed: RefCell<Option<Unavailable>>,
}

impl ForwardResponder {
    pub fn new(
        sender: oneshot::Sender<Result<(), Unavailable>>,
        batches: usize,
    ) -> Rc<ForwardResponder> {
        Rc::new(ForwardResponder {
            sender: RefCell::new(Some(sender)),
            pending: Cell::new(batches),
            logged: Cell::new(false),
            failed: RefCell::default(),
        })
    }

    /// Records the outcome of one batch.
    pub fn complete(&self, result: Result<(), Unavailable>) {
        self.pending.set(self.pending.get().saturating_sub(1));
        match result {
            Err(reason) if reason.is_refusal() => *self.failed.borrow_mut() = Some(reason),
            Err(reason) => {
                self.logged.set(true);
                *self.failed.borrow_mut() = Some(reason);
            }
            Ok(()) => self.logged.set(true),
        }
        if self.pending.get() > 0 {
            return;
        }
        let outcome = match self.failed.take() {
            None => Ok(()),
            Some(reason) if !self.logged.get() => Err(reason),
            Some(_) => Err(Unavailable::Uncertain),
        };
        if let Some(sender) = self.sender.borrow_mut().take() {
            // The receiver may have been dropped.
            let _ = sender.send(outcome);
        }
    }

    /// Whether a batch was rejected or is in doubt. No later batch of the call may then be logged.
    pub fn has_failed(&self) -> bool {
        self.failed.borrow().is_some()
    }
}

/// Counts forward calls sent, forwarded batches proposed, read index rounds and failed proposals.
#[derive(Debug, Clone, Copy, Default)]
pub struct SequencerCounts {
    pub forwarded: u64,
    pub accepted: u64,
    pub rounds: u64,
    pub failed: u64,
}

/// The state of the forward call to the leader.
pub enum ForwardState {
    Idle,
    Ready(ForwardCall),
    /// The call with this number is in flight.
    Sent(u64),
}

/// Batches for the leader.
pub struct ForwardCall {
    pub call: u64,
    pub leader: u64,
    pub term: u64,
    pub sync: bool,
    /// The batches must reach every voter's disk.
    pub all: bool,
    /// Laid out as an entry.
    pub batches: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ForwardOutcome {
    /// The leader has applied the batches.
    Done,
    /// The leader has certainly not proposed the batches.
    Refused,
    /// Rejected because the batches require all voters, and one is unreachable.
    NoReplicas,
    Unknown,
}

impl Sequencer {
    /// Queues a batch that another node has forwarded.
    pub fn submit_forwarded(&self, mut batch: ForwardedBatch) {
        // A follower that has just restarted may not have applied the minimum yet.
        batch.sync |= self.min_durability() >= Durability::High;
        self.state.borrow_mut().submit_forwarded(batch);
        self.parker.notify();
    }

    /// Refuses the batches of these nodes that are not proposed yet.
    pub fn reject_forwarded_from(&self, nodes: &[u64]) {
        self.state.borrow_mut().forwarded.retain(|batch| {
            let is_refused = nodes.contains(&batch.id.node);
            if is_refused {
                batch.responder.complete(Err(Unavailable::NoLeader));
            }
            !is_refused
        });
    }

    /// Takes the forward call that is ready to be sent.
    pub fn take_forward(&self) -> Option<ForwardCall> {
        self.state.borrow_mut().take_forward()
    }

    pub fn on_forward_done(&self, call: u64, result: &ForwardOutcome) {
        self.state
            .borrow_mut()
            .on_forward_done(call, result, clock::monotonic_ms());
        self.parker.notify();
    }

    /// Starts a read index round, if reads need one and none is in flight.
    pub fn start_read_round(&self) -> Option<u64> {
        self.state
            .borrow_mut()
            .start_read_round(clock::monotonic_ms())
    }

    /// Completes a round. Its reads may run once `index` is applied; `None` means that it failed.
    pub fn on_read_round_done(&self, round: u64, index: Option<u64>) {
        self.state
            .borrow_mut()
            .on_read_round_done(round, index, clock::monotonic_ms());
        self.parker.notify();
    }
}

impl State {
    pub fn submit_forwarded(&mut self, batch: ForwardedBatch) {
        if !batch.sync {
            self.unsynced_until_ms = self.polled_ms + UNSYNCED_GRACE_MS;
        }
        self.forwarded.push_back(batch);
        self.needs_poll = true;
    }

    /// Builds a forward call from the waiting batches, if a leader is known and no other call is in flight.
    pub fn prepare_forward(&mut self, now_ms: u64) {
        // A witness stores no payloads, so it could never learn a batch's outcome.
        if self.degraded == Some(Unavailable::Witness) {
            return self.refuse_all(&Unavailable::Witness);
        }
        if self.must_proxy() {
            return self.prepare_proxy(now_ms);
        }
        let RaftRole::Follower { leader } = self.raft_status.role else {
            return;
        };
        if !matches!(self.forward, ForwardState::Idle) || self.is_held() {
            return;
        }
        if now_ms < self.send_after_ms {
            // The next tick retries at the latest.
            self.needs_poll = false;
            return;
        }
        let run = self
            .queue
            .next_run(RunTarget::Leader, ENTRY_BYTES_SOFT, ENTRY_PARTS_MAX);
        if run.batches == 0 {
            return;
        }
        let (node, term) = (self.node, self.raft_status.term);
        let call = self.allocate_number();
        let mut writer = EntryWriter::new(run.bytes, run.batches);
        let (sync, all) = self.queue.write(&run, node, &mut writer);
        let batches = writer.seal(0, 0);
        self.queue
            .mark_sent(&run, &batches, 0, BatchState::Forwarded { call, term });
        self.forward = ForwardState::Ready(ForwardCall {
            call,
            leader,
            term,
            sync,
            all,
            batches,
        });
    }

    pub fn take_forward(&mut self) -> Option<ForwardCall> {
        match std::mem::replace(&mut self.forward, ForwardState::Idle) {
            ForwardState::Ready(forward) => {
                self.forward = ForwardState::Sent(forward.call);
                self.counts.forwarded += 1;
                Some(forward)
            }
            other => {
                self.forward = other;
                None
            }
        }
    }

    pub fn on_forward_done(&mut self, call: u64, result: &ForwardOutcome, now_ms: u64) {
        if matches!(self.forward, ForwardState::Sent(sent) if sent == call) {
            self.forward = ForwardState::Idle;
        }
        self.needs_poll = true;
        if *result == ForwardOutcome::Done {
            return;
        }
        self.status_polled_ms = 0;
        if *result == ForwardOutcome::NoReplicas {
            let outgoing = &mut self.outgoing;
            return self.queue.refuse_writes(call, |local| {
                let reason = Unavailable::NoReplicas;
                push_outcome(outgoing, Outgoing::Refuse(local, reason));
            });
        }
        self.send_after_ms = now_ms + FORWARD_RETRY_MS;
        for batch in self.queue.iter_mut() {
            if let BatchState::Forwarded { call: one, term } = batch.state
                && one == call
            {
                match result {
                    ForwardOutcome::Refused => batch.requeue(),
                    _ => batch.state = BatchState::InDoubt { term },
                }
            }
        }
        self.resolve_in_doubt(self.position.term);
    }

    /// Stops waiting for the previous term's leader, which may hang. Batches sent to it are in doubt until the first
    /// entry of a newer term is applied, and reads request a new index.
    pub fn on_new_term(&mut self) {
        let unsent = match std::mem::replace(&mut self.forward, ForwardState::Idle) {
            ForwardState::Ready(forward) => Some(forward.call),
            ForwardState::Idle | ForwardState::Sent(_) => None,
        };
        for batch in self.queue.iter_mut() {
            if let BatchState::Forwarded { call, term } = batch.state {
                match unsent == Some(call) {
                    true => batch.requeue(),
                    false => batch.state = BatchState::InDoubt { term },
                }
            }
        }
        // That entry may already be applied, and no other may follow soon.
        self.resolve_in_doubt(self.position.term);
        self.read_round = None;
        self.queue.restart_reads();
    }

    pub fn reject_forwarded(&mut self) {
        for batch in self.forwarded.drain(..) {
            batch.responder.complete(Err(Unavailable::NoLeader));
        }
    }

    pub fn start_read_round(&mut self, now_ms: u64) -> Option<u64> {
        let role = self.raft_status.role;
        if self.read_round.is_some()
            || matches!(
                role,
                RaftRole::Standalone | RaftRole::Leaderless | RaftRole::Down
            )
        {
            return None;
        }
        let waits = now_ms < self.round_after_ms || self.must_proxy();
        if waits || !self.queue.has_reads_without_round() {
            return None;
        }
        let round = self.allocate_number();
        self.queue.start_round(round);
        self.read_round = Some((round, now_ms));
        self.counts.rounds += 1;
        Some(round)
    }

    pub fn on_read_round_done(&mut self, round: u64, index: Option<u64>, now_ms: u64) {
        if let Some((_, started_ms)) = self.read_round.take_if(|(number, _)| *number == round)
            && let Some(index) = index
        {
            self.freshness = (self.freshness.0, started_ms, index);
        }
        if index.is_none() {
            self.round_after_ms = now_ms + FORWARD_RETRY_MS;
        }
        self.queue.end_round(round, index);
        self.needs_poll = true;
        self.deliver_reads();
    }
}
