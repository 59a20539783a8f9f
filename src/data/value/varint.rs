//! The encodings used within stream blocks and JSON documents: LEB128 integers and length-prefixed strings.

use std::iter;

/// The encoded size of an integer.
pub(super) fn varint_len(number: u64) -> usize {
    let bits = u64::BITS - (number | 1).leading_zeros();
    bits.div_ceil(7) as usize
}

/// The encoded size of a string.
pub(super) fn encoded_string_len(string: &[u8]) -> usize {
    varint_len(string.len() as u64) + string.len()
}

pub(super) fn put_varint(mut number: u64, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

pub(super) fn put_string(string: &[u8], out: &mut Vec<u8>) {
    put_varint(string.len() as u64, out);
    out.extend_from_slice(string);
}

/// Consumes an integer. `None` if it is truncated or too long.
#[inline]
pub(super) fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let (byte, rest) = bytes.split_first()?;
        *bytes = rest;
        number |= u64::from(byte & 0x7F) << shift;
        if byte & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}

/// Consumes a string. `None` if it is truncated.
#[inline]
pub(super) fn take_string<'b>(bytes: &mut &'b [u8]) -> Option<&'b [u8]> {
    let length = usize::try_from(take_varint(bytes)?).ok()?;
    let (string, rest) = bytes.split_at_checked(length)?;
    *bytes = rest;
    Some(string)
}

/// Iterates over consecutive strings.
pub(super) fn iter_strings(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> + Clone {
    iter::from_fn(move || take_string(&mut bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_round_trip() {
        for shift in 0..64 {
            for number in [1 << shift, (1 << shift) - 1, u64::MAX >> shift] {
                let mut packed = Vec::new();
                put_varint(number, &mut packed);
                assert_eq!(packed.len(), varint_len(number), "{number}");
                for cut in 0..packed.len() {
                    assert_eq!(take_varint(&mut &packed[..cut]), None);
                }
                assert_eq!(take_varint(&mut &packed[..]), Some(number));
            }
        }
        assert_eq!(
            take_varint(&mut &[0xFF; 20][..]),
            None,
            "an unterminated varint is rejected"
        );
    }

    #[test]
    fn strings_round_trip() {
        let mut packed = Vec::new();
        let written = [&b""[..], b"a", &[b'x'; 300]];
        written
            .iter()
            .for_each(|string| put_string(string, &mut packed));
        assert_eq!(
            packed.len(),
            written
                .iter()
                .map(|string| encoded_string_len(string))
                .sum::<usize>()
        );
        assert!(iter_strings(&packed).eq(written));
        assert_eq!(iter_strings(&packed[..packed.len() - 1]).count(), 2);
    }
}
