//! Specs (command table entries) of the `SENTINEL` subcommands, by which Sentinel clients discover the leader. Each
//! node replies from its own view of the Raft group.

use crate::command::spec::{Flags, Spec};

use super::connection::{COMPLEXITY_SEE_SUBCOMMANDS, HELP_FLAGS};
use super::server::{help_spec, spec};

pub(in crate::command) const SPECS: &[Spec] = &[Spec {
    since: "2.8.4",
    complexity: COMPLEXITY_SEE_SUBCOMMANDS,
    subcommands: SENTINEL_SUBCOMMANDS,
    ..spec(
        586,
        "sentinel",
        -2,
        Flags::NONE,
        "Groups the subcommands by which Sentinel clients find the leader.",
    )
}];

const fn sentinel_subcommand(
    id: u16,
    name: &'static str,
    arity: i32,
    summary: &'static str,
) -> Spec {
    Spec {
        since: "2.8.4",
        complexity: "O(N) for N members",
        ..spec(id, name, arity, HELP_FLAGS, summary)
    }
}

const REPLICAS_SUMMARY: &str = "Lists the followers in this Raft group.";

const SENTINEL_SUBCOMMANDS: &[Spec] = &[
    sentinel_subcommand(
        587,
        "sentinel|ckquorum",
        3,
        "Checks whether enough voters are reachable to commit writes.",
    ),
    sentinel_subcommand(
        588,
        "sentinel|get-master-addr-by-name",
        3,
        "Returns the leader's client address, or null if it is unknown.",
    ),
    sentinel_subcommand(
        589,
        "sentinel|master",
        3,
        "Describes this group's leader in Sentinel's format.",
    ),
    sentinel_subcommand(
        590,
        "sentinel|masters",
        2,
        "Describes this group's leader, as a list of one.",
    ),
    sentinel_subcommand(591, "sentinel|myid", 2, "Returns this node's id."),
    sentinel_subcommand(592, "sentinel|replicas", 3, REPLICAS_SUMMARY),
    sentinel_subcommand(
        593,
        "sentinel|sentinels",
        3,
        "Lists the other members, each of which also acts as a Sentinel.",
    ),
    sentinel_subcommand(594, "sentinel|slaves", 3, REPLICAS_SUMMARY),
    help_spec(595, "sentinel|help"),
];
