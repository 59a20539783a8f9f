//! A cross-shard transaction workload under faults, which `adya` checks for strict serializability.

use std::time::Duration;

use adya::Workload;

use super::client::{Outcome, WorkloadClient, WorkloadRun};
use crate::history::{EventKind, MicroOp};
use crate::kit::{NodeEndpoint, SeededRng, Value};
use crate::node::order::transaction::{
    Recorder, command, multi_key_command, random_transaction, with_result, with_results,
};

/// The clients switch to fresh keys after this many requests in total.
const REQUESTS_PER_KEY_SET: u64 = 150;

/// Runs and records transactions until the workload stops. `adya` requires each logical process in a history to be
/// sequential, so after an unknown outcome the client continues under a new process id.
pub fn run_client(
    endpoint: NodeEndpoint,
    number: u64,
    workload: Workload,
    seed: u64,
    recorder: &Recorder,
    run: &WorkloadRun,
) {
    let mut client = WorkloadClient::new(endpoint, run);
    let mut seed = SeededRng::new(seed ^ number << 40);
    let mut process = number;
    let mut values = 0;
    let pause_us = match workload {
        Workload::ListAppend => 30_000,
        // adya's analysis is quadratic in the number of register transactions.
        Workload::RwRegister => 100_000,
    };
    while client.connect() {
        std::thread::sleep(Duration::from_micros(seed.below(pause_us)));
        let generation = run.request_count() / REQUESTS_PER_KEY_SET;
        let ops = random_transaction(&mut seed, workload, generation, number, &mut values);
        recorder.record(process, EventKind::Invoke, &ops);
        let outcome = match (workload, seed.below(3)) {
            (Workload::RwRegister, 0..2) => run_multi_key_command(&mut client, &ops),
            _ => run_transaction(&mut client, &ops, &mut seed),
        };
        match outcome {
            Some(Ok(done)) => recorder.record(process, EventKind::Ok, &done),
            Some(Err(Refused)) => recorder.record(process, EventKind::Fail, &ops),
            None => {
                recorder.record(process, EventKind::Info, &ops);
                process += 1000;
            }
        }
    }
}

/// The transaction certainly had no effect.
struct Refused;

/// The operations of a committed transaction with their results, or `Refused`. `None` if the outcome is unknown.
type TransactionOutcome = Option<Result<Vec<MicroOp>, Refused>>;

/// Runs the operations as one `MSET` or `MGET`.
fn run_multi_key_command(client: &mut WorkloadClient<'_>, ops: &[MicroOp]) -> TransactionOutcome {
    match client.execute(&[multi_key_command(ops)]) {
        Outcome::Done(replies) => Some(Ok(with_results(ops, &replies[0]))),
        Outcome::Refused => Some(Err(Refused)),
        Outcome::Unknown => None,
    }
}

/// Runs the operations between `MULTI` and `EXEC`. Sometimes the first read runs before `MULTI`, under `WATCH`.
fn run_transaction(
    client: &mut WorkloadClient<'_>,
    ops: &[MicroOp],
    rng: &mut SeededRng,
) -> TransactionOutcome {
    let (mut done, mut rest) = (Vec::new(), ops);
    if let MicroOp::ReadList(key, _) = ops[0]
        && ops.len() > 1
        && rng.below(3) == 0
    {
        let watched = [format!("WATCH list:{key}"), command(&ops[0])];
        let Outcome::Done(replies) = client.execute(&watched) else {
            // Nothing was written.
            client.disconnect();
            return Some(Err(Refused));
        };
        if replies[0] != crate::kit::ok() {
            client.disconnect();
            return Some(Err(Refused));
        }
        done.push(with_result(&ops[0], &replies[1]));
        rest = &ops[1..];
    }
    let mut lines = vec!["MULTI".to_string()];
    lines.extend(rest.iter().map(command));
    lines.push("EXEC".to_string());
    match client.execute(&lines) {
        Outcome::Done(replies) => match &replies[lines.len() - 1] {
            replies @ Value::Array(_) => {
                done.extend(with_results(rest, replies));
                Some(Ok(done))
            }
            Value::Nil => Some(Err(Refused)),
            other => panic!("EXEC: {other:?}"),
        },
        Outcome::Refused => Some(Err(Refused)),
        Outcome::Unknown => None,
    }
}
