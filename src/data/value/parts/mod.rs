//! Serializes a large value in *parts*, as it was at one moment, while commands go on changing it.
//!
//! A part is a numbered range of the value's serialized form (`serialize.rs`). Concatenated in the order of their
//! numbers, the parts give that form. They are produced in any order: a [`ValueSnapshot`] walks the value a slice at a
//! time, and a command that is about to change an unwritten part first saves that part to the [`PartSink`].
//!
//! Every container that can grow large is a [`CopyOnWrite`], which the snapshot shares with the value. So the snapshot
//! does not need the key: the value may be renamed, moved to another shard, converted to its packed form or deleted.
//!
//! | container | holds | a part is |
//! |---|---|---|
//! | [`Sequence`] | members of a set, hash or sorted set; bytes of a string, JSON document or Bloom filter | a range of positions |
//! | [`Pages`] | nodes of a list; blocks and pending entries of a stream | a page |
//! | [`NameMap`] | expiries of hash fields; idempotent producers | some of the items |
//!
//! Sequences and pages also report their changes to a slot move that copies them (`changes.rs`).
//!
//! Invariants
//! - Every part is written exactly once. Parts are numbered from 1, without gaps.
//! - A snapshot changes no reply, memory figure or iteration order of the value, since replicas take snapshots at
//!   different times.

mod changes;
mod copy_on_write;
mod name_map;
mod pages;
pub(super) mod record;
mod sequence;

#[cfg(test)]
pub(super) mod tests;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::base::sync::Mutex;
use crate::rt::memory::ExemptBytes;

pub(super) use changes::{ChangeTracker, Changes, Splice, Trackable};
use copy_on_write::CopyOnWrite;
pub(super) use name_map::NameMap;
pub(super) use pages::Pages;
pub(super) use sequence::Sequence;

/// Collects the parts that commands save for the value snapshots of one database. A value that has moved to another
/// shard saves its parts from that shard's thread.
#[derive(Default)]
pub struct PartSink {
    /// Chunk records, without the chunk's header.
    records: Mutex<Vec<u8>>,
    saved_bytes: AtomicUsize,
    retained_bytes: AtomicUsize,
}

impl PartSink {
    /// The size of the saved parts.
    pub fn saved_bytes(&self) -> usize {
        self.saved_bytes.load(Relaxed)
    }

    /// The estimated size of the deleted data that only snapshots keep in memory.
    pub fn retained_bytes(&self) -> usize {
        self.retained_bytes.load(Relaxed)
    }

    /// Moves the saved parts to the chunk `out`.
    pub fn drain_into(&self, out: &mut Vec<u8>) {
        let mut records = self.records.lock();
        out.append(&mut records);
        self.saved_bytes.store(0, Relaxed);
    }
}

/// Writes the parts of one container as chunk records.
struct PartWriter {
    value_id: u64,
    sink: Arc<PartSink>,
    /// The container's estimated size when the snapshot started.
    content_bytes: usize,
    retained_bytes: usize,
    /// The sum of `retained_bytes` over the value's containers.
    value_retained_bytes: Arc<AtomicUsize>,
    /// Evicting other keys would not free the retained memory any sooner.
    exempt: ExemptBytes,
}

impl PartWriter {
    fn write(&self, number: u32, out: &mut Vec<u8>, serialize: impl FnOnce(&mut Vec<u8>)) {
        record::put_value_part(out, self.value_id, number, serialize);
    }

    /// Writes a part to the sink.
    fn save(&self, number: u32, serialize: impl FnOnce(&mut Vec<u8>)) {
        let mut records = self.sink.records.lock();
        self.write(number, &mut records, serialize);
        self.sink.saved_bytes.store(records.len(), Relaxed);
    }

    /// Records that the value has given up `bytes` of the container, which the snapshot still needs.
    fn retain(&mut self, bytes: usize) {
        let total = self.retained_bytes.saturating_add(bytes);
        self.set_retained_bytes(total.min(self.content_bytes));
        self.exempt.set(self.retained_bytes as u64);
    }

    /// Records that `bytes` of what was retained are written and freed.
    fn release(&mut self, bytes: usize) {
        let bytes = bytes.min(self.retained_bytes);
        self.content_bytes -= bytes;
        self.set_retained_bytes(self.retained_bytes - bytes);
        self.exempt.set(self.retained_bytes as u64);
    }

    fn set_retained_bytes(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.retained_bytes, bytes);
        for sum in [&self.sink.retained_bytes, &self.value_retained_bytes] {
            sum.fetch_add(bytes.wrapping_sub(before), Relaxed);
        }
    }
}

impl Drop for PartWriter {
    fn drop(&mut self) {
        self.set_retained_bytes(0);
    }
}

/// A run of consecutive parts.
trait Section: Send {
    /// Writes parts until `out` has `limit` bytes. Once all are written, returns the number after the last one.
    fn write(&mut self, limit: usize, out: &mut Vec<u8>) -> Option<u32>;
}

/// A part that was serialized when the snapshot started, such as a collection's header.
struct Literal {
    value_id: u64,
    number: u32,
    bytes: Vec<u8>,
}

impl Section for Literal {
    fn write(&mut self, _: usize, out: &mut Vec<u8>) -> Option<u32> {
        let serialize = |out: &mut Vec<u8>| out.append(&mut self.bytes);
        record::put_value_part(out, self.value_id, self.number, serialize);
        Some(self.number + 1)
    }
}

/// The value cannot be written in parts: it has no large container, or an abandoned snapshot still reads it.
#[derive(Debug)]
pub struct Indivisible;

/// The snapshot of one value. The value's `add_to_snapshot` method fills it, in the order of the serialized form.
pub struct ValueSnapshot {
    value_id: u64,
    sink: Arc<PartSink>,
    sections: VecDeque<Box<dyn Section>>,
    /// The bytes that follow the last section.
    literal: Vec<u8>,
    /// `None` after a section whose number of parts is not known in advance.
    next_number: Option<u32>,
    retained_bytes: Arc<AtomicUsize>,
}

impl ValueSnapshot {
    /// `value_id` must be unique within the checkpoint.
    pub fn new(value_id: u64, sink: Arc<PartSink>) -> ValueSnapshot {
        ValueSnapshot {
            value_id,
            sink,
            sections: VecDeque::new(),
            literal: Vec::new(),
            next_number: Some(1),
            retained_bytes: Arc::default(),
        }
    }

    /// The estimated size of the deleted data that only this snapshot keeps in memory.
    pub fn retained_bytes(&self) -> usize {
        self.retained_bytes.load(Relaxed)
    }

    /// The buffer for bytes that are serialized at once.
    pub(super) fn literal(&mut self) -> &mut Vec<u8> {
        &mut self.literal
    }

    /// Reserves `count` part numbers, or all remaining ones, and returns the first.
    fn reserve_numbers(&mut self, count: Option<usize>) -> u32 {
        self.end_literal();
        let first = self.next_number.expect("no section follows a name map");
        self.next_number = count.map(|count| first + count as u32);
        first
    }

    fn end_literal(&mut self) {
        if !self.literal.is_empty() {
            let bytes = std::mem::take(&mut self.literal);
            let (value_id, number) = (self.value_id, self.reserve_numbers(Some(1)));
            self.sections.push_back(Box::new(Literal {
                value_id,
                number,
                bytes,
            }));
        }
    }

    fn part_writer(&self, content_bytes: usize) -> PartWriter {
        PartWriter {
            value_id: self.value_id,
            sink: self.sink.clone(),
            content_bytes,
            retained_bytes: 0,
            value_retained_bytes: self.retained_bytes.clone(),
            exempt: ExemptBytes::default(),
        }
    }

    /// Writes parts until the chunk `out` has `limit` bytes. Returns true after the value's end record, which follows
    /// all its parts, including those in the sink.
    pub fn write(&mut self, limit: usize, out: &mut Vec<u8>) -> bool {
        self.end_literal();
        while out.len() < limit
            && let Some(section) = self.sections.front_mut()
            && let Some(end) = section.write(limit, out)
        {
            self.sections.pop_front();
            if self.sections.is_empty() {
                self.sink.drain_into(out);
                record::put_value_end(out, self.value_id, end - 1);
            }
        }
        self.sections.is_empty()
    }
}
