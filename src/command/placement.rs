//! Where a command runs: on which shard of a node, and in which Raft group of a partitioned cluster (one whose slots are
//! divided among several groups).

use crate::base::slot::{Placement, slot_of};
use crate::catalog::{Catalog, CatalogChange};
use crate::net::resp::{Args, Error};

use super::families::scripting::CACHE_SCRIPT_ID;
use super::group_split::is_partitioning_command;
use super::multi_shard::MultiShardKind;
use super::once::{ONCE_ID, RECEIPT_ARGUMENT_COUNT};
use super::pops::puts_elements_back;
use super::replicaof::is_replicaof_command;
use super::spec::{Combine, Group, KeyScope, Route, Spec};
use super::transaction::{
    CATALOG_CHANGE_ID, EXEC_ID, decode_queued_command, for_each_db_key, for_each_watched_key,
};
use super::{cross_group, fan_out};

const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot";

/// The remedy that the errors about several slots name under `keyspace-scope cluster`.
pub(super) const HASH_TAG_ADVICE: &str = "give the keys a common hash tag, as in {user:7}:cart";

const REPLICAOF: Placement =
    Placement::Unsupported("ERR REPLICAOF is not allowed in a partitioned cluster");
const SWAPDB: Placement =
    Placement::Unsupported("ERR SWAPDB is not allowed in a partitioned cluster");
const ALL_SLOTS_IN_TRANSACTION: Placement = Placement::Unsupported(
    "ERR a command over all keys cannot run inside MULTI in a partitioned cluster: send it on its own",
);

/// The slot whose shard can run a client's command alone, on a node with any number of shards; 0 for a command that
/// touches no key. `None` if the command may need several shards.
#[inline]
pub fn single_slot(catalog: &Catalog, spec: &Spec, args: Args<'_>) -> Option<u16> {
    match spec.is_single_key() {
        true => Some(slot_of(args.get(1))),
        false => slot_of_non_single_key_command(catalog, spec, args),
    }
}

fn slot_of_non_single_key_command(catalog: &Catalog, spec: &Spec, args: Args<'_>) -> Option<u16> {
    // The keys that a script may touch depend on the replicated scripts and settings at its log position.
    if spec.group == Group::Scripting && spec.has_keys() {
        return None;
    }
    let (mut first, mut has_several) = (None, false);
    let scope = for_each_db_key(catalog, spec, 0, args, &mut |_, key| {
        if !has_several {
            let slot = slot_of(key);
            has_several = slot != *first.get_or_insert(slot);
        }
    });
    (!has_several && scope < KeyScope::All).then(|| first.unwrap_or(0))
}

/// Determines which Raft group runs a data command under `keyspace-scope group`. The result depends only on the request.
#[inline]
pub fn placement(spec: &Spec, args: Args<'_>) -> Placement {
    placement_in_scope(spec, args, false)
}

/// Like [`placement`], for either `keyspace-scope`.
#[inline]
pub fn placement_in_scope(spec: &Spec, args: Args<'_>, is_cluster_scope: bool) -> Placement {
    match args.try_get(1) {
        Some(key) if spec.is_single_key() => Placement::Slot(slot_of(key)),
        _ => placement_of_non_single_key_command(spec, args, is_cluster_scope),
    }
}

/// The placement of a command inside a transaction. [`Placement::in_scope`] has yet to be applied to it.
#[inline]
pub fn placement_in_transaction(spec: &Spec, args: Args<'_>, is_cluster_scope: bool) -> Placement {
    match placement_in_scope(spec, args, is_cluster_scope) {
        // Every group delivers to every node, so the channel of `SPUBLISH` is no key here.
        _ if spec.is_publish_command() => Placement::Anywhere,
        Placement::AllSlots => ALL_SLOTS_IN_TRANSACTION,
        // Whether `MSETNX` writes may depend on the commands before it, which have not run when the groups decide.
        Placement::CrossSlot | Placement::SeveralSlots => match MultiShardKind::for_command(spec) {
            Some(_) => Placement::SeveralSlots,
            None => Placement::CrossSlot,
        },
        other => other,
    }
}

/// Whether `keyspace-scope` decides which keys a command covers.
#[inline]
pub fn is_keyspace_wide(spec: &Spec) -> bool {
    matches!(spec.route, Route::ReadAll(_) | Route::WriteAll(_))
        && matches!(
            spec.name,
            "dbsize" | "flushall" | "flushdb" | "keys" | "randomkey" | "scan"
        )
}

fn placement_of_non_single_key_command(
    spec: &Spec,
    args: Args<'_>,
    is_cluster_scope: bool,
) -> Placement {
    match spec.route {
        _ if is_replicaof_command(spec) => REPLICAOF,
        _ if is_cluster_scope && is_keyspace_wide(spec) => Placement::AllSlots,
        _ if fan_out::is_part(spec) => fan_out::placement_of_part(args),
        Route::WriteAll(Combine::Catalog) if changes_shared_catalog(spec, args) => {
            Placement::FirstGroup
        }
        Route::WriteAll(_) if spec.name == "swapdb" => SWAPDB,
        Route::WriteAll(_) | Route::ReadAll(_) | Route::Session => Placement::Anywhere,
        _ if puts_elements_back(spec) || spec.id == super::moves::TAKE_ID => Placement::Anywhere,
        _ if cross_group::carries_part(spec.id) => Placement::SeveralSlots,
        _ if cross_group::is_step(spec.id) => Placement::Anywhere,
        _ if spec.id == EXEC_ID => {
            placement_of_transaction(args, is_cluster_scope).in_scope(is_cluster_scope)
        }
        _ if spec.id == ONCE_ID => {
            placement_of_transaction(args.skip(RECEIPT_ARGUMENT_COUNT), is_cluster_scope)
                .combine(Placement::Slot(slot_of(args.get(1))))
        }
        Route::Read | Route::Write => {
            let mut combined = Placement::Anywhere;
            let scope = spec.for_each_key(args, |arg_index| {
                if combined != Placement::CrossSlot {
                    combined = combined.combine(Placement::Slot(slot_of(args.get(arg_index))));
                }
            });
            // A command that may touch any key is cross-slot. A script is the exception, because the commands that it
            // calls are checked against its slot while it runs.
            match scope == KeyScope::All && spec.group != Group::Scripting {
                true => Placement::CrossSlot,
                false
                    if is_cluster_scope
                        && combined == Placement::CrossSlot
                        && cross_group::is_divisible(spec) =>
                {
                    Placement::SeveralSlots
                }
                false => combined,
            }
        }
    }
}

fn placement_of_transaction(args: Args<'_>, is_cluster_scope: bool) -> Placement {
    let (mut combined, mut spans) = (Placement::Anywhere, Vec::new());
    for_each_watched_key(args.get(1), |_, key, _| {
        combined = combined.combine_independent(Placement::Slot(slot_of(key)));
    });
    for queued in args.iter_from(2) {
        if let Some((spec, _, args)) = decode_queued_command(queued, &mut spans) {
            combined = combined.combine_independent(placement_in_transaction(
                spec,
                args,
                is_cluster_scope,
            ));
        }
    }
    combined
}

/// Whether a command changes the part of the catalog (the replicated state other than keys, such as users and scripts)
/// that all Raft groups share.
fn changes_shared_catalog(spec: &Spec, args: Args<'_>) -> bool {
    match spec.id {
        CATALOG_CHANGE_ID => {
            CatalogChange::from_bytes(args.get(1)).is_ok_and(|change| change.is_shared())
        }
        _ => spec.id != CACHE_SCRIPT_ID && !is_partitioning_command(spec),
    }
}

/// The error for a command that a partitioned cluster cannot run.
pub fn placement_error(placement: Placement, is_cluster_scope: bool) -> Error {
    match placement {
        Placement::Unsupported(text) => Error::from_static(text),
        _ if is_cluster_scope => Error::new(format!(
            "{CROSS_SLOT}: this request needs one slot, so {HASH_TAG_ADVICE}"
        )),
        _ => Error::from_static(CROSS_SLOT),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::resolve;
    use crate::net::resp::OwnedArgs;

    #[test]
    fn placement_follows_from_the_keys_and_the_kind_of_command() {
        let a = Placement::Slot(slot_of(b"a"));
        for (line, expected) in [
            ("GET a", a),
            ("MSET {a}1 b {a}2 c", a),
            ("MGET a b", Placement::CrossSlot),
            ("COPY a b", Placement::CrossSlot),
            ("OBJECT ENCODING a", a),
            ("XREAD STREAMS a {a}2 0 0", a),
            ("SORT a BY {a}*", a),
            ("SORT a BY w*", Placement::CrossSlot),
            ("EVAL x 2 a {a}2 b", a),
            ("EVAL x 2 a b", Placement::CrossSlot),
            ("EVAL x 0", Placement::Anywhere),
            ("FLUSHALL", Placement::Anywhere),
            ("SCAN 0", Placement::Anywhere),
            ("SCRIPT EXISTS x", Placement::Anywhere),
            ("SCRIPT LOAD x", Placement::FirstGroup),
            ("FUNCTION FLUSH", Placement::FirstGroup),
            ("SWAPDB 0 1", SWAPDB),
            ("SLAVEOF h 1", REPLICAOF),
        ] {
            let words = OwnedArgs::new(line.split(' '));
            let spec = resolve(words.args()).unwrap();
            assert_eq!(placement(spec, words.args()), expected, "{line}");
        }
    }
}
