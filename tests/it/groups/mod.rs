//! Partitioning, with real processes.
//!
//! - `splits`: `RAFT SPLIT` under load and with kills; when it is refused.
//! - `objections`: when a split needs `FORCE`.
//! - `unowned`: how the keys of the other group are dropped after a split.
//! - `commands`: what clients of a partitioned cluster see.
//! - `bootstrap`: a cluster that starts partitioned, and groups that fail.

mod bootstrap;
mod commands;
mod objections;
mod splits;
mod unowned;

use crate::kit::{Cluster, Connection, Value, shown};

/// Hash tags of the lower and the upper half of the slots: 3300 and 15495.
const LOW: &str = "{b}";
const HIGH: &str = "{a}";

/// Sends each line, and compares the start of the reply.
#[track_caller]
fn expect(connection: &mut Connection, exchanges: &[(&str, &str)]) {
    for (line, expected) in exchanges {
        let reply = shown(&connection.ask(line));
        assert!(reply.starts_with(expected), "{line}: {reply}");
    }
}

/// Starts `nodes` as learners of node 0's group.
fn add_learners(cluster: &mut Cluster, nodes: std::ops::Range<usize>) {
    let first = cluster.address(0);
    for node in nodes.clone() {
        cluster.start(node, &["--join", &first, "--join-as", "learner"]);
    }
    cluster.await_some("the learners have joined", |cluster| {
        let has_joined = |node| cluster.field(node, "raft_has_quorum") == "1";
        nodes.clone().all(has_joined).then_some(())
    });
}

fn split_line(cluster: &Cluster, nodes: std::ops::Range<usize>, options: &str) -> String {
    let addresses: Vec<String> = nodes.map(|node| cluster.address(node)).collect();
    format!("RAFT SPLIT {} {options}", addresses.join(" "))
        .trim()
        .into()
}

/// Waits until every running node knows `count` groups with leaders, and holds only its own group's keys.
fn await_groups(cluster: &Cluster, count: usize) {
    cluster.await_some("all groups are settled", |cluster| {
        let is_settled = |node| {
            let state = cluster.ask(node, "CLUSTER INFO").map(|one| shown(&one));
            state.is_some_and(|state| state.contains("cluster_state:ok"))
                && cluster.info(node, "cluster", "cluster_groups") == count.to_string()
                && cluster.info(node, "cluster", "cluster_unowned_keys") == "0"
        };
        let mut running = (0..cluster.count()).filter(|node| cluster.is_running(*node));
        running.all(is_settled).then_some(())
    });
}

/// Starts all nodes of `cluster` as `groups` groups, with `zone_of` each node.
fn begin_groups(cluster: &mut Cluster, groups: usize, zone_of: impl Fn(usize) -> String) {
    let (peers, count) = (cluster.peers(cluster.count()), groups.to_string());
    for node in 0..cluster.count() {
        let zone = zone_of(node);
        cluster.start(
            node,
            &[
                "--cluster-peers",
                &peers,
                "--groups",
                &count,
                "--zone",
                &zone,
            ],
        );
    }
    await_groups(cluster, groups);
}

/// The nodes of the group that begins at `slot`.
fn nodes_of(cluster: &Cluster, slot: u16) -> Vec<usize> {
    let running = (0..cluster.count()).filter(|node| cluster.is_running(*node));
    running
        .filter(|node| cluster.info(*node, "cluster", "cluster_group") == slot.to_string())
        .collect()
}

fn size(cluster: &Cluster, node: usize) -> i64 {
    cluster.ask(node, "DBSIZE").as_ref().map_or(-1, Value::int)
}
