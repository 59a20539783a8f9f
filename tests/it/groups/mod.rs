//! Partitioning of the slots over several Raft groups, tested with real processes.
//!
//! `RAFT SPLIT` turns learners of a group into a new group, which takes over the upper range of the original group's
//! slots. `RAFT MOVE` moves slots between existing groups.
//!
//! - `splits`: `RAFT SPLIT` under load and with killed nodes, and when it is refused.
//! - `split_checks`: when a split needs `FORCE`.
//! - `unowned`: how a group drops the keys that belong to the other group after a split.
//! - `moves`: `RAFT MOVE` under load, with crashes, and when it is refused.
//! - `move_clients`: blocked clients, `WATCH`, tracking, unconfirmed pops and backups across a move.
//! - `large_keys`: moves of large keys that change meanwhile.
//! - `memory`: splits, moves and drains under `maxmemory`.
//! - `scaling`: from one group to three and back, with `quorate rebalance` and `RAFT RETIRE`.
//! - `commands`: what clients of a partitioned cluster see.
//! - `client_addresses`: the client that the logs name for a forwarded command.
//! - `scope`, `scope_blocking`, `scope_events`, `scope_transactions`, `scope_scripts`: `keyspace-scope cluster`.
//! - `one_instant`: pops, stream reads, `KEYS` and `DBSIZE` that race with writes in several groups.
//! - `ordered_pipelines`: the order in which a pipeline's writes become visible.
//! - `cuts`: backups and exports of all groups at one instant.
//! - `bootstrap`: a cluster that starts partitioned, and groups that fail.
//! - `failover`: commands for a group whose leader fails.
//! - `outages`: commands for a group without a quorum.
//! - `broken_links`: broken and slow links between groups.
//! - `aborts`: splits whose new group does not start.
//! - `disasters`: forced recoveries, and groups that lose all their data.
//! - `generations`: change feed positions and key versions across a forced recovery.
//! - `year`: resource usage after a year of checkpoints, elections, backups and moves.

mod aborts;
mod balancer;
mod bootstrap;
mod broken_links;
mod client_addresses;
mod commands;
mod cuts;
mod disasters;
mod failover;
mod generations;
mod large_keys;
mod large_replies;
mod long_scans;
mod memory;
mod move_clients;
pub mod moves;
mod one_instant;
mod ordered_pipelines;
mod outages;
mod pops;
mod scaling;
mod scope;
mod scope_blocking;
mod scope_events;
mod scope_scripts;
mod scope_transactions;
mod split_checks;
mod splits;
mod unowned;
mod year;

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::kit::{
    Cluster, Connection, NodeExit, TEST_TIMEOUT, Value, eventually, format_reply, program,
};

/// Hash tags for slots 3300 and 15495, in the lower and the upper half of the slot range.
const LOW_SLOT_TAG: &str = "{b}";
const HIGH_SLOT_TAG: &str = "{a}";

/// Sends each command line, and asserts that its formatted reply starts with the expected text.
#[track_caller]
fn expect_replies(connection: &mut Connection, exchanges: &[(&str, &str)]) {
    for (line, expected) in exchanges {
        let reply = format_reply(&connection.run(line));
        assert!(reply.starts_with(expected), "{line}: {reply}");
    }
}

/// Starts `nodes` as learners of node 0's group.
pub fn add_learners(cluster: &mut Cluster, nodes: std::ops::Range<usize>) {
    let first = cluster.address(0);
    for node in nodes.clone() {
        cluster.start(node, &["--join", &first, "--join-as", "learner"]);
    }
    cluster.poll_until_some("the learners have joined", |cluster| {
        let has_joined = |node| cluster.raft_field(node, "raft_has_quorum") == "1";
        nodes.clone().all(has_joined).then_some(())
    });
}

fn split_command(cluster: &Cluster, nodes: std::ops::Range<usize>, options: &str) -> String {
    let addresses: Vec<String> = nodes.map(|node| cluster.address(node)).collect();
    format!("RAFT SPLIT {} {options}", addresses.join(" "))
        .trim()
        .into()
}

/// Whether a reply to `CLUSTER INFO` shows a leader for every slot. Checking `cluster_state` is not enough, because it
/// is also `ok` during a split.
pub fn serves_all_slots(info: &str) -> bool {
    info.contains("cluster_state:ok") && info.contains("cluster_slots_ok:16384")
}

/// Waits until every running node knows of `count` groups that all have a leader, and holds only its own group's keys.
pub fn await_groups(cluster: &Cluster, count: usize) {
    cluster.poll_until_some(
        "all groups have a leader and only their own keys",
        |cluster| {
            let is_settled = |node| {
                let state = cluster
                    .try_run(node, "CLUSTER INFO")
                    .map(|one| format_reply(&one));
                state.is_some_and(|state| serves_all_slots(&state))
                    && cluster.info_field(node, "cluster", "cluster_groups") == count.to_string()
                    && cluster.info_field(node, "cluster", "cluster_unowned_keys") == "0"
            };
            let mut running = (0..cluster.node_count()).filter(|node| cluster.is_running(*node));
            running.all(is_settled).then_some(())
        },
    );
}

/// Starts all nodes of `cluster` as `groups` groups. `zone_of` gives each node's zone.
fn bootstrap_groups(cluster: &mut Cluster, groups: usize, zone_of: impl Fn(usize) -> String) {
    let (peers, count) = (cluster.peers(cluster.node_count()), groups.to_string());
    for node in 0..cluster.node_count() {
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

/// The running nodes of the group whose first slot is `slot`.
pub fn group_nodes(cluster: &Cluster, slot: u16) -> Vec<usize> {
    let running = (0..cluster.node_count()).filter(|node| cluster.is_running(*node));
    running
        .filter(|node| cluster.info_field(*node, "cluster", "cluster_group") == slot.to_string())
        .collect()
}

/// Runs a command with the scope of the node's own group, as the tools do. `None` if there is no reply.
fn run_in_group(cluster: &Cluster, node: usize, line: &str) -> Option<Value> {
    let mut connection = cluster.endpoint(node).open(TEST_TIMEOUT).ok()?;
    let replies = connection.pipeline(&["CLIENT SETNAME quorate-tool", line]);
    replies.ok()?.pop()
}

/// The digest of the keys of the node's own group.
fn group_digest(cluster: &Cluster, node: usize) -> Value {
    let digest = run_in_group(cluster, node, "DEBUG DIGEST").unwrap();
    assert!(!digest.is_error(""), "{digest:?}");
    digest
}

fn dbsize(cluster: &Cluster, node: usize) -> i64 {
    run_in_group(cluster, node, "DBSIZE")
        .as_ref()
        .map_or(-1, Value::int)
}

/// Adds `nodes` as learners to node 0's group, then splits them off as a new group that owns the slots from `slot` up.
pub fn split_off(cluster: &mut Cluster, nodes: std::ops::Range<usize>, slot: u16) {
    let groups = cluster.info_field(0, "cluster", "cluster_groups");
    add_learners(cluster, nodes.clone());
    let line = split_command(cluster, nodes, &format!("SLOT {slot} FORCE"));
    await_reply(cluster, 0, &line, "OK");
    await_groups(cluster, groups.parse::<usize>().unwrap() + 1);
}

/// Repeats a command until its reply starts with `expected`.
#[track_caller]
pub fn await_reply(cluster: &Cluster, node: usize, line: &str, expected: &str) {
    let started = Instant::now();
    loop {
        let reply = cluster
            .try_run(node, line)
            .map(|reply| format_reply(&reply));
        if reply.as_ref().is_some_and(|one| one.starts_with(expected)) {
            return;
        }
        assert!(
            started.elapsed() < TEST_TIMEOUT,
            "node {node}: {line}: {reply:?}"
        );
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn await_log_message(cluster: &Cluster, node: usize, text: &str) {
    eventually(text, || cluster.output(node).contains(text));
}

/// Runs `program` with `args` in node 0's network namespace, and waits until it exits.
pub fn run_tool(cluster: &Cluster, program: &Path, args: &[&str]) -> NodeExit {
    let mut command = Command::new(program);
    cluster.set_namespace(0, command.args(args));
    let exit = command.output().unwrap();
    NodeExit {
        status: exit.status,
        output: String::from_utf8([exit.stdout, exit.stderr].concat()).unwrap(),
    }
}

/// Asserts that a program exited with `status`, and that its output contains each string in `parts`.
#[track_caller]
pub fn expect_exit(exit: &NodeExit, status: i32, parts: &[&str]) {
    let has_all = parts.iter().all(|part| exit.output.contains(part));
    let code = exit.status.code();
    assert!(
        code == Some(status) && has_all,
        "{code:?}, expected {status} and {parts:?}:\n{}",
        exit.output
    );
}

fn run_status_tool(cluster: &Cluster, node: usize) -> NodeExit {
    run_tool(cluster, program(), &["status", &cluster.address(node)])
}

fn await_healthy(cluster: &Cluster, node: usize) {
    let started = Instant::now();
    while let exit = run_status_tool(cluster, node)
        && !exit.status.success()
    {
        assert!(started.elapsed() < TEST_TIMEOUT, "{}", exit.output);
    }
}

pub fn back_up(cluster: &Cluster, program: &Path, folder: &Path) {
    let (from, folder) = (cluster.address(0), folder.to_str().unwrap());
    expect_exit(
        &run_tool(cluster, program, &["backup", "--from", &from, folder]),
        0,
        &[],
    );
}

/// Recreates the deleted data directory of `node` from the backups in `folder`.
pub fn restore(cluster: &Cluster, node: usize, folder: &Path, options: &[&str]) {
    let [folder, directory] = [folder, cluster.directory(node)].map(|one| one.to_str().unwrap());
    let args = [&["restore", folder, "--dir", directory], options].concat();
    expect_exit(&run_tool(cluster, program(), &args), 0, &[]);
}

/// Runs `--cluster-recover` with `flags` on a node that is stopped.
pub fn recover(cluster: &mut Cluster, node: usize, flags: &str) -> NodeExit {
    let args = ["--cluster-recover"]
        .into_iter()
        .chain(flags.split_whitespace());
    cluster.run_to_exit(node, &args.collect::<Vec<_>>())
}

/// Kills running nodes and deletes their data.
pub fn kill_and_wipe(cluster: &mut Cluster, nodes: &[usize]) {
    for &node in nodes {
        cluster.kill(node);
        cluster.wipe(node);
    }
}
