//! Backend-independent I/O operations and their completion events.

use std::os::fd::RawFd;

/// An I/O operation. The submitter must keep its descriptor open and its memory valid until its last [`Event`].
#[derive(Clone, Copy)]
pub(in crate::rt) struct Op {
    pub fd: RawFd,
    pub action: Action,
}

#[derive(Clone, Copy)]
#[cfg_attr(
    feature = "sim",
    allow(dead_code, reason = "sockets and scratch files are simulated")
)]
pub(in crate::rt) enum Action {
    /// Receives into the ring's buffers until the end of the stream, an error or a cancellation.
    ReceiveMulti,
    /// Cancels the accept or multishot operation with this tag.
    Cancel(u64),
    /// Accepts one connection, with these flags of accept4(2).
    Accept(i32),
    Connect(*const libc::sockaddr, libc::socklen_t),
    Receive(*mut u8, u32),
    /// May send only part of the data.
    Send(*const u8, u32),
    /// May send only part of the data.
    SendMessage(*const libc::msghdr),
    Read {
        bytes: *mut u8,
        length: u32,
        offset: u64,
    },
    Write {
        bytes: *const u8,
        length: u32,
        offset: u64,
        /// The flags of pwritev2(2).
        flags: i32,
    },
    DataSync,
}

/// A result of the operation that was submitted with `tag`.
#[derive(Clone, Copy)]
pub(in crate::rt) struct Event {
    pub tag: u64,
    /// A byte count or a descriptor; a negated errno on failure.
    pub result: i32,
    /// More events will follow for this operation.
    pub has_more: bool,
    /// The receive buffer that holds the bytes.
    pub buffer: Option<u16>,
}

impl Event {
    /// Creates the final event of an operation.
    pub fn last(tag: u64, result: i32) -> Event {
        Event {
            tag,
            result,
            has_more: false,
            buffer: None,
        }
    }
}

/// A system call's return value in the form of [`Event::result`].
pub(super) fn syscall_result(returned: isize) -> i32 {
    match returned {
        0.. => returned as i32,
        _ => -std::io::Error::last_os_error()
            .raw_os_error()
            .unwrap_or(libc::EIO),
    }
}
