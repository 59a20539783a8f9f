//! `DBSIZE`, `FLUSHDB`, `FLUSHALL` and `SWAPDB`. Every shard (a partition of the node's keys) runs them on its own
//! keys.

use crate::base::limits::DATABASES;
use crate::catalog::Feature;
use crate::command::context::{Context, MIXED_CONSISTENCY_MODES, NESTED_FLUSHALL_UNSUPPORTED};
use crate::command::spec::Outcome;
use crate::net::resp::{Args, Error, Reply};

use super::rename::parse_db_index;

pub(super) fn dbsize<'k>(context: &'k mut Context<'_>, _args: Args<'_>) -> Outcome<'k> {
    Ok(Reply::count(context.dataset.partial_key_count(context.db)))
}

pub(super) fn flushdb<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    check_flush_args(args)?;
    clear_database(context, context.db);
    Ok(Reply::Ok)
}

pub(super) fn flushall<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    check_flush_args(args)?;
    if context.in_script
        && context.catalog.eventually_consistent_db_mask() != 0
        && context.supports(Feature::CompleteFlushall)
        && !context.is_from_source()
    {
        return Err(NESTED_FLUSHALL_UNSUPPORTED);
    }
    (0..DATABASES).for_each(|db| clear_database(context, db));
    Ok(Reply::Ok)
}

/// `SYNC` and `ASYNC` are accepted and have no visible effect.
///
/// # Errors
/// There is any other argument.
pub fn check_flush_args(args: Args<'_>) -> Result<(), Error> {
    let is_valid = match args.len() {
        1 => true,
        2 => args.is(1, "sync") || args.is(1, "async"),
        _ => false,
    };
    if is_valid { Ok(()) } else { Err(Error::SYNTAX) }
}

fn clear_database(context: &mut Context<'_>, db: usize) {
    let catalog = context.latest_catalog();
    // A slot move notices a flush by its version, which `clear` records for the whole database.
    let is_moving = catalog.outgoing_move().is_some() || catalog.import().is_some();
    if context.supports(Feature::FlushBySlot) && !is_moving {
        // Each replica drops the keys of other groups at its own pace, so those must leave no trace.
        let owned = catalog.owned_slots().clone();
        context.flush_database(db, |handle| handle.clear_by_slot(&owned));
    } else {
        // Also if it is empty on this shard: the versions that WATCH compares must not depend on the shard count.
        context.flush_database(db, |handle| handle.clear());
    }
    let pops = context.dataset.unconfirmed_pops();
    pops.remove(|pop| usize::from(pop.info.db) == db);
}

pub(super) fn swapdb<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let a = parse_db_index(args.get(1), Some("ERR invalid first DB index"))?;
    let b = parse_db_index(args.get(2), Some("ERR invalid second DB index"))?;
    if [a, b]
        .iter()
        .any(|db| context.latest_catalog().is_eventually_consistent(*db))
    {
        return Err(MIXED_CONSISTENCY_MODES);
    }
    // In the legacy release (see `base/legacy`), `SWAPDB` did not abort transactions that watched a swapped key.
    // Passing key version 0 reproduces that when a log entry from that release is replayed.
    let version = if context.is_legacy {
        0
    } else {
        context.version
    };
    context.swap_databases(a, b, version);
    Ok(Reply::Ok)
}
