//! Features beyond Raft-replicated reads and writes: pub/sub, client-side caching, eventually consistent databases, the
//! change feed and `REPLICAOF`.

pub mod changes;
pub mod eventual;
pub mod pubsub;
#[cfg(not(feature = "sim"))]
pub mod replicaof;
pub mod tracking;
