//! Features beside the log: pub/sub, client-side caching, eventual databases, the change feed and `REPLICAOF`.

pub mod changes;
pub mod eventual;
pub mod pubsub;
pub mod replicaof;
pub mod tracking;
