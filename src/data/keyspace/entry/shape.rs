//! The *shape* of a keyspace entry: the layout that its header word describes. Also encodes values for storage in an
//! entry. The parent module shows the byte layout.
//!
//! An entry is *long* if its key or value length does not fit in the header word; both lengths then follow the word. It
//! is *wide* if its version or expiry needs the full 64 bits.

use std::alloc::Layout;
use std::mem::MaybeUninit;
use std::slice;

use crate::base::key_version::Version;
use crate::data::value::{NonStringType, NonStringValue, StringRef, Text, Value};
use crate::rt::memory::round_up_to_size_class;

/// The longest string that is stored inline, in the entry's own allocation. Adding or removing an expiry copies the
/// entry, so longer ones are stored out of line.
pub const INLINE_BYTES_MAX: usize = 1024;

/// Whether a string of `len` bytes is stored inline. It is not if the header and the key would push it into the next
/// size class, at a cost of more than a sixteenth.
#[inline]
pub fn fits_inline(key_len: usize, len: usize) -> bool {
    const ALWAYS_INLINE_BYTES_MAX: usize = 256;
    let header = 3 * WORD_BYTES + key_len;
    let out_of_line = || header + size_of::<Text>() + round_up_to_size_class(len);
    len <= ALWAYS_INLINE_BYTES_MAX
        || len <= INLINE_BYTES_MAX
            && round_up_to_size_class(header + len) <= out_of_line() + len / 16
}

/// Expiries are normally stored in 5 bytes, as ms since this epoch: 2020-01-01, which gives a range until 2054.
pub const EXPIRY_EPOCH_MS: u64 = 1_577_836_800_000;

/// The size of the header word.
pub const WORD_BYTES: usize = 8;

// Type tags, which say how an entry stores its value. The tag of a non-string value is `LIST` plus its `NonStringType`.
pub const INLINE_STRING: u8 = 0;
pub const INTEGER: u8 = 1;
/// A boxed [`Text`], for strings that are long or were changed in place.
pub const HEAP_STRING: u8 = 2;
pub const LIST: u8 = 3;
pub const SET: u8 = LIST + NonStringType::Set as u8;
pub const HASH: u8 = LIST + NonStringType::Hash as u8;
pub const SORTED_SET: u8 = LIST + NonStringType::SortedSet as u8;
pub const STREAM: u8 = LIST + NonStringType::Stream as u8;
pub const JSON: u8 = LIST + NonStringType::Json as u8;
pub const BLOOM: u8 = LIST + NonStringType::Bloom as u8;
pub const CUSTOM: u8 = LIST + NonStringType::Custom as u8;

// Flags for an entry's optional fields.
pub const HAS_EXPIRY: u8 = 1;
pub const HAS_CLOCK: u8 = 2;
/// The version and the expiry are stored at their full 64-bit width.
pub const HAS_WIDE_FIELDS: u8 = 4;

/// The total size of the optional fields, indexed by the field flags.
const OPTIONAL_FIELDS_BYTES: [u8; 8] = [0, 5, 3, 8, 2, 10, 5, 13];

/// The size of the LRU or LFU clock, which directly precedes the key.
pub const CLOCK_BYTES: usize = 3;

const KEY_LENGTH_BITS: u32 = 6;
const VALUE_CODE_BITS: u32 = 7;
const FIELD_FLAGS_SHIFT: u32 = KEY_LENGTH_BITS + VALUE_CODE_BITS;
pub const VERSION_SHIFT: u32 = 16;

/// The longest key whose length fits in the header word. For longer keys, both lengths follow the word.
const SHORT_KEY_BYTES_MAX: usize = (1 << KEY_LENGTH_BITS) - 1;

// The header's 7-bit value code is one of: an inline string's length; `FIRST_INTEGER_CODE` plus an integer's size minus
// 1; `FIRST_HEAP_CODE` plus an out-of-line value's type tag minus `HEAP_STRING`; or `LONG_ENTRY_CODE` for a long entry.
const FIRST_INTEGER_CODE: usize = 110;
const FIRST_HEAP_CODE: usize = FIRST_INTEGER_CODE + 8;
const LONG_ENTRY_CODE: usize = (1 << VALUE_CODE_BITS) - 1;

const _: () = assert!(FIRST_HEAP_CODE + ((CUSTOM - HEAP_STRING) as usize) < LONG_ENTRY_CODE);

/// A long entry stores the type tag in its value length field, from this bit up.
const LONG_TYPE_TAG_SHIFT: u32 = 28;

/// An entry's memory layout, decoded from its header.
#[derive(Clone, Copy)]
pub struct EntryShape {
    pub type_tag: u8,
    /// Which optional fields the entry has: a combination of [`HAS_EXPIRY`], [`HAS_CLOCK`] and [`HAS_WIDE_FIELDS`].
    pub field_flags: u8,
    pub key_len: usize,
    pub value_len: usize,
}

impl EntryShape {
    /// Decodes a header word. Calls `lengths` only for a long entry.
    #[inline]
    pub fn decode(word: u64, lengths: impl FnOnce() -> [u32; 2]) -> EntryShape {
        let field_flags = (word >> FIELD_FLAGS_SHIFT) as u8 & 7;
        let key_len = word as usize & SHORT_KEY_BYTES_MAX;
        let code = (word >> KEY_LENGTH_BITS) as usize & LONG_ENTRY_CODE;
        let (type_tag, value_len) = match code {
            0..FIRST_INTEGER_CODE => (INLINE_STRING, code),
            FIRST_INTEGER_CODE..FIRST_HEAP_CODE => (INTEGER, code - FIRST_INTEGER_CODE + 1),
            LONG_ENTRY_CODE => {
                let [key, value] = lengths();
                return EntryShape {
                    type_tag: (value >> LONG_TYPE_TAG_SHIFT) as u8,
                    field_flags,
                    key_len: key as usize,
                    value_len: value as usize & ((1 << LONG_TYPE_TAG_SHIFT) - 1),
                };
            }
            _ => ((code - FIRST_HEAP_CODE) as u8 + HEAP_STRING, WORD_BYTES),
        };
        EntryShape {
            type_tag,
            field_flags,
            key_len,
            value_len,
        }
    }

    /// The key's offset and length, from the header word alone. `None` for a long entry.
    #[inline]
    pub fn key_range_unless_long(word: u64) -> Option<(usize, usize)> {
        let fields = (word >> FIELD_FLAGS_SHIFT) as usize & 7;
        let is_long = (word >> KEY_LENGTH_BITS) as usize & LONG_ENTRY_CODE == LONG_ENTRY_CODE;
        let offset = WORD_BYTES + usize::from(OPTIONAL_FIELDS_BYTES[fields]);
        (!is_long).then_some((offset, word as usize & SHORT_KEY_BYTES_MAX))
    }

    /// Whether the header word has the expiry flag.
    #[inline]
    pub fn has_expiry(word: u64) -> bool {
        word >> FIELD_FLAGS_SHIFT & u64::from(HAS_EXPIRY) != 0
    }

    #[inline]
    pub fn is_long(self) -> bool {
        self.key_len > SHORT_KEY_BYTES_MAX
            || self.type_tag == INLINE_STRING && self.value_len >= FIRST_INTEGER_CODE
    }

    /// The low 16 bits of the header word: key length, value code and field flags.
    #[inline]
    pub fn header_bits(self) -> u16 {
        let (key, code) = match self.type_tag {
            _ if self.is_long() => (0, LONG_ENTRY_CODE),
            INLINE_STRING => (self.key_len, self.value_len),
            INTEGER => (self.key_len, FIRST_INTEGER_CODE - 1 + self.value_len),
            type_tag => (
                self.key_len,
                FIRST_HEAP_CODE + usize::from(type_tag - HEAP_STRING),
            ),
        };
        (key | code << KEY_LENGTH_BITS | usize::from(self.field_flags) << FIELD_FLAGS_SHIFT) as u16
    }

    /// The two lengths that follow a long entry's header word.
    #[inline]
    pub fn long_lengths(self) -> [u32; 2] {
        let type_tag = u32::from(self.type_tag) << LONG_TYPE_TAG_SHIFT;
        [self.key_len as u32, self.value_len as u32 | type_tag]
    }

    #[inline]
    pub fn has(self, field: u8) -> bool {
        self.field_flags & field != 0
    }

    /// The offset of the optional fields, which start with a wide version's upper bits.
    #[inline]
    pub fn fields_offset(self) -> usize {
        WORD_BYTES + if self.is_long() { 8 } else { 0 }
    }

    #[inline]
    pub fn expiry_offset(self) -> usize {
        self.fields_offset() + if self.has(HAS_WIDE_FIELDS) { 2 } else { 0 }
    }

    #[inline]
    pub fn key_offset(self) -> usize {
        self.fields_offset() + usize::from(OPTIONAL_FIELDS_BYTES[usize::from(self.field_flags & 7)])
    }

    #[inline]
    pub fn value_offset(self) -> usize {
        self.key_offset() + self.key_len
    }

    /// The allocation size, rounded up to a size class so that the value can change in place.
    #[inline]
    pub fn size(self) -> usize {
        round_up_to_size_class(self.value_offset() + self.value_len)
    }

    #[inline]
    pub fn layout(self) -> Layout {
        // SAFETY: the alignment, 1, is a power of two. The size cannot overflow, since keys and strings have at most
        // 512 MB.
        unsafe { Layout::from_size_align_unchecked(self.size(), 1) }
    }
}

/// Reorders the bits of a [`Version`] so that it fits in 48 bits if its log index is below 2^36 and its write position
/// within that log entry is below 4096. [`unpack_version`] is the inverse.
#[inline]
pub fn pack_version(version: u64) -> u64 {
    let (index, write) = (Version(version).index(), Version(version).write_position());
    write & 0xFFF | (index & 0xF_FFFF_FFFF) << 12 | write >> 12 << 48 | index >> 36 << 60
}

#[inline]
pub fn unpack_version(packed: u64) -> u64 {
    let index = packed >> 12 & 0xF_FFFF_FFFF | packed >> 60 << 36;
    Version::new(index, (packed >> 48 & 0xFFF) << 12 | packed & 0xFFF).0
}

/// Whether a version does not fit in the header word.
#[inline]
pub fn is_wide_version(version: u64) -> bool {
    pack_version(version) >> 48 != 0
}

/// The flags of the optional fields that this expiry and version need, excluding the clock.
#[inline]
pub fn required_field_flags(expires_at_ms: u64, version: u64) -> u8 {
    let is_near = expires_at_ms >= EXPIRY_EPOCH_MS && expires_at_ms - EXPIRY_EPOCH_MS < 1 << 40;
    let expiry = if expires_at_ms == 0 { 0 } else { HAS_EXPIRY };
    let is_wide = expires_at_ms != 0 && !is_near || is_wide_version(version);
    expiry | if is_wide { HAS_WIDE_FIELDS } else { 0 }
}

/// A value, encoded for storage in an entry. If the encoding is a pointer, the entry that stores it takes ownership of
/// the value.
pub struct EncodedValue<'b> {
    pub type_tag: u8,
    /// An integer, the address of a boxed value, or a pointer-sized collection.
    word: MaybeUninit<[u8; 8]>,
    /// How many bytes of `word` the entry stores.
    word_bytes: usize,
    /// The bytes of an inline string; empty for other values.
    string: &'b [u8],
}

impl<'b> EncodedValue<'b> {
    fn from_word(type_tag: u8, word: u64, word_bytes: usize) -> Self {
        EncodedValue {
            type_tag,
            word: MaybeUninit::new(word.to_le_bytes()),
            word_bytes,
            string: &[],
        }
    }

    pub fn boxed<T>(type_tag: u8, boxed: Box<T>) -> Self {
        EncodedValue::from_word(type_tag, Box::into_raw(boxed).expose_provenance() as u64, 8)
    }

    fn from_collection<K: NonStringValue>(type_tag: u8, collection: K) -> Self {
        const { assert!(is_stored_inline::<K>()) };
        let mut body = EncodedValue::from_word(type_tag, 0, WORD_BYTES);
        // SAFETY: `K` has the word's size and an alignment of 1. It is written as is, since an integer would lose the
        // pointer's provenance.
        unsafe { body.word.as_mut_ptr().cast::<K>().write(collection) };
        body
    }

    #[inline]
    pub fn from_string(key_len: usize, string: StringRef<'b>) -> Self {
        match string {
            StringRef::Int(number) => {
                let bits = 65 - (number ^ number >> 63).leading_zeros();
                EncodedValue::from_word(INTEGER, number as u64, bits.div_ceil(8) as usize)
            }
            StringRef::Bytes(bytes) if fits_inline(key_len, bytes.len()) => EncodedValue {
                string: bytes,
                ..EncodedValue::from_word(INLINE_STRING, 0, 0)
            },
            _ => EncodedValue::boxed(HEAP_STRING, Box::new(string.to_text())),
        }
    }

    /// Encodes `value` and passes it to `store`.
    pub fn encode_with<R>(
        key_len: usize,
        value: Value,
        store: impl FnOnce(&EncodedValue<'_>) -> R,
    ) -> R {
        let body = match value {
            Value::String(text) if needs_box(key_len, &text) => {
                EncodedValue::boxed(HEAP_STRING, Box::new(text))
            }
            Value::String(text) => return store(&EncodedValue::from_string(key_len, text.view())),
            Value::List(list) => EncodedValue::from_collection(LIST, list),
            Value::Set(set) => EncodedValue::from_collection(SET, set),
            Value::Hash(hash) => EncodedValue::from_collection(HASH, hash),
            Value::SortedSet(set) => EncodedValue::from_collection(SORTED_SET, set),
            Value::Stream(stream) => EncodedValue::boxed(STREAM, stream),
            Value::Json(json) => EncodedValue::from_collection(JSON, json),
            Value::Bloom(filter) => EncodedValue::boxed(BLOOM, filter),
            Value::Custom(custom) => EncodedValue::boxed(CUSTOM, custom),
        };
        store(&body)
    }

    #[inline]
    pub fn bytes(&self) -> &[u8] {
        match self.type_tag {
            INLINE_STRING => self.string,
            // SAFETY: the word is fully initialized, and `word_bytes` is at most 8.
            _ => unsafe { slice::from_raw_parts(self.word.as_ptr().cast(), self.word_bytes) },
        }
    }
}

/// Whether the value type `K` is a single pointer, which the entry stores directly. Other types are boxed.
pub const fn is_stored_inline<K: NonStringValue>() -> bool {
    size_of::<K>() == WORD_BYTES && align_of::<K>() == 1
}

/// Whether a string is stored as a boxed [`Text`].
fn needs_box(key_len: usize, text: &Text) -> bool {
    match text.view() {
        StringRef::Int(_) => false,
        StringRef::Bytes(bytes) => !fits_inline(key_len, bytes.len()),
        StringRef::Growable(_) => true,
    }
}
