//! `XREADGROUP`: delivers new entries to a consumer of a consumer group, or rereads that consumer's pending entries.
//!
//! With `BLOCK`, a request that finds no new entries blocks its client; see `command/blocking.rs`. The blocked clients
//! (waiters) of a consumer group share one wait queue, and each entry goes to one of them.

use crate::command::blocking::{BlockingSpec, ConsumerGroupWakeups};
use crate::command::context::Context;
use crate::command::spec::Outcome;
use crate::data::value::{
    ClaimParameters, ConsumerGroup, PendingEntry, Stream, StreamId, StreamRules, ValueRef,
};
use crate::net::resp::{Args, Error, Reply};

use super::request::{GroupConsumer, ReadRequest, streams_reply};
use super::{CONSUMER_CREATED_EVENT, ids, rules};

/// The most blocked clients of one consumer group whose requests are retried at once when entries arrive. The others
/// are retried afterwards.
const RETRIED_WAITERS_MAX: usize = 16;

/// The entries that a consumer gets from one stream.
enum DeliveredEntries {
    /// A range of entries that the group has not delivered before, given by its first and last id.
    New(StreamId, StreamId),
    /// Entries already pending for this consumer.
    History(Vec<StreamId>),
    /// With `CLAIM`: the idle entries claimed from any consumer, in their state before the claim, and the range of new
    /// entries that follows them.
    Claimed(Vec<PendingEntry>, Option<(StreamId, StreamId)>),
}

pub(super) const BLOCKING_SPEC: BlockingSpec = BlockingSpec {
    timeout_ms: |args| ReadRequest::parse(args, true, 0).ok()?.timeout_ms,
    validate: |args, now_ms| {
        let request = ReadRequest::parse(args, true, now_ms)?;
        request
            .keys_with_id_indexes(args)
            .try_for_each(|(_, index)| match args.get(index) {
                b">" => Ok(()),
                id @ (b"$" | b"+") => Err(unsupported_id_error(id)),
                id => ids::parse(id, 0).map(drop),
            })
    },
    key_count: usize::MAX,
    max_waiters_to_unblock: |value, queue| match value {
        Some(ValueRef::Stream(stream)) => match stream.group(queue.get(1..).unwrap_or_default()) {
            Some(group) => group.last_id.next().map_or(0, |next| {
                let new = stream.range(next, StreamId::MAX);
                new.take(RETRIED_WAITERS_MAX).count()
            }),
            None => usize::MAX,
        },
        // Wake all waiters, which then get the error for a deleted stream.
        _ => usize::MAX,
    },
    queue_name: |args| {
        let request = ReadRequest::parse(args, true, 0).ok();
        let reader = request.and_then(|request| request.reader);
        // The `>` prefix keeps the queue of a group with an empty name distinct from the queue of `XREAD`, whose name
        // is empty.
        [&b">"[..], reader.map_or(&[], |reader| reader.group)].concat()
    },
    writes_when_empty: true,
    retry_args: None,
    consumer_group_wakeups: Some(ConsumerGroupWakeups {
        error: |value, key, queue| group_for_queue(value, key, queue).err(),
        retry_at_ms: earliest_claim_time_ms,
        min_idle_ms: |args| ReadRequest::parse(args, true, 0).ok()?.claim_idle_ms,
        pending_since_ms: |value, queue| {
            group_for_queue(value, b"", queue)
                .ok()?
                .min_delivery_time_ms()
        },
    }),
};

/// The consumer group that a wait queue belongs to. If `value` is not a stream with that group, returns the error for
/// the queue's waiters.
fn group_for_queue<'v>(
    value: Option<ValueRef<'v>>,
    key: &[u8],
    queue: &[u8],
) -> Result<&'v ConsumerGroup, Error> {
    let name = queue.get(1..).unwrap_or_default();
    match value {
        Some(ValueRef::Stream(stream)) => {
            stream.group(name).ok_or_else(|| no_group_error(key, name))
        }
        Some(_) => Err(Error::WRONG_TYPE),
        None => Err(no_group_error(key, name)),
    }
}

fn no_group_error(key: &[u8], group: &[u8]) -> Error {
    let (key, group) = (key.escape_ascii(), group.escape_ascii());
    Error::new(format!(
        "NOGROUP No such key '{key}' or consumer group '{group}' in XREADGROUP with GROUP option"
    ))
}

/// The error for the ids `$` and `+`, which `XREADGROUP` does not accept.
fn unsupported_id_error(id: &[u8]) -> Error {
    let id = id.escape_ascii();
    Error::new(format!(
        "ERR The {id} ID is meaningless in the context of XREADGROUP: you want to read the history of \
         this consumer by specifying a proper ID, or use the > ID to get new messages. The {id} ID would \
         just return an empty result set."
    ))
}

/// The earliest time, in Unix ms, at which a pending entry may have been idle long enough for this request's `CLAIM`.
fn earliest_claim_time_ms(context: &Context<'_>, args: Args<'_>) -> Option<u64> {
    let request = ReadRequest::parse(args, true, context.now_ms).ok()?;
    let (reader, idle_ms) = (request.reader?, request.claim_idle_ms?);
    let since = request
        .keys_with_id_indexes(args)
        .filter_map(|(key, id_index)| {
            let stream = context.peek::<Stream>(key).ok()??;
            let group = stream.group(reader.group)?;
            group
                .min_delivery_time_ms()
                .filter(|_| args.get(id_index) == b">")
        });
    Some(since.min()?.saturating_add(idle_ms))
}

pub(super) fn xreadgroup<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let request = ReadRequest::parse(args, true, context.now_ms)?;
    let reader = request.reader.ok_or(Error::SYNTAX)?;
    // Validate all streams before changing any. `None` stands for `>`: new entries.
    let mut after = Vec::with_capacity(request.key_count);
    for (key, id_index) in request.keys_with_id_indexes(args) {
        let stream = context.read::<Stream>(key)?;
        if stream
            .and_then(|stream| stream.group(reader.group))
            .is_none()
        {
            return Err(no_group_error(key, reader.group));
        }
        after.push(match args.get(id_index) {
            b">" => None,
            id @ b"$" => return Err(unsupported_id_error(id)),
            id @ b"+" if rules(context) == StreamRules::V2 => return Err(unsupported_id_error(id)),
            id => Some(ids::parse(id, 0)?),
        });
    }
    let mut delivered = Vec::new();
    for ((key, _), after) in request.keys_with_id_indexes(args).zip(after) {
        let entries = deliver_entries(context, key, &request, after)?;
        delivered.extend(entries.map(|entries| (key, entries)));
    }
    let context = &*context;
    let mut found = Vec::with_capacity(delivered.len());
    for (key, delivered) in delivered {
        let Some(stream) = context.read::<Stream>(key)? else {
            continue;
        };
        let entries = match delivered {
            DeliveredEntries::New(first, last) => {
                stream.range(first, last).map(ids::entry_reply).collect()
            }
            DeliveredEntries::History(ids) => ids
                .into_iter()
                .map(|id| pending_entry_reply(stream, id))
                .collect(),
            DeliveredEntries::Claimed(pending, new) => {
                replies_with_claim_info(stream, pending, new, context.now_ms)
            }
        };
        found.push((key.to_vec(), Reply::Array(entries)));
    }
    Ok(streams_reply(found, context.resp3))
}

/// Delivers the consumer's pending entries after the id `after`, or new entries if `after` is `None`. Returns `None` if
/// there are no new entries.
fn deliver_entries(
    context: &mut Context<'_>,
    key: &[u8],
    request: &ReadRequest<'_>,
    after: Option<StreamId>,
) -> Result<Option<DeliveredEntries>, Error> {
    let reader = request.reader.ok_or(Error::SYNTAX)?;
    let (now_ms, name, count) = (context.now_ms, reader.group, request.count);
    let rules = rules(context);
    let Some(mut stream) = context.change::<Stream>(key)? else {
        return Ok(None);
    };
    let is_new_consumer =
        stream.update_group(name, |group| group.touch_consumer(reader.consumer, now_ms));
    let delivered = match (after, request.claim_idle_ms) {
        (None, None) => stream
            .deliver(
                name,
                reader.consumer,
                count,
                reader.needs_ack,
                now_ms,
                rules,
            )
            .map(|(first, last)| DeliveredEntries::New(first, last)),
        (None, Some(idle_ms_min)) => {
            let claim = ClaimParameters {
                group: name,
                consumer: reader.consumer,
                now_ms,
                idle_ms_min,
                delivered_ms: now_ms,
                delivery_count: None,
                increments_delivery_count: true,
                force: false,
                rules,
            };
            let claimed = stream.claim_oldest(&claim, count);
            let count = count - claimed.len();
            let new = stream.deliver(
                name,
                reader.consumer,
                count,
                reader.needs_ack,
                now_ms,
                rules,
            );
            let is_empty = claimed.is_empty() && new.is_none();
            (!is_empty).then_some(DeliveredEntries::Claimed(claimed, new))
        }
        (Some(after), _) => {
            let ids = consumer_pending_ids(&stream, reader, after, count);
            // Update the delivery count and time only of entries that are still in the stream.
            let existing = ids.iter().copied().filter(|id| stream.contains(*id));
            let existing: Vec<StreamId> = existing.collect();
            stream.update_group(name, |group| {
                existing
                    .into_iter()
                    .for_each(|id| group.redeliver(id, now_ms, rules));
            });
            Some(DeliveredEntries::History(ids))
        }
    };
    drop(stream);
    if is_new_consumer == Some(true) {
        context
            .write_handle()
            .record_secondary_event(key, CONSUMER_CREATED_EVENT);
    }
    Ok(delivered)
}

fn consumer_pending_ids(
    stream: &Stream,
    reader: GroupConsumer<'_>,
    after: StreamId,
    count: usize,
) -> Vec<StreamId> {
    let pending = || {
        let group = stream.group(reader.group)?;
        let pending = group.pending_of_consumer(group.consumer(reader.consumer)?, after.next()?);
        Some(pending.take(count).map(|pending| pending.id).collect())
    };
    pending().unwrap_or_default()
}

/// The entries in the reply of `XREADGROUP .. CLAIM`. Each has its idle time and its delivery count before the claim;
/// both are 0 for new entries.
fn replies_with_claim_info(
    stream: &Stream,
    pending: Vec<PendingEntry>,
    new: Option<(StreamId, StreamId)>,
    now_ms: u64,
) -> Vec<Reply<'_>> {
    let before = pending.into_iter().filter_map(|pending| {
        let entry = stream.range(pending.id, pending.id).next()?;
        let idle_ms = now_ms.saturating_sub(pending.delivered_ms);
        Some((entry, idle_ms as i64, pending.delivery_count as i64))
    });
    let new = new.into_iter();
    let new = new.flat_map(|(first, last)| stream.range(first, last));
    let all = before.chain(new.map(|entry| (entry, 0, 0)));
    let replies = all.map(|(entry, idle_ms, deliveries)| {
        let mut parts = ids::entry_reply_elements(entry).to_vec();
        parts.extend([Reply::Int(idle_ms), Reply::Int(deliveries)]);
        Reply::Array(parts)
    });
    replies.collect()
}

/// The reply for a pending entry. A deleted entry has only its id.
fn pending_entry_reply(stream: &Stream, id: StreamId) -> Reply<'_> {
    let deleted = || Reply::Array(vec![ids::to_reply(id), Reply::NullArray]);
    let found = stream.range(id, id).next();
    found.map_or_else(deleted, ids::entry_reply)
}
