//! Forwarding: a follower's batches of writes enter the log through the leader. A *batch* is one core's commands from
//! one event loop iteration, and a *call* is one RPC that carries batches to the leader.
//!
//! **A write on a follower.** The follower sends its waiting batches to the leader, one call at a time. The leader puts
//! them into its next entries, each identified by the follower's node id and a batch number. When the follower applies
//! such an entry, it recognizes its batch and replies to the clients from its own shards. So no replies travel between
//! nodes, and pipelines, transactions and `WATCH` work on every node. A call may span several entries. It counts as
//! rejected only if none of its batches was logged, and no batch is proposed after an earlier one of its call has
//! failed.
//!
//! **Loss of the leader or the connection.** A batch in flight is then *in doubt*: it may or may not be in the log. No
//! later batch is sent. If the leader stays, the follower sends it a *fence*: an empty batch, after which the leader
//! accepts no earlier call. The outcome is known when the follower applies the fence, or an entry of a later term.
//! Either the batch has been applied by then, or it never will be and is sent again. If it times out first (`timeouts`),
//! its clients get `-UNCERTAIN`.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::Bytes;
use futures::channel::oneshot;

use crate::base::error::Unavailable;
use crate::base::limits::{ENTRY_BATCHES_MAX, ENTRY_BYTES_SOFT};

use super::entry::{BatchId, EntryWriter};
use super::output::Output;
use super::queue::{BatchQueue, BatchState, SendTarget};
use super::remote::Outcome;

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
    pending_batches: Cell<usize>,
    /// At least one batch of the call is in the log, or may be.
    may_be_logged: Cell<bool>,
    failure: RefCell<Option<Unavailable>>,
}

impl ForwardResponder {
    pub fn new(
        sender: oneshot::Sender<Result<(), Unavailable>>,
        batches: usize,
    ) -> Rc<ForwardResponder> {
        Rc::new(ForwardResponder {
            sender: RefCell::new(Some(sender)),
            pending_batches: Cell::new(batches),
            may_be_logged: Cell::new(false),
            failure: RefCell::default(),
        })
    }

    /// Records the outcome of one batch.
    pub fn complete(&self, result: Result<(), Unavailable>) {
        self.pending_batches
            .set(self.pending_batches.get().saturating_sub(1));
        match result {
            Err(reason) if reason.had_no_effect() => *self.failure.borrow_mut() = Some(reason),
            Err(reason) => {
                self.may_be_logged.set(true);
                *self.failure.borrow_mut() = Some(reason);
            }
            Ok(()) => self.may_be_logged.set(true),
        }
        if self.pending_batches.get() > 0 {
            return;
        }
        let outcome = match self.failure.take() {
            None => Ok(()),
            Some(reason) if !self.may_be_logged.get() => Err(reason),
            Some(_) => Err(Unavailable::Uncertain),
        };
        if let Some(sender) = self.sender.borrow_mut().take() {
            // Ignore the error: the RPC handler may no longer be waiting.
            let _ = sender.send(outcome);
        }
    }

    /// Whether a batch was rejected or is in doubt. No later batch of the call may then be logged.
    pub fn has_failed(&self) -> bool {
        self.failure.borrow().is_some()
    }
}

/// The state of the forward call to the leader.
#[derive(Default)]
enum ForwardState {
    #[default]
    Idle,
    Ready(ForwardCall),
    /// The call with this id is in flight.
    Sent(u64),
}

/// A call that carries this node's batches to the leader.
pub struct ForwardCall {
    pub call_id: u64,
    pub leader: u64,
    pub term: u64,
    pub sync: bool,
    /// The batches must reach every voter's disk.
    pub needs_all_voters: bool,
    /// The call's only batch is a fence.
    pub is_fence: bool,
    /// The batches, in the payload format of a log entry.
    pub batches: Bytes,
}

/// The leader's final answer to a forward call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ForwardCallResult {
    Applied,
    /// The writes fail, because they must reach the disks of all voters and one voter is unreachable.
    NoReplicas,
}

/// Sends this node's batches to the leader, one call at a time.
#[derive(Default)]
pub(super) struct BatchForwarder {
    state: ForwardState,
    last_fence: Option<u64>,
}

impl BatchForwarder {
    pub fn is_idle(&self) -> bool {
        matches!(self.state, ForwardState::Idle)
    }

    /// Builds a fence if batches are in doubt with this leader, or else a call from the waiting batches, if any.
    pub fn prepare(&mut self, queue: &mut BatchQueue, leader: u64, term: u64) {
        assert!(self.is_idle(), "only one forward call may be in flight");
        #[cfg(feature = "sim")]
        if crate::rt::sim::has_bug(crate::rt::sim::Bug::ResendWithoutFence)
            && let Some(number) = queue.start_fence(term)
        {
            queue.requeue_fenced_batches(number);
        }
        if let Some(number) = queue.start_fence(term) {
            self.last_fence = Some(number);
            let (mut writer, node) = (EntryWriter::new(0, 1), queue.node());
            writer.push(BatchId { node, number }, &[]);
            self.state = ForwardState::Ready(ForwardCall {
                call_id: number,
                leader,
                term,
                sync: true,
                needs_all_voters: false,
                is_fence: true,
                batches: writer.finish(0, 0),
            });
            return;
        }
        let selection =
            queue.select_batches(SendTarget::Leader, ENTRY_BYTES_SOFT, ENTRY_BATCHES_MAX);
        if selection.batches == 0 {
            return;
        }
        let call_id = queue.allocate_number();
        let mut writer = EntryWriter::new(selection.bytes, selection.batches);
        let (sync, needs_all_voters) = queue.write_batches(&selection, &mut writer);
        let batches = writer.finish(0, 0);
        queue.mark_sent(
            &selection,
            &batches,
            0,
            BatchState::Forwarded { call_id, term },
        );
        self.state = ForwardState::Ready(ForwardCall {
            call_id,
            leader,
            term,
            sync,
            needs_all_voters,
            is_fence: false,
            batches,
        });
    }

    /// Takes the call that is ready to be sent.
    pub fn take_call(&mut self) -> Option<ForwardCall> {
        match std::mem::take(&mut self.state) {
            ForwardState::Ready(forward) => {
                self.state = ForwardState::Sent(forward.call_id);
                Some(forward)
            }
            other => {
                self.state = other;
                None
            }
        }
    }

    /// Whether `call_id` is the id of the last fence. Its batches stay in doubt until this node has applied it.
    pub fn is_fence(&self, call_id: u64) -> bool {
        self.last_fence == Some(call_id)
    }

    /// Ends a call. Its batches are queued again if it was refused, and are in doubt if its outcome is unknown.
    pub fn on_done(
        &mut self,
        call_id: u64,
        outcome: Outcome<ForwardCallResult>,
        queue: &mut BatchQueue,
        output: &mut Output,
    ) {
        if matches!(self.state, ForwardState::Sent(sent) if sent == call_id) {
            self.state = ForwardState::Idle;
        }
        if let Outcome::Done(reply) = outcome {
            if reply == ForwardCallResult::NoReplicas {
                queue.fail_forwarded_writes(call_id, |local| {
                    output.push_failure(local, Unavailable::NoReplicas)
                });
            }
            return;
        }
        for batch in queue.iter_mut() {
            if let BatchState::Forwarded { call_id: one, term } = batch.state()
                && one == call_id
            {
                match outcome {
                    Outcome::Refused => batch.requeue(),
                    _ => batch.mark_in_doubt(term),
                }
            }
        }
    }

    /// Stops waiting for the leader. The batches that were already sent are in doubt, and the others are queued again.
    pub fn abandon(&mut self, queue: &mut BatchQueue) {
        let unsent = match std::mem::take(&mut self.state) {
            ForwardState::Ready(forward) => Some(forward.call_id),
            ForwardState::Idle | ForwardState::Sent(_) => None,
        };
        for batch in queue.iter_mut() {
            if let BatchState::Forwarded { call_id, term } = batch.state() {
                match unsent == Some(call_id) {
                    true => batch.requeue(),
                    false => batch.mark_in_doubt(term),
                }
            }
        }
    }
}
