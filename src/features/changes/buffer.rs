//! Buffers one shard's key change events on the shard's core, and sends them to the thread that writes the change feed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crossbeam::channel::Sender;

use crate::base::key_version::Version;
use crate::base::limits::CHANGE_FEED_PROGRESS_QUEUED_MAX;
use crate::base::slot::SlotRange;
use crate::catalog::Catalog;

use super::position::LogHistory;
use super::queue::FeedQueue;
use super::writer::{FeedService, WriterMessage};

/// Set in the database number of an encoded change if the event affects the entire database instead of one key.
pub(super) const DATABASE_WIDE_FLAG: u8 = 1 << 7;

/// The size of the header of a buffered change: its [`Version`] (8 bytes) and its length (4 bytes).
pub(super) const CHANGE_HEADER_BYTES: usize = 12;

/// A shard's message to the writer thread: its changes since the previous report, and its applied log index.
#[derive(Debug, Default)]
pub(super) struct ShardReport {
    pub shard: usize,
    /// Encoded changes with their headers, in log order.
    pub changes: Vec<u8>,
    /// The shard has applied the log through this index.
    pub applied_index: u64,
    /// If set, some changes up to this log index were not recorded.
    pub last_lost_index: Option<u64>,
    /// One item for each time the node moved to another Raft group or went through a forced recovery: the log index
    /// from which that applies, and the new group id and recovery generation.
    pub history_changes: Vec<(u64, LogHistory)>,
}

/// One shard's buffer of changes for the feed.
pub struct ChangeBuffer {
    report: ShardReport,
    sender: Sender<WriterMessage>,
    queue: Arc<FeedQueue>,
    consumer_count: Arc<AtomicUsize>,
    /// Some changes up to this log index were lost, so further changes up to it are not recorded either.
    last_lost_index: u64,
    last_reported_index: Option<u64>,
    history: LogHistory,
    service: FeedService,
}

impl ChangeBuffer {
    pub(super) fn new(
        shard: usize,
        sender: Sender<WriterMessage>,
        queue: Arc<FeedQueue>,
        consumer_count: Arc<AtomicUsize>,
    ) -> ChangeBuffer {
        ChangeBuffer {
            report: ShardReport {
                shard,
                ..ShardReport::default()
            },
            sender,
            queue,
            consumer_count,
            last_lost_index: 0,
            last_reported_index: None,
            history: LogHistory::default(),
            service: FeedService::Open,
        }
    }

    pub fn has_consumers(&self) -> bool {
        self.consumer_count.load(Ordering::Relaxed) > 0
    }

    /// Records a change of a key, or of a whole database if `key` is `None`. `version` is the change's position in the
    /// Raft log (a [`Version`]), `shard` is the shard that owns the key, and `name` is the event name.
    pub fn record(
        &mut self,
        (version, shard): (u64, usize),
        db: u8,
        name: &str,
        key: Option<&[u8]>,
    ) {
        let index = Version(version).index();
        // Every shard reports a database-wide event; record only shard 0's.
        if index <= self.last_lost_index || (key.is_none() && shard != 0) {
            return;
        }
        if self.queue.is_full(self.report.changes.len()) {
            return self.mark_lost(index);
        }
        let (flag, key) = match key {
            Some(key) => (0, key),
            None => (DATABASE_WIDE_FLAG, &b""[..]),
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

    /// Records the splits and slot moves that lead from the catalog `before` to `after`.
    pub fn record_new_owners(&mut self, origin: (u64, usize), before: &Catalog, after: &Catalog) {
        let is_unified = !after.is_partitioned() && before.undecided_split().is_none();
        if before.home_range() != after.home_range() && !is_unified {
            self.record_split(origin, before.home_range(), after.home_range());
        }
        let (home, owners) = (after.home_range(), after.slot_owners());
        let (had, has) = (before.slot_owners().slots_of(home), owners.slots_of(home));
        for range in has.difference(&had).ranges() {
            self.record(origin, 0, &format!("moved-in:{range}"), None);
        }
        let mut lost = had.difference(&has);
        while let Some(claim) = lost.first().and_then(|slot| owners.claim(slot)) {
            let given = owners.slots_where(|other| other.owner == claim.owner);
            for range in lost.intersection(&given).ranges() {
                self.record(
                    origin,
                    0,
                    &format!("moved-out:{range}:{}", claim.owner),
                    None,
                );
            }
            lost = lost.difference(&given);
        }
    }

    /// Records that a Raft group split, or its abort, changed this node's home range from `before` to `after`. `origin`
    /// is the version and shard, as in [`Self::record`].
    fn record_split(&mut self, origin: (u64, usize), before: SlotRange, after: SlotRange) {
        let name = match (after.start == before.start, after.end < before.end) {
            (false, _) => format!("group:{}", after.start),
            (true, true) => format!("split:{}", after.end),
            // The new group takes ownership of its slots, which needs no event of its own.
            (true, false) if before.count() == 0 => return,
            (true, false) => format!("split-aborted:{}", before.end),
        };
        let history = LogHistory {
            group: after.start,
            ..self.history
        };
        self.advance_history(Version(origin.0).index(), history);
        self.record(origin, 0, &name, None);
    }

    /// Records a forced recovery from quorum loss (`--cluster-recover`) or a restore as a gap in the feed, because a
    /// consumer may have read writes that it discarded. `catalog` is the one after it.
    pub fn record_new_generation(&mut self, origin: (u64, usize), catalog: &Catalog) {
        let index = Version(origin.0).index();
        let history = LogHistory {
            group: self.history.group,
            ..LogHistory::of(catalog)
        };
        self.advance_history(index, history);
        self.mark_lost(index);
    }

    /// Sets the shard's Raft group and generation, which loading a checkpoint may have changed. Call before
    /// `report_applied`.
    pub fn set_group_and_generation(&mut self, catalog: &Catalog) {
        self.advance_history(self.last_lost_index, LogHistory::of(catalog));
    }

    fn advance_history(&mut self, index: u64, history: LogHistory) {
        if history > self.history {
            self.history = history;
            self.report.history_changes.push((index, history));
        }
    }

    /// Shard 0 speaks for the node.
    pub fn set_service(&mut self, service: FeedService) {
        if self.report.shard == 0 && std::mem::replace(&mut self.service, service) != service {
            // The send fails only if the writer has exited.
            let _ = self.sender.send(WriterMessage::SetService(service));
        }
    }

    /// Records that changes up to `index` are incomplete.
    pub fn mark_lost(&mut self, index: u64) {
        if index > self.last_lost_index {
            self.last_lost_index = index;
            self.report.last_lost_index = Some(index);
            self.report.changes = Vec::new();
        }
    }

    /// The size of all shards' changes that the writer has yet to write.
    pub fn queued_bytes(&self) -> usize {
        self.queue.bytes.load(Ordering::Relaxed)
    }

    /// Sends the buffered changes and the applied index to the writer. A report without changes is deferred while the
    /// writer's queue is long.
    pub fn report_applied(&mut self, index: u64) {
        if self.last_reported_index == Some(index)
            && self.report.changes.is_empty()
            && self.report.last_lost_index.is_none()
        {
            return;
        }
        let is_progress_only = self.last_reported_index.is_some() && self.report.changes.is_empty();
        if is_progress_only && self.sender.len() >= CHANGE_FEED_PROGRESS_QUEUED_MAX {
            return;
        }
        self.last_reported_index = Some(index);
        self.report.applied_index = index;
        let next = ShardReport {
            shard: self.report.shard,
            ..ShardReport::default()
        };
        let report = std::mem::replace(&mut self.report, next);
        self.queue
            .bytes
            .fetch_add(report.changes.len(), Ordering::Relaxed);
        // The send fails only if the writer has exited.
        let _ = self.sender.send(WriterMessage::Report(report));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_without_changes_do_not_pile_up_while_the_writer_stalls() {
        let (sender, receiver) = crossbeam::channel::unbounded();
        let mut change_buffer = ChangeBuffer::new(0, sender, Arc::default(), Arc::default());
        let last = 10 * CHANGE_FEED_PROGRESS_QUEUED_MAX as u64;
        (1..=last).for_each(|index| change_buffer.report_applied(index));
        assert_eq!(receiver.try_iter().count(), CHANGE_FEED_PROGRESS_QUEUED_MAX);
        change_buffer.report_applied(last);
        assert!(
            matches!(receiver.try_recv(), Ok(WriterMessage::Report(report)) if report.applied_index == last)
        );
    }
}
