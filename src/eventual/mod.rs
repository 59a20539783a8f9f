//! Eventual databases: keys that every node changes at once, and that are brought together a moment later.
//!
//! Each core has a [`Replica`] beside its shard, with the eventual databases of its slots. It has the keyspace, the
//! handlers and the runner of all others; what is new is what it remembers of each key, so that two nodes come to
//! the same whatever they heard first ([`State`]).
//!
//! Invariants
//! - Merging is commutative, associative and idempotent: who has heard the same has the same.
//! - Deleted stays deleted. A delete is remembered until every node has it ([`Replica::forget`]). From then on,
//!   what is as old and not here is not taken: it is gone on whoever brings it.
//! - A write is newer than all that its node knows of the key, whatever the clocks say.
//! - Nothing of an eventual database is in the log, and nothing here waits for Raft.
//!
//! Not done here: what nodes say to each other, and when (`node/eventual/`); which commands there are
//! (`command/eventual.rs`).

mod gc;
mod merging;
mod metadata;
pub mod record;
mod replica;
mod stamp;
mod state;
pub mod sync;
#[cfg(test)]
mod tests;

pub use merging::{Asked, ITEM_BYTES, Item, items};
pub use replica::{Held, Replica, Request};
pub use stamp::Stamp;
pub use state::{Part, State, Times};
