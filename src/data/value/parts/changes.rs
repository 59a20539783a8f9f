//! Tracks how a container differs from its copy in another Raft group (`../patch.rs`).
//!
//! The differences are sent in *sweeps* from the container's start to the end that it had when the sweep began. A sweep
//! during which nothing changes leaves none. Any other may skip some, which the next one finds.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Weak};

use crate::base::sync::Mutex;

/// Tracking ends when this is dropped.
pub type ChangeTracker = Arc<Mutex<Changes>>;

/// A container's reference to its tracker.
pub type TrackerLink = Weak<Mutex<Changes>>;

/// A container whose changes can be tracked.
pub trait Trackable {
    /// Replaces any earlier tracker.
    fn set_tracker(&mut self, tracker: TrackerLink);

    /// The container has none after a change that could not be tracked.
    fn take_tracker(&mut self) -> Option<TrackerLink>;

    fn is_tracked_by(&self, tracker: &ChangeTracker) -> bool;
}

/// A [`Sequence`](super::Sequence) uses `items`, or `edits` if it holds a JSON document. [`Pages`](super::Pages) use
/// `pages`.
#[derive(Default)]
pub struct Changes {
    pub items: ItemChanges,
    pub pages: PageChanges,
    pub edits: EditChanges,
}

/// Appends the next edits that build a value. Returns whether they were the last.
pub type Original = Box<dyn FnMut(&mut Vec<u8>) -> bool + Send>;

/// The copy gets the value as it was at the start, and then each edit since.
#[derive(Default)]
pub struct EditChanges {
    has_started: bool,
    /// `Some` during the first sweep.
    original: Option<Original>,
    edits: VecDeque<Vec<u8>>,
    edit_bytes: usize,
    /// How many of `edits` belong to the current sweep.
    sweep_count: usize,
}

impl EditChanges {
    /// Returns the size of all unsent edits.
    pub(super) fn push(&mut self, edit: Vec<u8>) -> usize {
        self.edit_bytes += edit.capacity() + size_of::<Vec<u8>>();
        self.edits.push_back(edit);
        self.edit_bytes
    }

    /// Calls `original` for the first sweep only.
    pub fn start_sweep(&mut self, original: impl FnOnce() -> Original) {
        self.original = (!std::mem::replace(&mut self.has_started, true)).then(original);
        self.sweep_count = self.edits.len();
    }

    /// Appends the sweep's next edits, if it has any. Returns whether it has ended.
    pub fn write_next(&mut self, out: &mut Vec<u8>) -> bool {
        if self.original.is_some() {
            self.original.take_if(|original| original(out));
        } else if self.sweep_count > 0
            && let Some(edit) = self.edits.pop_front()
        {
            out.extend_from_slice(&edit);
            self.edit_bytes -= edit.capacity() + size_of::<Vec<u8>>();
            self.sweep_count -= 1;
        }
        self.original.is_none() && self.sweep_count == 0
    }
}

/// The copy has the positions below `copied_len`, and they are current unless they are marked. One bit for each *unit*
/// of positions.
#[derive(Default)]
pub struct ItemChanges {
    unit: usize,
    copied_len: usize,
    marks: Vec<u64>,
    /// The positions that the current sweep has yet to visit.
    sweep: Range<usize>,
}

impl ItemChanges {
    pub(super) fn mark(&mut self, positions: Range<usize>) {
        let end = positions.end.min(self.copied_len);
        if positions.start < end {
            for bit in positions.start / self.unit..end.div_ceil(self.unit) {
                self.marks[bit / 64] |= 1 << (bit % 64);
            }
        }
    }

    /// `unit` must be the same in all sweeps.
    pub fn start_sweep(&mut self, len: usize, unit: usize) {
        (self.sweep, self.unit) = (0..len, unit);
    }

    /// Shortens the copy towards `len`, by at most `budget` positions, and charges them. Returns its new length.
    pub fn truncate(&mut self, len: usize, budget: &mut usize) -> usize {
        let count = self.copied_len.saturating_sub(len).min(*budget);
        *budget -= count;
        self.copied_len -= count;
        self.copied_len
    }

    /// Takes the sweep's next positions that differ, at most one unit. `len` is the container's length, to which the
    /// copy must have been truncated.
    pub fn take_next(&mut self, len: usize) -> Option<Range<usize>> {
        let positions = self.take_marked().or_else(|| {
            let end = len.min(self.sweep.end).min(self.copied_len + self.unit);
            Some(self.copied_len..end).filter(|missing| !missing.is_empty())
        })?;
        self.sweep.start = positions.end;
        self.copied_len = self.copied_len.max(positions.end);
        let word_count = self.copied_len.div_ceil(64 * self.unit);
        self.marks.resize(word_count.max(self.marks.len()), 0);
        Some(positions)
    }

    fn take_marked(&mut self) -> Option<Range<usize>> {
        let first = self.sweep.start.div_ceil(self.unit);
        let mut mask = u64::MAX << (first % 64);
        let bit = (first / 64..self.marks.len()).find_map(|index| {
            let word = self.marks[index] & std::mem::replace(&mut mask, u64::MAX);
            (word != 0).then(|| index * 64 + word.trailing_zeros() as usize)
        })?;
        let start = Some(bit * self.unit).filter(|start| *start < self.copied_len)?;
        self.marks[bit / 64] &= !(1 << (bit % 64));
        Some(start..self.copied_len.min(start + self.unit))
    }
}

/// Says which *items* of the copy stand for which page. A copy's page boundaries may differ, so it is addressed by items.
#[derive(Default)]
pub struct PageChanges {
    /// One for each page, and one for the end.
    pages: VecDeque<PageCopy>,
    /// The indexes in `pages` that the current sweep has yet to visit.
    sweep: Range<usize>,
}

#[derive(Default, Clone, Copy)]
struct PageCopy {
    /// The outdated items that precede the page's own.
    stale: u32,
    /// 0 unless the copy has the page as it is now.
    current: u32,
}

impl PageCopy {
    fn item_count(self) -> u32 {
        self.stale + self.current
    }
}

/// Replaces the items `stale` of a copy.
pub struct Splice {
    pub stale: Range<usize>,
    /// The index of the page that takes their place, if any.
    pub page: Option<usize>,
}

impl PageChanges {
    pub(super) fn on_update(&mut self, index: usize) {
        let page = &mut self.pages[index];
        page.stale += std::mem::take(&mut page.current);
    }

    pub(super) fn on_insert(&mut self, index: usize) {
        let stale = std::mem::take(&mut self.pages[index].stale);
        self.pages.insert(index, PageCopy { stale, current: 0 });
    }

    pub(super) fn on_remove(&mut self, range: Range<usize>, is_removed: impl Fn(usize) -> bool) {
        let (mut kept_end, mut stale) = (range.start, 0);
        for index in range.clone() {
            let mut page = self.pages[index];
            if is_removed(index) {
                stale += page.item_count();
            } else {
                page.stale += std::mem::take(&mut stale);
                self.pages[kept_end] = page;
                kept_end += 1;
            }
        }
        self.pages.drain(kept_end..range.end);
        self.pages[kept_end].stale += stale;
    }

    pub fn start_sweep(&mut self, page_count: usize) {
        self.pages.resize(page_count + 1, PageCopy::default());
        self.sweep = 0..page_count + 1;
    }

    /// Passes the sweep's next splices to `write`, until that returns false. Returns whether the sweep has ended.
    /// `item_count` gives the items of a page. O(pages).
    pub fn take_splices(
        &mut self,
        item_count: impl Fn(usize) -> usize,
        mut write: impl FnMut(Splice) -> bool,
    ) -> bool {
        let before = self.pages.iter().take(self.sweep.start);
        let mut offset: usize = before.map(|page| page.item_count() as usize).sum();
        let (page_count, mut has_budget) = (self.pages.len() - 1, true);
        while self.sweep.start < self.sweep.end.min(page_count + 1) {
            let index = self.sweep.start;
            let PageCopy {
                mut stale,
                mut current,
            } = self.pages[index];
            let page = (current == 0 && index < page_count).then_some(index);
            if page.is_some() || stale > 0 {
                if !has_budget {
                    return false;
                }
                if page.is_some() {
                    // A stream's block may have grown past the ids of the deleted blocks that followed it.
                    stale += std::mem::take(&mut self.pages[index + 1].stale);
                    current = item_count(index) as u32;
                }
                let stale = offset..offset + stale as usize;
                has_budget = write(Splice { stale, page });
                self.pages[index] = PageCopy { stale: 0, current };
            }
            offset += current as usize;
            self.sweep.start += 1;
        }
        true
    }
}
