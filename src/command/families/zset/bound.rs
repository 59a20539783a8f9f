//! Sorted set ranges: by rank, by score or lexicographic.

use std::ops::Range;

use crate::base::legacy::zset::{LegacyTreeLeaves, MEMBERS_MAX};
use crate::command::families::argument::resolve_range;
use crate::command::floats::FloatSyntax;
use crate::data::value::SortedSet;
use crate::net::resp::Error;

/// The kind of a range's bounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RangeKind {
    Rank,
    Score,
    Lex,
}

/// A range, lower bound first.
#[derive(Debug, Clone, Copy)]
pub(super) enum Bounds<'a> {
    /// The first and last rank, in the direction of the query. Negative ranks count from the end.
    Rank(i64, i64),
    Score(ScoreBound, ScoreBound),
    Lex(LexBound<'a>, LexBound<'a>),
}

#[derive(Debug, Clone, Copy)]
pub(super) struct ScoreBound {
    score: f64,
    exclusive: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum LexBound<'a> {
    /// `-`
    Lowest,
    /// `+`
    Highest,
    Inclusive(&'a [u8]),
    Exclusive(&'a [u8]),
}

impl<'a> Bounds<'a> {
    /// # Errors
    /// `ERR min or max is not a float`
    pub(super) fn parse_scores(min: &[u8], max: &[u8], floats: FloatSyntax) -> Result<Self, Error> {
        let bounds = ScoreBound::parse(min, floats).zip(ScoreBound::parse(max, floats));
        let (min, max) = bounds.ok_or(Error::from_static("ERR min or max is not a float"))?;
        Ok(Bounds::Score(min, max))
    }

    /// # Errors
    /// `ERR min or max not valid string range item`
    pub(super) fn parse_lex(min: &'a [u8], max: &'a [u8]) -> Result<Self, Error> {
        let bounds = LexBound::parse(min).zip(LexBound::parse(max));
        let message = "ERR min or max not valid string range item";
        let (min, max) = bounds.ok_or(Error::from_static(message))?;
        Ok(Bounds::Lex(min, max))
    }

    /// Whether every member of any set is within the bounds.
    pub(super) fn is_everything(self) -> bool {
        match self {
            Bounds::Rank(0, -1) | Bounds::Lex(LexBound::Lowest, LexBound::Highest) => true,
            Bounds::Score(min, max) => {
                !min.is_above(f64::NEG_INFINITY) && !max.is_below(f64::INFINITY)
            }
            _ => false,
        }
    }

    /// The ranks within the bounds, counted from the lowest member. With `reverse`, rank bounds count from the highest
    /// member. O(log n).
    ///
    /// `is_legacy` is set for a command logged by the legacy release, whose lexicographic search must be reproduced
    /// (see [`crate::base::legacy`]).
    pub(super) fn ranks(self, set: &SortedSet, reverse: bool, is_legacy: bool) -> Range<usize> {
        let (start, end) = match self {
            Bounds::Rank(first, last) => {
                let len = set.len();
                let ranks = resolve_range(first, last, len);
                if reverse {
                    return len - ranks.end..len - ranks.start;
                }
                return ranks;
            }
            Bounds::Score(min, max) => (
                set.partition_point(|_, score| min.is_above(score)),
                set.partition_point(|_, score| !max.is_below(score)),
            ),
            Bounds::Lex(min, max) if is_legacy && set.len() <= MEMBERS_MAX => {
                let leaves = LegacyTreeLeaves::new(set.iter());
                (
                    leaves.partition_point(|member| min.is_above(member)),
                    leaves.partition_point(|member| !max.is_below(member)),
                )
            }
            Bounds::Lex(min, max) => (
                set.partition_point(|member, _| min.is_above(member)),
                set.partition_point(|member, _| !max.is_below(member)),
            ),
        };
        start..end.max(start)
    }
}

impl ScoreBound {
    fn parse(argument: &[u8], floats: FloatSyntax) -> Option<ScoreBound> {
        let (number, exclusive) = match argument {
            [b'(', number @ ..] => (number, true),
            number => (number, false),
        };
        // An empty number is 0, because Redis parses bounds with `strtod`.
        let score = if number.is_empty() {
            0.0
        } else {
            floats.double(number)?
        };
        Some(ScoreBound { score, exclusive })
    }

    /// As a lower bound: whether it excludes `score`.
    fn is_above(self, score: f64) -> bool {
        score < self.score || (self.exclusive && score == self.score)
    }

    /// As an upper bound: whether it excludes `score`.
    fn is_below(self, score: f64) -> bool {
        score > self.score || (self.exclusive && score == self.score)
    }
}

impl<'a> LexBound<'a> {
    fn parse(argument: &'a [u8]) -> Option<LexBound<'a>> {
        match argument {
            b"-" => Some(LexBound::Lowest),
            b"+" => Some(LexBound::Highest),
            [b'[', bytes @ ..] => Some(LexBound::Inclusive(bytes)),
            [b'(', bytes @ ..] => Some(LexBound::Exclusive(bytes)),
            _ => None,
        }
    }

    /// As a lower bound: whether it excludes `member`.
    fn is_above(self, member: &[u8]) -> bool {
        match self {
            LexBound::Lowest => false,
            LexBound::Highest => true,
            LexBound::Inclusive(bytes) => member < bytes,
            LexBound::Exclusive(bytes) => member <= bytes,
        }
    }

    /// As an upper bound: whether it excludes `member`.
    fn is_below(self, member: &[u8]) -> bool {
        match self {
            LexBound::Lowest => true,
            LexBound::Highest => false,
            LexBound::Inclusive(bytes) => member > bytes,
            LexBound::Exclusive(bytes) => member >= bytes,
        }
    }
}
