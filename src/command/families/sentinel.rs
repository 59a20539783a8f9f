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
        "A container for what clients ask a Sentinel.",
    )
}];

const fn query(id: u16, name: &'static str, arity: i32, summary: &'static str) -> Spec {
    Spec {
        since: "2.8.4",
        complexity: "O(N) where N is the number of members",
        ..spec(id, name, arity, HELP, summary)
    }
}

const REPLICAS: &str = "Returns the members that follow the leader.";

const SENTINEL: &[Spec] = &[
    query(
        587,
        "sentinel|ckquorum",
        3,
        "Checks whether enough members are there to acknowledge writes.",
    ),
    query(
        588,
        "sentinel|get-master-addr-by-name",
        3,
        "Returns where clients reach the leader, or null where none is known.",
    ),
    query(
        589,
        "sentinel|master",
        3,
        "Returns the state of the leader.",
    ),
    query(
        590,
        "sentinel|masters",
        2,
        "Returns the state of the leader, as a list of one.",
    ),
    query(591, "sentinel|myid", 2, "Returns this node's id."),
    query(592, "sentinel|replicas", 3, REPLICAS),
    query(
        593,
        "sentinel|sentinels",
        3,
        "Returns the other members: each answers as a Sentinel does.",
    ),
    query(594, "sentinel|slaves", 3, REPLICAS),
    help(595, "sentinel|help"),
];
