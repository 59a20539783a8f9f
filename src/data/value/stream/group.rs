//! A consumer group and its pending entries list (PEL).
//!
//! A pending entry is a 32-byte record, sorted by id; its consumer also keeps the id in an index of its own. Records
//! refer to consumers by number. These numbers are internal and may differ between replicas.
//!
//! An entry that `XNACK` has released is pending without a consumer, and is claimed before all others. A
//! delivery count that does not fit into a record's 32 bits is kept in a map beside the records.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::data::value::field::{ByteReader, DeserializeError, put_count, put_field};

use super::id_map::{IdMap, Record};
use super::{StreamId, StreamRules};

/// The serialized value for "unknown" and "never".
const NONE_SENTINEL: u64 = u64::MAX;

/// The consumer number of a released entry, both in memory and serialized.
const NO_CONSUMER: u32 = u32::MAX >> 1;

/// Set in a serialized consumer number if a 64-bit delivery count follows.
const WIDE_COUNT_FLAG: u32 = !NO_CONSUMER;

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
    /// The delivery time or, for a released entry, its key in [`ConsumerGroup::released`].
    time_or_sequence: u64,
    /// `u32::MAX` if the count is in [`ConsumerGroup::wide_counts`].
    delivery_count: u32,
    consumer: u32,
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
            _ => self.time_or_sequence,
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
    /// Released entries in the order of their release.
    released: BTreeMap<u64, StreamId>,
    /// Delivery counts above `u32::MAX`.
    wide_counts: BTreeMap<StreamId, u64>,
    /// Indexed by consumer number. No pending entry refers to an empty slot.
    consumers: Vec<Option<Consumer>>,
    /// Consumer numbers, sorted by name.
    by_name: Vec<u32>,
    /// The total length of the consumer names.
    name_bytes: usize,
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
        self.pending.iter_from(id).map(|stored| self.unpack(stored))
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
        self.pending.get(id).map(|stored| self.unpack(stored))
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
        let owned = self.pending.oldest(until_ms, limit - found.len());
        found.extend(owned.into_iter().map(|stored| self.unpack(stored)));
        found
    }

    /// A lower bound on the pending entries' delivery times. `None` if nothing is pending.
    pub fn pending_since_ms(&self) -> Option<u64> {
        match self.released.is_empty() {
            true => self.pending.min_updated_ms(),
            false => Some(0),
        }
    }

    /// The name of a pending entry's consumer; empty if it was released.
    pub fn consumer_of(&self, pending: PendingEntry) -> &[u8] {
        let consumer = self.consumer_by_number(pending.consumer);
        consumer.map_or(&[], |consumer| &*consumer.name)
    }

    /// The consumers, sorted by name.
    pub fn consumers(&self) -> impl Iterator<Item = &Consumer> {
        let numbers = self.by_name.iter();
        numbers.filter_map(|number| self.consumer_by_number(*number))
    }

    pub fn consumer_count(&self) -> usize {
        self.by_name.len()
    }

    pub fn consumer(&self, name: &[u8]) -> Option<&Consumer> {
        let position = self.position_of(name).ok()?;
        self.consumer_by_number(self.by_name[position])
    }

    /// Updates a consumer's seen time, creating it if absent. Returns whether it is new.
    pub fn touch_consumer(&mut self, name: &[u8], now_ms: u64) -> bool {
        let is_new = self.position_of(name).is_err();
        let number = self.get_or_add_consumer(name, now_ms);
        if let Some(consumer) = &mut self.consumers[number as usize] {
            consumer.seen_ms = now_ms;
        }
        is_new
    }

    /// Sets a consumer's active time.
    pub fn set_active_time(&mut self, name: &[u8], active_ms: Option<u64>) {
        let number = self
            .position_of(name)
            .map(|position| self.by_name[position] as usize);
        if let Ok(Some(Some(consumer))) = number.map(|number| self.consumers.get_mut(number)) {
            consumer.active_ms = active_ms;
        }
    }

    /// Removes a consumer and its pending entries. Returns their number, or `None` if there is no such consumer.
    pub fn remove_consumer(&mut self, name: &[u8]) -> Option<usize> {
        let position = self.position_of(name).ok()?;
        let number = self.by_name.remove(position);
        let consumer = self.consumers[number as usize].take()?;
        self.name_bytes -= name.len();
        for id in consumer.pending.iter() {
            self.pending.remove(id);
            self.wide_counts.remove(&id);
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
        let number = self.get_or_add_consumer(name, now_ms);
        self.store(id, delivered_ms, deliveries, number);
        if let Some(consumer) = &mut self.consumers[number as usize] {
            consumer.active_ms = Some(now_ms);
        }
    }

    /// Makes an entry pending without a consumer, and appends it to the queue of released entries.
    pub fn release(&mut self, id: StreamId, deliveries: u64) {
        let last = self.released.last_key_value();
        let sequence = last.map_or(0, |(last, _)| last.saturating_add(1));
        self.store(id, sequence, deliveries, NO_CONSUMER);
    }

    /// Records another delivery of a pending entry to its current owner.
    pub fn redeliver(&mut self, id: StreamId, now_ms: u64, rules: StreamRules) {
        if let Some(pending) = self.pending_entry(id).filter(|entry| !entry.is_released()) {
            let deliveries = rules.clamp_delivery_count(pending.delivery_count.saturating_add(1));
            self.store(id, now_ms, deliveries, pending.consumer);
        }
    }

    /// Removes a pending entry. Returns whether it was pending.
    pub fn acknowledge(&mut self, id: StreamId) -> bool {
        let Some(stored) = self.pending.remove(id) else {
            return false;
        };
        self.unlink(stored, None);
        true
    }

    /// Inserts or replaces a pending entry, and updates the secondary indexes.
    fn store(&mut self, id: StreamId, time_or_sequence: u64, deliveries: u64, number: u32) {
        let before = self.pending.get(id);
        if let Some(before) = before {
            self.unlink(before, Some(number));
        }
        let narrow = u32::try_from(deliveries).unwrap_or_else(|_| {
            self.wide_counts.insert(id, deliveries);
            u32::MAX
        });
        self.pending.insert(PendingRecord {
            id,
            time_or_sequence,
            delivery_count: narrow,
            consumer: number,
        });
        if number == NO_CONSUMER {
            self.released.insert(time_or_sequence, id);
        } else if before.is_none_or(|before| before.consumer != number)
            && let Some(consumer) = &mut self.consumers[number as usize]
        {
            consumer.pending.insert(id);
        }
    }

    /// Removes a record from the secondary indexes. If `next`, the entry's new consumer, is the same as the old one,
    /// the id stays in that consumer's index.
    fn unlink(&mut self, stored: PendingRecord, next: Option<u32>) {
        if stored.delivery_count == u32::MAX {
            self.wide_counts.remove(&stored.id);
        }
        if stored.consumer == NO_CONSUMER {
            self.released.remove(&stored.time_or_sequence);
        } else if next != Some(stored.consumer)
            && let Some(consumer) = &mut self.consumers[stored.consumer as usize]
        {
            consumer.pending.remove(stored.id);
        }
    }

    fn wide_count(&self, stored: PendingRecord) -> Option<u64> {
        let may_be_wide = stored.delivery_count == u32::MAX;
        may_be_wide.then(|| self.wide_counts.get(&stored.id).copied())?
    }

    fn unpack(&self, stored: PendingRecord) -> PendingEntry {
        PendingEntry {
            id: stored.id,
            delivered_ms: match stored.consumer {
                NO_CONSUMER => 0,
                _ => stored.time_or_sequence,
            },
            delivery_count: self
                .wide_count(stored)
                .unwrap_or(stored.delivery_count.into()),
            consumer: stored.consumer,
        }
    }

    fn consumer_by_number(&self, number: u32) -> Option<&Consumer> {
        self.consumers.get(number as usize)?.as_ref()
    }

    /// Binary-searches `by_name` for a consumer name.
    fn position_of(&self, name: &[u8]) -> Result<usize, usize> {
        let name_of = |number: &u32| {
            self.consumer_by_number(*number)
                .map_or(&[][..], |consumer| &*consumer.name)
        };
        self.by_name
            .binary_search_by(|number| name_of(number).cmp(name))
    }

    /// Returns a consumer's number, creating the consumer if absent.
    fn get_or_add_consumer(&mut self, name: &[u8], now_ms: u64) -> u32 {
        let position = match self.position_of(name) {
            Ok(position) => return self.by_name[position],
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
        self.by_name.insert(position, number as u32);
        self.name_bytes += name.len();
        number as u32
    }

    /// Bytes on the heap, estimated. O(1).
    pub fn heap_bytes(&self) -> usize {
        self.pending.heap_bytes()
            // Each consumer's copy of its pending ids.
            + self.pending.len() * size_of::<StreamId>()
            + self.consumers.capacity() * size_of::<Option<Consumer>>()
            + self.by_name.capacity() * size_of::<u32>()
            + self.name_bytes
            + (self.released.len() + self.wide_counts.len()) * TREE_ENTRY_BYTES
    }

    /// The number of separately serializable parts: the header, each consumer and each pending entry.
    pub(super) fn part_count(&self) -> usize {
        1 + self.by_name.len() + self.pending.len()
    }

    /// Serializes a range of the parts that [`Self::part_count`] counts.
    pub(super) fn write_parts(&self, parts: Range<usize>, out: &mut Vec<u8>) {
        if parts.start == 0 {
            self.last_id.serialize(out);
            out.extend_from_slice(&self.entries_read.unwrap_or(NONE_SENTINEL).to_le_bytes());
            put_count(self.by_name.len(), out);
            put_count(self.pending.len(), out);
        }
        let consumers = 1..1 + self.by_name.len();
        let within = |from: &Range<usize>| {
            let start = parts.start.clamp(from.start, from.end) - from.start;
            let end = parts.end.clamp(from.start, from.end) - from.start;
            (start, end - start)
        };
        let (skipped, taken) = within(&consumers);
        for consumer in self.consumers().skip(skipped).take(taken) {
            put_field(&consumer.name, out);
            out.extend_from_slice(&consumer.seen_ms.to_le_bytes());
            out.extend_from_slice(&consumer.active_ms.unwrap_or(NONE_SENTINEL).to_le_bytes());
        }
        // Consumers are serialized by their position in name order, which is the same on every replica.
        let mut positions = vec![0; self.consumers.len()];
        for (position, number) in (0u32..).zip(&self.by_name) {
            positions[*number as usize] = position;
        }
        let (skipped, taken) = within(&(consumers.end..self.part_count()));
        for stored in self.pending.iter().skip(skipped).take(taken) {
            let wide = self.wide_count(stored);
            let position = positions
                .get(stored.consumer as usize)
                .unwrap_or(&NO_CONSUMER);
            let position = position | wide.map_or(0, |_| WIDE_COUNT_FLAG);
            stored.id.serialize(out);
            out.extend_from_slice(&stored.time_or_sequence.to_le_bytes());
            out.extend_from_slice(&stored.delivery_count.to_le_bytes());
            out.extend_from_slice(&position.to_le_bytes());
            if let Some(count) = wide {
                out.extend_from_slice(&count.to_le_bytes());
            }
        }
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
            if group.position_of(name) != Err(number as usize) {
                return Err(DeserializeError("stream consumers out of order"));
            }
            group.get_or_add_consumer(name, seen_ms);
            if let Some(Some(consumer)) = group.consumers.last_mut() {
                consumer.active_ms = active_ms;
            }
        }
        for _ in 0..pending {
            let (id, time_or_sequence) = (StreamId::deserialize(reader)?, reader.u64()?);
            let (narrow, position) = (reader.u32()?, reader.u32()?);
            let deliveries = match position & WIDE_COUNT_FLAG {
                0 => narrow.into(),
                _ => reader.u64()?,
            };
            let number = position & !WIDE_COUNT_FLAG;
            let is_known = match number {
                NO_CONSUMER => !group.released.contains_key(&time_or_sequence),
                _ => number < consumers,
            };
            if !is_known || group.pending.last().is_some_and(|last| last.id >= id) {
                return Err(DeserializeError("invalid pending stream entry"));
            }
            group.store(id, time_or_sequence, deliveries, number);
        }
        Ok(group)
    }
}
