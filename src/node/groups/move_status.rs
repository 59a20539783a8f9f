//! What the source's leader knows of its move beyond the log: its progress, and what it waits for.

use std::cell::RefCell;

use crate::catalog::Catalog;
use crate::node::cluster::move_report::{MoveProgress, MoveReport};

#[derive(Default)]
pub struct MoveStatus {
    /// The id of the move that this leader runs, and its progress.
    pub(super) progress: RefCell<(u64, MoveProgress)>,
    /// What the move waits for, while its progress says that it does.
    pub(super) wait_reason: RefCell<Option<String>>,
}

impl MoveStatus {
    /// The report on the group's outgoing move, if it has one.
    pub fn report(&self, catalog: &Catalog) -> Option<MoveReport> {
        let mut record = catalog.outgoing_move()?.clone();
        let (id, progress) = self.progress.borrow().clone();
        let progress = match record.phase.is_undecided() {
            true if id == record.id => progress,
            true => MoveProgress::default(),
            false => MoveProgress {
                bytes: record.bytes,
                percent: 100,
                remaining_ms: Some(0),
                is_waiting: false,
            },
        };
        if progress.is_waiting
            && let Some(reason) = &*self.wait_reason.borrow()
        {
            record.reason.clone_from(reason);
        }
        Some(MoveReport {
            source: catalog.group_id(),
            progress,
            record,
        })
    }
}
