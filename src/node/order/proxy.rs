//! Proxying: the leader serves the clients of a follower that cannot serve them itself.
//!
//! A follower normally replies from its own shards as it applies the log. With a full disk it applies nothing new, after
//! an outage it has a long backlog, and in quarantine its data is wrong. It then sends its clients' requests to the
//! leader, one RPC (*call*) at a time, and relays the replies. This module chooses the batches, `sender` tracks the
//! call, and `proxied` is the leader's side. A *batch* is one core's commands from one event loop iteration.
//!
//! Two kinds of command are not proxied, and get the error for this node's degraded state: blocking commands, because a
//! blocked client must be registered on its own node's shards; and the reads of clients with `CLIENT TRACKING`, because
//! this node would not see the changes that invalidate them.

use std::sync::Arc;

use bytes::Bytes;

use crate::base::config::Durability;
use crate::base::error::Unavailable;
use crate::command::{by_id, mutation};
use crate::node::raft_status::{RaftRole, RaftStatus};
use crate::shard::connection_order::Connections;
use crate::shard::{BatchOrigin, Caller};

use super::call_id::CallId;
use super::output::{Outgoing, Output};
use super::queue::BatchQueue;
use super::remote::{Outcome, RemoteReplies, RemoteRequest};
use super::sender::{Call, CallItem, ItemResult, Sender};

/// A call that is ready to be sent. [`Proxy::request`] returns its commands.
pub struct ProxyCall {
    pub call_id: u64,
    pub leader: u64,
    pub term: u64,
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
    /// The batch's encoded writes, for retrying those that found a slot locked.
    pub writes: Bytes,
}

/// A batch in a call. Its buffers are shared with the batch queue, where it stays until it has an outcome.
struct ProxiedBatch {
    number: u64,
    writes: Bytes,
    origin: Arc<BatchOrigin>,
}

impl CallItem for ProxiedBatch {
    fn callers(&self) -> &[Caller] {
        &self.origin.callers
    }

    fn commands(&self) -> impl Iterator<Item = (&Caller, &[u8])> {
        let commands = commands_with_callers(&self.writes, &self.origin);
        commands.filter(|(caller, command)| can_proxy(caller, command))
    }

    fn bytes(&self) -> usize {
        self.writes.len() + self.origin.reads.len()
    }

    fn durability(&self) -> Durability {
        self.origin.durability()
    }
}

impl ProxiedBatch {
    /// Assigns the replies to the commands that were sent. The other commands have none.
    fn assign_replies(&self, replies: &mut [Bytes]) -> Vec<Option<Bytes>> {
        let mut replies = replies.iter_mut().map(std::mem::take);
        commands_with_callers(&self.writes, &self.origin)
            .map(|(caller, command)| can_proxy(caller, command).then(|| replies.next())?)
            .map(|reply| reply.filter(|reply| !reply.is_empty()))
            .collect()
    }
}

/// Proxies this node's batches to the leader, one call at a time.
#[derive(Default)]
pub struct Proxy {
    /// A call's target is the leader's id.
    sender: Sender<u64, ProxiedBatch>,
    unsent_call: Option<ProxyCall>,
    /// The term of the last call, and the log index in the last response from that term, or 0.
    leader_position: (u64, u64),
}

impl Proxy {
    pub fn is_idle(&self) -> bool {
        self.sender.calls().next().is_none()
    }

    /// Builds a call from the waiting batches. If none of their commands can be proxied, returns the call's id: the
    /// call is then complete without being sent.
    pub(super) fn prepare(
        &mut self,
        queue: &mut BatchQueue,
        leader: u64,
        term: u64,
    ) -> Option<u64> {
        assert!(self.is_idle(), "only one proxy call may be in flight");
        let mut call = Call::new(leader);
        let count = proxiable_count(queue);
        for batch in queue.iter_mut().take(count) {
            let proxied = ProxiedBatch {
                number: batch.number,
                writes: batch.commands_as_shared_bytes(),
                origin: batch.origin.clone(),
            };
            if !call.accepts(&proxied) {
                break;
            }
            call.push(proxied);
            batch.mark_proxied();
        }
        if call.items().is_empty() {
            return None;
        }
        let has_commands = call.has_commands();
        // The call needs no deadline, because its batches time out in the queue.
        let call_id = self.sender.start(call, None);
        self.unsent_call = has_commands.then_some(ProxyCall {
            call_id,
            leader,
            term,
        });
        if self.leader_position.0 != term {
            self.leader_position = (term, 0);
        }
        (!has_commands).then_some(call_id)
    }

    /// Takes the call that is ready to be sent.
    pub fn take_call(&mut self) -> Option<ProxyCall> {
        self.unsent_call.take()
    }

    pub fn request(&self, call_id: u64) -> RemoteRequest<'_> {
        self.sender.request(call_id)
    }

    /// Returns the id with which `call` is sent. This node has applied the log up to `applied_index`.
    pub fn assign_call_id(&mut self, call: &ProxyCall, applied_index: u64) -> CallId {
        let after_index = applied_index.max(self.leader_position.1);
        self.sender
            .assign_call_id(call.call_id, call.term, after_index)
    }

    /// Records that the call is sent without an id after all.
    pub fn clear_call_id(&mut self, call_id: u64) {
        self.sender.set_has_call_id(call_id, false);
    }

    pub fn is_in_flight(&self, call_id: u64) -> bool {
        self.sender.is_in_flight(call_id)
    }

    /// Ends a call: passes the replies on to the batches' cores, or requeues or fails the batches. Commands that did
    /// not run fail with `reason`. Returns whether the leader replied, or `None` if the call was abandoned.
    pub(super) fn finish(
        &mut self,
        call_id: u64,
        outcome: Outcome<RemoteReplies>,
        reason: &Unavailable,
        queue: &mut BatchQueue,
        output: &mut Output,
    ) -> Option<bool> {
        let index = match &outcome {
            Outcome::Done(done) => done.index,
            Outcome::Refused | Outcome::Unknown => 0,
        };
        let on_batch = |_: &u64, batch: ProxiedBatch, result: ItemResult<'_>| match result {
            ItemResult::Retry => queue.requeue(batch.number),
            // The batch has timed out meanwhile.
            _ if queue.remove(batch.number).is_none() => {}
            ItemResult::Uncertain => output.push_failure(batch.origin, Unavailable::Uncertain),
            ItemResult::Replied { index, replies } => {
                let replies = ProxyReplies {
                    index,
                    replies: batch.assign_replies(replies),
                    reason: reason.clone(),
                    writes: batch.writes,
                };
                output.push_outcome(Outgoing::RepliesFromLeader(batch.origin, replies.into()));
            }
        };
        let (_, has_replied) = self.sender.finish(call_id, outcome, on_batch)?;
        // Forget the index after a failure too: the leader refuses a call if its log ends before that index.
        self.leader_position.1 = index;
        if has_replied {
            // The leader ran the writes, and this node has not applied them. A read index obtained during the call may
            // precede them, so request a new one.
            queue.restart_reads();
        }
        Some(has_replied)
    }

    /// Returns the id of the call in flight if it should be abandoned, because its leader has been replaced and does
    /// not answer. Every later batch waits for that call. If this node is the new leader, so do the commands that other
    /// Raft groups forward to it.
    pub fn call_to_deposed_leader(&mut self, status: RaftStatus, now_ms: u64) -> Option<u64> {
        let is_deposed = |called: &u64| match status.role {
            RaftRole::Follower { leader } => leader != *called,
            _ => status.is_active_leader(),
        };
        self.sender.overdue_calls(is_deposed, now_ms).pop()
    }

    /// Drops the call if all its batches have timed out. Returns whether it did.
    pub(super) fn drop_orphaned_call(&mut self, queue: &BatchQueue) -> bool {
        let is_orphaned = !self.is_idle() && !queue.has_proxied_batches();
        if is_orphaned {
            self.sender.clear();
            self.unsent_call = None;
        }
        is_orphaned
    }
}

/// How many batches at the front of the queue may be proxied.
///
/// A batch that was already proposed or forwarded runs here when it commits, and so do the reads ahead of it. The leader
/// is past that position. So a batch stays if one of its connections has a later request among those.
fn proxiable_count(queue: &mut BatchQueue) -> usize {
    let batches = Vec::from_iter(queue.iter_mut().map(|batch| &*batch));
    let Some(last_sent) = batches.iter().rposition(|batch| !batch.is_unsent()) else {
        return batches.len();
    };
    let (mut later, mut count) = (Connections::default(), last_sent);
    for (index, batch) in batches[..=last_sent].iter().enumerate().rev() {
        #[cfg(feature = "sim")]
        if crate::rt::sim::has_bug(crate::rt::sim::Bug::ProxyReadPastWrite) {
            later.clear();
        }
        let callers = &batch.origin.callers;
        if !batch.is_unsent() || callers.iter().any(|caller| later.contains(caller)) {
            count = index;
        }
        later.extend(callers);
    }
    count
}

/// Whether a node in this state must proxy its clients' requests to the leader.
pub(super) fn must_proxy(role: RaftRole, degraded: Option<&Unavailable>) -> bool {
    let cannot_apply = matches!(
        degraded,
        Some(
            Unavailable::DiskFull(_)
                | Unavailable::Busy(_)
                | Unavailable::Loading
                | Unavailable::Diverged
        )
    );
    matches!(role, RaftRole::Follower { .. }) && cannot_apply
}

/// Iterates over the encoded commands of a batch in order, each with the client that sent it.
pub fn commands_with_callers<'a>(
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
