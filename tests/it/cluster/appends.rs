//! A workload in which each client appends numbers to its own list. No acknowledged append may be lost.

use std::collections::BTreeSet;
use std::time::Duration;

use super::client::{Outcome, WorkloadClient, WorkloadRun};
use crate::kit::{Cluster, NodeEndpoint, Value};

/// The record of one client's appends.
pub struct AppendHistory {
    /// The key of the client's list.
    list_key: String,
    /// The numbers whose append was acknowledged, in ascending order.
    acknowledged_numbers: Vec<u64>,
    /// The numbers whose append has an unknown outcome.
    unknown_outcome_numbers: BTreeSet<u64>,
    pub ack_times_us: Vec<i64>,
}

/// Runs one client until the workload is stopped. Each append also writes a value of `filler_bytes` bytes to grow the
/// Raft log, so that a node that was down needs a checkpoint to catch up.
pub fn run_client(
    endpoint: NodeEndpoint,
    number: usize,
    filler_bytes: usize,
    pause: Duration,
    run: &WorkloadRun,
) -> AppendHistory {
    let mut client = WorkloadClient::new(endpoint, run);
    let mut history = AppendHistory {
        list_key: format!("ledger:{number}"),
        acknowledged_numbers: Vec::new(),
        unknown_outcome_numbers: BTreeSet::new(),
        ack_times_us: Vec::new(),
    };
    let filler = "x".repeat(filler_bytes.max(1));
    // Without a filler, the transaction keeps to one slot, so that it runs in a partitioned cluster.
    let tag = if filler_bytes == 0 {
        format!("{{{}}}", history.list_key)
    } else {
        String::new()
    };
    let mut next = 0;
    while client.connect() {
        std::thread::sleep(pause);
        next += 1;
        let append = [
            "MULTI".to_string(),
            format!("RPUSH {} {next}", history.list_key),
            format!("SET {tag}filler:{number}:{} {filler}", next % 64),
            "EXEC".to_string(),
        ];
        match client.execute(&append) {
            Outcome::Done(_) => {
                client.record_ack();
                history.acknowledged_numbers.push(next);
            }
            Outcome::Unknown => drop(history.unknown_outcome_numbers.insert(next)),
            Outcome::Refused => {}
        }
    }
    history.ack_times_us = std::mem::take(&mut client.ack_times_us);
    history
}

impl AppendHistory {
    /// Counts the acknowledged appends that are missing on a node. Also asserts that the list is in order, without
    /// duplicates or rejected appends.
    pub fn missing_count(&self, cluster: &Cluster, node: usize) -> usize {
        let found = cluster
            .connect(node)
            .run(&format!("LRANGE {} 0 -1", self.list_key));
        let found: Vec<u64> = found.elements().iter().map(parse_number).collect();
        let ascending = found.windows(2).all(|pair| pair[0] < pair[1]);
        assert!(
            ascending,
            "{} is out of order on node {node}",
            self.list_key
        );
        let found: BTreeSet<u64> = found.into_iter().collect();
        let acknowledged: BTreeSet<u64> = self.acknowledged_numbers.iter().copied().collect();
        for value in found.difference(&acknowledged) {
            let is_unknown = self.unknown_outcome_numbers.contains(value);
            assert!(
                is_unknown,
                "{}: {value} was rejected, but is in the list",
                self.list_key
            );
        }
        acknowledged.difference(&found).count()
    }

    pub fn acknowledged_count(&self) -> usize {
        self.acknowledged_numbers.len()
    }
}

fn parse_number(value: &Value) -> u64 {
    value.text().parse().expect("a number that was appended")
}
