//! The subscriptions that were confirmed while their node lagged. Each skips the messages of the log entries that were
//! committed before it.

use std::collections::HashMap;

use crate::base::shrink::ShrinkIfSparse;

use super::subscriptions::SubscriptionKind;

/// A log index. A split continues the indexes in two logs, so it holds only until the node changes its group.
#[derive(Debug, Clone, Copy)]
pub(super) struct LogPoint {
    pub group_changes: u64,
    pub index: u64,
}

impl LogPoint {
    pub fn covers(self, entry: LogPoint) -> bool {
        self.group_changes == entry.group_changes && entry.index <= self.index
    }
}

/// The last entry that each subscriber of one name skips, by connection id.
pub(super) type Starts = HashMap<u64, LogPoint>;

/// By [`SubscriptionKind`] and name.
#[derive(Default)]
pub(super) struct LateStarts([HashMap<Box<[u8]>, Starts>; 3]);

impl LateStarts {
    pub fn insert(&mut self, id: u64, kind: SubscriptionKind, name: &[u8], start: LogPoint) {
        self.0[kind as usize]
            .entry(name.into())
            .or_default()
            .insert(id, start);
    }

    pub fn remove(&mut self, id: u64, kind: SubscriptionKind, name: &[u8]) {
        let names = &mut self.0[kind as usize];
        if let Some(starts) = names.get_mut(name) {
            starts.remove(&id);
            if starts.is_empty() {
                names.remove(name);
                names.shrink_if_sparse();
            }
        }
    }

    #[inline]
    pub fn get(&self, kind: SubscriptionKind, name: &[u8]) -> Option<&Starts> {
        self.0[kind as usize].get(name)
    }
}
