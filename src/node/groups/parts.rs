//! Lets a task on the Raft core send a *part* of a client's command through the forwarder, and await its reply.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use futures::channel::oneshot;

use crate::shard::{Caller, PART_CLIENT_BIT};

use super::ForwardedCommandReply;

/// The parts that await their replies, by client id. Each has its own id, so the forwarder holds none back for another.
#[derive(Default)]
pub(super) struct PendingParts {
    /// Each with the client of the whole command.
    senders: RefCell<BTreeMap<u64, (oneshot::Sender<ForwardedCommandReply>, Caller)>>,
    /// The clients of each command that several share, by the id that stands for them.
    shared: RefCell<BTreeMap<u64, Vec<Caller>>>,
    count: Cell<u64>,
}

impl PendingParts {
    fn next_id(&self) -> u64 {
        PART_CLIENT_BIT | self.count.replace(self.count.get() + 1)
    }

    /// The caller for a command of all `clients`, until [`PendingParts::forget_clients`].
    pub fn register_clients(&self, clients: Vec<Caller>) -> Caller {
        let mut caller = clients[0];
        if clients.len() > 1 {
            caller.client = self.next_id();
            self.shared.borrow_mut().insert(caller.client, clients);
        }
        caller
    }

    pub fn forget_clients(&self, caller: &Caller) {
        self.shared.borrow_mut().remove(&caller.client);
    }

    /// Whether `matches` holds for `caller`, or for any of the clients that it stands for.
    pub fn is_any_client(&self, caller: &Caller, matches: impl Fn(&Caller) -> bool) -> bool {
        match self.shared.borrow().get(&caller.client) {
            Some(clients) => clients.iter().any(matches),
            None => matches(caller),
        }
    }

    pub fn register(&self, whole: Caller) -> (u64, oneshot::Receiver<ForwardedCommandReply>) {
        let client = self.next_id();
        let (sender, reply) = oneshot::channel();
        self.senders.borrow_mut().insert(client, (sender, whole));
        (client, reply)
    }

    /// The client of the whole command if `caller` is that of a part, otherwise `caller`.
    pub fn client_of(&self, caller: &Caller) -> Caller {
        let senders = self.senders.borrow();
        senders
            .get(&caller.client)
            .map_or(*caller, |(_, whole)| *whole)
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
                Some((sender, _)) => drop(sender.send(reply)),
                None => replies.push(reply),
            }
        }
    }
}
