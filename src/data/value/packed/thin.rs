//! One pointer to either form of a collection.

use std::fmt;
use std::marker::PhantomData;
use std::ptr::NonNull;

use crate::rt::memory::good_size;

use super::Block;

/// The first byte of a large form. A block starts with 0.
const LARGE: u8 = 1;

/// A packed collection, or a large one of type `L`: a non-null 8-byte pointer with an alignment of 1.
#[repr(C, packed)]
pub struct Thin<L>(NonNull<u8>, PhantomData<Box<Large<L>>>);

#[repr(C)]
struct Large<L> {
    form: u8,
    content: L,
}

pub enum View<'t, L> {
    Packed(&'t Block),
    Large(&'t L),
}

pub enum ViewMut<'t, L> {
    Packed(&'t mut Block),
    Large(&'t mut L),
}

// SAFETY: it owns a block or a box, and nothing else points there.
unsafe impl<L: Send> Send for Thin<L> {}
// SAFETY: a shared reference gives shared references to a block or to an `L`.
unsafe impl<L: Sync> Sync for Thin<L> {}

impl<L> Thin<L> {
    #[inline]
    pub fn packed(block: Block) -> Self {
        // SAFETY: a block is a pointer in a transparent wrapper. Ownership moves to the result.
        let pointer = unsafe { std::mem::transmute::<Block, NonNull<u8>>(block) };
        Thin(pointer, PhantomData)
    }

    pub fn large(content: L) -> Self {
        let large = Box::new(Large {
            form: LARGE,
            content,
        });
        Thin(NonNull::from(Box::leak(large)).cast(), PhantomData)
    }

    #[inline]
    fn is_large(&self) -> bool {
        // SAFETY: either form begins with a byte that was written when it was made.
        unsafe { self.0.read() == LARGE }
    }

    #[inline]
    pub fn view(&self) -> View<'_, L> {
        if self.is_large() {
            // SAFETY: the first byte shows that `large` created it. The result borrows `self`.
            View::Large(unsafe { &self.0.cast::<Large<L>>().as_ref().content })
        } else {
            // SAFETY: `packed` made it from a block, which is this pointer in a transparent wrapper.
            View::Packed(unsafe { &*(&raw const self.0).cast::<Block>() })
        }
    }

    #[inline]
    pub fn view_mut(&mut self) -> ViewMut<'_, L> {
        if self.is_large() {
            // SAFETY: as in `view`; the result borrows `self` mutably.
            ViewMut::Large(unsafe { &mut self.0.cast::<Large<L>>().as_mut().content })
        } else {
            // SAFETY: as in `view`. When the block moves, its new address is written here.
            ViewMut::Packed(unsafe { &mut *(&raw mut self.0).cast::<Block>() })
        }
    }

    /// Reallocates a packed block if its address `is_sparse`. A large form is not moved.
    pub fn defrag(&mut self, is_sparse: &dyn Fn(*const u8) -> bool) {
        if is_sparse(self.0.as_ptr())
            && let ViewMut::Packed(block) = self.view_mut()
        {
            *block = block.clone();
        }
    }

    /// Bytes that a box with the large form takes.
    pub const LARGE_BYTES: usize = good_size(size_of::<Large<L>>());
}

impl<L> Drop for Thin<L> {
    #[inline]
    fn drop(&mut self) {
        if self.is_large() {
            // SAFETY: `large` leaked this box, and this is its only owner.
            drop(unsafe { Box::from_raw(self.0.cast::<Large<L>>().as_ptr()) });
        } else {
            // SAFETY: `packed` took this pointer out of a block, and this is its only owner.
            drop(unsafe { std::mem::transmute::<NonNull<u8>, Block>(self.0) });
        }
    }
}

impl<L: Clone> Clone for Thin<L> {
    fn clone(&self) -> Self {
        match self.view() {
            View::Packed(block) => Thin::packed(block.clone()),
            View::Large(content) => Thin::large(content.clone()),
        }
    }
}

impl<L: fmt::Debug> fmt::Debug for Thin<L> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.view() {
            View::Packed(block) => block.fmt(f),
            View::Large(content) => content.fmt(f),
        }
    }
}

const _: () = assert!(size_of::<Thin<u64>>() == 8 && align_of::<Thin<u64>>() == 1);
