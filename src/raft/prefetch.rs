//! Bounds the memory of the committed entries that openraft reads ahead of the state machine.
//!
//! openraft collects a whole range of committed entries before it applies the first, and after a restart that range is
//! the entire log. So beyond [`APPLY_PREFETCH_BYTES`] the log store yields *placeholders*. At a placeholder, the state
//! machine reads the entries up to its index from the log itself, as fast as it can apply them.
//!
//! openraft attaches a caller's responder to the item with the caller's index, and expects the range's last index. Each
//! of those therefore gets an item. A membership entry that was appended since startup is never replaced, because
//! openraft builds the response to a membership change from it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::Range;

use openraft::EntryPayload;

use super::types::{Entry, LeaderId, LogId};
use super::wire::entry_bytes;
use crate::base::limits::APPLY_PREFETCH_BYTES;

/// Marks a placeholder. No leader reaches this term.
const PLACEHOLDER_LEADER: LeaderId = LeaderId {
    term: u64::MAX,
    node_id: u64::MAX,
};

/// Stands for the entries after the previous item of its batch, up to and including `index`.
pub(super) fn placeholder(index: u64) -> Entry {
    Entry {
        log_id: LogId::new(PLACEHOLDER_LEADER, index),
        payload: EntryPayload::Blank,
    }
}

pub(super) fn is_placeholder(entry: &Entry) -> bool {
    entry.log_id.leader_id == PLACEHOLDER_LEADER
}

/// The entries that the log store has yielded and the state machine has not taken yet.
#[derive(Default)]
pub(super) struct Prefetch {
    bytes: Cell<usize>,
    /// The indexes at which a membership entry was appended since startup.
    memberships: RefCell<BTreeSet<u64>>,
}

impl Prefetch {
    pub(super) fn is_full(&self) -> bool {
        self.bytes.get() >= APPLY_PREFETCH_BYTES
    }

    pub(super) fn add(&self, entry: &Entry) {
        self.bytes.update(|bytes| bytes + entry_bytes(entry));
    }

    /// Saturates, because openraft's test suite applies entries that it has not read.
    pub(super) fn remove(&self, entry: &Entry) {
        self.bytes
            .update(|bytes| bytes.saturating_sub(entry_bytes(entry)));
    }

    pub(super) fn on_appended(&self, entry: &Entry) {
        if let EntryPayload::Membership(_) = entry.payload {
            self.memberships.borrow_mut().insert(entry.log_id.index);
        }
    }

    /// The indexes in `range` whose entries must not be replaced by placeholders.
    pub(super) fn memberships(&self, range: &Range<u64>) -> Vec<u64> {
        self.memberships
            .borrow()
            .range(range.clone())
            .copied()
            .collect()
    }
}
