//! Limits of the apply backlog: the committed Raft log entries that the shards have not applied yet.

use super::APPLY_READ_BYTES;

/// The bytes of committed but unapplied entries at which reading the log pauses. This is enough to keep the shards busy
/// during the next read.
pub const APPLY_BACKLOG_BYTES_MAX: usize = APPLY_READ_BYTES;

/// The bytes of committed entries that openraft may read ahead of the state machine. One read may exceed it.
pub const APPLY_PREFETCH_BYTES: usize = if cfg!(feature = "sim") {
    256
} else {
    APPLY_READ_BYTES / 4
};

/// The bytes that each entry adds to the backlog's size besides its payload. They account for the message that hands
/// the entry to the shards, and for a queue slot on each shard.
pub const APPLY_ENTRY_OVERHEAD_BYTES: usize = 512;

/// The most that one entry adds to the backlog's size, however large it is. Otherwise a single huge command would fill
/// the backlog and block the commands for other shards.
pub const APPLY_BACKLOG_ENTRY_BYTES_MAX: usize = APPLY_BACKLOG_BYTES_MAX / 2;

/// The number of committed but unapplied entries at which a follower temporarily stops adopting the leader's commit
/// index. Each advance of the commit index would queue another apply request for openraft's state machine.
pub const APPLY_LAG_ENTRIES_MAX: u64 = 2048;

/// The fewest loans of slots that one loan of all keyspaces may replace, however few shards there are.
pub const LOANS_PER_GATHER_MIN: usize = 8;

/// How many deliveries, and bytes of them, may queue for sleeping shards before those are woken to drop them. Both are
/// well below what causes back-pressure.
pub const QUIET_DELIVERIES_MAX: usize = 100;
pub const QUIET_DELIVERY_BYTES_MAX: usize = APPLY_BACKLOG_BYTES_MAX / 8;

/// Estimated time that a shard spends routing one key of a cross-shard command and moving it to the executing shard.
pub const CROSS_SHARD_KEY_NS: u64 = 250;

/// Once this many messages are queued for the change feed's thread, shards postpone their progress reports: messages
/// that contain no key changes, only the shard's applied log index.
pub const CHANGE_FEED_PROGRESS_QUEUED_MAX: usize = 4096;

/// How long a write of the change feed may take before the log is applied without waiting for it.
pub const CHANGE_FEED_STALL_MS: u64 = 2000;
