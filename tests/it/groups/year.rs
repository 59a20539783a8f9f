//! A year of operation on constant data leaves the disk space, descriptors and memory of every node level.
//!
//! A year is 365 days, run without pauses. Each day has four checkpoints on every node, full and incremental, with
//! keys rewritten before each; an election; a slot move; and a `quorate backup`. The cluster has a group of three nodes
//! and a group of one, with two or three shards on each node. No node restarts, since that would hide a leak.

use std::fs;

use super::moves::{fill, move_slots};
use super::{await_groups, await_reply, back_up, dbsize, split_off};
use crate::kit::{Cluster, Connection, SMALL_LOG_ARGS, allocated_bytes, ok, program};

const NODES: usize = 4;
const KEYS: usize = 2000;
const CHECKPOINTS_PER_DAY: usize = 4;

/// The days in which the bounded buffers and the keyspaces of the layers reach their size.
const WARM_UP_DAYS: usize = 6;

/// Usage rises and falls between two full checkpoints. So the highest of this many days after the warm-up is compared
/// with the lowest of as many at the end.
const WINDOW_DAYS: usize = 4;

/// What is measured on each node, and how much it may grow, in any number of days.
const GROWTH_MAX: [(&str, u64); 5] = [
    // The log recycles up to four segments.
    ("bytes of the log", 5 << 20),
    ("bytes of the other files", 512 << 10),
    ("descriptors", 16),
    ("threads", 4),
    // Up to 0.9 MB has been measured over a year. Losing 6 KB each day exceeds this.
    ("bytes of memory", 1536 << 10),
];

type Usage = [u64; GROWTH_MAX.len()];

fn measure(cluster: &Cluster, node: usize) -> Usage {
    let count = |folder| {
        let path = format!("/proc/{}/{folder}", cluster.process_id(node));
        fs::read_dir(path).unwrap().count() as u64
    };
    let entries = fs::read_dir(cluster.directory(node)).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    let others = paths.filter(|path| !path.ends_with("log"));
    await_reply(cluster, node, "MEMORY PURGE", "OK");
    let memory = cluster.info_field(node, "memory", "used_memory");
    [
        allocated_bytes(&cluster.directory(node).join("log")),
        others.map(|path| allocated_bytes(&path)).sum(),
        count("fd"),
        count("task"),
        memory.parse().unwrap(),
    ]
}

/// The leader of the group of three.
fn leader(cluster: &Cluster) -> usize {
    cluster.poll_until_some("a leader", |cluster| {
        (0..3).find(|node| cluster.raft_field(*node, "raft_role") == "leader")
    })
}

fn elect_another_leader(cluster: &Cluster) {
    let old = leader(cluster);
    let term = cluster.raft_number(old, "raft_term");
    let successor = cluster.raft_field((old + 1) % 3, "raft_node_id");
    cluster.poll_until_some("a new term", |cluster| {
        cluster.try_run(old, &format!("RAFT TRANSFER {successor}"));
        (cluster.raft_number(old, "raft_term") > term).then_some(())
    });
    await_groups(cluster, 2);
}

fn run_day(cluster: &Cluster, clients: &mut [Connection], day: usize) {
    for _ in 0..CHECKPOINTS_PER_DAY {
        fill(&mut clients[0], KEYS / 50);
        std::thread::scope(|scope| {
            for client in &mut *clients {
                scope.spawn(|| assert_eq!(client.run("SAVE"), ok()));
            }
        });
    }
    elect_another_leader(cluster);
    move_slots(cluster, 0, &format!("0 999 TO {}", [8192, 0][day % 2]));
    await_groups(cluster, 2);
    back_up(cluster, program(), tempfile::tempdir().unwrap().path());
}

/// The numbers of full and of incremental checkpoints in a node's output.
fn count_checkpoints(output: &str) -> [usize; 2] {
    let mut counts = [0; 2];
    for line in output
        .lines()
        .filter(|line| line.contains("checkpoint complete"))
    {
        let number = |name| {
            line.split(' ')
                .find_map(|word| word.strip_prefix(name))
                .unwrap()
        };
        counts[usize::from(number("written_bytes=") != number("bytes="))] += 1;
    }
    counts
}

fn expect_level_usage_after(days: usize) {
    let mut cluster = Cluster::on_loopback(NODES, &SMALL_LOG_ARGS).with_cores(&[3, 4]);
    cluster.bootstrap(3);
    fill(&mut cluster.connect(0), KEYS);
    split_off(&mut cluster, 3..NODES, 8192);
    let key_count = || dbsize(&cluster, leader(&cluster)) + dbsize(&cluster, 3);
    let keys = key_count();
    let mut clients = Vec::from_iter((0..NODES).map(|node| cluster.connect(node)));
    let mut history: [Vec<Usage>; NODES] = Default::default();
    for day in 0..days {
        run_day(&cluster, &mut clients, day);
        for (node, history) in history.iter_mut().enumerate() {
            history.push(measure(&cluster, node));
        }
    }
    assert_eq!(key_count(), keys);
    let mut leaks = Vec::new();
    for (node, history) in history.iter().enumerate() {
        for (index, (name, growth_max)) in GROWTH_MAX.into_iter().enumerate() {
            let window = |day| history[day..][..WINDOW_DAYS].iter().map(|day| day[index]);
            let before = window(WARM_UP_DAYS).max().unwrap();
            let after = window(days - WINDOW_DAYS).min().unwrap();
            let line = format!("node {node}: {name} went from {before} to {after}");
            println!("{line}");
            leaks.extend((after > before + growth_max).then_some(line));
        }
        let [full, incremental] = count_checkpoints(&cluster.output(node));
        println!("node {node}: {full} full and {incremental} incremental checkpoints");
        assert!(full > 1 && incremental > 1 && full + incremental >= days * CHECKPOINTS_PER_DAY);
    }
    assert!(leaks.is_empty(), "{leaks:#?}");
}

#[test]
fn three_weeks_leave_disk_descriptors_and_memory_level() {
    expect_level_usage_after(21);
}

#[test]
#[ignore = "takes minutes"]
fn a_year_leaves_disk_descriptors_and_memory_level() {
    expect_level_usage_after(365);
}
