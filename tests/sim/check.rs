//! The checkers.

use std::collections::BTreeMap;
use std::time::Duration;

use adya::{Valid, Workload};
use porcupine_rs::{CheckResult, Model, Operation, check_operations_timeout};

use crate::history::{Event, Kind, check, lines};
use crate::pipelines;
use crate::record::{Act, Given, History, Popped, Single};

/// One key: a text, or a queue as the text of its elements.
#[derive(Clone, Debug)]
struct Key;

impl Model for Key {
    type State = Option<String>;
    type Op = Act;
    type Metadata = ();

    fn init() -> Self::State {
        None
    }

    fn step(state: &Self::State, act: &Act) -> (bool, Self::State) {
        match act {
            Act::Set(value) => (true, Some(value.clone())),
            Act::Append(value, length) => {
                let after = state.clone().unwrap_or_default() + value;
                let fits = length.is_none_or(|length| length == after.len() as i64);
                (fits, Some(after))
            }
            Act::Get(value) => (value == state, state.clone()),
            Act::Pop(popped) => {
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
fn likely_history(singles: &[&Single]) -> Vec<Single> {
    let shows = |one: &Single, value: &str| match &one.act {
        Act::Get(Some(text)) | Act::Pop(Popped::One(text)) => {
            let mut shown = text.split_inclusive(';');
            shown.any(|part| value.split_inclusive(';').any(|own| own == part))
        }
        _ => false,
    };
    let narrowed = |one: &&Single| match &one.act {
        Act::Set(value) | Act::Append(value, _) if one.ended == u64::MAX => {
            let showing = singles.iter().filter(|other| shows(other, value));
            let ended = showing.map(|other| other.ended).min()?.max(one.begun);
            Some(Single {
                ended,
                ..(*one).clone()
            })
        }
        _ => Some((*one).clone()),
    };
    singles.iter().filter_map(narrowed).collect()
}

fn key_is_linearizable(key: u64, singles: &[&Single]) -> Result<(), String> {
    let operation = |one: &&Single| Operation::<Key> {
        client_id: Some(one.client as u32),
        call_time: one.begun as i64,
        return_time: one.ended.min(i64::MAX as u64) as i64,
        op: one.act.clone(),
        metadata: None,
    };
    let likely = likely_history(singles);
    let history: Vec<_> = likely.iter().map(|one| operation(&one)).collect();
    if check_operations_timeout(&history, Duration::from_secs(10)) == CheckResult::Ok {
        return Ok(());
    }
    let history: Vec<_> = singles.iter().map(operation).collect();
    match check_operations_timeout(&history, Duration::from_secs(300)) {
        CheckResult::Ok => Ok(()),
        CheckResult::Illegal => {
            let mut lines: Vec<&&Single> = singles.iter().collect();
            lines.sort_by_key(|one| one.begun);
            let lines = lines.iter().map(|one| {
                format!(
                    "{:>12} {:>12} client {} {:?}",
                    one.begun / 1000,
                    if one.ended == u64::MAX {
                        0
                    } else {
                        one.ended / 1000
                    },
                    one.client,
                    one.act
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

/// Whether every key is linearizable.
pub fn singles(singles: &[Single]) -> Result<(), String> {
    let mut keys: BTreeMap<u64, Vec<&Single>> = BTreeMap::new();
    for one in singles {
        // A read that brought nothing says nothing.
        if one.ended != u64::MAX || !matches!(one.act, Act::Get(_)) {
            keys.entry(one.key).or_default().push(one);
        }
    }
    for (key, singles) in keys {
        // A read can take effect together with an equal one that lies within it. Each such read would double the search.
        let is_implied = |read: &Single| {
            let is_within = |one: &Single| read.begun < one.begun && one.ended < read.ended;
            matches!(read.act, Act::Get(_))
                && singles
                    .iter()
                    .any(|one| is_within(one) && one.act == read.act)
        };
        let needed: Vec<&Single> = singles
            .iter()
            .copied()
            .filter(|one| !is_implied(one))
            .collect();
        key_is_linearizable(key, &needed)?;
    }
    Ok(())
}

fn serializable(events: &[Event], workload: Workload) -> Result<(), String> {
    let report = check(events, workload);
    match report.valid {
        Valid::True => Ok(()),
        // Nothing was done at all.
        Valid::Unknown if events.iter().all(|one| one.kind != Kind::Ok) => Ok(()),
        _ => Err(format!(
            "not strictly serializable: {:?} {:?}\n{}",
            report.anomaly_types,
            report.anomalies,
            lines(events)
        )),
    }
}

/// Whether each entry of a stream went to one consumer of its group, and none came back that was acknowledged.
pub fn given(given: &[Given]) -> Result<(), String> {
    let mut owners: BTreeMap<(u64, &str), u64> = BTreeMap::new();
    for one in given {
        let owner = *owners.entry((one.key, &one.id)).or_insert(one.client);
        if owner != one.client || one.is_back {
            return Err(format!(
                "a group gave an entry twice: {one:?}, first to {owner}"
            ));
        }
    }
    Ok(())
}

/// The part of [`all`] that is quick even where a run has ended with requests in flight.
pub fn piped(history: &History) -> Result<(), String> {
    pipelines::check(&history.piped.borrow(), &history.piped_texts.borrow())
}

/// Whether all that was recorded fits one order of events in real time.
pub fn all(history: &History) -> Result<(), String> {
    piped(history)?;
    singles(&history.singles.borrow())?;
    singles(&history.queues.borrow()).map_err(|why| format!("a queue: {why}"))?;
    given(&history.given.borrow())?;
    serializable(&history.lists.borrow(), Workload::ListAppend)?;
    serializable(&history.texts.borrow(), Workload::RwRegister)
}
