//! The cardinality estimator that Redis uses: "New cardinality estimation algorithms for HyperLogLog sketches" (Ertl,
//! 2017), section 4.

use super::sketch::{REGISTER_COUNT, REGISTER_VALUE_MAX};

/// The estimator's bias correction constant: 1 / (2 ln 2).
const ALPHA: f64 = 0.721_347_520_444_481_7;

/// Element `v` is the number of registers that hold the value `v`.
pub type Histogram = [u32; 64];

/// Estimates the cardinality from a histogram of register values.
pub fn cardinality(registers: &Histogram) -> u64 {
    let total = REGISTER_COUNT as f64;
    let fraction = |value: usize| f64::from(registers[value]) / total;
    let mut sum = total * tau(1.0 - fraction(REGISTER_VALUE_MAX));
    for value in (1..REGISTER_VALUE_MAX).rev() {
        sum = (sum + f64::from(registers[value])) * 0.5;
    }
    sum += total * sigma(fraction(0));
    (ALPHA * total * total / sum).round() as u64
}

/// The correction term for registers that are zero.
fn sigma(mut fraction: f64) -> f64 {
    if fraction == 1.0 {
        return f64::INFINITY;
    }
    let (mut factor, mut sum) = (1.0, fraction);
    loop {
        fraction *= fraction;
        let before = sum;
        sum += fraction * factor;
        factor += factor;
        if sum == before {
            return sum;
        }
    }
}

/// The correction term for registers that hold the maximum value.
fn tau(mut fraction: f64) -> f64 {
    if fraction == 0.0 || fraction == 1.0 {
        return 0.0;
    }
    let (mut factor, mut sum) = (1.0, 1.0 - fraction);
    loop {
        fraction = fraction.sqrt();
        let before = sum;
        factor *= 0.5;
        sum -= (1.0 - fraction) * (1.0 - fraction) * factor;
        if sum == before {
            return sum / 3.0;
        }
    }
}
