//! Sorted set commands.

mod add;
mod algebra;
mod blocking;
mod bound;
mod pairs;
mod pop;
mod range;
mod score;

use crate::command::spec::{Flags, Group, Keys, Spec};

pub(in crate::command) use add::{Options as AddOptions, add_members as add};

const TWO_KEYS: Keys = Keys::range_from_first_arg(2, 1);

const KEYS_AND_TIMEOUT: Keys = Keys::range_from_first_arg(-2, 1);
const BLOCKING_POP_FLAGS: Flags = Flags::WRITE.or(Flags::BLOCKING).or(Flags::POP);

/// The flags of `ZPOPMIN` and `ZPOPMAX`, whose cost depends on their count argument.
const POP_FLAGS: Flags = Flags::WRITE_FAST.or(Flags::VARIABLE_COST).or(Flags::POP);

/// A base spec for a command whose key is argument 1.
const fn spec(id: u16, name: &'static str, arity: i32, flags: Flags) -> Spec {
    Spec::for_single_key(Group::SortedSet, id, name, arity, flags)
}

pub(in crate::command) const SPECS: &[Spec] = &[
    Spec {
        handler: Some(add::zadd),
        since: "1.2.0",
        complexity: "O(M log N) for M members given and N stored",
        summary: "Assigns scores to new or existing sorted set members.",
        ..spec(250, "zadd", -4, Flags::WRITE_DENYOOM_FAST)
    },
    Spec {
        handler: Some(score::zscore),
        since: "1.2.0",
        summary: "Looks up one member's score, or null if it is missing.",
        ..spec(251, "zscore", 3, Flags::READ_FAST)
    },
    Spec {
        handler: Some(score::zmscore),
        since: "6.2.0",
        complexity: "O(N) for N members given",
        summary: "Works like ZSCORE for each of several members.",
        ..spec(252, "zmscore", -3, Flags::READ_FAST)
    },
    Spec {
        handler: Some(add::zincrby),
        since: "1.2.0",
        complexity: "O(log N) for N members",
        summary: "Adds a number to a member's score and returns the result.",
        ..spec(253, "zincrby", 4, Flags::WRITE_DENYOOM_FAST)
    },
    Spec {
        handler: Some(score::zcard),
        since: "1.2.0",
        summary: "Counts a sorted set's members.",
        ..spec(254, "zcard", 2, Flags::READ_FAST)
    },
    Spec {
        handler: Some(add::zrem),
        since: "1.2.0",
        complexity: "O(M log N) for M members given and N stored",
        summary: "Deletes the given sorted set members and returns how many existed.",
        ..spec(255, "zrem", -3, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(score::ZRANK),
        since: "2.0.0",
        complexity: "O(log N) for N members",
        summary: "Reports how many members sort before the given one.",
        ..spec(256, "zrank", -3, Flags::READ_FAST)
    },
    Spec {
        handler: Some(score::ZREVRANK),
        since: "2.0.0",
        complexity: "O(log N) for N members",
        summary: "Reports how many members sort after the given one.",
        ..spec(257, "zrevrank", -3, Flags::READ_FAST)
    },
    Spec {
        handler: Some(range::ZRANGE),
        since: "1.2.0",
        complexity: "O(log N + M) for M of N members returned",
        summary: "Reads part of a sorted set, selected by rank, score or name.",
        ..spec(258, "zrange", -4, Flags::READ)
    },
    Spec {
        handler: Some(range::zrangestore),
        keys: TWO_KEYS,
        since: "6.2.0",
        complexity: "O(log N + M log M) for M of N members copied",
        summary: "Writes the result of ZRANGE to a destination key.",
        ..spec(259, "zrangestore", -5, Flags::WRITE_DENYOOM)
    },
    Spec {
        handler: Some(range::ZREVRANGE),
        since: "1.2.0",
        complexity: "O(log N + M) for M of N members returned",
        summary: "Reads the members between two ranks, counted from the highest score.",
        ..spec(260, "zrevrange", -4, Flags::READ)
    },
    Spec {
        handler: Some(range::zrangebyscore),
        since: "1.0.5",
        complexity: "O(log N + M) for M of N members returned",
        summary: "Reads the members between two scores, lowest first.",
        ..spec(261, "zrangebyscore", -4, Flags::READ)
    },
    Spec {
        handler: Some(range::zrevrangebyscore),
        since: "2.2.0",
        complexity: "O(log N + M) for M of N members returned",
        summary: "Reads the members between two scores, highest first.",
        ..spec(262, "zrevrangebyscore", -4, Flags::READ)
    },
    Spec {
        handler: Some(range::zrangebylex),
        since: "2.8.9",
        complexity: "O(log N + M) for M of N members returned",
        summary: "Reads equally scored members between two names, in ascending byte order.",
        ..spec(263, "zrangebylex", -4, Flags::READ)
    },
    Spec {
        handler: Some(range::zrevrangebylex),
        since: "2.8.9",
        complexity: "O(log N + M) for M of N members returned",
        summary: "Reads equally scored members between two names, in descending byte order.",
        ..spec(264, "zrevrangebylex", -4, Flags::READ)
    },
    Spec {
        handler: Some(range::zcount),
        since: "2.0.0",
        complexity: "O(log N) for N members",
        summary: "Reports how many members lie between two scores.",
        ..spec(265, "zcount", 4, Flags::READ_FAST)
    },
    Spec {
        handler: Some(range::zlexcount),
        since: "2.8.9",
        complexity: "O(log N) for N members",
        summary: "Reports how many equally scored members lie between two names.",
        ..spec(266, "zlexcount", 4, Flags::READ_FAST)
    },
    Spec {
        handler: Some(pop::ZPOPMIN),
        since: "5.0.0",
        complexity: "O(M log N) for M of N members removed",
        summary: "Pops one member, or a given number, from a sorted set's low end.",
        ..spec(267, "zpopmin", -2, POP_FLAGS)
    },
    Spec {
        handler: Some(pop::ZPOPMAX),
        since: "5.0.0",
        complexity: "O(M log N) for M of N members removed",
        summary: "Pops one member, or a given number, from a sorted set's high end.",
        ..spec(268, "zpopmax", -2, POP_FLAGS)
    },
    Spec {
        handler: Some(pop::zmpop),
        keys: Keys::Counted {
            numkeys_index: 1,
            destination_index: 0,
        },
        since: "7.0.0",
        complexity: "O(K + M log N) for K keys and M of N members removed",
        summary: "Pops from either end of the first given sorted set that has members.",
        ..spec(
            269,
            "zmpop",
            -4,
            Flags::WRITE.or(Flags::MOVABLE_KEYS).or(Flags::POP),
        )
    },
    Spec {
        handler: Some(range::zremrangebyrank),
        since: "2.0.0",
        complexity: "O(M log N) for M of N members removed",
        summary: "Deletes the members between two ranks and returns their count.",
        ..spec(270, "zremrangebyrank", 4, Flags::WRITE)
    },
    Spec {
        handler: Some(range::zremrangebyscore),
        since: "1.2.0",
        complexity: "O(M log N) for M of N members removed",
        summary: "Deletes the members between two scores and returns their count.",
        ..spec(271, "zremrangebyscore", 4, Flags::WRITE)
    },
    Spec {
        handler: Some(range::zremrangebylex),
        since: "2.8.9",
        complexity: "O(M log N) for M of N members removed",
        summary: "Deletes equally scored members between two names and returns their count.",
        ..spec(272, "zremrangebylex", 4, Flags::WRITE)
    },
    Spec {
        handler: Some(score::zrandmember),
        since: "6.2.0",
        complexity: "O(N) for N members returned",
        summary: "Samples a sorted set's members, optionally with their scores.",
        ..spec(273, "zrandmember", -2, Flags::READ)
    },
    Spec {
        handler: Some(algebra::zunion),
        keys: Keys::Counted {
            numkeys_index: 1,
            destination_index: 0,
        },
        since: "6.2.0",
        complexity: "O(N + M log M) for N input members and M results",
        summary: "Lists the members found in any input, ordered by their combined scores.",
        ..spec(274, "zunion", -3, Flags::READ.or(Flags::MOVABLE_KEYS))
    },
    Spec {
        handler: Some(algebra::zinter),
        keys: Keys::Counted {
            numkeys_index: 1,
            destination_index: 0,
        },
        since: "6.2.0",
        complexity: "O(K * N + M log M) for K inputs, the smallest with N members, and M results",
        summary: "Lists the members that all inputs share, ordered by their combined scores.",
        ..spec(275, "zinter", -3, Flags::READ.or(Flags::MOVABLE_KEYS))
    },
    Spec {
        handler: Some(algebra::zdiff),
        keys: Keys::Counted {
            numkeys_index: 1,
            destination_index: 0,
        },
        since: "6.2.0",
        complexity: "O(K * N + M log M) for K inputs, the first with N members, and M results",
        summary: "Lists the members of the first input that are in none of the others, by score.",
        ..spec(276, "zdiff", -3, Flags::READ.or(Flags::MOVABLE_KEYS))
    },
    Spec {
        handler: Some(algebra::zunionstore),
        keys: Keys::Counted {
            numkeys_index: 2,
            destination_index: 1,
        },
        since: "2.0.0",
        complexity: "O(N + M log M) for N input members and M results",
        summary: "Writes the result of ZUNION to a destination key.",
        ..spec(
            277,
            "zunionstore",
            -4,
            Flags::WRITE_DENYOOM.or(Flags::MOVABLE_KEYS),
        )
    },
    Spec {
        handler: Some(algebra::zinterstore),
        keys: Keys::Counted {
            numkeys_index: 2,
            destination_index: 1,
        },
        since: "2.0.0",
        complexity: "O(K * N + M log M) for K inputs, the smallest with N members, and M results",
        summary: "Writes the result of ZINTER to a destination key.",
        ..spec(
            278,
            "zinterstore",
            -4,
            Flags::WRITE_DENYOOM.or(Flags::MOVABLE_KEYS),
        )
    },
    Spec {
        handler: Some(algebra::zdiffstore),
        keys: Keys::Counted {
            numkeys_index: 2,
            destination_index: 1,
        },
        since: "6.2.0",
        complexity: "O(K * N + M log M) for K inputs, the first with N members, and M results",
        summary: "Writes the result of ZDIFF to a destination key.",
        ..spec(
            279,
            "zdiffstore",
            -4,
            Flags::WRITE_DENYOOM.or(Flags::MOVABLE_KEYS),
        )
    },
    Spec {
        handler: Some(algebra::zintercard),
        keys: Keys::Counted {
            numkeys_index: 1,
            destination_index: 0,
        },
        since: "7.0.0",
        complexity: "O(K * N) for K inputs, the smallest with N members",
        summary: "Counts the members that all inputs share, up to an optional limit.",
        ..spec(280, "zintercard", -3, Flags::READ.or(Flags::MOVABLE_KEYS))
    },
    Spec {
        handler: Some(score::zscan),
        since: "2.8.0",
        complexity: "O(N) for N members visited",
        summary: "Returns a batch of scored members and the cursor for the next batch.",
        ..spec(281, "zscan", -3, Flags::READ)
    },
    Spec {
        handler: Some(blocking::BZPOPMIN),
        blocking: Some(&blocking::BZPOP_BLOCKING_SPEC),
        keys: KEYS_AND_TIMEOUT,
        since: "5.0.0",
        complexity: "O(log N) for N members",
        summary: "Pops the minimum of the first non-empty sorted set, waiting up to a timeout for one.",
        ..spec(282, "bzpopmin", -3, BLOCKING_POP_FLAGS.or(Flags::FAST))
    },
    Spec {
        handler: Some(blocking::BZPOPMAX),
        blocking: Some(&blocking::BZPOP_BLOCKING_SPEC),
        keys: KEYS_AND_TIMEOUT,
        since: "5.0.0",
        complexity: "O(log N) for N members",
        summary: "Pops the maximum of the first non-empty sorted set, waiting up to a timeout for one.",
        ..spec(283, "bzpopmax", -3, BLOCKING_POP_FLAGS.or(Flags::FAST))
    },
    Spec {
        handler: Some(blocking::bzmpop),
        blocking: Some(&blocking::BZMPOP_BLOCKING_SPEC),
        keys: Keys::Counted {
            numkeys_index: 2,
            destination_index: 0,
        },
        since: "7.0.0",
        complexity: "O(K + M log N) for K keys and M of N members removed",
        summary: "Works like ZMPOP, but waits up to a timeout if all sorted sets are empty.",
        ..spec(
            284,
            "bzmpop",
            -5,
            BLOCKING_POP_FLAGS.or(Flags::MOVABLE_KEYS),
        )
    },
];
