//! Checks with `adya` that concurrent cross-shard transactions are strictly serializable.

use std::time::{Duration, Instant};

use adya::{Valid, Workload};

use super::on_each_layout;
use super::transaction::{Recorder, command, multi_key_command, with_result, with_results};
use super::transaction::{expect_valid, random_transaction};
use crate::history::{Event, Kind, MicroOp, check};
use crate::kit::{SeededRng, Server, TestClient, Value};

const CONNECTIONS: u64 = 6;

/// The number of transactions before the workload moves on to new keys.
const TRANSACTIONS_PER_GENERATION: u64 = 60;

/// Limits the history's length, because adya's register analysis is quadratic in it.
const TRANSACTIONS_MAX: u64 = 2500;

fn expect_anomaly(events: &[Event], workload: Workload, what: &str) {
    let report = check(events, workload);
    assert_eq!(report.valid, Valid::False, "{what} went unseen");
}

/// Runs a transaction, and returns its operations with their results. Returns `None` if a watched key changed.
fn run(wire: &mut TestClient, parts: &[MicroOp], seed: &mut SeededRng) -> Option<Vec<MicroOp>> {
    if let [part] = parts {
        let reply = wire.run(&command(part));
        return Some(vec![with_result(part, &reply)]);
    }
    // Sometimes runs the first read under `WATCH`, before `MULTI`.
    let watched = match parts[0] {
        MicroOp::List(key, _) if seed.below(3) == 0 => Some(key),
        _ => None,
    };
    let (mut done, mut rest) = (Vec::new(), parts);
    if let Some(key) = watched {
        wire.run(&format!("WATCH list:{key}"));
        let reply = wire.run(&command(&parts[0]));
        done.push(with_result(&parts[0], &reply));
        rest = &parts[1..];
    }
    wire.run("MULTI");
    for part in rest {
        wire.run(&command(part));
    }
    match wire.run("EXEC") {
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
    let mut wire = server.client();
    let mut seed = SeededRng::new(process);
    let mut values = 0;
    while Instant::now() < end && recorder.transactions() < TRANSACTIONS_MAX {
        let generation = recorder.transactions() / TRANSACTIONS_PER_GENERATION;
        let parts = random_transaction(&mut seed, workload, generation, process, &mut values);
        recorder.record(process, Kind::Invoke, &parts);
        let done = match workload {
            Workload::ListAppend => run(&mut wire, &parts, &mut seed),
            Workload::RwRegister if seed.below(3) == 0 => run(&mut wire, &parts, &mut seed),
            Workload::RwRegister => {
                let reply = wire.run(&multi_key_command(&parts));
                Some(with_results(&parts, &reply))
            }
        };
        match done {
            Some(done) => recorder.record(process, Kind::Ok, &done),
            None => recorder.record(process, Kind::Fail, &parts),
        }
    }
}

fn record(server: &Server, workload: Workload, duration: Duration) -> Vec<Event> {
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

/// The index of the invocation that belongs to the completion at index `at`.
fn invocation_of(events: &[Event], at: usize) -> usize {
    let process = events[at].process;
    events[..at]
        .iter()
        .rposition(|one| one.process == process && one.kind == Kind::Invoke)
        .expect("what completes was invoked")
}

/// Injects a stale read: removes the last element from a list read, although its append was acknowledged before the
/// read was invoked.
fn with_a_stale_read(events: &[Event]) -> Vec<Event> {
    let mut events = events.to_vec();
    for at in (0..events.len()).rev() {
        if events[at].kind != Kind::Ok {
            continue;
        }
        let [MicroOp::List(key, values)] = &events[at].parts[..] else {
            continue;
        };
        let Some(last) = values.last() else {
            continue;
        };
        let append = MicroOp::Append(*key, *last);
        let invoked_at = invocation_of(&events, at);
        let known = events[..invoked_at]
            .iter()
            .any(|one| one.kind == Kind::Ok && one.parts.contains(&append));
        // Another read must have seen the element, so that the checker can infer the list's order.
        let full = events.iter().enumerate().any(|(other, one)| {
            other != at
                && one.kind == Kind::Ok
                && one.parts.iter().any(
                    |part| matches!(part, MicroOp::List(other, list) if other == key && list.contains(last)),
                )
        });
        if known && full {
            if let MicroOp::List(_, values) = &mut events[at].parts[0] {
                values.pop();
            }
            return events;
        }
    }
    panic!("no read of a list after its last append");
}

/// Injects a torn `MSET`: a read sees one of its keys written and another still missing.
fn with_a_torn_write(events: &[Event]) -> Vec<Event> {
    let mut events = events.to_vec();
    for at in 0..events.len() {
        if events[at].kind != Kind::Ok || events[at].parts.len() < 2 {
            continue;
        }
        let reads: Vec<(u64, u64)> = events[at]
            .parts
            .iter()
            .filter_map(|part| match part {
                MicroOp::Read(key, Some(value)) => Some((*key, *value)),
                _ => None,
            })
            .collect();
        let together = events.iter().find(|one| {
            let wrote =
                |(key, value): &&(u64, u64)| one.parts.contains(&MicroOp::Write(*key, *value));
            one.kind == Kind::Ok && reads.iter().filter(wrote).count() >= 2
        });
        let Some(writer) = together else { continue };
        let (key, value) = *reads
            .iter()
            .rfind(|(key, value)| writer.parts.contains(&MicroOp::Write(*key, *value)))
            .expect("two of them");
        for part in &mut events[at].parts {
            if *part == MicroOp::Read(key, Some(value)) {
                *part = MicroOp::Read(key, None);
            }
        }
        return events;
    }
    panic!("no read of two keys that were written together");
}

#[test]
fn appends_and_reads_over_shards_are_strictly_serializable() {
    on_each_layout(&[], |server| check_appends(server, Duration::from_secs(3)));
}

fn check_appends(server: &Server, duration: Duration) {
    let events = record(server, Workload::ListAppend, duration);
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
fn mset_and_mget_over_shards_are_strictly_serializable() {
    on_each_layout(&[], |server| {
        check_registers(server, Duration::from_secs(3))
    });
}

fn check_registers(server: &Server, duration: Duration) {
    let events = record(server, Workload::RwRegister, duration);
    eprintln!("{} events", events.len());
    assert!(events.len() > 200);
    expect_valid(&events, Workload::RwRegister);
    expect_anomaly(
        &with_a_torn_write(&events),
        Workload::RwRegister,
        "half an MSET",
    );
}

#[test]
#[ignore = "takes minutes"]
fn transactions_are_strictly_serializable_at_length() {
    for durability in ["low", "high"] {
        on_each_layout(&["--durability", durability], |server| {
            check_appends(server, Duration::from_secs(20));
            check_registers(server, Duration::from_secs(20));
        });
    }
}
