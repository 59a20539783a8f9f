//! The command table, and the handlers that run commands on a keyspace.
//!
//! Invariants
//! - A command's [`Spec`] is the single source of truth for its arity, flags, keys, ACL categories, routing and
//!   documentation. Routing, `COMMAND`, ACLs and tests read the spec instead of duplicating it.
//! - A handler is a synchronous function of its context and arguments. It has no access to the client or to Raft, and
//!   gets the time and random numbers only from the context. The same handler runs whether the command comes from a
//!   Raft log entry, a transaction or an application that embeds the server.
//! - A logged command sees only state that is the same on every replica (`context/dataset.rs`).
//! - A handler whose spec lacks the `WRITE` flag changes nothing.
//! - Only the runner (`runner.rs`) calls a handler.
//! - Command ids are written to the Raft log, so an id is never changed or reused.
//!
//! | files | contents |
//! |---|---|
//! | `families/` | the commands: specs and handlers, one file or folder per family |
//! | `spec.rs`, `table.rs`, `resolve.rs`, `rename.rs` | the command table, and lookup by name or id |
//! | `runner.rs`, `context.rs`, `mutation.rs`, `nested.rs` | running a command, and its encoding in the log |
//! | `eval.rs`, `transaction.rs`, `once.rs`, `replicaof.rs`, `custom.rs` | commands that run other commands |
//! | `pops.rs` | returning popped elements that reached no client |
//! | `multi_shard.rs`, `confinement.rs` | which commands and scripts can run on the shards in parallel |
//! | `introspect.rs`, `help.rs`, `syntax.rs`, `tips.rs` | `COMMAND` and `HELP`, generated from the command table |
//! | `permission.rs`, `user_change.rs`, `user_names.rs` | ACL rules, checked against the command table |
//!
//! Commands that act on connections or on the server rather than on data have a spec here but no handler; `node/` runs
//! them.

mod access;
pub mod acl_replies;
mod blocking;
pub mod clients;
mod confinement;
mod context;
pub mod cross_group;
mod cross_group_division;
mod cross_group_scripts;
mod cross_group_steps;
pub mod custom;
mod docs;
mod eval;
mod eventual;
mod expiry;
mod families;
pub mod fan_out;
mod floats;
#[cfg(test)]
pub(crate) mod golden;
pub mod group_split;
mod growth;
pub mod handover;
mod help;
mod introspect;
mod key_misses;
mod levels;
pub mod long_scan;
pub mod lua;
#[cfg(test)]
mod metadata_tests;
mod missing;
pub mod move_step;
pub mod moves;
mod multi_shard;
pub mod mutation;
mod nested;
mod once;
mod permission;
mod placement;
pub mod pops;
mod propagation;
#[cfg(test)]
mod reference_tests;
mod rename;
mod renewal;
mod replicaof;
mod resolve;
mod runner;
mod script_calls;
mod script_cost;
mod script_data;
mod script_stop;
mod script_undo;
pub mod secret;
pub mod session;
mod shutdown;
mod side_effects;
mod spec;
pub mod subscriber_counts;
mod syntax;
mod table;
mod tips;
mod transaction;
mod user_change;
mod user_names;
mod user_settings;
pub mod wait_parts;

pub use access::Access;
pub use blocking::BlockingSpec;
pub use confinement::{ConfinementCache, ScriptReach, ScriptUse};
pub use context::{
    ChangeOrigin, Context, Dataset, NESTED_FLUSHALL_UNSUPPORTED, Renames, Rng, ScriptMode,
    Visibility,
};
pub use eval::{
    declares_no_writes, has_uncached_script, names_unknown_script, skip_scripts_in_entry,
};
pub use eventual::{
    counter_increment, deletes_unconditionally, eventual_db_error, is_db_independent, runs_script,
};
pub use expiry::parse_timeout_ms;
pub use families::bloom::replay_error;
pub use families::diagnostics::{DEBUG_DIGEST_VALUE_ID, DEBUG_OBJECT_ID};
pub use families::hash::EVICT_FIELDS_ID;
pub use families::hll::decode_registers as hll_registers;
pub use families::keys::{
    EVICT_ID, EXPIRE_ID, RESTORE_IDS, TOUCH_ID, check_flush_args, cursor_at, merge_scan_parts,
    position_of_cursor, shard_for_cursor, spec_at_version,
};
pub use families::pubsub::{Fanout, PUBLISH_ID, SPUBLISH_ID};
pub use families::script::scripts::Sha;
pub use families::scripting::CACHE_SCRIPT_ID;
pub use families::string::keeps_ttl;
pub use families::{configure, latency, memory};
pub use growth::{Growth, ScriptId};
pub use help::help;
pub use introspect::command;
pub use key_misses::KeyMisses;
pub use levels::{
    WithOptions, durability_floor, parse_consistency, parse_durability, parse_with_prefix,
};
pub use multi_shard::MultiShardKind;
pub use nested::{combine_replies, run_nested};
pub use once::{
    ONCE_ID, ONCE_NEEDS_WRITE, ONCE_SPEC, Once, OnceSender, check_single_command_once,
    check_supports_once,
};
pub use permission::{DenialReason, PermissionDenial, check_permission};
pub use placement::{
    is_keyspace_wide, placement, placement_error, placement_in_scope, placement_in_transaction,
    single_slot,
};
#[cfg(test)]
pub(crate) use rename::encode_renames;
pub use rename::{may_run_scripts, rename, renames};
pub use renewal::{depends_on_expiry, may_renew, observes_expiry};
pub use replicaof::{
    READ_ONLY, SOURCE_BATCH_ID, STALE_BATCH_CODE, encode_dropped_writes,
    is_rejected_while_replicating, is_replicaof_command, may_write_while_replicating,
    read_only_error,
};
pub use resolve::{built_in_command, by_full_name, resolve, resolve_by_original_name};
pub use runner::{Listener, run, run_queued_command, run_read, run_with_owned_reply};
pub use script_stop::{LongScript, RERUN, may_be_provisional, script_fingerprint};
pub use shutdown::ShutdownArgs;
pub use spec::{
    Arity, Category, Combine, Flags, Group, Handler, KeyScope, Keys, Outcome, Route, Spec,
};
#[cfg(test)]
pub(crate) use syntax::random::random_request;
pub use table::{by_id, by_name, public_commands, table};
pub use transaction::{
    CATALOG_CHANGE_ID, DIGEST_ID, ERROR_REPLY_ID, EXEC_ID, EXEC_SPEC, KEY_VERSION_ID,
    decode_queued_command, encode_watched_keys, for_each_db_key, for_each_db_key_without_catalog,
    run_transaction, transaction_args,
};
pub use user_change::{DELETE_USERS_ID, REPLACE_USERS_ID, SET_USER_ID, redact_rule, validate_user};
pub use user_names::{parse_saved_users, user_or_deny_all, users};
pub use user_settings::{ConfiguredUsers, load_acl_file, rule_options};
