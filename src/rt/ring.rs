//! A core's *ring*: its queue of I/O operations and their completions, implemented with io_uring or with epoll.
//!
//! The results of operations on client sockets are returned as [`Completion`]s to the core's event loop. Operations on
//! files and on peer (node-to-node) sockets are futures, which any task may await. [`Ring::submit_and_wait`] submits
//! the queued operations at the end of each event-loop iteration, collects completions, and sleeps if the core is idle.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use super::backend::Backend;
use super::driver::buffers::BUFFER_BYTES;
use super::driver::{
    Action, BusyPoller, CompletionAction, Driver, Epoll, Event, Op, Operations, ReceiveBuffers,
    Uring, to_io_result,
};
use super::park::{Doorbell, Parker};
use super::{blocking, cross, executor, ready, timer};

/// The longest that the thread sleeps at a time in [`Ring::drive`].
const SLEEP_MAX: Duration = Duration::from_secs(1);

/// Maximum number of yields to the executor's other tasks per event-loop iteration. Yielding again lets the operations of
/// tasks that yield themselves be submitted together.
const YIELDS_PER_ITERATION_MAX: usize = 4;

/// Matches a completion to its socket operation. The caller chooses the value, which must fit in 56 bits.
pub type Token = u64;

/// The result of a socket operation. A multishot receive produces several.
#[derive(Debug)]
pub enum Completion {
    /// An accept returned a connection or failed.
    Accepted {
        token: Token,
        result: io::Result<RawFd>,
    },
    /// Bytes arrived in `buffer`, which the caller must recycle. At EOF: no buffer and 0 bytes.
    Received {
        token: Token,
        result: io::Result<usize>,
        buffer: Option<u16>,
        /// Whether the multishot receive is still active, so that more completions will follow.
        more: bool,
    },
    /// A send completed; `result` is the number of bytes sent.
    Sent {
        token: Token,
        result: io::Result<usize>,
    },
}

/// The `iovec`s and `msghdr` that the kernel reads during a vectored send.
pub struct VectoredSend {
    slices: Vec<libc::iovec>,
    header: libc::msghdr,
}

impl Default for VectoredSend {
    fn default() -> Self {
        VectoredSend {
            slices: Vec::new(),
            // SAFETY: all zeros is a valid `msghdr`, without an address and without data.
            header: unsafe { std::mem::zeroed() },
        }
    }
}

// An operation's tag (io_uring's `user_data`) has the operation type in its top byte. The other 56 bits hold a `Token`,
// or the slab index of an awaited operation.
const TAG_ACCEPT: u64 = 1 << 56;
const TAG_RECEIVE: u64 = 2 << 56;
const TAG_SEND: u64 = 3 << 56;
const TAG_FILE: u64 = 4 << 56;
const TAG_IGNORE: u64 = 5 << 56;
const TAG_AWAITED_OP: u64 = 6 << 56;
const TAG_TYPE_MASK: u64 = 0xFF << 56;

/// Whom the completions of one call into the kernel concern.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Completed {
    Nothing,
    ForTasks,
    /// At least one concerns a client, a file or the doorbell.
    ForEventLoop,
}

/// One core's ring. Cheap to clone; not `Send`.
#[derive(Clone)]
pub struct Ring(Rc<Inner>);

struct Inner {
    // The driver must be dropped first, because it uses the buffers, the operations' memory and the doorbell.
    driver: RefCell<Driver>,
    buffers: RefCell<ReceiveBuffers>,
    operations: RefCell<Operations>,
    parker: Parker,
    busy_poller: BusyPoller,
    deferred_completions: RefCell<Vec<Completion>>,
}

thread_local! {
    static CURRENT_RING: RefCell<Option<Ring>> = const { RefCell::new(None) };
}

impl Ring {
    /// Creates this thread's ring and its receive buffers. Other threads wake the ring through the doorbell (an
    /// eventfd) of `parker`.
    ///
    /// # Errors
    /// When the kernel refuses the backend.
    pub(super) fn new(backend: Backend, parker: Parker) -> io::Result<Ring> {
        let (mut buffers, doorbell) = (ReceiveBuffers::new()?, parker.doorbell());
        // SAFETY: the buffers and the doorbell outlive the driver (see the order of the fields).
        let driver = unsafe {
            match backend {
                Backend::Uring => Driver::Uring(Uring::new(&mut buffers, doorbell.as_raw_fd())?),
                Backend::Epoll => Driver::Epoll(Epoll::new(&buffers, doorbell)?),
            }
        };
        Ok(Ring(Rc::new(Inner {
            driver: RefCell::new(driver),
            buffers: RefCell::new(buffers),
            operations: RefCell::default(),
            parker,
            busy_poller: BusyPoller::new(),
            deferred_completions: RefCell::default(),
        })))
    }

    /// This core's ring, if it has one.
    pub fn current() -> Option<Ring> {
        CURRENT_RING.with(|current| current.borrow().clone())
    }

    /// Replaces this thread's ring. A ring is closed when its last clone is dropped.
    pub(super) fn set_current(ring: Option<Ring>) {
        drop(CURRENT_RING.replace(ring));
    }

    /// The completions that were collected during an event-loop iteration, such as while a script was preempted, and
    /// that nobody has handled yet.
    pub fn deferred_completions(&self) -> &RefCell<Vec<Completion>> {
        &self.0.deferred_completions
    }

    pub fn parker(&self) -> &Parker {
        &self.0.parker
    }

    /// Lets this core busy-poll for up to `limit` before it sleeps, as long as spinning pays off.
    pub fn set_spin_limit(&self, limit: Duration) {
        self.0.busy_poller.set_limit(limit);
    }

    pub(super) fn doorbell(&self) -> &Doorbell {
        self.0.parker.doorbell()
    }

    /// Whether this thread has a ring.
    pub fn has_current() -> bool {
        CURRENT_RING.with_borrow(|current| current.is_some())
    }

    /// Ends an event-loop iteration: runs the executor's other tasks, submits the queued operations and collects
    /// completions. Returns whether anything completed.
    ///
    /// An idle core sleeps for up to `limit`, until an operation completes, a timer is due or another thread signals
    /// its doorbell (an eventfd). It is idle if no task is ready, `busy` is false, the parker was not notified, and
    /// `has_work` finds nothing in a last check of the queues. Operations that tasks await, such as those on peer
    /// connections, do not end that time unless the tasks leave work for the event loop.
    ///
    /// # Errors
    /// If the ring itself fails, which is fatal.
    pub async fn submit_and_wait(
        &self,
        completions: &mut Vec<Completion>,
        busy: bool,
        limit: Duration,
        has_work: impl Fn() -> bool,
    ) -> io::Result<bool> {
        let parker = &self.0.parker;
        let (mut deadline, mut has_completed) = (None, false);
        let entered = loop {
            let may_sleep = self.run_tasks(busy).await && {
                parker.arm();
                !has_work() && !parker.doorbell().has_task_wakes()
            };
            if has_completed && !may_sleep && !self.has_unsubmitted_output() {
                break Ok(true);
            }
            let sleep = may_sleep.then(|| {
                let now = Instant::now();
                let left = *deadline.get_or_insert(now + limit) - now;
                timer::next_deadline().map_or(left, |due| left.min(due - now))
            });
            match self.enter(completions, sleep) {
                Ok(Completed::ForTasks) if sleep.is_some_and(|sleep| !sleep.is_zero()) => {
                    has_completed = true;
                    parker.disarm();
                }
                other => {
                    break other.map(|completed| has_completed || completed != Completed::Nothing);
                }
            }
        };
        parker.disarm();
        parker.start_iteration();
        entered
    }

    /// Runs the executor's other tasks. Returns whether the core is idle afterwards.
    async fn run_tasks(&self, busy: bool) -> bool {
        let parker = &self.0.parker;
        cross::wake_queued(parker.doorbell());
        timer::fire_due_timers();
        if busy || parker.is_notified() {
            if ready::has_tasks() {
                executor::yield_now().await;
            }
            return false;
        }
        for _ in 0..YIELDS_PER_ITERATION_MAX {
            ready::run_tasks().await;
            if parker.is_notified() {
                return false;
            }
            if !ready::has_tasks() {
                return true;
            }
        }
        false
    }

    /// Submits the queued operations, then runs the pending synchronous disk writes ([`blocking`]), which block the
    /// core. Returns whether there were any such writes.
    ///
    /// # Errors
    /// See [`Ring::submit_and_wait`].
    pub fn run_inline_writes(&self, completions: &mut Vec<Completion>) -> io::Result<bool> {
        let any = blocking::has_queued_writes();
        if any {
            self.enter(completions, None)?;
            blocking::run_queued_writes();
        }
        Ok(any)
    }

    /// Submits the queued operations and collects completions, waiting up to `sleep` for one.
    fn enter(
        &self,
        completions: &mut Vec<Completion>,
        sleep: Option<Duration>,
    ) -> io::Result<Completed> {
        let mut driver = self.0.driver.borrow_mut();
        self.push_unsubmitted(&mut driver);
        // Do not sleep while operations are still unsubmitted, for example because the submission queue was full: they
        // cannot complete and wake the core.
        let sleep = sleep.filter(|sleep| !sleep.is_zero() && !self.has_unsubmitted_ops());
        let (mut completed, mut arrivals) = (Completed::Nothing, 0);
        let on_event = |event: Event| {
            match (to_completion(event), event.tag & TAG_TYPE_MASK) {
                (Some(completion), _) => completions.push(completion),
                (None, TAG_FILE | TAG_AWAITED_OP) => self.complete_operation(event),
                (None, _) => {}
            }
            completed = completed.max(match event.tag & TAG_TYPE_MASK {
                TAG_AWAITED_OP => Completed::ForTasks,
                _ => Completed::ForEventLoop,
            });
            arrivals += u32::from(event.tag & TAG_TYPE_MASK != TAG_SEND);
        };
        match &mut *driver {
            Driver::Uring(uring) => uring.enter(sleep, &self.0.busy_poller, on_event)?,
            Driver::Epoll(epoll) => epoll.enter(sleep, &self.0.busy_poller, on_event)?,
        }
        self.0.busy_poller.record_events(arrivals);
        Ok(completed)
    }

    /// Number of awaited operations that are in flight or whose result was not taken yet.
    #[cfg(test)]
    pub(super) fn operations_in_flight(&self) -> usize {
        self.0.operations.borrow().count()
    }

    /// Whether a file operation completed since the last call.
    #[inline]
    pub fn take_file_io_completed(&self) -> bool {
        std::mem::take(&mut self.0.operations.borrow_mut().file_io_completed)
    }

    /// Whether a file or peer socket operation is queued for the end of this iteration.
    #[inline]
    pub fn has_unsubmitted_ops(&self) -> bool {
        !self.0.operations.borrow().unsubmitted.is_empty() || blocking::has_queued_writes()
    }

    /// As [`Ring::has_unsubmitted_ops`], without receives: nobody waits for their submission.
    #[inline]
    fn has_unsubmitted_output(&self) -> bool {
        let is_output = |(op, _): &(Op, u64)| !matches!(op.action, Action::Receive(..));
        self.0.operations.borrow().unsubmitted.iter().any(is_output)
            || blocking::has_queued_writes()
    }

    /// Returns a receive buffer to the pool after its bytes were consumed.
    pub fn recycle(&self, buffer: u16) {
        match &mut *self.0.driver.borrow_mut() {
            Driver::Uring(_) => self.0.buffers.borrow_mut().recycle(buffer),
            Driver::Epoll(epoll) => epoll.recycle(buffer),
        }
    }

    /// Sizes the pool of receive buffers: `bytes`, and two buffers for each of `connections`. The epoll backend needs no
    /// such limit, since it reuses the last buffer first.
    pub fn size_buffer_pool(&self, bytes: usize, connections: usize) {
        if let Driver::Uring(_) = &*self.0.driver.borrow() {
            let count = bytes.div_ceil(BUFFER_BYTES) + 2 * connections;
            self.0.buffers.borrow_mut().circulate(count);
        }
    }

    /// Makes the recycled buffers visible to the kernel. Call once per iteration.
    pub fn publish_buffers(&self) {
        self.0.buffers.borrow_mut().publish();
    }

    /// Calls `use_bytes` with the bytes received in `buffer`.
    #[inline]
    pub fn with_bytes<R>(&self, buffer: u16, len: usize, use_bytes: impl FnOnce(&[u8]) -> R) -> R {
        use_bytes(self.0.buffers.borrow().bytes(buffer, len))
    }

    /// Like [`Ring::with_bytes`], for modifying the bytes in place.
    #[inline]
    pub fn with_bytes_mut<R>(
        &self,
        buffer: u16,
        len: usize,
        use_bytes: impl FnOnce(&mut [u8]) -> R,
    ) -> R {
        use_bytes(self.0.buffers.borrow_mut().bytes_mut(buffer, len))
    }

    /// Accepts one connection on `listener`, as a non-blocking socket. The accept is not multishot, because the kernel
    /// would keep allocating descriptors while the core is busy.
    pub fn accept(&self, listener: RawFd, token: Token) {
        let flags = libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC;
        self.push(listener, Action::Accept(flags), TAG_ACCEPT | token);
    }

    /// Starts a multishot receive. It stops (`more` is false) at EOF, on an error, or when buffers run out.
    pub fn receive(&self, socket: RawFd, token: Token) {
        self.push(socket, Action::ReceiveMultishot, TAG_RECEIVE | token);
    }

    /// Like [`Ring::receive`], but stops after one buffer.
    pub fn receive_once(&self, socket: RawFd, token: Token) {
        self.push(socket, Action::ReceiveOnce, TAG_RECEIVE | token);
    }

    /// Sends `bytes`; the send may be partial.
    ///
    /// # Safety
    /// `bytes` must stay in place and unchanged until the send's completion was seen.
    pub unsafe fn send(&self, socket: RawFd, bytes: &[u8], token: Token) {
        let length = bytes.len().min(i32::MAX as usize) as u32;
        self.push(
            socket,
            Action::Send(bytes.as_ptr(), length),
            TAG_SEND | token,
        );
    }

    /// Like [`Ring::send`], but vectored. Sends at most the first 1024 (`UIO_MAXIOV`) of `slices`.
    ///
    /// # Safety
    /// The slices and `gather` must stay in place and unchanged until the send's completion was seen.
    pub unsafe fn send_vectored<'s>(
        &self,
        socket: RawFd,
        slices: impl Iterator<Item = &'s [u8]>,
        gather: &mut VectoredSend,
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
        let action = Action::SendMessage(&raw const gather.header);
        self.push(socket, action, TAG_SEND | token);
    }

    /// Gives the memory of the receive buffers back to the system. The caller must have processed every completion that
    /// it was given; if the ring holds unreaped completions, nothing happens.
    pub fn release_buffers(&self) {
        let is_drained = match &mut *self.0.driver.borrow_mut() {
            Driver::Uring(uring) => uring.is_drained(),
            Driver::Epoll(_) => true,
        };
        if is_drained {
            self.0.buffers.borrow_mut().release_pages();
        }
    }

    /// Cancels the accept with `token`; it completes with an error unless it has already accepted a connection.
    pub fn cancel_accept(&self, listener: RawFd, token: Token) {
        self.push(listener, Action::Cancel(TAG_ACCEPT | token), TAG_IGNORE);
    }

    /// Cancels the receive with `token`; it completes once more, with `ECANCELED`.
    pub fn cancel_receive(&self, socket: RawFd, token: Token) {
        self.push(socket, Action::Cancel(TAG_RECEIVE | token), TAG_IGNORE);
    }

    #[inline(always)]
    fn push(&self, fd: RawFd, action: Action, tag: u64) {
        match &mut *self.0.driver.borrow_mut() {
            Driver::Uring(uring) => uring.push(Op { fd, action }, tag),
            Driver::Epoll(epoll) => epoll.push(Op { fd, action }, tag),
        }
    }

    /// Runs a file operation whose completion is reported to the event loop ([`Ring::take_file_io_completed`]).
    /// `resources` owns the memory that `op` points to.
    ///
    /// # Errors
    /// If the operation fails.
    ///
    /// # Safety
    /// Every pointer in `op` must stay valid as long as `resources` lives, and its descriptor open.
    pub(super) unsafe fn run_file_op<K: 'static>(
        &self,
        op: Op,
        resources: K,
    ) -> impl Future<Output = (io::Result<usize>, K)> + use<K> {
        self.start_op(op, resources, TAG_FILE)
    }

    /// Runs an operation that only its caller awaits. The event loop submits it, but is not notified of its completion.
    ///
    /// # Errors
    /// If the operation fails.
    ///
    /// # Safety
    /// See [`Ring::run_file_op`]. If the future is dropped, `resources` lives on until the operation completes.
    pub(super) unsafe fn run_op<K: 'static>(
        &self,
        op: Op,
        resources: K,
    ) -> impl Future<Output = (io::Result<usize>, K)> + use<K> {
        self.start_op(op, resources, TAG_AWAITED_OP)
    }

    fn start_op<K: 'static>(
        &self,
        op: Op,
        resources: K,
        kind: u64,
    ) -> impl Future<Output = (io::Result<usize>, K)> + use<K> {
        let mut operations = self.0.operations.borrow_mut();
        let index = operations.start(Box::new(resources), op, kind);
        drop(operations);
        let mut handle = OperationHandle {
            ring: self.clone(),
            index,
            done: false,
        };
        poll_fn(move |context| {
            let mut operations = handle.ring.0.operations.borrow_mut();
            let polled = operations.poll(handle.index, context);
            drop(operations);
            polled.map(|(result, resources)| {
                handle.done = true;
                let resources = resources.downcast::<K>();
                let resources = resources.unwrap_or_else(|_| unreachable!("stored as K above"));
                (to_io_result(result), *resources)
            })
        })
    }

    /// Runs `future` to completion, submitting I/O and firing timers for it. For use before the event loop starts or
    /// after it ends. Client sockets must be idle meanwhile.
    pub async fn drive<T>(&self, future: impl Future<Output = T>) -> T {
        let mut future = std::pin::pin!(future);
        let mut completions = Vec::new();
        let woken = Arc::new(WakeFlag::default());
        let waker = Waker::from(woken.clone());
        loop {
            woken.0.store(false, Ordering::Relaxed);
            if let Poll::Ready(value) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                return value;
            }
            let is_woken = || woken.0.load(Ordering::Relaxed);
            // If the ring has failed, the event loop gets the same error and reports it.
            let _ = self
                .submit_and_wait(&mut completions, is_woken(), SLEEP_MAX, is_woken)
                .await;
        }
    }

    fn push_unsubmitted(&self, driver: &mut Driver) {
        let mut operations = self.0.operations.borrow_mut();
        while let Some(&(op, tag)) = operations.unsubmitted.front() {
            match driver {
                Driver::Uring(uring) => {
                    if !uring.try_push(op, tag) {
                        break;
                    }
                }
                Driver::Epoll(epoll) => epoll.push(op, tag),
            }
            operations.unsubmitted.pop_front();
        }
    }

    fn complete_operation(&self, event: Event) {
        let mut operations = self.0.operations.borrow_mut();
        operations.file_io_completed |= event.tag & TAG_TYPE_MASK == TAG_FILE;
        let completed = operations.complete((event.tag & !TAG_TYPE_MASK) as u32, event.result);
        drop(operations);
        match completed {
            Some(CompletionAction::Wake(waker)) => waker.wake(),
            // Dropping the resources may close a socket.
            Some(CompletionAction::Drop(resources)) => drop(resources),
            None => {}
        }
    }
}

/// A waker that only sets a flag, so that [`Ring::drive`] polls again without sleeping.
#[derive(Default)]
struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Leaves the operation's memory to the ring when its future is dropped before the completion.
struct OperationHandle {
    ring: Ring,
    index: u32,
    done: bool,
}

impl Drop for OperationHandle {
    fn drop(&mut self) {
        if self.done {
            return;
        }
        let resources = self.ring.0.operations.borrow_mut().abandon(self.index);
        drop(resources);
    }
}

#[inline]
fn to_completion(event: Event) -> Option<Completion> {
    let (token, result) = (event.tag & !TAG_TYPE_MASK, to_io_result(event.result));
    let Event {
        has_more, buffer, ..
    } = event;
    match event.tag & TAG_TYPE_MASK {
        TAG_ACCEPT => Some(Completion::Accepted {
            token,
            result: result.map(|fd| fd as RawFd),
        }),
        TAG_RECEIVE => Some(Completion::Received {
            token,
            result,
            buffer,
            more: has_more,
        }),
        TAG_SEND => Some(Completion::Sent { token, result }),
        _ => None,
    }
}

#[cfg(all(test, not(feature = "sim")))]
#[path = "ring_tests.rs"]
mod tests;
