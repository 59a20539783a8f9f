//! Restores a cluster from its archive (`storage/archive/`), as the data directory of a new cluster of one group.
//!
//! 1. `cut.rs` turns a time or an index into a *cut* of each group's log: its first entry that is left out.
//!    `transactions.rs` moves the cuts back where they would divide a transaction over several groups.
//! 2. `replay.rs` loads a group's base into shards and applies its entries up to the cut. No Raft group runs.
//! 3. `directory.rs` writes each group's own keys into one checkpoint.
//! 4. `causes.rs` checks that no group's state depends on an entry past another's cut. Otherwise it moves cuts back, and
//!    the replay is repeated.
//!
//! Invariants
//! - A restore reaches its cuts or fails. It never crosses a gap.
//! - Each slot comes from exactly one group.
//! - Nothing runs by the local clock, so no key expires or is evicted on the way.
//! - Memory holds one group's keys, and a bounded part of its log. A group whose slots are being handed over at the
//!   cut stays until the end.
//! - No node starts on the directory before it is complete.
//!
//! Not done here: skipping a command and replaying the rest. Later scripts and transactions would compute results that
//! no client saw.

mod causes;
mod cut;
mod directory;
mod entries;
mod replay;
#[cfg(test)]
mod tests;
mod transactions;

pub use cut::{RestorePlan, Target};
pub use directory::{RestoreOptions, RestoreSummary, restore};
pub use entries::{ArchivedEntry, EntryReader};
