//! The rows of [`Table::Moves`]. All are text; the fields of a record are separated by spaces. `moves.rs` has the
//! protocol.
//!
//! | row | value |
//! |---|---|
//! | `owners` | the [`SlotOwners`] that this group knows |
//! | `outgoing` | the [`Move`] of which this group is the source |
//! | `incoming` | the [`Import`] of which it is the target |
//! | `ended` | its last moves, one per line, oldest first |
//! | `pauses` | how often a move has paused slots in this log |
//! | `boundary` | the first slot that the next split gives away, which may differ from the new group's id |
//! | `split` | the claims that the undecided split makes if it commits |
//! | `closed` | present once the group refuses imports, because it is being retired |

use std::fmt;
use std::str::FromStr;

use crate::base::slot_owners::SlotOwners;
use crate::base::slot_set::SlotSet;

use super::{Catalog, Row, Table, unknown_row_error};

pub(super) const OWNERS_ROW: &[u8] = b"owners";
pub(super) const OUTGOING_ROW: &[u8] = b"outgoing";
pub(super) const INCOMING_ROW: &[u8] = b"incoming";
pub(super) const ENDED_ROW: &[u8] = b"ended";
pub(super) const PAUSES_ROW: &[u8] = b"pauses";
pub(super) const BOUNDARY_ROW: &[u8] = b"boundary";
pub(super) const SPLIT_ROW: &[u8] = b"split";
pub(super) const CLOSED_ROW: &[u8] = b"closed";

/// How far a move has come in the source's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MovePhase {
    Copying,
    /// The source does not serve the slots, and sends the last changes.
    Paused,
    /// The slots go to the target, which has yet to confirm that.
    Decided,
    /// The target serves the slots. The source compares its copy with what the target has received.
    Verifying,
    /// The copies differ, so the source keeps its own.
    Diverged,
    Done,
    Aborted,
}

const PHASE_NAMES: [(MovePhase, &str); 7] = [
    (MovePhase::Copying, "copying"),
    (MovePhase::Paused, "paused"),
    (MovePhase::Decided, "decided"),
    (MovePhase::Verifying, "verifying"),
    (MovePhase::Diverged, "diverged"),
    (MovePhase::Done, "done"),
    (MovePhase::Aborted, "aborted"),
];

impl MovePhase {
    pub fn name(self) -> &'static str {
        PHASE_NAMES[self as usize].1
    }

    /// Whether neither group serves the slots, as far as the source knows.
    pub fn is_paused(self) -> bool {
        matches!(self, MovePhase::Paused | MovePhase::Decided)
    }

    /// Whether the move can still be aborted.
    pub fn is_undecided(self) -> bool {
        matches!(self, MovePhase::Copying | MovePhase::Paused)
    }
}

/// A move, as its source records it. The text form has the fields in this order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    pub id: u64,
    pub target: u16,
    pub slots: SlotSet,
    pub phase: MovePhase,
    /// A random number that identifies the current copy; 0 before the first.
    pub attempt: u64,
    pub attempt_count: u32,
    /// The key version at which the slots were last paused.
    pub paused_version: u64,
    /// From the decision on: the slots' new epoch, the pieces and bytes that were sent, and the target's digest of them.
    pub epoch: u32,
    pub piece_count: u64,
    pub bytes: u64,
    pub digest: u64,
    /// Why the move was aborted, or its copy last started over. One line.
    pub reason: String,
}

/// One attempt at a move, as its target records it. The text form has the fields in this order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Import {
    pub source: u16,
    pub attempt: u64,
    pub slots: SlotSet,
    /// The key version at which the import began. A later flush has removed some of its keys.
    pub started_version: u64,
    pub piece_count: u64,
    /// The last piece completed the copy.
    pub is_ready: bool,
    /// The sum of the imported keys' digests.
    pub digest: u64,
}

fn next_field<'t, T: FromStr>(fields: &mut impl Iterator<Item = &'t str>) -> Result<T, ()> {
    fields.next().ok_or(())?.parse().map_err(drop)
}

impl FromStr for MovePhase {
    type Err = ();

    fn from_str(text: &str) -> Result<MovePhase, ()> {
        let found = PHASE_NAMES.iter().find(|(_, name)| *name == text);
        found.map(|(phase, _)| *phase).ok_or(())
    }
}

impl fmt::Display for Move {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} {} {} {} ",
            self.id,
            self.target,
            self.slots,
            self.phase.name()
        )?;
        write!(
            f,
            "{} {} {} ",
            self.attempt, self.attempt_count, self.paused_version
        )?;
        write!(
            f,
            "{} {} {} {} {}",
            self.epoch, self.piece_count, self.bytes, self.digest, self.reason
        )
    }
}

impl FromStr for Move {
    type Err = ();

    fn from_str(text: &str) -> Result<Move, ()> {
        let fields = &mut text.splitn(12, ' ');
        Ok(Move {
            id: next_field(fields)?,
            target: next_field(fields)?,
            slots: next_field(fields)?,
            phase: next_field(fields)?,
            attempt: next_field(fields)?,
            attempt_count: next_field(fields)?,
            paused_version: next_field(fields)?,
            epoch: next_field(fields)?,
            piece_count: next_field(fields)?,
            bytes: next_field(fields)?,
            digest: next_field(fields)?,
            reason: next_field(fields)?,
        })
    }
}

impl fmt::Display for Import {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} {} {} {} ",
            self.source, self.attempt, self.slots, self.started_version
        )?;
        write!(f, "{} {} {}", self.piece_count, self.is_ready, self.digest)
    }
}

impl FromStr for Import {
    type Err = ();

    fn from_str(text: &str) -> Result<Import, ()> {
        let fields = &mut text.splitn(7, ' ');
        Ok(Import {
            source: next_field(fields)?,
            attempt: next_field(fields)?,
            slots: next_field(fields)?,
            started_version: next_field(fields)?,
            piece_count: next_field(fields)?,
            is_ready: next_field(fields)?,
            digest: next_field(fields)?,
        })
    }
}

/// The parsed rows.
#[derive(Debug, Default)]
pub(super) struct Moves {
    pub owners: SlotOwners,
    pub outgoing: Option<Move>,
    pub incoming: Option<Import>,
    pub ended: Vec<Move>,
    pub pause_count: u64,
    pub boundary: Option<u16>,
    pub split: Option<SlotOwners>,
    pub is_closed: bool,
}

impl Moves {
    fn parse_row(&mut self, name: &[u8], value: &[u8]) -> Option<()> {
        let text = str::from_utf8(value).ok()?;
        match name {
            OWNERS_ROW => self.owners = text.parse().ok()?,
            OUTGOING_ROW => self.outgoing = Some(text.parse().ok()?),
            INCOMING_ROW => self.incoming = Some(text.parse().ok()?),
            ENDED_ROW => {
                self.ended = text
                    .lines()
                    .map(|line| line.parse().ok())
                    .collect::<Option<_>>()?
            }
            PAUSES_ROW => self.pause_count = text.parse().ok()?,
            BOUNDARY_ROW => self.boundary = Some(text.parse().ok()?),
            SPLIT_ROW => self.split = Some(text.parse().ok()?),
            CLOSED_ROW => self.is_closed = true,
            _ => return None,
        }
        Some(())
    }
}

pub(super) fn put_row(name: &[u8], value: impl fmt::Display) -> Row {
    Row::put(Table::Moves, name, value.to_string().into_bytes())
}

pub(super) fn remove_row(name: &[u8]) -> Row {
    Row::remove(Table::Moves, name)
}

impl Catalog {
    pub(super) fn read_moves(&self) -> Result<Moves, String> {
        let mut moves = Moves::default();
        for (name, value) in self.rows_of(Table::Moves) {
            moves
                .parse_row(name, value)
                .ok_or_else(|| unknown_row_error(name))?;
        }
        Ok(moves)
    }

    #[inline]
    pub fn slot_owners(&self) -> &SlotOwners {
        &self.moves.owners
    }

    pub fn outgoing_move(&self) -> Option<&Move> {
        self.moves.outgoing.as_ref()
    }

    pub fn import(&self) -> Option<&Import> {
        self.moves.incoming.as_ref()
    }

    /// This group's last outgoing moves, oldest first.
    pub fn ended_moves(&self) -> &[Move] {
        &self.moves.ended
    }

    /// How often a move has paused slots in this log.
    pub fn pause_count(&self) -> u64 {
        self.moves.pause_count
    }

    /// Whether this log has any step of a move.
    pub fn has_seen_moves(&self) -> bool {
        self.rows_of(Table::Moves).len() > 0
    }

    /// Whether this group is being retired.
    pub fn is_closed(&self) -> bool {
        self.moves.is_closed
    }
}
