//! One member of a large set, hash or sorted set: its name and optional value, in one heap allocation.

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::fmt;
use std::ptr::NonNull;

use crate::rt::memory::round_up_to_size_class;

use crate::rt::memory::prefetch;

/// In a length byte, this value means that the real length (255 or more) follows in 4 extra bytes.
const LONG_LEN_MARKER: usize = 255;

/// A member's name and, if `HAS_VALUES` is true, its value, in one allocation with a thin pointer.
///
/// | bytes | meaning |
/// |---|---|
/// | 1 | length of the name, or 255 if it is stored in 4 bytes below |
/// | 0 or 1 | only if `HAS_VALUES`: length of the value, or 255 if it is stored in 4 bytes below |
/// | 0 or 4 | only if the name has 255 bytes or more: its length, little-endian |
/// | 0 or 4 | only if the value has 255 bytes or more: its length, little-endian |
/// | .. | name, then value |
#[repr(transparent)]
pub struct Record<const HAS_VALUES: bool>(NonNull<u8>);

/// The byte offsets of the name and the value within a record.
#[derive(Clone, Copy)]
struct RecordSpan {
    name_start: usize,
    value_start: usize,
    end: usize,
}

impl RecordSpan {
    #[inline]
    fn new<const HAS_VALUES: bool>(name: usize, value: usize) -> Self {
        let long = usize::from(name >= LONG_LEN_MARKER)
            + usize::from(HAS_VALUES && value >= LONG_LEN_MARKER);
        let start = 1 + HAS_VALUES as usize + 4 * long;
        RecordSpan {
            name_start: start,
            value_start: start + name,
            end: start + name + value,
        }
    }
}

// SAFETY: a record owns its memory, and is only read through a shared reference.
unsafe impl<const HAS_VALUES: bool> Send for Record<HAS_VALUES> {}
// SAFETY: as above.
unsafe impl<const HAS_VALUES: bool> Sync for Record<HAS_VALUES> {}

impl<const HAS_VALUES: bool> Record<HAS_VALUES> {
    /// Allocates a record. `value` must be empty unless `HAS_VALUES` is true.
    pub fn new(name: &[u8], value: &[u8]) -> Self {
        let span = RecordSpan::new::<HAS_VALUES>(name.len(), value.len());
        // SAFETY: the size is non-zero, and cannot overflow because the name and value are existing slices.
        let memory = unsafe { alloc(layout(span.end)) };
        let Some(start) = NonNull::new(memory) else {
            handle_alloc_error(layout(span.end))
        };
        let put = |offset: usize, bytes: &[u8]| {
            // SAFETY: every write ends at or before `span.end`, and no source overlaps the new allocation.
            unsafe {
                start
                    .add(offset)
                    .copy_from_nonoverlapping(NonNull::from(bytes).cast(), bytes.len())
            }
        };
        put(0, &[name.len().min(LONG_LEN_MARKER) as u8]);
        let mut long_len_offset = 1 + HAS_VALUES as usize;
        if name.len() >= LONG_LEN_MARKER {
            put(long_len_offset, &(name.len() as u32).to_le_bytes());
            long_len_offset += 4;
        }
        if HAS_VALUES {
            put(1, &[value.len().min(LONG_LEN_MARKER) as u8]);
            if value.len() >= LONG_LEN_MARKER {
                put(long_len_offset, &(value.len() as u32).to_le_bytes());
            }
        }
        put(span.name_start, name);
        put(span.value_start, value);
        Record(start)
    }

    #[inline]
    fn span(&self) -> RecordSpan {
        // SAFETY: this reads only the length fields, which `Record::new` initialized.
        unsafe {
            let name = self.0.read() as usize;
            let value = if HAS_VALUES {
                self.0.add(1).read() as usize
            } else {
                0
            };
            if name < LONG_LEN_MARKER && value < LONG_LEN_MARKER {
                return RecordSpan::new::<HAS_VALUES>(name, value);
            }
            let mut long = self.0.add(1 + HAS_VALUES as usize).cast::<[u8; 4]>();
            let mut length = |short: usize| {
                if short < LONG_LEN_MARKER {
                    return short;
                }
                let length = u32::from_le_bytes(long.read()) as usize;
                long = long.add(1);
                length
            };
            let name = length(name);
            RecordSpan::new::<HAS_VALUES>(name, length(value))
        }
    }

    #[inline]
    fn slice(&self, from: usize, to: usize) -> &[u8] {
        // SAFETY: callers pass ranges within the span, which are initialized and live as long as the record.
        unsafe { std::slice::from_raw_parts(self.0.add(from).as_ptr(), to - from) }
    }

    #[inline]
    pub fn name(&self) -> &[u8] {
        let span = self.span();
        self.slice(span.name_start, span.value_start)
    }

    #[inline]
    pub fn value(&self) -> &[u8] {
        let span = self.span();
        self.slice(span.value_start, span.end)
    }

    /// Replaces the value. Reallocates only if the length changes.
    pub fn set_value(&mut self, value: &[u8]) {
        let span = self.span();
        if span.end - span.value_start == value.len() {
            // SAFETY: the lengths match, and `value` cannot alias the mutably borrowed record.
            let to = unsafe { self.0.add(span.value_start) };
            // SAFETY: as above.
            unsafe { to.copy_from_nonoverlapping(NonNull::from(value).cast(), value.len()) };
        } else {
            *self = Record::new(self.name(), value);
        }
    }

    pub fn address(&self) -> *const u8 {
        self.0.as_ptr()
    }

    /// The allocated size.
    #[inline]
    pub fn heap_bytes(&self) -> usize {
        round_up_to_size_class(self.span().end)
    }

    #[inline]
    pub fn prefetch(&self) {
        // SAFETY: the pointer refers to the record's first byte, which is initialized.
        prefetch(unsafe { self.0.as_ref() });
    }

    /// Returns a pointer to the name that is not tied to a lifetime.
    ///
    /// # Safety
    /// While the result is in use, the record must not be dropped and its value must keep its length.
    #[inline]
    pub unsafe fn name_ptr(&self) -> NamePtr<HAS_VALUES> {
        NamePtr(self.0)
    }
}

/// A non-owning pointer to a record's name.
#[derive(Clone, Copy)]
pub struct NamePtr<const HAS_VALUES: bool>(NonNull<u8>);

// SAFETY: a `NamePtr` reads only the name and the lengths, which do not change while it is in use.
unsafe impl<const HAS_VALUES: bool> Send for NamePtr<HAS_VALUES> {}
// SAFETY: as above.
unsafe impl<const HAS_VALUES: bool> Sync for NamePtr<HAS_VALUES> {}

impl<const HAS_VALUES: bool> NamePtr<HAS_VALUES> {
    #[inline]
    pub fn prefetch(&self) {
        // SAFETY: the contract of `name_ptr` keeps the record alive.
        prefetch(unsafe { self.0.as_ref() });
    }

    #[inline]
    pub fn name(&self) -> &[u8] {
        // SAFETY: `Record` is a transparent pointer wrapper, and the contract of `name_ptr` keeps the record alive.
        let record = unsafe { &*(&raw const self.0).cast::<Record<HAS_VALUES>>() };
        record.name()
    }
}

impl<const HAS_VALUES: bool> fmt::Debug for NamePtr<HAS_VALUES> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.name().escape_ascii())
    }
}

/// A layout with an alignment of 1.
#[inline]
fn layout(bytes: usize) -> Layout {
    Layout::from_size_align(bytes, 1).unwrap_or(Layout::new::<u8>())
}

impl<const HAS_VALUES: bool> Clone for Record<HAS_VALUES> {
    fn clone(&self) -> Self {
        Record::new(self.name(), self.value())
    }
}

impl<const HAS_VALUES: bool> Drop for Record<HAS_VALUES> {
    #[inline]
    fn drop(&mut self) {
        let layout = layout(self.span().end);
        // SAFETY: the record owns this allocation, which was made with the same layout.
        unsafe { dealloc(self.0.as_ptr(), layout) }
    }
}

impl<const HAS_VALUES: bool> fmt::Debug for Record<HAS_VALUES> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, value) = (self.name().escape_ascii(), self.value().escape_ascii());
        write!(f, "\"{name}\": \"{value}\"")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_values_of_any_length_round_trip() {
        for name in [0, 1, 254, 255, 70_000] {
            let name = vec![b'n'; name];
            let name_only = Record::<false>::new(&name, b"");
            assert_eq!((name_only.name(), name_only.value()), (&name[..], &b""[..]));
            let mut pair = Record::<true>::new(&name, b"first");
            for value in [3, 254, 254, 255, 70_000, 0] {
                let value = vec![b'v'; value];
                pair.set_value(&value);
                assert_eq!((pair.name(), pair.value()), (&name[..], &value[..]));
                assert!(pair.heap_bytes() >= 2 + name.len() + value.len());
            }
            assert_eq!(pair.clone().name(), name);
        }
    }
}
