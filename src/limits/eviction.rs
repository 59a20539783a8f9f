//! Limits of eviction.

/// Holes of fewer bytes are not looked for.
pub const DEFRAG_BYTES_MIN: u64 = 16 << 20;

/// Keys that a shard looks at in one go to find those that may make room: some 0.3 ms.
pub const EVICTION_SCAN_KEYS: usize = 2048;

/// Reads of a shard's keys that a follower tells its leader of, ten times a second: the leader's own reads
/// are a hundred times as many where it matters.
pub const READS_REPORTED: usize = 512;

/// Such reports that wait for the leader's main task.
pub const READ_REPORTS_QUEUED_MAX: usize = 64;

/// How long what it found may wait for its entry, in ms: it may be used meanwhile.
pub const VICTIMS_VALID_MS: u64 = 100;

/// When the leader's shards look again, after none has found a key that may go, in ms.
pub const EVICTION_RETRY_MS: u64 = 10;

/// After a cluster member's `maxmemory` is raised, how long its writes wait for the other members' limits and the
/// leader's verdict before they get `-OOM`, in ms: a few ticks and commits.
pub const RAISED_LIMIT_WAIT_MS: u64 = 2000;
