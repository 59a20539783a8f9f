//! Samples values for the background check that compares checksums (digests) of the replicas' data. A small value is
//! serialized in full; a large one, one range of elements at a time.
//!
//! Serializing ten million members at once would take a second. Each round of the check therefore samples a different
//! range, the same on every replica, until the entire value is covered.

use crate::base::limits::{DIGEST_SAMPLE_BYTES, DIGEST_SAMPLE_ELEMENTS};

use super::Value;
use super::field::{put_count, put_field};

/// The number of string bytes that count as one element towards the sample size.
const STRING_BYTES_PER_ELEMENT: usize = DIGEST_SAMPLE_BYTES / DIGEST_SAMPLE_ELEMENTS;

/// The number of elements that a stream block counts as, assuming a block size of 4 kB.
const ELEMENTS_PER_STREAM_BLOCK: usize = 4096 / STRING_BYTES_PER_ELEMENT;

impl Value {
    /// Appends the value's sample to `out`. `round` selects the range of elements, modulo the number of ranges. O(size
    /// of the sample).
    pub fn write_sample(&self, round: u64, out: &mut Vec<u8>) {
        let len = match self {
            Value::String(text) => text.len().div_ceil(STRING_BYTES_PER_ELEMENT),
            Value::List(list) => list.len(),
            Value::Set(set) => set.len(),
            Value::Hash(hash) => hash.len(),
            Value::SortedSet(set) => set.len(),
            Value::Stream(stream) => {
                stream.block_count() * ELEMENTS_PER_STREAM_BLOCK + stream.metadata_item_count()
            }
            Value::Custom(custom) => return custom.write_sample(out),
        };
        if len <= DIGEST_SAMPLE_ELEMENTS {
            return self.serialize(out);
        }
        let range_count = (len.div_ceil(DIGEST_SAMPLE_ELEMENTS)) as u64;
        let start = (round % range_count) as usize * DIGEST_SAMPLE_ELEMENTS;
        let sampled_range = start..(start + DIGEST_SAMPLE_ELEMENTS).min(len);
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
                elements.for_each(|element| put_field(element, out));
            }
            Value::Set(set) => {
                let mut digits = itoa::Buffer::new();
                for member in sampled_range.filter_map(|index| set.get_index(index)) {
                    put_field(member.bytes(&mut digits), out);
                }
            }
            Value::Hash(hash) => {
                for (field, value) in sampled_range.filter_map(|index| hash.get_index(index)) {
                    put_field(field, out);
                    put_field(value, out);
                    if let Some(at_ms) = hash.expiry_ms(field) {
                        out.extend_from_slice(&at_ms.to_le_bytes());
                    }
                }
            }
            Value::SortedSet(set) => {
                for (member, score) in sampled_range.filter_map(|index| set.get_index(index)) {
                    put_field(member, out);
                    out.extend_from_slice(&score.to_bits().to_le_bytes());
                }
            }
            Value::Stream(stream) => {
                // A stream's blocks take the first element indexes. Its metadata items (consumer groups and idempotency
                // state) take the rest.
                let blocks = stream.block_count() * ELEMENTS_PER_STREAM_BLOCK;
                let [start, end] = [sampled_range.start, sampled_range.end]
                    .map(|index| index.min(blocks) / ELEMENTS_PER_STREAM_BLOCK);
                stream.serialize_header_and_blocks(start..end, out);
                let [start, end] = [sampled_range.start, sampled_range.end]
                    .map(|index| index.saturating_sub(blocks));
                stream.serialize_metadata_items(start..end, out);
            }
            Value::Custom(_) => {}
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

    /// Some round's samples differ when two values differ in one element, and the size of a sample is bounded.
    #[test]
    fn samples_of_differing_values_differ_in_some_round() {
        let sample = |value: &Value, round| {
            let mut out = Vec::new();
            value.write_sample(round, &mut out);
            out
        };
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
