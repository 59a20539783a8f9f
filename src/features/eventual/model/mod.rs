//! The CRDT of one key, as pure functions. Nothing here knows of keyspaces, clocks or the network.
//!
//! `state.rs` has the state and its join. `reconcile.rs` adds what a node must decide when it merges: what it has
//! forgotten, and which writes outlast a delete or an expiry. Its decisions are ordinary writes, so the nodes converge
//! by the join alone.

mod increments;
mod reconcile;
mod stamp;
mod state;

pub use increments::{CounterContribution, RUNS_MAX, Run};
pub use reconcile::{Knowledge, reconcile};
pub use stamp::{Rank, Stamp};
pub use state::{CrdtState, KeyStamps};
