//! Decodes Redis streams from RDB. Stream entries are stored in listpacks. Each listpack has a base id, and starts with
//! the field names that most of its entries share (Redis' master entry).
//!
//! | listpack elements | occurrence |
//! |---|---|
//! | live entry count, deleted entry count, shared field count and names, a terminating 0 | once, at the start |
//! | flags (1: deleted, 2: uses the shared fields), then the id's ms and seq as deltas from the base id | per entry |
//! | the values if the entry uses the shared fields; otherwise a field count and field-value pairs | per entry |
//! | the number of listpack elements in this entry | per entry |

use crate::base::limits::{STREAM_IDMP_DURATION_S_MAX, STREAM_IDMP_MESSAGES_MAX};
use crate::data::value::{
    ConsumerGroup, EncodingLimits, IdempotencyState, IdempotencyWindow, Stream, StreamId,
    StreamRules, Value, ValueVariant,
};
use crate::net::resp::parse_int;

use super::packed::decode_listpack;
use super::reader::Reader;
use super::strings::Strings;

const FLAG_DELETED: i64 = 1;
const FLAG_SAME_FIELDS: i64 = 2;

/// The revisions of Redis' stream format. Redis 7.0 added entry counters, 7.2 added consumers' active times, 8.6 added
/// idempotent producers, and 8.8 added released entries: pending entries without a consumer (`XNACK`).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StreamFormat {
    Redis5,
    Redis70,
    Redis72,
    Redis86,
    Redis88,
}

/// The consumer to which released entries are assigned under the older consumer group semantics ([`StreamRules::V1`]),
/// where every pending entry must have a consumer.
const CONSUMER_FOR_RELEASED_ENTRIES: &[u8] = b"released";

/// Reads a stream. All readers in this file return `None` for malformed input.
pub fn read_stream(
    reader: &mut Reader<'_>,
    layout: StreamFormat,
    limits: &EncodingLimits,
    rules: StreamRules,
) -> Option<Value> {
    let (mut stream, bytes_max) = (Stream::new(limits), reader.decompression_budget());
    for _ in 0..reader.count()? {
        let first = decode_raw_id(reader.string()?.try_into().ok()?);
        let mut elements = Strings::default();
        decode_listpack(&reader.string()?, &mut elements)?;
        read_entries(first, &mut elements.iter(), &mut stream, limits, bytes_max)?;
    }
    let len = reader.count()?;
    let last_id = read_id(reader)?;
    let (mut max_deleted_id, mut added) = (StreamId::MIN, len as u64);
    if layout >= StreamFormat::Redis70 {
        // Skip the first id, which the first entry already gives.
        read_id(reader)?;
        (max_deleted_id, added) = (read_id(reader)?, reader.count()? as u64);
    }
    if stream.len() != len || stream.last_id() > last_id {
        return None;
    }
    stream.set_id_metadata(last_id, Some(max_deleted_id), Some(added));
    for _ in 0..reader.count()? {
        let name = reader.string()?;
        let mut group = read_consumer_group(reader, layout, rules)?;
        if layout == StreamFormat::Redis5 && rules == StreamRules::V2 {
            group.entries_read = stream.entries_added_up_to(group.last_id, rules);
        }
        if stream.group(&name).is_some() {
            return None;
        }
        stream.put_group(&name, group);
    }
    if layout >= StreamFormat::Redis86 {
        let idempotency = read_idempotency(reader)?;
        if rules == StreamRules::V2 {
            stream.set_idempotency(idempotency);
        }
    }
    Some(stream.into_value())
}

/// Reads the deduplication state of `XADD .. IDMP`: its time and size limits, each producer's remembered messages, and
/// the counts of added and duplicate messages.
fn read_idempotency(reader: &mut Reader<'_>) -> Option<IdempotencyState> {
    let mut setting = |max: u32| Some(reader.count()?.clamp(1, max as usize) as u32);
    let mut idempotency = IdempotencyState::new(IdempotencyWindow {
        duration_s: setting(STREAM_IDMP_DURATION_S_MAX)?,
        messages_max: setting(STREAM_IDMP_MESSAGES_MAX)?,
    });
    for _ in 0..reader.count()? {
        let producer = reader.string()?;
        for _ in 0..reader.count()? {
            let (iid, id) = (reader.string()?, read_id(reader)?);
            // Skip a producer with an empty name, which no command can refer to.
            if !producer.is_empty() {
                idempotency.record(&producer, &iid, id);
            }
        }
    }
    idempotency.added_count = reader.count()? as u64;
    idempotency.duplicate_count = reader.count()? as u64;
    Some(idempotency)
}

/// Appends the entries of a listpack whose base id is `first`. Shared field names are copied into each entry, so a
/// small input can expand greatly; `bytes_max` limits the stream's size.
fn read_entries<'e>(
    first: StreamId,
    elements: &mut impl Iterator<Item = &'e [u8]>,
    stream: &mut Stream,
    limits: &EncodingLimits,
    bytes_max: usize,
) -> Option<()> {
    let next = |elements: &mut dyn Iterator<Item = &'e [u8]>| parse_int(elements.next()?);
    let left = next(elements)?.checked_add(next(elements)?)?;
    let shared = next(elements)?;
    let shared = (0..shared).map(|_| elements.next());
    let shared = shared.collect::<Option<Vec<&[u8]>>>()?;
    next(elements).filter(|end| *end == 0)?;
    for _ in 0..left {
        let (flags, ms, seq) = (next(elements)?, next(elements)?, next(elements)?);
        // The sequence delta may be negative.
        let id = StreamId {
            ms: first.ms.wrapping_add_signed(ms),
            seq: first.seq.wrapping_add_signed(seq),
        };
        let mut fields = Vec::new();
        if flags & FLAG_SAME_FIELDS != 0 {
            for name in &shared {
                fields.push((*name, elements.next()?));
            }
        } else {
            for _ in 0..next(elements)? {
                fields.push((elements.next()?, elements.next()?));
            }
        }
        next(elements)?;
        if flags & FLAG_DELETED == 0 {
            if id <= stream.last_id() || fields.is_empty() || stream.heap_bytes() > bytes_max {
                return None;
            }
            stream.append(id, fields.iter().copied(), limits);
        }
    }
    elements.next().is_none().then_some(())
}

fn read_consumer_group(
    reader: &mut Reader<'_>,
    layout: StreamFormat,
    rules: StreamRules,
) -> Option<ConsumerGroup> {
    let last_id = read_id(reader)?;
    let mut entries_read = None;
    if layout >= StreamFormat::Redis70 {
        // -1 stands for unknown.
        let read = reader.count()? as u64;
        entries_read = i64::try_from(read).ok().map(|_| read);
    }
    let mut group = ConsumerGroup::new(last_id, entries_read);
    let mut pending: Vec<(StreamId, u64, u64)> = Vec::new();
    for _ in 0..reader.count()? {
        let (id, delivered_ms) = (
            decode_raw_id(reader.array()?),
            u64::from_le_bytes(reader.array()?),
        );
        let deliveries = rules.clamp_delivery_count(reader.count()? as u64);
        if pending.last().is_some_and(|last| last.0 >= id) {
            return None;
        }
        pending.push((id, delivered_ms, deliveries));
    }
    for _ in 0..reader.count()? {
        let name = reader.string()?;
        let seen_ms = u64::from_le_bytes(reader.array()?);
        let active_ms = match layout {
            StreamFormat::Redis5 | StreamFormat::Redis70 => Some(seen_ms),
            _ => u64::try_from(i64::from_le_bytes(reader.array()?)).ok(),
        };
        if group.consumer(&name).is_some() {
            return None;
        }
        group.touch_consumer(&name, seen_ms);
        for _ in 0..reader.count()? {
            let id = decode_raw_id(reader.array()?);
            let found = pending
                .binary_search_by_key(&id, |pending| pending.0)
                .ok()?;
            if group.pending_entry(id).is_some() {
                return None;
            }
            let (_, delivered_ms, deliveries) = pending[found];
            group.assign(&name, id, delivered_ms, deliveries, seen_ms);
        }
        group.set_active_time(&name, active_ms);
    }
    if layout >= StreamFormat::Redis88 {
        for _ in 0..reader.count()? {
            let id = decode_raw_id(reader.array()?);
            let found = pending.binary_search_by_key(&id, |pending| pending.0);
            if let Ok(index) = found
                && rules == StreamRules::V2
                && group.pending_entry(id).is_none()
            {
                group.release(id, pending[index].2);
            }
        }
        for (id, delivered_ms, deliveries) in pending.iter().copied() {
            match (group.pending_entry(id), rules) {
                (Some(_), _) => {}
                (None, StreamRules::V1) => group.assign(
                    CONSUMER_FOR_RELEASED_ENTRIES,
                    id,
                    delivered_ms,
                    deliveries,
                    delivered_ms,
                ),
                (None, StreamRules::V2) => group.release(id, deliveries),
            }
        }
    }
    (group.pending_count() == pending.len()).then_some(group)
}

/// Decodes an id from 16 big-endian bytes, which sort in id order.
fn decode_raw_id(bytes: [u8; 16]) -> StreamId {
    let both = u128::from_be_bytes(bytes);
    StreamId {
        ms: (both >> 64) as u64,
        seq: both as u64,
    }
}

/// Reads an id stored as two length-encoded numbers.
fn read_id(reader: &mut Reader<'_>) -> Option<StreamId> {
    Some(StreamId {
        ms: reader.count()? as u64,
        seq: reader.count()? as u64,
    })
}

#[cfg(test)]
mod tests {
    use super::super::packed::ListpackWriter;
    use super::super::reader::put_length;
    use super::*;

    #[test]
    fn expansion_of_shared_field_names_is_limited() {
        let entries = 100;
        let mut packed = ListpackWriter::new();
        for number in [entries, 0, 1] {
            packed.push_number(number);
        }
        packed.push(&[b'n'; 4000]);
        packed.push_number(0);
        for entry in 0..entries {
            for number in [FLAG_SAME_FIELDS, 0, entry, 0, 4] {
                packed.push_number(number);
            }
        }
        let packed = packed.finish();
        let mut content = vec![1, 16];
        content.extend([0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0]);
        put_length(packed.len() as u64, &mut content);
        content.extend(&packed);
        for number in [entries, 1, entries - 1, 0] {
            put_length(number as u64, &mut content);
        }
        let read = |budget| {
            let mut reader = Reader::new(&content, budget);
            read_stream(
                &mut reader,
                StreamFormat::Redis5,
                &EncodingLimits::default(),
                StreamRules::V2,
            )
        };
        assert!(read(1 << 20).is_some());
        assert!(read(100_000).is_none());
    }
}
