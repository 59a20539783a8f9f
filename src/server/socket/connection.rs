//! One client connection: its input, replies and closing states.

use std::sync::Arc;

use crate::base::clock;
use crate::base::limits::{
    GIVE_UP_TICKS_MIN, INPUT_PAUSE_BYTES, LARGE_INPUT_BYTES_MIN, LINGER_IDLE_MS,
    OUTPUT_PAUSE_BYTES, SHUTDOWN_LINGER_ACTIVITY_MS,
};
use crate::client::{Client, Flow};
use crate::command::session::{ReplyMode, Role};
use crate::net::resp::{Args, Decoded, Decoder};
use crate::node::Engine;
use crate::psync::Replica;
use crate::rt::Ring;

use super::input::QueryBuffer;
use super::permits::Permit;
use super::requests::{DecodeScratch, RequestReader};
use super::transport::{BUFFER_BYTES_RETAINED, Transport};

/// The lifecycle state of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// Accepts requests.
    Open,
    /// Accepts no more requests, and closes once the pending replies are sent.
    Draining,
    /// All replies are sent and the write side is shut down. Input is discarded, so that the client can read the last
    /// replies, until the client closes its side or one of these deadlines passes.
    Lingering {
        /// Hard deadline, Unix ms.
        until_ms: u64,
        /// Idle deadline, Unix ms. Each receive extends it.
        idle_until_ms: u64,
    },
    /// Nothing more can be sent. The connection is removed once its kernel operations complete.
    Broken,
}

/// A client's connection.
pub struct Connection {
    pub transport: Transport,
    pub client: Client,
    pub phase: Phase,
    requests: RequestReader,
    /// Received bytes that were not dispatched yet.
    input: QueryBuffer,
    /// The permit for large input, granted or not.
    pub permit: Option<Arc<Permit>>,
    /// The connection is listed in `Connections::awaiting_permits`.
    pub is_queued_for_permit: bool,
    /// A long script is running, and more input is needed before the next request can be answered from within it.
    pub is_read_during_script: bool,
    /// `Connections::receive_count` at the last input.
    pub last_receive_number: u64,
    /// `Connections::tick_count` when the connection last had input, output or progress, or was not being read.
    pub active_tick: u64,
    /// The client has closed its side: it sends nothing more.
    pub peer_closed: bool,
    /// The client may still be sending, so closing must linger: unread input would cause a TCP reset that discards the
    /// last replies.
    pub may_be_sending: bool,
    /// The client has sent a request while it waited for a reply.
    is_pipelining: bool,
    /// The connection was closed by `CLIENT KILL`, the idle timeout or shutdown. The client has no final reply to read,
    /// so the close does not linger.
    pub is_killed: bool,
    /// The next request could not be dispatched yet.
    pub is_waiting: bool,
    /// The next request waits for the reply to a blocking command.
    pub awaits_unblock: bool,
    /// `Connections::register_waiting` has been called for this connection, so it must not be registered again.
    pub is_registered_as_waiting: bool,
    /// The connection is listed in `Connections::dirty`, so its output will be flushed.
    pub dirty: bool,
    /// The Unix time at which the output exceeded its soft limit.
    pub over_soft_limit_since_ms: Option<u64>,
    /// The memory that is currently accounted to this connection for `maxmemory-clients`.
    pub accounted_memory_bytes: usize,
    /// The connection was rejected or is in a lingering close. It stays open only so that the client can read its final
    /// reply.
    pub is_rejected_or_lingering: bool,
    /// The connection counts towards `maxclients`.
    pub counts_as_client: bool,
}

impl Connection {
    pub fn new(transport: Transport, mut client: Client) -> Self {
        // Zero-copy sends gain nothing with TLS, because encryption copies the data.
        client.supports_zero_copy = transport.session.is_none();
        client.marks.has_socket = true;
        Connection {
            transport,
            client,
            phase: Phase::Open,
            requests: RequestReader::default(),
            input: QueryBuffer::default(),
            permit: None,
            is_queued_for_permit: false,
            is_read_during_script: false,
            last_receive_number: 0,
            active_tick: 0,
            peer_closed: false,
            may_be_sending: false,
            is_pipelining: false,
            is_killed: false,
            is_waiting: false,
            awaits_unblock: false,
            is_registered_as_waiting: false,
            dirty: false,
            over_soft_limit_since_ms: None,
            accounted_memory_bytes: 0,
            is_rejected_or_lingering: false,
            counts_as_client: true,
        }
    }

    /// Processes received bytes. If `has_deferred_connections` is set, other connections were deferred to the next
    /// event-loop iteration, so the bytes are only buffered and this connection waits behind them.
    #[inline]
    pub fn receive(
        &mut self,
        bytes: &[u8],
        id: u64,
        engine: &mut Engine,
        scratch: &mut DecodeScratch,
        has_deferred_connections: bool,
    ) {
        if !self.on_input(engine.now_ms()) {
            return;
        }
        self.is_waiting |= has_deferred_connections;
        if self.input.is_empty() && !self.is_waiting {
            let used = self.dispatch_requests(bytes, id, engine, scratch);
            if used < bytes.len() {
                self.input.push(&bytes[used..], self.is_waiting);
            }
        } else {
            self.input.push(bytes, self.is_waiting);
            if !self.is_waiting {
                self.resume(id, engine, scratch);
            }
        }
    }

    /// The buffered input, and what a partly received argument still lacks.
    #[inline]
    pub fn declared_input_bytes(&self) -> usize {
        let (decoder, bytes) = (self.requests.partial_request(), self.input.len());
        bytes + decoder.map_or(0, |decoder| decoder.missing_bytes(bytes))
    }

    /// Allocates the rest of a partly received argument, unless that needs a permit. Under `maxmemory`, a huge one must
    /// also have begun to arrive, so that a mere header evicts no keys.
    pub fn reserve_input(&mut self) {
        let is_only_declared = self.permit.is_some()
            && self.input.len() < LARGE_INPUT_BYTES_MIN
            && self.declared_input_bytes() > BUFFER_BYTES_RETAINED;
        if let Some(decoder) = self.requests.partial_request()
            && !self.awaits_permit()
            && !is_only_declared
        {
            self.input.reserve_for_partial_request(decoder);
        }
    }

    pub fn awaits_permit(&self) -> bool {
        let permit = self.permit.as_ref();
        permit.is_some_and(|permit| !permit.is_granted())
    }

    /// Records that bytes have arrived. Returns whether they are wanted.
    #[inline]
    fn on_input(&mut self, now_ms: u64) -> bool {
        if self.phase != Phase::Open {
            self.may_be_sending = true;
            if let Phase::Lingering { idle_until_ms, .. } = &mut self.phase {
                *idle_until_ms = now_ms + LINGER_IDLE_MS;
            }
            return false;
        }
        self.client.session.last_active_ms = now_ms;
        self.is_pipelining |= !self.client.is_idle();
        if !self.is_waiting {
            self.client.backlog.on_new_request();
        }
        true
    }

    /// Keeps received bytes until the connection is resumed.
    pub fn buffer(&mut self, bytes: &[u8], now_ms: u64) {
        if self.on_input(now_ms) {
            self.is_waiting = true;
            self.input.push(bytes, true);
        }
    }

    /// Passes the buffered requests to `serve` instead of the engine, up to the first that must wait for the engine.
    pub fn serve_buffered(&mut self, serve: &mut dyn FnMut(&mut Client, Args<'_>) -> Flow) {
        let (client, before) = (&mut self.client, self.input.len());
        self.input.consume_with(|bytes| {
            self.is_read_during_script = false;
            let (mut decoder, mut used) = (Decoder::default(), 0);
            while client.out.len() < OUTPUT_PAUSE_BYTES {
                let rest = &bytes[used..];
                let (length, buffer) = match decoder.decode(rest) {
                    Ok(Decoded::Request(length)) => (length, rest),
                    Ok(Decoded::Inline(length)) => (length, decoder.inline_buffer()),
                    Ok(Decoded::Incomplete) => {
                        self.is_read_during_script = true;
                        return (used, true);
                    }
                    Err(_) => break,
                };
                let spans = decoder.spans();
                if !spans.is_empty() && serve(client, Args::new(buffer, spans)) == Flow::Retry {
                    break;
                }
                used += length;
            }
            (used, false)
        });
        if self.input.len() != before {
            self.client.backlog.on_dispatched(before - self.input.len());
            self.requests.clear();
        }
        self.update_permit();
        if self.peer_closed && self.input.is_empty() {
            self.close_after_replies();
        }
    }

    /// Resumes dispatching the buffered input.
    pub fn resume(&mut self, id: u64, engine: &mut Engine, scratch: &mut DecodeScratch) {
        self.is_read_during_script = false;
        if self.input.len() > INPUT_PAUSE_BYTES {
            self.client.backlog.on_buffer_full();
        }
        if self.is_waiting && self.is_next_request_still_held() {
            self.client.script.on_request_held(engine.now_ms());
            return self.close_if_eof(engine.is_paused());
        }
        let mut input = std::mem::take(&mut self.input);
        let before = input.len();
        input.consume_with(|bytes| {
            self.is_waiting = false;
            let used = self.dispatch_requests(bytes, id, engine, scratch);
            (used, !self.is_waiting && self.phase == Phase::Open)
        });
        if input.len() < before {
            // A request that has waited for the node starts the idle time only now.
            self.client.session.last_active_ms = engine.now_ms();
            if self.permit.take().is_some() {
                input.shrink_to(0);
            }
        }
        input.shrink_to(BUFFER_BYTES_RETAINED);
        self.input = input;
        if self.phase != Phase::Open {
            self.drop_input();
        } else {
            self.close_if_eof(engine.is_paused());
        }
    }

    /// Whether the next request has had to wait, and admission would hold it again. A waiting connection is resumed in
    /// every iteration, so decoding its input each time would cost far more than running it.
    fn is_next_request_still_held(&self) -> bool {
        let client = &self.client;
        client.postponed_since.is_some() && client.is_full() && !client.was_unblocked_by_replicaof
    }

    /// Dispatches the requests in `bytes`. Returns the number of bytes consumed.
    #[inline]
    fn dispatch_requests(
        &mut self,
        bytes: &[u8],
        id: u64,
        engine: &mut Engine,
        scratch: &mut DecodeScratch,
    ) -> usize {
        if self.client.was_unblocked_by_replicaof {
            (self.phase, self.may_be_sending) = (Phase::Draining, true);
            return bytes.len();
        }
        let output_max = OUTPUT_PAUSE_BYTES.saturating_sub(self.transport.unsent_bytes());
        let client = &mut self.client;
        let is_overdue = client.backlog.is_overdue();
        if is_overdue {
            engine.set_dispatching_overdue(true);
        }
        let (used, flow) = self
            .requests
            .dispatch(bytes, client, id, engine, scratch, output_max);
        if is_overdue {
            engine.set_dispatching_overdue(false);
        }
        let is_finished =
            client.closes_after_input && used == bytes.len() && !client.session.is_in_transaction();
        match flow {
            Flow::Continue if !is_finished => {}
            Flow::Retry => self.is_waiting = true,
            // The client may have pipelined more requests.
            Flow::Continue | Flow::Close => {
                (self.phase, self.may_be_sending) = (Phase::Draining, true)
            }
        }
        used
    }

    /// Moves the next chunk of an RDB snapshot or replication stream (`SYNC`, `PSYNC`) to the output buffer, once the
    /// socket is idle. After a snapshot the connection closes, unless replication continues.
    #[cold]
    pub fn refill_replication_output(&mut self) {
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
                    let stays_open = replica.as_ref().is_some_and(Replica::is_snapshot_sent);
                    client.snapshot = None;
                    if !stays_open {
                        self.close_after_replies();
                    }
                }
            }
            (None, Some(replica)) if self.phase == Phase::Open => {
                replica.take_unsent(&mut client.out)
            }
            (None, _) => {}
        }
    }

    /// Whether the client receives an RDB snapshot or replication stream.
    #[inline]
    pub fn is_streaming(&self) -> bool {
        self.client.snapshot.is_some() || self.client.replica.is_some()
    }

    /// Whether the client is a `PSYNC` replica that was disconnected for being too slow.
    pub fn is_dropped_replica(&self) -> bool {
        self.client
            .replica
            .as_ref()
            .is_some_and(Replica::is_disconnected)
    }

    /// Stops accepting requests. The connection closes after the pending replies.
    pub fn close_after_replies(&mut self) {
        if self.phase == Phase::Open {
            self.phase = Phase::Draining;
            self.is_waiting = false;
            self.drop_input();
        }
    }

    /// Whether graceful shutdown may close the connection: all received requests have their replies sent, or the client
    /// is blocked, possibly forever.
    pub fn can_close_for_shutdown(&self) -> bool {
        let has_input =
            self.is_waiting || !self.input.is_empty() || self.requests.partial_request().is_some();
        self.client.is_blocked() || (!has_input && self.is_drained())
    }

    /// Whether a request may be on its way while the client has yet to read a reply. Without a lingering close it would
    /// cause a TCP reset, and the client would lose that reply and resend a command that has run.
    pub fn may_be_pipelining(&self, now_ms: u64) -> bool {
        let idle_ms = now_ms.saturating_sub(self.client.session.last_active_ms);
        self.is_pipelining && idle_ms < SHUTDOWN_LINGER_ACTIVITY_MS
    }

    /// Discards the undispatched input. If there was any, the client may be sending more.
    fn drop_input(&mut self) {
        self.may_be_sending |= !self.input.is_empty();
        self.input.clear();
        self.permit = None;
        self.requests.clear();
    }

    /// Marks the connection as broken and frees its buffers, except those that the kernel still uses.
    pub fn abort(&mut self) {
        self.phase = Phase::Broken;
        self.is_waiting = false;
        self.drop_input();
        self.client.out = Vec::new();
        self.client.zero_copy_values.clear();
        (self.client.snapshot, self.client.replica) = (None, None);
    }

    /// Handles EOF from the client. Requests received earlier still get replies.
    pub fn on_eof(&mut self, is_paused: bool) {
        self.peer_closed = true;
        self.client.has_peer_closed = true;
        self.close_if_eof(is_paused);
    }

    /// Handles a failed receive or send. A client that closes right after a revocation or a paced write wants it to run,
    /// and the reply to an earlier request causes a reset. So the connection stays until that has been dispatched.
    pub fn on_socket_error(&mut self, is_paused: bool) {
        let is_held = self.client.awaits_revocation_lock || self.client.paced_until_us.is_some();
        match self.phase == Phase::Open && is_held {
            true => self.on_eof(is_paused),
            false => self.phase = Phase::Broken,
        }
    }

    /// Whether the client has closed its side, and an eventual database delays its next write.
    #[inline]
    pub fn has_left_while_paced(&self) -> bool {
        let client = &self.client;
        self.peer_closed
            && client.is_postponed
            && client.paced_until_us.is_some()
            && !client.session.is_exec_in_progress()
    }

    #[inline]
    pub fn is_peer_connected(&self) -> bool {
        !self.peer_closed && self.phase != Phase::Broken
    }

    /// Call it when the client has closed or reset the connection. If it had been waiting for a reply for some time, drops
    /// its undispatched requests and returns true. A client that closes right after its requests wants them to run.
    pub fn give_up_if_waiting(&mut self, tick: u64) -> bool {
        let client = &self.client;
        let has_given_up = tick >= self.active_tick + GIVE_UP_TICKS_MIN
            && (self.is_waiting || !client.is_idle())
            && client.session.reply_mode != ReplyMode::Off
            && !self.transport.is_sending();
        if has_given_up && !client.session.is_exec_in_progress() {
            self.close_after_replies();
        }
        has_given_up
    }

    /// After EOF, starts closing once all input is dispatched. As in Redis, requests queued behind a `CLIENT PAUSE` or
    /// a `WAIT` are dropped: the wait may never end, and the client may have disconnected. A request that is postponed
    /// for another reason, such as a missing leader, has a timeout.
    fn close_if_eof(&mut self, is_paused: bool) {
        let client = &self.client;
        let may_wait_forever = || client.is_blocked() && (is_paused || !client.is_postponed);
        if self.peer_closed && (!self.is_waiting || may_wait_forever()) {
            self.close_after_replies();
        }
    }

    /// Sends the buffered replies. Returns whether a send was started: see [`Transport::send`].
    #[inline]
    pub fn send(&mut self, ring: &Ring, id: u64) -> bool {
        self.phase != Phase::Broken && self.transport.send(ring, id, &mut self.client)
    }

    /// Time since the client's last request; 0 for blocked, streaming, subscribed and monitoring clients, and while a
    /// request waits for the node.
    pub fn idle_ms(&self, now_ms: u64) -> u64 {
        let is_waiting = self.client.is_blocked()
            || self.client.snapshot.is_some()
            || self.is_waiting && !self.is_output_full();
        match is_waiting || self.client.session.role != Role::Normal {
            true => 0,
            false => now_ms.saturating_sub(self.client.session.last_active_ms),
        }
    }

    /// Whether to stop receiving because too much input is waiting to be dispatched. False if the input waits only
    /// because the client has not read its replies: such a client may not read until it has sent all its requests.
    pub fn should_pause_input(&self) -> bool {
        let is_backlogged =
            self.is_waiting && self.input.len() > INPUT_PAUSE_BYTES && !self.is_read_during_script;
        is_backlogged && !self.is_output_full() || self.awaits_permit()
    }

    /// Whether requests wait because the client does not read its replies.
    pub fn is_output_full(&self) -> bool {
        self.output_bytes() > OUTPUT_PAUSE_BYTES
    }

    /// Bytes of buffered requests.
    pub fn input_bytes(&self) -> usize {
        self.input.len()
    }

    /// Bytes of unsent replies.
    pub fn output_bytes(&self) -> usize {
        self.client.unsent_bytes() + self.transport.unsent_bytes()
    }

    /// Memory beyond the connection's fixed size, as counted for `maxmemory-clients`.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        self.input.capacity() + self.transport.capacity() + self.client.memory_bytes()
    }

    /// Whether `maxmemory-clients` applies to the connection.
    #[inline]
    pub fn is_evictable(&self) -> bool {
        let session = &self.client.session;
        self.phase != Phase::Broken && !session.is_no_evict && session.role != Role::Replica
    }

    /// Frees the empty buffers.
    pub fn release_buffers(&mut self) {
        self.client.release_buffers();
        self.client.marks.release_if_empty();
        self.transport.release_buffers();
        self.input.shrink_to(0);
    }

    /// Whether all replies that the client will get were sent.
    pub fn is_drained(&self) -> bool {
        (self.client.is_idle() || self.client.awaits_replicas)
            && self.client.snapshot.is_none()
            && self.client.out.is_empty()
            && !self.transport.is_sending()
    }
}
