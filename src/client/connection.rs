//! A client's session and its reply queue, which sends replies in request order.
//!
//! A request whose reply is not available yet reserves a *reply slot* in that queue (unrelated to hash slots). A
//! request is *ordered* if it runs in Raft log order: a write, or a read that must follow one. Each core collects its
//! ordered requests into *batches*. A request is *remote* if it bypasses the log and its reply arrives later, usually
//! from another core.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::ops::Range;
use std::time::Instant;

use bytes::Bytes;

use crate::base::config::{Config, Name};
use crate::base::error::Unavailable;
use crate::base::limits::{OUTPUT_PAUSE_BYTES, REPLIES_OUTSTANDING_MAX};
use crate::base::metrics::{BackupInfo, Counters, RequestSample, count_error_reply};
use crate::command::Outcome;
use crate::command::session::{ReplyMode, Role, Session, WatchedKey};
use crate::command::subscriber_counts::Listing;
use crate::data::acl::User;
use crate::net::resp::{
    Args, Failure, Protocol, Reply, decode_unavailable, encode, encode_bulk, encode_unavailable,
    is_tagged,
};
use crate::psync;
use crate::shard::connection_order::{ConnectionOrder, InFlight};
use crate::shard::{Caller, DEMOTED_TO_REPLICA_ERROR};

use super::backlog::Backlog;
use super::blocking::{BlockingState, WaitHandle};
use super::direct_reads::DirectReads;
use super::forwarding::ForwardingState;
use super::read_window::ReadWindow;
use super::reply_marks::{AnsweredPop, OutputProgress, ReplyMarks, Takeover};
use super::request::{Flow, is_seq_before};
use super::script_attempt::ScriptAttempt;
use super::source_link::SourceLinkStatus;
use super::splices::ZeroCopyValues;
use super::subscribe_start::SubscribeStart;
use super::view::ClientView;

mod arrival;
mod repetition;

use arrival::{process_arrived_reply, write_reply};

/// Gives request handling access to the clients that are connected to one core.
pub trait Clients {
    /// The connection with this id, if it is still open. The caller is about to write to it.
    fn client(&mut self, id: u64) -> Option<&mut Client>;

    /// Visits every open connection.
    fn for_each(&mut self, visit: &mut dyn FnMut(ClientView<'_>));

    /// Takes the connection and traffic counters that have accrued since the last call.
    fn take_counters(&mut self) -> Counters {
        Counters::default()
    }

    /// From within a long script: passes the requests that can be answered in order to `serve`. One for which it
    /// returns [`Flow::Retry`] waits for the event loop.
    fn serve_while_busy(&mut self, _serve: &mut dyn FnMut(&mut Client, Args<'_>) -> Flow) {}

    /// Closes a connection after its pending output is sent.
    fn kill(&mut self, id: u64);

    /// Takes the wait-queue handles of blocked clients that are closing or have closed, so that they can be cancelled.
    fn take_cancelled_waits(&mut self) -> Vec<WaitHandle>;

    /// The connection with this id, to which the caller will write a push message of the given size. `None` if it
    /// accepts no more messages. A connection over its output buffer limit is closed.
    fn client_for_push(&mut self, id: u64, _bytes: usize) -> Option<&mut Client> {
        self.client(id)
    }

    /// The connections that have closed since the last call and [need cleanup](Client::needs_cleanup).
    fn take_closed(&mut self) -> Vec<u64> {
        Vec::new()
    }

    /// How far a client's replies to pops get with the coming flush, also just after it has closed.
    fn output_progress(&mut self, id: u64) -> OutputProgress {
        let open = |client: &mut Client| OutputProgress::Open(Some(client.oldest_seq));
        self.client(id).map_or(OutputProgress::Dropped, open)
    }

    /// Offers the front end a pop whose reply `seq` leaves with the coming flush. If it takes the pop, it settles
    /// that itself, once it knows whether the reply has arrived.
    fn take_over_pop(&mut self, _id: u64, _seq: u32, _pop: AnsweredPop) -> Option<Takeover> {
        None
    }

    /// Sets the ACL user as which new connections are initially authenticated. `None` until the node has loaded its
    /// users.
    fn set_default_user(&mut self, _user: Option<&User>) {}

    /// The status of the `REPLICAOF` link and of scheduled backups. Both are `None` on a core that does not track them.
    fn background_status(&self) -> (Option<SourceLinkStatus>, Option<BackupInfo>) {
        (None, None)
    }

    /// Applies the changed settings listed in `names`.
    fn configure(&mut self, config: &Config, names: &[Name]);
}

/// A connection's session and replies.
#[derive(Default)]
pub struct Client {
    pub session: Session,
    /// Encoded replies to be sent.
    pub out: Vec<u8>,
    /// Large values that are sent zero-copy between the bytes of `out`. Empty unless the transport sets
    /// `supports_zero_copy`.
    pub zero_copy_values: ZeroCopyValues,
    pub supports_zero_copy: bool,
    pub marks: ReplyMarks,
    /// Errors in `out` keep the tag that says whether their command has run (see [`Failure`]). Set for in-process calls.
    pub keeps_error_tags: bool,
    /// The client's levels belong to its request, not its connection, so a command that would ignore one is refused.
    pub has_strict_levels: bool,
    /// The sequence number of the batch that carried the client's last write, or 0.
    pub last_write_batch: u64,
    /// The client is in `WAIT`, possibly forever, so closing does not wait for that reply.
    pub awaits_replicas: bool,
    /// The next request waits for an event that wakes no client, such as the end of a `CLIENT PAUSE`.
    pub is_postponed: bool,
    /// The monotonic time in µs that the client's writes have used up, once an eventual database has paced them.
    pub paced_until_us: Option<u64>,
    /// When the next request was first dispatched, if it had to wait.
    pub postponed_since: Option<Instant>,
    /// The reply slot whose request is being timed.
    timed_reply: Option<Box<(u32, RequestSample)>>,
    /// Log index of the last write that unblocked this client.
    pub unblocking_write_index: u64,
    pub blocking: BlockingState,
    pub script: ScriptAttempt,
    pub backlog: Backlog,
    /// The pops and blocking commands in flight, whose replies the core inspects.
    pub tracked_requests: u32,
    /// The client has closed its side of the connection, or has dropped its blocked in-process call.
    pub has_peer_closed: bool,
    /// The application has dropped its in-process call of `WAIT`.
    pub has_dropped_wait: bool,
    pub forwarding: ForwardingState,
    pub order: ConnectionOrder,
    /// The client was unblocked with an error because `REPLICAOF` made the cluster a replica. As in Redis, the
    /// connection closes after that reply.
    pub was_unblocked_by_replicaof: bool,
    /// The connection closes once the requests received so far have their replies, but not during a transaction.
    pub closes_after_input: bool,
    /// The connection is closing because its input is no RESP, so the rest of that is not worth waiting for.
    pub has_sent_malformed_input: bool,
    /// The Unix time of the first `-MOVED` since this node was last the leader, if the client may be a Sentinel client.
    pub first_redirect_ms: u64,
    /// The core holds state for this client, such as subscriptions, and must be notified when it closes.
    pub needs_cleanup: bool,
    /// The RDB snapshot for `SYNC` or `PSYNC`, which is sent instead of further replies. Unless the client is a
    /// replica, the connection is closed afterwards.
    pub snapshot: Option<psync::Pipe>,
    /// Set if the client is a Redis replica that replicates from this node.
    pub replica: Option<psync::Replica>,
    /// If the next request is a script that may publish: the Pub/Sub subscriber counts that are collected for it, and
    /// appended to the Raft log with it.
    pub subscriber_counts: Option<Box<PendingSubscriberCounts>>,
    /// When a subscribe command of this client first had to wait for the log replay at startup, on the monotonic clock.
    pub first_subscribe_ms: Option<u64>,
    /// The client has sent `PUBLISH`, so one of its remote requests may be a message.
    pub has_published: bool,
    pub subscribe_start: Option<Box<SubscribeStart>>,
    /// The next request is a revocation that waits for its lock (`node/request/revocation.rs`).
    pub awaits_revocation_lock: bool,
    /// Encoded push messages, held back while a transaction executes.
    deferred_pushes: Vec<u8>,
    /// A buffer for encoding out-of-order replies. Empty between calls.
    scratch: Vec<u8>,
    /// Reply slots in request order.
    reply_slots: VecDeque<ReplySlot>,
    /// The sequence number of the first reply slot.
    oldest_seq: u32,
    /// The last run of reply slots that hold invalidations instead of replies.
    push_seqs: Range<u32>,
    /// Writes in flight, and reads ordered after them.
    ordered_in_flight: u32,
    /// Whether an ordered request was put in a batch since `ordered_in_flight` was last 0.
    has_batched_request: bool,
    /// Remote requests in flight, such as reads on other cores.
    remote_in_flight: u32,
    /// See [`Client::hold_requests_until_answered`].
    holds_requests: bool,
    holds_requests_until_idle: bool,
    /// Limits the reads in flight, ordered or remote.
    pub read_window: ReadWindow,
    pub direct_reads: DirectReads,
    /// Queries in flight for the versions of keys named in `WATCH`.
    watch_queries_in_flight: u32,
    /// Bytes of replies that wait for an older reply, or for [`Client::release_held_reply`].
    held_bytes: usize,
}

/// Pub/Sub subscriber counts that were requested for a script, so that its `PUBLISH` gets the same reply on every
/// replica.
pub struct PendingSubscriberCounts {
    pub query_id: u64,
    pub listing: Listing,
    /// The counts in their log encoding, once all responses have arrived.
    pub counts: Option<Vec<u8>>,
}

/// The longest reply that is stored inline in its slot.
const INLINE_REPLY_BYTES_MAX: usize = 46;

enum ReplySlot {
    /// The reply has not arrived yet.
    Pending,
    /// The reply has not arrived yet, and will be discarded (`CLIENT REPLY`).
    Muted,
    /// Not sent before [`Client::release_held_reply`] is called. Holds the reply if it has already arrived.
    HeldUntilRelease(Option<Box<[u8]>>),
    /// The reply has not arrived yet, and will be stored for the running `EXEC` instead of being sent.
    PendingForExec,
    /// The reply has not arrived yet, and this encoded error will be sent in its place.
    Failed(Box<[u8]>),
    /// The reply has arrived, and waits for an older one.
    Ready(Box<[u8]>),
    /// Like `Ready`, but stored inline with its length.
    Inline(u8, [u8; INLINE_REPLY_BYTES_MAX]),
    /// Like `Ready`, for a bulk string held by reference.
    ZeroCopy(Bytes),
    /// Waits for the current version of a key named in `WATCH`. The slot with `last` set produces the reply to `WATCH`.
    WatchVersion { watched: WatchedKey, last: bool },
}

impl Client {
    /// Queues a reply that is available now, after any outstanding ones.
    #[inline]
    pub fn reply(&mut self, reply: &Reply<'_>) {
        if let Reply::Error(error) = reply {
            count_error_reply(&error.0);
        }
        debug_assert!(
            self.keeps_error_tags || !matches!(reply, Reply::Raw(bytes) if is_tagged(bytes)),
            "a tag would reach a socket"
        );
        if self.is_muted() {
            return;
        }
        if self.reply_slots.is_empty() {
            encode(reply, self.session.protocol, &mut self.out);
        } else {
            encode(reply, self.session.protocol, &mut self.scratch);
            let ready = self.take_scratch_as_reply_slot();
            self.reply_slots.push_back(ready);
        }
    }

    /// Moves the reply in `scratch` into a slot, where it waits for older replies.
    #[inline]
    fn take_scratch_as_reply_slot(&mut self) -> ReplySlot {
        let length = self.scratch.len();
        self.held_bytes += length;
        if length > INLINE_REPLY_BYTES_MAX {
            return ReplySlot::Ready(std::mem::take(&mut self.scratch).into());
        }
        let mut bytes = [0; INLINE_REPLY_BYTES_MAX];
        bytes[..length].copy_from_slice(&self.scratch);
        self.scratch.clear();
        ReplySlot::Inline(length as u8, bytes)
    }

    /// Like [`Client::reply`], for an owned result. Borrowed bulk strings take a fast path that avoids the drop code of
    /// the other variants.
    #[inline]
    pub fn reply_with_outcome(&mut self, outcome: Outcome<'_>) {
        match outcome {
            Ok(Reply::Bulk(Cow::Borrowed(bytes)))
                if self.reply_slots.is_empty() && self.session.reply_mode == ReplyMode::On =>
            {
                encode_bulk(bytes, &mut self.out);
            }
            Ok(Reply::Shared(value))
                if self.supports_zero_copy && self.session.reply_mode == ReplyMode::On =>
            {
                self.held_bytes += value.len();
                self.reply_slots
                    .push_back(ReplySlot::ZeroCopy(value.clone()));
                self.flush_ready_replies();
            }
            Ok(reply) => self.reply(&reply),
            Err(error) => self.reply_error(error.as_refusal().unwrap_or(error.into())),
        }
    }

    /// Queues an error reply.
    pub fn reply_error(&mut self, error: impl Into<Failure>) {
        match error.into() {
            Failure::Command(error) => self.reply(&Reply::Error(error)),
            Failure::Unavailable(reason) => {
                let bytes = self.encode_unavailable(&reason);
                self.reply(&Reply::Raw(bytes.into()));
            }
        }
    }

    /// Encodes an error for this client, and counts it.
    #[cold]
    fn encode_unavailable(&self, reason: &Unavailable) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut write = |out: &mut Vec<u8>| encode_unavailable(reason, out);
        write_reply(&mut write, &mut bytes, self.keeps_error_tags);
        bytes
    }

    /// Writes a push message between two replies, regardless of `CLIENT REPLY`. `message` is encoded in RESP2.
    pub fn push(&mut self, message: &[u8]) {
        let out = match self.session.is_exec_in_progress() {
            true => &mut self.deferred_pushes,
            false => &mut self.out,
        };
        match (self.session.protocol, message) {
            (Protocol::Resp3, [b'*', rest @ ..]) => {
                out.reserve(message.len());
                out.push(b'>');
                out.extend_from_slice(rest);
            }
            _ => out.extend_from_slice(message),
        }
    }

    /// An estimate of the memory that [`Client::push`] allocates for a message of `bytes`.
    #[inline]
    pub fn growth_for_push(&self, bytes: usize) -> usize {
        let out = match self.session.is_exec_in_progress() {
            true => &self.deferred_pushes,
            false => &self.out,
        };
        match out.len() + bytes > out.capacity() {
            true => bytes.max(out.capacity()),
            false => 0,
        }
    }

    /// Writes a client tracking invalidation after all outstanding replies, since they may contain the old value. With
    /// `send_copy_now`, a copy is also written immediately. If an outstanding reply may block indefinitely, the message
    /// is always written immediately.
    pub fn push_after_replies(&mut self, message: &[u8], send_copy_now: bool) {
        let is_only_wait = self.awaits_replicas && self.reply_slots.len() == 1;
        let waits_for_key = self.blocking.wait().is_some();
        let is_unordered =
            self.is_idle() || self.session.is_exec_in_progress() || is_only_wait || waits_for_key;
        if is_unordered || send_copy_now || self.awaits_replicas || self.blocking.is_in_flight() {
            self.push(message);
        }
        if !is_unordered {
            let out = std::mem::take(&mut self.out);
            self.push(message);
            let bytes = std::mem::replace(&mut self.out, out);
            self.push_seqs = self.seq_after_last_request()..self.next_reply_seq().wrapping_add(1);
            self.held_bytes += bytes.len();
            self.reply_slots.push_back(ReplySlot::Ready(bytes.into()));
        }
    }

    /// Sends the push messages that were held back during a transaction.
    pub fn flush_deferred_pushes(&mut self) {
        self.out.append(&mut self.deferred_pushes);
    }

    /// Replies to an idle client, regardless of `CLIENT REPLY`.
    pub fn reply_unmuted(&mut self, reply: &Reply<'_>) {
        debug_assert!(self.is_idle());
        if self.session.reply_mode == ReplyMode::SkipNext {
            self.session.reply_mode = ReplyMode::On;
        }
        encode(reply, self.session.protocol, &mut self.out);
    }

    /// Reserves a slot for a reply that comes through the log, and returns its sequence number.
    #[inline]
    pub fn reserve_ordered_reply(&mut self) -> u32 {
        self.ordered_in_flight += 1;
        self.has_batched_request = true;
        self.reserve_reply_slot()
    }

    /// Like [`Client::reserve_ordered_reply`], for a command that the node sends on the client's behalf. The reply is
    /// discarded.
    pub fn reserve_discarded_reply(&mut self) -> u32 {
        self.ordered_in_flight += 1;
        self.reply_slots.push_back(ReplySlot::Muted);
        self.oldest_seq
            .wrapping_add(self.reply_slots.len() as u32 - 1)
    }

    /// Makes the client's next reads run after the core's current write batch, for as long as the client has an ordered
    /// request in flight.
    pub fn order_reads_after_batch(&mut self) {
        self.has_batched_request = true;
    }

    /// Reserves a slot for an ordered read that runs at the last applied log position, without waiting for a batch.
    #[inline]
    pub fn reserve_immediate_read(&mut self) -> u32 {
        self.has_batched_request &= self.ordered_in_flight > 0;
        self.ordered_in_flight += 1;
        self.reserve_reply_slot()
    }

    /// Like [`Client::reserve_ordered_reply`], for a write that all voters must persist. The reply is held back until
    /// [`Client::release_held_reply`].
    pub fn reserve_reply_held_for_all_voters(&mut self) -> u32 {
        let seq = self.reserve_ordered_reply();
        if let Some(last @ ReplySlot::Pending) = self.reply_slots.back_mut() {
            *last = ReplySlot::HeldUntilRelease(None);
        }
        seq
    }

    /// Lets the reply in slot `seq` be sent, or replaces it with `error`. Does nothing unless the slot is held back by
    /// [`Client::reserve_reply_held_for_all_voters`].
    pub fn release_held_reply(&mut self, seq: u32, error: Option<&Unavailable>) {
        let index = seq.wrapping_sub(self.oldest_seq) as usize;
        let Some(ReplySlot::HeldUntilRelease(ready)) = self.reply_slots.get_mut(index) else {
            return;
        };
        let ready = ready.take();
        let error: Option<Box<[u8]>> = error.map(|error| self.encode_unavailable(error).into());
        let is_for_exec = self.session.awaits_key_commands_reply();
        self.reply_slots[index] = match (ready, error) {
            (reply, error) if is_for_exec && reply.is_some() => {
                let reply = reply.unwrap_or_default();
                self.held_bytes -= reply.len();
                self.session
                    .set_key_commands_reply(error.unwrap_or(reply).into());
                ReplySlot::Ready(Box::default())
            }
            (None, None) if is_for_exec => ReplySlot::PendingForExec,
            (Some(reply), None) => ReplySlot::Ready(reply),
            (Some(reply), Some(error)) => {
                self.held_bytes = self.held_bytes - reply.len() + error.len();
                ReplySlot::Ready(error)
            }
            (None, None) => ReplySlot::Pending,
            (None, Some(error)) => ReplySlot::Failed(error),
        };
        self.flush_ready_replies();
    }

    /// Whether the reply in slot `seq`, which waits for an older one, is no error. `None` until it has arrived.
    pub fn has_succeeded(&self, seq: u32) -> Option<bool> {
        let reply = match self
            .reply_slots
            .get(seq.wrapping_sub(self.oldest_seq) as usize)
        {
            Some(ReplySlot::Ready(bytes)) => &bytes[..],
            Some(ReplySlot::Inline(length, bytes)) => &bytes[..usize::from(*length)],
            Some(_) => return None,
            // A request that is refused while replies are off gets no slot.
            None => return Some(false),
        };
        Some(!reply.starts_with(b"-") && !is_tagged(reply))
    }

    /// Replaces the short reply in slot `seq`, which waits for an older one, unless replies were off.
    pub fn replace_reply(&mut self, seq: u32, write: &mut dyn FnMut(&mut Vec<u8>)) {
        let index = seq.wrapping_sub(self.oldest_seq) as usize;
        self.held_bytes -= match self.reply_slots.get(index) {
            Some(ReplySlot::Ready(bytes)) if !bytes.is_empty() => bytes.len(),
            Some(ReplySlot::Inline(length @ 1.., _)) => usize::from(*length),
            _ => return,
        };
        write_reply(write, &mut self.scratch, self.keeps_error_tags);
        self.reply_slots[index] = self.take_scratch_as_reply_slot();
    }

    /// Makes the reply of the newest slot, once it arrives, be stored for the running `EXEC` instead of being sent.
    /// That transaction is in [`ExecPhase::KeyCommandsInFlight`].
    ///
    /// [`ExecPhase::KeyCommandsInFlight`]: crate::command::session::ExecPhase::KeyCommandsInFlight
    pub fn divert_last_reply_to_exec(&mut self) {
        if let Some(last @ (ReplySlot::Pending | ReplySlot::Muted)) = self.reply_slots.back_mut() {
            *last = ReplySlot::PendingForExec;
        }
    }

    /// Whether the reply `seq` is discarded, as under `CLIENT REPLY OFF`.
    #[inline]
    pub fn is_reply_muted(&self, seq: u32) -> bool {
        let index = seq.wrapping_sub(self.oldest_seq) as usize;
        matches!(self.reply_slots.get(index), Some(ReplySlot::Muted))
    }

    /// Reserves a slot for the reply to a remote request, and returns its sequence number.
    pub fn reserve_remote_reply(&mut self) -> u32 {
        self.remote_in_flight += 1;
        self.reserve_reply_slot()
    }

    #[inline]
    fn reserve_reply_slot(&mut self) -> u32 {
        let seq = self.next_reply_seq();
        let awaited = match self.is_muted() {
            true => ReplySlot::Muted,
            false => ReplySlot::Pending,
        };
        self.reply_slots.push_back(awaited);
        seq
    }

    /// Fills the reply slot of an ordered or remote request with the reply that `write` appends. Returns the reply's
    /// length.
    #[inline]
    pub fn complete_request(
        &mut self,
        caller: &Caller,
        write: &mut dyn FnMut(&mut Vec<u8>),
    ) -> usize {
        if self.may_affect_repetition(caller) && self.discard_if_repeated(caller) {
            return 0;
        }
        let (mut bytes, mut refusal) = (0, None);
        self.complete(caller.seq, caller.is_ordered(), &mut |out| {
            let before = out.len();
            write(out);
            bytes = out.len() - before;
            if !caller.is_read && is_tagged(&out[before..]) {
                refusal = decode_unavailable(&out[before..]);
            }
        });
        if caller.is_read {
            self.on_read_done(caller, bytes);
        } else if let Some(reason) = refusal
            && !self.is_dropped_call(caller)
        {
            self.backlog.on_write_refused(reason);
        }
        bytes
    }

    /// Whether the request is an in-process blocking call that the application has dropped. No later call relies on it.
    fn is_dropped_call(&self, caller: &Caller) -> bool {
        let is_last = caller.seq.wrapping_add(1) == self.next_reply_seq();
        caller.client & super::CALL_ID_BIT != 0 && self.has_peer_closed && is_last
    }

    /// Like [`Client::complete_request`], for a bulk string that may be sent zero-copy.
    pub fn complete_request_zero_copy(&mut self, caller: &Caller, value: &Bytes) -> usize {
        let index = caller.seq.wrapping_sub(self.oldest_seq) as usize;
        if self.may_affect_repetition(caller) && self.discard_if_repeated(caller) {
            return 0;
        }
        let is_plain = self.supports_zero_copy && caller.is_read && !self.blocking.is_in_flight();
        let Some(awaited @ ReplySlot::Pending) =
            self.reply_slots.get_mut(index).filter(|_| is_plain)
        else {
            return self.complete_request(caller, &mut |out| encode_bulk(value, out));
        };
        *awaited = ReplySlot::ZeroCopy(value.clone());
        self.held_bytes += value.len();
        self.decrement_in_flight(caller.is_ordered());
        self.on_read_done(caller, value.len());
        self.flush_ready_replies();
        value.len()
    }

    #[inline]
    fn decrement_in_flight(&mut self, ordered: bool) {
        if ordered {
            self.ordered_in_flight -= 1;
            self.holds_requests &= self.ordered_in_flight > 0;
        } else {
            self.remote_in_flight -= 1;
            self.awaits_replicas &= self.remote_in_flight > 0;
            self.holds_requests_until_idle &= self.remote_in_flight > 0;
        }
    }

    /// Fills slot `seq` with the reply that `write` appends.
    #[inline]
    pub fn complete(&mut self, seq: u32, ordered: bool, write: &mut dyn FnMut(&mut Vec<u8>)) {
        self.decrement_in_flight(ordered);
        match self.blocking.is_in_flight() {
            true => self.fill_slot_while_blocked(seq, write),
            false if self.script.awaits(seq) => self.fill_slot_of_script(seq, write),
            false => self.fill_slot(seq, write),
        }
    }

    #[cold]
    fn fill_slot_while_blocked(&mut self, seq: u32, write: &mut dyn FnMut(&mut Vec<u8>)) {
        self.blocking.on_reply(seq);
        let mut is_demoted = false;
        self.fill_slot(seq, &mut |out| {
            let before = out.len();
            write(out);
            // The shard may be on another core, so the error can only be recognized by its encoded bytes.
            let error = out[before..].strip_prefix(b"-");
            is_demoted =
                error.is_some_and(|error| error.starts_with(DEMOTED_TO_REPLICA_ERROR.0.as_bytes()));
        });
        self.was_unblocked_by_replicaof |= is_demoted && !self.blocking.is_in_flight();
    }

    /// Fills the slot of a provisional script. If that must run again, the slot stays empty.
    fn fill_slot_of_script(&mut self, seq: u32, write: &mut dyn FnMut(&mut Vec<u8>)) {
        let mut rerun = None;
        self.fill_slot(seq, &mut |out| {
            let before = out.len();
            write(out);
            rerun = ScriptAttempt::parse_rerun_reply(&out[before..]);
            out.truncate(if rerun.is_some() { before } else { out.len() });
        });
        if rerun.is_some() {
            self.release_held_reply(seq, None);
        }
        self.script.on_reply(rerun);
    }

    #[inline]
    fn fill_slot(&mut self, seq: u32, write: &mut dyn FnMut(&mut Vec<u8>)) {
        let index = seq.wrapping_sub(self.oldest_seq) as usize;
        let keeps_tags = self.keeps_error_tags;
        if index > 0 {
            let mut bytes = Vec::new();
            if let Some(ReplySlot::HeldUntilRelease(ready)) = self.reply_slots.get_mut(index) {
                write_reply(write, &mut bytes, keeps_tags);
                self.held_bytes += bytes.len();
                *ready = Some(bytes.into());
            } else if let Some(awaited) = self.reply_slots.get_mut(index) {
                let awaited = std::mem::replace(awaited, ReplySlot::Muted);
                self.watch_queries_in_flight -=
                    matches!(awaited, ReplySlot::WatchVersion { .. }) as u32;
                process_arrived_reply(
                    &mut self.session,
                    awaited,
                    write,
                    &mut self.scratch,
                    keeps_tags,
                );
                self.reply_slots[index] = self.take_scratch_as_reply_slot();
            }
            return;
        }
        match self.reply_slots.pop_front() {
            Some(ReplySlot::Pending) => write_reply(write, &mut self.out, keeps_tags),
            Some(ReplySlot::HeldUntilRelease(_)) => {
                let mut bytes = Vec::new();
                write_reply(write, &mut bytes, keeps_tags);
                self.held_bytes += bytes.len();
                let ready = ReplySlot::HeldUntilRelease(Some(bytes.into()));
                return self.reply_slots.push_front(ready);
            }
            Some(rare) => {
                self.watch_queries_in_flight -=
                    matches!(rare, ReplySlot::WatchVersion { .. }) as u32;
                process_arrived_reply(&mut self.session, rare, write, &mut self.out, keeps_tags);
            }
            None => {}
        }
        self.oldest_seq = self.oldest_seq.wrapping_add(1);
        self.flush_ready_replies();
    }

    /// Moves the ready replies at the front of the queue to the output.
    #[inline]
    fn flush_ready_replies(&mut self) {
        loop {
            self.held_bytes -= match self.reply_slots.front_mut() {
                Some(ReplySlot::Ready(bytes)) => {
                    self.out.extend_from_slice(bytes);
                    bytes.len()
                }
                Some(ReplySlot::Inline(length, bytes)) => {
                    self.out.extend_from_slice(&bytes[..usize::from(*length)]);
                    usize::from(*length)
                }
                Some(ReplySlot::ZeroCopy(value)) => {
                    let length = value.len();
                    self.zero_copy_values
                        .push(std::mem::take(value), &mut self.out);
                    length
                }
                _ => break,
            };
            let buffered_bytes = self.out.len() + self.zero_copy_values.bytes();
            self.marks.on_output(self.oldest_seq, buffered_bytes);
            self.reply_slots.pop_front();
            self.oldest_seq = self.oldest_seq.wrapping_add(1);
        }
        if let Some(&(seq, sample)) = self.timed_reply.as_deref()
            && self.has_output_reply(seq)
        {
            self.timed_reply = None;
            sample.mark_answered();
        }
    }

    /// Times the last request until its reply is ready. A connection times one outstanding request at a time.
    pub fn time_last_reply(&mut self, sample: RequestSample) {
        let seq = self.next_reply_seq().wrapping_sub(1);
        match self.timed_reply.as_deref_mut() {
            Some((_, earlier)) if earlier.is_write == sample.is_write => {
                earlier.weight = earlier.weight.saturating_add(sample.weight)
            }
            Some(_) => {}
            None if self.reply_slots.is_empty() => sample.mark_answered(),
            None => self.timed_reply = Some(Box::new((seq, sample))),
        }
    }

    /// Completes `SYNC` or `PSYNC` in slot `seq`. A snapshot, a command stream or both follow instead of replies.
    pub fn start_sync(&mut self, seq: u32, started: psync::SyncOutput) {
        let header = started.header();
        self.complete(seq, false, &mut |out| {
            out.extend_from_slice(header.as_bytes())
        });
        if started.replica.is_some() {
            self.session.role = Role::Replica;
            self.session.reply_mode = ReplyMode::Off;
        }
        (self.snapshot, self.replica) = (started.snapshot, started.replica);
    }

    /// Reserves a slot for the version of a key named in `WATCH`. The slot of the `last` key produces the reply.
    pub fn reserve_watch_version(&mut self, watched: WatchedKey, last: bool) -> u32 {
        let last = last && !self.is_muted();
        self.ordered_in_flight += 1;
        self.has_batched_request = true;
        self.watch_queries_in_flight += 1;
        let seq = self.next_reply_seq();
        self.reply_slots
            .push_back(ReplySlot::WatchVersion { watched, last });
        seq
    }

    /// Whether subscriber counts were requested for the next request.
    pub fn has_subscriber_counts(&self) -> bool {
        self.subscriber_counts.is_some()
    }

    /// Whether a `WATCH` still waits for key versions.
    pub fn awaits_watch_versions(&self) -> bool {
        self.watch_queries_in_flight > 0
    }

    /// Whether a write, or a read ordered after one, is in flight.
    #[inline]
    pub fn has_ordered_request_in_flight(&self) -> bool {
        self.ordered_in_flight > 0
    }

    /// Whether an ordered request may still be in a batch, so that a read at the last applied log position would
    /// overtake it.
    #[inline]
    pub fn has_batched_request_in_flight(&self) -> bool {
        self.has_batched_request && self.has_ordered_request_in_flight()
    }

    #[inline]
    pub fn in_flight(&self) -> InFlight {
        InFlight {
            ordered: self.ordered_in_flight,
            remote: self.remote_in_flight,
            oldest_seq: self.oldest_seq,
        }
    }

    /// Whether a remote request, such as a read on another core, is in flight.
    #[inline]
    pub fn has_remote_request_in_flight(&self) -> bool {
        self.remote_in_flight > 0
    }

    /// Whether the client is blocked on a key, on `WAIT`, or by `CLIENT PAUSE`.
    pub fn is_blocked(&self) -> bool {
        self.awaits_replicas || self.is_postponed || self.blocking.wait().is_some()
    }

    /// Marks the last request as a blocking command. `hash` is a hash of that request, used to recognize a repetition
    /// of it.
    pub fn start_blocking_command(&mut self, hash: u64) {
        // Skip a request that was rejected immediately.
        if !matches!(
            self.reply_slots.back(),
            None | Some(ReplySlot::Ready(_) | ReplySlot::Inline(..) | ReplySlot::ZeroCopy(_))
        ) {
            let last = self.reply_slots.len() as u32 - 1;
            self.blocking
                .start(self.oldest_seq.wrapping_add(last), hash);
        }
    }

    /// Records that the blocking command is now waiting on a shard.
    pub fn set_blocked(&mut self, wait: WaitHandle) {
        let Some(seq) = self.blocking.set_blocked(wait) else {
            return;
        };
        let index = seq.wrapping_sub(self.oldest_seq) as usize;
        // Stop holding the reply back in this queue. From now on the shard delays the reply until every voter has
        // persisted the write that unblocks the client.
        if let Some(slot @ (ReplySlot::HeldUntilRelease(None) | ReplySlot::Failed(_))) =
            self.reply_slots.get_mut(index)
        {
            *slot = ReplySlot::Pending;
        }
    }

    /// Bytes of replies and messages that wait for an older reply.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Bytes of replies and messages not yet handed to the transport.
    #[inline]
    pub fn unsent_bytes(&self) -> usize {
        self.out.len() + self.zero_copy_values.bytes() + self.deferred_pushes.len()
    }

    /// Whether the reply in slot `seq` has left its slot for the output buffer.
    pub fn has_output_reply(&self, seq: u32) -> bool {
        is_seq_before(seq, self.oldest_seq)
    }

    /// The sequence number that the next reply gets.
    pub fn next_reply_seq(&self) -> u32 {
        self.oldest_seq.wrapping_add(self.reply_slots.len() as u32)
    }

    /// The sequence number after that of the last request's reply.
    pub fn seq_after_last_request(&self) -> u32 {
        match self.next_reply_seq() {
            next if next == self.push_seqs.end => self.push_seqs.start,
            next => next,
        }
    }

    /// Whether slot `seq` is reserved for a reply that has not arrived.
    pub fn awaits_reply(&self, seq: u32) -> bool {
        let slot = self
            .reply_slots
            .get(seq.wrapping_sub(self.oldest_seq) as usize);
        matches!(
            slot,
            Some(ReplySlot::Pending | ReplySlot::HeldUntilRelease(None))
        )
    }

    /// Like [`Client::awaits_reply`], but also if that reply will be discarded or is part of another.
    pub fn is_reply_pending(&self, seq: u32) -> bool {
        let index = seq.wrapping_sub(self.oldest_seq) as usize;
        let slot = self.reply_slots.get(index);
        self.awaits_reply(seq) || matches!(slot, Some(ReplySlot::Muted | ReplySlot::PendingForExec))
    }

    /// Whether no reply is outstanding.
    pub fn is_idle(&self) -> bool {
        self.reply_slots.is_empty() && !self.script.is_pending()
    }

    /// Whether reading further requests must pause until more replies have arrived.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.blocking.is_in_flight()
            || self.script.is_pending()
            || self.holds_requests
            || self.direct_reads.is_overtaken()
            || self.holds_requests_until_idle
            || self.snapshot.is_some()
            || self.reply_slots.len() >= REPLIES_OUTSTANDING_MAX
            || self.held_bytes > OUTPUT_PAUSE_BYTES
    }

    /// Admits no further request until the ordered ones in flight have their replies.
    pub fn hold_requests_until_answered(&mut self) {
        self.holds_requests = self.ordered_in_flight > 0;
    }

    /// The same for all requests in flight, after a command that changes how later ones run.
    pub fn hold_requests_until_idle(&mut self) {
        self.hold_requests_until_answered();
        self.holds_requests_until_idle = self.remote_in_flight > 0;
    }

    /// Spares the retries of an idle client's request while it waits for a response that has no reply slot.
    pub fn set_requests_held(&mut self, is_held: bool) {
        self.holds_requests_until_idle = is_held;
    }

    /// Memory used by replies, the transaction, watched keys, subscriptions and tracking.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        let outstanding = self.reply_slots.capacity() * size_of::<ReplySlot>();
        let queued = self
            .session
            .transaction
            .as_ref()
            .map_or(0, |transaction| transaction.queued_bytes);
        let subscriptions = self.session.subscriptions.bytes + self.session.tracking.prefix_bytes;
        let session = queued + self.session.watched_bytes + subscriptions;
        self.out.capacity()
            + self.zero_copy_values.bytes()
            + self.held_bytes
            + outstanding
            + session
            + self.deferred_pushes.capacity()
            + self.direct_reads.memory_bytes()
    }

    /// Frees the empty buffers.
    pub fn release_buffers(&mut self) {
        for buffer in [&mut self.out, &mut self.deferred_pushes] {
            if buffer.is_empty() {
                buffer.shrink_to(0);
            }
        }
        if self.reply_slots.is_empty() {
            self.reply_slots.shrink_to(0);
            self.direct_reads = DirectReads::default();
        }
    }

    /// Whether `replies` more slots can be reserved without exceeding `REPLIES_OUTSTANDING_MAX`.
    pub fn has_capacity_for(&self, replies: usize) -> bool {
        self.reply_slots.len() + replies <= REPLIES_OUTSTANDING_MAX
    }

    /// Whether `CLIENT REPLY` suppresses the next reply. Consumes a pending `CLIENT REPLY SKIP`.
    #[inline]
    fn is_muted(&mut self) -> bool {
        match self.session.reply_mode {
            ReplyMode::On => false,
            ReplyMode::Off => true,
            ReplyMode::SkipNext => {
                self.session.reply_mode = ReplyMode::On;
                true
            }
        }
    }
}

#[cfg(test)]
#[path = "connection_tests.rs"]
mod tests;
