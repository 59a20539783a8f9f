//! Encodes values in the RDB types that the loading server supports.

use std::ops::{Deref, DerefMut};

use crate::data::value::{
    ConsumerGroup, Hash, IdempotencyState, IdempotencyWindow, Member, Stream, StreamEntry,
    StreamId, StringRef, ValueRef,
};

use super::bloom::write_bloom;
use super::custom::write_custom;
use super::json::write_json;
use super::lzf::Compressor;
use super::module::MODULE_TYPE;
use super::packed::ListpackWriter;
use super::reader::{put_length, put_number, put_string};
use super::receiver::TargetServer;

pub(super) const STRING: u8 = 0;
pub(super) const LIST: u8 = 1;
pub(super) const SET: u8 = 2;
pub(super) const HASH: u8 = 4;
pub(super) const SORTED_SET: u8 = 5;
pub(super) const STREAM: u8 = 15;

/// The stream types of Redis 7.0, 7.2 and 8.6, which successively add counters, consumers' active times and idempotent
/// producers.
pub(super) const STREAM_LISTPACKS_2: u8 = 19;
pub(super) const STREAM_LISTPACKS_3: u8 = 21;
pub(super) const STREAM_LISTPACKS_4: u8 = 26;

/// The stream type of Redis 8.8, which adds released entries: pending entries without a consumer (`XNACK`).
pub(super) const STREAM_LISTPACKS_5: u8 = 27;

/// A hash with expiring fields, from Redis 7.4 on.
pub(super) const HASH_METADATA: u8 = 24;

/// A hash with expiring fields in Valkey 9.
pub(super) const VALKEY_EXPIRING_HASH: u8 = 22;

/// Entry and byte limits of a stream's listpack: Redis' defaults.
const STREAM_NODE_ENTRIES_MAX: usize = 100;
const STREAM_NODE_BYTES_MAX: usize = 4096;

/// A stream entry's flag: the entry uses its listpack's shared field names.
const FLAG_SAME_FIELDS: i64 = 2;

const STREAM_ID_BYTES: usize = 16;

/// As in Redis, a string of at least this length is compressed if that saves at least `COMPRESSION_SAVING_MIN` bytes.
const COMPRESS_LEN_MIN: usize = 21;
const COMPRESSION_SAVING_MIN: usize = 4;

/// The first byte of a compressed string.
const LZF_PREFIX: u8 = 0xC3;

/// Selects the RDB types in which a value is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RdbFormat {
    /// Readable by Valkey, and by Redis 5 and later. Omits a stream's entry counters and its consumers' active times.
    Redis5,
    /// Readable by quorate, and by Redis 7.2 and later.
    Redis72,
    /// The oldest type that preserves as much of the value's state as this server supports; see
    /// [`TargetServer::report_losses`]. In types before Redis 8.8, released stream entries (`XNACK`) are assigned to a
    /// consumer with an empty name.
    ForServer(TargetServer),
}

/// An output buffer with optional string compression.
pub(super) struct RdbOutput<'o> {
    pub bytes: &'o mut Vec<u8>,
    /// `None` disables compression.
    pub compressor: Option<&'o mut Compressor>,
}

impl Deref for RdbOutput<'_> {
    type Target = Vec<u8>;

    fn deref(&self) -> &Vec<u8> {
        self.bytes
    }
}

impl DerefMut for RdbOutput<'_> {
    fn deref_mut(&mut self) -> &mut Vec<u8> {
        self.bytes
    }
}

impl RdbOutput<'_> {
    /// Appends a string in its shortest encoding.
    #[inline]
    pub fn write_string(&mut self, text: &[u8]) {
        match &mut self.compressor {
            Some(compressor) if text.len() >= COMPRESS_LEN_MIN => {
                put_compressed(text, compressor, self.bytes);
            }
            _ => put_string(text, self.bytes),
        }
    }
}

fn put_compressed(text: &[u8], compressor: &mut Compressor, out: &mut Vec<u8>) {
    let mut packed = Vec::with_capacity(text.len());
    if !compressor.compress(text, text.len() - COMPRESSION_SAVING_MIN, &mut packed) {
        return put_string(text, out);
    }
    out.push(LZF_PREFIX);
    put_length(packed.len() as u64, out);
    put_length(text.len() as u64, out);
    out.append(&mut packed);
}

/// Appends a value's type byte and content. O(size of the value).
pub fn write_value(value: ValueRef<'_>, format: RdbFormat, out: &mut Vec<u8>) {
    out.push(rdb_type(value, format));
    let mut out = RdbOutput {
        bytes: out,
        compressor: None,
    };
    write_content(value, format, &mut out);
}

/// Whether Redis needs a module for the value.
pub fn is_module_value(value: ValueRef<'_>) -> bool {
    rdb_type(value, RdbFormat::Redis5) == MODULE_TYPE
}

pub(super) fn rdb_type(value: ValueRef<'_>, format: RdbFormat) -> u8 {
    match value {
        ValueRef::String(_) => STRING,
        ValueRef::List(_) => LIST,
        ValueRef::Set(_) => SET,
        ValueRef::Hash(hash) => hash_rdb_type(hash, format),
        ValueRef::SortedSet(_) => SORTED_SET,
        ValueRef::Json(_) | ValueRef::Bloom(_) | ValueRef::Custom(_) => MODULE_TYPE,
        ValueRef::Stream(stream) => stream_rdb_type(stream, format),
    }
}

fn hash_rdb_type(hash: &Hash, format: RdbFormat) -> u8 {
    match format {
        _ if hash.next_expiry_ms().is_none() => HASH,
        RdbFormat::ForServer(target) => target.expiring_hash_type().unwrap_or(HASH),
        RdbFormat::Redis5 | RdbFormat::Redis72 => HASH_METADATA,
    }
}

fn stream_rdb_type(stream: &Stream, format: RdbFormat) -> u8 {
    let has_released = |(_, group): (&[u8], &ConsumerGroup)| group.released().next().is_some();
    match format {
        RdbFormat::ForServer(target) => target.stream_type(stream),
        _ if stream.idempotency().is_some() || stream.groups().any(has_released) => {
            STREAM_LISTPACKS_5
        }
        RdbFormat::Redis5 => STREAM,
        RdbFormat::Redis72 => STREAM_LISTPACKS_3,
    }
}

/// Appends a value's content, without the type byte.
#[inline]
pub(super) fn write_content(value: ValueRef<'_>, format: RdbFormat, out: &mut RdbOutput<'_>) {
    match value {
        ValueRef::String(StringRef::Int(number)) if put_number(number, out) => {}
        ValueRef::String(string) => out.write_string(&string.as_bytes()),
        ValueRef::List(list) => {
            put_length(list.len() as u64, out);
            list.iter().for_each(|element| out.write_string(element));
        }
        ValueRef::Set(set) => {
            put_length(set.len() as u64, out);
            let mut digits = itoa::Buffer::new();
            for member in set.iter() {
                match member {
                    Member::Int(number) if put_number(number, out) => {}
                    member => out.write_string(member.bytes(&mut digits)),
                }
            }
        }
        ValueRef::Hash(hash) => write_hash(hash, hash_rdb_type(hash, format), out),
        ValueRef::SortedSet(set) => {
            put_length(set.len() as u64, out);
            for (member, score) in set.iter() {
                write_scored(member, score, out);
            }
        }
        ValueRef::Stream(stream) => write_stream(stream, format, out),
        ValueRef::Json(document) => write_json(document, out),
        ValueRef::Bloom(filter) => write_bloom(filter, out),
        ValueRef::Custom(custom) => write_custom(custom, out),
    }
}

pub(super) fn write_scored(member: &[u8], score: f64, out: &mut RdbOutput<'_>) {
    out.write_string(member);
    out.extend_from_slice(&score.to_le_bytes());
}

/// How the fields of one hash are encoded.
pub(super) struct HashEncoding {
    kind: u8,
    /// The time to which expiries are relative, in the type `HASH_METADATA`.
    earliest_ms: Option<u64>,
}

impl HashEncoding {
    /// Appends what precedes the `len` fields of a hash of the RDB type `kind`.
    pub fn start(kind: u8, len: usize, earliest_ms: Option<u64>, out: &mut RdbOutput<'_>) -> Self {
        let earliest_ms = earliest_ms.filter(|_| kind == HASH_METADATA);
        if let Some(earliest_ms) = earliest_ms {
            out.extend_from_slice(&earliest_ms.to_le_bytes());
        }
        put_length(len as u64, out);
        HashEncoding { kind, earliest_ms }
    }

    pub fn write_field(
        &self,
        field: &[u8],
        value: &[u8],
        expiry_ms: impl Fn() -> Option<u64>,
        out: &mut RdbOutput<'_>,
    ) {
        if let Some(earliest_ms) = self.earliest_ms {
            let relative = |at_ms: u64| (at_ms - earliest_ms).saturating_add(1);
            put_length(expiry_ms().map_or(0, relative), out);
        }
        out.write_string(field);
        out.write_string(value);
        if self.kind == VALKEY_EXPIRING_HASH {
            // -1 stands for never.
            out.extend_from_slice(&expiry_ms().unwrap_or(u64::MAX).to_le_bytes());
        }
    }
}

fn write_hash(hash: &Hash, kind: u8, out: &mut RdbOutput<'_>) {
    let encoding = HashEncoding::start(kind, hash.len(), hash.next_expiry_ms(), out);
    for (field, value) in hash.iter() {
        encoding.write_field(field, value, || hash.expiry_ms(field), out);
    }
}

fn write_stream(stream: &Stream, format: RdbFormat, out: &mut RdbOutput<'_>) {
    let (mut nodes, mut count) = (Vec::new(), 0);
    let mut entries = stream.range(StreamId::MIN, StreamId::MAX).peekable();
    while entries.peek().is_some() {
        let mut nodes = RdbOutput {
            bytes: &mut nodes,
            compressor: out.compressor.as_deref_mut(),
        };
        write_stream_node(&take_stream_node(&mut entries), &mut nodes);
        count += 1;
    }
    put_length(count, out);
    out.append(&mut nodes);
    write_stream_metadata(stream, format, out);
}

/// Appends what follows a stream's listpacks.
pub(super) fn write_stream_metadata(stream: &Stream, format: RdbFormat, out: &mut RdbOutput<'_>) {
    let kind = stream_rdb_type(stream, format);
    put_length(stream.len() as u64, out);
    put_id(stream.last_id(), out);
    if kind >= STREAM_LISTPACKS_2 {
        put_id(stream.first().map_or(StreamId::MIN, |first| first.id), out);
        put_id(stream.max_deleted_id(), out);
        put_length(stream.entries_added(), out);
    }
    put_length(stream.groups().len() as u64, out);
    for (name, group) in stream.groups() {
        out.write_string(name);
        write_consumer_group(group, kind, out);
    }
    if kind >= STREAM_LISTPACKS_4 {
        let default = IdempotencyState::new(IdempotencyWindow::DEFAULT);
        write_idempotency(stream.idempotency().unwrap_or(&default), out);
    }
}

fn write_idempotency(idempotency: &IdempotencyState, out: &mut RdbOutput<'_>) {
    let window = idempotency.window();
    put_length(window.duration_s.into(), out);
    put_length(window.messages_max.into(), out);
    put_length(idempotency.producers().len() as u64, out);
    for (producer, messages) in idempotency.producers() {
        out.write_string(producer);
        put_length(messages.len() as u64, out);
        for (iid, id) in messages {
            out.write_string(iid);
            put_id(id, out);
        }
    }
    put_length(idempotency.added_count, out);
    put_length(idempotency.duplicate_count, out);
}

/// Takes the entries for the next listpack.
fn take_stream_node<'s>(
    entries: &mut impl Iterator<Item = StreamEntry<'s>>,
) -> Vec<StreamEntry<'s>> {
    let (mut node, mut bytes) = (Vec::new(), 0);
    while node.len() < STREAM_NODE_ENTRIES_MAX
        && bytes < STREAM_NODE_BYTES_MAX
        && let Some(entry) = entries.next()
    {
        let texts = entry.fields().map(|(name, value)| name.len() + value.len());
        bytes += texts.sum::<usize>();
        node.push(entry);
    }
    node
}

/// Appends entries as one listpack (format in `stream.rs`). The first entry supplies the shared field names.
pub(super) fn write_stream_node(node: &[StreamEntry<'_>], out: &mut RdbOutput<'_>) {
    let Some(first) = node.first().copied() else {
        return;
    };
    let names = || first.fields().map(|(name, _)| name);
    let name_count = names().count() as i64;
    let mut listpack = ListpackWriter::new();
    for number in [node.len() as i64, 0, name_count] {
        listpack.push_number(number);
    }
    names().for_each(|name| listpack.push(name));
    listpack.push_number(0);
    for entry in node {
        let is_same = entry.fields().map(|(name, _)| name).eq(names());
        let ms = entry.id.ms.wrapping_sub(first.id.ms) as i64;
        let seq = entry.id.seq.wrapping_sub(first.id.seq) as i64;
        for number in [if is_same { FLAG_SAME_FIELDS } else { 0 }, ms, seq] {
            listpack.push_number(number);
        }
        let mut elements = 3;
        if !is_same {
            listpack.push_number(entry.fields().count() as i64);
            elements += 1;
        }
        for (name, value) in entry.fields() {
            if !is_same {
                listpack.push(name);
            }
            listpack.push(value);
            elements += if is_same { 1 } else { 2 };
        }
        listpack.push_number(elements);
    }
    put_length(STREAM_ID_BYTES as u64, out);
    put_raw_id(first.id, out);
    out.write_string(&listpack.finish());
}

fn write_consumer_group(group: &ConsumerGroup, kind: u8, out: &mut RdbOutput<'_>) {
    let has_active_time = kind >= STREAM_LISTPACKS_3;
    put_id(group.last_id, out);
    if kind >= STREAM_LISTPACKS_2 {
        // -1 means unknown.
        put_length(group.entries_read.unwrap_or(u64::MAX), out);
    }
    put_length(group.pending_count() as u64, out);
    for pending in group.pending_from_id(StreamId::MIN) {
        put_raw_id(pending.id, out);
        out.extend_from_slice(&pending.delivered_ms.to_le_bytes());
        put_length(pending.delivery_count, out);
    }
    // Older types need a consumer for every pending entry, so entries released by `XNACK` are assigned to a consumer
    // with an empty name.
    let orphans = match kind {
        STREAM_LISTPACKS_5 => Vec::new(),
        _ => group.released().collect(),
    };
    let needs_owner = !orphans.is_empty() && group.consumer(b"").is_none();
    put_length(group.consumer_count() as u64 + u64::from(needs_owner), out);
    let mut put_consumer =
        |name: &[u8], seen_ms: u64, active_ms: Option<u64>, mut ids: Vec<StreamId>| {
            out.write_string(name);
            out.extend_from_slice(&seen_ms.to_le_bytes());
            if has_active_time {
                // -1 means never active.
                out.extend_from_slice(&active_ms.unwrap_or(u64::MAX).to_le_bytes());
            }
            if name.is_empty() {
                ids.extend(&orphans);
            }
            put_length(ids.len() as u64, out);
            ids.into_iter().for_each(|id| put_raw_id(id, out));
        };
    if needs_owner {
        put_consumer(b"", 0, None, Vec::new());
    }
    for consumer in group.consumers() {
        let pending = group.pending_of_consumer(consumer, StreamId::MIN);
        let ids = pending.map(|pending| pending.id).collect();
        put_consumer(&consumer.name, consumer.seen_ms, consumer.active_ms, ids);
    }
    if kind == STREAM_LISTPACKS_5 {
        put_length(group.released().len() as u64, out);
        group.released().for_each(|id| put_raw_id(id, out));
    }
}

/// Appends an id as two length-encoded numbers.
fn put_id(id: StreamId, out: &mut Vec<u8>) {
    put_length(id.ms, out);
    put_length(id.seq, out);
}

/// Appends an id as 16 big-endian bytes, which sort in id order.
fn put_raw_id(id: StreamId, out: &mut Vec<u8>) {
    out.extend_from_slice(&id.ms.to_be_bytes());
    out.extend_from_slice(&id.seq.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::super::{RdbDialect, read_value};
    use super::*;
    use crate::data::value::{EncodingLimits, List, Set, SortedSet, Text, Value, ValueVariant};

    fn limits() -> EncodingLimits {
        EncodingLimits::default()
    }

    /// A stream with integer and long string values, differing field names, a deleted entry, and consumer groups.
    fn sample_stream() -> Value {
        let (mut stream, long) = (Stream::default(), vec![b'x'; 5000]);
        for number in 0..250u64 {
            let id = StreamId {
                ms: 5 + number / 3,
                seq: number % 3 + 1,
            };
            let value = (number * number * 1_000_003).to_string();
            let fields: &[(&[u8], &[u8])] = match number % 7 {
                0 => &[(b"other", b"-4097"), (b"more", &long)],
                _ => &[(b"field", value.as_bytes())],
            };
            stream.append(id, fields.iter().copied(), &limits());
        }
        stream.delete(StreamId { ms: 6, seq: 1 });
        let mut group = ConsumerGroup::new(StreamId { ms: 9, seq: 2 }, Some(11));
        group.touch_consumer(b"idle", 5);
        for ms in 5..9 {
            group.assign(b"busy", StreamId { ms, seq: 2 }, 1000 + ms, 3, 70_000);
        }
        stream.put_group(b"group", group);
        stream.put_group(b"7", ConsumerGroup::new(StreamId::MIN, None));
        stream.into_value()
    }

    fn sample_values() -> Vec<Value> {
        let texts: Vec<Vec<u8>> = (0..300)
            .map(|number| format!("{}", number * 77 - 900).into())
            .collect();
        let (mut list, mut set, mut hash) = (List::default(), Set::default(), Hash::default());
        let (mut expiring, mut scores) = (Hash::default(), SortedSet::default());
        for (number, text) in texts.iter().enumerate() {
            list.push_back(text);
            set.insert(text, &limits());
            hash.insert(text, b"", &limits());
            expiring.insert(text, b"value", &limits());
            scores.insert(text, number as f64 / 7.0, &limits());
        }
        list.update_encoding(&limits());
        expiring.set_expiry(b"-900", Some(1_900_000_000_000));
        expiring.set_expiry(b"-823", Some(1_800_000_000_000));
        let strings = [&b"text"[..], b"-12", b"9223372036854775807", b""];
        let strings = strings.map(|text| Text::from_bytes_detect_int(text).into_value());
        let large = [list.into_value(), set.into_value(), hash.into_value()];
        let others = [expiring.into_value(), scores.into_value(), sample_stream()];
        strings.into_iter().chain(large).chain(others).collect()
    }

    fn checkpoint_encoding(value: &Value) -> Vec<u8> {
        let mut serialized = Vec::new();
        value.serialize(&mut serialized);
        serialized
    }

    #[test]
    fn values_round_trip_through_rdb() {
        for value in sample_values() {
            let mut exact = Vec::new();
            write_value(value.view(), RdbFormat::Redis72, &mut exact);
            let read = read_value(&exact, RdbDialect::Redis, &limits());
            let read = read.unwrap_or_else(|| panic!("{}", value.type_name()));
            if value.type_name() != "stream" {
                assert_eq!(
                    checkpoint_encoding(&read),
                    checkpoint_encoding(&value),
                    "{}",
                    value.type_name()
                );
            }
            // Loading rebuilds a stream's blocks, so its checkpoint encoding may differ, but its RDB encoding must not.
            let mut again = Vec::new();
            write_value(read.view(), RdbFormat::Redis72, &mut again);
            assert!(again == exact, "{}", value.type_name());
            let mut plain = Vec::new();
            write_value(value.view(), RdbFormat::Redis5, &mut plain);
            assert!(read_value(&plain, RdbDialect::Redis, &limits()).is_some());
        }
    }
}
