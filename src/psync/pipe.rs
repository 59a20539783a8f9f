//! A bounded byte pipe from the thread that produces an RDB snapshot to the connection or thread that consumes it.
//!
//! The writer blocks while the pipe is full. An event-loop thread never blocks: it reads the available data when the
//! socket is writable, and polls about ten times a second.

use std::collections::VecDeque;
use std::io::{self, Read};
use std::sync::{Arc, Condvar, MutexGuard};

use crate::base::limits::RDB_BUFFER_BYTES_MAX;
use crate::base::sync::{Mutex, unpoisoned};

/// The reading end.
pub struct Pipe(Arc<Shared>);

/// The writing end. Dropping it ends the stream.
pub struct PipeWriter(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    chunks: VecDeque<Vec<u8>>,
    bytes: usize,
    has_started: bool,
    has_ended: bool,
    is_reader_dropped: bool,
}

impl Shared {
    fn wait<'s>(&'s self, state: MutexGuard<'s, State>) -> MutexGuard<'s, State> {
        unpoisoned(self.changed.wait(state))
    }
}

impl std::fmt::Debug for Pipe {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Pipe({} bytes)", self.0.state.lock().bytes)
    }
}

impl Pipe {
    pub fn new() -> (Pipe, PipeWriter) {
        let shared = Arc::<Shared>::default();
        (Pipe(shared.clone()), PipeWriter(shared))
    }

    /// Appends the next chunk to `out`, if there is one. Returns whether the stream has ended.
    pub fn take(&self, out: &mut Vec<u8>) -> bool {
        let mut state = self.0.state.lock();
        if let Some(chunk) = state.chunks.pop_front() {
            state.bytes -= chunk.len();
            match out.is_empty() {
                true => *out = chunk,
                false => out.extend_from_slice(&chunk),
            }
            self.0.changed.notify_one();
        }
        state.has_ended && state.chunks.is_empty()
    }

    /// Blocks until the next chunk arrives. `None` at the end of the stream.
    fn next_chunk_blocking(&self) -> Option<Vec<u8>> {
        let mut state = self.0.state.lock();
        while state.chunks.is_empty() && !state.has_ended {
            state = self.0.wait(state);
        }
        let chunk = state.chunks.pop_front()?;
        state.bytes -= chunk.len();
        self.0.changed.notify_one();
        Some(chunk)
    }
}

/// A blocking reader, for use outside the event loop.
pub struct PipeReader {
    pipe: Pipe,
    chunk: Vec<u8>,
    offset: usize,
}

impl From<Pipe> for PipeReader {
    fn from(pipe: Pipe) -> PipeReader {
        PipeReader {
            pipe,
            chunk: Vec::new(),
            offset: 0,
        }
    }
}

impl Read for PipeReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.offset == self.chunk.len() {
            match self.pipe.next_chunk_blocking() {
                Some(chunk) => (self.chunk, self.offset) = (chunk, 0),
                None => return Ok(0),
            }
        }
        let rest = &self.chunk[self.offset..];
        let count = rest.len().min(buffer.len());
        buffer[..count].copy_from_slice(&rest[..count]);
        self.offset += count;
        Ok(count)
    }
}

impl Drop for Pipe {
    fn drop(&mut self) {
        self.0.state.lock().is_reader_dropped = true;
        self.0.changed.notify_one();
    }
}

impl PipeWriter {
    /// Writes bytes, blocking while the pipe is full. Returns false if the reader was dropped.
    pub fn put(&self, bytes: Vec<u8>) -> bool {
        let mut state = self.0.state.lock();
        while state.bytes > RDB_BUFFER_BYTES_MAX && !state.is_reader_dropped {
            state = self.0.wait(state);
        }
        state.has_started = true;
        state.bytes += bytes.len();
        state.chunks.push_back(bytes);
        self.0.changed.notify_one();
        !state.is_reader_dropped
    }

    /// Sends a newline as a keepalive; a Redis replica ignores newlines before the snapshot. Never blocks. Returns
    /// false, and sends nothing, once [`PipeWriter::put`] was called or the reader was dropped.
    pub fn keep_alive(&self) -> bool {
        let mut state = self.0.state.lock();
        let is_preparing = !state.has_started && !state.is_reader_dropped;
        if is_preparing && state.chunks.is_empty() {
            state.bytes += 1;
            state.chunks.push_back(b"\n".to_vec());
        }
        is_preparing
    }
}

impl Drop for PipeWriter {
    fn drop(&mut self) {
        self.0.state.lock().has_ended = true;
        self.0.changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pipe_sends_no_keep_alive_after_the_first_data() {
        let (pipe, writer) = Pipe::new();
        assert!(writer.keep_alive() && writer.keep_alive());
        writer.put(b"$EOF".to_vec());
        assert!(!writer.keep_alive());
        drop(writer);
        let mut out = Vec::new();
        while !pipe.take(&mut out) {}
        assert_eq!(out, b"\n$EOF");
    }
}
