//! JSON numbers.

use std::cmp::Ordering;

/// A finite number. Under `==`, an integer differs from every float.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Number {
    Integer(i64),
    /// An integer above `i64::MAX`.
    Large(u64),
    Float(f64),
}

impl Number {
    pub fn from_unsigned(number: u64) -> Number {
        i64::try_from(number).map_or(Number::Large(number), Number::Integer)
    }

    /// `None` if the integer has more than 64 bits.
    pub fn from_integer(number: i128) -> Option<Number> {
        let signed = i64::try_from(number).map(Number::Integer);
        signed.or(u64::try_from(number).map(Number::Large)).ok()
    }

    /// `None` for a float.
    pub fn to_integer(self) -> Option<i128> {
        match self {
            Number::Integer(number) => Some(number.into()),
            Number::Large(number) => Some(number.into()),
            Number::Float(_) => None,
        }
    }

    /// The nearest float.
    pub fn to_float(self) -> f64 {
        match self {
            Number::Integer(number) => number as f64,
            Number::Large(number) => number as f64,
            Number::Float(number) => number,
        }
    }

    /// Compares the exact values, so `1` equals `1.0`.
    pub fn compare(self, other: Number) -> Ordering {
        let integer_part =
            |number: Number| number.to_integer().unwrap_or(number.to_float() as i128);
        // Integers above 2^53 may round to the same float.
        let rounded = self.to_float().partial_cmp(&other.to_float());
        let rounded = rounded.expect("JSON numbers are finite");
        rounded.then_with(|| integer_part(self).cmp(&integer_part(other)))
    }

    /// Appends the shortest text that parses to this number. A float has a point or an exponent.
    pub fn write_text(self, out: &mut Vec<u8>) {
        let mut put = |text: &str| out.extend_from_slice(text.as_bytes());
        match self {
            Number::Integer(number) => put(itoa::Buffer::new().format(number)),
            Number::Large(number) => put(itoa::Buffer::new().format(number)),
            Number::Float(number) => put(ryu::Buffer::new().format_finite(number)),
        }
    }
}
