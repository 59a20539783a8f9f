//! Limits for full and stalled disks.

/// A disk on which no pending write completes for this long is stalled, in ms. Above the latency
/// spikes of a busy disk, and short enough to hand over leadership before clients time out.
pub const DISK_STALL_MS: u64 = 3000;

const _: () = assert!(DISK_STALL_MS < super::BATCH_PATIENCE_MS);

/// How long a checkpoint waits for the log to be synced up to its index before it fails, in ms.
pub const CHECKPOINT_LOG_SYNC_MS_MAX: u64 = 30_000;

/// Disk space reserved for votes: enough for several hundred elections on a full disk.
pub const META_RESERVE_BYTES: u64 = 128 * 1024;

/// The part of that reserve which is freed for one write: a few blocks, with file system metadata.
pub const META_WRITE_BYTES: u64 = 32 * 1024;

/// How often a checkpoint store that failed is reopened, and an installation retried, in ms.
pub const CHECKPOINT_REOPEN_MS: u64 = 500;
