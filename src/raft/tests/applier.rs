//! A test [`Applier`] (Raft state machine) that records the calls to its methods, and keeps its checkpoints in memory.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;

use bytes::Bytes;
use futures::future::{FutureExt, LocalBoxFuture, ready};
use futures::stream::{self, StreamExt, TryStreamExt};

use crate::base::error::Unavailable;
use crate::raft::{Applier, CheckpointChunks, CheckpointMeta};
use crate::storage::log::Position;

/// A method call that the applier received. A *tag* is the id that the proposer gave a proposal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The entry's log index, its tag if this node proposed it, and its payload.
    Applied(u64, Option<u64>, Bytes),
    /// The log index of an entry without a payload, such as a blank or membership entry.
    Skipped(u64),
    /// The tag of a failed proposal, and the reason.
    Failed(u64, Unavailable),
}

/// An applier whose state is the list of applied payloads. Only its checkpoint survives `restart`.
#[derive(Default)]
pub struct TestApplier {
    pub events: RefCell<Vec<Event>>,
    state: RefCell<Vec<Bytes>>,
    last_applied: Cell<Option<Position>>,
    membership: RefCell<Bytes>,
    checkpoint: RefCell<Option<(CheckpointMeta, Vec<Bytes>)>>,
    /// Applying this payload panics.
    pub poison_pill: RefCell<Option<Bytes>>,
    /// Simulates back-pressure: the applier has no capacity.
    pub is_full: Cell<bool>,
    /// Allows gaps between the applied log indexes, which openraft's storage test suite produces.
    pub allows_gaps: Cell<bool>,
    /// Whether the last applied entry is a non-final fragment of a proposal that spans several entries.
    is_inside_fragmented_proposal: Cell<bool>,
}

impl TestApplier {
    pub fn new() -> Rc<Self> {
        Rc::new(Self::default())
    }

    pub fn state(&self) -> Vec<Bytes> {
        self.state.borrow().clone()
    }

    pub fn events(&self) -> Vec<Event> {
        self.events.borrow().clone()
    }

    /// Simulates a restart: returns a new applier that has only this one's checkpoint.
    pub fn restart(&self) -> Rc<Self> {
        let next = Self::new();
        if let Some((meta, state)) = self.checkpoint.borrow().clone() {
            next.restore(meta, state);
        }
        next
    }

    fn restore(&self, meta: CheckpointMeta, state: Vec<Bytes>) {
        self.last_applied.set(Some(meta.position));
        *self.membership.borrow_mut() = meta.membership.clone();
        *self.state.borrow_mut() = state.clone();
        *self.checkpoint.borrow_mut() = Some((meta, state));
    }

    fn advance_last_applied(&self, position: Position) {
        if let Some(last) = self.last_applied.get() {
            let next = position.index == last.index + 1;
            assert!(
                next || self.allows_gaps.get(),
                "{position:?} applied after {last:?}"
            );
            assert!(position > last);
        }
        self.last_applied.set(Some(position));
        self.is_inside_fragmented_proposal.set(false);
    }
}

impl Applier for TestApplier {
    fn apply(&self, position: Position, tag: Option<u64>, payload: Bytes) {
        if self.poison_pill.borrow().as_ref() == Some(&payload) {
            panic!("poison pill");
        }
        self.advance_last_applied(position);
        let event = Event::Applied(position.index, tag, payload.clone());
        self.events.borrow_mut().push(event);
        self.state.borrow_mut().push(payload);
    }

    fn has_capacity(&self) -> bool {
        !self.is_full.get()
    }

    fn on_fragment(&self, position: Position) {
        self.advance_last_applied(position);
        self.is_inside_fragmented_proposal.set(true);
    }

    fn on_internal_entry(&self, position: Position, membership: Option<Bytes>) {
        self.advance_last_applied(position);
        if let Some(membership) = membership {
            *self.membership.borrow_mut() = membership;
        }
        self.events
            .borrow_mut()
            .push(Event::Skipped(position.index));
    }

    fn checkpoint(&self) -> Option<CheckpointMeta> {
        self.checkpoint
            .borrow()
            .as_ref()
            .map(|(meta, _)| meta.clone())
    }

    fn build_checkpoint(&self, at: Position) -> LocalBoxFuture<'_, io::Result<CheckpointMeta>> {
        let last = self
            .last_applied
            .get()
            .filter(|_| !self.is_inside_fragmented_proposal.get());
        let position = last.unwrap_or(at);
        assert!(position >= at);
        let membership = self.membership.borrow().clone();
        let meta = CheckpointMeta {
            position,
            membership,
        };
        *self.checkpoint.borrow_mut() = Some((meta.clone(), self.state()));
        ready(Ok(meta)).boxed_local()
    }

    fn export_checkpoint(&self) -> Option<(CheckpointMeta, CheckpointChunks)> {
        let (meta, state) = self.checkpoint.borrow().clone()?;
        Some((meta, stream::iter(state).map(Ok).boxed_local()))
    }

    fn install(
        &self,
        meta: CheckpointMeta,
        chunks: CheckpointChunks,
    ) -> LocalBoxFuture<'_, io::Result<()>> {
        async move {
            let state = chunks.try_collect().await?;
            self.restore(meta, state);
            Ok(())
        }
        .boxed_local()
    }

    fn on_proposal_failed(&self, tag: u64, reason: Unavailable) {
        self.events.borrow_mut().push(Event::Failed(tag, reason));
    }
}
