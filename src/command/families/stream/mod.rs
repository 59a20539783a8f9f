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

use crate::catalog::version;
use crate::command::context::Context;
use crate::command::spec::{Flags, Group, Keys, Route, Spec};
use crate::data::value::StreamRules;

/// The rules of consumer groups at this log position.
pub(in crate::command) fn rules(context: &Context<'_>) -> StreamRules {
    match context.since(version::SECOND) {
        true => StreamRules::V2,
        false => StreamRules::V1,
    }
}

/// Redis' keyspace event for a new consumer.
const CONSUMER_CREATED: &str = "xgroup-createconsumer";

/// A base spec for a command whose key is argument 1.
const fn spec(id: u16, name: &'static str, arity: i32, flags: Flags) -> Spec {
    Spec {
        since: "5.0.0",
        ..Spec::on_key(Group::Stream, id, name, arity, flags)
    }
}

const READ_MANY: Flags = Flags::READ.or(Flags::BLOCKING).or(Flags::MOVABLE_KEYS);

const READ_FOR_GROUP: Flags = Flags::WRITE.or(Flags::BLOCKING).or(Flags::MOVABLE_KEYS);

const SECOND: Keys = Keys::Range {
    first: 2,
    last: 2,
    step: 1,
};

pub(in crate::command) const SPECS: &[Spec] = &[
    Spec {
        handler: Some(add::xadd),
        complexity: "O(1) when adding a new entry, O(N) when trimming where N being the number of entries evicted.",
        summary: "Appends a new message to a stream. Creates the key if it doesn't exist.",
        ..spec(370, "xadd", -5, Flags::GROW_FAST)
    },
    Spec {
        handler: Some(range::xlen),
        summary: "Return the number of messages in a stream.",
        ..spec(371, "xlen", 2, Flags::READ_FAST)
    },
    Spec {
        handler: Some(range::XRANGE),
        complexity: "O(N) with N being the number of elements being returned. If N is constant (e.g. always asking for the first 10 elements with COUNT), you can consider it O(1).",
        summary: "Returns the messages from a stream within a range of IDs.",
        ..spec(372, "xrange", -4, Flags::READ)
    },
    Spec {
        handler: Some(range::XREVRANGE),
        complexity: "O(N) with N being the number of elements returned. If N is constant (e.g. always asking for the first 10 elements with COUNT), you can consider it O(1).",
        summary: "Returns the messages from a stream within a range of IDs in reverse order.",
        ..spec(373, "xrevrange", -4, Flags::READ)
    },
    Spec {
        handler: Some(read::xread),
        waits: Some(&read::WAITS),
        keys: Keys::Streams { from: 1 },
        complexity: "O(N) with N being the number of elements returned.",
        summary: "Returns messages from multiple streams with IDs greater than the ones requested. Blocks until a message is available otherwise.",
        ..spec(374, "xread", -4, READ_MANY)
    },
    Spec {
        handler: Some(add::xtrim),
        complexity: "O(N), with N being the number of evicted entries. Constant times are very small however, since entries are organized in macro nodes containing multiple entries that can be released with a single deallocation.",
        summary: "Deletes messages from the beginning of a stream.",
        ..spec(375, "xtrim", -4, Flags::WRITE)
    },
    Spec {
        handler: Some(change::xdel),
        complexity: "O(1) for each single item to delete in the stream, regardless of the stream size.",
        summary: "Returns the number of messages after removing them from a stream.",
        ..spec(376, "xdel", -3, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(change::xsetid),
        summary: "An internal command for replicating stream values.",
        ..spec(377, "xsetid", -3, Flags::GROW_FAST)
    },
    Spec {
        keys: Keys::None,
        route: Route::Session,
        complexity: "Depends on subcommand.",
        summary: "A container for stream introspection commands.",
        subcommands: XINFO,
        ..spec(378, "xinfo", -2, Flags::NONE)
    },
    Spec {
        keys: Keys::None,
        route: Route::Session,
        complexity: "Depends on subcommand.",
        summary: "A container for consumer groups commands.",
        subcommands: XGROUP,
        ..spec(381, "xgroup", -2, Flags::NONE)
    },
    Spec {
        handler: Some(read_group::xreadgroup),
        waits: Some(&read_group::WAITS),
        keys: Keys::Streams { from: 4 },
        complexity: "For each stream mentioned: O(M) with M being the number of elements returned. If M is constant (e.g. always asking for the first 10 elements with COUNT), you can consider it O(1). On the other side when XREADGROUP blocks, XADD will pay the O(N) time in order to serve the N clients blocked on the stream getting new data.",
        summary: "Returns new or historical messages from a stream for a consumer in a group. Blocks until a message is available otherwise.",
        ..spec(388, "xreadgroup", -7, READ_FOR_GROUP)
    },
    Spec {
        handler: Some(pending::xack),
        complexity: "O(1) for each message ID processed.",
        summary: "Returns the number of messages that were successfully acknowledged by the consumer group member of a stream.",
        ..spec(389, "xack", -4, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(pending::xpending),
        complexity: "O(N) with N being the number of elements returned, so asking for a small fixed number of entries per call is O(1). O(M), where M is the total number of entries scanned when used with the IDLE filter. When the command returns just the summary and the list of consumers is small, it runs in O(1) time; otherwise, an additional O(N) time for iterating every consumer.",
        summary: "Returns the information and entries from a stream consumer group's pending entries list.",
        ..spec(390, "xpending", -3, Flags::READ)
    },
    Spec {
        handler: Some(claim::xclaim),
        complexity: "O(log N) with N being the number of messages in the PEL of the consumer group.",
        summary: "Changes, or acquires, ownership of a message in a consumer group, as if the message was delivered a consumer group member.",
        ..spec(391, "xclaim", -6, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(claim::xautoclaim),
        since: "6.2.0",
        complexity: "O(1) if COUNT is small.",
        summary: "Changes, or acquires, ownership of messages in a consumer group, as if the messages were delivered to as consumer group member.",
        ..spec(392, "xautoclaim", -6, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(delete::XACKDEL),
        since: "8.2.0",
        complexity: "O(1) for each entry ID processed.",
        summary: "Acknowledges and conditionally deletes one or multiple entries for a stream consumer group.",
        ..spec(395, "xackdel", -6, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(delete::XDELEX),
        since: "8.2.0",
        complexity: "O(1) for each single item to delete in the stream, regardless of the stream size.",
        summary: "Deletes one or multiple entries from the stream, with regard to the groups that know of them.",
        ..spec(396, "xdelex", -5, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(nack::xnack),
        since: "8.8.0",
        version: version::SECOND,
        complexity: "O(log N) for each entry ID, with N being the number of pending entries.",
        summary: "Takes pending entries from their consumers, so that others can claim them at once.",
        ..spec(397, "xnack", -7, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(idempotency::xcfgset),
        since: "8.6.0",
        version: version::SECOND,
        summary: "Sets for how long, and how many, idempotent IDs of each producer a stream remembers.",
        ..spec(398, "xcfgset", -2, Flags::WRITE_FAST)
    },
    Spec {
        handler: Some(idempotency::xidmprecord),
        since: "8.6.2",
        version: version::SECOND,
        summary: "An internal command that gives an existing entry an idempotent ID.",
        ..spec(399, "xidmprecord", 5, Flags::GROW_FAST)
    },
];

const XGROUP: &[Spec] = &[
    Spec {
        handler: Some(group::create),
        keys: SECOND,
        summary: "Creates a consumer group.",
        ..spec(382, "xgroup|create", -5, Flags::GROW)
    },
    Spec {
        handler: Some(group::createconsumer),
        keys: SECOND,
        since: "6.2.0",
        summary: "Creates a consumer in a consumer group.",
        ..spec(383, "xgroup|createconsumer", 5, Flags::GROW)
    },
    Spec {
        handler: Some(group::delconsumer),
        keys: SECOND,
        summary: "Deletes a consumer from a consumer group.",
        ..spec(384, "xgroup|delconsumer", 5, Flags::WRITE)
    },
    Spec {
        handler: Some(group::destroy),
        keys: SECOND,
        complexity: "O(N) where N is the number of entries in the group's pending entries list (PEL).",
        summary: "Destroys a consumer group.",
        ..spec(385, "xgroup|destroy", 4, Flags::WRITE)
    },
    Spec {
        keys: Keys::None,
        route: Route::Session,
        summary: "Returns helpful text about the different subcommands.",
        ..spec(386, "xgroup|help", 2, Flags::LOADING.or(Flags::STALE))
    },
    Spec {
        handler: Some(group::setid),
        keys: SECOND,
        summary: "Sets the last-delivered ID of a consumer group.",
        ..spec(387, "xgroup|setid", -5, Flags::WRITE)
    },
];

const XINFO: &[Spec] = &[
    Spec {
        handler: Some(info::consumers),
        keys: SECOND,
        summary: "Returns a list of the consumers in a consumer group.",
        ..spec(393, "xinfo|consumers", 4, Flags::READONLY)
    },
    Spec {
        handler: Some(info::groups),
        keys: SECOND,
        summary: "Returns a list of the consumer groups of a stream.",
        ..spec(394, "xinfo|groups", 3, Flags::READONLY)
    },
    Spec {
        handler: Some(info::stream),
        keys: SECOND,
        summary: "Returns information about a stream.",
        ..spec(379, "xinfo|stream", -3, Flags::READONLY)
    },
    Spec {
        keys: Keys::None,
        route: Route::Session,
        summary: "Returns helpful text about the different subcommands.",
        ..spec(380, "xinfo|help", 2, Flags::LOADING.or(Flags::STALE))
    },
];
