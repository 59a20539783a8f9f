//! The source: the Redis server that the cluster replicates from, for a migration or as a durable copy.
//!
//! Its address and replication position are ordinary rows. The logged command that applies the source's writes also
//! advances the position, so no write is lost or repeated when the leader changes.
//!
//! | row | value |
//! |---|---|
//! | `place` | host, port, replication session number, space-separated |
//! | `at` | phase, replication id, offset, database, space-separated |
//! | `asked` | a `REPLICAOF` awaiting confirmation because it would delete keys: host, port, Unix time in ms |
//! | `dropped` | see `dropped.rs`; exists from the first full sync at cluster version 2 on |

use std::fmt;

use super::{Catalog, Change, Dropped, Row, Table};

const ADDRESS: &[u8] = b"place";
const POSITION: &[u8] = b"at";
const UNCONFIRMED: &[u8] = b"asked";
const DROPPED: &[u8] = b"dropped";

/// The phase of replication from a source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// No data has been received yet.
    Connecting,
    /// The local keys are deleted, and the source's snapshot is loading.
    Loading,
    /// The command stream is applied up to an offset.
    Streaming,
    /// Replication has stopped at the recorded offset.
    Detached,
}

impl Phase {
    const ALL: [Phase; 4] = [
        Phase::Connecting,
        Phase::Loading,
        Phase::Streaming,
        Phase::Detached,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Phase::Connecting => "connecting",
            Phase::Loading => "loading",
            Phase::Streaming => "following",
            Phase::Detached => "left",
        }
    }
}

/// The position up to which the source's data is applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourcePosition {
    pub phase: Phase,
    /// The source's replication id; while loading, an id of this attempt.
    pub id: String,
    /// The replication offset in bytes.
    pub offset: u64,
    /// The database selected in the source's command stream.
    pub db: u8,
}

impl SourcePosition {
    /// The position before any data is received.
    pub fn initial() -> SourcePosition {
        SourcePosition {
            phase: Phase::Connecting,
            id: "?".into(),
            offset: 0,
            db: 0,
        }
    }

    /// Parses a position row. `None` if it is malformed.
    pub fn read(text: &[u8]) -> Option<SourcePosition> {
        let mut words = std::str::from_utf8(text).ok()?.split(' ');
        let phase = words.next()?;
        let position = SourcePosition {
            phase: Phase::ALL.into_iter().find(|one| one.name() == phase)?,
            id: words.next()?.to_string(),
            offset: words.next()?.parse().ok()?,
            db: words.next()?.parse().ok()?,
        };
        words.next().is_none().then_some(position)
    }
}

impl fmt::Display for SourcePosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (phase, id) = (self.phase.name(), &self.id);
        write!(f, "{phase} {id} {} {}", self.offset, self.db)
    }
}

/// The current or most recent source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Source {
    pub host: String,
    pub port: u16,
    /// Uniquely identifies this replication session.
    pub number: u64,
    pub position: SourcePosition,
    /// `None`: unknown, as no full sync has begun at cluster version 2 or later.
    pub dropped: Option<Dropped>,
}

impl Source {
    /// Whether the cluster still replicates from this source, and so accepts no other writes.
    pub fn is_active(&self) -> bool {
        self.position.phase != Phase::Detached
    }

    fn read(address: &[u8], position: &[u8], dropped: Option<&[u8]>) -> Option<Source> {
        let mut words = std::str::from_utf8(address).ok()?.split(' ');
        Some(Source {
            host: words.next()?.to_string(),
            port: words.next()?.parse().ok()?,
            number: words.next()?.parse().ok()?,
            position: SourcePosition::read(position)?,
            dropped: match dropped {
                Some(row) => Some(Dropped::read(row)?),
                None => None,
            },
        })
    }
}

impl Catalog {
    /// The current or most recent source.
    pub fn source(&self) -> Option<&Source> {
        self.source.as_ref()
    }

    /// Whether the cluster replicates from a source, and so accepts no other writes.
    #[inline]
    pub fn has_active_source(&self) -> bool {
        self.source.as_ref().is_some_and(Source::is_active)
    }

    /// The host, port and time of a `REPLICAOF` that was rejected once because it would delete keys.
    pub fn unconfirmed_source(&self) -> Option<(&str, u16, u64)> {
        let text = std::str::from_utf8(self.row(Table::Source, UNCONFIRMED)?).ok()?;
        let mut words = text.split(' ');
        Some((
            words.next()?,
            words.next()?.parse().ok()?,
            words.next()?.parse().ok()?,
        ))
    }

    /// Parses the source rows. `Err` if they are malformed.
    pub(super) fn read_source(&self) -> Result<Option<Source>, ()> {
        match (
            self.row(Table::Source, ADDRESS),
            self.row(Table::Source, POSITION),
        ) {
            (Some(address), Some(position)) => {
                let dropped = self.row(Table::Source, DROPPED);
                Source::read(address, position, dropped).map(Some).ok_or(())
            }
            (None, None) => Ok(None),
            _ => Err(()),
        }
    }
}

/// Whether a row has a name that is known.
pub(super) fn is_known(name: &[u8]) -> bool {
    [ADDRESS, POSITION, UNCONFIRMED, DROPPED].contains(&name)
}

impl Change {
    /// Starts replicating from a server.
    pub fn set_source(host: &str, port: u16, number: u64) -> Change {
        let address = format!("{host} {port} {number}").into_bytes();
        let position = SourcePosition::initial().to_string().into_bytes();
        Change {
            is_initial: false,
            rows: vec![
                Row::put(Table::Source, ADDRESS, address),
                Row::put(Table::Source, POSITION, position),
                Row::removed(Table::Source, UNCONFIRMED),
                Row::removed(Table::Source, DROPPED),
            ],
        }
    }

    /// Records the replication position.
    pub fn set_source_position(reached: &SourcePosition) -> Change {
        let position = reached.to_string().into_bytes();
        Change {
            is_initial: false,
            rows: vec![Row::put(Table::Source, POSITION, position)],
        }
    }

    /// Also records the source's dropped writes. Needs cluster version 2.
    pub fn with_dropped(mut self, dropped: &Dropped) -> Change {
        let row = dropped.to_string().into_bytes();
        self.rows.push(Row::put(Table::Source, DROPPED, row));
        self
    }

    /// Records a `REPLICAOF` that must be repeated to take effect.
    pub fn set_unconfirmed_source(host: &str, port: u16, now_ms: u64) -> Change {
        let request = format!("{host} {port} {now_ms}").into_bytes();
        Change {
            is_initial: false,
            rows: vec![Row::put(Table::Source, UNCONFIRMED, request)],
        }
    }
}
