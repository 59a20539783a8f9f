//! A keyspace entry: a key with its value and metadata, in one allocation with this layout:
//!
//! | bytes | meaning |
//! |---|---|
//! | 8 | header word, with the bit fields described below |
//! | 0 or 8 | key and value length, 4 bytes each; only in a *long* entry, whose lengths do not fit in the header |
//! | 0 or 2 | the version's upper 16 bits; only in a *wide* entry, whose version or expiry needs 64 bits |
//! | 0, 5 or 8 | expiry, if any: ms since [`EXPIRY_EPOCH_MS`] (5 bytes), or Unix ms in a wide entry (8 bytes) |
//! | 0 or 3 | LRU or LFU clock ([`AccessClock`]), if any |
//! | .. | key |
//! | .. | value: a string's bytes, an integer in the fewest bytes, or an 8-byte pointer to an out-of-line value |
//!
//! From the lowest bit, the header word holds the key length (6 bits), the value's length or type (7 bits), flags for
//! the optional fields (3 bits) and the version, which is the Raft log position of the last write (48 bits). An entry's
//! *shape* ([`EntryShape`]) is this layout information in decoded form.
//!
//! Numbers are little-endian, and nothing is aligned. A 16-byte key with a 32-byte string takes 56 bytes.

mod clock;
mod shape;
mod view;

pub use clock::AccessClock;
pub use view::EntryRef;

use std::alloc::{alloc, dealloc, handle_alloc_error};
use std::mem::ManuallyDrop;
use std::ptr::{self, NonNull};

use crate::data::value::{
    Bloom, Hash, Indivisible, Json, List, NonStringValue, Patchable, Relocator, Set, SortedSet,
    Stream, StringRef, Text, Value, ValueSnapshot, ValueVariant,
};

use shape::{
    BLOOM, CLOCK_BYTES, CUSTOM, EXPIRY_EPOCH_MS, EncodedValue, EntryShape, HAS_CLOCK, HAS_EXPIRY,
    HAS_WIDE_FIELDS, HASH, HEAP_STRING, INLINE_STRING, INTEGER, JSON, LIST, SET, SORTED_SET,
    STREAM, VERSION_SHIFT, WORD_BYTES, fits_inline, is_wide_version, pack_version,
    required_field_flags,
};

/// An entry's metadata.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EntryMeta {
    /// The log position of the last change.
    pub version: u64,
    /// The expiry, in Unix ms; 0 = never.
    pub expires_at_ms: u64,
    pub clock: Option<AccessClock>,
}

impl EntryMeta {
    /// Metadata without an expiry or a clock.
    pub fn with_version(version: u64) -> EntryMeta {
        EntryMeta {
            version,
            ..EntryMeta::default()
        }
    }

    #[inline]
    fn field_flags(self) -> u8 {
        required_field_flags(self.expires_at_ms, self.version)
            | if self.clock.is_some() { HAS_CLOCK } else { 0 }
    }
}

/// A key, its value, its expiry and the version of its last change.
pub struct Entry(NonNull<u8>);

// SAFETY: an entry owns its memory and a `Value`, and the `where` clause ensures that the `Value` is `Send`.
unsafe impl Send for Entry where Value: Send {}

impl Entry {
    pub fn new(key: &[u8], value: Value, meta: EntryMeta) -> Entry {
        EncodedValue::encode_with(key.len(), value, |body| {
            Entry::build(key, body.type_tag, body.bytes(), meta)
        })
    }

    /// An entry that holds a string.
    #[inline]
    pub fn from_string(key: &[u8], bytes: &[u8], meta: EntryMeta) -> Entry {
        let body = EncodedValue::from_string(key.len(), StringRef::from_bytes(bytes));
        Entry::build(key, body.type_tag, body.bytes(), meta)
    }

    /// A copy of an entry, unless its value has an allocation of its own.
    #[inline]
    pub fn copy_if_inline(entry: EntryRef<'_>) -> Option<Entry> {
        let shape = entry.is_inline().then(|| entry.shape())?;
        // SAFETY: the layout has a non-zero size that covers the bytes, which point to nothing. They cannot overlap a new
        // allocation.
        unsafe {
            let Some(pointer) = NonNull::new(alloc(shape.layout())) else {
                handle_alloc_error(shape.layout())
            };
            let copy = Entry(pointer);
            copy.write_bytes(0, entry.slice(0, shape.value_offset() + shape.value_len));
            Some(copy)
        }
    }

    #[inline]
    fn build(key: &[u8], type_tag: u8, value: &[u8], meta: EntryMeta) -> Entry {
        let shape = EntryShape {
            type_tag,
            field_flags: meta.field_flags(),
            key_len: key.len(),
            value_len: value.len(),
        };
        // SAFETY: the layout has a non-zero size that covers the shape. Neither key nor value can overlap a new
        // allocation.
        unsafe {
            let Some(pointer) = NonNull::new(alloc(shape.layout())) else {
                handle_alloc_error(shape.layout())
            };
            let entry = Entry(pointer);
            entry.write_header(shape, meta);
            entry.write_bytes(shape.key_offset(), key);
            entry.write_bytes(shape.value_offset(), value);
            entry
        }
    }

    /// Writes everything that precedes the key.
    ///
    /// # Safety
    /// The allocation must have the size that `shape` gives, and `shape` must include the fields that `meta` needs.
    #[inline]
    unsafe fn write_header(&self, shape: EntryShape, meta: EntryMeta) {
        // SAFETY: all writes are within the shape's size.
        unsafe {
            let word = u64::from(shape.header_bits()) | pack_version(meta.version) << VERSION_SHIFT;
            self.write_bytes(0, &word.to_le_bytes());
            if shape.field_flags == 0 && !shape.is_long() {
                return;
            }
            self.write_shape(shape);
            if shape.has(HAS_WIDE_FIELDS) {
                let upper = (pack_version(meta.version) >> (64 - VERSION_SHIFT)) as u16;
                self.write_bytes(shape.fields_offset(), &upper.to_le_bytes());
            }
            if shape.has(HAS_EXPIRY) {
                self.write_expiry(shape, meta.expires_at_ms);
            }
            if let Some(clock) = meta.clock {
                self.write_bytes(shape.key_offset() - CLOCK_BYTES, &clock.to_bytes());
            }
        }
    }

    /// Writes the header bits and lengths that encode `shape`.
    ///
    /// # Safety
    /// The allocation must have the shape's size.
    #[inline]
    unsafe fn write_shape(&self, shape: EntryShape) {
        // SAFETY: all writes are within the shape's size.
        unsafe {
            self.write_bytes(0, &shape.header_bits().to_le_bytes());
            if shape.is_long() {
                let [key, value] = shape.long_lengths().map(u32::to_le_bytes);
                self.write_bytes(WORD_BYTES, &key);
                self.write_bytes(WORD_BYTES + key.len(), &value);
            }
        }
    }

    /// # Safety
    /// The entry must have this shape, with an expiry field wide enough for `expires_at_ms`.
    #[inline]
    unsafe fn write_expiry(&self, shape: EntryShape, expires_at_ms: u64) {
        // SAFETY: guaranteed by the caller.
        unsafe {
            if shape.has(HAS_WIDE_FIELDS) {
                self.write_bytes(shape.expiry_offset(), &expires_at_ms.to_le_bytes());
            } else {
                let relative = expires_at_ms.wrapping_sub(EXPIRY_EPOCH_MS).to_le_bytes();
                self.write_bytes(shape.expiry_offset(), &relative[..5]);
            }
        }
    }

    /// # Safety
    /// The destination range must be within the allocation, and `bytes` must not overlap the allocation.
    #[inline]
    unsafe fn write_bytes(&self, offset: usize, bytes: &[u8]) {
        // SAFETY: guaranteed by the caller.
        unsafe {
            ptr::copy_nonoverlapping(bytes.as_ptr(), self.0.as_ptr().add(offset), bytes.len())
        }
    }

    /// Borrows the entry for reading.
    #[inline]
    pub fn view(&self) -> EntryRef<'_> {
        EntryRef::new(self.0)
    }

    /// Sets the version. Like the other setters, returns the change in the entry's size, in bytes.
    #[inline]
    pub fn set_version(&mut self, version: u64) -> isize {
        let shape = self.view().shape();
        if !shape.has(HAS_WIDE_FIELDS) && is_wide_version(version) {
            let meta = self.view().meta();
            return self.reallocate(EntryMeta { version, ..meta });
        }
        let packed = pack_version(version).to_le_bytes();
        let (lower, upper) = packed.split_at(WORD_BYTES - 2);
        // SAFETY: every entry stores the version's lower 48 bits, and the shape says whether it stores the upper 16.
        unsafe {
            self.write_bytes(2, lower);
            if shape.has(HAS_WIDE_FIELDS) {
                self.write_bytes(shape.fields_offset(), upper);
            }
        }
        0
    }

    /// Sets the expiry; 0 removes it.
    pub fn set_expiry(&mut self, expires_at_ms: u64) -> isize {
        let (shape, meta) = (self.view().shape(), self.view().meta());
        let fields = required_field_flags(expires_at_ms, meta.version);
        let fits =
            shape.has(HAS_EXPIRY) && fields & HAS_EXPIRY != 0 && fields & !shape.field_flags == 0;
        if fits {
            // SAFETY: this is the entry's shape, and its expiry field is wide enough.
            unsafe { self.write_expiry(shape, expires_at_ms) };
            return 0;
        }
        self.reallocate(EntryMeta {
            expires_at_ms,
            ..meta
        })
    }

    /// Sets the access clock.
    #[inline]
    pub fn set_clock(&mut self, clock: AccessClock) -> isize {
        let shape = self.view().shape();
        if shape.has(HAS_CLOCK) {
            // SAFETY: the shape has a clock field.
            unsafe { self.write_bytes(shape.key_offset() - CLOCK_BYTES, &clock.to_bytes()) };
            return 0;
        }
        let meta = self.view().meta();
        self.reallocate(EntryMeta {
            clock: Some(clock),
            ..meta
        })
    }

    /// Reallocates the entry with the fields that `meta` needs.
    #[cold]
    fn reallocate(&mut self, meta: EntryMeta) -> isize {
        let old = self.view();
        // Ownership of an out-of-line value moves with its pointer.
        let next = Entry::build(old.key(), old.shape().type_tag, old.value_bytes(), meta);
        let grown = size_delta(old.shape().size(), next.view().shape().size());
        std::mem::replace(self, next).free_without_value();
        grown
    }

    /// Sets the value and the expiry.
    pub fn set(&mut self, value: Value, expires_at_ms: u64) -> isize {
        let before = self.view().allocated_bytes();
        EncodedValue::encode_with(self.view().shape().key_len, value, |body| {
            self.set_encoded_value(body, expires_at_ms)
        });
        size_delta(before, self.view().allocated_bytes())
    }

    /// Sets the value to a string and removes the expiry.
    #[inline]
    pub fn set_string(&mut self, bytes: &[u8]) -> isize {
        let shape = self.view().shape();
        let string = StringRef::from_bytes(bytes);
        let same_layout = shape.type_tag == INLINE_STRING
            && shape.value_len == bytes.len()
            && !shape.has(HAS_EXPIRY);
        if same_layout && matches!(string, StringRef::Bytes(_)) {
            // SAFETY: the inline value has this length, and `bytes` cannot alias the mutably borrowed entry.
            unsafe { self.write_bytes(shape.value_offset(), bytes) };
            return 0;
        }
        let before = self.view().allocated_bytes();
        if shape.type_tag == HEAP_STRING
            && !shape.has(HAS_EXPIRY)
            && !fits_inline(shape.key_len, bytes.len())
        {
            self.text_mut().assign(bytes);
        } else {
            self.set_encoded_value(&EncodedValue::from_string(shape.key_len, string), 0);
        }
        size_delta(before, self.view().allocated_bytes())
    }

    fn set_encoded_value(&mut self, body: &EncodedValue<'_>, expires_at_ms: u64) {
        let before = self.view().shape();
        let meta = EntryMeta {
            expires_at_ms,
            ..self.view().meta()
        };
        let shape = EntryShape {
            type_tag: body.type_tag,
            field_flags: meta.field_flags(),
            key_len: before.key_len,
            value_len: body.bytes().len(),
        };
        let old = self.take_heap_value();
        if shape.key_offset() == before.key_offset() && shape.size() == before.size() {
            // SAFETY: the size is the same, and the key stays where it is.
            unsafe {
                self.write_header(shape, meta);
                self.write_bytes(shape.value_offset(), body.bytes());
            }
        } else {
            let next = Entry::build(self.view().key(), body.type_tag, body.bytes(), meta);
            std::mem::replace(self, next).free_without_value();
        }
        drop(old);
    }

    /// Returns the string for in-place changes, first moving it to its own allocation if it is stored inline. A value
    /// of another type is replaced with an empty string.
    pub fn text_mut(&mut self) -> &mut Text {
        if self.view().shape().type_tag != HEAP_STRING {
            let string = self.view().string().unwrap_or(StringRef::Bytes(b""));
            let text = Box::new(string.to_text());
            let expires_at_ms = self.view().expires_at_ms();
            self.set_encoded_value(&EncodedValue::boxed(HEAP_STRING, text), expires_at_ms);
        }
        // SAFETY: the pointer is to a `Text` that the entry owns, and the result borrows the entry mutably.
        unsafe { &mut *self.view().heap_ptr::<Text>() }
    }

    /// Borrows the value mutably as a `K`, a non-string type such as `Hash`. `None` if it has another
    /// type.
    #[inline]
    pub fn structure_mut<K: NonStringValue>(&mut self) -> Option<&mut K> {
        let is_match = self.view().shape().type_tag == LIST + K::TYPE as u8;
        // SAFETY: the type tag shows that the value is a `K`. The entry owns it, and the result borrows the entry
        // mutably.
        is_match.then(|| unsafe { &mut *self.view().non_string_value_ptr::<K>() })
    }

    /// Adds the value to `snapshot`; see [`ValueVariant::add_to_snapshot`].
    pub fn add_to_snapshot(&mut self, snapshot: &mut ValueSnapshot) -> Result<(), Indivisible> {
        match self.view().shape().type_tag {
            HEAP_STRING => self.text_mut().add_to_snapshot(snapshot),
            LIST => self.add_structure_to_snapshot::<List>(snapshot),
            SET => self.add_structure_to_snapshot::<Set>(snapshot),
            HASH => self.add_structure_to_snapshot::<Hash>(snapshot),
            SORTED_SET => self.add_structure_to_snapshot::<SortedSet>(snapshot),
            JSON => self.add_structure_to_snapshot::<Json>(snapshot),
            BLOOM => self.add_structure_to_snapshot::<Bloom>(snapshot),
            _ => self.add_structure_to_snapshot::<Stream>(snapshot),
        }
    }

    fn add_structure_to_snapshot<K: NonStringValue>(
        &mut self,
        snapshot: &mut ValueSnapshot,
    ) -> Result<(), Indivisible> {
        let structure = self.structure_mut::<K>().ok_or(Indivisible)?;
        structure.add_to_snapshot(snapshot)
    }

    /// `None` for a custom value, and for a string that is stored inline.
    pub fn patchable_mut(&mut self) -> Option<&mut dyn Patchable> {
        Some(match self.view().shape().type_tag {
            HEAP_STRING => self.text_mut(),
            LIST => self.structure_mut::<List>()?,
            SET => self.structure_mut::<Set>()?,
            HASH => self.structure_mut::<Hash>()?,
            SORTED_SET => self.structure_mut::<SortedSet>()?,
            JSON => self.structure_mut::<Json>()?,
            BLOOM => self.structure_mut::<Bloom>()?,
            _ => self.structure_mut::<Stream>()?,
        })
    }

    /// Calls `visit` with the key and the value, which is temporarily presented as a [`Value`].
    pub fn with_value<R>(&mut self, visit: impl FnOnce(&[u8], &Value) -> R) -> R {
        let entry = self.view();
        let value = match entry.shape().type_tag {
            INLINE_STRING | INTEGER => return visit(entry.key(), &entry.value().to_value()),
            // SAFETY: the copy is never dropped, so the entry keeps ownership. The mutable borrow excludes other
            // access.
            HEAP_STRING => unsafe { Value::String(ptr::read(entry.heap_ptr())) },
            // SAFETY: as above, the copy is never dropped and the entry is mutably borrowed.
            _ => unsafe { self.copy_structure_bitwise() },
        };
        visit(entry.key(), &ManuallyDrop::new(value))
    }

    /// Consumes the entry, and returns its value and its expiry in Unix ms (0 = never).
    pub fn into_value(mut self) -> (Value, u64) {
        let expires_at_ms = self.view().expires_at_ms();
        let heap_value = self.take_heap_value();
        let value = heap_value.unwrap_or_else(|| self.view().value().to_value());
        (value, expires_at_ms)
    }

    /// Takes ownership of an out-of-line value. The entry is left as an inline string that holds the stale pointer's
    /// bytes, so it does not drop the value.
    #[inline]
    fn take_heap_value(&mut self) -> Option<Value> {
        let mut shape = self.view().shape();
        // SAFETY: the type tag identifies the type, and is reset below so that the entry no longer owns the value.
        let value = unsafe {
            match shape.type_tag {
                INLINE_STRING | INTEGER => return None,
                HEAP_STRING => Value::String(*Box::from_raw(self.view().heap_ptr::<Text>())),
                _ => self.copy_structure_bitwise(),
            }
        };
        shape.type_tag = INLINE_STRING;
        // SAFETY: only the type tag differs from the entry's shape, so the size is unchanged.
        unsafe { self.write_shape(shape) };
        Some(value)
    }

    /// Makes a bitwise copy of a non-string value (a [`NonStringValue`]).
    ///
    /// # Safety
    /// The value must be a structure, and only one of the two copies may be dropped.
    unsafe fn copy_structure_bitwise(&self) -> Value {
        let entry = self.view();
        // SAFETY: the type tag identifies the type. Boxed values come from `Box::into_raw`.
        unsafe {
            match entry.shape().type_tag {
                LIST => Value::List(ptr::read(entry.non_string_value_ptr())),
                SET => Value::Set(ptr::read(entry.non_string_value_ptr())),
                HASH => Value::Hash(ptr::read(entry.non_string_value_ptr())),
                SORTED_SET => Value::SortedSet(ptr::read(entry.non_string_value_ptr())),
                JSON => Value::Json(ptr::read(entry.non_string_value_ptr())),
                BLOOM => Value::Bloom(Box::from_raw(entry.heap_ptr())),
                CUSTOM => Value::Custom(Box::from_raw(entry.heap_ptr())),
                _ => Value::Stream(Box::from_raw(entry.heap_ptr())),
            }
        }
    }

    /// Runs one step of defragmentation; see [`ValueVariant::defrag`]. Also returns the change in the entry's size.
    pub fn defrag(
        &mut self,
        cursor: usize,
        relocator: &mut Relocator<'_>,
    ) -> (isize, Option<usize>) {
        let before = self.view().allocated_bytes();
        let shape = self.view().shape();
        let next_cursor = match shape.type_tag {
            HEAP_STRING => {
                let text = self.text_mut();
                if text.bytes().is_some_and(|bytes| {
                    text.heap_bytes() > 0 && relocator.should_move(bytes.as_ptr(), bytes.len())
                }) {
                    *text = text.view().to_text();
                }
                // SAFETY: the type tag identifies the type.
                unsafe { self.relocate_box::<Text>(relocator) };
                None
            }
            LIST => self.defrag_structure::<List>(cursor, relocator),
            SET => self.defrag_structure::<Set>(cursor, relocator),
            HASH => self.defrag_structure::<Hash>(cursor, relocator),
            SORTED_SET => self.defrag_structure::<SortedSet>(cursor, relocator),
            STREAM => {
                // SAFETY: the type tag identifies the type.
                unsafe { self.relocate_box::<Stream>(relocator) };
                self.defrag_structure::<Stream>(cursor, relocator)
            }
            JSON => self.defrag_structure::<Json>(cursor, relocator),
            BLOOM => {
                // SAFETY: the type tag identifies the type.
                unsafe { self.relocate_box::<Bloom>(relocator) };
                self.defrag_structure::<Bloom>(cursor, relocator)
            }
            // Inline values move with the entry, and custom values manage their own memory.
            _ => None,
        };
        if cursor == 0 && relocator.should_move(self.0.as_ptr(), shape.size()) {
            self.reallocate(self.view().meta());
        }
        (
            size_delta(before, self.view().allocated_bytes()),
            next_cursor,
        )
    }

    fn defrag_structure<K: NonStringValue>(
        &mut self,
        cursor: usize,
        relocator: &mut Relocator<'_>,
    ) -> Option<usize> {
        self.structure_mut::<K>()?.defrag(cursor, relocator)
    }

    /// Defragments the box of the value.
    ///
    /// # Safety
    /// The value must be a boxed `T`.
    unsafe fn relocate_box<T>(&mut self, relocator: &mut Relocator<'_>) {
        // SAFETY: the entry owns the box, and takes over its replacement. A pointer has the size of the old one.
        unsafe {
            let mut boxed = ManuallyDrop::new(Box::from_raw(self.view().heap_ptr::<T>()));
            relocator.relocate_box(&mut boxed);
            let address = Box::into_raw(ManuallyDrop::into_inner(boxed)).expose_provenance() as u64;
            self.write_bytes(self.view().shape().value_offset(), &address.to_le_bytes());
        }
    }

    /// Frees the allocation without dropping an out-of-line value.
    #[inline]
    fn free_without_value(self) {
        let entry = ManuallyDrop::new(self);
        // SAFETY: the entry owns the allocation, which is not used again.
        unsafe { dealloc(entry.0.as_ptr(), entry.view().shape().layout()) }
    }

    /// Converts the entry into an address below 2^48, for [`Entry::from_address`].
    #[inline]
    pub fn into_address(self) -> u64 {
        ManuallyDrop::new(self).view().address()
    }

    /// # Safety
    /// The address must come from [`Entry::into_address`], and no other `Entry` may own it.
    #[inline]
    pub unsafe fn from_address(address: u64) -> Entry {
        let pointer = ptr::with_exposed_provenance_mut(address as usize);
        // SAFETY: an entry's address is never null.
        Entry(unsafe { NonNull::new_unchecked(pointer) })
    }
}

impl Drop for Entry {
    #[inline]
    fn drop(&mut self) {
        drop(self.take_heap_value());
        // SAFETY: the entry owns the allocation, which is not used again.
        unsafe { dealloc(self.0.as_ptr(), self.view().shape().layout()) }
    }
}

/// The signed difference between two sizes.
#[inline]
pub fn size_delta(before: usize, after: usize) -> isize {
    after.wrapping_sub(before) as isize
}

#[cfg(test)]
mod tests;
