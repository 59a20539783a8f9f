//! The subscriber filter lets a publisher skip the cores that cannot have a subscriber for its channel.
//!
//! The filter is in shared memory, because all cores must see an update by the time that `SUBSCRIBE` is confirmed. It
//! has one bit per hash slot rather than per channel, so there are false positives.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::base::slot::{AtomicShardSet, SLOTS, ShardSet};

/// The filters of all cores.
#[derive(Clone)]
pub struct SubscriberFilter(Arc<Filters>);

struct Filters {
    /// For each core, a bit for each slot that has a subscribed channel.
    slots: Box<[[AtomicU64; SLOTS / 64]]>,
    cores_with_patterns: AtomicShardSet,
    cores_with_channels: AtomicShardSet,
}

/// A core's write handle to its filter.
pub(super) struct FilterWriter {
    filter: SubscriberFilter,
    core: usize,
    /// The number of subscribed channels in each slot.
    channels_per_slot: HashMap<u16, u32>,
}

impl SubscriberFilter {
    pub fn new(cores: usize) -> SubscriberFilter {
        let none = |_| [const { AtomicU64::new(0) }; SLOTS / 64];
        SubscriberFilter(Arc::new(Filters {
            slots: (0..cores).map(none).collect(),
            cores_with_patterns: AtomicShardSet::default(),
            cores_with_channels: AtomicShardSet::default(),
        }))
    }

    /// The cores that may have a subscriber for a channel in this slot. Patterns never match shard channels.
    /// O(cores with subscribers).
    #[inline]
    pub(super) fn matching_cores(&self, slot: u16, is_shard_channel: bool) -> ShardSet {
        let mut cores = match is_shard_channel {
            true => ShardSet::default(),
            false => self.0.cores_with_patterns.get(),
        };
        for core in self.0.cores_with_channels.get().iter() {
            let slots = self.0.slots[core][usize::from(slot / 64)].load(Ordering::SeqCst);
            if slots >> (slot % 64) & 1 == 1 {
                cores.insert(core);
            }
        }
        cores
    }

    #[cfg(test)]
    pub(super) fn may_match(&self, core: usize, slot: u16, is_shard_channel: bool) -> bool {
        self.matching_cores(slot, is_shard_channel).contains(core)
    }

    /// The cores that have a subscriber.
    pub fn subscribed_cores(&self) -> impl Iterator<Item = usize> {
        let mut cores = self.0.cores_with_channels.get();
        cores.extend(self.0.cores_with_patterns.get());
        cores.iter()
    }

    pub(super) fn writer(self, core: usize) -> FilterWriter {
        FilterWriter {
            filter: self,
            core,
            channels_per_slot: HashMap::new(),
        }
    }
}

impl FilterWriter {
    pub fn filter(&self) -> &SubscriberFilter {
        &self.filter
    }

    /// Records a newly subscribed channel in this slot.
    pub fn add_channel(&mut self, slot: u16) {
        let count = self.channels_per_slot.entry(slot).or_default();
        *count += 1;
        if *count == 1 {
            let word = &self.filter.0.slots[self.core][usize::from(slot / 64)];
            word.fetch_or(1 << (slot % 64), Ordering::SeqCst);
            self.filter.0.cores_with_channels.set(self.core, true);
        }
    }

    /// Records that a channel in this slot lost its last subscriber.
    pub fn remove_channel(&mut self, slot: u16) {
        if let Some(count) = self.channels_per_slot.get_mut(&slot) {
            *count -= 1;
            if *count == 0 {
                self.channels_per_slot.remove(&slot);
                let word = &self.filter.0.slots[self.core][usize::from(slot / 64)];
                word.fetch_and(!(1 << (slot % 64)), Ordering::SeqCst);
                let any = !self.channels_per_slot.is_empty();
                self.filter.0.cores_with_channels.set(self.core, any);
            }
        }
    }

    pub fn set_has_patterns(&self, any: bool) {
        self.filter.0.cores_with_patterns.set(self.core, any);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_matches_a_slot_until_its_last_channel_is_removed() {
        let filter = SubscriberFilter::new(128);
        let mut writer = filter.clone().writer(100);
        for slot in [0, 63, 64, 16383] {
            assert!(!filter.may_match(100, slot, false));
            writer.add_channel(slot);
            writer.add_channel(slot);
            writer.remove_channel(slot);
            assert!(filter.may_match(100, slot, false) && filter.may_match(100, slot, true));
            assert!(!filter.may_match(0, slot, false));
            writer.remove_channel(slot);
            assert!(!filter.may_match(100, slot, false));
        }
        writer.set_has_patterns(true);
        assert!(filter.may_match(100, 5, false) && !filter.may_match(100, 5, true));
    }
}
