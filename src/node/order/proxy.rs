//! Proxying: the leader serves the clients of a follower that cannot.
//!
//! A follower normally replies from its own shards as it applies the log. With a full disk it applies nothing new, and
//! after an outage it has a long backlog. It then sends its clients' requests to the leader, one call at a time, and
//! relays the replies. `proxied` is the leader's side.
//!
//! | bytes of a request | meaning |
//! |---|---|
//! | 1 | 1: sync the writes; 2: sync them on every voter |
//! | 4 | count of commands |
//! | 1 each | 1: a read; 2: the client speaks RESP3 |
//! | 4 | length of the writes |
//! | .. | the writes, then the reads, as `command::mutation` lays them out |
//!
//! | bytes of a response | meaning |
//! |---|---|
//! | 8 | a log index at or after the writes |
//! | .. | the replies in the order of the commands: 4 bytes length, then the reply |
//!
//! All numbers are little-endian. An empty reply says that the command did not run, because another group serves its
//! slot.
//!
//! Two kinds of command are not proxied, and get the error for this node's degraded state: blocking commands, because a
//! waiter lives on its own node's shards; and the reads of tracking clients, because this node would not see the
//! changes that invalidate them.

use bytes::{Buf, BufMut, Bytes};

use crate::base::clock;
use crate::base::config::Durability;
use crate::base::error::Unavailable;
use crate::base::limits::{ENTRY_BYTES_SOFT, FORWARD_DEPOSED_MS, FORWARD_RETRY_MS};
use crate::command::{by_id, mutation};
use crate::net::resp::Protocol;
use crate::node::raft_status::RaftRole;
use crate::shard::Caller;

use super::queue::{Batch, BatchState};
use super::sequencer::{Outgoing, Sequencer, State, push_outcome};

pub const SYNC: u8 = 1;
pub const ALL: u8 = 2;

pub const READ: u8 = 1;
pub const RESP3: u8 = 2;

/// Client requests for the leader to execute.
pub struct ProxyCall {
    pub call: u64,
    pub leader: u64,
    pub request: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProxyOutcome {
    Done(Bytes),
    /// Certainly nothing was executed.
    Refused,
    Unknown,
}

/// A proxy call that is in flight or ready to be sent.
pub struct Proxying {
    call: u64,
    leader: u64,
    /// Since when another node is known to lead.
    deposed_ms: Option<u64>,
    ready: Option<ProxyCall>,
    /// Each batch's number, and which of its commands were sent.
    batches: Vec<(u64, Vec<bool>)>,
}

impl Proxying {
    /// Takes the call if it has not been sent yet.
    pub fn take(&mut self) -> Option<ProxyCall> {
        self.ready.take()
    }
}

/// The replies to a batch, in the order of its callers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProxyReplies {
    /// A log index at or after the batch's writes.
    pub index: u64,
    /// `None` for a command that did not run.
    pub replies: Vec<Option<Bytes>>,
    /// The error for the commands without a reply.
    pub reason: Unavailable,
}

/// Builds a proxy request.
#[derive(Default)]
pub struct Request {
    flags: u8,
    commands: Vec<u8>,
    writes: Vec<u8>,
    reads: Vec<u8>,
}

impl Request {
    /// An empty request whose writes have this durability.
    pub fn with_durability(level: Durability) -> Request {
        let mut request = Request::default();
        request.raise(level);
        request
    }

    /// Makes the writes at least this durable.
    pub fn raise(&mut self, level: Durability) {
        self.flags |= flags_of(level);
    }

    /// Adds a command, encoded as a mutation.
    pub fn push(&mut self, command: &[u8], is_read: bool, protocol: Protocol) {
        let (buffer, read) = match is_read {
            true => (&mut self.reads, READ),
            false => (&mut self.writes, 0),
        };
        buffer.extend_from_slice(command);
        self.commands.push(match protocol {
            Protocol::Resp2 => read,
            Protocol::Resp3 => read | RESP3,
        });
    }

    /// The request in `bytes`, with each write replaced by what `rewrite` appends for it. `None` if it is truncated.
    pub fn rewritten(
        mut bytes: &[u8],
        mut rewrite: impl FnMut(&[u8], &mut Vec<u8>),
    ) -> Option<Request> {
        let mut request = Request {
            flags: bytes.try_get_u8().ok()?,
            ..Request::default()
        };
        let count = bytes.try_get_u32_le().ok()? as usize;
        request.commands = bytes.split_off(..count)?.to_vec();
        let length = bytes.try_get_u32_le().ok()? as usize;
        let mut writes = bytes.split_off(..length)?;
        while !writes.is_empty() {
            let write = writes.split_off(..mutation::head(writes)?.length)?;
            rewrite(write, &mut request.writes);
        }
        request.reads = bytes.to_vec();
        Some(request)
    }

    /// Drops the requirement to wait for every voter.
    pub fn without_all(mut self) -> Request {
        self.flags &= !ALL;
        self
    }

    pub fn bytes(&self) -> usize {
        self.writes.len() + self.reads.len()
    }

    /// Whether `batch` fits and agrees on durability `all`: the leader accepts or rejects a request as a whole.
    fn can_add(&self, batch: &Batch) -> bool {
        let bytes = self.bytes() + batch.commands().len() + batch.local.reads.len();
        let same_level = (self.flags & ALL != 0) == batch.local.all;
        self.commands.is_empty() || (same_level && bytes <= ENTRY_BYTES_SOFT)
    }

    /// Adds the commands of a batch that can be proxied. Returns a flag for each command.
    fn add(&mut self, batch: &Batch) -> Vec<bool> {
        self.flags |= if batch.sync { SYNC } else { 0 };
        self.flags |= if batch.local.all { ALL } else { 0 };
        let (mut writes, mut reads) = (batch.commands(), &batch.local.reads[..]);
        let add = |caller: &Caller| {
            let rest = if caller.read { &mut reads } else { &mut writes };
            let length = mutation::head(rest).map_or(rest.len(), |head| head.length);
            let (command, tail) = rest.split_at(length);
            *rest = tail;
            let is_proxied = can_proxy(caller, command);
            if is_proxied {
                self.push(command, caller.read, caller.protocol);
            }
            is_proxied
        };
        batch.local.callers.iter().map(add).collect()
    }

    pub fn to_bytes(&self) -> Bytes {
        let length = 9 + self.commands.len() + self.bytes();
        let mut bytes = Vec::with_capacity(length);
        bytes.put_u8(self.flags);
        bytes.put_u32_le(self.commands.len() as u32);
        bytes.put_slice(&self.commands);
        bytes.put_u32_le(self.writes.len() as u32);
        bytes.put_slice(&self.writes);
        bytes.put_slice(&self.reads);
        bytes.into()
    }
}

/// The flags of a request whose writes have this durability.
pub(super) fn flags_of(level: Durability) -> u8 {
    match level {
        Durability::Low | Durability::Medium => 0,
        Durability::High => SYNC,
        Durability::All => SYNC | ALL,
    }
}

fn can_proxy(caller: &Caller, command: &[u8]) -> bool {
    let spec = mutation::head(command).and_then(|head| by_id(head.id));
    let may_block = spec.is_none_or(|spec| spec.waits.is_some()) || caller.waiter().is_some();
    !may_block && !caller.is_tracked()
}

/// Decodes a response into its log index and replies. Returns `None` if it is truncated.
pub fn decode_replies(mut response: Bytes) -> Option<(u64, Vec<Bytes>)> {
    let index = response.try_get_u64_le().ok()?;
    let mut replies = Vec::new();
    while response.has_remaining() {
        let length = response.try_get_u32_le().ok()? as usize;
        if length > response.len() {
            return None;
        }
        replies.push(response.split_to(length));
    }
    Some((index, replies))
}

impl Sequencer {
    /// Takes the proxy call that is ready to be sent.
    pub fn take_proxy_call(&self) -> Option<ProxyCall> {
        let mut state = self.state.borrow_mut();
        state.proxying.as_mut()?.take()
    }

    pub fn on_proxy_done(&self, call: u64, outcome: ProxyOutcome) {
        let mut state = self.state.borrow_mut();
        state.on_proxy_done(call, outcome, clock::monotonic_ms());
        drop(state);
        self.parker.notify();
    }
}

impl State {
    /// Whether this node must proxy its clients' requests to the leader.
    pub fn must_proxy(&self) -> bool {
        let is_follower = matches!(self.raft_status.role, RaftRole::Follower { .. });
        let cannot_apply = matches!(
            self.degraded,
            Some(Unavailable::DiskFull(_) | Unavailable::Busy(_) | Unavailable::Loading)
        );
        is_follower && cannot_apply
    }

    /// Builds a proxy call from the waiting batches, unless one is in flight.
    pub fn prepare_proxy(&mut self, now_ms: u64) {
        let RaftRole::Follower { leader } = self.raft_status.role else {
            return;
        };
        if self.proxying.is_some() {
            return;
        }
        if now_ms < self.send_after_ms {
            // The next tick retries at the latest.
            self.needs_poll = false;
            return;
        }
        let call = self.allocate_number();
        let (mut request, mut batches) = (Request::default(), Vec::new());
        for batch in self.queue.iter_mut() {
            // Batches that were already proposed or forwarded must complete first.
            if !batch.is_unsent() || !request.can_add(batch) {
                break;
            }
            batches.push((batch.number, request.add(batch)));
            batch.state = BatchState::Proxied { call };
        }
        if batches.is_empty() {
            return;
        }
        let ready = (!request.commands.is_empty()).then(|| ProxyCall {
            call,
            leader,
            request: request.to_bytes(),
        });
        let is_sent = ready.is_some();
        self.proxying = Some(Proxying {
            call,
            leader,
            deposed_ms: None,
            ready,
            batches,
        });
        if !is_sent {
            let empty = Bytes::from_static(&[0; 8]);
            self.on_proxy_done(call, ProxyOutcome::Done(empty), now_ms);
        }
    }

    pub fn on_proxy_done(&mut self, call: u64, outcome: ProxyOutcome, now_ms: u64) {
        // Ignore a call that was abandoned.
        let Some(proxying) = self.proxying.take_if(|proxying| proxying.call == call) else {
            return;
        };
        self.needs_poll = true;
        let sent = proxying.batches.iter().flat_map(|(_, sent)| sent);
        let sent = sent.filter(|sent| **sent).count();
        let result = match &outcome {
            ProxyOutcome::Done(response) => decode_replies(response.clone()),
            _ => None,
        };
        match result.filter(|(_, replies)| replies.len() == sent) {
            Some((index, replies)) => self.queue_proxy_replies(proxying, index, replies),
            None => {
                self.send_after_ms = now_ms + FORWARD_RETRY_MS;
                self.retry_or_fail(&proxying, outcome == ProxyOutcome::Refused);
            }
        }
    }

    fn queue_proxy_replies(&mut self, proxying: Proxying, index: u64, replies: Vec<Bytes>) {
        let mut replies = replies.into_iter();
        for (number, sent) in proxying.batches {
            let replies = sent
                .into_iter()
                .map(|sent| sent.then(|| replies.next()).flatten())
                .map(|reply| reply.filter(|reply| !reply.is_empty()));
            let proxy_replies = ProxyReplies {
                index,
                replies: replies.collect(),
                reason: self.degraded.clone().unwrap_or(Unavailable::Loading),
            };
            // The batch may have timed out meanwhile.
            if let Some(batch) = self.queue.remove(number) {
                let result = Outgoing::Replies(batch.local, proxy_replies.into());
                push_outcome(&mut self.outgoing, result);
            }
        }
        // The call ran ahead of this node's log, so a read index obtained meanwhile may precede its writes.
        self.queue.restart_reads();
    }

    /// After a failed call, requeues the batches that certainly had no effect, and reports the others as uncertain.
    fn retry_or_fail(&mut self, proxying: &Proxying, refused: bool) {
        for (number, _) in &proxying.batches {
            let found = self.queue.iter_mut().find(|one| one.number == *number);
            let is_retryable = |batch: &&mut Batch| refused || batch.commands().is_empty();
            if let Some(batch) = found.filter(is_retryable) {
                batch.requeue();
            } else if let Some(batch) = self.queue.remove(*number) {
                let refused = Outgoing::Refuse(batch.local, Unavailable::Uncertain);
                push_outcome(&mut self.outgoing, refused);
            }
        }
    }

    /// Gives up a call to a leader that has been replaced and does not answer. Every later batch waits for that
    /// call, and if this node is the new leader, so do the clients of other groups.
    pub fn abandon_deposed_proxy(&mut self, now_ms: u64) {
        let Some(proxying) = &mut self.proxying else {
            return;
        };
        let is_deposed = match self.raft_status.role {
            RaftRole::Follower { leader } => leader != proxying.leader,
            _ => self.raft_status.leads(),
        };
        proxying.deposed_ms = is_deposed.then(|| proxying.deposed_ms.unwrap_or(now_ms));
        if { proxying.deposed_ms }.is_some_and(|since_ms| now_ms > since_ms + FORWARD_DEPOSED_MS) {
            let call = proxying.call;
            self.on_proxy_done(call, ProxyOutcome::Unknown, now_ms);
        }
    }

    /// Drops the proxy call if all its batches have timed out.
    pub fn drop_orphaned_proxy_call(&mut self) {
        let Some(call) = self.proxying.as_ref().map(|proxying| proxying.call) else {
            return;
        };
        let state = BatchState::Proxied { call };
        if !self.queue.iter_mut().any(|batch| batch.state == state) {
            self.proxying = None;
            self.needs_poll = true;
        }
    }
}
