//! Moves a value's allocations out of sparsely used allocator pages. A large collection is visited in bounded steps.
//! Every allocation keeps its size, so a value's content, order and memory figure stay the same.

use std::mem::MaybeUninit;

use crate::base::limits::{DEFRAG_ALLOCATION_BYTES_MAX, DEFRAG_STEP_BYTES};

/// The number of members, nodes or blocks that one step visits.
pub(super) const STEP_ITEMS: usize = 64;

/// Decides which allocations to move, and counts them.
pub struct Relocator<'s> {
    is_sparse: &'s dyn Fn(*const u8) -> bool,
    /// The allocations that were moved, and those that were checked and left.
    pub hits: u64,
    pub misses: u64,
    pub moved_bytes: usize,
}

impl<'s> Relocator<'s> {
    /// `is_sparse` tells whether an address is in a sparsely used page.
    pub fn new(is_sparse: &'s dyn Fn(*const u8) -> bool) -> Self {
        Relocator {
            is_sparse,
            hits: 0,
            misses: 0,
            moved_bytes: 0,
        }
    }

    /// Whether the caller is to move the allocation of `bytes` at `address`.
    pub fn should_move<T>(&mut self, address: *const T, bytes: usize) -> bool {
        let is_movable = (1..=DEFRAG_ALLOCATION_BYTES_MAX).contains(&bytes);
        let moves = is_movable && (self.is_sparse)(address.cast());
        self.hits += u64::from(moves);
        self.misses += u64::from(is_movable && !moves);
        self.moved_bytes += usize::from(moves) * bytes;
        moves
    }

    pub fn relocate_vec<T>(&mut self, items: &mut Vec<T>) {
        if self.should_move(items.as_ptr(), items.capacity() * size_of::<T>()) {
            let mut moved = Vec::with_capacity(items.capacity());
            moved.append(items);
            *items = moved;
        }
    }

    pub fn relocate_box<T>(&mut self, boxed: &mut Box<T>) {
        if self.should_move(&raw const **boxed, size_of::<T>()) {
            let mut moved = Box::<T>::new_uninit();
            // SAFETY: the content is copied once, and the old box is freed without dropping it.
            unsafe {
                moved.write(std::ptr::read(&**boxed));
                let old = Box::into_raw(std::mem::replace(boxed, moved.assume_init()));
                drop(Box::from_raw(old.cast::<MaybeUninit<T>>()));
            }
        }
    }

    /// Visits the next few positions of `cursor..len`. Returns the cursor of the next step, or `None` after the last.
    pub fn step(
        &mut self,
        cursor: usize,
        len: usize,
        mut visit: impl FnMut(&mut Self, usize),
    ) -> Option<usize> {
        let moved_bytes_max = self.moved_bytes + DEFRAG_STEP_BYTES;
        for position in cursor..len {
            if position == cursor + STEP_ITEMS || self.moved_bytes >= moved_bytes_max {
                return Some(position);
            }
            visit(self, position);
        }
        None
    }
}
