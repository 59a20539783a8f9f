//! The voters of a cluster write their automatic checkpoints one after the other.

use crate::kit::{Cluster, eventually};

/// When a node's first checkpoint started and ended, in seconds of the day, from its log line.
fn first_checkpoint(output: &str) -> Option<(f64, f64)> {
    let line = output
        .lines()
        .find(|line| line.contains("checkpoint complete"))?;
    let time = line.split(['T', 'Z']).nth(1)?.split(':');
    let end_s = time.fold(0.0, |sum, part| sum * 60.0 + part.parse::<f64>().unwrap());
    let took_ms = line.split("took_ms=").nth(1)?.split(' ').next()?;
    Some((end_s - took_ms.parse::<f64>().ok()? / 1000.0, end_s))
}

fn checkpoints_overlap() -> bool {
    let cluster = Cluster::start_three_nodes(&["--checkpoint-log-size", "1mb"]);
    // Many keys from little log, and then enough log for one checkpoint.
    let fill = "for i = 1, 100000 do redis.call('set', i, i) end";
    let mut connection = cluster.connect(cluster.leader());
    for words in [
        ["EVAL", fill, "0"],
        ["SET", "large", &"x".repeat(1_300_000)],
    ] {
        assert!(!connection.call(&words).expect("a reply").is_error(""));
    }
    let checkpoint = |node| first_checkpoint(&cluster.output(node));
    eventually("all checkpoints", || {
        (0..3).all(|node| checkpoint(node).is_some())
    });
    let mut spans: Vec<_> = (0..3).filter_map(checkpoint).collect();
    spans.sort_by(|one, other| one.0.total_cmp(&other.0));
    spans.windows(2).any(|pair| pair[1].0 < pair[0].1)
}

/// A node goes ahead if the leader is slow to answer, as it may be on a busy machine. Without turns, every attempt
/// overlaps.
#[test]
fn voters_take_turns() {
    assert!(!(0..3).all(|_| checkpoints_overlap()));
}
