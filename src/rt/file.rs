//! File I/O that does not block an executor, and aligned buffers for direct I/O.
//!
//! Everything here must be called from inside a running executor. File descriptors are borrowed:
//! the caller keeps them open until the future resolves.

use std::cell::OnceCell;
use std::io;
use std::os::fd::RawFd;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use crossbeam::channel::{SendError, Sender, unbounded};
use futures::channel::oneshot;

use super::driver::{Action, Op};
use super::ring::Ring;

/// The alignment that `O_DIRECT` requires of memory, offsets and lengths.
pub const BLOCK_BYTES: usize = 4096;

#[derive(Clone, Copy)]
#[repr(C, align(4096))]
struct Page([u8; BLOCK_BYTES]);

const ZERO_PAGE: Page = Page([0; BLOCK_BYTES]);

/// A growable buffer aligned to 4 KiB. It is reused between writes, so that steady writing allocates nothing.
#[derive(Default)]
pub struct AlignedBuffer {
    pages: Vec<Page>,
    len: usize,
}

impl AlignedBuffer {
    /// Creates an empty buffer without allocating.
    pub fn new() -> Self {
        Self::default()
    }

    pub fn capacity(&self) -> usize {
        self.pages.len() * BLOCK_BYTES
    }

    /// Empties the buffer and keeps its capacity.
    pub fn clear(&mut self) {
        self.len = 0;
    }

    /// Frees the buffer, with its content, if its capacity exceeds `bytes_max`, so that one huge write does not stay
    /// resident forever.
    pub fn free_if_larger_than(&mut self, bytes_max: usize) {
        if self.capacity() > bytes_max {
            *self = Self::default();
        }
    }

    fn ensure_capacity(&mut self, bytes: usize) {
        if bytes > self.capacity() {
            let pages = bytes
                .div_ceil(BLOCK_BYTES)
                .max((self.pages.len() * 2).min(self.pages.len() + 4096));
            self.pages.resize(pages, ZERO_PAGE);
        }
    }

    /// Appends `bytes`.
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        let start = self.len;
        self.ensure_capacity(start + bytes.len());
        self.len += bytes.len();
        self.as_mut_slice()[start..].copy_from_slice(bytes);
    }

    /// Appends zeros until the length is a multiple of `multiple` bytes.
    pub fn pad_to(&mut self, multiple: usize) {
        let start = self.len;
        let end = start.next_multiple_of(multiple);
        self.ensure_capacity(end);
        self.len = end;
        self.as_mut_slice()[start..].fill(0);
    }

    pub fn as_slice(&self) -> &[u8] {
        // SAFETY: `pages` is contiguous, initialised memory of `capacity()` bytes and `len` never
        // exceeds that (`ensure_capacity` precedes every change of `len`).
        unsafe { std::slice::from_raw_parts(self.pages.as_ptr().cast(), self.len) }
    }

    pub fn as_mut_slice(&mut self) -> &mut [u8] {
        // SAFETY: as in `as_slice`; the exclusive borrow of `self` makes it the only view.
        unsafe { std::slice::from_raw_parts_mut(self.pages.as_mut_ptr().cast(), self.len) }
    }
}

impl std::ops::Deref for AlignedBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.as_slice()
    }
}

/// Writes `buffer` at `offset` of `fd`, which must be opened with `O_DIRECT`. Length and offset must be multiples of
/// [`BLOCK_BYTES`]. Returns the number of bytes written, and the buffer. With `durable`, the data is on disk on
/// completion. Otherwise an [`fdatasync`] must follow, and only the completion of that sync is reported to the core's
/// event loop.
pub async fn write_direct(
    fd: RawFd,
    buffer: AlignedBuffer,
    offset: u64,
    durable: bool,
) -> (io::Result<usize>, AlignedBuffer) {
    let flags = if durable { libc::RWF_DSYNC } else { 0 };
    if let Some(ring) = Ring::current() {
        let action = Action::Write {
            bytes: buffer.as_ptr(),
            length: buffer.len().min(u32::MAX as usize) as u32,
            offset,
            flags,
        };
        let op = Op { fd, action };
        if durable {
            // SAFETY: the bytes are on the heap and belong to `buffer`, which the core's I/O queue (`ring`) keeps until
            // the write completes. Moving `buffer` does not move them.
            return unsafe { ring.run_file_op(op, buffer) }.await;
        }
        // SAFETY: as above.
        return unsafe { ring.run_op(op, buffer) }.await;
    }
    blocking(move || {
        let result = write_blocking(fd, &buffer, offset, flags);
        (result, buffer)
    })
    .await
}

/// Writes with one blocking `pwritev2`, which may write only part of `buffer`.
pub(super) fn write_blocking(
    fd: RawFd,
    buffer: &[u8],
    offset: u64,
    flags: i32,
) -> io::Result<usize> {
    let bytes = libc::iovec {
        iov_base: buffer.as_ptr().cast_mut().cast(),
        iov_len: buffer.len(),
    };
    // SAFETY: pointer and length are those of a live slice, which a write only reads; the caller
    // keeps `fd` open.
    let written = unsafe { libc::pwritev2(fd, &bytes, 1, offset as libc::off_t, flags) };
    usize::try_from(written).map_err(|_| io::Error::last_os_error())
}

/// Makes the content of `fd` durable (`fdatasync`).
pub async fn fdatasync(fd: RawFd) -> io::Result<()> {
    if let Some(ring) = Ring::current() {
        let action = Action::DataSync;
        // SAFETY: the operation references no memory.
        return unsafe { ring.run_file_op(Op { fd, action }, ()) }
            .await
            .0
            .map(drop);
    }
    blocking(move || {
        // SAFETY: no memory is passed; the caller keeps `fd` open.
        match unsafe { libc::fdatasync(fd) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    })
    .await
}

thread_local! {
    /// The job queue of this core's helper thread, which runs blocking calls and exits with the core's thread.
    static HELPER_JOB_QUEUE: OnceCell<Sender<Box<dyn FnOnce() + Send>>> = const { OnceCell::new() };
}

fn spawn_helper_thread() -> Sender<Box<dyn FnOnce() + Send>> {
    // The queue is bounded by the number of tasks that await a job.
    let (sender, receiver) = unbounded::<Box<dyn FnOnce() + Send>>();
    let help = move || receiver.into_iter().for_each(|work| work());
    let started = super::spawn_thread("helper", help);
    if let Err(error) = started {
        tracing::error!("cannot spawn a thread for blocking I/O: {error}");
    }
    sender
}

/// Runs `work` on this core's helper thread, for rare calls that may block for long (an uncached read, a very large
/// write). The handoff between threads costs 25-50 us. Runs inline if no thread can be spawned.
///
/// # Panics
/// If `work` panics.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let (sender, receiver) = oneshot::channel();
    let guarded = move || {
        let done = catch_unwind(AssertUnwindSafe(work));
        // The caller's future may have been dropped.
        let _ = sender.send(done);
    };
    run_in_background(guarded);
    match receive_from_thread(receiver).await {
        Some(Ok(value)) => value,
        Some(Err(panic)) => resume_unwind(panic),
        None => unreachable!("the job always sends its result"),
    }
}

/// Like [`blocking`], but does not wait. Jobs of one core run in order. `work` must not panic.
pub fn run_in_background(work: impl FnOnce() + Send + 'static) {
    let sent = HELPER_JOB_QUEUE
        .with(|helper| helper.get_or_init(spawn_helper_thread).send(Box::new(work)));
    if let Err(SendError(work)) = sent {
        work();
    }
}

/// Awaits a value from another thread. Returns `None` if the sender was dropped.
pub async fn receive_from_thread<T>(receiver: oneshot::Receiver<T>) -> Option<T> {
    super::cross_thread(receiver).await.ok()
}

/// Runs a unit test's `future` to completion on a new executor on the calling thread.
#[cfg(test)]
pub fn run_test<T>(future: impl Future<Output = T>) -> T {
    let executor = super::executor::Executor::new(super::Backend::Uring);
    executor.expect("an executor starts").run(future)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wakes_from_another_thread_are_never_missed() {
        let (requests, inbox) = crossbeam::channel::bounded::<oneshot::Sender<u32>>(1);
        let thread = std::thread::spawn(move || {
            for (number, request) in (0..).zip(inbox) {
                request.send(number).expect("the receiver is alive");
            }
        });
        run_test(async move {
            for number in 0..20_000 {
                let (sender, receiver) = oneshot::channel();
                requests.send(sender).expect("the thread is running");
                assert_eq!(receive_from_thread(receiver).await, Some(number));
            }
        });
        thread.join().expect("the thread ends");
    }

    #[test]
    fn buffer_is_aligned_and_pads_with_zeros_over_old_content() {
        let mut buffer = AlignedBuffer::new();
        buffer.extend_from_slice(&[7; 10_000]);
        assert_eq!(buffer.as_ptr() as usize % BLOCK_BYTES, 0);
        buffer.clear();
        buffer.extend_from_slice(b"abc");
        buffer.pad_to(8);
        assert_eq!(&buffer[..], b"abc\0\0\0\0\0");
        buffer.pad_to(BLOCK_BYTES);
        assert_eq!(buffer.len(), BLOCK_BYTES);
        assert!(buffer[3..].iter().all(|&byte| byte == 0));
        buffer.free_if_larger_than(100);
        assert_eq!(buffer.capacity(), 0);
    }
}
