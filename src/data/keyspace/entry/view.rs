//! Read-only access to keyspace entries. The parent module shows their byte layout.
//!
//! An entry's *shape* is the layout information decoded from its header word. A *long* entry stores its key and value
//! lengths after that word, and a *wide* entry stores its version and expiry in 64 bits each.

use std::marker::PhantomData;
use std::ptr::{self, NonNull};
use std::slice;

use bytes::Bytes;

use crate::data::value::{NonStringValue, StringRef, Text, ValueRef, ValueVariant};
use crate::rt::memory::{prefetch, round_up_to_size_class};

use super::clock::AccessClock;
use super::shape::{
    BLOOM, CLOCK_BYTES, CUSTOM, EXPIRY_EPOCH_MS, EntryShape, HAS_CLOCK, HAS_EXPIRY,
    HAS_WIDE_FIELDS, HASH, HEAP_STRING, INLINE_STRING, INTEGER, JSON, LIST, SET, SORTED_SET,
    VERSION_SHIFT, WORD_BYTES, is_stored_inline, unpack_version,
};
use super::{Entry, EntryMeta};

const CACHE_LINE_BYTES: usize = 64;

/// Compares keys inline: most are so short that calling `memcmp` would be slower.
#[inline]
fn keys_equal(a: &[u8], b: &[u8]) -> bool {
    if a.len() != b.len() {
        return false;
    }
    match (a.last_chunk::<8>(), b.last_chunk::<8>()) {
        (Some(end), Some(other)) if end == other => {
            let (words, others) = (a.as_chunks::<8>().0, b.as_chunks::<8>().0);
            words.iter().zip(others).all(|(word, other)| word == other)
        }
        (Some(_), _) => false,
        _ => a == b,
    }
}

/// A borrowed entry.
#[derive(Clone, Copy)]
pub struct EntryRef<'e>(NonNull<u8>, PhantomData<&'e Entry>);

impl<'e> EntryRef<'e> {
    /// `pointer` must point to an entry that is valid for `'e`.
    #[inline]
    pub(super) fn new(pointer: NonNull<u8>) -> Self {
        EntryRef(pointer, PhantomData)
    }

    /// # Safety
    /// The address must come from [`Entry::into_address`], and the entry must not be freed or changed during `'e`.
    #[inline]
    pub unsafe fn from_address(address: u64) -> Self {
        let pointer = ptr::with_exposed_provenance_mut(address as usize);
        // SAFETY: an entry's address is never null.
        EntryRef::new(unsafe { NonNull::new_unchecked(pointer) })
    }

    /// The entry's address, in the form that [`Entry::from_address`] takes.
    #[inline]
    pub(in crate::data) fn address(self) -> u64 {
        self.0.expose_provenance().get() as u64
    }

    /// Whether the value is a string or an integer in the entry's own allocation.
    #[inline]
    pub fn is_inline(self) -> bool {
        self.shape().type_tag < HEAP_STRING
    }

    /// Prefetches the first 64 bytes, which hold all of a small entry.
    #[inline]
    pub fn prefetch(self) {
        prefetch(self.0.as_ptr());
        prefetch(self.0.as_ptr().wrapping_add(CACHE_LINE_BYTES - 1));
    }

    /// # Safety
    /// The range must be within the entry.
    #[inline]
    unsafe fn read_array<const N: usize>(self, offset: usize) -> [u8; N] {
        // SAFETY: guaranteed by the caller; bytes need no alignment.
        unsafe { self.0.add(offset).cast::<[u8; N]>().read() }
    }

    /// # Safety
    /// The range must be within the entry and stay unchanged during `'e`.
    #[inline]
    pub(super) unsafe fn slice(self, offset: usize, len: usize) -> &'e [u8] {
        // SAFETY: guaranteed by the caller.
        unsafe { slice::from_raw_parts(self.0.add(offset).as_ptr(), len) }
    }

    #[inline]
    fn header_word(self) -> u64 {
        // SAFETY: every entry has a header word.
        u64::from_le_bytes(unsafe { self.read_array(0) })
    }

    #[inline]
    pub(super) fn shape(self) -> EntryShape {
        EntryShape::decode(self.header_word(), || {
            // SAFETY: this is called only for long entries, which have both lengths.
            let lengths: [[u8; 4]; 2] =
                unsafe { [self.read_array(WORD_BYTES), self.read_array(WORD_BYTES + 4)] };
            lengths.map(u32::from_le_bytes)
        })
    }

    /// The bytes of an inline value, or of the pointer to an out-of-line value.
    #[inline]
    pub(super) fn value_bytes(self) -> &'e [u8] {
        let shape = self.shape();
        // SAFETY: the range comes from the entry's shape.
        unsafe { self.slice(shape.value_offset(), shape.value_len) }
    }

    /// The pointer to an out-of-line value. Meaningless for an inline value.
    #[inline]
    pub(super) fn heap_ptr<T>(self) -> *mut T {
        let mut word = [0; 8];
        let bytes = self.value_bytes();
        if bytes.len() == word.len() {
            word.copy_from_slice(bytes);
        }
        ptr::with_exposed_provenance_mut(u64::from_le_bytes(word) as usize)
    }

    /// A pointer to the entry's value, which must be a `K`.
    #[inline]
    pub(super) fn non_string_value_ptr<K: NonStringValue>(self) -> *mut K {
        match is_stored_inline::<K>() {
            // SAFETY: the offset comes from the entry's shape.
            true => unsafe { self.0.add(self.shape().value_offset()) }
                .cast()
                .as_ptr(),
            false => self.heap_ptr(),
        }
    }

    #[inline]
    pub fn key(self) -> &'e [u8] {
        let shape = self.shape();
        // SAFETY: the range comes from the entry's shape, and a key never changes.
        unsafe { self.slice(shape.key_offset(), shape.key_len) }
    }

    #[inline]
    pub fn has_key(self, key: &[u8]) -> bool {
        match EntryShape::key_range_unless_long(self.header_word()) {
            // SAFETY: the range comes from the header word.
            Some((offset, len)) => keys_equal(unsafe { self.slice(offset, len) }, key),
            None => self.key() == key,
        }
    }

    /// The log position of the last change.
    #[inline]
    pub fn version(self) -> u64 {
        let shape = self.shape();
        let upper = match shape.has(HAS_WIDE_FIELDS) {
            // SAFETY: a wide entry has the upper version bits.
            true => u16::from_le_bytes(unsafe { self.read_array(shape.fields_offset()) }),
            false => 0,
        };
        unpack_version(
            self.header_word() >> VERSION_SHIFT | u64::from(upper) << (64 - VERSION_SHIFT),
        )
    }

    /// The expiry time in Unix ms, or 0 if the key has no TTL.
    #[inline]
    pub fn expires_at_ms(self) -> u64 {
        let shape = self.shape();
        match (shape.has(HAS_EXPIRY), shape.has(HAS_WIDE_FIELDS)) {
            (false, _) => 0,
            (true, false) => {
                // SAFETY: the shape has a 5-byte expiry.
                let [a, b, c, d, e] = unsafe { self.read_array(shape.expiry_offset()) };
                EXPIRY_EPOCH_MS + u64::from_le_bytes([a, b, c, d, e, 0, 0, 0])
            }
            // SAFETY: the shape has an 8-byte expiry.
            (true, true) => u64::from_le_bytes(unsafe { self.read_array(shape.expiry_offset()) }),
        }
    }

    /// The access clock, or `None` if the key was never accessed under an LRU or LFU policy.
    #[inline]
    pub(in crate::data) fn clock(self) -> Option<AccessClock> {
        let shape = self.shape();
        // SAFETY: this is called only if the shape has a clock.
        let clock = || {
            AccessClock::from_bytes(unsafe { self.read_array(shape.key_offset() - CLOCK_BYTES) })
        };
        shape.has(HAS_CLOCK).then(clock)
    }

    /// The version, expiry and access clock.
    pub(in crate::data) fn meta(self) -> EntryMeta {
        EntryMeta {
            version: self.version(),
            expires_at_ms: self.expires_at_ms(),
            clock: self.clock(),
        }
    }

    /// Whether the key has expired by `now_ms`.
    #[inline]
    pub fn is_expired(self, now_ms: u64) -> bool {
        if !EntryShape::has_expiry(self.header_word()) {
            return false;
        }
        let expires_at_ms = self.expires_at_ms();
        expires_at_ms != 0 && expires_at_ms <= now_ms
    }

    /// The value, if it is a string.
    #[inline]
    pub fn string(self) -> Option<StringRef<'e>> {
        match self.shape().type_tag {
            INLINE_STRING => Some(StringRef::Bytes(self.value_bytes())),
            INTEGER => Some(StringRef::Int(self.integer())),
            // SAFETY: the type tag shows that the value is a `Text`, which lives as long as the entry is borrowed.
            HEAP_STRING => Some(unsafe { &*self.heap_ptr::<Text>() }.view()),
            _ => None,
        }
    }

    /// The value, if it is a string held in a reference-counted buffer; see [`Text::shared_bytes`].
    pub fn shared_string(self) -> Option<&'e Bytes> {
        // SAFETY: as in `string`.
        (self.shape().type_tag == HEAP_STRING)
            .then(|| unsafe { &*self.heap_ptr::<Text>() })?
            .shared_bytes()
    }

    fn integer(self) -> i64 {
        let bytes = self.value_bytes();
        let negative = bytes.last().is_some_and(|last| last & 0x80 != 0);
        let mut word = if negative { [0xFF; 8] } else { [0; 8] };
        word[..bytes.len()].copy_from_slice(bytes);
        i64::from_le_bytes(word)
    }

    /// The value, if it is a `K`: a non-string type such as `Hash` or `List`.
    #[inline]
    pub fn read<K: NonStringValue>(self) -> Option<&'e K> {
        let is_match = self.shape().type_tag == LIST + K::TYPE as u8;
        // SAFETY: the type tag shows that the value is a `K`, which lives as long as the entry is borrowed.
        is_match.then(|| unsafe { &*self.non_string_value_ptr::<K>() })
    }

    pub fn value(self) -> ValueRef<'e> {
        // SAFETY: the type tag identifies the type, and the value lives as long as the entry is borrowed.
        unsafe {
            match self.shape().type_tag {
                INLINE_STRING => ValueRef::String(StringRef::Bytes(self.value_bytes())),
                INTEGER => ValueRef::String(StringRef::Int(self.integer())),
                HEAP_STRING => ValueRef::String((*self.heap_ptr::<Text>()).view()),
                LIST => ValueRef::List(&*self.non_string_value_ptr()),
                SET => ValueRef::Set(&*self.non_string_value_ptr()),
                HASH => ValueRef::Hash(&*self.non_string_value_ptr()),
                SORTED_SET => ValueRef::SortedSet(&*self.non_string_value_ptr()),
                JSON => ValueRef::Json(&*self.non_string_value_ptr()),
                BLOOM => ValueRef::Bloom(&*self.non_string_value_ptr()),
                CUSTOM => ValueRef::Custom(&*self.non_string_value_ptr()),
                _ => ValueRef::Stream(&*self.non_string_value_ptr()),
            }
        }
    }

    /// The bytes allocated for key and value. O(1).
    #[inline]
    pub(in crate::data) fn allocated_bytes(self) -> usize {
        self.shape().size() + self.heap_bytes()
    }

    /// The bytes that the value has allocated outside the entry. O(1).
    #[inline]
    pub(in crate::data) fn heap_bytes(self) -> usize {
        match self.shape().type_tag {
            INLINE_STRING | INTEGER => 0,
            _ => self.heap_value_bytes(),
        }
    }

    fn heap_value_bytes(self) -> usize {
        match self.value() {
            // SAFETY: an out-of-line string is a `Text`.
            ValueRef::String(_) => {
                let text = unsafe { &*self.heap_ptr::<Text>() };
                round_up_to_size_class(size_of::<Text>()) + text.heap_bytes()
            }
            ValueRef::List(list) => list.heap_bytes(),
            ValueRef::Set(set) => set.heap_bytes(),
            ValueRef::Hash(hash) => ValueVariant::heap_bytes(hash),
            ValueRef::SortedSet(set) => set.heap_bytes(),
            ValueRef::Stream(stream) => stream.heap_bytes(),
            ValueRef::Json(json) => json.heap_bytes(),
            ValueRef::Bloom(filter) => filter.heap_bytes(),
            ValueRef::Custom(custom) => custom.heap_bytes(),
        }
    }
}
