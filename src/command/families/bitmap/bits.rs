//! Bit-level reads and writes on byte slices. Bits past the end read as zero.

use std::ops::Range;

use super::simd;

/// The bit at `offset`.
pub fn get(bytes: &[u8], offset: usize) -> bool {
    bytes
        .get(offset / 8)
        .is_some_and(|byte| byte & 0x80 >> (offset % 8) != 0)
}

/// Counts the set bits in `range`, which must be in bounds. O(bytes).
pub fn count(bytes: &[u8], range: Range<usize>) -> usize {
    let aligned = range.start.next_multiple_of(8)..range.end / 8 * 8;
    if aligned.start >= aligned.end {
        return range.filter(|&offset| get(bytes, offset)).count();
    }
    let edges = (range.start..aligned.start).chain(aligned.end..range.end);
    let at_edges = edges.filter(|&offset| get(bytes, offset)).count();
    at_edges + simd::count_ones(&bytes[aligned.start / 8..aligned.end / 8])
}

/// The offset of the first bit equal to `bit` in `range`, which must be in bounds. O(bytes).
pub fn position(bytes: &[u8], range: Range<usize>, bit: bool) -> Option<usize> {
    let skip_byte = if bit { 0 } else { 0xFF };
    let mut offset = range.start;
    while offset < range.end {
        if offset.is_multiple_of(8) && bytes[offset / 8] == skip_byte {
            offset +=
                8 * simd::count_leading_equal(&bytes[offset / 8..range.end.div_ceil(8)], skip_byte);
        } else if get(bytes, offset) == bit {
            return Some(offset);
        } else {
            offset += 1;
        }
    }
    None
}

/// Reads `width` bits (at most 64) at `offset`, most significant first.
pub fn get_field(bytes: &[u8], offset: usize, width: u32) -> u64 {
    (offset..offset + width as usize).fold(0, |number, bit| number << 1 | get(bytes, bit) as u64)
}

/// Writes the low `width` bits of `number` at `offset`. The field must be in bounds.
pub fn set_field(bytes: &mut [u8], offset: usize, width: u32, number: u64) {
    for index in 0..width {
        let bit = offset + index as usize;
        let mask = 0x80 >> (bit % 8);
        if number >> (width - 1 - index) & 1 == 1 {
            bytes[bit / 8] |= mask;
        } else {
            bytes[bit / 8] &= !mask;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn count_and_position_match_a_bit_by_bit_scan() {
        let bytes: Vec<u8> = (0..40u32).map(|n| ((n * n * 37) >> 3) as u8).collect();
        let bytes = [&[0; 11][..], &bytes, &[0xFF; 9]].concat();
        for start in 0..bytes.len() * 8 {
            for end in (start..=bytes.len() * 8).step_by(7) {
                let mut set = (start..end).filter(|&bit| get(&bytes, bit));
                assert_eq!(count(&bytes, start..end), set.clone().count());
                assert_eq!(position(&bytes, start..end, true), set.next());
                let clear = (start..end).find(|&bit| !get(&bytes, bit));
                assert_eq!(position(&bytes, start..end, false), clear);
            }
        }
    }

    #[test]
    fn fields_round_trip_and_leave_other_bits_unchanged() {
        for offset in 0..20 {
            for width in 1..=64 {
                let mut bytes = [0xA5; 16];
                let number = 0xDEAD_BEEF_0123_4567u64 >> (64 - width);
                set_field(&mut bytes, offset, width, number);
                assert_eq!(get_field(&bytes, offset, width), number);
                let changed = offset..offset + width as usize;
                let untouched = (0..128).filter(|bit| !changed.contains(bit));
                for bit in untouched {
                    assert_eq!(get(&bytes, bit), get(&[0xA5; 16], bit));
                }
            }
        }
    }
}
