//! `XCLAIM` and `XAUTOCLAIM`: reassigning pending entries to another consumer.

use crate::catalog::version;
use crate::command::context::Context;
use crate::command::families::argument::at_least;
use crate::command::spec::Outcome;
use crate::data::value::{Claim, Claimed, Stream, StreamId};
use crate::net::resp::{Args, Error, Reply, parse_int};

use super::{CONSUMER_CREATED, ids, rules};

/// `XAUTOCLAIM` examines at most `COUNT` times this many pending entries.
const SCAN_FACTOR: usize = 10;

/// The default `COUNT` of `XAUTOCLAIM`.
const COUNT: usize = 100;

/// The highest `COUNT`, as in Redis.
const COUNT_MAX: usize = i64::MAX as usize / size_of::<StreamId>();

/// Parses an integer argument; `what` names it in the error.
fn number(argument: &[u8], what: &str) -> Result<i64, Error> {
    parse_int(argument).ok_or_else(|| Error::new(format!("ERR Invalid {what}")))
}

/// Checks that the group exists.
fn check_group(context: &Context<'_>, args: Args<'_>) -> Result<(), Error> {
    let stream = context.read::<Stream>(args.get(1))?;
    let group = stream.and_then(|stream| stream.group(args.get(2)));
    match group {
        Some(_) => Ok(()),
        None => Err(ids::no_group(args.get(1), args.get(2))),
    }
}

/// Creates the claiming consumer if needed, then runs `act` on the stream.
fn with_consumer<R>(
    context: &mut Context<'_>,
    key: &[u8],
    claim: &Claim<'_>,
    act: impl FnOnce(&mut Stream) -> R,
) -> Result<Option<R>, Error> {
    let Some(mut stream) = context.change::<Stream>(key)? else {
        return Ok(None);
    };
    let is_new_consumer = stream.change_group(claim.group, |group| {
        group.touch_consumer(claim.consumer, claim.now_ms)
    });
    let result = act(&mut stream);
    drop(stream);
    if is_new_consumer == Some(true) {
        context
            .write_handle()
            .record_secondary(key, CONSUMER_CREATED);
    }
    Ok(Some(result))
}

/// The reply for claimed entries: full entries, or only ids.
fn entries<'k>(
    context: &'k Context<'_>,
    key: &[u8],
    ids: Vec<StreamId>,
    only_ids: bool,
) -> Result<Reply<'k>, Error> {
    let stream = context.peek::<Stream>(key)?.filter(|_| !only_ids);
    let replies = ids.into_iter().filter_map(|id| match stream {
        Some(stream) => stream.range(id, id).next().map(ids::entry),
        None => Some(ids::reply(id)),
    });
    Ok(Reply::Array(replies.collect()))
}

/// The options after the ids of an `XCLAIM`.
#[derive(Default)]
struct Options {
    delivered_ms: Option<i64>,
    deliveries: Option<i64>,
    force: bool,
    only_ids: bool,
    last_id: StreamId,
}

impl Options {
    fn parse(args: Args<'_>, mut at: usize, now_ms: u64) -> Result<Options, Error> {
        let mut options = Options::default();
        while at < args.len() {
            let value = args.at(at + 1);
            let with_value = |word: &str| value.filter(|_| args.is(at, word));
            if args.is(at, "force") {
                options.force = true;
            } else if args.is(at, "justid") {
                options.only_ids = true;
            } else if let Some(value) = with_value("idle") {
                let idle_ms = number(value, "IDLE option argument for XCLAIM")?;
                options.delivered_ms = Some((now_ms as i64).saturating_sub(idle_ms));
                at += 1;
            } else if let Some(value) = with_value("time") {
                options.delivered_ms = Some(number(value, "TIME option argument for XCLAIM")?);
                at += 1;
            } else if let Some(value) = with_value("retrycount") {
                options.deliveries = Some(number(value, "RETRYCOUNT option argument for XCLAIM")?);
                at += 1;
            } else if let Some(value) = with_value("lastid") {
                options.last_id = ids::parse(value, 0)?;
                at += 1;
            } else {
                return Err(Error::new(format!(
                    "ERR Unrecognized XCLAIM option '{}'",
                    args.get(at).escape_ascii()
                )));
            }
            at += 1;
        }
        Ok(options)
    }
}

/// `XCLAIM key group consumer min-idle-time id .. [IDLE ms] [TIME unix-ms] [RETRYCOUNT count] [FORCE] [JUSTID]
/// [LASTID id]`
pub(super) fn xclaim<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (key, now_ms) = (args.get(1), context.now_ms);
    check_group(context, args)?;
    let idle_ms_min = number(args.get(4), "min-idle-time argument for XCLAIM")?;
    // The options start at the first argument that is not an id.
    let given = args.iter_from(5).map_while(|id| ids::parse(id, 0).ok());
    let given: Vec<StreamId> = given.collect();
    let options = Options::parse(args, 5 + given.len(), now_ms)?;
    // As in Redis, a negative or future time means now.
    let delivered_ms = options.delivered_ms.and_then(|ms| u64::try_from(ms).ok());
    let delivered_ms = delivered_ms.filter(|ms| *ms <= now_ms);
    let deliveries = options
        .deliveries
        .and_then(|count| u64::try_from(count).ok());
    let claim = Claim {
        group: args.get(2),
        consumer: args.get(3),
        now_ms,
        idle_ms_min: u64::try_from(idle_ms_min).unwrap_or(0),
        delivered_ms: delivered_ms.unwrap_or(now_ms),
        deliveries,
        counts_delivery: !options.only_ids,
        force: options.force,
        rules: rules(context),
    };
    // The form in which Redis replicates `XREADGROUP`.
    let is_read = context.is_from_source()
        && context.since(version::SECOND)
        && options.force
        && given == [options.last_id];
    let claimed = with_consumer(context, key, &claim, |stream| {
        if is_read {
            stream.count_replicated_read(claim.group, options.last_id);
        }
        stream.change_group(claim.group, |group| {
            group.last_id = group.last_id.max(options.last_id);
        });
        let claimed = given.into_iter();
        let claimed = claimed.filter(|id| stream.claim(*id, &claim) == Claimed::Yes);
        claimed.collect::<Vec<StreamId>>()
    })?;
    entries(context, key, claimed.unwrap_or_default(), options.only_ids)
}

/// The result of an `XAUTOCLAIM`.
#[derive(Default)]
struct AutoClaimResult {
    claimed: Vec<StreamId>,
    /// Deleted entries that were dropped from the pending list.
    deleted: Vec<StreamId>,
    /// The cursor for the next call; `0-0` at the end.
    next: StreamId,
}

/// Claims up to `count` pending entries from an id on.
fn auto_claim(
    stream: &mut Stream,
    claim: &Claim<'_>,
    from: StreamId,
    count: usize,
) -> AutoClaimResult {
    let next_of = |stream: &Stream, from: StreamId| {
        let mut pending = stream.group(claim.group)?.pending_from(from);
        pending.next().map(|pending| pending.id)
    };
    let mut outcome = AutoClaimResult::default();
    let mut next = next_of(stream, from);
    for _ in 0..count.saturating_mul(SCAN_FACTOR) {
        let Some(id) = next.filter(|_| outcome.claimed.len() + outcome.deleted.len() < count)
        else {
            break;
        };
        match stream.claim(id, claim) {
            Claimed::Yes => outcome.claimed.push(id),
            Claimed::Deleted => outcome.deleted.push(id),
            Claimed::No => {}
        }
        next = id.next().and_then(|from| next_of(stream, from));
    }
    outcome.next = next.unwrap_or_default();
    outcome
}

/// `XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]`
pub(super) fn xautoclaim<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (key, now_ms) = (args.get(1), context.now_ms);
    let has_group = check_group(context, args);
    let idle_ms_min = number(args.get(4), "min-idle-time argument for XAUTOCLAIM")?;
    let from = ids::start(args.get(5))?;
    let (mut count, mut only_ids, mut at) = (COUNT, false, 6);
    while at < args.len() {
        if let Some(value) = args.at(at + 1).filter(|_| args.is(at, "count")) {
            let text = "ERR COUNT must be > 0";
            count = at_least(1, value, text)?;
            if count > COUNT_MAX {
                return Err(Error::fixed(text));
            }
            at += 1;
        } else if args.is(at, "justid") {
            only_ids = true;
        } else {
            return Err(Error::SYNTAX);
        }
        at += 1;
    }
    has_group?;
    let claim = Claim {
        group: args.get(2),
        consumer: args.get(3),
        now_ms,
        idle_ms_min: u64::try_from(idle_ms_min).unwrap_or(0),
        delivered_ms: now_ms,
        deliveries: None,
        counts_delivery: !only_ids,
        force: false,
        rules: rules(context),
    };
    let outcome = with_consumer(context, key, &claim, |stream| {
        auto_claim(stream, &claim, from, count)
    })?;
    let AutoClaimResult {
        claimed,
        deleted,
        next,
    } = outcome.unwrap_or_default();
    let deleted = deleted.into_iter().map(ids::reply).collect();
    Ok(Reply::Array(vec![
        ids::reply(next),
        entries(context, key, claimed, only_ids)?,
        Reply::Array(deleted),
    ]))
}
