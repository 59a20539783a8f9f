//! Limits of eviction.

/// The amount of fragmented memory below which defragmentation does not run.
pub const DEFRAG_BYTES_MIN: u64 = 16 << 20;

/// The longest string that defragmentation moves.
pub const DEFRAG_STRING_BYTES_MAX: usize = 128 * 1024;

/// The number of keys that a shard samples in one search for keys to evict: about 0.3 ms of work.
pub const EVICTION_SCAN_KEYS: usize = 2048;

/// The maximum number of keys per shard in a *read report*: a sample of the keys that a follower has read, which the
/// leader uses for LRU and LFU eviction. Reports are sent ten times a second. At a load where eviction order matters,
/// the leader itself serves a hundred times as many reads.
pub const READ_REPORT_KEYS_MAX: usize = 512;

/// The maximum number of followers' read reports that are queued for the leader's event loop.
pub const READ_REPORTS_QUEUED_MAX: usize = 64;

/// How long keys that were chosen for eviction remain candidates while their removal is not yet proposed to the Raft
/// log. The time is limited because clients may access the keys meanwhile.
pub const EVICTION_CANDIDATE_TTL_MS: u64 = 100;

/// The retry delay after none of the leader's shards found an evictable key.
pub const EVICTION_RETRY_MS: u64 = 10;

/// After a node's `maxmemory` is raised, how long its writes wait instead of failing with `-OOM`. The lowest limit
/// among the voters applies, so the wait (a few timer ticks and commits) gives time to raise the other members' limits
/// too, and for the leader to report that memory is no longer full.
pub const MAXMEMORY_RAISED_GRACE_MS: u64 = 2000;
