//! LZF: literal runs, and copies of what stands a distance back.
//!
//! | first byte | meaning |
//! |---|---|
//! | 0..31 | one more than so many bytes follow as they are |
//! | above | its upper 3 bits: two less than the copy's length; 7: the next byte comes on top. The other 5 and the next byte: one less than how far back it begins |

const LITERALS_MAX: usize = 32;
const DISTANCE_MAX: usize = 1 << 13;
const COPY_MIN: usize = 3;
const COPY_MAX: usize = 264;

/// Places that are remembered, as a power of two.
const TABLE_BITS: u32 = 14;

/// Undoes it. `None` where the bytes contradict themselves, or `count`.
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
            // It may run into what it writes.
            for at in start..start + length + 2 {
                out.push(out[at]);
            }
        }
        if out.len() > count {
            return None;
        }
    }
    (out.len() == count).then_some(out)
}

/// Compresses texts, one after the other.
pub(super) struct Compressor {
    /// Where three bytes with this hash stood last, counted over all texts: so what is left of older texts needs
    /// no removal.
    positions: Box<[u32]>,
    /// Where the next text begins. 0 is nowhere.
    base: u32,
}

impl Compressor {
    pub fn new() -> Compressor {
        Compressor {
            positions: vec![0; 1 << TABLE_BITS].into(),
            base: 1,
        }
    }

    /// Appends a text in `len_max` bytes at most, and says if that went. O(length of the text).
    pub fn compress(&mut self, text: &[u8], len_max: usize, out: &mut Vec<u8>) -> bool {
        let Some(next) = u32::try_from(text.len())
            .ok()
            .and_then(|length| self.base.checked_add(length))
        else {
            *self = Compressor::new();
            return text.len() < u32::MAX as usize && self.compress(text, len_max, out);
        };
        let (base, end) = (std::mem::replace(&mut self.base, next), out.len() + len_max);
        let (mut at, mut literals) = (0, 0);
        while at + COPY_MIN <= text.len() {
            let hash = hash([text[at], text[at + 1], text[at + 2]]);
            let candidate = std::mem::replace(&mut self.positions[hash], base + at as u32);
            let candidate = candidate
                .checked_sub(base)
                .map(|candidate| candidate as usize);
            let copy = candidate
                .filter(|candidate| at - candidate <= DISTANCE_MAX)
                .map(|candidate| (at - candidate, match_len(&text[candidate..], &text[at..])))
                .filter(|(_, length)| *length >= COPY_MIN);
            let Some((distance, length)) = copy else {
                at += 1;
                continue;
            };
            put_literals(&text[literals..at], out);
            put_copy(distance - 1, length - 2, out);
            if out.len() > end {
                return false;
            }
            at += length;
            literals = at;
        }
        put_literals(&text[literals..], out);
        out.len() <= end
    }
}

fn hash(bytes: [u8; 3]) -> usize {
    let [first, second, third] = bytes.map(u32::from);
    let number = first << 16 | second << 8 | third;
    (number.wrapping_mul(0x9E37_79B1) >> (32 - TABLE_BITS)) as usize
}

/// Bytes that both begin with, as many as a copy may have.
fn match_len(one: &[u8], other: &[u8]) -> usize {
    let pairs = one.iter().zip(other).take(COPY_MAX);
    pairs.take_while(|(one, other)| one == other).count()
}

fn put_literals(text: &[u8], out: &mut Vec<u8>) {
    for run in text.chunks(LITERALS_MAX) {
        out.push(run.len() as u8 - 1);
        out.extend_from_slice(run);
    }
}

fn put_copy(distance: usize, length: usize, out: &mut Vec<u8>) {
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
            let text: Vec<u8> = (0..length)
                .map(|_| random.random_range(0..letters) as u8)
                .collect();
            let mut out = b"before".to_vec();
            // The last rounds begin where positions end.
            if round == 2900 {
                compressor.base = u32::MAX - 100_000;
            }
            if compressor.compress(&text, text.len(), &mut out) {
                assert!(out.len() <= 6 + text.len());
                assert_eq!(
                    decompress(&out[6..], text.len()).as_ref(),
                    Some(&text),
                    "{round}"
                );
                packed += 1;
            }
        }
        assert!(packed > 500, "{packed}");
    }

    #[test]
    fn repetitive_input_compresses_tenfold() {
        let text = b"{\"name\":\"one\",\"age\":1},".repeat(100);
        let mut out = Vec::new();
        assert!(Compressor::new().compress(&text, text.len() / 10, &mut out));
        // What finds no room is said so.
        assert!(!Compressor::new().compress(b"nothing repeats", 14, &mut Vec::new()));
    }
}
