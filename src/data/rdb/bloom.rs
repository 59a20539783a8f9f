//! Bloom filters as values of Redis' module type `MBbloom--`, version 4 (`module.rs`).
//!
//! The fields are items, layers, options and expansion. Then, for each layer: capacity, error rate, hashes, bits per
//! item, bits, the size exponent of older forms, the bitmap, and items.

use crate::data::value::{Bloom, BloomLayer, BloomOutline, DeserializeError};

use super::module::{FieldReader, ModuleId};
use super::write::RdbOutput;

pub(super) fn read_bloom(fields: &mut FieldReader<'_, '_>) -> Result<Bloom, DeserializeError> {
    let (item_count, layer_count) = (fields.uint()?, fields.uint()?);
    let mut outline = BloomOutline::from_header(item_count, fields.uint()?, fields.uint()?)?;
    let mut bitmaps = Vec::new();
    for index in 0..layer_count {
        let layer = BloomLayer {
            capacity: fields.uint()?,
            error_rate: fields.double()?,
            hash_count: fields.uint()?,
            bits_per_item: fields.double()?,
            bit_count: fields.uint()?,
            item_count: 0,
        };
        outline.push_layer(layer, fields.uint()?)?;
        bitmaps.push(fields.string()?);
        outline.layers[index].item_count = fields.uint()?;
    }
    Bloom::from_bitmaps(outline, bitmaps)
}

/// Appends a filter, without the type byte.
pub(super) fn write_bloom(filter: &Bloom, out: &mut RdbOutput<'_>) {
    write_header(filter.outline(), out);
    for (layer, bitmap) in filter.layers() {
        write_layer_head(layer, out);
        out.write_string_field(bitmap);
        out.write_uint_field(layer.item_count);
    }
    out.write_module_end();
}

fn write_header(outline: &BloomOutline, out: &mut RdbOutput<'_>) {
    out.write_module_id(ModuleId::BLOOM);
    out.write_uint_field(outline.item_count);
    out.write_uint_field(outline.layers.len() as u64);
    out.write_uint_field(outline.options());
    out.write_uint_field(outline.expansion.into());
}

fn write_layer_head(layer: &BloomLayer, out: &mut RdbOutput<'_>) {
    out.write_uint_field(layer.capacity);
    out.write_double_field(layer.error_rate);
    out.write_uint_field(layer.hash_count.into());
    out.write_double_field(layer.bits_per_item);
    out.write_uint_field(layer.bit_count);
    out.write_uint_field(0);
}

/// Writes a filter whose bitmaps arrive in pieces.
pub(super) struct BloomEncoder {
    outline: BloomOutline,
    position: usize,
}

impl BloomEncoder {
    pub fn start(outline: BloomOutline, out: &mut RdbOutput<'_>) -> BloomEncoder {
        write_header(&outline, out);
        BloomEncoder {
            outline,
            position: 0,
        }
    }

    /// Appends the next bytes of the bitmaps. The last of them end the value.
    pub fn write(&mut self, mut bytes: &[u8], out: &mut RdbOutput<'_>) {
        let positions = self.position..self.position + bytes.len();
        self.position = positions.end;
        for (index, range) in self.outline.spans(positions) {
            let layer = &self.outline.layers[index];
            if range.start == 0 {
                write_layer_head(layer, out);
                out.start_string_field(layer.bytes());
            }
            let (head, rest) = bytes.split_at(range.len());
            out.extend_from_slice(head);
            bytes = rest;
            if range.end == layer.bytes() {
                out.write_uint_field(layer.item_count);
                if index + 1 == self.outline.layers.len() {
                    out.write_module_end();
                }
            }
        }
    }
}
