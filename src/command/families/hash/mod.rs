//! Hash commands: on single fields (`fields`), on field expiry (`expiry`), and on all fields (`all_fields`).

mod all_fields;
mod expiry;
mod fields;
mod request;

pub(in crate::command) use expiry::remove_expired;

use crate::command::spec::{Flags, Group, Spec};

/// A base spec for a command whose key is argument 1.
const fn spec(id: u16, name: &'static str, arity: i32, flags: Flags) -> Spec {
    Spec::on_key(Group::Hash, id, name, arity, flags)
}

pub(in crate::command) const SPECS: &[Spec] = &[
    Spec {
        handler: Some(fields::HSET),
        since: "2.0.0",
        complexity: "O(1) for each field/value pair added, so O(N) to add N field/value pairs when the command is called with multiple field/value pairs.",
        summary: "Creates or modifies the value of a field in a hash.",
        ..spec(200, "hset", -4, Flags::GROW_FAST)
    },
    Spec {
        handler: Some(fields::HMSET),
        since: "2.0.0",
        complexity: "O(N) where N is the number of fields being set.",
        summary: "Sets the values of multiple fields.",
        ..spec(201, "hmset", -4, Flags::GROW_FAST)
    },
    Spec {
        handler: Some(fields::hsetnx),
        since: "2.0.0",
        summary: "Sets the value of a field in a hash only when the field doesn't exist.",
        ..spec(202, "hsetnx", 4, Flags::GROW_FAST)
    },
    Spec {
        handler: Some(fields::hget),
        since: "2.0.0",
        summary: "Returns the value of a field in a hash.",
        ..spec(203, "hget", 3, Flags::READ_FAST)
    },
    Spec {
        handler: Some(fields::hmget),
        since: "2.0.0",
        complexity: "O(N) where N is the number of fields being requested.",
        summary: "Returns the values of all fields in a hash.",
        ..spec(204, "hmget", -3, Flags::READ_FAST)
    },
    Spec {
        handler: Some(all_fields::hgetall),
        since: "2.0.0",
        complexity: "O(N) where N is the size of the hash.",
        summary: "Returns all fields and values in a hash.",
        ..spec(205, "hgetall", 2, Flags::READ)
    },
    Spec {
        handler: Some(fields::hdel),
        since: "2.0.0",
        complexity: "O(N) where N is the number of fields to be removed.",
        summary: "Deletes one or more fields and their values from a hash. Deletes the hash if no fields remain.",
        ..spec(206, "hdel", -3, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(all_fields::hlen),
        since: "2.0.0",
        summary: "Returns the number of fields in a hash.",
        ..spec(207, "hlen", 2, Flags::READ_FAST)
    },
    Spec {
        handler: Some(fields::hexists),
        since: "2.0.0",
        summary: "Determines whether a field exists in a hash.",
        ..spec(208, "hexists", 3, Flags::READ_FAST)
    },
    Spec {
        handler: Some(all_fields::hkeys),
        since: "2.0.0",
        complexity: "O(N) where N is the size of the hash.",
        summary: "Returns all fields in a hash.",
        ..spec(209, "hkeys", 2, Flags::READ)
    },
    Spec {
        handler: Some(all_fields::hvals),
        since: "2.0.0",
        complexity: "O(N) where N is the size of the hash.",
        summary: "Returns all values in a hash.",
        ..spec(210, "hvals", 2, Flags::READ)
    },
    Spec {
        handler: Some(fields::hstrlen),
        since: "3.2.0",
        summary: "Returns the length of the value of a field.",
        ..spec(211, "hstrlen", 3, Flags::READ_FAST)
    },
    Spec {
        handler: Some(fields::hincrby),
        since: "2.0.0",
        summary: "Increments the integer value of a field in a hash by a number. Uses 0 as initial value if the field doesn't exist.",
        ..spec(212, "hincrby", 4, Flags::GROW_FAST)
    },
    Spec {
        handler: Some(fields::hincrbyfloat),
        since: "2.6.0",
        summary: "Increments the floating point value of a field by a number. Uses 0 as initial value if the field doesn't exist.",
        ..spec(213, "hincrbyfloat", 4, Flags::GROW_FAST)
    },
    Spec {
        handler: Some(all_fields::hrandfield),
        since: "6.2.0",
        complexity: "O(N) where N is the number of fields returned",
        summary: "Returns one or more random fields from a hash.",
        ..spec(214, "hrandfield", -2, Flags::READ)
    },
    Spec {
        handler: Some(all_fields::hscan),
        since: "2.8.0",
        complexity: "O(1) for every call. O(N) for a complete iteration, including enough command calls for the cursor to return back to 0. N is the number of elements inside the collection.",
        summary: "Iterates over fields and values of a hash.",
        ..spec(215, "hscan", -3, Flags::READ)
    },
    Spec {
        handler: Some(expiry::hexpire),
        since: "7.4.0",
        complexity: "O(N) where N is the number of specified fields",
        summary: "Set expiry for hash field using relative time to expire (seconds)",
        ..spec(216, "hexpire", -6, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(expiry::hpexpire),
        since: "7.4.0",
        complexity: "O(N) where N is the number of specified fields",
        summary: "Set expiry for hash field using relative time to expire (milliseconds)",
        ..spec(217, "hpexpire", -6, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(expiry::hexpireat),
        since: "7.4.0",
        complexity: "O(N) where N is the number of specified fields",
        summary: "Set expiry for hash field using an absolute Unix timestamp (seconds)",
        ..spec(218, "hexpireat", -6, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(expiry::hpexpireat),
        since: "7.4.0",
        complexity: "O(N) where N is the number of specified fields",
        summary: "Set expiry for hash field using an absolute Unix timestamp (milliseconds)",
        ..spec(219, "hpexpireat", -6, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(expiry::httl),
        since: "7.4.0",
        complexity: "O(N) where N is the number of specified fields",
        summary: "Returns the TTL in seconds of a hash field.",
        ..spec(220, "httl", -5, Flags::READ_FAST)
    },
    Spec {
        handler: Some(expiry::hpttl),
        since: "7.4.0",
        complexity: "O(N) where N is the number of specified fields",
        summary: "Returns the TTL in milliseconds of a hash field.",
        ..spec(221, "hpttl", -5, Flags::READ_FAST)
    },
    Spec {
        handler: Some(expiry::hexpiretime),
        since: "7.4.0",
        complexity: "O(N) where N is the number of specified fields",
        summary: "Returns the expiration time of a hash field as a Unix timestamp, in seconds.",
        ..spec(222, "hexpiretime", -5, Flags::READ_FAST)
    },
    Spec {
        handler: Some(expiry::HPEXPIRETIME),
        since: "7.4.0",
        complexity: "O(N) where N is the number of specified fields",
        summary: "Returns the expiration time of a hash field as a Unix timestamp, in msec.",
        ..spec(223, "hpexpiretime", -5, Flags::READ_FAST)
    },
    Spec {
        handler: Some(expiry::hpersist),
        since: "7.4.0",
        complexity: "O(N) where N is the number of specified fields",
        summary: "Removes the expiration time for each specified field",
        ..spec(224, "hpersist", -5, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(expiry::hgetex),
        since: "8.0.0",
        complexity: "O(N) where N is the number of specified fields",
        summary: "Get the value of one or more fields of a given hash key, and optionally set their expiration.",
        ..spec(225, "hgetex", -5, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(expiry::hsetex),
        since: "8.0.0",
        complexity: "O(N) where N is the number of fields being set",
        summary: "Set the value of one or more fields of a given hash key, and optionally set their expiration.",
        ..spec(226, "hsetex", -6, Flags::GROW_FAST)
    },
    Spec {
        handler: Some(expiry::hgetdel),
        since: "8.0.0",
        complexity: "O(N) where N is the number of specified fields",
        summary: "Returns the value of a field and deletes it from the hash.",
        ..spec(227, "hgetdel", -5, Flags::WRITE_FAST)
    },
];
