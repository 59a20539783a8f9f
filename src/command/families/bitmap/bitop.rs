//! `BITOP`: bitwise operations on whole strings. Shorter sources are padded with zeros.

use std::borrow::Cow;

use crate::catalog::Feature;
use crate::command::context::Context;
use crate::command::spec::Outcome;
use crate::data::value::{Text, Value};
use crate::net::resp::{Args, Error, Reply};

use super::bytes_of;
use super::simd::with_simd;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    And,
    Or,
    Xor,
    Not,
    /// Set in the first source and in no other.
    Diff,
    /// Set in another source and not in the first.
    Diff1,
    /// Set in the first source and in at least one other.
    AndOr,
    /// Set in exactly one source.
    One,
}

impl Operation {
    fn parse(context: &Context<'_>, name: &[u8], sources: usize) -> Result<Operation, Error> {
        let name = name.to_ascii_uppercase();
        let operation = match name.as_slice() {
            b"AND" => Operation::And,
            b"OR" => Operation::Or,
            b"XOR" => Operation::Xor,
            b"NOT" => Operation::Not,
            _ if !context.supports(Feature::ExtendedCommands) => return Err(Error::SYNTAX),
            b"DIFF" => Operation::Diff,
            b"DIFF1" => Operation::Diff1,
            b"ANDOR" => Operation::AndOr,
            b"ONE" => Operation::One,
            _ => return Err(Error::SYNTAX),
        };
        match operation {
            Operation::Not if sources != 1 => Err(Error::from_static(
                "ERR BITOP NOT must be called with a single source key.",
            )),
            Operation::Diff | Operation::Diff1 | Operation::AndOr if sources < 2 => {
                Err(Error::new(format!(
                    "ERR BITOP {} must be called with at least two source keys.",
                    name.escape_ascii()
                )))
            }
            _ => Ok(operation),
        }
    }

    /// Computes the result, which has the length of the longest source. `sources` must not be empty.
    fn apply(self, sources: &[Cow<'_, [u8]>]) -> Vec<u8> {
        let length = sources.iter().map(|source| source.len()).max().unwrap_or(0);
        let (first, others) = sources.split_at(1);
        match self {
            Operation::And => fold(sources, length, |a, b| a & b),
            Operation::Or => fold(sources, length, |a, b| a | b),
            Operation::Xor => fold(sources, length, |a, b| a ^ b),
            Operation::Not => with_simd(|| first[0].iter().map(|byte| !byte).collect()),
            Operation::Diff => {
                combine_with_union(&first[0], others, length, |others, first| first & !others)
            }
            Operation::Diff1 => {
                combine_with_union(&first[0], others, length, |others, first| others & !first)
            }
            Operation::AndOr => {
                combine_with_union(&first[0], others, length, |others, first| first & others)
            }
            Operation::One => {
                let (mut once, mut repeated) = (vec![0; length], vec![0; length]);
                for source in sources {
                    let bytes = once.iter_mut().zip(&mut repeated).zip(source.iter());
                    for ((once, repeated), byte) in bytes {
                        *repeated |= *once & byte;
                        *once = (*once | byte) & !*repeated;
                    }
                }
                once
            }
        }
    }
}

/// Combines the sources from left to right into `length` bytes.
fn fold(sources: &[Cow<'_, [u8]>], length: usize, combine: impl Fn(u8, u8) -> u8) -> Vec<u8> {
    let mut result = sources[0].to_vec();
    result.resize(length, 0);
    for source in &sources[1..] {
        combine_in_place(&mut result, source, &combine);
    }
    result
}

/// Combines the bitwise OR of `others` with `first`.
fn combine_with_union(
    first: &[u8],
    others: &[Cow<'_, [u8]>],
    length: usize,
    combine: impl Fn(u8, u8) -> u8,
) -> Vec<u8> {
    let mut result = fold(others, length, |a, b| a | b);
    combine_in_place(&mut result, first, combine);
    result
}

fn combine_in_place(result: &mut [u8], source: &[u8], combine: impl Fn(u8, u8) -> u8) {
    let (common, beyond) = result.split_at_mut(source.len());
    with_simd(
        #[inline(always)]
        || {
            for (byte, other) in common.iter_mut().zip(source) {
                *byte = combine(*byte, *other);
            }
            beyond.iter_mut().for_each(|byte| *byte = combine(*byte, 0));
        },
    );
}

/// `BITOP operation destination source ..`
pub(super) fn bitop<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let operation = Operation::parse(context, args.get(1), args.len() - 3)?;
    let sources = args
        .iter_from(3)
        .map(|key| context.read_string(key).map(bytes_of))
        .collect::<Result<Vec<_>, _>>()?;
    let mut result = operation.apply(&sources);
    if context.is_legacy && sources.len() == 1 && operation == Operation::Xor {
        result.fill(0);
    }
    let length = result.len();
    if result.is_empty() {
        context.remove(args.get(2));
    } else {
        let mut text = Text::from_bytes(b"");
        *text.make_mut() = result;
        context.set(args.get(2), Value::String(text), 0);
    }
    Ok(Reply::count(length))
}
