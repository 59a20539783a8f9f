//! Queues and orders the commands that this node forwards to other Raft groups. `order::sender` tracks the calls, and
//! `calls.rs` does the I/O.
//!
//! Each target group has a queue. The commands for slots that it has paused for a move wait in a second one.
//!
//! A *call* is one RPC to a group's leader. It carries all queued commands, except those
//! of client connections that have another call in flight for the same slots. So a connection's commands on a slot stay
//! in order when a call is refused, or when a group split moves the slot, and a slow call holds up no other connection.
//! The connections that only read get calls of their own, which need not wait for a commit.
//!
//! A command that finds its slot locked is sent again after a backoff, which holds its connection like a call. No lock
//! ends between two commands of a call, because the steps that unlock come first in it. It times out only
//! if its group is not working (`liveness.rs`).
//!
//! A leader refuses a call whose writes may allocate more than it has room for, and names these *growing* writes
//! (`reserve.rs`). Their connections then back off too, and the next calls carry half as many of them. A call that
//! passes allows twice its number. `read_pacing.rs` limits the reads.

use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};

use bytes::Bytes;

use crate::base::address::NodeAddress;
use crate::base::config::Durability;
use crate::base::error::{ErrorCode, Unavailable};
use crate::base::limits::{
    FORWARD_BACKOFF_MS_MAX, FORWARD_BACKOFF_MS_MIN, FORWARD_BYTES_PER_MS,
    FORWARD_RPCS_IN_FLIGHT_MAX, FORWARD_TIMEOUT_MS, LIVENESS_POLL_MS, LOCK_BACKOFF_DIVISOR,
    NO_QUORUM_MS_MIN, OVERDUE_BACKLOG_MS, OVERDUE_FORWARD_TIMEOUT_MS, RESERVATION_BACKOFF_MS,
};
use crate::base::slot::Placement;
use crate::base::slot_set::SlotSet;
use crate::client::is_seq_before;
use crate::command::cross_group::{FINISH_ID, LOCKED_REPLY, carries_part, is_eager_prepare};
use crate::command::{Growth, mutation};
use crate::net::resp::{Failure, encode_error, into_result};
use crate::node::cluster::group_map::GroupMap;
use crate::node::order::call_id::CallId;
use crate::node::order::remote::{Outcome, RemoteReplies, RemoteRequest};
use crate::node::order::sender::{Call, CallItem, ItemResult, Sender};
use crate::node::order::timeouts::NoQuorumTimeout;
use crate::shard::connection_order::{ConnectionId, Connections, connection};
use crate::shard::{Caller, ForwardedCommand, Handback};

use super::read_pacing::{ReadReplies, is_repeatable};
use super::task_lock::{TaskLock, TaskLockGuard};

const OVERTAKEN_MESSAGE: &str =
    "the command has not run: a split or move of its slot was aborted meanwhile";

const LOCKED_MESSAGE: &str =
    "the command has not run: a transaction that waits for another group has locked its slot";

/// Set in the id of the queue for a group's paused slots. No group id has this bit.
pub const PAUSED_QUEUE: u16 = 1 << 15;

/// The reply to a forwarded command.
#[derive(Debug)]
pub struct ForwardedCommandReply {
    pub caller: Caller,
    /// The command's encoded result, which may be its own error.
    pub result: Result<Bytes, Unavailable>,
    /// The error ends a wait for the group's quorum.
    pub has_timed_out: bool,
    /// For a write: the group that ran it, and an index in that group's log at or after the write's entry.
    pub write_position: Option<(u16, u64)>,
    /// The same for each group of a write that ran in several.
    pub fan_out_write_positions: Vec<(u16, u64)>,
    /// The command, if its group has declined it and then served its slot again. Its connection's core queues it again
    /// unless a later request may have overtaken it; only then does the client get `result`.
    pub returned_command: Option<Box<ForwardedCommand>>,
    /// The command's slot, if the forwarder has given up on it without running it.
    pub(super) refused_slot: Option<u16>,
}

impl ForwardedCommandReply {
    pub fn failed(caller: Caller, failure: impl Into<Failure>) -> ForwardedCommandReply {
        let result = match failure.into() {
            Failure::Command(error) => {
                let mut bytes = Vec::new();
                encode_error(&error, &mut bytes);
                Ok(bytes.into())
            }
            Failure::Unavailable(reason) => Err(reason),
        };
        ForwardedCommandReply {
            result,
            ..ForwardedCommandReply::new(caller, Bytes::new())
        }
    }

    /// `reply` may be an error with a tag (see [`Failure`]).
    pub(super) fn new(caller: Caller, reply: Bytes) -> ForwardedCommandReply {
        ForwardedCommandReply {
            caller,
            result: into_result(reply),
            has_timed_out: false,
            write_position: None,
            fan_out_write_positions: Vec::new(),
            returned_command: None,
            refused_slot: None,
        }
    }

    /// Copies the error of this reply.
    pub(super) fn error_for(&self, caller: Caller) -> ForwardedCommandReply {
        ForwardedCommandReply {
            result: self.result.clone(),
            ..ForwardedCommandReply::new(caller, Bytes::new())
        }
    }

    pub(super) fn is_uncertain(&self) -> bool {
        matches!(&self.result, Err(reason) if !reason.had_no_effect())
    }

    /// The command's encoded result; empty if it has none.
    pub(super) fn bytes(&self) -> &[u8] {
        self.result.as_deref().unwrap_or_default()
    }

    /// Returns a declined command to its connection's core; see [`ForwardedCommandReply::returned_command`].
    pub(super) fn returned(
        command: ForwardedCommand,
        message: &'static str,
    ) -> ForwardedCommandReply {
        ForwardedCommandReply {
            returned_command: Some(Box::new(ForwardedCommand {
                returned_by_group: None,
                ..command
            })),
            ..ForwardedCommandReply::failed(command.caller, ErrorCode::TryAgain.with(message))
        }
    }
}

/// An RPC that is ready to be sent to a group's leader. [`Forwarder::request`] returns its commands.
pub struct GroupCall {
    pub id: u64,
    pub group: u16,
    pub leader: (u64, NodeAddress),
    pub changes_shared_catalog: bool,
    /// When the oldest command was queued, plus the time that transferring the commands may take.
    pub since_ms: u64,
}

#[derive(Default)]
pub struct Forwarder {
    queues: BTreeMap<u16, GroupQueue>,
    /// [`GroupMap::version`] when the commands were last assigned to queues.
    map_version: u64,
    sender: Sender<CallTarget, QueuedCommand>,
    next_sequence: u64,
    /// The connections that wait for a lock or for memory in a group, each with the id of the call that has found that.
    backoffs: BTreeMap<(u16, ConnectionId), u64>,
    /// Something has changed, so [`Forwarder::take_calls`] must check the queues again.
    needs_poll: bool,
    replies: Vec<ForwardedCommandReply>,
    /// How many of the `replies` [`Forwarder::refuse_writes_behind_refusals`] has seen.
    examined_reply_count: usize,
    timeout: NoQuorumTimeout,
    /// The time of the last [`Forwarder::expire`].
    last_tick_ms: u64,
}

#[derive(Default)]
struct GroupQueue {
    items: VecDeque<QueuedCommand>,
    /// The delay before the next attempt; 0 while the group responds.
    backoff_ms: u64,
    /// A task is looking up the group's leader; nothing is sent meanwhile.
    is_finding_leader: bool,
    /// The last call has failed, so the leader must be looked up before the next one.
    must_find_leader: bool,
    /// When a command last timed out, unless the group has responded since.
    timed_out_ms: Option<u64>,
    /// The most growing writes in a call, once the group has had no room for one.
    growing_max: Option<usize>,
    /// The group has had no room for the last call with growing writes.
    lacks_room: bool,
    /// The most reads in a call, once the group has replied to one.
    reads_max: Option<usize>,
    /// When the group was last known to be working, although commands waited for it.
    working_ms: u64,
    /// For how long commands have waited without a sign of life from the group. This core's stalls do not count.
    silence_ms: u64,
    /// Held while its leader is asked for that.
    question: TaskLock,
}

struct QueuedCommand {
    sequence: u64,
    queued_ms: u64,
    is_overdue: bool,
    /// Whether the command needs a reservation, once a leader without room has said so.
    is_growing: Option<bool>,
    forwarded_command: ForwardedCommand,
}

/// The leader that a call goes to, and the slots of its group.
struct CallTarget {
    group: u16,
    slots: SlotSet,
    leader: u64,
    /// The call is of the kind [`CallKind::Reads`].
    is_read_only: bool,
}

/// Whose commands a call carries. Holds the connections that have a write in the queue.
#[derive(Clone, Copy)]
enum CallKind<'c> {
    Writes(&'c Connections),
    /// Like `Writes`, up to each connection's first write that may be growing, so that the leader has room for the call.
    PlainWrites(&'c Connections),
    Reads(&'c Connections),
}

impl CallKind<'_> {
    fn growing_max(self, queue: &GroupQueue) -> Option<usize> {
        match self {
            CallKind::PlainWrites(_) => Some(0),
            CallKind::Writes(_) | CallKind::Reads(_) => queue.growing_max,
        }
    }

    fn includes(self, caller: &Caller) -> bool {
        match self {
            CallKind::Writes(writing) | CallKind::PlainWrites(writing) => writing.contains(caller),
            CallKind::Reads(writing) => !writing.contains(caller),
        }
    }
}

impl CallItem for QueuedCommand {
    fn callers(&self) -> &[Caller] {
        std::slice::from_ref(&self.forwarded_command.caller)
    }

    fn commands(&self) -> impl Iterator<Item = (&Caller, &[u8])> {
        let forwarded = &self.forwarded_command;
        std::iter::once((&forwarded.caller, &forwarded.command[..]))
    }

    fn bytes(&self) -> usize {
        self.forwarded_command.command.len()
    }

    fn durability(&self) -> Durability {
        self.forwarded_command.durability
    }
}

impl QueuedCommand {
    fn slot(&self) -> u16 {
        self.forwarded_command.placement.slot().unwrap_or(0)
    }

    /// The id of the queue in which the command waits.
    fn queue(&self, map: &GroupMap) -> u16 {
        let Some(slot) = self.forwarded_command.placement.slot() else {
            return 0;
        };
        // Only this node's log tells how the pause ended, even if gossip already names a new owner. A shard may also
        // have applied a pause that the map has yet to see.
        if let Some(Handback { group, pause_count }) = self.forwarded_command.returned_by_group
            && pause_count > 0
            && let Some(seen) = map.local_pause_count(group)
            && (pause_count > seen || map.is_paused(group, slot))
        {
            return group | PAUSED_QUEUE;
        }
        let group = map.owner_of(slot);
        match map.is_paused(group, slot) {
            true => group | PAUSED_QUEUE,
            false => group,
        }
    }

    /// See [`Handback::may_be_overtaken`].
    fn may_be_overtaken(&self, owner: u16, map: &GroupMap) -> bool {
        let handback = self.forwarded_command.returned_by_group;
        handback.is_some_and(|handback| {
            handback.may_be_overtaken(owner, map.local_pause_count(handback.group))
        })
    }

    /// Whether the command changes settings, users or scripts. A call has only such commands, or none.
    fn changes_shared_catalog(&self) -> bool {
        self.forwarded_command.placement == Placement::FirstGroup
    }

    /// Whether the command counts as a growing write in a call of this kind.
    fn counts_as_growing(&self, kind: CallKind<'_>) -> bool {
        self.is_growing.unwrap_or_else(|| {
            matches!(kind, CallKind::PlainWrites(_))
                && Growth::may_be_in(&self.forwarded_command.command)
        })
    }

    fn has_timed_out(&self, timeout: NoQuorumTimeout, now_ms: u64) -> bool {
        match self.is_overdue {
            true => now_ms > self.queued_ms + OVERDUE_FORWARD_TIMEOUT_MS,
            false => now_ms > self.queued_ms + timeout.0,
        }
    }

    /// Each retry of a write is logged, so a large one waits longer.
    fn lock_backoff_ms(&self, now_ms: u64) -> u64 {
        let waited_ms = now_ms.saturating_sub(self.queued_ms);
        (waited_ms / LOCK_BACKOFF_DIVISOR).clamp(1, FORWARD_BACKOFF_MS_MAX)
            + self.bytes() as u64 / FORWARD_BYTES_PER_MS
    }

    fn into_refusal(self, queue: u16, map: &GroupMap) -> ForwardedCommandReply {
        let text = match queue & PAUSED_QUEUE {
            0 => format!("no leader is known for slots {}", map.routed_slots(queue)),
            _ => format!(
                "slot {} is moving between groups, and one of them does not respond",
                self.slot()
            ),
        };
        ForwardedCommandReply {
            has_timed_out: true,
            ..self.into_error_reply(ErrorCode::ClusterDown.with(text))
        }
    }

    fn into_error_reply(self, reason: Unavailable) -> ForwardedCommandReply {
        let is_refused = reason.had_no_effect() && reason.code() != ErrorCode::Moved;
        ForwardedCommandReply {
            refused_slot: is_refused.then(|| self.slot()),
            ..ForwardedCommandReply::failed(self.forwarded_command.caller, reason)
        }
    }
}

fn command_id(forwarded: &ForwardedCommand) -> Option<u16> {
    mutation::parse_header(&forwarded.command).map(|header| header.id)
}

impl GroupQueue {
    /// Waiting for memory is no outage, so it must not use up the time that a command gets in one.
    fn restart_timeouts_behind_growing_writes(&mut self, now_ms: u64) {
        let mut waiting = HashSet::new();
        for item in &mut self.items {
            let connection = connection(&item.forwarded_command.caller);
            if item.is_growing == Some(true) {
                waiting.insert(connection);
            }
            if waiting.contains(&connection) {
                (item.queued_ms, item.is_overdue) = (item.queued_ms.max(now_ms), false);
            }
        }
    }

    /// Fails the commands that have timed out, if this queue's group is unreachable.
    fn expire(
        &mut self,
        (id, map): (u16, &GroupMap),
        timeout: NoQuorumTimeout,
        now_ms: u64,
        replies: &mut Vec<ForwardedCommandReply>,
    ) {
        let is_down = self.backoff_ms > 0 && (self.is_finding_leader || self.must_find_leader);
        let is_due = |item: &QueuedCommand| item.has_timed_out(timeout, now_ms);
        if !is_down || !self.items.iter().any(is_due) {
            return;
        }
        self.timed_out_ms = Some(now_ms);
        for item in std::mem::take(&mut self.items) {
            match is_due(&item) {
                true => replies.push(item.into_refusal(id, map)),
                false => self.items.push_back(item),
            }
        }
    }
}

impl Forwarder {
    /// Queues a command. One that `is_overdue` has waited behind a command that failed in an outage, and is refused if
    /// its group has just let a command time out.
    pub fn push(
        &mut self,
        forwarded_command: ForwardedCommand,
        is_overdue: bool,
        map: &GroupMap,
        now_ms: u64,
    ) {
        self.requeue_if_map_changed(map);
        self.next_sequence += 1;
        let unlocks = command_id(&forwarded_command) == Some(FINISH_ID);
        let item = QueuedCommand {
            sequence: if unlocks { 0 } else { self.next_sequence },
            queued_ms: now_ms,
            is_overdue,
            is_growing: None,
            forwarded_command,
        };
        let id = item.queue(map);
        let queue = self.queues.entry(id).or_default();
        if is_overdue && { queue.timed_out_ms }.is_some_and(|ms| now_ms <= ms + OVERDUE_BACKLOG_MS)
        {
            return self.replies.push(item.into_refusal(id, map));
        }
        match unlocks {
            true => queue.items.push_front(item),
            false => queue.items.push_back(item),
        }
        self.needs_poll = true;
    }

    /// Fails the queued commands that `is_refused` selects.
    pub fn refuse_queued(
        &mut self,
        is_refused: impl Fn(&ForwardedCommand) -> bool,
        reason: &Unavailable,
    ) {
        for queue in self.queues.values_mut() {
            queue.items.retain(
                |QueuedCommand {
                     forwarded_command: command,
                     ..
                 }| {
                    let is_refused = is_refused(command);
                    self.replies
                        .extend(is_refused.then(|| {
                            ForwardedCommandReply::failed(command.caller, reason.clone())
                        }));
                    !is_refused
                },
            );
        }
    }

    /// Fails the queued writes that follow a refused one on its connection and slot. With `ordered-pipelines`, those on
    /// other slots wait in the connection's backlog.
    fn refuse_writes_behind_refusals(&mut self) {
        let mut first_seqs = BTreeMap::new();
        for reply in &self.replies[self.examined_reply_count..] {
            if let Some(slot) = reply.refused_slot.filter(|_| !reply.caller.is_read) {
                let key = (connection(&reply.caller), slot);
                first_seqs.entry(key).or_insert(reply.caller.seq);
            }
        }
        if !first_seqs.is_empty() {
            let is_behind = |ForwardedCommand {
                                 caller, placement, ..
                             }: &ForwardedCommand| {
                let first = first_seqs.get(&(connection(caller), placement.slot().unwrap_or(0)));
                !caller.is_read && first.is_some_and(|first| is_seq_before(*first, caller.seq))
            };
            self.refuse_queued(is_behind, &Unavailable::behind_refused_write());
        }
        self.examined_reply_count = self.replies.len();
    }

    /// Makes the next [`Forwarder::take_calls`] check the queues again, for example after the group map has changed.
    pub fn schedule_poll(&mut self) {
        self.needs_poll |= self.queues.values().any(|queue| !queue.items.is_empty());
    }

    pub fn set_timeout(&mut self, timeout: NoQuorumTimeout) {
        self.timeout = timeout;
    }

    pub fn has_work(&self) -> bool {
        self.needs_poll || !self.replies.is_empty()
    }

    /// Queues a reply that was not produced by a call.
    pub fn push_reply(&mut self, reply: ForwardedCommandReply) {
        self.replies.push(reply);
    }

    pub fn take_replies(&mut self) -> Vec<ForwardedCommandReply> {
        self.refuse_writes_behind_refusals();
        self.examined_reply_count = 0;
        std::mem::take(&mut self.replies)
    }

    /// Returns the calls that can be made now, and the groups whose leaders must be looked up first, each with the
    /// delay in ms before its lookup. The caller reports the end of each lookup with [`Forwarder::on_lookup_done`].
    pub fn take_calls(
        &mut self,
        map: &GroupMap,
        leader_of: impl Fn(u16) -> Option<(u64, NodeAddress)>,
        now_ms: u64,
    ) -> (Vec<GroupCall>, Vec<(u16, u64)>) {
        let (mut calls, mut leaderless) = (Vec::new(), Vec::new());
        if !std::mem::take(&mut self.needs_poll) {
            return (calls, leaderless);
        }
        self.refuse_writes_behind_refusals();
        self.requeue_if_map_changed(map);
        let mut queues = std::mem::take(&mut self.queues);
        for (id, queue) in &mut queues {
            if queue.items.is_empty() && id & PAUSED_QUEUE != 0 {
                queue.backoff_ms = 0;
            }
            if queue.items.is_empty() || queue.is_finding_leader {
                continue;
            }
            let Some(leader) =
                leader_of(*id).filter(|_| !queue.must_find_leader && id & PAUSED_QUEUE == 0)
            else {
                (queue.is_finding_leader, queue.must_find_leader) = (true, false);
                // The periodic `expire` fails commands only while the leader is being looked up, and may never run at
                // such a moment. So expire them here too.
                queue.expire((*id, map), self.timeout, now_ms, &mut self.replies);
                // A pause usually lasts a few commits, so it is polled more often.
                let longer_ms = match id & PAUSED_QUEUE {
                    0 => queue.backoff_ms * 3 / 2,
                    _ => queue.backoff_ms + 1,
                };
                queue.backoff_ms = longer_ms.clamp(FORWARD_BACKOFF_MS_MIN, FORWARD_BACKOFF_MS_MAX);
                leaderless.push((*id, queue.backoff_ms));
                continue;
            };
            let callers = queue
                .items
                .iter()
                .map(|item| &item.forwarded_command.caller);
            let writing = Connections::of(callers.filter(|caller| !caller.is_read));
            let plain = queue.lacks_room.then_some(CallKind::PlainWrites(&writing));
            let usual = [CallKind::Writes(&writing), CallKind::Reads(&writing)];
            for kind in plain.into_iter().chain(usual) {
                while let Some(call) = self.take_call(queue, (*id, map), (&leader, kind), now_ms) {
                    calls.push(call);
                }
            }
        }
        self.queues = queues;
        (calls, leaderless)
    }

    /// Records that the lookup of a group's leader has ended.
    pub fn on_lookup_done(&mut self, group: u16) {
        self.queues.entry(group).or_default().is_finding_leader = false;
        self.needs_poll = true;
    }

    fn take_call(
        &mut self,
        queue: &mut GroupQueue,
        (group, map): (u16, &GroupMap),
        (leader, kind): (&(u64, NodeAddress), CallKind<'_>),
        now_ms: u64,
    ) -> Option<GroupCall> {
        let is_wanted = |item: &QueuedCommand| kind.includes(&item.forwarded_command.caller);
        if !queue.items.iter().any(is_wanted) {
            return None;
        }
        let slots = map.routed_slots(group);
        let shares_slots =
            |target: &CallTarget| target.group == group || target.slots.overlaps(&slots);
        let busy = Vec::from_iter(
            self.sender
                .calls()
                .filter(|call| shares_slots(call.target())),
        );
        let is_read_only = matches!(kind, CallKind::Reads(_));
        let alike = busy
            .iter()
            .filter(|call| call.target().is_read_only == is_read_only);
        if alike.count() >= FORWARD_RPCS_IN_FLIGHT_MAX {
            return None;
        }
        let mut call = Call::new(CallTarget {
            group,
            slots,
            leader: leader.0,
            is_read_only,
        });
        let (mut growing_left, mut postponed) = (kind.growing_max(queue), HashSet::new());
        let (mut held, mut changes_shared_catalog) = (Vec::new(), None);
        let mut reads_left = queue.reads_max.unwrap_or(usize::MAX);
        while let Some(item) = queue.items.pop_front() {
            let ForwardedCommand {
                caller, command, ..
            } = &item.forwarded_command;
            let growing_left = growing_left
                .as_mut()
                .filter(|_| item.counts_as_growing(kind));
            if growing_left == Some(&mut 0) || caller.is_read && reads_left == 0 {
                postponed.insert(connection(caller));
            }
            if !is_wanted(&item)
                || !postponed.is_empty() && postponed.contains(&connection(caller))
                || busy.iter().any(|call| call.has_connection(caller))
                || self.backoffs.contains_key(&(group, connection(caller)))
            {
                held.push(item);
                continue;
            }
            if item.may_be_overtaken(group, map) {
                self.replies.push(ForwardedCommandReply::returned(
                    item.forwarded_command,
                    OVERTAKEN_MESSAGE,
                ));
                continue;
            }
            if command.is_empty() {
                let moved = Unavailable::moved(item.slot(), leader.1.client());
                self.replies.push(item.into_error_reply(moved));
                continue;
            }
            let is_shared = item.changes_shared_catalog();
            if *changes_shared_catalog.get_or_insert(is_shared) != is_shared || !call.accepts(&item)
            {
                queue.items.push_front(item);
                break;
            }
            growing_left.into_iter().for_each(|left| *left -= 1);
            reads_left -= usize::from(caller.is_read);
            call.push(item);
        }
        held.into_iter()
            .rev()
            .for_each(|item| queue.items.push_front(item));
        let changes_shared_catalog = changes_shared_catalog?;
        let transfer_ms = call.bytes() as u64 / FORWARD_BYTES_PER_MS;
        let deadline_ms =
            now_ms + FORWARD_TIMEOUT_MS + self.timeout.extension_ms_max() + transfer_ms;
        Some(GroupCall {
            since_ms: call.items().first()?.queued_ms + transfer_ms,
            id: self.sender.start(call, Some(deadline_ms)),
            group,
            leader: leader.clone(),
            changes_shared_catalog,
        })
    }

    /// The request of call `id`. It is empty if that call has ended.
    pub fn request(&self, id: u64) -> RemoteRequest<'_> {
        let mut request = self.sender.request(id);
        request.allow_deferral(is_repeatable);
        request
    }

    /// See [`Sender::assign_call_id`].
    pub fn assign_call_id(&mut self, id: u64, term: u64, after_index: u64) -> CallId {
        self.sender.assign_call_id(id, term, after_index)
    }

    /// Records that the call is sent without an id after all.
    pub fn clear_call_id(&mut self, id: u64) {
        self.sender.set_has_call_id(id, false);
    }

    pub fn is_in_flight(&self, id: u64) -> bool {
        self.sender.is_in_flight(id)
    }

    /// Handles the outcome of a call, unless the call has already timed out. If it has found locks, returns the delay in
    /// ms after which [`Forwarder::end_backoff`] must be called.
    pub fn on_call_done(
        &mut self,
        id: u64,
        outcome: Outcome<RemoteReplies>,
        map: &GroupMap,
    ) -> Option<u64> {
        self.finish_call(id, outcome, map, |_, _| true)
    }

    /// Like [`Forwarder::on_call_done`], for a call that its leader has had no room for. `needs` has a byte for each
    /// command, which is 1 for a growing write.
    pub fn on_no_room(&mut self, id: u64, needs: &[u8], map: &GroupMap) -> Option<u64> {
        let mut items = Vec::new();
        let (CallTarget { group, .. }, _) =
            (self.sender).finish(id, Outcome::Refused, |_, item, _| items.push(item))?;
        let mut growing_count = 0;
        for (item, need) in items.iter_mut().zip(needs) {
            item.is_growing = Some(*need == 1);
            if *need == 1 {
                growing_count += 1;
                let connection = connection(&item.forwarded_command.caller);
                self.backoffs.insert((group, connection), id);
                // Its transaction may hold locks in other groups, so it follows only the steps that unlock.
                if command_id(&item.forwarded_command).is_some_and(carries_part) {
                    item.sequence = 1;
                }
            }
        }
        self.requeue(items, map);
        let queue = self.queues.entry(group).or_default();
        queue.growing_max = Some((growing_count / 2).max(1));
        (queue.lacks_room, queue.backoff_ms, queue.timed_out_ms) = (true, 0, None);
        queue.restart_timeouts_behind_growing_writes(self.last_tick_ms);
        self.schedule_poll();
        Some(RESERVATION_BACKOFF_MS)
    }

    /// Gives up a call whose connection has not failed. Its response may be large and still arriving, so a read that
    /// has timed out is not sent to the same leader again.
    pub fn abandon_call(&mut self, id: u64, map: &GroupMap, now_ms: u64) {
        let timeout = self.timeout;
        self.finish_call(id, Outcome::Unknown, map, |target, item| {
            let leader = map.leader(target.group);
            !item.has_timed_out(timeout, now_ms)
                || leader.is_some_and(|one| one.id != target.leader)
        });
    }

    fn finish_call(
        &mut self,
        id: u64,
        outcome: Outcome<RemoteReplies>,
        map: &GroupMap,
        may_retry: impl Fn(&CallTarget, &QueuedCommand) -> bool,
    ) -> Option<u64> {
        let (mut retries, mut locked, mut has_timed_out) = (Vec::new(), Vec::new(), false);
        let (mut growing_count, mut reads, mut deferred) = (0, ReadReplies::default(), Vec::new());
        let on_command = |target: &CallTarget, item: QueuedCommand, result: ItemResult<'_>| {
            growing_count += usize::from(item.is_growing == Some(true));
            let caller = item.forwarded_command.caller;
            match result {
                ItemResult::Replied {
                    replies: [reply], ..
                } if reads.is_deferred(&caller, reply) => deferred.push(item),
                ItemResult::Replied {
                    replies: [reply], ..
                } if reply == LOCKED_REPLY
                    && !is_eager_prepare(&item.forwarded_command.command) =>
                {
                    locked.push(item)
                }
                ItemResult::Replied {
                    index,
                    replies: [reply],
                } if !reply.is_empty() => self.replies.push(ForwardedCommandReply {
                    write_position: (!caller.is_read).then_some((target.group, index)),
                    ..ForwardedCommandReply::new(caller, std::mem::take(reply))
                }),
                ItemResult::Retry if !may_retry(target, &item) => {
                    has_timed_out = true;
                    self.replies.push(item.into_refusal(target.group, map));
                }
                ItemResult::Replied { .. } | ItemResult::Retry => retries.push(item),
                ItemResult::Uncertain => {
                    // The margin covers the time since the last tick.
                    let is_due =
                        self.last_tick_ms + NO_QUORUM_MS_MIN > item.queued_ms + self.timeout.0;
                    has_timed_out |= is_due;
                    self.replies.push(ForwardedCommandReply {
                        has_timed_out: is_due,
                        ..item.into_error_reply(Unavailable::Uncertain)
                    });
                }
            }
        };
        let (target, has_replied) = self.sender.finish(id, outcome, on_command)?;
        let group = target.group;
        // If the group has declined a slot that the map still assigns to it, the map is outdated.
        let mut declined = retries.iter().map(|item| item.queue(map));
        let queue = self.queues.entry(group).or_default();
        if has_replied {
            queue.silence_ms = 0;
        }
        queue.reads_max = reads.reads_max().or(queue.reads_max);
        if has_replied && growing_count > 0 {
            queue.lacks_room = false;
            queue.growing_max = queue.growing_max.max(Some(2 * growing_count));
        }
        if has_replied || has_timed_out {
            queue.timed_out_ms = (!has_replied).then_some(self.last_tick_ms);
        }
        match has_replied && !declined.any(|owner| owner == group) {
            true => queue.backoff_ms = 0,
            false => queue.must_find_leader = true,
        }
        let backoff_ms = self.start_lock_backoff((id, group), &mut locked);
        retries.extend(locked.into_iter().chain(deferred));
        if !retries.is_empty() {
            self.requeue(retries, map);
        }
        if reads.are_large() {
            self.restart_timeouts_behind_large_replies(group);
        }
        self.schedule_poll();
        backoff_ms
    }

    /// Waiting for other clients' replies is no outage.
    fn restart_timeouts_behind_large_replies(&mut self, group: u16) {
        let now_ms = self.last_tick_ms;
        for item in &mut self.queues.entry(group).or_default().items {
            (item.queued_ms, item.is_overdue) = (item.queued_ms.max(now_ms), false);
        }
        self.restart_call_timeouts(group, now_ms);
    }

    /// Fails and removes the `locked` commands that have timed out, and holds the connections of the others.
    fn start_lock_backoff(
        &mut self,
        (call, group): (u64, u16),
        locked: &mut Vec<QueuedCommand>,
    ) -> Option<u64> {
        let working_ms = self.working_ms(group);
        for item in locked.iter_mut().filter(|item| item.queued_ms < working_ms) {
            (item.queued_ms, item.is_overdue) = (working_ms, false);
        }
        for item in locked.extract_if(.., |item| {
            item.has_timed_out(self.timeout, self.last_tick_ms)
        }) {
            self.replies.push(ForwardedCommandReply {
                has_timed_out: true,
                ..item.into_error_reply(ErrorCode::TryAgain.with(LOCKED_MESSAGE))
            });
        }
        let hold =
            |item: &QueuedCommand| ((group, connection(&item.forwarded_command.caller)), call);
        self.backoffs.extend(locked.iter().map(hold));
        locked
            .iter()
            .map(|item| item.lock_backoff_ms(self.last_tick_ms))
            .min()
    }

    pub fn end_backoff(&mut self, call: u64) {
        self.backoffs.retain(|_, found_by| *found_by != call);
        self.schedule_poll();
    }

    /// The groups that are due to be asked whether they are working. None is returned again while its guard lives.
    pub fn take_slow_groups(&mut self, now_ms: u64) -> Vec<(u16, TaskLockGuard)> {
        let is_late = |item: &QueuedCommand| now_ms >= item.queued_ms + LIVENESS_POLL_MS;
        let mut groups = BTreeSet::from_iter(self.backoffs.keys().map(|(group, _)| *group));
        groups.retain(|group| {
            { self.queues.get(group) }.is_some_and(|queue| queue.items.iter().any(is_late))
        });
        let late_calls = (self.sender.calls()).filter(|call| call.items().iter().any(is_late));
        groups.extend(late_calls.map(|call| call.target().group));
        let take = |group| {
            let queue = self.queues.entry(group).or_default();
            let is_due = now_ms >= queue.working_ms + LIVENESS_POLL_MS;
            Some((group, is_due.then(|| queue.question.try_lock())??))
        };
        groups.into_iter().filter_map(take).collect()
    }

    /// Records that `group` was working at `asked_ms`.
    pub fn on_group_working(&mut self, group: u16, asked_ms: u64) {
        self.queues.entry(group).or_default().silence_ms = 0;
        self.restart_call_timeouts(group, asked_ms);
    }

    fn restart_call_timeouts(&mut self, group: u16, asked_ms: u64) {
        let queue = self.queues.entry(group).or_default();
        queue.working_ms = queue.working_ms.max(asked_ms);
        let deadline_ms = asked_ms + FORWARD_TIMEOUT_MS + self.timeout.extension_ms_max();
        (self.sender).postpone_deadlines(|target| target.group == group, deadline_ms);
    }

    /// Gives the groups and their queued commands their full time again, after a stall of this core. One that has long
    /// been silent is left out, so that a series of stalls cannot hide its outage.
    pub fn restart_timeouts(&mut self, map: &GroupMap, now_ms: u64) {
        let silence_ms_max = self.timeout.0 / 2;
        let may_work = |queue: &GroupQueue| queue.silence_ms < silence_ms_max;
        for group in map.ids() {
            if self.queues.get(&group).is_none_or(may_work) {
                self.restart_call_timeouts(group, now_ms);
            }
        }
        for queue in self.queues.values_mut().filter(|queue| may_work(queue)) {
            (queue.items.iter_mut()).for_each(|item| item.queued_ms = now_ms);
        }
    }

    /// The latest time that [`Forwarder::on_group_working`] has recorded for `group`, or 0.
    pub fn working_ms(&self, group: u16) -> u64 {
        self.queues.get(&group).map_or(0, |queue| queue.working_ms)
    }

    /// Times out calls and queued commands. Called about ten times a second.
    pub fn expire(&mut self, map: &GroupMap, leader_of: impl Fn(u16) -> Option<u64>, now_ms: u64) {
        let awake_ms = now_ms
            .saturating_sub(self.last_tick_ms)
            .min(LIVENESS_POLL_MS);
        for (id, queue) in &mut self.queues {
            let is_awaited = !queue.items.is_empty()
                || self.sender.calls().any(|call| call.target().group == *id);
            queue.silence_ms = if is_awaited {
                queue.silence_ms + awake_ms
            } else {
                0
            };
        }
        self.last_tick_ms = now_ms;
        let is_deposed = |target: &CallTarget| leader_of(target.group) != Some(target.leader);
        for id in self.sender.overdue_calls(is_deposed, now_ms) {
            self.on_call_done(id, Outcome::Unknown, map);
        }
        for (id, queue) in &mut self.queues {
            queue.expire((*id, map), self.timeout, now_ms, &mut self.replies);
        }
    }

    /// Moves waiting commands to other queues after a group was added or removed.
    #[inline]
    fn requeue_if_map_changed(&mut self, map: &GroupMap) {
        if self.map_version != map.version() {
            self.requeue(Vec::new(), map);
        }
    }

    /// Merges `items` back into their groups' queues, in arrival order.
    fn requeue(&mut self, mut items: Vec<QueuedCommand>, map: &GroupMap) {
        let is_regrouped = std::mem::replace(&mut self.map_version, map.version()) != map.version();
        let touched: HashSet<u16> = items.iter().map(|item| item.queue(map)).collect();
        for (id, queue) in &mut self.queues {
            if is_regrouped || touched.contains(id) {
                items.extend(queue.items.drain(..));
            }
        }
        items.sort_by_key(|item| item.sequence);
        for item in items {
            let queue = self.queues.entry(item.queue(map)).or_default();
            queue.items.push_back(item);
        }
    }
}
