//! Conditions on the current value of a string (`IFEQ`, `IFNE`, `IFDEQ`, `IFDNE`), and the commands `DELEX`, `DELIFEQ`
//! and `DIGEST`.

use xxhash_rust::xxh3::xxh3_64;

use crate::command::context::Context;
use crate::command::spec::Outcome;
use crate::net::resp::{Args, Error, Reply};

/// The length of a digest, in hexadecimal digits.
const DIGEST_LENGTH: usize = 16;

/// A condition on the current value or its digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Comparison {
    Equal,
    NotEqual,
    DigestEqual,
    DigestNotEqual,
}

impl Comparison {
    pub fn from_option(option: &[u8]) -> Option<Comparison> {
        let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
        if is(b"ifeq") {
            Some(Comparison::Equal)
        } else if is(b"ifne") {
            Some(Comparison::NotEqual)
        } else if is(b"ifdeq") {
            Some(Comparison::DigestEqual)
        } else if is(b"ifdne") {
            Some(Comparison::DigestNotEqual)
        } else {
            None
        }
    }

    /// Whether the condition holds for `value`. A missing key (`None`) is unequal to every operand.
    ///
    /// # Errors
    /// A digest `operand` has the wrong length.
    pub fn is_met(self, value: Option<&[u8]>, operand: &[u8]) -> Result<bool, Error> {
        let is_equal = match (value, self) {
            (None, _) => false,
            (Some(value), Comparison::Equal | Comparison::NotEqual) => value == operand,
            (Some(_), _) if operand.len() != DIGEST_LENGTH => {
                return Err(Error::from_static(
                    "ERR must be exactly 16 hexadecimal characters",
                ));
            }
            (Some(value), _) => hex_digest(value).as_bytes().eq_ignore_ascii_case(operand),
        };
        Ok(is_equal == matches!(self, Comparison::Equal | Comparison::DigestEqual))
    }
}

/// The 64-bit XXH3 hash of `value`, in hexadecimal. Clients compute the same hash themselves for `IFDEQ` and `IFDNE`.
fn hex_digest(value: &[u8]) -> String {
    format!("{:0DIGEST_LENGTH$x}", xxh3_64(value))
}

/// `DIGEST key`
pub(super) fn digest<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let string = context.read_string(args.get(1))?;
    Ok(string.map_or(Reply::Null, |string| {
        Reply::bulk_owned(hex_digest(&string.as_bytes()))
    }))
}

/// `DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]`
pub(super) fn delex<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let key = args.get(1);
    match args.len() {
        2 => return Ok(Reply::int_from_bool(context.remove(key))),
        4 => {}
        _ => return Err(Error::arity("delex")),
    }
    let Some(entry) = context.entry(key) else {
        return Ok(Reply::Int(0));
    };
    let string = entry.string().ok_or(Error::from_static(
        "ERR Key should be of string type if conditions are specified",
    ))?;
    let comparison = Comparison::from_option(args.get(2)).ok_or(Error::from_static(
        "ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE",
    ))?;
    let holds = comparison.is_met(Some(&string.as_bytes()), args.get(3))?;
    Ok(Reply::int_from_bool(holds && context.remove(key)))
}

/// `DELIFEQ key value`
pub(super) fn delifeq<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let string = context.peek_string(args.get(1))?;
    let is_equal = string.is_some_and(|string| *string.as_bytes() == *args.get(2));
    Ok(Reply::int_from_bool(
        is_equal && context.remove(args.get(1)),
    ))
}
