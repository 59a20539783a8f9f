//! The key changes and the messages of a script that can still be undone. Listeners get them when it has ended.
//!
//! A script may make millions of calls, so the events are encoded in one buffer, and those of a long loop are stored
//! once if they are equal. An event is its command's id, the shard, the arguments and the changes.

use std::hash::BuildHasher;

use hashbrown::HashTable;

use crate::base::limits::{HELD_EVENTS_UNSHARED_MAX, UNDO_IDLE_ITEMS_MAX};
use crate::data::value::{ByteReader, DeserializeError, Text};
use crate::net::resp::{Args, Span};

use super::change_sink::{Change, Event};

/// What one command has done on one shard. A message has no changes.
pub struct HeldEvent<'e> {
    pub command: u16,
    pub shard: usize,
    pub args: Args<'e>,
    pub changes: Vec<Change>,
}

#[derive(Debug, Default)]
pub struct HeldEvents {
    bytes: Vec<u8>,
    /// The end of each distinct event in `bytes`.
    ends: Vec<usize>,
    /// Indexes into `ends`, in the order of the events.
    order: Vec<u32>,
    /// Indexes into `ends`, by the hash of their event.
    shared: HashTable<u32>,
    hasher: foldhash::fast::RandomState,
    /// The kinds of change so far. A change is encoded with its index here.
    kinds: Vec<Event>,
}

fn put_count(count: usize, out: &mut Vec<u8>) {
    out.extend_from_slice(&(count as u32).to_le_bytes());
}

fn put_field(bytes: &[u8], out: &mut Vec<u8>) {
    put_count(bytes.len(), out);
    out.extend_from_slice(bytes);
}

fn event_at<'b>(bytes: &'b [u8], ends: &[usize], index: u32) -> &'b [u8] {
    let start = index.checked_sub(1).map_or(0, |last| ends[last as usize]);
    &bytes[start..ends[index as usize]]
}

impl HeldEvents {
    pub fn push<'a>(
        &mut self,
        (command, shard): (u16, usize),
        args: impl ExactSizeIterator<Item = &'a [u8]>,
        changes: &[Change],
    ) {
        let (start, out) = (self.bytes.len(), &mut self.bytes);
        out.extend_from_slice(&command.to_le_bytes());
        out.extend_from_slice(&(shard as u16).to_le_bytes());
        put_count(args.len(), out);
        args.for_each(|word| put_field(word, out));
        for change in changes {
            let known = self.kinds.iter().position(|kind| *kind == change.event);
            let kind = known.unwrap_or_else(|| {
                self.kinds.push(change.event);
                self.kinds.len() - 1
            });
            out.extend([kind as u8, change.db, change.has_new_type.into()]);
            put_field(&change.key.as_bytes(), out);
            put_count(change.fields.len(), out);
            for field in &change.fields {
                put_field(&field.as_bytes(), out);
            }
        }
        let index = self.ends.len() as u32;
        self.ends.push(self.bytes.len());
        let first = self.share(index);
        if first != index {
            self.ends.pop();
            self.bytes.truncate(start);
        }
        self.order.push(first);
    }

    /// The index of an earlier event that equals the one at `index`, or else `index`.
    fn share(&mut self, index: u32) -> u32 {
        if self.order.len() < HELD_EVENTS_UNSHARED_MAX {
            return index;
        }
        let event = |index: u32| event_at(&self.bytes, &self.ends, index);
        let hash = |index: &u32| self.hasher.hash_one(event(*index));
        let is_equal = |other: &u32| event(*other) == event(index);
        let entry = self.shared.entry(hash(&index), is_equal, hash);
        *entry.or_insert(index).get()
    }

    /// Passes the events to `release` in their order, and forgets them.
    pub fn drain(&mut self, mut release: impl FnMut(HeldEvent<'_>)) {
        let mut spans = Vec::new();
        for index in &self.order {
            let event = self.decode(event_at(&self.bytes, &self.ends, *index), &mut spans);
            release(event.expect("`push` has encoded the event"));
        }
        self.clear();
    }

    fn decode<'e>(
        &self,
        event: &'e [u8],
        spans: &'e mut Vec<Span>,
    ) -> Result<HeldEvent<'e>, DeserializeError> {
        let mut reader = ByteReader::new(event);
        let (command, shard) = (reader.u16()?, reader.u16()?.into());
        spans.clear();
        for _ in 0..reader.u32()? {
            let len = reader.field()?.len() as u32;
            let end = (event.len() - reader.rest().len()) as u32;
            let start = end - len;
            spans.push(Span { start, end });
        }
        let mut changes = Vec::new();
        while let Ok(kind) = reader.byte() {
            let (db, has_new_type) = (reader.byte()?, reader.byte()? != 0);
            let key = Text::from_bytes(reader.field()?);
            let fields = (0..reader.u32()?).map(|_| reader.field().map(Text::from_bytes));
            changes.push(Change {
                db,
                key,
                event: self.kinds[usize::from(kind)],
                has_new_type,
                fields: fields.collect::<Result<_, _>>()?,
            });
        }
        Ok(HeldEvent {
            command,
            shard,
            args: Args::new(event, spans),
            changes,
        })
    }

    pub(super) fn clear(&mut self) {
        /// The size of a typical event.
        const EVENT_BYTES: usize = 128;
        if self.order.len() > UNDO_IDLE_ITEMS_MAX
            || self.bytes.len() > UNDO_IDLE_ITEMS_MAX * EVENT_BYTES
        {
            return *self = HeldEvents::default();
        }
        self.bytes.clear();
        self.ends.clear();
        self.order.clear();
    }
}

const _: () = assert!(
    UNDO_IDLE_ITEMS_MAX < HELD_EVENTS_UNSHARED_MAX,
    "`clear` drops the shared events together with the buffers"
);
