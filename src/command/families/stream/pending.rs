//! Pending entries: `XACK`, `XPENDING`.

use crate::command::context::Context;
use crate::command::families::argument::parse_integer;
use crate::command::spec::Outcome;
use crate::data::value::{ConsumerGroup, PendingEntry, Stream, StreamId};
use crate::net::resp::{Args, Error, Reply};

use super::ids;

pub(super) fn xack<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (key, name) = (args.get(1), args.get(2));
    let stream = context.read::<Stream>(key)?;
    let Some(group) = stream.and_then(|stream| stream.group(name)) else {
        return Ok(Reply::Int(0));
    };
    let ids = args.iter_from(3).map(|id| ids::parse(id, 0));
    let ids = ids.collect::<Result<Vec<StreamId>, Error>>()?;
    if !ids.iter().any(|id| group.pending_entry(*id).is_some()) {
        return Ok(Reply::Int(0));
    }
    let mut acknowledged = None;
    if let Some(mut stream) = context.change::<Stream>(key)? {
        acknowledged = stream.update_group(name, |group| {
            let ids = ids.into_iter().filter(|id| group.acknowledge(*id));
            ids.count()
        });
    }
    Ok(Reply::count(acknowledged.unwrap_or(0)))
}

/// The filter of `XPENDING`: `[IDLE min-idle-time] start end count [consumer]`.
struct PendingFilter<'a> {
    idle_ms_min: u64,
    from: StreamId,
    to: StreamId,
    count: usize,
    consumer: Option<&'a [u8]>,
}

impl<'a> PendingFilter<'a> {
    fn parse(args: Args<'a>) -> Result<PendingFilter<'a>, Error> {
        let (mut idle_ms_min, mut arg_index) = (0, 3);
        if args.is(3, "idle") {
            idle_ms_min = u64::try_from(parse_integer(args.get(4))?).unwrap_or(0);
            if args.len() < 8 {
                return Err(Error::SYNTAX);
            }
            arg_index = 5;
        }
        let count = usize::try_from(parse_integer(args.get(arg_index + 2))?).unwrap_or(0);
        let (from, to) = ids::parse_range(args.get(arg_index), args.get(arg_index + 1))?;
        Ok(PendingFilter {
            idle_ms_min,
            from,
            to,
            count,
            consumer: args.try_get(arg_index + 3),
        })
    }
}

/// `XPENDING key group [[IDLE min-idle-time] start end count [consumer]]`
pub(super) fn xpending<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let filter = match args.len() {
        3 => None,
        6..=9 => Some(PendingFilter::parse(args)?),
        _ => return Err(Error::SYNTAX),
    };
    let (context, now_ms) = (&*context, context.now_ms);
    let stream = context.read::<Stream>(args.get(1))?;
    let group = stream.and_then(|stream| stream.group(args.get(2)));
    let group = group.ok_or_else(|| ids::no_key_or_group_error(args.get(1), args.get(2)))?;
    let Some(filter) = filter else {
        return Ok(summary_reply(group));
    };
    let is_idle = |pending: &PendingEntry| pending.is_idle_for(filter.idle_ms_min, now_ms);
    let to_reply = |pending: PendingEntry| {
        let idle_ms = match pending.is_released() {
            true => -1,
            false => now_ms.saturating_sub(pending.delivered_ms) as i64,
        };
        Reply::Array(vec![
            ids::to_reply(pending.id),
            Reply::bulk(group.pending_owner_name(pending)),
            Reply::Int(idle_ms),
            Reply::Int(pending.delivery_count as i64),
        ])
    };
    let all: Box<dyn Iterator<Item = PendingEntry>> = match filter.consumer {
        None => Box::new(group.pending_from_id(filter.from)),
        Some(name) => match group.consumer(name) {
            Some(consumer) => Box::new(group.pending_of_consumer(consumer, filter.from)),
            None => return Ok(Reply::Array(Vec::new())),
        },
    };
    let within = all.take_while(|pending| pending.id <= filter.to);
    let selected = within.filter(is_idle).take(filter.count);
    Ok(Reply::Array(selected.map(to_reply).collect()))
}

/// The summary form of the `XPENDING` reply: the number of pending entries, their lowest and highest id, and the number
/// that each consumer holds.
fn summary_reply(group: &ConsumerGroup) -> Reply<'_> {
    let Some((first, last)) = group.pending_bounds() else {
        let empty_summary = vec![Reply::Int(0), Reply::Null, Reply::Null, Reply::NullArray];
        return Reply::Array(empty_summary);
    };
    let with_pending = group
        .consumers()
        .filter(|consumer| consumer.pending_count() > 0);
    let with_pending = with_pending.map(|consumer| {
        let pending = Reply::BulkInt(consumer.pending_count() as i64);
        Reply::Array(vec![Reply::bulk(&consumer.name), pending])
    });
    Reply::Array(vec![
        Reply::count(group.pending_count()),
        ids::to_reply(first),
        ids::to_reply(last),
        Reply::Array(with_pending.collect()),
    ])
}
