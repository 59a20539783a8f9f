//! Lists: byte strings packed into runs.

use std::collections::VecDeque;

use crate::base::limits::INLINE_FREE_ELEMENTS_MAX;
use crate::rt::discard;
use crate::rt::memory::good_size;

use super::encoding::EncodingLimits;
use super::field::{ImageError, ImageReader, put_count, put_field};
use super::packed::elements::{self, ElementBuffer, End, element_bytes};
use super::packed::{Block, Either, RUN_BYTES, Run, Thin, View, ViewMut};
use super::{Kind, Text, Value};

/// The size limit of a packed list, so that its block with the header takes at most 2 KB.
const PACKED_BYTES_MAX: usize = 2048 - Block::HEAD;

/// A sequence of byte strings. O(1) at both ends, O(n / elements of a run) to reach an index.
#[derive(Debug, Clone)]
pub struct List(Thin<Large>);

/// A list too large for one block. No run is empty.
#[derive(Debug, Clone)]
struct Large {
    runs: VecDeque<Run>,
    len: usize,
    /// The encoded size of all elements.
    packed_bytes: usize,
    /// The bytes allocated for the runs.
    run_bytes: usize,
    quicklist: bool,
}

/// Flag: the reported encoding is `quicklist`. See [`List::update_encoding`].
const QUICKLIST: u8 = 1;

/// Whether another element of `len` bytes fits in the block.
#[inline]
fn fits(block: &Block, len: usize) -> bool {
    block.bytes().len() + element_bytes(len) <= PACKED_BYTES_MAX
}

impl Default for List {
    fn default() -> Self {
        List(Thin::packed(Block::new(0)))
    }
}

impl List {
    #[inline]
    pub fn len(&self) -> usize {
        match self.0.view() {
            View::Packed(block) => block.count(),
            View::Large(large) => large.len,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    #[inline]
    pub fn push_back(&mut self, bytes: &[u8]) {
        self.push(End::Back, bytes);
    }

    #[inline]
    pub fn push_front(&mut self, bytes: &[u8]) {
        self.push(End::Front, bytes);
    }

    #[inline]
    fn push(&mut self, end: End, bytes: &[u8]) {
        match self.0.view_mut() {
            ViewMut::Packed(block) if fits(block, bytes.len()) => {
                elements::push(block, end, bytes);
            }
            _ => self.enlarge().push(end, bytes),
        }
    }

    #[inline]
    pub fn pop_back(&mut self) -> Option<Text> {
        self.pop(End::Back)
    }

    #[inline]
    pub fn pop_front(&mut self) -> Option<Text> {
        self.pop(End::Front)
    }

    #[inline]
    fn pop(&mut self, end: End) -> Option<Text> {
        match self.0.view_mut() {
            ViewMut::Packed(block) => elements::pop(block, end, Text::key),
            ViewMut::Large(large) => {
                let text = large.pop(end);
                self.repack();
                text
            }
        }
    }

    /// The element at `index`.
    pub fn get(&self, index: usize) -> Option<&[u8]> {
        match self.0.view() {
            View::Packed(block) => elements::get(block, index),
            View::Large(large) => {
                let (at, offset) = large.locate(index)?;
                elements::get(&large.runs[at], offset)
            }
        }
    }

    /// Replaces the element at `index`. Returns whether it exists.
    pub fn set(&mut self, index: usize, bytes: &[u8]) -> bool {
        if index >= self.len() {
            return false;
        }
        let is_set = match self.0.view_mut() {
            ViewMut::Packed(block) => {
                let free_bytes = PACKED_BYTES_MAX - block.bytes().len();
                elements::set(block, index, bytes, free_bytes)
            }
            ViewMut::Large(_) => false,
        };
        if !is_set {
            self.enlarge().set(index, bytes);
        }
        true
    }

    /// Puts an element before the one at `index`; `index == len()` puts it last.
    pub fn insert(&mut self, index: usize, bytes: &[u8]) {
        match self.0.view_mut() {
            ViewMut::Packed(block) if fits(block, bytes.len()) => {
                elements::insert(block, index, bytes);
            }
            _ => self.enlarge().insert(index, bytes),
        }
    }

    /// Removes up to `limit` elements equal to `bytes`, from the back if `backward`. Returns their number. O(n).
    pub fn remove_equal(&mut self, bytes: &[u8], limit: usize, backward: bool) -> usize {
        let from = if backward { End::Back } else { End::Front };
        match self.0.view_mut() {
            ViewMut::Packed(block) => elements::remove_equal(block, bytes, limit, from),
            ViewMut::Large(large) => {
                let removed = large.remove_equal(bytes, limit, from);
                self.repack();
                removed
            }
        }
    }

    /// Keeps the elements `start..end` only. O(n / elements of a run).
    pub fn trim(&mut self, start: usize, end: usize) {
        let end = end.min(self.len());
        let start = start.min(end);
        match self.0.view_mut() {
            ViewMut::Packed(block) => elements::trim(block, start, end),
            ViewMut::Large(large) => {
                large.trim(start, end);
                self.repack();
            }
        }
    }

    /// All elements in order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &[u8]> {
        match self.0.view() {
            View::Packed(block) => Either::Packed(elements::iter(block)),
            View::Large(large) => {
                let runs = large.runs.iter();
                Either::Large(runs.flat_map(|run| elements::iter(run)))
            }
        }
    }

    /// The elements `start..end`.
    pub fn range(&self, start: usize, end: usize) -> impl Iterator<Item = &[u8]> {
        let elements = match self.0.view() {
            View::Packed(block) => Either::Packed(elements::iter_from(block, start)),
            View::Large(large) => {
                let (at, offset) = large.locate(start).unwrap_or((large.runs.len(), 0));
                let mut runs = large.runs.range(at..);
                let first = runs.next().map(|first| elements::iter_from(first, offset));
                let rest = runs.flat_map(elements::iter);
                Either::Large(first.into_iter().flatten().chain(rest))
            }
        };
        elements.take(end.saturating_sub(start))
    }

    /// Updates the reported encoding. Call after every command that changes the list. O(1).
    #[inline]
    pub fn update_encoding(&mut self, limits: &EncodingLimits) {
        let (len, bytes) = match self.0.view() {
            View::Packed(block) => (block.count(), block.bytes().len()),
            View::Large(large) => (large.len, large.packed_bytes),
        };
        let was_quicklist = self.is_quicklist();
        let is_quicklist = match was_quicklist {
            false => limits.is_large_list(len, bytes),
            true => !limits.is_small_list(len, bytes),
        };
        if is_quicklist != was_quicklist {
            self.set_quicklist(is_quicklist);
        }
    }

    #[inline]
    fn is_quicklist(&self) -> bool {
        match self.0.view() {
            View::Packed(block) => block.flags() & QUICKLIST != 0,
            View::Large(large) => large.quicklist,
        }
    }

    fn set_quicklist(&mut self, quicklist: bool) {
        match self.0.view_mut() {
            ViewMut::Packed(block) => block.set_flags(quicklist as u8 * QUICKLIST),
            ViewMut::Large(large) => large.quicklist = quicklist,
        }
    }

    pub(super) fn encoding(&self) -> &'static str {
        match self.is_quicklist() {
            true => "quicklist",
            false => "listpack",
        }
    }

    pub(super) fn write_image(&self, out: &mut Vec<u8>) {
        out.push(self.is_quicklist() as u8);
        put_count(self.len(), out);
        for element in self.iter() {
            put_field(element, out);
        }
    }

    pub(super) fn read_image(reader: &mut ImageReader<'_>) -> Result<List, ImageError> {
        let quicklist = reader.byte()? != 0;
        let mut list = List::default();
        for _ in 0..reader.u32()? {
            list.push_back(reader.field()?);
        }
        list.set_quicklist(quicklist);
        Ok(list)
    }

    /// Returns the large form, converting a packed list first.
    #[inline]
    fn enlarge(&mut self) -> &mut Large {
        if let View::Packed(block) = self.0.view() {
            let mut large = Large::new(self.is_quicklist());
            if block.count() > 0 {
                let mut run = Run::new(End::Back, 0);
                elements::append(&mut run, block);
                large.insert_run(0, run);
            }
            self.0 = Thin::large(large);
        }
        match self.0.view_mut() {
            ViewMut::Large(large) => large,
            ViewMut::Packed(_) => unreachable!("made large above"),
        }
    }

    /// Converts back to the packed form once at most one half-full run is left. The margin avoids repeated conversions.
    #[inline]
    fn repack(&mut self) {
        let View::Large(large) = self.0.view() else {
            return;
        };
        if large.runs.len() <= 1 && large.packed_bytes <= PACKED_BYTES_MAX / 2 {
            let mut block = Block::new(large.quicklist as u8 * QUICKLIST);
            if let Some(run) = large.runs.front() {
                elements::append(&mut block, run);
            }
            self.0 = Thin::packed(block);
        }
    }
}

impl Large {
    fn new(quicklist: bool) -> Self {
        Large {
            runs: VecDeque::new(),
            len: 0,
            packed_bytes: 0,
            run_bytes: 0,
            quicklist,
        }
    }

    /// Applies `change` to a run and updates the totals.
    #[inline]
    fn change<R>(&mut self, at: usize, change: impl FnOnce(&mut Run) -> R) -> R {
        let run = &mut self.runs[at];
        self.len -= run.count();
        self.packed_bytes -= run.bytes().len();
        self.run_bytes -= run.heap_bytes();
        let result = change(run);
        self.len += run.count();
        self.packed_bytes += run.bytes().len();
        self.run_bytes += run.heap_bytes();
        result
    }

    fn insert_run(&mut self, at: usize, run: Run) {
        self.len += run.count();
        self.packed_bytes += run.bytes().len();
        self.run_bytes += run.heap_bytes();
        self.runs.insert(at, run);
    }

    /// Subtracts a removed run from the totals.
    #[inline]
    fn subtract_run(&mut self, run: &Run) {
        self.len -= run.count();
        self.packed_bytes -= run.bytes().len();
        self.run_bytes -= run.heap_bytes();
    }

    #[inline]
    fn push(&mut self, end: End, bytes: &[u8]) {
        let needed = element_bytes(bytes.len());
        let (last, mut at) = match end {
            End::Front => (self.runs.front(), 0),
            End::Back => (self.runs.back(), self.runs.len()),
        };
        if !last.is_some_and(|run| run.fits_at(end, needed)) {
            self.insert_run(at, Run::new(end, needed));
        } else if end == End::Back {
            at -= 1;
        }
        self.change(at, |run| elements::push(run, end, bytes));
    }

    #[inline]
    fn pop(&mut self, end: End) -> Option<Text> {
        let at = match end {
            End::Front => 0,
            End::Back => self.runs.len().checked_sub(1)?,
        };
        let text = self.change(at, |run| elements::pop(run, end, Text::key));
        if self.runs[at].count() == 0
            && let Some(run) = self.runs.remove(at)
        {
            self.subtract_run(&run);
        }
        text
    }

    /// Replaces the existing element at `index`.
    fn set(&mut self, index: usize, bytes: &[u8]) {
        let Some((at, offset)) = self.locate(index) else {
            return;
        };
        let run = &self.runs[at];
        let free_bytes = match run.count() {
            1 => usize::MAX / 2,
            _ => run.free_bytes(),
        };
        if !self.change(at, |run| elements::set(run, offset, bytes, free_bytes)) {
            self.change(at, |run| elements::take(run, offset));
            self.insert(index, bytes);
        }
    }

    /// Inserts an element before `index`, or at the end. Splits a full run first.
    fn insert(&mut self, index: usize, bytes: &[u8]) {
        let needed = element_bytes(bytes.len());
        let Some((mut at, mut offset)) = self.locate(index) else {
            return self.push(End::Back, bytes);
        };
        while self.runs[at].free_bytes() < needed {
            let count = self.runs[at].count();
            if offset == 0 || offset == count {
                // At a run boundary: append to the previous run, or create a new one.
                at += usize::from(offset > 0);
                offset = 0;
                if at > 0 && self.runs[at - 1].free_bytes() >= needed {
                    at -= 1;
                    offset = self.runs[at].count();
                } else {
                    self.insert_run(at, Run::new(End::Back, needed));
                }
                break;
            }
            let tail = self.change(at, |run| run.split_off(count / 2));
            self.insert_run(at + 1, tail);
            if offset > count / 2 {
                (at, offset) = (at + 1, offset - count / 2);
            }
        }
        self.change(at, |run| elements::insert(run, offset, bytes));
    }

    fn remove_equal(&mut self, bytes: &[u8], limit: usize, from: End) -> usize {
        let mut left = limit;
        for step in 0..self.runs.len() {
            let at = match from {
                End::Front => step,
                End::Back => self.runs.len() - 1 - step,
            };
            if left == 0 {
                break;
            }
            left -= self.change(at, |run| elements::remove_equal(run, bytes, left, from));
        }
        if left < limit {
            self.compact();
        }
        limit - left
    }

    /// Keeps the elements `start..end` only.
    fn trim(&mut self, start: usize, end: usize) {
        let last = end.checked_sub(1).filter(|last| start <= *last);
        let ends = (self.locate(start), last.and_then(|last| self.locate(last)));
        let (Some((first, first_offset)), Some((last, last_offset))) = ends else {
            return *self = Large::new(self.quicklist);
        };
        self.change(last, |run| elements::trim(run, 0, last_offset + 1));
        let mut removed = self.runs.split_off(last + 1);
        let count = self.runs[first].count();
        self.change(first, |run| elements::trim(run, first_offset, count));
        let kept = self.runs.split_off(first);
        removed.extend(std::mem::replace(&mut self.runs, kept));
        removed.iter().for_each(|run| self.subtract_run(run));
        if removed.len() > INLINE_FREE_ELEMENTS_MAX {
            discard(removed);
        }
    }

    /// Finds the run and the offset within it of element `index`, walking from the nearer end.
    fn locate(&self, index: usize) -> Option<(usize, usize)> {
        if index >= self.len {
            return None;
        }
        if index <= self.len / 2 {
            let mut before = 0;
            for (at, run) in self.runs.iter().enumerate() {
                if index < before + run.count() {
                    return Some((at, index - before));
                }
                before += run.count();
            }
        } else {
            let mut end = self.len;
            for (at, run) in self.runs.iter().enumerate().rev() {
                end -= run.count();
                if index >= end {
                    return Some((at, index - end));
                }
            }
        }
        None
    }

    /// Drops empty runs and joins small neighbours, so that few runs are walked over.
    fn compact(&mut self) {
        for run in std::mem::take(&mut self.runs) {
            let len = run.bytes().len();
            let last = self.runs.back();
            let should_merge = last.is_some_and(|last| last.bytes().len() + len <= RUN_BYTES / 2);
            if run.count() > 0 && !should_merge {
                self.runs.push_back(run);
                continue;
            }
            self.subtract_run(&run);
            if run.count() > 0 {
                let last = self.runs.len() - 1;
                self.change(last, |last| elements::append(last, &run));
            }
        }
    }
}

impl Drop for Large {
    /// Frees a list with many runs on another thread.
    fn drop(&mut self) {
        if self.runs.len() > INLINE_FREE_ELEMENTS_MAX {
            discard(std::mem::take(&mut self.runs));
        }
    }
}

impl Kind for List {
    fn defrag(&mut self, is_sparse: &dyn Fn(*const u8) -> bool) {
        self.0.defrag(is_sparse);
    }

    fn into_value(self) -> Value {
        Value::List(self)
    }

    fn heap_bytes(&self) -> usize {
        match self.0.view() {
            View::Packed(block) => block.heap_bytes(),
            View::Large(large) => {
                let deque_bytes = large.runs.capacity() * size_of::<Run>();
                Thin::<Large>::LARGE_BYTES + good_size(deque_bytes) + large.run_bytes
            }
        }
    }
}

#[cfg(test)]
#[path = "list_tests.rs"]
mod tests;
