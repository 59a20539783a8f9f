//! Buffers one shard's changes on its core, and hands them to the feed writer.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crossbeam::channel::Sender;

use crate::base::key_version::Version;
use crate::base::limits::{CHANGES_PROGRESS_QUEUED_MAX, CHANGES_QUEUED_BYTES_MAX};
use crate::base::slot::SlotRange;

use super::position::History;
use super::writer::WriterMessage;

/// Flag in the database byte: the event affects the entire database.
pub(super) const DATABASE_WIDE: u8 = 1 << 7;

/// The header of a buffered change: its version and length.
pub(super) const CHANGE_HEADER_BYTES: usize = 12;

/// A shard's changes since its last report, and its applied index.
#[derive(Debug, Default)]
pub(super) struct ShardReport {
    pub shard: usize,
    /// Encoded changes with their headers, in log order.
    pub changes: Vec<u8>,
    /// The shard has applied the log through this index.
    pub applied_index: u64,
    /// Some changes up to this index were not recorded.
    pub lost_up_to: Option<u64>,
    /// One item for each time the node's Raft group or recovery generation changed: the first log index after the
    /// change, and the new values.
    pub history_changes: Vec<(u64, History)>,
}

/// One shard's buffer of changes for the feed.
pub struct ChangeBuffer {
    report: ShardReport,
    sender: Sender<WriterMessage>,
    /// Bytes from all shards that the writer has not consumed yet.
    queued_bytes: Arc<AtomicUsize>,
    consumer_count: Arc<AtomicUsize>,
    /// Changes up to this log index are lost, so no more of them are recorded.
    lost_index: u64,
    reported_index: Option<u64>,
    history: History,
}

impl ChangeBuffer {
    pub(super) fn new(
        shard: usize,
        sender: Sender<WriterMessage>,
        queued_bytes: Arc<AtomicUsize>,
        consumer_count: Arc<AtomicUsize>,
    ) -> ChangeBuffer {
        ChangeBuffer {
            report: ShardReport {
                shard,
                ..ShardReport::default()
            },
            sender,
            queued_bytes,
            consumer_count,
            lost_index: 0,
            reported_index: None,
            history: History::default(),
        }
    }

    pub fn has_consumers(&self) -> bool {
        self.consumer_count.load(Ordering::Relaxed) > 0
    }

    /// Records a change of a key, or of a whole database if `key` is `None`. `version` is the change's [`Version`],
    /// `shard` owns the key, and `name` is the event name.
    pub fn record(
        &mut self,
        (version, shard): (u64, usize),
        db: u8,
        name: &str,
        key: Option<&[u8]>,
    ) {
        let index = Version(version).index();
        // Every shard reports a database-wide event; record only shard 0's.
        if index <= self.lost_index || (key.is_none() && shard != 0) {
            return;
        }
        let queued_bytes = self.queued_bytes.load(Ordering::Relaxed);
        if queued_bytes + self.report.changes.len() > CHANGES_QUEUED_BYTES_MAX {
            return self.mark_lost(index);
        }
        let (flag, key) = match key {
            Some(key) => (0, key),
            None => (DATABASE_WIDE, &b""[..]),
        };
        // Only the name of a custom command can exceed 255 bytes.
        let name = &name.as_bytes()[..name.len().min(usize::from(u8::MAX))];
        let changes = &mut self.report.changes;
        let bytes = 1 + 1 + 4 + name.len() + key.len();
        changes.extend_from_slice(&version.to_le_bytes());
        changes.extend_from_slice(&(bytes as u32).to_le_bytes());
        changes.extend_from_slice(&[db | flag, name.len() as u8]);
        changes.extend_from_slice(&(key.len() as u32).to_le_bytes());
        changes.extend_from_slice(name);
        changes.extend_from_slice(key);
    }

    /// Records a step of a Raft group split that changed this node's slots from `before` to `after`.
    pub fn record_split(&mut self, origin: (u64, usize), before: SlotRange, after: SlotRange) {
        let name = match (after.start == before.start, after.end < before.end) {
            (false, _) => format!("group:{}", after.start),
            (true, true) => format!("split:{}", after.end),
            // The new group takes ownership of its slots, which needs no event of its own.
            (true, false) if before.count() == 0 => return,
            (true, false) => format!("split-aborted:{}", before.end),
        };
        self.advance_history(
            Version(origin.0).index(),
            after.start,
            self.history.generation,
        );
        self.record(origin, 0, &name, None);
    }

    /// Records a forced recovery as a gap, because a consumer may have read writes that the recovery discarded.
    pub fn record_recovery(&mut self, origin: (u64, usize), generation: u32) {
        let index = Version(origin.0).index();
        self.advance_history(index, self.history.group, generation);
        self.mark_lost(index);
    }

    /// Sets the shard's Raft group and recovery generation, which loading a checkpoint may have changed. Call before
    /// `report_applied`.
    pub fn set_history(&mut self, group: u16, generation: u32) {
        self.advance_history(self.lost_index, group, generation);
    }

    fn advance_history(&mut self, index: u64, group: u16, generation: u32) {
        let history = History { group, generation };
        if history > self.history {
            self.history = history;
            self.report.history_changes.push((index, history));
        }
    }

    /// Records that changes up to `index` are incomplete.
    pub fn mark_lost(&mut self, index: u64) {
        if index > self.lost_index {
            self.lost_index = index;
            self.report.lost_up_to = Some(index);
            self.report.changes = Vec::new();
        }
    }

    /// Sends the buffered changes and the applied index to the writer. While the writer lags, a report without changes
    /// is deferred.
    pub fn report_applied(&mut self, index: u64) {
        if self.reported_index == Some(index)
            && self.report.changes.is_empty()
            && self.report.lost_up_to.is_none()
        {
            return;
        }
        let is_progress_only = self.reported_index.is_some() && self.report.changes.is_empty();
        if is_progress_only && self.sender.len() >= CHANGES_PROGRESS_QUEUED_MAX {
            return;
        }
        self.reported_index = Some(index);
        self.report.applied_index = index;
        let next = ShardReport {
            shard: self.report.shard,
            ..ShardReport::default()
        };
        let report = std::mem::replace(&mut self.report, next);
        self.queued_bytes
            .fetch_add(report.changes.len(), Ordering::Relaxed);
        // The send fails only if the writer has exited.
        let _ = self.sender.send(WriterMessage::Report(report));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_reports_do_not_pile_up_while_the_writer_stalls() {
        let (sender, receiver) = crossbeam::channel::unbounded();
        let mut change_buffer = ChangeBuffer::new(0, sender, Arc::default(), Arc::default());
        let last = 10 * CHANGES_PROGRESS_QUEUED_MAX as u64;
        (1..=last).for_each(|index| change_buffer.report_applied(index));
        assert_eq!(receiver.try_iter().count(), CHANGES_PROGRESS_QUEUED_MAX);
        change_buffer.report_applied(last);
        assert!(
            matches!(receiver.try_recv(), Ok(WriterMessage::Report(report)) if report.applied_index == last)
        );
    }
}
