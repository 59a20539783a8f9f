//! The model, for the `porcupine` linearizability checker, of one key that is used as a register, a counter and a lock.

use std::collections::HashMap;
use std::time::Duration;

use porcupine_rs::{CheckResult, Model, Operation, check_operations_timeout};

use crate::kit::{SeededRng, Value};

/// An operation on a key, with its result if known.
#[derive(Clone, Debug, PartialEq)]
pub enum KeyOp {
    Set(i64),
    Get(Option<i64>),
    Incr(Option<i64>),
    /// `DEL`, with whether the key existed.
    Del(Option<bool>),
    /// `SETNX`, with the value and whether it was set.
    SetNx(i64, Option<bool>),
}

/// The sequential specification of one key.
#[derive(Clone, Debug)]
pub struct KeyModel;

/// Identifies a key by its generation and its number within that generation. A workload may periodically move on to a
/// new generation of keys, to keep each key's history short.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct KeyId(pub u64, pub usize);

impl Model for KeyModel {
    type State = Option<i64>;
    type Op = KeyOp;
    type Metadata = KeyId;

    fn partition_operations(history: &[Operation<Self>]) -> Vec<Vec<Operation<Self>>> {
        let mut by_key: HashMap<KeyId, Vec<Operation<Self>>> = HashMap::new();
        for operation in history {
            by_key
                .entry(key_id(operation))
                .or_default()
                .push(operation.clone());
        }
        by_key.into_values().collect()
    }

    fn init() -> Self::State {
        None
    }

    fn step(state: &Self::State, op: &KeyOp) -> (bool, Self::State) {
        let agrees = |known: Option<bool>, is: bool| known.is_none_or(|known| known == is);
        match op {
            KeyOp::Set(value) => (true, Some(*value)),
            KeyOp::Get(value) => (value == state, *state),
            KeyOp::Incr(result) => {
                let next = state.unwrap_or(0) + 1;
                (result.is_none_or(|result| result == next), Some(next))
            }
            KeyOp::Del(existed) => (agrees(*existed, state.is_some()), None),
            KeyOp::SetNx(value, set) => (agrees(*set, state.is_none()), state.or(Some(*value))),
        }
    }
}

fn key_id(operation: &Operation<KeyModel>) -> KeyId {
    operation.metadata.expect("every operation has a key")
}

/// Returns a random command line and the matching operation, whose result is not filled in yet. `value` must be unique,
/// and far enough from all other values that `INCR` on one of those never reaches it.
pub fn random_op(rng: &mut SeededRng, name: KeyId, value: i64) -> (String, KeyOp) {
    let key = format!("register:{}:{}", name.0, name.1);
    match rng.below(10) {
        0..=2 => (format!("SET {key} {value}"), KeyOp::Set(value)),
        3..=4 => (format!("INCR {key}"), KeyOp::Incr(None)),
        5 if rng.one_in(3) => (format!("DEL {key}"), KeyOp::Del(None)),
        5 => (format!("SETNX {key} {value}"), KeyOp::SetNx(value, None)),
        _ => (format!("GET {key}"), KeyOp::Get(None)),
    }
}

/// Fills in the operation's result from the reply.
pub fn with_result(invoked: &KeyOp, reply: &Value) -> KeyOp {
    match (invoked, reply) {
        (KeyOp::Set(value), Value::Simple(_)) => KeyOp::Set(*value),
        (KeyOp::Incr(_), Value::Int(result)) => KeyOp::Incr(Some(*result)),
        (KeyOp::Del(_), Value::Int(count)) => KeyOp::Del(Some(*count == 1)),
        (KeyOp::SetNx(value, _), Value::Int(count)) => KeyOp::SetNx(*value, Some(*count == 1)),
        (KeyOp::Get(_), Value::Nil) => KeyOp::Get(None),
        (KeyOp::Get(_), Value::Bulk(_)) => {
            let number = reply.text().parse();
            KeyOp::Get(Some(number.expect("a number that was written")))
        }
        (invoked, other) => panic!("{invoked:?}: {other:?}"),
    }
}

/// Runs the linearizability checker on `history`, with a timeout.
pub fn check(history: &[Operation<KeyModel>]) -> CheckResult {
    check_operations_timeout(history, Duration::from_secs(60))
}

/// Checks that every key was linearizable.
pub fn expect_linearizable(history: &[Operation<KeyModel>]) {
    if check(history) == CheckResult::Ok {
        return;
    }
    let mut wrong = KeyModel::partition_operations(history);
    wrong.retain(|of_key| check(of_key) != CheckResult::Ok);
    for of_key in &mut wrong {
        of_key.sort_by_key(|operation| operation.call_time);
        for operation in of_key {
            eprintln!(
                "{:?} {:?} {}..{} {:?}",
                operation.metadata,
                operation.client_id,
                operation.call_time,
                operation.return_time,
                operation.op
            );
        }
    }
    panic!("not linearizable");
}

/// Returns a copy of the history with a stale read injected: a `GET` that returns a value that was overwritten before
/// the `GET` was invoked.
pub fn with_a_stale_read(history: &[Operation<KeyModel>]) -> Vec<Operation<KeyModel>> {
    let mut history = history.to_vec();
    let set = |operation: &Operation<KeyModel>| match operation.op {
        KeyOp::Set(value) => Some((
            key_id(operation),
            operation.call_time,
            operation.return_time,
            value,
        )),
        _ => None,
    };
    let sets: Vec<(KeyId, i64, i64, i64)> = history.iter().filter_map(set).collect();
    for index in (0..history.len()).rev() {
        let (name, invoked) = (key_id(&history[index]), history[index].call_time);
        if !matches!(history[index].op, KeyOp::Get(Some(_))) {
            continue;
        }
        let of_key = || sets.iter().filter(|set| set.0 == name);
        let newer = of_key().filter(|set| set.2 < invoked);
        let Some(newer) = newer.max_by_key(|set| set.1) else {
            continue;
        };
        if let Some(older) = of_key().find(|set| set.2 < newer.1) {
            history[index].op = KeyOp::Get(Some(older.3));
            return history;
        }
    }
    panic!("no read after two writes of its key");
}
