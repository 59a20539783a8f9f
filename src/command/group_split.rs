//! The internal commands that split a group: they transfer slots, drop unowned keys, measure slot sizes and mirror the
//! shared catalog. Numeric arguments are decimal.

use crate::base::slot::{SlotRange, slot_of};
use crate::catalog::{Change, version};
use crate::data::keyspace::OrderSlice;
use crate::net::resp::{Args, Error, Reply, parse_int};

use super::context::Context;
use super::spec::{Combine, Flags, Group, Keys, Outcome, Route, Spec};

/// `__release slot`: the group stops serving the slots from `slot` on. The command form of a split entry.
pub const RELEASE: u16 = 550;
/// `__acquire slot`: the new group starts serving the slots from `slot` on. The command form of a fork entry.
pub const ACQUIRE: u16 = 551;
/// `__drop end slice`: silently removes other groups' keys from a slice of the keyspace, and returns the number of keys
/// visited. It fails unless the group's slots end at `end`. Only logged at cluster version 2.
pub const DROP: u16 = 552;
/// `__allowdrop end`: lets every shard remove other groups' keys in the background. Fails like `__drop`.
pub const ALLOW_DROP: u16 = 557;
/// `__dropped end`: records that all unowned keys are removed; a shard first completes its removal. Fails like
/// `__drop`.
pub const DROPPED: u16 = 556;
/// `__weigh slice`: a string from each shard, with the slot (`u16`) and the bytes (`u64`) of each key in a slice.
pub const WEIGH: u16 = 553;
/// `__mirror revision difference`: applies a change of the shared catalog.
pub const MIRROR: u16 = 554;
/// `__revision`: returns the revision of the shared catalog.
pub const REVISION: u16 = 555;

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
        ..Spec::on_key(Group::Cluster, id, name, arity, flags.or(Flags::NOSCRIPT))
    }
}

pub(super) const ON_CATALOG: Route = Route::WriteAll(Combine::Catalog);

pub(super) const SPECS: &[Spec] = &[
    Spec {
        handler: Some(release),
        ..spec(RELEASE, "__release", 2, ON_CATALOG)
    },
    Spec {
        handler: Some(acquire),
        ..spec(ACQUIRE, "__acquire", 2, ON_CATALOG)
    },
    Spec {
        handler: Some(drop_unowned),
        ..spec(DROP, "__drop", 3, Route::WriteAll(Combine::Sum))
    },
    Spec {
        handler: Some(allow_drop),
        version: version::THIRD,
        ..spec(ALLOW_DROP, "__allowdrop", 2, ON_CATALOG)
    },
    Spec {
        handler: Some(dropped),
        ..spec(DROPPED, "__dropped", 2, ON_CATALOG)
    },
    Spec {
        handler: Some(weigh),
        ..spec(WEIGH, "__weigh", 2, Route::ReadAll(Combine::Concat))
    },
    Spec {
        handler: Some(mirror),
        ..spec(MIRROR, "__mirror", 3, ON_CATALOG)
    },
    Spec {
        handler: Some(|context, _| Ok(Reply::Int(context.latest_catalog().revision() as i64))),
        ..spec(REVISION, "__revision", 1, Route::Read)
    },
];

pub(super) fn is_partitioning_command(spec: &Spec) -> bool {
    (RELEASE..=super::handover::OUTRANK).contains(&spec.id)
}

pub(super) fn number<N: TryFrom<i64>>(args: Args<'_>) -> Result<N, Error> {
    let number = parse_int(args.get(1)).and_then(|number| number.try_into().ok());
    number.ok_or(Error::NOT_INTEGER)
}

/// The slice that the last argument names.
fn slice(args: Args<'_>) -> Result<OrderSlice, Error> {
    OrderSlice::of_code(number(args.skip(args.len() - 2))?).ok_or(Error::SYNTAX)
}

/// The group's slots. Fails unless they end at the slot given in argument 1.
fn expected_slots(context: &Context<'_>, args: Args<'_>) -> Result<SlotRange, Error> {
    let slots = context.latest_catalog().slots();
    match slots.end == number::<u16>(args)? {
        true => Ok(slots),
        false => Err(Error::fixed("ERR the group has split again")),
    }
}

fn allow_drop<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    expected_slots(context, args)?;
    if context.latest_catalog().has_unowned_keys() {
        context.change_catalog(Change::allow_drop())?;
    }
    Ok(Reply::Ok)
}

fn dropped<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    expected_slots(context, args)?;
    context.change_catalog(Change::without_unowned_keys())?;
    Ok(Reply::Ok)
}

fn release<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let change = context.latest_catalog().release_change(number(args)?);
    context.change_catalog(change.ok_or(Error::SYNTAX)?)?;
    Ok(Reply::Ok)
}

fn acquire<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let change = context.latest_catalog().acquire_change(number(args)?);
    context.change_catalog(change)?;
    Ok(Reply::Ok)
}

fn drop_unowned<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let slots = expected_slots(context, args)?;
    Ok(Reply::count(
        context.keyspace.retain_slots(slice(args)?, slots),
    ))
}

fn weigh<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let mut weights = Vec::new();
    context.keyspace.for_each_in(slice(args)?, |_, entry| {
        weights.extend(slot_of(entry.key()).to_le_bytes());
        weights.extend((entry.bytes() as u64).to_le_bytes());
    });
    Ok(Reply::Array(vec![Reply::bulk_owned(weights)]))
}

fn mirror<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let difference = Change::from_bytes(args.get(2));
    let difference = difference.map_err(|reason| Error::new(format!("ERR {reason}")))?;
    if let Some(change) = context
        .latest_catalog()
        .mirror_change(number(args)?, difference)
    {
        context.change_catalog(change)?;
    }
    Ok(Reply::Ok)
}
