//! A job queue workload with blocking pops. No job may be delivered twice, and a job may be lost only if the reply to
//! its pop was lost.

use std::collections::BTreeSet;
use std::time::Duration;

use super::client::{Outcome, WorkloadClient, WorkloadRun};
use crate::kit::{Cluster, NodeEndpoint, SeededRng, Value};

const QUEUE_COUNT: usize = 3;

/// The record of one client's pushes and pops.
#[derive(Default)]
pub struct QueueHistory {
    /// Jobs whose push was acknowledged.
    pushed: BTreeSet<u64>,
    /// Jobs whose push has an unknown outcome.
    pushes_in_doubt: BTreeSet<u64>,
    popped: Vec<u64>,
    /// The number of pops with an unknown outcome.
    pub pops_in_doubt: usize,
}

fn queue_key(number: usize) -> String {
    format!("jobs:{number}")
}

/// Pushes jobs until the workload stops. `number` must be unique among clients.
pub fn run_producer(
    endpoint: NodeEndpoint,
    number: u64,
    pause: Duration,
    run: &WorkloadRun,
) -> QueueHistory {
    let mut client = WorkloadClient::new(endpoint, run);
    let (mut history, mut rng) = (QueueHistory::default(), SeededRng::new(number));
    let mut next = number << 32;
    while client.connect() {
        std::thread::sleep(pause);
        next += 1;
        let to = queue_key(rng.below(QUEUE_COUNT));
        let lines = match rng.below(3) {
            0 => vec![format!("LPUSH {to} {next}")],
            1 => vec![format!("RPUSH {to} {next}")],
            _ => vec!["MULTI".into(), format!("RPUSH {to} {next}"), "EXEC".into()],
        };
        match client.execute(&lines) {
            Outcome::Done(_) => {
                history.pushed.insert(next);
            }
            Outcome::Unknown => drop(history.pushes_in_doubt.insert(next)),
            Outcome::Refused => {}
        }
    }
    history
}

/// Runs blocking pops until the workload stops.
pub fn run_consumer(endpoint: NodeEndpoint, number: u64, run: &WorkloadRun) -> QueueHistory {
    let mut client = WorkloadClient::new(endpoint, run);
    let (mut history, mut rng) = (QueueHistory::default(), SeededRng::new(number));
    while client.connect() {
        let (one, other) = (
            queue_key(rng.below(QUEUE_COUNT)),
            queue_key(rng.below(QUEUE_COUNT)),
        );
        let line = match rng.below(3) {
            0 => format!("BLPOP {one} {other} 0.4"),
            1 => format!("BRPOP {one} 0.2"),
            _ => format!("BLMPOP 0.3 2 {one} {other} LEFT"),
        };
        match client.execute(&[line]) {
            Outcome::Done(replies) => history.popped.extend(popped_job(&replies[0])),
            Outcome::Unknown => history.pops_in_doubt += 1,
            Outcome::Refused => {}
        }
    }
    history
}

/// The job in a pop's reply, if any.
fn popped_job(reply: &Value) -> Option<u64> {
    let Value::Array(parts) = reply else {
        return None;
    };
    let job = match &parts[1] {
        Value::Array(jobs) => &jobs[0],
        job => job,
    };
    Some(job.text().parse().expect("a number that was pushed"))
}

/// Asserts that no job appears twice or without a push. Returns the numbers of lost and of popped jobs.
pub fn count_lost(all: &[QueueHistory], cluster: &Cluster) -> (usize, usize) {
    let mut seen = BTreeSet::new();
    let mut see = |job| assert!(seen.insert(job), "job {job} appeared twice");
    all.iter()
        .flat_map(|one| &one.popped)
        .for_each(|job| see(*job));
    let popped = all.iter().map(|one| one.popped.len()).sum();
    for number in 0..QUEUE_COUNT {
        let request = format!("LRANGE {} 0 -1", queue_key(number));
        let remaining = cluster.connect(cluster.leader()).run(&request);
        let remaining = remaining
            .elements()
            .iter()
            .map(|job| job.text().parse().unwrap());
        remaining.for_each(&mut see);
    }
    let pushed: BTreeSet<u64> = all.iter().flat_map(|one| &one.pushed).copied().collect();
    for job in seen.difference(&pushed) {
        let is_unknown = all.iter().any(|one| one.pushes_in_doubt.contains(job));
        assert!(
            is_unknown,
            "job {job} appeared although its push was rejected"
        );
    }
    (pushed.difference(&seen).count(), popped)
}
