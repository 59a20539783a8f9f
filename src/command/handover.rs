//! The internal commands that transfer hash slots between Raft groups, in a group split (a two-phase commit) or in a
//! forced recovery after quorum loss. They change only the catalog, the replicated state other than keys;
//! `catalog/handover.rs` describes the protocol.
//!
//! Numeric arguments are decimal. `group` is a group's id, which is its first slot, and `epoch` identifies one attempt
//! at a split.
//!
//! A command is a no-op if the catalog shows that its step has already happened, so a leader may safely propose it
//! twice or from stale state.

use crate::base::history::Run;
use crate::base::key_version::Version;
use crate::catalog::{Catalog, CatalogChange, SplitAttempt, version};
use crate::net::resp::{Args, Error, Reply};

use super::context::Context;
use super::group_split::{CATALOG_WRITE_ROUTE, parse_first_arg};
use super::spec::{Outcome, Spec};

/// `__freeze group epoch`: the old group stops serving the slots that are to move to the new group, but keeps their
/// keys. The log entry that starts a split is applied as this command.
pub const FREEZE_SLOTS_ID: u16 = 558;
/// `__await group epoch`: makes the new group wait, serving no slots, until the split is committed or aborted. The log
/// entry at which the new group's log forks from the old group's is applied as this command.
pub const AWAIT_SLOTS_ID: u16 = 559;
/// `__give group epoch address..`: commits a split, which moves the nodes at the given addresses to the new group.
/// Returns 1 if the split is committed, by this command or an earlier one, and 0 otherwise.
pub const COMMIT_SPLIT_ID: u16 = 560;
/// `__abort group epoch`: aborts a split unless it is already committed. Returns 1 if it is committed, and 0 otherwise.
pub const ABORT_SPLIT_ID: u16 = 561;
/// `__own group`: the new group takes ownership of its slots and starts serving them.
pub const TAKE_SLOT_OWNERSHIP_ID: u16 = 562;
/// `__cede group epoch`: gives up the slots that `group` owns but this group still claims, because the commit of their
/// split is missing from this group's log.
pub const CEDE_SLOTS_ID: u16 = 563;
/// `__become group`: turns a single-group cluster, restored from a backup, into the group `group` of a cluster with
/// several Raft groups.
pub const BECOME_GROUP_ID: u16 = 564;
/// `__adopt copy`: replaces the shared catalog (the part of the catalog that all groups have in common) with another
/// group's serialized copy, unless that copy is older.
pub const ADOPT_CATALOG_ID: u16 = 565;
/// `__outrank revision`: raises the shared catalog's revision above both the given and the current one.
pub const BUMP_REVISION_ID: u16 = 566;
/// `__recovered generation group..`: records a forced recovery: its generation number, which each recovery raises, and
/// the groups that it assumed to be down.
pub const RECORD_RECOVERY_ID: u16 = 567;
/// `__run id`: records that a new process leads the group; see `base/history.rs`.
pub const RECORD_RUN_ID: u16 = 568;

type Handler = for<'k> fn(&'k mut Context<'_>, Args<'_>) -> Outcome<'k>;

const fn spec(id: u16, name: &'static str, arity: i32, handler: Handler) -> Spec {
    Spec {
        version: version::THIRD,
        handler: Some(handler),
        ..super::group_split::spec(id, name, arity, CATALOG_WRITE_ROUTE)
    }
}

pub(super) const SPECS: &[Spec] = &[
    spec(FREEZE_SLOTS_ID, "__freeze", 3, |context, args| {
        apply_split_step(context, args, Catalog::change_to_freeze_slots)
    }),
    spec(AWAIT_SLOTS_ID, "__await", 3, |context, args| {
        apply_split_step(context, args, Catalog::change_to_await_slots)
    }),
    spec(COMMIT_SPLIT_ID, "__give", -3, |context, args| {
        apply_split_step(context, args, |catalog, handover| {
            catalog.change_to_commit_split(handover, args.iter_from(3))
        })
    }),
    spec(ABORT_SPLIT_ID, "__abort", 3, |context, args| {
        apply_split_step(context, args, Catalog::change_to_abort_split)
    }),
    spec(TAKE_SLOT_OWNERSHIP_ID, "__own", 2, |context, args| {
        let group = parse_first_arg(args)?;
        apply_catalog_change(context, |catalog| catalog.change_to_take_ownership(group))
    }),
    spec(CEDE_SLOTS_ID, "__cede", 3, |context, args| {
        apply_split_step(context, args, Catalog::change_to_cede_slots)
    }),
    spec(BECOME_GROUP_ID, "__become", 2, |context, args| {
        let id = parse_first_arg(args)?;
        apply_catalog_change(context, |catalog| catalog.change_to_become_group(id))
    }),
    spec(ADOPT_CATALOG_ID, "__adopt", 2, |context, args| {
        let copy = CatalogChange::from_bytes(args.get(1))
            .map_err(|reason| Error::new(format!("ERR {reason}")))?;
        apply_catalog_change(context, |catalog| catalog.change_to_adopt_shared_rows(copy))
    }),
    spec(BUMP_REVISION_ID, "__outrank", 2, |context, args| {
        let revision: u64 = parse_first_arg(args)?;
        apply_catalog_change(context, |catalog| {
            Some(CatalogChange::jump_revision_past(
                revision.max(catalog.revision()),
            ))
        })
    }),
    spec(RECORD_RECOVERY_ID, "__recovered", -2, |context, args| {
        let generation = parse_first_arg(args)?;
        let missing = (1..args.len() - 1).map(|index| parse_first_arg(args.skip(index)));
        let missing: Vec<u16> = missing.collect::<Result<_, _>>()?;
        apply_catalog_change(context, |catalog| {
            catalog.change_to_record_recovery(generation, &missing)
        })
    }),
    Spec {
        version: version::FIFTH,
        ..spec(RECORD_RUN_ID, "__run", 2, |context, args| {
            let run = Run {
                start_index: Version(context.version).index(),
                start_ms: context.now_ms,
                id: parse_first_arg(args)?,
            };
            apply_catalog_change(context, |catalog| catalog.change_to_add_run(run))
        })
    },
];

pub(super) fn apply_catalog_change(
    context: &mut Context<'_>,
    change: impl FnOnce(&Catalog) -> Option<CatalogChange>,
) -> Outcome<'static> {
    if let Some(change) = change(context.latest_catalog()) {
        context.change_catalog(change)?;
    }
    Ok(Reply::Ok)
}

/// Applies one step of the split given by the arguments `group epoch`. Replies 1 if that split is committed, else 0.
fn apply_split_step(
    context: &mut Context<'_>,
    args: Args<'_>,
    change: impl FnOnce(&Catalog, SplitAttempt) -> Option<CatalogChange>,
) -> Outcome<'static> {
    let handover = SplitAttempt {
        group: parse_first_arg(args)?,
        epoch: parse_first_arg(args.skip(1))?,
    };
    apply_catalog_change(context, |catalog| change(catalog, handover))?;
    Ok(Reply::Int(
        context.latest_catalog().is_split_committed(handover).into(),
    ))
}
