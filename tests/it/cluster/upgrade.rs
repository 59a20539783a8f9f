//! A rolling upgrade under load, which can be rolled back until the last node is upgraded.
//!
//! Only one build is used: an environment variable makes a node claim to support the next cluster version (the feature
//! level that all nodes share), which adds the command `APPEND.NEXT`.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate::base::limits::VERSION_POLL_MS;
use quorate::catalog::version::NEWEST;

use super::appends;
use super::client::WorkloadRun;
use crate::groups::await_reply;
use crate::kit::{Cluster, SMALL_LOG_ARGS, Value, bulk, integer, ok};

/// The environment variable `catalog::version::OVERRIDE_VAR`, set to one above the newest cluster version.
const NEXT_VERSION_ENV: (&str, &str) = ("QUORATE_SPEAKS", "6");
const _: () = assert!(NEWEST == 5, "raise NEXT_VERSION_ENV");

const CLIENT_COUNT: usize = 3;

/// Restarts a node, either claiming the next cluster version or with this build's own version.
fn restart_as_version(cluster: &mut Cluster, node: usize, is_next_version: bool) {
    cluster.stop(node);
    cluster.start_with_env_var(node, &[], is_next_version.then_some(NEXT_VERSION_ENV));
    cluster.await_writable_voters(3);
}

fn expect_cluster_version(cluster: &Cluster, version: u16) {
    for node in 0..3 {
        cluster.poll_until_some(
            &format!("node {node} is at cluster version {version}"),
            |cluster| {
                (cluster.raft_number(node, "raft_cluster_version") == u64::from(version))
                    .then_some(())
            },
        );
    }
}

fn error_text(reply: &Value) -> &str {
    match reply {
        Value::Error(text) => text,
        other => panic!("not refused: {other:?}"),
    }
}

fn run_rolling_upgrade(cluster: &mut Cluster) {
    let append = "APPEND.NEXT new x";
    // Upgrade two of the three nodes, and roll one of them back.
    restart_as_version(cluster, 0, true);
    restart_as_version(cluster, 1, true);
    restart_as_version(cluster, 1, false);
    expect_cluster_version(cluster, NEWEST);
    let early = cluster.connect(0).run(append);
    let early = error_text(&early);
    let required = format!("requires cluster version {}", NEWEST + 1);
    assert!(early.contains(&required), "{early}");
    let unknown = cluster.connect(2).run(append);
    assert!(
        error_text(&unknown).contains("unknown command"),
        "{unknown:?}"
    );
    restart_as_version(cluster, 1, true);
    expect_cluster_version(cluster, NEWEST);
    // One node holds the version back, as the leader or not, so that the last node can still be rolled back.
    assert_eq!(
        cluster
            .connect(0)
            .run(&format!("CONFIG SET cluster-version-max {NEWEST}")),
        ok()
    );
    restart_as_version(cluster, 2, true);
    for leader in [0, 1] {
        await_reply(
            cluster,
            0,
            &format!("RAFT TRANSFER {}", cluster.address(leader)),
            "OK",
        );
        std::thread::sleep(Duration::from_millis(3 * VERSION_POLL_MS / 2));
    }
    assert!(
        cluster
            .connect(0)
            .run("INFO health")
            .text()
            .contains("holds the cluster version")
    );
    restart_as_version(cluster, 2, false);
    expect_cluster_version(cluster, NEWEST);
    restart_as_version(cluster, 2, true);
    assert_eq!(
        cluster.connect(0).run("CONFIG SET cluster-version-max 0"),
        ok()
    );
    expect_cluster_version(cluster, NEWEST + 1);
    for node in 0..3 {
        let reply = cluster.connect(node).run(append);
        assert_eq!(reply, integer(1 + node as i64));
    }
}

/// A joining node receives the cluster-wide settings in the leader's checkpoint, and they override its own settings.
#[test]
fn a_joining_node_adopts_cluster_wide_settings() {
    let mut cluster = Cluster::on_loopback(2, &SMALL_LOG_ARGS);
    cluster.bootstrap(1);
    let mut client = cluster.connect(0);
    assert_eq!(client.run("CONFIG SET hash-max-listpack-entries 3"), ok());
    let filler = "x".repeat(100_000);
    cluster.poll_until_some("the log to be purged", |cluster| {
        assert_eq!(
            cluster.connect(0).run(&format!("SET filler {filler}")),
            ok()
        );
        (cluster.raft_number(0, "raft_purged_index") > 10).then_some(())
    });
    let join = ["--join", &cluster.address(0)];
    let local_setting = ["--hash-max-listpack-entries", "9"];
    cluster.start(1, &[join, local_setting].concat());
    cluster.await_writable_voters(2);
    assert!(cluster.raft_number(1, "raft_snapshots_taken") > 0);
    let reply = cluster
        .connect(1)
        .run("CONFIG GET hash-max-listpack-entries");
    assert_eq!(reply.elements()[1], bulk("3"));
    cluster.poll_until_some("the node to log the ignored setting", |cluster| {
        let output = cluster.output(1);
        output
            .contains(r#"ignoring "hash-max-listpack-entries 9""#)
            .then_some(())
    });
}

#[test]
fn a_cluster_is_upgraded_node_by_node() {
    let mut cluster = Cluster::start_three_nodes(&[]);
    let run = WorkloadRun::start();
    let histories = std::thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENT_COUNT)
            .map(|number| {
                let (endpoint, run) = (cluster.endpoint(number), &run);
                let pause = Duration::from_millis(2);
                scope.spawn(move || appends::run_client(endpoint, number, 10, pause, run))
            })
            .collect();
        // Stop the clients even if the upgrade panics.
        let upgraded = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            run_rolling_upgrade(&mut cluster);
        }));
        run.stopping.store(true, Ordering::SeqCst);
        let histories: Vec<_> = clients.into_iter().map(|thread| thread.join()).collect();
        if let Err(panic) = upgraded {
            std::panic::resume_unwind(panic);
        }
        histories
    });
    cluster.expect_equal_digests();
    for history in histories {
        let history = history.expect("a client's history");
        assert!(history.acknowledged_count() > 0);
        for node in 0..3 {
            assert_eq!(history.missing_count(&cluster, node), 0, "on node {node}");
        }
    }

    // Once the cluster version is raised, a node of the old version is refused, both with its data and after a wipe.
    let advice = "start this node with the build that the cluster's other nodes run";
    cluster.stop(2);
    cluster.start_with_env_var(2, &[], None);
    cluster.expect_failure(2, advice);
    cluster.wipe(2);
    cluster.start_with_env_var(2, &["--join", &cluster.address(0)], None);
    cluster.poll_until_some("the node to log the reason", |cluster| {
        let output = cluster.output(2);
        (output.contains("still waiting to join") && output.contains(advice)).then_some(())
    });
}

#[test]
fn a_single_node_with_cluster_version_max_can_be_rolled_back() {
    let mut cluster = Cluster::on_loopback(1, &[]).with_cores(&[2]);
    let (old, held) = (
        Some(("QUORATE_SPEAKS", "2")),
        &["--cluster-version-max", "2"][..],
    );
    for (count, (args, version)) in
        (1..).zip([(&[][..], old), (held, None), (&[], old), (held, None)])
    {
        if cluster.is_running(0) {
            cluster.stop(0);
        }
        cluster.start_with_env_var(0, args, version);
        assert_eq!(cluster.connect(0).run("INCR starts"), integer(count));
        assert_eq!(cluster.raft_number(0, "raft_cluster_version"), 2);
    }
    let mut client = cluster.connect(0);
    assert!(error_text(&client.run("COMMANDLOG LEN slow")).contains("cluster-version-max"));
    assert_eq!(client.run("CONFIG SET cluster-version-max 0"), ok());
    await_reply(&cluster, 0, "COMMANDLOG LEN slow", ":");
}
