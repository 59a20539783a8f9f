//! Which value's changes this thread records; see `undo.rs`.

use std::cell::Cell;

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
