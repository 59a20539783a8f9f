//! The geohash grid: maps points to cells, and cells to scores.
//!
//! A grid with a precision of n bits (Redis' "step") has 2^n columns (longitude) and 2^n rows (latitude). A cell's
//! number interleaves the bits of its column and row, starting with the column's highest bit. A point's sorted set
//! score is the number of its cell in the finest grid. A larger cell's number is a prefix of the numbers of the cells
//! inside it, so the points in any cell have one contiguous score range.

use std::ops::Range;

/// The precision of scores, in bits per axis.
pub const PRECISION_BITS_MAX: u32 = 26;

/// The exclusive upper bound of the scores of all cells. Only a point on the map's north or east edge has this score or
/// a higher one.
pub const CELL_SCORES_END: f64 = (1u64 << (2 * PRECISION_BITS_MAX)) as f64;

/// The latitude limit of Web Mercator.
pub const LATITUDE_MAX: f64 = 85.051_128_78;
pub const LONGITUDE_MAX: f64 = 180.0;

/// The latitude limit of standard geohashes.
const GEOHASH_LATITUDE_MAX: f64 = 90.0;

/// The geohash base-32 alphabet.
const GEOHASH_ALPHABET: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";

/// The length of a geohash string. Its last character is always `0`, because 52 bits fill only 10 characters.
const GEOHASH_LENGTH: usize = 11;

/// Coordinates in degrees.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Point {
    pub longitude: f64,
    pub latitude: f64,
}

/// A cell in the grid with `precision` bits per axis.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cell {
    pub precision: u32,
    pub column: u32,
    pub row: u32,
}

impl Point {
    /// The centre of the cell that a score encodes.
    #[inline]
    pub fn from_score(score: f64) -> Point {
        let bits = score as u64;
        Point {
            longitude: cell_centre_degrees(compact_bits(bits >> 1), LONGITUDE_MAX),
            latitude: cell_centre_degrees(compact_bits(bits), LATITUDE_MAX),
        }
    }

    /// The cell that contains this point. For a point on the map's north or east edge, the row or column is one past
    /// the last valid one.
    pub fn cell(self, precision: u32) -> Cell {
        self.cell_with_latitude_max(precision, LATITUDE_MAX)
    }

    fn cell_with_latitude_max(self, precision: u32, latitude_max: f64) -> Cell {
        let index = |degrees: f64, max_degrees: f64| {
            let fraction = (degrees + max_degrees) / (2.0 * max_degrees);
            (fraction * (1u64 << precision) as f64) as u32
        };
        Cell {
            precision,
            column: index(self.longitude, LONGITUDE_MAX),
            row: index(self.latitude, latitude_max),
        }
    }

    pub fn score(self) -> f64 {
        self.cell(PRECISION_BITS_MAX).interleaved_bits() as f64
    }

    /// The standard geohash string. Unlike a score, it is based on latitudes from -90 to 90 degrees.
    pub fn geohash(self) -> [u8; GEOHASH_LENGTH] {
        let bits = self
            .cell_with_latitude_max(PRECISION_BITS_MAX, GEOHASH_LATITUDE_MAX)
            .interleaved_bits();
        let mut text = [GEOHASH_ALPHABET[0]; GEOHASH_LENGTH];
        for (at, digit) in text[..GEOHASH_LENGTH - 1].iter_mut().enumerate() {
            let shift = 2 * PRECISION_BITS_MAX as usize - 5 * (at + 1);
            *digit = GEOHASH_ALPHABET[(bits >> shift) as usize % GEOHASH_ALPHABET.len()];
        }
        text
    }
}

impl Cell {
    fn interleaved_bits(self) -> u64 {
        spread_bits(self.row) | spread_bits(self.column) << 1
    }

    /// The score range of the points in this cell.
    pub fn score_range(self) -> Range<f64> {
        let shift = 2 * (PRECISION_BITS_MAX - self.precision);
        let first = self.interleaved_bits() << shift;
        first as f64..(first + (1 << shift)) as f64
    }
}

/// A cell's size in degrees, on an axis from `-max_degrees` to `max_degrees`.
pub fn cell_size_degrees(precision: u32, max_degrees: f64) -> f64 {
    2.0 * max_degrees / (1u64 << precision) as f64
}

/// The centre of a row or column of the finest grid, in degrees. Uses Redis' order of operations, so that it rounds
/// identically.
#[inline]
fn cell_centre_degrees(index: u32, max_degrees: f64) -> f64 {
    let border = |index: f64| {
        -max_degrees + index / (1u64 << PRECISION_BITS_MAX) as f64 * (2.0 * max_degrees)
    };
    let index = f64::from(index);
    let middle = (border(index) + border(index + 1.0)) / 2.0;
    middle.clamp(-max_degrees, max_degrees)
}

/// Moves bit `n` to bit `2n`, leaving zeros in between, for interleaving.
#[inline]
fn spread_bits(bits: u32) -> u64 {
    let mut bits = u64::from(bits);
    bits = (bits | bits << 16) & 0x0000_FFFF_0000_FFFF;
    bits = (bits | bits << 8) & 0x00FF_00FF_00FF_00FF;
    bits = (bits | bits << 4) & 0x0F0F_0F0F_0F0F_0F0F;
    bits = (bits | bits << 2) & 0x3333_3333_3333_3333;
    (bits | bits << 1) & 0x5555_5555_5555_5555
}

/// Moves bit `2n` to bit `n`: the inverse of `spread_bits`.
#[inline]
fn compact_bits(bits: u64) -> u32 {
    let mut bits = bits & 0x5555_5555_5555_5555;
    bits = (bits | bits >> 1) & 0x3333_3333_3333_3333;
    bits = (bits | bits >> 2) & 0x0F0F_0F0F_0F0F_0F0F;
    bits = (bits | bits >> 4) & 0x00FF_00FF_00FF_00FF;
    bits = (bits | bits >> 8) & 0x0000_FFFF_0000_FFFF;
    (bits | bits >> 16) as u32
}
