//! One connection: what came, the client that asked, its replies, and its end.

use crate::client::{Client, Flow};
use crate::clock;
use crate::limits::{INPUT_BYTES_PAUSE, LINGER_IDLE_MS, OUTPUT_BYTES_PAUSE};
use crate::node::Engine;
use crate::psync::Replica;
use crate::rt::Ring;
use crate::session::Role;

use super::input::Input;
use super::requests::{DecodeScratch, Requests};
use super::transport::{BUFFER_BYTES_RETAINED, Transport};

/// How far a connection is from its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// Requests are taken.
    Open,
    /// No more are. It closes when those that were taken are answered and that is sent.
    Draining,
    /// All is sent, and the client was told that nothing more comes. What it still sends is thrown
    /// away until it closes, so that it can read the last replies; at most until these times.
    Lingering {
        /// Unix ms.
        until_ms: u64,
        /// Later by each part that comes; Unix ms.
        idle_until_ms: u64,
    },
    /// Nothing more can be sent: it goes when the kernel has let go of it.
    Broken,
}

/// A client's connection.
pub struct Connection {
    pub transport: Transport,
    pub client: Client,
    pub phase: Phase,
    requests: Requests,
    /// What of them was not taken.
    input: Input,
    /// The client has closed its side: it sends nothing more.
    pub peer_closed: bool,
    /// The client may still be sending when this connection ends.
    pub may_be_sending: bool,
    /// By another client, or for its silence: there is no last word that it has to read.
    pub is_killed: bool,
    /// A request could not be taken yet.
    pub waiting: bool,
    /// It is to be taken once a command is answered that may wait for a key.
    pub awaits_unblock: bool,
    /// On the list of connections that wait.
    pub is_queued: bool,
    /// On the list of connections to be written to.
    pub dirty: bool,
    /// Since when the output is above its soft limit; Unix ms.
    pub over_soft_since_ms: Option<u64>,
    /// Bytes that its core counts of it.
    pub counted_bytes: usize,
    /// It is only there to read why it is not served, or not any more.
    pub is_rejected: bool,
    /// It is one of the clients that `maxclients` is about.
    pub is_client: bool,
}

impl Connection {
    pub fn new(transport: Transport, mut client: Client) -> Self {
        // Encryption copies anyway.
        client.takes_splices = transport.session.is_none();
        Connection {
            transport,
            client,
            phase: Phase::Open,
            requests: Requests::default(),
            input: Input::default(),
            peer_closed: false,
            may_be_sending: false,
            is_killed: false,
            waiting: false,
            awaits_unblock: false,
            is_queued: false,
            dirty: false,
            over_soft_since_ms: None,
            counted_bytes: 0,
            is_rejected: false,
            is_client: true,
        }
    }

    /// Takes bytes that came. `scratch` is what the core decodes with. Where others wait for their
    /// turn `must_queue`, so does this one.
    #[inline]
    pub fn receive(
        &mut self,
        bytes: &[u8],
        id: u64,
        engine: &mut Engine,
        scratch: &mut DecodeScratch,
        must_queue: bool,
    ) {
        if self.phase != Phase::Open {
            self.may_be_sending = true;
            if let Phase::Lingering { idle_until_ms, .. } = &mut self.phase {
                *idle_until_ms = engine.now_ms() + LINGER_IDLE_MS;
            }
            return;
        }
        self.client.session.last_active_ms = engine.now_ms();
        self.waiting |= must_queue;
        if self.input.is_empty() && !self.waiting {
            let used = self.dispatch_requests(bytes, id, engine, scratch);
            if used < bytes.len() {
                self.input.push(&bytes[used..], self.waiting);
            }
        } else {
            self.input.push(bytes, self.waiting);
            if !self.waiting {
                self.resume(id, engine, scratch);
            }
        }
        if let Some(decoder) = self.requests.incomplete() {
            self.input.reserve_for(decoder);
        }
    }

    /// Goes on with input that was kept.
    pub fn resume(&mut self, id: u64, engine: &mut Engine, scratch: &mut DecodeScratch) {
        let mut input = std::mem::take(&mut self.input);
        input.take(|bytes| {
            self.waiting = false;
            let used = self.dispatch_requests(bytes, id, engine, scratch);
            (used, !self.waiting && self.phase == Phase::Open)
        });
        input.shrink_to(BUFFER_BYTES_RETAINED);
        self.input = input;
        if self.phase != Phase::Open {
            self.drop_input();
        } else {
            self.close_if_eof();
        }
    }

    /// Takes the requests in `bytes`. Answers how many bytes are done with.
    #[inline]
    fn dispatch_requests(
        &mut self,
        bytes: &[u8],
        id: u64,
        engine: &mut Engine,
        scratch: &mut DecodeScratch,
    ) -> usize {
        if self.client.is_demoted {
            (self.phase, self.may_be_sending) = (Phase::Draining, true);
            return bytes.len();
        }
        let output_max = OUTPUT_BYTES_PAUSE.saturating_sub(self.transport.unsent_bytes());
        let client = &mut self.client;
        let (used, flow) = self
            .requests
            .dispatch(bytes, client, id, engine, scratch, output_max);
        match flow {
            Flow::Continue => {}
            Flow::Wait => self.waiting = true,
            // Whoever sent this may be sending more.
            Flow::Close => (self.phase, self.may_be_sending) = (Phase::Draining, true),
        }
        used
    }

    /// Takes over what a thread has made for the client, once the socket has room. Behind the last of it, the
    /// connection ends.
    #[cold]
    pub fn pull_stream(&mut self) {
        if self.transport.is_sending() || !self.client.out.is_empty() {
            return;
        }
        let client = &mut self.client;
        match (&client.snapshot, &client.replica) {
            (Some(feed), replica) => {
                let has_ended = feed.take(&mut client.out);
                if let Some(replica) = replica
                    && !client.out.is_empty()
                {
                    replica.mark_active(clock::now_ms());
                }
                if has_ended {
                    let stays_open = replica.as_ref().is_some_and(Replica::has_checkpoint);
                    client.snapshot = None;
                    if !stays_open {
                        self.close_after_replies();
                    }
                }
            }
            (None, Some(replica)) if self.phase == Phase::Open => replica.take(&mut client.out),
            (None, _) => {}
        }
    }

    /// Whether it is sent more than replies.
    #[inline]
    pub fn is_streaming(&self) -> bool {
        self.client.snapshot.is_some() || self.client.replica.is_some()
    }

    /// Whether it followed, and does no more: it was too slow.
    pub fn is_dropped_replica(&self) -> bool {
        self.client
            .replica
            .as_ref()
            .is_some_and(Replica::is_disconnected)
    }

    /// Takes no more requests: what was taken is answered, then the connection closes.
    pub fn close_after_replies(&mut self) {
        if self.phase == Phase::Open {
            self.phase = Phase::Draining;
            self.waiting = false;
            self.drop_input();
        }
    }

    /// Whether all that came is carried out and answered, or the rest may never be.
    pub fn is_done(&self) -> bool {
        let has_input =
            self.waiting || !self.input.is_empty() || self.requests.incomplete().is_some();
        self.client.is_blocked() || (!has_input && self.is_drained())
    }

    /// Forgets what was not taken. Who sent that may be sending more.
    fn drop_input(&mut self) {
        self.may_be_sending |= !self.input.is_empty();
        self.input.clear();
        self.requests.clear();
    }

    /// Nothing more can be sent nor is to be answered: gives the buffers back, but for what the
    /// kernel still holds.
    pub fn abort(&mut self) {
        self.phase = Phase::Broken;
        self.waiting = false;
        self.drop_input();
        self.client.out = Vec::new();
        self.client.splices.clear();
        (self.client.snapshot, self.client.replica) = (None, None);
    }

    /// The client sends nothing more. What it has asked is answered.
    pub fn on_eof(&mut self) {
        self.peer_closed = true;
        self.close_if_eof();
    }

    /// Once all that came is carried out, nothing follows. As in Redis, what stands behind a pause or a
    /// WAIT is not: they may last for ever, and nobody may be there any more.
    fn close_if_eof(&mut self) {
        if self.peer_closed && (!self.waiting || self.client.is_blocked()) {
            self.close_after_replies();
        }
    }

    /// Sends what was written. Answers whether it did: see [`Transport::send`].
    #[inline]
    pub fn send(&mut self, ring: &Ring, id: u64) -> bool {
        self.phase != Phase::Broken
            && self
                .transport
                .send(ring, id, &mut self.client.out, &mut self.client.splices)
    }

    /// For how long the client has asked for nothing, though it is there to ask and nothing kept it
    /// waiting.
    pub fn idle_ms(&self, now_ms: u64) -> u64 {
        let is_waiting = self.client.is_blocked() || self.client.snapshot.is_some();
        match is_waiting || self.client.session.role != Role::Normal {
            true => 0,
            false => now_ms.saturating_sub(self.client.session.last_active_ms),
        }
    }

    /// Whether no more should be received for now: requests wait for the node, which will go on by
    /// itself. Where they wait for the client to read, it may never do so before it has sent all.
    pub fn should_pause_input(&self) -> bool {
        self.waiting && self.input.len() > INPUT_BYTES_PAUSE && !self.is_output_full()
    }

    /// Whether requests wait because the client does not read its replies.
    fn is_output_full(&self) -> bool {
        self.output_bytes() > OUTPUT_BYTES_PAUSE
    }

    /// Bytes of requests that are kept.
    pub fn input_bytes(&self) -> usize {
        self.input.len()
    }

    /// Bytes of replies that the client has not taken.
    pub fn output_bytes(&self) -> usize {
        self.client.unsent_bytes() + self.transport.unsent_bytes()
    }

    /// Bytes that the connection takes besides its fixed size: what `maxmemory-clients` is about.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.input.capacity() + self.transport.capacity() + self.client.bytes()
    }

    /// Gives back the buffers of a connection that is silent.
    pub fn release_buffers(&mut self) {
        if self.client.out.is_empty() {
            self.client.out.shrink_to(0);
        }
        self.transport.release_buffers();
        self.input.shrink_to(0);
    }

    /// Whether everything that will be answered was, and was sent.
    pub fn is_drained(&self) -> bool {
        (self.client.is_idle() || self.client.awaits_replicas)
            && self.client.snapshot.is_none()
            && self.client.out.is_empty()
            && !self.transport.is_sending()
    }
}
