//! Merges the key changes that the shards (the partitions of the keyspace) produce independently into Raft log order,
//! for the change feed and for the command stream to Redis replicas.
//!
//! Each shard sends batches of items sorted by key version (the position of the write in the log), together with its
//! applied log index. The merged output is complete up to the lowest applied index of all shards. Later items are
//! buffered; their number is bounded by how far one shard can run ahead of another.

use std::collections::VecDeque;

use crate::base::key_version::Version;

/// One shard's items, sorted by version.
pub trait Batch {
    /// The version of the item at `position`, or `None` at the end. The first item is at 0.
    fn version_at(&self, position: usize) -> Option<Version>;
}

/// A k-way merge with one input queue per shard.
pub struct ShardMerger<B>(Vec<ShardInput<B>>);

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
        ShardMerger((0..shards).map(input).collect())
    }

    /// Adds a shard's next batch. With this batch, the shard has sent all its items up to log index `applied`.
    pub fn add(&mut self, shard: usize, applied: u64, batch: B) {
        let Some(input) = self.0.get_mut(shard) else {
            return;
        };
        input.applied_index = input.applied_index.max(Some(applied));
        if batch.version_at(0).is_some() {
            input.batches.push_back(batch);
        }
    }

    /// The log index that every shard has applied; `None` until all have reported.
    pub fn min_applied_index(&self) -> Option<u64> {
        self.0
            .iter()
            .map(|input| input.applied_index)
            .min()
            .flatten()
    }

    /// Drops the buffered items, but keeps each shard's applied index.
    pub fn clear(&mut self) {
        for input in &mut self.0 {
            input.batches.clear();
            input.position = 0;
        }
    }

    /// Removes the items up to log index `upto` in version order. Among equal versions, the lower-numbered shard comes
    /// first. `take` is called with an item's version, batch and position, and returns the position of the first item
    /// that it did not consume. O(shards) per item.
    pub fn drain(&mut self, upto: u64, mut take: impl FnMut(Version, &B, usize) -> usize) {
        loop {
            let inputs = self.0.iter_mut();
            let heads = inputs.filter_map(|input| {
                Some((input.batches.front()?.version_at(input.position)?, input))
            });
            let next = heads.min_by_key(|(version, _)| *version);
            let Some((version, input)) = next.filter(|(version, _)| version.index() <= upto) else {
                return;
            };
            input.position = take(version, &input.batches[0], input.position);
            if input.batches[0].version_at(input.position).is_none() {
                input.batches.pop_front();
                input.position = 0;
            }
        }
    }
}
