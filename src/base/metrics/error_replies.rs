//! Counts error replies where they are written for a client, so that none is missed, whichever part of the node or the
//! cluster has produced it. That code has no access to the core's metrics, so the counts are kept per thread.

use std::cell::{Cell, RefCell};

use super::counters::ErrorCounts;

thread_local! {
    static TOTAL: Cell<u64> = const { Cell::new(0) };
    /// The number of errors since the last [`take_error_replies`], and their codes.
    static RECENT: RefCell<(u64, ErrorCounts)> = RefCell::default();
}

/// Counts an error reply. `text` lacks the leading `-`.
#[cold]
pub fn count_error_reply(text: &str) {
    TOTAL.set(TOTAL.get() + 1);
    RECENT.with_borrow_mut(|(count, codes)| {
        *count += 1;
        codes.record(text);
    });
}

/// Counts an encoded reply if it is an error.
#[inline]
pub fn count_if_error(reply: &[u8]) {
    if let [b'-', line @ ..] = reply {
        count_error_reply(String::from_utf8_lossy(line).trim_end_matches(['\r', '\n']));
    }
}

/// The number of errors that this thread has ever counted. A change shows that a request has failed.
#[inline]
pub fn error_reply_total() -> u64 {
    TOTAL.get()
}

pub(super) fn take_error_replies() -> (u64, ErrorCounts) {
    RECENT.take()
}
