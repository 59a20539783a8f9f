//! The nemesis (Jepsen's term for a fault injector): injects one fault at a time, keeps it active for a while, and
//! heals it.

use std::path::Path;
use std::time::Duration;

use super::client::WorkloadRun;
use crate::kit::{Cluster, LinkFaults, SeededRng};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    KillLeader,
    KillFollower,
    KillAll,
    PauseLeader,
    PauseFollower,
    /// The leader is partitioned from all other nodes, in both directions.
    IsolateLeader,
    IsolateFollower,
    /// The leader's outgoing packets are dropped.
    MuteLeader,
    /// The leader's incoming packets are dropped.
    DeafenLeader,
    MuteFollower,
    /// The leader and one follower are partitioned from each other; both reach the third node.
    BridgePartition,
    /// The followers are partitioned from each other.
    PartitionFollowers,
    /// Packet loss and delay on all links.
    LossyNetwork,
    RollingRestart,
    /// The last node's disk is full.
    FullDisk,
    /// A follower restarts without its data.
    WipeFollower,
    /// `RAFT TRANSFER` moves the leadership to another node.
    TransferLeadership,
}

/// Faults that need no control over the network between the nodes.
pub const PROCESS_FAULTS: [Fault; 8] = [
    Fault::KillLeader,
    Fault::KillFollower,
    Fault::PauseLeader,
    Fault::TransferLeadership,
    Fault::KillAll,
    Fault::WipeFollower,
    Fault::PauseFollower,
    Fault::RollingRestart,
];

/// Faults that need a cluster made by `Cluster::with_network`.
pub const NETWORK_FAULTS: [Fault; 8] = [
    Fault::IsolateLeader,
    Fault::MuteLeader,
    Fault::BridgePartition,
    Fault::LossyNetwork,
    Fault::DeafenLeader,
    Fault::IsolateFollower,
    Fault::PartitionFollowers,
    Fault::MuteFollower,
];

impl Fault {
    /// Whether a quorum survives, so that a leader should be elected soon.
    pub fn leaves_a_quorum(self) -> bool {
        self != Fault::KillAll
    }
}

/// Injects faults, and records them.
pub struct Nemesis<'run> {
    pub cluster: Cluster,
    pub run: &'run WorkloadRun,
    pub rng: SeededRng,
    /// The mount point of the last node's small disk.
    pub disk: Option<&'run Path>,
    /// Each injected fault with its start and end time, in microseconds since the workload started.
    pub injected: Vec<(Fault, i64, i64)>,
    /// The number of checkpoints that nodes have installed from other nodes.
    pub checkpoints_installed: usize,
    /// For each node, how many checkpoint installations its log output showed at the last check.
    pub last_install_counts: [usize; 3],
}

impl Nemesis<'_> {
    /// Injects a fault, heals it after about `duration`, and waits until all nodes serve again.
    pub fn run_fault(&mut self, fault: Fault, duration: Duration) {
        let started = self.run.now_us();
        let leader = self.cluster.leader();
        let node = self.inject(fault, leader);
        std::thread::sleep(duration + Duration::from_millis(self.rng.below(400)));
        self.heal(fault, node);
        self.cluster
            .await_writable_voters(self.cluster.node_count());
        self.injected.push((fault, started, self.run.now_us()));
        for node in 0..self.cluster.node_count() {
            let output = self.cluster.output(node);
            let installed = output
                .matches("installed a checkpoint from another node")
                .count();
            // A restarted node has a new output file, so its count starts at zero.
            self.checkpoints_installed += installed.saturating_sub(self.last_install_counts[node]);
            self.last_install_counts[node] = installed;
        }
        let took_ms = (self.run.now_us() - started) / 1000;
        eprintln!("{fault:?} of node {node} (leader {leader}): {took_ms} ms");
    }

    /// Injects a fault, and returns the affected node.
    fn inject(&mut self, fault: Fault, leader: usize) -> usize {
        let follower = self.cluster.follower();
        let other = self.cluster.node_count() - leader - follower;
        let cluster = &mut self.cluster;
        match fault {
            Fault::KillLeader => cluster.kill(leader),
            Fault::KillFollower => cluster.kill(follower),
            Fault::WipeFollower => {
                cluster.kill(follower);
                cluster.wipe(follower);
            }
            Fault::KillAll => (0..cluster.node_count()).for_each(|node| cluster.kill(node)),
            Fault::PauseLeader => cluster.pause(leader),
            Fault::PauseFollower => cluster.pause(follower),
            Fault::IsolateLeader => cluster.network().isolate(leader),
            Fault::IsolateFollower => cluster.network().isolate(follower),
            Fault::MuteLeader => {
                cluster.network().partition_one_way(leader, follower);
                cluster.network().partition_one_way(leader, other);
            }
            Fault::DeafenLeader => {
                cluster.network().partition_one_way(follower, leader);
                cluster.network().partition_one_way(other, leader);
            }
            Fault::MuteFollower => {
                cluster.network().partition_one_way(follower, leader);
                cluster.network().partition_one_way(follower, other);
            }
            Fault::BridgePartition => cluster.network().partition(leader, follower),
            Fault::PartitionFollowers => cluster.network().partition(follower, other),
            Fault::LossyNetwork => cluster.network().set_all_links(LinkFaults {
                packet_loss_permille: 50,
                delay: Duration::from_millis(10),
                jitter: Duration::from_millis(20),
                ..LinkFaults::default()
            }),
            Fault::TransferLeadership => drop(cluster.try_run(follower, "RAFT TRANSFER")),
            Fault::RollingRestart => self.restart_all(),
            Fault::FullDisk => {
                let junk = self.disk.expect("a small disk").join("junk");
                // Write as much as fits on the disk.
                let _full = std::fs::write(junk, vec![1; 64 << 20]);
                return cluster.node_count() - 1;
            }
        }
        match fault {
            Fault::KillLeader | Fault::PauseLeader | Fault::IsolateLeader => leader,
            Fault::MuteLeader | Fault::DeafenLeader | Fault::BridgePartition => leader,
            _ => follower,
        }
    }

    fn heal(&mut self, fault: Fault, node: usize) {
        let cluster = &mut self.cluster;
        match fault {
            Fault::KillLeader | Fault::KillFollower => cluster.start(node, &[]),
            Fault::KillAll => (0..cluster.node_count()).for_each(|node| cluster.start(node, &[])),
            Fault::WipeFollower => {
                // Purge the log, so that the node needs a checkpoint however little was written.
                cluster.poll_until_some("the log to be purged", |cluster| {
                    let leader = cluster.leader();
                    cluster.try_run(leader, "RAFT SNAPSHOT")?;
                    (cluster.raft_number(leader, "raft_purged_index") > 0).then_some(())
                });
                let member = cluster.address(cluster.leader());
                cluster.start(node, &["--join", &member]);
            }
            Fault::PauseLeader | Fault::PauseFollower => cluster.resume(node),
            Fault::FullDisk => {
                let junk = self.disk.expect("a small disk").join("junk");
                std::fs::remove_file(junk).expect("the filler is removed");
                // A node whose disk write has failed acknowledges no log entries until it restarts.
                cluster.kill(node);
                cluster.start(node, &[]);
            }
            Fault::TransferLeadership | Fault::RollingRestart => {}
            _ => cluster.network().heal(),
        }
    }

    fn restart_all(&mut self) {
        for node in 0..self.cluster.node_count() {
            self.cluster.stop(node);
            self.cluster.start(node, &[]);
            self.cluster
                .await_writable_voters(self.cluster.node_count());
        }
    }
}
