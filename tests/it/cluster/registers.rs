//! A single-key workload under faults, which `porcupine` checks for linearizability.
//!
//! Each key is used only for a while: an operation with an unknown outcome counts as concurrent with all later
//! operations on its key, and many such operations make the check expensive.

use std::time::Duration;

use porcupine_rs::{CheckResult, Operation};

use super::client::{Outcome, WorkloadClient, WorkloadRun};
use crate::kit::{NodeEndpoint, SeededRng};
use crate::node::order::key::{
    KeyId, KeyModel, KeyOp, expect_linearizable, random_op, with_a_stale_read, with_result,
};

const KEYS_PER_SET: usize = 4;

/// The clients switch to fresh keys after this many requests in total. Counting requests, not time, keeps histories
/// equally long on slow and fast machines.
const REQUESTS_PER_KEY_SET: u64 = 220;

/// Runs one client until the workload stops. Returns its operations and the times of acknowledged writes.
pub fn run_client(
    endpoint: NodeEndpoint,
    number: u64,
    seed: u64,
    run: &WorkloadRun,
) -> (Vec<Operation<KeyModel>>, Vec<i64>) {
    let mut client = WorkloadClient::new(endpoint, run);
    let mut seed = SeededRng::new(seed ^ number << 32);
    let mut done = Vec::new();
    let mut writes = 0;
    while client.connect() {
        std::thread::sleep(Duration::from_micros(seed.below(12_000)));
        let name = KeyId(
            run.request_count() / REQUESTS_PER_KEY_SET,
            seed.below(KEYS_PER_SET),
        );
        // Each write has a unique value. The values are so far apart that incrementing one never reaches another.
        writes += 1;
        let value = (number as i64) << 44 | writes << 16;
        let (words, request) = random_op(&mut seed, name, value);
        let is_read = matches!(request, KeyOp::Get(_));
        let call_time = run.now_us();
        let outcome = client.execute(&[words]);
        let return_time = run.now_us();
        let (op, return_time) = match outcome {
            Outcome::Done(replies) => {
                if !is_read {
                    client.record_ack();
                }
                (with_result(&request, &replies[0]), return_time)
            }
            // A read without a reply and a refused request have no effect.
            Outcome::Unknown if is_read => continue,
            Outcome::Refused => continue,
            Outcome::Unknown => (request, i64::MAX),
        };
        done.push(Operation {
            client_id: Some(number as u32),
            call_time,
            return_time,
            op,
            metadata: Some(name),
        });
    }
    (done, client.ack_times_us)
}

/// Checks that every key is linearizable, and that the checker detects an injected stale read.
pub fn check_linearizability(history: &[Operation<KeyModel>]) {
    expect_linearizable(history);
    let corrupted = crate::node::order::key::check(&with_a_stale_read(history));
    assert_ne!(corrupted, CheckResult::Ok);
}
