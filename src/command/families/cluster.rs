//! Specs of Redis' read-only cluster commands, and of `RAFT`, which also changes the cluster. The node runs them.

use crate::catalog::version;
use crate::command::spec::{Category, Flags, Group, Spec};

use super::connection::{ADMIN, CONTAINER, HELP, session};
use super::server::help;

/// A base spec in the cluster group.
const fn spec(
    id: u16,
    name: &'static str,
    arity: i32,
    flags: Flags,
    summary: &'static str,
) -> Spec {
    session(id, name, arity, flags, Group::Cluster, summary)
}

pub(in crate::command) const SPECS: &[Spec] = &[
    Spec {
        since: "3.0.0",
        category: Category::CONNECTION,
        ..spec(
            500,
            "asking",
            1,
            Flags::FAST,
            "Has no effect, because quorate sends no -ASK redirects.",
        )
    },
    Spec {
        since: "3.0.0",
        complexity: CONTAINER,
        subcommands: CLUSTER,
        ..spec(
            501,
            "cluster",
            -2,
            Flags::NONE,
            "Groups the subcommands that describe the topology to cluster clients.",
        )
    },
    Spec {
        complexity: CONTAINER,
        subcommands: RAFT,
        ..spec(
            520,
            "raft",
            -2,
            Flags::NONE,
            "Groups the subcommands that inspect and administer Raft groups.",
        )
    },
    raft(540, "raftaddpeer", -2, ADD_PEER),
    raft(541, "raftremovepeer", 2, REMOVE_PEER),
    query(542, "raftpeers", 1, PEERS),
    query(543, "raftleader", 1, LEADER),
    raft(544, "raftsnapshot", 1, SNAPSHOT),
    query(545, "raftstate", 1, STATE),
    query(546, "raftstats", 1, STATS),
];

const ADD_PEER: &str = "Adds a running node as a learner, and promotes it once it has caught up.";
const REMOVE_PEER: &str = "Removes a member from this Raft group.";
const PEERS: &str = "Lists this Raft group's members with their roles and replication progress.";
const LEADER: &str = "Returns the address of this group's leader, or null if it is unknown.";
const SNAPSHOT: &str = "Takes a checkpoint on this node and waits for it.";
const STATE: &str = "Returns this node's role: leader, follower, candidate, learner, down.";
const STATS: &str = "Returns this node's view of the Raft group, as INFO raft.";

/// The spec of a read-only query.
const fn query(id: u16, name: &'static str, arity: i32, summary: &'static str) -> Spec {
    Spec {
        complexity: "O(N) for N members",
        ..spec(id, name, arity, HELP, summary)
    }
}

/// The spec of an administrative command: a membership change, a leadership transfer or a checkpoint.
const fn raft(id: u16, name: &'static str, arity: i32, summary: &'static str) -> Spec {
    Spec {
        complexity: "O(N) for N bytes to replicate or write",
        ..spec(id, name, arity, ADMIN.or(Flags::NO_MULTI), summary)
    }
}

const RAFT: &[Spec] = &[
    query(521, "raft|leader", 2, LEADER),
    query(522, "raft|state", 2, STATE),
    query(523, "raft|stats", 2, STATS),
    query(524, "raft|peers", 2, PEERS),
    raft(525, "raft|addpeer", -3, ADD_PEER),
    raft(526, "raft|removepeer", 3, REMOVE_PEER),
    raft(
        527,
        "raft|promote",
        3,
        "Promotes a learner to voter once it has caught up.",
    ),
    raft(528, "raft|demote", 3, "Demotes a voter to learner."),
    raft(
        529,
        "raft|transfer",
        -2,
        "Transfers leadership, by default to the most up-to-date voter.",
    ),
    raft(530, "raft|snapshot", 2, SNAPSHOT),
    query(
        531,
        "raft|digest",
        2,
        "Returns the last index at which the members' digests matched, and any divergence.",
    ),
    Spec {
        version: version::SECOND,
        ..raft(
            533,
            "raft|split",
            -3,
            "Starts or aborts a split, in which learners form a new group with some of the slots.",
        )
    },
    Spec {
        version: version::SECOND,
        ..query(
            534,
            "raft|groups",
            2,
            "Returns the groups of the cluster with their slots, members and sizes.",
        )
    },
    help(532, "raft|help"),
];

/// A subcommand of `CLUSTER` that shows members.
const fn cluster(id: u16, name: &'static str, since: &'static str, summary: &'static str) -> Spec {
    Spec {
        since,
        flags: Flags::STALE,
        ..query(id, name, 2, summary)
    }
}

const fn replicas(id: u16, name: &'static str, since: &'static str) -> Spec {
    Spec {
        arity: 3,
        flags: Flags::ADMIN.or(Flags::STALE),
        ..cluster(id, name, since, "Lists the followers of the given leader.")
    }
}

const CLUSTER: &[Spec] = &[
    cluster(
        502,
        "cluster|info",
        "3.0.0",
        "Reports cluster health, slot coverage and node count.",
    ),
    Spec {
        flags: HELP,
        ..cluster(
            503,
            "cluster|slots",
            "3.0.0",
            "Lists each slot range with its group's leader and followers.",
        )
    },
    Spec {
        flags: HELP,
        ..cluster(
            504,
            "cluster|shards",
            "7.0.0",
            "Lists each Raft group with its slots and members.",
        )
    },
    cluster(
        505,
        "cluster|nodes",
        "3.0.0",
        "Lists the nodes of all groups, one per line, in Redis Cluster's format.",
    ),
    cluster(506, "cluster|myid", "3.0.0", "Returns this node's id."),
    cluster(
        507,
        "cluster|myshardid",
        "7.2.0",
        "Returns the id of this node's Raft group.",
    ),
    Spec {
        since: "3.0.0",
        complexity: "O(N) for N bytes of the key",
        ..spec(
            508,
            "cluster|keyslot",
            3,
            Flags::STALE,
            "Computes which of the 16384 slots a key name maps to.",
        )
    },
    Spec {
        since: "3.0.0",
        complexity: "O(N) for N keys in the slot's shard, interleaved with other requests",
        ..spec(
            509,
            "cluster|countkeysinslot",
            3,
            Flags::STALE,
            "Counts the keys that map to one slot.",
        )
    },
    Spec {
        since: "3.0.0",
        complexity: "At most O(N) for N keys in the slot's shard, interleaved with other requests",
        ..spec(
            510,
            "cluster|getkeysinslot",
            4,
            Flags::STALE,
            "Lists up to a given number of the keys that map to one slot.",
        )
    },
    cluster(
        512,
        "cluster|links",
        "7.0.0",
        "Lists this node's inbound and outbound peer connections.",
    ),
    replicas(513, "cluster|replicas", "5.0.0"),
    replicas(514, "cluster|slaves", "3.0.0"),
    Spec {
        group: Group::Cluster,
        ..help(511, "cluster|help")
    },
];
