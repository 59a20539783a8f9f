//! LZF compression: literal runs and back references.
//!
//! | first byte | meaning |
//! |---|---|
//! | 0..31 | a literal run, whose length is the first byte plus one |
//! | 32..255 | a back reference |
//!
//! In a back reference, the upper 3 bits of the first byte are the match length minus 2. If they are 7, one more byte
//! follows and is added to the length. The lower 5 bits of the first byte, followed by the reference's last byte, are
//! the distance minus 1.

const LITERAL_RUN_LEN_MAX: usize = 32;
const DISTANCE_MAX: usize = 1 << 13;
const MATCH_LEN_MIN: usize = 3;
const MATCH_LEN_MAX: usize = 264;

/// Log2 of the hash table's size.
const HASH_TABLE_BITS: u32 = 14;

/// Returns `None` if the input is malformed or does not decompress to exactly `count` bytes.
pub(super) fn decompress(mut from: &[u8], count: usize) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    while let Some((&control, rest)) = from.split_first() {
        from = rest;
        if control < 32 {
            let (run, rest) = from.split_at_checked(usize::from(control) + 1)?;
            out.extend_from_slice(run);
            from = rest;
        } else {
            let mut length = usize::from(control >> 5);
            if length == 7 {
                let (&more, rest) = from.split_first()?;
                length += usize::from(more);
                from = rest;
            }
            let (&low, rest) = from.split_first()?;
            from = rest;
            let distance = (usize::from(control & 31) << 8 | usize::from(low)) + 1;
            let start = out.len().checked_sub(distance)?;
            // Byte by byte, because source and destination may overlap.
            for offset in start..start + length + 2 {
                out.push(out[offset]);
            }
        }
        if out.len() > count {
            return None;
        }
    }
    (out.len() == count).then_some(out)
}

/// Compresses a sequence of strings, reusing one hash table.
pub(super) struct Compressor {
    /// Maps the hash of a 3-byte sequence to the position where it last occurred. Positions keep increasing from one
    /// input to the next, so stale entries need no clearing.
    positions: Box<[u32]>,
    /// The position of the next input's first byte. Position 0 marks an empty table entry.
    next_input_position: u32,
}

impl Compressor {
    pub fn new() -> Compressor {
        Compressor {
            positions: vec![0; 1 << HASH_TABLE_BITS].into(),
            next_input_position: 1,
        }
    }

    /// Appends the compressed form of `input`. Returns false if that takes more than `len_max` bytes. O(length).
    pub fn compress(&mut self, input: &[u8], len_max: usize, out: &mut Vec<u8>) -> bool {
        let Some(next) = u32::try_from(input.len())
            .ok()
            .and_then(|length| self.next_input_position.checked_add(length))
        else {
            *self = Compressor::new();
            return input.len() < u32::MAX as usize && self.compress(input, len_max, out);
        };
        let (base, end) = (
            std::mem::replace(&mut self.next_input_position, next),
            out.len() + len_max,
        );
        let (mut offset, mut literals) = (0, 0);
        while offset + MATCH_LEN_MIN <= input.len() {
            let hash = hash([input[offset], input[offset + 1], input[offset + 2]]);
            let candidate = std::mem::replace(&mut self.positions[hash], base + offset as u32);
            let candidate = candidate
                .checked_sub(base)
                .map(|candidate| candidate as usize);
            let copy = candidate
                .filter(|candidate| offset - candidate <= DISTANCE_MAX)
                .map(|candidate| {
                    (
                        offset - candidate,
                        match_len(&input[candidate..], &input[offset..]),
                    )
                })
                .filter(|(_, length)| *length >= MATCH_LEN_MIN);
            let Some((distance, length)) = copy else {
                offset += 1;
                continue;
            };
            put_literals(&input[literals..offset], out);
            put_back_reference(distance - 1, length - 2, out);
            if out.len() > end {
                return false;
            }
            offset += length;
            literals = offset;
        }
        put_literals(&input[literals..], out);
        out.len() <= end
    }
}

fn hash(bytes: [u8; 3]) -> usize {
    let [first, second, third] = bytes.map(u32::from);
    let number = first << 16 | second << 8 | third;
    (number.wrapping_mul(0x9E37_79B1) >> (32 - HASH_TABLE_BITS)) as usize
}

/// The length of the common prefix, up to `MATCH_LEN_MAX`.
fn match_len(left: &[u8], right: &[u8]) -> usize {
    let pairs = left.iter().zip(right).take(MATCH_LEN_MAX);
    pairs.take_while(|(left, right)| left == right).count()
}

fn put_literals(input: &[u8], out: &mut Vec<u8>) {
    for run in input.chunks(LITERAL_RUN_LEN_MAX) {
        out.push(run.len() as u8 - 1);
        out.extend_from_slice(run);
    }
}

fn put_back_reference(distance: usize, length: usize, out: &mut Vec<u8>) {
    let high = (distance >> 8) as u8;
    match length {
        0..7 => out.push((length as u8) << 5 | high),
        _ => out.extend_from_slice(&[7 << 5 | high, (length - 7) as u8]),
    }
    out.push(distance as u8);
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn decompress_accepts_valid_and_rejects_malformed_input() {
        assert_eq!(
            decompress(&[1, b'a', b'b', 0xE0, 2, 1], 13).unwrap(),
            b"abababababab\x61"
        );
        for (bytes, count) in [
            (&[0x20, 5][..], 3),
            (&[3, b'a'], 4),
            (&[0, b'a'], 2),
            (&[0xE0], 9),
        ] {
            assert_eq!(decompress(bytes, count), None);
        }
    }

    #[test]
    fn compression_round_trips() {
        let (mut compressor, mut random) = (Compressor::new(), StdRng::seed_from_u64(7));
        let mut packed = 0;
        for round in 0..3000 {
            let (length, letters) = (
                random.random_range(0..20_000 >> (round % 12)),
                1 + round % 40,
            );
            let input: Vec<u8> = (0..length)
                .map(|_| random.random_range(0..letters) as u8)
                .collect();
            let mut out = b"before".to_vec();
            // The last rounds make the position counter overflow.
            if round == 2900 {
                compressor.next_input_position = u32::MAX - 100_000;
            }
            if compressor.compress(&input, input.len(), &mut out) {
                assert!(out.len() <= 6 + input.len());
                assert_eq!(
                    decompress(&out[6..], input.len()).as_ref(),
                    Some(&input),
                    "{round}"
                );
                packed += 1;
            }
        }
        assert!(packed > 500, "{packed}");
    }

    #[test]
    fn repetitive_input_compresses_tenfold() {
        let input = b"{\"name\":\"one\",\"age\":1},".repeat(100);
        let mut out = Vec::new();
        assert!(Compressor::new().compress(&input, input.len() / 10, &mut out));
        // `compress` returns false if the output would exceed the limit.
        assert!(!Compressor::new().compress(b"nothing repeats", 14, &mut Vec::new()));
    }
}
