//! Counts the source's writes that were dropped since its last full sync started.
//!
//! The row is empty if there are none. Otherwise its first line is the offset before the first of them, and each
//! further line is a count and a reason separated by a space.

use std::fmt;

use crate::base::limits::{DROP_REASON_CHARS_MAX, DROP_REASONS_MAX};

const OTHER_REASONS: &str = "other reasons";

/// Dropped writes, by reason.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Dropped {
    /// In the order of their first occurrence.
    reasons: Vec<(String, u64)>,
    complete_offset: Option<u64>,
}

impl Dropped {
    /// Counts writes that the source made after `offset`.
    pub fn add(&mut self, reason: &str, count: u64, offset: u64) {
        self.complete_offset.get_or_insert(offset);
        let printable = |one: char| if one.is_control() { '?' } else { one };
        let characters = reason.chars().take(DROP_REASON_CHARS_MAX);
        let mut reason: String = characters.map(printable).collect();
        let is_new = !self.reasons.iter().any(|(known, _)| *known == reason);
        if is_new && self.reasons.len() >= DROP_REASONS_MAX {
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

    /// The offset up to which nothing is missing: 0 if part of the snapshot is. `None`: nothing is missing.
    pub fn complete_offset(&self) -> Option<u64> {
        self.complete_offset
    }

    /// Parses a row.
    pub fn read(row: &[u8]) -> Option<Dropped> {
        let mut lines = std::str::from_utf8(row).ok()?.lines();
        let complete_offset = lines.next().map(str::parse).transpose().ok()?;
        let reasons = lines.map(|line| {
            let (count, reason) = line.split_once(' ')?;
            Some((reason.to_string(), count.parse().ok()?))
        });
        Some(Dropped {
            reasons: reasons.collect::<Option<_>>()?,
            complete_offset,
        })
    }
}

impl fmt::Display for Dropped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(offset) = self.complete_offset {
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
    fn the_row_is_bounded_and_reads_back() {
        let mut dropped = Dropped::default();
        assert_eq!(Dropped::read(b""), Some(dropped.clone()));
        dropped.add("two\r\nlines", 2, 70);
        dropped.add(&"ü".repeat(1000), 1, 80);
        for number in 0..100 {
            dropped.add(&format!("reason {number}"), 1, 90);
        }
        dropped.add("two\r\nlines", 3, 99);
        assert_eq!(dropped.count(), 106);
        assert_eq!(dropped.complete_offset(), Some(70));
        assert_eq!(dropped.reasons()[0], ("two??lines".into(), 5));
        assert_eq!(
            dropped.reasons()[DROP_REASONS_MAX..],
            [(OTHER_REASONS.into(), 86)]
        );
        let row = dropped.to_string();
        assert!(row.len() < 600, "{row}");
        assert_eq!(Dropped::read(row.as_bytes()), Some(dropped));
        assert_eq!(Dropped::read(b"7\nno count"), None);
    }
}
