//! Limits of eventually consistent ("eventual") databases, whose writes bypass the Raft log.
//!
//! Each write has a hybrid logical clock timestamp. `FLUSHDB`, `FLUSHALL` and eviction raise a database's *floor*: a
//! timestamp up to which all writes count as deleted. A background *sweep* then removes those keys. The sweep,
//! tombstone garbage collection and anti-entropy all run incrementally, in *steps* of bounded size.

/// Maximum size of a write request. Each value is sent to every node in a single message, which delays other changes.
pub const EVENTUAL_REQUEST_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The number of keys that one sweep step visits, which takes about 0.1 ms. Also the minimum number of tombstones that
/// garbage collection visits per tick.
pub const EVENTUAL_SWEEP_STEP_KEYS: usize = 500;

/// The maximum number of tombstones that one garbage collection step visits, which takes under a millisecond.
pub const EVENTUAL_GC_STEP_TOMBSTONES_MAX: usize = 2000;

/// Eviction does not shrink the eventual databases below `maxmemory` divided by this, even if the Raft-replicated
/// databases fill the memory.
pub const EVENTUAL_MEMORY_RESERVE_DIVISOR: u64 = 8;

/// The maximum number of sweep steps that eviction runs per event-loop iteration while memory is full: about 2 ms of
/// work.
pub const EVENTUAL_EVICTION_STEPS: usize = 20;

/// The number of keys that eviction samples to find the oldest ones.
pub const EVENTUAL_EVICTION_SAMPLE_KEYS: usize = 64;
/// The number of evicted keys at which one eviction step stops, under a `volatile-*` policy.
pub const EVENTUAL_EVICTION_STEP_KEYS_MAX: usize = 2000;

/// The minimum age at which a tombstone may be collected, so that new writes get a later timestamp than the tombstone
/// on every node despite clock skew.
pub const EVENTUAL_TOMBSTONE_AGE_MS_MIN: u64 = if cfg!(feature = "sim") { 500 } else { 10_000 };

/// By how much the time of two nodes that reach each other may differ. It is also the minimum age of a collected
/// tombstone while memory is short.
pub const EVENTUAL_CLOCK_ERROR_MS: u64 = if cfg!(feature = "sim") { 500 } else { 1000 };

/// How long a core of a stopping node waits for another one that does not respond, and may have failed.
pub const EVENTUAL_FINAL_SYNC_STALL_MS: u64 = 4000;

/// For this long after its last peer was removed, a node still accepts that peer's last changes, and so keeps tombstones.
pub const EVENTUAL_REMOVED_PEER_MS: u64 = 30_000;

/// The bytes of changed data that one event-loop iteration serializes for replication: about 0.5 ms of work.
pub const EVENTUAL_REPLICATION_STEP_BYTES: usize = 128 * 1024;

/// The maximum size of the changes queued for one peer. Further changes are dropped, and anti-entropy repairs the loss.
pub const EVENTUAL_PEER_QUEUE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The soft limit on the bytes of replicated changes in one RPC. A single larger change is sent by itself.
pub const EVENTUAL_RPC_BYTES_SOFT: usize = 256 * 1024;

/// The interval of heartbeats, which carry the sender's clock reading.
pub const EVENTUAL_HEARTBEAT_MS: u64 = 500;

/// How long a starting node searches for a peer from which to copy the contents of these databases.
pub const EVENTUAL_INITIAL_SYNC_TIMEOUT_MS: u64 = 10_000;

/// The interval between anti-entropy runs with one peer: the normal interval, and the shorter one that applies after
/// changes were lost in transit.
pub const EVENTUAL_ANTI_ENTROPY_MS: u64 = if cfg!(feature = "sim") { 2000 } else { 60_000 };
pub const EVENTUAL_ANTI_ENTROPY_RETRY_MS: u64 = 1000;

/// The number of keys that two nodes compare in one anti-entropy step. Their list takes about 60 kB.
pub const EVENTUAL_ANTI_ENTROPY_STEP_KEYS: usize = 2048;

/// The pause between two anti-entropy steps, unless changes are known to be lost. At this pace, comparing a million
/// keys takes a few seconds.
pub const EVENTUAL_ANTI_ENTROPY_PAUSE_MS: u64 = 5;

/// The rate limit for data that anti-entropy sends and fetches: 32 MB/s.
pub const EVENTUAL_ANTI_ENTROPY_BYTES_PER_MS: usize = 32 * 1024;

/// The memory that a node's tombstones may take, enough for a million. Beyond that, some are dropped even
/// while a node is unreachable.
pub const EVENTUAL_TOMBSTONE_BYTES_MAX: usize = 128 * 1024 * 1024;

/// Nor may they take more than the members' lowest `maxmemory` divided by this.
pub const EVENTUAL_TOMBSTONE_MEMORY_DIVISOR: u64 = 16;

/// Writes are delayed while the tombstones that await other nodes exceed that limit by that `maxmemory`, or else the
/// machine's memory, divided by this. It grows with the memory, because so does the time that a comparison takes.
pub const EVENTUAL_BACKLOG_MEMORY_DIVISOR: u64 = 32;

/// The rate of those writes halves whenever a node has admitted as many keys as would take the smallest member's memory,
/// divided by this, in tombstones.
pub const EVENTUAL_PACING_MEMORY_DIVISOR: u64 = 1024;

/// The unused time that a delayed client keeps. It may be retried only once per tick.
pub const EVENTUAL_PACING_CREDIT_MS: u64 = 100;

/// A write that has been delayed for this long is refused.
pub const EVENTUAL_WRITE_DELAY_MS_MAX: u64 = 30_000;

/// The memory that one core gives to the delayed requests of clients that have closed their connections, and what such
/// a connection counts beside its input.
pub const DEPARTED_CLIENTS_BYTES_MAX: usize = 1024 * 1024;
pub const DEPARTED_CLIENT_BYTES: usize = 4096;
