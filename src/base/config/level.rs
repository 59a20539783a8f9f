//! Durability levels of writes, and consistency levels of reads.

use std::fmt;

use crate::base::duration::{self, MILLISECOND};

/// How durable a write must be before it is acknowledged. The levels are ordered from weak to strong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum Durability {
    /// A quorum has the write in its page cache; no fsync is promised.
    Low,
    /// Like `Low`, but the log is synced at least once a second.
    Medium,
    /// A quorum has synced the write to disk.
    #[default]
    High,
    /// Every voter has synced the write to disk.
    All,
}

impl Durability {
    pub const NAMES: [&'static str; 4] = ["low", "medium", "high", "all"];

    /// Parses a level's name, ignoring case.
    pub fn parse(word: &str) -> Option<Durability> {
        use Durability::{All, High, Low, Medium};
        [Low, Medium, High, All]
            .into_iter()
            .find(|level| word.eq_ignore_ascii_case(level.name()))
    }

    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }

    /// The closest value of Redis' `appendfsync`.
    pub fn as_appendfsync(self) -> &'static str {
        match self {
            Durability::Low => "no",
            Durability::Medium => "everysec",
            Durability::High | Durability::All => "always",
        }
    }
}

impl fmt::Display for Durability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// How fresh the data that a read returns must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Consistency {
    /// Reads this node's data at once, however old it is.
    Stale,
    /// Reads this node's data, provided that it is at most this many milliseconds out of date.
    Bounded(u32),
    /// Reads data as current as the leader's, without confirming with a quorum that it is still the leader.
    Leader,
    /// The read sees every write that was acknowledged before it began.
    #[default]
    Linearizable,
}

impl Consistency {
    /// The syntax of each level as `parse` accepts it, for help texts and error messages.
    pub const NAMES: [&'static str; 4] = ["stale", "bounded <ms>", "leader", "linearizable"];

    /// Parses a level, ignoring case: either one word, or `bounded` followed by a number of milliseconds or a
    /// duration.
    ///
    /// Aliases: `eventual` and `low` = stale, `medium` = leader, `strong` and `high` =
    /// linearizable.
    pub fn parse<W: AsRef<str>>(words: &[W]) -> Option<Consistency> {
        let word = words.first()?.as_ref().to_ascii_lowercase();
        let rest = &words[1..];
        match (word.as_str(), rest) {
            ("stale" | "eventual" | "low", []) => Some(Consistency::Stale),
            ("bounded", [bound]) => {
                let ms = duration::parse_count(bound.as_ref(), MILLISECOND)?;
                ms.try_into().ok().map(Consistency::Bounded)
            }
            ("leader" | "medium", []) => Some(Consistency::Leader),
            ("linearizable" | "strong" | "high", []) => Some(Consistency::Linearizable),
            _ => None,
        }
    }

    /// The number of arguments that a level occupies in a command (`WITH CONSISTENCY ..`), given its first `word`.
    pub fn word_count(word: &[u8]) -> usize {
        1 + word.eq_ignore_ascii_case(b"bounded") as usize
    }
}

impl fmt::Display for Consistency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Consistency::Stale => f.write_str("stale"),
            Consistency::Bounded(ms) => write!(f, "bounded {ms}"),
            Consistency::Leader => f.write_str("leader"),
            Consistency::Linearizable => f.write_str("linearizable"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_round_trip() {
        for name in Durability::NAMES {
            assert_eq!(Durability::parse(name).unwrap().to_string(), name);
        }
        assert_eq!(Durability::parse("ALL"), Some(Durability::All));
        assert_eq!(Durability::parse("strong"), None);
        assert!(Durability::Low < Durability::Medium && Durability::High < Durability::All);
        for (text, level) in [
            ("stale", Consistency::Stale),
            ("bounded 250", Consistency::Bounded(250)),
            ("leader", Consistency::Leader),
            ("linearizable", Consistency::Linearizable),
        ] {
            let words: Vec<&str> = text.split(' ').collect();
            assert_eq!(Consistency::parse(&words), Some(level));
            assert_eq!(level.to_string(), text);
        }
    }

    #[test]
    fn aliases_parse_and_invalid_levels_do_not() {
        assert_eq!(Consistency::parse(&["Eventual"]), Some(Consistency::Stale));
        assert_eq!(
            Consistency::parse(&["STRONG"]),
            Some(Consistency::Linearizable)
        );
        assert_eq!(Consistency::parse(&["medium"]), Some(Consistency::Leader));
        assert_eq!(
            Consistency::parse(&["bounded", "1.5s"]),
            Some(Consistency::Bounded(1500))
        );
        for bad in [
            &["bounded"][..],
            &["bounded", "500us"],
            &["bounded", "-1"],
            &["bounded", "x"],
            &["stale", "1"],
            &[],
            &["bounded", "4294967296"],
        ] {
            assert_eq!(Consistency::parse(bad), None, "{bad:?}");
        }
        assert_eq!(Consistency::word_count(b"BOUNDED"), 2);
        assert_eq!(Consistency::word_count(b"leader"), 1);
    }
}
