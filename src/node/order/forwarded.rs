//! The leader's side of [forwarding](super::forward): the batches that it has accepted, and the responses to their calls.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use futures::channel::oneshot;

use crate::base::error::Unavailable;

use super::entry::BatchId;
use super::renewals::SlotFilter;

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
    /// A batch of this call has failed, or of a call that is pipelined with it.
    has_failed: Rc<Cell<bool>>,
    /// The slots of the reads that the sender runs with the call's batches, if it has any.
    pub read_slots: OnceCell<Box<SlotFilter>>,
}

impl ForwardResponder {
    pub fn new(
        sender: oneshot::Sender<Result<(), Unavailable>>,
        batches: usize,
    ) -> Rc<ForwardResponder> {
        ForwardResponder::in_pipeline(sender, batches, Rc::default())
    }

    fn in_pipeline(
        sender: oneshot::Sender<Result<(), Unavailable>>,
        batches: usize,
        has_failed: Rc<Cell<bool>>,
    ) -> Rc<ForwardResponder> {
        Rc::new(ForwardResponder {
            sender: RefCell::new(Some(sender)),
            pending_batches: Cell::new(batches),
            may_be_logged: Cell::new(false),
            failure: RefCell::default(),
            has_failed,
            read_slots: OnceCell::new(),
        })
    }

    /// Records the outcome of one batch.
    pub fn complete(&self, result: Result<(), Unavailable>) {
        self.pending_batches
            .set(self.pending_batches.get().saturating_sub(1));
        self.has_failed.update(|earlier| earlier || result.is_err());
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

    /// Whether a batch was rejected or is in doubt. No later batch of the call or its pipeline may then be logged.
    pub fn has_failed(&self) -> bool {
        self.has_failed.get()
    }
}

/// A forward call's place in its sender's pipeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CallSequence {
    pub call_id: u64,
    /// The call that must be logged before this one, if that was not known when this one was sent.
    pub previous: Option<u64>,
}

/// For each node, the last call that was accepted from it with a [`CallSequence`].
#[derive(Default)]
pub struct AcceptedCalls(RefCell<BTreeMap<u64, AcceptedCall>>);

#[derive(Default)]
struct AcceptedCall {
    call_id: u64,
    /// Shared by the responders of the call's pipeline.
    has_failed: Rc<Cell<bool>>,
}

impl AcceptedCalls {
    /// Whether `node`'s call directly follows the previous one.
    pub fn is_next(&self, node: u64, call: CallSequence) -> bool {
        let last = self.0.borrow().get(&node).map(|last| last.call_id);
        call.previous.is_none() || call.previous == last
    }

    /// Accepts a call that [is next](Self::is_next). Its batches are not logged if one of the previous call has failed.
    pub fn accept(
        &self,
        node: u64,
        call: CallSequence,
        sender: oneshot::Sender<Result<(), Unavailable>>,
        batches: usize,
    ) -> Rc<ForwardResponder> {
        #[cfg(feature = "sim")]
        if call.previous.is_some() {
            crate::rt::sim::count_pipelined_call();
        }
        let mut calls = self.0.borrow_mut();
        let last = calls.entry(node).or_default();
        last.call_id = call.call_id;
        if call.previous.is_none() {
            last.has_failed = Rc::default();
        }
        ForwardResponder::in_pipeline(sender, batches, last.has_failed.clone())
    }
}
