//! The dense HyperLogLog encoding: packed 6-bit registers, least significant bit first.

use super::sketch::{HEADER_BYTES, REGISTER_COUNT, RegisterUpdate};

const BITS_PER_REGISTER: usize = 6;
const REGISTER_MASK: u8 = (1 << BITS_PER_REGISTER) - 1;

/// The size of a dense HyperLogLog, including the header.
pub const SIZE_WITH_HEADER_BYTES: usize = HEADER_BYTES + REGISTER_COUNT * BITS_PER_REGISTER / 8;

/// The byte offset and bit shift of a register.
#[inline]
fn register_position(register: usize) -> (usize, usize) {
    let bit = register * BITS_PER_REGISTER;
    (bit / 8, bit % 8)
}

#[inline]
pub fn register_value(registers: &[u8], register: usize) -> u8 {
    let (offset, shift) = register_position(register);
    let low = u16::from(registers[offset]);
    let high = registers.get(offset + 1).copied().unwrap_or(0);
    ((low | u16::from(high) << 8) >> shift) as u8 & REGISTER_MASK
}

/// The values of all registers, in order.
#[inline]
pub fn register_values(registers: &[u8]) -> impl Iterator<Item = u8> {
    registers.as_chunks::<3>().0.iter().flat_map(|&[a, b, c]| {
        let four = u32::from_le_bytes([a, b, c, 0]);
        [0, 6, 12, 18].map(|shift| (four >> shift) as u8 & REGISTER_MASK)
    })
}

/// Sets a register to the maximum of its current value and the update's.
#[inline]
pub fn apply_update(registers: &mut [u8], update: RegisterUpdate) {
    if register_value(registers, update.register) >= update.value {
        return;
    }
    let (offset, shift) = register_position(update.register);
    let mask = u16::from(REGISTER_MASK) << shift;
    let value = u16::from(update.value) << shift;
    registers[offset] = registers[offset] & !(mask as u8) | value as u8;
    if let Some(high) = registers.get_mut(offset + 1) {
        *high = *high & !((mask >> 8) as u8) | (value >> 8) as u8;
    }
}

/// Appends `values` in the dense encoding.
pub fn encode_into(values: &[u8; REGISTER_COUNT], out: &mut Vec<u8>) {
    let start = out.len();
    out.resize(start + SIZE_WITH_HEADER_BYTES - HEADER_BYTES, 0);
    let groups = out[start..].as_chunks_mut::<6>().0.iter_mut();
    for (group, eight) in groups.zip(values.as_chunks::<8>().0) {
        // Pack the 6-bit values by closing the gaps between neighbours, then between pairs, then between the two
        // halves.
        let bits = u64::from_le_bytes(*eight);
        let bits = bits & 0x003F_003F_003F_003F | (bits & 0x3F00_3F00_3F00_3F00) >> 2;
        let bits = bits & 0x0000_0FFF_0000_0FFF | (bits & 0x0FFF_0000_0FFF_0000) >> 4;
        let bits = bits & 0x00FF_FFFF | (bits >> 32) << 24;
        group.copy_from_slice(&bits.to_le_bytes()[..6]);
    }
}
