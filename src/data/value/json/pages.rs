//! The B-tree that holds the items of a large array or object in order. It is copied on write.
//!
//! Each page knows the number, the packed size and the memory of the items below it, so the tree can be searched by
//! position or by offset in the packed encoding. Empty pages are removed, but sparse ones are not merged.

use std::ops::Range;
use std::sync::Arc;

use crate::base::limits::{INLINE_FREE_ELEMENTS_MAX, JSON_PAGE_BYTES_MAX};
use crate::data::value::Relocator;
use crate::data::value::varint::{encoded_string_len, put_varint};
use crate::rt::discard;
use crate::rt::memory::round_up_to_size_class;

use super::container::Container;
use super::packed;

const BRANCH_PAGES_MAX: usize = 16;

/// The reference counts that precede the content of an `Arc`.
const ARC_BYTES: usize = 2 * size_of::<usize>();

#[derive(Clone)]
pub(super) struct Page {
    count: u32,
    bytes: u32,
    heap_bytes: usize,
    /// In an object, keys ascend from leaf to leaf, by at least the number of items. A branch has its first leaf's.
    pub key: u64,
    pub body: Body,
}

#[derive(Clone)]
pub(super) enum Body {
    /// Packed items.
    Items(Arc<[u8]>),
    /// One item, whose value is an array or object that is large or has a long name.
    Nested(Arc<Nested>),
    Branch(Arc<Vec<Page>>),
}

#[derive(Clone)]
pub(super) struct Nested {
    /// `None` for an array's element.
    pub name: Option<Box<[u8]>>,
    pub container: Container,
}

impl Nested {
    /// Appends a range of the packed item.
    pub fn write(&self, range: Range<usize>, out: &mut Vec<u8>) {
        let (mut name_len, mut header, mut start) = (Vec::new(), Vec::new(), 0);
        if let Some(name) = &self.name {
            put_varint(name.len() as u64, &mut name_len);
        }
        self.container.header().write(&mut header);
        for part in [&name_len, self.name.as_deref().unwrap_or_default(), &header] {
            out.extend_from_slice(&part[intersect(&range, start, part.len())]);
            start += part.len();
        }
        let content = intersect(&range, start, self.container.content_bytes());
        self.container.write_content(content, out);
    }
}

/// The content of a page that is not a branch.
#[derive(Clone, Copy)]
pub(super) enum Leaf<'p> {
    Items(&'p [u8]),
    Nested(&'p [u8], &'p Container),
}

impl Page {
    pub fn from_items(items: &[u8], count: usize) -> Page {
        Page {
            count: count as u32,
            bytes: items.len() as u32,
            heap_bytes: round_up_to_size_class(ARC_BYTES + items.len()),
            key: 0,
            body: Body::Items(items.into()),
        }
    }

    pub fn from_nested(nested: Nested) -> Page {
        Page::summarized(Body::Nested(Arc::new(nested)))
    }

    /// A tree of consecutive pages.
    pub fn from_pages(mut pages: Vec<Page>) -> Page {
        while pages.len() > 1 {
            pages = group(pages);
        }
        pages.pop().unwrap_or_default()
    }

    fn summarized(body: Body) -> Page {
        let mut page = Page {
            count: 0,
            bytes: 0,
            heap_bytes: 0,
            key: 0,
            body,
        };
        page.summarize();
        page
    }

    /// Updates the totals after a change of the body. They count no spare capacity, which copying on write alters.
    pub fn summarize(&mut self) {
        match &self.body {
            Body::Items(_) => {}
            Body::Nested(nested) => {
                let name = nested.name.as_deref();
                let bytes = name.map_or(0, encoded_string_len) + nested.container.packed_len();
                (self.count, self.bytes) = (1, bytes as u32);
                self.heap_bytes = round_up_to_size_class(ARC_BYTES + size_of::<Nested>())
                    + name.map_or(0, |name| round_up_to_size_class(name.len()))
                    + nested.container.heap_bytes();
            }
            Body::Branch(pages) => {
                (self.count, self.bytes) = (0, 0);
                self.heap_bytes = ARC_BYTES + size_of::<Vec<Page>>() + size_of_val(&pages[..]);
                for page in pages.iter() {
                    self.count += page.count;
                    self.bytes += page.bytes;
                    self.heap_bytes += page.heap_bytes;
                }
                self.key = pages.first().map_or(0, |first| first.key);
            }
        }
    }

    #[inline]
    pub fn count(&self) -> usize {
        self.count as usize
    }

    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes as usize
    }

    #[inline]
    pub fn heap_bytes(&self) -> usize {
        self.heap_bytes
    }

    /// # Panics
    /// The page is a branch.
    #[inline]
    pub fn leaf(&self) -> Leaf<'_> {
        match &self.body {
            Body::Items(items) => Leaf::Items(items),
            Body::Nested(nested) => Leaf::Nested(
                nested.name.as_deref().unwrap_or_default(),
                &nested.container,
            ),
            Body::Branch(_) => unreachable!("a branch is no leaf"),
        }
    }

    /// The leaf with the item at `position`, which must exist, and the item's position within it.
    #[inline]
    pub fn find(&self, mut position: usize) -> (&Page, usize) {
        let mut page = self;
        while let Body::Branch(pages) = &page.body {
            page = &pages[locate(pages, &mut position)];
        }
        (page, position)
    }

    /// The leaf with this key, which must exist, and the position of its first item.
    #[inline]
    pub fn find_key(&self, key: u64) -> (&Page, usize) {
        let (mut page, mut position) = (self, 0);
        while let Body::Branch(pages) = &page.body {
            page = &pages[0];
            for next in pages[1..].iter().take_while(|next| next.key <= key) {
                position += page.count();
                page = next;
            }
        }
        (page, position)
    }

    /// Passes `change` the result of [`Page::find`]. It may alter the leaf, or return the leaves that replace it.
    pub fn update(
        &mut self,
        position: usize,
        change: impl FnOnce(&mut Page, usize) -> Option<Vec<Page>>,
    ) {
        if let Some(pages) = self.update_below(position, change) {
            *self = Page::from_pages(pages);
        }
        self.lift_only_child();
    }

    fn update_below(
        &mut self,
        mut position: usize,
        change: impl FnOnce(&mut Page, usize) -> Option<Vec<Page>>,
    ) -> Option<Vec<Page>> {
        let Body::Branch(pages) = &mut self.body else {
            return change(self, position);
        };
        let pages = Arc::make_mut(pages);
        let index = locate(pages, &mut position);
        if let Some(replacements) = pages[index].update_below(position, change) {
            pages.reserve_exact(replacements.len().saturating_sub(1));
            pages.splice(index..=index, replacements);
            if !(1..=BRANCH_PAGES_MAX).contains(&pages.len()) {
                return Some(group(std::mem::take(pages)));
            }
        }
        self.summarize();
        None
    }

    /// Removes a non-empty range of the items. O(log n), as many pages are freed on another thread.
    pub fn remove(&mut self, range: Range<usize>, is_object: bool) {
        match range.len() == self.count() {
            true => std::mem::take(self).release(),
            false => self.remove_some(range, is_object),
        }
        self.lift_only_child();
    }

    fn remove_some(&mut self, range: Range<usize>, is_object: bool) {
        match &mut self.body {
            Body::Nested(_) => unreachable!("a page with one item is removed whole"),
            Body::Items(items) => {
                let start = packed::items_len(items, range.start, is_object);
                let end = start + packed::items_len(&items[start..], range.len(), is_object);
                let kept = [&items[..start], &items[end..]].concat();
                *self = Page {
                    key: self.key,
                    ..Page::from_items(&kept, self.count() - range.len())
                };
            }
            Body::Branch(pages) => {
                let (pages, mut start) = (Arc::make_mut(pages), 0);
                let is_covered = |page: &mut Page| {
                    let count = page.count();
                    let within = intersect(&range, start, count);
                    start += count;
                    if !within.is_empty() && within.len() < count {
                        page.remove_some(within.clone(), is_object);
                    }
                    within.len() == count
                };
                pages.extract_if(.., is_covered).for_each(Page::release);
                self.summarize();
            }
        }
    }

    fn lift_only_child(&mut self) {
        while let Body::Branch(pages) = &self.body
            && let [only] = &pages[..]
        {
            *self = only.clone();
        }
    }

    /// Drops the page, on another thread if there are many below it.
    pub fn release(self) {
        if self.heap_bytes > INLINE_FREE_ELEMENTS_MAX * JSON_PAGE_BYTES_MAX {
            discard(self);
        }
    }

    /// Appends a range of the packed items.
    pub fn write(&self, range: Range<usize>, out: &mut Vec<u8>) {
        match &self.body {
            _ if range.is_empty() => {}
            Body::Items(items) => out.extend_from_slice(&items[range]),
            Body::Nested(nested) => nested.write(range, out),
            Body::Branch(pages) => {
                let mut start = 0;
                for page in pages.iter() {
                    page.write(intersect(&range, start, page.bytes()), out);
                    start += page.bytes();
                }
            }
        }
    }

    /// Defragments the leaves that overlap a range of the packed items, unless a snapshot shares them.
    pub fn defrag(&mut self, range: Range<usize>, relocator: &mut Relocator<'_>) {
        let bytes = self.bytes();
        match &mut self.body {
            _ if range.is_empty() => {}
            Body::Items(items) => {
                let is_due = range.start == 0 && Arc::strong_count(items) == 1;
                if is_due && relocator.should_move(items.as_ptr(), self.heap_bytes) {
                    *items = items[..].into();
                }
            }
            Body::Nested(nested) => {
                if let Some(Nested { container, .. }) = Arc::get_mut(nested) {
                    let len = container.content_bytes();
                    container.defrag_range(intersect(&range, bytes - len, len), relocator);
                }
            }
            Body::Branch(pages) => {
                let mut start = 0;
                for page in Arc::get_mut(pages).into_iter().flatten() {
                    page.defrag(intersect(&range, start, page.bytes()), relocator);
                    start += page.bytes();
                }
            }
        }
    }
}

/// A tree without items. It allocates nothing.
impl Default for Page {
    fn default() -> Page {
        Page::summarized(Body::Items(Arc::default()))
    }
}

/// The part of `range` within the `len` units from `start`, relative to `start`.
fn intersect(range: &Range<usize>, start: usize, len: usize) -> Range<usize> {
    let relative = |offset: usize| offset.saturating_sub(start).min(len);
    relative(range.start)..relative(range.end)
}

/// The index of the page with the item at `position`, which becomes relative to that page.
#[inline]
fn locate(pages: &[Page], position: &mut usize) -> usize {
    let mut index = 0;
    while *position >= pages[index].count() {
        *position -= pages[index].count();
        index += 1;
    }
    index
}

/// Divides pages evenly among the fewest branches.
fn group(pages: Vec<Page>) -> Vec<Page> {
    let branch_count = pages.len().div_ceil(BRANCH_PAGES_MAX);
    let mut pages = pages.into_iter();
    let branches = (1..=branch_count).rev().map(|remaining| {
        let size = pages.len().div_ceil(remaining);
        let children = pages.by_ref().take(size).collect();
        Page::summarized(Body::Branch(Arc::new(children)))
    });
    branches.collect()
}
