//! Queues, orders and retries the commands that this node forwards to other groups. `calls.rs` does the I/O.
//!
//! Each group has a queue. A call takes all queued commands, except the commands of connections that have another call
//! in flight for the same slots. So a connection's commands on a slot stay in order when a call is refused, or when a
//! split moves the slot, and a slow call holds up no other connection.

use std::collections::{BTreeMap, HashSet, VecDeque};

use bytes::Bytes;

use crate::base::address::NodeAddress;
use crate::base::config::Durability;
use crate::base::error::Unavailable;
use crate::base::limits::{
    BATCH_TIMEOUT_MS, ENTRY_BYTES_SOFT, FORWARD_BACKOFF_MS_MAX, FORWARD_BACKOFF_MS_MIN,
    FORWARD_BYTES_PER_MS, FORWARD_CALLS_MAX, FORWARD_TIMEOUT_MS,
};
use crate::base::slot::{Placement, SlotRange};
use crate::node::cluster::group_map::GroupMap;
use crate::node::order::remote::{DeposedTimer, Outcome, RemoteReplies, Request};
use crate::shard::{Caller, ForwardedCommand};

const SPLIT_ABORTED_ERROR: &str =
    "TRYAGAIN the command has not run: a split of its slot was aborted meanwhile";

/// The reply to a forwarded command.
#[derive(Debug)]
pub struct ForwardReply {
    pub caller: Caller,
    pub reply: Bytes,
    /// For a write: the group that ran it, and an index in that group's log at or after the write's entry.
    pub write_position: Option<(u16, u64)>,
}

/// A call to be made. [`Forwarder::request`] has its commands.
pub struct GroupCall {
    pub id: u64,
    pub group: u16,
    pub leader: (u64, NodeAddress),
    pub changes_shared_catalog: bool,
}

#[derive(Default)]
pub struct Forwarder {
    queues: BTreeMap<u16, Queue>,
    /// [`GroupMap::version`] when the commands were last assigned to queues.
    map_version: u64,
    in_flight: Vec<InFlightCall>,
    next_sequence: u64,
    /// A call may have become possible.
    needs_poll: bool,
    replies: Vec<ForwardReply>,
}

#[derive(Default)]
struct Queue {
    items: VecDeque<QueuedCommand>,
    /// The delay before the next attempt; 0 while the group responds.
    backoff_ms: u64,
    /// A task is looking up the group's leader; nothing is sent meanwhile.
    is_finding_leader: bool,
    /// The last call has failed, so the leader must be looked up before the next one.
    must_find_leader: bool,
}

struct QueuedCommand {
    sequence: u64,
    queued_ms: u64,
    forward: ForwardedCommand,
}

struct InFlightCall {
    id: u64,
    slots: SlotRange,
    leader: u64,
    items: Vec<QueuedCommand>,
    connections: HashSet<Connection>,
    deadline_ms: u64,
    deposed: DeposedTimer,
}

/// Identifies a client connection by its core and its id on that core.
type Connection = (usize, u64);

impl QueuedCommand {
    fn slot(&self) -> u16 {
        self.forward.placement.slot().unwrap_or(0)
    }

    fn connection(&self) -> Connection {
        (self.forward.caller.origin(), self.forward.caller.client)
    }

    /// Whether the command changes the shared catalog, and whether it has durability `all`. All commands in one call
    /// must agree on both.
    fn batch_key(&self) -> (bool, bool) {
        let is_shared = self.forward.placement == Placement::Shared;
        (is_shared, self.forward.durability == Durability::All)
    }

    fn into_error_reply(self, text: &dyn std::fmt::Display) -> ForwardReply {
        ForwardReply {
            caller: self.forward.caller,
            reply: format!("-{text}\r\n").into(),
            write_position: None,
        }
    }
}

impl Queue {
    /// Fails the commands that have timed out, if the group that serves `slots` is unreachable.
    fn expire(&mut self, slots: SlotRange, now_ms: u64, replies: &mut Vec<ForwardReply>) {
        let is_down = self.backoff_ms > 0 && (self.is_finding_leader || self.must_find_leader);
        let is_due = |item: &QueuedCommand| is_down && now_ms > item.queued_ms + BATCH_TIMEOUT_MS;
        while self.items.front().is_some_and(is_due)
            && let Some(item) = self.items.pop_front()
        {
            let message = format!("CLUSTERDOWN no leader is known for slots {slots}");
            replies.push(item.into_error_reply(&message));
        }
    }
}

impl Forwarder {
    pub fn push(&mut self, forward: ForwardedCommand, map: &GroupMap, now_ms: u64) {
        self.requeue_if_map_changed(map);
        self.next_sequence += 1;
        let item = QueuedCommand {
            sequence: self.next_sequence,
            queued_ms: now_ms,
            forward,
        };
        let queue = self.queues.entry(map.route(item.slot()).start).or_default();
        queue.items.push_back(item);
        self.needs_poll = true;
    }

    /// Schedules a poll after the map may have changed.
    pub fn wake(&mut self) {
        self.needs_poll |= self.queues.values().any(|queue| !queue.items.is_empty());
    }

    pub fn has_work(&self) -> bool {
        self.needs_poll || !self.replies.is_empty()
    }

    pub fn take_replies(&mut self) -> Vec<ForwardReply> {
        std::mem::take(&mut self.replies)
    }

    /// Returns the calls that can be made now, and the groups whose leaders must be looked up first, each with its
    /// backoff. See [`Forwarder::on_lookup_done`].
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
        self.requeue_if_map_changed(map);
        let mut queues = std::mem::take(&mut self.queues);
        for (id, queue) in &mut queues {
            if queue.items.is_empty() || queue.is_finding_leader {
                continue;
            }
            let Some(leader) = leader_of(*id).filter(|_| !queue.must_find_leader) else {
                (queue.is_finding_leader, queue.must_find_leader) = (true, false);
                // The periodic `expire` acts only during a leader lookup and may always miss it, so expire here too.
                queue.expire(map.route(*id), now_ms, &mut self.replies);
                let longer_ms = queue.backoff_ms * 3 / 2;
                queue.backoff_ms = longer_ms.clamp(FORWARD_BACKOFF_MS_MIN, FORWARD_BACKOFF_MS_MAX);
                leaderless.push((*id, queue.backoff_ms));
                continue;
            };
            while let Some(call) = self.take_call(queue, map.route(*id), &leader, now_ms) {
                calls.push(call);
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
        queue: &mut Queue,
        slots: SlotRange,
        leader: &(u64, NodeAddress),
        now_ms: u64,
    ) -> Option<GroupCall> {
        let busy: Vec<&InFlightCall> = self
            .in_flight
            .iter()
            .filter(|call| call.slots.overlaps(slots))
            .collect();
        if busy.len() >= FORWARD_CALLS_MAX {
            return None;
        }
        let (mut items, mut held) = (Vec::<QueuedCommand>::new(), Vec::new());
        let (mut bytes, mut connections) = (0, HashSet::new());
        while let Some(item) = queue.items.pop_front() {
            let connection = item.connection();
            if busy
                .iter()
                .any(|call| call.connections.contains(&connection))
            {
                held.push(item);
                continue;
            }
            let ForwardedCommand {
                command,
                returned_by_group,
                ..
            } = &item.forward;
            if *returned_by_group == Some(slots.start) {
                self.replies
                    .push(item.into_error_reply(&SPLIT_ABORTED_ERROR));
                continue;
            }
            if command.is_empty() {
                let moved = format!("MOVED {} {}", item.slot(), leader.1.client());
                self.replies.push(item.into_error_reply(&moved));
                continue;
            }
            let is_full = bytes + command.len() > ENTRY_BYTES_SOFT;
            if items
                .first()
                .is_some_and(|first| is_full || first.batch_key() != item.batch_key())
            {
                queue.items.push_front(item);
                break;
            }
            bytes += command.len();
            connections.insert(connection);
            items.push(item);
        }
        held.into_iter()
            .rev()
            .for_each(|item| queue.items.push_front(item));
        let (changes_shared_catalog, _) = items.first()?.batch_key();
        self.next_sequence += 1;
        self.in_flight.push(InFlightCall {
            id: self.next_sequence,
            slots,
            leader: leader.0,
            items,
            connections,
            deadline_ms: now_ms + FORWARD_TIMEOUT_MS + bytes as u64 / FORWARD_BYTES_PER_MS,
            deposed: DeposedTimer::default(),
        });
        Some(GroupCall {
            id: self.next_sequence,
            group: slots.start,
            leader: leader.clone(),
            changes_shared_catalog,
        })
    }

    /// The request of a call in flight. It is empty once the call has ended.
    pub fn request(&self, id: u64) -> Request<'_> {
        let call = self.in_flight.iter().rfind(|one| one.id == id);
        let mut request = Request::default();
        for item in call.iter().flat_map(|call| &call.items) {
            let ForwardedCommand {
                caller,
                command,
                durability,
                ..
            } = &item.forward;
            request.push(command, caller.is_read, caller.protocol);
            if !caller.is_read {
                request.raise(*durability);
            }
        }
        request
    }

    /// Handles the outcome of a call, unless the call has already timed out.
    pub fn on_call_done(&mut self, id: u64, outcome: Outcome<RemoteReplies>, map: &GroupMap) {
        let Some(position) = self.in_flight.iter().position(|call| call.id == id) else {
            return;
        };
        let InFlightCall { slots, items, .. } = self.in_flight.swap_remove(position);
        let mut retries = Vec::new();
        let has_failed = match outcome {
            Outcome::Done(RemoteReplies { index, replies }) if replies.len() == items.len() => {
                for (item, reply) in items.into_iter().zip(replies) {
                    let caller = item.forward.caller;
                    let write_position = (!caller.is_read).then_some((slots.start, index));
                    match reply.is_empty() {
                        true => retries.push(item),
                        false => self.replies.push(ForwardReply {
                            caller,
                            reply,
                            write_position,
                        }),
                    }
                }
                retries
                    .iter()
                    .any(|item| map.route(item.slot()).start == slots.start)
            }
            Outcome::Refused => {
                retries = items;
                true
            }
            Outcome::Done(..) | Outcome::Unknown => {
                // A read that ran again might see a later write of its own connection.
                let writes = items.iter().filter(|item| !item.forward.caller.is_read);
                let writers: HashSet<Connection> = writes.map(QueuedCommand::connection).collect();
                for item in items {
                    match writers.contains(&item.connection()) {
                        true => self
                            .replies
                            .push(item.into_error_reply(&Unavailable::Uncertain)),
                        false => retries.push(item),
                    }
                }
                true
            }
        };
        let queue = self.queues.entry(slots.start).or_default();
        match has_failed {
            true => queue.must_find_leader = true,
            false => queue.backoff_ms = 0,
        }
        if !retries.is_empty() {
            self.requeue(retries, map);
        }
        self.wake();
    }

    /// Times out calls and queued commands. Called about ten times a second.
    pub fn expire(&mut self, map: &GroupMap, leader_of: impl Fn(u16) -> Option<u64>, now_ms: u64) {
        let mut lost = Vec::new();
        for call in &mut self.in_flight {
            let is_deposed = leader_of(call.slots.start) != Some(call.leader);
            if call.deposed.tick(is_deposed, now_ms) || now_ms > call.deadline_ms {
                lost.push(call.id);
            }
        }
        lost.into_iter()
            .for_each(|id| self.on_call_done(id, Outcome::Unknown, map));
        for (id, queue) in &mut self.queues {
            queue.expire(map.route(*id), now_ms, &mut self.replies);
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
        let touched: HashSet<u16> = items
            .iter()
            .map(|item| map.route(item.slot()).start)
            .collect();
        for (id, queue) in &mut self.queues {
            if is_regrouped || touched.contains(id) {
                items.extend(queue.items.drain(..));
            }
        }
        items.sort_by_key(|item| item.sequence);
        for item in items {
            let queue = self.queues.entry(map.route(item.slot()).start).or_default();
            queue.items.push_back(item);
        }
    }
}
