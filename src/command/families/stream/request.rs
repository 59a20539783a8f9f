//! Arguments and replies of `XREAD` and `XREADGROUP`.

use crate::command::blocking::check_timeout_ms;
use crate::command::families::argument::integer;
use crate::net::resp::{Args, Error, Reply, parse_int};

/// `XREAD [COUNT count] [BLOCK ms] STREAMS key .. id ..`. `XREADGROUP` adds `GROUP group consumer`, `[CLAIM
/// min-idle-time]` and `[NOACK]`.
pub(super) struct Request<'a> {
    /// The most entries to return per stream.
    pub count: usize,
    /// The `BLOCK` timeout; 0 means none.
    pub timeout_ms: Option<u64>,
    /// The group and consumer of an `XREADGROUP`.
    pub reader: Option<Reader<'a>>,
    /// `CLAIM`: also read entries that have been pending this long with any consumer.
    pub claim_idle_ms: Option<u64>,
    /// The argument index of the first key. The `keys` keys are followed by as many ids.
    keys_at: usize,
    pub keys: usize,
}

#[derive(Clone, Copy)]
pub(super) struct Reader<'a> {
    pub group: &'a [u8],
    pub consumer: &'a [u8],
    /// Whether delivered entries stay pending until acknowledged; false with `NOACK`.
    pub needs_ack: bool,
}

/// The errors of `XREAD` and `XREADGROUP` for unequal numbers of keys and ids.
pub(super) const UNBALANCED: [&str; 2] = [
    "ERR Unbalanced 'xread' list of streams: for each stream key an ID or '$' must be specified.",
    "ERR Unbalanced 'xreadgroup' list of streams: for each stream key an ID or '>' must be specified.",
];

impl<'a> Request<'a> {
    pub fn parse(args: Args<'a>, for_group: bool, now_ms: u64) -> Result<Request<'a>, Error> {
        let mut request = Request {
            count: usize::MAX,
            timeout_ms: None,
            reader: None,
            claim_idle_ms: None,
            keys_at: 0,
            keys: 0,
        };
        let (mut needs_ack, mut at) = (true, 1);
        while let Some(value) = args.at(at + 1) {
            if args.is(at, "streams") {
                let words = args.len() - at - 1;
                if !words.is_multiple_of(2) {
                    return Err(Error::fixed(UNBALANCED[usize::from(for_group)]));
                }
                (request.keys_at, request.keys) = (at + 1, words / 2);
                let reader = request.reader.map(|reader| Reader {
                    needs_ack,
                    ..reader
                });
                if for_group && reader.is_none() {
                    return Err(Error::fixed("ERR Missing GROUP option for XREADGROUP"));
                }
                return Ok(Request { reader, ..request });
            }
            if args.is(at, "count") {
                // As in Redis 0 and below mean all.
                let limit = usize::try_from(integer(value)?);
                request.count = limit.ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
            } else if args.is(at, "block") {
                let ms = parse_int(value).ok_or(Error::fixed(
                    "ERR timeout is not an integer or out of range",
                ))?;
                request.timeout_ms = Some(check_timeout_ms(ms, now_ms)?);
            } else if args.is(at, "claim") {
                if !for_group {
                    return Err(only_for_groups("CLAIM"));
                }
                request.claim_idle_ms = Some(idle_ms(value)?);
            } else if let Some(consumer) = args.at(at + 2).filter(|_| args.is(at, "group")) {
                if !for_group {
                    return Err(only_for_groups("GROUP"));
                }
                request.reader = Some(Reader {
                    group: value,
                    consumer,
                    needs_ack,
                });
                at += 1;
            } else if for_group && args.is(at, "noack") {
                needs_ack = false;
                at -= 1;
            } else {
                break;
            }
            at += 2;
        }
        Err(match args.is(at, "noack") && !for_group {
            true => only_for_groups("NOACK"),
            false => Error::SYNTAX,
        })
    }

    /// Each key, with the argument index of its id.
    pub fn streams(&self, args: Args<'a>) -> impl Iterator<Item = (&'a [u8], usize)> + use<'a> {
        let (at, keys) = (self.keys_at, self.keys);
        (at..at + keys).map(move |at| (args.get(at), at + keys))
    }
}

fn idle_ms(argument: &[u8]) -> Result<u64, Error> {
    let ms = parse_int(argument).ok_or(Error::fixed(
        "ERR min-idle-time is not an integer or out of range",
    ))?;
    u64::try_from(ms).map_err(|_| Error::fixed("ERR min-idle-time must be a positive integer"))
}

fn only_for_groups(option: &str) -> Error {
    Error::new(format!(
        "ERR The {option} option is only supported by XREADGROUP. You called XREAD instead."
    ))
}

/// Builds the reply from each stream's entries.
pub(super) fn reply<'k>(found: Vec<(Vec<u8>, Reply<'k>)>, resp3: bool) -> Reply<'k> {
    let found = found.into_iter();
    let found = found.map(|(key, entries)| [Reply::bulk_owned(key), entries]);
    match resp3 {
        _ if found.len() == 0 => Reply::NullArray,
        true => Reply::Map(found.flatten().collect()),
        false => Reply::Array(found.map(|pair| Reply::Array(pair.into())).collect()),
    }
}
