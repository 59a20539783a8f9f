//! A shard: hosts a keyspace on a core and runs commands on it in the order of the log.
//!
//! Deliveries come in log order. With several shards, each batch has a plan (`plan.rs`), and a shard runs only its own
//! worklist of it (`worklist.rs`). A command whose keys lie on several shards runs in one of three ways:
//! - **In pieces** (`pieces.rs`), if the keys are independent: `MGET`, `MSET`, `DEL`, most transactions.
//! - **On lent keys** (`cross_shard.rs`), if they are not. When the other shards reach its position, they move the
//!   keys' entries to one shard, the coordinator, and get them back afterwards.
//! - **On all keyspaces** (`gathered.rs`), if its keys are known only at run time. Only a pointer moves, and the other
//!   shards serve nothing meanwhile. Consecutive scripts share one such loan.
//!
//! Invariants
//! - Every shard gets its deliveries in the same order. Loans are never requested: a shard lends when it reaches the
//!   command. So the earliest unfinished command always gets all its loans, and shards cannot deadlock.
//! - While a key is lent, later deliveries and reads that touch it wait. A direct read also waits for commands that run
//!   in pieces (`router.rs`). So a cross-shard command is atomic for every reader.
//! - While another node's checkpoint replaces the keyspaces, all work waits until every shard has loaded its part. No
//!   client sees the new state of one shard and then the old state of another.
//! - This module does not depend on Raft or sockets.
//!
//! Routing requests to shards, and replies back to clients, is done in `node/`.

mod blocking;
mod capture;
mod catalog;
mod cross_shard;
mod delivery;
mod execute;
mod gathered;
mod loan;
mod ownership;
mod pieces;
mod plan;
mod reads;
mod recording_host;
mod replace;
mod router;
mod unowned;
mod waiting;
mod wakeup;
mod worker;
mod worklist;

#[cfg(test)]
mod tests;

pub use capture::CaptureStep;
pub use delivery::{BatchOrigin, Caller, CommandId, Delivery, INTERNAL_CLIENT, Part, WaiterId};
pub use execute::Host;
pub use loan::{Loan, LoanId, ShardMessage};
pub use ownership::Forward;
pub use plan::{Plan, Routing};
pub use replace::ReplaceStep;
pub use router::{Fences, Router};
pub use waiting::{DEMOTED, UnblockReason, WaiterRetry};
pub use worker::Shard;
