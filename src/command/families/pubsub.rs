//! Specs (command table entries) of the pub/sub commands. The code in `node/` executes them, except that a script
//! publishes through [`Listener::publish`](crate::command::Listener::publish).

use crate::command::spec::{Flags, Group, Keys, Spec};

use super::connection::{
    COMPLEXITY_SEE_SUBCOMMANDS, FAST_FLAGS, SESSION_FLAGS, session_command_spec,
};
use super::server::help_spec;

/// Ids of the commands that publish.
pub const PUBLISH_ID: u16 = 576;
pub const SPUBLISH_ID: u16 = 577;

/// How a message that a script or transaction publishes reaches the other nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fanout {
    /// Only this node publishes the message, so it sends the message to all other nodes.
    Cluster,
    /// Every replica runs the command and delivers the message to its own subscribers. Witnesses (voters that hold no
    /// data) run no scripts, so they get the message from the origin: the node that received the command from the
    /// client.
    Replica { is_origin: bool },
}

impl Spec {
    /// Whether this is `PUBLISH` or `SPUBLISH`: argument 1 is the channel, and argument 2 the message.
    #[inline]
    pub fn is_publish_command(&self) -> bool {
        matches!(self.id, PUBLISH_ID | SPUBLISH_ID)
    }
}

/// Builds the default spec for a pub/sub command.
const fn spec(
    id: u16,
    name: &'static str,
    arity: i32,
    flags: Flags,
    complexity: &'static str,
    summary: &'static str,
) -> Spec {
    Spec {
        since: "2.0.0",
        complexity,
        ..session_command_spec(
            id,
            name,
            arity,
            flags.or(Flags::PUBSUB),
            Group::PubSub,
            summary,
        )
    }
}

/// For sharded pub/sub: declares the channels in arguments 1 to `last` as keys, so that cluster clients route by them.
const fn with_channels_as_keys(last: i32, spec: Spec) -> Spec {
    Spec {
        since: "7.0.0",
        keys: Keys::range_from_first_arg(last, 1),
        ..spec
    }
}

pub(in crate::command) const SPECS: &[Spec] = &[
    spec(
        570,
        "subscribe",
        -2,
        SESSION_FLAGS,
        "O(N) for N channels",
        "Starts delivery of the given channels' messages to this connection.",
    ),
    spec(
        571,
        "psubscribe",
        -2,
        SESSION_FLAGS,
        "O(N) for N patterns",
        "Subscribes to every channel whose name fits one of the given globs.",
    ),
    with_channels_as_keys(
        -1,
        spec(
            572,
            "ssubscribe",
            -2,
            SESSION_FLAGS,
            "O(N) for N channels",
            "Subscribes to shard channels, which SPUBLISH sends to.",
        ),
    ),
    spec(
        573,
        "unsubscribe",
        -1,
        SESSION_FLAGS,
        "O(N) for N channels",
        "Cancels the given channel subscriptions, or all of them.",
    ),
    spec(
        574,
        "punsubscribe",
        -1,
        SESSION_FLAGS,
        "O(N) for N patterns",
        "Cancels the given pattern subscriptions, or all of them.",
    ),
    with_channels_as_keys(
        -1,
        spec(
            575,
            "sunsubscribe",
            -1,
            SESSION_FLAGS,
            "O(N) for N channels",
            "Cancels the given shard channel subscriptions, or all of them.",
        ),
    ),
    spec(
        PUBLISH_ID,
        "publish",
        3,
        FAST_FLAGS,
        "O(N + M) for N subscribers and M patterns with a matching prefix",
        "Delivers a message to a channel's subscribers on all nodes.",
    ),
    with_channels_as_keys(
        1,
        spec(
            SPUBLISH_ID,
            "spublish",
            3,
            FAST_FLAGS,
            "O(N) for N subscribers",
            "Delivers a message to the clients that joined a channel with SSUBSCRIBE.",
        ),
    ),
    Spec {
        since: "2.8.0",
        complexity: COMPLEXITY_SEE_SUBCOMMANDS,
        subcommands: PUBSUB_SUBCOMMANDS,
        ..session_command_spec(
            578,
            "pubsub",
            -2,
            Flags::NONE,
            Group::PubSub,
            "Groups the subcommands that report on subscriptions.",
        )
    },
];

/// A subcommand of `PUBSUB`, which queries every reachable node.
const fn pubsub_subcommand(
    id: u16,
    name: &'static str,
    arity: i32,
    since: &'static str,
    summary: &'static str,
) -> Spec {
    Spec {
        since,
        ..spec(
            id,
            name,
            arity,
            Flags::LOADING.or(Flags::STALE),
            "O(N) for N channels or patterns examined",
            summary,
        )
    }
}

const PUBSUB_SUBCOMMANDS: &[Spec] = &[
    pubsub_subcommand(
        579,
        "pubsub|channels",
        -2,
        "2.8.0",
        "Lists the channels that have a subscriber.",
    ),
    pubsub_subcommand(
        580,
        "pubsub|numpat",
        2,
        "2.8.0",
        "Reports how many distinct patterns have a subscriber.",
    ),
    pubsub_subcommand(
        581,
        "pubsub|numsub",
        -2,
        "2.8.0",
        "Reports how many subscribers each given channel has.",
    ),
    pubsub_subcommand(
        582,
        "pubsub|shardchannels",
        -2,
        "7.0.0",
        "Lists the shard channels that have a subscriber.",
    ),
    pubsub_subcommand(
        583,
        "pubsub|shardnumsub",
        -2,
        "7.0.0",
        "Reports how many subscribers each given shard channel has.",
    ),
    Spec {
        since: "6.2.0",
        group: Group::PubSub,
        ..help_spec(584, "pubsub|help")
    },
];
