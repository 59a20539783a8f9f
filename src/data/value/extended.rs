//! x87 extended-precision floats (64-bit mantissa), which Redis uses for `INCRBYFLOAT` and `HINCRBYFLOAT`. Implemented
//! in software, so that every replica gets the same result.

/// A finite number, `mantissa * 2^exponent`, or an infinity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LongDouble {
    negative: bool,
    /// Normalized: the top bit is set unless the number is zero.
    mantissa: u64,
    exponent: i32,
    infinite: bool,
}

/// Redis' length limit, in bytes, for the text of a `long double`.
const TEXT_BYTES_MAX: usize = 5 * 1024;

/// The exponents of the largest finite number and of the smallest nonzero one.
const EXPONENT_MAX: i32 = 16320;
const EXPONENT_MIN: i32 = -16508;

/// Decimal places in the printed form.
const DECIMAL_PLACES: usize = 17;

impl LongDouble {
    /// The largest finite number.
    pub const MAX: LongDouble = LongDouble {
        mantissa: u64::MAX,
        exponent: EXPONENT_MAX,
        ..LongDouble::ZERO
    };

    pub const ZERO: LongDouble = LongDouble {
        negative: false,
        mantissa: 0,
        exponent: 0,
        infinite: false,
    };

    /// `None` if the number is out of range.
    pub fn from_hex(number: crate::net::resp::HexFloat) -> Option<LongDouble> {
        let (mantissa, exponent) = match number.mantissa {
            0 => (0, 0),
            bits => round(bits, number.exponent),
        };
        (EXPONENT_MIN..=EXPONENT_MAX)
            .contains(&exponent)
            .then_some(LongDouble {
                negative: number.is_negative,
                mantissa,
                exponent,
                infinite: false,
            })
    }

    /// Parses `[+-]digits[.digits][e[+-]digits]` or `[+-]inf[inity]`. Returns `None` if the text is malformed or out of
    /// range.
    pub fn parse(text: &[u8]) -> Option<LongDouble> {
        if text.len() >= TEXT_BYTES_MAX {
            return None;
        }
        let (negative, unsigned) = match text {
            [b'-', rest @ ..] => (true, rest),
            [b'+', rest @ ..] => (false, rest),
            rest => (false, rest),
        };
        if unsigned.eq_ignore_ascii_case(b"inf") || unsigned.eq_ignore_ascii_case(b"infinity") {
            return Some(LongDouble {
                negative,
                infinite: true,
                ..LongDouble::ZERO
            });
        }
        let mark = unsigned.iter().position(|byte| matches!(byte, b'e' | b'E'));
        let (number, scale) = match mark {
            Some(index) => (&unsigned[..index], parse_exponent(&unsigned[index + 1..])?),
            None => (unsigned, 0),
        };
        let point = number.iter().position(|byte| *byte == b'.');
        let (whole, decimals) = match point {
            Some(index) => (&number[..index], &number[index + 1..]),
            None => (number, &[][..]),
        };
        let mut digits = whole.iter().chain(decimals);
        if whole.len() + decimals.len() == 0 || !digits.all(u8::is_ascii_digit) {
            return None;
        }
        let mut natural = BigUint::default();
        let digits = whole.iter().chain(decimals).map(|digit| digit - b'0');
        let mut significant = 0i64;
        for digit in digits.skip_while(|digit| *digit == 0) {
            natural.multiply_add(10, digit as u32);
            significant += 1;
        }
        if significant == 0 {
            return Some(LongDouble {
                negative,
                ..LongDouble::ZERO
            });
        }
        let scale = scale - decimals.len() as i64;
        // Reject decimal magnitudes that are certainly out of range.
        if !(-4960..=4940).contains(&(significant + scale)) {
            return None;
        }
        let (mantissa, exponent) = if scale >= 0 {
            (0..scale).for_each(|_| natural.multiply_add(10, 0));
            natural.round(0)
        } else {
            let mut divisor = BigUint(vec![1]);
            (0..-scale).for_each(|_| divisor.multiply_add(10, 0));
            // Shift the dividend so that the quotient has more than 64 bits.
            let shift = (divisor.bit_len() + 66).saturating_sub(natural.bit_len());
            natural.shift_left(shift);
            let (mut quotient, exact) = natural.divide(&divisor);
            if !exact {
                // Append a sticky bit for the remainder.
                quotient.shift_left(1);
                quotient.0[0] |= 1;
                quotient.round(-(shift as i32) - 1)
            } else {
                quotient.round(-(shift as i32))
            }
        };
        (EXPONENT_MIN..=EXPONENT_MAX)
            .contains(&exponent)
            .then_some(LongDouble {
                negative,
                mantissa,
                exponent,
                infinite: false,
            })
    }

    pub fn is_finite(self) -> bool {
        !self.infinite
    }

    pub fn negated(self) -> LongDouble {
        LongDouble {
            negative: !self.negative,
            ..self
        }
    }

    /// Whether `self` is less than `other`. Positive and negative zero are equal.
    pub fn is_less_than(self, other: LongDouble) -> bool {
        let difference = self.checked_add(other.negated());
        difference.is_some_and(|value| value.negative && (value.infinite || value.mantissa != 0))
    }

    /// The sum, rounded to nearest with ties to even; infinite on overflow. `None` if it would be NaN.
    pub fn checked_add(self, other: LongDouble) -> Option<LongDouble> {
        if self.infinite || other.infinite {
            let sum = if self.infinite { self } else { other };
            let opposed = self.infinite && other.infinite && self.negative != other.negative;
            return (!opposed).then_some(sum);
        }
        if self.mantissa == 0 || other.mantissa == 0 {
            return Some(if self.mantissa == 0 { other } else { self });
        }
        let (large, small) = if (self.exponent, self.mantissa) >= (other.exponent, other.mantissa) {
            (self, other)
        } else {
            (other, self)
        };
        // Use 62 guard bits, the lowest of which is sticky.
        let shift = (large.exponent - small.exponent) as u32;
        let high = (large.mantissa as u128) << 62;
        let whole = (small.mantissa as u128) << 62;
        let low = whole.checked_shr(shift).unwrap_or(0);
        let lost = low.checked_shl(shift) != Some(whole);
        let low = low | lost as u128;
        let total = if large.negative == small.negative {
            high + low
        } else {
            high - low
        };
        if total == 0 {
            return Some(LongDouble::ZERO);
        }
        let (mantissa, exponent) = round(total, large.exponent - 62);
        Some(LongDouble {
            negative: large.negative,
            mantissa,
            exponent,
            infinite: exponent > EXPONENT_MAX,
        })
    }

    /// Formats a finite number as Redis does (`%.17Lf` without trailing zeros): `3000`, `10.6`.
    pub fn format(self) -> String {
        let text = if self.exponent >= 0 {
            let mut natural = BigUint(vec![self.mantissa as u32, (self.mantissa >> 32) as u32]);
            natural.shift_left(self.exponent as usize);
            natural.into_decimal()
        } else {
            let scaled = self.mantissa as u128 * 10u128.pow(DECIMAL_PLACES as u32);
            let shift = -self.exponent as u32;
            let whole = scaled.checked_shr(shift).unwrap_or(0);
            let rest = scaled - whole.checked_shl(shift).unwrap_or(0);
            let half = 1u128.checked_shl(shift - 1).unwrap_or(u128::MAX);
            let up = rest > half || (rest == half && whole & 1 == 1);
            let digits = format!("{:0>18}", whole + up as u128);
            let (whole, decimals) = digits.split_at(digits.len() - DECIMAL_PLACES);
            let decimals = decimals.trim_end_matches('0');
            match decimals {
                "" => whole.to_string(),
                _ => format!("{whole}.{decimals}"),
            }
        };
        if self.negative && text != "0" {
            format!("-{text}")
        } else {
            text
        }
    }
}

/// Parses an exponent, `[+-]digits`, and clamps its magnitude to one million.
fn parse_exponent(text: &[u8]) -> Option<i64> {
    let (negative, digits) = match text {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] => (false, rest),
        rest => (false, rest),
    };
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let scale = digits.iter().fold(0i64, |scale, digit| {
        (scale * 10 + (digit - b'0') as i64).min(1_000_000)
    });
    Some(if negative { -scale } else { scale })
}

/// Rounds `bits * 2^exponent` to a 64-bit mantissa, with ties to even, and returns the mantissa and its exponent.
/// `bits` must not be 0.
fn round(bits: u128, exponent: i32) -> (u64, i32) {
    let length = 128 - bits.leading_zeros();
    if length <= 64 {
        let shift = 64 - length;
        return ((bits as u64) << shift, exponent - shift as i32);
    }
    let shift = length - 64;
    let kept = (bits >> shift) as u64;
    let rest = bits & ((1 << shift) - 1);
    let half = 1 << (shift - 1);
    let up = rest > half || (rest == half && kept & 1 == 1);
    match kept.checked_add(up as u64) {
        Some(mantissa) => (mantissa, exponent + shift as i32),
        None => (1 << 63, exponent + shift as i32 + 1),
    }
}

/// An unsigned big integer: 32-bit limbs, least significant first, without high zero limbs.
#[derive(Debug, Default)]
struct BigUint(Vec<u32>);

impl BigUint {
    fn multiply_add(&mut self, factor: u32, addend: u32) {
        let mut carry = addend as u64;
        for limb in &mut self.0 {
            let product = *limb as u64 * factor as u64 + carry;
            *limb = product as u32;
            carry = product >> 32;
        }
        if carry != 0 {
            self.0.push(carry as u32);
        }
    }

    fn bit_len(&self) -> usize {
        self.0
            .last()
            .map_or(0, |top| self.0.len() * 32 - top.leading_zeros() as usize)
    }

    fn shift_left(&mut self, bits: usize) {
        let (limbs, rest) = (bits / 32, bits % 32);
        if rest > 0 {
            self.multiply_add(1 << rest, 0);
        }
        self.0.splice(0..0, std::iter::repeat_n(0, limbs));
    }

    /// Returns the quotient and whether it is exact. Divides bit by bit, since the quotient has only about 66 bits.
    fn divide(mut self, divisor: &BigUint) -> (BigUint, bool) {
        let mut quotient = BigUint::default();
        let steps = (self.bit_len() + 1).saturating_sub(divisor.bit_len());
        let mut shifted = BigUint(divisor.0.clone());
        shifted.shift_left(steps.saturating_sub(1));
        for _ in 0..steps {
            let fits = self.is_at_least(&shifted);
            if fits {
                self.subtract(&shifted);
            }
            quotient.multiply_add(2, fits as u32);
            shifted.halve();
        }
        (quotient, self.0.is_empty())
    }

    fn is_at_least(&self, other: &BigUint) -> bool {
        let ordering = self.0.len().cmp(&other.0.len());
        ordering
            .then_with(|| self.0.iter().rev().cmp(other.0.iter().rev()))
            .is_ge()
    }

    /// Subtracts `other`, which must not be larger.
    fn subtract(&mut self, other: &BigUint) {
        let mut borrow = false;
        for (index, limb) in self.0.iter_mut().enumerate() {
            let (rest, first) = limb.overflowing_sub(other.0.get(index).copied().unwrap_or(0));
            let (rest, second) = rest.overflowing_sub(borrow as u32);
            *limb = rest;
            borrow = first || second;
        }
        self.trim_high_zero_limbs();
    }

    fn halve(&mut self) {
        let mut carry = 0;
        for limb in self.0.iter_mut().rev() {
            let low = *limb & 1;
            *limb = *limb >> 1 | carry << 31;
            carry = low;
        }
        self.trim_high_zero_limbs();
    }

    fn trim_high_zero_limbs(&mut self) {
        while self.0.last() == Some(&0) {
            self.0.pop();
        }
    }

    /// Rounds `self * 2^exponent` to a 64-bit mantissa, with ties to even, and returns the mantissa and its exponent.
    /// `self` must not be zero.
    fn round(&self, exponent: i32) -> (u64, i32) {
        let limbs = self.0.len();
        let top = &self.0[limbs.saturating_sub(4)..];
        let bits = top
            .iter()
            .rev()
            .fold(0u128, |bits, limb| bits << 32 | *limb as u128);
        let below = &self.0[..limbs - top.len()];
        let sticky = below.iter().any(|limb| *limb != 0);
        round(bits | sticky as u128, exponent + below.len() as i32 * 32)
    }

    fn into_decimal(mut self) -> String {
        let mut groups = Vec::new();
        self.trim_high_zero_limbs();
        while !self.0.is_empty() {
            let mut rest = 0u64;
            for limb in self.0.iter_mut().rev() {
                let dividend = rest << 32 | *limb as u64;
                *limb = (dividend / 1_000_000_000) as u32;
                rest = dividend % 1_000_000_000;
            }
            groups.push(rest);
            self.trim_high_zero_limbs();
        }
        let mut text = groups.pop().unwrap_or(0).to_string();
        for group in groups.iter().rev() {
            text.push_str(&format!("{group:09}"));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sum(a: &str, b: &str) -> String {
        let parse = |text: &str| LongDouble::parse(text.as_bytes()).unwrap();
        parse(a).checked_add(parse(b)).unwrap().format()
    }

    #[test]
    fn sums_match_redis() {
        assert_eq!(sum("10.50", "0.1"), "10.6");
        assert_eq!(sum("10.6", "-5"), "5.6");
        assert_eq!(sum("5.0e3", "2.0e2"), "5200");
        assert_eq!(sum("3.0e3", "0"), "3000");
        assert_eq!(sum("1", "-1"), "0");
        assert_eq!(sum("-0.5", "0"), "-0.5");
        assert_eq!(sum("0", "-0"), "0");
        assert_eq!(sum("1e-20", "0"), "0");
        assert_eq!(sum("-1e-20", "0"), "0");
    }

    #[test]
    fn results_round_to_a_64_bit_mantissa() {
        assert_eq!(sum("18446744073709551615", "0"), "18446744073709551615");
        // Ties round to even.
        assert_eq!(sum("18446744073709551615", "1.5"), "18446744073709551616");
        assert_eq!(sum("18446744073709551616", "1"), "18446744073709551616");
        assert_eq!(sum("18446744073709551616", "3"), "18446744073709551620");
        assert_eq!(sum("1e30", "0"), "1000000000000000000024696061952");
    }

    #[test]
    fn invalid_input_is_rejected_and_overflow_is_infinite() {
        for bad in [
            "", "-", ".", "e5", "1e", "1e+", "nan", " 1", "1 ", "1.2.3", "1x", "1e5000", "1e-5000",
        ] {
            assert_eq!(LongDouble::parse(bad.as_bytes()), None, "{bad}");
        }
        let infinite = LongDouble::parse(b"-inf").unwrap();
        assert!(!infinite.is_finite());
        assert_eq!(
            infinite.checked_add(LongDouble::parse(b"+inf").unwrap()),
            None
        );
        let largest = LongDouble::parse(b"1.18e4932").unwrap();
        assert!(!largest.checked_add(largest).unwrap().is_finite());
        assert_eq!(largest.format().len(), 4933);
    }
}
