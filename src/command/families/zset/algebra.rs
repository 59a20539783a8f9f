//! `ZUNION`, `ZINTER`, `ZDIFF` and their variants. The members of a plain set have the score 1.

use std::borrow::Cow;

use foldhash::{HashMap, HashMapExt};

use crate::catalog::Feature;
use crate::command::context::Context;
use crate::command::families::argument::{parse_at_least, parse_integer};
use crate::command::spec::Outcome;
use crate::data::value::{Set, SortedSet, ValueRef, ValueVariant};
use crate::net::resp::{Args, Error, Reply};

use super::pairs::MembersReplyBuilder;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SetOperation {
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
    /// `AGGREGATE COUNT`: the sum of the weights of the operands that contain the member.
    Count,
}

impl Aggregate {
    fn parse(context: &Context<'_>, argument: &[u8]) -> Result<Aggregate, Error> {
        match argument.to_ascii_lowercase().as_slice() {
            b"sum" => Ok(Aggregate::Sum),
            b"min" => Ok(Aggregate::Min),
            b"max" => Ok(Aggregate::Max),
            b"count" if context.supports(Feature::ExtendedCommands) => Ok(Aggregate::Count),
            _ => Err(Error::SYNTAX),
        }
    }

    /// One operand's contribution to the score. May be NaN.
    fn weighted_score(self, weight: f64, score: f64) -> f64 {
        match self {
            Aggregate::Count => weight,
            _ => weight * score,
        }
    }

    fn combine(self, a: f64, b: f64) -> f64 {
        match self {
            // `inf + -inf` is NaN, which becomes 0.
            Aggregate::Sum | Aggregate::Count => normalize_score(a + b),
            Aggregate::Min => normalize_score(a.min(b)),
            Aggregate::Max => normalize_score(a.max(b)),
        }
    }
}

/// Maps NaN and -0.0 to 0.0.
fn normalize_score(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score + 0.0 }
}

/// A member of an operand with its score.
type ScoredMember<'c> = (Cow<'c, [u8]>, f64);

/// The value at an input key.
#[derive(Clone, Copy)]
enum Operand<'c> {
    Absent,
    Set(&'c Set),
    SortedSet(&'c SortedSet),
}

impl<'c> Operand<'c> {
    fn read(context: &'c Context<'_>, key: &[u8]) -> Result<Self, Error> {
        match context.entry(key).map(|entry| entry.value()) {
            None => Ok(Operand::Absent),
            Some(ValueRef::Set(set)) => Ok(Operand::Set(set)),
            Some(ValueRef::SortedSet(set)) => Ok(Operand::SortedSet(set)),
            Some(_) => Err(Error::WRONG_TYPE),
        }
    }

    fn len(self) -> usize {
        match self {
            Operand::Absent => 0,
            Operand::Set(set) => set.len(),
            Operand::SortedSet(set) => set.len(),
        }
    }

    fn score(self, member: &[u8]) -> Option<f64> {
        match self {
            Operand::Absent => None,
            Operand::Set(set) => set.contains(member).then_some(1.0),
            Operand::SortedSet(set) => set.score(member),
        }
    }

    fn iter(self) -> Box<dyn Iterator<Item = ScoredMember<'c>> + 'c> {
        match self {
            Operand::Absent => Box::new(std::iter::empty()),
            Operand::Set(set) => Box::new(set.iter().map(|member| (member.to_bytes(), 1.0))),
            Operand::SortedSet(set) => Box::new(
                set.iter()
                    .map(|(member, score)| (Cow::Borrowed(member), score)),
            ),
        }
    }
}

/// The parsed arguments of a union, intersection or difference command, starting at `numkeys`.
struct SetOperationRequest<'c> {
    /// Each input key's value, with its weight.
    sources: Vec<(Operand<'c>, f64)>,
    aggregate: Aggregate,
    with_scores: bool,
    limit: usize,
}

/// What the command does with its result, which determines the options that it accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OutputKind {
    Members,
    Store,
    Cardinality,
}

impl<'c> SetOperationRequest<'c> {
    /// Parses `numkeys key .. [option ..]`, starting at argument 0.
    fn parse(
        context: &'c Context<'_>,
        args: Args<'_>,
        operation: SetOperation,
        output: OutputKind,
        name: &str,
    ) -> Result<Self, Error> {
        let count = parse_integer(args.get(0))?;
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
            .map(|key| Ok((Operand::read(context, key)?, 1.0)))
            .collect::<Result<Vec<_>, Error>>()?;
        let mut request = SetOperationRequest {
            sources,
            aggregate: Aggregate::Sum,
            with_scores: false,
            limit: 0,
        };
        let combines = operation != SetOperation::Difference && output != OutputKind::Cardinality;
        let mut arg_index = 1 + count;
        while arg_index < args.len() {
            let remaining = args.len() - arg_index - 1;
            if combines && remaining >= count && args.is(arg_index, "weights") {
                for (source, weight) in request
                    .sources
                    .iter_mut()
                    .zip(args.iter_from(arg_index + 1))
                {
                    let message = "ERR weight value is not a float";
                    source.1 = context
                        .floats()
                        .double(weight)
                        .ok_or(Error::from_static(message))?;
                }
                arg_index += count;
            } else if combines && remaining >= 1 && args.is(arg_index, "aggregate") {
                request.aggregate = Aggregate::parse(context, args.get(arg_index + 1))?;
                arg_index += 1;
            } else if output == OutputKind::Members && args.is(arg_index, "withscores") {
                request.with_scores = true;
            } else if output == OutputKind::Cardinality
                && remaining >= 1
                && args.is(arg_index, "limit")
            {
                request.limit =
                    parse_at_least(0, args.get(arg_index + 1), "ERR LIMIT can't be negative")?;
                arg_index += 1;
            } else {
                return Err(Error::SYNTAX);
            }
            arg_index += 1;
        }
        if operation != SetOperation::Difference {
            // Process the operands with the fewest members first, as Redis does: the order affects floating-point sums.
            request.sources.sort_by_key(|(source, _)| source.len());
        }
        Ok(request)
    }

    /// Computes the result, unsorted.
    fn members(&self, operation: SetOperation) -> Vec<ScoredMember<'c>> {
        match operation {
            SetOperation::Union => self.union(),
            SetOperation::Intersection => self.intersection().collect(),
            SetOperation::Difference => self.difference(),
        }
    }

    fn union(&self) -> Vec<ScoredMember<'c>> {
        let mut scores: HashMap<Cow<'c, [u8]>, f64> = HashMap::new();
        for (source, weight) in &self.sources {
            for (member, score) in source.iter() {
                let score = normalize_score(self.aggregate.weighted_score(*weight, score));
                scores
                    .entry(member)
                    .and_modify(|before| *before = self.aggregate.combine(*before, score))
                    .or_insert(score);
            }
        }
        scores.into_iter().collect()
    }

    fn intersection(&self) -> impl Iterator<Item = ScoredMember<'c>> {
        let (first, weight) = self.sources[0];
        first.iter().filter_map(move |(member, score)| {
            let mut combined = normalize_score(self.aggregate.weighted_score(weight, score));
            for (source, weight) in &self.sources[1..] {
                // Do not map a NaN product to 0 before combining it: as in Redis, it makes the whole sum 0.
                let score = self
                    .aggregate
                    .weighted_score(*weight, source.score(&member)?);
                combined = self.aggregate.combine(combined, score);
            }
            Some((member, combined))
        })
    }

    fn difference(&self) -> Vec<ScoredMember<'c>> {
        let others = &self.sources[1..];
        self.sources[0]
            .0
            .iter()
            .filter(|(member, _)| others.iter().all(|(s, _)| s.score(member).is_none()))
            .collect()
    }

    fn sorted_members(&self, operation: SetOperation) -> Vec<ScoredMember<'c>> {
        let mut members = self.members(operation);
        members.sort_unstable_by(|a, b| a.1.total_cmp(&b.1).then_with(|| a.0.cmp(&b.0)));
        members
    }
}

pub(super) fn zunion<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    compute_and_reply(context, args, SetOperation::Union, "zunion")
}

pub(super) fn zinter<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    compute_and_reply(context, args, SetOperation::Intersection, "zinter")
}

pub(super) fn zdiff<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    compute_and_reply(context, args, SetOperation::Difference, "zdiff")
}

fn compute_and_reply<'k>(
    context: &'k mut Context<'_>,
    args: Args<'_>,
    operation: SetOperation,
    name: &str,
) -> Outcome<'k> {
    let resp3 = context.resp3;
    let request =
        SetOperationRequest::parse(context, args.skip(1), operation, OutputKind::Members, name)?;
    let members = request.sorted_members(operation);
    let mut pairs = MembersReplyBuilder::new(request.with_scores, resp3, members.len());
    for (member, score) in members {
        pairs.push(member, score);
    }
    Ok(pairs.finish())
}

pub(super) fn zunionstore<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    compute_and_store(context, args, SetOperation::Union, "zunionstore")
}

pub(super) fn zinterstore<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    compute_and_store(context, args, SetOperation::Intersection, "zinterstore")
}

pub(super) fn zdiffstore<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    compute_and_store(context, args, SetOperation::Difference, "zdiffstore")
}

fn compute_and_store<'k>(
    context: &'k mut Context<'_>,
    args: Args<'_>,
    operation: SetOperation,
    name: &str,
) -> Outcome<'k> {
    let request =
        SetOperationRequest::parse(context, args.skip(2), operation, OutputKind::Store, name)?;
    let limits = context.catalog.encodings();
    let mut result = SortedSet::default();
    // Insert in sorted order: insertion order is observable, and a union's hash order is not deterministic.
    for (member, score) in request.sorted_members(operation) {
        result.insert(&member, score, limits);
    }
    let len = result.len();
    context.store(args.get(1), result.into_value());
    Ok(Reply::count(len))
}

pub(super) fn zintercard<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let operation = SetOperation::Intersection;
    let args = args.skip(1);
    let request = SetOperationRequest::parse(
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
