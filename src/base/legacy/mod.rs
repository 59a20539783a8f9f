//! Readers of the formats that only earlier releases wrote. None is ever removed.
//!
//! Release 1286908 wrote today's formats. "Legacy" means release 1d47c92:
//!
//! | stored data | difference | converted |
//! |---|---|---|
//! | log frames and rows, mutations, command ids, serialized values | none | |
//! | vote | version byte 1 | at the first start (`node/raft_core/migration.rs`) |
//! | checkpoint | one layer; different rows for long keys and values | at the first start (`storage/checkpoint/migration.rs`) |
//! | membership | no zones or witnesses | when read from the log; with the checkpoint |
//! | log entry | same bytes, different results | tagged when read from the log ([`raft::ENTRY_VERSION`]) |
//! | `DUMP` payload | the checkpoint encoding, not RDB | before `RESTORE` is logged (`command/families/keys/dump.rs`) |
//!
//! # Replay
//! The legacy tag is replicated with the entry, so every node runs its commands with `Context::is_legacy`. The flag
//! restores the following behaviour, bugs included, because another node's checkpoint may hold its results:
//!
//! | command | in a legacy entry |
//! |---|---|
//! | `SPOP` | draws directly from the command's seed |
//! | `EXEC` | a queued connection command ([`FIXED_REPLY`]) consumes a random number |
//! | `BITOP XOR` | one source gives zeros |
//! | `SET .. IFEQ`, `SORT .. STORE` with patterns, `RESTORE` of RDB | fail |
//! | `SADD`, `LSET`, `LMOVE` within a list | choose the encoding element by element |
//! | `ZREMRANGEBYLEX`, `ZRANGESTORE .. BYLEX` | search unequal scores in another order ([`zset`]) |
//! | `SWAPDB`, `LTRIM` that keeps everything | do not abort a `WATCH` |
//! | `GETEX PERSIST` without a TTL, removal of an expired key | abort a `WATCH` |
//!
//! Not done here: I/O. The files named above do it.

pub mod checkpoint;
pub mod dump;
pub mod raft;
pub mod zset;

/// Id of the internal command that stood for a connection command (`PING`, `SELECT`) in a transaction.
pub const FIXED_REPLY: u16 = 331;
