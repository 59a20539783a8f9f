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
/// What an [`Op`] does with its descriptor, with the arguments of the system call.
pub(in crate::rt) enum Action {
    /// Receives repeatedly into the core's pool of receive buffers, until the end of the stream, an error or a
    /// cancellation.
    ReceiveMultishot,
    /// Receives into one buffer of the pool.
    ReceiveOnce,
    /// Cancels the accept or the receive into the pool with this tag.
    Cancel(u64),
    /// Accepts one connection, with these flags of accept4(2).
    Accept(i32),
    Connect(*const libc::sockaddr, libc::socklen_t),
    Receive(*mut u8, u32),
    /// Like send(2): may send only part of the data.
    Send(*const u8, u32),
    /// Like sendmsg(2): may send only part of the data.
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

/// A completion event of the operation that was submitted with `tag`, like an io_uring CQE with its `user_data`.
#[derive(Clone, Copy)]
pub(in crate::rt) struct Event {
    pub tag: u64,
    /// A byte count or a descriptor; a negated errno on failure.
    pub result: i32,
    /// More events will follow for this operation.
    pub has_more: bool,
    /// For a multishot receive, the id of the receive buffer that holds the bytes.
    pub buffer: Option<u16>,
}

impl Event {
    /// Creates the final event of an operation.
    pub fn new_final(tag: u64, result: i32) -> Event {
        Event {
            tag,
            result,
            has_more: false,
            buffer: None,
        }
    }
}

/// Converts a system call's return value to an [`Event::result`]: a failure becomes the negated errno.
pub(super) fn syscall_result(returned: isize) -> i32 {
    match returned {
        0.. => returned as i32,
        _ => -std::io::Error::last_os_error()
            .raw_os_error()
            .unwrap_or(libc::EIO),
    }
}
