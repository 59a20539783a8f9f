//! From registers to a count: "New cardinality estimation algorithms for HyperLogLog sketches" (Ertl,
//! 2017), section 4, as Redis has it.

use super::sketch::{REGISTERS, VALUE_MAX};

/// 1 / (2 ln 2)
const ALPHA: f64 = 0.721_347_520_444_481_7;

/// How many registers hold each value.
pub type Histogram = [u32; 64];

/// About how many different elements have marked registers like these.
pub fn count(registers: &Histogram) -> u64 {
    let all = REGISTERS as f64;
    let share = |value: usize| f64::from(registers[value]) / all;
    let mut sum = all * tau(1.0 - share(VALUE_MAX));
    for value in (1..VALUE_MAX).rev() {
        sum = (sum + f64::from(registers[value])) * 0.5;
    }
    sum += all * sigma(share(0));
    (ALPHA * all * all / sum).round() as u64
}

/// What registers without a mark come to.
fn sigma(mut share: f64) -> f64 {
    if share == 1.0 {
        return f64::INFINITY;
    }
    let (mut factor, mut sum) = (1.0, share);
    loop {
        share *= share;
        let before = sum;
        sum += share * factor;
        factor += factor;
        if sum == before {
            return sum;
        }
    }
}

/// What registers with the highest mark come to.
fn tau(mut share: f64) -> f64 {
    if share == 0.0 || share == 1.0 {
        return 0.0;
    }
    let (mut factor, mut sum) = (1.0, 1.0 - share);
    loop {
        share = share.sqrt();
        let before = sum;
        factor *= 0.5;
        sum -= (1.0 - share) * (1.0 - share) * factor;
        if sum == before {
            return sum / 3.0;
        }
    }
}
