//! Parsing and formatting of stream ids, and the replies and errors that several stream commands use.

use crate::data::value::{StreamEntry, StreamId};
use crate::net::resp::{Args, Error, Reply};

const INVALID_ID: Error =
    Error::from_static("ERR Invalid stream ID specified as stream command argument");

/// Parses `ms-seq`, or a bare `ms` with `seq` as the default sequence number.
///
/// # Errors
/// `ERR Invalid stream ID specified as stream command argument`
pub(super) fn parse(argument: &[u8], seq: u64) -> Result<StreamId, Error> {
    let (ms, seq) = match memchr::memchr(b'-', argument) {
        None => (parse_u64(argument), Some(seq)),
        Some(dash) => (
            parse_u64(&argument[..dash]),
            parse_u64(&argument[dash + 1..]),
        ),
    };
    match (ms, seq) {
        (Some(ms), Some(seq)) => Ok(StreamId { ms, seq }),
        _ => Err(INVALID_ID),
    }
}

/// Parses the start of a range; see [`parse_bound`].
pub(super) fn parse_range_start(argument: &[u8]) -> Result<StreamId, Error> {
    let message = "ERR invalid start ID for the interval";
    parse_bound(argument, 0, StreamId::next, message)
}

/// Parses both ends of a range.
pub(super) fn parse_range(from: &[u8], to: &[u8]) -> Result<(StreamId, StreamId), Error> {
    let message = "ERR invalid end ID for the interval";
    Ok((
        parse_range_start(from)?,
        parse_bound(to, u64::MAX, StreamId::previous, message)?,
    ))
}

/// Parses a range bound: an id, `-` or `+`. `seq` is the default sequence number. A leading `(` makes the bound
/// exclusive; `step_inward` then converts it to the adjacent id inside the range.
///
/// # Errors
/// The id is invalid, or an exclusive bound has no adjacent id. `message` is the error text for the second case.
fn parse_bound(
    argument: &[u8],
    seq: u64,
    step_inward: fn(StreamId) -> Option<StreamId>,
    message: &'static str,
) -> Result<StreamId, Error> {
    match argument {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        [b'(', id @ ..] if !id.is_empty() => {
            step_inward(parse(id, seq)?).ok_or(Error::from_static(message))
        }
        id => parse(id, seq),
    }
}

fn parse_u64(digits: &[u8]) -> Option<u64> {
    std::str::from_utf8(digits.trim_ascii_start())
        .ok()?
        .parse()
        .ok()
}

/// Formats an id as `ms-seq`.
pub(super) fn to_bytes(id: StreamId) -> Vec<u8> {
    let mut text = Vec::with_capacity(24);
    text.extend_from_slice(itoa::Buffer::new().format(id.ms).as_bytes());
    text.push(b'-');
    text.extend_from_slice(itoa::Buffer::new().format(id.seq).as_bytes());
    text
}

pub(super) fn to_reply(id: StreamId) -> Reply<'static> {
    Reply::bulk_owned(to_bytes(id))
}

/// The error for a missing key or group.
pub(super) fn no_key_or_group_error(key: &[u8], group: &[u8]) -> Error {
    let (key, group) = (key.escape_ascii(), group.escape_ascii());
    Error::new(format!(
        "NOGROUP No such key '{key}' or consumer group '{group}'"
    ))
}

/// The error for a missing group of an existing key.
pub(super) fn no_group_error(key: &[u8], group: &[u8]) -> Error {
    let (key, group) = (key.escape_ascii(), group.escape_ascii());
    Error::new(format!(
        "NOGROUP No such consumer group '{group}' for key name '{key}'"
    ))
}

/// The error for a subcommand's invalid arguments.
pub(super) fn subcommand_syntax_error(args: Args<'_>) -> Error {
    Error::new(format!(
        "ERR unknown subcommand or wrong number of arguments for '{}'. Try {} HELP.",
        args.get(1).escape_ascii(),
        args.get(0).to_ascii_uppercase().escape_ascii()
    ))
}

/// The reply for an entry: its id, and its fields with their values.
pub(super) fn entry_reply(entry: StreamEntry<'_>) -> Reply<'_> {
    Reply::Array(entry_reply_elements(entry).into())
}

/// The two elements of [`entry_reply`].
pub(super) fn entry_reply_elements(entry: StreamEntry<'_>) -> [Reply<'_>; 2] {
    let fields = entry.fields();
    let fields = fields.flat_map(|(name, value)| [Reply::bulk(name), Reply::bulk(value)]);
    [to_reply(entry.id), Reply::Array(fields.collect())]
}
