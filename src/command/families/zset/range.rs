//! Commands that read, count, store or remove a range of a sorted set.

use std::ops::Range;

use crate::command::context::Context;
use crate::command::families::argument::parse_integer;
use crate::command::floats::FloatSyntax;
use crate::command::spec::{Handler, Outcome};
use crate::data::value::{SortedSet, ValueVariant};
use crate::net::resp::{Args, Error, Reply};

use super::bound::{Bounds, RangeKind};
use super::pairs::MembersReplyBuilder;

/// The parsed arguments of a range command, starting at its source key.
struct RangeQuery<'a> {
    key: &'a [u8],
    bounds: Bounds<'a>,
    reverse: bool,
    /// The offset and count of `LIMIT`.
    limit: Option<(i64, i64)>,
    with_scores: bool,
}

/// Options that the command's name implies, and that its arguments may not give.
#[derive(Clone, Copy, Default)]
struct ImpliedOptions {
    kind: Option<RangeKind>,
    reverse: Option<bool>,
    /// Whether the command stores the range (`ZRANGESTORE`), in which case it does not accept `WITHSCORES`.
    stores_result: bool,
}

impl<'a> RangeQuery<'a> {
    /// Parses `key min max [option ..]`, starting at argument 0.
    fn parse(args: Args<'a>, implied: ImpliedOptions, floats: FloatSyntax) -> Result<Self, Error> {
        let (mut kind, mut reverse) = (implied.kind, implied.reverse);
        let (mut limit, mut with_scores) = (None, false);
        let mut arg_index = 3;
        while arg_index < args.len() {
            if !implied.stores_result && args.is(arg_index, "withscores") {
                with_scores = true;
            } else if args.is(arg_index, "limit") && arg_index + 2 < args.len() {
                limit = Some((
                    parse_integer(args.get(arg_index + 1))?,
                    parse_integer(args.get(arg_index + 2))?,
                ));
                arg_index += 2;
            } else if reverse.is_none() && args.is(arg_index, "rev") {
                reverse = Some(true);
            } else if kind.is_none() && args.is(arg_index, "bylex") {
                kind = Some(RangeKind::Lex);
            } else if kind.is_none() && args.is(arg_index, "byscore") {
                kind = Some(RangeKind::Score);
            } else {
                return Err(Error::SYNTAX);
            }
            arg_index += 1;
        }
        let (kind, reverse) = (kind.unwrap_or(RangeKind::Rank), reverse.unwrap_or(false));
        // As in Redis, a rank range accepts `LIMIT` only with a count of -1, and ignores the offset.
        if kind == RangeKind::Rank
            && limit.take_if(|(_, count)| *count == -1).is_none()
            && limit.is_some()
        {
            return Err(Error::from_static(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if kind == RangeKind::Lex && with_scores {
            return Err(Error::from_static(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        let (mut min, mut max) = (args.get(1), args.get(2));
        if reverse && kind != RangeKind::Rank {
            (min, max) = (max, min);
        }
        Ok(RangeQuery {
            key: args.get(0),
            bounds: match kind {
                RangeKind::Rank => Bounds::Rank(parse_integer(min)?, parse_integer(max)?),
                RangeKind::Score => Bounds::parse_scores(min, max, floats)?,
                RangeKind::Lex => Bounds::parse_lex(min, max)?,
            },
            reverse,
            limit,
            with_scores,
        })
    }

    /// The selected ranks, counted from the lowest member.
    fn ranks(&self, set: &SortedSet, is_legacy: bool) -> Range<usize> {
        let mut ranks = self.bounds.ranks(set, self.reverse, is_legacy);
        let Some((offset, count)) = self.limit else {
            return ranks;
        };
        // A negative offset skips all members, and a negative count means no limit.
        let skip = usize::try_from(offset)
            .unwrap_or(usize::MAX)
            .min(ranks.len());
        let keep = usize::try_from(count)
            .unwrap_or(usize::MAX)
            .min(ranks.len() - skip);
        if self.reverse {
            ranks.end -= skip;
            ranks.start = ranks.end - keep;
        } else {
            ranks.start += skip;
            ranks.end = ranks.start + keep;
        }
        ranks
    }
}

pub(super) const ZRANGE: Handler =
    |context, args| read_range(context, args, ImpliedOptions::default());
pub(super) const ZREVRANGE: Handler =
    |context, args| read_range(context, args, implied_options(RangeKind::Rank, true));

pub(super) fn zrangebyscore<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    read_range(context, args, implied_options(RangeKind::Score, false))
}

pub(super) fn zrevrangebyscore<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    read_range(context, args, implied_options(RangeKind::Score, true))
}

pub(super) fn zrangebylex<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    read_range(context, args, implied_options(RangeKind::Lex, false))
}

pub(super) fn zrevrangebylex<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    read_range(context, args, implied_options(RangeKind::Lex, true))
}

fn implied_options(kind: RangeKind, reverse: bool) -> ImpliedOptions {
    ImpliedOptions {
        kind: Some(kind),
        reverse: Some(reverse),
        stores_result: false,
    }
}

fn read_range<'k>(
    context: &'k mut Context<'_>,
    args: Args<'_>,
    implied: ImpliedOptions,
) -> Outcome<'k> {
    let query = RangeQuery::parse(args.skip(1), implied, context.floats())?;
    let resp3 = context.resp3;
    let Some(set) = context.read::<SortedSet>(query.key)? else {
        return Ok(Reply::Array(Vec::new()));
    };
    let ranks = query.ranks(set, context.is_legacy);
    let mut pairs = MembersReplyBuilder::new(query.with_scores, resp3, ranks.len());
    let members = set.range(ranks.start, ranks.end);
    if query.reverse {
        members
            .rev()
            .for_each(|(member, score)| pairs.push(member, score));
    } else {
        members.for_each(|(member, score)| pairs.push(member, score));
    }
    Ok(pairs.finish())
}

pub(super) fn zrangestore<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let implied = ImpliedOptions {
        stores_result: true,
        ..ImpliedOptions::default()
    };
    let query = RangeQuery::parse(args.skip(2), implied, context.floats())?;
    let limits = context.catalog.encodings();
    let mut result = SortedSet::default();
    if let Some(set) = context.read::<SortedSet>(query.key)? {
        let ranks = query.ranks(set, context.is_legacy);
        for (member, score) in set.range(ranks.start, ranks.end) {
            result.insert(member, score, limits);
        }
    }
    let len = result.len();
    context.store(args.get(1), result.into_value());
    Ok(Reply::count(len))
}

pub(super) fn zcount<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let floats = context.floats();
    count_in_range(
        context,
        args.get(1),
        Bounds::parse_scores(args.get(2), args.get(3), floats)?,
    )
}

pub(super) fn zlexcount<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    count_in_range(
        context,
        args.get(1),
        Bounds::parse_lex(args.get(2), args.get(3))?,
    )
}

fn count_in_range<'k>(context: &'k mut Context<'_>, key: &[u8], bounds: Bounds<'_>) -> Outcome<'k> {
    let set = context.read::<SortedSet>(key)?;
    let members = set.map_or(0, |set| bounds.ranks(set, false, context.is_legacy).len());
    Ok(Reply::count(members))
}

pub(super) fn zremrangebyrank<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let bounds = Bounds::Rank(parse_integer(args.get(2))?, parse_integer(args.get(3))?);
    remove_range(context, args.get(1), bounds)
}

pub(super) fn zremrangebyscore<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let floats = context.floats();
    remove_range(
        context,
        args.get(1),
        Bounds::parse_scores(args.get(2), args.get(3), floats)?,
    )
}

pub(super) fn zremrangebylex<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    remove_range(
        context,
        args.get(1),
        Bounds::parse_lex(args.get(2), args.get(3))?,
    )
}

fn remove_range<'k>(context: &'k mut Context<'_>, key: &[u8], bounds: Bounds<'_>) -> Outcome<'k> {
    if bounds.is_everything() {
        context.purge_pops(context.db, key);
    }
    let Some(set) = context.peek::<SortedSet>(key)? else {
        return Ok(Reply::Int(0));
    };
    let ranks = bounds.ranks(set, false, context.is_legacy);
    if ranks.len() == set.len() {
        context.remove(key);
    } else if !ranks.is_empty()
        && let Some(mut set) = context.change::<SortedSet>(key)?
    {
        for _ in ranks.clone() {
            set.remove_at(ranks.start);
        }
    }
    Ok(Reply::count(ranks.len()))
}
