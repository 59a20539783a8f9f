//! Number parsing, formatting and truncation with C's semantics.

use std::ffi::c_char;

/// A formatted number, in a stack buffer.
pub struct FormattedNumber {
    bytes: [u8; 64],
    length: usize,
}

impl FormattedNumber {
    /// Formats like `printf("%.*g", digits, number)`.
    pub fn new(number: f64, digits: i32) -> FormattedNumber {
        let mut bytes = [0; 64];
        if digits == 14 && number.fract() == 0.0 && number.abs() < 1e14 && number != 0.0 {
            let mut buffer = itoa::Buffer::new();
            let text = buffer.format(number as i64);
            bytes[..text.len()].copy_from_slice(text.as_bytes());
            let length = text.len();
            return FormattedNumber { bytes, length };
        }
        // SAFETY: `snprintf` writes at most the given length, and the arguments match the format.
        let length = unsafe {
            let start = bytes.as_mut_ptr().cast::<c_char>();
            libc::snprintf(start, bytes.len(), c"%.*g".as_ptr(), digits, number)
        };
        let length = usize::try_from(length).unwrap_or(0).min(bytes.len() - 1);
        FormattedNumber { bytes, length }
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

/// Parses a number at `offset` of a Lua string with `strtod`, which also accepts hexadecimal, `inf` and `nan`.
/// Returns the number and its end offset.
pub fn parse(text: &[u8], offset: usize) -> Option<(f64, usize)> {
    debug_assert!(offset <= text.len());
    let mut end = std::ptr::null_mut();
    // SAFETY: Lua strings are NUL-terminated, so `strtod` cannot read past the end.
    let (number, read) = unsafe {
        let start = text.as_ptr().add(offset).cast::<c_char>();
        let number = libc::strtod(start, &mut end);
        (number, end.offset_from(start) as usize)
    };
    (read > 0).then_some((number, offset + read))
}

/// Truncates like a C cast to `int` on x86: an out-of-range value gives `i32::MIN`.
pub fn truncate_i32(number: f64) -> i32 {
    match number > f64::from(i32::MIN) - 1.0 && number < f64::from(i32::MAX) + 1.0 {
        true => number as i32,
        false => i32::MIN,
    }
}

/// Like [`truncate_i32`], for 64 bits.
pub fn truncate_i64(number: f64) -> i64 {
    const TWO_POW_63: f64 = 9_223_372_036_854_775_808.0;
    match (-TWO_POW_63..TWO_POW_63).contains(&number) {
        true => number as i64,
        false => i64::MIN,
    }
}

/// Like [`truncate_i64`], but unsigned: a value that is too large gives 0.
pub fn truncate_u64(number: f64) -> u64 {
    const TWO_POW_64: f64 = 18_446_744_073_709_551_616.0;
    match number >= 0.0 {
        true if number < TWO_POW_64 => number as u64,
        true => 0,
        false => truncate_i64(number) as u64,
    }
}
