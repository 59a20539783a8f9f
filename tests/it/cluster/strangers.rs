//! Nobody joins from another machine whom nothing tells from a stranger, and both sides say what to do.

use crate::kit::{Cluster, ok};

/// What changes a setting of a node that has not joined: nobody knows yet who may ask it for that.
fn start_again(cluster: &mut Cluster, node: usize, args: &[&str]) {
    let [name, value] = args[..2] else {
        panic!("a setting with its value");
    };
    let asked = format!("CONFIG SET {} {value}", name.trim_start_matches("--"));
    let refused = cluster.connect(node).ask(&asked);
    assert!(refused.is_error("LOADING "), "{refused:?}");
    assert!(refused.text().contains("restart it"), "{refused:?}");
    cluster.stop(node);
    cluster.start(node, args);
}

/// Two nodes that know no secret, on machines of their own.
fn without_secret() -> Option<Cluster> {
    let open = ["--cluster-secret", "", "--protected-mode", "no"];
    Cluster::apart(2, 1, &open)
}

fn expect_said(cluster: &Cluster, node: usize, texts: &[&str]) {
    for text in texts {
        cluster.await_some(&format!("node {node} says '{text}'"), |cluster| {
            cluster.said(node).contains(text).then_some(())
        });
    }
}

fn expect_alone(cluster: &Cluster) {
    let own = cluster.field(0, "raft_node_id");
    assert_eq!(cluster.field(0, "raft_voters"), own);
    assert_eq!(cluster.field(0, "raft_learners"), "");
    assert_eq!(cluster.connect(0).ask("SET a 1"), ok());
}

#[test]
fn a_node_on_its_own_takes_no_stranger_until_both_know_a_secret() {
    let Some(mut cluster) = without_secret() else {
        return;
    };
    cluster.start(0, &[]);
    cluster.connect(0);
    expect_said(&cluster, 0, &["set the same cluster-secret on every node"]);
    cluster.start(1, &["--join", &cluster.address(0)]);
    let advice = "a node without a cluster-secret may listen on loopback only";
    expect_said(&cluster, 1, &["still waiting to join", advice]);
    expect_alone(&cluster);

    let known = "CONFIG SET cluster-secret known";
    assert_eq!(cluster.connect(0).ask(known), ok());
    expect_said(&cluster, 1, &["refused: cluster-secret mismatch"]);
    expect_alone(&cluster);
    let join = cluster.address(0);
    let told = ["--cluster-secret", "known", "--join", &join];
    start_again(&mut cluster, 1, &told);
    cluster.wait_for_all(2);
}

#[test]
fn a_member_of_a_cluster_takes_no_stranger_unless_told_to() {
    let Some(mut cluster) = without_secret() else {
        return;
    };
    let peers = cluster.peers(2);
    cluster.start(0, &["--cluster-peers", &peers, "--expect", "1"]);
    cluster.wait_for_all(1);
    cluster.start(1, &["--join", &cluster.address(0)]);
    let advice = "set the same cluster-secret on every node";
    expect_said(&cluster, 0, &["on the peer port (", advice]);
    expect_said(&cluster, 1, &["has no cluster-secret", advice]);
    expect_alone(&cluster);

    let anybody = "CONFIG SET cluster-insecure yes";
    assert_eq!(cluster.connect(0).ask(anybody), ok());
    let join = cluster.address(0);
    let told = ["--cluster-insecure", "yes", "--join", &join];
    start_again(&mut cluster, 1, &told);
    cluster.wait_for_all(2);
}
