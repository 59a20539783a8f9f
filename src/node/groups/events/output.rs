//! What event streams, remote waits and the leases on the users hand to the Raft core's event loop.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use futures::channel::mpsc::UnboundedSender;

use crate::features::tracking::PeerInvalidation;
use crate::node::groups::ForwardedCommandReply;
use crate::node::groups::client_query::{CoreQuery, NodeAnswer};
use crate::node::groups::local_node::LocalNode;
use crate::shard::{Caller, WaiterId};

use super::EventKind;

/// The event loop handles these in order.
pub enum GroupOutput {
    /// A remote wait has found its keys empty, or is slow to check them.
    Blocked(Caller, WaiterId),
    /// An attempt has an unknown outcome. Holds the pop id of the next ones.
    PopAbandoned(Caller, u64),
    Reply(ForwardedCommandReply),
    /// The last reply to a tracking client came from these keys, which nothing tracks. So it must not stay cached.
    UntrackedRead(Caller, Vec<Vec<u8>>),
    /// The core and the request id of a `CLIENT UNBLOCK`, and whether it has ended a wait.
    UnblockResult((usize, u64), bool),
    Events(EventKind, Bytes),
    /// Events may be missing.
    Gap(EventKind),
    /// Whether new clients can count on this kind of event, or at least on a gap.
    Listening(EventKind, bool),
    /// All cores are to answer a query about their clients.
    AskCores(CoreQuery, UnboundedSender<NodeAnswer>),
    /// The targets of these invalidations, on other nodes, have closed.
    Undelivered(Vec<PeerInvalidation>),
    /// These cores are to adopt the newest users. The channel is closed once they have.
    RefreshUsers(RefreshedCores, UnboundedSender<()>),
}

/// The cores that are to adopt their shard's catalog and the node's lease.
#[derive(Debug, Clone, Copy)]
pub enum RefreshedCores {
    All,
    /// The core of shard 0, which passes its catalog on to the Raft core.
    FirstShard,
}

pub struct Output {
    node: Rc<LocalNode>,
    queue: RefCell<Vec<GroupOutput>>,
}

impl Output {
    pub fn new(node: &Rc<LocalNode>) -> Rc<Output> {
        Rc::new(Output {
            node: node.clone(),
            queue: RefCell::default(),
        })
    }

    pub fn push_output(&self, output: GroupOutput) {
        self.queue.borrow_mut().push(output);
        self.node.wake_event_loop();
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.queue.borrow().is_empty()
    }

    #[inline]
    pub fn take_output(&self) -> Vec<GroupOutput> {
        self.queue.take()
    }
}
