//! List commands: pushes and pops (`ends`), blocking pops (`blocking`), and access by index or value (`elements`).

mod blocking;
mod elements;
mod ends;

use crate::command::spec::{Flags, Group, Keys, Spec};

const TWO_KEYS: Keys = Keys::range_from_first_arg(2, 1);

const KEYS_BEFORE_TIMEOUT: Keys = Keys::range_from_first_arg(-2, 1);
const BLOCKING_POP_FLAGS: Flags = Flags::WRITE.or(Flags::BLOCKING).or(Flags::POP);

/// Flags of a pop, whose cost depends on its count argument.
const POP_FLAGS: Flags = Flags::WRITE_FAST.or(Flags::VARIABLE_COST).or(Flags::POP);

/// Builds the default spec (command table entry) for a command whose only key is argument 1.
const fn spec(id: u16, name: &'static str, arity: i32, flags: Flags) -> Spec {
    Spec::for_single_key(Group::List, id, name, arity, flags)
}

pub(in crate::command) const SPECS: &[Spec] = &[
    Spec {
        handler: Some(ends::LPUSH),
        complexity: "O(N) for N elements given",
        summary: "Pushes elements onto a list's head and returns the new length.",
        ..spec(100, "lpush", -3, Flags::WRITE_DENYOOM_FAST)
    },
    Spec {
        handler: Some(ends::RPUSH),
        complexity: "O(N) for N elements given",
        summary: "Pushes elements onto a list's tail and returns the new length.",
        ..spec(101, "rpush", -3, Flags::WRITE_DENYOOM_FAST)
    },
    Spec {
        handler: Some(ends::LPUSHX),
        since: "2.2.0",
        complexity: "O(N) for N elements given",
        summary: "Works like LPUSH, but never creates the list.",
        ..spec(102, "lpushx", -3, Flags::WRITE_DENYOOM_FAST)
    },
    Spec {
        handler: Some(ends::RPUSHX),
        since: "2.2.0",
        complexity: "O(N) for N elements given",
        summary: "Works like RPUSH, but never creates the list.",
        ..spec(103, "rpushx", -3, Flags::WRITE_DENYOOM_FAST)
    },
    Spec {
        handler: Some(ends::LPOP),
        complexity: "O(N) for N elements popped",
        summary: "Pops one element, or a given number, from a list's head.",
        ..spec(104, "lpop", -2, POP_FLAGS)
    },
    Spec {
        handler: Some(ends::RPOP),
        complexity: "O(N) for N elements popped",
        summary: "Pops one element, or a given number, from a list's tail.",
        ..spec(105, "rpop", -2, POP_FLAGS)
    },
    Spec {
        handler: Some(elements::llen),
        summary: "Counts a list's elements.",
        ..spec(106, "llen", 2, Flags::READ_FAST)
    },
    Spec {
        handler: Some(elements::lrange),
        complexity: "O(S + N) for S elements skipped and N returned",
        summary: "Reads a list between two indexes, both included.",
        ..spec(107, "lrange", 4, Flags::READ)
    },
    Spec {
        handler: Some(elements::lindex),
        complexity: "O(N) for N elements in the list; O(1) at either end",
        summary: "Reads one list position; negative positions count from the tail.",
        ..spec(108, "lindex", 3, Flags::READ)
    },
    Spec {
        handler: Some(elements::lset),
        complexity: "O(N) for N elements in the list; O(1) at either end",
        summary: "Overwrites one existing list position.",
        ..spec(109, "lset", 4, Flags::WRITE_DENYOOM)
    },
    Spec {
        handler: Some(elements::linsert),
        since: "2.2.0",
        complexity: "O(N) for N elements in the list",
        summary: "Adds a list element next to the first occurrence of a pivot.",
        ..spec(110, "linsert", 5, Flags::WRITE_DENYOOM)
    },
    Spec {
        handler: Some(elements::lrem),
        complexity: "O(N) for N elements in the list",
        summary: "Deletes all or some occurrences of a value in a list.",
        ..spec(111, "lrem", 4, Flags::WRITE)
    },
    Spec {
        handler: Some(elements::ltrim),
        complexity: "O(N) for N elements dropped",
        summary: "Keeps only the part of a list between two indexes.",
        ..spec(112, "ltrim", 4, Flags::WRITE)
    },
    Spec {
        handler: Some(elements::lpos),
        since: "6.0.6",
        complexity: "O(N) for N elements compared",
        summary: "Finds the positions at which a value occurs in a list.",
        ..spec(113, "lpos", -3, Flags::READ)
    },
    Spec {
        handler: Some(ends::lmove),
        keys: TWO_KEYS,
        since: "6.2.0",
        summary: "Transfers one element between chosen ends of two lists, and replies with it.",
        ..spec(114, "lmove", 5, Flags::WRITE_DENYOOM)
    },
    Spec {
        handler: Some(ends::rpoplpush),
        keys: TWO_KEYS,
        since: "1.2.0",
        summary: "Works like LMOVE from the source's tail to the destination's head.",
        ..spec(115, "rpoplpush", 3, Flags::WRITE_DENYOOM)
    },
    Spec {
        handler: Some(ends::lmpop),
        keys: Keys::Counted {
            numkeys_index: 1,
            destination_index: 0,
        },
        since: "7.0.0",
        complexity: "O(K + N) for K keys and N elements popped",
        summary: "Pops from the first of the given lists that has elements.",
        ..spec(
            116,
            "lmpop",
            -4,
            Flags::WRITE.or(Flags::MOVABLE_KEYS).or(Flags::POP),
        )
    },
    Spec {
        handler: Some(blocking::BLPOP),
        blocking: Some(&blocking::BLOCKING_POP_SPEC),
        keys: KEYS_BEFORE_TIMEOUT,
        since: "2.0.0",
        complexity: "O(N) for N keys",
        summary: "Pops the head of the first non-empty list, waiting up to a timeout for one.",
        ..spec(117, "blpop", -3, BLOCKING_POP_FLAGS)
    },
    Spec {
        handler: Some(blocking::BRPOP),
        blocking: Some(&blocking::BLOCKING_POP_SPEC),
        keys: KEYS_BEFORE_TIMEOUT,
        since: "2.0.0",
        complexity: "O(N) for N keys",
        summary: "Pops the tail of the first non-empty list, waiting up to a timeout for one.",
        ..spec(118, "brpop", -3, BLOCKING_POP_FLAGS)
    },
    Spec {
        handler: Some(blocking::blmove),
        blocking: Some(&blocking::BLOCKING_MOVE_SPEC),
        keys: TWO_KEYS,
        since: "6.2.0",
        summary: "Works like LMOVE, but waits up to a timeout if the source is empty.",
        ..spec(119, "blmove", 6, Flags::WRITE_DENYOOM.or(Flags::BLOCKING))
    },
    Spec {
        handler: Some(blocking::brpoplpush),
        blocking: Some(&blocking::BLOCKING_MOVE_SPEC),
        keys: TWO_KEYS,
        since: "2.2.0",
        summary: "Works like RPOPLPUSH, but waits up to a timeout if the source is empty.",
        ..spec(
            120,
            "brpoplpush",
            4,
            Flags::WRITE_DENYOOM.or(Flags::BLOCKING),
        )
    },
    Spec {
        handler: Some(blocking::blmpop),
        blocking: Some(&blocking::BLOCKING_MPOP_SPEC),
        keys: Keys::Counted {
            numkeys_index: 2,
            destination_index: 0,
        },
        since: "7.0.0",
        complexity: "O(K + N) for K keys and N elements popped",
        summary: "Works like LMPOP, but waits up to a timeout if all lists are empty.",
        ..spec(
            121,
            "blmpop",
            -5,
            BLOCKING_POP_FLAGS.or(Flags::MOVABLE_KEYS),
        )
    },
];
