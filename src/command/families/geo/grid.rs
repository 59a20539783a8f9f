//! The geohash grid: maps points to cells, and cells to scores.
//!
//! A grid of n steps has 2^n columns (longitude) and 2^n rows (latitude). A cell's number interleaves the bits of its
//! column and row, starting with the column's highest. A coarser cell's number is a prefix of the numbers within it, so
//! its points have one contiguous score range.

use std::ops::Range;

/// The precision of scores, in bits per axis.
pub const STEPS_MAX: u32 = 26;

/// The exclusive end of all cells' scores. Only a point on the map's north or east edge has this score or a higher one.
pub const SCORES_END: f64 = (1u64 << (2 * STEPS_MAX)) as f64;

/// The latitude limit of Web Mercator.
pub const LATITUDE_MAX: f64 = 85.051_128_78;
pub const LONGITUDE_MAX: f64 = 180.0;

/// The latitude limit of standard geohashes.
const LATITUDE_POLE: f64 = 90.0;

/// The geohash base-32 alphabet.
const DIGITS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";

/// A geohash's length. The last character is padding.
const GEOHASH_LENGTH: usize = 11;

/// Coordinates in degrees.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Point {
    pub longitude: f64,
    pub latitude: f64,
}

/// A cell in the grid with `steps` bits per axis.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cell {
    pub steps: u32,
    pub column: u32,
    pub row: u32,
}

impl Point {
    /// The centre of the cell that a score encodes.
    #[inline]
    pub fn from_score(score: f64) -> Point {
        let bits = score as u64;
        Point {
            longitude: centre_degrees(compact_bits(bits >> 1), LONGITUDE_MAX),
            latitude: centre_degrees(compact_bits(bits), LATITUDE_MAX),
        }
    }

    /// The cell that contains this point. On the map's north or east edge, that is one past the last cell.
    pub fn cell(self, steps: u32) -> Cell {
        self.cell_with_latitude_max(steps, LATITUDE_MAX)
    }

    fn cell_with_latitude_max(self, steps: u32, latitude_max: f64) -> Cell {
        let index = |degrees: f64, max_degrees: f64| {
            let fraction = (degrees + max_degrees) / (2.0 * max_degrees);
            (fraction * (1u64 << steps) as f64) as u32
        };
        Cell {
            steps,
            column: index(self.longitude, LONGITUDE_MAX),
            row: index(self.latitude, latitude_max),
        }
    }

    pub fn score(self) -> f64 {
        self.cell(STEPS_MAX).interleaved_bits() as f64
    }

    /// The standard geohash.
    pub fn geohash(self) -> [u8; GEOHASH_LENGTH] {
        let bits = self
            .cell_with_latitude_max(STEPS_MAX, LATITUDE_POLE)
            .interleaved_bits();
        let mut text = [DIGITS[0]; GEOHASH_LENGTH];
        for (at, digit) in text[..GEOHASH_LENGTH - 1].iter_mut().enumerate() {
            let shift = 2 * STEPS_MAX as usize - 5 * (at + 1);
            *digit = DIGITS[(bits >> shift) as usize % DIGITS.len()];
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
        let shift = 2 * (STEPS_MAX - self.steps);
        let first = self.interleaved_bits() << shift;
        first as f64..(first + (1 << shift)) as f64
    }
}

/// A cell's size in degrees, on an axis from `-max_degrees` to `max_degrees`.
pub fn cell_degrees(steps: u32, max_degrees: f64) -> f64 {
    2.0 * max_degrees / (1u64 << steps) as f64
}

/// The centre of a row or column of the finest grid, in degrees. Uses Redis' order of operations, so that it rounds
/// identically.
#[inline]
fn centre_degrees(index: u32, max_degrees: f64) -> f64 {
    let border =
        |index: f64| -max_degrees + index / (1u64 << STEPS_MAX) as f64 * (2.0 * max_degrees);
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
