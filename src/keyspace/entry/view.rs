//! Entries for looking at.

use std::marker::PhantomData;
use std::ptr::{self, NonNull};
use std::slice;

use bytes::Bytes;

use crate::rt::memory::{good_size, prefetch};
use crate::value::{Kind, StringRef, Structure, Text, ValueRef};

use super::clock::Clock;
use super::shape::{
    BYTES, CLOCK, CLOCK_BYTES, CUSTOM, EXPIRY, EXPIRY_EPOCH_MS, HASH, HEAP_STRING, LIST, NUMBER,
    SET, SORTED_SET, Shape, VERSION_SHIFT, WIDE, WORD_BYTES, is_inline, unfold,
};
use super::{Entry, EntryMeta};

/// Bytes of a cache line.
const LINE_BYTES: usize = 64;

/// Whether two keys are the same: most are short, and a call to compare them would take longer.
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

/// An entry that is borrowed.
#[derive(Clone, Copy)]
pub struct EntryRef<'e>(NonNull<u8>, PhantomData<&'e Entry>);

impl<'e> EntryRef<'e> {
    /// For the entry at `at`, which has to be one for all of `'e`.
    #[inline]
    pub(super) fn new(at: NonNull<u8>) -> Self {
        EntryRef(at, PhantomData)
    }

    /// # Safety
    /// An entry was given away as this address, and is neither taken back nor changed during `'e`.
    #[inline]
    pub unsafe fn from_address(address: u64) -> Self {
        let at = ptr::with_exposed_provenance_mut(address as usize);
        // SAFETY: no entry lies at 0.
        EntryRef::new(unsafe { NonNull::new_unchecked(at) })
    }

    /// What [`Entry::from_address`] takes.
    #[inline]
    pub fn address(self) -> u64 {
        self.0.expose_provenance().get() as u64
    }

    /// Asks for the entry's memory, where a short one lies whole.
    #[inline]
    pub fn prefetch(self) {
        prefetch(self.0.as_ptr());
        prefetch(self.0.as_ptr().wrapping_add(LINE_BYTES - 1));
    }

    /// # Safety
    /// The entry has so many bytes there.
    #[inline]
    unsafe fn get<const N: usize>(self, at: usize) -> [u8; N] {
        // SAFETY: the caller's; bytes need no alignment.
        unsafe { self.0.add(at).cast::<[u8; N]>().read() }
    }

    /// # Safety
    /// The entry has so many bytes there, and they stay as they are during `'e`.
    #[inline]
    unsafe fn slice(self, at: usize, bytes: usize) -> &'e [u8] {
        // SAFETY: the caller's.
        unsafe { slice::from_raw_parts(self.0.add(at).as_ptr(), bytes) }
    }

    /// The first word.
    #[inline]
    fn word(self) -> u64 {
        // SAFETY: every entry has one.
        u64::from_le_bytes(unsafe { self.get(0) })
    }

    #[inline]
    pub(super) fn shape(self) -> Shape {
        Shape::of(self.word(), || {
            // SAFETY: where they are asked for, they are there.
            let lengths: [[u8; 4]; 2] = unsafe { [self.get(WORD_BYTES), self.get(WORD_BYTES + 4)] };
            lengths.map(u32::from_le_bytes)
        })
    }

    /// What stands for the value here.
    #[inline]
    pub(super) fn value_bytes(self) -> &'e [u8] {
        let shape = self.shape();
        // SAFETY: as the shape says.
        unsafe { self.slice(shape.value_at(), shape.value_bytes) }
    }

    /// The address of what lies apart. Of no meaning where nothing does.
    #[inline]
    pub(super) fn heap_ptr<T>(self) -> *mut T {
        let mut word = [0; 8];
        let bytes = self.value_bytes();
        if bytes.len() == word.len() {
            word.copy_from_slice(bytes);
        }
        ptr::with_exposed_provenance_mut(u64::from_le_bytes(word) as usize)
    }

    /// Where the structure is, which has to be a `K`.
    #[inline]
    pub(super) fn structure<K: Structure>(self) -> *mut K {
        match is_inline::<K>() {
            // SAFETY: as the shape says.
            true => unsafe { self.0.add(self.shape().value_at()) }
                .cast()
                .as_ptr(),
            false => self.heap_ptr(),
        }
    }

    #[inline]
    pub fn key(self) -> &'e [u8] {
        let shape = self.shape();
        // SAFETY: as the shape says; a key never changes.
        unsafe { self.slice(shape.key_at(), shape.key_bytes) }
    }

    /// Whether it is the entry of `key`.
    #[inline]
    pub fn has_key(self, key: &[u8]) -> bool {
        match Shape::short_key(self.word()) {
            // SAFETY: as the first word says.
            Some((at, bytes)) => keys_equal(unsafe { self.slice(at, bytes) }, key),
            None => self.key() == key,
        }
    }

    /// Place in the log of the last change.
    #[inline]
    pub fn version(self) -> u64 {
        let shape = self.shape();
        let upper = match shape.has(WIDE) {
            // SAFETY: as the shape says.
            true => u16::from_le_bytes(unsafe { self.get(shape.fields_at()) }),
            false => 0,
        };
        unfold(self.word() >> VERSION_SHIFT | u64::from(upper) << (64 - VERSION_SHIFT))
    }

    /// Unix time in ms from which the key is absent; 0 = never.
    #[inline]
    pub fn expires_at_ms(self) -> u64 {
        let shape = self.shape();
        match (shape.has(EXPIRY), shape.has(WIDE)) {
            (false, _) => 0,
            (true, false) => {
                // SAFETY: as the shape says.
                let [a, b, c, d, e] = unsafe { self.get(shape.expiry_at()) };
                EXPIRY_EPOCH_MS + u64::from_le_bytes([a, b, c, d, e, 0, 0, 0])
            }
            // SAFETY: as the shape says.
            (true, true) => u64::from_le_bytes(unsafe { self.get(shape.expiry_at()) }),
        }
    }

    /// When the key was last touched, and how often; `None` where no eviction policy asked since.
    #[inline]
    pub fn clock(self) -> Option<Clock> {
        let shape = self.shape();
        // SAFETY: as the shape says.
        let clock = || Clock::of_bytes(unsafe { self.get(shape.key_at() - CLOCK_BYTES) });
        shape.has(CLOCK).then(clock)
    }

    /// All that the entry bears besides key and value.
    pub fn meta(self) -> EntryMeta {
        EntryMeta {
            version: self.version(),
            expires_at_ms: self.expires_at_ms(),
            clock: self.clock(),
        }
    }

    /// Whether the key counts as absent at `now_ms`.
    #[inline]
    pub fn is_expired(self, now_ms: u64) -> bool {
        if !Shape::expires(self.word()) {
            return false;
        }
        let expires_at_ms = self.expires_at_ms();
        expires_at_ms != 0 && expires_at_ms <= now_ms
    }

    /// The value where it is a string.
    #[inline]
    pub fn string(self) -> Option<StringRef<'e>> {
        match self.shape().kind {
            BYTES => Some(StringRef::Bytes(self.value_bytes())),
            NUMBER => Some(StringRef::Int(self.number())),
            // SAFETY: the kind says that a text is there. It stays while the entry is borrowed.
            HEAP_STRING => Some(unsafe { &*self.heap_ptr::<Text>() }.view()),
            _ => None,
        }
    }

    /// See [`Text::shared`].
    pub fn shared_string(self) -> Option<&'e Bytes> {
        // SAFETY: as in `string`.
        (self.shape().kind == HEAP_STRING)
            .then(|| unsafe { &*self.heap_ptr::<Text>() })?
            .shared()
    }

    fn number(self) -> i64 {
        let bytes = self.value_bytes();
        let negative = bytes.last().is_some_and(|last| last & 0x80 != 0);
        let mut word = if negative { [0xFF; 8] } else { [0; 8] };
        word[..bytes.len()].copy_from_slice(bytes);
        i64::from_le_bytes(word)
    }

    /// The structure that is the value, where it is one of this type.
    #[inline]
    pub fn read<K: Structure>(self) -> Option<&'e K> {
        let is_match = self.shape().kind == LIST + K::TYPE as u8;
        // SAFETY: the kind says that a `K` is there. It stays while the entry is borrowed.
        is_match.then(|| unsafe { &*self.structure::<K>() })
    }

    pub fn value(self) -> ValueRef<'e> {
        // SAFETY: the kind says what is there. It stays while the entry is borrowed.
        unsafe {
            match self.shape().kind {
                BYTES => ValueRef::String(StringRef::Bytes(self.value_bytes())),
                NUMBER => ValueRef::String(StringRef::Int(self.number())),
                HEAP_STRING => ValueRef::String((*self.heap_ptr::<Text>()).view()),
                LIST => ValueRef::List(&*self.structure()),
                SET => ValueRef::Set(&*self.structure()),
                HASH => ValueRef::Hash(&*self.structure()),
                SORTED_SET => ValueRef::SortedSet(&*self.structure()),
                CUSTOM => ValueRef::Custom(&*self.structure()),
                _ => ValueRef::Stream(&*self.structure()),
            }
        }
    }

    /// Bytes that the allocator gave for key and value. O(1).
    #[inline]
    pub fn bytes(self) -> usize {
        let shape = self.shape();
        let heap_bytes = match shape.kind {
            BYTES | NUMBER => 0,
            _ => self.heap_value_bytes(),
        };
        shape.size() + heap_bytes
    }

    fn heap_value_bytes(self) -> usize {
        match self.value() {
            // SAFETY: a string that does not lie here is a text.
            ValueRef::String(_) => {
                let text = unsafe { &*self.heap_ptr::<Text>() };
                good_size(size_of::<Text>()) + text.heap_bytes()
            }
            ValueRef::List(list) => list.heap_bytes(),
            ValueRef::Set(set) => set.heap_bytes(),
            ValueRef::Hash(hash) => Kind::heap_bytes(hash),
            ValueRef::SortedSet(set) => set.heap_bytes(),
            ValueRef::Stream(stream) => stream.heap_bytes(),
            ValueRef::Custom(custom) => custom.heap_bytes(),
        }
    }
}
