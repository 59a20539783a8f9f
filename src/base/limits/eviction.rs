//! Limits of eviction.

/// The amount of fragmented memory below which defragmentation does not run.
pub const DEFRAG_BYTES_MIN: u64 = 16 << 20;

/// Keys that a shard samples per search for eviction victims: about 0.3 ms.
pub const EVICTION_SCAN_KEYS: usize = 2048;

/// The maximum number of sampled key reads per shard in a follower's report to the leader, which uses them for LRU and
/// LFU. Reports are sent ten times a second. At a load where eviction order matters, the leader itself serves a hundred
/// times as many reads.
pub const READ_REPORT_KEYS_MAX: usize = 512;

/// Read reports queued for the leader's event loop.
pub const READ_REPORTS_QUEUED_MAX: usize = 64;

/// How long the keys chosen for eviction may wait for their log entry. Clients may access them meanwhile.
pub const VICTIMS_VALID_MS: u64 = 100;

/// The retry delay after none of the leader's shards found an evictable key.
pub const EVICTION_RETRY_MS: u64 = 10;

/// After a node's `maxmemory` is raised, how long its writes wait before they get `-OOM`. In that time (a few ticks and
/// commits), the other members' limits can be raised and the leader can report that memory is no longer full.
pub const RAISED_LIMIT_WAIT_MS: u64 = 2000;
