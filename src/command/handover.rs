//! The internal commands that hand slots over between groups (`catalog/handover.rs`). Numeric arguments are decimal.
//!
//! A command does nothing if the catalog has moved on, so a leader may propose it from an outdated view, or twice.

use crate::catalog::{Catalog, Change, Handover, version};
use crate::net::resp::{Args, Error, Reply};

use super::context::Context;
use super::group_split::{ON_CATALOG, number};
use super::spec::{Outcome, Spec};

/// `__freeze group epoch`: the command form of a split entry.
pub const FREEZE: u16 = 558;
/// `__await group epoch`: the command form of a fork entry.
pub const AWAIT: u16 = 559;
/// `__give group epoch address..` commits a split. Returns 1 if the slots were handed over, now or earlier.
pub const GIVE: u16 = 560;
/// `__abort group epoch` aborts an undecided split. Returns the same as `__give`.
pub const ABORT: u16 = 561;
/// `__own group`: the new group serves its slots.
pub const OWN: u16 = 562;
/// `__cede group epoch`: gives up slots that this group still claims but the given group owns.
pub const CEDE: u16 = 563;
/// `__become group`: a restored cluster becomes that group.
pub const BECOME: u16 = 564;
/// `__adopt copy`: takes another group's shared catalog, unless that is older.
pub const ADOPT: u16 = 565;
/// `__outrank revision`: raises the shared catalog's revision above both the given and the current one.
pub const OUTRANK: u16 = 566;
/// `__recovered generation group..`: a forced recovery starts that generation, while those groups are missing.
pub const RECOVERED: u16 = 567;

type Handler = for<'k> fn(&'k mut Context<'_>, Args<'_>) -> Outcome<'k>;

const fn spec(id: u16, name: &'static str, arity: i32, handler: Handler) -> Spec {
    Spec {
        version: version::THIRD,
        handler: Some(handler),
        ..super::group_split::spec(id, name, arity, ON_CATALOG)
    }
}

pub(super) const SPECS: &[Spec] = &[
    spec(FREEZE, "__freeze", 3, |context, args| {
        step(context, args, Catalog::freeze_change)
    }),
    spec(AWAIT, "__await", 3, |context, args| {
        step(context, args, Catalog::fork_change)
    }),
    spec(GIVE, "__give", -3, |context, args| {
        step(context, args, |catalog, one| {
            catalog.give_change(one, args.iter_from(3))
        })
    }),
    spec(ABORT, "__abort", 3, |context, args| {
        step(context, args, Catalog::abort_change)
    }),
    spec(OWN, "__own", 2, |context, args| {
        let group = number(args)?;
        apply(context, |catalog| catalog.own_change(group))
    }),
    spec(CEDE, "__cede", 3, |context, args| {
        step(context, args, Catalog::cede_change)
    }),
    spec(BECOME, "__become", 2, |context, args| {
        let id = number(args)?;
        apply(context, |catalog| catalog.become_group_change(id))
    }),
    spec(ADOPT, "__adopt", 2, |context, args| {
        let copy = Change::from_bytes(args.get(1))
            .map_err(|reason| Error::new(format!("ERR {reason}")))?;
        apply(context, |catalog| catalog.adopt_change(copy))
    }),
    spec(OUTRANK, "__outrank", 2, |context, args| {
        let revision: u64 = number(args)?;
        apply(context, |catalog| {
            Some(Change::past_revision(revision.max(catalog.revision())))
        })
    }),
    spec(RECOVERED, "__recovered", -2, |context, args| {
        let generation = number(args)?;
        let missing = (1..args.len() - 1).map(|at| number(args.skip(at)));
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
fn step(
    context: &mut Context<'_>,
    args: Args<'_>,
    change: impl FnOnce(&Catalog, Handover) -> Option<Change>,
) -> Outcome<'static> {
    let handover = Handover {
        group: number(args)?,
        epoch: number(args.skip(1))?,
    };
    apply(context, |catalog| change(catalog, handover))?;
    Ok(Reply::Int(
        context.latest_catalog().is_given(handover).into(),
    ))
}
