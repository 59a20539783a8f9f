//! The state of the *fast path*, on which a group's only member logs and applies entries without openraft.
//!
//! Such a member commits an entry by writing it, so a round through openraft's tasks decides nothing. The fast path
//! appends the same record that openraft would, and applies it once the append completes. openraft learns of the
//! entries later, in batches: each is *announced* as an empty proposal, which gets the same log id, and which the log
//! store and the state machine skip.
//!
//! ```text
//! 0 ------ known ------ announced ------ applied ------ written ------ appended
//!          to openraft's state machine
//! ```
//!
//! Invariants
//! - While the path is open, openraft gets no request but announcements. Every other request closes the path first
//!   (`group/handle.rs`), so it is queued after all of them, and openraft never assigns an index that is taken.
//! - Closing hands the entries that are not applied yet to openraft as ordinary proposals. Their outcome, a failed write
//!   included, is then reported in the usual way.
//! - The path opens when openraft applies a proposal that was its last request, on the only member. That shows that
//!   this node leads, and that openraft has nothing left to do.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;

use super::types::{LeaderId, LogId, Proposal};
use crate::storage::log::AppendCallback;

/// Indexes are those of the last such entry. They are 0 until the path first opens: entry 0 is always a membership.
#[derive(Default)]
pub(super) struct FastPath {
    is_open: Cell<bool>,
    /// The tag of the proposal that is openraft's last request, if its last request is a proposal.
    last_request: Cell<Option<u64>>,
    /// The leader id of the entries since the path last opened.
    leader: Cell<Option<LeaderId>>,
    appended: Cell<u64>,
    written: Cell<u64>,
    applied: Cell<u64>,
    announced: Cell<u64>,
    known: Cell<u64>,
    /// The entries after `applied` with their tags, while the path is open.
    unapplied: RefCell<VecDeque<(u64, Proposal)>>,
    /// openraft's appends of entries that were handed to it before they were written, with their last indexes.
    write_waiters: RefCell<VecDeque<(u64, AppendCallback)>>,
}

impl FastPath {
    /// Records that openraft got the proposal with `tag`.
    pub(super) fn on_proposed_to_openraft(&self, tag: u64) {
        assert!(!self.is_open.get(), "openraft may assign an index twice");
        self.last_request.set(Some(tag));
    }

    /// Records that openraft has applied the proposal with `tag` on the group's only member.
    pub(super) fn on_applied_by_openraft(&self, id: LogId, tag: u64) {
        if self.last_request.get() == Some(tag) {
            self.last_request.set(None);
            self.is_open.set(true);
            self.leader.set(Some(id.leader_id));
            let Self {
                appended,
                written,
                applied,
                announced,
                known,
                ..
            } = self;
            for index in [appended, written, applied, announced, known] {
                index.set(id.index);
            }
        }
    }

    /// Closes the path. Returns the entries that are not applied yet, with their tags.
    pub(super) fn close(&self) -> VecDeque<(u64, Proposal)> {
        self.is_open.set(false);
        self.last_request.set(None);
        self.unapplied.take()
    }

    pub(super) fn is_open_in(&self, term: u64) -> bool {
        self.is_open.get() && self.leader().term == term
    }

    pub(super) fn leader(&self) -> LeaderId {
        self.leader.get().expect("the path has been open")
    }

    /// The number of appended entries that openraft's state machine has not seen.
    pub(super) fn lead(&self) -> u64 {
        self.appended.get() - self.known.get()
    }

    /// Assigns the next log id to a proposal, which the caller must append.
    pub(super) fn push(&self, tag: u64, proposal: Proposal) -> LogId {
        assert!(self.is_open.get(), "openraft may have assigned this index");
        self.unapplied.borrow_mut().push_back((tag, proposal));
        self.appended.update(|index| index + 1);
        LogId::new(self.leader(), self.appended.get())
    }

    /// Records the result of the append of entry `index`.
    pub(super) fn on_append_done(&self, index: u64, result: &io::Result<()>) {
        if result.is_ok() {
            self.written.set(index);
        }
        loop {
            let is_done = |waiter: &mut (u64, _)| waiter.0 <= index || result.is_err();
            let mut waiters = self.write_waiters.borrow_mut();
            if !waiters.front_mut().is_some_and(is_done) {
                return;
            }
            let waiter = waiters.pop_front();
            drop(waiters);
            if let Some((_, done)) = waiter {
                done(match result {
                    Ok(()) => Ok(()),
                    Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
                });
            }
        }
    }

    pub(super) fn is_written(&self, index: u64) -> bool {
        index <= self.written.get()
    }

    /// Calls `done` once entry `index` is written, or an append fails.
    pub(super) fn when_written(&self, index: u64, done: AppendCallback) {
        match self.is_written(index) {
            true => done(Ok(())),
            false => self.write_waiters.borrow_mut().push_back((index, done)),
        }
    }

    /// Whether an entry is written and waits to be applied.
    pub(super) fn has_committed_entry(&self) -> bool {
        self.is_open.get() && self.applied.get() < self.written.get()
    }

    /// Takes the next written entry with its tag. The caller must apply it.
    pub(super) fn take_committed(&self) -> (LogId, u64, Proposal) {
        assert!(self.has_committed_entry(), "no entry is committed");
        let next = self.unapplied.borrow_mut().pop_front();
        let (tag, proposal) = next.expect("every entry after the applied one is queued");
        self.applied.update(|index| index + 1);
        let id = LogId::new(self.leader(), self.applied.get());
        (id, tag, proposal)
    }

    /// If at least `count_min` applied entries are not announced, returns how many. The caller must announce them.
    pub(super) fn take_announcements(&self, count_min: u64) -> u64 {
        let count = self.applied.get() - self.announced.get();
        if count < count_min {
            return 0;
        }
        self.announced.set(self.applied.get());
        count
    }

    /// Whether the entry that openraft wants to append is in the log already.
    ///
    /// # Panics
    /// If its index belongs to another entry.
    pub(super) fn has_appended(&self, id: LogId) -> bool {
        let has_appended = Some(id.index) <= self.appended_index();
        assert!(
            !has_appended || id.leader_id == self.leader(),
            "openraft assigned the index of an appended entry to {id}"
        );
        has_appended
    }

    /// Whether entry `index`, which openraft wants to apply, is applied already.
    pub(super) fn skip_if_applied(&self, index: u64) -> bool {
        let is_applied = Some(index) <= self.applied_index();
        if is_applied {
            self.known.set(index);
        }
        is_applied
    }

    /// Whether entry `index` is applied, and openraft's state machine has not seen it yet.
    pub(super) fn is_unknown_to_openraft(&self, index: u64) -> bool {
        self.known.get() < index && index <= self.applied.get()
    }

    pub(super) fn appended_index(&self) -> Option<u64> {
        Some(self.appended.get()).filter(|index| *index > 0)
    }

    pub(super) fn applied_index(&self) -> Option<u64> {
        Some(self.applied.get()).filter(|index| *index > 0)
    }
}
