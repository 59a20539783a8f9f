//! Random transactions over several keys, and what came back of them.

use std::sync::Mutex;

use adya::{Valid, Workload};

use crate::history::{Event, Kind, MicroOp, check};
use crate::kit::{SeededRng, Value};

/// Keys that are in use at a time. Once they have had their share they make room for new ones:
/// lists stay short.
const KEYS: u64 = 6;

/// The parts of a transaction of `process`, on different keys of a generation. What is written is
/// told apart by `process` and `values`, which counts.
pub fn random_transaction(
    seed: &mut SeededRng,
    workload: Workload,
    generation: u64,
    process: u64,
    values: &mut u64,
) -> Vec<MicroOp> {
    let mut keys: Vec<u64> = (0..KEYS).map(|key| generation * KEYS + key).collect();
    for at in (1..keys.len()).rev() {
        keys.swap(at, seed.below(at + 1));
    }
    keys.truncate(1 + seed.below(4));
    let writes = seed.one_in(2);
    let part = |key| {
        *values += 1;
        let value = process << 32 | *values;
        match workload {
            Workload::ListAppend if seed.one_in(2) => MicroOp::Append(key, value),
            Workload::ListAppend => MicroOp::List(key, Vec::new()),
            Workload::RwRegister if writes => MicroOp::Write(key, value),
            Workload::RwRegister => MicroOp::Read(key, None),
        }
    };
    keys.into_iter().map(part).collect()
}

/// The command that does a part.
pub fn command(part: &MicroOp) -> String {
    match part {
        MicroOp::Append(key, value) => format!("RPUSH list:{key} {value}"),
        MicroOp::List(key, _) => format!("LRANGE list:{key} 0 -1"),
        MicroOp::Write(key, value) => format!("SET text:{key} {value}"),
        MicroOp::Read(key, _) => format!("GET text:{key}"),
    }
}

/// The command that does all parts, which are all writes or all reads of texts: MSET or MGET.
pub fn multi_key_command(parts: &[MicroOp]) -> String {
    let name = match parts[0] {
        MicroOp::Write(..) => "MSET",
        _ => "MGET",
    };
    let words = parts.iter().map(|part| match part {
        MicroOp::Write(key, value) => format!(" text:{key} {value}"),
        MicroOp::Read(key, _) => format!(" text:{key}"),
        other => unreachable!("{other:?} among texts"),
    });
    words.fold(name.to_string(), |all, one| all + &one)
}

/// A part with what came back.
pub fn with_result(part: &MicroOp, reply: &Value) -> MicroOp {
    match part {
        MicroOp::List(key, _) => MicroOp::List(*key, reply.elements().iter().map(number).collect()),
        MicroOp::Read(key, _) if *reply == Value::Nil => MicroOp::Read(*key, None),
        MicroOp::Read(key, _) => MicroOp::Read(*key, Some(number(reply))),
        part => part.clone(),
    }
}

/// The parts with what came back, which is an array unless all were writes by one command.
pub fn with_results(parts: &[MicroOp], reply: &Value) -> Vec<MicroOp> {
    match reply {
        Value::Array(replies) => {
            assert_eq!(replies.len(), parts.len(), "{parts:?}: {replies:?}");
            let both = parts.iter().zip(replies);
            both.map(|(part, reply)| with_result(part, reply)).collect()
        }
        _ => parts.to_vec(),
    }
}

fn number(value: &Value) -> u64 {
    value.text().parse().expect("a number that we wrote")
}

/// What happened, in the order of real time: an invocation is noted before its request is sent, a
/// completion when its reply is there.
#[derive(Default)]
pub struct Recorder(Mutex<Vec<Event>>);

impl Recorder {
    pub fn record(&self, process: u64, kind: Kind, parts: &[MicroOp]) {
        self.0.lock().unwrap().push(Event {
            process,
            kind,
            parts: parts.to_vec(),
        });
    }

    pub fn transactions(&self) -> u64 {
        self.0.lock().unwrap().len() as u64 / 2
    }

    pub fn into_events(self) -> Vec<Event> {
        self.0.into_inner().unwrap()
    }
}

pub fn expect_valid(events: &[Event], workload: Workload) {
    let report = check(events, workload);
    let (types, found) = (&report.anomaly_types, &report.anomalies);
    assert_eq!(
        report.valid,
        Valid::True,
        "{workload:?}: {types:?} {found:?}"
    );
}
