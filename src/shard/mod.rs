//! A shard: hosts a keyspace on a core and runs commands on it in the order of the log.
//!
//! Deliveries come in log order. With several shards, each batch has a plan (`plan.rs`), and a shard runs only its own
//! worklist of it (`worklist.rs`). A command whose keys lie on several shards runs in one of three ways:
//! - **In pieces** (`pieces.rs`), if the keys are independent: `MGET`, `MSET`, `DEL`, most transactions.
//! - **On lent keys** (`cross_shard.rs`), if they are not. When the other shards reach its position, they move the keys'
//!   entries to one shard, the coordinator, and get them back afterwards.
//! - **On all keyspaces** (`gathered.rs`), if it names keys only while it runs. Only a pointer moves, and the other
//!   shards serve nothing meanwhile. Consecutive scripts share one such loan.
//!
//! Invariants
//! - Every shard gets its deliveries in the same order. Nobody asks for a loan: it follows from the position. So the
//!   earliest unfinished command always has all its loans under way, and no shards wait for each other in a circle.
//! - While a key is lent, whatever touches it waits: later deliveries and reads alike. A direct read also waits for
//!   commands that run in pieces (`router.rs`). So a command over several shards is atomic for every reader.
//! - While a keyspace is replaced by another node's checkpoint, everything waits, until every shard
//!   has its part: nobody sees the new state of one and then the old state of another.
//! - Nothing here knows of Raft or of sockets.
//!
//! Not done here: which shard a request goes to, and the reply's way home (`node/`).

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
