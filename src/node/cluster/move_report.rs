//! The progress of a slot move, as its source reports it to other nodes and to operators.

use std::fmt;
use std::str::FromStr;

use crate::catalog::{Move, MovePhase};
use crate::net::resp::Reply;

use super::reply::{bulk_string, map_reply};

/// What only the source's leader knows of a running move.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MoveProgress {
    pub bytes: u64,
    /// How much of the keyspace the copy has scanned.
    pub percent: u64,
    pub remaining_ms: Option<u64>,
    /// The target has not accepted the copy yet, or a group has yet to drop the keys that it gave away.
    pub is_waiting: bool,
}

/// The text form is the source, the fields of the progress (`-` for an unknown estimate), and the record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MoveReport {
    pub source: u16,
    pub progress: MoveProgress,
    pub record: Move,
}

impl MoveReport {
    pub fn phase_name(&self) -> &'static str {
        match (self.record.phase, self.progress.is_waiting) {
            (MovePhase::Copying, true) => "waiting",
            (MovePhase::Done, true) => "dropping",
            (phase, _) => phase.name(),
        }
    }

    /// An item of `RAFT MOVE STATUS`.
    pub fn to_reply(&self) -> Reply<'static> {
        let MoveReport {
            source,
            progress,
            record,
        } = self;
        let number = |number: u64| Reply::Int(number as i64);
        map_reply([
            ("id", number(record.id)),
            ("source", number((*source).into())),
            ("target", number(record.target.into())),
            ("slots", bulk_string(record.slots.to_string())),
            ("phase", bulk_string(self.phase_name())),
            ("bytes", number(progress.bytes)),
            ("percent", number(progress.percent)),
            (
                "remaining_ms",
                progress.remaining_ms.map_or(Reply::Null, number),
            ),
            ("attempts", number(record.attempt_count.into())),
            ("reason", bulk_string(&record.reason)),
        ])
    }

    /// The value of a `cluster_moveN` field of `INFO`.
    pub fn to_info_line(&self) -> String {
        let MoveReport {
            source,
            progress,
            record,
        } = self;
        format!(
            "id={},source={source},target={},slots={},phase={},bytes={},percent={},remaining_ms={}",
            record.id,
            record.target,
            record.slots.to_info_value(),
            self.phase_name(),
            progress.bytes,
            progress.percent,
            progress.remaining_ms.map_or(-1, |ms| ms as i64),
        )
    }
}

impl fmt::Display for MoveReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let MoveProgress {
            bytes,
            percent,
            remaining_ms,
            is_waiting,
        } = self.progress;
        let remaining = remaining_ms.map_or("-".into(), |ms| ms.to_string());
        write!(
            f,
            "{} {bytes} {percent} {remaining} {is_waiting} {}",
            self.source, self.record
        )
    }
}

impl FromStr for MoveReport {
    type Err = ();

    fn from_str(text: &str) -> Result<MoveReport, ()> {
        let [source, bytes, percent, remaining, is_waiting, record] =
            Vec::from_iter(text.splitn(6, ' '))[..]
        else {
            return Err(());
        };
        Ok(MoveReport {
            source: source.parse().map_err(drop)?,
            progress: MoveProgress {
                bytes: bytes.parse().map_err(drop)?,
                percent: percent.parse().map_err(drop)?,
                remaining_ms: remaining.parse().ok(),
                is_waiting: is_waiting.parse().map_err(drop)?,
            },
            record: record.parse()?,
        })
    }
}
