//! *Remote waits*: blocking commands whose keys lie in another group or in several slots, under
//! `keyspace-scope cluster`.
//!
//! The client's node holds the whole wait, in a task on its Raft core (`task.rs`). The task sends the command's parts
//! (`command/wait_parts.rs`) through the forwarder as *attempts*, which never block, and sleeps in between until an event
//! stream reports one of its keys. So no group keeps state for a client, and a failover or a move needs no handling here.
//!
//! Invariants
//! - A waiter is in its keys' queues before its first attempt, and probes again after a gap, so it misses no push.
//! - A pop has at most one attempt in flight, and none starts once its client is known to have left. The client's core
//!   returns the elements of one that was already in flight (`core/pop_tracker/`).
//! - A waiter that leaves after it was woken wakes the next one.
//! - An attempt over several slots sees one instant, except in the groups that do not respond (`task/attempt.rs`).
//! - Unless a group is down, a wait times out only after all its keys were empty at one instant (`task/timeout.rs`).

mod claims;
mod task;

use std::cell::Cell;
use std::rc::Rc;

use crate::command::{check_permission, decode_queued_command};
use crate::data::acl::User;
use crate::node::groups::GroupOutput;
use crate::node::groups::calls::Forwarding;
use crate::node::groups::events::wait_queues::WaitQueues;
use crate::node::groups::events::{EventKind, EventListener, Output};
use crate::node::groups::local_node::LocalNode;
use crate::node::groups::transactions::Transactions;
use crate::node::groups::user_leases::Holder;
use crate::shard::{UnblockReason, WaiterId};

/// Starts and ends remote waits.
pub struct RemoteWaits {
    node: Rc<LocalNode>,
    forwarding: Rc<Forwarding>,
    transactions: Rc<Transactions>,
    output: Rc<Output>,
    listener: Rc<EventListener>,
    wait_queues: Rc<WaitQueues>,
    user_lease: Rc<Holder>,
    claims: claims::Claims,
    count: Cell<u64>,
    /// `CLIENT PAUSE` holds attempts back.
    is_paused: Cell<bool>,
}

impl RemoteWaits {
    pub fn new(
        node: &Rc<LocalNode>,
        forwarding: &Rc<Forwarding>,
        transactions: &Rc<Transactions>,
        output: &Rc<Output>,
        listener: &Rc<EventListener>,
        wait_queues: &Rc<WaitQueues>,
        user_lease: &Rc<Holder>,
    ) -> Rc<RemoteWaits> {
        Rc::new(RemoteWaits {
            node: node.clone(),
            forwarding: forwarding.clone(),
            transactions: transactions.clone(),
            output: output.clone(),
            listener: listener.clone(),
            wait_queues: wait_queues.clone(),
            user_lease: user_lease.clone(),
            claims: claims::Claims::default(),
            count: Cell::new(0),
            is_paused: Cell::new(false),
        })
    }

    /// Keeps the event streams open that wake the waiters. Called about ten times a second.
    pub fn tick(&self) {
        if !self.wait_queues.is_empty() {
            self.listener.listen(EventKind::ReadyKey);
        }
    }

    /// Ends a wait at once or, if an attempt is in flight, when that finds nothing.
    pub fn end_remote_wait(&self, id: WaiterId, reason: UnblockReason) {
        let discarded = match self.wait_queues.waiters.borrow().get(&id) {
            Some(waiter)
                if reason == UnblockReason::Disconnected
                    || waiter.unblock_reason.borrow().is_none() =>
            {
                waiter.waker.wake();
                waiter.unblock_reason.replace(Some(reason))
            }
            _ => Some(reason),
        };
        self.report_unblock_result(discarded.as_ref(), false);
    }

    fn report_unblock_result(&self, reason: Option<&UnblockReason>, was_unblocked: bool) {
        if let Some(UnblockReason::Unblocked(_, requester)) = reason {
            self.output
                .push_output(GroupOutput::UnblockResult(*requester, was_unblocked));
        }
    }

    /// Ends a wait that the changed rules of its `user` deny.
    pub fn recheck_remote_wait(&self, id: WaiterId, user: &User) {
        let mut spans = Vec::new();
        if let Some(waiter) = self.wait_queues.waiters.borrow().get(&id)
            && let Some((spec, _, args)) =
                decode_queued_command(&waiter.request.command, &mut spans)
            && let Err(denied) = check_permission(user, spec, args)
        {
            self.end_remote_wait(id, UnblockReason::Failed(denied.error(user, spec).into()));
        }
    }

    #[inline]
    pub fn set_clients_paused(&self, is_paused: bool) {
        self.is_paused.set(is_paused);
    }

    /// The number of keys with remote waits, and of the waits that have a timeout. O(waits).
    pub fn remote_wait_counts(&self) -> (usize, usize) {
        let waiters = self.wait_queues.waiters.borrow();
        let timed = waiters
            .values()
            .filter(|waiter| waiter.request.deadline_ms.is_some());
        (self.wait_queues.queues.borrow().len(), timed.count())
    }
}
