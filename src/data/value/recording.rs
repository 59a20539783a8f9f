//! Which value's changes this thread records, and where they go; see `undo.rs`.

use std::cell::{Cell, RefCell};
use std::thread::LocalKey;

/// A kind of edit. Each has a buffer of its own, so a value's module need not know the other kinds.
pub(super) trait Recorded: Sized + 'static {
    /// The edits that this thread has recorded, oldest first.
    const BUFFER: &'static LocalKey<RefCell<Vec<Self>>>;
}

/// Implements [`Recorded`].
macro_rules! recorded {
    ($edit:ty) => {
        thread_local! {
            static EDITS: std::cell::RefCell<Vec<$edit>> = const { std::cell::RefCell::new(Vec::new()) };
        }

        impl $crate::data::value::recording::Recorded for $edit {
            const BUFFER: &'static std::thread::LocalKey<std::cell::RefCell<Vec<Self>>> = &EDITS;
        }
    };
}
pub(super) use recorded;

thread_local! {
    /// The address of that value, or 0.
    static RECORDED_ADDRESS: Cell<usize> = const { Cell::new(0) };
}

/// # Panics
/// Another value is being recorded.
pub(super) fn start<V>(value: &V) {
    let other = RECORDED_ADDRESS.replace(std::ptr::from_ref(value).addr());
    assert_eq!(other, 0, "two values are recorded at once");
}

pub(super) fn stop() {
    RECORDED_ADDRESS.set(0);
}

#[inline]
pub(super) fn is_recorded<V>(value: &V) -> bool {
    RECORDED_ADDRESS.get() == std::ptr::from_ref(value).addr()
}

/// Whether any value is recorded. A part of a value, such as a consumer group, asks this: commands change no part of a
/// value other than the one that they have borrowed from the keyspace.
#[inline]
pub(super) fn is_recording() -> bool {
    RECORDED_ADDRESS.get() != 0
}

/// Appends an edit if `value` is being recorded.
#[inline]
pub(super) fn record<V, E: Recorded>(value: &V, edit: impl FnOnce(&V) -> E) {
    if is_recorded(value) {
        push(edit(value));
    }
}

/// Like [`record`], for a part of a value.
#[inline]
pub(super) fn record_part<E: Recorded>(edit: impl FnOnce() -> E) {
    if is_recording() {
        push(edit());
    }
}

#[inline(never)]
pub(super) fn push<E: Recorded>(edit: E) {
    E::BUFFER.with_borrow_mut(|edits| edits.push(edit));
}
