//! What nodes say to each other, and who can hear it.

use crate::kit::{Cluster, Value, bulk, ok};

const MARKER: &str = "nobody-else-is-to-read-this";

/// Nodes on machines of their own, begun.
fn three(args: &[&str]) -> Option<Cluster> {
    let mut cluster = Cluster::apart(3, 1, args)?;
    cluster.begin(3);
    Some(cluster)
}

/// How many packets between nodes show a value that is written and read through a follower.
fn packets_that_show_a_value(cluster: &Cluster) -> usize {
    cluster.network().listen_for(MARKER);
    let follower = cluster.follower();
    for number in 0..10 {
        let written = cluster
            .connect(follower)
            .ask(&format!("SET key:{number} {MARKER}"));
        assert_eq!(written, ok());
    }
    for node in 0..3 {
        assert_eq!(cluster.connect(node).ask("GET key:9"), bulk(MARKER));
    }
    cluster.network().heard()
}

#[test]
fn a_secret_encrypts_what_nodes_say() {
    let open = ["--cluster-secret", "", "--cluster-insecure", "yes"];
    let Some(cluster) = three(&open) else {
        return;
    };
    assert!(
        packets_that_show_a_value(&cluster) > 0,
        "nothing was listened to"
    );
    let cluster = three(&[]).expect("as before");
    assert_eq!(packets_that_show_a_value(&cluster), 0);
}

/// Gives a running node its secrets.
fn know(cluster: &Cluster, node: usize, secret: &str, old: &str) {
    let set = [
        "CONFIG",
        "SET",
        "cluster-secret",
        secret,
        "cluster-secret-old",
        old,
    ];
    assert_eq!(cluster.connect(node).call(&set).expect("a reply"), ok());
}

#[test]
fn a_secret_is_changed_node_by_node() {
    let Some(mut cluster) = Cluster::apart(4, 1, &[]) else {
        return;
    };
    cluster.begin(3);
    let old = "of the test";
    for node in 0..3 {
        know(&cluster, node, "another", old);
        // Every connection to and from it is made anew: those who know one secret and those who know two.
        cluster.kill(node);
        cluster.start(
            node,
            &["--cluster-secret", "another", "--cluster-secret-old", old],
        );
        cluster.wait_for_all(3);
    }
    // A node that knows the old one alone is still taken, until that is over.
    let join = ["--join", &cluster.address(0)];
    cluster.start(3, &join);
    cluster.wait_for_all(4);
    let id = cluster.field(3, "raft_node_id");
    let removed = cluster.connect(0).ask(&format!("RAFT REMOVEPEER {id}"));
    assert_eq!(removed, ok());
    cluster.kill(3);
    cluster.wipe(3);
    for node in 0..3 {
        know(&cluster, node, "another", "another");
    }
    cluster.start(3, &join);
    cluster.await_some("it is told why", |cluster| {
        let said = cluster.said(3);
        said.contains("cluster-secret mismatch").then_some(())
    });
    assert_eq!(cluster.field(3, "raft_voters"), "");
    let shown = cluster.connect(0).ask("CONFIG GET cluster-secret-old");
    assert!(!matches!(&shown, Value::Array(shown) if shown.contains(&bulk("another"))));
}
