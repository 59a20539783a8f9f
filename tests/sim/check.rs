//! Checks recorded histories for linearizability and strict serializability.

use std::collections::BTreeMap;
use std::time::Duration;

use adya::{Valid, Workload};
use porcupine_rs::{CheckResult, Model, Operation, check_operations_timeout};

use crate::history::{Event, Kind, check, to_json_lines};
use crate::pipelines;
use crate::record::{History, KeyOp, KeyRequest, Popped, StreamDelivery};

/// The model of one key: a string, or a queue represented by its concatenated elements.
#[derive(Clone, Debug)]
struct KeyModel;

impl Model for KeyModel {
    type State = Option<String>;
    type Op = KeyOp;
    type Metadata = ();

    fn init() -> Self::State {
        None
    }

    fn step(state: &Self::State, op: &KeyOp) -> (bool, Self::State) {
        match op {
            KeyOp::Set(value) => (true, Some(value.clone())),
            KeyOp::Append(value, length) => {
                let after = state.clone().unwrap_or_default() + value;
                let is_legal = length.is_none_or(|length| length == after.len() as i64);
                (is_legal, Some(after))
            }
            KeyOp::Get(value) => (value == state, state.clone()),
            KeyOp::Pop(popped) => {
                let text = state.as_deref().unwrap_or_default();
                let (first, rest) = text.split_at(text.find(';').map_or(0, |end| end + 1));
                let rest = Some(rest.to_string()).filter(|rest| !rest.is_empty());
                match popped {
                    Popped::Unknown => (true, rest),
                    Popped::Nothing => (first.is_empty(), None),
                    Popped::One(one) => (one == first, rest),
                }
            }
        }
    }
}

/// A stricter history that is much faster to decide: an uncertain write ends with the first reply that shows it, and
/// is left out if none does.
fn likely_history(ops: &[&KeyRequest]) -> Vec<KeyRequest> {
    let shows = |one: &KeyRequest, value: &str| match &one.op {
        KeyOp::Get(Some(text)) | KeyOp::Pop(Popped::One(text)) => {
            let mut shown = text.split_inclusive(';');
            shown.any(|part| value.split_inclusive(';').any(|own| own == part))
        }
        _ => false,
    };
    let narrowed = |one: &&KeyRequest| match &one.op {
        KeyOp::Set(value) | KeyOp::Append(value, _) if one.ended == u64::MAX => {
            let showing = ops.iter().filter(|other| shows(other, value));
            let ended = showing.map(|other| other.ended).min()?.max(one.started);
            Some(KeyRequest {
                ended,
                ..(*one).clone()
            })
        }
        _ => Some((*one).clone()),
    };
    ops.iter().filter_map(narrowed).collect()
}

fn key_is_linearizable(key: u64, ops: &[&KeyRequest]) -> Result<(), String> {
    let operation = |one: &&KeyRequest| Operation::<KeyModel> {
        client_id: Some(one.client as u32),
        call_time: one.started as i64,
        return_time: one.ended.min(i64::MAX as u64) as i64,
        op: one.op.clone(),
        metadata: None,
    };
    let likely = likely_history(ops);
    let history: Vec<_> = likely.iter().map(|one| operation(&one)).collect();
    if check_operations_timeout(&history, Duration::from_secs(10)) == CheckResult::Ok {
        return Ok(());
    }
    let history: Vec<_> = ops.iter().map(operation).collect();
    match check_operations_timeout(&history, Duration::from_secs(300)) {
        CheckResult::Ok => Ok(()),
        CheckResult::Illegal => {
            let mut lines: Vec<&&KeyRequest> = ops.iter().collect();
            lines.sort_by_key(|one| one.started);
            let lines = lines.iter().map(|one| {
                format!(
                    "{:>12} {:>12} client {} {:?}",
                    one.started / 1000,
                    if one.ended == u64::MAX {
                        0
                    } else {
                        one.ended / 1000
                    },
                    one.client,
                    one.op
                )
            });
            let lines: Vec<String> = lines.collect();
            Err(format!(
                "key {key} is not linearizable:\n{}",
                lines.join("\n")
            ))
        }
        CheckResult::Unknown => Err(format!("key {key}: not decided in time")),
    }
}

/// Checks that every key is linearizable.
pub fn single_keys(ops: &[KeyRequest]) -> Result<(), String> {
    let mut keys: BTreeMap<u64, Vec<&KeyRequest>> = BTreeMap::new();
    for one in ops {
        // A read without a reply constrains nothing.
        if one.ended != u64::MAX || !matches!(one.op, KeyOp::Get(_)) {
            keys.entry(one.key).or_default().push(one);
        }
    }
    for (key, ops) in keys {
        // A read can take effect together with an equal one that lies within it. Each such read would double the search.
        let is_implied = |read: &KeyRequest| {
            let is_within = |one: &KeyRequest| read.started < one.started && one.ended < read.ended;
            matches!(read.op, KeyOp::Get(_))
                && ops.iter().any(|one| is_within(one) && one.op == read.op)
        };
        let needed: Vec<&KeyRequest> = ops.iter().copied().filter(|one| !is_implied(one)).collect();
        key_is_linearizable(key, &needed)?;
    }
    Ok(())
}

fn serializable(events: &[Event], workload: Workload) -> Result<(), String> {
    let report = check(events, workload);
    match report.valid {
        Valid::True => Ok(()),
        // No transaction succeeded, so there is nothing to check.
        Valid::Unknown if events.iter().all(|one| one.kind != Kind::Ok) => Ok(()),
        _ => Err(format!(
            "not strictly serializable: {:?} {:?}\n{}",
            report.anomaly_types,
            report.anomalies,
            to_json_lines(events)
        )),
    }
}

/// Checks that each stream entry went to one consumer of its group, and was not redelivered after `XACK`.
pub fn stream_deliveries(deliveries: &[StreamDelivery]) -> Result<(), String> {
    let mut owners: BTreeMap<(u64, &str), u64> = BTreeMap::new();
    for one in deliveries {
        let owner = *owners.entry((one.key, &one.id)).or_insert(one.client);
        if owner != one.client || one.was_acked {
            return Err(format!(
                "a group gave an entry twice: {one:?}, first to {owner}"
            ));
        }
    }
    Ok(())
}

/// The part of [`all`] that is quick even where a run has ended with requests in flight.
pub fn pipelined(history: &History) -> Result<(), String> {
    pipelines::check(
        &history.pipelined.borrow(),
        &history.pipelined_values.borrow(),
    )
}

/// Runs every checker on the history.
pub fn all(history: &History) -> Result<(), String> {
    pipelined(history)?;
    single_keys(&history.registers.borrow())?;
    single_keys(&history.queues.borrow()).map_err(|reason| format!("a queue: {reason}"))?;
    stream_deliveries(&history.deliveries.borrow())?;
    serializable(&history.lists.borrow(), Workload::ListAppend)?;
    serializable(&history.strings.borrow(), Workload::RwRegister)
}
