//! One node of a large list, like a quicklist node in Redis.

use crate::data::value::Relocator;
use crate::rt::memory::round_up_to_size_class;

use super::elements::{self, ElementBuffer, End};

/// A node's capacity, unless its only element is longer. A larger node moves more bytes per insertion or removal; a
/// smaller one means more nodes to walk per lookup.
pub const LIST_NODE_BYTES: usize = 2048;

/// Packed list elements (see `elements.rs`) with spare capacity at both ends, so that pushes and pops move no other
/// element.
#[derive(Debug, Clone, Default)]
pub struct ListNode {
    memory: Vec<u8>,
    /// The elements occupy `memory[start..]`.
    start: u32,
    count: u32,
}

impl ListNode {
    /// An empty node for pushes at `end`, with a capacity of at least `needed` bytes.
    pub fn new(end: End, needed: usize) -> Self {
        let capacity = needed.max(LIST_NODE_BYTES);
        let mut memory = Vec::with_capacity(capacity);
        if end == End::Front {
            memory.resize(capacity, 0);
        }
        ListNode {
            start: memory.len() as u32,
            memory,
            count: 0,
        }
    }

    /// Whether `needed` more bytes fit at `end` without moving any element.
    #[inline]
    pub fn fits_at(&self, end: End, needed: usize) -> bool {
        match end {
            End::Front => self.start as usize >= needed,
            End::Back => self.memory.capacity() - self.memory.len() >= needed,
        }
    }

    /// The unused capacity at both ends together.
    #[inline]
    pub fn free_bytes(&self) -> usize {
        self.memory.capacity() - self.bytes().len()
    }

    /// Splits off the elements from `index` on.
    pub fn split_off(&mut self, index: usize) -> ListNode {
        let offset = elements::offset_of(self, index);
        let mut tail = ListNode::new(End::Back, self.bytes().len() - offset);
        tail.splice(0, 0, [&self.bytes()[offset..]]);
        tail.set_count(self.count() - index);
        self.splice(offset, self.bytes().len() - offset, []);
        self.set_count(index);
        tail
    }

    /// The allocated size.
    #[inline]
    pub fn heap_bytes(&self) -> usize {
        round_up_to_size_class(self.memory.capacity())
    }

    pub fn defrag(&mut self, relocator: &mut Relocator<'_>) {
        relocator.relocate_vec(&mut self.memory);
    }

    /// Releases the excess capacity that remains after an oversized element was removed or shortened.
    #[cold]
    fn shrink(&mut self) {
        let bytes = self.bytes();
        let mut memory = Vec::with_capacity(bytes.len().max(LIST_NODE_BYTES));
        memory.extend_from_slice(bytes);
        (self.memory, self.start) = (memory, 0);
    }
}

impl ElementBuffer for ListNode {
    #[inline]
    fn bytes(&self) -> &[u8] {
        &self.memory[self.start as usize..]
    }

    #[inline]
    fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.start as usize..]
    }

    #[inline]
    fn splice<const N: usize>(&mut self, offset: usize, removed: usize, parts: [&[u8]; N]) {
        let inserted: usize = parts.iter().map(|part| part.len()).sum();
        let mut to = self.start as usize + offset;
        if offset == 0 && inserted <= to + removed {
            to = to + removed - inserted;
            self.start = to as u32;
        } else {
            if self.start > 0 && self.memory.len() + inserted > self.memory.capacity() + removed {
                self.memory.drain(..self.start as usize);
                self.start = 0;
                to = offset;
            }
            let (tail, len) = (to + removed, self.memory.len());
            if inserted > removed {
                self.memory.reserve_exact(inserted - removed);
                self.memory.resize(len + inserted - removed, 0);
            }
            if tail < len && inserted != removed {
                self.memory.copy_within(tail..len, to + inserted);
            }
            self.memory.truncate(len + inserted - removed);
        }
        for part in parts {
            self.memory[to..to + part.len()].copy_from_slice(part);
            to += part.len();
        }
        if self.memory.capacity() > 2 * LIST_NODE_BYTES.max(self.bytes().len()) {
            self.shrink();
        }
    }

    #[inline]
    fn count(&self) -> usize {
        self.count as usize
    }

    #[inline]
    fn set_count(&mut self, count: usize) {
        self.count = count as u32;
    }
}
