//! Zero-copy output: large values are not copied into the output buffer. A vectored write sends them straight from the
//! keyspace, interleaved with slices of that buffer.

use bytes::Bytes;

use crate::net::resp::encode_bulk_header;

/// Values to send by reference, each with the offset in the output buffer at which it belongs.
#[derive(Default)]
pub struct ZeroCopyValues {
    values: Vec<(usize, Bytes)>,
    bytes: usize,
}

impl ZeroCopyValues {
    /// Appends a bulk string's framing to `out`, and keeps its payload by reference.
    pub(super) fn push(&mut self, value: Bytes, out: &mut Vec<u8>) {
        encode_bulk_header(value.len(), out);
        self.bytes += value.len();
        self.values.push((out.len(), value));
        out.extend_from_slice(b"\r\n");
    }

    /// The total size of the values.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    #[inline]
    pub fn clear(&mut self) {
        self.values.clear();
        self.bytes = 0;
    }

    /// Removes the values, and returns each with its offset.
    pub fn drain(&mut self) -> impl Iterator<Item = (usize, Bytes)> {
        self.bytes = 0;
        self.values.drain(..)
    }

    /// The slices of `out` interleaved with the values, after the first `skipped` bytes.
    pub fn slices<'s>(
        &'s self,
        out: &'s [u8],
        mut skipped: usize,
    ) -> impl Iterator<Item = &'s [u8]> {
        let mut start = 0;
        let interleaved = self.values.iter().flat_map(move |(offset, value)| {
            [&out[std::mem::replace(&mut start, *offset)..*offset], value]
        });
        let last = &out[self.values.last().map_or(0, |(offset, _)| *offset)..];
        interleaved.chain([last]).filter_map(move |slice| {
            let dropped = skipped.min(slice.len());
            skipped -= dropped;
            Some(&slice[dropped..]).filter(|rest| !rest.is_empty())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partial_send_resumes_at_any_byte() {
        let (mut zero_copy_values, mut out) = (ZeroCopyValues::default(), b"+OK\r\n".to_vec());
        zero_copy_values.push("first".into(), &mut out);
        zero_copy_values.push("second".into(), &mut out);
        out.extend_from_slice(b":1\r\n");
        let whole = b"+OK\r\n$5\r\nfirst\r\n$6\r\nsecond\r\n:1\r\n";
        assert_eq!(out.len() + zero_copy_values.bytes(), whole.len());
        for sent in 0..=whole.len() {
            assert_eq!(
                zero_copy_values
                    .slices(&out, sent)
                    .collect::<Vec<_>>()
                    .concat(),
                whole[sent..]
            );
        }
    }
}
