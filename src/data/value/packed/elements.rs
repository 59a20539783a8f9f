//! The elements of a list: byte strings packed consecutively, traversable in both directions.
//!
//! An element consists of a header, the string's bytes and a trailer. The header encodes the string's length:
//! - below 64: one byte;
//! - below 4096: two bytes, big-endian, with 64 added to the first byte;
//! - otherwise: the byte 128, followed by a little-endian `u32`.
//!
//! The trailer is the combined length of header and string, as a varint that is read backwards: 7 bits per byte, with
//! the top bit set if another byte precedes.
//!
//! An encoded string has the same size as in a Redis listpack, so Redis' listpack size limits apply unchanged.

/// A buffer that holds packed elements.
pub trait ElementBuffer {
    fn bytes(&self) -> &[u8];
    fn bytes_mut(&mut self) -> &mut [u8];

    /// Replaces `removed` bytes at `offset` with the concatenated `parts`.
    fn splice<const N: usize>(&mut self, offset: usize, removed: usize, parts: [&[u8]; N]);

    /// The element count, as set by [`ElementBuffer::set_count`].
    fn count(&self) -> usize;
    fn set_count(&mut self, count: usize);
}

/// The head or the tail of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    Front,
    Back,
}

/// The byte offsets of an element's header, string and trailer in the buffer.
#[derive(Debug, Clone, Copy)]
struct ElementSpan {
    start: usize,
    data_start: usize,
    trailer_start: usize,
    end: usize,
}

/// The element that begins at `start`.
#[inline]
fn span_at_offset(packed: &[u8], start: usize) -> ElementSpan {
    let first = packed[start] as usize;
    let (header, len) = match first {
        0..64 => (1, first),
        64..128 => (2, (first - 64) << 8 | packed[start + 1] as usize),
        _ => {
            let len = packed[start + 1..].first_chunk().copied();
            (5, u32::from_le_bytes(len.unwrap_or_default()) as usize)
        }
    };
    let trailer = start + header + len;
    ElementSpan {
        start,
        data_start: start + header,
        trailer_start: trailer,
        end: trailer + trailer_bytes(header + len),
    }
}

/// The element that ends at `end`.
#[inline]
fn span_ending_at_offset(packed: &[u8], end: usize) -> ElementSpan {
    let (mut offset, mut length, mut shift) = (end - 1, 0, 0);
    while packed[offset] >= 128 {
        length |= (packed[offset] as usize - 128) << shift;
        shift += 7;
        offset -= 1;
    }
    length |= (packed[offset] as usize) << shift;
    span_at_offset(packed, offset - length)
}

#[inline]
const fn header_bytes(len: usize) -> usize {
    match len {
        0..64 => 1,
        64..4096 => 2,
        _ => 5,
    }
}

#[inline]
const fn trailer_bytes(length: usize) -> usize {
    match length {
        0..0x80 => 1,
        0x80..0x4000 => 2,
        0x4000..0x20_0000 => 3,
        0x20_0000..0x1000_0000 => 4,
        _ => 5,
    }
}

/// The encoded size of a string of `len` bytes.
#[inline]
pub const fn element_bytes(len: usize) -> usize {
    let length = header_bytes(len) + len;
    length + trailer_bytes(length)
}

/// Encodes a string at `offset`, replacing `removed` bytes.
fn write_element(block: &mut impl ElementBuffer, offset: usize, removed: usize, bytes: &[u8]) {
    let (mut header, mut trailer) = ([0; 5], [0; 5]);
    let header = &mut header[..header_bytes(bytes.len())];
    match header {
        [only] => *only = bytes.len() as u8,
        [high, low] => (*high, *low) = (64 + (bytes.len() >> 8) as u8, bytes.len() as u8),
        _ => {
            header[0] = 128;
            header[1..].copy_from_slice(&(bytes.len() as u32).to_le_bytes());
        }
    }
    let mut length = header.len() + bytes.len();
    let trailer = &mut trailer[..trailer_bytes(length)];
    for byte in trailer.iter_mut().rev() {
        *byte = (length & 127) as u8;
        length >>= 7;
        if length > 0 {
            *byte |= 128;
        }
    }
    block.splice(offset, removed, [header, bytes, trailer]);
}

/// Finds the existing element `index`, walking from the nearer end.
fn locate(block: &impl ElementBuffer, index: usize) -> ElementSpan {
    let (packed, count) = (block.bytes(), block.count());
    if index <= count / 2 {
        let start = (0..index).fold(0, |start, _| match packed[start] {
            // A short element has a one-byte header and a one-byte trailer.
            len @ ..64 => start + len as usize + 2,
            _ => span_at_offset(packed, start).end,
        });
        span_at_offset(packed, start)
    } else {
        let end = (index + 1..count).fold(packed.len(), |end, _| match packed[end - 1] {
            length @ ..128 => end - length as usize - 1,
            _ => span_ending_at_offset(packed, end).start,
        });
        span_ending_at_offset(packed, end)
    }
}

/// The offset of element `index`, or the buffer's length if there is none.
pub fn offset_of(block: &impl ElementBuffer, index: usize) -> usize {
    match index < block.count() {
        true => locate(block, index).start,
        false => block.bytes().len(),
    }
}

#[inline]
pub fn push(block: &mut impl ElementBuffer, end: End, bytes: &[u8]) {
    let offset = match end {
        End::Front => 0,
        End::Back => block.bytes().len(),
    };
    write_element(block, offset, 0, bytes);
    block.set_count(block.count() + 1);
}

/// Removes the element at `end`, first passing its bytes to `convert`.
#[inline]
pub fn pop<R>(
    block: &mut impl ElementBuffer,
    end: End,
    convert: impl FnOnce(&[u8]) -> R,
) -> Option<R> {
    let packed = block.bytes();
    let span = match end {
        _ if packed.is_empty() => return None,
        End::Front => span_at_offset(packed, 0),
        End::Back => span_ending_at_offset(packed, packed.len()),
    };
    let converted = convert(&packed[span.data_start..span.trailer_start]);
    block.splice(span.start, span.end - span.start, []);
    block.set_count(block.count() - 1);
    Some(converted)
}

pub fn get(block: &impl ElementBuffer, index: usize) -> Option<&[u8]> {
    let span = (index < block.count()).then(|| locate(block, index))?;
    Some(&block.bytes()[span.data_start..span.trailer_start])
}

/// Replaces the existing element `index`, unless the buffer would grow by more than `free_bytes`. Returns whether it
/// was replaced.
pub fn set(block: &mut impl ElementBuffer, index: usize, bytes: &[u8], free_bytes: usize) -> bool {
    let span = locate(block, index);
    let old = span.end - span.start;
    let fits = element_bytes(bytes.len()) <= old + free_bytes;
    if fits {
        write_element(block, span.start, old, bytes);
    }
    fits
}

/// Inserts an element before `index`, or at the end.
pub fn insert(block: &mut impl ElementBuffer, index: usize, bytes: &[u8]) {
    let offset = offset_of(block, index);
    write_element(block, offset, 0, bytes);
    block.set_count(block.count() + 1);
}

/// Removes the existing element `index`.
pub fn remove(block: &mut impl ElementBuffer, index: usize) {
    let span = locate(block, index);
    block.splice(span.start, span.end - span.start, []);
    block.set_count(block.count() - 1);
}

/// Keeps only the elements `start..end`, which must be in range.
pub fn trim(block: &mut impl ElementBuffer, start: usize, end: usize) {
    let (from, to) = (offset_of(block, start), offset_of(block, end));
    block.splice(to, block.bytes().len() - to, []);
    block.splice(0, from, []);
    block.set_count(end - start);
}

/// Appends all elements of `other`.
pub fn append(block: &mut impl ElementBuffer, other: &impl ElementBuffer) {
    block.splice(block.bytes().len(), 0, [other.bytes()]);
    block.set_count(block.count() + other.count());
}

/// Removes up to `limit` elements equal to `bytes`, searching from the front or the back as `from` says. Returns how
/// many were removed.
pub fn remove_equal(
    block: &mut impl ElementBuffer,
    bytes: &[u8],
    limit: usize,
    from: End,
) -> usize {
    let equal = iter(block).filter(|element| *element == bytes).count();
    let removed = equal.min(limit);
    if removed == 0 {
        return 0;
    }
    // The number of leading matches to keep.
    let mut to_skip = match from {
        End::Front => 0,
        End::Back => equal - removed,
    };
    let (mut remaining, mut to, mut offset) = (removed, 0, 0);
    let packed = block.bytes_mut();
    while offset < packed.len() {
        let span = span_at_offset(packed, offset);
        offset = span.end;
        if remaining > 0 && packed[span.data_start..span.trailer_start] == *bytes {
            if to_skip == 0 {
                remaining -= 1;
                continue;
            }
            to_skip -= 1;
        }
        packed.copy_within(span.start..span.end, to);
        to += span.end - span.start;
    }
    block.splice(to, block.bytes().len() - to, []);
    block.set_count(block.count() - removed);
    removed
}

/// All elements in order.
#[inline]
pub fn iter(block: &impl ElementBuffer) -> Elements<'_> {
    Elements(block.bytes())
}

/// Iterates over the elements from index `start` on.
pub fn iter_from(block: &impl ElementBuffer, start: usize) -> Elements<'_> {
    Elements(&block.bytes()[offset_of(block, start)..])
}

/// An iterator over packed elements.
#[derive(Debug, Clone)]
pub struct Elements<'b>(&'b [u8]);

impl<'b> Iterator for Elements<'b> {
    type Item = &'b [u8];

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let packed = self.0;
        let span = (!packed.is_empty()).then(|| span_at_offset(packed, 0))?;
        self.0 = &packed[span.end..];
        Some(&packed[span.data_start..span.trailer_start])
    }
}

impl DoubleEndedIterator for Elements<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        let packed = self.0;
        let span = (!packed.is_empty()).then(|| span_ending_at_offset(packed, packed.len()))?;
        self.0 = &packed[..span.start];
        Some(&packed[span.data_start..span.trailer_start])
    }
}

#[cfg(test)]
mod tests {
    use super::super::ListNode;
    use super::*;

    #[test]
    fn elements_of_every_length_are_found_from_both_ends() {
        let lengths = [0, 1, 62, 63, 64, 125, 126, 127, 4093, 4095, 4096, 16_400];
        let mut block = ListNode::new(End::Back, 0);
        let elements: Vec<Vec<u8>> = lengths.iter().map(|len| vec![b'x'; *len]).collect();
        for (element, count) in elements.iter().zip(1..) {
            let before = block.bytes().len();
            push(&mut block, End::Back, element);
            assert_eq!(block.bytes().len() - before, element_bytes(element.len()));
            assert_eq!(block.count(), count);
        }
        push(&mut block, End::Front, &vec![b'y'; 3_000_000]);
        assert!(iter(&block).skip(1).eq(elements.iter().map(Vec::as_slice)));
        let back = iter(&block).rev().take(elements.len());
        assert!(back.eq(elements.iter().rev().map(Vec::as_slice)));
        assert_eq!(iter(&block).next_back().map(<[u8]>::len), Some(16_400));
        assert_eq!(iter(&block).next().map(<[u8]>::len), Some(3_000_000));
        for (index, element) in elements.iter().enumerate() {
            assert_eq!(get(&block, index + 1), Some(&element[..]));
        }
    }
}
