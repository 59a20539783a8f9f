//! Limits for full and stalled disks.

/// A disk on which no pending write completes for this long is stalled, in ms. Above the latency
/// spikes of a busy disk, and short enough to hand over leadership before clients time out.
pub const DISK_STALL_MS: u64 = 3000;

const _: () = assert!(DISK_STALL_MS < super::BATCH_TIMEOUT_MS);

/// How long a checkpoint waits for the log to be synced up to its index before it fails, in ms.
pub const CHECKPOINT_LOG_SYNC_MS_MAX: u64 = 30_000;

/// Disk space reserved for votes: enough for several hundred elections on a full disk.
pub const META_RESERVE_BYTES: u64 = 128 * 1024;

/// The part of [`META_RESERVE_BYTES`] that is freed for one write: a few blocks, including file system metadata.
pub const META_WRITE_BYTES: u64 = 32 * 1024;

/// The retry interval for reopening a failed checkpoint store, and for publishing a checkpoint received from a peer.
pub const CHECKPOINT_REOPEN_MS: u64 = 500;

/// How often the log checks whether it may grow again, while it is throttled until a checkpoint completes. The interval
/// adds to the latency of writes.
pub const LOG_THROTTLE_POLL_MS: u64 = 10;

/// A new segment takes at most the free space divided by this. Only whole segments are deleted, so a small disk
/// needs small ones.
pub const SEGMENT_FREE_DIVISOR: u64 = 8;

/// The smallest size to which a lack of space reduces a segment.
pub const SEGMENT_BYTES_MIN: u64 = 256 * 1024;

/// On a nearly full disk, the log grows between checkpoints by the free space divided by this. Smaller steps would
/// leave more space for the checkpoint, but write more checkpoints.
pub const LOG_STEP_FREE_DIVISOR: u64 = 16;

/// The minimum by which the log may grow between two checkpoints on a nearly full disk.
pub const LOG_STEP_BYTES_MIN: u64 = 1024 * 1024;

/// Disk space that a checkpoint leaves free, for its manifest, votes and the purge that follows.
pub const CHECKPOINT_RESERVE_BYTES: u64 = 256 * 1024;

const _: () = assert!(2 * CHECKPOINT_RESERVE_BYTES <= super::LOG_RESERVE_BYTES);

/// After a checkpoint ran out of space, the delay before low disk space triggers another. Each attempt fills the disk.
pub const CHECKPOINT_NO_SPACE_RETRY_MS: u64 = 5000;

/// Free space below which the fjall log may be opened without background flushes. This also bounds the memtable's size
/// while flushes are paused.
pub const FJALL_LOG_PAUSE_FREE_BYTES: u64 = 256 * 1024 * 1024;

/// How many times the fjall log is reopened after a background failure that is not a lack of space or descriptors.
/// After that, the log fails.
pub const FJALL_LOG_REOPENS_MAX: u32 = 3;

/// The count towards [`FJALL_LOG_REOPENS_MAX`] is reset after this long without a background failure.
pub const FJALL_LOG_REOPENS_WINDOW_MS: u64 = 60_000;
