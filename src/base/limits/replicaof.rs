//! Limits of replication from a *source*: the server that `REPLICAOF` names.

use super::{ARGS_MAX_VERSION_1, RDB_PART_BYTES, REQUEST_BYTES_MAX};

/// Largest command of a source, as RESP. It is logged inside another request, which adds some overhead.
pub const SOURCE_COMMAND_BYTES_MAX: usize = REQUEST_BYTES_MAX - RDB_PART_BYTES;

/// Maximum number of commands in one batch at cluster version 1. Each command, and each reason for dropping a write
/// that cannot be applied, counts against that version's argument limit.
pub const SOURCE_BATCH_COMMANDS_MAX_VERSION_1: usize =
    ARGS_MAX_VERSION_1 - 2 * DROPPED_WRITE_REASONS_MAX;

/// The number of distinct reasons that the catalog stores for source writes that could not be applied and were dropped,
/// and the maximum length of each reason. Both are fixed by cluster version 2, because every replica must truncate
/// identically.
pub const DROPPED_WRITE_REASONS_MAX: usize = 16;
pub const DROPPED_WRITE_REASON_CHARS_MAX: usize = 120;
