//! Encryption of the traffic between nodes, and rotation of the cluster secret.

use crate::kit::{Cluster, Value, bulk, ok};

const PLAINTEXT_MARKER: &str = "nobody-else-is-to-read-this";

/// Starts a cluster of three nodes in separate network namespaces.
fn start_cluster(args: &[&str]) -> Option<Cluster> {
    let mut cluster = Cluster::with_network(3, args)?;
    cluster.bootstrap(3);
    Some(cluster)
}

/// The number of packets between nodes that contain, in plaintext, a value written through a follower.
fn count_plaintext_packets(cluster: &Cluster) -> usize {
    cluster.network().sniff_for(PLAINTEXT_MARKER);
    let follower = cluster.follower();
    for number in 0..10 {
        let written = cluster
            .connect(follower)
            .run(&format!("SET key:{number} {PLAINTEXT_MARKER}"));
        assert_eq!(written, ok());
    }
    for node in 0..3 {
        assert_eq!(
            cluster.connect(node).run("GET key:9"),
            bulk(PLAINTEXT_MARKER)
        );
    }
    cluster.network().sniffed_packet_count()
}

#[test]
fn cluster_secret_encrypts_peer_traffic() {
    let open = ["--cluster-secret", "", "--cluster-insecure", "yes"];
    let Some(cluster) = start_cluster(&open) else {
        return;
    };
    assert!(
        count_plaintext_packets(&cluster) > 0,
        "the sniffer saw nothing"
    );
    let cluster = start_cluster(&[]).expect("network namespaces are still available");
    assert_eq!(count_plaintext_packets(&cluster), 0);
}

fn set_secrets(cluster: &Cluster, node: usize, secret: &str, old: &str) {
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
fn the_cluster_secret_can_be_rotated_node_by_node() {
    let Some(mut cluster) = Cluster::with_network(4, &[]) else {
        return;
    };
    cluster.bootstrap(3);
    let old = "of the test";
    for node in 0..3 {
        set_secrets(&cluster, node, "another", old);
        // The restart reopens all of the node's connections, both to peers that have the new secret and to peers that
        // do not.
        cluster.kill(node);
        cluster.start(
            node,
            &["--cluster-secret", "another", "--cluster-secret-old", old],
        );
        cluster.await_writable_voters(3);
    }
    // A node with only the old secret is accepted until the old secret is retired.
    let join = ["--join", &cluster.address(0)];
    cluster.start(3, &join);
    cluster.await_writable_voters(4);
    let id = cluster.raft_field(3, "raft_node_id");
    let removed = cluster.connect(0).run(&format!("RAFT REMOVEPEER {id}"));
    assert_eq!(removed, ok());
    cluster.kill(3);
    cluster.wipe(3);
    for node in 0..3 {
        set_secrets(&cluster, node, "another", "another");
    }
    cluster.start(3, &join);
    cluster.poll_until_some("the node to log the secret mismatch", |cluster| {
        let output = cluster.output(3);
        output.contains("cluster-secret mismatch").then_some(())
    });
    assert_eq!(cluster.raft_field(3, "raft_voters"), "");
    let reply = cluster.connect(0).run("CONFIG GET cluster-secret-old");
    assert!(!matches!(&reply, Value::Array(reply) if reply.contains(&bulk("another"))));
}
