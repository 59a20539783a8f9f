//! Specs of Sentinel's leader discovery commands. Every node answers from its own view.

use crate::command::spec::{Flags, Spec};

use super::connection::{CONTAINER, HELP};
use super::server::{help, spec};

pub(in crate::command) const SPECS: &[Spec] = &[Spec {
    since: "2.8.4",
    complexity: CONTAINER,
    subcommands: SENTINEL,
    ..spec(
        586,
        "sentinel",
        -2,
        Flags::NONE,
        "Groups the subcommands by which Sentinel clients find the leader.",
    )
}];

const fn query(id: u16, name: &'static str, arity: i32, summary: &'static str) -> Spec {
    Spec {
        since: "2.8.4",
        complexity: "O(N) for N members",
        ..spec(id, name, arity, HELP, summary)
    }
}

const REPLICAS: &str = "Lists the followers in this Raft group.";

const SENTINEL: &[Spec] = &[
    query(
        587,
        "sentinel|ckquorum",
        3,
        "Checks whether enough voters are reachable to commit writes.",
    ),
    query(
        588,
        "sentinel|get-master-addr-by-name",
        3,
        "Returns the leader's client address, or null if it is unknown.",
    ),
    query(
        589,
        "sentinel|master",
        3,
        "Describes this group's leader in Sentinel's format.",
    ),
    query(
        590,
        "sentinel|masters",
        2,
        "Describes this group's leader, as a list of one.",
    ),
    query(591, "sentinel|myid", 2, "Returns this node's id."),
    query(592, "sentinel|replicas", 3, REPLICAS),
    query(
        593,
        "sentinel|sentinels",
        3,
        "Lists the other members, each of which also acts as a Sentinel.",
    ),
    query(594, "sentinel|slaves", 3, REPLICAS),
    help(595, "sentinel|help"),
];
