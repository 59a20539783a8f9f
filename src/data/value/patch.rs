//! Copies a large value to another Raft group in *patches*, while commands go on changing it.
//!
//! The first patch creates the copy, and later ones extend it or replace what has changed (`parts/changes.rs`). After
//! each patch the copy is a valid value, so the target stores, checkpoints and digests it like any other. After a
//! sweep without changes it equals the original, including the order of its members.
//!
//! A patch is a byte of flags (1: the first patch, 2: it starts a sweep, 4: it ends one), the value's type
//! (`serialize.rs`), and then:
//!
//! | type | header | repeated up to the end |
//! |---|---|---|
//! | string | length, capacity (0 unless it has grown in place) | offset, bytes as a field |
//! | set | encoding byte, the length to truncate to | position, member |
//! | hash | the same | position, name, value, expiry (8 bytes, all ones for none) |
//! | sorted set | the same | position, member, score |
//! | list | encoding byte | a splice, whose items are elements |
//! | stream | the serialized header | a splice, whose items are blocks |
//! | JSON | | a location (a byte for its length, and its positions), then 0 and a value, or 1 and a splice; the value or the items are a field |
//! | Bloom filter | the outline as a field | position, bytes as a field |
//!
//! A splice is the index and the number of the items that it removes, the number that it inserts, and those. The last
//! patch of a stream's sweep ends with the index `u32::MAX`, the serialized type, and what follows the blocks in the
//! serialized form. A sweep whose value is gone ends with a first patch of an empty list, which removes the copy.

#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::Arc;

use super::field::{ByteReader, DeserializeError, put_count};
use super::parts::{ChangeTracker, Changes, Trackable};
use super::type_tag::TYPE_LIST;

pub(super) const IS_FIRST: u8 = 1;
pub(super) const STARTS_SWEEP: u8 = 2;
pub(super) const ENDS_SWEEP: u8 = 4;

pub(super) const MISMATCH: DeserializeError = DeserializeError("a patch does not fit its value");

/// Bounds the work of one step of an export.
pub struct PatchBudget {
    /// The members, pages or units of a string that may still be written.
    pub items: usize,
    /// The size of the output at which to stop.
    pub out_bytes: usize,
}

impl PatchBudget {
    pub fn is_spent(&self, out: &[u8]) -> bool {
        self.items == 0 || out.len() >= self.out_bytes
    }

    pub fn charge_item(&mut self) {
        self.items = self.items.saturating_sub(1);
    }
}

/// A value that can be copied in patches.
pub trait Patchable {
    fn type_tag(&self) -> u8;

    /// `None` while the value is packed.
    fn container(&mut self) -> Option<&mut dyn Trackable>;

    fn start_sweep(&self, changes: &mut Changes);

    /// Appends a patch from its header on. Returns whether the sweep has ended.
    fn write_patch(
        &self,
        changes: &mut Changes,
        budget: &mut PatchBudget,
        out: &mut Vec<u8>,
    ) -> bool;

    /// # Errors
    /// The patch is malformed, or is for another value. The value stays valid.
    fn apply_patch(&mut self, reader: &mut ByteReader<'_>) -> Result<(), DeserializeError>;
}

/// Writes the patches for one copy of a value.
pub struct PatchWriter {
    tracker: ChangeTracker,
    is_first: bool,
    is_sweeping: bool,
}

impl PatchWriter {
    /// Starts a new copy, whose first patch must be written before the value changes. `None` if the value can only
    /// be sent whole.
    pub fn start(value: &mut dyn Patchable) -> Option<PatchWriter> {
        let tracker = ChangeTracker::default();
        value.container()?.set_tracker(Arc::downgrade(&tracker));
        Some(PatchWriter {
            tracker,
            is_first: true,
            is_sweeping: false,
        })
    }

    /// Whether `value` is the one that this writer copies, and all its changes were tracked.
    pub fn is_for(&self, value: &mut dyn Patchable) -> bool {
        let container = value.container();
        container.is_some_and(|container| container.is_tracked_by(&self.tracker))
    }

    /// Whether a sweep has begun and not ended.
    pub fn is_sweeping(&self) -> bool {
        self.is_sweeping
    }

    /// Appends the next patch of the current sweep, or of a new one. O(budget + pages).
    pub fn write(&mut self, value: &dyn Patchable, budget: &mut PatchBudget, out: &mut Vec<u8>) {
        let changes = &mut *self.tracker.lock();
        let start = out.len();
        out.extend([0, value.type_tag()]);
        if !self.is_sweeping {
            value.start_sweep(changes);
            out[start] = STARTS_SWEEP | (IS_FIRST * u8::from(std::mem::take(&mut self.is_first)));
        }
        self.is_sweeping = !value.write_patch(changes, budget, out);
        out[start] |= ENDS_SWEEP * u8::from(!self.is_sweeping);
    }

    /// Appends the patch that ends an unfinished sweep, by replacing the copy with an empty list: with nothing.
    pub fn abandon(self, out: &mut Vec<u8>) {
        out.extend([IS_FIRST | ENDS_SWEEP, TYPE_LIST, 0]);
    }
}

/// Appends a splice up to its items.
pub(super) fn put_splice(stale: Range<usize>, inserted_count: usize, out: &mut Vec<u8>) {
    for count in [stale.start, stale.len(), inserted_count] {
        put_count(count, out);
    }
}

/// Reads a splice for a value of `len` items. Returns the items to remove, and the number of those that follow.
pub(super) fn read_splice(
    reader: &mut ByteReader<'_>,
    len: usize,
) -> Result<(Range<usize>, usize), DeserializeError> {
    let start = reader.u32()? as usize;
    let end = start + reader.u32()? as usize;
    match end <= len {
        true => Ok((start..end, reader.u32()? as usize)),
        false => Err(MISMATCH),
    }
}
