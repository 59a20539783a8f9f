//! Nodes that are lost for good, and what an operator does then.

use crate::kit::{Cluster, Ended, Value, bulk, ok};

/// What a node says that is asked to begin a new cluster and has to.
fn expect_success(ended: Ended) -> String {
    assert!(ended.status.success(), "{}", ended.output);
    ended.output
}

/// The disks of two of three nodes are gone, as far as anybody knows.
#[test]
fn a_survivor_begins_a_new_cluster() {
    let mut cluster = Cluster::of_three(&[]);
    cluster.await_id();
    let peers = cluster.peers(3);
    let first_line = ["--cluster-peers", &peers, "--expect", "3"];
    let survivor = cluster.follower();
    let [one, other] = [1, 2].map(|step| (survivor + step) % 3);
    let lines: Vec<String> = (0..100).map(|n| format!("SET key:{n} {n}")).collect();
    cluster.connect(survivor).pipeline(&lines).unwrap();
    cluster.expect_equal_digests();
    let cluster_id = cluster.field(one, "raft_cluster_id");
    cluster.stop(survivor);
    let refused = cluster.run_to_end(survivor, &["--cluster-recover", "--yes"]);
    let says = "Together with this node they form a quorum";
    assert!(
        !refused.status.success() && refused.output.contains(says),
        "{}",
        refused.output
    );

    for node in [one, other] {
        cluster.kill(node);
    }
    cluster.wipe(other);
    let old = cluster.directory(one).to_path_buf();
    cluster.move_directory(one, &old.with_extension("new"));
    // Shown twice: nothing was changed.
    let shown =
        [(); 2].map(|()| expect_success(cluster.run_to_end(survivor, &["--cluster-recover"])));
    for shown in shown {
        let last =
            |line: &str| line.contains("has a log up to entry") && line.contains("last written");
        assert!(shown.lines().any(last), "{shown}");
        assert_eq!(
            shown.matches("a voter, is unreachable").count(),
            2,
            "{shown}"
        );
        assert!(
            shown.contains("will be lost") && shown.contains("--yes"),
            "{shown}"
        );
    }
    let recovered = cluster.run_to_end(survivor, &["--cluster-recover", "--yes"]);
    let recovered = expect_success(recovered);
    let joins = format!("--join {}", cluster.address(survivor));
    assert!(recovered.contains(&joins), "{recovered}");

    // Every node by the line that began the cluster.
    cluster.start(survivor, &first_line);
    let mut connection = cluster.connect(survivor);
    assert_eq!(connection.ask("GET key:99"), bulk("99"));
    assert_eq!(connection.ask("SET key:99 new"), ok());
    for node in [one, other] {
        cluster.start(node, &first_line);
    }
    cluster.wait_for_all(3);
    assert_eq!(cluster.connect(one).ask("GET key:99"), bulk("new"));
    assert_eq!(cluster.connect(other).ask("GET key:0"), bulk("0"));
    cluster.expect_equal_digests();
    let new_id = cluster.field(survivor, "raft_cluster_id");
    assert_ne!(new_id, cluster_id);

    // An old member comes back with its disk.
    cluster.stop(one);
    cluster.move_directory(one, &old);
    cluster.start(one, &first_line);
    cluster.await_some("it runs as what it was", |cluster| {
        (cluster.field(one, "raft_cluster_id") == cluster_id).then_some(())
    });
    let refused = cluster.connect(one).ask("SET key:99 old");
    assert!(matches!(refused, Value::Error(_)), "{refused:?}");
    assert_eq!(cluster.connect(survivor).ask("SET key:99 newer"), ok());
    assert_eq!(cluster.connect(other).ask("GET key:99"), bulk("newer"));
    cluster.await_some("it says why it is alone", |cluster| {
        let said = cluster.said(one);
        said.contains("belongs to another cluster now")
            .then_some(())
    });
    let voters = cluster.field(survivor, "raft_voters");
    assert!(
        !voters.contains(&cluster.field(one, "raft_node_id")),
        "{voters}"
    );
    let refused = cluster
        .connect(survivor)
        .ask(&format!("RAFT ADDPEER {}", cluster.address(one)));
    assert!(refused.is_error("ERR "), "{refused:?}");
}

/// One that kept its data, and one that lost them, each by the line that `docs/recovery.md` gives.
#[test]
fn a_removed_node_comes_back() {
    let mut cluster = Cluster::of_three(&[]);
    cluster.await_id();
    let (leader, node) = (cluster.leader(), cluster.follower());
    let mut connection = cluster.connect(leader);
    let (id, address) = (cluster.field(node, "raft_node_id"), cluster.address(node));
    let votes = |cluster: &Cluster, id: &str| {
        let voters = cluster.field(leader, "raft_voters");
        voters.split(',').any(|voter| voter == id).then_some(())
    };
    for is_told in [true, false] {
        if !is_told {
            // It does not even hear that it has no vote any more.
            cluster.kill(node);
        }
        assert_eq!(connection.ask(&format!("RAFT REMOVEPEER {address}")), ok());
        assert_eq!(connection.ask("SET a 1"), ok());
        if is_told {
            cluster.stop(node);
        }
        cluster.start(node, &["--join", &cluster.address(leader)]);
        cluster.await_some("it says what to do", |cluster| {
            cluster
                .said(node)
                .contains(&format!("add it again with RAFT ADDPEER {address}"))
                .then_some(())
        });
        assert_eq!(connection.ask(&format!("RAFT ADDPEER {address}")), ok());
        cluster.await_some("it has a vote", |cluster| votes(cluster, &id));
        assert_eq!(cluster.connect(node).ask("GET a"), bulk("1"));
        cluster.expect_equal_digests();
    }
    assert_eq!(connection.ask(&format!("RAFT REMOVEPEER {address}")), ok());
    cluster.stop(node);
    cluster.wipe(node);
    cluster.start(node, &["--join", &cluster.address(leader)]);
    cluster.wait_for_all(3);
    assert_ne!(cluster.field(node, "raft_node_id"), id);
    assert_eq!(cluster.connect(node).ask("GET a"), bulk("1"));
}
