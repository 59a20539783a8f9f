//! Limits of the backlog between the log and the shards.

use super::APPLY_READ_BYTES;

/// The bytes of committed but unapplied entries at which reading the log pauses. This is enough to keep the shards busy
/// during the next read.
pub const APPLY_BACKLOG_BYTES_MAX: usize = APPLY_READ_BYTES;

/// The size charged to the backlog per entry besides its payload: the delivery that hands it to the shards, and a queue
/// slot on each shard.
pub const APPLY_ENTRY_OVERHEAD_BYTES: usize = 512;

/// The most that one entry is charged, so that a single huge command does not block other shards' commands.
pub const APPLY_ENTRY_BYTES_MAX: usize = APPLY_BACKLOG_BYTES_MAX / 2;

/// The number of committed but unapplied entries at which a follower ignores the leader's commit index. Each advance of
/// that index would queue another command for openraft's state machine.
pub const APPLY_LAG_ENTRIES_MAX: u64 = 2048;

/// Estimated time that a shard spends routing one key of a cross-shard command and moving it to the executing shard.
pub const CROSS_SHARD_KEY_NS: u64 = 250;

/// The length of the change feed thread's queue at which shards postpone messages that carry no changes and only report
/// their applied index.
pub const CHANGES_PROGRESS_QUEUED_MAX: usize = 4096;
