//! What lies between a connection's socket and its requests: bytes from the kernel, and to it.
//!
//! Without TLS, what is on the wire is what the requests and replies say. With it, the connection's session
//! opens what a receive brought before [`Connection::receive`](super::connection::Connection::receive) sees
//! it, and seals here what is sent.

use std::io;
use std::os::fd::{AsRawFd, RawFd};

use crate::client::Splices;
use crate::limits::TLS_ENCRYPT_BYTES_MAX;
use crate::rt::ring::{Ring, VectoredSend};
use crate::rt::socket::Socket;
use crate::tls::Session;

/// Capacity that an empty buffer keeps while its connection is in use, in bytes.
pub const BUFFER_BYTES_RETAINED: usize = 256 * 1024;

/// A connection's socket, with what the kernel does on it.
pub struct Transport {
    pub socket: Socket,
    /// Where the connection is encrypted.
    pub session: Option<Box<Session>>,
    /// Replies that are sealed piece by piece, and how much of them was.
    plaintext: Vec<u8>,
    encrypted: usize,
    /// Bytes handed to the kernel, and how many of them it took.
    sending: Vec<u8>,
    splices: Splices,
    vectored: Option<Box<VectoredSend>>,
    sent: usize,
    send_in_flight: bool,
    pub receive_in_flight: bool,
}

impl Transport {
    pub fn new(socket: Socket, session: Option<Box<Session>>) -> Self {
        Transport {
            socket,
            session,
            plaintext: Vec::new(),
            encrypted: 0,
            sending: Vec::new(),
            splices: Splices::default(),
            vectored: None,
            sent: 0,
            send_in_flight: false,
            receive_in_flight: false,
        }
    }

    pub fn descriptor(&self) -> RawFd {
        self.socket.as_raw_fd()
    }

    /// Receives until there is nothing more, or it is told to stop.
    pub fn receive(&mut self, ring: &Ring, id: u64) {
        self.receive_in_flight = true;
        ring.receive(self.socket.as_raw_fd(), id);
    }

    /// Moves what was written to where it is sent from, and sends it. Answers whether it did: there
    /// may be nothing, or a send is under way.
    #[inline]
    pub fn send(&mut self, ring: &Ring, id: u64, out: &mut Vec<u8>, splices: &mut Splices) -> bool {
        if self.send_in_flight || out.is_empty() {
            return false;
        }
        if self.session.is_some() {
            self.plaintext.clear();
            self.plaintext.shrink_to(BUFFER_BYTES_RETAINED);
            std::mem::swap(&mut self.plaintext, out);
            self.encrypted = 0;
            return self.encrypt_and_send(ring, id);
        }
        self.sending.clear();
        self.sending.shrink_to(BUFFER_BYTES_RETAINED);
        std::mem::swap(&mut self.sending, out);
        if !splices.is_empty() {
            std::mem::swap(&mut self.splices, splices);
        }
        self.sent = 0;
        self.send_rest(ring, id);
        true
    }

    /// Seals the next piece of what is to be sent, and sends it. Answers whether there was one.
    fn encrypt_and_send(&mut self, ring: &Ring, id: u64) -> bool {
        let end = (self.encrypted + TLS_ENCRYPT_BYTES_MAX).min(self.plaintext.len());
        let Some(session) = self.session.as_mut().filter(|_| self.encrypted < end) else {
            return false;
        };
        self.sending.clear();
        self.sending.shrink_to(BUFFER_BYTES_RETAINED);
        let piece = &self.plaintext[self.encrypted..end];
        (self.encrypted, self.sent) = (end, 0);
        if session.encrypt(piece, &mut self.sending).is_err() {
            // The connection has come to its end: the receive that is under way will say so.
            (self.encrypted, self.sending) = (self.plaintext.len(), Vec::new());
            self.socket.shutdown();
            return false;
        }
        self.send_rest(ring, id);
        true
    }

    fn send_rest(&mut self, ring: &Ring, id: u64) {
        self.send_in_flight = true;
        if !self.splices.is_empty() {
            let slices = self.splices.slices(&self.sending, self.sent);
            let vectored = self.vectored.get_or_insert_default();
            // SAFETY: as below, for `splices` and `vectored` too.
            return unsafe { ring.send_vectored(self.socket.as_raw_fd(), slices, vectored, id) };
        }
        // SAFETY: `sending` is not touched while a send is under way, and the connection, boxed, is
        // kept until its completion was seen.
        unsafe { ring.send(self.socket.as_raw_fd(), &self.sending[self.sent..], id) };
    }

    /// A send ended. Where it left something, that is sent, if the connection `may_continue`. Answers
    /// whether a send is under way.
    ///
    /// # Errors
    /// Nothing more can be sent.
    pub fn on_send(
        &mut self,
        ring: &Ring,
        id: u64,
        result: io::Result<usize>,
        may_continue: bool,
    ) -> io::Result<bool> {
        self.send_in_flight = false;
        self.sent += result?;
        if !self.splices.is_empty() && self.sent == self.sending.len() + self.splices.bytes() {
            // The values may have been deleted meanwhile.
            self.splices.clear();
            self.sent = self.sending.len();
        }
        if self.sent < self.sending.len() + self.splices.bytes() && may_continue {
            self.send_rest(ring, id);
        } else if may_continue {
            self.encrypt_and_send(ring, id);
        }
        Ok(self.send_in_flight)
    }

    /// Bytes that the client has not taken.
    pub fn unsent_bytes(&self) -> usize {
        self.sending.len() + self.splices.bytes() - self.sent + self.plaintext.len()
            - self.encrypted
    }

    /// Bytes that its buffer takes.
    pub fn capacity(&self) -> usize {
        let session = self
            .session
            .as_ref()
            .map_or(0, |session| session.capacity());
        self.sending.capacity() + self.splices.bytes() + self.plaintext.capacity() + session
    }

    pub fn is_sending(&self) -> bool {
        self.send_in_flight
    }

    /// Gives back the buffer of a connection that is silent.
    pub fn release_buffers(&mut self) {
        if !self.send_in_flight {
            (self.sending, self.sent) = (Vec::new(), 0);
            (self.plaintext, self.encrypted) = (Vec::new(), 0);
            (self.splices, self.vectored) = Default::default();
        }
    }

    /// What the client sent along with the end of its handshake, and whether it sends nothing more. Once.
    pub fn take_initial_data(&mut self) -> (Vec<u8>, bool) {
        let session = self.session.as_mut();
        session.map_or_else(Default::default, |tls| {
            (tls.take_initial_data(), tls.peer_closed())
        })
    }

    /// Says by TLS, where that is there, that all was sent.
    pub fn send_close_notify(&mut self) {
        if let Some(session) = &mut self.session {
            self.socket.send_last(&session.close_notify());
        }
    }

    /// Whether the kernel holds nothing of it.
    pub fn is_idle(&self) -> bool {
        !self.send_in_flight && !self.receive_in_flight
    }
}

impl Drop for Transport {
    /// A buffer that the kernel may still read from outlives the connection. Only a core that
    /// ends by a defect gets here so.
    fn drop(&mut self) {
        if self.send_in_flight {
            std::mem::forget(std::mem::take(&mut self.sending));
            std::mem::forget((std::mem::take(&mut self.splices), self.vectored.take()));
        }
    }
}
