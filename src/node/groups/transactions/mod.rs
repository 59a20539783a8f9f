//! Runs commands and transactions over several slots, under `keyspace-scope cluster`. `command/cross_group.rs` has the
//! protocol and its invariants.
//!
//! | file | runs on | what it does |
//! |---|---|---|
//! | `pipeline` | the client's node | orders each connection's requests |
//! | `merge` | the client's node | makes one transaction of pipelined commands |
//! | `sharing` | the client's node | lets several connections share such a transaction |
//! | `attempts` | the client's node | makes one transaction of a blocking command's parts |
//! | `hold` | the client's node | locks all slots for a keyspace-wide read |
//! | `commit` | the client's node | decides the next step of an attempt, without I/O |
//! | `coordinator` | the client's node | sends the steps through the forwarder |
//! | `turns` | the client's node | lets one of its transactions at a time compete for a slot |
//! | `lock_queue` | each leader | keeps new locks from starving waiting commands, splits and moves |
//! | `resolver` | each leader | ends the locks whose coordinator is silent, and drops the decisions that nobody needs |

mod attempts;
mod commit;
mod coordinator;
mod hold;
mod lock_queue;
mod merge;
mod pipeline;
mod resolver;
mod sharing;
mod turns;

pub use lock_queue::Locks;
pub use resolver::Resolver;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use crate::node::groups::calls::Forwarding;
use crate::node::groups::gossip::Gossip;
use crate::node::groups::local_node::LocalNode;

/// Coordinates the transactions of this node's clients.
pub struct Transactions {
    node: Rc<LocalNode>,
    gossip: Rc<Gossip>,
    forwarding: Rc<Forwarding>,
    resolver: Rc<Resolver>,
    /// The highest epoch that any decider has required.
    epoch: Cell<u64>,
    /// Until then, on the monotonic clock, attempts prepare their participants one at a time.
    contended_until_ms: Cell<u64>,
    pipelines: RefCell<pipeline::Pipelines>,
    lanes: RefCell<sharing::Lanes>,
    turns: turns::Turns,
}

impl Transactions {
    pub fn new(
        node: &Rc<LocalNode>,
        gossip: &Rc<Gossip>,
        forwarding: &Rc<Forwarding>,
        resolver: &Rc<Resolver>,
    ) -> Rc<Transactions> {
        Rc::new(Transactions {
            node: node.clone(),
            gossip: gossip.clone(),
            forwarding: forwarding.clone(),
            resolver: resolver.clone(),
            epoch: Cell::new(0),
            contended_until_ms: Cell::new(0),
            pipelines: RefCell::default(),
            lanes: RefCell::default(),
            turns: turns::Turns::default(),
        })
    }
}
