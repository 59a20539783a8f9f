//! A thin pointer to either the packed or the large representation of a collection.

use std::fmt;
use std::marker::PhantomData;
use std::mem::ManuallyDrop;
use std::ptr::NonNull;

use crate::data::value::Relocator;
use crate::rt::memory::round_up_to_size_class;

use super::Block;

/// The first byte of a large representation. A packed block starts with 0.
const LARGE_TAG: u8 = 1;

/// Owns either a packed block or a boxed large collection `L`. A non-null 8-byte pointer with an alignment of 1.
#[repr(C, packed)]
pub struct CollectionPtr<L>(NonNull<u8>, PhantomData<Box<TaggedLarge<L>>>);

#[repr(C)]
struct TaggedLarge<L> {
    tag: u8,
    content: L,
}

/// A shared borrow of a collection's current representation.
pub enum View<'t, L> {
    Packed(&'t Block),
    Large(&'t L),
}

/// A mutable borrow of a collection's current representation.
pub enum ViewMut<'t, L> {
    Packed(&'t mut Block),
    Large(&'t mut L),
}

// SAFETY: a `CollectionPtr` is the only owner of its block or box.
unsafe impl<L: Send> Send for CollectionPtr<L> {}
// SAFETY: a shared reference gives shared references to a block or to an `L`.
unsafe impl<L: Sync> Sync for CollectionPtr<L> {}

impl<L> CollectionPtr<L> {
    #[inline]
    pub fn packed(block: Block) -> Self {
        // SAFETY: a block is a pointer in a transparent wrapper. Ownership moves to the result.
        let pointer = unsafe { std::mem::transmute::<Block, NonNull<u8>>(block) };
        CollectionPtr(pointer, PhantomData)
    }

    pub fn large(content: L) -> Self {
        let large = Box::new(TaggedLarge {
            tag: LARGE_TAG,
            content,
        });
        CollectionPtr(NonNull::from(Box::leak(large)).cast(), PhantomData)
    }

    #[inline]
    fn is_large(&self) -> bool {
        // SAFETY: both representations start with an initialized tag byte.
        unsafe { self.0.read() == LARGE_TAG }
    }

    #[inline]
    pub fn view(&self) -> View<'_, L> {
        if self.is_large() {
            // SAFETY: the tag shows that `Self::large` created the allocation. The result borrows `self`.
            View::Large(unsafe { &self.0.cast::<TaggedLarge<L>>().as_ref().content })
        } else {
            // SAFETY: `Self::packed` took this pointer from a `Block`, which is a transparent wrapper around it.
            View::Packed(unsafe { &*(&raw const self.0).cast::<Block>() })
        }
    }

    #[inline]
    pub fn view_mut(&mut self) -> ViewMut<'_, L> {
        if self.is_large() {
            // SAFETY: as in `view`; the result borrows `self` mutably.
            ViewMut::Large(unsafe { &mut self.0.cast::<TaggedLarge<L>>().as_mut().content })
        } else {
            // SAFETY: as in `view`. If the block reallocates, it updates `self.0` through this reference.
            ViewMut::Packed(unsafe { &mut *(&raw mut self.0).cast::<Block>() })
        }
    }

    /// Defragments a packed block, or else returns the large collection, whose box it moves in the first step.
    pub fn defrag(&mut self, cursor: usize, relocator: &mut Relocator<'_>) -> Option<&mut L> {
        if cursor == 0 && self.is_large() {
            // SAFETY: `Self::large` leaked this box, and `self` owns it. It is leaked again, and never dropped here.
            let mut large = ManuallyDrop::new(unsafe {
                Box::from_raw(self.0.cast::<TaggedLarge<L>>().as_ptr())
            });
            relocator.relocate_box(&mut large);
            self.0 = NonNull::from(Box::leak(ManuallyDrop::into_inner(large))).cast();
        }
        let address = self.0.as_ptr();
        match self.view_mut() {
            ViewMut::Large(large) => return Some(large),
            ViewMut::Packed(block) if relocator.should_move(address, block.heap_bytes()) => {
                *block = block.clone();
            }
            ViewMut::Packed(_) => {}
        }
        None
    }

    /// The allocated size of the box that holds a large collection.
    pub const LARGE_BOX_BYTES: usize = round_up_to_size_class(size_of::<TaggedLarge<L>>());
}

impl<L> Drop for CollectionPtr<L> {
    #[inline]
    fn drop(&mut self) {
        if self.is_large() {
            // SAFETY: `Self::large` leaked this box, and `self` is its only owner.
            drop(unsafe { Box::from_raw(self.0.cast::<TaggedLarge<L>>().as_ptr()) });
        } else {
            // SAFETY: `Self::packed` took this pointer out of a block, and `self` is its only owner.
            drop(unsafe { std::mem::transmute::<NonNull<u8>, Block>(self.0) });
        }
    }
}

impl<L: Clone> Clone for CollectionPtr<L> {
    fn clone(&self) -> Self {
        match self.view() {
            View::Packed(block) => CollectionPtr::packed(block.clone()),
            View::Large(content) => CollectionPtr::large(content.clone()),
        }
    }
}

impl<L: fmt::Debug> fmt::Debug for CollectionPtr<L> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.view() {
            View::Packed(block) => block.fmt(f),
            View::Large(content) => content.fmt(f),
        }
    }
}

const _: () =
    assert!(size_of::<CollectionPtr<u64>>() == 8 && align_of::<CollectionPtr<u64>>() == 1);
