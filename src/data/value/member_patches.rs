//! Patches of sets, hashes and sorted sets (`patch.rs`), which put a member at a position.

use super::field::{ByteReader, DeserializeError, put_count, put_field};
use super::parts::{Changes, Trackable};
use super::type_tag::{TYPE_HASH, TYPE_SET, TYPE_SORTED_SET};
use super::{EncodingLimits, Hash, Set, SortedSet};

use super::patch::{MISMATCH, PatchBudget, Patchable};

const NO_EXPIRY: u64 = u64::MAX;

/// A patch sets the encoding itself.
const LIMITS: &EncodingLimits = &EncodingLimits::UNLIMITED;

/// A collection of named members, in which a new member is appended and a removal moves the last one into the gap.
pub trait NamedMembers: Default {
    const TYPE_TAG: u8;

    /// What a member has besides its name.
    type Content<'p>: Default;

    fn member_count(&self) -> usize;
    fn members(&mut self) -> Option<&mut dyn Trackable>;
    fn flags(&self) -> u8;
    fn set_flags(&mut self, flags: u8) -> Result<(), DeserializeError>;
    fn name_at(&self, position: usize) -> Option<Vec<u8>>;
    fn has_member(&self, name: &[u8]) -> bool;
    fn put_member(&mut self, name: &[u8], content: Self::Content<'_>);
    fn remove_member(&mut self, name: &[u8]);

    /// Appends the name and the content.
    fn write_member(&self, position: usize, out: &mut Vec<u8>);
    fn read_content<'p>(reader: &mut ByteReader<'p>)
    -> Result<Self::Content<'p>, DeserializeError>;
}

impl<T: NamedMembers> Patchable for T {
    fn type_tag(&self) -> u8 {
        T::TYPE_TAG
    }

    fn container(&mut self) -> Option<&mut dyn Trackable> {
        self.members()
    }

    fn start_sweep(&self, changes: &mut Changes) {
        changes.items.start_sweep(self.member_count(), 1);
    }

    fn write_patch(
        &self,
        changes: &mut Changes,
        budget: &mut PatchBudget,
        out: &mut Vec<u8>,
    ) -> bool {
        let len = self.member_count();
        out.push(self.flags());
        put_count(changes.items.truncate(len, &mut budget.items), out);
        while !budget.is_spent(out) {
            let Some(positions) = changes.items.take_next(len) else {
                return true;
            };
            put_count(positions.start, out);
            self.write_member(positions.start, out);
            budget.charge_item();
        }
        false
    }

    fn apply_patch(&mut self, reader: &mut ByteReader<'_>) -> Result<(), DeserializeError> {
        let (flags, len) = (reader.byte()?, reader.u32()? as usize);
        while self.member_count() > len {
            remove_at(self, self.member_count() - 1)?;
        }
        while !reader.rest().is_empty() {
            let (position, name) = (reader.u32()? as usize, reader.field()?);
            put_at(self, position, name, T::read_content(reader)?)?;
        }
        self.set_flags(flags)
    }
}

fn remove_at(members: &mut impl NamedMembers, position: usize) -> Result<(), DeserializeError> {
    let name = members.name_at(position).ok_or(MISMATCH)?;
    members.remove_member(&name);
    Ok(())
}

/// Replaces the member at `position`, or appends one. No other member moves.
fn put_at<T: NamedMembers>(
    members: &mut T,
    position: usize,
    name: &[u8],
    content: T::Content<'_>,
) -> Result<(), DeserializeError> {
    if position > members.member_count() {
        return Err(MISMATCH);
    }
    let is_in_place = members.name_at(position).is_some_and(|old| old == name);
    if !is_in_place && members.has_member(name) {
        // The member has moved in the original, so a later patch replaces its old position. A filler keeps that open.
        let mut filler = format!("\0filler {position}").into_bytes();
        while members.has_member(&filler) {
            filler.push(b'+');
        }
        members.put_member(&filler, Default::default());
        members.remove_member(name);
    }
    members.put_member(name, content);
    if !is_in_place && position + 1 < members.member_count() {
        remove_at(members, position)?;
    }
    Ok(())
}

impl NamedMembers for Set {
    const TYPE_TAG: u8 = TYPE_SET;
    type Content<'p> = ();

    fn member_count(&self) -> usize {
        self.len()
    }

    fn members(&mut self) -> Option<&mut dyn Trackable> {
        self.large_members()
    }

    fn flags(&self) -> u8 {
        self.serialized_flags()
    }

    fn set_flags(&mut self, flags: u8) -> Result<(), DeserializeError> {
        *self = std::mem::take(self).with_serialized_flags(flags)?;
        Ok(())
    }

    fn name_at(&self, position: usize) -> Option<Vec<u8>> {
        Some(
            self.get_index(position)?
                .bytes(&mut itoa::Buffer::new())
                .to_vec(),
        )
    }

    fn has_member(&self, name: &[u8]) -> bool {
        self.contains(name)
    }

    fn put_member(&mut self, name: &[u8], (): ()) {
        self.insert(name, LIMITS);
    }

    fn remove_member(&mut self, name: &[u8]) {
        self.remove(name);
    }

    fn write_member(&self, position: usize, out: &mut Vec<u8>) {
        let member = self.get_index(position).expect("a member of the sweep");
        put_field(member.bytes(&mut itoa::Buffer::new()), out);
    }

    fn read_content(_: &mut ByteReader<'_>) -> Result<(), DeserializeError> {
        Ok(())
    }
}

impl NamedMembers for Hash {
    const TYPE_TAG: u8 = TYPE_HASH;
    /// The value and its expiry.
    type Content<'p> = (&'p [u8], Option<u64>);

    fn member_count(&self) -> usize {
        self.len()
    }

    fn members(&mut self) -> Option<&mut dyn Trackable> {
        self.large_members()
    }

    fn flags(&self) -> u8 {
        self.stored_flags()
    }

    fn set_flags(&mut self, flags: u8) -> Result<(), DeserializeError> {
        *self = std::mem::take(self).with_serialized_flags(flags);
        Ok(())
    }

    fn name_at(&self, position: usize) -> Option<Vec<u8>> {
        Some(self.get_index(position)?.0.to_vec())
    }

    fn has_member(&self, name: &[u8]) -> bool {
        self.get(name).is_some()
    }

    fn put_member(&mut self, name: &[u8], (value, expiry_ms): Self::Content<'_>) {
        self.insert(name, value, LIMITS);
        self.set_expiry(name, expiry_ms);
    }

    fn remove_member(&mut self, name: &[u8]) {
        self.remove(name);
    }

    fn write_member(&self, position: usize, out: &mut Vec<u8>) {
        let (name, value) = self.get_index(position).expect("a member of the sweep");
        put_field(name, out);
        put_field(value, out);
        out.extend(self.expiry_ms(name).unwrap_or(NO_EXPIRY).to_le_bytes());
    }

    fn read_content<'p>(
        reader: &mut ByteReader<'p>,
    ) -> Result<Self::Content<'p>, DeserializeError> {
        let (value, expiry_ms) = (reader.field()?, reader.u64()?);
        Ok((value, (expiry_ms != NO_EXPIRY).then_some(expiry_ms)))
    }
}

impl NamedMembers for SortedSet {
    const TYPE_TAG: u8 = TYPE_SORTED_SET;
    type Content<'p> = f64;

    fn member_count(&self) -> usize {
        self.len()
    }

    fn members(&mut self) -> Option<&mut dyn Trackable> {
        self.large_members()
    }

    fn flags(&self) -> u8 {
        self.reports_skiplist().into()
    }

    fn set_flags(&mut self, flags: u8) -> Result<(), DeserializeError> {
        *self = std::mem::take(self).with_serialized_flags(flags);
        Ok(())
    }

    fn name_at(&self, position: usize) -> Option<Vec<u8>> {
        Some(self.get_index(position)?.0.to_vec())
    }

    fn has_member(&self, name: &[u8]) -> bool {
        self.score(name).is_some()
    }

    fn put_member(&mut self, name: &[u8], score: f64) {
        self.insert(name, score, LIMITS);
    }

    fn remove_member(&mut self, name: &[u8]) {
        self.remove(name);
    }

    fn write_member(&self, position: usize, out: &mut Vec<u8>) {
        let (name, score) = self.get_index(position).expect("a member of the sweep");
        put_field(name, out);
        out.extend(score.to_le_bytes());
    }

    fn read_content(reader: &mut ByteReader<'_>) -> Result<f64, DeserializeError> {
        Some(reader.f64()?)
            .filter(|score| !score.is_nan())
            .ok_or(MISMATCH)
    }
}
