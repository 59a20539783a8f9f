//! Writes the chunk records that carry a value's parts. `chunk.rs` describes their layout and reads them.

use crate::data::value::field::put_with_length_at;

pub const VALUE_PART: u8 = 10;
pub const VALUE_END: u8 = 11;

/// Appends a part with the bytes that `serialize` appends.
pub fn put_value_part(
    out: &mut Vec<u8>,
    id: u64,
    number: u32,
    serialize: impl FnOnce(&mut Vec<u8>),
) {
    out.push(VALUE_PART);
    out.extend_from_slice(&id.to_le_bytes());
    out.extend_from_slice(&number.to_be_bytes());
    out.extend_from_slice(&[0; 8]);
    let length_offset = out.len() - 8;
    put_with_length_at(out, length_offset, serialize);
}

pub fn put_value_end(out: &mut Vec<u8>, id: u64, part_count: u32) {
    out.push(VALUE_END);
    out.extend_from_slice(&id.to_le_bytes());
    out.extend_from_slice(&part_count.to_le_bytes());
}
