//! Appending to and trimming a stream.

use crate::base::limits::{
    STREAM_ENTRY_BYTES_MAX, STREAM_TRIM_BLOCKS_MAX, STREAM_TRIM_ENTRIES_MAX,
};
use crate::catalog::Feature;
use crate::command::context::Context;
use crate::command::families::argument::parse_integer;
use crate::command::spec::Outcome;
use crate::data::value::{
    EncodingLimits, ReferencePolicy, Stream, StreamId, TrimOptions, TrimThreshold,
};
use crate::net::resp::{Args, Error, Reply};

use super::idempotency::{self, IdempotencyKey};
use super::{delete, ids};

/// The id argument of `XADD`.
#[derive(Debug, Clone, Copy)]
pub(super) enum NewId {
    /// `*`: generated from the timestamp of the Raft log entry, so that all replicas get the same id.
    Auto,
    /// `ms-*`: the next sequence number in this millisecond.
    AutoSequence(u64),
    Explicit(StreamId),
}

impl NewId {
    fn parse(argument: &[u8]) -> Result<NewId, Error> {
        if argument == b"*" {
            return Ok(NewId::Auto);
        }
        match argument.strip_suffix(b"-*") {
            Some(ms) if !ms.contains(&b'-') => Ok(NewId::AutoSequence(ids::parse(ms, 0)?.ms)),
            _ => Ok(NewId::Explicit(ids::parse(argument, 0)?)),
        }
    }

    /// Resolves the id for a stream whose last id is `last`.
    fn resolve(self, last: StreamId, now_ms: u64) -> Result<StreamId, Error> {
        let first_of = |ms| StreamId { ms, seq: 0 };
        let id = match self {
            NewId::Auto if now_ms > last.ms => Some(first_of(now_ms)),
            NewId::Auto => last.next(),
            NewId::AutoSequence(ms) if ms == last.ms => last.next().filter(|next| next.ms == ms),
            NewId::AutoSequence(ms) => Some(first_of(ms)),
            NewId::Explicit(id) => Some(id),
        };
        id.filter(|id| *id > last).ok_or(Error::from_static(
            "ERR The ID specified in XADD is equal or smaller than the target stream top item",
        ))
    }
}

/// Which forms of the `XADD` and `XTRIM` options are accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Syntax {
    /// The options of Redis 7.2, which apply at cluster version 1 (the initial feature level).
    ClusterVersion1,
    /// The syntax that Redis 8.8 accepts from clients.
    Client,
    /// The syntax accepted from the Redis primary named in `REPLICAOF`. It adds the forms that Redis sends only to its
    /// replicas: `IDMP` with an explicit id, and `LIMIT` on an approximate trim that was rewritten as exact.
    FromRedisPrimary,
}

impl Syntax {
    pub fn from_context(context: &Context<'_>) -> Syntax {
        match (
            context.supports(Feature::ExtendedCommands),
            context.is_from_source(),
        ) {
            (false, _) => Syntax::ClusterVersion1,
            (true, false) => Syntax::Client,
            (true, true) => Syntax::FromRedisPrimary,
        }
    }
}

/// The arguments of `XADD` between the key and the fields:
/// `[NOMKSTREAM] [KEEPREF|DELREF|ACKED] [IDMPAUTO pid|IDMP pid iid] [MAXLEN|MINID [=|~] threshold [LIMIT count]] id`.
/// `XTRIM` accepts only the trimming options.
pub(super) struct AddOrTrimOptions<'a> {
    /// `NOMKSTREAM`: do not create a missing stream.
    pub must_exist: bool,
    pub trim: Option<TrimOptions>,
    /// `IDMP` or `IDMPAUTO`: the producer id (pid) and idempotent id (iid) by which duplicates are detected.
    pub dedup_key: Option<IdempotencyKey<'a>>,
    /// The new entry's id. `None` for `XTRIM`, or if the arguments end before the id.
    pub id: Option<NewId>,
    /// The argument index of the first field.
    pub fields_start: usize,
}

impl<'a> AddOrTrimOptions<'a> {
    pub fn parse(
        args: Args<'a>,
        is_add: bool,
        syntax: Syntax,
        limits: &EncodingLimits,
    ) -> Result<AddOrTrimOptions<'a>, Error> {
        let (mut must_exist, mut threshold, mut is_approximate) = (false, None, false);
        let (mut limit, mut id, mut references, mut dedup_key) = (None, None, None, None);
        let is_v2 = syntax != Syntax::ClusterVersion1;
        let mut arg_index = 2;
        while arg_index < args.len() && id.is_none() {
            let value = args.try_get(arg_index + 1);
            let by_length = args.is(arg_index, "maxlen");
            if value.is_some() && (by_length || args.is(arg_index, "minid")) {
                if threshold.is_some() {
                    return Err(Error::from_static(
                        "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
                    ));
                }
                // If `=` or `~` is the last argument, it is parsed as the threshold, not as an operator.
                let operator = value.filter(|operator| {
                    arg_index + 2 < args.len() && matches!(operator, [b'=' | b'~'])
                });
                is_approximate = operator.is_some_and(|operator| operator == b"~");
                arg_index += 1 + usize::from(operator.is_some());
                threshold = Some(parse_threshold(args.get(arg_index), by_length)?);
            } else if let Some(value) = value.filter(|_| args.is(arg_index, "limit")) {
                limit = Some(parse_non_negative(
                    value,
                    "ERR The LIMIT argument must be >= 0.",
                )?);
                arg_index += 1;
            } else if is_v2
                && references.is_none()
                && let Some(parsed) = delete::parse_reference_policy(args, arg_index)
            {
                references = Some(parsed);
            } else if is_v2
                && is_add
                && let Some(parsed) = IdempotencyKey::parse_at(args, arg_index)
            {
                if dedup_key.replace(parsed).is_some() {
                    return Err(Error::from_static(
                        "ERR syntax error, IDMP/IDMPAUTO specified multiple times",
                    ));
                }
                parsed.validate()?;
                arg_index += parsed.argument_count();
            } else if is_add && args.is(arg_index, "nomkstream") {
                must_exist = true;
            } else if is_add {
                id = Some(NewId::parse(args.get(arg_index))?);
            } else {
                return Err(Error::SYNTAX);
            }
            arg_index += 1;
        }
        let is_explicit = matches!(id, Some(NewId::AutoSequence(_) | NewId::Explicit(_)));
        if dedup_key.is_some() && is_explicit && syntax == Syntax::Client {
            return Err(Error::from_static(
                "ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs",
            ));
        }
        if threshold.is_none() && limit.is_some_and(|limit| limit > 0) {
            return Err(Error::from_static(
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
            ));
        }
        if threshold.is_none() && is_v2 && !is_add {
            return Err(Error::from_static(
                "ERR syntax error, XTRIM must be called with a trimming strategy",
            ));
        }
        let limit = trim_limit(limit, is_approximate, syntax, limits)?;
        let trim = |threshold| TrimOptions {
            threshold,
            is_approximate,
            limit,
            references: references.unwrap_or(ReferencePolicy::Keep),
        };
        Ok(AddOrTrimOptions {
            must_exist,
            trim: threshold.map(trim),
            dedup_key,
            id,
            fields_start: arg_index,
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
        Some(_) if !is_approximate && syntax == Syntax::FromRedisPrimary => Ok(usize::MAX),
        Some(_) if !is_approximate => Err(Error::from_static(
            "ERR syntax error, LIMIT cannot be used without the special ~ option",
        )),
        None if is_approximate => Ok(default_trim_limit(limits)),
        None | Some(0) => Ok(usize::MAX),
        Some(limit) => Ok(limit),
    }
}

fn parse_threshold(argument: &[u8], by_length: bool) -> Result<TrimThreshold, Error> {
    match by_length {
        true => parse_non_negative(argument, "ERR The MAXLEN argument must be >= 0.")
            .map(TrimThreshold::MaxLen),
        false => ids::parse(argument, 0).map(TrimThreshold::MinId),
    }
}

fn parse_non_negative(argument: &[u8], error_message: &'static str) -> Result<usize, Error> {
    usize::try_from(parse_integer(argument)?).map_err(|_| Error::from_static(error_message))
}

/// The default `LIMIT` of an approximate trim, as in Redis.
fn default_trim_limit(limits: &EncodingLimits) -> usize {
    // The limit is a multiple of the entries per stream block. If that setting is 0 (unlimited), use its default.
    let entries = match limits.stream_node_entries_max {
        0 => EncodingLimits::default().stream_node_entries_max,
        entries => entries,
    };
    entries
        .saturating_mul(STREAM_TRIM_BLOCKS_MAX)
        .min(STREAM_TRIM_ENTRIES_MAX)
}

pub(super) fn xadd<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let limits = context.catalog.encodings();
    let syntax = Syntax::from_context(context);
    let AddOrTrimOptions {
        must_exist,
        trim,
        dedup_key,
        id,
        fields_start,
    } = AddOrTrimOptions::parse(args, true, syntax, limits)?;
    let words = args.len().saturating_sub(fields_start);
    let Some(id) = id.filter(|_| words > 0 && words.is_multiple_of(2)) else {
        return Err(Error::arity("xadd"));
    };
    if matches!(id, NewId::Explicit(StreamId::MIN)) {
        return Err(Error::from_static(
            "ERR The ID specified in XADD must be greater than 0-0",
        ));
    }
    let key = args.get(1);
    let last = match context.peek::<Stream>(key)? {
        Some(stream) => stream.last_id(),
        None if must_exist => return Ok(Reply::Null),
        None => StreamId::MIN,
    };
    let dedup_key =
        dedup_key.map(|dedup_key| (dedup_key.producer, dedup_key.iid(args, fields_start)));
    // The Redis primary named in `REPLICAOF` has already deduplicated the message, using its own clock. It sends an
    // explicit id for a new entry, and `*` for a duplicate.
    if let (Some((producer, iid)), NewId::Auto) = (&dedup_key, id) {
        match idempotency::find_and_count_duplicate(context, key, producer, iid)? {
            Some(original) => return Ok(ids::to_reply(original)),
            None if syntax == Syntax::FromRedisPrimary => return Ok(Reply::Null),
            None => {}
        }
    }
    if last == StreamId::MAX {
        return Err(Error::from_static(
            "ERR The stream has exhausted the last possible ID, unable to add more items",
        ));
    }
    let now_ms = context.now_ms;
    let id = id.resolve(last, now_ms)?;
    if args.skip(fields_start).total_len() > STREAM_ENTRY_BYTES_MAX {
        return Err(Error::from_static(
            "ERR Elements are too large to be stored",
        ));
    }
    let mut stream = context.change_or_create(key, || Stream::new(limits))?;
    let fields = (fields_start..args.len()).step_by(2);
    let fields = fields.map(|arg_index| (args.get(arg_index), args.get(arg_index + 1)));
    stream.append(id, fields, limits);
    stream.expire_idempotent_messages(now_ms);
    if let Some((producer, iid)) = &dedup_key {
        stream.idempotency_mut().record(producer, iid, id);
    }
    let trimmed = trim.map_or(0, |trim| {
        let plan = stream.plan_trim(&trim);
        stream.trim(plan)
    });
    drop(stream);
    if trimmed > 0 {
        context.write_handle().record_secondary_event(key, "xtrim");
    }
    Ok(ids::to_reply(id))
}

pub(super) fn xtrim<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let options = AddOrTrimOptions::parse(
        args,
        false,
        Syntax::from_context(context),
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
    let mut stream = entry.change_value::<Stream>().ok_or(Error::WRONG_TYPE)?;
    Ok(Reply::count(stream.trim(plan)))
}
