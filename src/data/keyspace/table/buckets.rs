//! The bucket array of one segment of the key hash table, in its own allocation.

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;
use std::slice;

use crate::data::value::Relocator;

use super::bucket::Bucket;

/// An array whose size is a multiple of the page size is page-aligned, because only then does mimalloc allocate it
/// without rounding up to a larger size class.
const PAGE_BYTES: usize = 4096;

/// A fixed-size array of buckets.
pub struct Buckets {
    first_bucket: NonNull<Bucket>,
    count: u32,
}

// SAFETY: the array owns its allocation and its entries, which are `Send`.
unsafe impl Send for Buckets where Bucket: Send {}

impl Buckets {
    /// Allocates `count` empty buckets. `count` must be below 2^32; if it is 0, nothing is allocated.
    pub fn new(count: usize) -> Buckets {
        let first_bucket = match count {
            0 => NonNull::dangling(),
            _ => {
                let layout = layout(count);
                // SAFETY: the layout's size is non-zero.
                let pointer = unsafe { alloc_zeroed(layout) };
                NonNull::new(pointer.cast()).unwrap_or_else(|| handle_alloc_error(layout))
            }
        };
        Buckets {
            first_bucket,
            count: count as u32,
        }
    }

    /// Moves the array if it is in a sparsely used allocator page.
    pub fn defrag(&mut self, relocator: &mut Relocator<'_>) {
        if relocator.should_move(self.as_ptr(), size_of_val(&**self)) {
            let mut moved = Buckets::new(self.len());
            moved.swap_with_slice(self);
            *self = moved;
        }
    }
}

fn layout(count: usize) -> Layout {
    let bytes = count * size_of::<Bucket>();
    let align = match bytes % PAGE_BYTES {
        0 => PAGE_BYTES,
        _ => align_of::<Bucket>(),
    };
    // SAFETY: both possible alignments are powers of two, and the size cannot overflow with fewer than 2^32 buckets.
    unsafe { Layout::from_size_align_unchecked(bytes, align) }
}

impl Default for Buckets {
    fn default() -> Self {
        Buckets::new(0)
    }
}

impl Deref for Buckets {
    type Target = [Bucket];

    #[inline]
    fn deref(&self) -> &[Bucket] {
        // SAFETY: the allocation holds `count` buckets, and zeroed memory is a valid empty bucket.
        unsafe { slice::from_raw_parts(self.first_bucket.as_ptr(), self.count as usize) }
    }
}

impl DerefMut for Buckets {
    #[inline]
    fn deref_mut(&mut self) -> &mut [Bucket] {
        // SAFETY: as in `deref`, and `&mut self` makes the access exclusive.
        unsafe { slice::from_raw_parts_mut(self.first_bucket.as_ptr(), self.count as usize) }
    }
}

impl Drop for Buckets {
    fn drop(&mut self) {
        self.iter_mut().for_each(Bucket::clear);
        if self.count > 0 {
            // SAFETY: the array was allocated with this layout, and its buckets are empty.
            unsafe {
                dealloc(
                    self.first_bucket.as_ptr().cast(),
                    layout(self.count as usize),
                )
            }
        }
    }
}
