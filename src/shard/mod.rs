//! A shard: hosts a keyspace on a core and runs commands on it in the order of the log.
//!
//! Deliveries come in log order. With several shards, each batch has a plan (`plan.rs`), and a shard runs only its own
//! worklist of it (`worklist.rs`). A command whose keys lie on several shards runs in one of three ways:
//! - **In pieces** (`pieces.rs`), if the keys are independent: `MGET`, `MSET`, `DEL`, most transactions.
//! - **On lent keys** (`across.rs`), if they are not. When the other shards reach its position, they move the keys'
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

mod across;
mod call;
mod capture;
mod catalog;
mod delivery;
mod execute;
mod gathered;
mod heard;
mod loan;
mod partition;
mod pieces;
mod plan;
mod reads;
mod replace;
mod router;
mod unowned;
mod wait;
mod waiting;
mod worker;
mod worklist;

#[cfg(test)]
mod tests;

pub use capture::Captured;
pub use delivery::{Caller, CommandId, Delivery, Local, NOBODY, Part, WaiterId};
pub use execute::Host;
pub use loan::{Loan, LoanId, ShardMessage};
pub use partition::Forward;
pub use plan::{Plan, Routing};
pub use replace::Replaced;
pub use router::{Fences, Router};
pub use waiting::{Call, DEMOTED, Ending};
pub use worker::Shard;
