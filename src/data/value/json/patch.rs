//! Patches of a document (`../patch.rs`), which are lists of edits. The first sweep builds the document as it was when
//! the copy started. Each later one repeats the edits that were made before it began.

use crate::base::limits::{JSON_DEPTH_MAX, JSON_MOVE_EDIT_BYTES_MIN, SNAPSHOT_PART_BYTES};
use crate::data::value::field::{ByteReader, DeserializeError, put_count, put_field};
use crate::data::value::packed::{View, ViewMut};
use crate::data::value::parts::{Changes, Trackable};
use crate::data::value::patch::{MISMATCH, PatchBudget, Patchable, put_splice, read_splice};
use crate::data::value::type_tag::TYPE_JSON;

use super::container::Container;
use super::decoder::Decoder;
use super::{Content, Edit, Holder, Items, Json, packed};

const REPLACE: u8 = 0;
const SPLICE: u8 = 1;

fn put_edit(location: &[u32], edit: &Edit<'_>, out: &mut Vec<u8>) {
    out.push(location.len() as u8);
    for position in location {
        put_count(*position as usize, out);
    }
    match edit {
        Edit::Replace(_) => out.push(REPLACE),
        Edit::Splice(removed, added) => {
            out.push(SPLICE);
            put_splice(removed.clone(), added.count, out);
        }
    }
    put_field(edit.added_bytes(), out);
}

/// Tells a move that copies the document about an edit.
#[inline]
pub(super) fn record(holder: &mut Holder, location: &[u32], edit: &Edit<'_>) {
    let bytes_max = holder.content_bytes().max(JSON_MOVE_EDIT_BYTES_MIN);
    holder.record_edit(bytes_max, |out| put_edit(location, edit, out));
}

impl Patchable for Json {
    fn type_tag(&self) -> u8 {
        TYPE_JSON
    }

    fn container(&mut self) -> Option<&mut dyn Trackable> {
        match self.0.view_mut() {
            ViewMut::Packed(_) => None,
            ViewMut::Large(holder) => Some(holder),
        }
    }

    fn start_sweep(&self, changes: &mut Changes) {
        let View::Large(holder) = self.0.view() else {
            unreachable!("a packed document is not tracked");
        };
        changes.edits.start_sweep(|| {
            let (original, mut decoder, mut offset) =
                (Container::clone(holder), Decoder::default(), 0);
            Box::new(move |out| {
                let (end, mut part) = (offset + SNAPSHOT_PART_BYTES, Vec::new());
                original.write_content(offset..end.min(original.content_bytes()), &mut part);
                offset = end;
                let decoded = decoder.push(&part, |piece| {
                    if let Some((location, edit)) = piece.into_edit() {
                        put_edit(location, &edit, out);
                    }
                });
                decoded.expect("a document in memory is well-formed");
                decoder.is_done()
            })
        });
    }

    fn write_patch(
        &self,
        changes: &mut Changes,
        budget: &mut PatchBudget,
        out: &mut Vec<u8>,
    ) -> bool {
        while !changes.edits.write_next(out) {
            budget.charge_item();
            if budget.is_spent(out) {
                return false;
            }
        }
        true
    }

    fn apply_patch(&mut self, reader: &mut ByteReader<'_>) -> Result<(), DeserializeError> {
        while !reader.rest().is_empty() {
            let location = (0..reader.byte()?).map(|_| reader.u32());
            let location: Vec<u32> = location.collect::<Result<_, _>>()?;
            let target = self.root().descendant(&location).ok_or(MISMATCH)?;
            let depth = JSON_DEPTH_MAX.checked_sub(location.len());
            let edit = read_edit(reader, target.content(), depth.ok_or(MISMATCH)?)?;
            self.apply(&location, &edit);
        }
        Ok(())
    }
}

/// Reads an edit that fits `target`, which may have `depth` levels of nesting.
fn read_edit<'b>(
    reader: &mut ByteReader<'b>,
    target: Content<'_>,
    depth: usize,
) -> Result<Edit<'b>, DeserializeError> {
    match (reader.byte()?, target) {
        (REPLACE, _) => {
            let value = reader.field()?;
            let is_valid = packed::check_items(value, 1, false, depth);
            is_valid.then(|| Edit::Replace(value.into()))
        }
        (SPLICE, Content::Array(len) | Content::Object(len)) if depth > 0 => {
            let is_object = matches!(target, Content::Object(_));
            let ((removed, count), items) = (read_splice(reader, len)?, reader.field()?);
            let is_valid = packed::check_items(items, count, is_object, depth - 1)
                && (!is_object || count == 0 || removed.end == len);
            let bytes = items.into();
            is_valid.then_some(Edit::Splice(removed, Items { bytes, count }))
        }
        _ => None,
    }
    .ok_or(MISMATCH)
}
