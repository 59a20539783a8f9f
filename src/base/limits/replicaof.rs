//! Limits of replication from a *source*: the server that `REPLICAOF` names.

use super::{ARGS_MAX_VERSION_1, RDB_PART_BYTES, REQUEST_BYTES_MAX};

/// The maximum RESP-encoded size of a command from the source. The command is written to the Raft log wrapped in
/// another request, which adds some overhead.
pub const SOURCE_COMMAND_BYTES_MAX: usize = REQUEST_BYTES_MAX - RDB_PART_BYTES;

/// The size at which a transaction of the source is divided, because that request can hold no more.
pub const SOURCE_BATCH_BYTES_MAX: usize = SOURCE_COMMAND_BYTES_MAX;

/// The maximum number of the source's commands that are wrapped in one request at cluster version 1 (the oldest feature
/// level that a cluster's members can agree on). Each command, and each reason for dropping a write that cannot be
/// applied, counts against that version's limit on arguments per request.
pub const SOURCE_BATCH_COMMANDS_MAX_VERSION_1: usize =
    ARGS_MAX_VERSION_1 - 2 * DROPPED_WRITE_REASONS_MAX;

/// Writes from the source that cannot be applied are dropped, and the reasons are stored in the cluster's replicated
/// state. These are the maximum number of distinct reasons, and the maximum length of each. Both are fixed by cluster
/// version 2, because every node must truncate identically.
pub const DROPPED_WRITE_REASONS_MAX: usize = 16;
pub const DROPPED_WRITE_REASON_CHARS_MAX: usize = 120;
