//! Applies a patch (`patch.rs`) to the copy of a value.

use super::field::{ByteReader, DeserializeError};
use super::patch::{ENDS_SWEEP, IS_FIRST, MISMATCH, Patchable, STARTS_SWEEP};
use super::type_tag::{
    TYPE_BLOOM, TYPE_HASH, TYPE_JSON, TYPE_LIST, TYPE_SET, TYPE_SORTED_SET, TYPE_STREAM,
    TYPE_STRING,
};
use super::{Bloom, Hash, Json, List, Set, SortedSet, Stream, Text, Value, ValueVariant};

/// A patch that has arrived.
pub struct Patch<'c> {
    /// It applies to an empty value, whatever its key holds.
    pub is_first: bool,
    pub starts_sweep: bool,
    pub ends_sweep: bool,
    type_tag: u8,
    content: &'c [u8],
}

impl<'c> Patch<'c> {
    /// # Errors
    /// The patch is truncated.
    pub fn parse(bytes: &'c [u8]) -> Result<Patch<'c>, DeserializeError> {
        let mut reader = ByteReader::new(bytes);
        let flags = reader.byte()?;
        Ok(Patch {
            is_first: flags & IS_FIRST != 0,
            starts_sweep: flags & STARTS_SWEEP != 0,
            ends_sweep: flags & ENDS_SWEEP != 0,
            type_tag: reader.byte()?,
            content: reader.rest(),
        })
    }

    /// # Errors
    /// The patch has an unknown type.
    pub fn empty_value(&self) -> Result<Value, DeserializeError> {
        Ok(match self.type_tag {
            TYPE_STRING => Text::from_bytes(b"").into_value(),
            TYPE_LIST => List::default().into_value(),
            TYPE_SET => Set::default().into_value(),
            TYPE_HASH => Hash::default().into_value(),
            TYPE_SORTED_SET => SortedSet::default().into_value(),
            TYPE_STREAM => Stream::default().into_value(),
            TYPE_JSON => Json::default().into_value(),
            TYPE_BLOOM => Bloom::default().into_value(),
            _ => return Err(MISMATCH),
        })
    }

    /// # Errors
    /// See [`Patchable::apply_patch`].
    pub fn apply_to(&self, value: Option<&mut dyn Patchable>) -> Result<(), DeserializeError> {
        let value = value.filter(|value| value.type_tag() == self.type_tag);
        value
            .ok_or(MISMATCH)?
            .apply_patch(&mut ByteReader::new(self.content))
    }
}
