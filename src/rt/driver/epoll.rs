//! The epoll backend: emulates io_uring-style operations and completions with readiness events and non-blocking system
//! calls.
//!
//! No operation starts before [`Epoll::enter`] is called, so replies are sent at the same point of an event-loop
//! iteration as with io_uring. A send is tried at once; a receive waits for readiness. File operations go to
//! [`FileThreads`].
//!
//! Invariants
//! - A descriptor has at most one pending read operation and one pending write operation.
//! - A descriptor without an operation can raise no event: it is deregistered or disarmed before its
//!   owner sees the last event and may close it.

use std::cell::Cell;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::ptr::{null, null_mut};
use std::time::Duration;

use super::buffers::{BUFFER_BYTES, BUFFER_COUNT, ReceiveBuffers};
use super::file_threads::FileThreads;
use super::op::{Action, Event, Op, syscall_result};
use super::spin::BusyPoller;
use crate::rt::park::Doorbell;

/// The most ready descriptors that are served per event-loop iteration: few enough that each can get a receive buffer.
const READY_FDS_MAX: usize = BUFFER_COUNT as usize / 2;

/// The most receive buffers that one socket fills per iteration.
const RECEIVES_PER_SOCKET_MAX: usize = 32;

/// epoll_wait(2) counts whole milliseconds. Shorter sleeps use ppoll(2).
const MILLISECOND: Duration = Duration::from_millis(1);

const READABLE: u32 = libc::EPOLLIN as u32;
const WRITABLE: u32 = libc::EPOLLOUT as u32;
const ONE_SHOT: u32 = libc::EPOLLONESHOT as u32;
const ERROR_OR_HANGUP: u32 = (libc::EPOLLERR | libc::EPOLLHUP) as u32;

const SEND_FLAGS: i32 = libc::MSG_NOSIGNAL | libc::MSG_DONTWAIT;

/// The pending operations of one descriptor, each with its tag.
#[derive(Default, Clone, Copy)]
struct FdState {
    read_op: Option<(Action, u64)>,
    write_op: Option<(Action, u64)>,
    /// The epoll events that are currently armed.
    armed_events: u32,
}

impl FdState {
    fn wanted_events(&self) -> u32 {
        let writable = self.write_op.map_or(0, |_| WRITABLE);
        match self.read_op {
            Some((Action::ReceiveMultishot, _)) => READABLE | writable,
            Some(_) => READABLE | writable | ONE_SHOT,
            None if writable != 0 => writable | ONE_SHOT,
            None => 0,
        }
    }
}

pub(in crate::rt) struct Epoll {
    epoll: OwnedFd,
    doorbell_fd: RawFd,
    queued_ops: Vec<(Op, u64)>,
    /// Indexed by descriptor.
    fd_states: Vec<FdState>,
    ready_events: Box<[libc::epoll_event; READY_FDS_MAX]>,
    /// Sockets whose last receive filled a whole buffer, and so may have more data.
    sockets_with_data: Vec<RawFd>,
    /// The completions that [`Epoll::enter`] has yet to pass to its caller.
    events: Vec<Event>,
    /// The memory of the receive buffers.
    buffers: *mut u8,
    /// The ids of the free buffers. They are reused in LIFO order, so that a few stay hot in the CPU cache.
    free_buffers: Vec<u16>,
    file_threads: FileThreads,
}

impl Epoll {
    /// # Errors
    /// As epoll_create1(2).
    ///
    /// # Safety
    /// `buffers` must outlive the returned driver.
    pub unsafe fn new(buffers: &ReceiveBuffers, doorbell: &Doorbell) -> io::Result<Epoll> {
        // SAFETY: the call takes no pointers, and the new descriptor has no other owner.
        let epoll = unsafe {
            let fd = super::to_io_result(syscall_result(
                libc::epoll_create1(libc::EPOLL_CLOEXEC) as isize
            ))?;
            OwnedFd::from_raw_fd(fd as RawFd)
        };
        let epoll = Epoll {
            epoll,
            doorbell_fd: doorbell.as_raw_fd(),
            queued_ops: Vec::new(),
            fd_states: Vec::new(),
            ready_events: Box::new([libc::epoll_event { events: 0, u64: 0 }; _]),
            sockets_with_data: Vec::new(),
            events: Vec::new(),
            buffers: buffers.data_ptr(),
            free_buffers: (0..BUFFER_COUNT).rev().collect(),
            file_threads: FileThreads::new(doorbell.clone()),
        };
        // Edge-triggered: the doorbell (the eventfd that wakes this core) is never read, and each write is an edge.
        let edges = READABLE | libc::EPOLLET as u32;
        super::to_io_result(epoll.epoll_ctl(libc::EPOLL_CTL_ADD, epoll.doorbell_fd, edges))?;
        Ok(epoll)
    }

    #[inline]
    pub fn push(&mut self, op: Op, tag: u64) {
        self.queued_ops.push((op, tag));
    }

    #[inline]
    pub fn recycle(&mut self, buffer: u16) {
        assert!(buffer < BUFFER_COUNT);
        self.free_buffers.push(buffer);
    }

    /// Starts the queued operations, waits up to `sleep` for completions, and passes them to `each`.
    pub fn enter(
        &mut self,
        sleep: Option<Duration>,
        spin: &BusyPoller,
        each: impl FnMut(Event),
    ) -> io::Result<()> {
        let mut queued = std::mem::take(&mut self.queued_ops);
        for (op, tag) in queued.drain(..) {
            self.start(op, tag);
        }
        self.queued_ops = queued;
        // Reap before waiting: a file thread that finished while this core was awake has not signalled the doorbell.
        self.file_threads.reap(&mut self.events);
        let count = self.wait(sleep.filter(|_| self.events.is_empty()), spin)?;
        for index in 0..count {
            let ready = self.ready_events[index];
            self.handle_ready(ready.u64 as RawFd, ready.events);
        }
        if count == READY_FDS_MAX {
            self.poll_peer_sockets();
        }
        self.receive_remaining_data();
        self.file_threads.reap(&mut self.events);
        self.events.drain(..).for_each(each);
        Ok(())
    }

    fn start(&mut self, op: Op, tag: u64) {
        let Op { fd, action } = op;
        match action {
            Action::Read { .. } | Action::Write { .. } | Action::DataSync => {
                return self.file_threads.start(op, tag);
            }
            Action::Cancel(target) => {
                let reader = &mut self.fd_state(fd).read_op;
                if reader.take_if(|(_, tag)| *tag == target).is_some() {
                    self.events.push(Event::new_final(target, -libc::ECANCELED));
                }
            }
            Action::Accept(_) => {
                set_nonblocking(fd);
                self.set_read_op(fd, action, tag);
            }
            Action::ReceiveMultishot | Action::ReceiveOnce | Action::Receive(..) => {
                self.set_read_op(fd, action, tag)
            }
            Action::Connect(address, length) => {
                set_nonblocking(fd);
                // Clear any stale state: a core that abandons its clients closes their sockets with operations pending,
                // and the descriptor may have been reused since.
                *self.fd_state(fd) = FdState::default();
                // SAFETY: the submitter of an `Op` keeps its memory valid.
                let result = syscall_result(unsafe { libc::connect(fd, address, length) } as isize);
                if !matches!(-result, libc::EINPROGRESS | libc::EINTR) {
                    return self.events.push(Event::new_final(tag, result));
                }
                self.fd_state(fd).write_op = Some((action, tag));
            }
            Action::Send(..) | Action::SendMessage(_) => match try_nonblocking(fd, action) {
                Some(result) => return self.events.push(Event::new_final(tag, result)),
                None => self.fd_state(fd).write_op = Some((action, tag)),
            },
        }
        self.arm(fd);
    }

    /// Sets the descriptor's pending receive or accept. Cancels any previous one, which a dropped future may have left.
    fn set_read_op(&mut self, fd: RawFd, action: Action, tag: u64) {
        if let Some((_, displaced)) = self.fd_state(fd).read_op.replace((action, tag)) {
            self.events
                .push(Event::new_final(displaced, -libc::ECANCELED));
        }
    }

    /// Tries the pending receives on peer (node-to-node) sockets without waiting for epoll. When epoll's ready list is
    /// long, peers could otherwise be starved by the ready clients. O(descriptors).
    #[cold]
    fn poll_peer_sockets(&mut self) {
        for fd in 0..self.fd_states.len() as RawFd {
            if let Some(op @ (Action::Receive(..), _)) = self.fd_state(fd).read_op
                && !self.retry(fd, op)
            {
                self.fd_state(fd).read_op = None;
                self.arm(fd);
            }
        }
    }

    /// Waits up to `sleep` for readiness. Fills `ready_events` and returns the number of events.
    fn wait(&mut self, sleep: Option<Duration>, spin: &BusyPoller) -> io::Result<usize> {
        let (epoll, ready) = (self.epoll.as_raw_fd(), self.ready_events.as_mut_ptr());
        let found = Cell::new(0);
        let poll = |timeout_ms: i32| {
            // SAFETY: `ready` has room for that many events.
            let count = unsafe { libc::epoll_wait(epoll, ready, READY_FDS_MAX as i32, timeout_ms) };
            found.set(syscall_result(count as isize));
            count != 0
        };
        let remaining = match sleep {
            Some(sleep) if spin.should_spin() => spin.busy_poll(sleep, || poll(0)),
            Some(sleep) => Some(sleep),
            None => {
                poll(0);
                None
            }
        };
        match remaining {
            // Rounded down: the next iteration sleeps for the remainder.
            Some(remaining) if remaining >= MILLISECOND => {
                poll(remaining.as_millis().try_into().unwrap_or(i32::MAX));
            }
            Some(remaining) if is_readable_within(epoll, remaining) => {
                poll(0);
            }
            _ => {}
        }
        match -found.get() {
            libc::EINTR => Ok(0),
            _ => super::to_io_result(found.get()),
        }
    }

    /// Runs the operations of a descriptor that is ready.
    fn handle_ready(&mut self, fd: RawFd, ready: u32) {
        if fd == self.doorbell_fd {
            return self.events.push(Event::new_final(super::DOORBELL_TAG, 0));
        }
        let mut slot = *self.fd_state(fd);
        if slot.armed_events & ONE_SHOT != 0 {
            slot.armed_events = 0;
        }
        if ready & (WRITABLE | ERROR_OR_HANGUP) != 0 {
            slot.write_op = slot.write_op.filter(|op| self.retry(fd, *op));
        }
        if ready & (READABLE | ERROR_OR_HANGUP) != 0 {
            slot.read_op = slot.read_op.filter(|op| match *op {
                (Action::ReceiveMultishot, tag) => self.receive_into_free_buffer(fd, tag, true),
                (Action::ReceiveOnce, tag) => self.receive_into_free_buffer(fd, tag, false),
                op => self.retry(fd, op),
            });
        }
        *self.fd_state(fd) = slot;
        self.arm(fd);
    }

    /// Retries an operation. Returns whether it is still pending.
    fn retry(&mut self, fd: RawFd, (action, tag): (Action, u64)) -> bool {
        let result = try_nonblocking(fd, action);
        if let (Action::Accept(_), Some(accepted @ 0..)) = (action, result) {
            *self.fd_state(accepted) = FdState::default();
        }
        self.events
            .extend(result.map(|result| Event::new_final(tag, result)));
        result.is_none()
    }

    /// Receives from `fd` into one free buffer. Returns whether the receive stays active.
    fn receive_into_free_buffer(&mut self, fd: RawFd, tag: u64, is_multishot: bool) -> bool {
        let Some(&buffer) = self.free_buffers.last() else {
            self.events.push(Event::new_final(tag, -libc::ENOBUFS));
            return false;
        };
        // SAFETY: the buffer is within the mapping, and a free buffer has no readers.
        let bytes = unsafe { self.buffers.add(usize::from(buffer) * BUFFER_BYTES) };
        match try_nonblocking(fd, Action::Receive(bytes, BUFFER_BYTES as u32)) {
            None => true,
            Some(result @ ..=0) => {
                self.events.push(Event::new_final(tag, result));
                false
            }
            Some(result) => {
                self.events.push(Event {
                    tag,
                    result,
                    has_more: is_multishot,
                    buffer: self.free_buffers.pop(),
                });
                if is_multishot && result as usize == BUFFER_BYTES {
                    self.sockets_with_data.push(fd);
                }
                is_multishot
            }
        }
    }

    /// Receives again, round-robin, from the sockets that may have more data, while free buffers remain.
    fn receive_remaining_data(&mut self) {
        for _ in 1..RECEIVES_PER_SOCKET_MAX {
            if self.sockets_with_data.is_empty() {
                return;
            }
            for fd in std::mem::take(&mut self.sockets_with_data) {
                if let Some((Action::ReceiveMultishot, tag)) = self.fd_state(fd).read_op
                    && !self.free_buffers.is_empty()
                    && !self.receive_into_free_buffer(fd, tag, true)
                {
                    self.fd_state(fd).read_op = None;
                    self.arm(fd);
                }
            }
        }
        self.sockets_with_data.clear();
    }

    /// Registers with epoll the events that the descriptor's operations wait for. If that fails, so do the operations.
    fn arm(&mut self, fd: RawFd) {
        let slot = *self.fd_state(fd);
        let wanted = slot.wanted_events();
        if wanted == slot.armed_events {
            return;
        }
        self.fd_state(fd).armed_events = wanted;
        if wanted != 0 {
            // A disarmed descriptor is still registered, unless it was closed since.
            let mut result = self.epoll_ctl(libc::EPOLL_CTL_MOD, fd, wanted);
            if result == -libc::ENOENT {
                result = self.epoll_ctl(libc::EPOLL_CTL_ADD, fd, wanted);
            }
            if result == 0 {
                return;
            }
            let failed = slot.read_op.into_iter().chain(slot.write_op);
            self.events
                .extend(failed.map(|(_, tag)| Event::new_final(tag, result)));
            *self.fd_state(fd) = FdState::default();
        }
        self.epoll_ctl(libc::EPOLL_CTL_DEL, fd, 0);
    }

    fn epoll_ctl(&self, operation: i32, fd: RawFd, events: u32) -> i32 {
        let u64 = fd as u64;
        let mut event = libc::epoll_event { events, u64 };
        // SAFETY: the call only reads `event`.
        let done = unsafe { libc::epoll_ctl(self.epoll.as_raw_fd(), operation, fd, &mut event) };
        syscall_result(done as isize)
    }

    fn fd_state(&mut self, fd: RawFd) -> &mut FdState {
        let index = fd as usize;
        if index >= self.fd_states.len() {
            self.fd_states.resize(index + 1, FdState::default());
        }
        &mut self.fd_states[index]
    }
}

/// Tries a socket operation with one non-blocking system call. Returns `None` if it would block.
#[inline]
fn try_nonblocking(fd: RawFd, action: Action) -> Option<i32> {
    // SAFETY: the submitter of an `Op` keeps the operation's memory valid. The other pointers are null or point to
    // locals.
    let returned = unsafe {
        match action {
            Action::Receive(bytes, length) => {
                libc::recv(fd, bytes.cast(), length as usize, libc::MSG_DONTWAIT)
            }
            Action::Send(bytes, length) => {
                libc::send(fd, bytes.cast(), length as usize, SEND_FLAGS)
            }
            Action::SendMessage(header) => libc::sendmsg(fd, header, SEND_FLAGS),
            Action::Accept(flags) => {
                let flags = flags | libc::SOCK_NONBLOCK;
                libc::accept4(fd, null_mut(), null_mut(), flags) as isize
            }
            Action::Connect(..) => {
                let (mut error, mut length) = (0, size_of::<i32>() as libc::socklen_t);
                let value = (&raw mut error).cast();
                match libc::getsockopt(fd, libc::SOL_SOCKET, libc::SO_ERROR, value, &mut length) {
                    0 => return Some(-error),
                    failed => failed as isize,
                }
            }
            _ => unreachable!("not a single-shot socket operation"),
        }
    };
    let result = syscall_result(returned);
    (!matches!(-result, libc::EAGAIN | libc::EINTR)).then_some(result)
}

/// Sets `O_NONBLOCK`, since accept(2) and connect(2) have no `MSG_DONTWAIT`. Errors are ignored, because those calls
/// report a bad descriptor too.
fn set_nonblocking(fd: RawFd) {
    // SAFETY: no memory is passed.
    unsafe {
        let flags = libc::fcntl(fd, libc::F_GETFL);
        if flags & libc::O_NONBLOCK == 0 {
            libc::fcntl(fd, libc::F_SETFL, flags | libc::O_NONBLOCK);
        }
    }
}

/// Waits up to `timeout`, which must be under a second, for `fd` to become readable.
fn is_readable_within(fd: RawFd, timeout: Duration) -> bool {
    let mut watched = libc::pollfd {
        fd,
        events: libc::POLLIN,
        revents: 0,
    };
    let timeout = libc::timespec {
        tv_sec: 0,
        tv_nsec: timeout.subsec_nanos().into(),
    };
    // SAFETY: both pointers are to locals.
    unsafe { libc::ppoll(&mut watched, 1, &timeout, null()) != 0 }
}
