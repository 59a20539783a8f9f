//! One connection: what came, the client that asked, its replies, and its end.

use crate::client::{Client, Flow};
use crate::clock;
use crate::limits::{INPUT_BYTES_PAUSE, LINGER_SILENCE_MS, OUTPUT_BYTES_PAUSE};
use crate::node::Engine;
use crate::psync::Replica;
use crate::rt::Ring;
use crate::session::Role;

use super::input::Input;
use super::requests::{Requests, Wire};
use super::transport::{BUFFER_BYTES_KEPT, Transport};

/// How far a connection is from its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// Requests are taken.
    Open,
    /// No more are. It closes when those that were taken are answered and that is sent.
    Ending,
    /// All is sent, and the client was told that nothing more comes. What it still sends is thrown
    /// away until it closes, so that it can read the last replies; at most until these times.
    Lingering {
        /// Unix ms.
        until_ms: u64,
        /// Later by each part that comes; Unix ms.
        silent_until_ms: u64,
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
    pub left: bool,
    /// The client may still be sending when this connection ends.
    pub still_sends: bool,
    /// By another client, or for its silence: there is no last word that it has to read.
    pub is_killed: bool,
    /// A request could not be taken yet.
    pub waiting: bool,
    /// It is to be taken once a command is answered that may wait for a key.
    pub is_behind: bool,
    /// On the list of connections that wait.
    pub in_line: bool,
    /// On the list of connections to be written to.
    pub dirty: bool,
    /// Since when the output is above its soft limit; Unix ms.
    pub over_soft_since_ms: Option<u64>,
    /// Bytes that its core counts of it.
    pub counted_bytes: usize,
    /// It is only there to read why it is not served, or not any more.
    pub turned_away: bool,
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
            left: false,
            still_sends: false,
            is_killed: false,
            waiting: false,
            is_behind: false,
            in_line: false,
            dirty: false,
            over_soft_since_ms: None,
            counted_bytes: 0,
            turned_away: false,
            is_client: true,
        }
    }

    /// Takes bytes that came. `wire` is what the core decodes with. Where others wait for their
    /// turn `in_line`, so does this one.
    #[inline]
    pub fn receive(
        &mut self,
        bytes: &[u8],
        id: u64,
        engine: &mut Engine,
        wire: &mut Wire,
        in_line: bool,
    ) {
        if self.phase != Phase::Open {
            self.still_sends = true;
            if let Phase::Lingering {
                silent_until_ms, ..
            } = &mut self.phase
            {
                *silent_until_ms = engine.now_ms() + LINGER_SILENCE_MS;
            }
            return;
        }
        self.client.session.last_active_ms = engine.now_ms();
        self.waiting |= in_line;
        if self.input.is_empty() && !self.waiting {
            let used = self.take_requests(bytes, id, engine, wire);
            if used < bytes.len() {
                self.input.push(&bytes[used..], self.waiting);
            }
        } else {
            self.input.push(bytes, self.waiting);
            if !self.waiting {
                self.resume(id, engine, wire);
            }
        }
        if let Some(decoder) = self.requests.incomplete() {
            self.input.reserve_for(decoder);
        }
    }

    /// Goes on with input that was kept.
    pub fn resume(&mut self, id: u64, engine: &mut Engine, wire: &mut Wire) {
        let mut input = std::mem::take(&mut self.input);
        input.take(|bytes| {
            self.waiting = false;
            let used = self.take_requests(bytes, id, engine, wire);
            (used, !self.waiting && self.phase == Phase::Open)
        });
        input.shrink_to(BUFFER_BYTES_KEPT);
        self.input = input;
        if self.phase != Phase::Open {
            self.drop_input();
        } else {
            self.end_when_through();
        }
    }

    /// Takes the requests in `bytes`. Answers how many bytes are done with.
    #[inline]
    fn take_requests(
        &mut self,
        bytes: &[u8],
        id: u64,
        engine: &mut Engine,
        wire: &mut Wire,
    ) -> usize {
        if self.client.is_demoted {
            (self.phase, self.still_sends) = (Phase::Ending, true);
            return bytes.len();
        }
        let output_max = OUTPUT_BYTES_PAUSE.saturating_sub(self.transport.unsent_bytes());
        let client = &mut self.client;
        let (used, flow) = self
            .requests
            .take(bytes, client, id, engine, wire, output_max);
        match flow {
            Flow::Continue => {}
            Flow::Wait => self.waiting = true,
            // Whoever sent this may be sending more.
            Flow::Close => (self.phase, self.still_sends) = (Phase::Ending, true),
        }
        used
    }

    /// Takes over what a thread has made for the client, once the socket has room. Behind the last of it, the
    /// connection ends.
    #[cold]
    pub fn take_feed(&mut self) {
        if self.transport.is_sending() || !self.client.out.is_empty() {
            return;
        }
        let client = &mut self.client;
        match (&client.feed, &client.replica) {
            (Some(feed), replica) => {
                let has_ended = feed.take(&mut client.out);
                if let Some(replica) = replica
                    && !client.out.is_empty()
                {
                    replica.lives(clock::now_ms());
                }
                if has_ended {
                    let goes_on = replica.as_ref().is_some_and(Replica::has_checkpoint);
                    client.feed = None;
                    if !goes_on {
                        self.end();
                    }
                }
            }
            (None, Some(replica)) if self.phase == Phase::Open => replica.take(&mut client.out),
            (None, _) => {}
        }
    }

    /// Whether it is sent more than replies.
    #[inline]
    pub fn is_fed(&self) -> bool {
        self.client.feed.is_some() || self.client.replica.is_some()
    }

    /// Whether it followed, and does no more: it was too slow.
    pub fn is_cut_off(&self) -> bool {
        self.client
            .replica
            .as_ref()
            .is_some_and(Replica::is_cut_off)
    }

    /// Takes no more requests: what was taken is answered, then the connection closes.
    pub fn end(&mut self) {
        if self.phase == Phase::Open {
            self.phase = Phase::Ending;
            self.waiting = false;
            self.drop_input();
        }
    }

    /// Whether all that came is carried out and answered, or the rest may never be.
    pub fn is_done(&self) -> bool {
        let has_rest =
            self.waiting || !self.input.is_empty() || self.requests.incomplete().is_some();
        self.client.is_blocked() || (!has_rest && self.is_through())
    }

    /// Forgets what was not taken. Who sent that may be sending more.
    fn drop_input(&mut self) {
        self.still_sends |= !self.input.is_empty();
        self.input.clear();
        self.requests.clear();
    }

    /// Nothing more can be sent nor is to be answered: gives the buffers back, but for what the
    /// kernel still holds.
    pub fn break_off(&mut self) {
        self.phase = Phase::Broken;
        self.waiting = false;
        self.drop_input();
        self.client.out = Vec::new();
        self.client.splices.clear();
        (self.client.feed, self.client.replica) = (None, None);
    }

    /// The client sends nothing more. What it has asked is answered.
    pub fn client_left(&mut self) {
        self.left = true;
        self.end_when_through();
    }

    /// Once all that came is carried out, nothing follows. As in Redis, what stands behind a pause or a
    /// WAIT is not: they may last for ever, and nobody may be there any more.
    fn end_when_through(&mut self) {
        if self.left && (!self.waiting || self.client.is_blocked()) {
            self.end();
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
    pub fn silent_ms(&self, now_ms: u64) -> u64 {
        let is_served = self.client.is_blocked() || self.client.feed.is_some();
        match is_served || self.client.session.role != Role::Requests {
            true => 0,
            false => now_ms.saturating_sub(self.client.session.last_active_ms),
        }
    }

    /// Whether no more should be received for now: requests wait for the node, which will go on by
    /// itself. Where they wait for the client to read, it may never do so before it has sent all.
    pub fn is_overfed(&self) -> bool {
        self.waiting && self.input.len() > INPUT_BYTES_PAUSE && !self.is_unread()
    }

    /// Whether requests wait because the client does not read its replies.
    fn is_unread(&self) -> bool {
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
    pub fn rest(&mut self) {
        if self.client.out.is_empty() {
            self.client.out.shrink_to(0);
        }
        self.transport.rest();
        self.input.shrink_to(0);
    }

    /// Whether everything that will be answered was, and was sent.
    pub fn is_through(&self) -> bool {
        (self.client.is_idle() || self.client.is_pausing)
            && self.client.feed.is_none()
            && self.client.out.is_empty()
            && !self.transport.is_sending()
    }
}
