//! Limits of eventually consistent ("eventual") databases, whose writes bypass the Raft log.
//!
//! A *stamp* is a write's hybrid timestamp. A flush or an eviction sets a database's *floor stamp*, and all keys with
//! an older stamp are removed.

/// Maximum size of a write request. Each value is sent to every node in a single message, which delays other changes.
pub const EVENTUAL_REQUEST_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Keys visited per step when collecting tombstones or removing keys below a floor stamp: about 0.1 ms.
pub const EVENTUAL_STEP_KEYS: usize = 500;

/// Maximum number of tombstones visited per collection step: a few milliseconds.
pub const EVENTUAL_GC_STEP_MAX: usize = 20_000;

/// Eviction does not shrink the eventual databases below `maxmemory` divided by this, even if the Raft-replicated
/// databases fill the memory.
pub const EVENTUAL_RESERVE_DIVISOR: u64 = 8;

/// The number of steps per event-loop iteration that remove keys below a floor stamp while memory is full: about 2 ms.
pub const EVENTUAL_EVICTION_STEPS: usize = 20;

/// Keys sampled to find the oldest for eviction, and keys evicted per step.
pub const EVENTUAL_EVICTION_SAMPLE: usize = 64;
pub const EVENTUAL_EVICTED_MAX: usize = 2000;

/// The minimum age at which a tombstone may be collected, so that new writes get a later stamp on every node despite
/// clock skew.
pub const EVENTUAL_TOMBSTONE_AGE_MS_MIN: u64 = if cfg!(feature = "sim") { 500 } else { 10_000 };

/// Bytes of changes that a core submits for replication per iteration: about 0.5 ms.
pub const EVENTUAL_FLUSH_BYTES: usize = 128 * 1024;

/// Bytes of changes queued for one peer. Anti-entropy repairs any beyond that.
pub const EVENTUAL_PEER_QUEUE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Bytes of records in one RPC. A single larger record is sent by itself.
pub const EVENTUAL_RPC_BYTES_SOFT: usize = 256 * 1024;

/// The interval of heartbeats, which carry the node's clock.
pub const EVENTUAL_HEARTBEAT_MS: u64 = 500;

/// The clock skew at which a warning is logged.
pub const EVENTUAL_SKEW_WARN_MS: u64 = 1000;

/// How long a starting node searches for a peer that has the data.
pub const EVENTUAL_INITIAL_SYNC_TIMEOUT_MS: u64 = 10_000;

/// The anti-entropy interval per peer: normally, and after changes were missed.
pub const EVENTUAL_ANTI_ENTROPY_MS: u64 = if cfg!(feature = "sim") { 2000 } else { 60_000 };
pub const EVENTUAL_ANTI_ENTROPY_RETRY_MS: u64 = 1000;

/// Keys that two nodes compare in one anti-entropy step: a list of about 60 kB.
pub const EVENTUAL_SLICE_KEYS: usize = 2048;

/// The pause between two steps if no changes were missed: a million keys take a few seconds.
pub const EVENTUAL_SLICE_PAUSE_MS: u64 = 5;

/// The rate limit for data that anti-entropy sends and fetches: 32 MB/s.
pub const EVENTUAL_BYTES_PER_MS: usize = 32 * 1024;

/// How long a node may be unreachable before the others collect tombstones that it has not received: one day, or less
/// in the simulator.
pub const EVENTUAL_UNREACHABLE_MS_MAX: u64 = if cfg!(feature = "sim") {
    8000
} else {
    24 * 60 * 60 * 1000
};

/// Tombstones that a node retains: about 64 MB. Beyond that, older ones are collected even while a node is unreachable.
pub const EVENTUAL_TOMBSTONES_MAX: usize = 1 << 20;
