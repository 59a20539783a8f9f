//! Bootstrap, membership changes and restarts.

use std::time::Duration;

use crate::kit::{Cluster, Value, bulk, eventually, ok};

fn node_id(cluster: &Cluster, node: usize) -> String {
    cluster.raft_field(node, "raft_node_id")
}

/// The node ids in a comma-separated field of `INFO raft`, such as `raft_voters`.
fn listed_ids(cluster: &Cluster, node: usize, list: &str) -> Vec<String> {
    let text = cluster.raft_field(node, list);
    let ids = text.split(',').filter(|id| !id.is_empty());
    ids.map(String::from).collect()
}

fn expect_voters(cluster: &Cluster, nodes: &[usize]) {
    let mut expected: Vec<String> = nodes.iter().map(|node| node_id(cluster, *node)).collect();
    expected.sort();
    for node in nodes {
        cluster.poll_until_some(&format!("{nodes:?} are the voters on {node}"), |cluster| {
            let mut found = listed_ids(cluster, *node, "raft_voters");
            found.sort();
            (found == expected).then_some(())
        });
    }
}

#[test]
fn three_nodes_bootstrap_with_cluster_peers() {
    for cores in [1, 5] {
        let mut cluster = Cluster::on_loopback(3, &[]).with_cores(&[cores]);
        cluster.bootstrap(3);
        expect_voters(&cluster, &[0, 1, 2]);
        let leader = cluster.leader();
        for node in 0..3 {
            let mut connection = cluster.connect(node);
            let key = format!("key:{node}");
            assert_eq!(connection.run(&format!("SET {key} {node}")), ok());
            for other in 0..3 {
                let found = cluster.connect(other).run(&format!("GET {key}"));
                assert_eq!(found, bulk(node.to_string()), "{key} through {other}");
            }
            let reported = connection.run("RAFT LEADER");
            assert_eq!(reported, bulk(cluster.address(leader)));
        }
        cluster.expect_equal_digests();
    }
}

#[test]
fn bootstrap_waits_for_all_expected_nodes() {
    let mut cluster = Cluster::on_loopback(3, &[]);
    let peers = cluster.peers(3);
    let args = ["--cluster-peers", &peers, "--expect", "3"];
    // Node 0, which would bootstrap the cluster, starts last. No cluster may form before that.
    cluster.start(2, &args);
    cluster.start(1, &args);
    cluster.connect(1);
    std::thread::sleep(Duration::from_millis(500));
    assert_eq!(cluster.raft_field(1, "raft_voters"), "");
    let refused = cluster.connect(1).run("SET a 1");
    assert!(
        matches!(&refused, Value::Error(text) if text.starts_with("LOADING")),
        "{refused:?}"
    );
    cluster.start(0, &args);
    cluster.await_writable_voters(3);
    expect_voters(&cluster, &[0, 1, 2]);
}

#[test]
fn two_of_three_nodes_bootstrap_and_the_third_joins_later() {
    let mut cluster = Cluster::on_loopback(3, &[]);
    let peers = cluster.peers(3);
    let args = ["--cluster-peers", &peers, "--expect", "2"];
    cluster.start(0, &args);
    cluster.start(1, &args);
    cluster.await_writable_voters(2);
    assert_eq!(cluster.connect(0).run("SET a 1"), ok());
    cluster.start(2, &args);
    cluster.await_writable_voters(3);
    expect_voters(&cluster, &[0, 1, 2]);
    assert_eq!(cluster.connect(2).run("GET a"), bulk("1"));
}

#[test]
fn a_node_joins_and_becomes_a_voter() {
    let mut cluster = Cluster::on_loopback(4, &[]);
    // A node started without cluster flags is a cluster of one, which other nodes can join.
    cluster.start(0, &[]);
    assert_eq!(cluster.connect(0).run("SET a 1"), ok());
    for node in 1..4 {
        // A node can join through any member.
        let member = cluster.address(node - 1);
        cluster.start(node, &["--join", &member]);
        cluster.await_writable_voters(node + 1);
    }
    expect_voters(&cluster, &[0, 1, 2, 3]);
    assert_eq!(cluster.connect(3).run("GET a"), bulk("1"));
    // The new nodes count towards the quorum: three of the four voters elect a leader without the first node.
    cluster.kill(0);
    let survivor = cluster.leader();
    assert_eq!(cluster.connect(survivor).run("SET a 2"), ok());
    assert_eq!(cluster.connect(3).run("GET a"), bulk("2"));
}

#[test]
fn members_restart_without_cluster_flags() {
    let mut cluster = Cluster::start_three_nodes(&[]);
    assert_eq!(cluster.connect(1).run("SET a 1"), ok());
    let before: Vec<String> = (0..3).map(|node| node_id(&cluster, node)).collect();
    for node in 0..3 {
        match node {
            0 => drop(cluster.stop(node)),
            _ => cluster.kill(node),
        }
    }
    for node in 0..3 {
        cluster.start(node, &[]);
    }
    cluster.await_writable_voters(3);
    let after: Vec<String> = (0..3).map(|node| node_id(&cluster, node)).collect();
    assert_eq!(before, after);
    expect_voters(&cluster, &[0, 1, 2]);
    assert_eq!(cluster.connect(2).run("GET a"), bulk("1"));
}

#[test]
fn a_node_rejoins_at_another_port() {
    let mut cluster = Cluster::start_three_nodes(&[]);
    let node = cluster.follower();
    let (id, before) = (node_id(&cluster, node), cluster.address(node));
    cluster.stop(node);
    cluster.change_port(node);
    cluster.start(node, &[]);
    cluster.await_writable_voters(3);
    assert_eq!(node_id(&cluster, node), id);
    let after = cluster.address(node);
    for other in 0..3 {
        cluster.poll_until_some("the new address is known", |cluster| {
            let slots = format!("{:?}", cluster.try_run(other, "RAFT PEERS"));
            let (old, new) = (
                slots.contains(&address_in_debug_format(&before)),
                slots.contains(&address_in_debug_format(&after)),
            );
            (new && !old).then_some(())
        });
    }
    expect_voters(&cluster, &[0, 1, 2]);
}

/// An address as it appears in the `Debug` output of a bulk reply.
fn address_in_debug_format(address: &str) -> String {
    let bytes: Vec<String> = address.bytes().map(|byte| byte.to_string()).collect();
    bytes.join(", ")
}

#[test]
fn a_wiped_node_rejoins_with_a_new_node_id() {
    let mut cluster = Cluster::start_three_nodes(&[]);
    let node = cluster.follower();
    let before = node_id(&cluster, node);
    cluster.kill(node);
    cluster.wipe(node);
    let leader = cluster.leader();
    assert_eq!(cluster.connect(leader).run("SET a 1"), ok());
    cluster.poll_until_some("the log to be purged", |cluster| {
        cluster.try_run(leader, "SET b 1")?;
        cluster.try_run(leader, "RAFT SNAPSHOT")?;
        (cluster.raft_field(leader, "raft_purged_index") != "0").then_some(())
    });
    let member = cluster.address(leader);
    cluster.start(node, &["--join", &member]);
    cluster.await_writable_voters(3);
    let after = node_id(&cluster, node);
    assert_ne!(before, after);
    expect_voters(&cluster, &[0, 1, 2]);
    assert_eq!(cluster.connect(node).run("GET a"), bulk("1"));
    for other in 0..3 {
        assert!(!listed_ids(&cluster, other, "raft_voters").contains(&before));
    }
    // The sender and the receiver both count the checkpoint transfer in `INFO raft`.
    assert_ne!(cluster.raft_field(leader, "raft_snapshots_sent"), "0");
    assert_eq!(cluster.raft_field(leader, "raft_snapshots_taken"), "0");
    assert_ne!(cluster.raft_field(node, "raft_snapshots_taken"), "0");
    // The cluster id is the same on all nodes.
    let id = cluster.raft_field(leader, "raft_cluster_id");
    assert!(id.len() == 40 && id != "0".repeat(40), "{id}");
    for other in 0..3 {
        cluster.poll_until_some("the cluster's id is known", |cluster| {
            (cluster.raft_field(other, "raft_cluster_id") == id).then_some(())
        });
        let shard = cluster.connect(other).run("CLUSTER MYSHARDID");
        assert_eq!(shard, bulk(&id));
    }
}

/// At 64 KiB per second, sending the 8 MiB checkpoint would take longer than the test timeout.
#[test]
fn checkpoint_send_rate_limits_the_transfer() {
    let rate = ["--checkpoint-send-rate", "64kb"];
    // Large values on a busy disk must not cause an election: another leader would still have the whole log.
    let slow_election = ["--cluster-election-ms", "2000"];
    let mut cluster = Cluster::on_loopback(3, &[rate, slow_election].concat());
    cluster.bootstrap(3);
    let (leader, node) = (cluster.leader(), cluster.follower());
    cluster.kill(node);
    cluster.wipe(node);
    let value = "v".repeat(512 * 1024);
    let mut connection = cluster.connect(leader);
    for n in 0..16 {
        let key = format!("key:{n}");
        assert_eq!(connection.call(&["SET", &key, &value]).unwrap(), ok());
    }
    cluster.poll_until_some("the log to be purged", |cluster| {
        cluster.try_run(leader, "SET b 1")?;
        cluster.try_run(leader, "RAFT SNAPSHOT")?;
        (cluster.raft_field(leader, "raft_purged_index") != "0").then_some(())
    });
    cluster.start(node, &["--join", &cluster.address(leader)]);
    cluster.poll_until_some("the node to join as a learner", |cluster| {
        (!cluster.raft_field(leader, "raft_learners").is_empty()).then_some(())
    });
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(cluster.raft_field(leader, "raft_snapshots_sent"), "0");
    let faster = "CONFIG SET checkpoint-send-rate 0";
    assert_eq!(connection.run(faster), ok());
    cluster.poll_until_some("the checkpoint to be sent", |cluster| {
        (cluster.raft_field(leader, "raft_snapshots_sent") != "0").then_some(())
    });
    cluster.await_writable_voters(3);
    let size = connection.run("DBSIZE");
    assert_eq!(cluster.connect(node).run("DBSIZE"), size);
}

/// Models a lost disk, in a deployment that gives all nodes the same flags at every start.
#[test]
fn a_wiped_node_with_bootstrap_flags_joins_the_existing_cluster() {
    let mut cluster = Cluster::start_three_nodes(&[]);
    // Node 0 would bootstrap a new cluster if it did not ask its peers first.
    let peers = cluster.peers(3);
    assert_eq!(cluster.connect(1).run("SET a 1"), ok());
    let before = node_id(&cluster, 0);
    cluster.kill(0);
    cluster.wipe(0);
    cluster.start(0, &["--cluster-peers", &peers, "--expect", "3"]);
    cluster.await_writable_voters(3);
    assert_ne!(before, node_id(&cluster, 0));
    assert_eq!(cluster.connect(0).run("GET a"), bulk("1"));
    expect_voters(&cluster, &[0, 1, 2]);
}

#[test]
fn a_membership_change_waits_for_a_leader() {
    let mut cluster = Cluster::start_three_nodes(&[]);
    let leader = cluster.leader();
    (0..3).for_each(|node| cluster.kill(node));
    cluster.start(leader, &[]);
    eventually("no leader is known", || {
        let sent_at = std::time::Instant::now();
        let reply = cluster.try_run(leader, "RAFT DEMOTE 1");
        let has_no_leader = reply.is_some_and(|reply| reply.is_error("CLUSTERDOWN no leader"));
        assert!(!has_no_leader || sent_at.elapsed().as_millis() >= 1900);
        has_no_leader
    });
}

#[test]
fn membership_commands_work_through_any_node() {
    let mut cluster = Cluster::on_loopback(4, &[]);
    cluster.bootstrap(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    cluster.start(3, &["--join", &cluster.address(leader)]);
    cluster.await_writable_voters(4);
    let mut connection = cluster.connect(follower);
    let id = node_id(&cluster, 3);
    assert_eq!(connection.run(&format!("RAFT DEMOTE {id}")), ok());
    cluster.poll_until_some("node 3 to be listed as a learner", |cluster| {
        (listed_ids(cluster, follower, "raft_learners") == [id.clone()]).then_some(())
    });
    // A learner still replicates all data.
    assert_eq!(connection.run("SET a 1"), ok());
    assert_eq!(cluster.connect(3).run("GET a"), bulk("1"));
    assert_eq!(
        connection.run(&format!("RAFT PROMOTE {}", cluster.address(3))),
        ok()
    );
    expect_voters(&cluster, &[0, 1, 2, 3]);
    // A node can also request a leadership transfer to itself.
    assert_eq!(cluster.connect(3).run(&format!("RAFT TRANSFER {id}")), ok());
    cluster.poll_until_some("node 3 to lead", |cluster| {
        (cluster.leader() == 3).then_some(())
    });
    assert_eq!(connection.run("SET a 2"), ok());
    // Retry: the follower may not know the new leader yet.
    eventually("the transfer to the old leader", || {
        let transfer = format!("RAFT TRANSFER {}", cluster.address(leader));
        connection.run(&transfer) == ok()
    });
    cluster.poll_until_some("the old leader to lead again", |cluster| {
        (cluster.leader() == leader).then_some(())
    });
    assert_eq!(connection.run(&format!("RAFTREMOVEPEER {id}")), ok());
    cluster.stop(3);
    expect_voters(&cluster, &[0, 1, 2]);
    assert_eq!(connection.run("GET a"), bulk("2"));
    let refused = connection.run(&format!("RAFT PROMOTE {id}"));
    assert!(matches!(refused, Value::Error(_)), "{refused:?}");
    // A removed node does not rejoin, even if it restarts with its data.
    cluster.start(3, &[]);
    std::thread::sleep(Duration::from_secs(2));
    expect_voters(&cluster, &[0, 1, 2]);
    assert_eq!(connection.run("SET a 3"), ok());
}

#[test]
fn the_leader_can_be_removed() {
    let mut cluster = Cluster::on_loopback(4, &[]);
    cluster.bootstrap(4);
    let leader = cluster.leader();
    let id = node_id(&cluster, leader);
    let follower = cluster.follower();
    let mut connection = cluster.connect(follower);
    assert_eq!(connection.run("SET a 1"), ok());
    assert_eq!(connection.run(&format!("RAFT REMOVEPEER {id}")), ok());
    cluster.poll_until_some("a new leader", |cluster| {
        let others = (0..4).filter(|node| *node != leader);
        let leads = |node: &usize| cluster.raft_field(*node, "raft_role") == "leader";
        others.into_iter().find(leads)
    });
    assert_eq!(connection.run("SET a 2"), ok());
    assert_eq!(connection.run("GET a"), bulk("2"));
    // A follower learns of the removal a little later.
    cluster.poll_until_some("three voters", |cluster| {
        (listed_ids(cluster, follower, "raft_voters").len() == 3).then_some(())
    });
}

#[test]
fn raft_addpeer_adds_nodes_that_are_waiting_to_join() {
    let mut cluster = Cluster::on_loopback(3, &[]);
    cluster.start(0, &[]);
    cluster.connect(0);
    // Nothing listens at this address, so the nodes keep waiting to join.
    let unreachable = "127.0.0.1:1";
    for node in 1..3 {
        cluster.start(node, &["--join", unreachable]);
        cluster.connect(node);
    }
    let mut connection = cluster.connect(0);
    let learner = format!("RAFT ADDPEER {} LEARNER", cluster.address(1));
    assert_eq!(connection.run(&learner), ok());
    let voter = format!("RAFTADDPEER {}", cluster.address(2));
    assert_eq!(connection.run(&voter), ok());
    cluster.poll_until_some("two voters", |cluster| {
        (listed_ids(cluster, 0, "raft_voters").len() >= 2).then_some(())
    });
    assert_eq!(connection.run("SET a 1"), ok());
    for node in 0..3 {
        assert_eq!(cluster.run_once_loaded(node, "GET a"), bulk("1"));
    }
}

#[test]
fn a_killed_leader_rejoins_at_a_new_address_without_cluster_peers() {
    let mut cluster = Cluster::start_three_nodes(&[]);
    let leader = cluster.leader();
    cluster.kill(leader);
    cluster.change_port(leader);
    cluster.start(leader, &[]);
    eventually("the moved node to serve", || {
        cluster.try_run(leader, "SET key value") == Some(ok())
    });
}
