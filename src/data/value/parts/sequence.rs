//! A container whose items keep their positions, and which grows and shrinks only at its end.

use std::ops::Range;

use super::copy_on_write::{Progress, Walk};
use super::{CopyOnWrite, Indivisible, Trackable, ValueSnapshot};

pub type Sequence<T> = CopyOnWrite<T, SequenceProgress<T>>;

type SerializeRange<T> = Box<dyn Fn(&T, Range<usize>, &mut Vec<u8>) + Send>;

pub struct SequenceProgress<T> {
    serialize: SerializeRange<T>,
    /// The number of items when the snapshot started. Later positions are not in the snapshot.
    len: usize,
    items_per_part: usize,
    first_number: u32,
    is_written: Vec<bool>,
    /// The parts before this one are written.
    cursor: usize,
}

impl<T> SequenceProgress<T> {
    /// Marks a part as written. Returns its number and positions, unless it was written already.
    fn take(&mut self, part: usize) -> Option<(u32, Range<usize>)> {
        let start = part * self.items_per_part;
        let positions = start..self.len.min(start + self.items_per_part);
        let was_written = std::mem::replace(&mut self.is_written[part], true);
        (!was_written).then_some((self.first_number + part as u32, positions))
    }
}

impl<T: 'static> Progress<T> for SequenceProgress<T> {
    fn write(walk: &mut Walk<Self>, content: &T, limit: usize, out: &mut Vec<u8>) -> Option<u32> {
        let Walk { progress, writer } = walk;
        while progress.cursor < progress.is_written.len() {
            if out.len() >= limit {
                return None;
            }
            if let Some((number, positions)) = progress.take(progress.cursor) {
                writer.write(number, out, |out| {
                    (progress.serialize)(content, positions, out)
                });
            }
            progress.cursor += 1;
        }
        Some(progress.first_number + progress.cursor as u32)
    }
}

/// Saves the unwritten parts that hold any of `positions`.
fn save<T>(walk: &mut Walk<SequenceProgress<T>>, content: &T, positions: Range<usize>) {
    let Walk { progress, writer } = walk;
    let end = positions.end.min(progress.len);
    if positions.start >= end {
        return;
    }
    for part in positions.start / progress.items_per_part..end.div_ceil(progress.items_per_part) {
        if let Some((number, positions)) = progress.take(part) {
            writer.save(number, |out| (progress.serialize)(content, positions, out));
        }
    }
}

impl<T: Default + Send + Sync + 'static> Sequence<T> {
    /// Runs `change`, which may alter or remove only the items at `positions`.
    #[inline]
    pub fn update<R, const N: usize>(
        &mut self,
        positions: [Range<usize>; N],
        change: impl FnOnce(&mut T) -> R,
    ) -> R {
        self.record_change(|changes| {
            for positions in positions.clone() {
                changes.items.mark(positions);
            }
        });
        self.modify(|content, walk| {
            if let Some(walk) = walk {
                for positions in positions {
                    save(walk, content, positions);
                }
            }
            change(content)
        })
    }

    /// Tells a move that something which it sends with an item has changed. `find` gives the item's position.
    #[inline]
    pub fn mark_changed(&self, find: impl FnOnce() -> Option<usize>) {
        self.record_change(|changes| {
            if let Some(position) = find() {
                changes.items.mark(position..position + 1);
            }
        });
    }

    /// Tells a move about an edit, which `encode` writes. The tracking ends if the unsent edits exceed `bytes_max`.
    #[inline]
    pub fn record_edit(&mut self, bytes_max: usize, encode: impl FnOnce(&mut Vec<u8>)) {
        let mut unsent_bytes = 0;
        self.record_change(|changes| {
            let mut edit = Vec::new();
            encode(&mut edit);
            unsent_bytes = changes.edits.push(edit);
        });
        if unsent_bytes > bytes_max {
            self.take_tracker();
        }
    }

    /// Runs `change`, which may only append items.
    #[inline]
    pub fn append(&mut self, change: impl FnOnce(&mut T)) {
        self.modify(|content, _| change(content));
    }

    /// Appends the `len` items, of about `content_bytes` in total, to `snapshot`.
    pub fn add_to_snapshot(
        &mut self,
        snapshot: &mut ValueSnapshot,
        (len, content_bytes): (usize, usize),
        items_per_part: usize,
        serialize: impl Fn(&T, Range<usize>, &mut Vec<u8>) + Send + 'static,
    ) -> Result<(), Indivisible> {
        let parts = len.div_ceil(items_per_part);
        let progress = SequenceProgress {
            serialize: Box::new(serialize),
            len,
            items_per_part,
            first_number: snapshot.reserve_numbers(Some(parts)),
            is_written: vec![false; parts],
            cursor: 0,
        };
        self.share(snapshot, content_bytes, progress)
    }
}
