//! The sparse encoding: run-length encoded registers, for low cardinalities.
//!
//! | bits | registers |
//! |---|---|
//! | `00nnnnnn` | n + 1 that hold 0 |
//! | `01nnnnnn nnnnnnnn` | the same, for longer runs |
//! | `1vvvvvnn` | n + 1 that hold v + 1 |

use super::sketch::{HEADER_BYTES, REGISTERS, RegisterUpdate};

/// The highest value that a run can have.
const VALUE_MAX: u8 = 32;

/// The longest runs that one byte encodes: of a nonzero value, and of zeros.
const VALUES_MAX: usize = 4;
const ZEROS_MAX: usize = 64;

/// How many runs are checked for merging after a change.
const JOINED_MAX: usize = 5;

/// Consecutive registers with the same value.
#[derive(Debug, Clone, Copy)]
pub struct Run {
    pub value: u8,
    pub length: usize,
    /// The encoded size.
    bytes: usize,
}

impl Run {
    /// Whether the run uses the two-byte encoding for zeros.
    pub fn is_long(&self) -> bool {
        self.bytes == 2
    }
}

/// Decodes the run at offset `at`. `None` at the end, or if the run is truncated.
#[inline]
fn run(registers: &[u8], at: usize) -> Option<Run> {
    let first = *registers.get(at)?;
    let low = usize::from(first & 0x3F);
    Some(match first {
        0..0x40 => Run {
            value: 0,
            length: low + 1,
            bytes: 1,
        },
        0x40..0x80 => Run {
            value: 0,
            length: (low << 8 | usize::from(*registers.get(at + 1)?)) + 1,
            bytes: 2,
        },
        0x80.. => Run {
            value: (first >> 2 & 0x1F) + 1,
            length: usize::from(first & 3) + 1,
            bytes: 1,
        },
    })
}

/// All runs, each with its byte offset.
#[inline]
pub fn runs(registers: &[u8]) -> impl Iterator<Item = (usize, Run)> {
    let mut at = 0;
    std::iter::from_fn(move || {
        let found = (at, run(registers, at)?);
        at += found.1.bytes;
        Some(found)
    })
}

/// Whether the runs cover exactly all registers, with no trailing bytes. Decodes at most `REGISTERS` runs.
pub fn is_valid(registers: &[u8]) -> bool {
    let (mut length, mut bytes) = (0, 0);
    for (_, run) in runs(registers) {
        length += run.length;
        bytes += run.bytes;
        if length >= REGISTERS {
            break;
        }
    }
    length == REGISTERS && bytes == registers.len()
}

/// O(runs).
pub fn value(registers: &[u8], register: usize) -> u8 {
    let mut end = 0;
    let mut covering = runs(registers).skip_while(|(_, run)| {
        end += run.length;
        end <= register
    });
    covering.next().map_or(0, |(_, run)| run.value)
}

/// Appends a run, in as many pieces as it takes.
fn put(value: u8, mut length: usize, out: &mut Vec<u8>) {
    while length > 0 {
        let piece = match value {
            0 => length,
            _ => length.min(VALUES_MAX),
        };
        length -= piece;
        let more = piece - 1;
        match value {
            0 if piece <= ZEROS_MAX => out.push(more as u8),
            0 => out.extend_from_slice(&[0x40 | (more >> 8) as u8, more as u8]),
            _ => out.push(0x80 | (value - 1) << 2 | more as u8),
        }
    }
}

/// Appends `values` in the sparse encoding. Returns false if a value is too high for it.
pub fn write(values: &[u8; REGISTERS], out: &mut Vec<u8>) -> bool {
    const BLOCK: usize = 32;
    let (mut rest, mut fits) = (&values[..], true);
    while let Some(&value) = rest.first() {
        // Most registers are in long runs of zeros: whole blocks are compared at once.
        let blocks = rest.chunks_exact(BLOCK);
        let skipped = BLOCK * blocks.take_while(|block| **block == [value; BLOCK]).count();
        let same = rest[skipped..].iter().take_while(|next| **next == value);
        let length = skipped + same.count();
        put(value.min(VALUE_MAX), length, out);
        fits &= value <= VALUE_MAX;
        rest = &rest[length..];
    }
    fits
}

/// Raises a register of the HyperLogLog in `bytes`, if it holds less. Returns false, without a change, if the value is
/// too high or the result would exceed `bytes_max`. O(runs).
pub fn raise(bytes: &mut Vec<u8>, update: RegisterUpdate, bytes_max: usize) -> bool {
    let (mut first, mut before) = (0, None);
    let mut covering = None;
    for (at, run) in runs(&bytes[HEADER_BYTES..]) {
        if update.register < first + run.length {
            covering = Some((HEADER_BYTES + at, run));
            break;
        }
        first += run.length;
        before = Some(HEADER_BYTES + at);
    }
    let Some((at, run)) = covering else {
        return false;
    };
    if run.value >= update.value {
        return true;
    }
    if update.value > VALUE_MAX {
        return false;
    }
    let mut new = Vec::with_capacity(JOINED_MAX);
    let ahead = update.register - first;
    put(run.value, ahead, &mut new);
    put(update.value, 1, &mut new);
    put(run.value, run.length - ahead - 1, &mut new);
    if new.len() > run.bytes && bytes.len() + new.len() - run.bytes > bytes_max {
        return false;
    }
    bytes.splice(at..at + run.bytes, new);
    join(bytes, before.unwrap_or(at));
    true
}

/// Merges adjacent runs of equal value, among the next few from `at` on.
fn join(bytes: &mut Vec<u8>, mut at: usize) {
    for _ in 0..JOINED_MAX {
        let Some(one) = run(bytes, at) else { return };
        let next = run(bytes, at + one.bytes);
        let length = one.length + next.map_or(0, |next| next.length);
        let is_same = next.is_some_and(|next| next.value == one.value);
        if one.value > 0 && is_same && length <= VALUES_MAX {
            bytes.remove(at);
            bytes[at] = 0x80 | (one.value - 1) << 2 | (length - 1) as u8;
        } else {
            at += one.bytes;
        }
    }
}
