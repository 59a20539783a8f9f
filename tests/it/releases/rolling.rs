//! Rolling upgrades under write load, from each release that supports them (releases are named by commit hash). Each
//! test also rolls nodes back, and finally splits the cluster into two Raft groups.

use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quorate::catalog::version::NEWEST;
use tempfile::TempDir;

use super::release_binary;
use crate::kit::{
    Connection, Node, PEER_OFFSET, SMALL_LOG_ARGS, TEST_TIMEOUT, Value, bulk, eventually, field,
    free_port, ok, program,
};

/// Three nodes on the loopback interface, each of which can run a different release's binary.
struct MixedVersionCluster {
    nodes: [Option<Node>; 3],
    ports: [u16; 3],
    temp_dir: TempDir,
    /// The number of acknowledged writes through each node. The writers hold weak references, so dropping this stops
    /// them.
    ack_counts: Arc<[AtomicUsize; 3]>,
}

impl MixedVersionCluster {
    fn start(&mut self, node: usize, binary: &Path) {
        let port = self.ports[node];
        let is_free = |port| TcpStream::connect(("127.0.0.1", port)).is_err();
        eventually("the node's ports are free", || {
            is_free(port) && is_free(port + PEER_OFFSET)
        });
        let peers = self.ports.map(|port| format!("127.0.0.1:{port}")).join(",");
        let (cores, backend) = [(1, "segment"), (5, "fjall"), (4, "segment")][node];
        let line = format!(
            "--port {port} --cluster-peers {peers} --expect 3 --cluster-secret rolling \
             --cores {cores} --log-backend {backend}"
        );
        let args: Vec<&str> = line.split(' ').chain(SMALL_LOG_ARGS).collect();
        let directory = self.temp_dir.path().join(node.to_string());
        self.nodes[node] = Some(Node::start_with_command_hook(
            binary,
            &directory,
            &args,
            |_| {},
        ));
    }

    fn query(&self, node: usize, line: &str) -> Option<Value> {
        let mut connection = Connection::open(self.ports[node], TEST_TIMEOUT).ok()?;
        connection.call(&line.split(' ').collect::<Vec<_>>()).ok()
    }

    /// Like `query`, with the scope of the node's own group, which the tools get.
    fn query_group(&self, node: usize, line: &str) -> Option<Value> {
        let mut connection = Connection::open(self.ports[node], TEST_TIMEOUT).ok()?;
        let replies = connection.pipeline(&["CLIENT SETNAME quorate-tool", line]);
        replies.ok()?.pop()
    }

    fn raft_info(&self, node: usize, name: &str) -> Option<String> {
        field(&self.query(node, "INFO raft")?.text(), name).map(String::from)
    }

    fn raft_info_number(&self, node: usize, name: &str) -> u64 {
        self.raft_info(node, name)
            .map_or(0, |text| text.parse().unwrap())
    }

    fn running_nodes(&self) -> impl Iterator<Item = usize> {
        (0..3).filter(|node| self.nodes[*node].is_some())
    }

    fn await_writes(&self) {
        for node in self.running_nodes() {
            let count = || self.ack_counts[node].load(Ordering::Relaxed);
            let before = count();
            eventually("acknowledged writes", || count() >= before + 50);
        }
    }

    /// Stops a node, waits until the others have purged the log entries that it lacks, and restarts it with `binary`,
    /// so that it needs a snapshot. Then makes it the leader.
    fn replace_binary(&mut self, node: usize, binary: &Path) {
        let output = self.nodes[node].take().unwrap().stop();
        // These are two wordings of the log message about diverged replicas. Release `1286908` uses the second.
        for divergence in ["replica divergence detected", "do not hold the same"] {
            assert!(!output.contains(divergence), "{output}");
        }
        self.await_writes();
        for other in self.running_nodes() {
            let applied = self.raft_info_number(other, "raft_applied_index");
            eventually("the log is purged past the stopped node", || {
                self.raft_info_number(other, "raft_purged_index") > applied
            });
        }
        self.start(node, binary);
        eventually("the restarted node has installed a snapshot", || {
            self.raft_info_number(node, "raft_snapshots_taken") > 0
        });
        self.await_writes();
        let id = self.raft_info(node, "raft_node_id").unwrap();
        eventually("a leadership transfer", || {
            self.query(node, &format!("RAFT TRANSFER {id}"));
            self.raft_info(node, "raft_role").as_deref() == Some("leader")
        });
        self.await_writes();
    }

    /// Adds three learners, and splits them off as a new Raft group with the upper half of the slots.
    fn split(&self) -> [Node; 3] {
        let ports = [(); 3].map(|()| free_port());
        let learners = ports.map(|port| {
            let line = format!(
                "--port {port} --join 127.0.0.1:{} --join-as learner --cluster-secret rolling --cores 2",
                self.ports[0]
            );
            let args: Vec<&str> = line.split(' ').chain(SMALL_LOG_ARGS).collect();
            let directory = self.temp_dir.path().join(port.to_string());
            Node::start_with_command_hook(program(), &directory, &args, |_| {})
        });
        let addresses = ports.map(|port| format!("127.0.0.1:{port}")).join(" ");
        eventually("the split succeeds", || {
            self.query(1, &format!("RAFT SPLIT {addresses} SLOT 8192")) == Some(ok())
        });
        self.await_writes();
        eventually("the other group's keys are dropped", || {
            self.query_group(0, "KEYS list:*").unwrap().elements().len() < 3
        });
        learners
    }

    /// Starts a client thread that appends ascending numbers to a list. The thread returns the acknowledged numbers.
    fn spawn_writer(&self, node: usize) -> std::thread::JoinHandle<Vec<u64>> {
        let (port, progress) = (self.ports[node], Arc::downgrade(&self.ack_counts));
        std::thread::spawn(move || {
            let (mut acknowledged, mut connection) = (Vec::new(), None);
            for number in (0u64..).take_while(|_| progress.strong_count() > 0) {
                std::thread::sleep(Duration::from_millis(2));
                let open = || Connection::open(port, TEST_TIMEOUT).ok();
                let Some(mut client) = connection.take().or_else(open) else {
                    continue;
                };
                let Ok(replies) = client.pipeline(&[
                    format!("RPUSH list:{node} {number}"),
                    format!("SET filler:{} {}", number % 16, "x".repeat(16_000)),
                    format!("SADD set {node}:{number} {number}"),
                    "SPOP set".to_string(),
                ]) else {
                    continue;
                };
                if let (Value::Int(_), Some(progress)) = (&replies[0], progress.upgrade()) {
                    acknowledged.push(number);
                    progress[node].fetch_add(1, Ordering::Relaxed);
                }
                connection = Some(client);
            }
            acknowledged
        })
    }
}

#[test]
#[ignore = "long: builds release 1286908"]
fn an_upgrade_from_1286908_with_rollbacks_and_a_split_keeps_every_write() {
    check_rolling_upgrade_from("1286908");
}

#[test]
#[ignore = "long: builds release d9f6588"]
fn an_upgrade_from_d9f6588_with_rollbacks_and_a_split_keeps_every_write() {
    check_rolling_upgrade_from("d9f6588");
}

#[test]
#[ignore = "long: builds release 826ef0a"]
fn an_upgrade_from_826ef0a_with_rollbacks_and_a_split_keeps_every_write() {
    check_rolling_upgrade_from("826ef0a");
}

#[test]
#[ignore = "long: builds release a270b5b"]
fn an_upgrade_from_a270b5b_with_rollbacks_and_a_split_keeps_every_write() {
    check_rolling_upgrade_from("a270b5b");
}

fn check_rolling_upgrade_from(release: &str) {
    let (old, new) = (&*release_binary(release), program());
    let mut cluster = MixedVersionCluster {
        nodes: [None, None, None],
        ports: [(); 3].map(|()| free_port()),
        temp_dir: tempfile::tempdir().unwrap(),
        ack_counts: Arc::default(),
    };
    (0..3).for_each(|node| cluster.start(node, old));
    let clients = [0, 1, 2].map(|node| cluster.spawn_writer(node));
    cluster.await_writes();
    cluster.replace_binary(0, new);

    // Nodes of release `1286908` cannot read this `DUMP` payload from release `1d47c92`, but must still get the value.
    let payload = b"\x00\x01\x00\x00\x00v\x01Q\x1c\x90^\x96";
    let restore = [&b"RESTORE"[..], b"restored", b"0", payload, b"REPLACE"];
    let mut client = Connection::open(cluster.ports[0], TEST_TIMEOUT).unwrap();
    eventually("RESTORE succeeds", || {
        client.call(&restore).unwrap() == ok()
    });
    eventually("the restored value on an old node", || {
        cluster.query(2, "GET restored") == Some(bulk("v"))
    });

    for (node, binary) in [(1, new), (1, old), (0, old), (0, new), (1, new), (2, new)] {
        cluster.replace_binary(node, binary);
    }
    eventually("the newest cluster version", || {
        (0..3)
            .all(|node| cluster.raft_info_number(node, "raft_cluster_version") == u64::from(NEWEST))
    });
    let _learners = cluster.split();
    assert_eq!(cluster.query(0, "GET restored"), Some(bulk("v")));
    cluster.ack_counts = Arc::default();
    for (list, client) in clients.into_iter().enumerate() {
        let acknowledged = client.join().unwrap();
        eprintln!("client {list}: {} acknowledged writes", acknowledged.len());
        for node in 0..3 {
            let found = cluster
                .query(node, &format!("LRANGE list:{list} 0 -1"))
                .unwrap();
            let found = found
                .elements()
                .iter()
                .map(|one| one.text().parse().unwrap());
            let found: Vec<u64> = found.collect();
            assert!(found.is_sorted_by(|a, b| a < b), "duplicate or reordered");
            let lost = acknowledged
                .iter()
                .find(|one| found.binary_search(one).is_err());
            assert_eq!(lost, None, "list {list} on node {node}");
        }
    }
    eventually("equal digests", || {
        let [a, b, c] = [0, 1, 2].map(|node| cluster.query_group(node, "DEBUG DIGEST"));
        matches!(a, Some(Value::Simple(_))) && a == b && b == c
    });
}
