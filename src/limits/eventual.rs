//! Bounds of eventual databases.

/// Bytes of one request that changes something there: a value goes to every node as a whole, between others.
pub const EVENTUAL_REQUEST_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Keys that a replica looks at in one step, as it forgets deletes or sweeps away what is below a floor: some 0.1 ms.
pub const EVENTUAL_STEP_KEYS: usize = 500;

/// Deletes that a replica looks at in one step, at most, as it forgets them: some ms.
pub const EVENTUAL_GC_STEP_MAX: usize = 20_000;

/// Part of `maxmemory` that eventual databases keep beside databases with a log that are full: 1 in 8.
pub const EVENTUAL_RESERVE_DIVISOR: u64 = 8;

/// Steps in which a replica looks for keys below a floor in one turn, where memory is full: some 2 ms.
pub const EVENTUAL_EVICTION_STEPS: usize = 20;

/// Keys among which the oldest are looked for that are to make room, and keys that go in a step.
pub const EVENTUAL_EVICTION_SAMPLE: usize = 64;
pub const EVENTUAL_EVICTED_MAX: usize = 2000;

/// A delete whose stamp is not older than this, in ms, is not forgotten: what is written now is to be newer on every
/// node, whatever its clock says.
pub const EVENTUAL_TOMBSTONE_AGE_MS_MIN: u64 = if cfg!(feature = "sim") { 500 } else { 10_000 };

/// Bytes of changes that a core hands over in one turn: some 0.5 ms.
pub const EVENTUAL_FLUSH_BYTES: usize = 128 * 1024;

/// Bytes of changes that wait for one node; what comes then it gets when the two compare.
pub const EVENTUAL_WAITING_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Bytes of records in one call between nodes; a single larger one still goes alone.
pub const EVENTUAL_CALL_BYTES_SOFT: usize = 256 * 1024;

/// How often a node shows the others its clock, in ms.
pub const EVENTUAL_HEARTBEAT_MS: u64 = 500;

/// How far a clock may be off before that is said, in ms.
pub const EVENTUAL_SKEW_WARN_MS: u64 = 1000;

/// How long a node that begins looks for one that has the data, in ms.
pub const EVENTUAL_INITIAL_SYNC_TIMEOUT_MS: u64 = 10_000;

/// Time from one comparison with a node to the next, in ms, where nothing was missed; and where something was.
pub const EVENTUAL_COMPARE_MS: u64 = if cfg!(feature = "sim") { 2000 } else { 60_000 };
pub const EVENTUAL_COMPARE_RETRY_MS: u64 = 1000;

/// Keys of a slice that two nodes compare in one step: a list of some 60 kB.
pub const EVENTUAL_SLICE_KEYS: usize = 2048;

/// The pause between two slices in ms, where nothing was missed: a million keys in some seconds.
pub const EVENTUAL_SLICE_PAUSE_MS: u64 = 5;

/// Bytes a ms that comparing brings and gives, at most: 32 MB/s.
pub const EVENTUAL_BYTES_PER_MS: usize = 32 * 1024;

/// How long a node may be away before the others forget deletes that it has not heard of, in ms: a day. In the
/// simulation, days are shorter.
pub const EVENTUAL_UNREACHABLE_MS_MAX: u64 = if cfg!(feature = "sim") {
    8000
} else {
    24 * 60 * 60 * 1000
};

/// Deletes that a node remembers; with more, older ones are forgotten though a node is away: some 64 MB.
pub const EVENTUAL_TOMBSTONES_MAX: usize = 1 << 20;
