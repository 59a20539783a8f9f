//! Proxying: the leader serves the clients of a follower that cannot serve them itself.
//!
//! A follower normally replies from its own shards as it applies the log. With a full disk it applies nothing new, and
//! after an outage it has a long backlog. It then sends its clients' requests to the leader, one RPC (*call*) at a
//! time, and relays the replies. The module `proxied` is the leader's side, and `remote` defines the wire format. A
//! *batch* is one core's commands from one event loop iteration.
//!
//! Two kinds of command are not proxied, and get the error for this node's degraded state: blocking commands, because a
//! blocked client must be registered on its own node's shards; and the reads of clients with `CLIENT TRACKING`, because
//! this node would not see the changes that invalidate them.

use std::sync::Arc;

use bytes::Bytes;

use crate::base::error::Unavailable;
use crate::base::limits::ENTRY_BYTES_SOFT;
use crate::command::{by_id, mutation};
use crate::node::raft_status::{RaftRole, RaftStatus};
use crate::shard::{BatchOrigin, Caller};

use super::output::{Outgoing, Output};
use super::queue::{Batch, BatchQueue, BatchState};
use super::remote::{
    DeposedLeaderTimer, REQUEST_FLAG_ALL_VOTERS, REQUEST_FLAG_FSYNC, RemoteReplies, RemoteRequest,
};

/// Client requests for the leader to execute.
pub struct ProxyCall {
    pub call_id: u64,
    pub leader: u64,
    flags: u8,
    /// Each batch's encoded writes, and its origin (its clients and reads). Both are shared with the batch queue.
    batches: Vec<(Bytes, Arc<BatchOrigin>)>,
}

impl ProxyCall {
    pub fn request(&self) -> RemoteRequest<'_> {
        let mut request = RemoteRequest::with_flags(self.flags);
        for (writes, local) in &self.batches {
            for (caller, command) in commands_with_callers(writes, local) {
                if can_proxy(caller, command) {
                    request.push(command, caller.is_read, caller.protocol);
                }
            }
        }
        request
    }
}

/// The leader's replies to a batch, in the order of its commands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProxyReplies {
    /// The log index of the batch's writes, or a later index.
    pub index: u64,
    /// `None` for a command that did not run.
    pub replies: Vec<Option<Bytes>>,
    /// The error for the commands without a reply.
    pub reason: Unavailable,
}

/// Proxies this node's batches to the leader, one call at a time.
#[derive(Default)]
pub(super) struct Proxy {
    pending_call: Option<PendingCall>,
}

/// A proxy call that is in flight or ready to be sent.
pub(super) struct PendingCall {
    call_id: u64,
    leader: u64,
    deposed_timer: DeposedLeaderTimer,
    unsent_call: Option<ProxyCall>,
    /// Each batch's number, and which of its commands were sent.
    batches: Vec<(u64, Vec<bool>)>,
}

impl Proxy {
    pub fn is_idle(&self) -> bool {
        self.pending_call.is_none()
    }

    /// Builds a call from the waiting batches. If none of their commands can be proxied, returns the call's id: the
    /// call is then complete without being sent.
    pub fn prepare(&mut self, queue: &mut BatchQueue, leader: u64) -> Option<u64> {
        assert!(self.is_idle(), "only one proxy call may be in flight");
        let call_id = queue.allocate_number();
        let mut unsent_call = ProxyCall {
            call_id,
            leader,
            flags: 0,
            batches: Vec::new(),
        };
        let (mut batches, mut bytes, mut has_commands) = (Vec::new(), 0, false);
        // Batches that were already proposed or forwarded must complete first.
        for batch in queue.iter_mut().take_while(|batch| batch.is_unsent()) {
            let fits =
                bytes + batch.commands().len() + batch.origin.reads.len() <= ENTRY_BYTES_SOFT;
            // The leader accepts or rejects a request as a whole, so do not mix durability `all` with other levels.
            let same_durability =
                (unsent_call.flags & REQUEST_FLAG_ALL_VOTERS != 0) == batch.origin.needs_all_voters;
            if has_commands && !(fits && same_durability) {
                break;
            }
            unsent_call.flags |= if batch.sync { REQUEST_FLAG_FSYNC } else { 0 };
            unsent_call.flags |= if batch.origin.needs_all_voters {
                REQUEST_FLAG_ALL_VOTERS
            } else {
                0
            };
            let writes = batch.commands_as_shared_bytes();
            let sent = commands_with_callers(&writes, &batch.origin).map(|(caller, command)| {
                let is_sent = can_proxy(caller, command);
                has_commands |= is_sent;
                bytes += if is_sent { command.len() } else { 0 };
                is_sent
            });
            batches.push((batch.number, sent.collect()));
            unsent_call.batches.push((writes, batch.origin.clone()));
            batch.mark_proxied(call_id);
        }
        if batches.is_empty() {
            return None;
        }
        self.pending_call = Some(PendingCall {
            call_id,
            leader,
            deposed_timer: DeposedLeaderTimer::default(),
            unsent_call: has_commands.then_some(unsent_call),
            batches,
        });
        (!has_commands).then_some(call_id)
    }

    /// Takes the call that is ready to be sent.
    pub fn take_call(&mut self) -> Option<ProxyCall> {
        self.pending_call.as_mut()?.unsent_call.take()
    }

    /// Removes and returns the pending call with this id. Returns `None` if that call was abandoned.
    pub fn finish(&mut self, call_id: u64) -> Option<PendingCall> {
        self.pending_call
            .take_if(|pending| pending.call_id == call_id)
    }

    /// Returns the id of the pending call if it should be abandoned, because its leader has been replaced and does not
    /// answer. Every later batch waits for that call. If this node is the new leader, so do the commands that other
    /// Raft groups forward to it.
    pub fn call_to_deposed_leader(&mut self, status: RaftStatus, now_ms: u64) -> Option<u64> {
        let pending = self.pending_call.as_mut()?;
        let is_deposed = match status.role {
            RaftRole::Follower { leader } => leader != pending.leader,
            _ => status.is_active_leader(),
        };
        pending
            .deposed_timer
            .tick(is_deposed, now_ms)
            .then_some(pending.call_id)
    }

    /// Drops the call if all its batches have timed out. Returns whether it did.
    pub fn drop_orphaned_call(&mut self, queue: &mut BatchQueue) -> bool {
        let is_orphaned = |pending: &mut PendingCall| {
            let state = BatchState::Proxied {
                call_id: pending.call_id,
            };
            !queue.iter_mut().any(|batch| batch.state() == state)
        };
        self.pending_call.take_if(is_orphaned).is_some()
    }
}

impl PendingCall {
    pub fn commands_sent(&self) -> usize {
        let sent = self.batches.iter().flat_map(|(_, sent)| sent);
        sent.filter(|sent| **sent).count()
    }

    /// Passes the replies on to the batches' cores. Commands without a reply fail with `reason`.
    pub fn push_replies(
        self,
        executed: RemoteReplies,
        reason: &Unavailable,
        queue: &mut BatchQueue,
        output: &mut Output,
    ) {
        let mut replies = executed.replies.into_iter();
        for (number, sent) in self.batches {
            let replies = sent
                .into_iter()
                .map(|sent| sent.then(|| replies.next()).flatten())
                .map(|reply| reply.filter(|reply| !reply.is_empty()));
            let proxy_replies = ProxyReplies {
                index: executed.index,
                replies: replies.collect(),
                reason: reason.clone(),
            };
            // The batch may have timed out meanwhile.
            if let Some(batch) = queue.remove(number) {
                output.push_outcome(Outgoing::RepliesFromLeader(
                    batch.origin,
                    proxy_replies.into(),
                ));
            }
        }
        // The leader ran the writes, and this node has not applied them. A read index obtained during the call may
        // precede them, so request a new one.
        queue.restart_reads();
    }

    /// After a failed call, requeues the batches that certainly had no effect, and reports the others as uncertain.
    pub fn retry_or_fail(self, is_refused: bool, queue: &mut BatchQueue, output: &mut Output) {
        for (number, _) in self.batches {
            let found = queue.iter_mut().find(|one| one.number == number);
            let is_retryable = |batch: &&mut Batch| is_refused || batch.commands().is_empty();
            if let Some(batch) = found.filter(is_retryable) {
                batch.requeue();
            } else if let Some(batch) = queue.remove(number) {
                output.push_failure(batch.origin, Unavailable::Uncertain);
            }
        }
    }
}

/// Whether a node in this state must proxy its clients' requests to the leader.
pub(super) fn must_proxy(role: RaftRole, degraded: Option<&Unavailable>) -> bool {
    let cannot_apply = matches!(
        degraded,
        Some(Unavailable::DiskFull(_) | Unavailable::Busy(_) | Unavailable::Loading)
    );
    matches!(role, RaftRole::Follower { .. }) && cannot_apply
}

/// Iterates over the encoded commands of a batch in order, each with the client that sent it.
fn commands_with_callers<'a>(
    mut writes: &'a [u8],
    local: &'a BatchOrigin,
) -> impl Iterator<Item = (&'a Caller, &'a [u8])> {
    let mut reads = &local.reads[..];
    local.callers.iter().map(move |caller| {
        let rest = if caller.is_read {
            &mut reads
        } else {
            &mut writes
        };
        let length = mutation::parse_header(rest).map_or(rest.len(), |head| head.length);
        let (command, tail) = rest.split_at(length);
        *rest = tail;
        (caller, command)
    })
}

fn can_proxy(caller: &Caller, command: &[u8]) -> bool {
    let spec = mutation::parse_header(command).and_then(|head| by_id(head.id));
    let may_block = spec.is_none_or(|spec| spec.blocking.is_some()) || caller.waiter().is_some();
    !may_block && !caller.is_tracked()
}
