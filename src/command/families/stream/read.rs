//! `XREAD`: reads the entries after given ids, from several streams at once.
//!
//! With `BLOCK`, a request that finds no entries blocks its client; see `command/blocking.rs`.

use crate::catalog::Feature;
use crate::command::blocking::BlockingSpec;
use crate::command::context::Context;
use crate::command::spec::Outcome;
use crate::data::value::{Stream, StreamId, ValueRef};
use crate::net::resp::{Args, Error, Reply};

use super::ids;
use super::request::{ReadRequest, UNBALANCED_STREAMS_ERRORS, streams_reply};

/// How `XREAD` blocks. A non-empty stream may unblock all of its blocked clients, since reading removes nothing.
pub(super) const BLOCKING_SPEC: BlockingSpec = BlockingSpec {
    timeout_ms: |args| ReadRequest::parse(args, false, 0).ok()?.timeout_ms,
    validate: |args, now_ms| {
        let request = ReadRequest::parse(args, false, now_ms)?;
        request
            .keys_with_id_indexes(args)
            .try_for_each(|(_, index)| resolve_start_id(None, args.get(index)).map(drop))
    },
    key_count: usize::MAX,
    max_waiters_to_unblock: |value, _| match value {
        Some(ValueRef::Stream(stream)) if !stream.is_empty() => usize::MAX,
        _ => 0,
    },
    queue_name: |_| Vec::new(),
    writes_when_empty: false,
    retry_args: Some(retry_args),
    consumer_group_wakeups: None,
};

/// The arguments with which a blocked `XREAD` is retried. `$` and `+` are resolved to their current ids, so that the
/// retry misses no entry that is added in the meantime.
fn retry_args(context: &Context<'_>, args: Args<'_>) -> Vec<Vec<u8>> {
    let mut words: Vec<Vec<u8>> = args.iter_from(1).map(<[u8]>::to_vec).collect();
    let request = ReadRequest::parse(args, false, context.now_ms);
    for (key, id_index) in request
        .iter()
        .flat_map(|request| request.keys_with_id_indexes(args))
    {
        let stream = context.peek::<Stream>(key).ok().flatten();
        if let Ok(id) = resolve_start_id(stream, args.get(id_index)) {
            words[id_index - 1] = ids::to_bytes(id);
        }
    }
    words
}

/// Resolves the id after which to read: `$` is the stream's last id; `+`, as in newer Redis versions, is the id just
/// before its newest entry.
fn resolve_start_id(stream: Option<&Stream>, id: &[u8]) -> Result<StreamId, Error> {
    match id {
        b"$" => Ok(stream.map_or(StreamId::MIN, Stream::last_id)),
        b"+" => {
            let newest = stream.and_then(Stream::last);
            Ok(newest
                .and_then(|newest| newest.id.previous())
                .unwrap_or(StreamId::MIN))
        }
        b">" => Err(Error::from_static(
            "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> \
             <consumer> option.",
        )),
        id => ids::parse(id, 0),
    }
}

pub(super) fn xread<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let context = &*context;
    let request = ReadRequest::parse(args, false, context.now_ms).map_err(|error| {
        match error.0 == UNBALANCED_STREAMS_ERRORS[0] && context.supports(Feature::ExtendedCommands) {
            true => Error::from_static(
                "ERR Unbalanced 'xread' list of streams: for each stream key an ID, '+', or '$' must be \
                 specified.",
            ),
            false => error,
        }
    })?;
    let mut after_ids = Vec::with_capacity(request.key_count);
    for (key, id_index) in request.keys_with_id_indexes(args) {
        after_ids.push(resolve_start_id(
            context.read::<Stream>(key)?,
            args.get(id_index),
        )?);
    }
    let mut found = Vec::new();
    for ((key, _), id) in request.keys_with_id_indexes(args).zip(after_ids) {
        let (Some(stream), Some(from)) = (context.read::<Stream>(key)?, id.next()) else {
            continue;
        };
        let entries = stream.range(from, StreamId::MAX).take(request.count);
        let entries: Vec<Reply<'k>> = entries.map(ids::entry_reply).collect();
        if !entries.is_empty() {
            found.push((key.to_vec(), Reply::Array(entries)));
        }
    }
    Ok(streams_reply(found, context.resp3))
}
