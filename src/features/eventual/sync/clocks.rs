//! The clock of the eventually consistent databases: the median of the nodes' wall clocks. It is kept as an offset from
//! this node's monotonic clock.
//!
//! With two nodes, both use the clock that shows the earlier time.

/// A node's Unix time minus this node's monotonic clock, in ms.
pub type ClockOffset = i64;

/// The median of the offsets (the lower one for an even count), or 0 if there are none.
pub fn median(mut offsets: Vec<ClockOffset>) -> ClockOffset {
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
