//! A deque of pages, which may be inserted and removed anywhere.

use std::collections::VecDeque;
use std::ops::Range;

use crate::base::limits::INLINE_FREE_ELEMENTS_MAX;
use crate::rt::discard;

use super::copy_on_write::{Progress, Walk};
use super::{CopyOnWrite, Indivisible, ValueSnapshot};

pub type Pages<T> = CopyOnWrite<VecDeque<T>, PagesProgress<T>>;

type SerializePage<T> = Box<dyn Fn(&T, &mut Vec<u8>) + Send>;

/// In place of a part number: the page is written, or newer than the snapshot.
const NOT_PENDING: u32 = 0;

pub struct PagesProgress<T> {
    serialize: SerializePage<T>,
    /// The part number of each page that the deque has now.
    numbers: VecDeque<u32>,
    /// No page before this index is pending.
    cursor: usize,
    /// Pending pages that have left the deque, with their part numbers.
    removed: Vec<(u32, T)>,
    average_page_bytes: usize,
    end_number: u32,
}

impl<T> PagesProgress<T> {
    /// Marks a page as written. Returns its part number, if it was pending.
    fn take(&mut self, index: usize) -> Option<u32> {
        let number = std::mem::replace(self.numbers.get_mut(index)?, NOT_PENDING);
        (number != NOT_PENDING).then_some(number)
    }
}

impl<T: Send + 'static> Progress<VecDeque<T>> for PagesProgress<T> {
    fn write(
        walk: &mut Walk<Self>,
        pages: &VecDeque<T>,
        limit: usize,
        out: &mut Vec<u8>,
    ) -> Option<u32> {
        let Walk { progress, writer } = walk;
        assert_eq!(progress.numbers.len(), pages.len(), "one number per page");
        while out.len() < limit {
            if let Some((number, page)) = progress.removed.pop() {
                writer.write(number, out, |out| (progress.serialize)(&page, out));
                writer.release(progress.average_page_bytes);
                continue;
            }
            let Some(page) = pages.get(progress.cursor) else {
                return Some(progress.end_number);
            };
            if let Some(number) = progress.take(progress.cursor) {
                writer.write(number, out, |out| (progress.serialize)(page, out));
            }
            progress.cursor += 1;
        }
        None
    }
}

/// Saves a page if it is pending.
fn save<T>(walk: &mut Walk<PagesProgress<T>>, pages: &VecDeque<T>, index: usize) {
    let Walk { progress, writer } = walk;
    if let Some(number) = progress.take(index) {
        writer.save(number, |out| (progress.serialize)(&pages[index], out));
    }
}

impl<T: Send + Sync + 'static> Pages<T> {
    /// Applies `change` to the page at `index`, which must exist.
    #[inline]
    pub fn update<R>(&mut self, index: usize, change: impl FnOnce(&mut T) -> R) -> R {
        self.record_change(|changes| changes.pages.on_update(index));
        self.modify(|pages, walk| {
            if let Some(walk) = walk {
                save(walk, pages, index);
            }
            change(&mut pages[index])
        })
    }

    pub fn insert(&mut self, index: usize, page: T) {
        self.record_change(|changes| changes.pages.on_insert(index));
        self.modify(|pages, walk| {
            if let Some(walk) = walk {
                walk.progress.numbers.insert(index, NOT_PENDING);
            }
            pages.insert(index, page);
        });
    }

    pub fn push_back(&mut self, page: T) {
        self.insert(self.len(), page);
    }

    pub fn remove(&mut self, index: usize) -> Option<T> {
        self.record_change(|changes| changes.pages.on_remove(index..index + 1, |_| true));
        self.modify(|pages, walk| {
            if let Some(walk) = walk {
                save(walk, pages, index);
                walk.progress.numbers.remove(index);
                walk.progress.cursor = walk.progress.cursor.saturating_sub(1);
            }
            pages.remove(index)
        })
    }

    /// Frees a range of pages, on another thread if they are many. A snapshot takes over those that it still needs.
    pub fn remove_range(&mut self, range: Range<usize>) {
        self.record_change(|changes| changes.pages.on_remove(range.clone(), |_| true));
        self.free_range(range);
    }

    fn free_range(&mut self, range: Range<usize>) {
        let garbage: Vec<T> = self.modify(|pages, walk| {
            let pages = pages.drain(range.clone());
            let Some(Walk { progress, writer }) = walk else {
                return pages.collect();
            };
            progress.cursor = progress.cursor.saturating_sub(range.len());
            let mut garbage = Vec::new();
            let before = progress.removed.len();
            for (number, page) in progress.numbers.drain(range).zip(pages) {
                match number {
                    NOT_PENDING => garbage.push(page),
                    _ => progress.removed.push((number, page)),
                }
            }
            writer.retain((progress.removed.len() - before) * progress.average_page_bytes);
            garbage
        });
        if garbage.len() > INLINE_FREE_ELEMENTS_MAX {
            discard(garbage);
        }
    }

    /// Removes the pages in `range` that `should_remove` selects. O(range + distance to the nearer end).
    pub fn remove_matching(&mut self, range: Range<usize>, should_remove: impl Fn(&T) -> bool) {
        let is_removed = |index: usize| should_remove(&self[index]);
        self.record_change(|changes| changes.pages.on_remove(range.clone(), is_removed));
        let kept_end = self.modify(|pages, mut walk| {
            let mut kept_end = range.start;
            for index in range.clone() {
                if should_remove(&pages[index]) {
                    continue;
                }
                pages.swap(kept_end, index);
                if let Some(Walk { progress, .. }) = &mut walk {
                    progress.numbers.swap(kept_end, index);
                    progress.cursor = progress.cursor.min(kept_end);
                }
                kept_end += 1;
            }
            kept_end
        });
        self.free_range(kept_end..range.end);
    }

    /// Releases memory if at most a quarter of the capacity is used.
    #[inline]
    pub fn shrink_if_sparse(&mut self) {
        if self.len() < self.capacity() / 4 {
            self.modify(|pages, _| pages.shrink_to(2 * pages.len()));
        }
    }

    /// Appends the pages, of about `content_bytes` in total, to `snapshot`. O(pages), at about 1 ns each.
    pub fn add_to_snapshot(
        &mut self,
        snapshot: &mut ValueSnapshot,
        content_bytes: usize,
        serialize: impl Fn(&T, &mut Vec<u8>) + Send + 'static,
    ) -> Result<(), Indivisible> {
        if self.is_empty() {
            return Ok(());
        }
        let first_number = snapshot.reserve_numbers(Some(self.len()));
        let end_number = first_number + self.len() as u32;
        let progress = PagesProgress {
            serialize: Box::new(serialize),
            numbers: Vec::from_iter(first_number..end_number).into(),
            cursor: 0,
            removed: Vec::new(),
            average_page_bytes: content_bytes / self.len(),
            end_number,
        };
        self.share(snapshot, content_bytes, progress)
    }
}
