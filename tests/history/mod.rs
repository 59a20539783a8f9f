//! Transaction histories for the `adya` isolation checker, shared by the integration tests (`it`) and the simulation
//! (`sim`).

use std::time::Duration;

use adya::{History, Opts, Report, Workload};

/// One operation of a transaction: its key, and the value written or read.
#[derive(Clone, Debug, PartialEq)]
pub enum MicroOp {
    Append(u64, u64),
    Write(u64, u64),
    ReadList(u64, Vec<u64>),
    Read(u64, Option<u64>),
}

/// The start or the outcome of a transaction, named as in Jepsen histories.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum EventKind {
    Invoke,
    Ok,
    Fail,
    /// The outcome is unknown (Jepsen's `:info`).
    Info,
}

#[derive(Clone, Debug)]
pub struct Event {
    pub process: u64,
    pub kind: EventKind,
    pub ops: Vec<MicroOp>,
}

/// Formats a history for adya, with one JSON line per event.
pub fn to_json_lines(events: &[Event]) -> String {
    let part = |part: &MicroOp, kind: EventKind| match part {
        MicroOp::Append(key, value) => format!("[\"append\",{key},{value}]"),
        MicroOp::Write(key, value) => format!("[\"w\",{key},{value}]"),
        MicroOp::ReadList(key, _) | MicroOp::Read(key, _) if kind != EventKind::Ok => {
            format!("[\"r\",{key},null]")
        }
        MicroOp::ReadList(key, values) => format!("[\"r\",{key},{values:?}]"),
        MicroOp::Read(key, None) => format!("[\"r\",{key},null]"),
        MicroOp::Read(key, Some(value)) => format!("[\"r\",{key},{value}]"),
    };
    let line = |(index, event): (usize, &Event)| {
        let parts = event.ops.iter().map(|one| part(one, event.kind));
        let parts: Vec<String> = parts.collect();
        let kind = format!("{:?}", event.kind).to_lowercase();
        format!(
            "{{\"type\":\"{kind}\",\"f\":\"txn\",\"process\":{},\"index\":{index},\"value\":[{}]}}\n",
            event.process,
            parts.join(",")
        )
    };
    events.iter().enumerate().map(line).collect()
}

pub fn check(events: &[Event], workload: Workload) -> Report {
    let history = History::from_json(&to_json_lines(events)).expect("the generated history parses");
    let options = Opts {
        timeout: Duration::from_secs(20),
        // The checker may assume that every key is linearizable, because separate single-key checks verify that.
        linearizable_keys: true,
        wfr_keys: false,
        ..Opts::default()
    };
    adya::check(&history, workload, &options)
}
