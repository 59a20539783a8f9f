//! A sequential server, and the search for an order in which it gives a history's replies.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::time::Instant;

use crate::kit::{Value, bulk, format_reply, integer, ok};

/// A command or a whole transaction, with its reply.
#[derive(Debug)]
pub struct Operation {
    pub lines: Vec<String>,
    pub reply: Value,
    pub sent: Instant,
    pub answered: Instant,
}

/// Each connection's operations in its order, and the messages that one subscriber has received.
pub struct History {
    pub connections: Vec<Vec<Operation>>,
    pub messages: Vec<String>,
}

#[derive(Clone, Default, PartialEq, Eq, Hash)]
struct Server {
    strings: BTreeMap<String, String>,
    lists: BTreeMap<String, VecDeque<String>>,
    /// For each connection and key that it watches, whether the key has changed.
    watches: BTreeMap<(usize, String), bool>,
    published_count: usize,
}

impl Server {
    fn get(&self, key: &str) -> Value {
        self.strings.get(key).map_or(Value::Nil, bulk)
    }

    fn set(&mut self, key: &str, value: Option<&str>) -> Value {
        let old = match value {
            Some(value) => self.strings.insert(key.into(), value.into()),
            None => self.strings.remove(key),
        };
        for ((_, watched), has_changed) in &mut self.watches {
            *has_changed |= watched == key && (old.is_some() || value.is_some());
        }
        old.map_or(Value::Nil, bulk)
    }

    fn pop(&mut self, key: &str) -> Option<Value> {
        self.lists.get_mut(key)?.pop_front().map(bulk)
    }

    /// Returns `None` if the subscriber has received another message at this point.
    fn run(&mut self, connection: usize, line: &str, messages: &[String]) -> Option<Value> {
        Some(match Vec::from_iter(line.split(' '))[..] {
            ["GET", key] | ["EVAL_RO", _, "1", key] => self.get(key),
            ["MGET", ref keys @ ..] => Value::Array(keys.iter().map(|key| self.get(key)).collect()),
            ["SET", key, value, "GET"] | ["EVAL", _, "1", key, value] => self.set(key, Some(value)),
            ["SET" | "MSET", ref pairs @ ..] => {
                for pair in pairs.chunks(2) {
                    self.set(pair[0], Some(pair[1]));
                }
                ok()
            }
            ["DEL", key] => integer((self.set(key, None) != Value::Nil).into()),
            ["FLUSHALL"] => {
                for key in Vec::from_iter(self.strings.keys().cloned()) {
                    self.set(&key, None);
                }
                self.lists.clear();
                ok()
            }
            ["RPUSH", key, element] => {
                let list = self.lists.entry(key.into()).or_default();
                list.push_back(element.into());
                integer(list.len() as i64)
            }
            ["LLEN", key] => integer(self.lists.get(key).map_or(0, VecDeque::len) as i64),
            ["LPOP", key] => self.pop(key).unwrap_or(Value::Nil),
            ["BLPOP", key, _] => {
                let element = self.pop(key);
                element.map_or(Value::Nil, |one| Value::Array(vec![bulk(key), one]))
            }
            ["WATCH", key] => {
                self.watches.entry((connection, key.into())).or_default();
                ok()
            }
            ["PUBLISH", _, message] => {
                messages
                    .get(self.published_count)
                    .filter(|next| *next == message)?;
                self.published_count += 1;
                integer(1)
            }
            _ => panic!("the model lacks {line}"),
        })
    }

    /// The state after `operation`, if it gives the recorded reply.
    fn after(&self, connection: usize, operation: &Operation, history: &History) -> Option<Server> {
        let (mut next, messages) = (self.clone(), &history.messages);
        let reply = match &operation.lines[..] {
            [line] => next.run(connection, line, messages)?,
            [_multi, queued @ .., _exec] => {
                let own = next.watches.extract_if(.., |key, _| key.0 == connection);
                match own.filter(|(_, has_changed)| *has_changed).count() {
                    0 => {
                        let run = |line: &String| next.run(connection, line, messages);
                        Value::Array(queued.iter().map(run).collect::<Option<_>>()?)
                    }
                    _ => Value::Nil,
                }
            }
            [] => panic!("an empty operation"),
        };
        (reply == operation.reply).then_some(next)
    }
}

impl History {
    /// Searches for a serial order that keeps real time and the order of each connection.
    ///
    /// # Errors
    /// There is none. The message shows the operations around the furthest point that any order reaches.
    pub fn check(&self) -> Result<(), String> {
        let start = (vec![0; self.connections.len()], Server::default());
        let (mut furthest, mut seen) = (start.0.clone(), HashSet::new());
        let mut open = vec![start];
        while let Some((done, server)) = open.pop() {
            let next = self.connections.iter().zip(&done).enumerate();
            let mut next = Vec::from_iter(
                next.filter_map(|(connection, (all, at))| Some((connection, all.get(*at)?))),
            );
            let Some(first_reply) = next.iter().map(|(_, one)| one.answered).min() else {
                return match server.published_count == self.messages.len() {
                    true => Ok(()),
                    false => Err("a message was received that nobody published".into()),
                };
            };
            if done.iter().sum::<usize>() > furthest.iter().sum() {
                furthest.clone_from(&done);
            }
            // The operation that was answered first is tried first.
            next.sort_by_key(|(_, one)| std::cmp::Reverse(one.answered));
            for (connection, operation) in next {
                if operation.sent <= first_reply
                    && let Some(after) = server.after(connection, operation, self)
                {
                    let mut state = (done.clone(), after);
                    state.0[connection] += 1;
                    if seen.insert(state.clone()) {
                        open.push(state);
                    }
                }
            }
        }
        Err(self.describe(&furthest))
    }

    fn describe(&self, done: &[usize]) -> String {
        let mut text = String::from("no serial order continues at the marked operations\n");
        let start = self.connections.iter().flatten().map(|one| one.sent).min();
        let micros = |at: Instant| start.map_or(0, |start| (at - start).as_micros());
        for (connection, (all, next)) in self.connections.iter().zip(done).enumerate() {
            text += &format!("connection {connection}\n");
            let around = all.iter().enumerate().skip(next.saturating_sub(12));
            for (at, one) in around.take(20) {
                let mark = if at == *next { '>' } else { ' ' };
                let (lines, reply) = (one.lines.join("; "), format_reply(&one.reply));
                let (sent, answered) = (micros(one.sent), micros(one.answered));
                text += &format!("{mark} {sent}..{answered} us  {lines} -> {reply}\n");
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Each connection sends one pipeline. They overlap unless `is_sequential`.
    fn is_serial(pipelines: &[&[(&str, Value)]], messages: &[&str], is_sequential: bool) -> bool {
        let start = Instant::now();
        let record = |(index, pipeline): (usize, &&[(&str, Value)])| {
            let sent = start + Duration::from_secs(2 * index as u64 * u64::from(is_sequential));
            Vec::from_iter(pipeline.iter().map(|(lines, reply)| Operation {
                lines: lines.split("; ").map(String::from).collect(),
                reply: reply.clone(),
                sent,
                answered: sent + Duration::from_secs(1),
            }))
        };
        let history = History {
            connections: pipelines.iter().enumerate().map(record).collect(),
            messages: messages.iter().map(|one| one.to_string()).collect(),
        };
        history.check().is_ok()
    }

    #[test]
    fn reads_may_miss_concurrent_writes_but_not_go_back() {
        let writer = [("SET data 1", ok()), ("SET flag 1", ok())];
        let reader = |flag, data| [("GET flag", flag), ("GET data", data)];
        let (early, back) = (reader(Value::Nil, bulk("1")), reader(bulk("1"), Value::Nil));
        assert!(is_serial(&[&writer, &early], &[], false));
        assert!(!is_serial(&[&writer, &early], &[], true));
        assert!(!is_serial(&[&writer, &back], &[], false));
    }

    #[test]
    fn a_watch_sees_each_change_after_it_and_no_other() {
        let watcher = |read, result| {
            [
                ("WATCH k", ok()),
                ("GET k", read),
                ("MULTI; GET k; EXEC", result),
            ]
        };
        let (writer, new) = ([("SET k 1", ok())], Value::Array(vec![bulk("1")]));
        assert!(is_serial(
            &[&writer, &watcher(Value::Nil, Value::Nil)],
            &[],
            false
        ));
        assert!(!is_serial(
            &[&writer, &watcher(Value::Nil, new)],
            &[],
            false
        ));
        assert!(!is_serial(&[&watcher(Value::Nil, Value::Nil)], &[], false));
    }

    #[test]
    fn a_flush_is_atomic() {
        let (writer, flusher) = ([("MSET a 1 b 1", ok())], [("FLUSHALL", ok())]);
        let half = [("MGET a b", Value::Array(vec![bulk("1"), Value::Nil]))];
        assert!(!is_serial(&[&writer, &flusher, &half], &[], false));
    }

    #[test]
    fn messages_have_the_order_of_their_transactions() {
        let reply = |old| Value::Array(vec![old, integer(1)]);
        let first = [("MULTI; SET k 1 GET; PUBLISH c 1; EXEC", reply(Value::Nil))];
        let second = [("MULTI; SET k 2 GET; PUBLISH c 2; EXEC", reply(bulk("1")))];
        assert!(is_serial(&[&first, &second], &["1", "2"], false));
        assert!(!is_serial(&[&first, &second], &["2", "1"], false));
    }
}
