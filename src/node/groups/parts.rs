//! Lets a task on the Raft core send a *part* of a client's command through the forwarder, and await its reply.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use futures::channel::oneshot;

use crate::base::config::Durability;
use crate::base::error::Unavailable;
use crate::base::slot::Placement;
use crate::net::resp::Protocol;
use crate::shard::{Caller, ForwardedCommand, PART_CLIENT_BIT};

use super::{ForwardedCommandReply, Groups};

/// The parts that await their replies, by client id. Each has its own id, so the forwarder holds none back for another.
#[derive(Default)]
pub(super) struct PendingParts {
    senders: RefCell<BTreeMap<u64, oneshot::Sender<ForwardedCommandReply>>>,
    count: Cell<u64>,
}

impl PendingParts {
    fn register(&self) -> (u64, oneshot::Receiver<ForwardedCommandReply>) {
        let client = PART_CLIENT_BIT | self.count.replace(self.count.get() + 1);
        let (sender, reply) = oneshot::channel();
        self.senders.borrow_mut().insert(client, sender);
        (client, reply)
    }

    /// Removes the replies to parts from `replies`, and passes them to their tasks.
    pub fn take_own_replies(&self, replies: &mut Vec<ForwardedCommandReply>) {
        let mut senders = self.senders.borrow_mut();
        if senders.is_empty() {
            return;
        }
        for reply in std::mem::take(replies) {
            match senders.remove(&reply.caller.client) {
                // Ignore the error: the task may have ended.
                Some(sender) => drop(sender.send(reply)),
                None => replies.push(reply),
            }
        }
    }
}

impl Groups {
    /// Queues `command` at once for the group that serves `slot`: as a write if it has a `durability`, else as a read.
    /// For `is_overdue`, see [`Forwarder::push`](super::Forwarder::push).
    pub(super) fn forward_part(
        self: &Rc<Self>,
        slot: u16,
        command: Vec<u8>,
        durability: Option<Durability>,
        protocol: Protocol,
        is_overdue: bool,
    ) -> impl Future<Output = ForwardedCommandReply> + use<> {
        let (client, reply) = self.pending_parts.register();
        let caller = Caller {
            client,
            seq: 0,
            core: 0,
            is_read: durability.is_none(),
            is_ordered: true,
            protocol,
        };
        let part = ForwardedCommand {
            caller,
            placement: Placement::Slot(slot),
            command,
            durability: durability.unwrap_or(Durability::Low),
            returned_by_group: None,
        };
        self.queue_for_forwarding(vec![part], is_overdue);
        self.rpc().sequencer.parker().notify();
        let groups = self.clone();
        async move {
            match groups.unless_stopped(reply).await {
                Some(Ok(reply)) => reply,
                _ if caller.is_read => ForwardedCommandReply::failed(caller, Unavailable::Stopping),
                _ => ForwardedCommandReply::failed(caller, Unavailable::Uncertain),
            }
        }
    }
}
