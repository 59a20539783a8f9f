//! Appending to and trimming a stream.

use crate::base::limits::{
    STREAM_ENTRY_BYTES_MAX, STREAM_TRIM_BLOCKS_MAX, STREAM_TRIM_ENTRIES_MAX,
};
use crate::catalog::version;
use crate::command::context::Context;
use crate::command::families::argument::integer;
use crate::command::spec::Outcome;
use crate::data::value::{EncodingLimits, References, Stream, StreamId, Trim, TrimTo};
use crate::net::resp::{Args, Error, Reply};

use super::idempotency::{self, Message};
use super::{delete, ids};

/// The id argument of `XADD`.
#[derive(Debug, Clone, Copy)]
pub(super) enum NewId {
    /// `*`: generated from the log entry's time.
    Now,
    /// `ms-*`: the next sequence number in this millisecond.
    At(u64),
    Given(StreamId),
}

impl NewId {
    fn parse(argument: &[u8]) -> Result<NewId, Error> {
        if argument == b"*" {
            return Ok(NewId::Now);
        }
        match argument.strip_suffix(b"-*") {
            Some(ms) if !ms.contains(&b'-') => Ok(NewId::At(ids::parse(ms, 0)?.ms)),
            _ => Ok(NewId::Given(ids::parse(argument, 0)?)),
        }
    }

    /// Resolves the id for a stream whose last id is `last`.
    fn resolve(self, last: StreamId, now_ms: u64) -> Result<StreamId, Error> {
        let first_of = |ms| StreamId { ms, seq: 0 };
        let id = match self {
            NewId::Now if now_ms > last.ms => Some(first_of(now_ms)),
            NewId::Now => last.next(),
            NewId::At(ms) if ms == last.ms => last.next().filter(|next| next.ms == ms),
            NewId::At(ms) => Some(first_of(ms)),
            NewId::Given(id) => Some(id),
        };
        id.filter(|id| *id > last).ok_or(Error::fixed(
            "ERR The ID specified in XADD is equal or smaller than the target stream top item",
        ))
    }
}

/// Which forms of the options are accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Syntax {
    /// Cluster version 1: those of Redis 7.2.
    V1,
    /// The syntax that Redis 8.8 accepts from clients.
    Client,
    /// Also the forms that Redis sends to replicas: `IDMP` with an explicit id, and `LIMIT` on an approximate trim that
    /// was rewritten as exact.
    Replicated,
}

impl Syntax {
    pub fn of(context: &Context<'_>) -> Syntax {
        match (context.since(version::SECOND), context.is_from_source()) {
            (false, _) => Syntax::V1,
            (true, false) => Syntax::Client,
            (true, true) => Syntax::Replicated,
        }
    }
}

/// The options between key and fields: `[NOMKSTREAM] [KEEPREF|DELREF|ACKED] [IDMPAUTO pid|IDMP pid iid]
/// [MAXLEN|MINID [=|~] threshold [LIMIT count]] id`. `XTRIM` has only those about trimming.
pub(super) struct Options<'a> {
    pub must_exist: bool,
    pub trim: Option<Trim>,
    pub message: Option<Message<'a>>,
    /// `None` if the arguments end before the id.
    pub id: Option<NewId>,
    /// The argument index of the first field.
    pub fields_at: usize,
}

impl<'a> Options<'a> {
    pub fn parse(
        args: Args<'a>,
        is_add: bool,
        syntax: Syntax,
        limits: &EncodingLimits,
    ) -> Result<Options<'a>, Error> {
        let (mut must_exist, mut to, mut is_approximate) = (false, None, false);
        let (mut limit, mut id, mut references, mut message) = (None, None, None, None);
        let is_v2 = syntax != Syntax::V1;
        let mut at = 2;
        while at < args.len() && id.is_none() {
            let value = args.at(at + 1);
            let by_length = args.is(at, "maxlen");
            if value.is_some() && (by_length || args.is(at, "minid")) {
                if to.is_some() {
                    return Err(Error::fixed(
                        "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
                    ));
                }
                // A final `=` or `~` is parsed as the threshold.
                let operator = value
                    .filter(|operator| at + 2 < args.len() && matches!(operator, [b'=' | b'~']));
                is_approximate = operator.is_some_and(|operator| operator == b"~");
                at += 1 + usize::from(operator.is_some());
                to = Some(threshold(args.get(at), by_length)?);
            } else if let Some(value) = value.filter(|_| args.is(at, "limit")) {
                limit = Some(non_negative(value, "ERR The LIMIT argument must be >= 0.")?);
                at += 1;
            } else if is_v2
                && references.is_none()
                && let Some(named) = delete::references_at(args, at)
            {
                references = Some(named);
            } else if is_v2
                && is_add
                && let Some(named) = Message::at(args, at)
            {
                if message.replace(named).is_some() {
                    return Err(Error::fixed(
                        "ERR syntax error, IDMP/IDMPAUTO specified multiple times",
                    ));
                }
                named.check()?;
                at += named.arguments();
            } else if is_add && args.is(at, "nomkstream") {
                must_exist = true;
            } else if is_add {
                id = Some(NewId::parse(args.get(at))?);
            } else {
                return Err(Error::SYNTAX);
            }
            at += 1;
        }
        let is_explicit = matches!(id, Some(NewId::At(_) | NewId::Given(_)));
        if message.is_some() && is_explicit && syntax == Syntax::Client {
            return Err(Error::fixed(
                "ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs",
            ));
        }
        if to.is_none() && limit.is_some_and(|limit| limit > 0) {
            return Err(Error::fixed(
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
            ));
        }
        if to.is_none() && is_v2 && !is_add {
            return Err(Error::fixed(
                "ERR syntax error, XTRIM must be called with a trimming strategy",
            ));
        }
        let limit = trim_limit(limit, is_approximate, syntax, limits)?;
        let trim = |to| Trim {
            to,
            is_approximate,
            limit,
            references: references.unwrap_or(References::Keep),
        };
        Ok(Options {
            must_exist,
            trim: to.map(trim),
            message,
            id,
            fields_at: at,
        })
    }
}

/// The most entries that a trim may remove, given its `LIMIT` option.
fn trim_limit(
    given: Option<usize>,
    is_approximate: bool,
    syntax: Syntax,
    limits: &EncodingLimits,
) -> Result<usize, Error> {
    match given {
        Some(_) if !is_approximate && syntax == Syntax::Replicated => Ok(usize::MAX),
        Some(_) if !is_approximate => Err(Error::fixed(
            "ERR syntax error, LIMIT cannot be used without the special ~ option",
        )),
        None if is_approximate => Ok(default_trim_limit(limits)),
        None | Some(0) => Ok(usize::MAX),
        Some(limit) => Ok(limit),
    }
}

fn threshold(argument: &[u8], by_length: bool) -> Result<TrimTo, Error> {
    match by_length {
        true => non_negative(argument, "ERR The MAXLEN argument must be >= 0.").map(TrimTo::Length),
        false => ids::parse(argument, 0).map(TrimTo::Id),
    }
}

fn non_negative(argument: &[u8], text: &'static str) -> Result<usize, Error> {
    usize::try_from(integer(argument)?).map_err(|_| Error::fixed(text))
}

/// The default `LIMIT` of an approximate trim, as in Redis.
fn default_trim_limit(limits: &EncodingLimits) -> usize {
    // If the block size is unlimited, use the default size.
    let entries = match limits.stream_entries {
        0 => EncodingLimits::default().stream_entries,
        entries => entries,
    };
    entries
        .saturating_mul(STREAM_TRIM_BLOCKS_MAX)
        .min(STREAM_TRIM_ENTRIES_MAX)
}

pub(super) fn xadd<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let limits = context.catalog.encodings();
    let syntax = Syntax::of(context);
    let Options {
        must_exist,
        trim,
        message,
        id,
        fields_at,
    } = Options::parse(args, true, syntax, limits)?;
    let words = args.len().saturating_sub(fields_at);
    let Some(id) = id.filter(|_| words > 0 && words.is_multiple_of(2)) else {
        return Err(Error::arity("xadd"));
    };
    if matches!(id, NewId::Given(StreamId::MIN)) {
        return Err(Error::fixed(
            "ERR The ID specified in XADD must be greater than 0-0",
        ));
    }
    let key = args.get(1);
    let last = match context.peek::<Stream>(key)? {
        Some(stream) => stream.last_id(),
        None if must_exist => return Ok(Reply::Null),
        None => StreamId::MIN,
    };
    let message = message.map(|message| (message.producer, message.iid(args, fields_at)));
    // The source has already deduplicated by its own clock: it sends the id of a new entry, and `*` for a duplicate.
    if let (Some((producer, iid)), NewId::Now) = (&message, id) {
        match idempotency::count_duplicate(context, key, producer, iid)? {
            Some(original) => return Ok(ids::reply(original)),
            None if syntax == Syntax::Replicated => return Ok(Reply::Null),
            None => {}
        }
    }
    if last == StreamId::MAX {
        return Err(Error::fixed(
            "ERR The stream has exhausted the last possible ID, unable to add more items",
        ));
    }
    let now_ms = context.now_ms;
    let id = id.resolve(last, now_ms)?;
    if args.skip(fields_at).bytes() > STREAM_ENTRY_BYTES_MAX {
        return Err(Error::fixed("ERR Elements are too large to be stored"));
    }
    let mut stream = context.change_or_create(key, || Stream::new(limits))?;
    let fields = (fields_at..args.len()).step_by(2);
    let fields = fields.map(|at| (args.get(at), args.get(at + 1)));
    stream.append(id, fields, limits);
    stream.expire_messages(now_ms);
    if let Some((producer, iid)) = &message {
        stream.idempotency_mut().record(producer, iid, id);
    }
    let trimmed = trim.map_or(0, |trim| {
        let plan = stream.plan_trim(&trim);
        stream.trim(plan)
    });
    drop(stream);
    if trimmed > 0 {
        context.write_handle().record_secondary(key, "xtrim");
    }
    Ok(ids::reply(id))
}

pub(super) fn xtrim<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let options = Options::parse(
        args,
        false,
        Syntax::of(context),
        context.catalog.encodings(),
    )?;
    let (Some(trim), Some(entry)) = (options.trim, context.entry_mut(args.get(1))) else {
        return Ok(Reply::Int(0));
    };
    let stream = entry.read::<Stream>().ok_or(Error::WRONG_TYPE)?;
    let plan = stream.plan_trim(&trim);
    if plan.is_empty() {
        return Ok(Reply::Int(0));
    }
    let mut stream = entry.change::<Stream>().ok_or(Error::WRONG_TYPE)?;
    Ok(Reply::count(stream.trim(plan)))
}
