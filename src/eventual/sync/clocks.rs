//! The cluster's time: the median of the nodes' clocks, advanced by this node's monotonic clock.
//!
//! Of two nodes the slower clock counts, on both.

/// How a clock differs from this node's steady one, in ms: Unix time less that.
pub type Offset = i64;

/// The one that counts, of all that are known.
pub fn median(mut offsets: Vec<Offset>) -> Offset {
    offsets.sort_unstable();
    let middle = offsets.len().saturating_sub(1) / 2;
    offsets.get(middle).copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_ignores_one_skewed_clock_of_three() {
        assert_eq!(median(vec![7]), 7);
        assert_eq!(median(vec![9, 7]), 7);
        assert_eq!(median(vec![9, 3_600_000, 7]), 9);
        assert_eq!(median(vec![9, -3_600_000, 7]), 7);
    }
}
