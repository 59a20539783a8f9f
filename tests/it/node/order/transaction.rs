//! Generates random multi-key transactions and records their results.

use std::sync::Mutex;

use adya::{Valid, Workload};

use crate::history::{Event, EventKind, MicroOp, check};
use crate::kit::{SeededRng, Value};

/// The number of keys in use at a time. The workload regularly moves on to a new set of keys, called a generation, so
/// that lists stay short.
const KEYS: u64 = 6;

/// The operations of a random transaction, on distinct keys of `generation`. Every written value is unique, because it
/// combines `process` (the client's id in the history) with that client's counter `values`.
pub fn random_transaction(
    rng: &mut SeededRng,
    workload: Workload,
    generation: u64,
    process: u64,
    values: &mut u64,
) -> Vec<MicroOp> {
    let mut keys: Vec<u64> = (0..KEYS).map(|key| generation * KEYS + key).collect();
    for index in (1..keys.len()).rev() {
        keys.swap(index, rng.below(index + 1));
    }
    keys.truncate(1 + rng.below(4));
    let writes = rng.one_in(2);
    let op = |key| {
        *values += 1;
        let value = process << 32 | *values;
        match workload {
            Workload::ListAppend if rng.one_in(2) => MicroOp::Append(key, value),
            Workload::ListAppend => MicroOp::ReadList(key, Vec::new()),
            Workload::RwRegister if writes => MicroOp::Write(key, value),
            Workload::RwRegister => MicroOp::Read(key, None),
        }
    };
    keys.into_iter().map(op).collect()
}

/// The command for one operation.
pub fn command(op: &MicroOp) -> String {
    match op {
        MicroOp::Append(key, value) => format!("RPUSH list:{key} {value}"),
        MicroOp::ReadList(key, _) => format!("LRANGE list:{key} 0 -1"),
        MicroOp::Write(key, value) => format!("SET text:{key} {value}"),
        MicroOp::Read(key, _) => format!("GET text:{key}"),
    }
}

/// One `MSET` or `MGET` for all operations, which must be all string writes or all string reads.
pub fn multi_key_command(ops: &[MicroOp]) -> String {
    let name = match ops[0] {
        MicroOp::Write(..) => "MSET",
        _ => "MGET",
    };
    let words = ops.iter().map(|op| match op {
        MicroOp::Write(key, value) => format!(" text:{key} {value}"),
        MicroOp::Read(key, _) => format!(" text:{key}"),
        other => unreachable!("{other:?} among string operations"),
    });
    words.fold(name.to_string(), |all, one| all + &one)
}

/// Fills in an operation's result from its reply.
pub fn with_result(op: &MicroOp, reply: &Value) -> MicroOp {
    match op {
        MicroOp::ReadList(key, _) => {
            MicroOp::ReadList(*key, reply.elements().iter().map(parse_number).collect())
        }
        MicroOp::Read(key, _) if *reply == Value::Nil => MicroOp::Read(*key, None),
        MicroOp::Read(key, _) => MicroOp::Read(*key, Some(parse_number(reply))),
        op => op.clone(),
    }
}

/// Fills in the results of all operations. The reply is an array, except for `MSET`.
pub fn with_results(ops: &[MicroOp], reply: &Value) -> Vec<MicroOp> {
    match reply {
        Value::Array(replies) => {
            assert_eq!(replies.len(), ops.len(), "{ops:?}: {replies:?}");
            let both = ops.iter().zip(replies);
            both.map(|(op, reply)| with_result(op, reply)).collect()
        }
        _ => ops.to_vec(),
    }
}

fn parse_number(value: &Value) -> u64 {
    value.text().parse().expect("a number that we wrote")
}

/// Records a history in real-time order: an invocation before its request is sent, a completion after its reply
/// arrives.
#[derive(Default)]
pub struct Recorder(Mutex<Vec<Event>>);

impl Recorder {
    pub fn record(&self, process: u64, kind: EventKind, ops: &[MicroOp]) {
        self.0.lock().unwrap().push(Event {
            process,
            kind,
            ops: ops.to_vec(),
        });
    }

    pub fn transaction_count(&self) -> u64 {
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
