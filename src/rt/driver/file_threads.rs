//! Threads for the file operations of the epoll backend, which cannot wait for files.

use std::thread::JoinHandle;

use crossbeam::channel::{Receiver, Sender, unbounded};

use super::op::{Action, Event, Op, result_of};
use crate::rt::cpus;
use crate::rt::park::Doorbell;

/// A write must not wait for another operation's fsync. The log has few of each in flight.
const THREADS_MAX: usize = 4;

struct Job(Op, u64);

// SAFETY: an operation's memory is not touched by its owner until its event.
unsafe impl Send for Job {}

/// One core's threads, started on demand. Dropping it waits for the operations in flight.
pub(super) struct FileThreads {
    jobs: Option<Sender<Job>>,
    pending: Receiver<Job>,
    done: (Sender<Event>, Receiver<Event>),
    doorbell: Doorbell,
    threads: Vec<JoinHandle<()>>,
    in_flight: usize,
}

impl FileThreads {
    pub fn new(doorbell: Doorbell) -> FileThreads {
        // Both queues are bounded by the tasks that await an operation.
        let (jobs, pending) = unbounded();
        FileThreads {
            jobs: Some(jobs),
            pending,
            done: unbounded(),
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
        match &self.jobs {
            Some(jobs) if !self.threads.is_empty() => drop(jobs.send(Job(op, tag))),
            _ => drop(self.done.0.send(run(Job(op, tag)))),
        }
    }

    /// Moves the completed results to `events`.
    #[inline]
    pub fn reap(&mut self, events: &mut Vec<Event>) {
        while self.in_flight > 0
            && let Ok(event) = self.done.1.try_recv()
        {
            self.in_flight -= 1;
            events.push(event);
        }
    }

    fn add_thread(&mut self) {
        let (pending, done) = (self.pending.clone(), self.done.0.clone());
        let doorbell = self.doorbell.clone();
        let work = move || {
            cpus::unpin();
            for job in pending {
                let _ = done.send(run(job));
                doorbell.ring();
            }
        };
        let thread = std::thread::Builder::new().name("file".into()).spawn(work);
        self.threads.extend(thread);
    }
}

impl Drop for FileThreads {
    fn drop(&mut self) {
        self.jobs = None;
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

fn run(Job(Op { fd, action }, tag): Job) -> Event {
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
        let result = result_of(returned);
        if result != -libc::EINTR {
            return Event::last(tag, result);
        }
    }
}
