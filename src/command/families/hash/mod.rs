//! Hash commands: those on named fields (`fields`), on field expiry (`expiry`), and on all fields (`all_fields`).

mod all_fields;
mod expiry;
mod fields;
mod request;

pub(in crate::command) use expiry::remove_expired_fields;

use crate::catalog::Feature;
use crate::command::spec::{Flags, Group, Spec};

/// Id of the internal command `__hevict`, which the leader proposes through Raft to evict entries of a typed map.
pub const EVICT_FIELDS_ID: u16 = 249;

/// Builds the default spec (command table entry) for a command whose only key is argument 1.
const fn spec(id: u16, name: &'static str, arity: i32, flags: Flags) -> Spec {
    Spec::for_single_key(Group::Hash, id, name, arity, flags)
}

pub(in crate::command) const SPECS: &[Spec] = &[
    Spec {
        handler: Some(fields::HSET),
        since: "2.0.0",
        complexity: "O(N) for N fields given",
        summary: "Writes hash fields and returns how many are new.",
        ..spec(200, "hset", -4, Flags::WRITE_DENYOOM_FAST)
    },
    Spec {
        handler: Some(fields::HMSET),
        since: "2.0.0",
        complexity: "O(N) for N fields given",
        summary: "Works like HSET, but replies with OK.",
        ..spec(201, "hmset", -4, Flags::WRITE_DENYOOM_FAST)
    },
    Spec {
        handler: Some(fields::hsetnx),
        since: "2.0.0",
        summary: "Adds a hash field without overwriting an existing one.",
        ..spec(202, "hsetnx", 4, Flags::WRITE_DENYOOM_FAST)
    },
    Spec {
        handler: Some(fields::hget),
        since: "2.0.0",
        summary: "Reads one hash field, or null if it is missing.",
        ..spec(203, "hget", 3, Flags::READ_FAST)
    },
    Spec {
        handler: Some(fields::hmget),
        since: "2.0.0",
        complexity: "O(N) for N fields given",
        summary: "Reads the given hash fields, with null for each missing one.",
        ..spec(204, "hmget", -3, Flags::READ_FAST)
    },
    Spec {
        handler: Some(all_fields::hgetall),
        since: "2.0.0",
        complexity: "O(N) for N fields in the hash",
        summary: "Reads an entire hash as field-value pairs.",
        ..spec(205, "hgetall", 2, Flags::READ)
    },
    Spec {
        handler: Some(fields::hdel),
        since: "2.0.0",
        complexity: "O(N) for N fields given",
        summary: "Removes the given hash fields and returns how many existed.",
        ..spec(206, "hdel", -3, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(all_fields::hlen),
        since: "2.0.0",
        summary: "Counts a hash's fields.",
        ..spec(207, "hlen", 2, Flags::READ_FAST)
    },
    Spec {
        handler: Some(fields::hexists),
        since: "2.0.0",
        summary: "Returns 1 if a hash has the field, otherwise 0.",
        ..spec(208, "hexists", 3, Flags::READ_FAST)
    },
    Spec {
        handler: Some(all_fields::hkeys),
        since: "2.0.0",
        complexity: "O(N) for N fields in the hash",
        summary: "Lists a hash's field names.",
        ..spec(209, "hkeys", 2, Flags::READ)
    },
    Spec {
        handler: Some(all_fields::hvals),
        since: "2.0.0",
        complexity: "O(N) for N fields in the hash",
        summary: "Lists a hash's values without their field names.",
        ..spec(210, "hvals", 2, Flags::READ)
    },
    Spec {
        handler: Some(fields::hstrlen),
        since: "3.2.0",
        summary: "Reports how many bytes a hash field holds.",
        ..spec(211, "hstrlen", 3, Flags::READ_FAST)
    },
    Spec {
        handler: Some(fields::hincrby),
        since: "2.0.0",
        summary: "Adds an integer to a hash field and returns the sum.",
        ..spec(212, "hincrby", 4, Flags::WRITE_DENYOOM_FAST)
    },
    Spec {
        handler: Some(fields::hincrbyfloat),
        since: "2.6.0",
        summary: "Adds a decimal number to a hash field and returns the sum.",
        ..spec(213, "hincrbyfloat", 4, Flags::WRITE_DENYOOM_FAST)
    },
    Spec {
        handler: Some(all_fields::hrandfield),
        since: "6.2.0",
        complexity: "O(N) for N fields returned",
        summary: "Samples a hash's fields, optionally with their values.",
        ..spec(214, "hrandfield", -2, Flags::READ)
    },
    Spec {
        handler: Some(all_fields::hscan),
        since: "2.8.0",
        complexity: "O(N) for N fields visited",
        summary: "Returns a batch of hash fields and the cursor for the next batch.",
        ..spec(215, "hscan", -3, Flags::READ)
    },
    Spec {
        handler: Some(expiry::hexpire),
        since: "7.4.0",
        complexity: "O(N) for N fields given",
        summary: "Makes hash fields expire after a number of seconds.",
        ..spec(216, "hexpire", -6, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(expiry::hpexpire),
        since: "7.4.0",
        complexity: "O(N) for N fields given",
        summary: "Makes hash fields expire after a number of milliseconds.",
        ..spec(217, "hpexpire", -6, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(expiry::hexpireat),
        since: "7.4.0",
        complexity: "O(N) for N fields given",
        summary: "Makes hash fields expire at a Unix time in seconds.",
        ..spec(218, "hexpireat", -6, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(expiry::hpexpireat),
        since: "7.4.0",
        complexity: "O(N) for N fields given",
        summary: "Makes hash fields expire at a Unix time in milliseconds.",
        ..spec(219, "hpexpireat", -6, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(expiry::httl),
        since: "7.4.0",
        complexity: "O(N) for N fields given",
        summary: "Reports how many seconds each given hash field has left.",
        ..spec(220, "httl", -5, Flags::READ_FAST)
    },
    Spec {
        handler: Some(expiry::hpttl),
        since: "7.4.0",
        complexity: "O(N) for N fields given",
        summary: "Reports how many milliseconds each given hash field has left.",
        ..spec(221, "hpttl", -5, Flags::READ_FAST)
    },
    Spec {
        handler: Some(expiry::hexpiretime),
        since: "7.4.0",
        complexity: "O(N) for N fields given",
        summary: "Reports when each given hash field expires, in Unix seconds.",
        ..spec(222, "hexpiretime", -5, Flags::READ_FAST)
    },
    Spec {
        handler: Some(expiry::HPEXPIRETIME),
        since: "7.4.0",
        complexity: "O(N) for N fields given",
        summary: "Reports when each given hash field expires, in Unix milliseconds.",
        ..spec(223, "hpexpiretime", -5, Flags::READ_FAST)
    },
    Spec {
        handler: Some(expiry::hpersist),
        since: "7.4.0",
        complexity: "O(N) for N fields given",
        summary: "Stops hash fields from expiring.",
        ..spec(224, "hpersist", -5, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(expiry::hgetex),
        since: "8.0.0",
        complexity: "O(N) for N fields given",
        summary: "Reads hash fields, and can change or cancel their expiry in the same step.",
        ..spec(225, "hgetex", -5, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(expiry::hsetex),
        since: "8.0.0",
        complexity: "O(N) for N fields given",
        summary: "Writes hash fields with an optional expiry and existence condition.",
        ..spec(226, "hsetex", -6, Flags::WRITE_DENYOOM_FAST)
    },
    Spec {
        handler: Some(expiry::hgetdel),
        since: "8.0.0",
        complexity: "O(N) for N fields given",
        summary: "Removes the given hash fields and replies with what they held.",
        ..spec(227, "hgetdel", -5, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(fields::evict_fields),
        since: "0.4.0",
        version: Feature::EvictableMaps.version(),
        complexity: "O(N) for N fields given",
        summary: "Evicts entries of a typed map; proposed by the leader.",
        ..spec(EVICT_FIELDS_ID, "__hevict", -3, Flags::WRITE_FAST)
    },
];
