//! A model of one connection's keys: runs Redis commands on plain maps and predicts every reply. For a collection that
//! several connections write, it tracks only the elements that this connection added.

mod collections;
mod pops;
mod strings;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::kit::{Value, bulk, ok};

pub type Bytes = Vec<u8>;

/// A key's value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    String(Bytes),
    List(VecDeque<Bytes>),
    Set(BTreeSet<Bytes>),
    Hash(BTreeMap<Bytes, Bytes>),
    /// Scores are integers here.
    SortedSet(BTreeMap<Bytes, i64>),
}

/// A key's expiry time in Unix milliseconds. After a relative `EXPIRE`, the time is known only within bounds until the
/// node reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deadline {
    Never,
    At(u64),
    Between(u64, u64),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyState {
    pub content: Content,
    pub deadline: Deadline,
}

/// The interval in which the node ran a command, in Unix milliseconds.
#[derive(Debug, Clone, Copy)]
pub struct TimeWindow {
    pub from_ms: u64,
    pub to_ms: u64,
}

/// The predicted reply to a command.
enum ExpectedReply {
    Value(Value),
    /// Any reply is accepted, for example for a key that expires at about this time.
    Anything,
    /// A random member of the set at this key, or nil if the set is empty.
    RandomSetMember(Bytes),
    /// The expiry time of this key.
    KeyDeadline(Bytes),
}

impl From<i64> for ExpectedReply {
    fn from(number: i64) -> Self {
        ExpectedReply::Value(Value::Int(number))
    }
}

impl From<usize> for ExpectedReply {
    fn from(number: usize) -> Self {
        ExpectedReply::Value(Value::Int(number as i64))
    }
}

impl From<bool> for ExpectedReply {
    fn from(yes: bool) -> Self {
        ExpectedReply::Value(Value::Int(yes.into()))
    }
}

impl From<Option<Bytes>> for ExpectedReply {
    fn from(bytes: Option<Bytes>) -> Self {
        ExpectedReply::Value(bytes.map_or(Value::Nil, Value::Bulk))
    }
}

/// The error for a command on a key of another type.
struct WrongType;

type CommandResult = Result<ExpectedReply, WrongType>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Model {
    pub keys: BTreeMap<Bytes, KeyState>,
    /// The pops in flight whose elements a restart may return, oldest first.
    unanswered_pops: Vec<pops::Pop>,
}

impl Model {
    /// Applies a command, and checks the node's `reply`.
    ///
    /// # Errors
    /// If the reply differs from the prediction.
    pub fn apply_and_check_reply(
        &mut self,
        command: &[Bytes],
        reply: &Value,
        window: TimeWindow,
    ) -> Result<(), String> {
        let expected = match self.dispatch(command, window) {
            Ok(expected) => expected,
            Err(WrongType) => ExpectedReply::Value(Value::Error(
                "WRONGTYPE Operation against a key holding the wrong kind of value".into(),
            )),
        };
        match expected {
            ExpectedReply::Value(expected) if expected == *reply => Ok(()),
            ExpectedReply::Value(expected) => {
                Err(format!("{expected:?} was expected, not {reply:?}"))
            }
            ExpectedReply::Anything => Ok(()),
            ExpectedReply::RandomSetMember(key) => self.remove_popped_member(&key, reply),
            ExpectedReply::KeyDeadline(key) => self.check_and_record_deadline(&key, reply),
        }
    }

    /// The possible results of a command with a random result: `SPOP` has one for each member of its set. For a
    /// deterministic command, returns a single `None`.
    pub fn possible_replies(&self, command: &[Bytes]) -> Vec<Option<Value>> {
        if command[0] != b"SPOP" {
            return vec![None];
        }
        match self.keys.get(&command[1]).map(|entry| &entry.content) {
            Some(Content::Set(members)) => {
                members.iter().map(|member| Some(bulk(member))).collect()
            }
            _ => vec![None],
        }
    }

    /// Applies a command whose reply never arrived. `random_reply` is the assumed result of a random command.
    pub fn apply_in_flight(
        &mut self,
        command: &[Bytes],
        random_reply: Option<&Value>,
        window: TimeWindow,
    ) {
        self.drop_purged_pops(command, window);
        // Only the state matters here, not the predicted reply.
        let _ = self.apply_and_check_reply(command, random_reply.unwrap_or(&Value::Nil), window);
    }

    fn dispatch(&mut self, command: &[Bytes], window: TimeWindow) -> CommandResult {
        let name = std::str::from_utf8(&command[0]).unwrap_or_default();
        let args: Vec<&[u8]> = command[1..].iter().map(Vec::as_slice).collect();
        match name {
            "SET" | "GET" | "APPEND" | "SETRANGE" | "GETSET" | "GETDEL" | "MSET" | "MSETNX"
            | "MGET" | "INCRBY" => self.string_command(name, &args),
            "DEL" | "RENAME" | "RENAMENX" | "COPY" | "EXISTS" | "PEXPIREAT" | "EXPIRE"
            | "PERSIST" | "PEXPIRETIME" | "FLUSHDB" => Ok(self.key_command(name, &args, window)),
            _ => self.collection_command(name, &args),
        }
    }

    fn key_command(&mut self, name: &str, args: &[&[u8]], window: TimeWindow) -> ExpectedReply {
        match (name, args) {
            // A short-lived key may or may not have expired.
            ("DEL", [key]) if is_short_lived(key) => {
                self.keys.remove(*key);
                ExpectedReply::Anything
            }
            ("DEL", keys) => {
                let existing = keys.iter().filter(|key| self.keys.remove(**key).is_some());
                existing.count().into()
            }
            ("EXISTS", keys) => {
                let existing = keys.iter().filter(|key| self.keys.contains_key(**key));
                existing.count().into()
            }
            ("RENAME", [from, to]) => match self.keys.remove(*from) {
                None => ExpectedReply::Value(Value::Error("ERR no such key".into())),
                Some(entry) => {
                    self.keys.insert(to.to_vec(), entry);
                    ExpectedReply::Value(ok())
                }
            },
            ("RENAMENX", [from, to]) => {
                if !self.keys.contains_key(*from) {
                    return ExpectedReply::Value(Value::Error("ERR no such key".into()));
                }
                let free = !self.keys.contains_key(*to);
                if free && let Some(entry) = self.keys.remove(*from) {
                    self.keys.insert(to.to_vec(), entry);
                }
                free.into()
            }
            ("COPY", [from, to, replace @ ..]) => {
                let free = !self.keys.contains_key(*to) || !replace.is_empty();
                match self.keys.get(*from).filter(|_| free).cloned() {
                    None => false.into(),
                    Some(entry) => {
                        self.keys.insert(to.to_vec(), entry);
                        true.into()
                    }
                }
            }
            ("PEXPIREAT", [key, at_ms]) => {
                let at_ms = parse_number(at_ms) as u64;
                self.expire(key, Deadline::At(at_ms), at_ms <= window.from_ms)
            }
            ("EXPIRE", [key, seconds]) => {
                let ms = parse_number(seconds) as u64 * 1000;
                // Allow a margin of 5 ms, because the node may read the clock a little earlier than this test does.
                let within = Deadline::Between(window.from_ms + ms - 5, window.to_ms + ms + 5);
                self.expire(key, within, false)
            }
            ("PERSIST", [key]) => match self.keys.get_mut(*key) {
                Some(entry) if entry.deadline != Deadline::Never => {
                    entry.deadline = Deadline::Never;
                    true.into()
                }
                _ => false.into(),
            },
            ("PEXPIRETIME", [key]) => ExpectedReply::KeyDeadline(key.to_vec()),
            ("FLUSHDB", []) => {
                self.keys.clear();
                ExpectedReply::Value(ok())
            }
            _ => unreachable!("{name} with {} arguments", args.len()),
        }
    }

    fn expire(&mut self, key: &[u8], deadline: Deadline, past: bool) -> ExpectedReply {
        let Some(entry) = self.keys.get_mut(key) else {
            return false.into();
        };
        entry.deadline = deadline;
        if past {
            self.keys.remove(key);
        }
        true.into()
    }

    fn remove_popped_member(&mut self, key: &[u8], reply: &Value) -> Result<(), String> {
        let entry = self.keys.get_mut(key).map(|entry| &mut entry.content);
        match (entry, reply) {
            (None, Value::Nil) => Ok(()),
            (Some(Content::Set(members)), Value::Bulk(member)) if members.contains(member) => {
                members.remove(member);
                self.remove_if_empty(key);
                Ok(())
            }
            (entry, reply) => Err(format!("{reply:?} is not a member of {entry:?}")),
        }
    }

    fn check_and_record_deadline(&mut self, key: &[u8], reply: &Value) -> Result<(), String> {
        let deadline = self.keys.get_mut(key).map(|entry| &mut entry.deadline);
        match (deadline, reply) {
            (None, Value::Int(-2)) | (Some(Deadline::Never), Value::Int(-1)) => Ok(()),
            (Some(deadline), Value::Int(at_ms)) if deadline.is_consistent_with(*at_ms as u64) => {
                *deadline = Deadline::At(*at_ms as u64);
                Ok(())
            }
            (deadline, reply) => Err(format!(
                "expected the expiry time {deadline:?}, but the reply is {reply:?}"
            )),
        }
    }

    /// Removes the keys that have expired by `now_ms`.
    pub fn remove_expired(&mut self, now_ms: u64) {
        self.keys
            .retain(|_, entry| !matches!(entry.deadline, Deadline::At(at_ms) if at_ms <= now_ms));
    }

    fn remove_if_empty(&mut self, key: &[u8]) {
        let empty = match self.keys.get(key).map(|entry| &entry.content) {
            Some(Content::List(items)) => items.is_empty(),
            Some(Content::Set(members)) => members.is_empty(),
            Some(Content::Hash(fields)) => fields.is_empty(),
            Some(Content::SortedSet(members)) => members.is_empty(),
            Some(Content::String(_)) | None => false,
        };
        if empty {
            self.keys.remove(key);
        }
    }

    /// Sets a key without an expiry. An empty collection removes the key.
    fn put_without_expiry(&mut self, key: &[u8], content: Content) {
        let deadline = Deadline::Never;
        self.keys
            .insert(key.to_vec(), KeyState { content, deadline });
        self.remove_if_empty(key);
    }
}

impl Deadline {
    /// Whether `at_ms` is consistent with this deadline.
    pub fn is_consistent_with(&self, at_ms: u64) -> bool {
        match self {
            Deadline::Never => false,
            Deadline::At(known_ms) => *known_ms == at_ms,
            Deadline::Between(from_ms, to_ms) => (*from_ms..=*to_ms).contains(&at_ms),
        }
    }
}

/// Whether a key may expire at any time during the test.
fn is_short_lived(key: &[u8]) -> bool {
    key.split(|byte| *byte == b':')
        .nth(1)
        .is_some_and(|name| name.starts_with(b"e"))
}

fn parse_number(bytes: &[u8]) -> i64 {
    let text = std::str::from_utf8(bytes).unwrap_or_default();
    text.parse().expect("a number that the test itself wrote")
}
