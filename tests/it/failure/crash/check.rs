//! Reads all data back after a crash, and finds for each writer (a test connection) which of its in-flight steps took
//! effect. A step is one command or one transaction.

use std::collections::BTreeMap;
use std::time::Duration;

use super::commands::Step;
use super::model::{Bytes, Content, Deadline, KeyState, Model, TimeWindow};
use super::writer::{Writer, format_bytes, now_ms};
use crate::kit::{Connection, Value, encode, ok};

/// How long to wait for active expiry, which runs about ten times a second, to remove the expired keys.
const EXPIRY_TIMEOUT_MS: u64 = 10_000;

/// The contents of a database.
type Dataset = BTreeMap<Bytes, KeyState>;

/// Reads all keys of a database.
///
/// # Errors
/// On a connection failure or an unexpected reply.
pub fn read_database(connection: &mut Connection, database: usize) -> Result<Dataset, String> {
    let broken = |error: std::io::Error| format!("reading back: {error}");
    let selected = connection.run(&format!("SELECT {database}"));
    if selected != ok() {
        return Err(format!("SELECT {database}: {selected:?}"));
    }
    let keys = connection.run("KEYS *");
    let keys: Vec<Bytes> = keys
        .elements()
        .iter()
        .map(|key| key.bytes().into())
        .collect();
    let mut request = Vec::new();
    for key in &keys {
        encode(&[b"TYPE".as_slice(), key], &mut request);
        encode(&[b"PEXPIRETIME".as_slice(), key], &mut request);
    }
    connection.send(&request).map_err(broken)?;
    let mut kinds = Vec::new();
    for _ in &keys {
        kinds.push((
            connection.reply().map_err(broken)?,
            connection.reply().map_err(broken)?,
        ));
    }
    let mut dataset = Dataset::new();
    for (key, (kind, deadline)) in keys.into_iter().zip(kinds) {
        let Value::Simple(kind) = kind else {
            return Err(format!("TYPE: {kind:?}"));
        };
        let content = read_content(connection, &key, &kind).map_err(broken)?;
        let deadline = match deadline {
            Value::Int(-1) => Deadline::Never,
            Value::Int(at_ms) => Deadline::At(at_ms as u64),
            other => return Err(format!("PEXPIRETIME: {other:?}")),
        };
        dataset.insert(key, KeyState { content, deadline });
    }
    Ok(dataset)
}

fn read_content(connection: &mut Connection, key: &[u8], kind: &str) -> std::io::Result<Content> {
    let mut call = |words: &[&str]| {
        let words = words.iter().map(|word| match *word {
            "KEY" => key,
            word => word.as_bytes(),
        });
        connection.call(&words.collect::<Vec<_>>())
    };
    let bytes = |value: &Value| value.bytes().to_vec();
    let score = |value: &Value| String::from_utf8_lossy(value.bytes()).parse().unwrap_or(0);
    Ok(match kind {
        "string" => Content::String(call(&["GET", "KEY"])?.bytes().into()),
        "list" => {
            let items = call(&["LRANGE", "KEY", "0", "-1"])?;
            Content::List(items.elements().iter().map(bytes).collect())
        }
        "set" => Content::Set(
            call(&["SMEMBERS", "KEY"])?
                .elements()
                .iter()
                .map(bytes)
                .collect(),
        ),
        "hash" => {
            let fields = call(&["HGETALL", "KEY"])?;
            let pairs = fields.elements().chunks(2);
            Content::Hash(
                pairs
                    .map(|pair| (bytes(&pair[0]), bytes(&pair[1])))
                    .collect(),
            )
        }
        _ => {
            let members = call(&["ZRANGE", "KEY", "0", "-1", "WITHSCORES"])?;
            let pairs = members.elements().chunks(2);
            Content::SortedSet(
                pairs
                    .map(|pair| (bytes(&pair[0]), score(&pair[1])))
                    .collect(),
            )
        }
    })
}

/// Waits until expired keys are removed from the selected database, leaving `remaining` keys.
///
/// # Errors
/// On a timeout.
pub fn wait_for_expiry(connection: &mut Connection, remaining: usize) -> Result<(), String> {
    let started_ms = now_ms();
    loop {
        match connection.run("DBSIZE") {
            Value::Int(count) if count as usize == remaining => return Ok(()),
            other if now_ms() - started_ms > EXPIRY_TIMEOUT_MS => {
                return Err(format!(
                    "expected {remaining} keys, but DBSIZE stays at {other:?}"
                ));
            }
            _ => std::thread::sleep(Duration::from_millis(10)),
        }
    }
}

/// Compares a database with the models of all its writers, and updates each model to the actual state.
///
/// # Errors
/// A description of the missing, extra or different keys of the first writer whose model does not match.
pub fn compare_with_models(dataset: &Dataset, writers: &mut [&mut Writer]) -> Result<(), String> {
    let names: Vec<Bytes> = writers.iter().map(|writer| key_prefix(writer)).collect();
    let mut ticks = 0;
    for writer in writers.iter_mut() {
        let found = writer_subset(dataset, &key_prefix(writer));
        reconcile_in_flight_steps(writer, &found)?;
        ticks += counter_value(
            &writer.model.keys,
            &[&key_prefix(writer)[..], b"ticks"].concat(),
        );
    }
    for key in dataset.keys() {
        let owned = names.iter().any(|name| key.starts_with(name));
        if !owned && !key.starts_with(b"shared:") {
            return Err(format!("no writer wrote the key {}", format_bytes(key)));
        }
    }
    let shared = counter_value(dataset, b"shared:ticks");
    match shared == ticks {
        true => Ok(()),
        false => Err(format!(
            "a transaction was not atomic: the shared counter is {shared}, but the writers' counters sum to {ticks}"
        )),
    }
}

fn key_prefix(writer: &Writer) -> Bytes {
    format!("{}:", writer.name).into_bytes()
}

fn counter_value(keys: &Dataset, key: &[u8]) -> i64 {
    match keys.get(key).map(|entry| &entry.content) {
        Some(Content::String(text)) => String::from_utf8_lossy(text).parse().unwrap_or(-1),
        _ => 0,
    }
}

/// The part of `dataset` that belongs to the writer with key prefix `prefix`: its own keys, and its members of the
/// shared collections.
fn writer_subset(dataset: &Dataset, prefix: &[u8]) -> Dataset {
    let mut part = Dataset::new();
    for (key, entry) in dataset {
        let mut entry = entry.clone();
        if key.starts_with(b"shared:") {
            let is_own = |member: &Bytes| member.starts_with(prefix);
            let remaining = match &mut entry.content {
                Content::Set(members) => {
                    members.retain(is_own);
                    members.len()
                }
                Content::Hash(fields) => {
                    fields.retain(|field, _| is_own(field));
                    fields.len()
                }
                Content::SortedSet(members) => {
                    members.retain(|member, _| is_own(member));
                    members.len()
                }
                Content::String(_) | Content::List(_) => 0,
            };
            if remaining == 0 {
                continue;
            }
        } else if !key.starts_with(prefix) {
            continue;
        }
        part.insert(key.clone(), entry);
    }
    part
}

/// Finds the prefix of the writer's in-flight steps that results in the state `found`, and updates its model to match.
fn reconcile_in_flight_steps(writer: &mut Writer, found: &Dataset) -> Result<(), String> {
    let steps = std::mem::take(&mut writer.in_flight);
    let window = TimeWindow {
        from_ms: writer.sent_ms,
        to_ms: now_ms(),
    };
    match find_matching_prefix(&writer.model, &steps, found, window) {
        Some(model) => {
            writer.model = model;
            // Adopt the actual expiry times, where the model knew only bounds.
            writer.model.keys.clone_from(found);
            Ok(())
        }
        None => {
            let mut model = writer.model.clone();
            model.remove_expired(now_ms());
            Err(format!(
                "{}: with {} steps acknowledged and {} unanswered, no prefix of these explains \
                 what was found. Differences from the acknowledged state: {}",
                writer.name,
                writer.acknowledged_steps,
                steps.len(),
                describe_differences(&model.keys, found)
            ))
        }
    }
}

/// The model after the shortest prefix of `steps` that results in the state `found`, if there is such a prefix. The
/// elements of its last pops may have been returned.
fn find_matching_prefix(
    model: &Model,
    steps: &[Step],
    found: &Dataset,
    window: TimeWindow,
) -> Option<Model> {
    let mut model = model.clone();
    for index in 0..=steps.len() {
        if let Some(model) = model.after_restart().find(|one| model_matches(one, found)) {
            return Some(model);
        }
        let step = steps.get(index)?;
        if !step.is_transaction {
            model.keep_popped_element(&step.commands[0]);
        }
        for command in &step.commands {
            let replies = model.possible_replies(command);
            if replies.len() > 1 {
                // A pipeline has at most one command with a random result (`SPOP`). Try each possible result, followed
                // by the rest of this step and all later steps.
                return replies.iter().find_map(|reply| {
                    find_prefix_with_reply(
                        &model,
                        &steps[index..],
                        command,
                        reply.as_ref()?,
                        found,
                        window,
                    )
                });
            }
            model.apply_in_flight(command, replies[0].as_ref(), window);
        }
    }
    None
}

/// Like [`find_matching_prefix`], assuming that `random_command` in the first step returned `reply`.
fn find_prefix_with_reply(
    model: &Model,
    steps: &[Step],
    random_command: &[Bytes],
    reply: &Value,
    found: &Dataset,
    window: TimeWindow,
) -> Option<Model> {
    let (step, rest) = steps.split_first()?;
    let mut model = model.clone();
    // The step's earlier commands were already applied to the model.
    let from = step
        .commands
        .iter()
        .position(|command| command == random_command)?;
    model.apply_in_flight(random_command, Some(reply), window);
    for command in &step.commands[from + 1..] {
        model.apply_in_flight(command, None, window);
    }
    find_matching_prefix(&model, rest, found, window)
}

fn model_matches(model: &Model, found: &Dataset) -> bool {
    let mut model = model.clone();
    model.remove_expired(now_ms());
    model.keys.len() == found.len()
        && model.keys.iter().all(|(key, entry)| {
            found
                .get(key)
                .is_some_and(|other| key_states_match(entry, other))
        })
}

fn key_states_match(entry: &KeyState, found: &KeyState) -> bool {
    let deadline = match found.deadline {
        Deadline::At(at_ms) => entry.deadline.is_consistent_with(at_ms),
        _ => entry.deadline == Deadline::Never,
    };
    deadline && entry.content == found.content
}

fn describe_differences(model: &Dataset, found: &Dataset) -> String {
    let mut lines = Vec::new();
    for (key, entry) in model {
        match found.get(key) {
            None => lines.push(format!("{} is missing", format_bytes(key))),
            Some(other) if !key_states_match(entry, other) => {
                lines.push(format!(
                    "{}: {} became {}",
                    format_bytes(key),
                    format_truncated(entry),
                    format_truncated(other)
                ));
            }
            Some(_) => {}
        }
    }
    let extra = found.keys().filter(|key| !model.contains_key(*key));
    lines.extend(extra.map(|key| format!("{} is unexpected", format_bytes(key))));
    lines.truncate(20);
    lines.join("; ")
}

fn format_truncated(entry: &KeyState) -> String {
    let text = format!("{entry:?}");
    let end = text
        .char_indices()
        .nth(300)
        .map_or(text.len(), |(index, _)| index);
    text[..end].to_string()
}
