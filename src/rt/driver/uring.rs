//! The io_uring backend: one system call submits operations, collects completions and sleeps.

use std::io;
use std::os::fd::RawFd;
use std::time::Duration;

use io_uring::types::{Fd, FsyncFlags, SubmitArgs, Timespec};
use io_uring::{IoUring, Submitter, cqueue, opcode, squeue};

use super::buffers::{BUFFER_BYTES, BUFFER_COUNT, BUFFER_GROUP_ID, ReceiveBuffers};
use super::op::{Action, Event, Op};
use super::spin::BusyPoller;
use crate::rt::cpus;

/// The submission queue size: how many operations one event-loop iteration can queue before it must enter the kernel.
const SQ_ENTRIES: u32 = 1024;

/// The completion queue size. Further completions go to the kernel's overflow list.
const CQ_ENTRIES: u32 = 8192;

/// `IORING_ENTER_GETEVENTS`: run deferred task work and post its completions.
const GETEVENTS: u32 = 1;

/// `IORING_RECVSEND_POLL_FIRST`: a receive waits for data without first trying to read. A peer's socket is usually empty.
const POLL_FIRST: u16 = 1;

/// With `MSG_WAITALL`, the kernel itself retries a partial send where it can.
const SEND_FLAGS: i32 = libc::MSG_NOSIGNAL | libc::MSG_WAITALL;

pub(in crate::rt) struct Uring {
    ring: IoUring,
    doorbell_fd: RawFd,
    /// Whether a multishot poll is active on the doorbell, the eventfd through which other threads wake this core.
    is_doorbell_polled: bool,
}

/// Keeps a pinned core's kernel workers, which run its file operations that block, on its background CPUs. Depending on
/// the kernel's version, they would otherwise share the core's CPU, or use any, even an isolated one.
fn confine_kernel_workers(submitter: &Submitter<'_>) {
    let background = cpus::kernel_worker_cpus();
    if background.is_empty() {
        return;
    }
    // SAFETY: all zeros is a valid, empty `cpu_set_t`.
    let mut set: libc::cpu_set_t = unsafe { std::mem::zeroed() };
    for cpu in background {
        if cpu < 8 * size_of_val(&set) {
            // SAFETY: the set has a bit for `cpu`.
            unsafe { libc::CPU_SET(cpu, &mut set) };
        }
    }
    if let Err(error) = submitter.register_iowq_aff(&set) {
        tracing::debug!("cannot set the CPU affinity of io_uring's workers: {error}");
    }
}

impl Uring {
    /// # Errors
    /// When the kernel has no io_uring, forbids it, is older than 6.1, or memory may not be locked.
    ///
    /// # Safety
    /// `buffers` and `doorbell_fd` must outlive the returned driver.
    pub unsafe fn new(buffers: &mut ReceiveBuffers, doorbell_fd: RawFd) -> io::Result<Uring> {
        let ring = IoUring::builder()
            .setup_single_issuer()
            .setup_defer_taskrun()
            .setup_coop_taskrun()
            .setup_taskrun_flag()
            .setup_cqsize(CQ_ENTRIES)
            .build(SQ_ENTRIES)?;
        let submitter = ring.submitter();
        // SAFETY: the address is a page-aligned mapping of `BUFFER_COUNT` entries that outlives the ring.
        unsafe {
            submitter.register_buf_ring_with_flags(
                buffers.ring_address(),
                BUFFER_COUNT,
                BUFFER_GROUP_ID,
                0,
            )?
        };
        // A seccomp filter may allow `io_uring_setup` and `io_uring_register` but deny `io_uring_enter`, so try it now.
        // SAFETY: no extended argument is passed to `io_uring_enter`, and nothing is queued.
        match unsafe { submitter.enter::<()>(0, 0, GETEVENTS, None) } {
            Err(error) if !is_transient(&error) => return Err(error),
            _ => buffers.circulate(0),
        }
        confine_kernel_workers(&submitter);
        Ok(Uring {
            ring,
            doorbell_fd,
            is_doorbell_polled: false,
        })
    }

    /// Queues `op`. Returns `false` if the submission queue is full.
    #[inline(always)]
    pub fn try_push(&mut self, op: Op, tag: u64) -> bool {
        // SAFETY: the submitter of an `Op` keeps its memory valid.
        unsafe { self.ring.submission().push(&to_sqe(op).user_data(tag)) }.is_ok()
    }

    /// Queues `op`. If the submission queue is full, submits it first.
    #[inline(always)]
    pub fn push(&mut self, op: Op, tag: u64) {
        while !self.try_push(op, tag) {
            // Entries that the kernel does not accept stay queued.
            if self.ring.submit().is_err() {
                self.ring.completion().sync();
            }
        }
    }

    /// Submits the queued operations, waits up to `sleep` for completions, and passes them to `each`. The doorbell's
    /// events have the tag [`DOORBELL_TAG`](super::DOORBELL_TAG).
    pub fn enter(
        &mut self,
        sleep: Option<Duration>,
        spin: &BusyPoller,
        mut each: impl FnMut(Event),
    ) -> io::Result<()> {
        self.arm_doorbell_poll();
        let sleep = sleep.filter(|_| self.is_doorbell_polled);
        match self.submit_and_wait(sleep, spin) {
            Err(error) if !is_transient(&error) => return Err(error),
            _ => {}
        }
        for entry in self.ring.completion() {
            let event = Event {
                tag: entry.user_data(),
                result: entry.result(),
                has_more: cqueue::more(entry.flags()),
                buffer: cqueue::buffer_select(entry.flags()),
            };
            if event.tag == super::DOORBELL_TAG {
                self.is_doorbell_polled = event.has_more;
            }
            each(event);
        }
        Ok(())
    }

    /// Whether all completions have been reaped.
    pub fn is_drained(&mut self) -> bool {
        let is_empty = self.ring.completion().is_empty();
        is_empty && !self.ring.submission().cq_overflow()
    }

    /// Submits the queued operations, usually with one system call. With `sleep`, also waits that long at most for a
    /// completion, and busy-polls first if that is worthwhile.
    fn submit_and_wait(&mut self, sleep: Option<Duration>, spin: &BusyPoller) -> io::Result<usize> {
        let (submitter, mut submissions, mut completed) = self.ring.split();
        // SAFETY: no extended argument is passed to `io_uring_enter`, and the submitter of an `Op` keeps its memory
        // valid.
        let enter = |to_submit| unsafe { submitter.enter::<()>(to_submit, 0, GETEVENTS, None) };
        let to_submit = submissions.len() as u32;
        let Some(mut sleep) = sleep else {
            return enter(to_submit);
        };
        if spin.should_spin() {
            let result = enter(to_submit);
            submissions.sync();
            completed.sync();
            if result.is_err() || !completed.is_empty() {
                return result;
            }
            match spin.busy_poll(sleep, || submissions.taskrun()) {
                Some(remaining) => sleep = remaining,
                None => return enter(0),
            }
        }
        let timeout = Timespec::from(sleep);
        submitter.submit_with_args(1, &SubmitArgs::new().timespec(&timeout))
    }

    /// Arms a multishot poll on the doorbell. The eventfd is never read: each write posts a completion.
    fn arm_doorbell_poll(&mut self) {
        if self.is_doorbell_polled {
            return;
        }
        let entry = opcode::PollAdd::new(Fd(self.doorbell_fd), libc::POLLIN as u32)
            .multi(true)
            .build();
        // SAFETY: no memory is passed; the doorbell is open as long as the ring.
        let pushed = unsafe {
            self.ring
                .submission()
                .push(&entry.user_data(super::DOORBELL_TAG))
        };
        self.is_doorbell_polled = pushed.is_ok();
    }
}

#[inline(always)]
fn to_sqe(Op { fd, action }: Op) -> squeue::Entry {
    let fd = Fd(fd);
    match action {
        Action::ReceiveMultishot => opcode::RecvMulti::new(fd, BUFFER_GROUP_ID).build(),
        Action::ReceiveOnce => opcode::Recv::new(fd, std::ptr::null_mut(), BUFFER_BYTES as u32)
            .buf_group(BUFFER_GROUP_ID)
            .build()
            .flags(squeue::Flags::BUFFER_SELECT),
        Action::Cancel(tag) => opcode::AsyncCancel::new(tag).build(),
        Action::Accept(flags) => {
            opcode::Accept::new(fd, std::ptr::null_mut(), std::ptr::null_mut())
                .flags(flags)
                .build()
        }
        Action::Connect(address, length) => opcode::Connect::new(fd, address, length).build(),
        Action::Receive(bytes, length) => opcode::Recv::new(fd, bytes, length)
            .ioprio(POLL_FIRST)
            .build(),
        Action::Send(bytes, length) => opcode::Send::new(fd, bytes, length)
            .flags(SEND_FLAGS)
            .build(),
        Action::SendMessage(header) => opcode::SendMsg::new(fd, header)
            .flags(SEND_FLAGS as u32)
            .build(),
        Action::Read {
            bytes,
            length,
            offset,
        } => opcode::Read::new(fd, bytes, length).offset(offset).build(),
        Action::Write {
            bytes,
            length,
            offset,
            flags,
        } => opcode::Write::new(fd, bytes, length)
            .offset(offset)
            .rw_flags(flags)
            .build(),
        Action::DataSync => opcode::Fsync::new(fd).flags(FsyncFlags::DATASYNC).build(),
    }
}

/// Whether the error is a full completion queue, a timeout or a signal, after which the next iteration retries.
fn is_transient(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EBUSY | libc::EINTR | libc::EAGAIN | libc::ETIME)
    )
}
