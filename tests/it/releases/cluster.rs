//! This build starts on the data directories that each release's clusters wrote. The nodes run in a network namespace,
//! so that they can keep their recorded addresses.

use super::RELEASES;
use super::fixture::{Fixture, write_probe};
use crate::kit::{Cluster, Connection, Value, bulk, integer, ok, skip};

/// The node numbers in the `cluster` fixture. The lagging node's log also has an uncommitted tail.
const LAGGING: usize = 0;
const CHECKPOINTED: usize = 1;
const LOG_ONLY: usize = 2;

/// A cluster of this build on a fixture's directories. If the fixture has three nodes, the fourth starts empty.
struct FixtureCluster {
    cluster: Cluster,
    fixture: Fixture,
}

impl FixtureCluster {
    fn unpack(release: &str, name: &str) -> Option<FixtureCluster> {
        let mut cluster = Cluster::on_loopback(4, 1, &[]).with_cores(&[2, 1, 1, 3]);
        // `Cluster` assigns this port only inside a private network namespace.
        if !cluster.address(0).ends_with(":7001") {
            skip("the fixture's addresses need a network namespace");
            return None;
        }
        let fixture = Fixture::unpack(release, name);
        for node in 0..fixture.expected.nodes.len() {
            cluster.set_directory(node, &fixture.directory(node));
        }
        Some(FixtureCluster { cluster, fixture })
    }

    fn start(&mut self, nodes: &[usize]) {
        let count = self.fixture.expected.nodes.len();
        for &node in nodes {
            let address = &self.fixture.expected.nodes[node % count].address;
            let parts: Vec<&str> = address.split([':', '@']).collect();
            let mut args = self.fixture.settings(node % count);
            if node == count {
                args.extend(["--join", address]);
            } else {
                args.extend(["--bind", parts[0], "127.0.0.1", "--peer-port", parts[2]]);
                args.extend(["--announce-address", address]);
            }
            self.cluster.start(node, &args);
        }
    }

    /// Connects once the node serves its own data, not the leader's.
    fn connect(&self, node: usize) -> Connection {
        self.cluster.await_some("the node to catch up", |cluster| {
            let serves = cluster.try_run(node, "GET absent") == Some(Value::Nil);
            (serves && cluster.info_field(node, "persistence", "loading") == "0").then_some(())
        });
        self.cluster.connect(node)
    }

    fn verify(&self, nodes: &[usize]) {
        for &node in nodes {
            self.fixture.verify(&mut self.connect(node));
        }
    }
}

/// Starts the lagging node together with only `leader`, which therefore wins the election. Then adds node `last` and an
/// empty node, and checks that all four converge.
fn expect_convergence(leader: usize, last: usize) {
    for release in RELEASES {
        let Some(mut nodes) = FixtureCluster::unpack(release, "cluster") else {
            return;
        };
        // After a machine crash, a node votes only once it has heard from every voter.
        nodes.fixture.undo_reboot();
        nodes.start(&[LAGGING, leader]);
        nodes.verify(&[LAGGING, leader]);
        let snapshots = nodes.cluster.raft_number(LAGGING, "raft_snapshots_taken");
        assert_eq!(snapshots > 0, leader == CHECKPOINTED);
        write_probe(&mut nodes.connect(LAGGING));
        nodes.start(&[last, 3]);
        for node in 0..4 {
            assert_eq!(nodes.connect(node).run("GET probe"), bulk("new"));
        }
        assert_eq!(nodes.connect(last).run("DEL probe"), integer(1));
        (0..4).for_each(|node| nodes.cluster.kill(node));
        nodes.start(&[0, 1, 2, 3]);
        nodes.verify(&[0, 1, 2, 3]);
    }
}

#[test]
fn a_lagging_node_catches_up_from_a_released_log() {
    expect_convergence(LOG_ONLY, CHECKPOINTED);
}

#[test]
fn a_lagging_node_catches_up_from_a_released_checkpoint() {
    expect_convergence(CHECKPOINTED, LOG_ONLY);
}

#[test]
fn one_node_recovers_a_lost_majority() {
    for release in RELEASES {
        let Some(mut nodes) = FixtureCluster::unpack(release, "cluster") else {
            return;
        };
        let args = [
            nodes.fixture.settings(LOG_ONLY),
            vec!["--cluster-recover", "--yes"],
        ];
        let ended = nodes.cluster.run_to_exit(LOG_ONLY, &args.concat());
        assert!(ended.status.success(), "{}", ended.output);
        nodes.start(&[LOG_ONLY]);
        nodes.verify(&[LOG_ONLY]);
    }
}

#[test]
fn a_cluster_with_zones_and_a_witness_opens() {
    for release in &RELEASES[1..] {
        let Some(mut nodes) = FixtureCluster::unpack(release, "witness") else {
            return;
        };
        nodes.start(&[0, 1, 2]);
        nodes.verify(&[0, 1]);
        // Stop the other data node, so that the quorum needs the witness.
        nodes.cluster.stop(nodes.cluster.leader() ^ 1);
        nodes.verify(&[nodes.cluster.leader()]);
    }
}

/// Starts the partitioned cluster of the fixture `name`. Checks that every node serves the keys of all groups, both
/// before and after this build writes a checkpoint.
fn expect_groups_open(name: &str) {
    for release in &RELEASES[2..] {
        let Some(mut nodes) = FixtureCluster::unpack(release, name) else {
            return;
        };
        let all: Vec<usize> = (0..nodes.fixture.expected.nodes.len()).collect();
        for _ in 0..2 {
            nodes.start(&all);
            nodes.cluster.await_some("all groups", |cluster| {
                let is_ok = |info: Value| crate::groups::serves_all_slots(&info.text());
                let knows =
                    |&node: &usize| cluster.try_run(node, "CLUSTER INFO").is_some_and(is_ok);
                all.iter().all(knows).then_some(())
            });
            nodes.verify(&all);
            for &node in &all {
                let mut client = nodes.connect(node);
                nodes.fixture.verify_group(node, &mut client);
                write_probe(&mut client);
                assert_eq!(client.run("GETDEL probe"), bulk("new"));
                assert_eq!(client.run("SAVE"), ok());
            }
            all.iter().for_each(|&node| nodes.cluster.kill(node));
        }
    }
}

#[test]
fn a_split_cluster_opens() {
    expect_groups_open("split");
}

#[test]
fn a_cluster_that_started_partitioned_opens() {
    expect_groups_open("groups");
}
