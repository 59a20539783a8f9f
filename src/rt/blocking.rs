//! Inline syncs: durable writes that the core's own thread makes with a blocking system call.
//!
//! A synchronous direct write and its flush cost half the CPU time of an asynchronous one, and the completion is seen
//! at once, because no kernel worker must be woken and scheduled. But nothing else runs on the core meanwhile. So
//! inline syncs are used only on a fast disk, and only in iterations for which the event loop reports that all its work
//! waits for the disk anyway ([`set_inline_sync_allowed`]).
//!
//! A write is queued here until the event loop has submitted the iteration's other I/O
//! ([`Ring::run_inline_writes`](super::Ring::run_inline_writes)).

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::os::fd::RawFd;
use std::time::Duration;

use futures::channel::oneshot;

use super::file::{self, AlignedBuffer};
use crate::base::clock::moving_average;
use crate::base::limits::INLINE_SYNC_US_MAX;

type WriteResult = (io::Result<usize>, AlignedBuffer);

struct QueuedWrite {
    fd: RawFd,
    buffer: AlignedBuffer,
    offset: u64,
    result_sender: oneshot::Sender<WriteResult>,
}

thread_local! {
    static INLINE_SYNC_ALLOWED: Cell<bool> = const { Cell::new(false) };
    /// The moving average of this core's durable write latency.
    static AVERAGE_WRITE_LATENCY: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    static QUEUED_WRITES: RefCell<VecDeque<QueuedWrite>> = const { RefCell::new(VecDeque::new()) };
}

/// Sets whether this core may sync inline, until this function is called again.
pub fn set_inline_sync_allowed(is_allowed: bool) {
    INLINE_SYNC_ALLOWED.set(is_allowed);
}

/// Whether durable writes should use [`write()`]: the event loop allows inline syncs, and the disk is fast enough.
pub fn should_sync_inline() -> bool {
    INLINE_SYNC_ALLOWED.get()
        && AVERAGE_WRITE_LATENCY.get() <= Duration::from_micros(INLINE_SYNC_US_MAX)
}

/// Records the latency of a durable write, inline or not.
pub fn record_latency(latency: Duration) {
    AVERAGE_WRITE_LATENCY.set(moving_average(AVERAGE_WRITE_LATENCY.get(), latency));
}

/// Durably writes `buffer` at `offset` of `fd`, blocking this core. `fd` must be opened with `O_DIRECT`, and length and
/// offset must be multiples of [`BLOCK_BYTES`](file::BLOCK_BYTES). Returns the number of bytes written, and the buffer.
pub async fn write(fd: RawFd, buffer: AlignedBuffer, offset: u64) -> WriteResult {
    let (result_sender, written) = oneshot::channel();
    let waiting = QueuedWrite {
        fd,
        buffer,
        offset,
        result_sender,
    };
    QUEUED_WRITES.with_borrow_mut(|queue| queue.push_back(waiting));
    let cancelled = |_| (Err(io::ErrorKind::Interrupted.into()), AlignedBuffer::new());
    written.await.unwrap_or_else(cancelled)
}

/// Whether any write is queued for the event loop to perform.
pub(super) fn has_queued_writes() -> bool {
    QUEUED_WRITES.with_borrow(|queue| !queue.is_empty())
}

/// Performs the queued writes.
pub(super) fn run_queued_writes() {
    while let Some(next) = QUEUED_WRITES.with_borrow_mut(VecDeque::pop_front) {
        let written = file::write_blocking(next.fd, &next.buffer, next.offset, libc::RWF_DSYNC);
        // The requesting future may have been dropped.
        let _ = next.result_sender.send((written, next.buffer));
    }
}

/// Called when the event loop exits: disables inline syncs and performs the queued writes.
pub fn shutdown() {
    set_inline_sync_allowed(false);
    run_queued_writes();
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One slow write disables inline syncs only briefly; a slow disk keeps them disabled.
    #[test]
    fn inline_sync_is_allowed_only_on_a_fast_disk() {
        let fast = Duration::from_micros(100);
        assert!(!should_sync_inline());
        set_inline_sync_allowed(true);
        assert!(should_sync_inline());
        (0..20).for_each(|_| record_latency(fast));
        record_latency(Duration::from_millis(4));
        assert!(!should_sync_inline());
        (0..3).for_each(|_| record_latency(fast));
        assert!(should_sync_inline());
        (0..20).for_each(|_| record_latency(Duration::from_millis(1)));
        assert!(!should_sync_inline());
        set_inline_sync_allowed(false);
        (0..20).for_each(|_| record_latency(fast));
        assert!(!should_sync_inline());
    }
}
