//! Parses numeric arguments, with Redis' errors.

use std::ops::Range;

use crate::net::resp::{Args, Error, parse_double, parse_int};

/// Parses an integer.
///
/// # Errors
/// `ERR value is not an integer or out of range`
#[inline]
pub fn parse_integer(argument: &[u8]) -> Result<i64, Error> {
    parse_int(argument).ok_or(Error::NOT_INTEGER)
}

/// Parses an integer other than `i64::MIN`, so that it can be negated.
pub fn parse_negatable(argument: &[u8]) -> Result<i64, Error> {
    match parse_integer(argument)? {
        i64::MIN => Err(Error::from_static(
            "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
        )),
        number => Ok(number),
    }
}

/// Parses a non-negative count.
pub fn parse_count(argument: &[u8]) -> Result<usize, Error> {
    parse_at_least(0, argument, "ERR value is out of range, must be positive")
}

/// Parses an integer of at least `min`.
///
/// # Errors
/// `message`, if the argument is not an integer or is below `min`.
pub fn parse_at_least(min: i64, argument: &[u8], message: &'static str) -> Result<usize, Error> {
    parse_int(argument)
        .filter(|number| *number >= min)
        .and_then(|number| usize::try_from(number).ok())
        .ok_or(Error::from_static(message))
}

/// Parses a float.
///
/// # Errors
/// `ERR value is not a valid float`
pub fn parse_float(argument: &[u8]) -> Result<f64, Error> {
    parse_double(argument).ok_or(Error::NOT_FLOAT)
}

/// Resolves the inclusive range `start..=end` over `len` elements. Negative indexes count from the end.
pub fn resolve_range(start: i64, end: i64, len: usize) -> Range<usize> {
    let len = len as i64;
    let from_start = |index: i64| {
        if index < 0 {
            index.saturating_add(len)
        } else {
            index
        }
    };
    let start = from_start(start).max(0);
    let end = from_start(end).min(len - 1);
    if start > end {
        return 0..0;
    }
    start as usize..end as usize + 1
}

/// Parses the `numkeys` argument. Returns the keys and the index of the argument after them.
///
/// # Errors
/// `numkeys` is not positive, or exceeds the number of remaining arguments.
pub fn parse_counted_keys<'a>(
    args: Args<'a>,
    numkeys_index: usize,
) -> Result<(Vec<&'a [u8]>, usize), Error> {
    let count = parse_at_least(
        1,
        args.get(numkeys_index),
        "ERR numkeys should be greater than 0",
    )?;
    let end = (numkeys_index + 1).saturating_add(count);
    if end > args.len() {
        return Err(Error::SYNTAX);
    }
    Ok((args.iter_from(numkeys_index + 1).take(count).collect(), end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_resolve_like_redis() {
        assert_eq!(resolve_range(0, -1, 5), 0..5);
        assert_eq!(resolve_range(-2, -1, 5), 3..5);
        assert_eq!(resolve_range(-100, 1, 5), 0..2);
        assert_eq!(resolve_range(3, 100, 5), 3..5);
        assert_eq!(resolve_range(5, 100, 5), 0..0);
        assert_eq!(resolve_range(2, 1, 5), 0..0);
        assert_eq!(resolve_range(0, -6, 5), 0..0);
        assert_eq!(resolve_range(i64::MIN, i64::MAX, 5), 0..5);
        assert_eq!(resolve_range(0, -1, 0), 0..0);
    }
}
