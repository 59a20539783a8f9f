//! The command table entries ([`Spec`]) of the string commands.

use crate::catalog::version;
use crate::command::spec::{Flags, Group, Keys, Spec};

use super::{condition, get, increx, lcs, mget, number, set, slice, strlen};

const fn key_range(last: i32, step: i32) -> Keys {
    Keys::Range {
        first: 1,
        last,
        step,
    }
}

/// A base spec for a command whose key is argument 1.
const fn spec(id: u16, name: &'static str, arity: i32, flags: Flags) -> Spec {
    Spec::for_single_key(Group::String, id, name, arity, flags)
}

const ALL_KEYS: Keys = key_range(-1, 1);
const KEY_VALUE_PAIRS: Keys = key_range(-1, 2);
const TWO_KEYS: Keys = key_range(2, 1);

const READ_FAST: Flags = Flags::READONLY.or(Flags::FAST);
const WRITE_DENYOOM: Flags = Flags::WRITE.or(Flags::DENYOOM);
const WRITE_DENYOOM_FAST: Flags = WRITE_DENYOOM.or(Flags::FAST);

pub(in crate::command) const SPECS: &[Spec] = &[
    Spec {
        handler: Some(get),
        summary: "Reads a string, or null if the key is missing.",
        ..spec(1, "get", 2, READ_FAST)
    },
    Spec {
        handler: Some(set::set),
        summary: "Stores a string in place of any old value, with an optional condition and expiry.",
        ..spec(2, "set", -3, WRITE_DENYOOM)
    },
    Spec {
        handler: Some(number::incr),
        summary: "Adds 1 to a counter and returns the result.",
        ..spec(3, "incr", 2, WRITE_DENYOOM_FAST)
    },
    Spec {
        handler: Some(set::mset),
        keys: KEY_VALUE_PAIRS,
        since: "1.0.1",
        complexity: "O(N) for N keys",
        summary: "Stores several strings, given as key-value pairs.",
        ..spec(4, "mset", -3, WRITE_DENYOOM)
    },
    Spec {
        handler: Some(mget),
        keys: ALL_KEYS,
        complexity: "O(N) for N keys",
        summary: "Reads several keys, with null for each that holds no string.",
        ..spec(5, "mget", -2, READ_FAST)
    },
    Spec {
        handler: Some(slice::append),
        since: "2.0.0",
        complexity: "Amortized O(N) for N bytes written",
        summary: "Extends a string at its end and returns the new length.",
        ..spec(6, "append", 3, WRITE_DENYOOM_FAST)
    },
    // Simulates a command of the next release, for upgrade tests.
    #[cfg(debug_assertions)]
    Spec {
        handler: Some(slice::append),
        version: version::NEWEST + 1,
        summary: "Works like APPEND. For upgrade tests.",
        ..spec(49, "append.next", 3, WRITE_DENYOOM_FAST)
    },
    Spec {
        handler: Some(number::decr),
        summary: "Subtracts 1 from a counter and returns the result.",
        ..spec(7, "decr", 2, WRITE_DENYOOM_FAST)
    },
    Spec {
        handler: Some(number::decrby),
        summary: "Subtracts an integer from a counter and returns the result.",
        ..spec(8, "decrby", 3, WRITE_DENYOOM_FAST)
    },
    Spec {
        handler: Some(set::getdel),
        since: "6.2.0",
        summary: "Removes a string key and replies with what it held.",
        ..spec(9, "getdel", 2, Flags::WRITE.or(Flags::FAST))
    },
    Spec {
        handler: Some(condition::delifeq),
        since: "9.0.0",
        summary: "Compares a string with the argument, and removes the key when they are equal.",
        ..spec(23, "delifeq", 3, Flags::WRITE.or(Flags::FAST))
    },
    Spec {
        handler: Some(set::getex),
        since: "6.2.0",
        summary: "Reads a string, and can change or cancel its expiry in the same step.",
        ..spec(10, "getex", -2, Flags::WRITE.or(Flags::FAST))
    },
    Spec {
        handler: Some(slice::getrange),
        since: "2.4.0",
        complexity: "O(N) for N bytes returned",
        summary: "Reads the bytes between two offsets of a string, both included.",
        ..spec(11, "getrange", 4, Flags::READONLY)
    },
    Spec {
        handler: Some(set::getset),
        summary: "Swaps in a new string and replies with the old one.",
        ..spec(12, "getset", 3, WRITE_DENYOOM_FAST)
    },
    Spec {
        handler: Some(number::incrby),
        summary: "Adds an integer to a counter and returns the result.",
        ..spec(13, "incrby", 3, WRITE_DENYOOM_FAST)
    },
    Spec {
        handler: Some(number::incrbyfloat),
        since: "2.6.0",
        summary: "Adds a decimal number to a numeric string and returns the result.",
        ..spec(14, "incrbyfloat", 3, WRITE_DENYOOM_FAST)
    },
    Spec {
        handler: Some(lcs::lcs),
        keys: TWO_KEYS,
        since: "7.0.0",
        complexity: "O(N * M) for strings of N and M bytes",
        summary: "Compares two strings for their longest common subsequence, its length or its positions.",
        ..spec(15, "lcs", -3, Flags::READONLY)
    },
    Spec {
        handler: Some(set::msetnx),
        keys: KEY_VALUE_PAIRS,
        since: "1.0.1",
        complexity: "O(N) for N keys",
        summary: "Works like MSET, but writes nothing if any of the keys exists.",
        ..spec(16, "msetnx", -3, WRITE_DENYOOM)
    },
    Spec {
        handler: Some(set::psetex),
        since: "2.6.0",
        summary: "Stores a string that expires after a number of milliseconds.",
        ..spec(17, "psetex", 4, WRITE_DENYOOM)
    },
    Spec {
        handler: Some(set::setex),
        since: "2.0.0",
        summary: "Stores a string that expires after a number of seconds.",
        ..spec(18, "setex", 4, WRITE_DENYOOM)
    },
    Spec {
        handler: Some(set::setnx),
        summary: "Stores a string unless the key is taken, and reports whether it did.",
        ..spec(19, "setnx", 3, WRITE_DENYOOM_FAST)
    },
    Spec {
        handler: Some(slice::setrange),
        since: "2.2.0",
        complexity: "Amortized O(N) for N bytes written",
        summary: "Writes bytes into a string at an offset, filling any gap with zeros.",
        ..spec(20, "setrange", 4, WRITE_DENYOOM)
    },
    Spec {
        handler: Some(strlen),
        since: "2.2.0",
        summary: "Reports how many bytes a string holds.",
        ..spec(21, "strlen", 2, READ_FAST)
    },
    Spec {
        handler: Some(slice::getrange),
        complexity: "O(N) for N bytes returned",
        summary: "Works like GETRANGE, under its older name.",
        ..spec(22, "substr", 4, Flags::READONLY)
    },
    Spec {
        handler: Some(set::msetex),
        keys: Keys::CountedPairs,
        since: "8.4.0",
        version: version::SECOND,
        complexity: "O(N) for N keys",
        summary: "Works like MSET, with one condition and one expiry for all keys.",
        ..spec(24, "msetex", -4, WRITE_DENYOOM.or(Flags::MOVABLE_KEYS))
    },
    Spec {
        handler: Some(condition::delex),
        since: "8.4.0",
        version: version::SECOND,
        complexity: "O(N) for N bytes of the value",
        summary: "Removes a key, optionally after checking its value or digest.",
        ..spec(25, "delex", -2, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(condition::digest),
        since: "8.4.0",
        version: version::SECOND,
        complexity: "O(N) for N bytes of the value",
        summary: "Hashes a string with XXH3, for the IFDEQ and IFDNE conditions.",
        ..spec(26, "digest", 2, READ_FAST)
    },
    Spec {
        handler: Some(increx::increx),
        since: "8.8.0",
        version: version::SECOND,
        summary: "Adds to a counter, with optional bounds and expiry, and reports the amount applied.",
        ..spec(27, "increx", -2, WRITE_DENYOOM_FAST)
    },
];
