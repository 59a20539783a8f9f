//! Tracks the Raft proposals made on this node, and whether the node's storage has failed (is *poisoned*).
//!
//! A *tag* is the id that the proposer gave a proposal. The [`Applier`], which applies committed entries, gets the tag
//! back with the proposal's outcome.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::rc::{Rc, Weak};

use super::applier::Applier;
use super::fast_path::FastPath;
use super::prefetch::Prefetch;
use super::types::LogId;
use crate::base::error::Unavailable;
use crate::storage::log::Log;

/// The state of this node's proposals. Shared by the Raft group's handle, its log store, its state machine and every
/// proposal in flight.
pub(super) struct Proposals {
    applier: Rc<dyn Applier>,
    /// Log index and tag of local proposals that are committed and not applied yet, in log order.
    committed_tags: RefCell<VecDeque<(u64, u64)>>,
    /// The first storage failure, after which storage can no longer be trusted.
    poison_reason: RefCell<Option<String>>,
    /// The last applied entry, not counting the non-final fragments of a payload that spans several entries.
    pub(super) last_complete_entry: Cell<Option<LogId>>,
    /// Set while a proposal is being submitted. A failure is then returned to the proposer, instead of being reported
    /// to the applier.
    is_submitting: Cell<bool>,
    pub(super) fast_path: FastPath,
    pub(super) prefetch: Prefetch,
}

impl Proposals {
    pub(super) fn new(applier: Rc<dyn Applier>) -> Rc<Self> {
        Rc::new(Proposals {
            applier,
            committed_tags: RefCell::new(VecDeque::new()),
            poison_reason: RefCell::new(None),
            last_complete_entry: Cell::new(None),
            is_submitting: Cell::new(false),
            fast_path: FastPath::default(),
            prefetch: Prefetch::default(),
        })
    }

    pub(super) fn applier(&self) -> &dyn Applier {
        &*self.applier
    }

    /// Records that the proposal `tag` is committed at `index` and about to be applied.
    pub(super) fn record_commit(&self, index: u64, tag: u64) {
        self.committed_tags.borrow_mut().push_back((index, tag));
    }

    /// The indexes in `range` of the local proposals that are committed and not applied yet.
    pub(super) fn committed_indexes(&self, range: &Range<u64>) -> Vec<u64> {
        let committed = self.committed_tags.borrow();
        let indexes = committed.iter().map(|(index, _)| *index);
        indexes.filter(|index| range.contains(index)).collect()
    }

    /// Takes the tag of the local proposal at `index`. Must be called with increasing indexes.
    pub(super) fn take_committed_tag(&self, index: u64) -> Option<u64> {
        let mut committed = self.committed_tags.borrow_mut();
        while let Some((committed_index, tag)) = committed.front().copied() {
            if committed_index > index {
                return None;
            }
            committed.pop_front();
            if committed_index == index {
                return Some(tag);
            }
        }
        None
    }

    /// Notifies the applier that the proposal `tag` was rejected, or that its outcome is unknown.
    pub(super) fn report_failure(&self, tag: u64, reason: Unavailable) {
        if !self.is_submitting.get() {
            self.applier.on_proposal_failed(tag, reason);
        }
    }

    /// Runs `submit`. If a proposal fails meanwhile, the applier is not notified, because the proposer gets the error.
    pub(super) fn while_submitting<T>(&self, submit: impl FnOnce() -> T) -> T {
        let was_submitting = self.is_submitting.replace(true);
        let result = submit();
        self.is_submitting.set(was_submitting);
        result
    }

    pub(super) fn is_submitting(&self) -> bool {
        self.is_submitting.get()
    }

    /// Marks storage as failed if an append has failed. Otherwise asserts that `log` is durable up to `sync_index`.
    pub(super) fn check_append(
        &self,
        result: &io::Result<()>,
        log: &Weak<dyn Log>,
        sync_index: u64,
    ) {
        match result {
            Ok(()) => assert!(
                log.upgrade()
                    .is_none_or(|log| log.synced_index() >= sync_index),
                "the append of entry {sync_index} completed beyond the durable index"
            ),
            Err(error) => self.poison(error),
        }
    }

    /// Marks storage as failed. Only the first `reason` is kept.
    pub(super) fn poison(&self, reason: &dyn std::fmt::Display) {
        let mut poison = self.poison_reason.borrow_mut();
        if poison.is_none() {
            tracing::error!("the log can no longer be trusted: {reason}");
            *poison = Some(reason.to_string());
        }
    }

    pub(super) fn poison_reason(&self) -> Option<String> {
        self.poison_reason.borrow().clone()
    }

    pub(super) fn is_poisoned(&self) -> bool {
        self.poison_reason.borrow().is_some()
    }
}
