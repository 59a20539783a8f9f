//! Operator procedures after nodes are permanently lost.

use quorate::catalog::version::NEWEST;

use crate::kit::{Cluster, NodeExit, Value, bulk, eventually, ok};

/// Asserts a successful exit, and returns the output.
fn expect_success(exit: NodeExit) -> String {
    assert!(exit.status.success(), "{}", exit.output);
    exit.output
}

#[test]
fn a_checkpoint_from_after_a_forced_recovery_has_the_cluster_version() {
    for version in [4, NEWEST] {
        let limit = version.to_string();
        let mut cluster = Cluster::on_loopback(2, &["--cluster-version-max", &limit]);
        cluster.bootstrap(2);
        let file = cluster.directory(0).join("version");
        eventually("the version is saved", || {
            std::fs::read_to_string(&file).is_ok_and(|text| text.trim() == limit)
        });
        cluster.kill(1);
        cluster.wipe(1);
        cluster.stop(0);
        expect_success(cluster.run_to_exit(0, &["--cluster-recover", "--yes"]));
        cluster.start(0, &[]);
        let mut client = cluster.connect(0);
        assert_eq!(client.run("SET key value"), ok());
        let written = cluster.raft_number(0, "raft_applied_index");
        assert_eq!(client.run("SAVE"), ok());
        eventually("the log is purged", || {
            cluster.raft_number(0, "raft_purged_index") >= written
        });

        cluster.start(1, &["--join", &cluster.address(0)]);
        cluster.await_writable_voters(2);
        cluster.expect_equal_digests();
        assert!(cluster.raft_number(1, "raft_snapshots_taken") > 0);
        assert_eq!(cluster.raft_field(1, "raft_cluster_version"), limit);
    }
}

/// The operator believes that two of three nodes have lost their disks. One of them later returns with its old data.
#[test]
fn cluster_recover_forces_a_new_cluster_from_one_survivor() {
    let mut cluster = Cluster::start_three_nodes(&[]);
    cluster.await_cluster_id();
    let peers = cluster.peers(3);
    let bootstrap_args = ["--cluster-peers", &peers, "--expect", "3"];
    let survivor = cluster.follower();
    let [one, other] = [1, 2].map(|step| (survivor + step) % 3);
    let lines: Vec<String> = (0..100).map(|n| format!("SET key:{n} {n}")).collect();
    cluster.connect(survivor).pipeline(&lines).unwrap();
    cluster.expect_equal_digests();
    let cluster_id = cluster.raft_field(one, "raft_cluster_id");
    cluster.stop(survivor);
    let refused = cluster.run_to_exit(survivor, &["--cluster-recover", "--yes"]);
    let expected = "Together with this node they form a quorum";
    assert!(
        !refused.status.success() && refused.output.contains(expected),
        "{}",
        refused.output
    );

    for node in [one, other] {
        cluster.kill(node);
    }
    cluster.wipe(other);
    let old = cluster.directory(one).to_path_buf();
    cluster.set_directory(one, &old.with_extension("new"));
    // A dry run changes nothing, so a second one prints the same.
    let dry_run =
        [(); 2].map(|()| expect_success(cluster.run_to_exit(survivor, &["--cluster-recover"])));
    for dry_run in dry_run {
        let last =
            |line: &str| line.contains("has a log up to entry") && line.contains("last written");
        assert!(dry_run.lines().any(last), "{dry_run}");
        assert_eq!(
            dry_run.matches("a voter, is unreachable").count(),
            2,
            "{dry_run}"
        );
        assert!(
            dry_run.contains("will be lost") && dry_run.contains("--yes"),
            "{dry_run}"
        );
    }
    let recovered = cluster.run_to_exit(survivor, &["--cluster-recover", "--yes"]);
    let recovered = expect_success(recovered);
    let joins = format!("--join {}", cluster.address(survivor));
    assert!(recovered.contains(&joins), "{recovered}");

    // Start every node with its original bootstrap arguments.
    cluster.start(survivor, &bootstrap_args);
    let mut connection = cluster.connect(survivor);
    assert_eq!(connection.run("GET key:99"), bulk("99"));
    assert_eq!(connection.run("SET key:99 new"), ok());
    for node in [one, other] {
        cluster.start(node, &bootstrap_args);
    }
    cluster.await_writable_voters(3);
    assert_eq!(cluster.connect(one).run("GET key:99"), bulk("new"));
    assert_eq!(cluster.connect(other).run("GET key:0"), bulk("0"));
    cluster.expect_equal_digests();
    let new_id = cluster.raft_field(survivor, "raft_cluster_id");
    assert_ne!(new_id, cluster_id);

    // An old member comes back with its disk.
    cluster.stop(one);
    cluster.set_directory(one, &old);
    cluster.start(one, &bootstrap_args);
    cluster.poll_until_some("the old cluster id", |cluster| {
        (cluster.raft_field(one, "raft_cluster_id") == cluster_id).then_some(())
    });
    let refused = cluster.connect(one).run("SET key:99 old");
    assert!(matches!(refused, Value::Error(_)), "{refused:?}");
    assert_eq!(cluster.connect(survivor).run("SET key:99 newer"), ok());
    assert_eq!(cluster.connect(other).run("GET key:99"), bulk("newer"));
    cluster.poll_until_some("the old member to log the cluster mismatch", |cluster| {
        let output = cluster.output(one);
        output
            .contains("belongs to another cluster now")
            .then_some(())
    });
    let voters = cluster.raft_field(survivor, "raft_voters");
    assert!(
        !voters.contains(&cluster.raft_field(one, "raft_node_id")),
        "{voters}"
    );
    let refused = cluster
        .connect(survivor)
        .run(&format!("RAFT ADDPEER {}", cluster.address(one)));
    assert!(refused.is_error("ERR "), "{refused:?}");
}

/// Covers rejoining with and without data, using the commands from `docs/recovery.md`.
#[test]
fn a_removed_node_can_rejoin() {
    let mut cluster = Cluster::start_three_nodes(&[]);
    cluster.await_cluster_id();
    let (leader, node) = (cluster.leader(), cluster.follower());
    let mut connection = cluster.connect(leader);
    let (id, address) = (
        cluster.raft_field(node, "raft_node_id"),
        cluster.address(node),
    );
    let votes = |cluster: &Cluster, id: &str| {
        let voters = cluster.raft_field(leader, "raft_voters");
        voters.split(',').any(|voter| voter == id).then_some(())
    };
    for is_notified in [true, false] {
        if !is_notified {
            // The node does not learn of its removal.
            cluster.kill(node);
        }
        assert_eq!(connection.run(&format!("RAFT REMOVEPEER {address}")), ok());
        assert_eq!(connection.run("SET a 1"), ok());
        if is_notified {
            cluster.stop(node);
        }
        cluster.start(node, &["--join", &cluster.address(leader)]);
        cluster.poll_until_some("the node to log how to rejoin", |cluster| {
            cluster
                .output(node)
                .contains(&format!("add it again with RAFT ADDPEER {address}"))
                .then_some(())
        });
        assert_eq!(connection.run(&format!("RAFT ADDPEER {address}")), ok());
        cluster.poll_until_some("the node to be a voter", |cluster| votes(cluster, &id));
        assert_eq!(cluster.run_once_loaded(node, "GET a"), bulk("1"));
        cluster.expect_equal_digests();
    }
    assert_eq!(connection.run(&format!("RAFT REMOVEPEER {address}")), ok());
    cluster.stop(node);
    cluster.wipe(node);
    cluster.start(node, &["--join", &cluster.address(leader)]);
    cluster.await_writable_voters(3);
    assert_ne!(cluster.raft_field(node, "raft_node_id"), id);
    assert_eq!(cluster.connect(node).run("GET a"), bulk("1"));
}
