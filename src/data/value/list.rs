//! The Redis list type. A small list is *packed*: its elements are stored back to back in one allocation (a block). A
//! large list is a deque of packed nodes, like Redis' quicklist. This is independent of the encoding that
//! `OBJECT ENCODING` reports.

mod patch;
mod reversal;

use std::ops::Range;

use crate::base::limits::INLINE_FREE_ELEMENTS_MAX;
use crate::rt::discard;
use crate::rt::memory::round_up_to_size_class;

use super::encoding::EncodingLimits;
use super::field::{put_count, put_field};
use super::packed::elements::{self, ElementBuffer, End, element_bytes};
use super::packed::{Block, CollectionPtr, Either, LIST_NODE_BYTES, ListNode, View, ViewMut};
use super::parts::{Indivisible, Pages, ValueSnapshot};
use super::recording;
use super::type_tag::TYPE_LIST;
use super::undo::Edit;
use super::{Relocator, Text, Value, ValueVariant};

/// The size limit of a packed list, so that its block with the header takes at most 8 KB, as in Redis.
const PACKED_BYTES_MAX: usize = 8192 - Block::HEADER_BYTES;

/// A sequence of byte strings. O(1) at both ends, O(number of nodes) to reach an index.
#[derive(Debug, Clone)]
pub struct List(CollectionPtr<LargeList>);

/// A list too large for one block. No node is empty.
#[derive(Debug, Clone)]
struct LargeList {
    nodes: Pages<ListNode>,
    len: usize,
    /// The encoded size of all elements.
    packed_bytes: usize,
    /// The bytes allocated for the nodes.
    node_bytes: usize,
    /// Whether `OBJECT ENCODING` reports `quicklist` rather than `listpack`.
    reports_quicklist: bool,
}

/// Block flag: `OBJECT ENCODING` reports `quicklist`. See [`List::update_encoding`].
const FLAG_QUICKLIST: u8 = 1;

/// Whether another element of `len` bytes fits in the block.
#[inline]
fn element_fits(block: &Block, len: usize) -> bool {
    block.bytes().len() + element_bytes(len) <= PACKED_BYTES_MAX
}

impl Default for List {
    fn default() -> Self {
        List(CollectionPtr::packed(Block::new(0)))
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
        recording::record(self, |_| Edit::Pushed(end));
        match self.0.view_mut() {
            ViewMut::Packed(block) if element_fits(block, bytes.len()) => {
                elements::push(block, end, bytes);
            }
            _ => self.ensure_large_list().push(end, bytes),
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
        let element = match self.0.view_mut() {
            ViewMut::Packed(block) => elements::pop(block, end, Text::from_bytes),
            ViewMut::Large(large) => {
                let element = large.pop(end);
                self.repack();
                element
            }
        }?;
        recording::record(self, |_| Edit::Popped(end, element.clone()));
        Some(element)
    }

    /// The element at `index`.
    pub fn get(&self, index: usize) -> Option<&[u8]> {
        match self.0.view() {
            View::Packed(block) => elements::get(block, index),
            View::Large(large) => {
                let (node_index, offset) = large.locate(index)?;
                elements::get(&large.nodes[node_index], offset)
            }
        }
    }

    /// Replaces the element at `index`. Returns whether it exists.
    pub fn set(&mut self, index: usize, bytes: &[u8]) -> bool {
        if index >= self.len() {
            return false;
        }
        recording::record(self, |list| reversal::splice(index, 1, list.get(index)));
        let is_set = match self.0.view_mut() {
            ViewMut::Packed(block) => {
                let free_bytes = PACKED_BYTES_MAX - block.bytes().len();
                elements::set(block, index, bytes, free_bytes)
            }
            ViewMut::Large(_) => false,
        };
        if !is_set {
            self.ensure_large_list().set(index, bytes);
        }
        true
    }

    /// Inserts an element before the one at `index`, or appends it if `index == len()`.
    pub fn insert(&mut self, index: usize, bytes: &[u8]) {
        recording::record(self, |list| {
            reversal::splice(index.min(list.len()), 1, None)
        });
        match self.0.view_mut() {
            ViewMut::Packed(block) if element_fits(block, bytes.len()) => {
                elements::insert(block, index, bytes);
            }
            _ => self.ensure_large_list().insert(index, bytes),
        }
    }

    /// Removes up to `limit` elements equal to `bytes`, from the back if `backward`. Returns how many were removed.
    /// O(n).
    pub fn remove_equal(&mut self, bytes: &[u8], limit: usize, backward: bool) -> usize {
        let from = if backward { End::Back } else { End::Front };
        let is_recorded = recording::is_recorded(self);
        match self.0.view_mut() {
            ViewMut::Packed(block) if is_recorded => {
                reversal::remove_equal(block, 0, (bytes, limit, from))
            }
            ViewMut::Packed(block) => elements::remove_equal(block, bytes, limit, from),
            ViewMut::Large(large) => {
                let removed = large.remove_equal((bytes, limit, from), is_recorded);
                self.repack();
                removed
            }
        }
    }

    /// Keeps only the elements `start..end`. O(number of nodes).
    pub fn trim(&mut self, start: usize, end: usize) {
        let end = end.min(self.len());
        let start = start.min(end);
        for removed in [end..self.len(), 0..start] {
            if !removed.is_empty() {
                recording::record(self, |list| {
                    reversal::splice(removed.start, 0, list.range(removed.start, removed.end))
                });
            }
        }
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
                let nodes = large.nodes.iter();
                Either::Large(nodes.flat_map(|node| elements::iter(node)))
            }
        }
    }

    /// The elements `start..end`.
    pub fn range(&self, start: usize, end: usize) -> impl Iterator<Item = &[u8]> {
        let elements = match self.0.view() {
            View::Packed(block) => Either::Packed(elements::iter_from(block, start)),
            View::Large(large) => {
                let (node_index, offset) = large.locate(start).unwrap_or((large.nodes.len(), 0));
                let mut nodes = large.nodes.range(node_index..);
                let first = nodes.next().map(|first| elements::iter_from(first, offset));
                let rest = nodes.flat_map(elements::iter);
                Either::Large(first.into_iter().flatten().chain(rest))
            }
        };
        elements.take(end.saturating_sub(start))
    }

    /// Updates the encoding that `OBJECT ENCODING` reports. Call after every command that changes the list. O(1).
    #[inline]
    pub fn update_encoding(&mut self, limits: &EncodingLimits) {
        let (len, bytes) = match self.0.view() {
            View::Packed(block) => (block.count(), block.bytes().len()),
            View::Large(large) => (large.len, large.packed_bytes),
        };
        let was_quicklist = self.reports_quicklist();
        let reports_quicklist = match was_quicklist {
            false => limits.exceeds_list_listpack_limit(len, bytes),
            true => !limits.can_list_revert_to_listpack(len, bytes),
        };
        if reports_quicklist != was_quicklist {
            self.set_reports_quicklist(reports_quicklist);
        }
    }

    #[inline]
    fn reports_quicklist(&self) -> bool {
        match self.0.view() {
            View::Packed(block) => block.flags() & FLAG_QUICKLIST != 0,
            View::Large(large) => large.reports_quicklist,
        }
    }

    fn set_reports_quicklist(&mut self, quicklist: bool) {
        match self.0.view_mut() {
            ViewMut::Packed(block) => block.set_flags(quicklist as u8 * FLAG_QUICKLIST),
            ViewMut::Large(large) => large.reports_quicklist = quicklist,
        }
    }

    pub(super) fn encoding(&self) -> &'static str {
        match self.reports_quicklist() {
            true => "quicklist",
            false => "listpack",
        }
    }

    fn serialize_header(&self, out: &mut Vec<u8>) {
        out.push(self.reports_quicklist() as u8);
        put_count(self.len(), out);
    }

    pub(super) fn serialize(&self, out: &mut Vec<u8>) {
        self.serialize_header(out);
        for element in self.iter() {
            put_field(element, out);
        }
    }

    pub(super) fn with_serialized_flags(mut self, flags: u8) -> List {
        self.set_reports_quicklist(flags != 0);
        self
    }

    /// Returns the list as a `LargeList`, converting it first if it is packed.
    #[inline]
    fn ensure_large_list(&mut self) -> &mut LargeList {
        if let View::Packed(block) = self.0.view() {
            let mut large = LargeList::new(self.reports_quicklist());
            elements::iter(block).for_each(|element| large.push(End::Back, element));
            self.0 = CollectionPtr::large(large);
        }
        match self.0.view_mut() {
            ViewMut::Large(large) => large,
            ViewMut::Packed(_) => unreachable!("converted to the large form above"),
        }
    }

    /// Converts back to the packed form once at most one node is left and the elements take at most half the packed
    /// size limit. This hysteresis avoids converting back and forth.
    #[inline]
    fn repack(&mut self) {
        let View::Large(large) = self.0.view() else {
            return;
        };
        if large.nodes.len() <= 1 && large.packed_bytes <= PACKED_BYTES_MAX / 2 {
            let mut block = Block::new(large.reports_quicklist as u8 * FLAG_QUICKLIST);
            if let Some(node) = large.nodes.front() {
                elements::append(&mut block, node);
            }
            self.0 = CollectionPtr::packed(block);
        }
    }
}

impl LargeList {
    fn new(reports_quicklist: bool) -> Self {
        LargeList {
            nodes: Pages::default(),
            len: 0,
            packed_bytes: 0,
            node_bytes: 0,
            reports_quicklist,
        }
    }

    /// Applies `change` to a node, and updates the list's element and byte counts.
    #[inline]
    fn update_node<R>(&mut self, node_index: usize, change: impl FnOnce(&mut ListNode) -> R) -> R {
        self.nodes.update(node_index, |node| {
            self.len -= node.count();
            self.packed_bytes -= node.bytes().len();
            self.node_bytes -= node.heap_bytes();
            let result = change(node);
            self.len += node.count();
            self.packed_bytes += node.bytes().len();
            self.node_bytes += node.heap_bytes();
            result
        })
    }

    fn insert_node(&mut self, node_index: usize, node: ListNode) {
        self.len += node.count();
        self.packed_bytes += node.bytes().len();
        self.node_bytes += node.heap_bytes();
        self.nodes.insert(node_index, node);
    }

    /// Subtracts a node that is about to be removed from the list's element and byte counts.
    #[inline]
    fn subtract_node_from_counts(&mut self, node_index: usize) {
        let node = &self.nodes[node_index];
        self.len -= node.count();
        self.packed_bytes -= node.bytes().len();
        self.node_bytes -= node.heap_bytes();
    }

    fn remove_nodes(&mut self, nodes: Range<usize>) {
        for node_index in nodes.clone() {
            self.subtract_node_from_counts(node_index);
        }
        self.nodes.remove_range(nodes);
    }

    #[inline]
    fn push(&mut self, end: End, bytes: &[u8]) {
        let needed = element_bytes(bytes.len());
        let (last, mut node_index) = match end {
            End::Front => (self.nodes.front(), 0),
            End::Back => (self.nodes.back(), self.nodes.len()),
        };
        if !last.is_some_and(|node| node.fits_at(end, needed)) {
            self.insert_node(node_index, ListNode::new(end, needed));
        } else if end == End::Back {
            node_index -= 1;
        }
        self.update_node(node_index, |node| elements::push(node, end, bytes));
    }

    #[inline]
    fn pop(&mut self, end: End) -> Option<Text> {
        let node_index = match end {
            End::Front => 0,
            End::Back => self.nodes.len().checked_sub(1)?,
        };
        let element = self.update_node(node_index, |node| {
            elements::pop(node, end, Text::from_bytes)
        });
        if self.nodes[node_index].count() == 0 {
            self.subtract_node_from_counts(node_index);
            self.nodes.remove(node_index);
        }
        element
    }

    /// Replaces the existing element at `index`.
    fn set(&mut self, index: usize, bytes: &[u8]) {
        let Some((node_index, offset)) = self.locate(index) else {
            return;
        };
        let node = &self.nodes[node_index];
        let free_bytes = match node.count() {
            1 => usize::MAX / 2,
            _ => node.free_bytes(),
        };
        if !self.update_node(node_index, |node| {
            elements::set(node, offset, bytes, free_bytes)
        }) {
            self.update_node(node_index, |node| elements::remove(node, offset));
            self.insert(index, bytes);
        }
    }

    /// Inserts an element before `index`, or at the end. Splits a full node first.
    fn insert(&mut self, index: usize, bytes: &[u8]) {
        let needed = element_bytes(bytes.len());
        let Some((mut node_index, mut offset)) = self.locate(index) else {
            return self.push(End::Back, bytes);
        };
        while self.nodes[node_index].free_bytes() < needed {
            let count = self.nodes[node_index].count();
            if offset == 0 || offset == count {
                // At a node boundary: append to the previous node, or create a new one.
                node_index += usize::from(offset > 0);
                offset = 0;
                if node_index > 0 && self.nodes[node_index - 1].free_bytes() >= needed {
                    node_index -= 1;
                    offset = self.nodes[node_index].count();
                } else {
                    self.insert_node(node_index, ListNode::new(End::Back, needed));
                }
                break;
            }
            let tail = self.update_node(node_index, |node| node.split_off(count / 2));
            self.insert_node(node_index + 1, tail);
            if offset > count / 2 {
                (node_index, offset) = (node_index + 1, offset - count / 2);
            }
        }
        self.update_node(node_index, |node| elements::insert(node, offset, bytes));
    }

    fn remove_equal(
        &mut self,
        (bytes, limit, from): (&[u8], usize, End),
        is_recorded: bool,
    ) -> usize {
        // The elements in the nodes that were visited.
        let mut passed = 0;
        let (mut remaining, node_count) = (limit, self.nodes.len());
        let (mut first_changed, mut last_changed) = (node_count, 0);
        for step in 0..node_count {
            let node_index = match from {
                End::Front => step,
                End::Back => node_count - 1 - step,
            };
            if remaining == 0 {
                break;
            }
            let count = self.nodes[node_index].count();
            let start = match from {
                End::Front => passed,
                End::Back => self.len - passed - count,
            };
            passed += count;
            // A running checkpoint copies each node that is updated.
            if elements::iter(&self.nodes[node_index]).all(|element| element != bytes) {
                continue;
            }
            let removed = self.update_node(node_index, |node| match is_recorded {
                true => reversal::remove_equal(node, start, (bytes, remaining, from)),
                false => elements::remove_equal(node, bytes, remaining, from),
            });
            (remaining, passed) = (remaining - removed, passed - removed);
            first_changed = first_changed.min(node_index);
            last_changed = last_changed.max(node_index);
        }
        if remaining < limit {
            self.compact(first_changed.saturating_sub(1)..node_count.min(last_changed + 2));
        }
        limit - remaining
    }

    /// Keeps the elements `start..end` only.
    fn trim(&mut self, start: usize, end: usize) {
        let last = end.checked_sub(1).filter(|last| start <= *last);
        let ends = (self.locate(start), last.and_then(|last| self.locate(last)));
        let (Some((first, first_offset)), Some((last, last_offset))) = ends else {
            return *self = LargeList::new(self.reports_quicklist);
        };
        self.update_node(last, |node| elements::trim(node, 0, last_offset + 1));
        self.remove_nodes(last + 1..self.nodes.len());
        let count = self.nodes[first].count();
        self.update_node(first, |node| elements::trim(node, first_offset, count));
        self.remove_nodes(0..first);
        self.nodes.shrink_if_sparse();
    }

    /// Returns the index of the node that holds element `index`, and the element's index within that node. Walks from
    /// the nearer end.
    fn locate(&self, index: usize) -> Option<(usize, usize)> {
        if index >= self.len {
            return None;
        }
        if index <= self.len / 2 {
            let mut before = 0;
            for (node_index, node) in self.nodes.iter().enumerate() {
                if index < before + node.count() {
                    return Some((node_index, index - before));
                }
                before += node.count();
            }
        } else {
            let mut end = self.len;
            for (node_index, node) in self.nodes.iter().enumerate().rev() {
                end -= node.count();
                if index >= end {
                    return Some((node_index, index - end));
                }
            }
        }
        None
    }

    /// Among `nodes`, drops the empty ones and merges small neighbours, so that a lookup by index walks fewer nodes.
    fn compact(&mut self, nodes: Range<usize>) {
        let mut last_kept: Option<usize> = None;
        for node_index in nodes.clone() {
            let bytes_of = |index: usize| self.nodes[index].bytes().len();
            let fits = |last: &usize| bytes_of(*last) + bytes_of(node_index) <= LIST_NODE_BYTES / 2;
            if self.nodes[node_index].count() > 0 {
                let Some(last) = last_kept.filter(fits) else {
                    last_kept = Some(node_index);
                    continue;
                };
                let node = self.update_node(node_index, std::mem::take);
                self.update_node(last, |last| elements::append(last, &node));
            }
            self.subtract_node_from_counts(node_index);
        }
        self.nodes.remove_matching(nodes, |node| node.count() == 0);
        self.nodes.shrink_if_sparse();
    }
}

impl Drop for LargeList {
    /// Frees a list with many nodes on a background thread.
    fn drop(&mut self) {
        if self.nodes.len() > INLINE_FREE_ELEMENTS_MAX {
            discard(std::mem::take(&mut self.nodes));
        }
    }
}

impl ValueVariant for List {
    fn add_to_snapshot(&mut self, snapshot: &mut ValueSnapshot) -> Result<(), Indivisible> {
        snapshot.literal().push(TYPE_LIST);
        self.serialize_header(snapshot.literal());
        let ViewMut::Large(large) = self.0.view_mut() else {
            return Err(Indivisible);
        };
        large
            .nodes
            .add_to_snapshot(snapshot, large.node_bytes, |node, out| {
                elements::iter(node).for_each(|element| put_field(element, out));
            })
    }

    fn defrag(&mut self, cursor: usize, relocator: &mut Relocator<'_>) -> Option<usize> {
        let large = self.0.defrag(cursor, relocator)?;
        relocator.step(cursor, large.nodes.len(), |relocator, index| {
            large.nodes.relocate(|nodes| nodes[index].defrag(relocator));
        })
    }

    fn into_value(self) -> Value {
        Value::List(self)
    }

    fn heap_bytes(&self) -> usize {
        match self.0.view() {
            View::Packed(block) => block.heap_bytes(),
            View::Large(large) => {
                let deque_bytes = large.nodes.capacity() * size_of::<ListNode>();
                CollectionPtr::<LargeList>::LARGE_BOX_BYTES
                    + round_up_to_size_class(deque_bytes)
                    + large.node_bytes
            }
        }
    }
}

#[cfg(test)]
#[path = "list_tests.rs"]
mod tests;
