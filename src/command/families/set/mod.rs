//! Set commands: access to a set's members (`members`), and intersection, union and difference (`algebra`).

mod algebra;
mod members;

use crate::command::spec::{Flags, Group, Keys, Spec};

const TWO_KEYS: Keys = Keys::range_from_first_arg(2, 1);

const ALL_ARGS_ARE_KEYS: Keys = Keys::range_from_first_arg(-1, 1);

/// Flags of a pop, whose cost depends on its count argument.
const POP_FLAGS: Flags = Flags::WRITE_FAST.or(Flags::VARIABLE_COST);

/// Builds the default spec (command table entry) for a command whose only key is argument 1.
const fn spec(id: u16, name: &'static str, arity: i32, flags: Flags) -> Spec {
    Spec::for_single_key(Group::Set, id, name, arity, flags)
}

pub(in crate::command) const SPECS: &[Spec] = &[
    Spec {
        handler: Some(members::sadd),
        complexity: "O(N) for N members given",
        summary: "Inserts members into a set and returns how many are new.",
        ..spec(150, "sadd", -3, Flags::WRITE_DENYOOM_FAST)
    },
    Spec {
        handler: Some(members::srem),
        complexity: "O(N) for N members given",
        summary: "Deletes the given set members and returns how many existed.",
        ..spec(151, "srem", -3, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(members::scard),
        summary: "Counts a set's members.",
        ..spec(152, "scard", 2, Flags::READ_FAST)
    },
    Spec {
        handler: Some(members::sismember),
        summary: "Returns 1 if a set contains the value, otherwise 0.",
        ..spec(153, "sismember", 3, Flags::READ_FAST)
    },
    Spec {
        handler: Some(members::smismember),
        since: "6.2.0",
        complexity: "O(N) for N members given",
        summary: "Works like SISMEMBER for each of several values.",
        ..spec(154, "smismember", -3, Flags::READ_FAST)
    },
    Spec {
        handler: Some(members::smembers),
        complexity: "O(N) for N members returned",
        summary: "Reads an entire set.",
        ..spec(155, "smembers", 2, Flags::READ)
    },
    Spec {
        handler: Some(members::spop),
        complexity: "O(N) for N members returned",
        summary: "Takes randomly chosen members out of a set and replies with them.",
        ..spec(156, "spop", -2, POP_FLAGS)
    },
    Spec {
        handler: Some(members::srandmember),
        complexity: "O(N) for N members returned",
        summary: "Samples a set without changing it; a negative count allows repeats.",
        ..spec(157, "srandmember", -2, Flags::READ)
    },
    Spec {
        handler: Some(members::smove),
        keys: TWO_KEYS,
        summary: "Transfers a value between two sets atomically, if the source has it.",
        ..spec(158, "smove", 4, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(algebra::SINTER),
        keys: ALL_ARGS_ARE_KEYS,
        complexity: "O(K * N) for K sets, the smallest with N members",
        summary: "Lists the members that all given sets share.",
        ..spec(159, "sinter", -2, Flags::READ)
    },
    Spec {
        handler: Some(algebra::SUNION),
        keys: ALL_ARGS_ARE_KEYS,
        complexity: "O(N) for N members in all sets",
        summary: "Lists the members found in any of the given sets.",
        ..spec(160, "sunion", -2, Flags::READ)
    },
    Spec {
        handler: Some(algebra::SDIFF),
        keys: ALL_ARGS_ARE_KEYS,
        complexity: "O(K * N) for K sets, the first with N members",
        summary: "Lists the members of the first set that are in none of the others.",
        ..spec(161, "sdiff", -2, Flags::READ)
    },
    Spec {
        handler: Some(algebra::sinterstore),
        keys: ALL_ARGS_ARE_KEYS,
        complexity: "O(K * N) for K sets, the smallest with N members",
        summary: "Writes the result of SINTER to a destination key.",
        ..spec(162, "sinterstore", -3, Flags::WRITE_DENYOOM)
    },
    Spec {
        handler: Some(algebra::SUNIONSTORE),
        keys: ALL_ARGS_ARE_KEYS,
        complexity: "O(N) for N members in all sets",
        summary: "Writes the result of SUNION to a destination key.",
        ..spec(163, "sunionstore", -3, Flags::WRITE_DENYOOM)
    },
    Spec {
        handler: Some(algebra::SDIFFSTORE),
        keys: ALL_ARGS_ARE_KEYS,
        complexity: "O(K * N) for K sets, the first with N members",
        summary: "Writes the result of SDIFF to a destination key.",
        ..spec(164, "sdiffstore", -3, Flags::WRITE_DENYOOM)
    },
    Spec {
        handler: Some(algebra::sintercard),
        keys: Keys::Counted {
            numkeys_index: 1,
            destination_index: 0,
        },
        since: "7.0.0",
        complexity: "O(K * N) for K sets, the smallest with N members",
        summary: "Counts the members that all given sets share, up to an optional limit.",
        ..spec(165, "sintercard", -3, Flags::READ.or(Flags::MOVABLE_KEYS))
    },
    Spec {
        handler: Some(members::sscan),
        since: "2.8.0",
        complexity: "O(N) for N members visited",
        summary: "Returns a batch of set members and the cursor for the next batch.",
        ..spec(166, "sscan", -3, Flags::READ)
    },
];
