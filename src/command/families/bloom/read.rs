//! `BF.EXISTS`, `BF.MEXISTS`, `BF.CARD`, `BF.INFO` and `BF.DEBUG`.

use crate::command::context::Context;
use crate::command::spec::Outcome;
use crate::data::value::{Bloom, BloomHash};
use crate::net::resp::{Args, Error, Reply, format_double};

use super::NOT_FOUND;

/// What `BF.INFO` adds to the bitmaps' size for a filter and for each layer. The figures are fixed, since a script may
/// store the reply. With one layer they give Redis' sum.
const FILTER_OVERHEAD_BYTES: usize = 32;
const LAYER_OVERHEAD_BYTES: usize = 64;

#[inline]
fn membership(filter: Option<&Bloom>, item: &[u8]) -> Reply<'static> {
    Reply::Bool(filter.is_some_and(|filter| filter.contains(BloomHash::of(item))))
}

/// As in Redis, a key of another type holds no item.
#[inline]
fn filter_if_any<'k>(context: &'k Context<'_>, args: Args<'_>) -> Option<&'k Bloom> {
    context.read(args.get(1)).ok().flatten()
}

fn count(number: u64) -> Reply<'static> {
    Reply::Int(number.try_into().unwrap_or(i64::MAX))
}

pub(super) fn exists<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    Ok(membership(filter_if_any(context, args), args.get(2)))
}

pub(super) fn mexists<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let filter = filter_if_any(context, args);
    Ok(Reply::Array(
        args.iter_from(2)
            .map(|item| membership(filter, item))
            .collect(),
    ))
}

pub(super) fn card<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let filter = context.read::<Bloom>(args.get(1))?;
    Ok(count(
        filter.map_or(0, |filter| filter.outline().item_count),
    ))
}

/// `BF.INFO key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]`
pub(super) fn info<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    if args.len() > 3 {
        return Err(Error::arity("bf.info"));
    }
    let filter = context.read::<Bloom>(args.get(1))?.ok_or(NOT_FOUND)?;
    let (outline, layers) = (filter.outline(), &filter.outline().layers);
    let size = FILTER_OVERHEAD_BYTES + layers.len() * LAYER_OVERHEAD_BYTES + filter.bitmap_bytes();
    let expansion = match outline.is_scaling {
        true => count(outline.expansion.into()),
        false => Reply::Null,
    };
    let mut fields = [
        (
            "capacity",
            "Capacity",
            count(layers.iter().map(|layer| layer.capacity).sum()),
        ),
        ("size", "Size", Reply::count(size)),
        ("filters", "Number of filters", Reply::count(layers.len())),
        (
            "items",
            "Number of items inserted",
            count(outline.item_count),
        ),
        ("expansion", "Expansion rate", expansion),
    ]
    .into_iter();
    if args.len() == 2 {
        let pairs = fields.flat_map(|(_, name, value)| [Reply::Simple(name), value]);
        return Ok(Reply::Map(pairs.collect()));
    }
    match fields.find(|(option, ..)| args.is(2, option)) {
        None => Err(Error::from_static("ERR Invalid information value")),
        Some((_, name, value)) if context.resp3 => Ok(Reply::Map(vec![Reply::Simple(name), value])),
        Some((.., value)) => Ok(Reply::Array(vec![value])),
    }
}

pub(super) fn debug<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let outline = context
        .read::<Bloom>(args.get(1))?
        .ok_or(NOT_FOUND)?
        .outline();
    let layers = outline.layers.iter().map(|layer| {
        format!(
            "bytes:{} bits:{} hashes:{} hashwidth:64 capacity:{} size:{} ratio:{}",
            layer.bytes(),
            layer.bit_count,
            layer.hash_count,
            layer.capacity,
            layer.item_count,
            format_double(layer.error_rate)
        )
    });
    Ok(Reply::bulks(
        std::iter::once(format!("size:{}", outline.item_count)).chain(layers),
    ))
}
