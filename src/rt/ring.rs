//! Our own io_uring ring, one per core.
//!
//! Operations on clients' sockets come back as [`Completion`]s to the core's main task; those on
//! files and on peers' sockets are futures. What is pushed is submitted at the end of the main task's
//! turn ([`Ring::rest`]): a turn's operations, the look at what completed, and the sleep where nothing
//! is left to do, are one system call.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use io_uring::types::{Fd, SubmitArgs, Timespec};
use io_uring::{IoUring, cqueue, opcode, squeue};

use super::buffers::{BUFFERS, Buffers, GROUP};
use super::operations::{Ended, Operations};
use super::park::{Doorbell, Parker};
use super::spin::Spin;
use super::{blocking, cross, executor, timer};

/// Submissions that one turn can queue before it must enter the kernel.
const SUBMISSIONS: u32 = 1024;

/// Completions that wait to be seen; past that the kernel keeps them aside.
const COMPLETIONS: u32 = 8192;

/// `IORING_ENTER_GETEVENTS`: run deferred task work and post its completions.
const GETEVENTS: u32 = 1;

/// Longest sleep where the main task has nothing to look after.
const SLEEP_MAX: Duration = Duration::from_secs(1);

/// Rounds of the executor's other tasks before a turn ends, at most: they wake each other, and what
/// they begin is submitted together.
const ROUNDS_MAX: usize = 4;

/// What a socket operation's completion is matched by: 56 bits of the caller's choice.
pub type Token = u64;

/// A socket operation that ended or, for accept and receive, delivered once more.
#[derive(Debug)]
pub enum Completion {
    /// A connection was accepted, or why not.
    Accepted {
        token: Token,
        result: io::Result<RawFd>,
        more: bool,
    },
    /// Bytes arrived in buffer `buffer` (to be recycled); no buffer and 0 bytes at the end.
    Received {
        token: Token,
        result: io::Result<usize>,
        buffer: Option<u16>,
        more: bool,
    },
    /// A send ended after this many bytes.
    Sent {
        token: Token,
        result: io::Result<usize>,
    },
}

/// What the kernel reads during a vectored send, besides the bytes.
pub struct Gather {
    slices: Vec<libc::iovec>,
    header: libc::msghdr,
}

impl Default for Gather {
    fn default() -> Self {
        Gather {
            slices: Vec::new(),
            // SAFETY: zeros are a header without an address and without data.
            header: unsafe { std::mem::zeroed() },
        }
    }
}

const ACCEPT: u64 = 1 << 56;
const RECEIVE: u64 = 2 << 56;
const SEND: u64 = 3 << 56;
const FILE: u64 = 4 << 56;
const IGNORE: u64 = 5 << 56;
const AWAITED: u64 = 6 << 56;
const BELL: u64 = 7 << 56;
const KIND: u64 = 0xFF << 56;

/// One core's ring. Cheap to clone; not `Send`.
#[derive(Clone)]
pub struct Ring(Rc<Inner>);

struct Inner {
    // Dropped before the buffers: closing the ring ends the kernel's use of them.
    ring: RefCell<IoUring>,
    buffers: RefCell<Buffers>,
    operations: RefCell<Operations>,
    parker: Parker,
    /// The kernel watches the core's doorbell.
    bell_watched: Cell<bool>,
    spin: Spin,
}

thread_local! {
    static CURRENT: RefCell<Option<Ring>> = const { RefCell::new(None) };
}

impl Ring {
    /// Makes the ring of this core and its receive buffers. `parker` is woken by completions.
    ///
    /// # Errors
    /// When the kernel has no io_uring, forbids it, is older than 6.1, or memory may not be locked.
    pub fn new(parker: Parker) -> io::Result<Ring> {
        let ring = executor::with_memory(|| {
            IoUring::builder()
                .setup_single_issuer()
                .setup_defer_taskrun()
                .setup_coop_taskrun()
                .setup_taskrun_flag()
                .setup_cqsize(COMPLETIONS)
                .build(SUBMISSIONS)
        })?;
        let mut buffers = Buffers::new()?;
        // SAFETY: the address is a page-aligned mapping of `BUFFERS` entries that outlives the
        // ring (see the order of the fields).
        unsafe {
            ring.submitter()
                .register_buf_ring_with_flags(buffers.address(), BUFFERS, GROUP, 0)?;
        }
        buffers.fill();
        let ring = Ring(Rc::new(Inner {
            ring: RefCell::new(ring),
            buffers: RefCell::new(buffers),
            operations: RefCell::default(),
            parker,
            bell_watched: Cell::new(false),
            spin: Spin::new(),
        }));
        CURRENT.with(|current| *current.borrow_mut() = Some(ring.clone()));
        Ok(ring)
    }

    /// The ring of this core, where one was made.
    pub fn current() -> Option<Ring> {
        CURRENT.with(|current| current.borrow().clone())
    }

    /// Forgets this thread's ring, so that it closes with its last handle.
    pub fn forget_current() {
        CURRENT.with(|current| current.borrow_mut().take());
    }

    /// Lets this core look for work before it sleeps, `longest` at most, where that pays.
    pub fn spin_before_sleep(&self, longest: Duration) {
        self.0.spin.set_longest(longest);
    }

    /// What wakes this core.
    pub(super) fn doorbell(&self) -> &Doorbell {
        self.0.parker.doorbell()
    }

    /// Whether this thread has a ring.
    pub fn is_here() -> bool {
        CURRENT.with_borrow(|current| current.is_some())
    }

    /// Ends a turn of the core's main task: lets the executor's other tasks run, submits what was
    /// pushed, gathers what completed. Where nothing is left to do it sleeps until something
    /// completes, a timer is due, or another core rings, `longest` at most: nothing runs, the main
    /// task is not `busy` and nothing was notified, and `has_work` finds nothing that would come
    /// without a wake. Answers whether anything completed.
    ///
    /// # Errors
    /// When the kernel refuses the ring itself: nothing can go on.
    pub async fn rest(
        &self,
        completions: &mut Vec<Completion>,
        busy: bool,
        longest: Duration,
        has_work: impl FnOnce() -> bool,
    ) -> io::Result<bool> {
        let parker = &self.0.parker;
        cross::wake_called(parker.doorbell());
        timer::fire();
        let mut is_idle = false;
        for _ in 0..ROUNDS_MAX {
            let polls = executor::polls();
            executor::yield_now().await;
            is_idle = executor::polls() == polls;
            if busy || is_idle || parker.is_notified() {
                break;
            }
        }
        let mut sleep = None;
        if is_idle && !busy && !parker.is_notified() {
            parker.arm();
            if !has_work() && !parker.doorbell().is_called() {
                sleep = Some(timer::until_next().map_or(longest, |due| due.min(longest)));
            }
        }
        let entered = self.enter(completions, sleep);
        parker.disarm();
        parker.begin_turn();
        entered
    }

    /// Submits what was pushed, then makes the writes for which the core stands still
    /// ([`blocking`]). Answers whether there were any.
    ///
    /// # Errors
    /// As of [`Ring::rest`].
    pub fn stand_still(&self, completions: &mut Vec<Completion>) -> io::Result<bool> {
        let any = blocking::has_waiting();
        if any {
            self.enter(completions, None)?;
            blocking::run();
        }
        Ok(any)
    }

    /// Submits what was pushed, gathers what completed, and sleeps for that where it may. Answers
    /// whether anything did.
    fn enter(
        &self,
        completions: &mut Vec<Completion>,
        sleep: Option<Duration>,
    ) -> io::Result<bool> {
        let mut ring = self.0.ring.borrow_mut();
        self.watch_bell(&mut ring);
        self.push_waiting(&mut ring);
        // A ring that was full leaves something out: a sleep would not hear of it.
        let whole = self.0.bell_watched.get() && !self.has_file_to_submit();
        let sleep = sleep.filter(|sleep| whole && !sleep.is_zero());
        match self.submit_and_wait(&mut ring, sleep) {
            Ok(_) => {}
            // Completions wait to be taken first, nothing came in time, or a signal: the next turn
            // goes on.
            Err(error) if is_passing(&error) => {}
            Err(error) => return Err(error),
        }
        let (mut any, mut came) = (false, 0);
        for entry in ring.completion() {
            match (decode(&entry), entry.user_data() & KIND) {
                (Some(completion), _) => completions.push(completion),
                (None, FILE | AWAITED) => self.complete_operation(&entry),
                (None, BELL) => {
                    let more = cqueue::more(entry.flags());
                    self.0.bell_watched.set(more);
                }
                (None, _) => {}
            }
            any = true;
            came += u32::from(entry.user_data() & KIND != SEND);
        }
        self.0.spin.note(came);
        Ok(any)
    }

    /// One system call, as a rule. With `sleep` it waits for a completion, which it first spins for
    /// where that pays.
    fn submit_and_wait(&self, ring: &mut IoUring, sleep: Option<Duration>) -> io::Result<usize> {
        let (submitter, mut submissions, mut completed) = ring.split();
        // SAFETY: no argument is passed; the queued entries keep their buffers alive as their
        // `push`es say.
        let look = |to_submit| unsafe { submitter.enter::<()>(to_submit, 0, GETEVENTS, None) };
        let to_submit = submissions.len() as u32;
        let Some(mut sleep) = sleep else {
            return look(to_submit);
        };
        if self.0.spin.pays() {
            let looked = look(to_submit);
            submissions.sync();
            completed.sync();
            if looked.is_err() || !completed.is_empty() {
                return looked;
            }
            match self.0.spin.look(sleep, || submissions.taskrun()) {
                Some(left) => sleep = left,
                None => return look(0),
            }
        }
        let timeout = Timespec::from(sleep);
        submitter.submit_with_args(1, &SubmitArgs::new().timespec(&timeout))
    }

    /// Has the kernel tell when the doorbell is rung. It is never read: each ring counts by itself.
    fn watch_bell(&self, ring: &mut IoUring) {
        if self.0.bell_watched.get() {
            return;
        }
        let bell = Fd(self.0.parker.doorbell().as_raw_fd());
        let entry = opcode::PollAdd::new(bell, libc::POLLIN as u32)
            .multi(true)
            .build();
        // SAFETY: no memory is passed; the doorbell is open as long as the ring.
        let pushed = unsafe { ring.submission().push(&entry.user_data(BELL)) };
        self.0.bell_watched.set(pushed.is_ok());
    }

    /// Whether a file operation ended since the last call.
    #[inline]
    pub fn take_file_ended(&self) -> bool {
        std::mem::take(&mut self.0.operations.borrow_mut().file_ended)
    }

    /// Whether an operation on a file, or on a peer's socket, waits for the turn's end to be
    /// submitted or made.
    #[inline]
    pub fn has_file_to_submit(&self) -> bool {
        !self.0.operations.borrow().waiting.is_empty() || blocking::has_waiting()
    }

    /// Gives a receive buffer back after its bytes were used.
    pub fn recycle(&self, buffer: u16) {
        self.0.buffers.borrow_mut().recycle(buffer);
    }

    /// Lets the kernel see what was recycled. Once a turn.
    pub fn publish_buffers(&self) {
        self.0.buffers.borrow_mut().publish();
    }

    /// Calls `use_bytes` with what arrived in `buffer`.
    #[inline]
    pub fn with_bytes<R>(&self, buffer: u16, len: usize, use_bytes: impl FnOnce(&[u8]) -> R) -> R {
        use_bytes(self.0.buffers.borrow().bytes(buffer, len))
    }

    /// As [`Ring::with_bytes`], for bytes that are changed where they lie.
    #[inline]
    pub fn with_bytes_mut<R>(
        &self,
        buffer: u16,
        len: usize,
        use_bytes: impl FnOnce(&mut [u8]) -> R,
    ) -> R {
        use_bytes(self.0.buffers.borrow_mut().bytes_mut(buffer, len))
    }

    /// Accepts connections on `listener` until it fails or is cancelled (`more` false).
    pub fn accept(&self, listener: RawFd, token: Token) {
        let entry = opcode::AcceptMulti::new(Fd(listener))
            .flags(libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC)
            .build();
        self.push(entry.user_data(ACCEPT | token));
    }

    /// Receives from `socket` until it ends or fails, or buffers run out (`more` false).
    pub fn receive(&self, socket: RawFd, token: Token) {
        let entry = opcode::RecvMulti::new(Fd(socket), GROUP).build();
        self.push(entry.user_data(RECEIVE | token));
    }

    /// Sends `bytes`. A short send is repeated by the kernel as far as it can be.
    ///
    /// # Safety
    /// `bytes` must stay in place and unchanged until the send's completion was seen.
    pub unsafe fn send(&self, socket: RawFd, bytes: &[u8], token: Token) {
        let length = bytes.len().min(i32::MAX as usize) as u32;
        let entry = opcode::Send::new(Fd(socket), bytes.as_ptr(), length)
            .flags(libc::MSG_NOSIGNAL | libc::MSG_WAITALL)
            .build();
        self.push(entry.user_data(SEND | token));
    }

    /// As [`Ring::send`], for the first 1024 of these slices.
    ///
    /// # Safety
    /// The slices and `gather` must stay in place and unchanged until the send's completion was seen.
    pub unsafe fn send_vectored<'s>(
        &self,
        socket: RawFd,
        slices: impl Iterator<Item = &'s [u8]>,
        gather: &mut Gather,
        token: Token,
    ) {
        gather.slices.clear();
        gather.slices.extend(
            slices
                .take(libc::UIO_MAXIOV as usize)
                .map(|slice| libc::iovec {
                    iov_base: slice.as_ptr().cast_mut().cast(),
                    iov_len: slice.len(),
                }),
        );
        gather.header.msg_iov = gather.slices.as_mut_ptr();
        gather.header.msg_iovlen = gather.slices.len() as _;
        let entry = opcode::SendMsg::new(Fd(socket), &raw const gather.header)
            .flags((libc::MSG_NOSIGNAL | libc::MSG_WAITALL) as u32)
            .build();
        self.push(entry.user_data(SEND | token));
    }

    /// Gives the memory of the receive buffers back to the system. The caller must have processed every completion that it
    /// was given; if the ring holds further ones, nothing happens.
    pub fn release_buffers(&self) {
        let mut ring = self.0.ring.borrow_mut();
        let is_drained = ring.completion().is_empty();
        if is_drained && !ring.submission().cq_overflow() {
            self.0.buffers.borrow_mut().release();
        }
    }

    /// Ends the accept with `token`; it completes once more, with an error.
    pub fn cancel_accept(&self, token: Token) {
        let entry = opcode::AsyncCancel::new(ACCEPT | token).build();
        self.push(entry.user_data(IGNORE));
    }

    /// Ends the receive with `token`; it completes once more, with `ECANCELED`.
    pub fn cancel_receive(&self, token: Token) {
        let entry = opcode::AsyncCancel::new(RECEIVE | token).build();
        self.push(entry.user_data(IGNORE));
    }

    fn push(&self, entry: squeue::Entry) {
        let mut ring = self.0.ring.borrow_mut();
        // SAFETY: the callers of the safe wrappers pass no pointers; `send` and `file` state who
        // keeps their memory.
        while unsafe { ring.submission().push(&entry) }.is_err() {
            // The queue is full: hand it over. What the kernel cannot take now stays queued.
            if ring.submit().is_err() {
                ring.completion().sync();
            }
        }
    }

    /// Runs a file operation, whose end the main task is told ([`Ring::take_file_ended`]). `keep`
    /// holds whatever memory `entry` points to.
    ///
    /// # Errors
    /// As the operation's own.
    ///
    /// # Safety
    /// Every pointer in `entry` must stay valid as long as `keep` lives, and its descriptor open.
    pub unsafe fn file<K: 'static>(
        &self,
        entry: squeue::Entry,
        keep: K,
    ) -> impl Future<Output = (io::Result<usize>, K)> + use<K> {
        self.begin(entry, keep, FILE)
    }

    /// Runs any other operation that is awaited where it was begun. The main task submits it and
    /// is not told of its end.
    ///
    /// # Errors
    /// As the operation's own.
    ///
    /// # Safety
    /// As of [`Ring::file`]. `keep` outlives a dropped future until the operation has ended.
    pub unsafe fn awaited<K: 'static>(
        &self,
        entry: squeue::Entry,
        keep: K,
    ) -> impl Future<Output = (io::Result<usize>, K)> + use<K> {
        self.begin(entry, keep, AWAITED)
    }

    fn begin<K: 'static>(
        &self,
        entry: squeue::Entry,
        keep: K,
        kind: u64,
    ) -> impl Future<Output = (io::Result<usize>, K)> + use<K> {
        let mut operations = self.0.operations.borrow_mut();
        let place = operations.begin(Box::new(keep), entry, kind);
        drop(operations);
        let mut handle = OperationHandle {
            ring: self.clone(),
            place,
            done: false,
        };
        poll_fn(move |context| {
            let mut operations = handle.ring.0.operations.borrow_mut();
            let polled = operations.poll(handle.place, context);
            drop(operations);
            polled.map(|(result, keep)| {
                handle.done = true;
                let keep = keep.downcast::<K>();
                let keep = keep.unwrap_or_else(|_| unreachable!("stored as K above"));
                (outcome(result), *keep)
            })
        })
    }

    /// Runs `future` to its end while no main task does turns: before it starts and after it has
    /// ended. Sockets must be quiet meanwhile.
    pub async fn drive<T>(&self, future: impl Future<Output = T>) -> T {
        let mut future = std::pin::pin!(future);
        let mut completions = Vec::new();
        let woken = Arc::new(Woken::default());
        let waker = Waker::from(woken.clone());
        loop {
            woken.0.store(false, Ordering::Relaxed);
            if let Poll::Ready(value) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                return value;
            }
            let is_woken = || woken.0.load(Ordering::Relaxed);
            // A ring that the kernel gave up is met again, and reported, by the main task.
            let _ = self
                .rest(&mut completions, is_woken(), SLEEP_MAX, is_woken)
                .await;
        }
    }

    fn push_waiting(&self, ring: &mut IoUring) {
        let mut operations = self.0.operations.borrow_mut();
        while let Some(entry) = operations.waiting.front() {
            // SAFETY: `Ring::begin` keeps the memory in the operation's place.
            if unsafe { ring.submission().push(entry) }.is_err() {
                break;
            }
            operations.waiting.pop_front();
        }
    }

    fn complete_operation(&self, entry: &cqueue::Entry) {
        let mut operations = self.0.operations.borrow_mut();
        operations.file_ended |= entry.user_data() & KIND == FILE;
        let place = (entry.user_data() & !KIND) as u32;
        let ended = operations.complete(place, entry.result());
        drop(operations);
        match ended {
            Some(Ended::Wake(waker)) => waker.wake(),
            // It may close a socket.
            Some(Ended::Drop(kept)) => drop(kept),
            None => {}
        }
    }
}

/// A future that is polled again whatever happened is to be polled at once.
#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Leaves the operation's memory to the ring when its future is dropped before the completion.
struct OperationHandle {
    ring: Ring,
    place: u32,
    done: bool,
}

impl Drop for OperationHandle {
    fn drop(&mut self) {
        if self.done {
            return;
        }
        let kept = self.ring.0.operations.borrow_mut().abandon(self.place);
        drop(kept);
    }
}

fn is_passing(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EBUSY | libc::EINTR | libc::EAGAIN | libc::ETIME)
    )
}

fn outcome(result: i32) -> io::Result<usize> {
    if result < 0 {
        Err(io::Error::from_raw_os_error(-result))
    } else {
        Ok(result as usize)
    }
}

fn decode(entry: &cqueue::Entry) -> Option<Completion> {
    let token = entry.user_data() & !KIND;
    let more = cqueue::more(entry.flags());
    let result = outcome(entry.result());
    match entry.user_data() & KIND {
        ACCEPT => Some(Completion::Accepted {
            token,
            result: result.map(|fd| fd as RawFd),
            more,
        }),
        RECEIVE => {
            let buffer = cqueue::buffer_select(entry.flags());
            Some(Completion::Received {
                token,
                result,
                buffer,
                more,
            })
        }
        SEND => Some(Completion::Sent { token, result }),
        _ => None,
    }
}
