//! The in-memory index of the segment log: maps each record that is written, and not purged or truncated, to its
//! segment and offset.

use std::collections::VecDeque;

use super::super::Position;
use super::super::cache::MaxByIndex;
use super::format::{ALIGNMENT_BYTES, LogChange};

/// The highest offset in a segment, 32 GiB. Offsets are stored divided by `ALIGNMENT_BYTES`, so that a location fits in
/// 8 bytes.
pub(super) const OFFSET_MAX: u64 = u32::MAX as u64 * ALIGNMENT_BYTES as u64;

#[derive(Debug, Clone, Copy)]
struct Location {
    segment: u32,
    /// The byte offset in the segment, divided by `ALIGNMENT_BYTES`.
    offset_units: u32,
}

#[derive(Debug, Default)]
pub(super) struct RecordIndex {
    purged: Option<Position>,
    last: Option<Position>,
    /// The log index of the first element of `locations`.
    first_index: u64,
    locations: VecDeque<Location>,
}

impl RecordIndex {
    pub(super) fn purged(&self) -> Option<Position> {
        self.purged
    }

    pub(super) fn last(&self) -> Option<Position> {
        self.last
    }

    pub(super) fn len(&self) -> u64 {
        self.locations.len() as u64
    }

    /// The log index of the oldest record, or `None` if there are no records.
    pub(super) fn first_index(&self) -> Option<u64> {
        (!self.locations.is_empty()).then_some(self.first_index)
    }

    /// Applies the append, truncation or purge that is stored at `offset` in segment number `sequence`.
    ///
    /// # Errors
    /// The expected index, if a record is out of sequence. Nothing changes in that case.
    pub(super) fn apply(
        &mut self,
        change: &LogChange<'_>,
        sequence: u64,
        offset: u64,
    ) -> Result<(), u64> {
        match *change {
            LogChange::Record { position, .. } => {
                if let Some(last) = self.last
                    && position.index != last.index + 1
                {
                    return Err(last.index + 1);
                }
                if self.locations.is_empty() {
                    self.first_index = position.index;
                }
                self.locations.push_back(Location {
                    segment: sequence as u32,
                    offset_units: (offset / ALIGNMENT_BYTES as u64) as u32,
                });
                self.last = Some(position);
            }
            LogChange::Truncate { last } => self.truncate_after(last),
            LogChange::Purge { through, last, .. } => {
                let is_first_change = self.last.is_none();
                self.purge(through);
                if is_first_change {
                    // The records up to `last` were in segments that have been dropped since.
                    self.last = Some(last);
                }
            }
        }
        Ok(())
    }

    fn truncate_after(&mut self, last: Option<Position>) {
        let last = last.max_by_index(self.purged);
        let Some(end) = self.last else { return };
        if last.is_some_and(|last| last.index >= end.index) {
            return;
        }
        let keep = last.map_or(0, |last| (last.index + 1).saturating_sub(self.first_index));
        self.locations.truncate(keep as usize);
        self.last = last;
    }

    fn purge(&mut self, through: Position) {
        if self.purged.is_some_and(|old| old.index >= through.index) {
            return;
        }
        self.purged = Some(through);
        let drop = (through.index + 1)
            .saturating_sub(self.first_index)
            .min(self.len());
        self.locations.drain(..drop as usize);
        self.first_index += drop;
        self.last = self.last.max_by_index(self.purged);
    }

    /// The segment sequence number and offset of the record at `index`.
    pub(super) fn locate(&self, index: u64) -> Option<(u64, u64)> {
        let position = usize::try_from(index.checked_sub(self.first_index)?).ok()?;
        let location = self.locations.get(position)?;
        let offset = u64::from(location.offset_units) * ALIGNMENT_BYTES as u64;
        Some((u64::from(location.segment), offset))
    }

    /// The sequence number of the segment that holds the oldest record.
    pub(super) fn oldest_segment(&self) -> Option<u64> {
        self.locations
            .front()
            .map(|location| u64::from(location.segment))
    }
}
