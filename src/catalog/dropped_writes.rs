//! Counts dropped writes: writes from the source (the Redis server named in `REPLICAOF`) that this cluster could not
//! apply, since the last full sync started.
//!
//! The counts are replicated as one text row in the catalog. That row is empty if no write was dropped. Otherwise its
//! first line is the replication offset before the first dropped write, and each further line is a count and a reason
//! separated by a space.

use std::fmt;

use crate::base::limits::{DROPPED_WRITE_REASON_CHARS_MAX, DROPPED_WRITE_REASONS_MAX};

const OTHER_REASONS: &str = "other reasons";

/// Dropped writes, by reason.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DroppedWrites {
    /// Each reason with its count, in order of first occurrence.
    reasons: Vec<(String, u64)>,
    offset_before_first_drop: Option<u64>,
}

impl DroppedWrites {
    /// Records `count` dropped writes, which the source made after replication offset `offset`.
    pub fn add(&mut self, reason: &str, count: u64, offset: u64) {
        self.offset_before_first_drop.get_or_insert(offset);
        let printable = |character: char| {
            if character.is_control() {
                '?'
            } else {
                character
            }
        };
        let characters = reason.chars().take(DROPPED_WRITE_REASON_CHARS_MAX);
        let mut reason: String = characters.map(printable).collect();
        let is_new = !self.reasons.iter().any(|(known, _)| *known == reason);
        if is_new && self.reasons.len() >= DROPPED_WRITE_REASONS_MAX {
            reason = OTHER_REASONS.into();
        }
        match self.reasons.iter_mut().find(|(known, _)| *known == reason) {
            Some((_, sum)) => *sum = sum.saturating_add(count),
            None => self.reasons.push((reason, count)),
        }
    }

    pub fn count(&self) -> u64 {
        let counts = self.reasons.iter().map(|(_, count)| *count);
        counts.fold(0, u64::saturating_add)
    }

    /// Each reason with its count.
    pub fn reasons(&self) -> &[(String, u64)] {
        &self.reasons
    }

    /// The replication offset up to which no write was dropped; 0 if part of the source's snapshot was dropped. `None`
    /// if nothing was dropped.
    pub fn offset_before_first_drop(&self) -> Option<u64> {
        self.offset_before_first_drop
    }

    /// Parses the catalog row, in the format described at the top of this file.
    pub fn parse(row: &[u8]) -> Option<DroppedWrites> {
        let mut lines = std::str::from_utf8(row).ok()?.lines();
        let offset_before_first_drop = lines.next().map(str::parse).transpose().ok()?;
        let reasons = lines.map(|line| {
            let (count, reason) = line.split_once(' ')?;
            Some((reason.to_string(), count.parse().ok()?))
        });
        Some(DroppedWrites {
            reasons: reasons.collect::<Option<_>>()?,
            offset_before_first_drop,
        })
    }
}

impl fmt::Display for DroppedWrites {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(offset) = self.offset_before_first_drop {
            write!(f, "{offset}")?;
        }
        let mut reasons = self.reasons.iter();
        reasons.try_for_each(|(reason, count)| write!(f, "\n{count} {reason}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_serialized_row_is_bounded_in_size_and_round_trips() {
        let mut dropped = DroppedWrites::default();
        assert_eq!(DroppedWrites::parse(b""), Some(dropped.clone()));
        dropped.add("two\r\nlines", 2, 70);
        dropped.add(&"ü".repeat(1000), 1, 80);
        for number in 0..100 {
            dropped.add(&format!("reason {number}"), 1, 90);
        }
        dropped.add("two\r\nlines", 3, 99);
        assert_eq!(dropped.count(), 106);
        assert_eq!(dropped.offset_before_first_drop(), Some(70));
        assert_eq!(dropped.reasons()[0], ("two??lines".into(), 5));
        assert_eq!(
            dropped.reasons()[DROPPED_WRITE_REASONS_MAX..],
            [(OTHER_REASONS.into(), 86)]
        );
        let row = dropped.to_string();
        assert!(row.len() < 600, "{row}");
        assert_eq!(DroppedWrites::parse(row.as_bytes()), Some(dropped));
        assert_eq!(DroppedWrites::parse(b"7\nno count"), None);
    }
}
