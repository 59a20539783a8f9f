//! The data on disk: the Raft log, checkpoints and backups.

pub(crate) mod backup_store;
pub mod checkpoint;
pub mod log;
pub mod lsm;
