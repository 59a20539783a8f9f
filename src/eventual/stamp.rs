//! Stamps: when something was written, in an order that all nodes share.

/// 2020-01-01, Unix ms: earlier clocks count as this.
const EPOCH_MS: u64 = 1_577_836_800_000;

/// Later clocks count as this: some 270 years on.
const MS_MAX: u64 = (1 << 43) - 1;

/// Milliseconds, and what was written within one. It stands where the place in the log has the version of an
/// entry, in the bits that take no room of their own there (`keyspace/entry/shape.rs`): 16 ms are a place, and
/// each ms has 256 stamps. A key that is written more often goes ahead of the clock a little.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp(pub u64);

impl Stamp {
    /// Above every stamp of a clock.
    pub const END: Stamp = Stamp(1 << 63);

    /// The first one of a moment, Unix ms.
    #[inline]
    pub fn at(ms: u64) -> Stamp {
        let ms = ms.saturating_sub(EPOCH_MS).min(MS_MAX);
        Stamp((ms >> 4) << 24 | (ms & 15) << 8)
    }

    /// The last one of its ms, as long as it has not gone ahead of the clock.
    pub fn last_of_ms(self) -> Stamp {
        Stamp(self.0 | 255)
    }

    /// One that is a second later, about.
    pub fn plus_one_second(self) -> Stamp {
        Stamp(self.0 + ((1000 / 16) << 24))
    }

    /// The one behind it.
    #[inline]
    pub fn next(self) -> Stamp {
        Stamp(self.0 + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamps_increase_with_time() {
        let now_ms = 1_800_000_000_000;
        let mut last = Stamp::default();
        for ms in (0..100).chain(now_ms..now_ms + 100).chain([u64::MAX]) {
            let stamp = Stamp::at(ms);
            assert!(stamp >= last && stamp.next() > stamp && stamp < Stamp::END);
            assert!(ms <= now_ms || stamp > last, "{ms}");
            assert!(!(now_ms..MS_MAX).contains(&ms) || stamp.last_of_ms() < Stamp::at(ms + 1));
            last = stamp;
        }
        // So many in one ms.
        let many = (0..255).fold(Stamp::at(now_ms), |stamp, _| stamp.next());
        assert!(many < Stamp::at(now_ms + 1));
    }
}
