//! The server that the cluster follows: a Redis that is being left, or that wants a copy on a quorum's disks.
//!
//! Where it is, and how much of it is here, are rows like any other. What came of it is applied by the same command
//! of the log that moves its position on, so that nothing is missed or done twice, whoever leads.
//!
//! | row | value |
//! |---|---|
//! | `place` | host, port, number of this following, with blanks between |
//! | `at` | phase, replication id, offset, database, with blanks between |
//! | `asked` | what was refused once, since keys would go: host, port, Unix time in ms |
//! | `dropped` | see `dropped.rs`; exists from the first full sync at cluster version 2 on |

use std::fmt;

use super::{Catalog, Change, Dropped, Row, Table};

const ADDRESS: &[u8] = b"place";
const POSITION: &[u8] = b"at";
const UNCONFIRMED: &[u8] = b"asked";
const DROPPED: &[u8] = b"dropped";

/// How far a following is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// Nothing of the source has come.
    Connecting,
    /// The keys that there were are gone, and the source's come.
    Loading,
    /// All is here up to an offset.
    Streaming,
    /// It was followed up to there, and is no more.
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

/// Up to where all of the source is here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourcePosition {
    pub phase: Phase,
    /// What the source calls its history; while it loads, a number of this attempt.
    pub id: String,
    /// Bytes of that history.
    pub offset: u64,
    /// The database that its next command is for.
    pub db: u8,
}

impl SourcePosition {
    /// Nowhere.
    pub fn initial() -> SourcePosition {
        SourcePosition {
            phase: Phase::Connecting,
            id: "?".into(),
            offset: 0,
            db: 0,
        }
    }

    /// What a row says. `None`: no row of this table says so.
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

/// A server that is followed, or was.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Source {
    pub host: String,
    pub port: u16,
    /// Unlike that of any other following.
    pub number: u64,
    pub position: SourcePosition,
    /// `None`: unknown, as no full sync has begun at cluster version 2 or later.
    pub dropped: Option<Dropped>,
}

impl Source {
    /// Whether the cluster takes no writes but its.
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
    /// The server that is followed, or that was last.
    pub fn source(&self) -> Option<&Source> {
        self.source.as_ref()
    }

    /// Whether nothing is written but what comes of another server.
    #[inline]
    pub fn has_active_source(&self) -> bool {
        self.source.as_ref().is_some_and(Source::is_active)
    }

    /// Host, port and time of a following that was refused since keys would go.
    pub fn unconfirmed_source(&self) -> Option<(&str, u16, u64)> {
        let text = std::str::from_utf8(self.row(Table::Source, UNCONFIRMED)?).ok()?;
        let mut words = text.split(' ');
        Some((
            words.next()?,
            words.next()?.parse().ok()?,
            words.next()?.parse().ok()?,
        ))
    }

    /// What the rows say of a source; `Err` where that makes no sense.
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
    /// Follows a server from now on.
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

    /// The source is here up to this.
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

    /// Somebody has asked to follow a server, and is to ask again.
    pub fn set_unconfirmed_source(host: &str, port: u16, now_ms: u64) -> Change {
        let request = format!("{host} {port} {now_ms}").into_bytes();
        Change {
            is_initial: false,
            rows: vec![Row::put(Table::Source, UNCONFIRMED, request)],
        }
    }
}
