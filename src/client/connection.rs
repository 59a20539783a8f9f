//! One connection as the engine sees it: its session, and its replies in order.

use std::borrow::Cow;
use std::collections::VecDeque;

use bytes::Bytes;

use crate::acl::User;
use crate::command::Outcome;
use crate::config::{Config, Name};
use crate::limits::{OUTPUT_BYTES_PAUSE, REPLIES_OUTSTANDING_MAX};
use crate::metrics::{BackupInfo, Counters};
use crate::psync;
use crate::resp::{Error, Protocol, Reply, encode, encode_bulk, encode_error, parse_int};
use crate::session::{ReplyMode, Role, Session, Watched};
use crate::shard::{Caller, DEMOTED};

use super::blocking::{Blocking, Wait};
use super::forwarding::Forwarding;
use super::read_window::Window;
use super::source_link::SourceLinkStatus;
use super::splices::Splices;
use super::view::ClientView;

/// Where the engine finds a connection when its reply comes.
pub trait Clients {
    /// The connection with this id, if it is still there; it is about to be written to.
    fn client(&mut self, id: u64) -> Option<&mut Client>;

    /// Shows every connection that was not ended.
    fn each(&mut self, visit: &mut dyn FnMut(ClientView<'_>));

    /// Adds what was counted of connections and their traffic.
    fn count(&self, counters: &mut Counters);

    /// Closes a connection once what was written to it is sent.
    fn kill(&mut self, id: u64);

    /// What clients waited for who are leaving, or are gone.
    fn take_cancelled_waits(&mut self) -> Vec<Wait>;

    /// The connection with this id, to which a message of so many bytes is about to be pushed. `None`
    /// where it takes no more of them; one that has too much unread is closed.
    fn push_target(&mut self, id: u64, _bytes: usize) -> Option<&mut Client> {
        self.client(id)
    }

    /// Connections that have ended since the last call, of those that are [followed](Client::needs_cleanup).
    fn take_closed(&mut self) -> Vec<u64> {
        Vec::new()
    }

    /// Every connection that begins is this user from now on; `None` while the node knows no users.
    fn set_default_user(&mut self, _user: Option<&User>) {}

    /// How it goes with the server that this node follows, and with its backups, where this core's front knows.
    fn background_status(&self) -> (Option<SourceLinkStatus>, Option<BackupInfo>) {
        (None, None)
    }

    /// Settings changed; `names` says which.
    fn configure(&mut self, config: &Config, names: &[Name]);
}

/// A connection's session and replies.
#[derive(Default)]
pub struct Client {
    pub session: Session,
    /// Encoded replies to be sent.
    pub out: Vec<u8>,
    /// Values that belong into `out`. There are none unless its front `takes_splices`.
    pub splices: Splices,
    pub takes_splices: bool,
    /// Number of its core's batch that its last write went with; 0: it wrote nothing.
    pub written: u64,
    /// It waits for replicas (`WAIT`), perhaps for ever: a close need not wait for that.
    pub awaits_replicas: bool,
    /// Its next request waits for the end of a `CLIENT PAUSE`.
    pub is_postponed: bool,
    /// Where in the log the last write is that ended a wait of its.
    pub waited_index: u64,
    /// Its command that may wait for a key.
    pub blocking: Blocking,
    pub forwarding: Forwarding,
    /// `REPLICAOF` has ended its blocking command. As in Redis, its connection closes after that reply.
    pub is_demoted: bool,
    /// Its core keeps something for it, and is to be told of its end.
    pub needs_cleanup: bool,
    /// What comes for it instead of further replies; it closes behind that.
    pub snapshot: Option<psync::Pipe>,
    /// It follows this node, and is sent every change.
    pub replica: Option<psync::Replica>,
    /// The subscriber counts for its next request, a script.
    pub subscriber_counts: Option<Box<PendingCounts>>,
    /// When it first asked a node that had just started for a subscription, on the steady clock.
    pub first_subscribe_ms: Option<u64>,
    /// Messages that came while a transaction was carried out, as they are to be sent.
    pushed: Vec<u8>,
    /// Empty between calls: a reply that is not next is encoded here.
    scratch: Vec<u8>,
    /// Replies that are awaited, oldest first.
    outstanding: VecDeque<ReplySlot>,
    /// Number of the oldest of them.
    oldest: u32,
    /// Writes in flight, and reads that travel behind them.
    ordered: u32,
    /// One of them has travelled with a batch, since there were none.
    is_batched: bool,
    /// Reads in flight on other cores.
    remote: u32,
    /// Of both, the reads.
    pub reads: Window,
    /// Versions in flight of keys to be watched.
    versions: u32,
    /// Bytes of replies that came and wait behind an older one, or for their release.
    held_bytes: usize,
}

/// Subscriber counts that were asked for.
pub struct PendingCounts {
    /// Of the question.
    pub number: u64,
    /// As the log has them, once all have answered.
    pub counts: Option<Vec<u8>>,
}

/// The longest reply that waits in its place.
const SHORT_BYTES: usize = 46;

enum ReplySlot {
    Awaited,
    /// Awaited, and not to be sent (`CLIENT REPLY`).
    Muted,
    /// Awaited, and once it came, not to be sent before it is released.
    Guarded(Option<Box<[u8]>>),
    /// Awaited, for the transaction that is being carried out and not to be sent.
    ForExec,
    /// Awaited, to be answered with this whatever comes.
    Failed(Box<[u8]>),
    /// Came before an older one.
    Ready(Box<[u8]>),
    /// The same without an allocation: so many of these bytes.
    Short(u8, [u8; SHORT_BYTES]),
    /// The same, a bulk string by reference.
    Shared(Bytes),
    /// The version of a key that is being watched; the last one of a WATCH is answered, if it is to be sent.
    Version {
        watched: Watched,
        last: bool,
    },
}

impl Client {
    /// Answers a request at once: behind the replies that are still awaited.
    #[inline]
    pub fn reply(&mut self, reply: &Reply<'_>) {
        if self.is_muted() {
            return;
        }
        if self.outstanding.is_empty() {
            encode(reply, self.session.protocol, &mut self.out);
        } else {
            encode(reply, self.session.protocol, &mut self.scratch);
            let ready = self.hold_scratch();
            self.outstanding.push_back(ready);
        }
    }

    /// Takes the reply in `scratch`, which has to wait for an older one.
    #[inline]
    fn hold_scratch(&mut self) -> ReplySlot {
        let length = self.scratch.len();
        self.held_bytes += length;
        if length > SHORT_BYTES {
            return ReplySlot::Ready(std::mem::take(&mut self.scratch).into());
        }
        let mut bytes = [0; SHORT_BYTES];
        bytes[..length].copy_from_slice(&self.scratch);
        self.scratch.clear();
        ReplySlot::Short(length as u8, bytes)
    }

    /// As [`Client::reply`], for a reply that is made for it: the usual ones without a look at how
    /// to drop the rare ones.
    #[inline]
    pub fn reply_with(&mut self, outcome: Outcome<'_>) {
        match outcome {
            Ok(Reply::Bulk(Cow::Borrowed(bytes)))
                if self.outstanding.is_empty() && self.session.reply_mode == ReplyMode::On =>
            {
                encode_bulk(bytes, &mut self.out);
            }
            Ok(Reply::Shared(value))
                if self.takes_splices && self.session.reply_mode == ReplyMode::On =>
            {
                self.held_bytes += value.len();
                self.outstanding.push_back(ReplySlot::Shared(value.clone()));
                self.flush_ready();
            }
            Ok(reply) => self.reply(&reply),
            Err(error) => self.refuse(error),
        }
    }

    /// Answers with an error at once.
    pub fn refuse(&mut self, error: Error) {
        self.reply(&Reply::Error(error));
    }

    /// Writes a message between two replies, whatever `CLIENT REPLY` says. `message` is as RESP2 has it.
    pub fn push(&mut self, message: &[u8]) {
        let out = match self.session.is_executing() {
            true => &mut self.pushed,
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

    /// Writes a message behind every reply that is awaited, as one of them may show what it is about. `at_once`:
    /// now as well. Of a reply that may never come, it does not wait for that.
    pub fn push_after_replies(&mut self, message: &[u8], at_once: bool) {
        let is_only_wait = self.awaits_replicas && self.outstanding.len() == 1;
        let waits_for_key = self.blocking.wait().is_some();
        let is_unordered =
            self.is_idle() || self.session.is_executing() || is_only_wait || waits_for_key;
        if is_unordered || at_once || self.awaits_replicas || self.blocking.is_in_flight() {
            self.push(message);
        }
        if !is_unordered {
            let out = std::mem::take(&mut self.out);
            self.push(message);
            let bytes = std::mem::replace(&mut self.out, out);
            self.held_bytes += bytes.len();
            self.outstanding.push_back(ReplySlot::Ready(bytes.into()));
        }
    }

    /// Lets go what was pushed while a transaction was carried out: that is through.
    pub fn flush_pushed(&mut self) {
        self.out.append(&mut self.pushed);
    }

    /// Answers a client that awaits no other reply, whatever `CLIENT REPLY` says.
    pub fn confirm(&mut self, reply: &Reply<'_>) {
        debug_assert!(self.is_idle());
        if self.session.reply_mode == ReplyMode::SkipNext {
            self.session.reply_mode = ReplyMode::On;
        }
        encode(reply, self.session.protocol, &mut self.out);
    }

    /// Reserves the place of a reply that comes through the log.
    #[inline]
    pub fn await_ordered(&mut self) -> u32 {
        self.ordered += 1;
        self.is_batched = true;
        self.reserve()
    }

    /// As [`Client::await_ordered`], for a command that the node sends on the connection's behalf: nobody gets the reply.
    pub fn await_discarded(&mut self) -> u32 {
        self.ordered += 1;
        self.outstanding.push_back(ReplySlot::Muted);
        self.oldest.wrapping_add(self.outstanding.len() as u32 - 1)
    }

    /// Orders the next reads after the current batch, as long as an ordered request is in flight.
    pub fn mark_batched(&mut self) {
        self.is_batched = true;
    }

    /// Reserves the place of a reply to a read that runs at the log's present position.
    #[inline]
    pub fn await_at_once(&mut self) -> u32 {
        self.is_batched &= self.ordered > 0;
        self.ordered += 1;
        self.reserve()
    }

    /// Reserves the place of a reply that comes through the log and is sent once it is released besides.
    pub fn await_guarded(&mut self) -> u32 {
        let seq = self.await_ordered();
        if let Some(last @ ReplySlot::Awaited) = self.outstanding.back_mut() {
            *last = ReplySlot::Guarded(None);
        }
        seq
    }

    /// Lets the reply go that has place `seq`, or an error in its stead. One that is not guarded stays.
    pub fn release(&mut self, seq: u32, error: Option<&Error>) {
        let index = seq.wrapping_sub(self.oldest) as usize;
        let Some(ReplySlot::Guarded(ready)) = self.outstanding.get_mut(index) else {
            return;
        };
        let error: Option<Box<[u8]>> = error.map(|error| {
            let mut bytes = Vec::new();
            encode_error(error, &mut bytes);
            bytes.into()
        });
        let is_for_exec = self.session.awaits_keys();
        self.outstanding[index] = match (ready.take(), error) {
            (reply, error) if is_for_exec && reply.is_some() => {
                let reply = reply.unwrap_or_default();
                self.held_bytes -= reply.len();
                self.session.set_keys_reply(error.unwrap_or(reply).into());
                ReplySlot::Ready(Box::default())
            }
            (None, None) if is_for_exec => ReplySlot::ForExec,
            (Some(reply), None) => ReplySlot::Ready(reply),
            (Some(reply), Some(error)) => {
                self.held_bytes = self.held_bytes - reply.len() + error.len();
                ReplySlot::Ready(error)
            }
            (None, None) => ReplySlot::Awaited,
            (None, Some(error)) => ReplySlot::Failed(error),
        };
        self.flush_ready();
    }

    /// Has the reply that was awaited last kept for the transaction, which is [`Progress::KeysInFlight`].
    ///
    /// [`Progress::KeysInFlight`]: crate::session::Progress::Keys
    pub fn keep_last(&mut self) {
        if let Some(last @ (ReplySlot::Awaited | ReplySlot::Muted)) = self.outstanding.back_mut() {
            *last = ReplySlot::ForExec;
        }
    }

    /// Reserves the place of a reply that comes from another core.
    pub fn await_remote(&mut self) -> u32 {
        self.remote += 1;
        self.reserve()
    }

    #[inline]
    fn reserve(&mut self) -> u32 {
        let seq = self.oldest.wrapping_add(self.outstanding.len() as u32);
        let awaited = match self.is_muted() {
            true => ReplySlot::Muted,
            false => ReplySlot::Awaited,
        };
        self.outstanding.push_back(awaited);
        seq
    }

    /// Takes the reply to a request that went out in a batch, or to another core. Answers its length.
    #[inline]
    pub fn complete_caller(
        &mut self,
        caller: &Caller,
        write: &mut dyn FnMut(&mut Vec<u8>),
    ) -> usize {
        let mut bytes = 0;
        self.complete(caller.seq, caller.ordered, &mut |out| {
            let before = out.len();
            write(out);
            bytes = out.len() - before;
        });
        if caller.read {
            self.reads.on_reply(bytes);
        }
        bytes
    }

    /// As [`Client::complete_caller`], for a bulk string that may be sent by reference.
    pub fn complete_shared(&mut self, caller: &Caller, value: &Bytes) -> usize {
        let index = caller.seq.wrapping_sub(self.oldest) as usize;
        let is_plain = self.takes_splices && caller.read && !self.blocking.is_in_flight();
        let Some(awaited @ ReplySlot::Awaited) =
            self.outstanding.get_mut(index).filter(|_| is_plain)
        else {
            return self.complete_caller(caller, &mut |out| encode_bulk(value, out));
        };
        *awaited = ReplySlot::Shared(value.clone());
        self.held_bytes += value.len();
        self.count_completed(caller.ordered);
        self.reads.on_reply(value.len());
        self.flush_ready();
        value.len()
    }

    #[inline]
    fn count_completed(&mut self, ordered: bool) {
        if ordered {
            self.ordered -= 1;
        } else {
            self.remote -= 1;
            self.awaits_replicas &= self.remote > 0;
        }
    }

    /// Takes the reply that place `seq` was reserved for; `write` appends it.
    #[inline]
    pub fn complete(&mut self, seq: u32, ordered: bool, write: &mut dyn FnMut(&mut Vec<u8>)) {
        self.count_completed(ordered);
        match self.blocking.is_in_flight() {
            true => self.fill_slot_while_blocked(seq, write),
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
            // The shard may be on another core, and then only the bytes of its reply come here.
            let error = out[before..].strip_prefix(b"-");
            is_demoted = error.is_some_and(|error| error.starts_with(DEMOTED.0.as_bytes()));
        });
        self.is_demoted |= is_demoted && !self.blocking.is_in_flight();
    }

    #[inline]
    fn fill_slot(&mut self, seq: u32, write: &mut dyn FnMut(&mut Vec<u8>)) {
        let index = seq.wrapping_sub(self.oldest) as usize;
        if index > 0 {
            let mut bytes = Vec::new();
            if let Some(ReplySlot::Guarded(ready)) = self.outstanding.get_mut(index) {
                write(&mut bytes);
                self.held_bytes += bytes.len();
                *ready = Some(bytes.into());
            } else if let Some(awaited) = self.outstanding.get_mut(index) {
                let awaited = std::mem::replace(awaited, ReplySlot::Muted);
                self.versions -= matches!(awaited, ReplySlot::Version { .. }) as u32;
                resolve_slot(&mut self.session, awaited, write, &mut self.scratch);
                self.outstanding[index] = self.hold_scratch();
            }
            return;
        }
        match self.outstanding.pop_front() {
            Some(ReplySlot::Awaited) => write(&mut self.out),
            Some(ReplySlot::Guarded(_)) => {
                let mut bytes = Vec::new();
                write(&mut bytes);
                self.held_bytes += bytes.len();
                let ready = ReplySlot::Guarded(Some(bytes.into()));
                return self.outstanding.push_front(ready);
            }
            Some(rare) => {
                self.versions -= matches!(rare, ReplySlot::Version { .. }) as u32;
                resolve_slot(&mut self.session, rare, write, &mut self.out);
            }
            None => {}
        }
        self.oldest = self.oldest.wrapping_add(1);
        self.flush_ready();
    }

    /// Sends the replies at the front that came.
    #[inline]
    fn flush_ready(&mut self) {
        loop {
            self.held_bytes -= match self.outstanding.front_mut() {
                Some(ReplySlot::Ready(bytes)) => {
                    self.out.extend_from_slice(bytes);
                    bytes.len()
                }
                Some(ReplySlot::Short(length, bytes)) => {
                    self.out.extend_from_slice(&bytes[..usize::from(*length)]);
                    usize::from(*length)
                }
                Some(ReplySlot::Shared(value)) => {
                    let length = value.len();
                    self.splices.push(std::mem::take(value), &mut self.out);
                    length
                }
                _ => return,
            };
            self.outstanding.pop_front();
            self.oldest = self.oldest.wrapping_add(1);
        }
    }

    /// Answers `SYNC` or `PSYNC` at place `seq`. A snapshot, a command stream or both follow instead of replies.
    pub fn start_sync(&mut self, seq: u32, started: psync::Started) {
        let head = started.head();
        self.complete(seq, false, &mut |out| {
            out.extend_from_slice(head.as_bytes())
        });
        if started.replica.is_some() {
            self.session.role = Role::Replica;
            self.session.reply_mode = ReplyMode::Off;
        }
        (self.snapshot, self.replica) = (started.snapshot, started.replica);
    }

    /// Reserves the place of a key's version, to be watched; the `last` one of a WATCH is answered.
    pub fn await_version(&mut self, watched: Watched, last: bool) -> u32 {
        let last = last && !self.is_muted();
        self.ordered += 1;
        self.is_batched = true;
        self.versions += 1;
        let seq = self.oldest.wrapping_add(self.outstanding.len() as u32);
        self.outstanding
            .push_back(ReplySlot::Version { watched, last });
        seq
    }

    /// Whether subscriber counts were asked for its next request.
    pub fn has_subscriber_counts(&self) -> bool {
        self.subscriber_counts.is_some()
    }

    /// Whether a WATCH has not come to its end.
    pub fn awaits_version(&self) -> bool {
        self.versions > 0
    }

    /// Whether a write, or a read behind one, is in flight.
    #[inline]
    pub fn has_ordered(&self) -> bool {
        self.ordered > 0
    }

    /// Whether such a request may still be in a batch, so that a read at the present position would overtake it.
    #[inline]
    pub fn has_batched(&self) -> bool {
        self.is_batched && self.has_ordered()
    }

    /// Whether a read is in flight on another core.
    #[inline]
    pub fn has_remote(&self) -> bool {
        self.remote > 0
    }

    /// Whether it waits for something that may take long: a key, other nodes, or the end of a pause.
    pub fn is_blocked(&self) -> bool {
        self.awaits_replicas || self.is_postponed || self.blocking.wait().is_some()
    }

    /// The request that was taken last, of this hash, may wait for a key.
    pub fn block(&mut self, hash: u64) {
        // Unless it was refused at once.
        if !matches!(
            self.outstanding.back(),
            None | Some(ReplySlot::Ready(_) | ReplySlot::Short(..) | ReplySlot::Shared(_))
        ) {
            let last = self.outstanding.len() as u32 - 1;
            self.blocking.start(self.oldest.wrapping_add(last), hash);
        }
    }

    /// That command waits from now on.
    pub fn set_blocked(&mut self, wait: Wait) {
        let Some(seq) = self.blocking.set_blocked(wait) else {
            return;
        };
        let index = seq.wrapping_sub(self.oldest) as usize;
        // Whether every voter has what it is answered with in the end is the shard's to know.
        if let Some(index @ (ReplySlot::Guarded(None) | ReplySlot::Failed(_))) =
            self.outstanding.get_mut(index)
        {
            *index = ReplySlot::Awaited;
        }
    }

    /// Bytes of replies and messages that wait behind an older reply.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Bytes of replies and messages that its front was not given.
    #[inline]
    pub fn unsent_bytes(&self) -> usize {
        self.out.len() + self.splices.bytes() + self.pushed.len()
    }

    /// Whether every request was answered.
    pub fn is_idle(&self) -> bool {
        self.outstanding.is_empty()
    }

    /// Whether no more requests may be taken until replies come.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.blocking.is_in_flight()
            || self.snapshot.is_some()
            || self.outstanding.len() >= REPLIES_OUTSTANDING_MAX
            || self.held_bytes > OUTPUT_BYTES_PAUSE
    }

    /// Bytes that replies and a transaction take.
    #[inline]
    pub fn bytes(&self) -> usize {
        let outstanding = self.outstanding.capacity() * size_of::<ReplySlot>();
        let queued = self.session.transaction.as_ref().map_or(0, |one| one.bytes);
        let subscriptions = self.session.subscriptions.bytes + self.session.tracking.bytes;
        let session = queued + self.session.watched_bytes + subscriptions;
        self.out.capacity()
            + self.splices.bytes()
            + self.held_bytes
            + outstanding
            + session
            + self.pushed.capacity()
    }

    /// Whether so many replies more may be awaited.
    pub fn has_capacity_for(&self, replies: usize) -> bool {
        self.outstanding.len() + replies <= REPLIES_OUTSTANDING_MAX
    }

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

/// Turns what came into what is sent.
fn resolve_slot(
    session: &mut Session,
    awaited: ReplySlot,
    write: &mut dyn FnMut(&mut Vec<u8>),
    out: &mut Vec<u8>,
) {
    match awaited {
        ReplySlot::Awaited => write(out),
        ReplySlot::ForExec => {
            let mut reply = Vec::new();
            write(&mut reply);
            session.set_keys_reply(reply);
        }
        ReplySlot::Failed(error) if session.awaits_keys() => session.set_keys_reply(error.into()),
        ReplySlot::Failed(error) => out.extend_from_slice(&error),
        ReplySlot::Muted
        | ReplySlot::Ready(_)
        | ReplySlot::Short(..)
        | ReplySlot::Shared(_)
        | ReplySlot::Guarded(_) => {}
        ReplySlot::Version { mut watched, last } => {
            let mut version = Vec::new();
            write(&mut version);
            let text = version
                .strip_prefix(b":")
                .and_then(|text| text.strip_suffix(b"\r\n"));
            if let Some(version) = text.and_then(parse_int) {
                watched.version = version as u64;
                session.watched.push(watched);
                if last {
                    encode(&Reply::Ok, session.protocol, out);
                }
            } else {
                // Nobody knows its version: EXEC will find it changed.
                watched.version = u64::MAX;
                session.watched.push(watched);
                if last {
                    out.extend_from_slice(&version);
                }
            }
        }
    }
}

#[cfg(test)]
#[path = "connection_tests.rs"]
mod tests;
