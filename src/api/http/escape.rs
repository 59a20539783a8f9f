//! Escapes the text of a JSON string. A stored JSON document has a quotation mark every few bytes, and the libraries
//! branch for each. With AVX2, text that needs only escapes of two bytes is therefore expanded by shuffles.

use std::ops::BitOr;

/// The library reserves six times the size of its input, so it gets a long text in steps.
const STEP_BYTES: usize = 4096;

/// Whether `bytes` can stand in a JSON string as they are, without a check for UTF-8.
#[inline]
pub fn is_plain_ascii(bytes: &[u8]) -> bool {
    !has_marks(bytes, |word| word | escape_marks(word))
}

pub fn needs_escapes(text: &str) -> bool {
    has_marks(text.as_bytes(), |word| !word & escape_marks(word))
}

const fn repeated(byte: u8) -> u64 {
    u64::from_ne_bytes([byte; 8])
}

/// Sets the top bit of an ASCII byte only if one of the eight bytes needs an escape, and then at least that of the first.
#[inline]
fn escape_marks(word: u64) -> u64 {
    let equal = |byte: u8| (word ^ repeated(byte)).wrapping_sub(repeated(1));
    word.wrapping_sub(repeated(b' ')) | equal(b'"') | equal(b'\\')
}

/// Whether `mark` sets the top bit of any byte. It gets eight at a time.
#[inline]
fn has_marks(bytes: &[u8], mark: impl Fn(u64) -> u64) -> bool {
    let is_marked = |marks: u64| marks & repeated(0x80) != 0;
    let Some(last) = bytes.last_chunk() else {
        return bytes.iter().any(|byte| is_marked(mark(repeated(*byte))));
    };
    let mark = |word: &[u8; 8]| mark(u64::from_le_bytes(*word));
    // Without an early exit within a chunk, the loop is vectorized.
    let mut chunks = bytes.as_chunks().0.chunks(128);
    chunks.any(|words| is_marked(words.iter().map(&mark).fold(mark(last), u64::bitor)))
}

/// Appends `text` as a JSON string.
pub fn push_escaped(out: &mut Vec<u8>, mut text: &str) {
    out.reserve(text.len() + text.len() / 4 + 6 * text.len().min(STEP_BYTES));
    out.push(b'"');
    while !text.is_empty() {
        let (step, rest) = text.split_at(text.floor_char_boundary(STEP_BYTES));
        push_step(out, step);
        text = rest;
    }
    out.push(b'"');
}

fn push_step(out: &mut Vec<u8>, step: &str) {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("avx2") && is_x86_feature_detected!("popcnt") {
        // SAFETY: AVX2 and POPCNT were detected above.
        if unsafe { avx2::push_short_escapes(out, step.as_bytes()) } {
            return;
        }
    }
    // The library adds quotation marks. The first takes the place of the last byte for a moment.
    let (last, at) = (out.pop().expect("the string has begun"), out.len());
    json_escape_simd::escape_into(step, out);
    out[at] = last;
    out.pop();
}

#[cfg(target_arch = "x86_64")]
mod avx2 {
    use std::arch::x86_64::*;
    use std::mem::transmute;

    const BLOCK_BYTES: usize = 32;

    /// For each set of escaped bytes among eight: the shuffle that puts a backslash before them. Its source is the
    /// eight bytes, followed by backslashes.
    static SHUFFLES: [[u8; 16]; 256] = {
        let (mut shuffles, mut set) = ([[8; 16]; 256], 0);
        while set < 256 {
            let (mut from, mut to) = (0, 0);
            while from < 8 {
                to += set >> from & 1;
                shuffles[set][to] = from;
                (from, to) = (from + 1, to + 1);
            }
            set += 1;
        }
        shuffles
    };

    /// The letters that stand for the first 16 control characters, or zero.
    const LETTERS: [u8; 16] = *b"\0\0\0\0\0\0\0\0btn\0fr\0\0";

    /// Appends `text` with its escapes. Returns false, and appends nothing, if it needs one of the form `\u`.
    #[target_feature(enable = "avx2,popcnt")]
    pub fn push_short_escapes(out: &mut Vec<u8>, text: &[u8]) -> bool {
        let (blocks, rest) = text.as_chunks::<BLOCK_BYTES>();
        let mut last = [b' '; BLOCK_BYTES];
        last[..rest.len()].copy_from_slice(rest);
        let start = out.len();
        out.resize(start + 2 * BLOCK_BYTES * (blocks.len() + 1), 0);
        let (room, mut length) = (&mut out[start..], 0);
        for block in blocks.iter().chain([&last]) {
            let room = room[length..].first_chunk_mut().expect("resized above");
            let Some(written) = expand(*block, room) else {
                out.truncate(start);
                return false;
            };
            length += written;
        }
        out.truncate(start + length - (BLOCK_BYTES - rest.len()));
        true
    }

    /// Writes a block with its escapes, and returns their length.
    #[inline]
    #[target_feature(enable = "avx2,popcnt")]
    fn expand(block: [u8; BLOCK_BYTES], out: &mut [u8; 2 * BLOCK_BYTES]) -> Option<usize> {
        // SAFETY: any bytes are a valid vector.
        let bytes: __m256i = unsafe { transmute(block) };
        // SAFETY: as above.
        let letters: __m256i = unsafe { transmute([LETTERS; 2]) };
        let all = |byte: u8| _mm256_set1_epi8(byte as i8);
        let is = |vector: __m256i, byte: u8| _mm256_cmpeq_epi8(vector, all(byte));
        let is_control = is(_mm256_and_si256(bytes, all(0xE0)), 0);
        // From 16 on, the index gets its top bit, which selects zero.
        let letters = _mm256_shuffle_epi8(letters, _mm256_adds_epu8(bytes, all(0x70)));
        if _mm256_testz_si256(is_control, is(letters, 0)) == 0 {
            return None;
        }
        let is_itself = _mm256_or_si256(is(bytes, b'"'), is(bytes, b'\\'));
        let sets = _mm256_movemask_epi8(_mm256_or_si256(is_control, is_itself)).to_le_bytes();
        if sets == [0; 4] {
            out[..BLOCK_BYTES].copy_from_slice(&block);
            return Some(BLOCK_BYTES);
        }
        let bytes = _mm256_blendv_epi8(bytes, letters, is_control);
        let even = _mm256_unpacklo_epi64(bytes, all(b'\\'));
        let odd = _mm256_unpackhi_epi64(bytes, all(b'\\'));
        let sources = [
            _mm256_castsi256_si128(even),
            _mm256_castsi256_si128(odd),
            _mm256_extracti128_si256::<1>(even),
            _mm256_extracti128_si256::<1>(odd),
        ];
        let mut length = 0;
        for (source, set) in sources.into_iter().zip(sets) {
            // SAFETY: any bytes are a valid vector, and the reverse.
            let expanded: [u8; 16] = unsafe {
                let shuffle = transmute::<[u8; 16], __m128i>(SHUFFLES[usize::from(set)]);
                transmute(_mm_shuffle_epi8(source, shuffle))
            };
            out[length..][..16].copy_from_slice(&expanded);
            length += 8 + set.count_ones() as usize;
        }
        Some(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn assert_escaped_like_serde(text: &str) {
        let mut out = b"[".to_vec();
        push_escaped(&mut out, text);
        let expected = format!("[{}", serde_json::to_string(text).unwrap());
        assert_eq!(String::from_utf8(out).unwrap(), expected);
        let is_changed = expected.len() > text.len() + 3;
        assert_eq!(needs_escapes(text), is_changed, "{text:?}");
        let is_plain = text.is_ascii() && !is_changed;
        assert_eq!(is_plain_ascii(text.as_bytes()), is_plain, "{text:?}");
    }

    #[test]
    fn every_character_is_escaped_at_every_position() {
        for character in ('\0'..='\u{17f}').chain(['\u{1f600}']) {
            for before in (0..66).chain([1023, 1024]) {
                let text = format!("{}{character}", "x".repeat(before));
                assert_escaped_like_serde(&text);
                assert_escaped_like_serde(&format!("{text}#]! and so on"));
                assert_escaped_like_serde(&format!("{text}{}", "\"".repeat(40)));
            }
        }
    }

    #[test]
    fn every_set_of_neighbours_is_escaped() {
        for set in 0..1u32 << 10 {
            let pick = |index: usize| match set >> (index % 10) & 1 {
                0 => 'a',
                _ => ['"', '\\', '\n'][index % 3],
            };
            assert_escaped_like_serde(&String::from_iter((0..64).map(pick)));
        }
    }

    #[test]
    fn a_long_text_is_escaped_across_the_steps() {
        for padding in 0..9 {
            let [short, long] = ["\"\u{1f600}\\\n\ta", "\"\u{1f600}\\\n\u{1}a"];
            let steps = [short, long, short].map(|part| part.repeat(STEP_BYTES / 3));
            assert_escaped_like_serde(&("x".repeat(padding) + &steps.concat()));
        }
    }
}
