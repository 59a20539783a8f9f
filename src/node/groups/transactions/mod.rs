//! Runs commands and transactions over several slots, under `keyspace-scope cluster`. `command/cross_group.rs` has the
//! protocol and its invariants.
//!
//! | file | runs on | what it does |
//! |---|---|---|
//! | `pipeline` | the client's node | orders and merges each connection's requests |
//! | `coordinator` | the client's node | sends the steps through the forwarder |
//! | `turns` | the client's node | lets one of its transactions at a time compete for a slot |
//! | `lock_queue` | each leader | keeps new locks from starving waiting commands, splits and moves |
//! | `resolver` | each leader | ends the locks whose coordinator is silent, and drops the decisions that nobody needs |

mod coordinator;
mod lock_queue;
mod pipeline;
mod resolver;
mod turns;

use std::cell::{Cell, RefCell};

/// This node's volatile state for transactions over several groups.
#[derive(Default)]
pub(super) struct Transactions {
    /// The highest epoch that any decider has required.
    epoch: Cell<u64>,
    pipelines: RefCell<pipeline::Pipelines>,
    turns: turns::Turns,
    lock_queue: RefCell<lock_queue::LockQueue>,
    resolver: RefCell<resolver::Resolver>,
}
