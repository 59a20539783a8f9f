//! Samples values for the background check that compares checksums (digests) of the replicas' data. A small value is
//! serialized in full; a large one, one range of elements at a time.
//!
//! Serializing ten million members at once would take a second. Each round of the check therefore samples a different
//! range, the same on every replica, until the entire value is covered.

use crate::base::limits::{
    DIGEST_ELEMENT_BYTES, DIGEST_SAMPLE_BYTES, DIGEST_SAMPLE_ELEMENTS, STREAM_BLOCK_BYTES_MAX,
};

use super::Value;
use super::field::{put_count, put_field};

/// The number of string bytes that count as one element towards the sample size.
const STRING_BYTES_PER_ELEMENT: usize = DIGEST_SAMPLE_BYTES / DIGEST_SAMPLE_ELEMENTS;

/// The number of elements that a stream block counts as, assuming a block size of 4 kB.
const ELEMENTS_PER_STREAM_BLOCK: usize = 4096 / STRING_BYTES_PER_ELEMENT;

/// Selects what is sampled of each value. It must be the same on all replicas.
#[derive(Debug, Clone, Copy)]
pub struct SampleRound {
    /// Any number. It selects the range of elements, and the window of a long element.
    pub number: u64,
    /// Whether only a window of a long element is sampled, as from cluster version 3 on.
    pub limits_elements: bool,
}

impl SampleRound {
    /// Appends an element, or a window of it if it is longer than `whole_bytes_max`.
    fn put_element(self, element: &[u8], whole_bytes_max: usize, out: &mut Vec<u8>) {
        if !self.limits_elements || element.len() <= whole_bytes_max {
            return put_field(element, out);
        }
        let mut windows = element.chunks(DIGEST_ELEMENT_BYTES);
        let window = windows.nth((self.number % windows.len() as u64) as usize);
        put_count(element.len(), out);
        out.extend_from_slice(window.unwrap_or_default());
    }
}

impl Value {
    /// Whether an element or a stream block is too long to be sampled whole. O(elements).
    fn has_long_element(&self) -> bool {
        let is_long = |element: &[u8]| element.len() > DIGEST_ELEMENT_BYTES;
        self.heap_bytes() > DIGEST_ELEMENT_BYTES
            && match self {
                Value::List(list) => list.iter().any(is_long),
                Value::Set(set) => {
                    let mut digits = itoa::Buffer::new();
                    set.iter().any(|member| is_long(member.bytes(&mut digits)))
                }
                Value::Hash(hash) => hash
                    .iter()
                    .any(|(name, value)| is_long(name) || is_long(value)),
                Value::SortedSet(set) => set.iter().any(|(member, _)| is_long(member)),
                Value::Stream(stream) => stream.has_oversized_block(),
                Value::String(_) | Value::Json(_) | Value::Bloom(_) | Value::Custom(_) => false,
            }
    }

    /// Appends the value's sample to `out`. O(size of the sample).
    pub fn write_sample(&self, round: SampleRound, out: &mut Vec<u8>) {
        let len = match self {
            Value::String(text) => text.len().div_ceil(STRING_BYTES_PER_ELEMENT),
            Value::List(list) => list.len(),
            Value::Set(set) => set.len(),
            Value::Hash(hash) => hash.len(),
            Value::SortedSet(set) => set.len(),
            Value::Stream(stream) => {
                stream.block_count() * ELEMENTS_PER_STREAM_BLOCK + stream.metadata_item_count()
            }
            Value::Json(json) => return json.write_sample(round.number, out),
            Value::Bloom(filter) => return filter.write_sample(round.number, out),
            Value::Custom(custom) => return custom.write_sample(out),
        };
        if len <= DIGEST_SAMPLE_ELEMENTS && !(round.limits_elements && self.has_long_element()) {
            return self.serialize(out);
        }
        let range_count = (len.div_ceil(DIGEST_SAMPLE_ELEMENTS)) as u64;
        let start = (round.number % range_count) as usize * DIGEST_SAMPLE_ELEMENTS;
        let sampled_range = start..(start + DIGEST_SAMPLE_ELEMENTS).min(len);
        let window = SampleRound {
            number: round.number / range_count,
            ..round
        };
        let put = |element: &[u8], out: &mut Vec<u8>| {
            window.put_element(element, DIGEST_ELEMENT_BYTES, out);
        };
        out.extend_from_slice(self.type_name().as_bytes());
        put_count(len, out);
        match self {
            Value::String(text) => {
                put_count(text.len(), out);
                let bytes = text.bytes().unwrap_or_default();
                let end = (sampled_range.end * STRING_BYTES_PER_ELEMENT).min(bytes.len());
                out.extend_from_slice(&bytes[sampled_range.start * STRING_BYTES_PER_ELEMENT..end]);
            }
            Value::List(list) => {
                let elements = list.range(sampled_range.start, sampled_range.end);
                elements.for_each(|element| put(element, out));
            }
            Value::Set(set) => {
                let mut digits = itoa::Buffer::new();
                for member in sampled_range.filter_map(|index| set.get_index(index)) {
                    put(member.bytes(&mut digits), out);
                }
            }
            Value::Hash(hash) => {
                for (field, value) in sampled_range.filter_map(|index| hash.get_index(index)) {
                    put(field, out);
                    put(value, out);
                    if let Some(at_ms) = hash.expiry_ms(field) {
                        out.extend_from_slice(&at_ms.to_le_bytes());
                    }
                }
            }
            Value::SortedSet(set) => {
                for (member, score) in sampled_range.filter_map(|index| set.get_index(index)) {
                    put(member, out);
                    out.extend_from_slice(&score.to_bits().to_le_bytes());
                }
            }
            Value::Stream(stream) => {
                // A stream's blocks take the first element indexes. Its metadata items (consumer groups and idempotency
                // state) take the rest.
                let blocks = stream.block_count() * ELEMENTS_PER_STREAM_BLOCK;
                let [start, end] = [sampled_range.start, sampled_range.end]
                    .map(|index| index.min(blocks) / ELEMENTS_PER_STREAM_BLOCK);
                stream.serialize_header_and_blocks(start..end, out, |entries, out| {
                    window.put_element(entries, STREAM_BLOCK_BYTES_MAX, out);
                });
                let [start, end] = [sampled_range.start, sampled_range.end]
                    .map(|index| index.saturating_sub(blocks));
                stream.serialize_metadata_items(start..end, out);
            }
            Value::Json(_) | Value::Bloom(_) | Value::Custom(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::value::{
        EncodingLimits, Hash, List, Set, SortedSet, Stream, StreamId, Text, ValueVariant,
    };

    const ELEMENT_COUNT: usize = 10 * DIGEST_SAMPLE_ELEMENTS + 7;

    /// Large values of every type, identical except for the element at `differing_index`.
    fn large_values(differing_index: usize) -> [Value; 6] {
        let (mut list, mut set) = (List::default(), Set::default());
        let (mut hash, mut sorted) = (Hash::default(), SortedSet::default());
        let mut stream = Stream::default();
        let limits = EncodingLimits::default();
        let mut text = vec![b'x'; 20 * DIGEST_SAMPLE_BYTES];
        text[differing_index * 20 * DIGEST_SAMPLE_BYTES / ELEMENT_COUNT] = b'o';
        for n in 0..ELEMENT_COUNT {
            let element = format!("{n}{}", if n == differing_index { "!" } else { "" });
            list.push_back(element.as_bytes());
            set.insert(element.as_bytes(), &limits);
            hash.insert(format!("{n}").as_bytes(), element.as_bytes(), &limits);
            sorted.insert(format!("{n}").as_bytes(), element.len() as f64, &limits);
            let (id, fields) = (
                StreamId {
                    ms: 1,
                    seq: n as u64,
                },
                [(&b"f"[..], element.as_bytes())],
            );
            stream.append(id, fields.into_iter(), &limits);
        }
        let text = Text::from_bytes(&text);
        [
            text.into_value(),
            list.into_value(),
            set.into_value(),
            hash.into_value(),
            sorted.into_value(),
            stream.into_value(),
        ]
    }

    fn sample_with_limit(value: &Value, number: u64, limits_elements: bool) -> Vec<u8> {
        let (mut out, round) = (
            Vec::new(),
            SampleRound {
                number,
                limits_elements,
            },
        );
        value.write_sample(round, &mut out);
        out
    }

    fn sample(value: &Value, number: u64) -> Vec<u8> {
        sample_with_limit(value, number, true)
    }

    /// Collections of every type with one long element, in which the byte at `index` is set.
    fn values_with_a_long_element(index: usize) -> [Value; 5] {
        let mut long = vec![0; 100 * DIGEST_ELEMENT_BYTES];
        long[index] = 1;
        let limits = EncodingLimits::default();
        let (mut list, mut set, mut hash) = (List::default(), Set::default(), Hash::default());
        let (mut sorted, mut stream) = (SortedSet::default(), Stream::default());
        list.push_back(&long);
        set.insert(&long, &limits);
        hash.insert(b"field", &long, &limits);
        sorted.insert(&long, 1.0, &limits);
        let fields = [(&b"field"[..], &long[..])];
        stream.append(StreamId { ms: 1, seq: 0 }, fields.into_iter(), &limits);
        [
            list.into_value(),
            set.into_value(),
            hash.into_value(),
            sorted.into_value(),
            stream.into_value(),
        ]
    }

    #[test]
    fn a_long_element_is_sampled_a_window_at_a_time() {
        let others = values_with_a_long_element(77_777);
        for (one, other) in values_with_a_long_element(5).iter().zip(&others) {
            let differing = (0..100).filter(|round| sample(one, *round) != sample(other, *round));
            assert_eq!(differing.count(), 2, "{}", one.type_name());
            assert!(sample(one, 3).len() < 2 * DIGEST_ELEMENT_BYTES);
            let mut whole = Vec::new();
            one.serialize(&mut whole);
            assert!(
                sample_with_limit(one, 3, false) == whole,
                "as before version 3"
            );
        }
    }

    /// Some round's samples differ when two values differ in one element, and the size of a sample is bounded.
    #[test]
    fn samples_of_differing_values_differ_in_some_round() {
        for differing_index in [0, DIGEST_SAMPLE_ELEMENTS, ELEMENT_COUNT - 1] {
            for (one, other) in large_values(differing_index)
                .iter()
                .zip(&large_values(ELEMENT_COUNT / 2))
            {
                let rounds = 0..22;
                let differ = rounds.filter(|round| sample(one, *round) != sample(other, *round));
                let differ = differ.count();
                assert!(
                    (1..22).contains(&differ),
                    "{} {differing_index}",
                    one.type_name()
                );
                assert!(sample(one, 3).len() <= 3 * DIGEST_SAMPLE_BYTES);
            }
        }
    }
}
