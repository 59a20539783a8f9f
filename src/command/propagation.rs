//! Propagation: translates each write into the commands that are sent to Redis replicas, which follow this server
//! through `PSYNC`, so that their data stays identical.
//!
//! | commands | propagated as |
//! |---|---|
//! | those in [`VERBATIM_COMMANDS`], whose effect depends only on the data | the command itself |
//! | `SPOP`, `BLPOP` and others that choose what they remove | a command that removes exactly those elements |
//! | hash commands | the resulting state of the fields in the command's arguments |
//! | `XADD`, `XTRIM` | `XADD` with the assigned id, a trim to the final length, and any `DELREF` or `ACKED` effects |
//! | consumer group commands | the resulting pending entries (`families/stream/propagation.rs`) |
//! | JSON commands | a command for each edit, with a path to one value (`families/json/propagation.rs`) |
//! | Bloom filter commands | `BF.RESERVE` with all parameters, and `BF.MADD` of the new items; `BF.LOADCHUNK` itself |
//! | commands on whole databases or on functions | the command itself, from one shard only |
//! | any other | the resulting state of each changed key: `SET`, `RESTORE`, `DEL`, `PEXPIREAT`, `PERSIST` |
//!
//! The last form is correct for every command, but large for collections. Scripts, transactions and custom commands
//! propagate their inner commands, and a change of a custom value has the last form. Everything sent is valid in Redis
//! 7.0, except field expiry, which needs 7.4. A `RESTORE` payload is written here in a lossless format;
//! `psync/translate.rs` rewrites it for a replica that cannot read its type.
//!
//! A replica keeps an expired key until its master deletes it, and replicated commands still see that key. So if a
//! command finds a key expired, a `DEL` of the key is sent before the command.
//!
//! `PUBLISH` changes no data, so this module does not propagate it.

use crate::base::limits::EXPIRY_MS_MAX;
use crate::data::keyspace::{Change, EntryRef, Event, PropagationBuffer};
use crate::data::rdb::{
    FUNCTIONS_VERSION, RdbFormat, TargetServer, append_footer, is_module_value, strip_footer,
};
use crate::data::value::chunk::PopSource;
use crate::data::value::{Bloom, Hash, SortedSet, Stream, ValueRef};
use crate::net::resp::{Args, Reply, parse_int};

use super::context::Context;
use super::families::bloom::propagation as bloom;
use super::families::keys::dump_payload_as;
use super::families::stream::propagation as streams;
use super::families::stream::propagation::{IdsByKey, TrimEffects};
use super::pops;
use super::spec::{Combine, Group, Route, Spec};

/// Receives a propagated command and its database.
type Emit<'p> = dyn FnMut(u8, &[&[u8]]) + 'p;

/// Commands that have the same effect on a Redis server with the same data, and that read only keys which they also
/// change. Sorted for binary search.
const VERBATIM_COMMANDS: &[&str] = &[
    "append",
    "bitfield",
    "geoadd",
    "linsert",
    "lmove",
    "lpop",
    "lpush",
    "lpushx",
    "lrem",
    "lset",
    "ltrim",
    "move",
    "rename",
    "renamenx",
    "rpop",
    "rpoplpush",
    "rpush",
    "rpushx",
    "sadd",
    "setbit",
    "setrange",
    "smove",
    "srem",
    "xack",
    "xdel",
    "xgroup|create",
    "xgroup|createconsumer",
    "xgroup|delconsumer",
    "xgroup|destroy",
    "xgroup|setid",
    "xsetid",
    "zadd",
    "zincrby",
    "zpopmax",
    "zpopmin",
    "zrem",
    "zremrangebylex",
    "zremrangebyrank",
    "zremrangebyscore",
];

/// How a command is propagated; see the table in the module docs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Strategy {
    Verbatim,
    PoppedElements,
    HashFields,
    StreamAdd,
    StreamTrim,
    StreamPendingEntries,
    StreamDelete,
    StreamNack,
    /// The handler has left the commands in the sink.
    Rewritten,
    BloomItems,
    /// The command changes only state that Redis 7.0 does not have. It is marked with
    /// `PropagationBuffer::QUORATE_ONLY_PREFIX`, and sent only to replicas that are quorate servers.
    QuorateReplicasOnly,
    /// The command acts on whole databases or on function libraries. One shard propagates it verbatim.
    VerbatimFromOneShard,
    /// The internal command `__expire`: deletes the hash fields that expired.
    ExpiredFields,
    KeyState,
}

impl Strategy {
    fn for_command(spec: &Spec) -> Strategy {
        match spec.name {
            "flushall" | "flushdb" | "swapdb" => Strategy::VerbatimFromOneShard,
            "function|delete" | "function|flush" | "function|load" | "function|restore" => {
                Strategy::VerbatimFromOneShard
            }
            "blmove" | "blmpop" | "blpop" | "brpop" | "brpoplpush" | "lmpop" | "spop" => {
                Strategy::PoppedElements
            }
            "bzmpop" | "bzpopmax" | "bzpopmin" | "zmpop" => Strategy::PoppedElements,
            "xadd" => Strategy::StreamAdd,
            "xtrim" => Strategy::StreamTrim,
            "xautoclaim" | "xclaim" | "xreadgroup" => Strategy::StreamPendingEntries,
            "xackdel" | "xdelex" => Strategy::StreamDelete,
            "xnack" => Strategy::StreamNack,
            "xcfgset" | "xidmprecord" => Strategy::QuorateReplicasOnly,
            "__expire" => Strategy::ExpiredFields,
            _ if spec.group == Group::Json => Strategy::Rewritten,
            "bf.loadchunk" if spec.group == Group::Bloom => Strategy::Verbatim,
            _ if spec.group == Group::Bloom => Strategy::BloomItems,
            _ if spec.group == Group::Hash => Strategy::HashFields,
            name if VERBATIM_COMMANDS.binary_search(&name).is_ok() => Strategy::Verbatim,
            _ => Strategy::KeyState,
        }
    }
}

/// The state needed to propagate one command, in addition to the key changes that the command records.
pub(super) struct Propagation {
    strategy: Strategy,
    has_failed: bool,
    /// The strings in the command's reply.
    reply_strings: Vec<Vec<u8>>,
    /// The stream entries that the command delivered to a consumer.
    delivered_ids: IdsByKey,
    trim_effects: TrimEffects,
    /// For each item of a Bloom filter command, whether it was added.
    added_items: Vec<bool>,
    /// Hash keys, each with its expired fields.
    expired_fields: Vec<(Vec<u8>, Vec<Vec<u8>>)>,
}

impl Propagation {
    /// Records the state that propagation needs from before the command runs.
    pub fn before_command(spec: &Spec, context: &Context<'_>, args: Args<'_>) -> Propagation {
        let strategy = match spec.name {
            // A lexical range is only defined if all members have the same score.
            "zremrangebylex" if has_mixed_scores(context, args.get(1)) => Strategy::KeyState,
            // A replica without the value's module lacks the source key, so it would fail the command.
            "rename" | "renamenx" if has_module_value(context, args.get(1)) => Strategy::KeyState,
            _ => Strategy::for_command(spec),
        };
        Propagation {
            strategy,
            delivered_ids: match spec.name {
                "xreadgroup" => streams::deleted_pending_ids(context, args),
                _ => IdsByKey::new(),
            },
            trim_effects: match strategy {
                Strategy::StreamAdd | Strategy::StreamTrim => {
                    TrimEffects::compute(spec, context, args).unwrap_or_default()
                }
                _ => TrimEffects::default(),
            },
            expired_fields: match strategy {
                Strategy::ExpiredFields => expired_fields(context, args),
                _ => Vec::new(),
            },
            ..Propagation::of_key_states()
        }
    }

    /// Propagates the resulting state of each changed key, whatever the command.
    pub fn of_key_states() -> Propagation {
        Propagation {
            strategy: Strategy::KeyState,
            has_failed: false,
            reply_strings: Vec::new(),
            delivered_ids: IdsByKey::new(),
            trim_effects: TrimEffects::default(),
            added_items: Vec::new(),
            expired_fields: Vec::new(),
        }
    }

    /// Records the parts of the reply that propagation needs.
    pub fn record_reply(&mut self, spec: &Spec, reply: &Reply<'_>) {
        self.has_failed = matches!(reply, Reply::Error(_));
        match self.strategy {
            Strategy::PoppedElements | Strategy::StreamAdd => {
                collect_strings(reply, &mut self.reply_strings)
            }
            Strategy::BloomItems => self.added_items = bloom::added_items(reply),
            Strategy::StreamPendingEntries => self
                .delivered_ids
                .extend(streams::reply_ids(spec.name, reply)),
            _ => {}
        }
    }

    /// Appends the commands for replicas to `context.sink`. Called after the command has run.
    pub fn append_to_sink(self, spec: &Spec, context: &mut Context<'_>, args: Args<'_>) {
        let mut propagated = std::mem::take(&mut context.sink.propagated);
        let version = context.version;
        self.emit(spec, context, args, &mut |db, words| {
            propagated.put(version, db, words);
        });
        context.sink.rewritten = Vec::new();
        // A script can overwrite one key any number of times, so the size of its propagated commands must be bounded.
        // The script itself must not fail at this limit: only some nodes have Redis replicas, so the nodes would
        // diverge. The limit is halved because building the replication stream copies the commands.
        if let Some(bytes_max) = context.reply_bytes_max {
            propagated.enforce_mutation_size_limit(bytes_max / 2);
        }
        context.sink.propagated = propagated;
    }

    fn emit(&self, spec: &Spec, context: &Context<'_>, args: Args<'_>, emit: &mut Emit<'_>) {
        let (db, changes) = (context.db as u8, context.sink.changes());
        match self.strategy {
            Strategy::VerbatimFromOneShard
                if self.has_failed || !is_propagating_shard(spec, context) =>
            {
                return;
            }
            Strategy::VerbatimFromOneShard if spec.name == "function|restore" => {
                let payload = with_oldest_rdb_version(args.get(2));
                let policy = args.iter_from(3);
                let restore = [&b"FUNCTION"[..], b"RESTORE", &payload].into_iter();
                return emit(db, &restore.chain(policy).collect::<Vec<_>>());
            }
            Strategy::VerbatimFromOneShard => return emit(db, &verbatim_words(spec, args)),
            Strategy::KeyState => return emit_key_states(context, changes, emit),
            _ => {}
        }
        let is_expired = |change: &&Change| change.event == Event::Expired;
        for expired in changes.iter().filter(is_expired) {
            emit(expired.db, &[b"DEL", &expired.key.as_bytes()]);
        }
        for (key, fields) in &self.expired_fields {
            emit(db, &concat_words(&[b"HDEL", key], fields));
        }
        if self.strategy == Strategy::ExpiredFields
            || changes.iter().all(|change| is_expired(&change))
        {
            return;
        }
        let key = args.get(1);
        let stream = || {
            let entry = context.entry_even_if_expired(db, key);
            entry.and_then(EntryRef::read::<Stream>)
        };
        match self.strategy {
            Strategy::PoppedElements => self.emit_popped(spec, args, &mut |words| emit(db, words)),
            Strategy::HashFields => {
                emit_hash_fields(spec, context, args, &mut |words| emit(db, words))
            }
            Strategy::StreamAdd => {
                let id = self.reply_strings.first().map_or(&[][..], Vec::as_slice);
                streams::propagate_add(args, id, &mut |words| emit(db, words));
                let is_trimmed = |change: &Change| change.event == Event::SecondaryEffect("xtrim");
                if let Some(stream) = stream().filter(|_| changes.iter().any(is_trimmed)) {
                    let added = self.reply_strings.first().map(Vec::as_slice);
                    self.trim_effects
                        .propagate(key, stream, added, &mut |words| emit(db, words));
                }
            }
            Strategy::StreamTrim => {
                if let Some(stream) = stream() {
                    self.trim_effects
                        .propagate(key, stream, None, &mut |words| emit(db, words));
                }
            }
            Strategy::StreamNack => {
                let emit_nacked =
                    |stream| streams::propagate_nack(stream, args, &mut |words| emit(db, words));
                if !stream().is_some_and(emit_nacked) {
                    emit_key_states(context, changes, emit);
                }
            }
            Strategy::QuorateReplicasOnly => emit(
                db,
                &concat_words(
                    &[PropagationBuffer::QUORATE_ONLY_PREFIX],
                    &verbatim_words(spec, args),
                ),
            ),
            Strategy::StreamDelete => {
                if let Some(stream) = stream() {
                    streams::propagate_delete(spec, stream, args, &mut |words| emit(db, words));
                }
            }
            Strategy::StreamPendingEntries => {
                let delivered = &self.delivered_ids;
                streams::propagate_delivery(spec, context, args, delivered, &mut |words| {
                    emit(db, words)
                });
            }
            Strategy::Rewritten => {
                for words in &context.sink.rewritten {
                    emit(db, &concat_words(&[], words));
                }
            }
            Strategy::BloomItems => self.emit_bloom_items(context, args, emit),
            _ => emit_verbatim(spec, context, args, emit),
        }
    }

    fn emit_bloom_items(&self, context: &Context<'_>, args: Args<'_>, emit: &mut Emit<'_>) {
        let (db, mut changes) = (context.db as u8, context.sink.changes().iter());
        let creation = changes.find(|change| change.event == Event::Created);
        let entry = creation.and_then(|_| context.entry_even_if_expired(db, args.get(1)));
        let created = entry.and_then(EntryRef::read::<Bloom>);
        bloom::propagate(args, created, &self.added_items, &mut |words| {
            emit(db, words)
        });
    }

    /// Propagates a pop command as the removal of the elements in its reply. The reply of a multi-key pop starts with
    /// the key.
    fn emit_popped(&self, spec: &Spec, args: Args<'_>, emit: &mut dyn FnMut(&[&[u8]])) {
        match spec.name {
            "blmove" => {
                return emit(&concat_words(
                    &[b"LMOVE"],
                    &args.iter_from(1).take(4).collect::<Vec<_>>(),
                ));
            }
            "brpoplpush" => return emit(&[b"RPOPLPUSH", args.get(1), args.get(2)]),
            "spop" => return emit(&concat_words(&[b"SREM", args.get(1)], &self.reply_strings)),
            _ => {}
        }
        let Some((key, elements)) = self.reply_strings.split_first() else {
            return;
        };
        if spec.group != Group::List {
            return emit(&concat_words(&[b"ZREM", key], elements));
        }
        let is_left = pops::source(spec, args) == PopSource::ListHead;
        let name: &[u8] = if is_left { b"LPOP" } else { b"RPOP" };
        emit(&[name, key, elements.len().to_string().as_bytes()]);
    }
}

fn emit_verbatim(spec: &Spec, context: &Context<'_>, args: Args<'_>, emit: &mut Emit<'_>) {
    let db = context.db as u8;
    // Only a missing key is certain to take the first chunk of a filter.
    if spec.name == "bf.loadchunk" && args.get(2) == b"1" {
        emit(db, &[b"DEL", args.get(1)]);
    }
    emit(db, &verbatim_words(spec, args));
}

/// Whether this shard propagates a command that every shard runs. Exactly one does.
fn is_propagating_shard(spec: &Spec, context: &Context<'_>) -> bool {
    // Inside a transaction or script, a command that changes the catalog (replicated state other than keys, such as
    // functions) runs only once, and not necessarily on shard 0.
    let runs_once =
        spec.route == Route::WriteAll(Combine::Catalog) && context.dataset.has_other_shards();
    context.dataset.is_first_shard() || runs_once
}

fn has_module_value(context: &Context<'_>, key: &[u8]) -> bool {
    let entry = context.peek_entry(key);
    entry.is_some_and(|entry| is_module_value(entry.value()))
}

/// Whether `key` holds a sorted set whose members do not all have the same score. O(log n).
fn has_mixed_scores(context: &Context<'_>, key: &[u8]) -> bool {
    let set = context.peek::<SortedSet>(key).ok().flatten();
    // Look up by rank, because `SortedSet::get_index` uses storage order.
    let score = |set: &SortedSet, rank: usize| Some(set.range(rank, rank + 1).next()?.1);
    set.is_some_and(|set| score(set, 0) != score(set, set.len().saturating_sub(1)))
}

/// Rewrites the footer of a `FUNCTION DUMP` payload with the lowest RDB version that has functions, because Redis
/// rejects versions newer than its own.
fn with_oldest_rdb_version(payload: &[u8]) -> Vec<u8> {
    let mut content = strip_footer(payload).map_or(Vec::new(), |(content, _)| content.to_vec());
    append_footer(&mut content, FUNCTIONS_VERSION);
    content
}

/// The command's arguments, preceded by its original Redis name.
fn verbatim_words<'a>(spec: &'a Spec, args: Args<'a>) -> Vec<&'a [u8]> {
    let name = spec.name.split('|').next().unwrap_or_default();
    let name = std::iter::once(name.as_bytes());
    name.chain(args.iter_from(1)).collect()
}

fn concat_words<'w, W: AsRef<[u8]>>(first: &[&'w [u8]], rest: &'w [W]) -> Vec<&'w [u8]> {
    let rest = rest.iter().map(AsRef::as_ref);
    first.iter().copied().chain(rest).collect()
}

/// Appends the bulk strings of a reply in order, skipping scores.
fn collect_strings(reply: &Reply<'_>, found: &mut Vec<Vec<u8>>) {
    match reply {
        Reply::Bulk(text) => found.push(text.to_vec()),
        Reply::BulkInt(number) => found.push(number.to_string().into_bytes()),
        Reply::Array(items) | Reply::Set(items) => {
            items.iter().for_each(|item| collect_strings(item, found));
        }
        _ => {}
    }
}

/// Propagates the current state of each changed key.
fn emit_key_states(context: &Context<'_>, changes: &[Change], emit: &mut Emit<'_>) {
    let is_ttl_change =
        |change: &Change| matches!(change.event, Event::ExpirySet | Event::ExpiryRemoved);
    for key_changes in changes.chunk_by(|one, next| (one.db, &one.key) == (next.db, &next.key)) {
        let (db, key) = (key_changes[0].db, &*key_changes[0].key.as_bytes());
        let Some(entry) = context.entry_even_if_expired(db, key) else {
            emit(db, &[b"DEL", key]);
            continue;
        };
        let at_ms = entry.expires_at_ms().min(EXPIRY_MS_MAX);
        let expiry = at_ms.to_string();
        let expiry = expiry.as_bytes();
        match entry.string() {
            _ if key_changes.iter().all(is_ttl_change) && at_ms == 0 => {
                emit(db, &[b"PERSIST", key])
            }
            _ if key_changes.iter().all(is_ttl_change) => emit(db, &[b"PEXPIREAT", key, expiry]),
            Some(string) if at_ms == 0 => emit(db, &[b"SET", key, &string.as_bytes()]),
            Some(string) => emit(db, &[b"SET", key, &string.as_bytes(), b"PXAT", expiry]),
            None => emit_restore(key, expiry, entry.value(), &mut |words| emit(db, words)),
        }
    }
}

/// Propagates a key's whole value as `RESTORE .. REPLACE`. Hash field TTLs follow as `HPEXPIREAT` commands: Redis and
/// Valkey use different RDB types for them, and a replica that knows neither must still get the hash.
fn emit_restore(key: &[u8], expiry: &[u8], value: ValueRef<'_>, emit: &mut dyn FnMut(&[&[u8]])) {
    let receiver = match value {
        ValueRef::Hash(_) => TargetServer::REDIS_7_2,
        _ => TargetServer::Lossless,
    };
    let payload = dump_payload_as(value, RdbFormat::ForServer(receiver));
    emit(&[b"RESTORE", key, expiry, &payload, b"REPLACE", b"ABSTTL"]);
    if let ValueRef::Hash(hash) = value
        && hash.next_expiry_ms().is_some()
    {
        emit_field_expiries(key, hash, hash.iter().map(|(field, _)| field), emit);
    }
}

fn emit_field_expiries<'f>(
    key: &[u8],
    hash: &Hash,
    fields: impl IntoIterator<Item = &'f [u8]>,
    emit: &mut dyn FnMut(&[&[u8]]),
) {
    for field in fields {
        if let Some(at_ms) = hash.expiry_ms(field) {
            let expiry = at_ms.to_string();
            emit(&[
                b"HPEXPIREAT",
                key,
                expiry.as_bytes(),
                b"FIELDS",
                b"1",
                field,
            ]);
        }
    }
}

/// Propagates the current state of the hash fields in a command's arguments.
fn emit_hash_fields(
    spec: &Spec,
    context: &Context<'_>,
    args: Args<'_>,
    emit: &mut dyn FnMut(&[&[u8]]),
) {
    let key = args.get(1);
    let hash = context.entry_even_if_expired(context.db as u8, key);
    let Some(hash) = hash.and_then(EntryRef::read::<Hash>) else {
        return emit(&[b"DEL", key]);
    };
    let fields = hash_field_arguments(spec, args);
    let (mut hset, mut hdel) = (vec![&b"HSET"[..], key], vec![&b"HDEL"[..], key]);
    for field in &fields {
        match hash.get(field) {
            Some(value) => hset.extend([*field, value]),
            None => hdel.push(field),
        }
    }
    // `HSET` before `HDEL`: a hash that is briefly empty would be deleted, and so lose its TTL.
    for words in [hset, hdel] {
        if words.len() > 2 {
            emit(&words);
        }
    }
    emit_field_expiries(key, hash, fields, emit);
}

/// The hash fields in a command's arguments.
fn hash_field_arguments<'a>(spec: &Spec, args: Args<'a>) -> Vec<&'a [u8]> {
    let (first, step, count) = match spec.name {
        "hset" | "hmset" => (2, 2, usize::MAX),
        "hdel" | "__hevict" => (2, 1, usize::MAX),
        "hsetnx" | "hincrby" | "hincrbyfloat" => (2, 1, 1),
        name => {
            let word = (2..args.len()).find(|at| args.is(*at, "fields"));
            let at = word.unwrap_or(args.len());
            let count = args.try_get(at + 1).and_then(parse_int).unwrap_or(0);
            (at + 2, if name == "hsetex" { 2 } else { 1 }, count as usize)
        }
    };
    args.iter_from(first).step_by(step).take(count).collect()
}

/// The expired fields of each hash whose key is in `args`.
fn expired_fields(context: &Context<'_>, args: Args<'_>) -> Vec<(Vec<u8>, Vec<Vec<u8>>)> {
    let hashes = args.iter_from(1).filter_map(|key| {
        let hash = context.peek_entry(key)?.read::<Hash>()?;
        let expired: Vec<Vec<u8>> = hash
            .expired_fields(context.now_ms)
            .map(<[u8]>::to_vec)
            .collect();
        (!expired.is_empty()).then(|| (key.to_vec(), expired))
    });
    hashes.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{by_full_name, table};

    #[test]
    fn verbatim_commands_are_writes_known_to_redis_7() {
        assert!(VERBATIM_COMMANDS.is_sorted());
        for name in VERBATIM_COMMANDS {
            let spec = by_full_name(name.as_bytes());
            let spec = spec.unwrap_or_else(|| panic!("{name} is not a command"));
            assert!(
                spec.writes() && Strategy::for_command(spec) == Strategy::Verbatim,
                "{name}"
            );
            let major = spec
                .since
                .split('.')
                .next()
                .and_then(|one| one.parse().ok());
            assert!(major.is_some_and(|major: u32| major < 8), "{name}");
        }
        // Internal and custom commands are propagated by their effects.
        let internal = table().iter().filter(|spec| spec.name.starts_with("__"));
        assert!(internal.clone().count() > 3);
        assert!(
            internal
                .into_iter()
                .all(|spec| Strategy::for_command(spec) != Strategy::Verbatim)
        );
    }
}
