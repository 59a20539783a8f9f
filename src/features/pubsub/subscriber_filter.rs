//! The subscriber filter lets a publisher skip the cores that cannot have a subscriber for its channel.
//!
//! The filter is in shared memory, because all cores must see an update by the time that `SUBSCRIBE` is confirmed. It
//! has one bit per hash slot rather than per channel, so there are false positives.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::base::slot::SLOTS;

/// The filters of all cores.
#[derive(Clone)]
pub struct SubscriberFilter(Arc<[CoreFilter]>);

struct CoreFilter {
    /// A bit for each slot that has a subscribed channel.
    slots: [AtomicU64; SLOTS / 64],
    /// Whether the core has any pattern subscription.
    has_patterns: AtomicBool,
    /// Whether the core has any channel subscription.
    has_channels: AtomicBool,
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
        let none = || CoreFilter {
            slots: [const { AtomicU64::new(0) }; SLOTS / 64],
            has_patterns: AtomicBool::new(false),
            has_channels: AtomicBool::new(false),
        };
        SubscriberFilter((0..cores).map(|_| none()).collect())
    }

    /// Whether `core` may have a subscriber for a channel in this slot. Patterns never match shard channels.
    #[inline]
    pub(super) fn may_match(&self, core: usize, slot: u16, is_shard_channel: bool) -> bool {
        let filter = &self.0[core];
        let slots = filter.slots[usize::from(slot / 64)].load(Ordering::SeqCst);
        slots >> (slot % 64) & 1 == 1
            || (!is_shard_channel && filter.has_patterns.load(Ordering::SeqCst))
    }

    /// The cores that have a subscriber.
    pub fn subscribed_cores(&self) -> impl Iterator<Item = usize> {
        let has_any = |filter: &CoreFilter| {
            filter.has_channels.load(Ordering::SeqCst) || filter.has_patterns.load(Ordering::SeqCst)
        };
        (0..self.0.len()).filter(move |core| has_any(&self.0[*core]))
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
            let word = &self.filter.0[self.core].slots[usize::from(slot / 64)];
            word.fetch_or(1 << (slot % 64), Ordering::SeqCst);
            self.filter.0[self.core]
                .has_channels
                .store(true, Ordering::SeqCst);
        }
    }

    /// Records that a channel in this slot lost its last subscriber.
    pub fn remove_channel(&mut self, slot: u16) {
        if let Some(count) = self.channels_per_slot.get_mut(&slot) {
            *count -= 1;
            if *count == 0 {
                self.channels_per_slot.remove(&slot);
                let word = &self.filter.0[self.core].slots[usize::from(slot / 64)];
                word.fetch_and(!(1 << (slot % 64)), Ordering::SeqCst);
                let any = !self.channels_per_slot.is_empty();
                self.filter.0[self.core]
                    .has_channels
                    .store(any, Ordering::SeqCst);
            }
        }
    }

    pub fn set_has_patterns(&self, any: bool) {
        self.filter.0[self.core]
            .has_patterns
            .store(any, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_matches_a_slot_until_its_last_channel_is_removed() {
        let filter = SubscriberFilter::new(2);
        let mut writer = filter.clone().writer(1);
        for slot in [0, 63, 64, 16383] {
            assert!(!filter.may_match(1, slot, false));
            writer.add_channel(slot);
            writer.add_channel(slot);
            writer.remove_channel(slot);
            assert!(filter.may_match(1, slot, false) && filter.may_match(1, slot, true));
            assert!(!filter.may_match(0, slot, false));
            writer.remove_channel(slot);
            assert!(!filter.may_match(1, slot, false));
        }
        writer.set_has_patterns(true);
        assert!(filter.may_match(1, 5, false) && !filter.may_match(1, 5, true));
    }
}
