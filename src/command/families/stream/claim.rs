//! `XCLAIM` and `XAUTOCLAIM`: reassigning pending entries to another consumer.

use crate::catalog::Feature;
use crate::command::context::Context;
use crate::command::families::argument::parse_at_least;
use crate::command::spec::Outcome;
use crate::data::value::{ClaimParameters, ClaimResult, Stream, StreamId};
use crate::net::resp::{Args, Error, Reply, parse_int};

use super::{CONSUMER_CREATED_EVENT, ids, rules};

/// `XAUTOCLAIM` examines at most `COUNT` times this many pending entries.
const XAUTOCLAIM_SCAN_FACTOR: usize = 10;

/// The default `COUNT` of `XAUTOCLAIM`.
const DEFAULT_COUNT: usize = 100;

/// The highest `COUNT` that `XAUTOCLAIM` accepts, as in Redis.
const COUNT_MAX: usize = i64::MAX as usize / size_of::<StreamId>();

/// Parses an integer argument; `description` names it in the error.
fn parse_integer_arg(argument: &[u8], description: &str) -> Result<i64, Error> {
    parse_int(argument).ok_or_else(|| Error::new(format!("ERR Invalid {description}")))
}

/// Checks that the stream at argument 1 exists and has the consumer group named by argument 2.
fn check_group_exists(context: &Context<'_>, args: Args<'_>) -> Result<(), Error> {
    let stream = context.read::<Stream>(args.get(1))?;
    let group = stream.and_then(|stream| stream.group(args.get(2)));
    match group {
        Some(_) => Ok(()),
        None => Err(ids::no_key_or_group_error(args.get(1), args.get(2))),
    }
}

/// Creates the claiming consumer if needed, then runs `action` on the stream.
fn with_consumer<R>(
    context: &mut Context<'_>,
    key: &[u8],
    claim: &ClaimParameters<'_>,
    action: impl FnOnce(&mut Stream) -> R,
) -> Result<Option<R>, Error> {
    let Some(mut stream) = context.change::<Stream>(key)? else {
        return Ok(None);
    };
    let is_new_consumer = stream.update_group(claim.group, |group| {
        group.touch_consumer(claim.consumer, claim.now_ms)
    });
    let result = action(&mut stream);
    drop(stream);
    if is_new_consumer == Some(true) {
        context
            .write_handle()
            .record_secondary_event(key, CONSUMER_CREATED_EVENT);
    }
    Ok(Some(result))
}

/// The reply for claimed entries: full entries, or only ids.
fn claimed_entries_reply<'k>(
    context: &'k Context<'_>,
    key: &[u8],
    ids: Vec<StreamId>,
    only_ids: bool,
) -> Result<Reply<'k>, Error> {
    let stream = context.peek::<Stream>(key)?.filter(|_| !only_ids);
    let replies = ids.into_iter().filter_map(|id| match stream {
        Some(stream) => stream.range(id, id).next().map(ids::entry_reply),
        None => Some(ids::to_reply(id)),
    });
    Ok(Reply::Array(replies.collect()))
}

/// The options after the ids of an `XCLAIM`.
#[derive(Default)]
struct XclaimOptions {
    delivered_ms: Option<i64>,
    delivery_count: Option<i64>,
    force: bool,
    only_ids: bool,
    last_id: StreamId,
}

impl XclaimOptions {
    fn parse(args: Args<'_>, mut arg_index: usize, now_ms: u64) -> Result<XclaimOptions, Error> {
        let mut options = XclaimOptions::default();
        while arg_index < args.len() {
            let value = args.try_get(arg_index + 1);
            let with_value = |word: &str| value.filter(|_| args.is(arg_index, word));
            if args.is(arg_index, "force") {
                options.force = true;
            } else if args.is(arg_index, "justid") {
                options.only_ids = true;
            } else if let Some(value) = with_value("idle") {
                let idle_ms = parse_integer_arg(value, "IDLE option argument for XCLAIM")?;
                options.delivered_ms = Some((now_ms as i64).saturating_sub(idle_ms));
                arg_index += 1;
            } else if let Some(value) = with_value("time") {
                options.delivered_ms =
                    Some(parse_integer_arg(value, "TIME option argument for XCLAIM")?);
                arg_index += 1;
            } else if let Some(value) = with_value("retrycount") {
                options.delivery_count = Some(parse_integer_arg(
                    value,
                    "RETRYCOUNT option argument for XCLAIM",
                )?);
                arg_index += 1;
            } else if let Some(value) = with_value("lastid") {
                options.last_id = ids::parse(value, 0)?;
                arg_index += 1;
            } else {
                return Err(Error::new(format!(
                    "ERR Unrecognized XCLAIM option '{}'",
                    args.get(arg_index).escape_ascii()
                )));
            }
            arg_index += 1;
        }
        Ok(options)
    }
}

/// `XCLAIM key group consumer min-idle-time id .. [IDLE ms] [TIME unix-ms] [RETRYCOUNT count] [FORCE] [JUSTID]
/// [LASTID id]`
pub(super) fn xclaim<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (key, now_ms) = (args.get(1), context.now_ms);
    check_group_exists(context, args)?;
    let idle_ms_min = parse_integer_arg(args.get(4), "min-idle-time argument for XCLAIM")?;
    // The options start at the first argument that is not an id.
    let requested_ids = args.iter_from(5).map_while(|id| ids::parse(id, 0).ok());
    let requested_ids: Vec<StreamId> = requested_ids.collect();
    let options = XclaimOptions::parse(args, 5 + requested_ids.len(), now_ms)?;
    // As in Redis, a delivery time that is negative or in the future is replaced by the current time.
    let delivered_ms = options.delivered_ms.and_then(|ms| u64::try_from(ms).ok());
    let delivered_ms = delivered_ms.filter(|ms| *ms <= now_ms);
    let delivery_count = options
        .delivery_count
        .and_then(|count| u64::try_from(count).ok());
    let claim = ClaimParameters {
        group: args.get(2),
        consumer: args.get(3),
        now_ms,
        idle_ms_min: u64::try_from(idle_ms_min).unwrap_or(0),
        delivered_ms: delivered_ms.unwrap_or(now_ms),
        delivery_count,
        increments_delivery_count: !options.only_ids,
        force: options.force,
        rules: rules(context),
    };
    // A Redis primary replicates `XREADGROUP` as an `XCLAIM` with `FORCE` and `LASTID`. Recognize that form, so that it
    // advances the group's `entries-read` counter.
    let is_replicated_read = context.is_from_source()
        && context.supports(Feature::SourceFidelity)
        && options.force
        && requested_ids == [options.last_id];
    let claimed = with_consumer(context, key, &claim, |stream| {
        if is_replicated_read {
            stream.advance_entries_read_like_redis_7(claim.group, options.last_id);
        }
        stream.update_group(claim.group, |group| {
            group.last_id = group.last_id.max(options.last_id);
        });
        let claimed = requested_ids.into_iter();
        let claimed = claimed.filter(|id| stream.claim(*id, &claim) == ClaimResult::Claimed);
        claimed.collect::<Vec<StreamId>>()
    })?;
    claimed_entries_reply(context, key, claimed.unwrap_or_default(), options.only_ids)
}

/// The result of an `XAUTOCLAIM`.
#[derive(Default)]
struct AutoClaimResult {
    claimed: Vec<StreamId>,
    /// The ids that were removed from the pending list because their entries are no longer in the stream.
    deleted: Vec<StreamId>,
    /// The `start` argument for the next `XAUTOCLAIM`; `0-0` if the scan reached the end of the pending list.
    next_cursor: StreamId,
}

/// Claims up to `count` pending entries, starting at the id `from`.
fn auto_claim(
    stream: &mut Stream,
    claim: &ClaimParameters<'_>,
    from: StreamId,
    count: usize,
) -> AutoClaimResult {
    let next_of = |stream: &Stream, from: StreamId| {
        let mut pending = stream.group(claim.group)?.pending_from_id(from);
        pending.next().map(|pending| pending.id)
    };
    let mut outcome = AutoClaimResult::default();
    let mut next = next_of(stream, from);
    for _ in 0..count.saturating_mul(XAUTOCLAIM_SCAN_FACTOR) {
        let Some(id) = next.filter(|_| outcome.claimed.len() + outcome.deleted.len() < count)
        else {
            break;
        };
        match stream.claim(id, claim) {
            ClaimResult::Claimed => outcome.claimed.push(id),
            ClaimResult::Deleted => outcome.deleted.push(id),
            ClaimResult::Skipped => {}
        }
        next = id.next().and_then(|from| next_of(stream, from));
    }
    outcome.next_cursor = next.unwrap_or_default();
    outcome
}

/// `XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]`
pub(super) fn xautoclaim<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (key, now_ms) = (args.get(1), context.now_ms);
    let has_group = check_group_exists(context, args);
    let idle_ms_min = parse_integer_arg(args.get(4), "min-idle-time argument for XAUTOCLAIM")?;
    let from = ids::parse_range_start(args.get(5))?;
    let (mut count, mut only_ids, mut arg_index) = (DEFAULT_COUNT, false, 6);
    while arg_index < args.len() {
        if let Some(value) = args
            .try_get(arg_index + 1)
            .filter(|_| args.is(arg_index, "count"))
        {
            let message = "ERR COUNT must be > 0";
            count = parse_at_least(1, value, message)?;
            if count > COUNT_MAX {
                return Err(Error::from_static(message));
            }
            arg_index += 1;
        } else if args.is(arg_index, "justid") {
            only_ids = true;
        } else {
            return Err(Error::SYNTAX);
        }
        arg_index += 1;
    }
    has_group?;
    let claim = ClaimParameters {
        group: args.get(2),
        consumer: args.get(3),
        now_ms,
        idle_ms_min: u64::try_from(idle_ms_min).unwrap_or(0),
        delivered_ms: now_ms,
        delivery_count: None,
        increments_delivery_count: !only_ids,
        force: false,
        rules: rules(context),
    };
    let outcome = with_consumer(context, key, &claim, |stream| {
        auto_claim(stream, &claim, from, count)
    })?;
    let AutoClaimResult {
        claimed,
        deleted,
        next_cursor,
    } = outcome.unwrap_or_default();
    let deleted = deleted.into_iter().map(ids::to_reply).collect();
    Ok(Reply::Array(vec![
        ids::to_reply(next_cursor),
        claimed_entries_reply(context, key, claimed, only_ids)?,
        Reply::Array(deleted),
    ]))
}
