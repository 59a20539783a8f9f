//! Adding and removing members: ZADD, ZINCRBY, ZREM.

use crate::command::context::Context;
use crate::command::spec::Outcome;
use crate::data::value::{EncodingLimits, SortedSet, ValueVariant};
use crate::net::resp::{Args, Error, Reply};

const NOT_A_NUMBER: Error = Error::from_static("ERR resulting score is not a number (NaN)");

/// The options of ZADD.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::command) struct Options {
    /// Only add new members.
    pub nx: bool,
    /// Only update existing members.
    pub xx: bool,
    /// Update a score only if the new one is higher.
    gt: bool,
    /// Update a score only if the new one is lower.
    lt: bool,
    /// Count updated members in the reply, as well as added ones.
    pub ch: bool,
    /// Increment the member's score instead of replacing it.
    incr: bool,
}

/// What one score-member pair of a `ZADD` does to the sorted set. The number is the member's resulting score.
#[derive(Debug, Clone, Copy, PartialEq)]
enum AddEffect {
    /// `NX`, `XX`, `GT` or `LT` prevents the write.
    Skipped,
    /// The member already has the requested score.
    Unchanged(f64),
    Added(f64),
    Updated(f64),
}

impl Options {
    /// Parses the options. Also returns the index of the first score.
    fn parse(args: Args<'_>) -> (Options, usize) {
        let mut options = Options::default();
        let mut arg_index = 2;
        while let Some(word) = args.try_get(arg_index) {
            let option = match word.len() {
                2 => match [word[0].to_ascii_lowercase(), word[1].to_ascii_lowercase()] {
                    [b'n', b'x'] => &mut options.nx,
                    [b'x', b'x'] => &mut options.xx,
                    [b'g', b't'] => &mut options.gt,
                    [b'l', b't'] => &mut options.lt,
                    [b'c', b'h'] => &mut options.ch,
                    _ => break,
                },
                4 if word.eq_ignore_ascii_case(b"incr") => &mut options.incr,
                _ => break,
            };
            *option = true;
            arg_index += 1;
        }
        (options, arg_index)
    }

    fn validate(self, pair_arg_count: usize) -> Result<(), Error> {
        if pair_arg_count == 0 || !pair_arg_count.is_multiple_of(2) {
            return Err(Error::SYNTAX);
        }
        if self.nx && self.xx {
            return Err(Error::from_static(
                "ERR XX and NX options at the same time are not compatible",
            ));
        }
        if [self.gt, self.lt, self.nx]
            .into_iter()
            .filter(|on| *on)
            .count()
            > 1
        {
            return Err(Error::from_static(
                "ERR GT, LT, and/or NX options at the same time are not compatible",
            ));
        }
        if self.incr && pair_arg_count > 2 {
            return Err(Error::from_static(
                "ERR INCR option supports a single increment-element pair",
            ));
        }
        Ok(())
    }

    /// The effect of a score-member pair on a member whose score is `current` (`None` if the member is new).
    #[inline]
    fn effect(self, current: Option<f64>, score: f64) -> Result<AddEffect, Error> {
        let Some(current) = current else {
            return Ok(if self.xx {
                AddEffect::Skipped
            } else {
                AddEffect::Added(score)
            });
        };
        if self.nx {
            return Ok(AddEffect::Skipped);
        }
        let score = if self.incr { current + score } else { score };
        if score.is_nan() {
            return Err(NOT_A_NUMBER);
        }
        Ok(
            if (self.gt && score <= current) || (self.lt && score >= current) {
                AddEffect::Skipped
            } else if score == current {
                AddEffect::Unchanged(current)
            } else {
                AddEffect::Updated(score)
            },
        )
    }
}

pub(super) fn zadd<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let floats = context.floats();
    let (options, arg_index) = Options::parse(args);
    let pair_arg_count = args.len() - arg_index;
    options.validate(pair_arg_count)?;
    if pair_arg_count == 2 {
        let score = floats.score(args.get(arg_index))?;
        return add_member(
            context,
            args.get(1),
            options,
            score,
            args.get(arg_index + 1),
        );
    }
    let pairs = (arg_index..args.len())
        .step_by(2)
        .map(|arg_index| Ok((floats.score(args.get(arg_index))?, args.get(arg_index + 1))))
        .collect::<Result<Vec<_>, Error>>()?;
    add_members(context, args.get(1), options, &pairs)
}

pub(super) fn zincrby<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let floats = context.floats();
    let options = Options {
        incr: true,
        ..Options::default()
    };
    let increment = floats.score(args.get(2))?;
    add_member(context, args.get(1), options, increment, args.get(3))
}

fn add_member<'k>(
    context: &'k mut Context<'_>,
    key: &[u8],
    options: Options,
    score: f64,
    member: &[u8],
) -> Outcome<'k> {
    let limits = context.catalog.encodings();
    let effect = match context.entry_mut(key) {
        Some(entry) => {
            let set = entry.read::<SortedSet>().ok_or(Error::WRONG_TYPE)?;
            let effect = options.effect(set.score(member), score)?;
            if let AddEffect::Added(score) | AddEffect::Updated(score) = effect {
                let mut set = entry.change_value::<SortedSet>().ok_or(Error::WRONG_TYPE)?;
                set.insert(member, score, limits);
            }
            effect
        }
        None => {
            let effect = options.effect(None, score)?;
            if let AddEffect::Added(score) = effect {
                let mut set = SortedSet::default();
                set.insert(member, score, limits);
                context.set(key, set.into_value(), 0);
            }
            effect
        }
    };
    Ok(match effect {
        AddEffect::Skipped if options.incr => Reply::Null,
        AddEffect::Unchanged(score) | AddEffect::Added(score) | AddEffect::Updated(score)
            if options.incr =>
        {
            Reply::Double(score)
        }
        AddEffect::Added(_) => Reply::Int(1),
        AddEffect::Updated(_) => Reply::int_from_bool(options.ch),
        _ => Reply::Int(0),
    })
}

/// Adds or updates members. No score may be NaN.
pub(in crate::command) fn add_members<'k>(
    context: &'k mut Context<'_>,
    key: &[u8],
    options: Options,
    pairs: &[(f64, &[u8])],
) -> Outcome<'k> {
    let limits = context.catalog.encodings();
    let Some(set) = context.peek::<SortedSet>(key)? else {
        if options.xx {
            return Ok(Reply::Int(0));
        }
        let mut set = SortedSet::default();
        let changed = apply_pairs(&mut set, options, pairs, limits);
        context.set(key, set.into_value(), 0);
        return changed;
    };
    // Do not mark the key as changed if the command is a no-op. It suffices to check each pair against the current set:
    // if no pair changes the set on its own, then applying them in sequence does not change it either.
    let mut changes = false;
    for (score, member) in pairs {
        let effect = options.effect(set.score(member), *score)?;
        changes |= matches!(effect, AddEffect::Added(_) | AddEffect::Updated(_));
    }
    if !changes {
        return Ok(Reply::Int(0));
    }
    match context.change::<SortedSet>(key)? {
        Some(mut set) => apply_pairs(&mut set, options, pairs, limits),
        None => Ok(Reply::Int(0)),
    }
}

fn apply_pairs(
    set: &mut SortedSet,
    options: Options,
    pairs: &[(f64, &[u8])],
    limits: &EncodingLimits,
) -> Outcome<'static> {
    let mut counted = 0;
    for (score, member) in pairs {
        match options.effect(set.score(member), *score)? {
            AddEffect::Added(score) => {
                set.insert(member, score, limits);
                counted += 1;
            }
            AddEffect::Updated(score) => {
                set.insert(member, score, limits);
                counted += options.ch as usize;
            }
            AddEffect::Skipped | AddEffect::Unchanged(_) => {}
        }
    }
    Ok(Reply::count(counted))
}

pub(super) fn zrem<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let key = args.get(1);
    let Some(entry) = context.entry_mut(key) else {
        return Ok(Reply::Int(0));
    };
    let set = entry.read::<SortedSet>().ok_or(Error::WRONG_TYPE)?;
    if !args.iter_from(2).any(|member| set.score(member).is_some()) {
        return Ok(Reply::Int(0));
    }
    let mut set = entry.change_value::<SortedSet>().ok_or(Error::WRONG_TYPE)?;
    let removed = args
        .iter_from(2)
        .filter(|member| set.remove(member).is_some())
        .count();
    let is_empty = set.is_empty();
    drop(set);
    if is_empty {
        context.remove(key);
    }
    Ok(Reply::count(removed))
}
