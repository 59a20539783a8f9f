//! A consumer group and its pending entries list (PEL).
//!
//! A pending entry is a 32-byte record, sorted by id; its consumer also lists the id. Records refer to consumers by
//! number. These numbers are internal and may differ between replicas.
//!
//! An entry that `XNACK` has released is pending without a consumer, and is claimed before all others. A
//! delivery count that does not fit into a record's 32 bits is kept in a map beside the records.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::data::value::field::{ImageError, ImageReader, put_count, put_field};

use super::by_id::{ById, Record};
use super::{StreamId, StreamRules};

/// Stands for "unknown" and "never" in an image.
const NONE: u64 = u64::MAX;

/// The consumer number of a released entry, in memory and in an image.
const UNOWNED: u32 = u32::MAX >> 1;

/// Set in the consumer number of an image where a 64-bit delivery count follows.
const WIDE: u32 = !UNOWNED;

/// Estimated bytes of an entry in one of a group's B-trees.
const TREE_ENTRY_BYTES: usize = 48;

/// An entry that was delivered and not acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pending {
    pub id: StreamId,
    /// When it was last delivered; 0 if it was released since.
    pub delivered_ms: u64,
    /// The delivery count.
    pub deliveries: u64,
    consumer: u32,
}

impl Pending {
    /// Whether `XNACK` has taken it from its consumer.
    pub fn is_released(&self) -> bool {
        self.consumer == UNOWNED
    }

    /// Whether it has been idle for at least `idle_ms`. A released entry always has.
    pub fn is_idle_for(&self, idle_ms: u64, now_ms: u64) -> bool {
        self.is_released() || now_ms.saturating_sub(self.delivered_ms) >= idle_ms
    }
}

/// A pending entry as it is stored.
#[derive(Debug, Clone, Copy)]
struct Stored {
    id: StreamId,
    /// The delivery time, or the key in [`Group::released`] of a released entry.
    stamp: u64,
    /// `u32::MAX` where [`Group::wide_counts`] has the count.
    deliveries: u32,
    consumer: u32,
}

impl Record for Stored {
    #[inline]
    fn id(&self) -> StreamId {
        self.id
    }

    #[inline]
    fn since_ms(&self) -> u64 {
        match self.consumer {
            UNOWNED => u64::MAX,
            _ => self.stamp,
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
    pending: ById<StreamId>,
}

impl Consumer {
    /// The number of its pending entries.
    pub fn pending(&self) -> usize {
        self.pending.len()
    }
}

#[derive(Debug, Clone, Default)]
pub struct Group {
    /// The last delivered id, unless overridden by `XGROUP SETID`.
    pub last_id: StreamId,
    /// The number of entries added to the stream up to `last_id`, if known.
    pub entries_read: Option<u64>,
    pending: ById<Stored>,
    /// Released entries in the order of their release.
    released: BTreeMap<u64, StreamId>,
    /// Delivery counts above `u32::MAX`.
    wide_counts: BTreeMap<StreamId, u64>,
    /// Indexed by consumer number. No pending entry refers to an empty slot.
    consumers: Vec<Option<Consumer>>,
    /// Consumer numbers, sorted by name.
    order: Vec<u32>,
    /// Bytes of all names.
    name_bytes: usize,
}

impl Group {
    /// An empty group that has read up to `last_id`.
    pub fn new(last_id: StreamId, entries_read: Option<u64>) -> Group {
        Group {
            last_id,
            entries_read,
            ..Group::default()
        }
    }

    /// How many entries are pending.
    pub fn pending(&self) -> usize {
        self.pending.len()
    }

    /// The pending entries from this id on.
    pub fn pending_from(&self, id: StreamId) -> impl Iterator<Item = Pending> {
        self.pending.from(id).map(|stored| self.unpack(stored))
    }

    /// One consumer's pending entries from `id` on.
    pub fn pending_of(&self, consumer: &Consumer, id: StreamId) -> impl Iterator<Item = Pending> {
        let ids = consumer.pending.from(id);
        ids.filter_map(|id| self.pending_at(id))
    }

    /// The lowest and highest pending id.
    pub fn pending_bounds(&self) -> Option<(StreamId, StreamId)> {
        let ends = self.pending.first().zip(self.pending.last());
        ends.map(|(first, last)| (first.id, last.id))
    }

    pub fn pending_at(&self, id: StreamId) -> Option<Pending> {
        self.pending.get(id).map(|stored| self.unpack(stored))
    }

    /// The released entries, in the order in which they are claimed.
    pub fn released(&self) -> impl ExactSizeIterator<Item = StreamId> {
        self.released.values().copied()
    }

    /// Returns up to `limit` entries delivered at or before `until_ms`: released ones first, then the oldest.
    pub fn oldest_pending(&mut self, until_ms: u64, limit: usize) -> Vec<Pending> {
        let released = self.released().take(limit);
        let mut found: Vec<Pending> = released.filter_map(|id| self.pending_at(id)).collect();
        let owned = self.pending.oldest(until_ms, limit - found.len());
        found.extend(owned.into_iter().map(|stored| self.unpack(stored)));
        found
    }

    /// A lower bound on the pending entries' delivery times. `None` if nothing is pending.
    pub fn pending_since_ms(&self) -> Option<u64> {
        match self.released.is_empty() {
            true => self.pending.since_ms(),
            false => Some(0),
        }
    }

    /// The name of a pending entry's consumer; empty if it was released.
    pub fn consumer_of(&self, pending: Pending) -> &[u8] {
        let consumer = self.consumer_by_number(pending.consumer);
        consumer.map_or(&[], |consumer| &*consumer.name)
    }

    /// The consumers, sorted by name.
    pub fn consumers(&self) -> impl Iterator<Item = &Consumer> {
        let numbers = self.order.iter();
        numbers.filter_map(|number| self.consumer_by_number(*number))
    }

    pub fn consumer_count(&self) -> usize {
        self.order.len()
    }

    pub fn consumer(&self, name: &[u8]) -> Option<&Consumer> {
        let position = self.position_of(name).ok()?;
        self.consumer_by_number(self.order[position])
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
    pub fn set_active(&mut self, name: &[u8], active_ms: Option<u64>) {
        let number = self
            .position_of(name)
            .map(|position| self.order[position] as usize);
        if let Ok(Some(Some(consumer))) = number.map(|number| self.consumers.get_mut(number)) {
            consumer.active_ms = active_ms;
        }
    }

    /// Removes a consumer and its pending entries. Returns their number, or `None` if there is no such consumer.
    pub fn remove_consumer(&mut self, name: &[u8]) -> Option<usize> {
        let position = self.position_of(name).ok()?;
        let number = self.order.remove(position);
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

    /// Makes an entry pending without a consumer, after all that were released before.
    pub fn release(&mut self, id: StreamId, deliveries: u64) {
        let last = self.released.last_key_value();
        let sequence = last.map_or(0, |(last, _)| last.saturating_add(1));
        self.store(id, sequence, deliveries, UNOWNED);
    }

    /// Records another delivery of a pending entry to its current owner.
    pub fn redeliver(&mut self, id: StreamId, now_ms: u64, rules: StreamRules) {
        if let Some(pending) = self.pending_at(id).filter(|one| !one.is_released()) {
            let deliveries = rules.capped(pending.deliveries.saturating_add(1));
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
    fn store(&mut self, id: StreamId, stamp: u64, deliveries: u64, number: u32) {
        let before = self.pending.get(id);
        if let Some(before) = before {
            self.unlink(before, Some(number));
        }
        let narrow = u32::try_from(deliveries).unwrap_or_else(|_| {
            self.wide_counts.insert(id, deliveries);
            u32::MAX
        });
        self.pending.insert(Stored {
            id,
            stamp,
            deliveries: narrow,
            consumer: number,
        });
        if number == UNOWNED {
            self.released.insert(stamp, id);
        } else if before.is_none_or(|before| before.consumer != number)
            && let Some(consumer) = &mut self.consumers[number as usize]
        {
            consumer.pending.insert(id);
        }
    }

    /// Removes a record from the secondary indexes. Its consumer keeps the id if it is also the `next` owner.
    fn unlink(&mut self, stored: Stored, next: Option<u32>) {
        if stored.deliveries == u32::MAX {
            self.wide_counts.remove(&stored.id);
        }
        if stored.consumer == UNOWNED {
            self.released.remove(&stored.stamp);
        } else if next != Some(stored.consumer)
            && let Some(consumer) = &mut self.consumers[stored.consumer as usize]
        {
            consumer.pending.remove(stored.id);
        }
    }

    fn wide_count(&self, stored: Stored) -> Option<u64> {
        let may_be_wide = stored.deliveries == u32::MAX;
        may_be_wide.then(|| self.wide_counts.get(&stored.id).copied())?
    }

    fn unpack(&self, stored: Stored) -> Pending {
        Pending {
            id: stored.id,
            delivered_ms: match stored.consumer {
                UNOWNED => 0,
                _ => stored.stamp,
            },
            deliveries: self.wide_count(stored).unwrap_or(stored.deliveries.into()),
            consumer: stored.consumer,
        }
    }

    fn consumer_by_number(&self, number: u32) -> Option<&Consumer> {
        self.consumers.get(number as usize)?.as_ref()
    }

    /// Binary-searches `order` for a consumer name.
    fn position_of(&self, name: &[u8]) -> Result<usize, usize> {
        let name_of = |number: &u32| {
            self.consumer_by_number(*number)
                .map_or(&[][..], |one| &*one.name)
        };
        self.order
            .binary_search_by(|number| name_of(number).cmp(name))
    }

    /// Returns a consumer's number, creating the consumer if absent.
    fn get_or_add_consumer(&mut self, name: &[u8], now_ms: u64) -> u32 {
        let position = match self.position_of(name) {
            Ok(position) => return self.order[position],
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
            pending: ById::default(),
        });
        self.order.insert(position, number as u32);
        self.name_bytes += name.len();
        number as u32
    }

    /// Bytes on the heap, estimated. O(1).
    pub fn heap_bytes(&self) -> usize {
        self.pending.heap_bytes()
            // Each consumer's copy of its pending ids.
            + self.pending.len() * size_of::<StreamId>()
            + self.consumers.capacity() * size_of::<Option<Consumer>>()
            + self.order.capacity() * size_of::<u32>()
            + self.name_bytes
            + (self.released.len() + self.wide_counts.len()) * TREE_ENTRY_BYTES
    }

    /// The number of parts in the group's image: a header, the consumers and the pending entries.
    pub(super) fn parts(&self) -> usize {
        1 + self.order.len() + self.pending.len()
    }

    /// Appends a range of the image's parts.
    pub(super) fn write_parts(&self, parts: Range<usize>, out: &mut Vec<u8>) {
        if parts.start == 0 {
            self.last_id.write_image(out);
            out.extend_from_slice(&self.entries_read.unwrap_or(NONE).to_le_bytes());
            put_count(self.order.len(), out);
            put_count(self.pending.len(), out);
        }
        let consumers = 1..1 + self.order.len();
        let within = |from: &Range<usize>| {
            let start = parts.start.clamp(from.start, from.end) - from.start;
            let end = parts.end.clamp(from.start, from.end) - from.start;
            (start, end - start)
        };
        let (skipped, taken) = within(&consumers);
        for consumer in self.consumers().skip(skipped).take(taken) {
            put_field(&consumer.name, out);
            out.extend_from_slice(&consumer.seen_ms.to_le_bytes());
            out.extend_from_slice(&consumer.active_ms.unwrap_or(NONE).to_le_bytes());
        }
        // Images identify consumers by their position in name order, which is the same on every replica.
        let mut positions = vec![0; self.consumers.len()];
        for (position, number) in (0u32..).zip(&self.order) {
            positions[*number as usize] = position;
        }
        let (skipped, taken) = within(&(consumers.end..self.parts()));
        for stored in self.pending.iter().skip(skipped).take(taken) {
            let wide = self.wide_count(stored);
            let position = positions.get(stored.consumer as usize).unwrap_or(&UNOWNED);
            let position = position | wide.map_or(0, |_| WIDE);
            stored.id.write_image(out);
            out.extend_from_slice(&stored.stamp.to_le_bytes());
            out.extend_from_slice(&stored.deliveries.to_le_bytes());
            out.extend_from_slice(&position.to_le_bytes());
            if let Some(count) = wide {
                out.extend_from_slice(&count.to_le_bytes());
            }
        }
    }

    /// # Errors
    /// Names or ids are out of order, or a pending entry has an unknown consumer.
    pub(super) fn read_image(reader: &mut ImageReader<'_>) -> Result<Group, ImageError> {
        let known = |number: u64| Some(number).filter(|number| *number != NONE);
        let mut group = Group {
            last_id: StreamId::read_image(reader)?,
            entries_read: known(reader.u64()?),
            ..Group::default()
        };
        let (consumers, pending) = (reader.u32()?, reader.u32()?);
        for number in 0..consumers {
            let name = reader.field()?;
            let (seen_ms, active_ms) = (reader.u64()?, known(reader.u64()?));
            if group.position_of(name) != Err(number as usize) {
                return Err(ImageError("stream consumers out of order"));
            }
            group.get_or_add_consumer(name, seen_ms);
            if let Some(Some(consumer)) = group.consumers.last_mut() {
                consumer.active_ms = active_ms;
            }
        }
        for _ in 0..pending {
            let (id, stamp) = (StreamId::read_image(reader)?, reader.u64()?);
            let (narrow, position) = (reader.u32()?, reader.u32()?);
            let deliveries = match position & WIDE {
                0 => narrow.into(),
                _ => reader.u64()?,
            };
            let number = position & !WIDE;
            let is_known = match number {
                UNOWNED => !group.released.contains_key(&stamp),
                _ => number < consumers,
            };
            if !is_known || group.pending.last().is_some_and(|last| last.id >= id) {
                return Err(ImageError("invalid pending stream entry"));
            }
            group.store(id, stamp, deliveries, number);
        }
        Ok(group)
    }
}
