//! `OBJECT`: a key's encoding, access statistics and version.
//!
//! Each node records accesses locally, and only if the `maxmemory-policy` needs them. Otherwise `IDLETIME` and `FREQ`
//! return an error.

use crate::base::config::EvictionOrder;
use crate::catalog::Feature;
use crate::command::context::Context;
use crate::command::spec::{Flags, Keys, Outcome, Spec};
use crate::data::keyspace::{AccessClock, EntryRef};
use crate::data::value::ValueRef;
use crate::net::resp::{Args, Error, Reply};

use super::specs::{KEY_AT_ARGUMENT_2, spec};

pub(super) const SUBCOMMANDS: &[Spec] = &[
    Spec {
        handler: Some(encoding),
        keys: KEY_AT_ARGUMENT_2,
        since: "2.2.3",
        summary: "Names the encoding that Redis would use for a key's value.",
        ..spec(80, "object|encoding", 3, Flags::READONLY)
    },
    Spec {
        handler: Some(freq),
        keys: KEY_AT_ARGUMENT_2,
        since: "4.0.0",
        summary: "Reads a key's LFU counter on this node; needs an LFU eviction policy.",
        ..spec(81, "object|freq", 3, Flags::READONLY)
    },
    Spec {
        handler: Some(help),
        keys: Keys::None,
        since: "6.2.0",
        summary: "Lists the subcommands and their usage.",
        ..spec(82, "object|help", 2, Flags::LOADING.or(Flags::STALE))
    },
    Spec {
        handler: Some(idletime),
        keys: KEY_AT_ARGUMENT_2,
        since: "2.2.3",
        summary: "Reports how many seconds a key has been unused; needs an LRU eviction policy.",
        ..spec(83, "object|idletime", 3, Flags::READONLY)
    },
    Spec {
        handler: Some(refcount),
        keys: KEY_AT_ARGUMENT_2,
        since: "2.2.3",
        summary: "Returns 1 for any existing key, because values are never shared.",
        ..spec(84, "object|refcount", 3, Flags::READONLY)
    },
    Spec {
        handler: Some(version),
        keys: KEY_AT_ARGUMENT_2,
        since: "1.0.0",
        summary: "Returns a number that changes whenever the key does.",
        ..spec(89, "object|version", 3, Flags::READONLY)
    },
];

const HELP_LINES: &[&str] = &[
    "OBJECT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "ENCODING <key>",
    "    Names the encoding that Redis would use for a key's value.",
    "FREQ <key>",
    "    Reads a key's LFU counter on this node; needs an LFU eviction policy.",
    "IDLETIME <key>",
    "    Reports how many seconds a key has been unused; needs an LRU eviction policy.",
    "REFCOUNT <key>",
    "    Returns 1 for any existing key, because values are never shared.",
    "VERSION <key>",
    "    Returns a number that changes whenever the key does, the same on every node.",
    "HELP",
    "    Lists the subcommands and their usage.",
];

/// The `OBJECT HELP` text before cluster version 3 (the feature level that all nodes support). A script in an older
/// Raft log entry may have read this text, and must get the same text when it is replayed.
const HELP_LINES_BEFORE_V3: &[&str] = &[
    "OBJECT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "ENCODING <key>",
    "    Return the kind of internal representation used in order to store the value",
    "    associated with a <key>.",
    "FREQ <key>",
    "    Return the access frequency index of the <key>. The returned integer is",
    "    proportional to the logarithm of the recent access frequency of the key.",
    "IDLETIME <key>",
    "    Return the idle time of the <key>, that is the approximated number of",
    "    seconds elapsed since the last access to the key.",
    "REFCOUNT <key>",
    "    Return the number of references of the value associated with the specified",
    "    <key>.",
    "VERSION <key>",
    "    Return a number that is another one whenever the <key> has changed. It is the",
    "    same on every node.",
    "HELP",
    "    Prints this help.",
];

pub(super) fn encoding<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let is_local = context.local_shard().is_some();
    reply_for_key(context, args, |entry| {
        let encoding = match entry.value() {
            // A string's representation depends on whether the node has loaded it from a checkpoint.
            ValueRef::String(string) if !is_local => string.encoding_after_set(),
            value => value.encoding(),
        };
        Ok(Reply::bulk(encoding.as_bytes()))
    })
}

pub(super) fn refcount<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    // No value is shared between keys.
    reply_for_key(context, args, |_| Ok(Reply::Int(1)))
}

pub(super) fn version<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (context, catalog) = (&*context, context.catalog);
    reply_for_key(context, args, |entry| {
        let database = context.dataset.database_of(context.db, entry.key());
        let version = match context.supports(Feature::SwappedVersions) {
            true => database.version_of_entry(entry),
            false => entry.version(),
        };
        let version = catalog.client_visible_version(entry.key(), version);
        Ok(Reply::Int(version as i64))
    })
}

/// Whether `spec` replies with an access clock. Without the matching policy, its reply is the same on every node.
pub fn reads_access_clock(spec: &Spec, context: &Context<'_>) -> bool {
    let needed = match spec.name {
        "object|idletime" => EvictionOrder::LeastRecentlyUsed,
        "object|freq" => EvictionOrder::LeastFrequentlyUsed,
        _ => return false,
    };
    let policy = context.catalog.eviction().policy;
    policy.is_some_and(|policy| policy.order == needed)
}

/// Returns a function that reads a key's access clock on this node.
fn access_clock_reader(
    context: &Context<'_>,
) -> Result<impl Fn(EntryRef<'_>) -> Option<AccessClock> + use<>, Error> {
    let local = context.require_local_shard()?;
    let inspector = local.database.inspector();
    let assumed = local.database.assumed_clock(context.now_ms);
    Ok(move |entry: EntryRef<'_>| inspector.clock(entry).or(assumed))
}

pub(super) fn idletime<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let (now_ms, policy) = (context.now_ms, context.catalog.eviction().policy);
    let eviction_order = policy.map(|policy| policy.order);
    let clock_of = access_clock_reader(context);
    reply_for_key(context, args, |entry| match eviction_order {
        Some(EvictionOrder::LeastRecentlyUsed) => {
            let idle_s = clock_of?(entry).map_or(0, |clock| clock.idle_s(now_ms));
            Ok(Reply::Int(idle_s as i64))
        }
        Some(EvictionOrder::LeastFrequentlyUsed) => Err(Error::from_static(
            "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when \
             switching between policies at runtime LRU and LFU data will take some time to adjust.",
        )),
        _ => Err(Error::from_static(
            "ERR idle time is tracked while maxmemory-policy is allkeys-lru or volatile-lru",
        )),
    })
}

pub(super) fn freq<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let now_ms = context.now_ms;
    let eviction = *context.catalog.eviction();
    let eviction_order = eviction.policy.map(|policy| policy.order);
    let clock_of = access_clock_reader(context);
    reply_for_key(context, args, |entry| {
        if eviction_order == Some(EvictionOrder::LeastFrequentlyUsed) {
            let frequency =
                |clock: AccessClock| clock.frequency(now_ms, eviction.lfu_decay_minutes);
            return Ok(Reply::Int(clock_of?(entry).map_or(0, frequency).into()));
        }
        Err(Error::from_static(
            "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please \
             note that when switching between policies at runtime LRU and LFU data will take some \
             time to adjust.",
        ))
    })
}

/// Looks up the key in argument 2 and passes its keyspace entry to `to_reply`. Replies with null for a missing key.
fn reply_for_key<'k>(
    context: &'k Context<'_>,
    args: Args<'_>,
    to_reply: impl FnOnce(EntryRef<'k>) -> Outcome<'k>,
) -> Outcome<'k> {
    context.entry(args.get(2)).map_or(Ok(Reply::Null), to_reply)
}

pub(super) fn help<'k>(context: &'k mut Context<'_>, _args: Args<'_>) -> Outcome<'k> {
    let lines = if context.supports(Feature::RevisedTexts) {
        HELP_LINES
    } else {
        HELP_LINES_BEFORE_V3
    };
    Ok(Reply::Array(
        lines.iter().copied().map(Reply::Simple).collect(),
    ))
}
