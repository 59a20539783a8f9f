//! Stream commands: appending and trimming (`add`), range queries (`range`), `XREAD` (`read`), deletion and metadata
//! (`change`, `delete`), and `XINFO` (`info`).
//!
//! Consumer groups: `XGROUP` (`group`), `XREADGROUP` (`read_group`), pending entries (`pending`) and claims (`claim`).
//! `propagation` translates stream commands for Redis replicas.
//!
//! `nack` returns pending entries to their group, and `idempotency` deduplicates producers' messages.

mod add;
mod change;
mod claim;
mod delete;
mod group;
mod idempotency;
mod ids;
mod info;
mod nack;
mod pending;
pub(in crate::command) mod propagation;
mod range;
mod read;
mod read_group;
mod request;

#[cfg(test)]
mod tests;

use crate::catalog::{Feature, version};
use crate::command::context::Context;
use crate::command::spec::{Flags, Group, Keys, Route, Spec};
use crate::data::value::StreamRules;

/// The consumer group semantics for the current command. They depend on the cluster version (the feature level of the
/// whole cluster) at the command's position in the Raft log, and changed with version 2.
pub(in crate::command) fn rules(context: &Context<'_>) -> StreamRules {
    match context.supports(Feature::StreamRules2) {
        true => StreamRules::V2,
        false => StreamRules::V1,
    }
}

/// Redis' keyspace event for a new consumer.
const CONSUMER_CREATED_EVENT: &str = "xgroup-createconsumer";

/// A base spec for a command whose key is argument 1.
const fn spec(id: u16, name: &'static str, arity: i32, flags: Flags) -> Spec {
    Spec {
        since: "5.0.0",
        ..Spec::for_single_key(Group::Stream, id, name, arity, flags)
    }
}

const XREAD_FLAGS: Flags = Flags::READ.or(Flags::BLOCKING).or(Flags::MOVABLE_KEYS);

const XREADGROUP_FLAGS: Flags = Flags::WRITE.or(Flags::BLOCKING).or(Flags::MOVABLE_KEYS);

const KEY_AT_ARG_2: Keys = Keys::Range {
    first: 2,
    last: 2,
    step: 1,
};

pub(in crate::command) const SPECS: &[Spec] = &[
    Spec {
        handler: Some(add::xadd),
        complexity: "O(1), plus O(N) for N entries trimmed",
        summary: "Writes an entry at a stream's end and returns its ID; can also trim.",
        ..spec(370, "xadd", -5, Flags::WRITE_DENYOOM_FAST)
    },
    Spec {
        handler: Some(range::xlen),
        summary: "Counts a stream's entries.",
        ..spec(371, "xlen", 2, Flags::READ_FAST)
    },
    Spec {
        handler: Some(range::XRANGE),
        complexity: "O(N) for N entries returned",
        summary: "Reads the stream entries between two IDs, oldest first.",
        ..spec(372, "xrange", -4, Flags::READ)
    },
    Spec {
        handler: Some(range::XREVRANGE),
        complexity: "O(N) for N entries returned",
        summary: "Reads the stream entries between two IDs, newest first.",
        ..spec(373, "xrevrange", -4, Flags::READ)
    },
    Spec {
        handler: Some(read::xread),
        blocking: Some(&read::BLOCKING_SPEC),
        keys: Keys::Streams { from: 1 },
        complexity: "O(N) for N entries returned",
        summary: "Reads each stream after a given ID; with BLOCK, waits for new entries.",
        ..spec(374, "xread", -4, XREAD_FLAGS)
    },
    Spec {
        handler: Some(add::xtrim),
        complexity: "O(N) for N entries trimmed",
        summary: "Drops a stream's oldest entries, down to a length or a minimum ID.",
        ..spec(375, "xtrim", -4, Flags::WRITE)
    },
    Spec {
        handler: Some(change::xdel),
        complexity: "O(N) for N IDs",
        summary: "Deletes stream entries by ID and returns how many existed.",
        ..spec(376, "xdel", -3, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(change::xsetid),
        summary: "Overwrites a stream's last ID, and optionally its counters.",
        ..spec(377, "xsetid", -3, Flags::WRITE_DENYOOM_FAST)
    },
    Spec {
        keys: Keys::None,
        route: Route::Session,
        complexity: "See each subcommand",
        summary: "Groups the subcommands that describe streams and their consumers.",
        subcommands: XINFO_SUBCOMMANDS,
        ..spec(378, "xinfo", -2, Flags::NONE)
    },
    Spec {
        keys: Keys::None,
        route: Route::Session,
        complexity: "See each subcommand",
        summary: "Groups the subcommands that manage a stream's consumers.",
        subcommands: XGROUP_SUBCOMMANDS,
        ..spec(381, "xgroup", -2, Flags::NONE)
    },
    Spec {
        handler: Some(read_group::xreadgroup),
        blocking: Some(&read_group::BLOCKING_SPEC),
        keys: Keys::Streams { from: 4 },
        complexity: "O(N) for N entries returned",
        summary: "Gives a consumer its group's undelivered entries, or rereads its pending ones.",
        ..spec(388, "xreadgroup", -7, XREADGROUP_FLAGS)
    },
    Spec {
        handler: Some(pending::xack),
        complexity: "O(N) for N IDs",
        summary: "Marks entries as processed, so that they are no longer pending in a group.",
        ..spec(389, "xack", -4, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(pending::xpending),
        complexity: "O(N) for N pending entries examined, or N consumers in the summary form",
        summary: "Summarizes or lists a group's unacknowledged entries.",
        ..spec(390, "xpending", -3, Flags::READ)
    },
    Spec {
        handler: Some(claim::xclaim),
        complexity: "O(M log N) for M IDs and N pending entries",
        summary: "Reassigns the given pending entries to a consumer if they are idle long enough.",
        ..spec(391, "xclaim", -6, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(claim::xautoclaim),
        since: "6.2.0",
        complexity: "O(N) for N pending entries examined",
        summary: "Scans for idle pending entries and reassigns them to a consumer.",
        ..spec(392, "xautoclaim", -6, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(delete::XACKDEL),
        since: "8.2.0",
        complexity: "O(N) for N IDs",
        summary: "Combines XACK for one group with XDELEX.",
        ..spec(395, "xackdel", -6, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(delete::XDELEX),
        since: "8.2.0",
        complexity: "O(N) for N IDs",
        summary: "Works like XDEL, with a choice of how to treat entries that groups still reference.",
        ..spec(396, "xdelex", -5, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(nack::xnack),
        since: "8.8.0",
        version: version::SECOND,
        complexity: "O(M log N) for M IDs and N pending entries",
        summary: "Releases pending entries, so that other consumers can claim them at once.",
        ..spec(397, "xnack", -7, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(idempotency::xcfgset),
        since: "8.6.0",
        version: version::SECOND,
        summary: "Limits the age and number of idempotent IDs that a stream keeps per producer.",
        ..spec(398, "xcfgset", -2, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(idempotency::xidmprecord),
        since: "8.6.2",
        version: version::SECOND,
        summary: "Attaches a producer's idempotent ID to an existing entry, as in AOF replay.",
        ..spec(399, "xidmprecord", 5, Flags::WRITE_DENYOOM_FAST)
    },
];

const XGROUP_SUBCOMMANDS: &[Spec] = &[
    Spec {
        handler: Some(group::create),
        keys: KEY_AT_ARG_2,
        summary: "Adds a group that reads a stream after a given ID.",
        ..spec(382, "xgroup|create", -5, Flags::WRITE_DENYOOM)
    },
    Spec {
        handler: Some(group::createconsumer),
        keys: KEY_AT_ARG_2,
        since: "6.2.0",
        summary: "Registers a consumer name before its first read.",
        ..spec(383, "xgroup|createconsumer", 5, Flags::WRITE_DENYOOM)
    },
    Spec {
        handler: Some(group::delconsumer),
        keys: KEY_AT_ARG_2,
        summary: "Drops a consumer and reports how many pending entries it had.",
        ..spec(384, "xgroup|delconsumer", 5, Flags::WRITE)
    },
    Spec {
        handler: Some(group::destroy),
        keys: KEY_AT_ARG_2,
        complexity: "O(N) for N pending entries",
        summary: "Drops a group with its consumers and pending entries.",
        ..spec(385, "xgroup|destroy", 4, Flags::WRITE)
    },
    Spec {
        keys: Keys::None,
        route: Route::Session,
        summary: "Lists the subcommands and their usage.",
        ..spec(386, "xgroup|help", 2, Flags::LOADING.or(Flags::STALE))
    },
    Spec {
        handler: Some(group::setid),
        keys: KEY_AT_ARG_2,
        summary: "Moves the position from which a group reads new entries.",
        ..spec(387, "xgroup|setid", -5, Flags::WRITE)
    },
];

const XINFO_SUBCOMMANDS: &[Spec] = &[
    Spec {
        handler: Some(info::consumers),
        keys: KEY_AT_ARG_2,
        summary: "Shows the pending count and idle time of each consumer in a group.",
        ..spec(393, "xinfo|consumers", 4, Flags::READONLY)
    },
    Spec {
        handler: Some(info::groups),
        keys: KEY_AT_ARG_2,
        summary: "Shows the position, lag and pending count of each group on a stream.",
        ..spec(394, "xinfo|groups", 3, Flags::READONLY)
    },
    Spec {
        handler: Some(info::stream),
        keys: KEY_AT_ARG_2,
        summary: "Shows a stream's length, IDs and counters; FULL adds entries and groups.",
        ..spec(379, "xinfo|stream", -3, Flags::READONLY)
    },
    Spec {
        keys: Keys::None,
        route: Route::Session,
        summary: "Lists the subcommands and their usage.",
        ..spec(380, "xinfo|help", 2, Flags::LOADING.or(Flags::STALE))
    },
];
