//! Readers of the formats that only earlier releases wrote. These readers are never removed.
//!
//! Releases are named by commit hash. The formats are unchanged since release `1286908`. "Legacy" means the earlier
//! release `1d47c92`:
//!
//! | stored data | how the legacy format differs | when it is converted |
//! |---|---|---|
//! | log records (segment files and fjall), logged commands and their ids, serialized values | no difference | never |
//! | vote | its version byte is 1 | at startup (`node/raft_core/migration.rs`) |
//! | checkpoint | not incremental; different rows for large records | at startup (`storage/checkpoint/migration.rs`) |
//! | membership | no zones or witnesses | when read from the log, or when its checkpoint is converted |
//! | log entry | some commands behave differently (see Replay) | marked when read ([`raft::ENTRY_VERSION`]) |
//! | `DUMP` payload | checkpoint encoding, not RDB | before `RESTORE` is logged (`command/families/keys/dump.rs`) |
//!
//! # Replay
//! The version byte that marks a log entry as legacy is replicated with the entry, so every node runs the entry's
//! commands with `Context::is_legacy` set. That flag restores the following behaviour, bugs included, because another
//! node's checkpoint may already hold the results of that behaviour:
//!
//! | command | in a legacy entry |
//! |---|---|
//! | `SPOP` | uses the command's random seed directly to pick members |
//! | `EXEC` | a queued connection command ([`FIXED_REPLY_COMMAND_ID`]) consumes a random number |
//! | `BITOP XOR` | with a single source key, the result is all zeros |
//! | `SET .. IFEQ`, `SORT .. STORE` with patterns, `RESTORE` of an RDB payload | return an error |
//! | `SADD`, `LSET`, `LMOVE` within a list | update the encoding after each element that they add or remove |
//! | `ZREMRANGEBYLEX`, `ZRANGESTORE .. BYLEX` | take a different binary search path if the scores differ ([`zset`]) |
//! | `SWAPDB`, `LTRIM` that keeps everything | do not abort a `WATCH` |
//! | `GETEX PERSIST` without a TTL, removal of an expired key | abort a `WATCH` |
//!
//! This module does no I/O; that is done by the source files that the first table names.

pub mod checkpoint;
pub mod dump;
pub mod raft;
pub mod zset;

/// The id of the internal command that the legacy release logged in place of a connection command (`PING`, `SELECT`) in
/// a transaction.
pub const FIXED_REPLY_COMMAND_ID: u16 = 331;
