//! Specs (command table entries) of the generic key commands.

use crate::command::spec::{Category, Combine, Flags, Group, Keys, Route, Spec};

use super::{databases, del, dump, exists, object, rename, scan, sort, ttl, type_command};

const fn key_range(first: i32, last: i32) -> Keys {
    Keys::Range {
        first,
        last,
        step: 1,
    }
}

/// Builds the default spec (command table entry) for a command whose only key is argument 1.
pub(super) const fn spec(id: u16, name: &'static str, arity: i32, flags: Flags) -> Spec {
    Spec::for_single_key(Group::Generic, id, name, arity, flags)
}

/// Id of the internal command `__expire`, which the leader proposes through Raft to remove expired keys.
pub const EXPIRE_ID: u16 = 99;

/// Id of the internal command `__evict`, which the leader proposes through Raft to evict a key.
pub const EVICT_ID: u16 = 98;

/// Id of the internal command `__touch`, by which a follower tells the leader which keys its clients have read, for LRU
/// and LFU eviction.
pub const TOUCH_ID: u16 = 97;

/// Ids of `RESTORE` and `RESTORE-ASKING`.
pub const RESTORE_IDS: [u16; 2] = [74, 85];

const ALL_ARGS_ARE_KEYS: Keys = key_range(1, -1);
const TWO_KEYS: Keys = key_range(1, 2);
pub(super) const KEY_AT_ARGUMENT_2: Keys = key_range(2, 2);

const KEYSPACE_DANGEROUS_CATEGORIES: Category =
    Category(Category::KEYSPACE.0 | Category::DANGEROUS.0);

const SORT_CATEGORIES: Category =
    Category(Category::SET.0 | Category::SORTEDSET.0 | Category::LIST.0 | Category::DANGEROUS.0);

const SORT_COMPLEXITY: &str = "O(N log N) for N elements";

const RESTORE_SPEC: Spec = Spec {
    handler: Some(dump::restore),
    category: Category::DANGEROUS,
    since: "2.6.0",
    complexity: "O(N) for N bytes of payload; O(N log N) for a sorted set",
    summary: "Decodes a DUMP payload and stores it under a key.",
    ..spec(
        RESTORE_IDS[0],
        "restore",
        -4,
        Flags::WRITE.or(Flags::DENYOOM),
    )
};

pub(in crate::command) const SPECS: &[Spec] = &[
    Spec {
        handler: Some(del),
        keys: ALL_ARGS_ARE_KEYS,
        complexity: "O(N) for N keys, plus freeing their values",
        summary: "Removes the given keys and returns how many existed.",
        ..spec(50, "del", -2, Flags::WRITE)
    },
    Spec {
        handler: Some(databases::dbsize),
        keys: Keys::None,
        route: Route::ReadAll(Combine::Sum),
        group: Group::Server,
        category: Category::KEYSPACE,
        summary: "Counts the selected database's keys.",
        ..spec(51, "dbsize", 1, Flags::READONLY.or(Flags::FAST))
    },
    Spec {
        handler: Some(del),
        keys: ALL_ARGS_ARE_KEYS,
        since: "4.0.0",
        complexity: "O(N) for N keys",
        summary: "Works like DEL; both free large values in the background.",
        ..spec(52, "unlink", -2, Flags::WRITE.or(Flags::FAST))
    },
    Spec {
        handler: Some(exists),
        keys: ALL_ARGS_ARE_KEYS,
        complexity: "O(N) for N keys",
        summary: "Counts how many of the given keys are present.",
        ..spec(53, "exists", -2, Flags::READONLY.or(Flags::FAST))
    },
    Spec {
        handler: Some(exists),
        keys: ALL_ARGS_ARE_KEYS,
        since: "3.2.1",
        complexity: "O(N) for N keys",
        summary: "Marks keys as recently used and counts those that are present.",
        ..spec(54, "touch", -2, Flags::READONLY.or(Flags::FAST))
    },
    Spec {
        handler: Some(type_command),
        summary: "Names a key's data type, or none for a missing key.",
        ..spec(55, "type", 2, Flags::READONLY.or(Flags::FAST))
    },
    Spec {
        handler: Some(ttl::expire),
        summary: "Makes a key expire after a number of seconds.",
        ..spec(56, "expire", -3, Flags::WRITE.or(Flags::FAST))
    },
    Spec {
        handler: Some(ttl::pexpire),
        since: "2.6.0",
        summary: "Makes a key expire after a number of milliseconds.",
        ..spec(57, "pexpire", -3, Flags::WRITE.or(Flags::FAST))
    },
    Spec {
        handler: Some(ttl::expireat),
        since: "1.2.0",
        summary: "Makes a key expire at a Unix time in seconds.",
        ..spec(58, "expireat", -3, Flags::WRITE.or(Flags::FAST))
    },
    Spec {
        handler: Some(ttl::pexpireat),
        since: "2.6.0",
        summary: "Makes a key expire at a Unix time in milliseconds.",
        ..spec(59, "pexpireat", -3, Flags::WRITE.or(Flags::FAST))
    },
    Spec {
        handler: Some(ttl::ttl),
        summary: "Reports how many seconds a key has left.",
        ..spec(60, "ttl", 2, Flags::READONLY.or(Flags::FAST))
    },
    Spec {
        handler: Some(ttl::pttl),
        since: "2.6.0",
        summary: "Reports how many milliseconds a key has left.",
        ..spec(61, "pttl", 2, Flags::READONLY.or(Flags::FAST))
    },
    Spec {
        handler: Some(ttl::EXPIRETIME),
        since: "7.0.0",
        summary: "Reports when a key expires, in Unix seconds.",
        ..spec(62, "expiretime", 2, Flags::READONLY.or(Flags::FAST))
    },
    Spec {
        handler: Some(ttl::PEXPIRETIME),
        since: "7.0.0",
        summary: "Reports when a key expires, in Unix milliseconds.",
        ..spec(63, "pexpiretime", 2, Flags::READONLY.or(Flags::FAST))
    },
    Spec {
        handler: Some(ttl::persist),
        since: "2.2.0",
        summary: "Stops a key from expiring.",
        ..spec(64, "persist", 2, Flags::WRITE.or(Flags::FAST))
    },
    Spec {
        handler: Some(rename::rename),
        keys: TWO_KEYS,
        summary: "Moves a value and its expiry to another name, replacing any key there.",
        ..spec(65, "rename", 3, Flags::WRITE)
    },
    Spec {
        handler: Some(rename::renamenx),
        keys: TWO_KEYS,
        summary: "Works like RENAME, but does nothing if the new name is taken.",
        ..spec(66, "renamenx", 3, Flags::WRITE.or(Flags::FAST))
    },
    Spec {
        handler: Some(rename::copy),
        keys: TWO_KEYS,
        since: "6.2.0",
        complexity: "O(N) for N bytes of the value",
        summary: "Duplicates a value and its expiry under another name or in another database.",
        ..spec(67, "copy", -3, Flags::WRITE.or(Flags::DENYOOM))
    },
    Spec {
        handler: Some(rename::move_),
        summary: "Transfers a key to the given database, unless its name is taken there.",
        ..spec(68, "move", 3, Flags::WRITE.or(Flags::FAST))
    },
    Spec {
        handler: Some(scan::keys),
        keys: Keys::None,
        route: Route::ReadAll(Combine::Concat),
        category: Category::DANGEROUS,
        complexity: "O(N) for N keys in the database",
        summary: "Searches the entire database for names that fit a glob.",
        ..spec(69, "keys", 2, Flags::READONLY)
    },
    Spec {
        handler: Some(scan::scan),
        keys: Keys::None,
        route: Route::ReadAll(Combine::ScanPage),
        since: "2.8.0",
        complexity: "O(N) for N keys visited",
        summary: "Returns a batch of keys and the cursor for the next batch.",
        ..spec(70, "scan", -2, Flags::READONLY)
    },
    Spec {
        handler: Some(scan::randomkey),
        keys: Keys::None,
        route: Route::ReadAll(Combine::RandomPick),
        summary: "Picks one unexpired key at random.",
        ..spec(71, "randomkey", 1, Flags::READONLY)
    },
    Spec {
        keys: Keys::None,
        route: Route::Session,
        subcommands: object::SUBCOMMANDS,
        since: "2.2.3",
        complexity: "See each subcommand",
        summary: "Groups the subcommands that report a key's metadata.",
        ..spec(72, "object", -2, Flags::NONE)
    },
    Spec {
        handler: Some(dump::dump),
        since: "2.6.0",
        complexity: "O(N) for N bytes of the value",
        summary: "Encodes a key's value as an RDB payload for RESTORE.",
        ..spec(73, "dump", 2, Flags::READONLY)
    },
    RESTORE_SPEC,
    Spec {
        since: "3.0.0",
        flags: RESTORE_SPEC.flags.or(Flags::ASKING),
        group: Group::Server,
        category: KEYSPACE_DANGEROUS_CATEGORIES,
        summary: "Works like RESTORE, for tools that migrate keys within Redis Cluster.",
        id: RESTORE_IDS[1],
        name: "restore-asking",
        ..RESTORE_SPEC
    },
    Spec {
        handler: Some(databases::flushdb),
        keys: Keys::None,
        route: Route::WriteAll(Combine::First),
        group: Group::Server,
        category: KEYSPACE_DANGEROUS_CATEGORIES,
        complexity: "O(N) for N keys in the database",
        summary: "Empties the selected database.",
        ..spec(75, "flushdb", -1, Flags::WRITE)
    },
    Spec {
        handler: Some(databases::flushall),
        keys: Keys::None,
        route: Route::WriteAll(Combine::First),
        group: Group::Server,
        category: KEYSPACE_DANGEROUS_CATEGORIES,
        complexity: "O(N) for N keys in all databases",
        summary: "Empties every database.",
        ..spec(76, "flushall", -1, Flags::WRITE)
    },
    Spec {
        handler: Some(databases::swapdb),
        keys: Keys::None,
        route: Route::WriteAll(Combine::First),
        group: Group::Server,
        category: KEYSPACE_DANGEROUS_CATEGORIES,
        since: "4.0.0",
        complexity: "O(N) for N clients blocked in either database",
        summary: "Gives each of two databases the other's keys.",
        ..spec(77, "swapdb", 3, Flags::WRITE.or(Flags::FAST))
    },
    Spec {
        handler: Some(sort::sort),
        keys: Keys::Custom(sort::find_keys),
        category: SORT_CATEGORIES,
        complexity: SORT_COMPLEXITY,
        summary: "Orders a collection by value or by other keys, and returns or stores the result.",
        ..spec(
            78,
            "sort",
            -2,
            Flags::WRITE.or(Flags::DENYOOM).or(Flags::MOVABLE_KEYS),
        )
    },
    Spec {
        handler: Some(sort::sort_ro),
        keys: Keys::Custom(sort::find_keys_ro),
        category: SORT_CATEGORIES,
        since: "7.0.0",
        complexity: SORT_COMPLEXITY,
        summary: "Works like SORT without the STORE option.",
        ..spec(79, "sort_ro", -2, Flags::READONLY.or(Flags::MOVABLE_KEYS))
    },
    Spec {
        handler: Some(ttl::remove_expired_keys),
        keys: ALL_ARGS_ARE_KEYS,
        since: "0.1.0",
        complexity: "O(N) for N keys",
        summary: "Removes expired keys; proposed by the leader.",
        ..spec(EXPIRE_ID, "__expire", -2, Flags::WRITE.or(Flags::FAST))
    },
    Spec {
        handler: Some(ttl::evict),
        since: "0.1.0",
        complexity: "O(1)",
        summary: "Evicts a key unless it has changed; proposed by the leader.",
        ..spec(EVICT_ID, "__evict", 3, Flags::WRITE.or(Flags::FAST))
    },
    Spec {
        handler: Some(ttl::touch),
        keys: ALL_ARGS_ARE_KEYS,
        since: "0.1.0",
        complexity: "O(N) for N keys",
        summary: "Records that a follower's clients have read these keys.",
        ..spec(TOUCH_ID, "__touch", -2, Flags::READONLY.or(Flags::FAST))
    },
];
