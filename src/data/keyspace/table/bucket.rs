//! A bucket of the key hash table: one cache line with nine slots, each of which can point to a key-value entry.
//!
//! | bytes | meaning |
//! |---|---|
//! | 9 | a one-byte tag per slot, taken from the key's hash; 0 marks a free slot |
//! | 1 | the overflow count: entries stored in a later bucket because this one was full; saturates at 255 |
//! | 54 | an entry address per slot, 6 bytes each |

use std::marker::PhantomData;
use std::mem::ManuallyDrop;

use crate::data::value::{NonStringValue, Text};

use super::super::entry::{Entry, EntryRef};

pub const BUCKET_SLOTS: usize = 9;

const OVERFLOW_OFFSET: usize = BUCKET_SLOTS;
const ADDRESSES_OFFSET: usize = OVERFLOW_OFFSET + 1;
const ADDRESS_BYTES: usize = 6;

/// Returns a bitmask of the bytes equal to `wanted`.
#[inline]
fn match_bytes(bytes: [u8; 16], wanted: u8) -> u32 {
    #[cfg(target_arch = "x86_64")]
    // SAFETY: SSE2 is part of the x86-64 baseline, and the load reads only `bytes`.
    unsafe {
        use std::arch::x86_64::{
            _mm_cmpeq_epi8, _mm_loadu_si128, _mm_movemask_epi8, _mm_set1_epi8,
        };
        let equal = _mm_cmpeq_epi8(
            _mm_loadu_si128(bytes.as_ptr().cast()),
            _mm_set1_epi8(wanted as i8),
        );
        _mm_movemask_epi8(equal) as u32
    }
    #[cfg(not(target_arch = "x86_64"))]
    bytes
        .iter()
        .rev()
        .fold(0, |bits, byte| bits << 1 | u32::from(*byte == wanted))
}

/// A bucket owns the entries that it points to. A zeroed bucket is valid and empty.
#[repr(align(64))]
pub struct Bucket([u8; 64], PhantomData<Entry>);

const _: () = assert!(ADDRESSES_OFFSET + BUCKET_SLOTS * ADDRESS_BYTES == size_of::<Bucket>());

impl Bucket {
    /// Returns a bitmask of the slots with this tag.
    #[inline]
    fn match_tag(&self, tag: u8) -> u32 {
        let mut first = [0; 16];
        first.copy_from_slice(&self.0[..16]);
        match_bytes(first, tag) & ((1 << BUCKET_SLOTS) - 1)
    }

    #[inline]
    fn address(&self, index: usize) -> u64 {
        // Load 8 bytes and shift out the first two, which precede the 6-byte address.
        let mut word = [0; 8];
        word.copy_from_slice(&self.0[ADDRESSES_OFFSET + index * ADDRESS_BYTES - 2..][..8]);
        u64::from_le_bytes(word) >> 16
    }

    #[inline]
    fn set_address(&mut self, index: usize, address: u64) {
        let offset = ADDRESSES_OFFSET + index * ADDRESS_BYTES;
        self.0[offset..offset + ADDRESS_BYTES]
            .copy_from_slice(&address.to_le_bytes()[..ADDRESS_BYTES]);
    }

    /// The entry in slot `index`, if any.
    #[inline]
    pub fn get(&self, index: usize) -> Option<EntryRef<'_>> {
        // SAFETY: a tagged slot points to an entry that the bucket owns, and the result borrows the bucket.
        (self.0[index] != 0).then(|| unsafe { EntryRef::from_address(self.address(index)) })
    }

    /// The entry with this tag for which `is_wanted` returns true, and its slot index.
    #[inline]
    pub fn find(
        &self,
        tag: u8,
        mut is_wanted: impl FnMut(EntryRef<'_>) -> bool,
    ) -> Option<(usize, EntryRef<'_>)> {
        let mut tagged = self.match_tag(tag);
        while tagged != 0 {
            let index = tagged.trailing_zeros() as usize;
            let entry = self.get(index)?;
            if is_wanted(entry) {
                return Some((index, entry));
            }
            tagged &= tagged - 1;
        }
        None
    }

    #[inline]
    pub fn entries(&self) -> impl Iterator<Item = EntryRef<'_>> {
        (0..BUCKET_SLOTS).filter_map(|index| self.get(index))
    }

    #[inline]
    pub fn free_slot(&self) -> Option<usize> {
        match self.match_tag(0) {
            0 => None,
            free => Some(free.trailing_zeros() as usize),
        }
    }

    /// Stores an entry in a free slot. `tag` must not be 0.
    #[inline]
    pub fn put(&mut self, index: usize, tag: u8, entry: Entry) {
        debug_assert!(self.0[index] == 0 && tag != 0);
        self.set_address(index, entry.into_address());
        self.0[index] = tag;
    }

    /// Removes the entry in slot `index`.
    #[inline]
    pub fn take(&mut self, index: usize) -> Option<Entry> {
        // SAFETY: a tagged slot points to an entry that the bucket owns. Clearing the tag gives up ownership.
        (std::mem::take(&mut self.0[index]) != 0)
            .then(|| unsafe { Entry::from_address(self.address(index)) })
    }

    /// Drops every entry.
    pub fn clear(&mut self) {
        (0..BUCKET_SLOTS).for_each(|index| drop(self.take(index)));
    }

    /// Whether any entry overflowed past this bucket, so that a lookup must also probe the next bucket.
    #[inline]
    pub fn has_overflow(&self) -> bool {
        self.0[OVERFLOW_OFFSET] != 0
    }

    /// Increments the overflow count, for an entry that is stored in a later bucket because this one is full.
    #[inline]
    pub fn add_overflow(&mut self) {
        self.0[OVERFLOW_OFFSET] = self.0[OVERFLOW_OFFSET].saturating_add(1);
    }

    /// Undoes `add_overflow`, unless the count has saturated.
    #[inline]
    pub fn remove_overflow(&mut self) {
        if self.0[OVERFLOW_OFFSET] != u8::MAX {
            self.0[OVERFLOW_OFFSET] -= 1;
        }
    }
}

/// Mutable access to an occupied slot. Modifying the slot's entry may reallocate it.
pub struct OccupiedSlot<'b> {
    bucket: &'b mut Bucket,
    index: usize,
}

impl<'b> OccupiedSlot<'b> {
    /// `None` if slot `index` is free.
    #[inline]
    pub fn new(bucket: &'b mut Bucket, index: usize) -> Option<Self> {
        (bucket.0[index] != 0).then_some(OccupiedSlot { bucket, index })
    }

    #[inline]
    pub fn view(&self) -> EntryRef<'_> {
        // SAFETY: the slot is occupied, and the result borrows the bucket.
        unsafe { EntryRef::from_address(self.bucket.address(self.index)) }
    }

    #[inline]
    pub fn modify<R>(&mut self, change: impl FnOnce(&mut Entry) -> R) -> R {
        let address = self.bucket.address(self.index);
        let mut guard = AddressWriteBackGuard {
            // SAFETY: the address is that of the bucket's entry, and `ManuallyDrop` keeps it from being freed here.
            entry: ManuallyDrop::new(unsafe { Entry::from_address(address) }),
            address,
            slot: self,
        };
        change(&mut guard.entry)
    }

    /// Borrows the entry's string value mutably, to modify it in place ([`Entry::text_mut`]).
    pub fn text_mut(&mut self) -> &mut Text {
        let text = self.modify(|entry| std::ptr::from_mut(entry.text_mut()));
        // SAFETY: the entry owns the text, and the result borrows the slot that holds the entry.
        unsafe { &mut *text }
    }

    /// Borrows the value mutably as a `K`. `None` if it has another type.
    #[inline]
    pub fn into_structure<K: NonStringValue>(mut self) -> Option<&'b mut K> {
        let structure: *mut K =
            self.modify(|entry| entry.structure_mut::<K>().map(|value| value as _))?;
        // SAFETY: the entry owns the value, and the result borrows the bucket that owns the entry.
        Some(unsafe { &mut *structure })
    }
}

/// Writes the entry's new address back to the bucket if a modification reallocated the entry, even on a panic.
struct AddressWriteBackGuard<'s, 'b> {
    entry: ManuallyDrop<Entry>,
    address: u64,
    slot: &'s mut OccupiedSlot<'b>,
}

impl Drop for AddressWriteBackGuard<'_, '_> {
    #[inline]
    fn drop(&mut self) {
        let address = self.entry.view().address();
        if address != self.address {
            self.slot.bucket.set_address(self.slot.index, address);
        }
    }
}
