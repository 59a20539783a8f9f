//! Merges the key changes that the shards (the partitions of the keyspace) produce independently into Raft log order,
//! for the change feed and for the command stream to Redis replicas.
//!
//! Each shard sends batches of items sorted by key version (the position of the write in the log), together with its
//! applied log index. The merged output is complete up to the lowest applied index of all shards. Later items are
//! buffered, and the state machine applies no further entries while they are too many. A shard that has applied all
//! that was routed to it holds nothing back, so it need not be woken for other shards' entries.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::base::key_version::Version;
use crate::base::slot::ShardSet;

/// One shard's items, sorted by version.
pub trait Batch {
    /// The version of the item at `position`, or `None` at the end. The first item is at 0.
    fn version_at(&self, position: usize) -> Option<Version>;

    /// The memory that the items take.
    fn size_bytes(&self) -> usize;
}

/// The log index of the last entry that was routed to any shard, and then that of the last one for each shard.
#[derive(Clone)]
pub struct RoutedIndexes(Arc<[AtomicU64]>);

impl RoutedIndexes {
    /// Records that only `shards` get the entry at `index`. Must be called before any of them does.
    #[inline]
    pub fn record(&self, index: u64, shards: ShardSet) {
        for shard in shards.iter() {
            self.0[1 + shard].store(index, Ordering::Relaxed);
        }
        self.0[0].store(index, Ordering::Release);
    }
}

/// A k-way merge with one input queue per shard.
pub struct ShardMerger<B> {
    inputs: Vec<ShardInput<B>>,
    routed: RoutedIndexes,
    buffered_bytes: usize,
}

struct ShardInput<B> {
    applied_index: Option<u64>,
    batches: VecDeque<B>,
    /// The position of the next item in the first batch.
    position: usize,
}

impl<B: Batch> ShardMerger<B> {
    pub fn new(shards: usize) -> ShardMerger<B> {
        let input = |_| ShardInput {
            applied_index: None,
            batches: VecDeque::new(),
            position: 0,
        };
        ShardMerger {
            inputs: (0..shards).map(input).collect(),
            routed: RoutedIndexes((0..=shards).map(|_| AtomicU64::new(0)).collect()),
            buffered_bytes: 0,
        }
    }

    /// Where the router must record either every entry, or none if it gives each to all shards.
    pub fn routed_indexes(&self) -> RoutedIndexes {
        self.routed.clone()
    }

    /// Adds a shard's next batch. With this batch, the shard has sent all its items up to log index `applied`.
    pub fn add(&mut self, shard: usize, applied: u64, batch: B) {
        let Some(input) = self.inputs.get_mut(shard) else {
            return;
        };
        input.applied_index = input.applied_index.max(Some(applied));
        if batch.version_at(0).is_some() {
            self.buffered_bytes += batch.size_bytes();
            input.batches.push_back(batch);
        }
        let last_routed = self.routed.0[0].load(Ordering::Acquire);
        for (input, routed) in self.inputs.iter_mut().zip(&self.routed.0[1..]) {
            if input.applied_index >= Some(routed.load(Ordering::Relaxed)) {
                input.applied_index = input.applied_index.max(Some(last_routed));
            }
        }
    }

    /// The log index that every shard has applied; `None` until all have reported.
    pub fn min_applied_index(&self) -> Option<u64> {
        self.inputs
            .iter()
            .map(|input| input.applied_index)
            .min()
            .flatten()
    }

    /// The size of the batches that have items left.
    pub fn buffered_bytes(&self) -> usize {
        self.buffered_bytes
    }

    /// Drops the buffered items, but keeps each shard's applied index.
    pub fn clear(&mut self) {
        self.buffered_bytes = 0;
        for input in &mut self.inputs {
            input.batches.clear();
            input.position = 0;
        }
    }

    /// Removes the items up to log index `upto` in version order. Among equal versions, the lower-numbered shard comes
    /// first. `take` is called with an item's version, batch and position, and returns the position of the first item
    /// that it did not consume. O(shards) per item.
    pub fn drain(&mut self, upto: u64, mut take: impl FnMut(Version, &B, usize) -> usize) {
        loop {
            let inputs = self.inputs.iter_mut();
            let heads = inputs.filter_map(|input| {
                Some((input.batches.front()?.version_at(input.position)?, input))
            });
            let next = heads.min_by_key(|(version, _)| *version);
            let Some((version, input)) = next.filter(|(version, _)| version.index() <= upto) else {
                return;
            };
            input.position = take(version, &input.batches[0], input.position);
            if input.batches[0].version_at(input.position).is_none() {
                self.buffered_bytes -= input.batches[0].size_bytes();
                input.batches.pop_front();
                input.position = 0;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Batch for () {
        fn version_at(&self, _: usize) -> Option<Version> {
            None
        }

        fn size_bytes(&self) -> usize {
            0
        }
    }

    #[test]
    fn only_a_shard_with_unapplied_entries_holds_the_merge_back() {
        let mut merger = ShardMerger::<()>::new(3);
        let routed = merger.routed_indexes();
        let route = |index, shard| {
            let mut shards = ShardSet::default();
            shards.insert(shard);
            routed.record(index, shards);
        };
        let mut complete_after = |shard, applied| {
            merger.add(shard, applied, ());
            merger.min_applied_index()
        };
        route(5, 0);
        assert_eq!([complete_after(0, 5), complete_after(1, 4)], [None; 2]);
        assert_eq!(complete_after(2, 4), Some(5));
        route(6, 1);
        route(7, 2);
        route(8, 0);
        assert_eq!(complete_after(0, 8), Some(5));
        assert_eq!(complete_after(1, 6), Some(5));
        assert_eq!(complete_after(2, 7), Some(8));
    }
}
