//! Patches of a Bloom filter (`../patch.rs`).

use crate::base::limits::{BLOOM_MOVE_UNIT_BYTES, MOVE_STRING_UNIT_BYTES};
use crate::data::value::field::{ByteReader, DeserializeError, put_count, put_field};
use crate::data::value::parts::{Changes, Trackable};
use crate::data::value::patch::{MISMATCH, PatchBudget, Patchable};
use crate::data::value::type_tag::TYPE_BLOOM;

use super::{Bloom, BloomLayer, BloomOutline, copy_bytes};

/// The units that count as one item of a patch's budget: as many bytes as for a string.
const UNITS_PER_ITEM: usize = MOVE_STRING_UNIT_BYTES.div_ceil(BLOOM_MOVE_UNIT_BYTES);

impl Patchable for Bloom {
    fn type_tag(&self) -> u8 {
        TYPE_BLOOM
    }

    fn container(&mut self) -> Option<&mut dyn Trackable> {
        Some(&mut self.bitmaps)
    }

    fn start_sweep(&self, changes: &mut Changes) {
        changes
            .items
            .start_sweep(self.bitmap_bytes, BLOOM_MOVE_UNIT_BYTES);
    }

    fn write_patch(
        &self,
        changes: &mut Changes,
        budget: &mut PatchBudget,
        out: &mut Vec<u8>,
    ) -> bool {
        put_field(&self.outline.to_bytes(), out);
        while !budget.is_spent(out) {
            let units = std::iter::from_fn(|| changes.items.take_next(self.bitmap_bytes));
            let mut units = units.take(UNITS_PER_ITEM).peekable();
            if units.peek().is_none() {
                return true;
            }
            while let Some(mut run) = units.next() {
                while let Some(adjacent) = units.next_if(|unit| unit.start == run.end) {
                    run.end = adjacent.end;
                }
                put_count(run.start, out);
                put_count(run.len(), out);
                copy_bytes(&self.bitmaps, run, out);
            }
            budget.charge_item();
        }
        false
    }

    fn apply_patch(&mut self, reader: &mut ByteReader<'_>) -> Result<(), DeserializeError> {
        let outline = BloomOutline::from_bytes(reader.field()?)?;
        let sizes = outline.layers.iter().map(BloomLayer::bytes);
        if !sizes
            .take(self.bitmaps.len())
            .eq(self.bitmaps.iter().map(Vec::len))
        {
            return Err(MISMATCH);
        }
        self.extend_to(outline);
        while !reader.rest().is_empty() {
            self.write_at(reader.u32()? as usize, reader.field()?)?;
        }
        Ok(())
    }
}
