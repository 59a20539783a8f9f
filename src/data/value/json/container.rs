//! A large array or object: its items in a tree of pages (`pages.rs`), and an object's index of names (`names.rs`).

use std::ops::Range;
use std::sync::Arc;

use crate::base::limits::{
    DEFRAG_STEP_BYTES, INLINE_FREE_ELEMENTS_MAX, JSON_PACKED_BYTES_MAX, JSON_PAGE_BYTES_MAX,
    JSON_PAGE_ITEMS_MAX,
};
use crate::data::value::Relocator;
use crate::rt::discard;

use super::Node;
use super::edit::{self, Edit};
use super::names::{self, NameIndex};
use super::packed::{self, Header};
use super::pages::{Body, Leaf, Nested, Page};

/// Cloning takes O(1), and shares all pages.
#[derive(Clone, Default)]
pub(super) struct Container {
    pages: Page,
    /// `None` for an array.
    names: Option<NameIndex>,
}

impl Container {
    fn from_packed(header: Header, items: &[u8]) -> Container {
        let mut container = Container {
            pages: Page::default(),
            names: header.is_object.then(NameIndex::default),
        };
        container.append(items, header.count);
        container
    }

    #[inline]
    pub fn is_object(&self) -> bool {
        self.names.is_some()
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.pages.count()
    }

    /// The packed size of the items.
    #[inline]
    pub fn content_bytes(&self) -> usize {
        self.pages.bytes()
    }

    pub fn header(&self) -> Header {
        Header {
            is_object: self.is_object(),
            content_bytes: self.content_bytes(),
            count: self.len(),
        }
    }

    pub fn packed_len(&self) -> usize {
        self.header().encoded_len() + self.content_bytes()
    }

    #[inline]
    pub fn heap_bytes(&self) -> usize {
        self.pages.heap_bytes() + usize::from(self.is_object()) * self.len() * names::ENTRY_BYTES
    }

    /// Appends a range of the packed items.
    pub fn write_content(&self, range: Range<usize>, out: &mut Vec<u8>) {
        self.pages.write(range, out);
    }

    /// The leaf with the item at `position`, the number of its items, and how many of them precede that one.
    #[inline]
    pub fn leaf_at(&self, position: usize) -> Option<(Leaf<'_>, usize, usize)> {
        let (page, skipped) = (position < self.len()).then(|| self.pages.find(position))?;
        Some((page.leaf(), page.count(), skipped))
    }

    pub fn member(&self, name: &[u8]) -> Option<(usize, Node<'_>)> {
        self.names.as_ref()?.candidates(name).find_map(|key| {
            let (page, first) = self.pages.find_key(key);
            match page.leaf() {
                Leaf::Nested(other, nested) => {
                    (other == name).then(|| (first, Node::from_container(nested)))
                }
                Leaf::Items(members) => packed::find_member(members, name)
                    .map(|(position, value)| (first + position, Node::from_packed(value))),
            }
        })
    }

    /// Applies an edit to the child at `position`, or to the value at `location` below it.
    pub fn apply_to_child(&mut self, position: usize, location: &[u32], edit: &Edit<'_>) {
        let (is_object, names) = (self.is_object(), &mut self.names);
        self.pages.update(position, |page, position| {
            let items = match &mut page.body {
                Body::Items(items) => {
                    let (offset, _) = packed::find_value(items, position, is_object);
                    let is_done = Arc::get_mut(items)
                        .is_some_and(|items| edit::overwrite(&mut items[offset..], location, edit));
                    let mut items = (!is_done).then(|| items.to_vec())?;
                    edit::apply_packed(&mut items, offset, location, edit);
                    items
                }
                Body::Nested(nested) => {
                    let item = apply_to_nested(Arc::make_mut(nested), location, edit);
                    page.summarize();
                    item?
                }
                Body::Branch(_) => unreachable!("only leaves are updated"),
            };
            let mut pages = paginate(&items, page.count(), is_object, Fill::Even);
            assign_keys(&mut pages, page.key);
            if let (Some(names), [_, moved @ ..]) = (names, &pages[..]) {
                for_each_name(moved, |name, key| {
                    names.remove(name, page.key);
                    names.insert(name, key);
                });
            }
            Some(pages)
        });
    }

    /// Adds `count` packed items at the end.
    pub fn append(&mut self, items: &[u8], count: usize) {
        let (is_object, len) = (self.is_object(), self.len());
        let to_pages = |items: &[u8], count: usize, first_key: u64| {
            let mut pages = paginate(items, count, is_object, Fill::Full);
            assign_keys(&mut pages, first_key);
            pages
        };
        let Some(last) = len.checked_sub(1) else {
            let pages = to_pages(items, count, 0);
            self.index_names(&pages, 0);
            return self.pages = Page::from_pages(pages);
        };
        let (page, _) = self.pages.find(last);
        let (pages, indexed_count) = match page.leaf() {
            Leaf::Items(old) if page.count() < JSON_PAGE_ITEMS_MAX && is_small(page) => {
                let joined = [old, items].concat();
                let pages = to_pages(&joined, page.count() + count, page.key);
                (pages, page.count())
            }
            _ => (to_pages(items, count, page.key + page.count() as u64), 0),
        };
        self.index_names(&pages, indexed_count);
        self.pages.update(last, |page, _| {
            let kept = (indexed_count == 0).then(|| page.clone());
            Some(kept.into_iter().chain(pages).collect())
        });
    }

    /// Adds the members of `pages` to the index, but for the first `indexed_count`, which are in the first page.
    fn index_names(&mut self, pages: &[Page], mut indexed_count: usize) {
        if let Some(names) = &mut self.names {
            for_each_name(pages, |name, key| match indexed_count.checked_sub(1) {
                Some(remaining) => indexed_count = remaining,
                None => names.insert(name, key),
            });
        }
    }

    /// Inserts `count` packed elements before the one at `position`.
    fn insert(&mut self, position: usize, elements: &[u8], count: usize) {
        assert!(!self.is_object(), "members are added at the end");
        self.pages.update(position, |page, position| {
            Some(match page.leaf() {
                Leaf::Items(old) if is_small(page) => {
                    let (before, after) = old.split_at(packed::items_len(old, position, false));
                    let joined = [before, elements, after].concat();
                    paginate(&joined, page.count() + count, false, Fill::Even)
                }
                _ => {
                    let mut pages = paginate(elements, count, false, Fill::Full);
                    pages.push(page.clone());
                    pages
                }
            })
        });
    }

    fn remove(&mut self, range: Range<usize>) {
        let is_object = self.is_object();
        if range.len() == self.len() {
            return *self = Container::from_packed(Header::empty(is_object), &[]);
        }
        if let Some(names) = &mut self.names {
            for position in range.clone() {
                let (page, position) = self.pages.find(position);
                let name = match page.leaf() {
                    Leaf::Nested(name, _) => Some(name),
                    Leaf::Items(members) => {
                        let mut rest = &members[packed::items_len(members, position, true)..];
                        packed::take_item(&mut rest, true).map(|(name, _)| name)
                    }
                };
                names.remove(name.expect("the page has the member"), page.key);
            }
        }
        self.pages.remove(range, is_object);
    }

    /// Runs a step of defragmentation. The cursor is an offset in the packed items.
    pub fn defrag(&mut self, cursor: usize, relocator: &mut Relocator<'_>) -> Option<usize> {
        let end = cursor + DEFRAG_STEP_BYTES;
        self.defrag_range(cursor..end, relocator);
        (end < self.content_bytes()).then_some(end)
    }

    pub fn defrag_range(&mut self, range: Range<usize>, relocator: &mut Relocator<'_>) {
        self.pages.defrag(range, relocator);
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        if self.len() > INLINE_FREE_ELEMENTS_MAX
            && let Some(names) = self.names.take()
        {
            discard(names);
        }
        std::mem::take(&mut self.pages).release();
    }
}

/// Applies an edit to a nested container. Returns the packed item that takes its place, if it is replaced or has
/// become small.
fn apply_to_nested(nested: &mut Nested, location: &[u32], edit: &Edit<'_>) -> Option<Vec<u8>> {
    let container = &mut nested.container;
    match (location, edit) {
        ([position, below @ ..], _) => container.apply_to_child(*position as usize, below, edit),
        ([], Edit::Splice(removed, added)) => {
            if !removed.is_empty() {
                container.remove(removed.clone());
            }
            match added.count {
                0 => {}
                count if removed.start == container.len() => container.append(&added.bytes, count),
                count => container.insert(removed.start, &added.bytes, count),
            }
        }
        ([], Edit::Replace(value)) => {
            let mut item = Vec::new();
            if let Some(name) = &nested.name {
                packed::put_name(name, &mut item);
            }
            item.extend_from_slice(value);
            return Some(item);
        }
    }
    let is_small = container.content_bytes() <= JSON_PACKED_BYTES_MAX / 2;
    (is_small && !nested.name.as_deref().is_some_and(is_long)).then(|| {
        let mut item = Vec::new();
        nested.write(0..usize::MAX, &mut item);
        item
    })
}

/// Whether edits within a member's value should not have to copy its name.
fn is_long(name: &[u8]) -> bool {
    name.len() > JSON_PAGE_BYTES_MAX
}

/// Whether more items may join the page's. A larger page has only one.
fn is_small(page: &Page) -> bool {
    page.bytes() <= JSON_PAGE_BYTES_MAX
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fill {
    /// Each page takes as many items as fit.
    Full,
    /// Items that just exceed a page are halved, to leave room for insertions at the same place.
    Even,
}

/// Divides `count` packed items into leaves.
fn paginate(items: &[u8], count: usize, is_object: bool, fill: Fill) -> Vec<Page> {
    let (mut bytes_max, mut count_max) = (JSON_PAGE_BYTES_MAX, JSON_PAGE_ITEMS_MAX);
    if items.len() <= bytes_max && count <= count_max {
        return Vec::from_iter((count > 0).then(|| Page::from_items(items, count)));
    }
    if fill == Fill::Even && items.len() < 2 * bytes_max && count < 2 * count_max {
        (bytes_max, count_max) = (bytes_max * 2 / 3, count_max * 2 / 3);
    }
    let (mut pages, mut rest) = (Vec::new(), items);
    // The items from `start` to the current one are not in a page yet.
    let (mut start, mut pending_count) = (0, 0);
    loop {
        let offset = items.len() - rest.len();
        let item = packed::take_item(&mut rest, is_object);
        let end = items.len() - rest.len();
        let is_full = pending_count == count_max || end - start > bytes_max;
        if pending_count > 0 && (is_full || item.is_none()) {
            pages.push(Page::from_items(&items[start..offset], pending_count));
            (start, pending_count) = (offset, 0);
        }
        let Some((name, value)) = item else {
            return pages;
        };
        let is_large = value.len() > JSON_PACKED_BYTES_MAX || is_long(name);
        match Header::read(value).filter(|_| is_large) {
            None => pending_count += 1,
            Some((header, items)) => {
                pages.push(Page::from_nested(Nested {
                    name: is_object.then(|| name.into()),
                    container: Container::from_packed(header, items),
                }));
                start = end;
            }
        }
    }
}

fn assign_keys(leaves: &mut [Page], mut key: u64) {
    for leaf in leaves {
        leaf.key = key;
        key += leaf.count() as u64;
    }
}

/// Visits the name of each member in an object's `leaves`, with its leaf's key.
fn for_each_name(leaves: &[Page], mut visit: impl FnMut(&[u8], u64)) {
    for page in leaves {
        match page.leaf() {
            Leaf::Nested(name, _) => visit(name, page.key),
            Leaf::Items(mut members) => {
                while let Some((name, _)) = packed::take_item(&mut members, true) {
                    visit(name, page.key);
                }
            }
        }
    }
}
