//! The commands: the table that says what each one is, and what each does to a keyspace.
//!
//! Invariants
//! - [`Spec`] is the one source of truth: arity, flags, keys, categories, route, documentation.
//!   Routing, `COMMAND`, ACLs and tests read it; nothing restates it.
//! - A handler is a synchronous function of (context, arguments): no clock, no randomness but the
//!   context's, no client, no Raft. The same one runs in apply, in a transaction, in an embedder.
//! - A handler whose spec does not say `WRITE` changes nothing.
//! - Only the runner (`runner.rs`) calls a handler.
//! - Ids are written to the log: an id is never changed nor used again.
//!
//! One file per family. Not done here: what acts on connections, cores or the node (`node/`);
//! those commands have a spec here and no handler.

mod absent;
mod access;
mod acl;
mod argument;
mod aside;
mod bitmap;
mod blocking;
mod calls;
pub mod census;
mod cluster;
pub mod configure;
mod connection;
mod context;
mod cost;
mod diagnostics;
mod draw;
mod eval;
mod eventual;
mod expiry;
#[cfg(test)]
mod facts_tests;
mod following;
mod geo;
#[cfg(test)]
pub(crate) mod golden;
mod hash;
mod help;
mod hll;
mod introspect;
mod keys;
pub mod latency;
mod levels;
mod list;
pub mod memory;
mod missing;
mod multi;
pub mod mutation;
mod nested;
pub mod own;
mod passing;
mod permission;
mod pubsub;
mod rename;
mod resolve;
mod runner;
mod scan;
mod script;
mod scripting;
pub mod secret;
mod sentinel;
mod server;
mod set;
mod spec;
mod stream;
mod string;
mod syntax;
mod table;
mod tips;
mod transaction;
mod user_change;
mod user_names;
mod user_settings;
pub mod user_show;
mod zset;

pub use absent::Absent;
pub use access::Access;
pub use acl::{DELETE_USERS, REPLACE_USERS, SET_USER};
pub use blocking::Waits;
pub use context::{Context, Rng};
pub use diagnostics::{LOOK, VALUE_DIGESTS};
pub use eval::{brings_new, skip_scripts_of};
pub use eventual::{added_by, is_of_no_database, refused_by_eventual, runs_script};
pub use expiry::timeout_ms;
pub use following::{
    FOLLOW, OVERTAKEN, READ_ONLY, dropped_writes, is_following, is_refused_by_replica, may_write,
    replica_refusal,
};
pub use help::help;
pub use hll::registers as hll_registers;
pub use introspect::command;
pub use keys::{EVICT, EXPIRE, TOUCH, cursor_shard};
pub use levels::{Levels, read_consistency, read_durability, split_with};
pub use nested::{combined, run_nested};
pub use permission::{Denied, Reason, permits};
pub use pubsub::{Fanout, PUBLISH, SPUBLISH};
pub use rename::rename;
pub use resolve::{by_full_name, resolve};
pub use runner::{At, Listener, run, run_owned, run_read};
pub use scripting::KEEP;
pub use spec::{
    Arity, Category, Combine, Flags, Group, Handler, Keys, Outcome, Reach, Route, Spec,
};
pub use string::keeps_ttl;
pub use table::{by_id, by_name, public, table};
pub use transaction::{
    CATALOG, DIGEST, EXEC, REFUSED, VERSION, each_place, queued_command, run_transaction,
    write_watched,
};
pub use user_change::{check_rules, redacted};
pub use user_names::{user_or_nobody, users};
pub use user_settings::{Asked, reading, users_of_file};
