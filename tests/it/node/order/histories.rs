//! Checks that concurrent cross-shard transactions are strictly serializable, by recording their history and passing it
//! to the `adya` crate, a transactional anomaly checker.

use std::time::{Duration, Instant};

use adya::{Valid, Workload};

use super::for_each_core_layout;
use super::transaction::{Recorder, command, multi_key_command, with_result, with_results};
use super::transaction::{expect_valid, random_transaction};
use crate::history::{Event, EventKind, MicroOp, check};
use crate::kit::{SeededRng, Server, TestClient, Value};

const CONNECTIONS: u64 = 6;

/// The number of transactions after which the workload moves on to a new set of keys, called a generation.
const TRANSACTIONS_PER_GENERATION: u64 = 60;

/// Limits the history's length, because adya's analysis of the register workload takes time quadratic in that length.
const TRANSACTIONS_MAX: u64 = 1200;

fn expect_anomaly(events: &[Event], workload: Workload, what: &str) {
    let report = check(events, workload);
    assert_eq!(report.valid, Valid::False, "{what} was not detected");
}

/// Runs a transaction, and returns its operations with their results. Returns `None` if a watched key changed.
fn run_transaction(
    client: &mut TestClient,
    ops: &[MicroOp],
    rng: &mut SeededRng,
) -> Option<Vec<MicroOp>> {
    if let [op] = ops {
        let reply = client.run(&command(op));
        return Some(vec![with_result(op, &reply)]);
    }
    // Sometimes run the first read under `WATCH`, before `MULTI`.
    let watched = match ops[0] {
        MicroOp::ReadList(key, _) if rng.below(3) == 0 => Some(key),
        _ => None,
    };
    let (mut done, mut rest) = (Vec::new(), ops);
    if let Some(key) = watched {
        client.run(&format!("WATCH list:{key}"));
        let reply = client.run(&command(&ops[0]));
        done.push(with_result(&ops[0], &reply));
        rest = &ops[1..];
    }
    client.run("MULTI");
    for op in rest {
        client.run(&command(op));
    }
    match client.run("EXEC") {
        Value::Nil => None,
        replies @ Value::Array(_) => {
            done.extend(with_results(rest, &replies));
            Some(done)
        }
        other => panic!("EXEC: {other:?}"),
    }
}

fn run_client(
    server: &Server,
    process: u64,
    workload: Workload,
    recorder: &Recorder,
    end: Instant,
) {
    let mut client = server.client();
    let mut rng = SeededRng::new(process);
    let mut values = 0;
    while Instant::now() < end && recorder.transaction_count() < TRANSACTIONS_MAX {
        let generation = recorder.transaction_count() / TRANSACTIONS_PER_GENERATION;
        let ops = random_transaction(&mut rng, workload, generation, process, &mut values);
        recorder.record(process, EventKind::Invoke, &ops);
        let done = match workload {
            Workload::ListAppend => run_transaction(&mut client, &ops, &mut rng),
            Workload::RwRegister if rng.below(3) == 0 => {
                run_transaction(&mut client, &ops, &mut rng)
            }
            Workload::RwRegister => {
                let reply = client.run(&multi_key_command(&ops));
                Some(with_results(&ops, &reply))
            }
        };
        match done {
            Some(done) => recorder.record(process, EventKind::Ok, &done),
            None => recorder.record(process, EventKind::Fail, &ops),
        }
    }
}

fn record_history(server: &Server, workload: Workload, duration: Duration) -> Vec<Event> {
    let recorder = Recorder::default();
    let end = Instant::now() + duration;
    std::thread::scope(|scope| {
        for process in 1..=CONNECTIONS {
            let recorder = &recorder;
            scope.spawn(move || run_client(server, process, workload, recorder, end));
        }
    });
    recorder.into_events()
}

/// The index of the invocation that belongs to the completion at `index`.
fn find_invocation_index(events: &[Event], index: usize) -> usize {
    let process = events[index].process;
    events[..index]
        .iter()
        .rposition(|event| event.process == process && event.kind == EventKind::Invoke)
        .expect("every completion has an invocation")
}

/// Returns a copy of the history with a stale read injected: a list read loses its last element, although the append of
/// that element was acknowledged before the read was invoked.
fn with_a_stale_read(events: &[Event]) -> Vec<Event> {
    let mut events = events.to_vec();
    for index in (0..events.len()).rev() {
        if events[index].kind != EventKind::Ok {
            continue;
        }
        let [MicroOp::ReadList(key, values)] = &events[index].ops[..] else {
            continue;
        };
        let Some(last) = values.last() else {
            continue;
        };
        let append = MicroOp::Append(*key, *last);
        let invoked_at = find_invocation_index(&events, index);
        let known = events[..invoked_at]
            .iter()
            .any(|event| event.kind == EventKind::Ok && event.ops.contains(&append));
        // Another read must have seen the element, so that the checker can infer the list's order.
        let full = events.iter().enumerate().any(|(other, event)| {
            other != index
                && event.kind == EventKind::Ok
                && event.ops.iter().any(
                    |op| matches!(op, MicroOp::ReadList(other, list) if other == key && list.contains(last)),
                )
        });
        if known && full {
            if let MicroOp::ReadList(_, values) = &mut events[index].ops[0] {
                values.pop();
            }
            return events;
        }
    }
    panic!("no read of a list after its last append");
}

/// Returns a copy of the history with a torn `MSET` injected: a read sees one of the `MSET`'s keys written and another
/// still missing.
fn with_a_torn_write(events: &[Event]) -> Vec<Event> {
    let mut events = events.to_vec();
    for index in 0..events.len() {
        if events[index].kind != EventKind::Ok || events[index].ops.len() < 2 {
            continue;
        }
        let reads: Vec<(u64, u64)> = events[index]
            .ops
            .iter()
            .filter_map(|op| match op {
                MicroOp::Read(key, Some(value)) => Some((*key, *value)),
                _ => None,
            })
            .collect();
        let together = events.iter().find(|event| {
            let wrote =
                |(key, value): &&(u64, u64)| event.ops.contains(&MicroOp::Write(*key, *value));
            event.kind == EventKind::Ok && reads.iter().filter(wrote).count() >= 2
        });
        let Some(writer) = together else { continue };
        let (key, value) = *reads
            .iter()
            .rfind(|(key, value)| writer.ops.contains(&MicroOp::Write(*key, *value)))
            .expect("two reads of the writer's keys");
        for op in &mut events[index].ops {
            if *op == MicroOp::Read(key, Some(value)) {
                *op = MicroOp::Read(key, None);
            }
        }
        return events;
    }
    panic!("no read of two keys that were written together");
}

#[test]
fn cross_shard_list_appends_and_reads_are_strictly_serializable() {
    for_each_core_layout(&[], |server| {
        check_list_append_workload(server, Duration::from_secs(3))
    });
}

fn check_list_append_workload(server: &Server, duration: Duration) {
    let events = record_history(server, Workload::ListAppend, duration);
    eprintln!("{} events", events.len());
    assert!(events.len() > 200);
    expect_valid(&events, Workload::ListAppend);
    expect_anomaly(
        &with_a_stale_read(&events),
        Workload::ListAppend,
        "a stale read",
    );
}

#[test]
fn cross_shard_mset_and_mget_are_strictly_serializable() {
    for_each_core_layout(&[], |server| {
        check_register_workload(server, Duration::from_secs(3))
    });
}

fn check_register_workload(server: &Server, duration: Duration) {
    let events = record_history(server, Workload::RwRegister, duration);
    eprintln!("{} events", events.len());
    assert!(events.len() > 200);
    expect_valid(&events, Workload::RwRegister);
    expect_anomaly(
        &with_a_torn_write(&events),
        Workload::RwRegister,
        "a torn MSET",
    );
}

#[test]
#[ignore = "takes minutes"]
fn transactions_are_strictly_serializable_in_a_long_run() {
    for durability in ["low", "high"].repeat(3) {
        for_each_core_layout(&["--durability", durability], |server| {
            check_list_append_workload(server, Duration::from_secs(20));
            check_register_workload(server, Duration::from_secs(20));
        });
    }
}
