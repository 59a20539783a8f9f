//! Tracks a member's local proposals, and whether its storage has failed.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use super::applier::Applier;
use super::types::LogId;
use crate::base::error::Unavailable;

/// Shared by the group's handle, its log store, its state machine and every proposal in flight.
pub(super) struct Proposals {
    applier: Rc<dyn Applier>,
    /// Log index and tag of local proposals that are committed and not applied yet, in log order.
    committed: RefCell<VecDeque<(u64, u64)>>,
    /// The first storage failure, after which storage can no longer be trusted.
    poison_reason: RefCell<Option<String>>,
    /// The last applied entry that is not in the middle of a payload that spans several entries.
    pub(super) last_complete_entry: Cell<Option<LogId>>,
    /// Set while a proposal is being submitted. A failure is then returned to the caller, not to the applier.
    is_submitting: Cell<bool>,
}

impl Proposals {
    pub(super) fn new(applier: Rc<dyn Applier>) -> Rc<Self> {
        Rc::new(Proposals {
            applier,
            committed: RefCell::new(VecDeque::new()),
            poison_reason: RefCell::new(None),
            last_complete_entry: Cell::new(None),
            is_submitting: Cell::new(false),
        })
    }

    /// Records that the proposal `tag` is committed at `index` and about to be applied.
    pub(super) fn record_commit(&self, index: u64, tag: u64) {
        self.committed.borrow_mut().push_back((index, tag));
    }

    /// Takes the tag of the local proposal at `index`. Must be called with increasing indexes.
    pub(super) fn take_committed(&self, index: u64) -> Option<u64> {
        let mut committed = self.committed.borrow_mut();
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

    /// Notifies the applier that `tag` was rejected, or that its outcome is unknown.
    pub(super) fn report_failure(&self, tag: u64, reason: Unavailable) {
        if !self.is_submitting.get() {
            self.applier.on_proposal_failed(tag, reason);
        }
    }

    /// Runs `submit`, during which a dropped proposal is not reported to the applier.
    pub(super) fn while_submitting<T>(&self, submit: impl FnOnce() -> T) -> T {
        self.is_submitting.set(true);
        let result = submit();
        self.is_submitting.set(false);
        result
    }

    /// Remembers the first reason for which storage failed.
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
