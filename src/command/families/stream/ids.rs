//! Parsing and formatting of stream ids, and shared replies and errors.

use crate::data::value::{StreamEntry, StreamId};
use crate::net::resp::{Args, Error, Reply};

const INVALID: Error = Error::fixed("ERR Invalid stream ID specified as stream command argument");

/// Parses `ms-seq`, or a bare `ms` with `seq` as the default sequence number.
///
/// # Errors
/// `ERR Invalid stream ID specified as stream command argument`
pub(super) fn parse(argument: &[u8], seq: u64) -> Result<StreamId, Error> {
    let (ms, seq) = match memchr::memchr(b'-', argument) {
        None => (number(argument), Some(seq)),
        Some(dash) => (number(&argument[..dash]), number(&argument[dash + 1..])),
    };
    match (ms, seq) {
        (Some(ms), Some(seq)) => Ok(StreamId { ms, seq }),
        _ => Err(INVALID),
    }
}

/// Parses the start of a range; see [`bound`].
pub(super) fn start(argument: &[u8]) -> Result<StreamId, Error> {
    let message = "ERR invalid start ID for the interval";
    bound(argument, 0, StreamId::next, message)
}

/// Both ends of a range.
pub(super) fn interval(from: &[u8], to: &[u8]) -> Result<(StreamId, StreamId), Error> {
    let message = "ERR invalid end ID for the interval";
    Ok((
        start(from)?,
        bound(to, u64::MAX, StreamId::previous, message)?,
    ))
}

/// Parses a range bound: an id, `-` or `+`. `seq` is the default sequence number. A leading `(` makes the bound
/// exclusive, and `inward` steps to the adjacent id inside the range.
///
/// # Errors
/// `message` if an exclusive bound has no adjacent id.
fn bound(
    argument: &[u8],
    seq: u64,
    inward: fn(StreamId) -> Option<StreamId>,
    message: &'static str,
) -> Result<StreamId, Error> {
    match argument {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        [b'(', id @ ..] if !id.is_empty() => inward(parse(id, seq)?).ok_or(Error::fixed(message)),
        id => parse(id, seq),
    }
}

fn number(digits: &[u8]) -> Option<u64> {
    std::str::from_utf8(digits.trim_ascii_start())
        .ok()?
        .parse()
        .ok()
}

/// `ms-seq`
pub(super) fn text(id: StreamId) -> Vec<u8> {
    let mut text = Vec::with_capacity(24);
    text.extend_from_slice(itoa::Buffer::new().format(id.ms).as_bytes());
    text.push(b'-');
    text.extend_from_slice(itoa::Buffer::new().format(id.seq).as_bytes());
    text
}

pub(super) fn reply(id: StreamId) -> Reply<'static> {
    Reply::bulk_owned(text(id))
}

/// The error for a missing key or group.
pub(super) fn no_group(key: &[u8], group: &[u8]) -> Error {
    let (key, group) = (key.escape_ascii(), group.escape_ascii());
    Error::new(format!(
        "NOGROUP No such key '{key}' or consumer group '{group}'"
    ))
}

/// The error for a missing group of an existing key.
pub(super) fn no_group_of_key(key: &[u8], group: &[u8]) -> Error {
    let (key, group) = (key.escape_ascii(), group.escape_ascii());
    Error::new(format!(
        "NOGROUP No such consumer group '{group}' for key name '{key}'"
    ))
}

/// The error for a subcommand's invalid arguments.
pub(super) fn wrong_subcommand(args: Args<'_>) -> Error {
    Error::new(format!(
        "ERR unknown subcommand or wrong number of arguments for '{}'. Try {} HELP.",
        args.get(1).escape_ascii(),
        args.get(0).to_ascii_uppercase().escape_ascii()
    ))
}

/// The reply for an entry: its id, and its fields with their values.
pub(super) fn entry(entry: StreamEntry<'_>) -> Reply<'_> {
    Reply::Array(entry_parts(entry).into())
}

/// The two elements of [`entry`]'s reply.
pub(super) fn entry_parts(entry: StreamEntry<'_>) -> [Reply<'_>; 2] {
    let fields = entry.fields();
    let fields = fields.flat_map(|(name, value)| [Reply::bulk(name), Reply::bulk(value)]);
    [reply(entry.id), Reply::Array(fields.collect())]
}
