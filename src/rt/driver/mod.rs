//! The two drivers, io_uring and epoll, that run the operations of a core's I/O queue ([`Ring`](super::Ring)), and
//! their shared types.
//!
//! Both take an operation ([`Op`]) with a caller-chosen tag, like io_uring's `user_data`, and report each completion
//! ([`Event`]) with that tag.

pub(super) mod buffers;
mod epoll;
mod file_threads;
mod op;
mod operations;
mod spin;
mod uring;

use std::io;

pub(super) use buffers::ReceiveBuffers;
pub(super) use epoll::Epoll;
pub(super) use op::{Action, Event, Op};
pub(super) use operations::{CompletionAction, Operations};
pub(super) use spin::BusyPoller;
pub(super) use uring::Uring;

/// The tag of events from the doorbell, the eventfd that wakes the core. No operation uses this tag.
const DOORBELL_TAG: u64 = 7 << 56;

pub(super) enum Driver {
    Uring(Uring),
    Epoll(Epoll),
}

/// Converts an [`Event::result`] to a byte count or descriptor, or to the error for a negated errno.
pub(super) fn to_io_result(result: i32) -> io::Result<usize> {
    if result < 0 {
        Err(io::Error::from_raw_os_error(-result))
    } else {
        Ok(result as usize)
    }
}
