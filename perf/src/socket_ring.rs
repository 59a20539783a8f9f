//! Socket I/O on one io_uring, with multishot receives into a ring of provided buffers, and ordinary sends.
//!
//! With a dedicated core ([`WaitMode::Spin`]), the thread never waits in the kernel. It polls the completion and
//! task-run flags in shared memory, and enters the kernel only to submit operations or collect completions. So the
//! server does not pay for waking the client, and time spent in empty polls is the client's idle time. If servers and
//! client share cores ([`WaitMode::Sleep`]), spinning would take CPU from the servers, so the thread sleeps in the
//! kernel.
//!
//! Invariants
//! - A received chunk stays valid until [`SocketRing::recycle`]; each buffer id is recycled once.
//! - Sent bytes outlive the ring (`'bytes`): nothing is copied on the way to the kernel.
//!
//! The kernel does not order two sends in flight on one connection, so the load generators keep at most one in flight.

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::io;
use std::marker::PhantomData;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsRawFd;
use std::str::FromStr;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use io_uring::{IoUring, cqueue, opcode, squeue, types};

const IORING_ENTER_GETEVENTS: u32 = 1;
const BUFFER_GROUP: u16 = 0;
/// The size of a receive buffer: several times the replies to a batch of 64 `GET`s of 32-byte values.
const BUFFER_BYTES: usize = 16 * 1024;
/// The number of receive buffers: a power of two, as the kernel requires, and more than twice the number of connections
/// that the benchmarks use.
const BUFFER_COUNT: u16 = 256;
const SQ_ENTRIES: u32 = 4096;
const SEND_USER_DATA_BIT: u64 = 1 << 32;
/// The longest sleep between checks of the clock.
pub const SLEEP_MAX: Duration = Duration::from_millis(10);

/// How the thread waits for events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitMode {
    /// Busy-polls: for a client with a dedicated core.
    Spin,
    /// Sleeps in the kernel: for a client that shares its core with servers.
    Sleep,
}

impl FromStr for WaitMode {
    type Err = ();

    fn from_str(word: &str) -> Result<Self, ()> {
        match word {
            "spin" => Ok(Self::Spin),
            "sleep" => Ok(Self::Sleep),
            _ => Err(()),
        }
    }
}

impl WaitMode {
    /// The sleep limit for [`SocketRing::poll`]: `sleep_max` capped at [`SLEEP_MAX`], or `None` when spinning.
    pub fn sleep_limit(self, sleep_max: Duration) -> Option<Duration> {
        (self == Self::Sleep).then_some(sleep_max.min(SLEEP_MAX))
    }
}

/// Minimizes the timer slack: threads otherwise wake up to 50 us late.
pub fn minimize_timer_slack() {
    // SAFETY: no pointers involved.
    unsafe { libc::prctl(libc::PR_SET_TIMERSLACK, 1) };
}

/// An event on a connection.
#[derive(Clone, Copy, Debug)]
pub enum Event {
    /// `bytes` bytes arrived. Read them with [`SocketRing::received_bytes`], then call [`SocketRing::recycle`].
    Received {
        connection: usize,
        buffer: u16,
        bytes: usize,
    },
    /// A [`SocketRing::send`] with `notify` set has completed.
    Sent { connection: usize },
    /// The peer closed one of the connections.
    Closed,
}

/// Connected sockets and the io_uring that serves them.
pub struct SocketRing<'bytes> {
    ring: IoUring,
    buffers: BufferRing,
    sockets: Vec<TcpStream>,
    connections_to_rearm: Vec<usize>,
    send_data_lifetime: PhantomData<&'bytes [u8]>,
}

impl<'bytes> SocketRing<'bytes> {
    /// Opens `connections` connections to `address`.
    ///
    /// # Errors
    /// If a connection fails, or io_uring is unavailable.
    pub fn connect(address: SocketAddr, connections: usize) -> io::Result<Self> {
        let sockets = (0..connections)
            .map(|_| TcpStream::connect(address))
            .collect::<io::Result<Vec<_>>>()?;
        Self::from_sockets(sockets)
    }

    /// Puts connected sockets on a new ring and starts receiving.
    ///
    /// # Errors
    /// If the ring cannot be created: the kernel is older than 6.1, or io_uring is disabled.
    pub fn from_sockets(sockets: Vec<TcpStream>) -> io::Result<Self> {
        let ring = IoUring::builder()
            .setup_single_issuer()
            .setup_defer_taskrun()
            .setup_taskrun_flag()
            .setup_cqsize(SQ_ENTRIES * 4)
            .build(SQ_ENTRIES)?;
        let buffers = BufferRing::register(&ring)?;
        for socket in &sockets {
            socket.set_nodelay(true)?;
        }
        let connections_to_rearm = (0..sockets.len()).collect();
        Ok(Self {
            ring,
            buffers,
            sockets,
            connections_to_rearm,
            send_data_lifetime: PhantomData,
        })
    }

    /// Queues `bytes` for `connection`, to be submitted by the next [`SocketRing::poll`]. With `notify`, an
    /// [`Event::Sent`] reports when the kernel has taken all of them.
    ///
    /// # Errors
    /// If the submission queue is full and submitting it fails.
    pub fn send(&mut self, connection: usize, bytes: &'bytes [u8], notify: bool) -> io::Result<()> {
        let descriptor = types::Fd(self.sockets[connection].as_raw_fd());
        let mut entry = opcode::Send::new(descriptor, bytes.as_ptr(), bytes.len() as u32)
            .flags(libc::MSG_NOSIGNAL | libc::MSG_WAITALL)
            .build()
            .user_data(SEND_USER_DATA_BIT | connection as u64);
        if !notify {
            entry = entry.flags(squeue::Flags::SKIP_SUCCESS);
        }
        // SAFETY: `bytes` lives for 'bytes, longer than this ring.
        unsafe { self.push(&entry) }
    }

    /// Submits queued operations and appends completions to `events`. With `sleep_max`, waits up to that long for a
    /// completion. Otherwise it never sleeps, and returns false if there was nothing to do.
    ///
    /// # Errors
    /// A failed send or receive, with its cause.
    pub fn poll(
        &mut self,
        events: &mut Vec<Event>,
        sleep_max: Option<Duration>,
    ) -> io::Result<bool> {
        for index in 0..self.connections_to_rearm.len() {
            let connection = self.connections_to_rearm[index];
            let descriptor = types::Fd(self.sockets[connection].as_raw_fd());
            let entry = opcode::RecvMulti::new(descriptor, BUFFER_GROUP)
                .build()
                .user_data(connection as u64);
            // SAFETY: the buffers belong to the registered ring, which lives as long as `self`.
            unsafe { self.push(&entry)? };
        }
        self.connections_to_rearm.clear();
        let (submitter, mut queue, mut completions) = self.ring.split();
        queue.sync();
        let pending = queue.len() as u32;
        completions.sync();
        if let (true, Some(sleep_max)) = (completions.is_empty(), sleep_max) {
            let timespec = types::Timespec::from(sleep_max);
            let arguments = types::SubmitArgs::new().timespec(&timespec);
            match submitter.submit_with_args(1, &arguments) {
                Err(error) if error.raw_os_error() == Some(libc::ETIME) => {}
                outcome => drop(outcome?),
            }
            completions.sync();
        } else if pending == 0 && !queue.taskrun() {
            if completions.is_empty() {
                return Ok(false);
            }
        } else {
            // SAFETY: no pointer is passed to `io_uring_enter`.
            unsafe { submitter.enter::<()>(pending, 0, IORING_ENTER_GETEVENTS, None)? };
            completions.sync();
        }
        for completion in completions {
            if let Some(event) = to_event(&completion, &mut self.connections_to_rearm)? {
                events.push(event);
            }
        }
        Ok(true)
    }

    /// The bytes of a `Received` event.
    pub fn received_bytes(&self, buffer: u16, bytes: usize) -> &[u8] {
        self.buffers.get(buffer, bytes)
    }

    /// Gives the buffer of a `Received` event back to the kernel.
    pub fn recycle(&mut self, buffer: u16) {
        self.buffers.provide(buffer);
    }

    /// Queues `entry` for submission.
    ///
    /// # Safety
    /// The memory that `entry` points to must live as long as the ring.
    unsafe fn push(&mut self, entry: &squeue::Entry) -> io::Result<()> {
        // SAFETY: the caller guarantees that the memory `entry` points to outlives the ring.
        while unsafe { self.ring.submission().push(entry) }.is_err() {
            self.ring.submit()?;
        }
        Ok(())
    }
}

fn to_event(completion: &cqueue::Entry, rearm: &mut Vec<usize>) -> io::Result<Option<Event>> {
    let connection = (completion.user_data() & !SEND_USER_DATA_BIT) as usize;
    let result = completion.result();
    if completion.user_data() & SEND_USER_DATA_BIT != 0 {
        if result < 0 {
            return Err(io::Error::from_raw_os_error(-result));
        }
        return Ok(Some(Event::Sent { connection }));
    }
    let ends = !cqueue::more(completion.flags());
    if result == 0 {
        return Ok(Some(Event::Closed));
    }
    if ends {
        rearm.push(connection);
    }
    if result < 0 {
        return match -result {
            // All buffers are in use. They are recycled in this iteration, and the receive is then rearmed.
            libc::ENOBUFS => Ok(None),
            code => Err(io::Error::from_raw_os_error(code)),
        };
    }
    let buffer = cqueue::buffer_select(completion.flags())
        .ok_or_else(|| io::Error::other("received without a buffer"))?;
    Ok(Some(Event::Received {
        connection,
        buffer,
        bytes: result as usize,
    }))
}

/// The ring of receive buffers that the kernel picks from.
struct BufferRing {
    entries: *mut types::BufRingEntry,
    memory: *mut u8,
    tail: u16,
}

impl BufferRing {
    const ENTRIES_LAYOUT: Layout = match Layout::from_size_align(
        BUFFER_COUNT as usize * size_of::<types::BufRingEntry>(),
        4096,
    ) {
        Ok(layout) => layout,
        Err(_) => panic!("layout of the buffer ring"),
    };
    const MEMORY_LAYOUT: Layout =
        match Layout::from_size_align(BUFFER_COUNT as usize * BUFFER_BYTES, 4096) {
            Ok(layout) => layout,
            Err(_) => panic!("layout of the buffers"),
        };

    fn register(ring: &IoUring) -> io::Result<Self> {
        // SAFETY: both layouts have a size above zero; null is handled below.
        let (entries, memory) = unsafe {
            (
                alloc_zeroed(Self::ENTRIES_LAYOUT),
                alloc_zeroed(Self::MEMORY_LAYOUT),
            )
        };
        if entries.is_null() || memory.is_null() {
            handle_alloc_error(Self::MEMORY_LAYOUT);
        }
        let mut buffers = Self {
            entries: entries.cast(),
            memory,
            tail: 0,
        };
        // SAFETY: the memory is page aligned, holds `BUFFER_COUNT` entries, and is freed after the ring is dropped
        // (field order in `SocketRing`).
        unsafe {
            ring.submitter().register_buf_ring_with_flags(
                buffers.entries as u64,
                BUFFER_COUNT,
                BUFFER_GROUP,
                0,
            )?;
        }
        for buffer in 0..BUFFER_COUNT {
            buffers.provide(buffer);
        }
        Ok(buffers)
    }

    fn get(&self, buffer: u16, bytes: usize) -> &[u8] {
        assert!(buffer < BUFFER_COUNT && bytes <= BUFFER_BYTES);
        // SAFETY: the slice is within the allocation, and the kernel does not write to the buffer until it is recycled.
        unsafe {
            std::slice::from_raw_parts(self.memory.add(usize::from(buffer) * BUFFER_BYTES), bytes)
        }
    }

    fn provide(&mut self, buffer: u16) {
        assert!(buffer < BUFFER_COUNT);
        let slot = usize::from(self.tail & (BUFFER_COUNT - 1));
        // SAFETY: `slot` is in bounds of `entries`, and `buffer` is in bounds of `memory`. The ring's tail is stored in
        // the first entry's reserved field, and is updated only after the new entry is written.
        unsafe {
            let entry = &mut *self.entries.add(slot);
            entry.set_addr(self.memory.add(usize::from(buffer) * BUFFER_BYTES) as u64);
            entry.set_len(BUFFER_BYTES as u32);
            entry.set_bid(buffer);
            self.tail = self.tail.wrapping_add(1);
            let tail = types::BufRingEntry::tail(self.entries)
                .cast_mut()
                .cast::<AtomicU16>();
            (*tail).store(self.tail, Ordering::Release);
        }
    }
}

impl Drop for BufferRing {
    fn drop(&mut self) {
        // SAFETY: `register` allocated both pointers with these layouts.
        unsafe {
            dealloc(self.entries.cast(), Self::ENTRIES_LAYOUT);
            dealloc(self.memory, Self::MEMORY_LAYOUT);
        }
    }
}
