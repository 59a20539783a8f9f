//! Patches of a string (`../patch.rs`).

use crate::base::limits::MOVE_STRING_UNIT_BYTES;
use crate::data::value::field::{ByteReader, DeserializeError, put_count, put_field};
use crate::data::value::parts::{Changes, Trackable};
use crate::data::value::patch::{MISMATCH, PatchBudget, Patchable};
use crate::data::value::type_tag::TYPE_STRING;

use super::{Repr, Text};

impl Patchable for Text {
    fn type_tag(&self) -> u8 {
        TYPE_STRING
    }

    fn container(&mut self) -> Option<&mut dyn Trackable> {
        match &mut self.0 {
            Repr::Shared(bytes) => Some(&mut **bytes),
            Repr::Growable(bytes) => Some(&mut **bytes),
            _ => None,
        }
    }

    fn start_sweep(&self, changes: &mut Changes) {
        changes
            .items
            .start_sweep(self.len(), MOVE_STRING_UNIT_BYTES);
    }

    fn write_patch(
        &self,
        changes: &mut Changes,
        budget: &mut PatchBudget,
        out: &mut Vec<u8>,
    ) -> bool {
        let bytes = self.as_bytes();
        put_count(bytes.len(), out);
        match &self.0 {
            Repr::Growable(bytes) => put_count(bytes.capacity(), out),
            _ => put_count(0, out),
        }
        while !budget.is_spent(out) {
            let Some(range) = changes.items.take_next(bytes.len()) else {
                return true;
            };
            put_count(range.start, out);
            put_field(&bytes[range], out);
            budget.charge_item();
        }
        false
    }

    fn apply_patch(&mut self, reader: &mut ByteReader<'_>) -> Result<(), DeserializeError> {
        let (len, capacity) = (reader.u32()? as usize, reader.u32()? as usize);
        if self.len() < len {
            // With the original's capacity, the copy is reallocated no more often than that.
            let missing = len.max(capacity) - self.len();
            self.make_growable()
                .append(|bytes| bytes.reserve_exact(missing));
        }
        while !reader.rest().is_empty() {
            let (offset, bytes) = (reader.u32()? as usize, reader.field()?);
            if offset > self.len() || offset + bytes.len() > len {
                return Err(MISMATCH);
            }
            self.update(offset..offset + bytes.len(), |old| {
                old.copy_from_slice(bytes)
            });
        }
        // Replies need not copy a string that is not growable.
        if let Repr::Growable(bytes) = &mut self.0
            && (bytes.len(), capacity) == (len, 0)
            && let Some(bytes) = bytes.get_mut()
        {
            *self = Text::from_vec(std::mem::take(bytes));
        }
        Ok(())
    }
}
