//! Real client libraries find the leader, and follow it across failovers.

use std::path::Path;

use crate::clients::{python, timed_command};
use crate::kit::{ChildProgram, Cluster, Value, eventually, ok};

/// Starts the script `name`, which tests its client library against the cluster once for each line on its stdin.
fn start_script(cluster: &Cluster, interpreter: &Path, name: &str) -> ChildProgram {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut command = timed_command(interpreter);
    command.arg(root.join("tests/it/cluster").join(name));
    for node in 0..cluster.node_count() {
        command.arg(client_port(cluster, node));
    }
    // `scripts/install` puts the JavaScript client libraries in this directory.
    command.env("NODE_PATH", root.join("tests/it/clients/node_modules"));
    cluster.set_namespace(0, &mut command);
    ChildProgram::start(command)
}

/// Makes the script test its client once, and asserts success. Returns the script's output line.
fn expect_client_works(script: &mut ChildProgram) -> String {
    script.send_line("");
    let line = script.read_line();
    assert!(line.starts_with("works"), "{line}");
    line
}

/// Asserts that the client works and soon sends its commands to the leader. This may take retries: a client refreshes
/// its topology in the background, and may ask a node that does not know the new leader yet.
fn expect_client_finds_leader(script: &mut ChildProgram, cluster: &Cluster) {
    eventually("the client to send its commands to the leader", || {
        expect_client_works(script) == format!("works {}", client_port(cluster, cluster.leader()))
    });
}

fn client_port(cluster: &Cluster, node: usize) -> String {
    let address = cluster.address(node);
    address.rsplit(':').next().unwrap_or_default().to_string()
}

fn check_follows_leader(interpreter: &Path, name: &str) {
    for mode in ["forward", "redirect"] {
        let mut cluster = Cluster::start_three_nodes(&["--follower-mode", mode]);
        let mut script = start_script(&cluster, interpreter, name);
        let line = script.read_line();
        assert!(line.starts_with("ready"), "{mode}: {line}");
        if mode == "redirect" {
            expect_client_finds_leader(&mut script, &cluster);
        }
        let leader = cluster.leader();
        cluster.kill(leader);
        expect_client_works(&mut script);
        cluster.start(leader, &[]);
        cluster.await_writable_voters(3);
        expect_client_works(&mut script);
        let before = cluster.leader();
        let moved = cluster.try_run(before, "RAFT TRANSFER");
        assert_eq!(moved, Some(ok()));
        expect_client_works(&mut script);
        if mode == "redirect" {
            expect_client_finds_leader(&mut script, &cluster);
        }
    }
}

#[test]
fn redis_py_follows_the_leader() {
    check_follows_leader(&python(), "follow.py");
}

#[test]
fn ioredis_follows_the_leader() {
    check_follows_leader(Path::new("node"), "follow.js");
}

/// Checks a client that discovers the leader by the Sentinel protocol, across a failover.
fn check_sentinel_client(interpreter: &Path, name: &str) {
    let mut cluster = Cluster::start_three_nodes(&[]);
    let mut script = start_script(&cluster, interpreter, name);
    let leader = cluster.leader();
    assert_eq!(
        script.read_line(),
        format!("ready {}", client_port(&cluster, leader))
    );
    cluster.kill(leader);
    expect_client_finds_leader(&mut script, &cluster);
    cluster.start(leader, &[]);
    cluster.await_writable_voters(3);
    expect_client_works(&mut script);
}

#[test]
fn redis_py_finds_the_leader_by_sentinel() {
    check_sentinel_client(&python(), "sentinel.py");
}

#[test]
fn ioredis_finds_the_leader_by_sentinel() {
    check_sentinel_client(Path::new("node"), "sentinel.js");
}

#[test]
fn node_redis_finds_the_leader_by_sentinel() {
    check_sentinel_client(Path::new("node"), "sentinel_node_redis.js");
}

/// The replica ports that a node lists in `SENTINEL REPLICAS` and in `CLUSTER SLOTS`.
fn replica_ports(cluster: &Cluster, node: usize) -> [Vec<String>; 2] {
    let replies = ["SENTINEL REPLICAS mymaster", "CLUSTER SLOTS"].map(|line| {
        let reply = cluster.try_run(node, line);
        reply.expect("a reply from the node")
    });
    let text = |fields: &[Value], name: &str| {
        let index = fields.iter().position(|field| field.text() == name);
        fields[index.expect("the field") + 1].text()
    };
    let usable = replies[0].elements().iter().map(Value::elements);
    let usable = usable.filter(|fields| text(fields, "flags") == "slave");
    let listed = replies[1].elements()[0].elements()[3..].iter();
    [
        usable.map(|fields| text(fields, "port")).collect(),
        listed
            .map(|replica| replica.elements()[1].int().to_string())
            .collect(),
    ]
}

/// Some clients wait forever for every listed node to respond, so a dead node must not be listed.
#[test]
fn a_dead_node_is_not_advertised_to_clients() {
    // A very long election timeout, so that no election or heartbeat timeout occurs during this test.
    let mut cluster = Cluster::start_three_nodes(&["--cluster-election-ms", "300000"]);
    cluster.await_writable_voters(3);
    let leader = cluster.leader();
    let [killed, survivor] = [1, 2].map(|step| (leader + step) % 3);
    cluster.kill(killed);
    for node in [leader, survivor] {
        eventually("the node to list only the surviving replica", || {
            let remaining = vec![client_port(&cluster, survivor)];
            replica_ports(&cluster, node) == [remaining.clone(), remaining]
        });
    }
    cluster.kill(leader);
    eventually("the leader to be reported as down", || {
        let master = cluster.try_run(survivor, "SENTINEL MASTER mymaster");
        let master = master.expect("a reply from the node");
        let mut flags = master.elements().iter().map(Value::text);
        flags.any(|text| text == "master,s_down,o_down")
    });
}
