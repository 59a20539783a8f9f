//! A consumer group and its pending entries list (PEL).
//!
//! The PEL holds one 32-byte record per pending entry, sorted by id. Each consumer also has an index of its own pending
//! ids. A record refers to its consumer by a *consumer number*, which is an index into the group's vector of consumers.
//! These numbers are internal and may differ between replicas.
//!
//! An entry that `XNACK` has *released* (taken from its consumer) stays pending without a consumer, and is claimed
//! before all others. A delivery count that does not fit into a record's 32 bits is kept in a separate map.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::data::value::field::{ByteReader, DeserializeError, put_count, put_field};
use crate::data::value::parts::{Indivisible, ValueSnapshot};
use crate::data::value::recording;
use crate::data::value::recording::is_recording;

use super::id_map::{IdMap, Record};
use super::{StreamEdit, StreamId, StreamRules};

/// The serialized form of `None`, for a group's `entries_read` and a consumer's `active_ms`.
const NONE_SENTINEL: u64 = u64::MAX;

/// The consumer number of a released entry, both in memory and serialized.
const NO_CONSUMER: u32 = u32::MAX >> 1;

/// Set in a serialized consumer number if a 64-bit delivery count follows.
const LARGE_DELIVERY_COUNT_FLAG: u32 = !NO_CONSUMER;

/// Estimated bytes of an entry in one of a group's B-trees.
const TREE_ENTRY_BYTES: usize = 48;

/// An entry that was delivered and not acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PendingEntry {
    pub id: StreamId,
    /// The time of the last delivery; 0 if `XNACK` has released the entry since.
    pub delivered_ms: u64,
    pub delivery_count: u64,
    consumer: u32,
}

impl PendingEntry {
    /// Whether `XNACK` has taken the entry from its consumer.
    pub fn is_released(&self) -> bool {
        self.consumer == NO_CONSUMER
    }

    /// Whether the entry has been idle for at least `idle_ms`. Always true for a released entry.
    pub fn is_idle_for(&self, idle_ms: u64, now_ms: u64) -> bool {
        self.is_released() || now_ms.saturating_sub(self.delivered_ms) >= idle_ms
    }
}

/// A pending entry as it is stored.
#[derive(Debug, Clone, Copy)]
struct PendingRecord {
    id: StreamId,
    /// The delivery time or, for a released entry, its sequence number in [`ConsumerGroup::released`].
    delivery_time_or_release_seq: u64,
    /// `u32::MAX` if the count is in [`ConsumerGroup::large_delivery_counts`].
    delivery_count: u32,
    consumer: u32,
}

impl PendingRecord {
    fn large_delivery_count(self, large_counts: &BTreeMap<StreamId, u64>) -> Option<u64> {
        let may_be_wide = self.delivery_count == u32::MAX;
        may_be_wide.then(|| large_counts.get(&self.id).copied())?
    }

    /// `positions` is the result of [`ConsumerGroup::consumer_positions`].
    fn serialize(
        self,
        positions: &[u32],
        large_counts: &BTreeMap<StreamId, u64>,
        out: &mut Vec<u8>,
    ) {
        let wide = self.large_delivery_count(large_counts);
        let position = positions.get(self.consumer as usize);
        let position =
            position.unwrap_or(&NO_CONSUMER) | wide.map_or(0, |_| LARGE_DELIVERY_COUNT_FLAG);
        self.id.serialize(out);
        out.extend_from_slice(&self.delivery_time_or_release_seq.to_le_bytes());
        out.extend_from_slice(&self.delivery_count.to_le_bytes());
        out.extend_from_slice(&position.to_le_bytes());
        if let Some(count) = wide {
            out.extend_from_slice(&count.to_le_bytes());
        }
    }
}

impl Record for PendingRecord {
    #[inline]
    fn id(&self) -> StreamId {
        self.id
    }

    #[inline]
    fn updated_ms(&self) -> u64 {
        match self.consumer {
            NO_CONSUMER => u64::MAX,
            _ => self.delivery_time_or_release_seq,
        }
    }
}

#[derive(Debug, Clone)]
pub struct Consumer {
    pub name: Box<[u8]>,
    /// The time of the last attempt to read or claim.
    pub seen_ms: u64,
    /// The time of the last delivery.
    pub active_ms: Option<u64>,
    pending: IdMap<StreamId>,
}

impl Consumer {
    pub fn pending_count(&self) -> usize {
        self.pending.len()
    }
}

#[derive(Debug, Clone, Default)]
pub struct ConsumerGroup {
    /// The last delivered id, unless overridden by `XGROUP SETID`.
    pub last_id: StreamId,
    /// The number of entries added to the stream up to `last_id`, if known.
    pub entries_read: Option<u64>,
    pending: IdMap<PendingRecord>,
    /// The ids of the released entries, keyed by a sequence number that gives the order of their release.
    released: BTreeMap<u64, StreamId>,
    /// Delivery counts above `u32::MAX`.
    large_delivery_counts: BTreeMap<StreamId, u64>,
    /// Indexed by consumer number. No pending entry refers to an empty slot.
    consumers: Vec<Option<Consumer>>,
    /// Consumer numbers, sorted by the consumers' names.
    consumers_by_name: Vec<u32>,
    /// The total length of the consumer names.
    name_bytes: usize,
}

/// The delivery time or release number, the delivery count, and the consumer unless the entry was released.
type SavedDelivery = (u64, u64, Option<Box<[u8]>>);

/// The state of one pending entry or consumer before a change; `None` if it did not exist.
#[derive(Debug)]
pub enum GroupEdit {
    Pending(StreamId, Option<SavedDelivery>),
    /// The seen time and the active time.
    Consumer(Box<[u8]>, Option<(u64, Option<u64>)>),
}

impl ConsumerGroup {
    /// An empty group that has read up to `last_id`.
    pub fn new(last_id: StreamId, entries_read: Option<u64>) -> ConsumerGroup {
        ConsumerGroup {
            last_id,
            entries_read,
            ..ConsumerGroup::default()
        }
    }

    pub fn pending_count(&self) -> usize {
        self.pending.len()
    }

    /// The pending entries with an id of at least `id`.
    pub fn pending_from_id(&self, id: StreamId) -> impl Iterator<Item = PendingEntry> {
        self.pending
            .iter_from(id)
            .map(|stored| self.to_pending_entry(stored))
    }

    /// One consumer's pending entries with an id of at least `id`.
    pub fn pending_of_consumer(
        &self,
        consumer: &Consumer,
        id: StreamId,
    ) -> impl Iterator<Item = PendingEntry> {
        let ids = consumer.pending.iter_from(id);
        ids.filter_map(|id| self.pending_entry(id))
    }

    /// The lowest and highest pending id.
    pub fn pending_bounds(&self) -> Option<(StreamId, StreamId)> {
        let ends = self.pending.first().zip(self.pending.last());
        ends.map(|(first, last)| (first.id, last.id))
    }

    pub fn pending_entry(&self, id: StreamId) -> Option<PendingEntry> {
        self.pending
            .get(id)
            .map(|stored| self.to_pending_entry(stored))
    }

    /// The released entries, in the order in which they are claimed.
    pub fn released(&self) -> impl ExactSizeIterator<Item = StreamId> {
        self.released.values().copied()
    }

    /// Returns up to `limit` entries delivered at or before `until_ms`: released ones first, then the oldest.
    pub fn oldest_pending(&mut self, until_ms: u64, limit: usize) -> Vec<PendingEntry> {
        let released = self.released().take(limit);
        let mut found: Vec<PendingEntry> =
            released.filter_map(|id| self.pending_entry(id)).collect();
        let owned = self
            .pending
            .least_recently_updated(until_ms, limit - found.len());
        found.extend(
            owned
                .into_iter()
                .map(|stored| self.to_pending_entry(stored)),
        );
        found
    }

    /// A lower bound on the pending entries' delivery times. `None` if nothing is pending.
    pub fn min_delivery_time_ms(&self) -> Option<u64> {
        match self.released.is_empty() {
            true => self.pending.min_updated_ms(),
            false => Some(0),
        }
    }

    /// The name of a pending entry's consumer; empty if it was released.
    pub fn pending_owner_name(&self, pending: PendingEntry) -> &[u8] {
        let consumer = self.consumer_by_number(pending.consumer);
        consumer.map_or(&[], |consumer| &*consumer.name)
    }

    /// The consumers, sorted by name.
    pub fn consumers(&self) -> impl Iterator<Item = &Consumer> {
        let numbers = self.consumers_by_name.iter();
        numbers.filter_map(|number| self.consumer_by_number(*number))
    }

    pub fn consumer_count(&self) -> usize {
        self.consumers_by_name.len()
    }

    pub fn consumer(&self, name: &[u8]) -> Option<&Consumer> {
        let position = self.search_consumer_name(name).ok()?;
        self.consumer_by_number(self.consumers_by_name[position])
    }

    /// Updates a consumer's seen time, creating it if absent. Returns whether it is new.
    pub fn touch_consumer(&mut self, name: &[u8], now_ms: u64) -> bool {
        let is_new = self.search_consumer_name(name).is_err();
        self.record_consumer(name);
        let number = self.get_or_add_consumer(name, now_ms);
        if let Some(consumer) = &mut self.consumers[number as usize] {
            consumer.seen_ms = now_ms;
        }
        is_new
    }

    /// Sets a consumer's active time.
    pub fn set_active_time(&mut self, name: &[u8], active_ms: Option<u64>) {
        self.record_consumer(name);
        let number = self
            .search_consumer_name(name)
            .map(|position| self.consumers_by_name[position] as usize);
        if let Ok(Some(Some(consumer))) = number.map(|number| self.consumers.get_mut(number)) {
            consumer.active_ms = active_ms;
        }
    }

    /// Removes a consumer and its pending entries. Returns how many entries were pending, or `None` if there is no such
    /// consumer.
    pub fn remove_consumer(&mut self, name: &[u8]) -> Option<usize> {
        let position = self.search_consumer_name(name).ok()?;
        if is_recording() {
            let pending = self.consumer(name)?.pending.iter();
            pending.for_each(|id| self.record_pending(id));
            self.record_consumer(name);
        }
        let number = self.consumers_by_name.remove(position);
        let consumer = self.consumers[number as usize].take()?;
        self.name_bytes -= name.len();
        for id in consumer.pending.iter() {
            self.pending.remove(id);
            self.large_delivery_counts.remove(&id);
        }
        Some(consumer.pending.len())
    }

    /// Makes an entry pending for a consumer, replacing any previous owner.
    pub fn assign(
        &mut self,
        name: &[u8],
        id: StreamId,
        delivered_ms: u64,
        deliveries: u64,
        now_ms: u64,
    ) {
        self.record_consumer(name);
        let number = self.get_or_add_consumer(name, now_ms);
        self.upsert_pending(id, delivered_ms, deliveries, number);
        if let Some(consumer) = &mut self.consumers[number as usize] {
            consumer.active_ms = Some(now_ms);
        }
    }

    /// Makes an entry pending without a consumer, and appends it to the queue of released entries.
    pub fn release(&mut self, id: StreamId, deliveries: u64) {
        let last = self.released.last_key_value();
        let sequence = last.map_or(0, |(last, _)| last.saturating_add(1));
        self.upsert_pending(id, sequence, deliveries, NO_CONSUMER);
    }

    /// Records another delivery of a pending entry to its current owner.
    pub fn redeliver(&mut self, id: StreamId, now_ms: u64, rules: StreamRules) {
        if let Some(pending) = self.pending_entry(id).filter(|entry| !entry.is_released()) {
            let deliveries = rules.clamp_delivery_count(pending.delivery_count.saturating_add(1));
            self.upsert_pending(id, now_ms, deliveries, pending.consumer);
        }
    }

    /// Removes a pending entry. Returns whether it was pending.
    pub fn acknowledge(&mut self, id: StreamId) -> bool {
        if is_recording() && self.pending.get(id).is_some() {
            self.record_pending(id);
        }
        let Some(stored) = self.pending.remove(id) else {
            return false;
        };
        self.remove_from_indexes(stored, None);
        true
    }

    #[inline]
    fn record_pending(&self, id: StreamId) {
        recording::record_part(|| {
            let before = self.pending.get(id).map(|stored| {
                let consumer = self.consumer_by_number(stored.consumer);
                (
                    stored.delivery_time_or_release_seq,
                    self.to_pending_entry(stored).delivery_count,
                    consumer.map(|consumer| consumer.name.clone()),
                )
            });
            StreamEdit::InGroup(GroupEdit::Pending(id, before))
        });
    }

    #[inline]
    fn record_consumer(&self, name: &[u8]) {
        recording::record_part(|| {
            let times = self.consumer(name).map(|one| (one.seen_ms, one.active_ms));
            StreamEdit::InGroup(GroupEdit::Consumer(name.into(), times))
        });
    }

    pub(super) fn undo(&mut self, edit: GroupEdit) {
        match edit {
            GroupEdit::Pending(id, None) => drop(self.acknowledge(id)),
            GroupEdit::Pending(id, Some((time_or_seq, deliveries, consumer))) => {
                let number = consumer.map(|name| self.get_or_add_consumer(&name, 0));
                self.upsert_pending(id, time_or_seq, deliveries, number.unwrap_or(NO_CONSUMER));
            }
            GroupEdit::Consumer(name, None) => drop(self.remove_consumer(&name)),
            GroupEdit::Consumer(name, Some((seen_ms, active_ms))) => {
                self.touch_consumer(&name, seen_ms);
                self.set_active_time(&name, active_ms);
            }
        }
    }

    /// Inserts or replaces a pending entry, and updates the secondary indexes.
    fn upsert_pending(
        &mut self,
        id: StreamId,
        delivery_time_or_release_seq: u64,
        deliveries: u64,
        number: u32,
    ) {
        self.record_pending(id);
        let before = self.pending.get(id);
        if let Some(before) = before {
            self.remove_from_indexes(before, Some(number));
        }
        let narrow = u32::try_from(deliveries).unwrap_or_else(|_| {
            self.large_delivery_counts.insert(id, deliveries);
            u32::MAX
        });
        self.pending.insert(PendingRecord {
            id,
            delivery_time_or_release_seq,
            delivery_count: narrow,
            consumer: number,
        });
        if number == NO_CONSUMER {
            self.released.insert(delivery_time_or_release_seq, id);
        } else if before.is_none_or(|before| before.consumer != number)
            && let Some(consumer) = &mut self.consumers[number as usize]
        {
            consumer.pending.insert(id);
        }
    }

    /// Removes a record from the secondary indexes. If `next`, the entry's new consumer, is the same as the old one,
    /// the id stays in that consumer's index.
    fn remove_from_indexes(&mut self, stored: PendingRecord, next: Option<u32>) {
        if stored.delivery_count == u32::MAX {
            self.large_delivery_counts.remove(&stored.id);
        }
        if stored.consumer == NO_CONSUMER {
            self.released.remove(&stored.delivery_time_or_release_seq);
        } else if next != Some(stored.consumer)
            && let Some(consumer) = &mut self.consumers[stored.consumer as usize]
        {
            consumer.pending.remove(stored.id);
        }
    }

    fn to_pending_entry(&self, stored: PendingRecord) -> PendingEntry {
        PendingEntry {
            id: stored.id,
            delivered_ms: match stored.consumer {
                NO_CONSUMER => 0,
                _ => stored.delivery_time_or_release_seq,
            },
            delivery_count: stored
                .large_delivery_count(&self.large_delivery_counts)
                .unwrap_or(stored.delivery_count.into()),
            consumer: stored.consumer,
        }
    }

    fn consumer_by_number(&self, number: u32) -> Option<&Consumer> {
        self.consumers.get(number as usize)?.as_ref()
    }

    /// Binary-searches `consumers_by_name` for a consumer name.
    fn search_consumer_name(&self, name: &[u8]) -> Result<usize, usize> {
        let name_of = |number: &u32| {
            self.consumer_by_number(*number)
                .map_or(&[][..], |consumer| &*consumer.name)
        };
        self.consumers_by_name
            .binary_search_by(|number| name_of(number).cmp(name))
    }

    /// Returns a consumer's number, creating the consumer if absent.
    fn get_or_add_consumer(&mut self, name: &[u8], now_ms: u64) -> u32 {
        let position = match self.search_consumer_name(name) {
            Ok(position) => return self.consumers_by_name[position],
            Err(position) => position,
        };
        let free = self.consumers.iter().position(Option::is_none);
        let number = free.unwrap_or(self.consumers.len());
        if free.is_none() {
            self.consumers.push(None);
        }
        self.consumers[number] = Some(Consumer {
            name: name.into(),
            seen_ms: now_ms,
            active_ms: None,
            pending: IdMap::default(),
        });
        self.consumers_by_name.insert(position, number as u32);
        self.name_bytes += name.len();
        number as u32
    }

    /// Bytes on the heap, estimated. O(1).
    pub fn heap_bytes(&self) -> usize {
        self.pending.heap_bytes()
            // Each consumer's copy of its pending ids.
            + self.pending.len() * size_of::<StreamId>()
            + self.consumers.capacity() * size_of::<Option<Consumer>>()
            + self.consumers_by_name.capacity() * size_of::<u32>()
            + self.name_bytes
            + (self.released.len() + self.large_delivery_counts.len()) * TREE_ENTRY_BYTES
    }

    /// The number of items in the serialized group: the header, each consumer and each pending entry.
    pub(super) fn serialized_item_count(&self) -> usize {
        1 + self.consumers_by_name.len() + self.pending.len()
    }

    /// Serializes a range of the items that [`Self::serialized_item_count`] counts, so that a large group can be
    /// sampled.
    pub(super) fn serialize_items(&self, items: Range<usize>, out: &mut Vec<u8>) {
        if items.start == 0 {
            self.last_id.serialize(out);
            out.extend_from_slice(&self.entries_read.unwrap_or(NONE_SENTINEL).to_le_bytes());
            put_count(self.consumers_by_name.len(), out);
            put_count(self.pending.len(), out);
        }
        let consumers = 1..1 + self.consumers_by_name.len();
        let within = |from: &Range<usize>| {
            let start = items.start.clamp(from.start, from.end) - from.start;
            let end = items.end.clamp(from.start, from.end) - from.start;
            (start, end - start)
        };
        let (skipped, taken) = within(&consumers);
        for consumer in self.consumers().skip(skipped).take(taken) {
            put_field(&consumer.name, out);
            out.extend_from_slice(&consumer.seen_ms.to_le_bytes());
            out.extend_from_slice(&consumer.active_ms.unwrap_or(NONE_SENTINEL).to_le_bytes());
        }
        let positions = self.consumer_positions();
        let (skipped, taken) = within(&(consumers.end..self.serialized_item_count()));
        for stored in self.pending.iter().skip(skipped).take(taken) {
            stored.serialize(&positions, &self.large_delivery_counts, out);
        }
    }

    /// Each consumer number's position in name order, which is the same on every replica.
    fn consumer_positions(&self) -> Vec<u32> {
        let mut positions = vec![0; self.consumers.len()];
        for (position, number) in (0u32..).zip(&self.consumers_by_name) {
            positions[*number as usize] = position;
        }
        positions
    }

    pub(super) fn add_to_snapshot(
        &mut self,
        snapshot: &mut ValueSnapshot,
    ) -> Result<(), Indivisible> {
        self.serialize_items(0..1 + self.consumers_by_name.len(), snapshot.literal());
        let positions = self.consumer_positions();
        let large_counts = self.large_delivery_counts.clone();
        self.pending.add_to_snapshot(snapshot, move |stored, out| {
            stored.serialize(&positions, &large_counts, out);
        })
    }

    /// # Errors
    /// Names or ids are out of order, or a pending entry has an unknown consumer.
    pub(super) fn deserialize(
        reader: &mut ByteReader<'_>,
    ) -> Result<ConsumerGroup, DeserializeError> {
        let known = |number: u64| Some(number).filter(|number| *number != NONE_SENTINEL);
        let mut group = ConsumerGroup {
            last_id: StreamId::deserialize(reader)?,
            entries_read: known(reader.u64()?),
            ..ConsumerGroup::default()
        };
        let (consumers, pending) = (reader.u32()?, reader.u32()?);
        for number in 0..consumers {
            let name = reader.field()?;
            let (seen_ms, active_ms) = (reader.u64()?, known(reader.u64()?));
            if group.search_consumer_name(name) != Err(number as usize) {
                return Err(DeserializeError("stream consumers out of order"));
            }
            group.get_or_add_consumer(name, seen_ms);
            if let Some(Some(consumer)) = group.consumers.last_mut() {
                consumer.active_ms = active_ms;
            }
        }
        for _ in 0..pending {
            let (id, delivery_time_or_release_seq) =
                (StreamId::deserialize(reader)?, reader.u64()?);
            let (narrow, position) = (reader.u32()?, reader.u32()?);
            let deliveries = match position & LARGE_DELIVERY_COUNT_FLAG {
                0 => narrow.into(),
                _ => reader.u64()?,
            };
            let number = position & !LARGE_DELIVERY_COUNT_FLAG;
            let is_known = match number {
                NO_CONSUMER => !group.released.contains_key(&delivery_time_or_release_seq),
                _ => number < consumers,
            };
            if !is_known || group.pending.last().is_some_and(|last| last.id >= id) {
                return Err(DeserializeError("invalid pending stream entry"));
            }
            group.upsert_pending(id, delivery_time_or_release_seq, deliveries, number);
        }
        Ok(group)
    }
}
