//! The source: the Redis server that the cluster replicates from, for a migration or as a durable copy.
//!
//! Its address and replication position are rows in the catalog (the replicated state other than keys). The command in
//! the Raft log that applies the source's writes also advances the position, so no write is lost or repeated when the
//! leader changes.
//!
//! | row | value |
//! |---|---|
//! | `place` | the source's host and port, and the replication session id, separated by spaces |
//! | `at` | the replication position: phase, replication id, offset, database and, inside a transaction, `multi`, separated by spaces |
//! | `asked` | the host, port and Unix time in ms of a `REPLICAOF` that would delete keys, and so must be repeated |
//! | `dropped` | write failure counts (`dropped_writes.rs`), created by a full sync at cluster version 2 or later |

use std::fmt;

use super::{Catalog, CatalogChange, DroppedWrites, Row, Table};

const ADDRESS_ROW: &[u8] = b"place";
const POSITION_ROW: &[u8] = b"at";
const UNCONFIRMED_SOURCE_ROW: &[u8] = b"asked";
const DROPPED_WRITES_ROW: &[u8] = b"dropped";

const TRANSACTION_MARK: &str = " multi";

/// The phase of replication from a source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SourcePhase {
    /// No data has been received yet.
    Connecting,
    /// The local keys are deleted, and the source's snapshot is loading.
    Loading,
    /// The source's command stream is being applied, and has reached the recorded offset.
    Streaming,
    /// Replication has stopped at the recorded offset.
    Detached,
}

impl SourcePhase {
    const ALL: [SourcePhase; 4] = [
        SourcePhase::Connecting,
        SourcePhase::Loading,
        SourcePhase::Streaming,
        SourcePhase::Detached,
    ];

    pub fn name(self) -> &'static str {
        match self {
            SourcePhase::Connecting => "connecting",
            SourcePhase::Loading => "loading",
            SourcePhase::Streaming => "following",
            SourcePhase::Detached => "left",
        }
    }
}

/// The position up to which the source's data is applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourcePosition {
    pub phase: SourcePhase,
    /// The source's replication id; while the snapshot is loading, an id for this full-sync attempt instead.
    pub replication_id: String,
    /// The replication offset in bytes.
    pub offset: u64,
    /// The database selected in the source's command stream.
    pub db: u8,
    /// The offset lies inside a transaction that exceeds a log entry, so no client may read. Needs cluster version 5.
    pub is_in_transaction: bool,
}

impl SourcePosition {
    /// The position before any data is received.
    pub fn initial() -> SourcePosition {
        SourcePosition {
            phase: SourcePhase::Connecting,
            replication_id: "?".into(),
            offset: 0,
            db: 0,
            is_in_transaction: false,
        }
    }

    /// Parses a position row. `None` if it is malformed.
    pub fn parse(text: &[u8]) -> Option<SourcePosition> {
        let unmarked = text.strip_suffix(TRANSACTION_MARK.as_bytes());
        let mut words = std::str::from_utf8(unmarked.unwrap_or(text))
            .ok()?
            .split(' ');
        let phase = words.next()?;
        let position = SourcePosition {
            phase: SourcePhase::ALL
                .into_iter()
                .find(|candidate| candidate.name() == phase)?,
            replication_id: words.next()?.to_string(),
            offset: words.next()?.parse().ok()?,
            db: words.next()?.parse().ok()?,
            is_in_transaction: unmarked.is_some(),
        };
        words.next().is_none().then_some(position)
    }
}

impl fmt::Display for SourcePosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (phase, id) = (self.phase.name(), &self.replication_id);
        let mark = if self.is_in_transaction {
            TRANSACTION_MARK
        } else {
            ""
        };
        write!(f, "{phase} {id} {} {}{mark}", self.offset, self.db)
    }
}

/// The current or most recent source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Source {
    pub host: String,
    pub port: u16,
    /// Uniquely identifies this replication session.
    pub session_id: u64,
    pub position: SourcePosition,
    /// The source's writes that could not be applied. `None` if unknown, because no full sync has started at cluster
    /// version 2 or later.
    pub dropped_writes: Option<DroppedWrites>,
}

impl Source {
    /// Whether the cluster still replicates from this source, and so accepts no other writes.
    pub fn is_active(&self) -> bool {
        self.position.phase != SourcePhase::Detached
    }

    fn parse(address: &[u8], position: &[u8], dropped: Option<&[u8]>) -> Option<Source> {
        let mut words = std::str::from_utf8(address).ok()?.split(' ');
        Some(Source {
            host: words.next()?.to_string(),
            port: words.next()?.parse().ok()?,
            session_id: words.next()?.parse().ok()?,
            position: SourcePosition::parse(position)?,
            dropped_writes: match dropped {
                Some(row) => Some(DroppedWrites::parse(row)?),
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

    /// The host, port and time of a `REPLICAOF` that was rejected once, and awaits its confirmation. The port is 0 for
    /// `NO ONE`.
    pub fn unconfirmed_source(&self) -> Option<(&str, u16, u64)> {
        let text = std::str::from_utf8(self.row(Table::Source, UNCONFIRMED_SOURCE_ROW)?).ok()?;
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
            self.row(Table::Source, ADDRESS_ROW),
            self.row(Table::Source, POSITION_ROW),
        ) {
            (Some(address), Some(position)) => {
                let dropped = self.row(Table::Source, DROPPED_WRITES_ROW);
                Source::parse(address, position, dropped)
                    .map(Some)
                    .ok_or(())
            }
            (None, None) => Ok(None),
            _ => Err(()),
        }
    }
}

/// Whether `name` is one of the rows that this build knows.
pub(super) fn is_known_row(name: &[u8]) -> bool {
    [
        ADDRESS_ROW,
        POSITION_ROW,
        UNCONFIRMED_SOURCE_ROW,
        DROPPED_WRITES_ROW,
    ]
    .contains(&name)
}

impl CatalogChange {
    /// Starts replicating from a server.
    pub fn set_source(host: &str, port: u16, session_id: u64) -> CatalogChange {
        let position = SourcePosition::initial().to_string().into_bytes();
        let mut change = CatalogChange::replace_source(host, port, session_id);
        change.rows.extend([
            Row::put(Table::Source, POSITION_ROW, position),
            Row::remove(Table::Source, DROPPED_WRITES_ROW),
        ]);
        change
    }

    /// Replaces the source, but keeps the position and the dropped writes. Incomplete keys thus stay hidden until
    /// the new source completes or replaces them.
    pub fn replace_source(host: &str, port: u16, session_id: u64) -> CatalogChange {
        let address = format!("{host} {port} {session_id}").into_bytes();
        CatalogChange {
            only_if_uninitialized: false,
            rows: vec![
                Row::put(Table::Source, ADDRESS_ROW, address),
                Row::remove(Table::Source, UNCONFIRMED_SOURCE_ROW),
            ],
        }
    }

    /// Records the replication position.
    pub fn set_source_position(reached: &SourcePosition) -> CatalogChange {
        let position = reached.to_string().into_bytes();
        CatalogChange {
            only_if_uninitialized: false,
            rows: vec![Row::put(Table::Source, POSITION_ROW, position)],
        }
    }

    /// Adds the row that counts the source's writes that could not be applied. Needs cluster version 2.
    pub fn with_dropped_writes(mut self, dropped: &DroppedWrites) -> CatalogChange {
        let row = dropped.to_string().into_bytes();
        self.rows
            .push(Row::put(Table::Source, DROPPED_WRITES_ROW, row));
        self
    }

    /// Records a `REPLICAOF` that the client must repeat as confirmation.
    pub fn set_unconfirmed_source(host: &str, port: u16, now_ms: u64) -> CatalogChange {
        let request = format!("{host} {port} {now_ms}").into_bytes();
        CatalogChange {
            only_if_uninitialized: false,
            rows: vec![Row::put(Table::Source, UNCONFIRMED_SOURCE_ROW, request)],
        }
    }
}
