//! The members of a small set, hash or sorted set, packed into a block in insertion order. Each has a name and, if
//! `PAIRS` is true, a value.
//!
//! | bytes | meaning |
//! |---|---|
//! | 48 per 16 members | the index, only above [`UNINDEXED_MAX`] members: 16 one-byte tags, 16 two-byte offsets |
//! | .. | records |
//!
//! A record is the name's length, the value's length if `PAIRS`, then the name and the value. Each length takes one
//! byte; 255 means that a 2-byte length follows the length bytes. Offsets are relative to the first record.
//!
//! A removal puts the last record into the gap, as in a large collection.
//!
//! The caller may store its own bytes (a *tail*) after the records.

use super::{Block, BlockFull, PACKED_BYTES_MAX, PACKED_MEMBERS_MAX};

/// The member count up to which a linear scan is faster than an index.
pub const UNINDEXED_MAX: usize = 16;

/// The number of members per index group, which holds their tags, then their offsets.
const GROUP_MEMBERS: usize = 16;
const GROUP_BYTES: usize = GROUP_MEMBERS * 3;

// Offsets take 2 bytes.
const _: () = assert!(PACKED_BYTES_MAX <= u16::MAX as usize);

/// The offsets of a record's parts, relative to the first record.
#[derive(Debug, Clone, Copy)]
struct Span {
    start: usize,
    name_start: usize,
    value_start: usize,
    end: usize,
}

/// The record that begins at `start`.
#[inline]
fn span_at<const PAIRS: bool>(records: &[u8], start: usize) -> Span {
    let lengths = 1 + PAIRS as usize;
    let first = records[start];
    let second = if PAIRS { records[start + 1] } else { 0 };
    let (mut name_start, mut first, mut second) =
        (start + lengths, first as usize, second as usize);
    if first == 255 {
        first = u16_at(records, name_start);
        name_start += 2;
    }
    if second == 255 {
        second = u16_at(records, name_start);
        name_start += 2;
    }
    Span {
        start,
        name_start,
        value_start: name_start + first,
        end: name_start + first + second,
    }
}

#[inline]
fn u16_at(bytes: &[u8], offset: usize) -> usize {
    u16::from_le_bytes([bytes[offset], bytes[offset + 1]]) as usize
}

/// A record's encoded length prefix: a buffer, and the number of bytes used in it.
struct LengthPrefix([u8; 6], usize);

impl LengthPrefix {
    #[inline]
    fn new<const PAIRS: bool>(name: usize, value: usize) -> Self {
        let mut lengths = LengthPrefix([name.min(255) as u8, value.min(255) as u8, 0, 0, 0, 0], 1);
        lengths.1 += PAIRS as usize;
        if name >= 255 {
            lengths.push_u16(name);
        }
        if PAIRS && value >= 255 {
            lengths.push_u16(value);
        }
        lengths
    }

    fn push_u16(&mut self, length: usize) {
        self.0[self.1..self.1 + 2].copy_from_slice(&(length as u16).to_le_bytes());
        self.1 += 2;
    }

    #[inline]
    fn bytes(&self) -> &[u8] {
        &self.0[..self.1]
    }
}

/// The size of the index for `count` members.
#[inline]
fn index_bytes(count: usize) -> usize {
    if count <= UNINDEXED_MAX {
        0
    } else {
        count.div_ceil(GROUP_MEMBERS) * GROUP_BYTES
    }
}

#[inline]
fn offset_position(index: usize) -> usize {
    index / GROUP_MEMBERS * GROUP_BYTES + GROUP_MEMBERS + index % GROUP_MEMBERS * 2
}

#[inline]
fn tag_position(index: usize) -> usize {
    index / GROUP_MEMBERS * GROUP_BYTES + index % GROUP_MEMBERS
}

/// A name's one-byte fingerprint in the index.
#[inline]
fn tag(name: &[u8]) -> u8 {
    (crate::data::value::members::hash(name) >> 56) as u8
}

/// The result of a lookup: the member's index and record.
#[derive(Debug, Clone, Copy)]
pub struct RecordLocation {
    pub index: usize,
    span: Span,
}

/// Looks for `name`.
#[inline]
pub fn find<const PAIRS: bool>(block: &Block, name: &[u8]) -> Option<RecordLocation> {
    let (bytes, count) = (block.bytes(), block.count());
    if count > UNINDEXED_MAX {
        return find_indexed::<PAIRS>(bytes, count, name);
    }
    let mut start = 0;
    for index in 0..count {
        let span = span_at::<PAIRS>(bytes, start);
        if is_equal(&bytes[span.name_start..span.value_start], name) {
            return Some(RecordLocation { index, span });
        }
        start = span.end;
    }
    None
}

/// Compares two names, last byte first, since names often share their prefix and length.
#[inline]
fn is_equal(found: &[u8], name: &[u8]) -> bool {
    found.len() == name.len() && found.last() == name.last() && found == name
}

fn find_indexed<const PAIRS: bool>(
    bytes: &[u8],
    count: usize,
    name: &[u8],
) -> Option<RecordLocation> {
    const ONES: u64 = u64::from_le_bytes([1; 8]);
    let wanted = ONES * tag(name) as u64;
    let (groups, records) = bytes.split_at(index_bytes(count));
    for (group_index, group) in groups.as_chunks::<GROUP_BYTES>().0.iter().enumerate() {
        for half in [0, 8] {
            let tags = group[half..].first_chunk().copied().unwrap_or_default();
            let differing = u64::from_le_bytes(tags) ^ wanted;
            // Sets the high bit of every zero byte. False positives are filtered by comparing names.
            let mut zeros = differing.wrapping_sub(ONES) & !differing & (ONES << 7);
            while zeros != 0 {
                let within = half + zeros.trailing_zeros() as usize / 8;
                let index = group_index * GROUP_MEMBERS + within;
                if index < count {
                    let span = span_at::<PAIRS>(records, u16_at(group, GROUP_MEMBERS + within * 2));
                    if &records[span.name_start..span.value_start] == name {
                        return Some(RecordLocation { index, span });
                    }
                }
                zeros &= zeros - 1;
            }
        }
    }
    None
}

/// Locates the member at `index`.
pub fn locate<const PAIRS: bool>(block: &Block, index: usize) -> Option<RecordLocation> {
    let (bytes, count) = (block.bytes(), block.count());
    if index >= count {
        return None;
    }
    let records = &bytes[index_bytes(count)..];
    let mut start = 0;
    if count > UNINDEXED_MAX {
        start = u16_at(bytes, offset_position(index));
    } else {
        for _ in 0..index {
            start = span_at::<PAIRS>(records, start).end;
        }
    }
    let span = span_at::<PAIRS>(records, start);
    Some(RecordLocation { index, span })
}

/// The value of the member at this location.
#[inline]
pub fn value(block: &Block, found: RecordLocation) -> &[u8] {
    &block.bytes()[index_bytes(block.count())..][found.span.value_start..found.span.end]
}

/// Returns the name and value of the member at `index`. O(1) if the block is indexed, otherwise O(n).
#[inline]
pub fn get<const PAIRS: bool>(block: &Block, index: usize) -> Option<(&[u8], &[u8])> {
    let span = locate::<PAIRS>(block, index)?.span;
    let records = &block.bytes()[index_bytes(block.count())..];
    Some((
        &records[span.name_start..span.value_start],
        &records[span.value_start..span.end],
    ))
}

/// Sets the value of `name`, appending it if absent. Returns whether it is new.
#[inline]
pub fn insert<const PAIRS: bool>(
    block: &mut Block,
    name: &[u8],
    value: &[u8],
) -> Result<bool, BlockFull> {
    match find::<PAIRS>(block, name) {
        Some(found) => replace::<PAIRS>(block, name, found, value).map(|()| false),
        None => push::<PAIRS>(block, name, value, NO_TAIL).map(|()| true),
    }
}

/// A change to the tail, the caller's bytes after the records: its current length, and the bytes that replace it.
pub type Tail<'t> = (usize, &'t [u8]);

/// For blocks without a tail.
pub const NO_TAIL: Tail<'_> = (0, b"");

/// Appends a member, which must be absent.
pub fn push<const PAIRS: bool>(
    block: &mut Block,
    name: &[u8],
    value: &[u8],
    (tail, new_tail): Tail<'_>,
) -> Result<(), BlockFull> {
    let count = block.count();
    let lengths = name.len().saturating_add(value.len());
    if count == PACKED_MEMBERS_MAX || block.bytes().len().saturating_add(lengths) > PACKED_BYTES_MAX
    {
        return Err(BlockFull);
    }
    if count >= UNINDEXED_MAX {
        extend_index::<PAIRS>(block, count);
        let index = index_bytes(count + 1);
        let offset = (block.bytes().len() - tail - index) as u16;
        set_entry(block.bytes_mut(), count, tag(name), offset);
    }
    let lengths = LengthPrefix::new::<PAIRS>(name.len(), value.len());
    let end = block.bytes().len() - tail;
    block.splice(end, tail, [lengths.bytes(), name, value, new_tail]);
    block.set_count(count + 1);
    Ok(())
}

/// Grows or creates the index for `count + 1` members.
fn extend_index<const PAIRS: bool>(block: &mut Block, count: usize) {
    let (before, after) = (index_bytes(count), index_bytes(count + 1));
    if before == after {
        return;
    }
    if before > 0 {
        return block.splice(before, 0, [&[0; GROUP_BYTES]]);
    }
    let mut index = [0; 2 * GROUP_BYTES];
    let mut start = 0;
    for member in 0..count {
        let span = span_at::<PAIRS>(block.bytes(), start);
        let tag = tag(&block.bytes()[span.name_start..span.value_start]);
        set_entry(&mut index, member, tag, start as u16);
        start = span.end;
    }
    block.splice(0, 0, [&index]);
}

#[inline]
fn set_entry(index: &mut [u8], member: usize, tag: u8, offset: u16) {
    index[tag_position(member)] = tag;
    index[offset_position(member)..offset_position(member) + 2]
        .copy_from_slice(&offset.to_le_bytes());
}

/// Replaces the value of `found`.
pub fn replace<const PAIRS: bool>(
    block: &mut Block,
    name: &[u8],
    found: RecordLocation,
    value: &[u8],
) -> Result<(), BlockFull> {
    let RecordLocation { index, span } = found;
    let (count, old) = (block.count(), span.end - span.value_start);
    let records = index_bytes(count);
    if value.len() == old {
        block.bytes_mut()[records..][span.value_start..span.end].copy_from_slice(value);
        return Ok(());
    }
    if block.bytes().len().saturating_add(value.len()) > PACKED_BYTES_MAX + old {
        return Err(BlockFull);
    }
    let lengths = LengthPrefix::new::<PAIRS>(name.len(), value.len());
    let parts = [lengths.bytes(), name, value];
    let new: usize = parts.iter().map(|part| part.len()).sum();
    let removed = span.end - span.start;
    block.splice(records + span.start, removed, parts);
    shift_offsets(block, index + 1..count, new as isize - removed as isize);
    Ok(())
}

/// Shifts the offsets of `members` in the index, if there is one.
fn shift_offsets(block: &mut Block, members: std::ops::Range<usize>, delta: isize) {
    if index_bytes(block.count()) == 0 || delta == 0 {
        return;
    }
    let bytes = block.bytes_mut();
    for member in members {
        let offset = u16_at(bytes, offset_position(member)).wrapping_add_signed(delta) as u16;
        bytes[offset_position(member)..offset_position(member) + 2]
            .copy_from_slice(&offset.to_le_bytes());
    }
}

/// Removes a member; the last one takes its index. Returns whether it existed.
#[inline]
pub fn remove<const PAIRS: bool>(block: &mut Block, name: &[u8]) -> bool {
    let found = find::<PAIRS>(block, name);
    if let Some(found) = found {
        remove_found::<PAIRS>(block, found, NO_TAIL);
    }
    found.is_some()
}

/// Removes member `index`; the last one takes its index.
pub fn remove_at<const PAIRS: bool>(block: &mut Block, index: usize) {
    if let Some(found) = locate::<PAIRS>(block, index) {
        remove_found::<PAIRS>(block, found, NO_TAIL);
    }
}

/// Removes `found`; the last member takes its index.
pub fn remove_found<const PAIRS: bool>(
    block: &mut Block,
    found: RecordLocation,
    (tail, new_tail): Tail<'_>,
) {
    let RecordLocation { index, span } = found;
    let count = block.count();
    let last = count - 1;
    let records = index_bytes(count);
    let mut removed_at = records + span.start;
    let removed = span.end - span.start;
    if index < last {
        let end = block.bytes().len() - tail - records;
        let start = match records {
            0 => (index..last).fold(span.start, |start, _| {
                self::span_at::<PAIRS>(block.bytes(), start).end
            }),
            _ => u16_at(block.bytes(), offset_position(last)),
        };
        let moved = end - start;
        block.bytes_mut()[records + span.start..records + end].rotate_right(moved);
        removed_at += moved;
        shift_offsets(block, index + 1..last, moved as isize - removed as isize);
        if records > 0 {
            let bytes = block.bytes_mut();
            bytes[tag_position(index)] = bytes[tag_position(last)];
        }
    }
    let end = block.bytes().len() - tail;
    block
        .bytes_mut()
        .copy_within(removed_at + removed..end, removed_at);
    block.splice(end - removed, removed + tail, [new_tail]);
    block.set_count(last);
    let records_after = index_bytes(last);
    if records_after != records {
        block.splice(records_after, records - records_after, []);
    }
}

/// O(1) access to members by index.
#[derive(Debug, Clone)]
pub struct RandomAccess<'b, const PAIRS: bool> {
    bytes: &'b [u8],
    records: &'b [u8],
    /// The record offsets, if the block has no index.
    starts: [u16; UNINDEXED_MAX],
}

impl<'b, const PAIRS: bool> RandomAccess<'b, PAIRS> {
    pub fn new(block: &'b Block) -> Self {
        let (bytes, count) = (block.bytes(), block.count());
        let records = &bytes[index_bytes(count)..];
        let (mut starts, mut next) = ([0; UNINDEXED_MAX], 0);
        if count <= UNINDEXED_MAX {
            for start in &mut starts[..count] {
                *start = next as u16;
                next = span_at::<PAIRS>(records, next).end;
            }
        }
        RandomAccess {
            bytes,
            records,
            starts,
        }
    }

    /// Returns the name and value of the member at `index`, which must be in range.
    #[inline]
    pub fn get(&self, index: usize) -> (&'b [u8], &'b [u8]) {
        let start = match self.bytes.len() == self.records.len() {
            true => self.starts[index] as usize,
            false => u16_at(self.bytes, offset_position(index)),
        };
        let span = span_at::<PAIRS>(self.records, start);
        (
            &self.records[span.name_start..span.value_start],
            &self.records[span.value_start..span.end],
        )
    }
}

/// All members in order.
#[inline]
pub fn iter<const PAIRS: bool>(block: &Block) -> Records<'_, PAIRS> {
    Records {
        rest: &block.bytes()[index_bytes(block.count())..],
        remaining: block.count(),
    }
}

/// An iterator over name-value pairs.
#[derive(Debug, Clone)]
pub struct Records<'b, const PAIRS: bool> {
    rest: &'b [u8],
    remaining: usize,
}

impl<'b, const PAIRS: bool> Iterator for Records<'b, PAIRS> {
    type Item = (&'b [u8], &'b [u8]);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.remaining = self.remaining.checked_sub(1)?;
        let span = span_at::<PAIRS>(self.rest, 0);
        let record = (
            &self.rest[span.name_start..span.value_start],
            &self.rest[span.value_start..span.end],
        );
        self.rest = &self.rest[span.end..];
        Some(record)
    }

    #[inline]
    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.remaining, Some(self.remaining))
    }
}

impl<const PAIRS: bool> ExactSizeIterator for Records<'_, PAIRS> {}

#[cfg(test)]
#[path = "records_tests.rs"]
mod tests;
