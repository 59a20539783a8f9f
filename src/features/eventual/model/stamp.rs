//! Hybrid logical clock timestamps, which order writes the same way on all nodes.

/// 2020-01-01 in Unix ms. Earlier times are clamped to it.
const EPOCH_MS: u64 = 1_577_836_800_000;

/// The maximum number of milliseconds since `EPOCH_MS`, about 270 years. Later times are clamped to it.
const MS_SINCE_EPOCH_MAX: u64 = (1 << 43) - 1;

/// A timestamp that consists of milliseconds and a logical counter: bits 24 and up hold `ms / 16`, bits 8-11 hold
/// `ms % 16`, and bits 0-7 hold the counter. It is stored as the version of a keyspace entry, so this layout uses only
/// those version bits that an entry stores inline (`data/keyspace/entry/shape.rs`). The timestamps of a key that is
/// written more than 256 times per ms run slightly ahead of the clock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp(pub u64);

/// A node's position among the nodes that write, by id. The default is that of a node without peers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Rank {
    pub lower_peers: u16,
    pub peers: u16,
}

impl Stamp {
    /// Greater than any timestamp that a clock produces.
    pub const INFINITY: Stamp = Stamp(1 << 63);

    /// The first timestamp of a Unix millisecond.
    #[inline]
    pub fn from_unix_ms(ms: u64) -> Stamp {
        let ms = ms.saturating_sub(EPOCH_MS).min(MS_SINCE_EPOCH_MAX);
        Stamp((ms >> 4) << 24 | (ms & 15) << 8)
    }

    /// This timestamp with its 8-bit logical counter at the maximum.
    pub fn with_max_logical_counter(self) -> Stamp {
        Stamp(self.0 | 255)
    }

    /// A timestamp about one second later.
    pub fn plus_one_second(self) -> Stamp {
        Stamp(self.0 + ((1000 / 16) << 24))
    }

    /// The milliseconds from `earlier` to this timestamp.
    pub fn ms_since(self, earlier: Stamp) -> u64 {
        let ms = |stamp: Stamp| (stamp.0 >> 24) << 4 | (stamp.0 >> 8) & 15;
        ms(self).saturating_sub(ms(earlier))
    }

    /// The first timestamp from this one on that belongs to the node of `rank`. Writes of several keys take those,
    /// because a tie between two of them would be broken for each key by itself.
    pub fn rounded_up_for(self, rank: Rank) -> Stamp {
        let nodes = u64::from(rank.peers) + 1;
        Stamp(self.0 + (u64::from(rank.lower_peers) + nodes - self.0 % nodes) % nodes)
    }

    /// This timestamp, or zero if it is so far ahead that its clock was wrong.
    #[inline]
    pub fn unless_ahead_of(self, now_ms: u64) -> Stamp {
        match self > Stamp::from_unix_ms(now_ms).plus_one_second() {
            true => Stamp::default(),
            false => self,
        }
    }

    /// The next higher timestamp.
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
            let stamp = Stamp::from_unix_ms(ms);
            assert!(stamp >= last && stamp.next() > stamp && stamp < Stamp::INFINITY);
            assert!(ms <= now_ms || stamp > last, "{ms}");
            assert!(
                !(now_ms..MS_SINCE_EPOCH_MAX).contains(&ms)
                    || stamp.with_max_logical_counter() < Stamp::from_unix_ms(ms + 1)
            );
            last = stamp;
        }
        // One millisecond holds 256 timestamps.
        let many = (0..255).fold(Stamp::from_unix_ms(now_ms), |stamp, _| stamp.next());
        assert!(many < Stamp::from_unix_ms(now_ms + 1));
    }
}
