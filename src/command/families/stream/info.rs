//! `XINFO`: describes a stream, its consumer groups and their consumers.
//!
//! The reply fields added in Redis 8.6 and 8.8 appear only if the stream uses those features. This server reports an
//! older Redis version, and clients written for that version may reject unknown fields.

use crate::command::context::Context;
use crate::command::families::argument::parse_integer;
use crate::command::spec::Outcome;
use crate::data::value::{
    Consumer, ConsumerGroup, IdempotencyState, PendingEntry, Stream, StreamId, StreamRules,
};
use crate::net::resp::{Args, Error, Reply};

use super::{ids, rules};

/// The default `COUNT` of `XINFO STREAM .. FULL`. It limits the stream entries and each list of pending entries.
const DEFAULT_COUNT: usize = 10;

/// `XINFO STREAM key [FULL [COUNT count]]`. Streams here store their entries in blocks, without a radix tree, so the
/// `radix-tree-*` fields are derived from the number of blocks.
pub(super) fn stream<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (rules, now_ms) = (rules(context), context.now_ms);
    let stream = context.read::<Stream>(args.get(2))?;
    let stream = stream.ok_or(Error::NO_SUCH_KEY)?;
    let count = match args.len() {
        3 => None,
        4 if args.is(3, "full") => Some(DEFAULT_COUNT),
        6 if args.is(3, "full") && args.is(4, "count") => {
            Some(usize::try_from(parse_integer(args.get(5))?).unwrap_or(DEFAULT_COUNT))
        }
        _ => return Err(ids::subcommand_syntax_error(args)),
    };
    let (first, last) = (stream.first(), stream.last());
    let first_id = first.map_or(StreamId::MIN, |first| first.id);
    let mut fields = vec![
        ("length", Reply::count(stream.len())),
        ("radix-tree-keys", Reply::count(stream.block_count())),
        ("radix-tree-nodes", Reply::count(stream.block_count() + 1)),
        ("last-generated-id", ids::to_reply(stream.last_id())),
        (
            "max-deleted-entry-id",
            ids::to_reply(stream.max_deleted_id()),
        ),
        ("entries-added", Reply::Int(stream.entries_added() as i64)),
        ("recorded-first-entry-id", ids::to_reply(first_id)),
    ];
    if let Some(idempotency) = stream.idempotency() {
        fields.extend(idempotency_fields(idempotency, now_ms));
    }
    match count {
        None => fields.extend([
            ("groups", Reply::count(stream.groups().len())),
            ("first-entry", first.map_or(Reply::Null, ids::entry_reply)),
            ("last-entry", last.map_or(Reply::Null, ids::entry_reply)),
        ]),
        Some(count) => {
            let count = if count == 0 { usize::MAX } else { count };
            let entries = stream.range(StreamId::MIN, StreamId::MAX).take(count);
            let groups = stream.groups();
            let groups =
                groups.map(|(name, group)| full_group_reply(stream, name, group, count, rules));
            fields.extend([
                (
                    "entries",
                    Reply::Array(entries.map(ids::entry_reply).collect()),
                ),
                ("groups", Reply::Array(groups.collect())),
            ]);
        }
    }
    Ok(map_reply(fields))
}

fn idempotency_fields(
    idempotency: &IdempotencyState,
    now_ms: u64,
) -> [(&'static str, Reply<'static>); 6] {
    let (window, (producers, messages)) =
        (idempotency.window(), idempotency.tracked_counts(now_ms));
    [
        ("idmp-duration", Reply::Int(window.duration_s.into())),
        ("idmp-maxsize", Reply::Int(window.messages_max.into())),
        ("pids-tracked", Reply::count(producers)),
        ("iids-tracked", Reply::count(messages)),
        ("iids-added", Reply::Int(idempotency.added_count as i64)),
        (
            "iids-duplicates",
            Reply::Int(idempotency.duplicate_count as i64),
        ),
    ]
}

pub(super) fn groups<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let rules = rules(context);
    let stream = context.read::<Stream>(args.get(2))?;
    let stream = stream.ok_or(Error::NO_SUCH_KEY)?;
    let groups = stream.groups().map(|(name, group)| {
        map_reply(vec![
            ("name", Reply::bulk(name)),
            ("consumers", Reply::count(group.consumer_count())),
            ("pending", Reply::count(group.pending_count())),
            ("last-delivered-id", ids::to_reply(group.last_id)),
            ("entries-read", count_or_null(group.entries_read)),
            ("lag", count_or_null(stream.lag(group, rules))),
        ])
    });
    Ok(Reply::Array(groups.collect()))
}

pub(super) fn consumers<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (context, now_ms) = (&*context, context.now_ms);
    let stream = context.read::<Stream>(args.get(2))?;
    let stream = stream.ok_or(Error::NO_SUCH_KEY)?;
    let group = stream.group(args.get(3));
    let group = group.ok_or_else(|| ids::no_group_error(args.get(2), args.get(3)))?;
    let since = |ms: u64| now_ms.saturating_sub(ms);
    let consumers = group.consumers().map(|consumer| {
        map_reply(vec![
            ("name", Reply::bulk(&consumer.name)),
            ("pending", Reply::count(consumer.pending_count())),
            ("idle", Reply::Int(since(consumer.seen_ms) as i64)),
            ("inactive", optional_ms_reply(consumer.active_ms.map(since))),
        ])
    });
    Ok(Reply::Array(consumers.collect()))
}

/// Describes a consumer group and its consumers for `XINFO STREAM .. FULL`, with up to `count` pending entries each.
fn full_group_reply<'k>(
    stream: &'k Stream,
    name: &'k [u8],
    group: &'k ConsumerGroup,
    count: usize,
    rules: StreamRules,
) -> Reply<'k> {
    let pending = group.pending_from_id(StreamId::MIN).take(count);
    let pending = pending.map(|entry| {
        let [id, delivered, deliveries] = pending_fields(entry);
        let consumer = Reply::bulk(group.pending_owner_name(entry));
        Reply::Array(vec![id, consumer, delivered, deliveries])
    });
    let consumers = group.consumers();
    let consumers = consumers.map(|consumer| full_consumer_reply(group, consumer, count));
    let mut fields = vec![
        ("name", Reply::bulk(name)),
        ("last-delivered-id", ids::to_reply(group.last_id)),
        ("entries-read", count_or_null(group.entries_read)),
        ("lag", count_or_null(stream.lag(group, rules))),
        ("pel-count", Reply::count(group.pending_count())),
    ];
    let released = group.released().len();
    fields.extend((released > 0).then(|| ("nacked-count", Reply::count(released))));
    fields.extend([
        ("pending", Reply::Array(pending.collect())),
        ("consumers", Reply::Array(consumers.collect())),
    ]);
    map_reply(fields)
}

fn full_consumer_reply<'k>(
    group: &'k ConsumerGroup,
    consumer: &'k Consumer,
    count: usize,
) -> Reply<'k> {
    let pending = group
        .pending_of_consumer(consumer, StreamId::MIN)
        .take(count);
    let pending = pending.map(|entry| Reply::Array(pending_fields(entry).into()));
    map_reply(vec![
        ("name", Reply::bulk(&consumer.name)),
        ("seen-time", Reply::Int(consumer.seen_ms as i64)),
        ("active-time", optional_ms_reply(consumer.active_ms)),
        ("pel-count", Reply::count(consumer.pending_count())),
        ("pending", Reply::Array(pending.collect())),
    ])
}

/// A pending entry's id, delivery time and delivery count.
fn pending_fields(pending: PendingEntry) -> [Reply<'static>; 3] {
    [
        ids::to_reply(pending.id),
        Reply::Int(pending.delivered_ms as i64),
        Reply::Int(pending.delivery_count as i64),
    ]
}

fn count_or_null(count: Option<u64>) -> Reply<'static> {
    count.map_or(Reply::Null, |count| Reply::Int(count as i64))
}

/// An integer reply with a time in ms, or -1 (meaning never) for `None`.
fn optional_ms_reply(ms: Option<u64>) -> Reply<'static> {
    Reply::Int(ms.map_or(-1, |ms| ms as i64))
}

fn map_reply<'k>(fields: Vec<(&'static str, Reply<'k>)>) -> Reply<'k> {
    let pairs = fields.into_iter();
    let pairs = pairs.flat_map(|(name, value)| [Reply::bulk(name.as_bytes()), value]);
    Reply::Map(pairs.collect())
}
