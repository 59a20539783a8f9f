//! Limits for full and stalled disks.

/// A disk counts as stalled if none of its pending writes completes for this long. This is longer than the latency
/// spikes of a busy disk, and short enough to transfer leadership before clients time out.
pub const DISK_STALL_MS: u64 = 3000;

const _: () = assert!(DISK_STALL_MS < super::BATCH_TIMEOUT_MS);

/// How long a checkpoint waits for the log to be synced up to its index before it fails, in ms.
pub const CHECKPOINT_LOG_SYNC_MS_MAX: u64 = 30_000;

/// Disk space reserved for the meta store, which holds the Raft vote: enough for several hundred elections on a full
/// disk.
pub const META_STORE_RESERVE_BYTES: u64 = 128 * 1024;

/// The part of [`META_STORE_RESERVE_BYTES`] that is freed for one write: a few blocks, including file system metadata.
pub const META_STORE_WRITE_BYTES: u64 = 32 * 1024;

/// The size of fjall's journals and list of keyspaces above which the meta store and the checkpoint store trim them.
/// It lasts about two thousand votes, and a trimmed database has less than a quarter of it.
pub const FJALL_OVERHEAD_BYTES_MAX: u64 = 256 * 1024;

/// The free space that such a trim needs, for the new tables that it writes before it frees anything.
pub const FJALL_TRIM_FREE_BYTES_MIN: u64 = 256 * 1024;

/// The retry interval for reopening a failed checkpoint store, for making a checkpoint that was received from a peer
/// the current one, and for deleting a superseded checkpoint that is still being read.
pub const CHECKPOINT_STORE_RETRY_MS: u64 = 500;

/// How often the log checks whether it may grow again, while it is throttled until a checkpoint completes. The interval
/// adds to the latency of writes.
pub const LOG_THROTTLE_POLL_MS: u64 = 10;

/// A new log segment takes at most the free disk space divided by this. Only whole segments are deleted, so a small
/// disk needs small segments.
pub const SEGMENT_FREE_SPACE_DIVISOR: u64 = 8;

/// The minimum size of a log segment when the disk is low on space.
pub const SEGMENT_BYTES_MIN: u64 = 256 * 1024;

/// On a nearly full disk, the log must grow by at least the free space divided by this before another checkpoint is
/// due. A larger divisor leaves more space for the checkpoint, but causes more checkpoints.
pub const LOG_GROWTH_FREE_SPACE_DIVISOR: u64 = 16;

/// The lower bound of the log growth that makes another checkpoint due on a nearly full disk.
pub const LOG_GROWTH_BYTES_MIN: u64 = 1024 * 1024;

/// Disk space that a checkpoint leaves free, for its own manifest, for Raft votes, and for the log purge that follows
/// it.
pub const CHECKPOINT_RESERVE_BYTES: u64 = 256 * 1024;

const _: () = assert!(2 * CHECKPOINT_RESERVE_BYTES <= super::LOG_RESERVE_BYTES);

/// After a checkpoint has run out of space, the delay before low disk space triggers the next attempt. The delay
/// matters because each attempt fills the disk.
pub const CHECKPOINT_NO_SPACE_RETRY_MS: u64 = 5000;

/// Free space below which the fjall backend of the Raft log may be opened with its background flushes paused. This also
/// bounds the memtable's size while flushes are paused.
pub const FJALL_LOG_PAUSE_FREE_BYTES: u64 = 256 * 1024 * 1024;

/// How many times the fjall backend of the Raft log is reopened after a background failure that is not a lack of space
/// or descriptors. After that, the log fails.
pub const FJALL_LOG_REOPENS_MAX: u32 = 3;

/// The count towards [`FJALL_LOG_REOPENS_MAX`] is reset after this long without a background failure.
pub const FJALL_LOG_REOPENS_WINDOW_MS: u64 = 60_000;
