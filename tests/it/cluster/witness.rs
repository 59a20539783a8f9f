//! Two data nodes with a witness, and clusters that span two availability zones. A witness is a voter that stores the
//! term and index of log entries but no data, and never leads.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::appends::{self, AppendHistory};
use super::client::WorkloadRun;
use super::replica_settings::{REPLICA, reported_roles};
use crate::kit::{Cluster, SMALL_LOG_ARGS, Value, bulk, eventually, ok};

/// The witness's node number. It has the first address, so the bootstrap must choose another node as the first leader.
const WITNESS: usize = 0;

/// A long election timeout, so that a node that briefly gets no CPU is not considered down.
const LONG_ELECTION_TIMEOUT_ARGS: [&str; 4] = [
    "--cluster-election-ms",
    "1000",
    "--cluster-heartbeat-ms",
    "100",
];

/// A value that must appear only on the disks of data nodes.
const MARKER_VALUE: &str = "known-to-those-with-data";

fn start_two_nodes_and_a_witness(args: &[&str]) -> Cluster {
    let mut cluster = Cluster::on_loopback(3, &[&LONG_ELECTION_TIMEOUT_ARGS, args].concat());
    let peers = cluster.peers(3);
    for node in 0..3 {
        cluster.start(
            node,
            &["--cluster-peers", &peers, "--witness", witness_flag(node)],
        );
    }
    cluster.await_writable_voters(3);
    cluster
}

fn witness_flag(node: usize) -> &'static str {
    if node == WITNESS { "yes" } else { "no" }
}

/// Waits until all three nodes have applied the leader's whole log.
fn await_caught_up(cluster: &Cluster) {
    cluster.poll_until_some("all nodes to catch up", |cluster| {
        let last = cluster.raft_number(cluster.leader(), "raft_last_index");
        let has = |node| cluster.raft_number(node, "raft_applied_index") >= last;
        (0..3).all(has).then_some(())
    });
}

/// Kills a node under write load, checks that writes continue, and restarts it.
fn kill_under_load(cluster: &mut Cluster, lost: usize, histories: &mut Vec<AppendHistory>) {
    await_caught_up(cluster);
    let run = WorkloadRun::start();
    let acknowledged = |count: u64| {
        let before = run.done.load(Ordering::Relaxed);
        let started = Instant::now();
        while run.done.load(Ordering::Relaxed) < before + count {
            assert!(
                started.elapsed() < Duration::from_secs(60),
                "writes are stalled"
            );
            std::thread::sleep(Duration::from_millis(5));
        }
    };
    let written: Vec<AppendHistory> = std::thread::scope(|scope| {
        let clients = (1..3).map(|node| {
            let (endpoint, run) = (cluster.endpoint(node), &run);
            let (number, pause) = (histories.len() + node, Duration::from_millis(8));
            scope.spawn(move || appends::run_client(endpoint, number, 500, pause, run))
        });
        let clients: Vec<_> = clients.collect();
        let plan = || {
            acknowledged(100);
            cluster.kill(lost);
            acknowledged(50);
        };
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(plan));
        run.stopping.store(true, Ordering::SeqCst);
        let histories = clients
            .into_iter()
            .map(|one| one.join().expect("an append history"));
        let histories = histories.collect();
        if let Err(failure) = result {
            std::panic::resume_unwind(failure);
        }
        histories
    });
    histories.extend(written);
    cluster.start(lost, &["--witness", witness_flag(lost)]);
    cluster.await_writable_voters(3);
}

/// Whether any file below `directory` contains `bytes`.
fn any_file_contains(directory: &Path, bytes: &[u8]) -> bool {
    let entries = std::fs::read_dir(directory).expect("a folder");
    entries
        .map(|entry| entry.expect("an entry").path())
        .any(|path| {
            if path.is_dir() {
                return any_file_contains(&path, bytes);
            }
            let content = std::fs::read(&path).unwrap_or_default();
            content.windows(bytes.len()).any(|window| window == bytes)
        })
}

#[test]
fn two_nodes_and_a_witness_survive_the_loss_of_any_one() {
    let mut cluster = start_two_nodes_and_a_witness(&SMALL_LOG_ARGS);
    let mut connection = cluster.connect(1);
    assert_eq!(connection.run(&format!("SET secret {MARKER_VALUE}")), ok());
    let mut histories = Vec::new();
    kill_under_load(&mut cluster, WITNESS, &mut histories);
    let follower = 3 - cluster.leader();
    kill_under_load(&mut cluster, follower, &mut histories);
    for _ in 0..2 {
        let leader = cluster.leader();
        kill_under_load(&mut cluster, leader, &mut histories);
    }
    await_caught_up(&cluster);
    for node in [1, 2] {
        let missing = histories
            .iter()
            .map(|one| one.missing_count(&cluster, node));
        assert_eq!(missing.sum::<usize>(), 0, "lost on node {node}");
        assert_eq!(cluster.connect(node).run("GET secret"), bulk(MARKER_VALUE));
    }
    cluster.stop(1);
    assert!(any_file_contains(
        cluster.directory(1),
        MARKER_VALUE.as_bytes()
    ));
    assert!(!any_file_contains(
        cluster.directory(WITNESS),
        MARKER_VALUE.as_bytes()
    ));
}

#[test]
fn a_witness_serves_no_data_and_is_not_counted_by_wait() {
    let mut cluster = start_two_nodes_and_a_witness(&SMALL_LOG_ARGS);
    let leader = cluster.leader();
    let address = cluster.address(WITNESS);
    let mut witness = cluster.connect(WITNESS);
    for (line, prefix) in [
        ("GET a", "MOVED 15495 "),
        ("WITH CONSISTENCY stale GET a", "MOVED 15495 "),
        ("SET a 1", "MOVED 15495 "),
        ("WATCH a", "MOVED 15495 "),
        ("DBSIZE", "CLUSTERDOWN this node is a witness"),
        (
            "CLUSTER COUNTKEYSINSLOT 0",
            "CLUSTERDOWN this node is a witness",
        ),
        ("FLUSHALL", "CLUSTERDOWN this node is a witness"),
        ("EVAL return(1) 0", "CLUSTERDOWN this node is a witness"),
        (
            "CONFIG SET requirepass x",
            "CLUSTERDOWN this node is a witness",
        ),
        ("ACL SETUSER joe on", "CLUSTERDOWN this node is a witness"),
    ] {
        let refused = witness.run(line);
        assert!(refused.is_error(prefix), "{line}: {refused:?}");
    }
    let mut capable = cluster.connect(WITNESS);
    assert_eq!(capable.run("CLIENT CAPA redirect"), ok());
    let redirect = Value::Error(format!("REDIRECT {}", cluster.address(leader)));
    assert_eq!(
        [capable.run("GET a"), capable.run("DBSIZE")],
        [redirect.clone(), redirect]
    );
    assert_eq!(witness.run("CONFIG SET reported-role master"), ok());
    assert_eq!(reported_roles(&mut witness), REPLICA);
    assert_eq!(witness.run("RAFT STATE").text(), "witness");
    let mut connection = cluster.connect(leader);
    assert_eq!(connection.run("SET a 1"), ok());
    assert_eq!(connection.run("WAIT 2 300"), Value::Int(1));
    let refused = connection.run(&format!("RAFT TRANSFER {address}"));
    assert!(refused.is_error("ERR node"), "{refused:?}");
    let port = address.split(':').next_back().unwrap();
    let slots = format!("{:?}", connection.run("CLUSTER SLOTS"));
    assert!(!slots.contains(port), "{slots}");

    // Durability `all` does not wait for the witness. After a log purge, the witness needs only a log position to catch
    // up, not the data of a checkpoint.
    cluster.kill(WITNESS);
    assert_eq!(connection.run("WITH DURABILITY all SET a 2"), ok());
    let last = cluster.raft_number(leader, "raft_last_index");
    let filler = "x".repeat(100_000);
    let lines: Vec<String> = (0..60).map(|n| format!("SET key:{n} {filler}")).collect();
    connection.pipeline(&lines).unwrap();
    assert_eq!(connection.run("RAFT SNAPSHOT"), ok());
    cluster.poll_until_some("the log to be purged", |cluster| {
        (cluster.raft_number(leader, "raft_purged_index") > last).then_some(())
    });
    cluster.start(WITNESS, &["--witness", "yes"]);
    await_caught_up(&cluster);
    assert!(cluster.raft_number(WITNESS, "raft_snapshots_taken") > 0);
    cluster.kill(3 - leader);
    assert_eq!(connection.run("SET a 3"), ok());
    cluster.kill(WITNESS);
    cluster.start(WITNESS, &["--witness", "yes"]);
    cluster.leader();
    assert_eq!(cluster.connect(leader).run("GET a"), bulk("3"));

    cluster.kill(WITNESS);
    cluster.start(WITNESS, &[]);
    cluster.expect_failure(WITNESS, "belongs to a witness");
}

/// A log entry was committed by the leader and the witness, so its data exists only on the leader's disk, which is then
/// lost. The other data node must not be elected; only a forced recovery may discard the entry.
#[test]
fn a_witness_blocks_the_election_of_a_node_that_lacks_committed_entries() {
    let mut cluster = start_two_nodes_and_a_witness(&[]);
    let peers = cluster.peers(3);
    let (lost, survivor) = (cluster.leader(), 3 - cluster.leader());
    let mut connection = cluster.connect(lost);
    assert_eq!(connection.run("SET a old"), ok());
    await_caught_up(&cluster);
    cluster.kill(survivor);
    assert_eq!(connection.run("SET a new"), ok());
    cluster.kill(lost);
    cluster.start(survivor, &[]);
    cluster.poll_until_some("the survivor to log why there is no leader", |cluster| {
        let output = cluster.output(survivor);
        output
            .contains("no reachable node can be elected")
            .then_some(())
    });
    let refused = cluster.connect(survivor).run("GET a");
    assert!(matches!(refused, Value::Error(_)), "{refused:?}");
    cluster.stop(survivor);

    let refused = cluster.run_to_exit(survivor, &["--cluster-recover"]);
    assert!(
        refused.output.contains("a witness, is reachable"),
        "{}",
        refused.output
    );
    assert!(
        refused.output.contains("will be lost"),
        "{}",
        refused.output
    );
    let recovered = cluster.run_to_exit(survivor, &["--cluster-recover", "--yes"]);
    assert!(recovered.status.success(), "{}", recovered.output);
    cluster.start(survivor, &[]);
    assert_eq!(cluster.connect(survivor).run("GET a"), bulk("old"));
    cluster.kill(WITNESS);
    for node in [WITNESS, lost] {
        cluster.wipe(node);
        let args = ["--cluster-peers", &peers, "--witness", witness_flag(node)];
        cluster.start(node, &args);
    }
    cluster.await_writable_voters(3);
}

#[test]
fn a_write_waits_for_a_second_zone_unless_that_zone_is_down() {
    let mut cluster = Cluster::on_loopback(3, &LONG_ELECTION_TIMEOUT_ARGS);
    let peers = cluster.peers(3);
    for (node, zone) in ["large", "large", "small"].into_iter().enumerate() {
        cluster.start(node, &["--cluster-peers", &peers, "--zone", zone]);
    }
    cluster.await_writable_voters(3);
    if cluster.leader() == 2 {
        let reply = cluster
            .connect(2)
            .run(&format!("RAFT TRANSFER {}", cluster.address(0)));
        assert_eq!(reply, ok());
    }
    let leader = cluster.leader();
    assert_eq!(cluster.raft_field(leader, "raft_zone"), "large");
    let mut connection = cluster.connect(leader);
    assert_eq!(connection.run("SET a 1"), ok());
    cluster.pause(2);
    let started = Instant::now();
    assert_eq!(connection.run("SET a 2"), ok());
    let waited = started.elapsed();
    assert!(waited > Duration::from_millis(500), "{waited:?}");
    assert_eq!(connection.run("SET a 3"), ok());
    cluster.resume(2);
    cluster.expect_equal_digests();
}

#[test]
fn a_write_waits_for_a_distant_zone_after_a_transfer() {
    const ROUND_TRIP: Duration = Duration::from_millis(300);
    let timeouts = [
        "--cluster-heartbeat-ms",
        "50",
        "--cluster-election-ms",
        "2000",
    ];
    let Some(mut cluster) = Cluster::with_network(3, &timeouts) else {
        return;
    };
    let peers = cluster.peers(3);
    for (node, zone) in ["near", "near", "far"].into_iter().enumerate() {
        cluster.start(node, &["--cluster-peers", &peers, "--zone", zone]);
    }
    cluster.await_writable_voters(3);
    let transfer_to = |node| {
        let transfer = format!("RAFT TRANSFER {}", cluster.address(node));
        eventually("the transfer", || {
            cluster.try_run(node, &transfer);
            cluster.raft_field(node, "raft_role") == "leader"
        });
    };
    transfer_to(2);
    cluster.network().delay_packets_from(2, ROUND_TRIP);
    for leader in [0, 1] {
        std::thread::scope(|scope| {
            let mut connection = cluster.connect(leader);
            scope.spawn(move || {
                for _ in 0..8 {
                    let started = Instant::now();
                    assert_eq!(connection.run("SET key value"), ok());
                    assert!(started.elapsed() >= ROUND_TRIP, "{:?}", started.elapsed());
                }
            });
            transfer_to(leader);
        });
    }
}
