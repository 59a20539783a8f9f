//! Merges the key change events that the shards report into one change feed record per log index.

use crate::base::key_version::Version;
use crate::base::merge::{Batch, RoutedIndexes, ShardMerger};

use super::buffer::{CHANGE_HEADER_BYTES, ShardReport};

/// Changes that the shards have reported and that are not written yet.
pub(super) struct ChangeMerger {
    shard_merger: ShardMerger<ShardReport>,
    /// The applied log index in each shard's first report.
    first_reported_indexes: Vec<Option<u64>>,
}

/// The encoded changes of one log index.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MergedRecord {
    pub index: u64,
    pub changes: Vec<u8>,
}

impl ChangeMerger {
    pub fn new(shards: usize) -> ChangeMerger {
        ChangeMerger {
            shard_merger: ShardMerger::new(shards),
            first_reported_indexes: vec![None; shards],
        }
    }

    pub fn routed_indexes(&self) -> RoutedIndexes {
        self.shard_merger.routed_indexes()
    }

    pub fn buffered_bytes(&self) -> usize {
        self.shard_merger.buffered_bytes()
    }

    pub fn add(&mut self, report: ShardReport) {
        self.first_reported_indexes[report.shard].get_or_insert(report.applied_index);
        self.shard_merger
            .add(report.shard, report.applied_index, report);
    }

    /// The log index at which the feed starts or resumes: the lowest applied index among the shards' first reports.
    /// `None` until all shards have reported.
    pub fn start_index(&self) -> Option<u64> {
        self.first_reported_indexes.iter().copied().min().flatten()
    }

    /// The highest log index up to which all shards have reported their changes.
    pub fn min_reported_index(&self) -> Option<u64> {
        self.shard_merger.min_applied_index()
    }

    /// Removes and returns the changes up to `last_index`, which all shards must have reported.
    pub fn take_records(&mut self, last_index: u64) -> Vec<MergedRecord> {
        let mut merged: Vec<MergedRecord> = Vec::new();
        self.shard_merger
            .drain(last_index, |version, report, offset| {
                let (index, change) = (
                    version.index(),
                    report
                        .change_at(offset)
                        .map_or(&[][..], |(_, change)| change),
                );
                match merged.last_mut().filter(|last| last.index == index) {
                    Some(last) => last.changes.extend_from_slice(change),
                    None => merged.push(MergedRecord {
                        index,
                        changes: change.to_vec(),
                    }),
                }
                offset + CHANGE_HEADER_BYTES + change.len()
            });
        merged
    }
}

impl ShardReport {
    /// The change at the byte `offset`, with its version.
    fn change_at(&self, offset: usize) -> Option<(Version, &[u8])> {
        let (version, rest) = self.changes[offset..].split_first_chunk()?;
        let (length, rest) = rest.split_first_chunk()?;
        let length = u32::from_le_bytes(*length) as usize;
        Some((Version(u64::from_le_bytes(*version)), rest.get(..length)?))
    }
}

impl Batch for ShardReport {
    fn version_at(&self, offset: usize) -> Option<Version> {
        self.change_at(offset).map(|(version, _)| version)
    }

    fn size_bytes(&self) -> usize {
        self.changes.len()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use crossbeam::channel::unbounded;

    use super::super::files::decode_changes;
    use super::*;
    use crate::features::changes::buffer::ChangeBuffer;
    use crate::features::changes::writer::WriterMessage;

    #[test]
    fn changes_merge_in_log_order_once_all_shards_have_reported() {
        let (sender, receiver) = unbounded();
        let buffers = [0, 1]
            .map(|shard| ChangeBuffer::new(shard, sender.clone(), Arc::default(), Arc::default()));
        let [mut shard_0, mut shard_1] = buffers;
        let mut merger = ChangeMerger::new(2);
        let mut take = |last_index: u64| {
            for message in receiver.try_iter() {
                if let WriterMessage::Report(report) = message {
                    merger.add(report);
                }
            }
            let complete = merger.min_reported_index().unwrap_or(0).min(last_index);
            let formatted = merger.take_records(complete).into_iter().map(|merged| {
                let changes = decode_changes(&merged.changes).unwrap();
                let words = changes.iter().map(|change| {
                    let key = change.key.as_deref().unwrap_or(b"*");
                    format!("{} {}", change.event, String::from_utf8_lossy(key))
                });
                (merged.index, words.collect::<Vec<_>>().join(", "))
            });
            formatted.collect::<Vec<_>>()
        };
        shard_0.record((Version::new(7, 1).0, 0), 0, "set", Some(b"a"));
        shard_0.record((Version::new(8, 0).0, 0), 0, "flushdb", None);
        shard_0.record((Version::new(8, 0).0, 0), 0, "flushdb", None);
        shard_0.report_applied(8);
        assert!(take(9).is_empty());
        shard_1.record((Version::new(7, 0).0, 1), 0, "set", Some(b"b"));
        shard_1.record((Version::new(7, 2).0, 1), 0, "del", Some(b"a"));
        shard_1.report_applied(7);
        assert_eq!(take(9), [(7, "set b, set a, del a".into())]);
        shard_1.record((Version::new(8, 0).0, 1), 0, "flushdb", None);
        shard_1.record((Version::new(8, 1).0, 1), 0, "set", Some(b""));
        shard_1.report_applied(9);
        assert_eq!(take(9), [(8, "flushdb *, flushdb *, set ".into())]);
        assert!(take(9).is_empty());
    }
}
