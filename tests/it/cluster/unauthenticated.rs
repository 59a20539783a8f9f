//! A remote node cannot join a cluster without authentication, and both sides log how to fix the configuration.

use crate::kit::{Cluster, ok};

/// Restarts a node with `args`, which begin with a setting and its value. First checks that `CONFIG SET` cannot change
/// that setting: until the node has joined, it knows no ACL users and so must reject the command.
fn restart_with_setting(cluster: &mut Cluster, node: usize, args: &[&str]) {
    let [name, value] = args[..2] else {
        panic!("a setting with its value");
    };
    let request = format!("CONFIG SET {} {value}", name.trim_start_matches("--"));
    let refused = cluster.connect(node).run(&request);
    assert!(refused.is_error("LOADING "), "{refused:?}");
    assert!(refused.text().contains("restart it"), "{refused:?}");
    cluster.stop(node);
    cluster.start(node, args);
}

/// Two nodes without a cluster secret, in separate network namespaces.
fn cluster_without_secret() -> Option<Cluster> {
    let open = ["--cluster-secret", "", "--protected-mode", "no"];
    Cluster::with_network(2, &open)
}

fn expect_logged(cluster: &Cluster, node: usize, texts: &[&str]) {
    for text in texts {
        cluster.poll_until_some(&format!("node {node} to log '{text}'"), |cluster| {
            cluster.output(node).contains(text).then_some(())
        });
    }
}

fn expect_single_member(cluster: &Cluster) {
    let node_id = cluster.raft_field(0, "raft_node_id");
    assert_eq!(cluster.raft_field(0, "raft_voters"), node_id);
    assert_eq!(cluster.raft_field(0, "raft_learners"), "");
    assert_eq!(cluster.connect(0).run("SET a 1"), ok());
}

#[test]
fn a_standalone_node_rejects_remote_peers_until_both_have_the_secret() {
    let Some(mut cluster) = cluster_without_secret() else {
        return;
    };
    cluster.start(0, &[]);
    cluster.connect(0);
    expect_logged(&cluster, 0, &["set the same cluster-secret on every node"]);
    cluster.start(1, &["--join", &cluster.address(0)]);
    let advice = "a node without a cluster-secret may listen on loopback only";
    expect_logged(&cluster, 1, &["still waiting to join", advice]);
    expect_single_member(&cluster);

    let set_secret = "CONFIG SET cluster-secret known";
    assert_eq!(cluster.connect(0).run(set_secret), ok());
    expect_logged(&cluster, 1, &["refused: cluster-secret mismatch"]);
    expect_single_member(&cluster);
    let join = cluster.address(0);
    let args = ["--cluster-secret", "known", "--join", &join];
    restart_with_setting(&mut cluster, 1, &args);
    cluster.await_writable_voters(2);
}

#[test]
fn a_member_rejects_unauthenticated_peers_unless_cluster_insecure_is_set() {
    let Some(mut cluster) = cluster_without_secret() else {
        return;
    };
    let peers = cluster.peers(2);
    cluster.start(0, &["--cluster-peers", &peers, "--expect", "1"]);
    cluster.await_writable_voters(1);
    cluster.start(1, &["--join", &cluster.address(0)]);
    let advice = "set the same cluster-secret on every node";
    expect_logged(&cluster, 0, &["on the peer port (", advice]);
    expect_logged(&cluster, 1, &["has no cluster-secret", advice]);
    expect_single_member(&cluster);

    let set_insecure = "CONFIG SET cluster-insecure yes";
    assert_eq!(cluster.connect(0).run(set_insecure), ok());
    let join = cluster.address(0);
    let args = ["--cluster-insecure", "yes", "--join", &join];
    restart_with_setting(&mut cluster, 1, &args);
    cluster.await_writable_voters(2);
}

#[test]
fn a_refused_connection_is_not_blamed_on_a_secret_that_is_set() {
    let Some(mut cluster) = cluster_without_secret() else {
        return;
    };
    cluster.start(
        1,
        &["--cluster-secret", "known", "--join", &cluster.address(0)],
    );
    expect_logged(
        &cluster,
        1,
        &["still waiting to join", "Connection refused"],
    );
    assert!(!cluster.output(1).contains("cluster-secret"));
}
