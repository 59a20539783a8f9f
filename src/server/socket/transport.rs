//! A connection's socket I/O: send buffers, operations in flight and TLS encryption.
//!
//! With TLS, the connection's session decrypts received bytes before
//! [`Connection::receive`](super::connection::Connection::receive) sees them, and replies are encrypted here.

use std::io;
use std::os::fd::{AsRawFd, RawFd};

use crate::base::limits::TLS_ENCRYPT_BYTES_MAX;
use crate::client::{Client, ReplyMarks, ZeroCopyValues};
use crate::net::tls::Session;
use crate::rt::ring::{Ring, VectoredSend};
use crate::rt::socket::Socket;

/// Capacity that an empty buffer keeps while its connection is in use, in bytes.
pub const BUFFER_BYTES_RETAINED: usize = 256 * 1024;

/// A connection's socket and its operations in flight.
pub struct Transport {
    pub socket: Socket,
    /// `Some` for a TLS connection.
    pub session: Option<Box<Session>>,
    /// Replies to be sent over TLS, which are encrypted one chunk at a time. The first `encrypted_bytes` are already
    /// encrypted.
    plaintext: Vec<u8>,
    encrypted_bytes: usize,
    /// The bytes of the current send.
    send_buffer: Vec<u8>,
    /// Large values that the current send takes directly from the keyspace, without copying them to `send_buffer`.
    zero_copy_values: ZeroCopyValues,
    vectored: Option<Box<VectoredSend>>,
    sent_bytes: usize,
    send_in_flight: bool,
    pub receive_in_flight: bool,
}

impl Transport {
    pub fn new(socket: Socket, session: Option<Box<Session>>) -> Self {
        Transport {
            socket,
            session,
            plaintext: Vec::new(),
            encrypted_bytes: 0,
            send_buffer: Vec::new(),
            zero_copy_values: ZeroCopyValues::default(),
            vectored: None,
            sent_bytes: 0,
            send_in_flight: false,
            receive_in_flight: false,
        }
    }

    pub fn descriptor(&self) -> RawFd {
        self.socket.as_raw_fd()
    }

    /// Starts a multishot receive.
    pub fn receive(&mut self, ring: &Ring, id: u64) {
        self.receive_in_flight = true;
        ring.receive(self.socket.as_raw_fd(), id);
    }

    /// Starts a receive into a single buffer.
    pub fn receive_once(&mut self, ring: &Ring, id: u64) {
        self.receive_in_flight = true;
        ring.receive_once(self.socket.as_raw_fd(), id);
    }

    /// Swaps the client's output into the send buffer and starts a send. Returns false if there is none, or a send is in
    /// flight.
    #[inline]
    pub fn send(&mut self, ring: &Ring, id: u64, client: &mut Client) -> bool {
        let (out, zero_copy_values, marks) = (
            &mut client.out,
            &mut client.zero_copy_values,
            &mut client.marks,
        );
        if self.send_in_flight || out.is_empty() {
            return false;
        }
        marks.on_taken(out.len() + zero_copy_values.bytes());
        if self.session.is_some() {
            self.plaintext.clear();
            self.plaintext.shrink_to(BUFFER_BYTES_RETAINED);
            std::mem::swap(&mut self.plaintext, out);
            self.encrypted_bytes = 0;
            return self.encrypt_and_send(ring, id, marks);
        }
        self.send_buffer.clear();
        self.send_buffer.shrink_to(BUFFER_BYTES_RETAINED);
        std::mem::swap(&mut self.send_buffer, out);
        if !zero_copy_values.is_empty() {
            std::mem::swap(&mut self.zero_copy_values, zero_copy_values);
        }
        self.sent_bytes = 0;
        self.send_remaining_bytes(ring, id, marks);
        true
    }

    /// Encrypts and sends the next chunk of `plaintext`. Returns whether a send was started.
    fn encrypt_and_send(&mut self, ring: &Ring, id: u64, marks: &mut ReplyMarks) -> bool {
        let end = (self.encrypted_bytes + TLS_ENCRYPT_BYTES_MAX).min(self.plaintext.len());
        let Some(session) = self.session.as_mut().filter(|_| self.encrypted_bytes < end) else {
            return false;
        };
        self.send_buffer.clear();
        self.send_buffer.shrink_to(BUFFER_BYTES_RETAINED);
        let chunk = &self.plaintext[self.encrypted_bytes..end];
        (self.encrypted_bytes, self.sent_bytes) = (end, 0);
        if session.encrypt(chunk, &mut self.send_buffer).is_err() {
            // The TLS session has ended. Shut the socket down, so that the receive in flight completes and closes the
            // connection.
            (self.encrypted_bytes, self.send_buffer) = (self.plaintext.len(), Vec::new());
            self.socket.shutdown();
            return false;
        }
        self.send_remaining_bytes(ring, id, marks);
        true
    }

    /// The bytes of the replies that the client cannot have got. With TLS, it may have got any part of a chunk whose send
    /// has begun.
    #[inline]
    fn unreadable_bytes(&self) -> usize {
        match self.session {
            Some(_) => self.plaintext.len() - self.encrypted_bytes,
            None => self.unsent_bytes(),
        }
    }

    fn send_remaining_bytes(&mut self, ring: &Ring, id: u64, marks: &mut ReplyMarks) {
        self.send_in_flight = true;
        let left_bytes = self.unreadable_bytes();
        let held_bytes = match self.session {
            None if self.zero_copy_values.is_empty() => left_bytes - marks.send_length(left_bytes),
            _ => 0,
        };
        marks.before_send(if self.session.is_some() {
            left_bytes
        } else {
            held_bytes
        });
        if !self.zero_copy_values.is_empty() {
            let slices = self
                .zero_copy_values
                .slices(&self.send_buffer, self.sent_bytes);
            let vectored = self.vectored.get_or_insert_default();
            // SAFETY: as for `send_buffer` below, `zero_copy_values` and `vectored` stay alive and unchanged until the
            // send completes.
            return unsafe { ring.send_vectored(self.socket.as_raw_fd(), slices, vectored, id) };
        }
        // SAFETY: `send_buffer` is not touched while a send is in flight, and the boxed connection is not dropped
        // before the send completes.
        unsafe {
            ring.send(
                self.socket.as_raw_fd(),
                &self.send_buffer[self.sent_bytes..self.send_buffer.len() - held_bytes],
                id,
            )
        };
    }

    /// Handles a send completion, and sends the remainder if `may_continue`. Returns whether a send is in flight.
    ///
    /// # Errors
    /// If the send failed: the connection is broken.
    pub fn on_send(
        &mut self,
        ring: &Ring,
        id: u64,
        result: io::Result<usize>,
        may_continue: bool,
        marks: &mut ReplyMarks,
    ) -> io::Result<bool> {
        self.send_in_flight = false;
        // The connection may stay to run its remaining requests. Their replies must not follow a gap.
        self.sent_bytes += result.inspect_err(|_| {
            self.socket.shutdown_write();
            self.release_buffers();
        })?;
        if self.sent_bytes > 0 {
            marks.on_sent(self.unreadable_bytes());
        }
        if !self.zero_copy_values.is_empty()
            && self.sent_bytes == self.send_buffer.len() + self.zero_copy_values.bytes()
        {
            // Release the references to the zero-copy values now: if their keys were deleted meanwhile, this frees
            // their memory.
            self.zero_copy_values.clear();
            self.sent_bytes = self.send_buffer.len();
        }
        if self.sent_bytes < self.send_buffer.len() + self.zero_copy_values.bytes() && may_continue
        {
            self.send_remaining_bytes(ring, id, marks);
        } else if may_continue {
            self.encrypt_and_send(ring, id, marks);
        }
        Ok(self.send_in_flight)
    }

    pub fn unsent_bytes(&self) -> usize {
        self.send_buffer.len() + self.zero_copy_values.bytes() - self.sent_bytes
            + self.plaintext.len()
            - self.encrypted_bytes
    }

    /// Memory held by the buffers, in bytes.
    pub fn capacity(&self) -> usize {
        let session = self
            .session
            .as_ref()
            .map_or(0, |session| session.buffer_bytes());
        self.send_buffer.capacity()
            + self.zero_copy_values.bytes()
            + self.plaintext.capacity()
            + session
    }

    pub fn is_sending(&self) -> bool {
        self.send_in_flight
    }

    /// Frees the buffers of an idle connection.
    pub fn release_buffers(&mut self) {
        if !self.send_in_flight {
            (self.send_buffer, self.sent_bytes) = (Vec::new(), 0);
            (self.plaintext, self.encrypted_bytes) = (Vec::new(), 0);
            (self.zero_copy_values, self.vectored) = Default::default();
        }
    }

    /// Takes the plaintext that arrived with the end of the TLS handshake, and whether the client has closed.
    pub fn take_initial_data(&mut self) -> (Vec<u8>, bool) {
        let session = self.session.as_mut();
        session.map_or_else(Default::default, |tls| {
            (tls.take_initial_data(), tls.peer_closed())
        })
    }

    /// Sends TLS `close_notify`; does nothing without TLS.
    pub fn send_close_notify(&mut self) {
        if let Some(session) = &mut self.session {
            self.socket.send_final_message(&session.close_notify());
        }
    }

    /// Whether no kernel operation is in flight.
    pub fn is_idle(&self) -> bool {
        !self.send_in_flight && !self.receive_in_flight
    }
}

impl Drop for Transport {
    /// Leaks the buffers that the kernel may still read. This happens only if the event-loop thread exits because of a
    /// bug.
    fn drop(&mut self) {
        if self.send_in_flight {
            std::mem::forget(std::mem::take(&mut self.send_buffer));
            std::mem::forget((
                std::mem::take(&mut self.zero_copy_values),
                self.vectored.take(),
            ));
        }
    }
}
