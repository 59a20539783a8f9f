//! Durable writes for which a core stands still.
//!
//! A direct write and its flush cost half the CPU where the thread waits for them itself, and their
//! end is noticed at once: no worker of the kernel has to be woken, and to find a free CPU. But
//! nothing else runs on that core meanwhile. So it is for a main task that says, turn by turn, that
//! all it has waits for the disk anyway ([`allow`]), and for a disk that is quick.
//!
//! A write waits here until the main task has submitted what else the turn brought
//! ([`Ring::run_inline_writes`](super::Ring::run_inline_writes)).

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::os::fd::RawFd;
use std::time::Duration;

use futures::channel::oneshot;

use super::file::{self, AlignedBuffer};
use crate::clock::moving_average;
use crate::limits::INLINE_SYNC_US_MAX;

type WriteResult = (io::Result<usize>, AlignedBuffer);

struct QueuedWrite {
    fd: RawFd,
    buffer: AlignedBuffer,
    offset: u64,
    done: oneshot::Sender<WriteResult>,
}

thread_local! {
    static ALLOWED: Cell<bool> = const { Cell::new(false) };
    /// What durable writes of this core usually take.
    static TYPICAL_LATENCY: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    static WAITING: RefCell<VecDeque<QueuedWrite>> = const { RefCell::new(VecDeque::new()) };
}

/// The main task's word, until the next one: whether this core may stand still.
pub fn allow(is_allowed: bool) {
    ALLOWED.set(is_allowed);
}

/// Whether a durable write is to be made by [`write()`].
pub fn is_allowed() -> bool {
    ALLOWED.get() && TYPICAL_LATENCY.get() <= Duration::from_micros(INLINE_SYNC_US_MAX)
}

/// Takes note of what a durable write took, however it was made.
pub fn record_latency(latency: Duration) {
    TYPICAL_LATENCY.set(moving_average(TYPICAL_LATENCY.get(), latency));
}

/// Writes `buffer` at `offset` of `fd`, opened with `O_DIRECT`, and makes it durable, while this core
/// stands still; length and offset are multiples of [`BLOCK_BYTES`](file::BLOCK_BYTES). Gives the
/// buffer back with the count of bytes written.
pub async fn write(fd: RawFd, buffer: AlignedBuffer, offset: u64) -> WriteResult {
    let (done, written) = oneshot::channel();
    let waiting = QueuedWrite {
        fd,
        buffer,
        offset,
        done,
    };
    WAITING.with_borrow_mut(|queue| queue.push_back(waiting));
    let cancelled = |_| (Err(io::ErrorKind::Interrupted.into()), AlignedBuffer::new());
    written.await.unwrap_or_else(cancelled)
}

/// Whether a write waits for the main task.
pub(super) fn has_waiting() -> bool {
    WAITING.with_borrow(|queue| !queue.is_empty())
}

/// Makes the writes that wait.
pub(super) fn run() {
    while let Some(next) = WAITING.with_borrow_mut(VecDeque::pop_front) {
        let written = file::write_blocking(next.fd, &next.buffer, next.offset, libc::RWF_DSYNC);
        // Whoever asked may be gone.
        let _ = next.done.send((written, next.buffer));
    }
}

/// There are no more turns: makes what waits for one, and the core stands still no more.
pub fn shutdown() {
    allow(false);
    run();
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One slow write does not take the quick way from the next ones for long; a slow disk does.
    #[test]
    fn inline_sync_is_allowed_only_on_a_fast_disk() {
        let fast = Duration::from_micros(100);
        assert!(!is_allowed());
        allow(true);
        assert!(is_allowed());
        (0..20).for_each(|_| record_latency(fast));
        record_latency(Duration::from_millis(4));
        assert!(!is_allowed());
        (0..3).for_each(|_| record_latency(fast));
        assert!(is_allowed());
        (0..20).for_each(|_| record_latency(Duration::from_millis(1)));
        assert!(!is_allowed());
        allow(false);
        (0..20).for_each(|_| record_latency(fast));
        assert!(!is_allowed());
    }
}
