//! A member with its value, on the heap.

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::fmt;
use std::ptr::NonNull;

use crate::rt::memory::good_size;

use crate::rt::memory::prefetch;

/// Lengths from this value on take 4 extra bytes.
const LONG: usize = 255;

/// A name and, if `PAIRS`, a value, in one allocation with a thin pointer.
///
/// | bytes | meaning |
/// |---|---|
/// | 1 | length of the name; 255: use the 4-byte length |
/// | 0 / 1 | length of the value; 255: use the 4-byte length |
/// | 0 / 4 | length of the name, little-endian |
/// | 0 / 4 | length of the value, little-endian |
/// | .. | name, then value |
#[repr(transparent)]
pub struct Record<const PAIRS: bool>(NonNull<u8>);

/// Where name and value begin, and where the value ends.
#[derive(Clone, Copy)]
struct Span {
    name: usize,
    value: usize,
    end: usize,
}

impl Span {
    #[inline]
    fn new<const PAIRS: bool>(name: usize, value: usize) -> Self {
        let long = usize::from(name >= LONG) + usize::from(PAIRS && value >= LONG);
        let start = 1 + PAIRS as usize + 4 * long;
        Span {
            name: start,
            value: start + name,
            end: start + name + value,
        }
    }
}

// SAFETY: a record owns its memory, and is only read through a shared reference.
unsafe impl<const PAIRS: bool> Send for Record<PAIRS> {}
// SAFETY: as above.
unsafe impl<const PAIRS: bool> Sync for Record<PAIRS> {}

impl<const PAIRS: bool> Record<PAIRS> {
    /// `value` must be empty unless `PAIRS`.
    pub fn new(name: &[u8], value: &[u8]) -> Self {
        let span = Span::new::<PAIRS>(name.len(), value.len());
        // SAFETY: a record has at least one byte, and its name and value were slices.
        let memory = unsafe { alloc(layout(span.end)) };
        let Some(start) = NonNull::new(memory) else {
            handle_alloc_error(layout(span.end))
        };
        let put = |at: usize, bytes: &[u8]| {
            // SAFETY: every write ends at or before `span.end`, and no source overlaps the new allocation.
            unsafe {
                start
                    .add(at)
                    .copy_from_nonoverlapping(NonNull::from(bytes).cast(), bytes.len())
            }
        };
        put(0, &[name.len().min(LONG) as u8]);
        let mut long_at = 1 + PAIRS as usize;
        if name.len() >= LONG {
            put(long_at, &(name.len() as u32).to_le_bytes());
            long_at += 4;
        }
        if PAIRS {
            put(1, &[value.len().min(LONG) as u8]);
            if value.len() >= LONG {
                put(long_at, &(value.len() as u32).to_le_bytes());
            }
        }
        put(span.name, name);
        put(span.value, value);
        Record(start)
    }

    #[inline]
    fn span(&self) -> Span {
        // SAFETY: the bytes that are read were written when the record was made.
        unsafe {
            let name = self.0.read() as usize;
            let value = if PAIRS {
                self.0.add(1).read() as usize
            } else {
                0
            };
            if name < LONG && value < LONG {
                return Span::new::<PAIRS>(name, value);
            }
            let mut long = self.0.add(1 + PAIRS as usize).cast::<[u8; 4]>();
            let mut length = |short: usize| {
                if short < LONG {
                    return short;
                }
                let length = u32::from_le_bytes(long.read()) as usize;
                long = long.add(1);
                length
            };
            let name = length(name);
            Span::new::<PAIRS>(name, length(value))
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
        self.slice(span.name, span.value)
    }

    #[inline]
    pub fn value(&self) -> &[u8] {
        let span = self.span();
        self.slice(span.value, span.end)
    }

    /// Replaces the value. Reallocates only if the length changes.
    pub fn set_value(&mut self, value: &[u8]) {
        let span = self.span();
        if span.end - span.value == value.len() {
            // SAFETY: the lengths match, and `value` cannot alias the mutably borrowed record.
            let to = unsafe { self.0.add(span.value) };
            // SAFETY: as above.
            unsafe { to.copy_from_nonoverlapping(NonNull::from(value).cast(), value.len()) };
        } else {
            *self = Record::new(self.name(), value);
        }
    }

    /// The allocated size.
    #[inline]
    pub fn heap_bytes(&self) -> usize {
        good_size(self.span().end)
    }

    #[inline]
    pub fn prefetch(&self) {
        // SAFETY: the record's first byte.
        prefetch(unsafe { self.0.as_ref() });
    }

    /// Returns a pointer to the name that is not tied to a lifetime.
    ///
    /// # Safety
    /// The record is not dropped, and its value keeps its length, as long as the result is used.
    #[inline]
    pub unsafe fn share(&self) -> Shared<PAIRS> {
        Shared(self.0)
    }
}

/// A non-owning pointer to a record's name.
#[derive(Clone, Copy)]
pub struct Shared<const PAIRS: bool>(NonNull<u8>);

// SAFETY: it reads only the name and the lengths, which do not change while it is shared.
unsafe impl<const PAIRS: bool> Send for Shared<PAIRS> {}
// SAFETY: as above.
unsafe impl<const PAIRS: bool> Sync for Shared<PAIRS> {}

impl<const PAIRS: bool> Shared<PAIRS> {
    #[inline]
    pub fn prefetch(&self) {
        // SAFETY: the contract of `share` keeps the record alive.
        prefetch(unsafe { self.0.as_ref() });
    }

    #[inline]
    pub fn name(&self) -> &[u8] {
        // SAFETY: `Record` is a transparent pointer wrapper, and the contract of `share` keeps it alive.
        let record = unsafe { &*(&raw const self.0).cast::<Record<PAIRS>>() };
        record.name()
    }
}

impl<const PAIRS: bool> fmt::Debug for Shared<PAIRS> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.name().escape_ascii())
    }
}

/// A layout with an alignment of 1.
#[inline]
fn layout(bytes: usize) -> Layout {
    Layout::from_size_align(bytes, 1).unwrap_or(Layout::new::<u8>())
}

impl<const PAIRS: bool> Clone for Record<PAIRS> {
    fn clone(&self) -> Self {
        Record::new(self.name(), self.value())
    }
}

impl<const PAIRS: bool> Drop for Record<PAIRS> {
    #[inline]
    fn drop(&mut self) {
        let layout = layout(self.span().end);
        // SAFETY: the record owns this allocation, which was made with the same layout.
        unsafe { dealloc(self.0.as_ptr(), layout) }
    }
}

impl<const PAIRS: bool> fmt::Debug for Record<PAIRS> {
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
