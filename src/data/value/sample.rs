//! Samples values for the background check that compares replicas' digests: a small value in full, a large one a part
//! at a time.
//!
//! Serializing ten million members takes a second. Each round of the check therefore samples a different part, the same
//! on every replica, until the entire value is covered.

use crate::base::limits::{DIGEST_SAMPLE_BYTES, DIGEST_SAMPLE_ELEMENTS};

use super::Value;
use super::field::{put_count, put_field};

/// The number of string bytes that count as one element towards the sample size.
const ELEMENT_BYTES: usize = DIGEST_SAMPLE_BYTES / DIGEST_SAMPLE_ELEMENTS;

/// The number of elements that a stream block counts as, assuming a block size of 4 kB.
const BLOCK_ELEMENTS: usize = 4096 / ELEMENT_BYTES;

impl Value {
    /// Appends the value's sample for `round`, which may be any number. O(size of the sample).
    pub fn write_sample(&self, round: u64, out: &mut Vec<u8>) {
        let len = match self {
            Value::String(text) => text.len().div_ceil(ELEMENT_BYTES),
            Value::List(list) => list.len(),
            Value::Set(set) => set.len(),
            Value::Hash(hash) => hash.len(),
            Value::SortedSet(set) => set.len(),
            Value::Stream(stream) => {
                stream.block_count() * BLOCK_ELEMENTS + stream.group_part_count()
            }
            Value::Custom(custom) => return custom.write_sample(out),
        };
        if len <= DIGEST_SAMPLE_ELEMENTS {
            return self.serialize(out);
        }
        let parts = (len.div_ceil(DIGEST_SAMPLE_ELEMENTS)) as u64;
        let start = (round % parts) as usize * DIGEST_SAMPLE_ELEMENTS;
        let part = start..(start + DIGEST_SAMPLE_ELEMENTS).min(len);
        out.extend_from_slice(self.type_name().as_bytes());
        put_count(len, out);
        match self {
            Value::String(text) => {
                put_count(text.len(), out);
                let bytes = text.bytes().unwrap_or_default();
                let end = (part.end * ELEMENT_BYTES).min(bytes.len());
                out.extend_from_slice(&bytes[part.start * ELEMENT_BYTES..end]);
            }
            Value::List(list) => {
                let elements = list.range(part.start, part.end);
                elements.for_each(|element| put_field(element, out));
            }
            Value::Set(set) => {
                let mut digits = itoa::Buffer::new();
                for member in part.filter_map(|index| set.get_index(index)) {
                    put_field(member.bytes(&mut digits), out);
                }
            }
            Value::Hash(hash) => {
                for (field, value) in part.filter_map(|index| hash.get_index(index)) {
                    put_field(field, out);
                    put_field(value, out);
                    if let Some(at_ms) = hash.expiry_ms(field) {
                        out.extend_from_slice(&at_ms.to_le_bytes());
                    }
                }
            }
            Value::SortedSet(set) => {
                for (member, score) in part.filter_map(|index| set.get_index(index)) {
                    put_field(member, out);
                    out.extend_from_slice(&score.to_bits().to_le_bytes());
                }
            }
            Value::Stream(stream) => {
                // In the element numbering, a stream's consumer groups follow its blocks.
                let blocks = stream.block_count() * BLOCK_ELEMENTS;
                let [start, end] =
                    [part.start, part.end].map(|index| index.min(blocks) / BLOCK_ELEMENTS);
                stream.write_blocks(start..end, out);
                let [start, end] = [part.start, part.end].map(|index| index.saturating_sub(blocks));
                stream.write_group_parts(start..end, out);
            }
            Value::Custom(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::value::{
        EncodingLimits, Hash, List, Set, SortedSet, Stream, StreamId, Text, ValueKind,
    };

    const LEN: usize = 10 * DIGEST_SAMPLE_ELEMENTS + 7;

    /// Large values of every type, identical except for the element at `differing_index`.
    fn large_values(differing_index: usize) -> [Value; 6] {
        let (mut list, mut set) = (List::default(), Set::default());
        let (mut hash, mut sorted) = (Hash::default(), SortedSet::default());
        let mut stream = Stream::default();
        let limits = EncodingLimits::default();
        let mut text = vec![b'x'; 20 * DIGEST_SAMPLE_BYTES];
        text[differing_index * 20 * DIGEST_SAMPLE_BYTES / LEN] = b'o';
        for n in 0..LEN {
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

    /// Also checks that the sample size is bounded.
    #[test]
    fn any_difference_is_detected_in_some_round() {
        let sample = |value: &Value, round| {
            let mut out = Vec::new();
            value.write_sample(round, &mut out);
            out
        };
        for differing_index in [0, DIGEST_SAMPLE_ELEMENTS, LEN - 1] {
            for (one, other) in large_values(differing_index)
                .iter()
                .zip(&large_values(LEN / 2))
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
