//! Diagnostic commands: latency, memory and the slow log. The node runs them, except those that read a key, such as
//! `MEMORY USAGE`.

use crate::command::context::Context;
use crate::command::spec::{Flags, Group, Keys, Outcome, Route, Spec};
use crate::data::value::Digest;
use crate::net::resp::{Args, Error, Reply, parse_int};

use super::connection::{ADMIN, CONTAINER, HELP};
use super::server::{help, spec};

/// Ids of the internal commands that run `DEBUG OBJECT` and `DEBUG DIGEST-VALUE` on a shard.
pub const DEBUG_OBJECT: u16 = 494;
pub const VALUE_DIGESTS: u16 = 495;

pub(in crate::command) const SPECS: &[Spec] = &[
    Spec {
        handler: Some(debug_object),
        summary: "Shows how a value is kept. Internal.",
        ..Spec::on_key(Group::Server, DEBUG_OBJECT, "__look", 2, Flags::READONLY)
    },
    Spec {
        handler: Some(value_digests),
        keys: Keys::from_first(-1, 1),
        complexity: "O(N) where N is the size of the values.",
        summary: "Returns the digest of each value. Internal.",
        ..Spec::on_key(
            Group::Server,
            VALUE_DIGESTS,
            "__digests",
            -2,
            Flags::READONLY,
        )
    },
    Spec {
        complexity: CONTAINER,
        ..spec(
            463,
            "debug",
            -2,
            ADMIN,
            "A container for debugging commands.",
        )
    },
    Spec {
        since: "2.8.13",
        complexity: CONTAINER,
        subcommands: LATENCY,
        ..spec(
            464,
            "latency",
            -2,
            Flags::NONE,
            "A container for latency diagnostics commands.",
        )
    },
    Spec {
        since: "4.0.0",
        complexity: CONTAINER,
        subcommands: MEMORY,
        ..spec(
            470,
            "memory",
            -2,
            Flags::NONE,
            "A container for memory diagnostics commands.",
        )
    },
    Spec {
        since: "4.0.0",
        complexity: CONTAINER,
        subcommands: MODULE,
        ..spec(
            491,
            "module",
            -2,
            Flags::NONE,
            "A container for module commands.",
        )
    },
    Spec {
        since: "2.2.12",
        complexity: CONTAINER,
        subcommands: SLOWLOG,
        ..spec(
            481,
            "slowlog",
            -2,
            Flags::NONE,
            "A container for slow log commands.",
        )
    },
];

const LATENCY: &[Spec] = &[
    Spec {
        since: "2.8.13",
        ..spec(
            465,
            "latency|doctor",
            2,
            ADMIN,
            "Returns a human-readable report of where the time of a write goes.",
        )
    },
    Spec {
        since: "7.0.0",
        complexity: "O(N) where N is the number of commands with latency information being \
                     retrieved.",
        ..spec(
            466,
            "latency|histogram",
            -2,
            ADMIN,
            "Returns the cumulative distribution of latencies of a subset or all commands.",
        )
    },
    Spec {
        since: "2.8.13",
        ..spec(467, "latency|reset", -2, ADMIN, "Resets the latency data.")
    },
    spec(
        468,
        "latency|stages",
        2,
        ADMIN,
        "Returns the latencies of the stages of a write.",
    ),
    Spec {
        since: "2.8.13",
        ..spec(
            486,
            "latency|latest",
            2,
            ADMIN,
            "Returns the latest latency samples for all events.",
        )
    },
    Spec {
        since: "2.8.13",
        ..spec(
            487,
            "latency|history",
            3,
            ADMIN,
            "Returns timestamp-latency samples for an event.",
        )
    },
    Spec {
        since: "2.8.13",
        ..spec(
            488,
            "latency|graph",
            3,
            ADMIN,
            "Returns a latency graph for an event.",
        )
    },
    Spec {
        since: "2.8.13",
        ..help(469, "latency|help")
    },
];

const MEMORY: &[Spec] = &[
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
            "Estimates the memory usage of a key.",
        )
    },
    Spec {
        since: "4.0.0",
        ..spec(
            472,
            "memory|doctor",
            2,
            Flags::NONE,
            "Outputs a memory problems report.",
        )
    },
    Spec {
        since: "4.0.0",
        ..spec(
            473,
            "memory|stats",
            2,
            Flags::NONE,
            "Returns details about memory usage.",
        )
    },
    Spec {
        since: "4.0.0",
        ..spec(
            489,
            "memory|purge",
            2,
            Flags::NONE,
            "Asks the allocator to release memory.",
        )
    },
    Spec {
        since: "4.0.0",
        ..spec(
            490,
            "memory|malloc-stats",
            2,
            Flags::NONE,
            "Returns the allocator's statistics.",
        )
    },
    Spec {
        since: "4.0.0",
        ..help(474, "memory|help")
    },
];

const MODULE: &[Spec] = &[
    Spec {
        since: "4.0.0",
        ..spec(
            492,
            "module|list",
            2,
            Flags::ADMIN.or(Flags::NOSCRIPT),
            "Returns all loaded modules: none.",
        )
    },
    help(493, "module|help"),
];

/// A subcommand of `SLOWLOG`.
const fn slowlog(id: u16, name: &'static str, arity: i32, summary: &'static str) -> Spec {
    Spec {
        since: "2.2.12",
        ..spec(id, name, arity, HELP.or(Flags::ADMIN), summary)
    }
}

const SLOWLOG: &[Spec] = &[
    Spec {
        complexity: "O(N) where N is the number of entries returned",
        ..slowlog(482, "slowlog|get", -2, "Returns the slow log's entries.")
    },
    slowlog(
        483,
        "slowlog|len",
        2,
        "Returns the number of entries in the slow log.",
    ),
    Spec {
        complexity: "O(N) where N is the number of entries in the slowlog",
        ..slowlog(
            484,
            "slowlog|reset",
            2,
            "Clears all entries from the slow log.",
        )
    },
    Spec {
        since: "6.2.0",
        ..help(485, "slowlog|help")
    },
];

/// A status line.
fn line(text: String) -> Reply<'static> {
    Reply::Raw(format!("+{text}\r\n").into_bytes().into())
}

/// Redis' LRU clock has 24 bits, in seconds.
const LRU_MASK: u64 = (1 << 24) - 1;

/// `DEBUG OBJECT key`. A value's length is that of its image in a checkpoint.
fn debug_object<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let entry = context.peek_entry(args.get(1)).ok_or(Error::NO_SUCH_KEY)?;
    let mut image = Vec::new();
    entry.value().write_image(&mut image);
    let (address, encoding) = (entry.address(), entry.value().encoding());
    let length = image.len();
    let idle_s = entry
        .clock()
        .map_or(0, |clock| clock.idle_s(context.now_ms));
    let touched_s = (context.now_ms / 1000).saturating_sub(idle_s);
    Ok(line(format!(
        "Value at:{address:#x} refcount:1 encoding:{encoding} serializedlength:{length} \
         lru:{} lru_seconds_idle:{idle_s}",
        touched_s & LRU_MASK
    )))
}

/// `DEBUG DIGEST-VALUE key ..`. A missing key's digest is all zeros.
fn value_digests<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    let digests = args.iter_from(1).map(|key| {
        let mut image = Vec::new();
        let entry = context.peek_entry(key);
        line(
            entry
                .map_or_else(Digest::default, |entry| {
                    entry.value().write_image(&mut image);
                    Digest::of_value(&image)
                })
                .to_string(),
        )
    });
    Ok(Reply::Array(digests.collect()))
}

/// `MEMORY USAGE key [SAMPLES count]`: nothing is sampled, since structures count their bytes.
fn memory_usage<'k>(context: &'k mut Context<'_>, args: Args<'_>) -> Outcome<'k> {
    match args.len() {
        3 => {}
        5 if args.is(3, "samples") => {
            let samples = parse_int(args.get(4)).ok_or(Error::NOT_INTEGER)?;
            if samples < 0 {
                return Err(Error::SYNTAX);
            }
        }
        _ => return Err(Error::SYNTAX),
    }
    let key = args.get(2);
    Ok(match context.peek_entry(key) {
        Some(entry) => Reply::count(entry.bytes()),
        None => Reply::Null,
    })
}
