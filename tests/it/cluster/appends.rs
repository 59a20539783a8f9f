//! A workload in which each client appends numbers to its own list. No acknowledged append may be lost.

use std::collections::BTreeSet;
use std::time::Duration;

use super::client::{Client, Outcome, Run};
use crate::kit::{Cluster, NodeEndpoint, Value};

/// The record of one client's appends.
pub struct AppendHistory {
    name: String,
    /// The acknowledged numbers, and those with an unknown outcome, ascending.
    acknowledged: Vec<u64>,
    unknown: BTreeSet<u64>,
    pub acknowledged_us: Vec<i64>,
}

/// Runs one client until the run ends. `bytes` of filler per append grow the log, so that a node that was down needs a
/// checkpoint.
pub fn run_client(
    endpoint: NodeEndpoint,
    number: usize,
    bytes: usize,
    pause: Duration,
    run: &Run,
) -> AppendHistory {
    let mut client = Client::of(endpoint, run);
    let mut history = AppendHistory {
        name: format!("ledger:{number}"),
        acknowledged: Vec::new(),
        unknown: BTreeSet::new(),
        acknowledged_us: Vec::new(),
    };
    let filler = "x".repeat(bytes);
    let mut next = 0;
    while client.connect() {
        std::thread::sleep(pause);
        next += 1;
        let append = [
            "MULTI".to_string(),
            format!("RPUSH {} {next}", history.name),
            format!("SET filler:{number}:{} {filler}", next % 64),
            "EXEC".to_string(),
        ];
        match client.execute(&append) {
            Outcome::Done(_) => {
                client.record_ack();
                history.acknowledged.push(next);
            }
            Outcome::Unknown => drop(history.unknown.insert(next)),
            Outcome::Refused => {}
        }
    }
    history.acknowledged_us = std::mem::take(&mut client.acknowledged_us);
    history
}

impl AppendHistory {
    /// How many acknowledged appends are missing on a node. Everything else must be as it was
    /// written: in order, nothing twice, and nothing that was refused.
    pub fn missing(&self, cluster: &Cluster, node: usize) -> usize {
        let found = cluster
            .connect(node)
            .run(&format!("LRANGE {} 0 -1", self.name));
        let found: Vec<u64> = found.elements().iter().map(number).collect();
        let ascending = found.windows(2).all(|pair| pair[0] < pair[1]);
        assert!(ascending, "{} is out of order on node {node}", self.name);
        let found: BTreeSet<u64> = found.into_iter().collect();
        let acknowledged: BTreeSet<u64> = self.acknowledged.iter().copied().collect();
        for value in found.difference(&acknowledged) {
            let is_unknown = self.unknown.contains(value);
            assert!(
                is_unknown,
                "{}: {value} was refused and is there",
                self.name
            );
        }
        acknowledged.difference(&found).count()
    }

    pub fn count(&self) -> usize {
        self.acknowledged.len()
    }
}

fn number(value: &Value) -> u64 {
    value.text().parse().expect("a number that was appended")
}
