//! Records the changes of a large value, so that they can be undone without a copy of it.
//!
//! While a [`Recording`] of a value lives, each of its mutating methods appends an [`Edit`] with what it overwrites. The
//! recording is thread-local, so commands need not pass it along, and it costs one comparison when there is none. Fields
//! of constant size are not recorded each time: the value's [`header`] has them.
//!
//! Invariants
//! - Undoing all edits, newest first, and then the header gives the serialized form that the value had, including the
//!   order of its members. Its representation may differ.
//! - An edit takes time and memory in proportion to what its method removes or overwrites.
//! - The undo goes through the containers' own methods, so a running checkpoint or slot move sees it as another change.

use crate::base::limits::UNDO_COPIED_STRING_BYTES_MAX;

use super::bloom::BloomEdit;
use super::packed::elements::End;
use super::recording::{self, Recorded, recorded};
use super::stream::StreamEdit;
use super::{Text, Value, ValueRef};

/// What one change has overwritten.
#[derive(Debug)]
pub enum Edit {
    /// The header of a list, set, hash or sorted set: its reported encoding.
    Flags(u8),
    /// The header of a string.
    Len(usize),
    /// The bytes of a string from a position on.
    Bytes(usize, Text),
    /// A member of a set or a field of a hash; `None` if it was absent.
    Member(Text, Option<MemberState>),
    /// A member of a sorted set, with its position in storage order and its score.
    Score(Text, Option<(usize, f64)>),
    Pushed(End),
    Popped(End, Text),
    /// The `len` elements of a list from `start` on have replaced those in `removed`, which holds each as a field.
    Splice {
        start: usize,
        len: usize,
        removed: Vec<u8>,
    },
    Stream(StreamEdit),
    Bloom(BloomEdit),
}

#[derive(Debug)]
pub struct MemberState {
    pub position: usize,
    pub value: Text,
    pub expires_at_ms: Option<u64>,
}

impl MemberState {
    /// The state of a set's member.
    pub fn at(position: usize) -> MemberState {
        MemberState {
            position,
            value: Text::from_bytes(b""),
            expires_at_ms: None,
        }
    }
}

impl Edit {
    /// An estimate of the edit's memory.
    pub fn bytes(&self) -> usize {
        size_of::<Edit>()
            + match self {
                Edit::Flags(_) | Edit::Len(_) | Edit::Pushed(_) => 0,
                Edit::Member(name, Some(state)) => name.heap_bytes() + state.value.heap_bytes(),
                Edit::Bytes(_, text)
                | Edit::Member(text, None)
                | Edit::Score(text, _)
                | Edit::Popped(_, text) => text.heap_bytes(),
                Edit::Splice { removed, .. } => removed.capacity(),
                Edit::Stream(edit) => edit.heap_bytes(),
                Edit::Bloom(edit) => edit.heap_bytes(),
            }
    }
}

recorded!(Edit);

/// Records the changes of one value on this thread. The value must not move meanwhile.
#[must_use]
pub struct Recording(());

impl Recording {
    /// Starts to append to `edits`.
    ///
    /// # Panics
    /// Another value is being recorded.
    pub fn start<V>(value: &V, edits: Vec<Edit>) -> Recording {
        recording::start(value);
        Edit::BUFFER.set(edits);
        Recording(())
    }

    pub fn finish(self) -> Vec<Edit> {
        recording::stop();
        let mut edits = Edit::BUFFER.take();
        edits.extend(StreamEdit::BUFFER.take().into_iter().map(Edit::Stream));
        edits.extend(BloomEdit::BUFFER.take().into_iter().map(Edit::Bloom));
        edits
    }
}

/// The edit that restores what no other edit of `value` covers. `None` if the value is to be copied instead: it is
/// small, its copies share their pages, or its changes are the application's.
pub fn header(value: ValueRef<'_>) -> Option<Edit> {
    match value {
        ValueRef::String(string) => {
            let len = string.bytes()?.len();
            (len > UNDO_COPIED_STRING_BYTES_MAX).then_some(Edit::Len(len))
        }
        ValueRef::List(list) => list.undo_header(),
        ValueRef::Set(set) => set.undo_header(),
        ValueRef::Hash(hash) => hash.undo_header(),
        ValueRef::SortedSet(set) => set.undo_header(),
        ValueRef::Stream(stream) => Some(Edit::Stream(stream.undo_header())),
        ValueRef::Bloom(filter) => Some(Edit::Bloom(BloomEdit::Outline(filter.outline().clone()))),
        ValueRef::Json(_) | ValueRef::Custom(_) => None,
    }
}

/// A copy of a value to restore it from. O(1) for a large JSON document.
pub fn copy(value: ValueRef<'_>) -> Value {
    match value {
        ValueRef::Json(json) => Value::Json(json.clone()),
        other => other.to_value(),
    }
}

impl Value {
    /// Undoes `edits`, which come newest first.
    ///
    /// # Panics
    /// They are not this value's latest.
    pub fn undo(&mut self, edits: impl Iterator<Item = Edit>) {
        match self {
            Value::String(text) => edits.for_each(|edit| undo_in_string(text.make_mut(), edit)),
            Value::List(list) => edits.for_each(|edit| list.undo(edit)),
            Value::Set(set) => edits.for_each(|edit| set.undo(edit)),
            Value::Hash(hash) => edits.for_each(|edit| hash.undo(edit)),
            Value::SortedSet(set) => edits.for_each(|edit| set.undo(edit)),
            Value::Stream(stream) => stream.undo(edits.map(|edit| match edit {
                Edit::Stream(edit) => edit,
                _ => mismatch(),
            })),
            Value::Bloom(filter) => edits.for_each(|edit| match edit {
                Edit::Bloom(edit) => filter.undo(edit),
                _ => mismatch(),
            }),
            Value::Json(_) | Value::Custom(_) => mismatch(),
        }
    }
}

fn undo_in_string(bytes: &mut Vec<u8>, edit: Edit) {
    match edit {
        Edit::Len(len) => {
            bytes.truncate(len);
            bytes.shrink_to(2 * len);
        }
        Edit::Bytes(position, old) => {
            bytes[position..][..old.len()].copy_from_slice(&old.as_bytes())
        }
        _ => mismatch(),
    }
}

pub(super) fn mismatch() -> ! {
    unreachable!("an edit is undone in a value of another type")
}
