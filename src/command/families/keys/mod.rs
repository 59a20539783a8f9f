//! Commands on keys of any type: existence, expiry, renaming, scanning.
//!
//! Invariants
//! - As in Redis, setting an expiry in the past deletes the key at once.
//! - A copied or renamed key keeps its expiry.
//!
//! A handler sees only the keys of one shard (a partition of the node's keys). The caller ensures that this shard holds
//! all of the command's keys, in any database: `transaction::for_each_db_key` lists them, and `shard/` temporarily
//! moves them over from other shards.

mod databases;
mod dump;
mod object;
mod rename;
mod scan;
mod shard_scan;
mod sort;
mod specs;
mod ttl;

pub use databases::check_flush_args;
pub(in crate::command) use dump::{dump_payload_as, write_restore_mutation};
pub use object::reads_access_clock;
pub(in crate::command) use scan::{ScanOptions, combine_scan_parts, random_entry};
pub use scan::{cursor_at, merge_scan_parts, position_of_cursor};
pub use shard_scan::{shard_for_cursor, spec_at_version};
pub(in crate::command) use specs::SPECS;
pub use specs::{EVICT_ID, EXPIRE_ID, RESTORE_IDS, TOUCH_ID};

use crate::command::context::Context;
use crate::command::spec::Outcome;
use crate::net::resp::{Args, Reply};

fn del<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let removed = args.iter_from(1).enumerate().filter(|(index, key)| {
        context.prefetch(args, *index, 1);
        context.purge_pops(context.db, key);
        context.remove(key)
    });
    Ok(Reply::count(removed.count()))
}

/// `EXISTS` and `TOUCH`: a key named twice counts twice.
fn exists<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let present = args.iter_from(1).enumerate().filter(|(index, key)| {
        context.prefetch(args, *index, 1);
        context.entry(key).is_some()
    });
    Ok(Reply::count(present.count()))
}

fn type_command<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let entry = context.entry(args.get(1));
    Ok(Reply::Simple(
        entry.map_or("none", |entry| entry.value().type_name()),
    ))
}
