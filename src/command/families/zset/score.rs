//! Sorted set reads other than ranges: `ZSCORE`, `ZMSCORE`, `ZCARD`, `ZRANK`, `ZREVRANK`, `ZRANDMEMBER` and `ZSCAN`.

use crate::command::context::Context;
use crate::command::families::argument::parse_negatable;
use crate::command::families::{random, scan};
use crate::command::spec::{Group, Handler, Outcome};
use crate::data::value::SortedSet;
use crate::net::resp::{Args, Error, Reply, format_double};

use super::pairs::MembersReplyBuilder;

pub(super) fn zscore<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let set = context.read::<SortedSet>(args.get(1))?;
    let score = set.and_then(|set| set.score(args.get(2)));
    Ok(score.map_or(Reply::Null, Reply::Double))
}

pub(super) fn zmscore<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let set = context.read::<SortedSet>(args.get(1))?;
    let scores = args.iter_from(2).map(|member| {
        let score = set.and_then(|set| set.score(member));
        score.map_or(Reply::Null, Reply::Double)
    });
    Ok(Reply::Array(scores.collect()))
}

pub(super) fn zcard<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let set = context.read::<SortedSet>(args.get(1))?;
    Ok(Reply::count(set.map_or(0, SortedSet::len)))
}

pub(super) const ZRANK: Handler = |context, args| rank_reply(context, args, false, "zrank");
pub(super) const ZREVRANK: Handler = |context, args| rank_reply(context, args, true, "zrevrank");

fn rank_reply<'k>(
    context: &'k mut Context<'_>,
    args: Args<'_>,
    reverse: bool,
    name: &str,
) -> Outcome<'k> {
    if args.len() > 4 {
        return Err(Error::arity(name));
    }
    let with_score = args.is(3, "withscore");
    if args.len() == 4 && !with_score {
        return Err(Error::SYNTAX);
    }
    let set = context.read::<SortedSet>(args.get(1))?;
    let found = set.and_then(|set| {
        let (rank, score) = set.rank(args.get(2))?;
        Some((if reverse { set.len() - 1 - rank } else { rank }, score))
    });
    Ok(match (found, with_score) {
        (Some((rank, _)), false) => Reply::count(rank),
        (Some((rank, score)), true) => Reply::Array(vec![Reply::count(rank), Reply::Double(score)]),
        (None, false) => Reply::Null,
        (None, true) => Reply::NullArray,
    })
}

pub(super) fn zrandmember<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let count = args.try_get(2).map(parse_negatable).transpose()?;
    let with_scores = args.is(3, "withscores");
    if args.len() > 4 || (args.len() == 4 && !with_scores) {
        return Err(Error::SYNTAX);
    }
    if with_scores && count.is_some_and(|count| count.unsigned_abs() > i64::MAX as u64 / 2) {
        return Err(Error::from_static("ERR value is out of range"));
    }
    let (mut rng, resp3) = (context.fork_rng(), context.resp3);
    let Some(set) = context.read::<SortedSet>(args.get(1))? else {
        return Ok(match count {
            Some(_) => Reply::Array(Vec::new()),
            None => Reply::Null,
        });
    };
    let Some(count) = count else {
        let picked = set.get_index(rng.below(set.len()));
        return Ok(picked.map_or(Reply::Null, |(member, _)| Reply::bulk(member)));
    };
    let indexes = random::sample_indexes(set.len(), count, &mut rng)?;
    let mut pairs = MembersReplyBuilder::new(with_scores, resp3, indexes.len());
    for index in indexes {
        if let Some((member, score)) = set.get_index(index) {
            pairs.push(member, score);
        }
    }
    Ok(pairs.finish())
}

pub(super) fn zscan<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let cursor = scan::parse_cursor(args)?;
    let Some(set) = context.read::<SortedSet>(args.get(1))? else {
        return Ok(scan::reply(0, Vec::new()));
    };
    let options = scan::ScanOptions::parse(context, args, Group::SortedSet)?;
    let (next, members) = set.scan(cursor, options.count);
    let mut found = Vec::new();
    for (member, score) in members {
        if options.matches(member)? {
            found.push(Reply::bulk(member));
            // The score is a bulk string even in RESP3.
            found.extend((!options.names_only).then(|| Reply::bulk_owned(format_double(score))));
        }
    }
    Ok(scan::reply(next, found))
}
