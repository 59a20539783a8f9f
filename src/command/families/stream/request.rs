//! Arguments and replies of `XREAD` and `XREADGROUP`.

use crate::command::blocking::check_timeout_ms;
use crate::command::families::argument::parse_integer;
use crate::net::resp::{Args, Error, Reply, parse_int};

/// The parsed arguments of `XREAD [COUNT count] [BLOCK ms] STREAMS key .. id ..`, or of `XREADGROUP`, which adds
/// `GROUP group consumer`, `[CLAIM min-idle-time]` and `[NOACK]`.
pub(super) struct ReadRequest<'a> {
    /// The most entries to return per stream.
    pub count: usize,
    /// The `BLOCK` timeout; 0 means wait forever.
    pub timeout_ms: Option<u64>,
    /// The group and consumer of an `XREADGROUP`.
    pub reader: Option<GroupConsumer<'a>>,
    /// `CLAIM`: also claim the pending entries, of any consumer, that have been idle for at least this long.
    pub claim_idle_ms: Option<u64>,
    /// The argument index of the first key. The keys are followed by the same number of ids.
    keys_start: usize,
    pub key_count: usize,
}

#[derive(Clone, Copy)]
pub(super) struct GroupConsumer<'a> {
    pub group: &'a [u8],
    pub consumer: &'a [u8],
    /// Whether delivered entries stay pending until acknowledged; false with `NOACK`.
    pub needs_ack: bool,
}

/// The errors of `XREAD` and `XREADGROUP` for unequal numbers of keys and ids.
pub(super) const UNBALANCED_STREAMS_ERRORS: [&str; 2] = [
    "ERR Unbalanced 'xread' list of streams: for each stream key an ID or '$' must be specified.",
    "ERR Unbalanced 'xreadgroup' list of streams: for each stream key an ID or '>' must be specified.",
];

impl<'a> ReadRequest<'a> {
    pub fn parse(
        args: Args<'a>,
        is_xreadgroup: bool,
        now_ms: u64,
    ) -> Result<ReadRequest<'a>, Error> {
        let mut request = ReadRequest {
            count: usize::MAX,
            timeout_ms: None,
            reader: None,
            claim_idle_ms: None,
            keys_start: 0,
            key_count: 0,
        };
        let (mut needs_ack, mut arg_index) = (true, 1);
        while let Some(value) = args.try_get(arg_index + 1) {
            if args.is(arg_index, "streams") {
                let words = args.len() - arg_index - 1;
                if !words.is_multiple_of(2) {
                    return Err(Error::from_static(
                        UNBALANCED_STREAMS_ERRORS[usize::from(is_xreadgroup)],
                    ));
                }
                (request.keys_start, request.key_count) = (arg_index + 1, words / 2);
                let reader = request.reader.map(|reader| GroupConsumer {
                    needs_ack,
                    ..reader
                });
                if is_xreadgroup && reader.is_none() {
                    return Err(Error::from_static(
                        "ERR Missing GROUP option for XREADGROUP",
                    ));
                }
                return Ok(ReadRequest { reader, ..request });
            }
            if args.is(arg_index, "count") {
                // As in Redis, a count of 0 or less means no limit.
                let limit = usize::try_from(parse_integer(value)?);
                request.count = limit.ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
            } else if args.is(arg_index, "block") {
                let ms = parse_int(value).ok_or(Error::from_static(
                    "ERR timeout is not an integer or out of range",
                ))?;
                request.timeout_ms = Some(check_timeout_ms(ms, now_ms)?);
            } else if args.is(arg_index, "claim") {
                if !is_xreadgroup {
                    return Err(xreadgroup_only_error("CLAIM"));
                }
                request.claim_idle_ms = Some(parse_idle_ms(value)?);
            } else if let Some(consumer) = args
                .try_get(arg_index + 2)
                .filter(|_| args.is(arg_index, "group"))
            {
                if !is_xreadgroup {
                    return Err(xreadgroup_only_error("GROUP"));
                }
                request.reader = Some(GroupConsumer {
                    group: value,
                    consumer,
                    needs_ack,
                });
                arg_index += 1;
            } else if is_xreadgroup && args.is(arg_index, "noack") {
                needs_ack = false;
                arg_index -= 1;
            } else {
                break;
            }
            arg_index += 2;
        }
        Err(match args.is(arg_index, "noack") && !is_xreadgroup {
            true => xreadgroup_only_error("NOACK"),
            false => Error::SYNTAX,
        })
    }

    /// Each key, with the argument index of its id.
    pub fn keys_with_id_indexes(
        &self,
        args: Args<'a>,
    ) -> impl Iterator<Item = (&'a [u8], usize)> + use<'a> {
        let (arg_index, keys) = (self.keys_start, self.key_count);
        (arg_index..arg_index + keys).map(move |arg_index| (args.get(arg_index), arg_index + keys))
    }
}

fn parse_idle_ms(argument: &[u8]) -> Result<u64, Error> {
    let ms = parse_int(argument).ok_or(Error::from_static(
        "ERR min-idle-time is not an integer or out of range",
    ))?;
    u64::try_from(ms)
        .map_err(|_| Error::from_static("ERR min-idle-time must be a positive integer"))
}

fn xreadgroup_only_error(option: &str) -> Error {
    Error::new(format!(
        "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
    ))
}

/// Builds the reply from each stream's entries.
pub(super) fn streams_reply<'k>(found: Vec<(Vec<u8>, Reply<'k>)>, resp3: bool) -> Reply<'k> {
    let found = found.into_iter();
    let found = found.map(|(key, entries)| [Reply::bulk_owned(key), entries]);
    match resp3 {
        _ if found.len() == 0 => Reply::NullArray,
        true => Reply::Map(found.flatten().collect()),
        false => Reply::Array(found.map(|pair| Reply::Array(pair.into())).collect()),
    }
}
