//! Specs (command table entries) of the diagnostic commands: `DEBUG`, `LATENCY`, `MEMORY`, `MODULE` and `SLOWLOG`. The
//! code in `node/` executes them, except those that read a key, such as `MEMORY USAGE`, whose handlers are here.

use crate::command::context::Context;
use crate::command::script_data::estimated_size;
use crate::command::spec::{Flags, Group, Keys, Outcome, Route, Spec};
use crate::data::value::Digest;
use crate::net::resp::{Args, Error, Reply, parse_int};

use super::connection::{ADMIN_FLAGS, COMPLEXITY_SEE_SUBCOMMANDS, HELP_FLAGS};
use super::server::{help_spec, spec};

/// Ids of the internal commands that run `DEBUG OBJECT` and `DEBUG DIGEST-VALUE` on a shard.
pub const DEBUG_OBJECT_ID: u16 = 494;
pub const DEBUG_DIGEST_VALUE_ID: u16 = 495;

pub(in crate::command) const SPECS: &[Spec] = &[
    Spec {
        handler: Some(debug_object),
        summary: "Describes how a value is stored. Internal.",
        ..Spec::for_single_key(Group::Server, DEBUG_OBJECT_ID, "__look", 2, Flags::READONLY)
    },
    Spec {
        handler: Some(debug_digest_value),
        keys: Keys::range_from_first_arg(-1, 1),
        complexity: "O(N) for N bytes of values",
        summary: "Returns the digest of each value. Internal.",
        ..Spec::for_single_key(
            Group::Server,
            DEBUG_DIGEST_VALUE_ID,
            "__digests",
            -2,
            Flags::READONLY,
        )
    },
    Spec {
        complexity: COMPLEXITY_SEE_SUBCOMMANDS,
        ..spec(
            463,
            "debug",
            -2,
            ADMIN_FLAGS,
            "Runs a testing or troubleshooting operation on this node.",
        )
    },
    Spec {
        since: "2.8.13",
        complexity: COMPLEXITY_SEE_SUBCOMMANDS,
        subcommands: LATENCY_SUBCOMMANDS,
        ..spec(
            464,
            "latency",
            -2,
            Flags::NONE,
            "Groups the subcommands that report this node's latencies.",
        )
    },
    Spec {
        since: "4.0.0",
        complexity: COMPLEXITY_SEE_SUBCOMMANDS,
        subcommands: MEMORY_SUBCOMMANDS,
        ..spec(
            470,
            "memory",
            -2,
            Flags::NONE,
            "Groups the subcommands that report memory use.",
        )
    },
    Spec {
        since: "4.0.0",
        complexity: COMPLEXITY_SEE_SUBCOMMANDS,
        subcommands: MODULE_SUBCOMMANDS,
        ..spec(
            491,
            "module",
            -2,
            Flags::NONE,
            "Exists for compatibility; quorate loads no modules.",
        )
    },
    Spec {
        since: "2.2.12",
        complexity: COMPLEXITY_SEE_SUBCOMMANDS,
        subcommands: SLOWLOG_SUBCOMMANDS,
        ..spec(
            481,
            "slowlog",
            -2,
            Flags::NONE,
            "Groups the subcommands for this node's record of slow commands.",
        )
    },
];

const LATENCY_SUBCOMMANDS: &[Spec] = &[
    Spec {
        since: "2.8.13",
        ..spec(
            465,
            "latency|doctor",
            2,
            ADMIN_FLAGS,
            "Explains in plain text where writes spend their time.",
        )
    },
    Spec {
        since: "7.0.0",
        complexity: "O(N) for N commands reported",
        ..spec(
            466,
            "latency|histogram",
            -2,
            ADMIN_FLAGS,
            "Reports each command's call count and latency buckets.",
        )
    },
    Spec {
        since: "2.8.13",
        ..spec(
            467,
            "latency|reset",
            -2,
            ADMIN_FLAGS,
            "Discards recorded latency samples.",
        )
    },
    spec(
        468,
        "latency|stages",
        2,
        ADMIN_FLAGS,
        "Returns the latencies of the stages of a write.",
    ),
    Spec {
        since: "2.8.13",
        ..spec(
            486,
            "latency|latest",
            2,
            ADMIN_FLAGS,
            "Shows each event's most recent and worst latency spike.",
        )
    },
    Spec {
        since: "2.8.13",
        ..spec(
            487,
            "latency|history",
            3,
            ADMIN_FLAGS,
            "Lists when an event had latency spikes, and how long they were.",
        )
    },
    Spec {
        since: "2.8.13",
        ..spec(
            488,
            "latency|graph",
            3,
            ADMIN_FLAGS,
            "Draws an event's latency spikes as an ASCII chart.",
        )
    },
    Spec {
        since: "2.8.13",
        ..help_spec(469, "latency|help")
    },
];

const MEMORY_SUBCOMMANDS: &[Spec] = &[
    Spec {
        since: "4.0.0",
        keys: Keys::Range {
            first: 2,
            last: 2,
            step: 1,
        },
        route: Route::Read,
        handler: Some(memory_usage),
        ..spec(
            471,
            "memory|usage",
            -3,
            Flags::READONLY,
            "Reports how many bytes a key and its value occupy.",
        )
    },
    Spec {
        since: "4.0.0",
        ..spec(
            472,
            "memory|doctor",
            2,
            Flags::NONE,
            "Points out unusual memory figures in plain text.",
        )
    },
    Spec {
        since: "4.0.0",
        ..spec(
            473,
            "memory|stats",
            2,
            Flags::NONE,
            "Breaks this node's memory down into data, log, clients and overhead.",
        )
    },
    Spec {
        since: "4.0.0",
        ..spec(
            489,
            "memory|purge",
            2,
            Flags::NONE,
            "Returns free memory to the operating system now.",
        )
    },
    Spec {
        since: "4.0.0",
        ..spec(
            490,
            "memory|malloc-stats",
            2,
            Flags::NONE,
            "Replies that allocator statistics are not supported.",
        )
    },
    Spec {
        since: "4.0.0",
        ..help_spec(474, "memory|help")
    },
];

const MODULE_SUBCOMMANDS: &[Spec] = &[
    Spec {
        since: "4.0.0",
        ..spec(
            492,
            "module|list",
            2,
            Flags::ADMIN.or(Flags::NOSCRIPT),
            "Names the Redis modules whose types are built in.",
        )
    },
    help_spec(493, "module|help"),
];

/// A subcommand of `SLOWLOG`.
const fn slowlog_subcommand(
    id: u16,
    name: &'static str,
    arity: i32,
    summary: &'static str,
) -> Spec {
    Spec {
        since: "2.2.12",
        ..spec(id, name, arity, HELP_FLAGS.or(Flags::ADMIN), summary)
    }
}

const SLOWLOG_SUBCOMMANDS: &[Spec] = &[
    Spec {
        complexity: "O(N) for N entries returned",
        ..slowlog_subcommand(
            482,
            "slowlog|get",
            -2,
            "Lists recent slow commands with their durations.",
        )
    },
    slowlog_subcommand(483, "slowlog|len", 2, "Counts the recorded slow commands."),
    Spec {
        complexity: "O(N) for N entries",
        ..slowlog_subcommand(
            484,
            "slowlog|reset",
            2,
            "Discards the recorded slow commands.",
        )
    },
    Spec {
        since: "6.2.0",
        ..help_spec(485, "slowlog|help")
    },
];

fn status_reply(text: String) -> Reply<'static> {
    Reply::Raw(format!("+{text}\r\n").into_bytes().into())
}

/// Redis' LRU clock counts seconds and is 24 bits wide.
const LRU_CLOCK_MASK: u64 = (1 << 24) - 1;

/// `DEBUG OBJECT key`. `serializedlength` is the value's size in a checkpoint.
fn debug_object<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let entry = context.peek_entry(args.get(1)).ok_or(Error::NO_SUCH_KEY)?;
    let mut serialized = Vec::new();
    entry.value().serialize(&mut serialized);
    let database = context.require_local_shard()?.database;
    let inspector = database.inspector();
    let (address, encoding) = (inspector.address(entry), entry.value().encoding());
    let length = serialized.len();
    let idle_s = inspector
        .clock(entry)
        .or(database.assumed_clock(context.now_ms))
        .map_or(0, |clock| clock.idle_s(context.now_ms));
    let last_access_s = (context.now_ms / 1000).saturating_sub(idle_s);
    Ok(status_reply(format!(
        "Value at:{address:#x} refcount:1 encoding:{encoding} serializedlength:{length} \
         lru:{} lru_seconds_idle:{idle_s}",
        last_access_s & LRU_CLOCK_MASK
    )))
}

/// `DEBUG DIGEST-VALUE key ..`. A missing key's digest is all zeros.
fn debug_digest_value<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let digests = args.iter_from(1).map(|key| {
        let mut serialized = Vec::new();
        let entry = context.peek_entry(key);
        status_reply(
            entry
                .map_or_else(Digest::default, |entry| {
                    entry.value().serialize(&mut serialized);
                    Digest::of_value(&serialized)
                })
                .to_string(),
        )
    });
    Ok(Reply::Array(digests.collect()))
}

/// How many elements the estimate of `MEMORY USAGE` measures by default, as in Redis.
const DEFAULT_SAMPLES: usize = 5;

/// `MEMORY USAGE key [SAMPLES count]`. Every data structure tracks its allocated size, so `SAMPLES` affects only the
/// estimate that replaces it in a script that may write.
fn memory_usage<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let samples = match args.len() {
        3 => DEFAULT_SAMPLES,
        5 if args.is(3, "samples") => match parse_int(args.get(4)).ok_or(Error::NOT_INTEGER)? {
            ..0 => return Err(Error::SYNTAX),
            0 => usize::MAX,
            samples => samples as usize,
        },
        _ => return Err(Error::SYNTAX),
    };
    let key = args.get(2);
    let Some(entry) = context.peek_entry(key) else {
        return Ok(Reply::Null);
    };
    if let Some(local) = context.local_shard() {
        let inspector = local.database.inspector();
        return Ok(Reply::count(inspector.allocated_bytes(entry)));
    }
    let bytes = estimated_size(key, entry.value(), samples);
    context.sink.scanned_units += entry.value().element_count().min(samples);
    Ok(Reply::count(bytes))
}
