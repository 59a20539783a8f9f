//! `SINTER`, `SUNION`, `SDIFF` and their variants.

use crate::command::context::Context;
use crate::command::families::argument::parse_at_least;
use crate::command::spec::{Handler, Outcome};
use crate::data::value::{EncodingLimits, Member, Set, ValueVariant};
use crate::net::resp::{Args, Error, Reply};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SetOperation {
    Intersection,
    Union,
    Difference,
}

pub(super) const SINTER: Handler =
    |context, args| reply_with_result(context, args, SetOperation::Intersection);
pub(super) const SUNION: Handler =
    |context, args| reply_with_result(context, args, SetOperation::Union);
pub(super) const SDIFF: Handler =
    |context, args| reply_with_result(context, args, SetOperation::Difference);

pub(super) fn sinterstore<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    store_result(context, args, SetOperation::Intersection)
}

pub(super) const SUNIONSTORE: Handler =
    |context, args| store_result(context, args, SetOperation::Union);
pub(super) const SDIFFSTORE: Handler =
    |context, args| store_result(context, args, SetOperation::Difference);

pub(super) fn sintercard<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let count = parse_at_least(1, args.get(1), "ERR numkeys should be greater than 0")?;
    if count > args.len() - 2 {
        return Err(Error::from_static(
            "ERR Number of keys can't be greater than number of args",
        ));
    }
    let limit = match args.len() - 2 - count {
        0 => 0,
        2 if args.is(2 + count, "limit") => {
            parse_at_least(0, args.get(3 + count), "ERR LIMIT can't be negative")?
        }
        _ => return Err(Error::SYNTAX),
    };
    let sets = read_sets(context, args.iter_from(2).take(count))?;
    let limit = if limit == 0 { usize::MAX } else { limit };
    Ok(Reply::count(intersection(sets).take(limit).count()))
}

/// Looks up each key's set; `None` for a missing key.
fn read_sets<'c, 'a>(
    context: &'c Context<'_>,
    keys: impl Iterator<Item = &'a [u8]>,
) -> Result<Vec<Option<&'c Set>>, Error> {
    keys.map(|key| context.read::<Set>(key)).collect()
}

fn reply_with_result<'k>(
    context: &'k mut Context<'_>,
    args: Args<'_>,
    operation: SetOperation,
) -> Outcome<'k> {
    let sets = read_sets(context, args.iter_from(1))?;
    Ok(Reply::Set(match operation {
        SetOperation::Intersection => intersection(sets).map(Member::into_reply).collect(),
        SetOperation::Difference => difference(sets).map(Member::into_reply).collect(),
        SetOperation::Union => {
            let union = union(sets, context.catalog.encodings());
            union.iter().map(|m| m.into_reply().into_owned()).collect()
        }
    }))
}

fn store_result<'k>(
    context: &'k mut Context<'_>,
    args: Args<'_>,
    operation: SetOperation,
) -> Outcome<'k> {
    let sets = read_sets(context, args.iter_from(2))?;
    let limits = context.catalog.encodings();
    let result = match operation {
        SetOperation::Intersection => build_set(intersection(sets), limits),
        SetOperation::Difference => build_set(difference(sets), limits),
        SetOperation::Union => union(sets, limits),
    };
    let len = result.len();
    context.store(args.get(1), result.into_value());
    Ok(Reply::count(len))
}

/// The members that are in every set, in the iteration order of the smallest set. O(N * M) for M sets, of which the
/// smallest has N members.
fn intersection<'c>(sets: Vec<Option<&'c Set>>) -> impl Iterator<Item = Member<'c>> {
    // A missing set makes the intersection empty.
    let mut sets: Vec<&'c Set> = sets
        .into_iter()
        .collect::<Option<Vec<_>>>()
        .unwrap_or_default();
    sets.sort_by_key(|set| set.len());
    let smallest = sets.first().copied();
    sets.dedup_by(|one, previous| std::ptr::eq(*one, *previous));
    smallest
        .into_iter()
        .flat_map(Set::iter)
        .filter(move |member| sets[1..].iter().all(|set| set.contains_member(*member)))
}

/// The members of the first set that are in none of the other sets.
fn difference(sets: Vec<Option<&Set>>) -> impl Iterator<Item = Member<'_>> {
    let first = sets.first().copied().flatten();
    first.into_iter().flat_map(Set::iter).filter(move |member| {
        !sets[1..]
            .iter()
            .flatten()
            .any(|set| set.contains_member(*member))
    })
}

fn union(sets: Vec<Option<&Set>>, limits: &EncodingLimits) -> Set {
    build_set(sets.into_iter().flatten().flat_map(Set::iter), limits)
}

fn build_set<'c>(members: impl Iterator<Item = Member<'c>>, limits: &EncodingLimits) -> Set {
    let (mut set, mut digits) = (Set::default(), itoa::Buffer::new());
    for member in members {
        set.insert(member.bytes(&mut digits), limits);
    }
    set
}
