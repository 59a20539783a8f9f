//! A key's version: the position in the log of the write that changed it last.

const WRITE_BITS: u32 = 24;
const WRITE_MASK: u64 = (1 << WRITE_BITS) - 1;

/// Large and odd, so that versions of two generations coincide only between entries with many writes.
const GENERATION_OFFSET: u64 = (1 << 14) + 1;

/// The log index in the upper 40 bits, and the number of the write within that entry in the lower 24,
/// so versions order as the log does. The keyspace and checkpoints store the bits as an opaque `u64`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(pub u64);

impl Version {
    /// Only the lower 24 bits of `write` count.
    #[inline]
    pub const fn new(index: u64, write: u64) -> Version {
        Version(index << WRITE_BITS | write & WRITE_MASK)
    }

    /// The highest version that entry `index` can give.
    #[inline]
    pub const fn last_of(index: u64) -> Version {
        Version::new(index, WRITE_MASK)
    }

    /// The number that clients get and `WATCH` compares. A forced recovery reuses log indexes, so it includes the
    /// generation: in the low bits, since Lua and JavaScript round large numbers.
    #[inline]
    pub const fn external(self, generation: u32) -> u64 {
        self.0.wrapping_add(generation as u64 * GENERATION_OFFSET)
    }

    #[inline]
    pub const fn index(self) -> u64 {
        self.0 >> WRITE_BITS
    }

    #[inline]
    pub const fn write(self) -> u64 {
        self.0 & WRITE_MASK
    }
}
