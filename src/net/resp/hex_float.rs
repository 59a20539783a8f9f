//! Hexadecimal floats, as C's `strtod` reads them: `[+-]0x` digits with an optional point, then an optional `p` and a
//! decimal power of two.

/// The number `mantissa * 2^exponent`.
#[derive(Debug, Clone, Copy)]
pub struct HexFloat {
    pub is_negative: bool,
    /// The leading digits. The lowest bit is set if a later digit is not 0, which keeps rounding correct.
    pub mantissa: u128,
    pub exponent: i32,
}

/// Far beyond the range of any float type.
const EXPONENT_ABS_MAX: i64 = 1 << 20;

impl HexFloat {
    pub fn parse(text: &[u8]) -> Option<HexFloat> {
        let text = std::str::from_utf8(text).ok()?;
        let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
        let body = unsigned.strip_prefix('0')?.strip_prefix(['x', 'X'])?;
        let (digits, power) = body.split_once(['p', 'P']).unwrap_or((body, "0"));
        let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
        let mut exponent = i64::from(power.parse::<i32>().ok()?) - 4 * fraction.len() as i64;
        let mut mantissa = 0u128;
        for digit in whole.chars().chain(fraction.chars()) {
            let digit = u128::from(digit.to_digit(16)?);
            if mantissa >> 120 == 0 {
                mantissa = mantissa << 4 | digit;
            } else {
                mantissa |= u128::from(digit != 0);
                exponent += 4;
            }
        }
        (whole.len() + fraction.len() > 0).then(|| HexFloat {
            is_negative: text.starts_with('-'),
            mantissa,
            exponent: exponent.clamp(-EXPONENT_ABS_MAX, EXPONENT_ABS_MAX) as i32,
        })
    }

    /// `None` on overflow or underflow.
    pub fn to_double(self) -> Option<f64> {
        let magnitude = libm::ldexp(self.mantissa as f64, self.exponent);
        let is_in_range = magnitude.is_finite() && (magnitude != 0.0 || self.mantissa == 0);
        is_in_range.then_some(if self.is_negative {
            -magnitude
        } else {
            magnitude
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hex_floats_are_read_as_by_strtod() {
        let parse = |text: &str| HexFloat::parse(text.as_bytes())?.to_double();
        let long = format!("0x1{}p-200", "0".repeat(50));
        for (text, value) in [
            ("0x10", 16.0),
            ("-0X1.8p1", -3.0),
            ("+0x.8", 0.5),
            ("0xAp-1", 5.0),
            ("0x0p9999", 0.0),
            (&long, 1.0),
        ] {
            assert_eq!(parse(text), Some(value), "{text}");
        }
        for text in [
            "0x",
            "0x.",
            "0x1p",
            "0xg",
            "0x1.2.3",
            " 0x1",
            "0x1p1024",
            "0x1p-1080",
            "0x-1",
            "10",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
