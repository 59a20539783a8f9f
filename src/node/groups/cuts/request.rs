//! The messages of the RPC `BackupCut`. Requests and responses are text, with a space between fields.

use std::fmt::{self, Display};
use std::str::FromStr;

use crate::base::slot_set::SlotSet;

/// Who gets the checkpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// The `SYNC` connections with this token.
    Tool(u64),
    Schedule,
}

/// `id` is random, and the same in all attempts at one cut.
#[rustfmt::skip]
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CutRequest {
    /// Returns an [`Offer`].
    Offer { purpose: Purpose },
    /// Returns whether the checkpoint is ready to start.
    Reserve { id: u64 },
    /// `groups` has the ids of the deciders whose locks must end: all but those that are down.
    Drain { id: u64, pause_ms: u64, groups: SlotSet },
    /// Returns a [`LogEnd`].
    Hold { id: u64 },
    Start { id: u64, index: u64 },
    Release { id: u64, term: u64, index: u64 },
    /// `all_slots` has the `slots` of each group in the cut.
    Commit { id: u64, purpose: Purpose, started_s: u64, slots: SlotSet, all_slots: Vec<SlotSet> },
    /// Ends a leader's pause after a failed attempt.
    Resume { id: u64 },
    /// Ends a reservation.
    Cancel { id: u64 },
}

/// How much a member wants a checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Interest {
    None,
    /// It has this period's backup, and would write another.
    Willing,
    Due,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Offer {
    pub is_leader: bool,
    pub has_slots: bool,
    pub interest: Interest,
}

/// Where a paused group's log ends, and which slots the group owns there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEnd {
    pub term: u64,
    pub index: u64,
    pub slots: SlotSet,
}

fn next<'w, T: FromStr>(words: &mut impl Iterator<Item = &'w str>) -> Option<T> {
    words.next()?.parse().ok()
}

impl Display for Purpose {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Purpose::Tool(token) => write!(f, "{token}"),
            Purpose::Schedule => f.write_str("schedule"),
        }
    }
}

impl FromStr for Purpose {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Purpose, Self::Err> {
        match text {
            "schedule" => Ok(Purpose::Schedule),
            token => token.parse().map(Purpose::Tool),
        }
    }
}

impl Display for CutRequest {
    #[rustfmt::skip]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CutRequest::Offer { purpose } => write!(f, "offer {purpose}"),
            CutRequest::Reserve { id } => write!(f, "reserve {id}"),
            CutRequest::Drain { id, pause_ms, groups } => write!(f, "drain {id} {pause_ms} {groups}"),
            CutRequest::Hold { id } => write!(f, "hold {id}"),
            CutRequest::Start { id, index } => write!(f, "start {id} {index}"),
            CutRequest::Release { id, term, index } => write!(f, "release {id} {term} {index}"),
            CutRequest::Commit { id, purpose, started_s, slots, all_slots } => {
                write!(f, "commit {id} {purpose} {started_s} {slots}")?;
                all_slots.iter().try_for_each(|slots| write!(f, " {slots}"))
            }
            CutRequest::Resume { id } => write!(f, "resume {id}"),
            CutRequest::Cancel { id } => write!(f, "cancel {id}"),
        }
    }
}

impl CutRequest {
    #[rustfmt::skip]
    pub fn parse(text: &str) -> Option<CutRequest> {
        let words = &mut text.split(' ');
        Some(match words.next()? {
            "offer" => CutRequest::Offer { purpose: next(words)? },
            "reserve" => CutRequest::Reserve { id: next(words)? },
            "drain" => CutRequest::Drain { id: next(words)?, pause_ms: next(words)?, groups: next(words)? },
            "hold" => CutRequest::Hold { id: next(words)? },
            "start" => CutRequest::Start { id: next(words)?, index: next(words)? },
            "release" => CutRequest::Release { id: next(words)?, term: next(words)?, index: next(words)? },
            "commit" => CutRequest::Commit {
                id: next(words)?, purpose: next(words)?, started_s: next(words)?, slots: next(words)?,
                all_slots: words.map(|word| word.parse().ok()).collect::<Option<_>>()?,
            },
            "resume" => CutRequest::Resume { id: next(words)? },
            "cancel" => CutRequest::Cancel { id: next(words)? },
            _ => return None,
        })
    }
}

impl Display for Offer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} {} {}",
            self.is_leader, self.has_slots, self.interest as u8
        )
    }
}

impl Offer {
    pub fn parse(text: &str) -> Option<Offer> {
        let words = &mut text.split(' ');
        Some(Offer {
            is_leader: next(words)?,
            has_slots: next(words)?,
            interest: *[Interest::None, Interest::Willing, Interest::Due]
                .get(next::<usize>(words)?)?,
        })
    }
}

impl Display for LogEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.term, self.index, self.slots)
    }
}

impl LogEnd {
    pub fn parse(text: &str) -> Option<LogEnd> {
        let words = &mut text.split(' ');
        Some(LogEnd {
            term: next(words)?,
            index: next(words)?,
            slots: next(words)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_message_keeps_its_encoding() {
        for text in [
            "offer schedule",
            "offer 7",
            "reserve 1",
            "drain 1 40 0,8192",
            "hold 1",
            "start 1 2",
            "release 1 2 3",
            "commit 1 schedule 2 0-9 0-9 10-99,200",
            "resume 1",
            "cancel 1",
        ] {
            assert_eq!(CutRequest::parse(text).expect(text).to_string(), text);
        }
        assert_eq!(
            Offer::parse("true false 2").unwrap().to_string(),
            "true false 2"
        );
        assert_eq!(LogEnd::parse("1 2 3-4").unwrap().to_string(), "1 2 3-4");
    }
}
