//! Names, each alone or with a value, packed into a block in the order of their history.
//!
//! | bytes | meaning |
//! |---|---|
//! | 48 for 16 members | above [`UNINDEXED_MAX`] members the index: 16 tags of a byte, 16 places of 2 bytes |
//! | .. | records |
//!
//! A record is the length of the name, that of the value where there are values (`PAIRS`), and then both. A
//! length takes a byte; from 255 on it is two more behind these. A place is where a record begins, counted
//! from the first one.
//!
//! A removal puts the last record into the gap, as in a large collection.
//!
//! Behind the records there may be a tail, which is the caller's.

use super::{Block, Full, PACKED_BYTES_MAX, PACKED_MAX};

/// Members up to which walking over the records is faster than asking an index.
pub const UNINDEXED_MAX: usize = 16;

/// Members of a group of the index, and its bytes.
const GROUP: usize = 16;
const GROUP_BYTES: usize = GROUP * 3;

// Places are 2 bytes.
const _: () = assert!(PACKED_BYTES_MAX <= u16::MAX as usize);

/// Where a record lies, counted from the first one, and its parts.
#[derive(Debug, Clone, Copy)]
struct Span {
    start: usize,
    name: usize,
    value: usize,
    end: usize,
}

/// The record that begins at `start`.
#[inline]
fn span<const PAIRS: bool>(records: &[u8], start: usize) -> Span {
    let lengths = 1 + PAIRS as usize;
    let first = records[start];
    let second = if PAIRS { records[start + 1] } else { 0 };
    let (mut name, mut first, mut second) = (start + lengths, first as usize, second as usize);
    if first == 255 {
        first = u16_at(records, name);
        name += 2;
    }
    if second == 255 {
        second = u16_at(records, name);
        name += 2;
    }
    Span {
        start,
        name,
        value: name + first,
        end: name + first + second,
    }
}

#[inline]
fn u16_at(bytes: &[u8], at: usize) -> usize {
    u16::from_le_bytes([bytes[at], bytes[at + 1]]) as usize
}

/// The lengths in front of a record.
struct Lengths([u8; 6], usize);

impl Lengths {
    #[inline]
    fn new<const PAIRS: bool>(name: usize, value: usize) -> Self {
        let mut lengths = Lengths([name.min(255) as u8, value.min(255) as u8, 0, 0, 0, 0], 1);
        lengths.1 += PAIRS as usize;
        if name >= 255 {
            lengths.put(name);
        }
        if PAIRS && value >= 255 {
            lengths.put(value);
        }
        lengths
    }

    fn put(&mut self, length: usize) {
        self.0[self.1..self.1 + 2].copy_from_slice(&(length as u16).to_le_bytes());
        self.1 += 2;
    }

    #[inline]
    fn bytes(&self) -> &[u8] {
        &self.0[..self.1]
    }
}

/// Bytes of the index of so many members.
#[inline]
fn index_bytes(count: usize) -> usize {
    if count <= UNINDEXED_MAX {
        0
    } else {
        count.div_ceil(GROUP) * GROUP_BYTES
    }
}

#[inline]
fn offset_at(index: usize) -> usize {
    index / GROUP * GROUP_BYTES + GROUP + index % GROUP * 2
}

#[inline]
fn tag_at(index: usize) -> usize {
    index / GROUP * GROUP_BYTES + index % GROUP
}

/// What the index says of a name.
#[inline]
fn tag(name: &[u8]) -> u8 {
    (crate::value::members::hash(name) >> 56) as u8
}

/// A member that was found: its number, and its record.
#[derive(Debug, Clone, Copy)]
pub struct Found {
    pub index: usize,
    span: Span,
}

/// Looks for `name`.
#[inline]
pub fn find<const PAIRS: bool>(block: &Block, name: &[u8]) -> Option<Found> {
    let (bytes, count) = (block.bytes(), block.count());
    if count > UNINDEXED_MAX {
        return find_indexed::<PAIRS>(bytes, count, name);
    }
    let mut start = 0;
    for index in 0..count {
        let span = span::<PAIRS>(bytes, start);
        if is_equal(&bytes[span.name..span.value], name) {
            return Some(Found { index, span });
        }
        start = span.end;
    }
    None
}

/// Names often begin alike and have the same length: the last byte tells most of them apart.
#[inline]
fn is_equal(found: &[u8], name: &[u8]) -> bool {
    found.len() == name.len() && found.last() == name.last() && found == name
}

fn find_indexed<const PAIRS: bool>(bytes: &[u8], count: usize, name: &[u8]) -> Option<Found> {
    const ONES: u64 = u64::from_le_bytes([1; 8]);
    let wanted = ONES * tag(name) as u64;
    let (groups, records) = bytes.split_at(index_bytes(count));
    for (number, group) in groups.as_chunks::<GROUP_BYTES>().0.iter().enumerate() {
        for half in [0, 8] {
            let tags = group[half..].first_chunk().copied().unwrap_or_default();
            let differing = u64::from_le_bytes(tags) ^ wanted;
            // The high bit of every byte that is 0, and of some above it that are 1: names decide.
            let mut zeros = differing.wrapping_sub(ONES) & !differing & (ONES << 7);
            while zeros != 0 {
                let within = half + zeros.trailing_zeros() as usize / 8;
                let index = number * GROUP + within;
                if index < count {
                    let span = span::<PAIRS>(records, u16_at(group, GROUP + within * 2));
                    if &records[span.name..span.value] == name {
                        return Some(Found { index, span });
                    }
                }
                zeros &= zeros - 1;
            }
        }
    }
    None
}

/// The member number `index`.
pub fn locate<const PAIRS: bool>(block: &Block, index: usize) -> Option<Found> {
    let (bytes, count) = (block.bytes(), block.count());
    if index >= count {
        return None;
    }
    let records = &bytes[index_bytes(count)..];
    let mut start = 0;
    if count > UNINDEXED_MAX {
        start = u16_at(bytes, offset_at(index));
    } else {
        for _ in 0..index {
            start = span::<PAIRS>(records, start).end;
        }
    }
    let span = span::<PAIRS>(records, start);
    Some(Found { index, span })
}

/// The value of a member that was found.
#[inline]
pub fn value(block: &Block, found: Found) -> &[u8] {
    &block.bytes()[index_bytes(block.count())..][found.span.value..found.span.end]
}

/// Name and value of the member number `index`. O(index) without an index, else O(1).
#[inline]
pub fn at<const PAIRS: bool>(block: &Block, index: usize) -> Option<(&[u8], &[u8])> {
    let span = locate::<PAIRS>(block, index)?.span;
    let records = &block.bytes()[index_bytes(block.count())..];
    Some((
        &records[span.name..span.value],
        &records[span.value..span.end],
    ))
}

/// Attaches `value` to `name`; a new member comes last. Answers whether it is new.
#[inline]
pub fn insert<const PAIRS: bool>(
    block: &mut Block,
    name: &[u8],
    value: &[u8],
) -> Result<bool, Full> {
    match find::<PAIRS>(block, name) {
        Some(found) => replace::<PAIRS>(block, name, found, value).map(|()| false),
        None => push::<PAIRS>(block, name, value, NO_TAIL).map(|()| true),
    }
}

/// Another tail in the place of so many bytes.
pub type Tail<'t> = (usize, &'t [u8]);

/// Behind the records is none.
pub const NO_TAIL: Tail<'_> = (0, b"");

/// Appends a member that is not there yet.
pub fn push<const PAIRS: bool>(
    block: &mut Block,
    name: &[u8],
    value: &[u8],
    (tail, new_tail): Tail<'_>,
) -> Result<(), Full> {
    let count = block.count();
    let lengths = name.len().saturating_add(value.len());
    if count == PACKED_MAX || block.bytes().len().saturating_add(lengths) > PACKED_BYTES_MAX {
        return Err(Full);
    }
    if count >= UNINDEXED_MAX {
        extend_index::<PAIRS>(block, count);
        let index = index_bytes(count + 1);
        let offset = (block.bytes().len() - tail - index) as u16;
        set_entry(block.bytes_mut(), count, tag(name), offset);
    }
    let lengths = Lengths::new::<PAIRS>(name.len(), value.len());
    let end = block.bytes().len() - tail;
    block.splice(end, tail, [lengths.bytes(), name, value, new_tail]);
    block.set_count(count + 1);
    Ok(())
}

/// Makes room in the index for one member more than `count`; makes it where there is none.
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
        let span = span::<PAIRS>(block.bytes(), start);
        let tag = tag(&block.bytes()[span.name..span.value]);
        set_entry(&mut index, member, tag, start as u16);
        start = span.end;
    }
    block.splice(0, 0, [&index]);
}

#[inline]
fn set_entry(index: &mut [u8], member: usize, tag: u8, offset: u16) {
    index[tag_at(member)] = tag;
    index[offset_at(member)..offset_at(member) + 2].copy_from_slice(&offset.to_le_bytes());
}

/// Gives a member that was found another value.
pub fn replace<const PAIRS: bool>(
    block: &mut Block,
    name: &[u8],
    found: Found,
    value: &[u8],
) -> Result<(), Full> {
    let Found { index, span } = found;
    let (count, old) = (block.count(), span.end - span.value);
    let records = index_bytes(count);
    if value.len() == old {
        block.bytes_mut()[records..][span.value..span.end].copy_from_slice(value);
        return Ok(());
    }
    if block.bytes().len().saturating_add(value.len()) > PACKED_BYTES_MAX + old {
        return Err(Full);
    }
    let lengths = Lengths::new::<PAIRS>(name.len(), value.len());
    let parts = [lengths.bytes(), name, value];
    let new: usize = parts.iter().map(|part| part.len()).sum();
    let removed = span.end - span.start;
    block.splice(records + span.start, removed, parts);
    shift_offsets(block, index + 1..count, new as isize - removed as isize);
    Ok(())
}

/// Moves the places of `members` in the index, where there is one.
fn shift_offsets(block: &mut Block, members: std::ops::Range<usize>, by: isize) {
    if index_bytes(block.count()) == 0 || by == 0 {
        return;
    }
    let bytes = block.bytes_mut();
    for member in members {
        let offset = u16_at(bytes, offset_at(member)).wrapping_add_signed(by) as u16;
        bytes[offset_at(member)..offset_at(member) + 2].copy_from_slice(&offset.to_le_bytes());
    }
}

/// Takes a member out; the last one takes its number. Answers whether it was there.
#[inline]
pub fn remove<const PAIRS: bool>(block: &mut Block, name: &[u8]) -> bool {
    let found = find::<PAIRS>(block, name);
    if let Some(found) = found {
        remove_found::<PAIRS>(block, found, NO_TAIL);
    }
    found.is_some()
}

/// Takes the member number `index` out; the last one takes its number.
pub fn remove_at<const PAIRS: bool>(block: &mut Block, index: usize) {
    if let Some(found) = locate::<PAIRS>(block, index) {
        remove_found::<PAIRS>(block, found, NO_TAIL);
    }
}

/// Takes a member out that was found; the last one takes its number.
pub fn remove_found<const PAIRS: bool>(
    block: &mut Block,
    found: Found,
    (tail, new_tail): Tail<'_>,
) {
    let Found { index, span } = found;
    let count = block.count();
    let last = count - 1;
    let records = index_bytes(count);
    let mut removed_at = records + span.start;
    let removed = span.end - span.start;
    if index < last {
        let end = block.bytes().len() - tail - records;
        let start = match records {
            0 => (index..last).fold(span.start, |start, _| {
                self::span::<PAIRS>(block.bytes(), start).end
            }),
            _ => u16_at(block.bytes(), offset_at(last)),
        };
        let moved = end - start;
        block.bytes_mut()[records + span.start..records + end].rotate_right(moved);
        removed_at += moved;
        shift_offsets(block, index + 1..last, moved as isize - removed as isize);
        if records > 0 {
            let bytes = block.bytes_mut();
            bytes[tag_at(index)] = bytes[tag_at(last)];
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

/// Members by their number, each in O(1).
#[derive(Debug, Clone)]
pub struct RandomAccess<'b, const PAIRS: bool> {
    bytes: &'b [u8],
    records: &'b [u8],
    /// Where they begin when no index says it.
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
                next = span::<PAIRS>(records, next).end;
            }
        }
        RandomAccess {
            bytes,
            records,
            starts,
        }
    }

    /// Name and value of the member number `index`, which is below the count.
    #[inline]
    pub fn at(&self, index: usize) -> (&'b [u8], &'b [u8]) {
        let start = match self.bytes.len() == self.records.len() {
            true => self.starts[index] as usize,
            false => u16_at(self.bytes, offset_at(index)),
        };
        let span = span::<PAIRS>(self.records, start);
        (
            &self.records[span.name..span.value],
            &self.records[span.value..span.end],
        )
    }
}

/// All members in order.
#[inline]
pub fn iter<const PAIRS: bool>(block: &Block) -> Records<'_, PAIRS> {
    Records {
        rest: &block.bytes()[index_bytes(block.count())..],
        left: block.count(),
    }
}

/// Names with their values.
#[derive(Debug, Clone)]
pub struct Records<'b, const PAIRS: bool> {
    rest: &'b [u8],
    left: usize,
}

impl<'b, const PAIRS: bool> Iterator for Records<'b, PAIRS> {
    type Item = (&'b [u8], &'b [u8]);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        let span = span::<PAIRS>(self.rest, 0);
        let record = (
            &self.rest[span.name..span.value],
            &self.rest[span.value..span.end],
        );
        self.rest = &self.rest[span.end..];
        Some(record)
    }

    #[inline]
    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl<const PAIRS: bool> ExactSizeIterator for Records<'_, PAIRS> {}

#[cfg(test)]
#[path = "records_tests.rs"]
mod tests;
