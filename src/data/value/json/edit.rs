//! The two changes that all commands are made of, and their effect on packed values.

use std::borrow::Cow;
use std::ops::Range;

use super::Number;
use super::packed::{self, Header};

/// A change of the value at some location.
#[derive(Debug, Clone)]
pub enum Edit<'e> {
    /// Puts another value, in the packed encoding, in its place.
    Replace(Cow<'e, [u8]>),
    /// Replaces a range of its children. An object takes members only at its end, and only with new names.
    Splice(Range<usize>, Items<'e>),
}

/// Consecutive elements or members, in the packed encoding.
#[derive(Debug, Clone, Default)]
pub struct Items<'e> {
    pub bytes: Cow<'e, [u8]>,
    pub count: usize,
}

impl Items<'_> {
    pub fn push_element(&mut self, value: &[u8]) {
        self.bytes.to_mut().extend_from_slice(value);
        self.count += 1;
    }

    pub fn push_member(&mut self, name: &[u8], value: &[u8]) {
        packed::put_name(name, self.bytes.to_mut());
        self.push_element(value);
    }

    pub fn borrowed(&self) -> Items<'_> {
        Items {
            bytes: Cow::Borrowed(&self.bytes),
            count: self.count,
        }
    }

    /// Each item's name and value.
    pub fn iter(&self, is_object: bool) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut rest = &*self.bytes;
        std::iter::from_fn(move || packed::take_item(&mut rest, is_object))
    }
}

impl Edit<'_> {
    pub fn remove(children: Range<usize>) -> Edit<'static> {
        Edit::Splice(children, Items::default())
    }

    pub fn set_bool(value: bool) -> Edit<'static> {
        Edit::Replace(Cow::Borrowed(match value {
            true => &[packed::TRUE],
            false => &[packed::FALSE],
        }))
    }

    pub fn set_number(number: Number) -> Edit<'static> {
        let mut value = Vec::new();
        packed::put_number(number, &mut value);
        Edit::Replace(value.into())
    }

    /// Sets the concatenation of two strings.
    pub fn set_string(head: &[u8], tail: &[u8]) -> Edit<'static> {
        let mut value = Vec::with_capacity(head.len() + tail.len() + 6);
        packed::put_text([head, tail], &mut value);
        Edit::Replace(value.into())
    }

    /// The packed value or items that the edit adds.
    pub fn added_bytes(&self) -> &[u8] {
        match self {
            Edit::Replace(value) => value,
            Edit::Splice(_, items) => &items.bytes,
        }
    }
}

const NOT_A_CONTAINER: &str = "a location passes only through arrays and objects";

/// Applies an edit in place if it replaces a value by one of the same length, and returns whether it did. The edited
/// document or subtree is at the start of `value`.
#[inline]
pub(super) fn overwrite(value: &mut [u8], location: &[u32], edit: &Edit<'_>) -> bool {
    let Edit::Replace(new) = edit else {
        return false;
    };
    let mut offset = 0;
    for position in location {
        let (header, items) = Header::read(&value[offset..]).expect(NOT_A_CONTAINER);
        let (start, _) = packed::find_value(items, *position as usize, header.is_object);
        offset = value.len() - items.len() + start;
    }
    let fits = packed::try_value_len(&value[offset..]) == Some(new.len());
    if fits {
        value[offset..offset + new.len()].copy_from_slice(new);
    }
    fits
}

/// Applies an edit to the packed value at `offset` of `bytes`.
pub(super) fn apply_packed(bytes: &mut Vec<u8>, offset: usize, location: &[u32], edit: &Edit<'_>) {
    if let ([], Edit::Replace(new)) = (location, edit) {
        let old_len = packed::try_value_len(&bytes[offset..]).expect("a value is at the offset");
        return packed::replace_range(bytes, offset, old_len, new);
    }
    let (mut header, items) = Header::read(&bytes[offset..]).expect(NOT_A_CONTAINER);
    let (len_before, items_offset) = (bytes.len(), bytes.len() - items.len());
    if let [position, below @ ..] = location {
        let (start, _) = packed::find_value(items, *position as usize, header.is_object);
        apply_packed(bytes, items_offset + start, below, edit);
    } else if let Edit::Splice(removed, added) = edit {
        let start = packed::items_len(items, removed.start, header.is_object);
        let len = packed::items_len(&items[start..], removed.len(), header.is_object);
        packed::replace_range(bytes, items_offset + start, len, &added.bytes);
        header.count = header.count - removed.len() + added.count;
    }
    header.content_bytes = header.content_bytes + bytes.len() - len_before;
    header.replace(bytes, offset, items_offset - offset);
}
