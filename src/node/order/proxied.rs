//! The leader's side of *proxying*: it runs the commands of another node's clients. The module `proxy` is that node's
//! side. A *call* is one RPC with such commands.
//!
//! The commands of a call are queued as one batch, whose originating core is `REMOTE_ORIGIN_CORE` instead of a real
//! core. The shards' replies are collected here and returned together.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};
use futures::channel::oneshot;

use crate::base::config::Durability;
use crate::base::error::Unavailable;
use crate::base::limits::PEER_RESPONSE_BYTES_MAX;
use crate::command::{by_id, durability_floor, mutation};
use crate::net::resp::{Error, Protocol, encode_error};
use crate::shard::{BatchOrigin, Caller};

use super::entry::RESERVED_HEADER_BYTES;
use super::proxy::ProxyReplies;
use super::remote::{
    COMMAND_FLAG_READ, COMMAND_FLAG_RESP3, REQUEST_FLAG_ALL_VOTERS, REQUEST_FLAG_FSYNC,
    durability_flags,
};
use super::sequencer::Sequencer;
use super::submission::Submission;

/// The placeholder that a proxied batch has instead of the number of its originating core.
pub const REMOTE_ORIGIN_CORE: usize = usize::MAX;

/// The commands of a proxied call use the call's id, with this bit set, as their client id. The client ids of real
/// connections never have this bit.
const PROXIED_CLIENT_ID_BIT: u64 = 1 << 63;

/// Collects the replies to proxied requests.
#[derive(Default)]
pub struct ProxiedClients {
    calls: RefCell<BTreeMap<u64, ProxiedCall>>,
    /// Call ids are never reused, because a reply may arrive late.
    next_call_id: Cell<u64>,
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
    sender: oneshot::Sender<Option<Bytes>>,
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

    /// Sends the response, in the format that the module `remote` describes.
    fn respond(self, index: u64) {
        let mut response = Vec::with_capacity(8 + 4 * self.replies.len() + self.reply_bytes);
        response.put_u64_le(index.max(self.new_leader_log_index));
        for reply in self.replies.into_iter().flatten() {
            response.put_u32_le(reply.len() as u32);
            response.put_slice(&reply);
        }
        // Ignore the error: the RPC handler may no longer be waiting.
        let _ = self.sender.send(Some(response.into()));
    }
}

impl Sequencer {
    /// Sets the minimum durability of the writes that other nodes forward or proxy to this one.
    pub fn set_min_durability(&self, level: Durability) {
        self.proxied_clients().min_durability.set(Some(level));
    }

    pub(super) fn min_durability(&self) -> Durability {
        self.proxied_clients()
            .min_durability
            .get()
            .unwrap_or(Durability::Low)
    }

    /// Queues a proxied request. The receiver yields the response, or `None` if the request was rejected without
    /// running any command. Returns `None` if the request is malformed or has a blocking command.
    pub fn submit_proxied_request(
        &self,
        request: Bytes,
    ) -> Option<oneshot::Receiver<Option<Bytes>>> {
        let call_id = self.proxied_clients().next_call_id.get();
        let submission = decode_submission(
            request,
            PROXIED_CLIENT_ID_BIT | call_id,
            self.min_durability(),
        )?;
        let (sender, response) = oneshot::channel();
        let callers = &submission.local.callers;
        let call = ProxiedCall {
            replies: callers.iter().map(|_| None).collect(),
            missing_replies: callers.len(),
            reply_bytes: 0,
            awaits_all_voters: submission.local.needs_all_voters && !submission.commands.is_empty(),
            new_leader_log_index: 0,
            sender,
        };
        self.proxied_clients().next_call_id.set(call_id + 1);
        self.proxied_clients()
            .calls
            .borrow_mut()
            .insert(call_id, call);
        self.submit(submission);
        self.parker().notify();
        Some(response)
    }

    /// Whether any proxied call is pending.
    pub fn has_proxied_calls(&self) -> bool {
        !self.proxied_clients().calls.borrow().is_empty()
    }

    /// Records a shard's reply to a proxied command.
    pub fn on_proxied_reply(&self, caller: &Caller, reply: Vec<u8>) {
        self.update_call(caller.client, |call| {
            let reply = match call.reply_bytes + reply.len() > PEER_RESPONSE_BYTES_MAX
                && call.reply_bytes > 0
            {
                true => error_bytes(&REPLIES_TOO_LARGE),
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
                let refusal = || error_bytes(&Error::new(replies.reason.to_string()));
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
            let mut calls = self.proxied_clients().calls.borrow_mut();
            if let Some(call) = calls.remove(&(first.client & !PROXIED_CLIENT_ID_BIT)) {
                let _ = call.sender.send(None);
            }
            return;
        }
        let error = error_bytes(&Error::new(reason.to_string()));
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
    pub fn on_proxied_batch_released(&self, local: &BatchOrigin, error: Option<&Error>) {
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
        let (call_id, mut calls) = (
            client & !PROXIED_CLIENT_ID_BIT,
            self.proxied_clients().calls.borrow_mut(),
        );
        let Some(call) = calls.get_mut(&call_id) else {
            return;
        };
        change(call);
        if call.missing_replies == 0
            && !call.awaits_all_voters
            && let Some(call) = calls.remove(&call_id)
        {
            call.respond(self.position().index);
        }
    }
}

static REPLIES_TOO_LARGE: Error =
    Error::from_static("UNCERTAIN the combined replies are too large to be proxied by this node");

fn error_bytes(error: &Error) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_error(error, &mut bytes);
    bytes
}

/// Decodes a request into a batch for `client`. Returns `None` if it is malformed or has a blocking command.
fn decode_submission(mut request: Bytes, client: u64, minimum: Durability) -> Option<Submission> {
    let mut flags = request.try_get_u8().ok()?;
    let count = request.try_get_u32_le().ok()? as usize;
    if count == 0 || count > request.len() {
        return None;
    }
    let commands = request.split_to(count);
    let length = request.try_get_u32_le().ok()? as usize;
    if length > request.len() {
        return None;
    }
    let writes = request.split_to(length);
    let reads = request;
    let (mut next, mut callers) = ([&writes[..], &reads[..]], Vec::with_capacity(count));
    let mut spans = Vec::new();
    for (seq, command) in commands.iter().enumerate() {
        let is_read = command & COMMAND_FLAG_READ != 0;
        let rest = &mut next[usize::from(is_read)];
        let header = mutation::parse_header(rest)?;
        if by_id(header.id)?.blocks(mutation::parse_args(rest, header, &mut spans)?) {
            return None;
        }
        if !is_read {
            flags |= durability_flags(durability_floor(header.id, minimum));
        }
        *rest = &rest[header.length..];
        callers.push(Caller {
            client,
            seq: seq as u32,
            core: 0,
            is_read,
            is_ordered: true,
            protocol: match command & COMMAND_FLAG_RESP3 {
                0 => Protocol::Resp2,
                _ => Protocol::Resp3,
            },
        });
    }
    if !next.iter().all(|rest| rest.is_empty()) {
        return None;
    }
    let mut batch = Submission {
        local: BatchOrigin {
            core: REMOTE_ORIGIN_CORE,
            needs_all_voters: flags & REQUEST_FLAG_ALL_VOTERS != 0,
            sync: flags & REQUEST_FLAG_FSYNC != 0,
            callers,
            reads: reads.to_vec(),
            ..BatchOrigin::default()
        },
        ..Submission::default()
    };
    if !writes.is_empty() {
        batch.commands.reserve(RESERVED_HEADER_BYTES + writes.len());
        batch.commands.resize(RESERVED_HEADER_BYTES, 0);
        batch.commands.extend_from_slice(&writes);
    }
    batch.local.bytes = batch.bytes();
    Some(batch)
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
            let batch =
                decode_submission(request.to_bytes(), PROXIED_CLIENT_ID_BIT, minimum).unwrap();
            assert_eq!(
                (batch.local.sync, batch.local.needs_all_voters),
                sync_and_all,
                "{id} {minimum}"
            );
        }
    }
}
