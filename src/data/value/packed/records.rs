//! The members of a small set, hash or sorted set, packed into a block in insertion order. Each has a name and, if
//! `HAS_VALUES` is true, a value.
//!
//! | bytes | meaning |
//! |---|---|
//! | 48 per 16 members | the lookup index, present only with more than [`UNINDEXED_MEMBERS_MAX`] members |
//! | .. | the records, one per member |
//!
//! The lookup index consists of groups of 16 members. A group holds their 16 tags (one-byte fingerprints of the names),
//! followed by the 16 two-byte offsets of their records.
//!
//! A record consists of the name's length, the value's length (only if `HAS_VALUES` is true), the name and the value.
//! Each length takes one byte; 255 means that the real length follows in 2 bytes, after the one-byte lengths. Offsets
//! are relative to the first record.
//!
//! A removal puts the last record into the gap, as in a large collection.
//!
//! The caller may store its own bytes (a *tail*) after the records. Sorted sets keep their rank order there.

use super::{
    Block, BlockFull, PACKED_BYTES_MAX, PACKED_FIELDS_MAX, PACKED_MEMBERS_MAX, SHORT_PAIR_BYTES,
};

/// The member count up to which a linear scan is faster than an index.
pub const UNINDEXED_MEMBERS_MAX: usize = 16;

/// The number of members per index group, which holds their tags, then their offsets.
const INDEX_GROUP_MEMBERS: usize = 16;
const INDEX_GROUP_BYTES: usize = INDEX_GROUP_MEMBERS * 3;

// Offsets take 2 bytes.
const _: () = assert!(bytes_max::<true>(PACKED_FIELDS_MAX) <= u16::MAX as usize);

/// The size limit of a block with `count` members.
const fn bytes_max<const HAS_VALUES: bool>(count: usize) -> usize {
    match HAS_VALUES && count * SHORT_PAIR_BYTES > PACKED_BYTES_MAX {
        true => count * SHORT_PAIR_BYTES,
        false => PACKED_BYTES_MAX,
    }
}

/// The byte offsets of a record and of its name and value, relative to the first record.
#[derive(Debug, Clone, Copy)]
struct RecordSpan {
    start: usize,
    name_start: usize,
    value_start: usize,
    end: usize,
}

/// The record that begins at `start`.
#[inline]
fn span_at_offset<const HAS_VALUES: bool>(records: &[u8], start: usize) -> RecordSpan {
    let lengths = 1 + HAS_VALUES as usize;
    let first = records[start];
    let second = if HAS_VALUES { records[start + 1] } else { 0 };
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
    RecordSpan {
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
    fn new<const HAS_VALUES: bool>(name: usize, value: usize) -> Self {
        let mut lengths = LengthPrefix([name.min(255) as u8, value.min(255) as u8, 0, 0, 0, 0], 1);
        lengths.1 += HAS_VALUES as usize;
        if name >= 255 {
            lengths.push_u16(name);
        }
        if HAS_VALUES && value >= 255 {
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
    if count <= UNINDEXED_MEMBERS_MAX {
        0
    } else {
        count.div_ceil(INDEX_GROUP_MEMBERS) * INDEX_GROUP_BYTES
    }
}

/// The byte position, within the lookup index, of the record offset of member `index`.
#[inline]
fn record_offset_position(index: usize) -> usize {
    index / INDEX_GROUP_MEMBERS * INDEX_GROUP_BYTES
        + INDEX_GROUP_MEMBERS
        + index % INDEX_GROUP_MEMBERS * 2
}

/// The byte position, within the lookup index, of the tag of member `index`.
#[inline]
fn tag_position(index: usize) -> usize {
    index / INDEX_GROUP_MEMBERS * INDEX_GROUP_BYTES + index % INDEX_GROUP_MEMBERS
}

/// A name's one-byte fingerprint in the index.
#[inline]
fn tag(name: &[u8]) -> u8 {
    (crate::data::value::members::hash(name) >> 56) as u8
}

/// The result of a lookup: the member's position in storage order, and the byte offsets of its record.
#[derive(Debug, Clone, Copy)]
pub struct RecordLocation {
    pub index: usize,
    span: RecordSpan,
}

/// Looks up the member with this name.
#[inline]
pub fn find<const HAS_VALUES: bool>(block: &Block, name: &[u8]) -> Option<RecordLocation> {
    let (bytes, count) = (block.bytes(), block.count());
    if count > UNINDEXED_MEMBERS_MAX {
        return find_using_index::<HAS_VALUES>(bytes, count, name);
    }
    let mut start = 0;
    for index in 0..count {
        let span = span_at_offset::<HAS_VALUES>(bytes, start);
        if names_are_equal(&bytes[span.name_start..span.value_start], name) {
            return Some(RecordLocation { index, span });
        }
        start = span.end;
    }
    None
}

/// Compares two names, last byte first, since names often share their prefix and length.
#[inline]
fn names_are_equal(found: &[u8], name: &[u8]) -> bool {
    found.len() == name.len() && found.last() == name.last() && found == name
}

fn find_using_index<const HAS_VALUES: bool>(
    bytes: &[u8],
    count: usize,
    name: &[u8],
) -> Option<RecordLocation> {
    const ONES: u64 = u64::from_le_bytes([1; 8]);
    let wanted = ONES * tag(name) as u64;
    let (groups, records) = bytes.split_at(index_bytes(count));
    for (group_index, group) in groups.as_chunks::<INDEX_GROUP_BYTES>().0.iter().enumerate() {
        for half in [0, 8] {
            let tags = group[half..].first_chunk().copied().unwrap_or_default();
            let differing = u64::from_le_bytes(tags) ^ wanted;
            // Sets the high bit of every zero byte. False positives are filtered by comparing names.
            let mut zeros = differing.wrapping_sub(ONES) & !differing & (ONES << 7);
            while zeros != 0 {
                let within = half + zeros.trailing_zeros() as usize / 8;
                let index = group_index * INDEX_GROUP_MEMBERS + within;
                if index < count {
                    let span = span_at_offset::<HAS_VALUES>(
                        records,
                        u16_at(group, INDEX_GROUP_MEMBERS + within * 2),
                    );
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
pub fn locate<const HAS_VALUES: bool>(block: &Block, index: usize) -> Option<RecordLocation> {
    let (bytes, count) = (block.bytes(), block.count());
    if index >= count {
        return None;
    }
    let records = &bytes[index_bytes(count)..];
    let mut start = 0;
    if count > UNINDEXED_MEMBERS_MAX {
        start = u16_at(bytes, record_offset_position(index));
    } else {
        for _ in 0..index {
            start = span_at_offset::<HAS_VALUES>(records, start).end;
        }
    }
    let span = span_at_offset::<HAS_VALUES>(records, start);
    Some(RecordLocation { index, span })
}

/// The value of the member at this location.
#[inline]
pub fn value(block: &Block, found: RecordLocation) -> &[u8] {
    &block.bytes()[index_bytes(block.count())..][found.span.value_start..found.span.end]
}

/// Returns the name and value of the member at `index`. O(1) if the block is indexed, otherwise O(n).
#[inline]
pub fn get<const HAS_VALUES: bool>(block: &Block, index: usize) -> Option<(&[u8], &[u8])> {
    let span = locate::<HAS_VALUES>(block, index)?.span;
    let records = &block.bytes()[index_bytes(block.count())..];
    Some((
        &records[span.name_start..span.value_start],
        &records[span.value_start..span.end],
    ))
}

/// Sets the value of `name`, appending it if absent. Returns whether it is new.
#[inline]
pub fn insert<const HAS_VALUES: bool>(
    block: &mut Block,
    name: &[u8],
    value: &[u8],
) -> Result<bool, BlockFull> {
    match find::<HAS_VALUES>(block, name) {
        Some(found) => replace::<HAS_VALUES>(block, name, found, value).map(|()| false),
        None => push::<HAS_VALUES>(block, name, value, NO_TAIL).map(|()| true),
    }
}

/// Replaces the tail (the caller's bytes after the records). Holds the old tail's length and the new tail's bytes.
pub type TailReplacement<'t> = (usize, &'t [u8]);

/// The tail argument for a block that stores nothing after its records.
pub const NO_TAIL: TailReplacement<'_> = (0, b"");

/// Appends a member, which must be absent.
pub fn push<const HAS_VALUES: bool>(
    block: &mut Block,
    name: &[u8],
    value: &[u8],
    (tail, new_tail): TailReplacement<'_>,
) -> Result<(), BlockFull> {
    let count = block.count();
    let lengths = name.len().saturating_add(value.len());
    let count_max = match HAS_VALUES {
        true => PACKED_FIELDS_MAX,
        false => PACKED_MEMBERS_MAX,
    };
    let bytes = block.bytes().len().saturating_add(lengths);
    if count == count_max || bytes > bytes_max::<HAS_VALUES>(count + 1) {
        return Err(BlockFull);
    }
    if count >= UNINDEXED_MEMBERS_MAX {
        extend_index::<HAS_VALUES>(block, count);
        let index = index_bytes(count + 1);
        let offset = (block.bytes().len() - tail - index) as u16;
        set_index_entry(block.bytes_mut(), count, tag(name), offset);
    }
    let lengths = LengthPrefix::new::<HAS_VALUES>(name.len(), value.len());
    let end = block.bytes().len() - tail;
    block.splice(end, tail, [lengths.bytes(), name, value, new_tail]);
    block.set_count(count + 1);
    Ok(())
}

/// Grows or creates the index for `count + 1` members.
fn extend_index<const HAS_VALUES: bool>(block: &mut Block, count: usize) {
    let (before, after) = (index_bytes(count), index_bytes(count + 1));
    if before == after {
        return;
    }
    if before > 0 {
        return block.splice(before, 0, [&[0; INDEX_GROUP_BYTES]]);
    }
    let mut index = [0; 2 * INDEX_GROUP_BYTES];
    let mut start = 0;
    for member in 0..count {
        let span = span_at_offset::<HAS_VALUES>(block.bytes(), start);
        let tag = tag(&block.bytes()[span.name_start..span.value_start]);
        set_index_entry(&mut index, member, tag, start as u16);
        start = span.end;
    }
    block.splice(0, 0, [&index]);
}

#[inline]
fn set_index_entry(index: &mut [u8], member: usize, tag: u8, offset: u16) {
    index[tag_position(member)] = tag;
    index[record_offset_position(member)..record_offset_position(member) + 2]
        .copy_from_slice(&offset.to_le_bytes());
}

/// Replaces the value of the member at `found`, whose name is `name`.
pub fn replace<const HAS_VALUES: bool>(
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
    if block.bytes().len().saturating_add(value.len()) > bytes_max::<HAS_VALUES>(count) + old {
        return Err(BlockFull);
    }
    let lengths = LengthPrefix::new::<HAS_VALUES>(name.len(), value.len());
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
        let offset =
            u16_at(bytes, record_offset_position(member)).wrapping_add_signed(delta) as u16;
        bytes[record_offset_position(member)..record_offset_position(member) + 2]
            .copy_from_slice(&offset.to_le_bytes());
    }
}

/// Removes a member; the last member moves into the gap. Returns whether it existed.
#[inline]
pub fn remove<const HAS_VALUES: bool>(block: &mut Block, name: &[u8]) -> bool {
    let found = find::<HAS_VALUES>(block, name);
    if let Some(found) = found {
        remove_at_location::<HAS_VALUES>(block, found, NO_TAIL);
    }
    found.is_some()
}

/// Removes the member at `index`; the last member moves into the gap.
pub fn remove_at<const HAS_VALUES: bool>(block: &mut Block, index: usize) {
    if let Some(found) = locate::<HAS_VALUES>(block, index) {
        remove_at_location::<HAS_VALUES>(block, found, NO_TAIL);
    }
}

/// Removes the member at `found`; the last member moves into the gap.
pub fn remove_at_location<const HAS_VALUES: bool>(
    block: &mut Block,
    found: RecordLocation,
    (tail, new_tail): TailReplacement<'_>,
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
                self::span_at_offset::<HAS_VALUES>(block.bytes(), start).end
            }),
            _ => u16_at(block.bytes(), record_offset_position(last)),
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

/// A view of a block with O(1) access to members by position, even if the block has no lookup index.
#[derive(Debug, Clone)]
pub struct RandomAccessView<'b, const HAS_VALUES: bool> {
    bytes: &'b [u8],
    records: &'b [u8],
    /// The record offsets, if the block has no index.
    record_offsets: [u16; UNINDEXED_MEMBERS_MAX],
}

impl<'b, const HAS_VALUES: bool> RandomAccessView<'b, HAS_VALUES> {
    pub fn new(block: &'b Block) -> Self {
        let (bytes, count) = (block.bytes(), block.count());
        let records = &bytes[index_bytes(count)..];
        let (mut record_offsets, mut next) = ([0; UNINDEXED_MEMBERS_MAX], 0);
        if count <= UNINDEXED_MEMBERS_MAX {
            for start in &mut record_offsets[..count] {
                *start = next as u16;
                next = span_at_offset::<HAS_VALUES>(records, next).end;
            }
        }
        RandomAccessView {
            bytes,
            records,
            record_offsets,
        }
    }

    /// Returns the name and value of the member at `index`, which must be in range.
    #[inline]
    pub fn get(&self, index: usize) -> (&'b [u8], &'b [u8]) {
        let start = match self.bytes.len() == self.records.len() {
            true => self.record_offsets[index] as usize,
            false => u16_at(self.bytes, record_offset_position(index)),
        };
        let span = span_at_offset::<HAS_VALUES>(self.records, start);
        (
            &self.records[span.name_start..span.value_start],
            &self.records[span.value_start..span.end],
        )
    }
}

/// All members in order.
#[inline]
pub fn iter<const HAS_VALUES: bool>(block: &Block) -> Records<'_, HAS_VALUES> {
    Records {
        rest: &block.bytes()[index_bytes(block.count())..],
        remaining: block.count(),
    }
}

/// An iterator over name-value pairs.
#[derive(Debug, Clone)]
pub struct Records<'b, const HAS_VALUES: bool> {
    rest: &'b [u8],
    remaining: usize,
}

impl<'b, const HAS_VALUES: bool> Iterator for Records<'b, HAS_VALUES> {
    type Item = (&'b [u8], &'b [u8]);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.remaining = self.remaining.checked_sub(1)?;
        let span = span_at_offset::<HAS_VALUES>(self.rest, 0);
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

impl<const HAS_VALUES: bool> ExactSizeIterator for Records<'_, HAS_VALUES> {}

#[cfg(test)]
#[path = "records_tests.rs"]
mod tests;
