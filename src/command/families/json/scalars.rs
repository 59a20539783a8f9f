//! The commands that change numbers, booleans and strings: `JSON.NUMINCRBY`, `NUMMULTBY`, `NUMPOWBY`, `TOGGLE` and
//! `STRAPPEND`.

use crate::command::context::Context;
use crate::command::spec::Outcome;
use crate::data::value::json::{Content, Edit, Number, Path};
use crate::net::resp::{Args, Error, Reply};

use super::document::{parse_operand, wrong_type};
use super::plan::{Update, reply_to_update, update_each};
use super::read::number_reply;

const NO_NUMBER: Error =
    Error::from_static("ERR Path does not exist or does not contains a number");
const OVERFLOW: Error = Error::from_static("ERR numeric overflow");
const NOT_FINITE: Error = Error::from_static("ERR result is not a number");

pub(super) fn numincrby<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    calculate(context, args, i128::checked_add, |one, other| one + other)
}

pub(super) fn nummultby<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    calculate(context, args, i128::checked_mul, |one, other| one * other)
}

pub(super) fn numpowby<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let power = |base: i128, exponent: i128| base.checked_pow(exponent.try_into().ok()?);
    calculate(context, args, power, libm::pow)
}

/// `NAME key path number`. Two integers give an integer, or an error.
fn calculate(
    context: &mut Context<'_>,
    args: Args<'_>,
    of_integers: fn(i128, i128) -> Option<i128>,
    of_floats: fn(f64, f64) -> f64,
) -> Outcome<'static> {
    let path = Path::parse(args.get(2))?;
    let Content::Number(operand) = parse_operand(args.get(3))?.root().content() else {
        return Err(Error::from_static("bad input number"));
    };
    let results = update_each(context, args.get(1), &path, |node, _| {
        let Content::Number(number) = node.content() else {
            return Ok(None);
        };
        let result = match number.to_integer().zip(operand.to_integer()) {
            Some((one, other)) => of_integers(one, other)
                .and_then(Number::from_integer)
                .ok_or(OVERFLOW)?,
            None => Some(of_floats(number.to_float(), operand.to_float()))
                .filter(|result| result.is_finite())
                .map(Number::Float)
                .ok_or(NOT_FINITE)?,
        };
        Ok(Some(Update::new(Edit::set_number(result), result)))
    })?;
    let (mut results, mut text) = (results.into_iter(), Vec::new());
    if context.resp3 {
        let replies = results.map(|result| result.map_or(Reply::Null, number_reply));
        return Ok(Reply::Array(replies.collect()));
    }
    if path.is_legacy() {
        let last = results.rfind(Option::is_some).flatten();
        last.ok_or(NO_NUMBER)?.write_text(&mut text);
        return Ok(Reply::bulk_owned(text));
    }
    text.push(b'[');
    for (index, result) in results.enumerate() {
        text.extend((index > 0).then_some(b','));
        match result {
            Some(number) => number.write_text(&mut text),
            None => text.extend_from_slice(b"null"),
        }
    }
    text.push(b']');
    Ok(Reply::bulk_owned(text))
}

/// `JSON.TOGGLE key path`
pub(super) fn toggle<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let path = Path::parse(args.get(2))?;
    let results = update_each(context, args.get(1), &path, |node, _| {
        let Content::Bool(old) = node.content() else {
            return Ok(None);
        };
        let reply = match path.is_legacy() {
            true => Reply::bulk(if old { b"false" } else { b"true" }),
            false => Reply::int_from_bool(!old),
        };
        Ok(Some(Update::new(Edit::set_bool(!old), reply)))
    })?;
    let no_bool = Error::from_static("ERR Path does not exist or not a bool");
    reply_to_update(&path, results, no_bool)
}

/// `JSON.STRAPPEND key [path] string`
pub(super) fn strappend<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let path = match args.len() {
        3 => Path::LEGACY_ROOT,
        4 => Path::parse(args.get(2))?,
        _ => return Err(Error::arity("json.strappend")),
    };
    let value = parse_operand(args.get(args.len() - 1))?;
    let results = update_each(context, args.get(1), &path, |node, _| {
        match (node.content(), value.root().content()) {
            (Content::String(head), Content::String(tail)) => {
                let len = Reply::count(head.len() + tail.len());
                Ok(Some(Update::new(Edit::set_string(head, tail), len)))
            }
            (Content::String(_), other) => Err(wrong_type("string", other)),
            _ => Ok(None),
        }
    })?;
    let no_string = Error::from_static("ERR Path does not exist or not a string");
    reply_to_update(&path, results, no_string)
}
