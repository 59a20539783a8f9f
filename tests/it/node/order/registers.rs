//! Checks that concurrent operations on single keys are linearizable, using the `porcupine` linearizability checker.

use std::time::{Duration, Instant};

use porcupine_rs::{CheckResult, Operation};

use super::for_each_core_layout;
use super::key::{
    KeyId, KeyModel, KeyOp, check, expect_linearizable, random_op, with_a_stale_read, with_result,
};
use crate::kit::{SeededRng, Server};

const CONNECTIONS: u64 = 6;
const KEYS: usize = 5;

/// Runs random operations on one connection until `end`, and returns their history.
fn run_client(
    server: &Server,
    number: u64,
    started: Instant,
    end: Instant,
) -> Vec<Operation<KeyModel>> {
    let mut client = server.client();
    let mut rng = SeededRng::new(number);
    let mut done = Vec::new();
    while Instant::now() < end {
        let name = KeyId(0, rng.below(KEYS));
        // The value is unique per connection and operation.
        let value = (number as i64) << 40 | (done.len() as i64) << 16;
        let (words, invoked) = random_op(&mut rng, name, value);
        let call_time = started.elapsed().as_nanos() as i64;
        let reply = client.run(&words);
        let return_time = started.elapsed().as_nanos() as i64;
        done.push(Operation {
            client_id: Some(number as u32),
            call_time,
            return_time,
            op: with_result(&invoked, &reply),
            metadata: Some(name),
        });
    }
    done
}

fn record_history(server: &Server, duration: Duration) -> Vec<Operation<KeyModel>> {
    let started = Instant::now();
    let end = started + duration;
    std::thread::scope(|scope| {
        let work = |number| scope.spawn(move || run_client(server, number, started, end));
        let running: Vec<_> = (1..=CONNECTIONS).map(work).collect();
        running
            .into_iter()
            .flat_map(|one| one.join().unwrap())
            .collect()
    })
}

/// Injects a lost update by lowering the result of the last increment.
fn with_a_lost_increment(history: &[Operation<KeyModel>]) -> Vec<Operation<KeyModel>> {
    let mut history = history.to_vec();
    let mut ops = history.iter_mut().map(|one| &mut one.op).rev();
    let result = ops.find_map(|op| match op {
        KeyOp::Incr(Some(result)) => Some(result),
        _ => None,
    });
    *result.expect("an increment") -= 1;
    history
}

fn check_linearizability_on_each_layout(args: &[&str], duration: Duration) {
    for_each_core_layout(args, |server| {
        let history = record_history(server, duration);
        assert!(history.len() > 200, "only {} operations", history.len());
        eprintln!("{} operations", history.len());
        expect_linearizable(&history);
        for corrupted in [with_a_stale_read(&history), with_a_lost_increment(&history)] {
            assert_eq!(check(&corrupted), CheckResult::Illegal);
        }
    });
}

#[test]
fn single_key_operations_are_linearizable() {
    check_linearizability_on_each_layout(&[], Duration::from_secs(3));
}

#[test]
#[ignore = "takes minutes"]
fn single_key_operations_are_linearizable_in_a_long_run() {
    for durability in ["low", "high"] {
        check_linearizability_on_each_layout(
            &["--durability", durability],
            Duration::from_secs(20),
        );
    }
}
