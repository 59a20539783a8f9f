//! The internal commands that split a Raft group. They transfer hash slots, drop the keys of slots that the group no
//! longer owns, measure slot sizes, and update the shared catalog: the replicated state other than keys, such as
//! settings and users, that all groups have in common.
//!
//! Numeric arguments are decimal. A `slice` argument selects a portion of the keyspace, as a range of scan positions.

use crate::base::slot::slot_of;
use crate::base::slot_set::SlotSet;
use crate::catalog::{CatalogChange, version};
use crate::data::keyspace::ScanOrderRange;
use crate::net::resp::{Args, Error, Reply, parse_int};

use super::context::Context;
use super::spec::{Combine, Flags, Group, Keys, Outcome, Route, Spec};

/// `__release slot`: the old group stops serving `slot` and all higher slots. The log entry that starts a split is
/// applied as this command.
pub const RELEASE_SLOTS_ID: u16 = 550;
/// `__acquire slot`: the new group starts serving the released slots, which begin at `slot`. The log entry at which the
/// new group's log forks from the old group's is applied as this command.
pub const ACQUIRE_SLOTS_ID: u16 = 551;
/// `__drop end slice`: removes the keys of other groups' slots from a slice of the keyspace, without keyspace events,
/// and returns the number of keys visited. It fails unless this group's slot range ends at `end`. Proposed only at
/// cluster version 2; later versions use `__allowdrop`.
pub const DROP_UNOWNED_KEYS_ID: u16 = 552;
/// `__allowdrop end`: lets every shard remove the keys of other groups' slots in the background. It fails unless this
/// group's slot range ends at `end`.
pub const ALLOW_KEY_DROP_ID: u16 = 557;
/// `__dropped end`: records that all keys of other groups' slots have been removed. A shard that is still removing them
/// finishes first. It fails unless this group's slot range ends at `end`.
pub const FINISH_KEY_DROP_ID: u16 = 556;
/// `__weigh slice`: returns one string per shard, holding the slot (`u16`) and memory size (`u64`) of each key in the
/// slice.
pub const MEASURE_SLOT_SIZES_ID: u16 = 553;
/// `__mirror revision difference`: applies `difference`, a serialized change, to this group's copy of the shared
/// catalog. Does nothing unless that copy is at `revision`.
pub const MIRROR_CATALOG_ID: u16 = 554;
/// `__revision`: returns the revision of the shared catalog.
pub const CATALOG_REVISION_ID: u16 = 555;

pub(super) const fn spec(id: u16, name: &'static str, arity: i32, route: Route) -> Spec {
    let flags = match route {
        Route::WriteAll(_) => Flags::WRITE,
        _ => Flags::READONLY,
    };
    Spec {
        keys: Keys::None,
        route,
        version: version::SECOND,
        complexity: "O(N) where N is the size of the catalog, or of a slice of the keyspace.",
        summary: "A step of partitioning. Internal.",
        ..Spec::for_single_key(Group::Cluster, id, name, arity, flags.or(Flags::NOSCRIPT))
    }
}

pub(super) const CATALOG_WRITE_ROUTE: Route = Route::WriteAll(Combine::Catalog);

pub(super) const SPECS: &[Spec] = &[
    Spec {
        handler: Some(release_slots),
        ..spec(RELEASE_SLOTS_ID, "__release", 2, CATALOG_WRITE_ROUTE)
    },
    Spec {
        handler: Some(acquire_slots),
        ..spec(ACQUIRE_SLOTS_ID, "__acquire", 2, CATALOG_WRITE_ROUTE)
    },
    Spec {
        handler: Some(drop_unowned_keys),
        ..spec(
            DROP_UNOWNED_KEYS_ID,
            "__drop",
            3,
            Route::WriteAll(Combine::Sum),
        )
    },
    Spec {
        handler: Some(allow_dropping_unowned_keys),
        version: version::THIRD,
        ..spec(ALLOW_KEY_DROP_ID, "__allowdrop", 2, CATALOG_WRITE_ROUTE)
    },
    Spec {
        handler: Some(mark_unowned_keys_dropped),
        ..spec(FINISH_KEY_DROP_ID, "__dropped", 2, CATALOG_WRITE_ROUTE)
    },
    Spec {
        handler: Some(measure_slot_sizes),
        ..spec(
            MEASURE_SLOT_SIZES_ID,
            "__weigh",
            2,
            Route::ReadAll(Combine::Concat),
        )
    },
    Spec {
        handler: Some(update_shared_catalog),
        ..spec(MIRROR_CATALOG_ID, "__mirror", 3, CATALOG_WRITE_ROUTE)
    },
    Spec {
        handler: Some(|context, _| Ok(Reply::Int(context.latest_catalog().revision() as i64))),
        ..spec(CATALOG_REVISION_ID, "__revision", 1, Route::Read)
    },
];

/// Whether `spec` is one of the internal commands of this file, of `handover.rs` or of `moves.rs`.
pub(super) fn is_partitioning_command(spec: &Spec) -> bool {
    let mut specs = SPECS
        .iter()
        .chain(super::handover::SPECS)
        .chain(super::moves::SPECS);
    specs.any(|known| known.id == spec.id)
}

/// Parses argument 1 as an integer.
pub(super) fn parse_first_arg<N: TryFrom<i64>>(args: Args<'_>) -> Result<N, Error> {
    let number = parse_int(args.get(1)).and_then(|number| number.try_into().ok());
    number.ok_or(Error::NOT_INTEGER)
}

/// Parses the last argument as a range of scan positions.
pub(super) fn parse_scan_range(args: Args<'_>) -> Result<ScanOrderRange, Error> {
    ScanOrderRange::from_u64(parse_first_arg(args.skip(args.len() - 2))?).ok_or(Error::SYNTAX)
}

/// Returns the slots whose keys stay. Fails unless the group's home range ends at the slot given in argument 1, which
/// means that the group has not split again since the command was proposed.
fn slots_if_unchanged(context: &Context<'_>, args: Args<'_>) -> Result<SlotSet, Error> {
    let catalog = context.latest_catalog();
    match catalog.home_range().end == parse_first_arg::<u16>(args)? {
        true => Ok(catalog.kept_slots().clone()),
        false => Err(Error::from_static("ERR the group has split again")),
    }
}

fn allow_dropping_unowned_keys<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    slots_if_unchanged(context, args)?;
    if context.latest_catalog().has_unowned_keys() {
        context.change_catalog(CatalogChange::allow_dropping_unowned_keys())?;
    }
    Ok(Reply::Ok)
}

fn mark_unowned_keys_dropped<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    slots_if_unchanged(context, args)?;
    let catalog = context.latest_catalog();
    // A move leaves the home range as it is, so this command may be a late one from before the move.
    if catalog.may_drop_unowned_keys() || !catalog.has_seen_moves() {
        context.change_catalog(CatalogChange::mark_unowned_keys_dropped())?;
    }
    Ok(Reply::Ok)
}

fn release_slots<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let change = context
        .latest_catalog()
        .change_to_release_slots(parse_first_arg(args)?);
    context.change_catalog(change.ok_or(Error::SYNTAX)?)?;
    Ok(Reply::Ok)
}

fn acquire_slots<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let change = context
        .latest_catalog()
        .change_to_acquire_slots(parse_first_arg(args)?);
    context.change_catalog(change)?;
    Ok(Reply::Ok)
}

fn drop_unowned_keys<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let slots = slots_if_unchanged(context, args)?;
    Ok(Reply::count(
        context
            .dataset
            .retain_slots(parse_scan_range(args)?, &slots),
    ))
}

fn measure_slot_sizes<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let mut weights = Vec::new();
    let keyspace = context.require_local_keyspace()?;
    let inspector = keyspace.inspector();
    keyspace.for_each_in_range(parse_scan_range(args)?, |_, entry| {
        weights.extend(slot_of(entry.key()).to_le_bytes());
        weights.extend((inspector.allocated_bytes(entry) as u64).to_le_bytes());
    });
    Ok(Reply::Array(vec![Reply::bulk_owned(weights)]))
}

fn update_shared_catalog<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let difference = CatalogChange::from_bytes(args.get(2));
    let difference = difference.map_err(|reason| Error::new(format!("ERR {reason}")))?;
    if let Some(change) = context
        .latest_catalog()
        .change_to_mirror_shared_rows(parse_first_arg(args)?, difference)
    {
        context.change_catalog(change)?;
    }
    Ok(Reply::Ok)
}
