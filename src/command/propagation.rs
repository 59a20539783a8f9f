//! Propagation: what each command sends to Redis replicas to keep them identical.
//!
//! | command | propagated as |
//! |---|---|
//! | [`SAME`]: deterministic given the data | verbatim |
//! | `SPOP`, `BLPOP` and others that choose what they remove | the removal |
//! | on hash fields | the resulting state of the named fields |
//! | `XADD`, `XTRIM` | the assigned id, the remaining length, and other effects of `DELREF` or `ACKED` |
//! | on consumer groups | the resulting pending entries (`families/stream/propagation.rs`) |
//! | on whole databases, and on functions | verbatim, once |
//! | any other | the resulting state of each changed key: `SET`, `RESTORE`, `DEL`, `PEXPIREAT`, `PERSIST` |
//!
//! The last form is correct for every command, but large for collections. Scripts, transactions and custom commands
//! propagate their inner commands. Everything sent is valid in Redis 7.0, except field expiry, which needs 7.4.
//! A `RESTORE` payload is lossless here; `psync/translate.rs` rewrites it for a replica that cannot read its type.
//!
//! A replica keeps an expired key until its source deletes it, and the source's commands still find it. So the
//! deletion of a key that a command found expired is sent before the command.
//!
//! Not done here: `PUBLISH`, which changes nothing.

use crate::keyspace::{Change, EntryRef, Event, Propagated};
use crate::limits::EXPIRY_MS_MAX;
use crate::rdb::{FUNCTIONS_VERSION, Form, Receiver, seal, unseal};
use crate::resp::{Args, Reply, parse_int};
use crate::value::{Hash, SortedSet, Stream, ValueRef};

use super::context::Context;
use super::families::keys::dumped_as;
use super::families::stream::propagation as streams;
use super::families::stream::propagation::{Given, Trimming};
use super::spec::{Combine, Group, Route, Spec};

/// Takes a command for a database.
type Put<'p> = dyn FnMut(u8, &[&[u8]]) + 'p;

/// Commands that do the same on a Redis with the same data, and read no key that they do not change. Sorted.
const SAME: &[&str] = &[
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

/// How a command is told: see the table above.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    Same,
    Taken,
    Fields,
    Added,
    Trimmed,
    Given,
    Released,
    Nacked,
    /// It changes nothing that Redis 7.0 has.
    Lossless,
    Whole,
    /// Of `__expire`: which fields of hashes were due.
    Due,
    Keys,
}

impl Way {
    fn of(spec: &Spec) -> Way {
        match spec.name {
            "flushall" | "flushdb" | "swapdb" => Way::Whole,
            "function|delete" | "function|flush" | "function|load" | "function|restore" => {
                Way::Whole
            }
            "blmove" | "blmpop" | "blpop" | "brpop" | "brpoplpush" | "lmpop" | "spop" => Way::Taken,
            "bzmpop" | "bzpopmax" | "bzpopmin" | "zmpop" => Way::Taken,
            "xadd" => Way::Added,
            "xtrim" => Way::Trimmed,
            "xautoclaim" | "xclaim" | "xreadgroup" => Way::Given,
            "xackdel" | "xdelex" => Way::Released,
            "xnack" => Way::Nacked,
            "xcfgset" | "xidmprecord" => Way::Lossless,
            "__expire" => Way::Due,
            _ if spec.group == Group::Hash => Way::Fields,
            name if SAME.binary_search(&name).is_ok() => Way::Same,
            _ => Way::Keys,
        }
    }
}

/// The state needed to propagate one command, besides its changes.
pub(super) struct Propagation {
    way: Way,
    is_refused: bool,
    /// The texts that it answered.
    said: Vec<Vec<u8>>,
    /// The entries that it gave to a consumer.
    given: Given,
    trimming: Trimming,
    /// Keys of hashes, each with the fields that were due.
    due: Vec<(Vec<u8>, Vec<Vec<u8>>)>,
}

impl Propagation {
    /// For a command that is about to run.
    pub fn before(spec: &Spec, context: &Context<'_>, args: Args<'_>) -> Propagation {
        let way = match spec.name {
            // Which members lie between two others is defined where all have one score, and not else.
            "zremrangebylex" if has_many_scores(context, args.get(1)) => Way::Keys,
            _ => Way::of(spec),
        };
        Propagation {
            way,
            is_refused: false,
            said: Vec::new(),
            given: match spec.name {
                "xreadgroup" => streams::gone(context, args),
                _ => Given::new(),
            },
            trimming: match way {
                Way::Added | Way::Trimmed => {
                    Trimming::before(spec, context, args).unwrap_or_default()
                }
                _ => Trimming::default(),
            },
            due: match way {
                Way::Due => due_fields(context, args),
                _ => Vec::new(),
            },
        }
    }

    /// Takes what the command answers.
    pub fn hear(&mut self, spec: &Spec, reply: &Reply<'_>) {
        self.is_refused = matches!(reply, Reply::Error(_));
        match self.way {
            Way::Taken | Way::Added => texts(reply, &mut self.said),
            Way::Given => self.given.extend(streams::given(spec.name, reply)),
            _ => {}
        }
    }

    /// Writes down what replicas are to be told, once the command has run.
    pub fn write(self, spec: &Spec, context: &mut Context<'_>, args: Args<'_>) {
        let mut passed = std::mem::take(&mut context.sink.passed);
        let version = context.version;
        self.tell(spec, context, args, &mut |db, words| {
            passed.put(version, db, words);
        });
        // A script can overwrite one key without end. It must not fail for that, since only some nodes have
        // replicas. The limit is halved because the stream is built from copies.
        if let Some(bytes_max) = context.reply_bytes_max {
            passed.limit_last_mutation(bytes_max / 2);
        }
        context.sink.passed = passed;
    }

    fn tell(&self, spec: &Spec, context: &Context<'_>, args: Args<'_>, put: &mut Put<'_>) {
        let (db, changes) = (context.db as u8, context.sink.changes());
        match self.way {
            Way::Whole if self.is_refused || !is_first(spec, context) => return,
            Way::Whole if spec.name == "function|restore" => {
                let payload = for_any_version(args.get(2));
                let policy = args.iter_from(3);
                let restore = [&b"FUNCTION"[..], b"RESTORE", &payload].into_iter();
                return put(db, &restore.chain(policy).collect::<Vec<_>>());
            }
            Way::Whole => return put(db, &as_it_is(spec, args)),
            Way::Keys => return tell_keys(context, changes, put),
            _ => {}
        }
        let is_over = |change: &&Change| change.event == Event::Expired;
        for over in changes.iter().filter(is_over) {
            put(over.db, &[b"DEL", &over.key.as_bytes()]);
        }
        for (key, fields) in &self.due {
            put(db, &words(&[b"HDEL", key], fields));
        }
        if self.way == Way::Due || changes.iter().all(|change| is_over(&change)) {
            return;
        }
        let key = args.get(1);
        let stream = || {
            let left = context.left_at(db, key);
            left.and_then(EntryRef::read::<Stream>)
        };
        match self.way {
            Way::Taken => self.tell_taken(spec, args, &mut |words| put(db, words)),
            Way::Fields => tell_fields(spec, context, args, &mut |words| put(db, words)),
            Way::Added => {
                let id = self.said.first().map_or(&[][..], Vec::as_slice);
                streams::tell_added(args, id, &mut |words| put(db, words));
                let is_trimmed = |change: &Change| change.event == Event::Besides("xtrim");
                if let Some(stream) = stream().filter(|_| changes.iter().any(is_trimmed)) {
                    let added = self.said.first().map(Vec::as_slice);
                    self.trimming
                        .tell(key, stream, added, &mut |words| put(db, words));
                }
            }
            Way::Trimmed => {
                if let Some(stream) = stream() {
                    self.trimming
                        .tell(key, stream, None, &mut |words| put(db, words));
                }
            }
            Way::Nacked => {
                let tell = |stream| streams::tell_nacked(stream, args, &mut |words| put(db, words));
                if !stream().is_some_and(tell) {
                    tell_keys(context, changes, put);
                }
            }
            Way::Lossless => put(db, &words(&[Propagated::LOSSLESS], &as_it_is(spec, args))),
            Way::Released => {
                if let Some(stream) = stream() {
                    streams::tell_released(spec, stream, args, &mut |words| put(db, words));
                }
            }
            Way::Given => {
                let given = &self.given;
                streams::tell_given(spec, context, args, given, &mut |words| put(db, words));
            }
            _ => put(db, &as_it_is(spec, args)),
        }
    }

    /// Tells of elements that were taken out, by what was answered: first the key, where there were several.
    fn tell_taken(&self, spec: &Spec, args: Args<'_>, put: &mut dyn FnMut(&[&[u8]])) {
        match spec.name {
            "blmove" => {
                return put(&words(
                    &[b"LMOVE"],
                    &args.iter_from(1).take(4).collect::<Vec<_>>(),
                ));
            }
            "brpoplpush" => return put(&[b"RPOPLPUSH", args.get(1), args.get(2)]),
            "spop" => return put(&words(&[b"SREM", args.get(1)], &self.said)),
            _ => {}
        }
        let Some((key, elements)) = self.said.split_first() else {
            return;
        };
        if spec.group != Group::List {
            return put(&words(&[b"ZREM", key], elements));
        }
        // `LMPOP numkeys key .. LEFT`, with the timeout in front for the one that waits.
        let keys_at = if spec.name == "blmpop" { 3 } else { 2 };
        let keys = args.at(keys_at - 1).and_then(parse_int).unwrap_or(0);
        let is_left = match spec.name {
            "blpop" => true,
            "brpop" => false,
            _ => args.is(keys_at + keys as usize, "left"),
        };
        let name: &[u8] = if is_left { b"LPOP" } else { b"RPOP" };
        put(&[name, key, elements.len().to_string().as_bytes()]);
    }
}

/// Whether this is the place to tell of a command that every shard runs: one of them does.
fn is_first(spec: &Spec, context: &Context<'_>) -> bool {
    // Inside another command, what is about the catalog alone runs once, wherever that is.
    let runs_once = spec.route == Route::WriteAll(Combine::Catalog) && !context.others.is_empty();
    context.shard == 0 || runs_once
}

/// Whether there is a sorted set whose members do not all have the same score. O(log n).
fn has_many_scores(context: &Context<'_>, key: &[u8]) -> bool {
    let set = context.peek::<SortedSet>(key).ok().flatten();
    // By rank: `SortedSet::at` goes by the order of insertion.
    let score = |set: &SortedSet, rank: usize| Some(set.range(rank, rank + 1).next()?.1);
    set.is_some_and(|set| score(set, 0) != score(set, set.len().saturating_sub(1)))
}

/// A payload of functions under the lowest version that has any: a Redis refuses what is later than itself.
fn for_any_version(payload: &[u8]) -> Vec<u8> {
    let mut content = unseal(payload).map_or(Vec::new(), |(content, _)| content.to_vec());
    seal(&mut content, FUNCTIONS_VERSION);
    content
}

/// The command under the name that it has in Redis.
fn as_it_is<'a>(spec: &'a Spec, args: Args<'a>) -> Vec<&'a [u8]> {
    let name = spec.name.split('|').next().unwrap_or_default();
    let name = std::iter::once(name.as_bytes());
    name.chain(args.iter_from(1)).collect()
}

fn words<'w, W: AsRef<[u8]>>(first: &[&'w [u8]], rest: &'w [W]) -> Vec<&'w [u8]> {
    let rest = rest.iter().map(AsRef::as_ref);
    first.iter().copied().chain(rest).collect()
}

/// Appends the texts of a reply, in order; scores are none.
fn texts(reply: &Reply<'_>, found: &mut Vec<Vec<u8>>) {
    match reply {
        Reply::Bulk(text) => found.push(text.to_vec()),
        Reply::BulkInt(number) => found.push(number.to_string().into_bytes()),
        Reply::Array(items) | Reply::Set(items) => {
            items.iter().for_each(|item| texts(item, found));
        }
        _ => {}
    }
}

/// Tells of each key as it is now.
fn tell_keys(context: &Context<'_>, changes: &[Change], put: &mut Put<'_>) {
    let is_lifetime =
        |change: &Change| matches!(change.event, Event::ExpirySet | Event::ExpiryTaken);
    for same in changes.chunk_by(|one, next| (one.db, &one.key) == (next.db, &next.key)) {
        let (db, key) = (same[0].db, &*same[0].key.as_bytes());
        let Some(entry) = context.left_at(db, key) else {
            put(db, &[b"DEL", key]);
            continue;
        };
        let at_ms = entry.expires_at_ms().min(EXPIRY_MS_MAX);
        let at = at_ms.to_string();
        let at = at.as_bytes();
        match entry.string() {
            _ if same.iter().all(is_lifetime) && at_ms == 0 => put(db, &[b"PERSIST", key]),
            _ if same.iter().all(is_lifetime) => put(db, &[b"PEXPIREAT", key, at]),
            Some(string) if at_ms == 0 => put(db, &[b"SET", key, &string.as_bytes()]),
            Some(string) => put(db, &[b"SET", key, &string.as_bytes(), b"PXAT", at]),
            None => tell_value(key, at, entry.value(), &mut |words| put(db, words)),
        }
    }
}

/// Replaces a key by `RESTORE`. Field expiry follows as commands: Redis and Valkey have different types for it, and a
/// replica that knows neither must still get the hash.
fn tell_value(key: &[u8], at: &[u8], value: ValueRef<'_>, put: &mut dyn FnMut(&[&[u8]])) {
    let receiver = match value {
        ValueRef::Hash(_) => Receiver::REDIS_7_2,
        _ => Receiver::Lossless,
    };
    let payload = dumped_as(value, Form::For(receiver));
    put(&[b"RESTORE", key, at, &payload, b"REPLACE", b"ABSTTL"]);
    if let ValueRef::Hash(hash) = value
        && hash.next_expiry_ms().is_some()
    {
        tell_expiries(key, hash, hash.iter().map(|(field, _)| field), put);
    }
}

fn tell_expiries<'f>(
    key: &[u8],
    hash: &Hash,
    fields: impl IntoIterator<Item = &'f [u8]>,
    put: &mut dyn FnMut(&[&[u8]]),
) {
    for field in fields {
        if let Some(at_ms) = hash.expiry_ms(field) {
            let at = at_ms.to_string();
            put(&[b"HPEXPIREAT", key, at.as_bytes(), b"FIELDS", b"1", field]);
        }
    }
}

/// Tells of the fields of a hash that a command names.
fn tell_fields(spec: &Spec, context: &Context<'_>, args: Args<'_>, put: &mut dyn FnMut(&[&[u8]])) {
    let key = args.get(1);
    let hash = context.left_at(context.db as u8, key);
    let Some(hash) = hash.and_then(EntryRef::read::<Hash>) else {
        return put(&[b"DEL", key]);
    };
    let fields = fields_of(spec, args);
    let (mut there, mut gone) = (vec![&b"HSET"[..], key], vec![&b"HDEL"[..], key]);
    for field in &fields {
        match hash.get(field) {
            Some(value) => there.extend([*field, value]),
            None => gone.push(field),
        }
    }
    // In this order: a hash that is empty for a moment would lose its expiry.
    for words in [there, gone] {
        if words.len() > 2 {
            put(&words);
        }
    }
    tell_expiries(key, hash, fields, put);
}

/// The fields that a command names.
fn fields_of<'a>(spec: &Spec, args: Args<'a>) -> Vec<&'a [u8]> {
    let (first, step, count) = match spec.name {
        "hset" | "hmset" => (2, 2, usize::MAX),
        "hdel" => (2, 1, usize::MAX),
        "hsetnx" | "hincrby" | "hincrbyfloat" => (2, 1, 1),
        name => {
            let word = (2..args.len()).find(|at| args.is(*at, "fields"));
            let at = word.unwrap_or(args.len());
            let count = args.at(at + 1).and_then(parse_int).unwrap_or(0);
            (at + 2, if name == "hsetex" { 2 } else { 1 }, count as usize)
        }
    };
    args.iter_from(first).step_by(step).take(count).collect()
}

/// The fields of hashes that are due, of the keys that a command names.
fn due_fields(context: &Context<'_>, args: Args<'_>) -> Vec<(Vec<u8>, Vec<Vec<u8>>)> {
    let hashes = args.iter_from(1).filter_map(|key| {
        let hash = context.peek_entry(key)?.read::<Hash>()?;
        let due: Vec<Vec<u8>> = hash.due(context.now_ms).map(<[u8]>::to_vec).collect();
        (!due.is_empty()).then(|| (key.to_vec(), due))
    });
    hashes.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{by_full_name, table};

    #[test]
    fn what_is_told_as_it_is_is_in_the_table_and_in_redis() {
        assert!(SAME.is_sorted());
        for name in SAME {
            let spec = by_full_name(name.as_bytes());
            let spec = spec.unwrap_or_else(|| panic!("{name} is no command"));
            assert!(spec.writes() && Way::of(spec) == Way::Same, "{name}");
            let major = spec
                .since
                .split('.')
                .next()
                .and_then(|one| one.parse().ok());
            assert!(major.is_some_and(|major: u32| major < 8), "{name}");
        }
        // An application's own commands are told as what they do.
        let own = table().iter().filter(|spec| spec.name.starts_with("__"));
        assert!(own.clone().count() > 3);
        assert!(own.into_iter().all(|spec| Way::of(spec) != Way::Same));
    }
}
