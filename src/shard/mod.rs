//! A shard: the partition of a node's keyspace that one core (event-loop thread) owns. It runs commands on its keys in
//! log order.
//!
//! A *delivery* is a committed entry, or reads ordered between entries. Deliveries arrive in log order. With several
//! shards, each batch of commands has a *plan* that assigns them to shards (`plan.rs`), and a shard runs only those on
//! its own *worklist* (`worklist.rs`). A command whose keys lie on several shards runs in one of three ways:
//! - **As subrequests** (`subrequests.rs`): each shard runs the command on its own keys, if the effect on one key does
//!   not depend on the others. This covers `MGET`, `MSET`, `DEL` and most transactions.
//! - **On lent slots** (`cross_shard.rs`), if the keys depend on each other. When the other shards reach the command,
//!   they hand the slots of those keys to one shard, the coordinator, and get them back afterwards. That is a *loan*.
//! - **On all keyspaces** (`gathered.rs`), if its keys are known only at run time. The other shards lend their entire
//!   keyspaces, which moves only a pointer, and serve nothing meanwhile. Consecutive scripts share one such loan, and so
//!   do many consecutive commands such as `SMOVE`. Idle shards sleep through them (`parking.rs`).
//!
//! Invariants
//! - Every shard gets its deliveries in the same order. Loans are never requested: a shard lends when it reaches the
//!   command, or has nothing to do before it. So the earliest unfinished command always gets all its loans, and shards cannot deadlock.
//! - While a slot is lent, only its borrower runs commands on it; all others, and reads, wait. A read that bypasses the
//!   log also waits for the writes that other shards may have overtaken (`router.rs`). So a cross-shard command is atomic
//!   for every reader, and writes become visible in log order.
//! - While another node's checkpoint is being installed, all work waits until every shard has loaded its part. No
//!   client sees the new state of one shard and then the old state of another.
//! - This module does not depend on Raft or sockets.
//!
//! Besides its own keys and its log entry, a command can observe this replicated state. New state must fit one of
//! these rows, or thread timing decides the command's result.
//!
//! | state | belongs to | kept in log order by |
//! |---|---|---|
//! | the tombstone, which is an absent key's version | a slot | the loan, which carries it |
//! | other keys of a slot (`SORT BY`, confined scripts) | a slot | waiting until the shard has no slot lent |
//! | any other key, key counts | a keyspace | waiting until no shard has a slot lent |
//! | unconfirmed pops | a key | the loan, which brings back their changes; settling them only when no slot is lent |
//! | the catalog, the last flush or `SWAPDB`, cancelled pops | every shard | changing all copies at one log position |
//!
//! Routing requests to shards, and replies back to clients, is done in `node/`.

mod all_shards;
mod blocking;
mod catalog;
mod catalog_tracker;
pub mod connection_order;
mod cross_shard;
mod delivery;
mod digests;
mod execute;
mod gathered;
mod install;
mod loan;
mod ownership;
mod parking;
mod plan;
mod planner;
mod reads;
mod recording_host;
mod router;
mod snapshot;
mod subrequests;
mod unowned;
mod waiting;
mod wakeup;
mod worker;
mod worklist;
mod write_ban;

#[cfg(test)]
pub(crate) mod tests;

pub use blocking::wait_deadline_ms;
pub use connection_order::Handback;
pub use delivery::{
    BatchOrigin, Caller, CallerPath, CommandId, DeliveredBatch, Delivery, INTERNAL_CLIENT, OnLock,
    PART_CLIENT_BIT, POP_TRACKER_CLIENT, PROXIED_CLIENT_BIT, REMOTE_ORIGIN_CORE, ResumedWait,
    SHADOW_CLIENT_BITS, WaiterId,
};
pub use digests::CATALOG_DB;
pub use execute::Host;
pub use install::InstallStep;
pub use loan::{Loan, LoanId, ShardMessage};
pub use ownership::{ForwardedCommand, RemoteWait};
pub use plan::{Plan, PlanOptions};
pub use planner::IsConfined;
pub use reads::ReadStart;
pub use router::{Recipients, Router, RouterLinks};
pub use snapshot::SnapshotStep;
pub use waiting::{DEMOTED_TO_REPLICA_ERROR, UnblockReason, WaitedKeys, WaiterRetry};
pub use worker::Shard;
