//! Limits of eviction, defragmentation and the keyspace's side structures.

/// The amount of fragmented memory below which it causes no eviction. It lies above the level at which
/// defragmentation becomes urgent, which costs no keys.
pub const FRAGMENTATION_IGNORED_BYTES_MIN: u64 = 24 << 20;

/// The largest allocation that defragmentation moves. The allocator gives a larger one a page of its own.
pub const DEFRAG_ALLOCATION_BYTES_MAX: usize = 512 * 1024;

/// A step of defragmentation ends once it has moved this much.
pub const DEFRAG_STEP_BYTES: usize = 128 * 1024;

/// The chunks of a database's expiry index that a tick checks for stale items, at about 5 µs each.
pub const EXPIRY_SWEEP_STEPS_PER_TICK: usize = 16;

/// Each list of dirty keys, for the next incremental checkpoint, takes at most 1/16 of its database's memory, or
/// [`DIRTY_KEYS_BYTES_MIN`] if that is more.
pub const DIRTY_KEYS_SHARE_DIVISOR: usize = 16;
pub const DIRTY_KEYS_BYTES_MIN: usize = 128 * 1024;

/// The longest that writes wait for eviction before one entry of them is let through. A single large write may take
/// seconds of eviction, for which the others must not wait.
pub const EVICTION_HOLD_MS_MAX: u64 = 50;

/// The number of keys that a shard samples in one search for keys to evict: about 0.3 ms of work.
pub const EVICTION_SCAN_KEYS: usize = 2048;

/// The number of evictable keys that a shard samples for a *survey*, by which the leader divides eviction among the
/// shards. With the default `maxmemory-samples`, about 13 of them are among the best candidates.
pub const EVICTION_SURVEY_KEYS: usize = 64;

/// The time between surveys. The leader takes about a microsecond per shard to evaluate one.
pub const EVICTION_SURVEY_INTERVAL_MS: u64 = 10;

/// After this long without a search, what earlier samples showed about a shard's keys is discarded. Near `maxmemory`,
/// searches are at most a few ticks apart.
pub const EVICTION_SAMPLES_TTL_MS: u64 = 1000;

/// A shard has no evictable key once it has sampled this many times as many keys as it has, and found none. That misses
/// a single key about once in 50 times, and five keys practically never.
pub const EVICTION_SAMPLE_PASSES: usize = 4;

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

/// A request reserves memory if it may allocate at least this much. Less is comparable to an ordinary write.
pub const RESERVATION_BYTES_MIN: usize = 1024;

/// Reservations may exceed `maxmemory` by 1/32 of it, or a full cache would run such requests one at a time.
pub const RESERVATION_SLACK_DIVISOR: u64 = 32;

/// How long requests wait for the leader to evict or to report full memory, after reserved ones have exceeded
/// `maxmemory`: a few timer ticks and commits.
pub const RESERVATION_SETTLE_MS: u64 = 500;

/// The most keys whose reserved sizes a core remembers for a tick. Further keys reserve their size with each request.
pub const RESERVATION_KEYS_MAX: usize = 4096;

/// A bound that assumes the worst of each item or match is reserved only from 1/2048 of `maxmemory` on, or a full cache
/// would run few ordinary writes to filters and documents at a time.
pub const RESERVATION_WORST_CASE_DIVISOR: u64 = 2048;

/// The smallest document or imminent layer that gets a size hint, and the number of hints, at 4 bytes each.
pub const SIZE_HINT_BYTES_MIN: usize = 256;
pub const SIZE_HINT_SLOTS: usize = 65_536;

/// The smallest entry whose size is published by key, for the commands that copy it.
pub const LARGE_ENTRY_BYTES_MIN: usize = 4096;

/// A follower does not estimate from its values if its last entry is older than this. It exceeds the time that a
/// commit takes to reach a distant follower, which would otherwise run such requests one at a time.
pub const RESERVATION_LAG_MS_MAX: u64 = 500;

/// How long a node waits before it sends again what another group has had no room for.
pub const RESERVATION_BACKOFF_MS: u64 = 1;

/// A script reserves memory if a recent run has added at least this much beyond the size of its request. Ordinary
/// scripts add less whenever a collection doubles.
pub const SCRIPT_GROWTH_BYTES_MIN: usize = 64 * 1024;

/// A script's estimate falls by 1/16 with each run that adds less, so 16 MB are forgotten after 86 runs.
pub const SCRIPT_GROWTH_DECAY_DIVISOR: usize = 16;

/// The number of estimates that a node's scripts share. It is also the most first runs that other scripts wait for.
pub const SCRIPT_GROWTH_SLOTS: usize = 1024;

/// One eviction takes 1/128 of a typed map's entries, but at least one, and at most these many, or these many bytes.
/// So the excess is small, and a search that selects the same map again and again stays near a millisecond.
pub const MAP_EVICTION_DIVISOR: usize = 128;
pub const MAP_EVICTION_ENTRIES_MAX: usize = 64;
pub const MAP_EVICTION_BYTES_MAX: usize = 64 * 1024;
