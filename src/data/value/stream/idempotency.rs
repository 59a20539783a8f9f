//! Tracks recent messages of idempotent producers (`XADD .. IDMP`) to detect duplicates.
//!
//! A producer tags each message (one `XADD`) with an idempotent id (iid). The stream maps the iid to the id of the
//! resulting entry, even after that entry is deleted. The idempotency *window* limits how long, and for how many
//! messages per producer, this mapping is kept.
//!
//! Invariants
//! - A producer's messages are dropped in arrival order: when they exceed the window's size, or when the time in the
//!   entry id is older than the window's duration.
//! - No clock is read here. Expired messages stay in memory until a write command passes the timestamp of its Raft log
//!   entry to [`IdempotencyState::expire`]. Until then, lookups skip them.
//! - Every producer has at least one message and a non-empty name.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use crate::data::value::encoding::IdempotencyWindow;
use crate::data::value::field::{ByteReader, DeserializeError, put_count, put_field};
use crate::data::value::parts::{Indivisible, NameMap, ValueSnapshot};
use crate::data::value::recording;

use super::{StreamEdit, StreamId};

/// The estimated memory per tracked message, excluding its iid.
const MESSAGE_OVERHEAD_BYTES: usize = 112;
/// The estimated memory per producer, including its first B-tree node and excluding its name.
const PRODUCER_OVERHEAD_BYTES: usize = 560;

#[derive(Debug, Clone, Default)]
struct Producer {
    /// Each iid with its entry id, oldest first.
    queue: VecDeque<(Arc<[u8]>, StreamId)>,
    entry_ids_by_iid: BTreeMap<Arc<[u8]>, StreamId>,
}

/// A producer's name, an iid and its entry id.
type Message<'m> = (&'m [u8], &'m [u8], StreamId);

impl Producer {
    /// The messages as they are serialized: only the first has the producer's name.
    fn serialized_messages<'p>(&'p self, name: &'p [u8]) -> impl Iterator<Item = Message<'p>> {
        let names = std::iter::once(name).chain(std::iter::repeat(&[][..]));
        let messages = names.zip(&self.queue);
        messages.map(|(name, (iid, id))| (name, &**iid, *id))
    }
}

fn serialize_message((name, iid, id): Message<'_>, out: &mut Vec<u8>) {
    put_field(name, out);
    put_field(iid, out);
    id.serialize(out);
}

/// A change of one producer's messages.
#[derive(Debug)]
pub enum MessageEdit {
    /// A message became the newest. Holds the position and the entry id that it had before, if it was known.
    Added(Option<(usize, StreamId)>),
    /// The oldest message was dropped.
    Dropped(Arc<[u8]>, StreamId),
}

/// A stream's deduplication state for idempotent producers.
#[derive(Debug, Clone)]
pub struct IdempotencyState {
    window: IdempotencyWindow,
    /// The number of messages ever recorded.
    pub added_count: u64,
    pub duplicate_count: u64,
    producers: NameMap<Producer>,
    /// The producers, ordered by the time of their oldest message.
    producers_by_age: BTreeSet<(u64, Arc<[u8]>)>,
    message_count: usize,
    /// The total length of all producers' names and iids.
    name_and_iid_bytes: usize,
}

impl IdempotencyState {
    pub fn new(window: IdempotencyWindow) -> IdempotencyState {
        IdempotencyState {
            window,
            added_count: 0,
            duplicate_count: 0,
            producers: NameMap::default(),
            producers_by_age: BTreeSet::new(),
            message_count: 0,
            name_and_iid_bytes: 0,
        }
    }

    pub fn window(&self) -> IdempotencyWindow {
        self.window
    }

    /// Whether this is the default state, which need not be stored.
    pub fn is_default(&self) -> bool {
        let is_unused =
            self.message_count == 0 && self.added_count == 0 && self.duplicate_count == 0;
        is_unused && self.window == IdempotencyWindow::DEFAULT
    }

    /// Sets the window. If it differs from the current one, all tracked messages are dropped, as in Redis.
    pub fn set_window(&mut self, window: IdempotencyWindow) {
        if window != self.window {
            let empty = IdempotencyState {
                added_count: self.added_count,
                duplicate_count: self.duplicate_count,
                ..IdempotencyState::new(window)
            };
            let old = std::mem::replace(self, empty);
            recording::record_part(|| StreamEdit::Idempotency(old.into()));
        }
    }

    /// The entry id of a message, unless it has expired by `now_ms`. O(log n + expired messages of the producer).
    pub fn find(&self, producer: &[u8], iid: &[u8], now_ms: u64) -> Option<StreamId> {
        let producer = self.producers.get(producer)?;
        let id = *producer.entry_ids_by_iid.get(iid)?;
        let mut expired = self.expired_iids(producer, now_ms);
        (!expired.any(|other| other == iid)).then_some(id)
    }

    /// The numbers of producers and messages tracked at `now_ms`. O(expired messages).
    pub fn tracked_counts(&self, now_ms: u64) -> (usize, usize) {
        let (mut producers, mut messages) = (self.producers.len(), self.message_count);
        let oldest = self.producers_by_age.iter();
        for (_, name) in oldest.take_while(|(ms, _)| self.window.has_expired(*ms, now_ms)) {
            let producer = &self.producers[name];
            let expired = self.expired_iids(producer, now_ms).count();
            producers -= usize::from(expired == producer.queue.len());
            messages -= expired;
        }
        (producers, messages)
    }

    /// Records a message as the producer's newest, even if its iid is already known. O(log n).
    ///
    /// # Panics
    /// The producer's name is empty. Callers must check that.
    pub fn record(&mut self, producer: &[u8], iid: &[u8], id: StreamId) {
        assert!(!producer.is_empty(), "the producer's name is empty");
        let (name, mut producer) = self.take_producer(producer);
        let iid: Arc<[u8]> = iid.into();
        let known = producer.entry_ids_by_iid.insert(iid.clone(), id);
        recording::record_part(|| {
            let position = || producer.queue.iter().position(|(other, _)| *other == iid);
            let before = known.and_then(|id| Some((position()?, id)));
            StreamEdit::Message(name.clone(), MessageEdit::Added(before))
        });
        if known.is_some() {
            producer.queue.retain(|(other, _)| *other != iid);
        } else {
            self.message_count += 1;
            self.name_and_iid_bytes += iid.len();
        }
        producer.queue.push_back((iid, id));
        if producer.queue.len() > self.window.messages_max as usize {
            self.drop_oldest_message(&name, &mut producer);
        }
        self.put_producer(name, producer);
        self.added_count = self.added_count.saturating_add(1);
    }

    /// Frees the messages that have expired by `now_ms`. O(log n) for each.
    pub fn expire(&mut self, now_ms: u64) {
        while let Some((ms, name)) = self.producers_by_age.first()
            && self.window.has_expired(*ms, now_ms)
        {
            let (name, mut producer) = self.take_producer(&name.clone());
            for _ in 0..self.expired_iids(&producer, now_ms).count() {
                self.drop_oldest_message(&name, &mut producer);
            }
            self.put_producer(name, producer);
        }
    }

    /// Each producer with its messages, oldest message first. Includes expired messages that are not yet freed.
    pub fn producers(
        &self,
    ) -> impl ExactSizeIterator<Item = (&[u8], impl ExactSizeIterator<Item = (&[u8], StreamId)>)>
    {
        self.producers.iter().map(|(name, producer)| {
            let messages = producer.queue.iter();
            (&**name, messages.map(|(iid, id)| (&**iid, *id)))
        })
    }

    fn expired_iids<'p>(
        &self,
        producer: &'p Producer,
        now_ms: u64,
    ) -> impl Iterator<Item = &'p [u8]> + use<'p> {
        let (window, messages) = (self.window, producer.queue.iter());
        let expired = messages.take_while(move |(_, id)| window.has_expired(id.ms, now_ms));
        expired.map(|(iid, _)| &**iid)
    }

    /// Removes a producer so that it can be modified, or creates an empty one.
    fn take_producer(&mut self, name: &[u8]) -> (Arc<[u8]>, Producer) {
        let taken = self
            .producers
            .update(name, |producers| producers.remove_entry(name));
        let Some((name, producer)) = taken else {
            return (name.into(), Producer::default());
        };
        if let Some((_, oldest)) = producer.queue.front() {
            self.producers_by_age.remove(&(oldest.ms, name.clone()));
        }
        self.name_and_iid_bytes -= name.len();
        (name, producer)
    }

    /// Puts a producer back, unless it has no messages left.
    fn put_producer(&mut self, name: Arc<[u8]>, producer: Producer) {
        if let Some((_, oldest)) = producer.queue.front() {
            self.name_and_iid_bytes += name.len();
            self.producers_by_age.insert((oldest.ms, name.clone()));
            self.producers
                .update(&name, |producers| producers.insert(name.clone(), producer));
        }
    }

    fn drop_oldest_message(&mut self, name: &Arc<[u8]>, producer: &mut Producer) {
        if let Some((iid, id)) = producer.queue.pop_front() {
            self.forget_message(producer, &iid);
            recording::record_part(|| {
                StreamEdit::Message(name.clone(), MessageEdit::Dropped(iid, id))
            });
        }
    }

    fn forget_message(&mut self, producer: &mut Producer, iid: &[u8]) {
        producer.entry_ids_by_iid.remove(iid);
        self.message_count -= 1;
        self.name_and_iid_bytes -= iid.len();
    }

    pub(super) fn undo(&mut self, producer: &[u8], edit: MessageEdit) {
        let (name, mut producer) = self.take_producer(producer);
        let restored = match edit {
            MessageEdit::Dropped(iid, id) => Some((0, iid, id)),
            MessageEdit::Added(before) => {
                let (iid, _) = producer.queue.pop_back().expect("the added message");
                self.forget_message(&mut producer, &iid);
                before.map(|(position, id)| (position, iid, id))
            }
        };
        if let Some((position, iid, id)) = restored {
            self.message_count += 1;
            self.name_and_iid_bytes += iid.len();
            producer.entry_ids_by_iid.insert(iid.clone(), id);
            producer.queue.insert(position, (iid, id));
        }
        self.put_producer(name, producer);
    }

    /// Bytes on the heap, estimated. O(1).
    pub(super) fn heap_bytes(&self) -> usize {
        size_of::<IdempotencyState>()
            + self.producers.len() * PRODUCER_OVERHEAD_BYTES
            + self.message_count * MESSAGE_OVERHEAD_BYTES
            + self.name_and_iid_bytes
    }

    /// The number of items in the serialized state: the header and each message.
    pub(super) fn serialized_item_count(&self) -> usize {
        1 + self.message_count
    }

    /// Serializes a range of the items that [`Self::serialized_item_count`] counts, so that a large state can be
    /// sampled.
    pub(super) fn serialize_items(&self, items: Range<usize>, out: &mut Vec<u8>) {
        if items.start == 0 {
            out.extend_from_slice(&self.window.duration_s.to_le_bytes());
            out.extend_from_slice(&self.window.messages_max.to_le_bytes());
            out.extend_from_slice(&self.added_count.to_le_bytes());
            out.extend_from_slice(&self.duplicate_count.to_le_bytes());
            put_count(self.message_count, out);
        }
        let producers = self.producers.iter();
        let all = producers.flat_map(|(name, producer)| producer.serialized_messages(name));
        let wanted = all.take(items.end.saturating_sub(1));
        for message in wanted.skip(items.start.saturating_sub(1)) {
            serialize_message(message, out);
        }
    }

    pub(super) fn add_to_snapshot(
        &mut self,
        snapshot: &mut ValueSnapshot,
    ) -> Result<(), Indivisible> {
        self.serialize_items(0..1, snapshot.literal());
        let bytes = self.heap_bytes();
        self.producers
            .add_to_snapshot(snapshot, bytes, |name, producer, out| {
                let messages = producer.serialized_messages(name);
                messages.for_each(|message| serialize_message(message, out));
            })
    }

    /// # Errors
    /// The first message has no producer, or a producer has duplicate or too many iids.
    pub(super) fn deserialize(
        reader: &mut ByteReader<'_>,
    ) -> Result<IdempotencyState, DeserializeError> {
        let mut idempotency = IdempotencyState::new(IdempotencyWindow {
            duration_s: reader.u32()?,
            messages_max: reader.u32()?,
        });
        let counters = (reader.u64()?, reader.u64()?);
        let (messages, mut producer) = (reader.u32()?, &[][..]);
        for _ in 0..messages {
            producer = match reader.field()? {
                [] if producer.is_empty() => {
                    return Err(DeserializeError("message without a producer"));
                }
                [] => producer,
                name => name,
            };
            idempotency.record(producer, reader.field()?, StreamId::deserialize(reader)?);
        }
        if idempotency.message_count != messages as usize {
            return Err(DeserializeError(
                "repeated or surplus messages of a producer",
            ));
        }
        (idempotency.added_count, idempotency.duplicate_count) = counters;
        Ok(idempotency)
    }
}
