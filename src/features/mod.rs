//! Features beside the log: pub/sub, client-side caching, eventual databases, the change feed and `REPLICAOF`.

pub mod changes;
pub mod eventual;
pub mod pubsub;
#[cfg(not(feature = "sim"))]
pub mod replicaof;
pub mod tracking;
