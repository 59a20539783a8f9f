//! The internal commands that hand slots over between Raft groups (`catalog/handover.rs`). Numeric arguments are
//! decimal.
//!
//! A command is a no-op if the catalog is already past that step, so a leader may propose it twice or from stale state.

use crate::catalog::{Catalog, Change, SplitAttempt, version};
use crate::net::resp::{Args, Error, Reply};

use super::context::Context;
use super::group_split::{CATALOG_ROUTE, parse_first_number};
use super::spec::{Outcome, Spec};

/// `__freeze group epoch`: freezes the slots that are to move to the new group. The log entry that starts a split is
/// applied as this command.
pub const FREEZE_SLOTS_ID: u16 = 558;
/// `__await group epoch`: makes the new group wait until the split is committed or aborted. The new group's first log
/// entry (its fork entry) is applied as this command.
pub const AWAIT_SLOTS_ID: u16 = 559;
/// `__give group epoch address..` commits a split. Returns 1 if the slots were handed over, now or earlier.
pub const COMMIT_SPLIT_ID: u16 = 560;
/// `__abort group epoch` aborts a split unless it is already committed. Returns the same as `__give`.
pub const ABORT_SPLIT_ID: u16 = 561;
/// `__own group`: the new group takes ownership of its slots and starts serving them.
pub const OWN_SLOTS_ID: u16 = 562;
/// `__cede group epoch`: gives up slots that this group still claims but the given group owns.
pub const CEDE_SLOTS_ID: u16 = 563;
/// `__become group`: turns a single-group cluster, restored from a backup, into that group of a partitioned cluster.
pub const BECOME_GROUP_ID: u16 = 564;
/// `__adopt copy`: replaces the shared catalog with another group's copy, unless the copy is older.
pub const ADOPT_CATALOG_ID: u16 = 565;
/// `__outrank revision`: raises the shared catalog's revision above both the given and the current one.
pub const BUMP_REVISION_ID: u16 = 566;
/// `__recovered generation group..`: records a forced recovery, with its generation and the groups that are missing.
pub const RECORD_RECOVERY_ID: u16 = 567;

type Handler = for<'k> fn(&'k mut Context<'_>, Args<'_>) -> Outcome<'k>;

const fn spec(id: u16, name: &'static str, arity: i32, handler: Handler) -> Spec {
    Spec {
        version: version::THIRD,
        handler: Some(handler),
        ..super::group_split::spec(id, name, arity, CATALOG_ROUTE)
    }
}

pub(super) const SPECS: &[Spec] = &[
    spec(FREEZE_SLOTS_ID, "__freeze", 3, |context, args| {
        apply_split_step(context, args, Catalog::freeze_change)
    }),
    spec(AWAIT_SLOTS_ID, "__await", 3, |context, args| {
        apply_split_step(context, args, Catalog::fork_change)
    }),
    spec(COMMIT_SPLIT_ID, "__give", -3, |context, args| {
        apply_split_step(context, args, |catalog, handover| {
            catalog.commit_split_change(handover, args.iter_from(3))
        })
    }),
    spec(ABORT_SPLIT_ID, "__abort", 3, |context, args| {
        apply_split_step(context, args, Catalog::abort_split_change)
    }),
    spec(OWN_SLOTS_ID, "__own", 2, |context, args| {
        let group = parse_first_number(args)?;
        apply(context, |catalog| catalog.take_ownership_change(group))
    }),
    spec(CEDE_SLOTS_ID, "__cede", 3, |context, args| {
        apply_split_step(context, args, Catalog::cede_change)
    }),
    spec(BECOME_GROUP_ID, "__become", 2, |context, args| {
        let id = parse_first_number(args)?;
        apply(context, |catalog| catalog.become_group_change(id))
    }),
    spec(ADOPT_CATALOG_ID, "__adopt", 2, |context, args| {
        let copy = Change::from_bytes(args.get(1))
            .map_err(|reason| Error::new(format!("ERR {reason}")))?;
        apply(context, |catalog| catalog.adopt_change(copy))
    }),
    spec(BUMP_REVISION_ID, "__outrank", 2, |context, args| {
        let revision: u64 = parse_first_number(args)?;
        apply(context, |catalog| {
            Some(Change::jump_revision_past(revision.max(catalog.revision())))
        })
    }),
    spec(RECORD_RECOVERY_ID, "__recovered", -2, |context, args| {
        let generation = parse_first_number(args)?;
        let missing = (1..args.len() - 1).map(|index| parse_first_number(args.skip(index)));
        let missing: Vec<u16> = missing.collect::<Result<_, _>>()?;
        apply(context, |catalog| {
            catalog.recovery_change(generation, &missing)
        })
    }),
];

fn apply(
    context: &mut Context<'_>,
    change: impl FnOnce(&Catalog) -> Option<Change>,
) -> Outcome<'static> {
    if let Some(change) = change(context.latest_catalog()) {
        context.change_catalog(change)?;
    }
    Ok(Reply::Ok)
}

/// Applies one step of the split that the arguments identify.
fn apply_split_step(
    context: &mut Context<'_>,
    args: Args<'_>,
    change: impl FnOnce(&Catalog, SplitAttempt) -> Option<Change>,
) -> Outcome<'static> {
    let handover = SplitAttempt {
        group: parse_first_number(args)?,
        epoch: parse_first_number(args.skip(1))?,
    };
    apply(context, |catalog| change(catalog, handover))?;
    Ok(Reply::Int(
        context.latest_catalog().is_split_committed(handover).into(),
    ))
}
