//! The rules that keep a connection's requests in order: whether a request may be sent now, and whether it may be sent
//! again. The queues that hold requests ask this module, and have no such rules of their own.
//!
//! A request runs in the local group as part of a *batch*, or is *forwarded* to the group of its slot. A shard *declines*
//! a command whose slot is paused, locked or gone, and hands it to the forwarder too.
//!
//! Invariants
//! - A connection's commands on one slot run in the order in which the client sent them. One that cannot is refused.
//! - With `ordered-pipelines`, that holds across slots too, except for reads that may be stale.
//! - A write that has waited behind a refused one is refused too: in its connection's backlog (`client/backlog.rs`), a
//!   later batch (`node/order/queue/dropped.rs`), the forwarder or the coordinator.
//! - A read never sees a later write of its connection.
//! - A write is sent again only if it has certainly not run.
//!
//! | hazard | rule |
//! |---|---|
//! | The group's slots change, so a new request takes another route than an earlier one. | [`ConnectionOrder::may_route`] |
//! | A coordinator runs a request, in a queue of its own. | the same, and [`ConnectionOrder::may_forward`] |
//! | Requests on different slots run on their own, or one waits for a lock or a move. | [`ConnectionOrder::order_request`] |
//! | Reads that bypass the log run on several shards at once. | `client/direct_reads.rs` |
//! | A lock or a pause ends between two batches. | [`ConnectionOrder::may_join_batch`] |
//! | The same where that rule is off: under `keyspace-scope group`, or at the first split. | [`Handback`], [`ConnectionOrder::may_requeue`] |
//! | A read is sent again or delayed while a later write may run. | [`LaterWrites`] |
//! | A read overtakes other clients' requests. | [`Connections`] |
//!
//! The model tests are in `node/groups/order_model_tests.rs` and `node/order/sequencer/connection_model_tests.rs`.

use crate::base::slot::Placement;
use crate::catalog::Catalog;

use super::delivery::{Caller, OnLock};

/// Identifies a client connection by its core and its id on that core.
pub type ConnectionId = (usize, u64);

pub fn connection(caller: &Caller) -> ConnectionId {
    (caller.origin(), caller.client)
}

/// A connection's requests that have no reply yet.
#[derive(Debug, Clone, Copy)]
pub struct InFlight {
    /// Those that were batched or forwarded.
    pub ordered: u32,
    /// Those that bypass the log, such as reads on other cores.
    pub remote: u32,
    /// The sequence number of the oldest reply that has not been written.
    pub oldest_seq: u32,
}

impl InFlight {
    #[inline]
    pub fn total(self) -> u32 {
        self.ordered + self.remote
    }
}

/// What a connection's next request depends on.
#[derive(Debug, Default)]
pub struct ConnectionOrder {
    /// How many times the group's slots had changed when the last request was routed.
    slot_change_count: u32,
    /// The requests in flight are over several slots.
    spans_slots: bool,
    /// Under `ordered-pipelines`, the target of the ordered requests in flight.
    ordered_target: Option<Placement>,
    /// The next request has waited for one on another slot, so more are likely to follow it.
    has_waiting_request: bool,
    /// The target of the last chained request in flight, and how often it differed from that of the one before.
    last_chained_target: Option<Placement>,
    chained_target_changes: u8,
    /// The number of the last batch with a request of this connection, or 0.
    last_batch: u64,
    /// The sequence number of that request.
    last_batched_seq: u32,
}

/// How a request keeps its place among those of its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestOrder {
    /// It takes its usual route.
    Direct,
    /// It queues on the coordinator, where it shares a transaction with its neighbours.
    Chained,
    Wait,
}

impl ConnectionOrder {
    /// Under `ordered-pipelines`, decides about a request for `target`. Requests on one slot keep their order anyway, and
    /// so do those in the coordinator's queue, which a request may join if it `can_chain`.
    pub fn order_request(
        &mut self,
        target: Placement,
        can_chain: bool,
        in_flight: InFlight,
    ) -> RequestOrder {
        let is_chained = (self.is_chaining(in_flight) || self.has_waiting_request) && can_chain;
        let own_target = target;
        let target = if is_chained {
            Placement::SeveralSlots
        } else {
            own_target
        };
        if *self.ordered_target.get_or_insert(target) != target {
            self.has_waiting_request = true;
            return RequestOrder::Wait;
        }
        self.has_waiting_request &= is_chained;
        if !is_chained {
            return RequestOrder::Direct;
        }
        let last = self.last_chained_target.replace(own_target);
        let has_changed = last.is_some_and(|last| last != own_target);
        self.chained_target_changes = self
            .chained_target_changes
            .saturating_add(has_changed.into());
        RequestOrder::Chained
    }

    /// Precedes [`ConnectionOrder::order_request`]. If the connection's last pipeline was over several slots, the next
    /// probably is too. Its first request is then chained if it `takes_a_round_trip`, instead of taking one of its own.
    pub fn predict_pipeline(&mut self, takes_a_round_trip: bool, in_flight: InFlight) {
        if in_flight.ordered == 0 {
            let was_scattered = std::mem::take(&mut self.chained_target_changes) > 1;
            self.has_waiting_request |= was_scattered && takes_a_round_trip;
            self.last_chained_target = None;
        }
    }

    /// Whether the requests in flight are in the coordinator's queue.
    pub fn is_chaining(&mut self, in_flight: InFlight) -> bool {
        self.ordered_target.take_if(|_| in_flight.ordered == 0);
        self.ordered_target == Some(Placement::SeveralSlots)
    }

    /// Whether a request for `target` may be routed now. Those in flight may be rerouted if the group's slots have changed
    /// since, and requests over several slots keep their order only among themselves.
    #[inline]
    pub fn may_route(
        &mut self,
        target: Placement,
        slot_change_count: u32,
        in_flight: InFlight,
    ) -> bool {
        if self.slot_change_count != slot_change_count && in_flight.total() > 0 {
            return false;
        }
        self.slot_change_count = slot_change_count;
        self.spans_slots &= in_flight.ordered > 0;
        !self.spans_slots || target == Placement::SeveralSlots
    }

    /// Whether a routed request for `target` may be forwarded now.
    #[inline]
    pub fn may_forward(&self, target: Placement, in_flight: InFlight) -> bool {
        let has_own_queue =
            target.runs_alone() || target == Placement::SeveralSlots && !self.spans_slots;
        in_flight.remote == 0 && (!has_own_queue || in_flight.ordered == 0)
    }

    #[inline]
    pub fn on_forwarded(&mut self, target: Placement) {
        self.spans_slots |= target == Placement::SeveralSlots;
        self.has_waiting_request &= !self.spans_slots;
    }

    /// Where slots can be locked: whether a request may join batch `number`. A connection has requests in one batch at a
    /// time, because a lock could end between two, and the second would overtake what was declined in the first.
    #[inline]
    pub fn may_join_batch(&self, number: u64, in_flight: InFlight) -> bool {
        let is_answered = (self.last_batched_seq.wrapping_sub(in_flight.oldest_seq) as i32) < 0;
        self.last_batch == number || self.last_batch == 0 || in_flight.ordered == 0 || is_answered
    }

    #[inline]
    pub fn on_batched(&mut self, number: u64, seq: u32) {
        self.last_batch = number;
        self.last_batched_seq = seq;
    }

    /// Whether a declined command may be sent again although its group has served the slot since. It must end the
    /// pipeline, so that nothing has run ahead of it; `end_seq` follows the last request that is not being sent again. A
    /// command for a coordinator must not run ahead of an earlier one either.
    pub fn may_requeue(seq: u32, target: Placement, end_seq: u32, in_flight: InFlight) -> bool {
        seq.wrapping_add(1) == end_seq && (!target.needs_coordinator() || in_flight.total() == 1)
    }

    /// Holds new requests back until those in flight have their replies, even if this core has not seen the pause.
    pub fn on_requeued(&mut self, slot_change_count: u32) {
        self.slot_change_count = slot_change_count.wrapping_sub(1);
    }
}

/// Marks a declined command that later commands of its connection may overtake. Holds the group that declined it, and
/// that group's [pause count](Catalog::pause_count) at that time.
#[derive(Debug, Clone, Copy)]
pub struct Handback {
    pub group: u16,
    pub pause_count: u64,
}

impl Handback {
    pub fn new(catalog: &Catalog) -> Handback {
        Handback {
            group: catalog.group_id(),
            pause_count: catalog.pause_count(),
        }
    }

    /// Whether a declined command needs the mark. `may_serve_again` says that the group may run a later command on its
    /// slot. `on_lock` is that of its batch: under [`OnLock::Retry`] nothing can overtake it, whether a lock, a pause or a
    /// split has declined it.
    pub fn is_needed(target: Placement, on_lock: Option<OnLock>, may_serve_again: bool) -> bool {
        target.needs_coordinator() || may_serve_again && on_lock != Some(OnLock::Retry)
    }

    /// Whether the group has served the command's slot since, so that a later command may have run. `owner` serves the
    /// slot now, and this node has seen `pause_count` pauses of the group.
    pub fn may_be_overtaken(self, owner: u16, pause_count: Option<u64>) -> bool {
        self.group == owner || pause_count > Some(self.pause_count)
    }
}

/// A set of connections. Reads may overtake only the requests of connections that are not their own.
#[derive(Default)]
pub struct Connections(foldhash::HashSet<ConnectionId>);

impl Connections {
    pub fn of<'c>(callers: impl IntoIterator<Item = &'c Caller>) -> Connections {
        let mut connections = Connections::default();
        connections.extend(callers);
        connections
    }

    pub fn extend<'c>(&mut self, callers: impl IntoIterator<Item = &'c Caller>) {
        let mut last = None;
        for id in callers.into_iter().map(connection) {
            if last.replace(id) != Some(id) {
                self.0.insert(id);
            }
        }
    }

    #[inline]
    pub fn contains(&self, caller: &Caller) -> bool {
        self.0.contains(&connection(caller))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }
}

/// The connections with a write that may run, however the earlier requests end. An earlier read of such a connection must
/// not be sent again, sent by another route, or run later than that write: it could see it.
#[derive(Default)]
pub struct LaterWrites(Connections);

impl LaterWrites {
    /// Adds the writes among these commands.
    pub fn add(&mut self, callers: &[Caller]) {
        self.0.extend(callers.iter().filter(|one| !one.is_read));
    }

    /// Whether a write follows any of these commands.
    pub fn follows_any(&self, callers: &[Caller]) -> bool {
        !self.0.is_empty() && callers.iter().any(|caller| self.0.contains(caller))
    }

    /// For each item of a call whose outcome is unknown, whether it may be sent again. An item's commands are sent
    /// together.
    pub fn retryable_items<'c>(items: impl DoubleEndedIterator<Item = &'c [Caller]>) -> Vec<bool> {
        let mut writes = LaterWrites::default();
        let is_retryable = |callers| {
            writes.add(callers);
            !writes.follows_any(callers)
        };
        let mut retryable = Vec::from_iter(items.rev().map(is_retryable));
        retryable.reverse();
        retryable
    }
}
