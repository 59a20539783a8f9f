//! Redis' HyperLogLog format.
//!
//! | bytes | meaning |
//! |---|---|
//! | 4 | the magic string `HYLL` |
//! | 1 | encoding: 0 = dense (`dense.rs`), 1 = sparse (`sparse.rs`) |
//! | 3 | unused, zero |
//! | 8 | cached cardinality, little-endian; if the highest bit is set, it is stale |
//! | rest | the encoded registers |
//!
//! The low 14 bits of an element's hash select a register. The element's value is 1 plus the number of trailing zeros
//! in the remaining bits. Each register holds the highest value among its elements.

use crate::base::murmur::murmur_hash64;
use crate::net::resp::Error;

use super::{dense, simd, sparse};

pub const REGISTER_COUNT: usize = 1 << REGISTER_INDEX_BITS;

/// The number of low bits of an element's hash that select its register.
const REGISTER_INDEX_BITS: u32 = 14;

/// The highest value that adding an element can set a register to.
pub const REGISTER_VALUE_MAX: usize = (u64::BITS - REGISTER_INDEX_BITS + 1) as usize;

pub const HEADER_BYTES: usize = 16;

const MAGIC: &[u8] = b"HYLL";
const ENCODING_OFFSET: usize = 4;
const CACHED_COUNT_OFFSET: usize = 8;
const STALE_COUNT_FLAG: u8 = 0x80;

/// The MurmurHash seed that Redis uses.
const MURMUR_SEED: u64 = 0xADC8_3B19;

const NOT_HLL_ERROR: Error =
    Error::from_static("WRONGTYPE Key is not a valid HyperLogLog string value.");
const CORRUPTED_HLL_ERROR: Error = Error::from_static("INVALIDOBJ Corrupted HLL object detected");

/// The encoding of the registers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HllEncoding {
    Dense = 0,
    Sparse = 1,
}

/// A validated HyperLogLog string.
#[derive(Debug, Clone, Copy)]
pub struct Sketch<'s> {
    bytes: &'s [u8],
    pub encoding: HllEncoding,
}

/// The effect of adding an element: `register` is raised to at least `value`.
#[derive(Debug, Clone, Copy)]
pub struct RegisterUpdate {
    pub register: usize,
    pub value: u8,
}

impl RegisterUpdate {
    #[inline]
    pub fn for_element(element: &[u8]) -> RegisterUpdate {
        let hash = murmur_hash64(element, MURMUR_SEED);
        // Set a sentinel bit above the remaining bits, to bound the number of trailing zeros.
        let rest = hash >> REGISTER_INDEX_BITS | 1 << (u64::BITS - REGISTER_INDEX_BITS);
        RegisterUpdate {
            register: hash as usize % REGISTER_COUNT,
            value: rest.trailing_zeros() as u8 + 1,
        }
    }
}

impl<'s> Sketch<'s> {
    /// Validates a string as a HyperLogLog. For the sparse encoding, which is run-length encoded, this takes O(runs).
    ///
    /// # Errors
    /// Redis' errors for a string that is not a HyperLogLog, or has the wrong number of registers.
    pub fn parse(bytes: &'s [u8]) -> Result<Sketch<'s>, Error> {
        let encoding = match bytes.get(ENCODING_OFFSET) {
            Some(0) if bytes.len() == dense::SIZE_WITH_HEADER_BYTES => HllEncoding::Dense,
            Some(1) if bytes.len() >= HEADER_BYTES => HllEncoding::Sparse,
            _ => return Err(NOT_HLL_ERROR),
        };
        if !bytes.starts_with(MAGIC) {
            return Err(NOT_HLL_ERROR);
        }
        let sketch = Sketch { bytes, encoding };
        match encoding == HllEncoding::Dense || sparse::is_valid(sketch.registers()) {
            true => Ok(sketch),
            false => Err(CORRUPTED_HLL_ERROR),
        }
    }

    pub fn registers(&self) -> &'s [u8] {
        &self.bytes[HEADER_BYTES..]
    }

    /// One register's value. O(1) if dense, O(runs) if sparse.
    #[inline]
    pub fn register_value(&self, register: usize) -> u8 {
        match self.encoding {
            HllEncoding::Dense => dense::register_value(self.registers(), register),
            HllEncoding::Sparse => sparse::register_value(self.registers(), register),
        }
    }

    /// Calls `visit` with the value and length of every run of equal registers, in register order. In the dense
    /// encoding, each register is a run of length 1.
    #[inline]
    pub fn for_each_run(&self, mut visit: impl FnMut(u8, usize)) {
        match self.encoding {
            HllEncoding::Dense => {
                dense::register_values(self.registers()).for_each(|value| visit(value, 1))
            }
            HllEncoding::Sparse => {
                sparse::runs(self.registers()).for_each(|(_, run)| visit(run.value, run.length))
            }
        }
    }

    /// Sets each element of `values` to the maximum of itself and this sketch's corresponding register.
    pub fn merge_into(&self, values: &mut [u8; REGISTER_COUNT]) {
        if self.encoding == HllEncoding::Dense {
            return simd::merge_dense(self.registers(), values);
        }
        let mut register = 0;
        self.for_each_run(|value, length| {
            if value > 0 {
                let row = values[register..register + length].iter_mut();
                row.for_each(|before| *before = value.max(*before));
            }
            register += length;
        });
    }

    /// The cached count, unless it is stale.
    pub fn cached_count(&self) -> Option<u64> {
        let count = self.bytes[CACHED_COUNT_OFFSET..].first_chunk::<8>()?;
        (count[7] & STALE_COUNT_FLAG == 0).then_some(u64::from_le_bytes(*count))
    }
}

/// An empty HyperLogLog.
pub fn empty() -> Vec<u8> {
    let mut bytes = header(HllEncoding::Sparse);
    sparse::encode_into(&[0; REGISTER_COUNT], &mut bytes);
    bytes
}

/// Encodes registers as a HyperLogLog: sparse if that is allowed and fits in `sparse_bytes_max`, otherwise dense.
pub fn encode(
    values: &[u8; REGISTER_COUNT],
    may_be_sparse: bool,
    sparse_bytes_max: usize,
) -> Vec<u8> {
    if may_be_sparse {
        let mut bytes = header(HllEncoding::Sparse);
        if sparse::encode_into(values, &mut bytes) && bytes.len() <= sparse_bytes_max {
            return bytes;
        }
    }
    let mut bytes = header(HllEncoding::Dense);
    dense::encode_into(values, &mut bytes);
    bytes
}

/// Converts a sparse HyperLogLog to dense. The cached count stays valid.
pub fn make_dense(bytes: &mut Vec<u8>) {
    let mut values = [0; REGISTER_COUNT];
    let sketch = Sketch {
        bytes: &*bytes,
        encoding: HllEncoding::Sparse,
    };
    sketch.merge_into(&mut values);
    bytes.truncate(HEADER_BYTES);
    bytes[ENCODING_OFFSET] = HllEncoding::Dense as u8;
    dense::encode_into(&values, bytes);
}

/// Applies an element's register update to the HyperLogLog in `bytes`, which must have passed [`Sketch::parse`]. A
/// sparse HyperLogLog that would exceed `sparse_bytes_max` becomes dense.
pub fn add(bytes: &mut Vec<u8>, update: RegisterUpdate, sparse_bytes_max: usize) {
    let is_sparse = bytes[ENCODING_OFFSET] == HllEncoding::Sparse as u8;
    if is_sparse && !sparse::apply_update(bytes, update, sparse_bytes_max) {
        make_dense(bytes);
        dense::apply_update(&mut bytes[HEADER_BYTES..], update);
    } else if !is_sparse {
        dense::apply_update(&mut bytes[HEADER_BYTES..], update);
    }
    bytes[HEADER_BYTES - 1] |= STALE_COUNT_FLAG;
}

fn header(encoding: HllEncoding) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.resize(HEADER_BYTES, 0);
    bytes[ENCODING_OFFSET] = encoding as u8;
    bytes[HEADER_BYTES - 1] = STALE_COUNT_FLAG;
    bytes
}
