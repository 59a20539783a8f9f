//! Checks recorded histories for linearizability and strict serializability.

use std::collections::BTreeMap;
use std::time::Duration;

use adya::{Valid, Workload};
use porcupine_rs::{CheckResult, Model, Operation, check_operations_timeout};

use crate::history::{Event, EventKind, check, to_json_lines};
use crate::record::{History, KeyOp, KeyRequest, PopResult, StreamDelivery};
use crate::{pipelines, queues};

/// The sequential specification of one key, for the linearizability checker. The state is a string; for a queue, it is
/// the concatenation of the elements, each of which ends in `;`.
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
                    PopResult::Unknown => (true, rest),
                    PopResult::Nothing => (first.is_empty(), None),
                    PopResult::Element(element) => (element == first, rest),
                }
            }
        }
    }
}

/// Builds a stricter history that is much faster to check: a write with an unknown outcome is taken to have completed
/// by the first reply that observes its value, and is dropped if no reply does. If this history is linearizable, so is
/// the original.
fn stricter_history(ops: &[&KeyRequest]) -> Vec<KeyRequest> {
    let shows = |request: &KeyRequest, value: &str| match &request.op {
        KeyOp::Get(Some(text)) | KeyOp::Pop(PopResult::Element(text)) => {
            let mut shown = text.split_inclusive(';');
            shown.any(|part| value.split_inclusive(';').any(|own| own == part))
        }
        _ => false,
    };
    let narrowed = |request: &&KeyRequest| match &request.op {
        KeyOp::Set(value) | KeyOp::Append(value, _) if request.ended_ns == u64::MAX => {
            let showing = ops.iter().filter(|other| shows(other, value));
            let ended_ns = showing
                .map(|other| other.ended_ns)
                .min()?
                .max(request.started_ns);
            Some(KeyRequest {
                ended_ns,
                ..(*request).clone()
            })
        }
        _ => Some((*request).clone()),
    };
    ops.iter().filter_map(narrowed).collect()
}

fn check_key_linearizable(key: u64, ops: &[&KeyRequest]) -> Result<(), String> {
    let operation = |request: &&KeyRequest| Operation::<KeyModel> {
        client_id: Some(request.client as u32),
        call_time: request.started_ns as i64,
        return_time: request.ended_ns.min(i64::MAX as u64) as i64,
        op: request.op.clone(),
        metadata: None,
    };
    let likely = stricter_history(ops);
    let history: Vec<_> = likely.iter().map(|request| operation(&request)).collect();
    if check_operations_timeout(&history, Duration::from_secs(10)) == CheckResult::Ok {
        return Ok(());
    }
    let history: Vec<_> = ops.iter().map(operation).collect();
    match check_operations_timeout(&history, Duration::from_secs(300)) {
        CheckResult::Ok => Ok(()),
        CheckResult::Illegal => {
            let mut lines: Vec<&&KeyRequest> = ops.iter().collect();
            lines.sort_by_key(|request| request.started_ns);
            let lines = lines.iter().map(|request| {
                format!(
                    "{:>12} {:>12} client {} {:?}",
                    request.started_ns / 1000,
                    if request.ended_ns == u64::MAX {
                        0
                    } else {
                        request.ended_ns / 1000
                    },
                    request.client,
                    request.op
                )
            });
            let lines: Vec<String> = lines.collect();
            Err(format!(
                "key {key} is not linearizable:\n{}",
                lines.join("\n")
            ))
        }
        CheckResult::Unknown => Err(format!("key {key}: the linearizability check timed out")),
    }
}

/// Checks that every key is linearizable.
pub fn check_linearizable_keys(ops: &[KeyRequest]) -> Result<(), String> {
    let mut keys: BTreeMap<u64, Vec<&KeyRequest>> = BTreeMap::new();
    for request in ops {
        // A read without a reply constrains nothing.
        if request.ended_ns != u64::MAX || !matches!(request.op, KeyOp::Get(_)) {
            keys.entry(request.key).or_default().push(request);
        }
    }
    for (key, ops) in keys {
        // Drop a read if another read with the same result lies within its time interval: both can linearize at the
        // same point, and each extra read would double the search space.
        let is_implied = |read: &KeyRequest| {
            let is_within = |request: &KeyRequest| {
                read.started_ns < request.started_ns && request.ended_ns < read.ended_ns
            };
            matches!(read.op, KeyOp::Get(_))
                && ops
                    .iter()
                    .any(|request| is_within(request) && request.op == read.op)
        };
        let needed: Vec<&KeyRequest> = ops
            .iter()
            .copied()
            .filter(|request| !is_implied(request))
            .collect();
        check_key_linearizable(key, &needed)?;
    }
    Ok(())
}

fn check_serializable(events: &[Event], workload: Workload) -> Result<(), String> {
    let report = check(events, workload);
    match report.valid {
        Valid::True => Ok(()),
        // No transaction succeeded, so there is nothing to check.
        Valid::Unknown if events.iter().all(|event| event.kind != EventKind::Ok) => Ok(()),
        _ => Err(format!(
            "not strictly serializable: {:?} {:?}\n{}",
            report.anomaly_types,
            report.anomalies,
            to_json_lines(events)
        )),
    }
}

/// Checks that each stream entry went to only one consumer of the consumer group, and was not redelivered after `XACK`.
pub fn check_stream_deliveries(deliveries: &[StreamDelivery]) -> Result<(), String> {
    let mut owners: BTreeMap<(u64, &str), u64> = BTreeMap::new();
    for delivery in deliveries {
        let owner = *owners
            .entry((delivery.key, &delivery.id))
            .or_insert(delivery.client);
        if owner != delivery.client || delivery.was_acked {
            return Err(format!(
                "a consumer group delivered an entry twice: {delivery:?}, first to {owner}"
            ));
        }
    }
    Ok(())
}

/// Checks only the pipelined requests. Unlike [`check_all`], this is fast even if the simulation ended with requests in
/// flight.
pub fn check_pipelined(history: &History) -> Result<(), String> {
    pipelines::check(
        &history.pipelined_ops.borrow(),
        &history.final_pipelined_reads.borrow(),
    )
}

/// Runs every checker on the history.
pub fn check_all(history: &History) -> Result<(), String> {
    check_pipelined(history)?;
    check_linearizable_keys(&history.register_requests.borrow())?;
    let (survivors, mut lost_max) = (history.survivors.borrow(), BTreeMap::new());
    for ((key, process), attempts) in history.interrupted_pops.borrow().iter() {
        let has_survived = process.is_some_and(|process| survivors.contains(&process));
        *lost_max.entry(*key).or_default() += if has_survived { 0 } else { *attempts };
    }
    queues::check(&history.queue_requests.borrow(), &lost_max)
        .map_err(|reason| format!("a queue: {reason}"))?;
    check_stream_deliveries(&history.stream_deliveries.borrow())?;
    check_serializable(&history.list_transactions.borrow(), Workload::ListAppend)?;
    check_serializable(&history.string_transactions.borrow(), Workload::RwRegister)
}
