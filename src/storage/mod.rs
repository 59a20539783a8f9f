//! The data on disk: the Raft log, checkpoints, backups and the archive.

pub(crate) mod archive;
pub(crate) mod backup_store;
pub mod checkpoint;
pub mod log;
pub mod lsm;
pub mod pop_journal;

pub use backup_store::abort_open_uploads;
