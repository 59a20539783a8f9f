//! `ZUNION`, `ZINTER`, `ZDIFF` and their variants. The members of a plain set have the score 1.

use std::borrow::Cow;

use foldhash::{HashMap, HashMapExt};

use crate::catalog::version;
use crate::command::context::Context;
use crate::command::families::argument::{at_least, integer};
use crate::command::spec::Outcome;
use crate::data::value::{Kind, Set, SortedSet, ValueRef};
use crate::net::resp::{Args, Error, Reply, parse_double};

use super::pairs::Pairs;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    Union,
    Intersection,
    Difference,
}

/// How a member's scores are combined.
#[derive(Debug, Clone, Copy)]
enum Aggregate {
    Sum,
    Min,
    Max,
    /// The sum of the weights of the operands that have the member.
    Count,
}

impl Aggregate {
    fn parse(context: &Context<'_>, argument: &[u8]) -> Result<Aggregate, Error> {
        match argument.to_ascii_lowercase().as_slice() {
            b"sum" => Ok(Aggregate::Sum),
            b"min" => Ok(Aggregate::Min),
            b"max" => Ok(Aggregate::Max),
            b"count" if context.since(version::SECOND) => Ok(Aggregate::Count),
            _ => Err(Error::SYNTAX),
        }
    }

    /// One operand's contribution to the score. May be NaN.
    fn weighted(self, weight: f64, score: f64) -> f64 {
        match self {
            Aggregate::Count => weight,
            _ => weight * score,
        }
    }

    fn join(self, a: f64, b: f64) -> f64 {
        match self {
            // The infinities cancel out.
            Aggregate::Sum | Aggregate::Count => normalize(a + b),
            Aggregate::Min => normalize(a.min(b)),
            Aggregate::Max => normalize(a.max(b)),
        }
    }
}

/// Maps NaN and -0.0 to 0.0.
fn normalize(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score + 0.0 }
}

/// A member of an operand with its score.
type Scored<'c> = (Cow<'c, [u8]>, f64);

/// An operand.
#[derive(Clone, Copy)]
enum Source<'c> {
    Absent,
    Plain(&'c Set),
    Sorted(&'c SortedSet),
}

impl<'c> Source<'c> {
    fn of(context: &'c Context<'_>, key: &[u8]) -> Result<Self, Error> {
        match context.entry(key).map(|entry| entry.value()) {
            None => Ok(Source::Absent),
            Some(ValueRef::Set(set)) => Ok(Source::Plain(set)),
            Some(ValueRef::SortedSet(set)) => Ok(Source::Sorted(set)),
            Some(_) => Err(Error::WRONG_TYPE),
        }
    }

    fn len(self) -> usize {
        match self {
            Source::Absent => 0,
            Source::Plain(set) => set.len(),
            Source::Sorted(set) => set.len(),
        }
    }

    fn score(self, member: &[u8]) -> Option<f64> {
        match self {
            Source::Absent => None,
            Source::Plain(set) => set.contains(member).then_some(1.0),
            Source::Sorted(set) => set.score(member),
        }
    }

    fn iter(self) -> Box<dyn Iterator<Item = Scored<'c>> + 'c> {
        match self {
            Source::Absent => Box::new(std::iter::empty()),
            Source::Plain(set) => Box::new(set.iter().map(|member| (member.to_bytes(), 1.0))),
            Source::Sorted(set) => Box::new(
                set.iter()
                    .map(|(member, score)| (Cow::Borrowed(member), score)),
            ),
        }
    }
}

/// The parsed arguments, from `numkeys` on.
struct Request<'c> {
    sources: Vec<(Source<'c>, f64)>,
    aggregate: Aggregate,
    with_scores: bool,
    limit: usize,
}

/// The kind of result, which determines the allowed options.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OutputKind {
    Members,
    Store,
    Cardinality,
}

impl<'c> Request<'c> {
    /// `args`: the count of keys, keys, options.
    fn parse(
        context: &'c Context<'_>,
        args: Args<'_>,
        operation: Operation,
        output: OutputKind,
        name: &str,
    ) -> Result<Self, Error> {
        let count = integer(args.get(0))?;
        if count < 1 {
            return Err(Error::new(format!(
                "ERR at least 1 input key is needed for '{name}' command"
            )));
        }
        let count = usize::try_from(count).map_err(|_| Error::SYNTAX)?;
        if count > args.len() - 1 {
            return Err(Error::SYNTAX);
        }
        let sources = args
            .iter_from(1)
            .take(count)
            .map(|key| Ok((Source::of(context, key)?, 1.0)))
            .collect::<Result<Vec<_>, Error>>()?;
        let mut request = Request {
            sources,
            aggregate: Aggregate::Sum,
            with_scores: false,
            limit: 0,
        };
        let combines = operation != Operation::Difference && output != OutputKind::Cardinality;
        let mut at = 1 + count;
        while at < args.len() {
            let remaining = args.len() - at - 1;
            if combines && remaining >= count && args.is(at, "weights") {
                for (source, weight) in request.sources.iter_mut().zip(args.iter_from(at + 1)) {
                    let text = "ERR weight value is not a float";
                    source.1 = parse_double(weight).ok_or(Error::fixed(text))?;
                }
                at += count;
            } else if combines && remaining >= 1 && args.is(at, "aggregate") {
                request.aggregate = Aggregate::parse(context, args.get(at + 1))?;
                at += 1;
            } else if output == OutputKind::Members && args.is(at, "withscores") {
                request.with_scores = true;
            } else if output == OutputKind::Cardinality && remaining >= 1 && args.is(at, "limit") {
                request.limit = at_least(0, args.get(at + 1), "ERR LIMIT can't be negative")?;
                at += 1;
            } else {
                return Err(Error::SYNTAX);
            }
            at += 1;
        }
        if operation != Operation::Difference {
            // Smallest first, as in Redis: the order affects floating-point sums.
            request.sources.sort_by_key(|(source, _)| source.len());
        }
        Ok(request)
    }

    /// The result, in no order.
    fn members(&self, operation: Operation) -> Vec<Scored<'c>> {
        match operation {
            Operation::Union => self.union(),
            Operation::Intersection => self.intersection().collect(),
            Operation::Difference => self.difference(),
        }
    }

    fn union(&self) -> Vec<Scored<'c>> {
        let mut scores: HashMap<Cow<'c, [u8]>, f64> = HashMap::new();
        for (source, weight) in &self.sources {
            for (member, score) in source.iter() {
                let score = normalize(self.aggregate.weighted(*weight, score));
                scores
                    .entry(member)
                    .and_modify(|before| *before = self.aggregate.join(*before, score))
                    .or_insert(score);
            }
        }
        scores.into_iter().collect()
    }

    fn intersection(&self) -> impl Iterator<Item = Scored<'c>> {
        let (first, weight) = self.sources[0];
        first.iter().filter_map(move |(member, score)| {
            let mut joined = normalize(self.aggregate.weighted(weight, score));
            for (source, weight) in &self.sources[1..] {
                // Not normalized first: as in Redis, a NaN product makes the whole sum 0.
                let score = self.aggregate.weighted(*weight, source.score(&member)?);
                joined = self.aggregate.join(joined, score);
            }
            Some((member, joined))
        })
    }

    fn difference(&self) -> Vec<Scored<'c>> {
        let others = &self.sources[1..];
        self.sources[0]
            .0
            .iter()
            .filter(|(member, _)| others.iter().all(|(s, _)| s.score(member).is_none()))
            .collect()
    }

    fn in_order(&self, operation: Operation) -> Vec<Scored<'c>> {
        let mut members = self.members(operation);
        members.sort_unstable_by(|a, b| a.1.total_cmp(&b.1).then_with(|| a.0.cmp(&b.0)));
        members
    }
}

pub(super) fn zunion<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    compute(context, args, Operation::Union, "zunion")
}

pub(super) fn zinter<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    compute(context, args, Operation::Intersection, "zinter")
}

pub(super) fn zdiff<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    compute(context, args, Operation::Difference, "zdiff")
}

fn compute<'k>(
    context: &'k mut Context<'_>,
    args: Args<'_>,
    operation: Operation,
    name: &str,
) -> Outcome<'k> {
    let resp3 = context.resp3;
    let request = Request::parse(context, args.skip(1), operation, OutputKind::Members, name)?;
    let members = request.in_order(operation);
    let mut pairs = Pairs::new(request.with_scores, resp3, members.len());
    for (member, score) in members {
        pairs.push(member, score);
    }
    Ok(pairs.reply())
}

pub(super) fn zunionstore<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    store(context, args, Operation::Union, "zunionstore")
}

pub(super) fn zinterstore<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    store(context, args, Operation::Intersection, "zinterstore")
}

pub(super) fn zdiffstore<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    store(context, args, Operation::Difference, "zdiffstore")
}

fn store<'k>(
    context: &'k mut Context<'_>,
    args: Args<'_>,
    operation: Operation,
    name: &str,
) -> Outcome<'k> {
    let request = Request::parse(context, args.skip(2), operation, OutputKind::Store, name)?;
    let limits = context.catalog.encodings();
    let mut result = SortedSet::default();
    // Insert in sorted order: insertion order is observable, and a union's hash order is not deterministic.
    for (member, score) in request.in_order(operation) {
        result.insert(&member, score, limits);
    }
    let len = result.len();
    context.store(args.get(1), result.into_value());
    Ok(Reply::count(len))
}

pub(super) fn zintercard<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let operation = Operation::Intersection;
    let args = args.skip(1);
    let request = Request::parse(
        context,
        args,
        operation,
        OutputKind::Cardinality,
        "zintercard",
    )?;
    let limit = match request.limit {
        0 => usize::MAX,
        limit => limit,
    };
    Ok(Reply::count(request.intersection().take(limit).count()))
}
