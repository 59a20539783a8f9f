//! Redis sets. A small set is packed into one allocation; a large one uses a hash table.

use crate::base::limits::INLINE_FREE_ELEMENTS_MAX;
use crate::net::resp::parse_int;
use crate::rt::discard;

use super::encoding::EncodingLimits;
use super::field::{DeserializeError, put_count, put_field};
use super::members::{Members, scan_step};
use super::packed::integers::{self, IntegerWidth};
use super::packed::{
    Block, BlockFull, CollectionPtr, Either, PACKED_BYTES_MAX, View, ViewMut, records,
    should_try_repack,
};
use super::parts::{Indivisible, Trackable, ValueSnapshot};
use super::recording;
use super::type_tag::TYPE_SET;
use super::undo::{self, Edit, MemberState};
use super::{Member, Relocator, Text, Value, ValueVariant};

/// A set of byte strings with a deterministic order: a new member is appended, and a removal moves the last member into
/// the gap.
///
/// A packed set holds integers (`packed/integers`) while all members are integers, and otherwise strings
/// (`packed/records`).
#[derive(Debug, Clone)]
pub struct Set(CollectionPtr<LargeSet>);

#[derive(Debug, Clone)]
struct LargeSet {
    members: Members<false>,
    encoding: SetEncoding,
}

/// The encoding that Redis would use, as `OBJECT ENCODING` reports it. It only ever changes to a later variant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SetEncoding {
    Intset,
    Listpack,
    Hashtable,
}

impl SetEncoding {
    fn from_byte(byte: u8) -> Option<SetEncoding> {
        match byte {
            0 => Some(SetEncoding::Intset),
            1 => Some(SetEncoding::Listpack),
            2 => Some(SetEncoding::Hashtable),
            _ => None,
        }
    }
}

/// The bits of a block's flags that hold its [`SetEncoding`]. The upper bits hold the integer width, or 0 for strings.
const ENCODING_MASK: u8 = 3;
const WIDTH_SHIFT: u32 = 4;

#[inline]
fn integer_width(block: &Block) -> Option<IntegerWidth> {
    match block.flags() >> WIDTH_SHIFT {
        1 => Some(IntegerWidth::OneByte),
        2 => Some(IntegerWidth::TwoBytes),
        4 => Some(IntegerWidth::FourBytes),
        8 => Some(IntegerWidth::EightBytes),
        _ => None,
    }
}

#[inline]
fn set_integer_width(block: &mut Block, width: Option<IntegerWidth>) {
    let width = width.map_or(0, |width| width as u8);
    block.set_flags(block.flags() & ENCODING_MASK | width << WIDTH_SHIFT);
}

impl Default for Set {
    fn default() -> Self {
        Set::new(SetEncoding::Intset)
    }
}

impl Set {
    fn new(encoding: SetEncoding) -> Self {
        let mut block = Block::new(encoding as u8);
        set_integer_width(&mut block, Some(IntegerWidth::OneByte));
        Set(CollectionPtr::packed(block))
    }

    /// An empty set whose encoding is chosen, as in Redis, from the expected `count` and the `first` member.
    pub fn with_size_hint(count: usize, first: &[u8], limits: &EncodingLimits) -> Self {
        Set::new(match count {
            _ if count <= limits.intset_entries_max && parse_int(first).is_some() => {
                SetEncoding::Intset
            }
            _ if count <= limits.set_listpack_entries_max => SetEncoding::Listpack,
            _ => SetEncoding::Hashtable,
        })
    }

    #[inline]
    pub fn len(&self) -> usize {
        match self.0.view() {
            View::Packed(block) => block.count(),
            View::Large(large) => large.members.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// O(1).
    #[inline]
    pub fn contains(&self, member: &[u8]) -> bool {
        match self.0.view() {
            View::Packed(block) => match integer_width(block) {
                Some(width) => parse_int(member)
                    .is_some_and(|number| integers::find(block, width, number).is_some()),
                None => records::find::<false>(block, member).is_some(),
            },
            View::Large(large) => large.members.get(member).is_some(),
        }
    }

    /// Like `contains`, for a member borrowed from another set. O(1).
    #[inline]
    pub fn contains_member(&self, member: Member<'_>) -> bool {
        if let (Member::Int(number), View::Packed(block)) = (member, self.0.view())
            && let Some(width) = integer_width(block)
        {
            return integers::find(block, width, number).is_some();
        }
        self.contains(member.bytes(&mut itoa::Buffer::new()))
    }

    /// Adds a member. Returns whether it is new. O(1).
    #[inline]
    pub fn insert(&mut self, member: &[u8], limits: &EncodingLimits) -> bool {
        recording::record(self, |set| set.state_of(member));
        let is_new = match self.0.view_mut() {
            ViewMut::Packed(block) => insert_packed(block, member),
            ViewMut::Large(large) => Ok(large.members.insert(member, b"")),
        };
        let is_new = is_new.unwrap_or_else(|BlockFull| self.convert_to_large_and_insert(member));
        if is_new && self.reported_encoding() != SetEncoding::Hashtable {
            self.update_encoding(member, limits);
        }
        is_new
    }

    /// Removes a member. Returns whether it existed. O(1).
    #[inline]
    pub fn remove(&mut self, member: &[u8]) -> bool {
        recording::record(self, |set| set.state_of(member));
        match self.0.view_mut() {
            ViewMut::Packed(block) => match integer_width(block) {
                Some(width) => {
                    let number = parse_int(member);
                    let index = number.and_then(|number| integers::find(block, width, number));
                    if let Some(index) = index {
                        integers::remove_at(block, width, index);
                    }
                    index.is_some()
                }
                None => records::remove::<false>(block, member),
            },
            ViewMut::Large(large) => {
                let removed = large.members.remove(member).is_some();
                self.maybe_repack();
                removed
            }
        }
    }

    /// Removes the member at `index`; the last member moves into the gap. O(1).
    #[inline]
    pub fn remove_at(&mut self, index: usize) -> Option<Text> {
        let member = match self.get_index(index)? {
            Member::Bytes(bytes) => Text::from_bytes(bytes),
            Member::Int(number) => Text::from_int(number),
        };
        recording::record(self, |_| {
            Edit::Member(member.clone(), Some(MemberState::at(index)))
        });
        match self.0.view_mut() {
            ViewMut::Packed(block) => match integer_width(block) {
                Some(width) => integers::remove_at(block, width, index),
                None => records::remove_at::<false>(block, index),
            },
            ViewMut::Large(large) => {
                large.members.remove_at(index);
                self.maybe_repack();
            }
        }
        Some(member)
    }

    /// The member at `index`. O(1).
    #[inline]
    pub fn get_index(&self, index: usize) -> Option<Member<'_>> {
        match self.0.view() {
            View::Packed(block) => match integer_width(block) {
                Some(width) => integers::get(block, width, index).map(Member::Int),
                None => records::get::<false>(block, index).map(|(name, _)| Member::Bytes(name)),
            },
            View::Large(large) => {
                let record = large.members.get_index(index);
                record.map(|record| Member::Bytes(record.name()))
            }
        }
    }

    /// All members in order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = Member<'_>> + Clone {
        match self.0.view() {
            View::Packed(block) => Either::Packed(packed_members(block)),
            View::Large(large) => {
                let records = large.members.iter();
                Either::Large(records.map(|record| Member::Bytes(record.name())))
            }
        }
    }

    /// One `SSCAN` call: returns the next cursor (0 at the end) and the members visited.
    pub fn scan(&self, cursor: u64, count: usize) -> (u64, impl Iterator<Item = Member<'_>>) {
        let count = match self.reported_encoding() {
            SetEncoding::Hashtable => count,
            _ => self.len(),
        };
        let (next, indexes) = scan_step(self.len(), cursor, count);
        (next, indexes.filter_map(|index| self.get_index(index)))
    }

    #[inline]
    fn reported_encoding(&self) -> SetEncoding {
        match self.0.view() {
            View::Packed(block) => SetEncoding::from_byte(block.flags() & ENCODING_MASK)
                .unwrap_or(SetEncoding::Hashtable),
            View::Large(large) => large.encoding,
        }
    }

    fn set_encoding(&mut self, encoding: SetEncoding) {
        match self.0.view_mut() {
            ViewMut::Packed(block) => {
                block.set_flags(block.flags() & !ENCODING_MASK | encoding as u8)
            }
            ViewMut::Large(large) => large.encoding = encoding,
        }
    }

    pub(super) fn encoding(&self) -> &'static str {
        match self.reported_encoding() {
            SetEncoding::Intset => "intset",
            SetEncoding::Listpack => "listpack",
            SetEncoding::Hashtable => "hashtable",
        }
    }

    pub(super) fn large_members(&mut self) -> Option<&mut dyn Trackable> {
        match self.0.view_mut() {
            ViewMut::Packed(_) => None,
            ViewMut::Large(large) => Some(large.members.container()),
        }
    }

    pub(super) fn serialized_flags(&self) -> u8 {
        self.reported_encoding() as u8
    }

    fn serialize_header(&self, out: &mut Vec<u8>) {
        out.push(self.serialized_flags());
        put_count(self.len(), out);
    }

    pub(super) fn serialize(&self, out: &mut Vec<u8>) {
        self.serialize_header(out);
        let mut digits = itoa::Buffer::new();
        for member in self.iter() {
            put_field(member.bytes(&mut digits), out);
        }
    }

    pub(super) fn with_serialized_flags(mut self, flags: u8) -> Result<Set, DeserializeError> {
        let encoding = SetEncoding::from_byte(flags);
        self.set_encoding(encoding.ok_or(DeserializeError("unknown set encoding"))?);
        Ok(self)
    }

    #[inline]
    fn update_encoding(&mut self, added: &[u8], limits: &EncodingLimits) {
        let (encoding, len) = (self.reported_encoding(), self.len());
        let next = if encoding == SetEncoding::Intset && parse_int(added).is_some() {
            match len > limits.intset_entries_max {
                true => SetEncoding::Hashtable,
                false => SetEncoding::Intset,
            }
        } else if len > limits.set_listpack_entries_max
            || added.len() > limits.set_listpack_value_len_max
        {
            SetEncoding::Hashtable
        } else {
            SetEncoding::Listpack
        };
        if next != encoding {
            self.set_encoding(next);
        }
    }

    /// Converts to the large form and adds a member. Returns whether it is new.
    #[cold]
    fn convert_to_large_and_insert(&mut self, member: &[u8]) -> bool {
        self.ensure_large().insert(member, b"")
    }

    fn ensure_large(&mut self) -> &mut Members<false> {
        if let View::Packed(block) = self.0.view() {
            let (mut members, mut digits) = (Members::new(), itoa::Buffer::new());
            for member in packed_members(block) {
                members.insert(member.bytes(&mut digits), b"");
            }
            let encoding = self.reported_encoding();
            self.0 = CollectionPtr::large(LargeSet { members, encoding });
        }
        match self.0.view_mut() {
            ViewMut::Large(large) => &mut large.members,
            ViewMut::Packed(_) => unreachable!("converted to the large form above"),
        }
    }

    /// See [`undo::header`].
    pub(super) fn undo_header(&self) -> Option<Edit> {
        matches!(self.0.view(), View::Large(_)).then(|| Edit::Flags(self.serialized_flags()))
    }

    fn state_of(&self, member: &[u8]) -> Edit {
        let position = match self.0.view() {
            View::Packed(block) => packed_members(block)
                .position(|other| other.bytes(&mut itoa::Buffer::new()) == member),
            View::Large(large) => large.members.get_with_index(member).map(|found| found.0),
        };
        Edit::Member(Text::from_bytes(member), position.map(MemberState::at))
    }

    pub(super) fn undo(&mut self, edit: Edit) {
        match edit {
            Edit::Flags(flags) => {
                self.set_encoding(SetEncoding::from_byte(flags).expect("a set's own flags"))
            }
            Edit::Member(name, None) => drop(self.remove(&name.as_bytes())),
            Edit::Member(name, Some(state)) => {
                let members = self.ensure_large();
                if members.insert(&name.as_bytes(), b"") {
                    members.swap_with_last(state.position);
                }
            }
            _ => undo::mismatch(),
        }
    }

    /// Converts back to the packed form if the remaining members fit.
    #[inline]
    fn maybe_repack(&mut self) {
        if should_try_repack(self.len()) {
            self.try_repack();
        }
    }

    #[cold]
    fn try_repack(&mut self) {
        let mut set = Set::new(self.reported_encoding());
        let mut digits = itoa::Buffer::new();
        for member in self.iter() {
            let ViewMut::Packed(block) = set.0.view_mut() else {
                return;
            };
            let added = insert_packed(block, member.bytes(&mut digits));
            if added.is_err() || block.bytes().len() > PACKED_BYTES_MAX / 2 {
                return;
            }
        }
        *self = set;
    }
}

/// The members of a packed set. Here the variants of `Either` only distinguish integers from strings.
fn packed_members(block: &Block) -> impl ExactSizeIterator<Item = Member<'_>> + Clone {
    match integer_width(block) {
        Some(width) => {
            let number = move |index| integers::get(block, width, index).unwrap_or_default();
            Either::Packed((0..block.count()).map(move |index| Member::Int(number(index))))
        }
        None => Either::Large(records::iter::<false>(block).map(|(name, _)| Member::Bytes(name))),
    }
}

/// Adds a member to a packed set, converting integers to strings if necessary. Returns whether it is new.
#[inline]
fn insert_packed(block: &mut Block, member: &[u8]) -> Result<bool, BlockFull> {
    if let Some(width) = integer_width(block) {
        if let Some(number) = parse_int(member) {
            if integers::find(block, width, number).is_some() {
                return Ok(false);
            }
            let wider = integers::push(block, width, number)?;
            if wider != width {
                set_integer_width(block, Some(wider));
            }
            return Ok(true);
        }
        convert_to_strings(block, width)?;
    }
    records::insert::<false>(block, member, b"")
}

fn convert_to_strings(block: &mut Block, width: IntegerWidth) -> Result<(), BlockFull> {
    let mut names = Block::new(block.flags());
    let mut digits = itoa::Buffer::new();
    for number in (0..block.count()).filter_map(|index| integers::get(block, width, index)) {
        records::push::<false>(
            &mut names,
            digits.format(number).as_bytes(),
            b"",
            records::NO_TAIL,
        )?;
    }
    set_integer_width(&mut names, None);
    *block = names;
    Ok(())
}

impl Drop for LargeSet {
    /// Frees a set with many members on another thread.
    fn drop(&mut self) {
        if self.members.len() > INLINE_FREE_ELEMENTS_MAX {
            discard(std::mem::replace(&mut self.members, Members::new()));
        }
    }
}

impl ValueVariant for Set {
    fn add_to_snapshot(&mut self, snapshot: &mut ValueSnapshot) -> Result<(), Indivisible> {
        snapshot.literal().push(TYPE_SET);
        self.serialize_header(snapshot.literal());
        let ViewMut::Large(large) = self.0.view_mut() else {
            return Err(Indivisible);
        };
        large
            .members
            .add_to_snapshot(snapshot, |record, out| put_field(record.name(), out))
    }

    fn defrag(&mut self, cursor: usize, relocator: &mut Relocator<'_>) -> Option<usize> {
        let large = self.0.defrag(cursor, relocator)?;
        relocator.step(cursor, large.members.len(), |relocator, position| {
            large.members.defrag(position, relocator);
        })
    }

    fn into_value(self) -> Value {
        Value::Set(self)
    }

    fn heap_bytes(&self) -> usize {
        match self.0.view() {
            View::Packed(block) => block.heap_bytes(),
            View::Large(large) => {
                CollectionPtr::<LargeSet>::LARGE_BOX_BYTES + large.members.heap_bytes()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::value::{ByteReader, ValueRef};

    fn set_of(members: &[&str], limits: &EncodingLimits) -> Set {
        let mut set = Set::default();
        for member in members {
            set.insert(member.as_bytes(), limits);
        }
        set
    }

    #[test]
    fn encodings_match_redis() {
        let limits = EncodingLimits::default();
        let numbers: Vec<String> = (0..513).map(|number| number.to_string()).collect();
        let numbers: Vec<&str> = numbers.iter().map(String::as_str).collect();
        assert_eq!(set_of(&numbers[..512], &limits).encoding(), "intset");
        assert_eq!(set_of(&numbers, &limits).encoding(), "hashtable");
        assert_eq!(set_of(&["1", "a"], &limits).encoding(), "listpack");
        let long = "x".repeat(65);
        assert_eq!(set_of(&["1", "a", &long], &limits).encoding(), "hashtable");
    }

    #[test]
    fn initial_set_encoding_follows_the_size_hint() {
        let limits = EncodingLimits {
            intset_entries_max: 2,
            set_listpack_entries_max: 3,
            ..EncodingLimits::default()
        };
        for (count, first, expected) in [
            (2, "1", "intset"),
            (3, "1", "listpack"),
            (4, "1", "hashtable"),
            (2, "a", "listpack"),
        ] {
            let set = Set::with_size_hint(count, first.as_bytes(), &limits);
            assert_eq!(set.encoding(), expected, "{count} {first}");
        }
    }

    #[test]
    fn serialization_preserves_member_order() {
        let mut set = Set::default();
        for number in 0..300 {
            let member = format!("member {number}");
            set.insert(member.as_bytes(), &EncodingLimits::default());
        }
        for number in (0..300).step_by(7) {
            assert!(set.remove(format!("member {number}").as_bytes()));
        }
        let mut serialized = Vec::new();
        ValueRef::Set(&set).serialize(&mut serialized);
        let Ok(Value::Set(restored)) = Value::deserialize(&mut ByteReader::new(&serialized)) else {
            panic!("expected a set");
        };
        assert!(set.iter().eq(restored.iter()));
        assert_eq!(restored.encoding(), set.encoding());
        assert!(
            (0..serialized.len()).all(|cut| {
                Value::deserialize(&mut ByteReader::new(&serialized[..cut])).is_err()
            })
        );
    }
}
