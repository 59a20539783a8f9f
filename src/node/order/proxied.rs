//! The leader's side of *proxying*: it runs the commands of another node's clients. The module `proxy` is that node's
//! side. A *call* is one RPC with such commands.
//!
//! The commands of a call are queued as one batch, whose originating core is `REMOTE_ORIGIN_CORE` instead of a real
//! core. The shards' replies are collected here and returned together.
//!
//! If the call has an id, its batch starts with a marker (`call_id`). Every other replica then *shadows* the call: it
//! collects the replies in the same way, and keeps them in case the leader's response is lost (`outcomes`).

use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{BufMut, Bytes};
use futures::channel::oneshot;

use crate::base::clock;
use crate::base::config::Durability;
use crate::base::error::{ErrorCode, Unavailable};
use crate::base::limits::PEER_RESPONSE_BYTES_MAX;
use crate::base::payload::Payload;
use crate::command::{by_id, durability_floor, mutation};
use crate::net::resp::{Protocol, encode_unavailable};
use crate::shard::{
    BatchOrigin, Caller, CallerPath, PROXIED_CLIENT_BIT, REMOTE_ORIGIN_CORE, SHADOW_CLIENT_BITS,
};
use crate::storage::log::Position;

use super::call_id::{CallId, CallMarker};
use super::client_labels::ClientLabels;
use super::entry::RESERVED_HEADER_BYTES;
use super::outcomes::{CallOutcome, CallOutcomes};
use super::proxy::ProxyReplies;
use super::remote::{
    COMMAND_FLAG_DEFERRABLE, COMMAND_FLAG_LOGGED_READ, COMMAND_FLAG_READ, COMMAND_FLAG_RESP3,
    REQUEST_FLAG_ALL_VOTERS, REQUEST_FLAG_CLIENT_TABLE, REQUEST_FLAG_DIVISIBLE, REQUEST_FLAG_FSYNC,
    REQUEST_FLAG_TAG_ERRORS, durability_flags, encode_reply,
};
use super::sequencer::Sequencer;
use super::submission::Submission;

/// The commands of a proxied call use its key in [`ProxiedClients`], with this bit set, as their client id. The ids
/// of in-process calls have this bit too, so every key has [`PROXIED_CLIENT_BIT`].
const PROXIED_CLIENT_ID_BIT: u64 = 1 << 63;

/// Collects the replies to proxied requests.
#[derive(Default)]
pub struct ProxiedClients {
    calls: RefCell<BTreeMap<u64, ProxiedCall>>,
    /// Keys are never reused, because a reply may arrive late.
    next_key: Cell<u64>,
    outcomes: RefCell<CallOutcomes>,
    labels: RefCell<ClientLabels>,
    /// The cluster's `min-durability`. The sending node has already enforced it, but may have used an outdated value if
    /// it cannot apply its log.
    min_durability: Cell<Option<Durability>>,
}

/// The replies collected for one call.
struct ProxiedCall {
    /// The replies, in the order of the commands.
    replies: Vec<Option<Vec<u8>>>,
    missing_replies: usize,
    reply_bytes: usize,
    /// The writes have durability `all`, and not all voters have acknowledged them yet.
    awaits_all_voters: bool,
    /// If this node has lost leadership and passed the commands on to the new leader: the log index in that leader's
    /// response. Otherwise 0.
    new_leader_log_index: u64,
    id: Option<CallId>,
    has_writes: bool,
    /// The request has [`REQUEST_FLAG_TAG_ERRORS`].
    tags_errors: bool,
    /// `None` if this node shadows the call.
    sender: Option<oneshot::Sender<Option<Bytes>>>,
}

impl ProxiedClients {
    /// Starts collecting the replies to `batch`, whose callers have the client id for `key`.
    fn start_call(
        &self,
        key: u64,
        batch: &BatchOrigin,
        request_flags: u8,
        id: Option<CallId>,
        sender: Option<oneshot::Sender<Option<Bytes>>>,
    ) {
        let has_writes = batch.callers.iter().any(|caller| !caller.is_read);
        let call = ProxiedCall {
            replies: batch.callers.iter().map(|_| None).collect(),
            missing_replies: batch.callers.len(),
            reply_bytes: 0,
            awaits_all_voters: batch.needs_all_voters && has_writes,
            new_leader_log_index: 0,
            id,
            has_writes,
            tags_errors: request_flags & REQUEST_FLAG_TAG_ERRORS != 0,
            sender,
        };
        self.calls.borrow_mut().insert(key, call);
        if let Some(id) = id {
            self.outcomes.borrow_mut().start(id, key);
        }
    }

    fn allocate_key(&self) -> u64 {
        PROXIED_CLIENT_BIT | self.next_key.replace(self.next_key.get() + 1)
    }

    /// Ends the call with client id `client`, and answers its RPC. Dropping the sender reports an unknown outcome.
    fn end_call(&self, client: u64, outcome: CallOutcome) {
        let key = client & !SHADOW_CLIENT_BITS;
        let Some(call) = self.calls.borrow_mut().remove(&key) else {
            return;
        };
        if call.sender.is_some() {
            self.labels.borrow().end_call(client);
        }
        let response = match &outcome {
            CallOutcome::Replied(response) => Some(Some(response.clone())),
            CallOutcome::NotLogged => Some(None),
            CallOutcome::Pending | CallOutcome::Unknown => None,
        };
        if let Some((sender, response)) = call.sender.zip(response) {
            // Ignore the error: the RPC handler may no longer be waiting.
            let _ = sender.send(response);
        }
        if let Some(id) = call.id {
            // Reads alone can be sent again.
            let outcome = if call.has_writes {
                outcome
            } else {
                CallOutcome::NotLogged
            };
            self.outcomes
                .borrow_mut()
                .finish(id, key, outcome, clock::monotonic_ms());
        }
    }

    /// Shadows a committed call that this node is not answering. Returns the origin for its batch, unless the replies
    /// are of no use.
    pub(super) fn shadow_call(&self, marker: &CallMarker<'_>) -> Option<Arc<BatchOrigin>> {
        let key = self.allocate_key();
        let client = SHADOW_CLIENT_BITS | key;
        let flags = marker.command_flags.iter().enumerate();
        let origin = BatchOrigin {
            core: REMOTE_ORIGIN_CORE,
            callers: flags
                .map(|(seq, flags)| caller(client, seq, *flags))
                .collect(),
            reads: marker.reads.to_vec(),
            ..BatchOrigin::default()
        };
        self.start_call(key, &origin, marker.request_flags, Some(marker.id), None);
        // Only the leader checks that every voter has the writes.
        if marker.request_flags & REQUEST_FLAG_ALL_VOTERS != 0 {
            self.end_call(client, CallOutcome::Unknown);
            return None;
        }
        Some(Arc::new(origin))
    }

    /// See [`CallOutcomes::skip_to`].
    pub(super) fn skip_to(&self, position: Position) {
        self.outcomes.borrow_mut().skip_to(position);
    }

    /// See [`CallOutcomes::expire`].
    pub(super) fn expire_outcomes(&self, now_ms: u64) {
        self.outcomes.borrow_mut().expire(now_ms);
    }
}

impl ProxiedCall {
    fn set_reply(&mut self, index: usize, reply: Vec<u8>) {
        let Some(entry) = self.replies.get_mut(index) else {
            return;
        };
        self.reply_bytes += reply.len();
        let before = entry.replace(reply);
        match before {
            Some(before) => self.reply_bytes -= before.len(),
            None => self.missing_replies -= 1,
        }
    }

    /// Encodes the response, in the format that the module `remote` describes.
    fn response(&self, index: u64) -> Bytes {
        let mut response = Vec::with_capacity(8 + 4 * self.replies.len() + self.reply_bytes);
        response.put_u64_le(index.max(self.new_leader_log_index));
        for reply in self.replies.iter().flatten() {
            encode_reply(reply, self.tags_errors, &mut response);
        }
        response.into()
    }
}

impl Sequencer {
    /// Sets the minimum durability of the writes that other nodes forward or proxy to this one.
    pub fn set_min_durability(&self, level: Durability) {
        self.proxied_clients().min_durability.set(Some(level));
    }

    pub fn set_client_labels(&self, labels: ClientLabels) {
        self.proxied_clients().labels.replace(labels);
    }

    pub fn client_labels(&self) -> Ref<'_, ClientLabels> {
        self.proxied_clients().labels.borrow()
    }

    pub(super) fn min_durability(&self) -> Durability {
        self.proxied_clients()
            .min_durability
            .get()
            .unwrap_or(Durability::Low)
    }

    /// Queues a proxied request. The receiver yields the response, or `None` if the request was rejected without
    /// running any command; it is cancelled if the outcome is unknown. Returns `None` if the request is malformed.
    /// A blocking command makes one attempt, and does not block.
    pub fn submit_proxied_request(
        &self,
        request: Bytes,
        id: Option<CallId>,
    ) -> Option<oneshot::Receiver<Option<Bytes>>> {
        let key = self.proxied_clients().allocate_key();
        let flags = *request.first()?;
        let client = PROXIED_CLIENT_ID_BIT | key;
        let (submission, table) = decode_submission(request, id, client, self.min_durability())?;
        self.client_labels().start_call(client, table);
        let (sender, response) = oneshot::channel();
        self.proxied_clients()
            .start_call(key, &submission.local, flags, id, Some(sender));
        self.submit(submission);
        self.parker().notify();
        Some(response)
    }

    /// Whether this node has yet to answer any proxied call.
    pub fn has_proxied_calls(&self) -> bool {
        let calls = self.proxied_clients().calls.borrow();
        calls.values().any(|call| call.sender.is_some())
    }

    /// See [`CallOutcomes::lookup`].
    pub fn call_outcome(&self, id: CallId, leader: u64, is_fenced: bool) -> CallOutcome {
        let outcomes = self.proxied_clients().outcomes.borrow();
        outcomes.lookup(id, leader, self.position(), is_fenced)
    }

    /// Records a shard's reply to a proxied command.
    pub fn on_proxied_reply(&self, caller: &Caller, reply: Vec<u8>) {
        self.update_call(caller.client, |call| {
            let reply = match call.reply_bytes + reply.len() > PEER_RESPONSE_BYTES_MAX
                && call.reply_bytes > 0
            {
                true => error_bytes(&ErrorCode::Uncertain.with(REPLIES_TOO_LARGE)),
                false => reply,
            };
            call.set_reply(caller.seq as usize, reply);
        });
    }

    /// Records the new leader's replies to a proxied batch that this node passed on after losing leadership.
    pub fn on_proxied_batch_relayed(&self, local: &BatchOrigin, replies: &ProxyReplies) {
        let Some(first) = local.callers.first() else {
            return;
        };
        self.update_call(first.client, |call| {
            call.awaits_all_voters = false;
            call.new_leader_log_index = replies.index;
            for (caller, reply) in local.callers.iter().zip(&replies.replies) {
                let refusal = || error_bytes(&replies.reason);
                let reply = reply.as_ref().map_or_else(refusal, |reply| reply.to_vec());
                call.set_reply(caller.seq as usize, reply);
            }
        });
    }

    /// Handles the rejection of a proxied batch. If none of its commands has run, the whole call is rejected.
    pub fn on_proxied_batch_rejected(&self, local: &BatchOrigin, reason: &Unavailable) {
        let Some(first) = local.callers.first() else {
            return;
        };
        // On `NoReplicas` only the writes are rejected; the reads still run.
        let reads_continue = *reason == Unavailable::NoReplicas;
        if reason.had_no_effect() && !reads_continue {
            return self
                .proxied_clients()
                .end_call(first.client, CallOutcome::NotLogged);
        }
        let calls = self.proxied_clients().calls.borrow();
        let has_id = { calls.get(&(first.client & !SHADOW_CLIENT_BITS)) }
            .is_some_and(|call| call.id.is_some());
        drop(calls);
        if has_id {
            // Other members may know the outcome.
            return self
                .proxied_clients()
                .end_call(first.client, CallOutcome::Unknown);
        }
        let error = error_bytes(reason);
        self.update_call(first.client, |call| {
            call.awaits_all_voters = false;
            let refused = local.callers.iter();
            for caller in refused.filter(|caller| !(reads_continue && caller.is_read)) {
                call.set_reply(caller.seq as usize, error.clone());
            }
        });
    }

    /// Ends a batch's wait for the acknowledgements of all voters (durability `all`). An `error` replaces the replies
    /// to its writes.
    pub fn on_proxied_batch_released(&self, local: &BatchOrigin, error: Option<&Unavailable>) {
        let Some(first) = local.callers.first() else {
            return;
        };
        self.update_call(first.client, |call| {
            call.awaits_all_voters = false;
            if let Some(error) = error {
                let writes = local.callers.iter().filter(|caller| !caller.is_read);
                writes.for_each(|caller| call.set_reply(caller.seq as usize, error_bytes(error)));
            }
        });
    }

    /// Applies `change` to the call with client id `client`, and sends the response if the call is then complete.
    fn update_call(&self, client: u64, change: impl FnOnce(&mut ProxiedCall)) {
        let mut calls = self.proxied_clients().calls.borrow_mut();
        let Some(call) = calls.get_mut(&(client & !SHADOW_CLIENT_BITS)) else {
            return;
        };
        change(call);
        if call.missing_replies == 0 && !call.awaits_all_voters {
            let response = call.response(self.position().index);
            drop(calls);
            self.proxied_clients()
                .end_call(client, CallOutcome::Replied(response));
        }
    }
}

const REPLIES_TOO_LARGE: &str = "the combined replies are too large to be proxied by this node";

fn error_bytes(error: &Unavailable) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_unavailable(error, &mut bytes);
    bytes
}

/// The caller of the command at position `seq` of a call, with these command flags.
fn caller(client: u64, seq: usize, flags: u8) -> Caller {
    Caller {
        client,
        seq: seq as u32,
        core: 0,
        is_read: flags & COMMAND_FLAG_READ != 0,
        // Every call makes progress.
        path: match flags & COMMAND_FLAG_DEFERRABLE != 0 && seq > 0 {
            true => CallerPath::Deferrable,
            false => CallerPath::Ordered,
        },
        protocol: match flags & COMMAND_FLAG_RESP3 {
            0 => Protocol::Resp2,
            _ => Protocol::Resp3,
        },
    }
}

/// Decodes a request into a batch for `client`, and its client table. Returns `None` if it is malformed.
fn decode_submission(
    mut request: Bytes,
    id: Option<CallId>,
    client: u64,
    minimum: Durability,
) -> Option<(Submission, Box<[u8]>)> {
    let mut flags = request.read_u8()?;
    let has_table = flags & REQUEST_FLAG_CLIENT_TABLE != 0;
    flags &= !(REQUEST_FLAG_CLIENT_TABLE | REQUEST_FLAG_DIVISIBLE);
    let count = request.read_u32()? as usize;
    if count == 0 || count > request.len() {
        return None;
    }
    let commands = request.split_to(count);
    let writes = request.read_field()?;
    let reads = request;
    let (mut next, mut callers) = ([&writes[..], &reads[..]], Vec::with_capacity(count));
    let (mut spans, mut logged_flags, mut logged_reads) = (Vec::new(), Vec::new(), Vec::new());
    for (seq, command) in commands.iter().enumerate() {
        let is_read = command & COMMAND_FLAG_READ != 0;
        let rest = &mut next[usize::from(is_read)];
        let header = mutation::parse_header(rest)?;
        by_id(header.id).and(mutation::parse_args(rest, header, &mut spans))?;
        if !is_read {
            flags |= durability_flags(durability_floor(header.id, minimum));
        }
        let bytes = rest.split_off(..header.length)?;
        if id.is_some() && (!is_read || command & COMMAND_FLAG_LOGGED_READ != 0) {
            logged_flags.push(*command);
            logged_reads.extend_from_slice(if is_read { bytes } else { &[] });
        }
        callers.push(caller(client, seq, *command));
    }
    let [unread_writes, table] = next;
    if !unread_writes.is_empty() || !has_table && !table.is_empty() {
        return None;
    }
    let mut batch = Submission {
        local: BatchOrigin {
            core: REMOTE_ORIGIN_CORE,
            needs_all_voters: flags & REQUEST_FLAG_ALL_VOTERS != 0,
            sync: flags & REQUEST_FLAG_FSYNC != 0,
            callers,
            reads: reads[..reads.len() - table.len()].to_vec(),
            ..BatchOrigin::default()
        },
        required_term: id.map(|id| id.term),
        ..Submission::default()
    };
    if !writes.is_empty() {
        batch.commands.resize(RESERVED_HEADER_BYTES, 0);
        if let Some(id) = id {
            let marker = CallMarker {
                id,
                request_flags: flags,
                command_flags: &logged_flags,
                reads: &logged_reads,
            };
            marker.encode(&mut batch.commands);
        }
        batch.commands.reserve_exact(writes.len());
        batch.commands.extend_from_slice(&writes);
    }
    batch.local.bytes = batch.bytes();
    Some((batch, table.into()))
}

#[cfg(test)]
mod tests {
    use super::super::remote::RemoteRequest;
    use super::*;
    use crate::command::{CATALOG_CHANGE_ID, by_name};

    #[test]
    fn leader_raises_proxied_writes_to_the_minimum_durability() {
        let [get, del] = [b"get", b"del"].map(|name| by_name(name).unwrap().id);
        for (id, minimum, sync_and_all) in [
            (del, Durability::Medium, (false, false)),
            (del, Durability::High, (true, false)),
            (del, Durability::All, (true, true)),
            (get, Durability::All, (false, false)),
            (CATALOG_CHANGE_ID, Durability::Low, (true, false)),
            (CATALOG_CHANGE_ID, Durability::All, (true, false)),
        ] {
            let (mut command, mut request) =
                (Vec::new(), RemoteRequest::with_durability(Durability::Low));
            mutation::write_slices(&mut command, id, mutation::NO_SINGLE_SLOT, 0, &[b"k"]);
            request.push(&command, id == get, Protocol::Resp2);
            let (batch, _) =
                decode_submission(request.to_bytes(), None, PROXIED_CLIENT_ID_BIT, minimum)
                    .unwrap();
            assert_eq!(
                (batch.local.sync, batch.local.needs_all_voters),
                sync_and_all,
                "{id} {minimum}"
            );
        }
    }
}
