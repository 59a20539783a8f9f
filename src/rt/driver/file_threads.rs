//! A thread pool for the file operations of the epoll backend, since epoll does not support regular files.

use std::thread::JoinHandle;

use crossbeam::channel::{Receiver, Sender, unbounded};

use super::op::{Action, Event, Op, syscall_result};
use crate::rt::park::Doorbell;
use crate::rt::spawn_thread;

/// Maximum number of threads per core. There are several, so that a write need not wait for another operation's fsync.
/// The Raft log has only a few writes and fsyncs in flight.
const THREADS_MAX: usize = 4;

/// A file operation and its tag.
struct Job(Op, u64);

// SAFETY: an operation's memory is not touched by its submitter until its completion event.
unsafe impl Send for Job {}

/// One core's file I/O threads, started on demand. Dropping the pool waits for the operations in flight.
pub(super) struct FileThreads {
    job_sender: Option<Sender<Job>>,
    job_receiver: Receiver<Job>,
    completions: (Sender<Event>, Receiver<Event>),
    /// The eventfd that wakes the core when an operation has completed.
    doorbell: Doorbell,
    threads: Vec<JoinHandle<()>>,
    in_flight: usize,
}

impl FileThreads {
    pub fn new(doorbell: Doorbell) -> FileThreads {
        // Both queues are bounded by the number of tasks that await an operation.
        let (jobs, job_receiver) = unbounded();
        FileThreads {
            job_sender: Some(jobs),
            job_receiver,
            completions: unbounded(),
            doorbell,
            threads: Vec::new(),
            in_flight: 0,
        }
    }

    /// Starts a file operation. Runs it inline if no thread can be spawned.
    pub fn start(&mut self, op: Op, tag: u64) {
        self.in_flight += 1;
        if self.threads.len() < self.in_flight.min(THREADS_MAX) {
            self.add_thread();
        }
        // Neither send can fail, because `self` holds both receivers.
        match &self.job_sender {
            Some(jobs) if !self.threads.is_empty() => drop(jobs.send(Job(op, tag))),
            _ => drop(self.completions.0.send(run_job(Job(op, tag)))),
        }
    }

    /// Moves the completed results to `events`.
    #[inline]
    pub fn reap(&mut self, events: &mut Vec<Event>) {
        while self.in_flight > 0
            && let Ok(event) = self.completions.1.try_recv()
        {
            self.in_flight -= 1;
            events.push(event);
        }
    }

    fn add_thread(&mut self) {
        let (pending, done) = (self.job_receiver.clone(), self.completions.0.clone());
        let doorbell = self.doorbell.clone();
        let work = move || {
            for job in pending {
                let _ = done.send(run_job(job));
                doorbell.ring();
            }
        };
        let thread = spawn_thread("file", work);
        self.threads.extend(thread);
    }
}

impl Drop for FileThreads {
    fn drop(&mut self) {
        self.job_sender = None;
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

fn run_job(Job(Op { fd, action }, tag): Job) -> Event {
    loop {
        // SAFETY: the submitter of an `Op` keeps its memory valid.
        let returned = unsafe {
            match action {
                Action::Read {
                    bytes,
                    length,
                    offset,
                } => libc::pread(fd, bytes.cast(), length as usize, offset as libc::off_t),
                Action::Write {
                    bytes,
                    length,
                    offset,
                    flags,
                } => {
                    let bytes = libc::iovec {
                        iov_base: bytes.cast_mut().cast(),
                        iov_len: length as usize,
                    };
                    libc::pwritev2(fd, &bytes, 1, offset as libc::off_t, flags)
                }
                Action::DataSync => libc::fdatasync(fd) as isize,
                _ => unreachable!("not a file operation"),
            }
        };
        let result = syscall_result(returned);
        if result != -libc::EINTR {
            return Event::new_final(tag, result);
        }
    }
}
