//! A stream's consumer group operations: delivering and claiming entries.

use std::ops::Range;

use crate::data::value::recording;

use super::group::{ConsumerGroup, PendingEntry};
use super::{IdempotencyState, Stream, StreamEdit, StreamId};

/// How many pending entries `claim_oldest` examines per entry requested, since some may have been deleted from the
/// stream.
const CANDIDATES_PER_CLAIM: usize = 10;

/// The version of consumer group behaviour. A Raft log entry is replayed with the version that was in effect when it
/// was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamRules {
    /// Cluster version 1: consumer group lag as in Redis 7.2, and delivery counts of 32 bits.
    V1,
    /// From cluster version 2 on: lag and delivery counts as in Redis 8.8.
    V2,
}

impl StreamRules {
    /// Clamps a delivery count to this version's maximum.
    pub fn clamp_delivery_count(self, deliveries: u64) -> u64 {
        deliveries.min(match self {
            StreamRules::V1 => u32::MAX.into(),
            StreamRules::V2 => i64::MAX as u64,
        })
    }
}

/// The parameters for claiming pending entries, as in `XCLAIM`.
#[derive(Debug, Clone, Copy)]
pub struct ClaimParameters<'c> {
    pub group: &'c [u8],
    pub consumer: &'c [u8],
    pub now_ms: u64,
    /// Entries idle for less than this are not claimed.
    pub idle_ms_min: u64,
    /// The delivery time to set.
    pub delivered_ms: u64,
    /// The delivery count to set. With `None`, the previous count is kept or incremented (`increments_delivery_count`).
    pub delivery_count: Option<u64>,
    /// Whether the claim increments the delivery count.
    pub increments_delivery_count: bool,
    /// Whether to claim entries that are not pending (`FORCE`).
    pub force: bool,
    pub rules: StreamRules,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimResult {
    /// The entry now belongs to the consumer.
    Claimed,
    /// The entry is not pending, or not idle for long enough.
    Skipped,
    /// The entry had been deleted, so its pending record was removed.
    Deleted,
}

impl Stream {
    /// Iterates over the groups and their names, sorted by name.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = (&[u8], &ConsumerGroup)> {
        self.groups.iter().map(|(name, group)| (&**name, group))
    }

    pub fn group(&self, name: &[u8]) -> Option<&ConsumerGroup> {
        self.groups.get(name)
    }

    /// Adds or replaces a group.
    pub fn put_group(&mut self, name: &[u8], group: ConsumerGroup) {
        self.remove_group(name);
        self.group_bytes += group_memory_bytes(name, &group);
        self.groups.insert(name.into(), group);
        recording::record(self, |_| StreamEdit::Group(name.into(), None));
    }

    /// Returns whether the group existed.
    pub fn remove_group(&mut self, name: &[u8]) -> bool {
        let Some(group) = self.groups.remove(name) else {
            return false;
        };
        self.group_bytes -= group_memory_bytes(name, &group);
        recording::record(self, |_| StreamEdit::Group(name.into(), Some(group.into())));
        true
    }

    /// Applies `change` to a group, if it exists.
    pub fn update_group<R>(
        &mut self,
        name: &[u8],
        change: impl FnOnce(&mut ConsumerGroup) -> R,
    ) -> Option<R> {
        let group = self.groups.get_mut(name)?;
        self.group_bytes -= group_memory_bytes(name, group);
        let (last_id, entries_read) = (group.last_id, group.entries_read);
        let result = change(group);
        recording::record_part(|| StreamEdit::group_changed(name, last_id, entries_read));
        self.group_bytes += group_memory_bytes(name, group);
        Some(result)
    }

    /// Delivers up to `limit` new entries to a consumer. They become pending if `needs_ack` is true. Returns the first
    /// and last delivered id, or `None` if nothing was delivered.
    pub fn deliver(
        &mut self,
        group: &[u8],
        consumer: &[u8],
        limit: usize,
        needs_ack: bool,
        now_ms: u64,
        rules: StreamRules,
    ) -> Option<(StreamId, StreamId)> {
        let reader = self.groups.get(group)?;
        let entries = self.range(reader.last_id.next()?, StreamId::MAX);
        let ids: Vec<StreamId> = entries.take(limit).map(|entry| entry.id).collect();
        let (first, last) = (*ids.first()?, *ids.last()?);
        let entries_read = self.entries_read_after_delivery(reader, &ids, rules);
        self.update_group(group, |group| {
            (group.last_id, group.entries_read) = (last, entries_read);
            for id in ids.into_iter().filter(|_| needs_ack) {
                group.assign(consumer, id, now_ms, 1, now_ms);
            }
        });
        Some((first, last))
    }

    /// Gives an entry to the consumer that claims it.
    pub fn claim(&mut self, id: StreamId, claim: &ClaimParameters<'_>) -> ClaimResult {
        let exists = self.contains(id);
        let claimed = self.update_group(claim.group, |group| {
            let pending = group.pending_entry(id);
            if !exists {
                return match group.acknowledge(id) {
                    true => ClaimResult::Deleted,
                    false => ClaimResult::Skipped,
                };
            }
            let is_skipped = pending.map_or(!claim.force, |pending| {
                !pending.is_idle_for(claim.idle_ms_min, claim.now_ms)
            });
            if is_skipped {
                return ClaimResult::Skipped;
            }
            let before = pending.map_or(1, |pending| pending.delivery_count);
            let counted = before.saturating_add(u64::from(claim.increments_delivery_count));
            let deliveries = claim
                .rules
                .clamp_delivery_count(claim.delivery_count.unwrap_or(counted));
            group.assign(
                claim.consumer,
                id,
                claim.delivered_ms,
                deliveries,
                claim.now_ms,
            );
            ClaimResult::Claimed
        });
        claimed.unwrap_or(ClaimResult::Skipped)
    }

    /// Claims up to `limit` sufficiently idle entries, oldest first. Returns their previous pending records.
    pub fn claim_oldest(&mut self, claim: &ClaimParameters<'_>, limit: usize) -> Vec<PendingEntry> {
        let Some(until_ms) = claim.now_ms.checked_sub(claim.idle_ms_min) else {
            return Vec::new();
        };
        let candidates = limit.saturating_mul(CANDIDATES_PER_CLAIM);
        let oldest = self.update_group(claim.group, |group| {
            group.oldest_pending(until_ms, candidates)
        });
        let oldest = oldest.into_iter().flatten();
        let claimed =
            oldest.filter(|pending| self.claim(pending.id, claim) == ClaimResult::Claimed);
        claimed.take(limit).collect()
    }

    /// Whether any group has yet to read or acknowledge `id`, whether or not the entry exists.
    pub fn is_unacknowledged(&self, id: StreamId) -> bool {
        let awaits =
            |group: &ConsumerGroup| group.last_id < id || group.pending_entry(id).is_some();
        self.groups.values().any(awaits)
    }

    /// Removes `id` from the pending entries of every group.
    pub fn remove_from_pending_lists(&mut self, id: StreamId) {
        for (name, group) in &mut self.groups {
            self.group_bytes -= group_memory_bytes(name, group);
            if group.acknowledge(id) {
                recording::record_part(|| {
                    StreamEdit::group_changed(name, group.last_id, group.entries_read)
                });
            }
            self.group_bytes += group_memory_bytes(name, group);
        }
    }

    /// The number of metadata items: group headers, consumers, pending entries, and the header and messages of the
    /// idempotency state. The check that compares replicas (`sample.rs`) samples ranges of these items.
    pub(in crate::data::value) fn metadata_item_count(&self) -> usize {
        let messages = self
            .idempotency()
            .map_or(0, IdempotencyState::serialized_item_count);
        self.groups
            .values()
            .map(ConsumerGroup::serialized_item_count)
            .sum::<usize>()
            + messages
    }

    /// Serializes a range of the items that [`Self::metadata_item_count`] counts.
    pub(in crate::data::value) fn serialize_metadata_items(
        &self,
        items: Range<usize>,
        out: &mut Vec<u8>,
    ) {
        let mut start = 0;
        for (name, group) in &self.groups {
            let end = start + group.serialized_item_count();
            let within = items.start.clamp(start, end) - start..items.end.clamp(start, end) - start;
            if !within.is_empty() {
                out.extend_from_slice(name);
                group.serialize_items(within, out);
            }
            start = end;
        }
        if let Some(idempotency) = self.idempotency().filter(|_| items.end > start) {
            idempotency.serialize_items(items.start.saturating_sub(start)..items.end - start, out);
        }
    }
}

/// The memory used by a group and its name.
fn group_memory_bytes(name: &[u8], group: &ConsumerGroup) -> usize {
    name.len() + size_of::<(Box<[u8]>, ConsumerGroup)>() + group.heap_bytes()
}
