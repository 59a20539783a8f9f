//! An ordered map of records keyed by stream id, stored in a deque of pages. Consumer groups keep their pending entries
//! in it.
//!
//! Ids are mostly inserted and removed in order, which keeps all pages but the first and last full. After removals out
//! of order, small neighbouring pages are merged.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::base::limits::INLINE_FREE_ELEMENTS_MAX;
use crate::data::value::parts::{Indivisible, Pages, ValueSnapshot};
use crate::rt::discard;

use super::StreamId;

/// Records per page, which bounds the work of an insertion or removal.
const PAGE_RECORDS_MAX: usize = 128;

/// An item keyed by a stream id.
pub trait Record: Copy + Send + Sync + 'static {
    fn id(&self) -> StreamId;

    /// The time of the last update, in Unix ms; 0 if the type does not track it.
    #[inline]
    fn updated_ms(&self) -> u64 {
        0
    }
}

impl Record for StreamId {
    #[inline]
    fn id(&self) -> StreamId {
        *self
    }
}

#[derive(Debug, Clone)]
struct Page<R> {
    records: Vec<R>,
    /// A lower bound on the records' `updated_ms`. Exact after [`IdMap::least_recently_updated`] has visited the page.
    min_updated_ms: u64,
}

impl<R: Record> Page<R> {
    fn refresh_min_updated_ms(&mut self) {
        let since = self.records.iter().map(R::updated_ms);
        self.min_updated_ms = since.min().unwrap_or(u64::MAX);
    }
}

#[derive(Debug, Clone)]
pub struct IdMap<R: Record> {
    /// No page is empty.
    pages: Pages<Page<R>>,
    len: usize,
    /// The total capacity of the pages, in records.
    capacity: usize,
}

impl<R: Record> Default for IdMap<R> {
    fn default() -> Self {
        IdMap {
            pages: Pages::default(),
            len: 0,
            capacity: 0,
        }
    }
}

impl<R: Record> IdMap<R> {
    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn first(&self) -> Option<R> {
        self.pages.front()?.records.first().copied()
    }

    pub fn last(&self) -> Option<R> {
        self.pages.back()?.records.last().copied()
    }

    /// O(log n).
    pub fn get(&self, id: StreamId) -> Option<R> {
        let (page_index, index) = self.find(id).ok()?;
        Some(self.pages[page_index].records[index])
    }

    /// Inserts or replaces a record. O(log n + page size).
    pub fn insert(&mut self, record: R) {
        let (mut page_index, mut index) = match self.find(record.id()) {
            Ok((page_index, index)) => {
                return self.pages.update(page_index, |page| {
                    page.records[index] = record;
                    page.min_updated_ms = page.min_updated_ms.min(record.updated_ms());
                });
            }
            Err(index) => index,
        };
        if self.pages.is_empty() {
            self.pages.push_back(Page {
                records: Vec::new(),
                min_updated_ms: u64::MAX,
            });
        }
        if self.pages[page_index].records.len() == PAGE_RECORDS_MAX {
            let is_newest = page_index + 1 == self.pages.len() && index == PAGE_RECORDS_MAX;
            let split_at = if is_newest {
                PAGE_RECORDS_MAX
            } else {
                PAGE_RECORDS_MAX / 2
            };
            let rest = self.pages.update(page_index, |page| Page {
                records: page.records.split_off(split_at),
                min_updated_ms: if is_newest {
                    u64::MAX
                } else {
                    page.min_updated_ms
                },
            });
            self.capacity += rest.records.capacity();
            self.pages.insert(page_index + 1, rest);
            if index >= split_at {
                (page_index, index) = (page_index + 1, index - split_at);
            }
        }
        self.update_page(page_index, record.updated_ms(), |records| {
            records.insert(index, record)
        });
        self.len += 1;
    }

    /// O(log n + page size).
    pub fn remove(&mut self, id: StreamId) -> Option<R> {
        let (page_index, index) = self.find(id).ok()?;
        let record = self
            .pages
            .update(page_index, |page| page.records.remove(index));
        let records = &self.pages[page_index].records;
        self.len -= 1;
        match records.len() {
            0 => {
                self.capacity -= records.capacity();
                self.pages.remove(page_index);
            }
            len if len < PAGE_RECORDS_MAX / 4 => self.merge_with_neighbour(page_index),
            _ => {}
        }
        self.pages.shrink_if_sparse();
        Some(record)
    }

    /// All records, in id order.
    pub fn iter(&self) -> impl Iterator<Item = R> {
        let records = self.pages.iter().flat_map(|page| &page.records);
        records.copied()
    }

    /// The records from `id` on. Finding the first is O(log n).
    pub fn iter_from(&self, id: StreamId) -> impl Iterator<Item = R> {
        let (page_index, index) = self.find(id).unwrap_or_else(|index| index);
        let first = self.pages.get(page_index);
        let first = first.map_or(&[][..], |page| &page.records[index..]);
        let others = self.pages.iter().skip(page_index + 1);
        let others = others.flat_map(|page| &page.records);
        first.iter().chain(others).copied()
    }

    /// A lower bound on all records' `updated_ms`, or `None` if there are none. O(pages).
    pub fn min_updated_ms(&self) -> Option<u64> {
        self.pages.iter().map(|page| page.min_updated_ms).min()
    }

    /// Returns up to `limit` records last updated at or before `until_ms`, oldest first. O(pages + records of the
    /// candidate pages).
    pub fn least_recently_updated(&mut self, until_ms: u64, limit: usize) -> Vec<R> {
        // A min-heap of records and of pages not yet expanded.
        let mut next = BinaryHeap::new();
        for (page_index, page) in self.pages.iter().enumerate() {
            if page.min_updated_ms <= until_ms {
                next.push(Reverse((
                    page.min_updated_ms,
                    page.records[0].id(),
                    page_index,
                    None,
                )));
            }
        }
        let mut found = Vec::new();
        while found.len() < limit
            && let Some(Reverse((_, _, page_index, index))) = next.pop()
        {
            if let Some(index) = index {
                found.push(self.pages[page_index].records[index]);
                continue;
            }
            self.pages.update(page_index, Page::refresh_min_updated_ms);
            for (index, record) in self.pages[page_index].records.iter().enumerate() {
                if record.updated_ms() <= until_ms {
                    next.push(Reverse((
                        record.updated_ms(),
                        record.id(),
                        page_index,
                        Some(index),
                    )));
                }
            }
        }
        found
    }

    /// Bytes on the heap. O(1).
    pub fn heap_bytes(&self) -> usize {
        self.capacity * size_of::<R>() + self.pages.capacity() * size_of::<Page<R>>()
    }

    /// The page and index of a record, or its insertion point.
    fn find(&self, id: StreamId) -> Result<(usize, usize), (usize, usize)> {
        let after = self
            .pages
            .partition_point(|page| page.records[0].id() <= id);
        let page_index = after.saturating_sub(1);
        let records = self
            .pages
            .get(page_index)
            .map_or(&[][..], |page| &page.records);
        let index = records.binary_search_by_key(&id, R::id);
        index
            .map(|index| (page_index, index))
            .map_err(|index| (page_index, index))
    }

    /// Merges a small page with a neighbour if together they fill at most half a page.
    fn merge_with_neighbour(&mut self, page_index: usize) {
        let is_small = |first: usize| {
            let both = self.pages.get(first).zip(self.pages.get(first + 1));
            both.is_some_and(|(page, other)| {
                page.records.len() + other.records.len() <= PAGE_RECORDS_MAX / 2
            })
        };
        let first = [Some(page_index), page_index.checked_sub(1)];
        let Some(first) = first.into_iter().flatten().find(|first| is_small(*first)) else {
            return;
        };
        if let Some(other) = self.pages.remove(first + 1) {
            self.capacity -= other.records.capacity();
            self.update_page(first, other.min_updated_ms, |records| {
                records.extend(other.records)
            });
        }
    }

    /// Applies `change`, which adds records updated at or after `updated_ms`, to a page.
    fn update_page(
        &mut self,
        page_index: usize,
        updated_ms: u64,
        change: impl FnOnce(&mut Vec<R>),
    ) {
        self.pages.update(page_index, |page| {
            self.capacity -= page.records.capacity();
            change(&mut page.records);
            self.capacity += page.records.capacity();
            page.min_updated_ms = page.min_updated_ms.min(updated_ms);
        });
    }

    /// Appends the records to `snapshot`, each as `serialize` writes it.
    pub fn add_to_snapshot(
        &mut self,
        snapshot: &mut ValueSnapshot,
        serialize: impl Fn(R, &mut Vec<u8>) + Send + 'static,
    ) -> Result<(), Indivisible> {
        let bytes = self.heap_bytes();
        self.pages
            .add_to_snapshot(snapshot, bytes, move |page, out| {
                let records = page.records.iter();
                records.for_each(|record| serialize(*record, out));
            })
    }
}

impl<R: Record> Drop for IdMap<R> {
    /// Frees a large collection on another thread.
    fn drop(&mut self) {
        if self.pages.len() > INLINE_FREE_ELEMENTS_MAX {
            discard(std::mem::take(&mut self.pages));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn id(number: u64) -> StreamId {
        StreamId {
            ms: number / 7,
            seq: number % 7,
        }
    }

    #[test]
    fn id_map_matches_an_ordered_set_model() {
        let mut state = 1u64;
        let mut random_below = |bound: u64| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (state >> 33) % bound
        };
        for round in 0..6 {
            let (mut set, mut expected) = (IdMap::default(), BTreeSet::new());
            let span = [50, 1000, 20_000][round % 3];
            for step in 0..20_000 {
                // The set alternately grows and shrinks.
                let is_growing = step / 5000 % 2 == 0;
                let number = id(random_below(span));
                if random_below(10) < if is_growing { 8 } else { 1 } {
                    set.insert(number);
                    expected.insert(number);
                } else {
                    let number = expected.range(number..).next().copied().unwrap_or(number);
                    assert_eq!(set.remove(number).is_some(), expected.remove(&number));
                }
                assert_eq!(set.len(), expected.len());
                if step % 500 == 0 {
                    assert!(set.iter().eq(expected.iter().copied()));
                    let from = id(random_below(span));
                    assert!(set.iter_from(from).eq(expected.range(from..).copied()));
                    assert_eq!(set.get(from).is_some(), expected.contains(&from));
                    assert_eq!(set.last(), expected.last().copied());
                    let capacity = set.pages.iter().map(|page| page.records.capacity());
                    let capacity: usize = capacity.sum();
                    assert_eq!(set.capacity, capacity);
                    assert!(set.pages.iter().all(|page| !page.records.is_empty()));
                    assert!(
                        set.capacity <= 8 * set.len() + 2 * PAGE_RECORDS_MAX,
                        "{}",
                        set.len()
                    );
                }
            }
        }
    }

    #[test]
    fn ascending_inserts_fill_the_pages() {
        let mut set = IdMap::default();
        (0..100_000).for_each(|number| set.insert(id(number)));
        assert!(set.heap_bytes() < 100_000 * 17);
        (0..99_000).for_each(|number| assert!(set.remove(id(number)).is_some()));
        assert!(set.heap_bytes() < 1000 * 20, "{}", set.heap_bytes());
    }
}
