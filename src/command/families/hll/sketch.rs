//! Redis' HyperLogLog format.
//!
//! | bytes | meaning |
//! |---|---|
//! | 4 | `HYLL` |
//! | 1 | encoding: 0 = dense (`dense.rs`), 1 = sparse (`sparse.rs`) |
//! | 3 | unused, zero |
//! | 8 | cached count, little-endian; the highest bit marks it as stale |
//! | .. | the registers |
//!
//! The low bits of an element's hash select a register. The register holds the highest number of trailing zeros, plus
//! 1, seen in the remaining bits.

use crate::net::resp::Error;

use super::{dense, simd, sparse};

pub const REGISTERS: usize = 1 << REGISTER_BITS;

/// Bits of a hash that choose its register.
const REGISTER_BITS: u32 = 14;

/// The highest value that adding an element can set a register to.
pub const VALUE_MAX: usize = (u64::BITS - REGISTER_BITS + 1) as usize;

pub const HEADER_BYTES: usize = 16;

const MAGIC: &[u8] = b"HYLL";
const ENCODING_OFFSET: usize = 4;
const COUNT_OFFSET: usize = 8;
const STALE_COUNT_FLAG: u8 = 0x80;

/// The MurmurHash seed that Redis uses.
const SEED: u64 = 0xADC8_3B19;

const NOT_HLL: Error = Error::fixed("WRONGTYPE Key is not a valid HyperLogLog string value.");
const CORRUPTED: Error = Error::fixed("INVALIDOBJ Corrupted HLL object detected");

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
        let hash = murmur_hash64(element);
        // A sentinel bit bounds the run of zeros.
        let rest = hash >> REGISTER_BITS | 1 << (u64::BITS - REGISTER_BITS);
        RegisterUpdate {
            register: hash as usize % REGISTERS,
            value: rest.trailing_zeros() as u8 + 1,
        }
    }
}

impl<'s> Sketch<'s> {
    /// Validates a string. O(runs) for the sparse encoding.
    ///
    /// # Errors
    /// Redis' errors for a string that is not a HyperLogLog, or has the wrong number of registers.
    pub fn parse(bytes: &'s [u8]) -> Result<Sketch<'s>, Error> {
        let encoding = match bytes.get(ENCODING_OFFSET) {
            Some(0) if bytes.len() == dense::TOTAL_BYTES => HllEncoding::Dense,
            Some(1) if bytes.len() >= HEADER_BYTES => HllEncoding::Sparse,
            _ => return Err(NOT_HLL),
        };
        if !bytes.starts_with(MAGIC) {
            return Err(NOT_HLL);
        }
        let sketch = Sketch { bytes, encoding };
        match encoding == HllEncoding::Dense || sparse::is_valid(sketch.registers()) {
            true => Ok(sketch),
            false => Err(CORRUPTED),
        }
    }

    pub fn registers(&self) -> &'s [u8] {
        &self.bytes[HEADER_BYTES..]
    }

    /// One register's value. O(1) if dense, O(runs) if sparse.
    #[inline]
    pub fn value(&self, register: usize) -> u8 {
        match self.encoding {
            HllEncoding::Dense => dense::value(self.registers(), register),
            HllEncoding::Sparse => sparse::value(self.registers(), register),
        }
    }

    /// Calls `visit` with the value and length of every run, in register order.
    #[inline]
    pub fn for_each_run(&self, mut visit: impl FnMut(u8, usize)) {
        match self.encoding {
            HllEncoding::Dense => dense::values(self.registers()).for_each(|value| visit(value, 1)),
            HllEncoding::Sparse => {
                sparse::runs(self.registers()).for_each(|(_, run)| visit(run.value, run.length))
            }
        }
    }

    /// Sets each element of `values` to the maximum of itself and this sketch's corresponding register.
    pub fn merge_into(&self, values: &mut [u8; REGISTERS]) {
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
        let count = self.bytes[COUNT_OFFSET..].first_chunk::<8>()?;
        (count[7] & STALE_COUNT_FLAG == 0).then_some(u64::from_le_bytes(*count))
    }
}

/// An empty HyperLogLog.
pub fn empty() -> Vec<u8> {
    let mut bytes = header(HllEncoding::Sparse);
    sparse::write(&[0; REGISTERS], &mut bytes);
    bytes
}

/// Encodes registers as a HyperLogLog: sparse if that is allowed and fits in `sparse_bytes_max`, otherwise dense.
pub fn encode(values: &[u8; REGISTERS], may_be_sparse: bool, sparse_bytes_max: usize) -> Vec<u8> {
    if may_be_sparse {
        let mut bytes = header(HllEncoding::Sparse);
        if sparse::write(values, &mut bytes) && bytes.len() <= sparse_bytes_max {
            return bytes;
        }
    }
    let mut bytes = header(HllEncoding::Dense);
    dense::write(values, &mut bytes);
    bytes
}

/// Converts a sparse HyperLogLog to dense. The cached count stays valid.
pub fn make_dense(bytes: &mut Vec<u8>) {
    let mut values = [0; REGISTERS];
    let sketch = Sketch {
        bytes: &*bytes,
        encoding: HllEncoding::Sparse,
    };
    sketch.merge_into(&mut values);
    bytes.truncate(HEADER_BYTES);
    bytes[ENCODING_OFFSET] = HllEncoding::Dense as u8;
    dense::write(&values, bytes);
}

/// Adds an element. `bytes` must have passed [`Sketch::parse`]. A sparse HyperLogLog that would exceed
/// `sparse_bytes_max` becomes dense.
pub fn add(bytes: &mut Vec<u8>, update: RegisterUpdate, sparse_bytes_max: usize) {
    let is_sparse = bytes[ENCODING_OFFSET] == HllEncoding::Sparse as u8;
    if is_sparse && !sparse::raise(bytes, update, sparse_bytes_max) {
        make_dense(bytes);
        dense::raise(&mut bytes[HEADER_BYTES..], update);
    } else if !is_sparse {
        dense::raise(&mut bytes[HEADER_BYTES..], update);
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

/// MurmurHash2 of 64 bits (Appleby).
#[inline]
fn murmur_hash64(bytes: &[u8]) -> u64 {
    const FACTOR: u64 = 0xC6A4_A793_5BD1_E995;
    const SHIFT: u32 = 47;
    let mix = |word: u64| word ^ word >> SHIFT;
    let mut hash = SEED ^ (bytes.len() as u64).wrapping_mul(FACTOR);
    let (words, rest) = bytes.as_chunks::<8>();
    for word in words {
        let word = mix(u64::from_le_bytes(*word).wrapping_mul(FACTOR)).wrapping_mul(FACTOR);
        hash = (hash ^ word).wrapping_mul(FACTOR);
    }
    if !rest.is_empty() {
        let mut word = [0; 8];
        word[..rest.len()].copy_from_slice(rest);
        hash = (hash ^ u64::from_le_bytes(word)).wrapping_mul(FACTOR);
    }
    mix(mix(hash).wrapping_mul(FACTOR))
}
