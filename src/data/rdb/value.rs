//! Decodes RDB values.

use crate::base::limits::BULK_BYTES_MAX;
use crate::data::value::{
    EncodingLimits, Hash, List, Set, SortedSet, StreamRules, Text, Value, ValueVariant,
};
use crate::net::resp::{parse_double, parse_int};

use super::DECOMPRESSION_RATIO_MAX;
use super::module::{MODULE_TYPE, read_module_value};
use super::packed::{decode_intset, decode_listpack, decode_ziplist, decode_zipmap};
use super::reader::Reader;
use super::stream::{StreamFormat, read_stream};
use super::strings::Strings;
use super::types::RdbDialect;

/// Decodes `content`, which must be exactly one RDB value: a type byte and the encoded value, as in a `DUMP` payload
/// without its footer. `None` if it is malformed or of an unsupported type.
pub fn read_value(content: &[u8], dialect: RdbDialect, limits: &EncodingLimits) -> Option<Value> {
    read_value_with_rules(content, dialect, limits, StreamRules::V2)
}

/// Like [`read_value`], for a command in the Raft log: a stream is decoded with the consumer group semantics (`rules`)
/// that the cluster used when the command was appended to the log.
pub fn read_value_with_rules(
    content: &[u8],
    dialect: RdbDialect,
    limits: &EncodingLimits,
    rules: StreamRules,
) -> Option<Value> {
    let mut reader = value_reader(content);
    let from = &mut reader;
    let value = match (from.byte()?, dialect) {
        (0, _) => Text::from_bytes_detect_int(&from.string()?).into_value(),
        (1, _) => build_list(&read_strings(from, 1)?, limits),
        (2, _) => build_set(&read_strings(from, 1)?, limits)?,
        (3, _) => read_sorted_set(from, read_text_score, limits)?,
        (4, _) | (31, RdbDialect::Redis) => build_hash(&read_strings(from, 2)?, limits)?,
        (5, _) => read_sorted_set(from, |from| from.array().map(f64::from_le_bytes), limits)?,
        (MODULE_TYPE, _) => read_module_value(from).ok()?,
        (9, _) => build_hash(&read_compact(from, decode_zipmap)?, limits)?,
        (10, _) => build_list(&read_compact(from, decode_ziplist)?, limits),
        (11, _) => build_set(&read_compact(from, decode_intset)?, limits)?,
        (12, _) => build_sorted_set(&read_compact(from, decode_ziplist)?, limits)?,
        (13, _) => build_hash(&read_compact(from, decode_ziplist)?, limits)?,
        (14, _) => build_list(&read_quicklist(from, read_ziplist_node)?, limits),
        (15, _) => read_stream(from, StreamFormat::Redis5, limits, rules)?,
        (16, _) => build_hash(&read_compact(from, decode_listpack)?, limits)?,
        (17, _) => build_sorted_set(&read_compact(from, decode_listpack)?, limits)?,
        (18, _) => build_list(&read_quicklist(from, read_listpack_node)?, limits),
        (19, _) => read_stream(from, StreamFormat::Redis70, limits, rules)?,
        (20, _) => build_set(&read_compact(from, decode_listpack)?, limits)?,
        (21, _) => read_stream(from, StreamFormat::Redis72, limits, rules)?,
        (22, RdbDialect::Valkey) => read_expiring_hash(from, limits, |from| {
            let (field, value) = (from.string()?, from.string()?);
            let at_ms = i64::from_le_bytes(from.array()?);
            Some((field, value, u64::try_from(at_ms).ok()))
        })?,
        (22, RdbDialect::Redis) => read_expiring_hash(from, limits, |from| {
            let at_ms = Some(from.count()? as u64).filter(|at_ms| *at_ms != 0);
            Some((from.string()?, from.string()?, at_ms))
        })?,
        (24, RdbDialect::Redis) => {
            let earliest_ms = u64::from_le_bytes(from.array()?);
            read_expiring_hash(from, limits, |from| {
                let delta_ms = (from.count()? as u64).checked_sub(1);
                let at_ms = delta_ms.map(|delta_ms| earliest_ms.saturating_add(delta_ms));
                Some((from.string()?, from.string()?, at_ms))
            })?
        }
        (23, RdbDialect::Redis) => read_expiring_hash_listpack(from, limits)?,
        (25, RdbDialect::Redis) => {
            from.array::<8>()?;
            read_expiring_hash_listpack(from, limits)?
        }
        (26, RdbDialect::Redis) => read_stream(from, StreamFormat::Redis86, limits, rules)?,
        (27, RdbDialect::Redis) => read_stream(from, StreamFormat::Redis88, limits, rules)?,
        (29, RdbDialect::Redis) => build_templated_hash(
            &read_strings(from, 1)?,
            &read_compact(from, decode_listpack)?,
            limits,
        )?,
        _ => return None,
    };
    (reader.is_empty() && !value.is_empty_collection()).then_some(value)
}

/// A reader with the decompression budget of one value.
pub(super) fn value_reader(content: &[u8]) -> Reader<'_> {
    let inflated_max = BULK_BYTES_MAX + content.len().saturating_mul(DECOMPRESSION_RATIO_MAX);
    Reader::new(content, inflated_max)
}

/// Reads a count, then `count * strings_per_element` strings.
fn read_strings(reader: &mut Reader<'_>, strings_per_element: usize) -> Option<Strings> {
    let mut strings = Strings::default();
    for _ in 0..reader.count()?.checked_mul(strings_per_element)? {
        strings.push(&reader.string()?);
    }
    Some(strings)
}

/// Decodes one of the compact encodings: listpack, ziplist, intset or zipmap.
type CompactDecoder = fn(&[u8], &mut Strings) -> Option<()>;

fn read_compact(reader: &mut Reader<'_>, unpack: CompactDecoder) -> Option<Strings> {
    let mut strings = Strings::default();
    unpack(&reader.string()?, &mut strings)?;
    Some(strings)
}

/// Reads a quicklist: a count, then that many nodes.
fn read_quicklist(
    reader: &mut Reader<'_>,
    node: fn(&mut Reader<'_>, &mut Strings) -> Option<()>,
) -> Option<Strings> {
    let mut elements = Strings::default();
    for _ in 0..reader.count()? {
        node(reader, &mut elements)?;
    }
    Some(elements)
}

fn read_ziplist_node(reader: &mut Reader<'_>, out: &mut Strings) -> Option<()> {
    decode_ziplist(&reader.string()?, out)
}

/// Reads a quicklist node: one large element, or a listpack of small ones.
fn read_listpack_node(reader: &mut Reader<'_>, out: &mut Strings) -> Option<()> {
    match reader.count()? {
        1 => out.push(&reader.string()?),
        2 => decode_listpack(&reader.string()?, out)?,
        _ => return None,
    }
    Some(())
}

fn build_list(elements: &Strings, limits: &EncodingLimits) -> Value {
    let mut list = List::default();
    elements.iter().for_each(|element| list.push_back(element));
    list.update_encoding(limits);
    list.into_value()
}

/// Returns `None` for a duplicate element, as do the builders below.
fn build_set(members: &Strings, limits: &EncodingLimits) -> Option<Value> {
    let mut set = Set::with_size_hint(1, members.iter().next()?, limits);
    for member in members.iter() {
        set.insert(member, limits).then_some(())?;
    }
    Some(set.into_value())
}

fn build_hash(fields: &Strings, limits: &EncodingLimits) -> Option<Value> {
    let mut hash = Hash::default();
    for (field, value) in fields.pairs()? {
        hash.insert(field, value, limits).then_some(())?;
    }
    Some(hash.into_value())
}

/// Builds a hash with expiring fields.
#[derive(Default)]
struct ExpiringHashBuilder {
    hash: Hash,
    /// The field expiries. They are applied last, because setting one converts the hash from its compact representation
    /// to the large one.
    expiries: Vec<(Vec<u8>, u64)>,
}

impl ExpiringHashBuilder {
    fn add(
        &mut self,
        field: &[u8],
        value: &[u8],
        at_ms: Option<u64>,
        limits: &EncodingLimits,
    ) -> Option<()> {
        let is_new = self.hash.insert(field, value, limits);
        self.expiries
            .extend(at_ms.map(|at_ms| (field.to_vec(), at_ms)));
        is_new.then_some(())
    }

    fn finish(mut self) -> Value {
        for (field, at_ms) in self.expiries {
            self.hash.set_expiry(&field, Some(at_ms));
        }
        self.hash.into_value()
    }
}

/// Reads a count, then that many fields with value and expiry.
fn read_expiring_hash(
    reader: &mut Reader<'_>,
    limits: &EncodingLimits,
    next: impl Fn(&mut Reader<'_>) -> Option<(Vec<u8>, Vec<u8>, Option<u64>)>,
) -> Option<Value> {
    let mut fields = ExpiringHashBuilder::default();
    for _ in 0..reader.count()? {
        let (field, value, at_ms) = next(reader)?;
        fields.add(&field, &value, at_ms, limits)?;
    }
    Some(fields.finish())
}

/// Reads a listpack of (field, value, expiry) triples; an expiry of 0 means never.
fn read_expiring_hash_listpack(reader: &mut Reader<'_>, limits: &EncodingLimits) -> Option<Value> {
    let elements = read_compact(reader, decode_listpack)?;
    let mut elements = elements.iter();
    let mut fields = ExpiringHashBuilder::default();
    while let Some(field) = elements.next() {
        let (value, at_ms) = (elements.next()?, parse_int(elements.next()?)?);
        let at_ms = u64::try_from(at_ms).ok()?;
        fields.add(
            field,
            value,
            Some(at_ms).filter(|at_ms| *at_ms != 0),
            limits,
        )?;
    }
    Some(fields.finish())
}

/// Builds a hash from separate lists of fields and values. The values may be preceded by the number of the template
/// (the shared list of field names).
fn build_templated_hash(
    fields: &Strings,
    values: &Strings,
    limits: &EncodingLimits,
) -> Option<Value> {
    let skipped = values
        .len()
        .checked_sub(fields.len())
        .filter(|skipped| *skipped <= 1)?;
    let mut hash = Hash::default();
    for (field, value) in fields.iter().zip(values.iter().skip(skipped)) {
        hash.insert(field, value, limits).then_some(())?;
    }
    Some(hash.into_value())
}

/// Builds a sorted set from alternating members and scores.
fn build_sorted_set(elements: &Strings, limits: &EncodingLimits) -> Option<Value> {
    let mut set = SortedSet::default();
    for (member, score) in elements.pairs()? {
        insert_unique_member(&mut set, member, parse_double(score)?, limits)?;
    }
    Some(set.into_value())
}

/// Reads a count, then that many members with their scores.
fn read_sorted_set(
    reader: &mut Reader<'_>,
    score: fn(&mut Reader<'_>) -> Option<f64>,
    limits: &EncodingLimits,
) -> Option<Value> {
    let mut set = SortedSet::default();
    for _ in 0..reader.count()? {
        insert_unique_member(&mut set, &reader.string()?, score(reader)?, limits)?;
    }
    Some(set.into_value())
}

fn insert_unique_member(
    set: &mut SortedSet,
    member: &[u8],
    score: f64,
    limits: &EncodingLimits,
) -> Option<()> {
    let is_new = !score.is_nan() && set.insert(member, score, limits).is_none();
    is_new.then_some(())
}

/// Reads a score as length-prefixed text. Lengths 253 to 255 stand for NaN and the infinities.
fn read_text_score(reader: &mut Reader<'_>) -> Option<f64> {
    match reader.byte()? {
        255 => Some(f64::NEG_INFINITY),
        254 => Some(f64::INFINITY),
        253 => None,
        count => parse_double(reader.bytes(usize::from(count))?),
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::data::value::{Stream, StreamId};

    /// `a`, 1, 300 and `b`, -1 as elements of a ziplist.
    const ZIPLIST: [u8; 26] = [
        26, 0, 0, 0, 22, 0, 0, 0, 5, 0, // header
        0, 1, b'a', 3, 0xF2, 2, 0xC0, 44, 1, 4, 1, b'b', 3, 0xFE, 0xFF, 255,
    ];

    /// `a`, 1, `b`, -1 as elements of a listpack.
    const LISTPACK: [u8; 17] = [
        17, 0, 0, 0, 4, 0, // header
        0x81, b'a', 2, 1, 1, 0x81, b'b', 2, 0xDF, 0xFF, 2,
    ];

    /// An encoded stream with a deleted entry and two consumer groups.
    const STREAM_IN_REDIS_7_0_FORMAT: &[u8] = b"\
        \x13\x01\x10\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x0a@YY\0\0\0\x1f\0\x03\x01\x01\x01\x02\x01\
        \x85event\x06\x83job\x04\0\x01\x02\x01\0\x01\0\x01\x81a\x02\x01\x01\x05\x01\x02\x01\x01\
        \x01\xdf\xf6\x02\x81b\x02\x02\x01\x05\x01\x01\x01\x01\x01\xdf\xf7\x02\x01\x01\x85other\
        \x06\x81x\x02\x06\x01\x02\x01\x02\x01\xdf\xf7\x02\x81c\x02\x03\x01\x05\x01\xff\x03\x07\
        \x01\x05\x0a\x06\x01\x04\x02\x01g\x07\x01\x04\x02\0\0\0\0\0\0\0\x06\0\0\0\0\0\0\0\0b-\
        \xa7\x97\xa2\x01\0\0\x01\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x01\x82-\xa7\x97\xa2\x01\0\0\
        \x01\x03\x01cb-\xa7\x97\xa2\x01\0\0\x01\0\0\0\0\0\0\0\x06\0\0\0\0\0\0\0\0\x01d\x82-\xa7\
        \x97\xa2\x01\0\0\x01\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x01\x01e\xb2-\xa7\x97\xa2\x01\0\0\0\
        \x01h\x07\x01\x81\xff\xff\xff\xff\xff\xff\xff\xff\0\0";

    /// `STREAM_IN_REDIS_7_0_FORMAT` in the format of Redis 7.2, which adds each consumer's active time.
    fn stream_in_redis_7_2_format() -> Vec<u8> {
        let mut bytes = [&[21], &STREAM_IN_REDIS_7_0_FORMAT[1..]].concat();
        for name in [b"\x01c", b"\x01d", b"\x01e"] {
            let start = memchr::memmem::rfind(&bytes, name).expect("the consumer's name");
            // The seen time follows the name.
            let offset = start + name.len() + 8;
            bytes.splice(offset..offset, [255; 8]);
        }
        bytes
    }

    /// Payloads in the encodings of various Redis versions, each with its expected rendering.
    fn sample_payloads() -> Vec<(Vec<u8>, &'static str)> {
        let string = |bytes: &[u8]| [&[bytes.len() as u8], bytes].concat();
        let listpack = string(&[&LISTPACK[..], &[255]].concat());
        let four = [
            &[24, 0, 0, 0, 20, 0, 0, 0, 4, 0],
            &ZIPLIST[10..15],
            &[2],
            &ZIPLIST[20..],
        ];
        let four = string(&four.concat());
        let with = |kind: &[u8], rest: &[u8]| [kind, rest].concat();
        let expected = "5-10 event a job 1 6-0 event b job 2 7-1 event c job 3 g: c 6-0 d 7-1 e h:";
        vec![
            (STREAM_IN_REDIS_7_0_FORMAT.to_vec(), expected),
            (stream_in_redis_7_2_format(), expected),
            (with(&[10], &string(&ZIPLIST)), "a 1 300 b -1"),
            (
                with(&[14, 2], &[&four[..], &four].concat()),
                "a 1 b -1 a 1 b -1",
            ),
            (with(&[12], &four), "b -1 a 1"),
            (with(&[13], &four), "a 1 b -1"),
            (with(&[20], &listpack), "a 1 b -1"),
            (with(&[17], &listpack), "b -1 a 1"),
            (with(&[18, 2, 1, 1, b'c', 2], &listpack), "c a 1 b -1"),
            (
                vec![
                    3, 3, 1, b'a', 3, b'1', b'.', b'5', 1, b'b', 255, 1, b'c', 254,
                ],
                "b -inf a 1.5 c inf",
            ),
        ]
    }

    fn render(value: &Value) -> String {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let words: Vec<String> = match value {
            Value::String(string) => vec![text(&string.as_bytes())],
            Value::List(list) => list.iter().map(text).collect(),
            Value::Set(set) => set.iter().map(|member| text(&member.to_bytes())).collect(),
            Value::Hash(hash) => {
                let pairs = hash.iter();
                pairs
                    .flat_map(|(field, value)| [text(field), text(value)])
                    .collect()
            }
            Value::SortedSet(set) => {
                let pairs = set.range(0, set.len());
                pairs
                    .flat_map(|(member, score)| [text(member), score.to_string()])
                    .collect()
            }
            Value::Stream(stream) => render_stream(stream),
            other => vec![other.type_name().to_string()],
        };
        words.join(" ")
    }

    /// Renders the entries, then each group with its consumers and their pending ids.
    fn render_stream(stream: &Stream) -> Vec<String> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let id = |id: StreamId| format!("{}-{}", id.ms, id.seq);
        let mut words = Vec::new();
        for entry in stream.range(StreamId::MIN, StreamId::MAX) {
            words.push(id(entry.id));
            let fields = entry.fields();
            words.extend(fields.flat_map(|(name, value)| [text(name), text(value)]));
        }
        for (name, group) in stream.groups() {
            words.push(text(name) + ":");
            for consumer in group.consumers() {
                words.push(text(&consumer.name));
                let pending = group.pending_of_consumer(consumer, StreamId::MIN);
                words.extend(pending.map(|pending| id(pending.id)));
            }
        }
        words
    }

    #[test]
    fn encodings_from_various_redis_versions_are_decoded() {
        for (content, expected) in sample_payloads() {
            let value = read_value(&content, RdbDialect::Redis, &EncodingLimits::default());
            let value = value.unwrap_or_else(|| panic!("{content:?}"));
            assert_eq!(render(&value), expected);
        }
    }

    #[test]
    fn malformed_values_are_rejected() {
        for content in [
            &[][..],
            &[0],
            // An empty set; a duplicate member; a NaN score; trailing bytes.
            &[2, 0],
            &[2, 2, 1, b'a', 1, b'a'],
            &[3, 1, 1, b'a', 253],
            &[0, 1, b'a', b'b'],
            // A truncated stream; an element count beyond the input.
            &[21, 0],
            &[1, 0x81, 255, 255, 255, 255, 255, 255, 255, 255],
        ] {
            assert!(
                read_value(content, RdbDialect::Redis, &EncodingLimits::default()).is_none(),
                "{content:?}"
            );
        }
    }

    #[test]
    fn mutated_payloads_do_not_panic() {
        let mut random = StdRng::seed_from_u64(3);
        let contents = sample_payloads();
        for round in 0..40_000 {
            let mut content = contents[round % contents.len()].0.clone();
            for _ in 0..random.random_range(1..4) {
                let offset = random.random_range(0..content.len());
                match random.random_range(0..4) {
                    0 => content.truncate(offset + 1),
                    1 => content[offset] = 255,
                    _ => content[offset] = random.random(),
                }
            }
            if let Some(value) = read_value(&content, RdbDialect::Redis, &EncodingLimits::default())
            {
                assert!(!value.is_empty_collection());
                render(&value);
            }
        }
    }
}
