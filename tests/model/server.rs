//! The sequential server. It knows only the commands of the workload.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use super::workload::{FAILING_SCRIPT, GETSET_SCRIPT, READ_SCRIPT, STOPPED_SCRIPT, SWAP_SCRIPT};
use super::{History, Operation, Reply};

/// How far the cluster's time may drift from the clients' clock.
const CLOCK_ERROR_MAX: Duration = Duration::from_secs(1);

/// Identifies the watches that one `EXEC` checks: a connection, and the number of its earlier transactions.
pub type TransactionId = (usize, usize);

/// An operation as the server runs it.
pub struct Step<'h> {
    pub operation: &'h Operation,
    pub transaction: TransactionId,
    /// The words of each line.
    commands: Vec<Vec<&'h str>>,
}

impl<'h> Step<'h> {
    pub fn new(operation: &'h Operation, transaction: TransactionId) -> Step<'h> {
        let words = |line: &'h String| line.split(' ').collect();
        Step {
            operation,
            transaction,
            commands: operation.lines.iter().map(words).collect(),
        }
    }

    pub fn is_read(&self) -> bool {
        matches!(self.commands[0][0], "GET" | "MGET" | "LLEN" | "EVAL_RO")
    }

    pub fn is_transaction(&self) -> bool {
        self.commands.len() > 1
    }

    pub fn is_watch(&self) -> bool {
        self.commands[0][0] == "WATCH"
    }

    /// When a TTL that this step sets can end.
    fn deadline(&self, ttl_ms: &str) -> Deadline {
        let ttl = Duration::from_millis(ttl_ms.parse().expect("a TTL"));
        let operation = self.operation;
        Deadline {
            earliest: operation.sent + ttl,
            latest: (!operation.is_uncertain()).then(|| operation.answered + ttl),
        }
    }
}

#[derive(Clone, Copy, Hash)]
struct Deadline {
    earliest: Instant,
    latest: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Watch {
    Unchanged,
    /// The manual allows an abort: a flush has passed over the absent key, or the `WATCH` has failed.
    InDoubt,
    Changed,
}

#[derive(Clone, Default, Hash)]
pub struct Server<'h> {
    strings: BTreeMap<&'h str, (&'h str, Option<Deadline>)>,
    lists: BTreeMap<&'h str, VecDeque<&'h str>>,
    watches: BTreeMap<(TransactionId, &'h str), Watch>,
    /// Set only for a history with serial permissions.
    denies_getset: bool,
    pub published_count: usize,
}

impl<'h> Server<'h> {
    /// Each state in which `step` can leave the server with its recorded reply, and how many keys expire before it.
    /// Those with fewer expiries tend to come first.
    pub fn successors(&self, step: &Step<'h>, history: &History) -> Vec<(Server<'h>, usize)> {
        let (mut states, operation) = (vec![(self.clone(), 0)], step.operation);
        for (&key, (_, deadline)) in &self.strings {
            let Some(deadline) = deadline else { continue };
            // An expiry is put off until a step can notice it.
            let is_used = step.commands.iter().any(|words| words.contains(&key))
                || step.is_transaction() && self.watches.contains_key(&(step.transaction, key));
            if !is_used || operation.answered + CLOCK_ERROR_MAX < deadline.earliest {
                continue;
            }
            let mut expired = states.clone();
            for (state, expiry_count) in &mut expired {
                state.set(key, None);
                *expiry_count += 1;
            }
            if (deadline.latest).is_some_and(|latest| latest + CLOCK_ERROR_MAX < operation.sent) {
                states.clear();
            }
            states.append(&mut expired);
        }
        states.retain_mut(|(state, _)| {
            let has_failed = operation.is_uncertain() || operation.is_refused();
            (state.run_step(step, history))
                .is_some_and(|reply| has_failed || is_same(&reply, &operation.reply))
        });
        states
    }

    fn run_step(&mut self, step: &Step<'h>, history: &History) -> Option<Reply> {
        let [_multi, queued @ .., _exec] = &step.commands[..] else {
            return self.run(&step.commands[0], step, history);
        };
        let own = self
            .watches
            .extract_if(.., |key, _| key.0 == step.transaction);
        let recorded = &step.operation.reply;
        match own.map(|(_, watch)| watch).max() {
            Some(Watch::Changed) => return Some(Reply::Nil),
            Some(Watch::InDoubt) if *recorded == Reply::Nil => return Some(Reply::Nil),
            _ => {}
        }
        let replies = queued.iter().map(|words| self.run(words, step, history));
        replies.collect::<Option<_>>().map(Reply::Array)
    }

    /// Returns `None` if the subscriber has received another message at this point.
    fn run(&mut self, words: &[&'h str], step: &Step<'h>, history: &History) -> Option<Reply> {
        let (ok, operation) = (Reply::text("OK"), step.operation);
        Some(match *words {
            ["GET", key] | ["EVAL_RO", READ_SCRIPT, "1", key] => self.get(key),
            ["MGET", ref keys @ ..] => Reply::Array(keys.iter().map(|key| self.get(key)).collect()),
            ["GETSET", ..] | ["EVAL", GETSET_SCRIPT, ..]
                if self.denies_getset
                    || operation.is_denied() && !history.has_serial_permissions =>
            {
                Reply::Error("NOPERM".into())
            }
            ["SET", key, value, "GET"]
            | ["GETSET", key, value]
            | ["EVAL", SWAP_SCRIPT | GETSET_SCRIPT, "1", key, value] => {
                self.set(key, Some((value, None)))
            }
            ["EVAL", STOPPED_SCRIPT, ..] => Reply::Error("ERR".into()),
            ["EVAL", FAILING_SCRIPT, "1", key, value] => {
                self.set(key, Some((value, None)));
                Reply::Error("OWN".into())
            }
            ["SET", key, value, "PX", ttl_ms] => {
                self.set(key, Some((value, Some(step.deadline(ttl_ms)))));
                ok
            }
            ["SET" | "MSET", ref pairs @ ..] => {
                for [key, value] in pairs.as_chunks().0 {
                    self.set(key, Some((value, None)));
                }
                ok
            }
            ["PEXPIRE", key, ttl_ms] => {
                let old = self.strings.get(key);
                let renewed = old.map(|(value, _)| (*value, Some(step.deadline(ttl_ms))));
                Reply::Int((self.set(key, renewed) != Reply::Nil).into())
            }
            ["DEL", key] => Reply::Int((self.set(key, None) != Reply::Nil).into()),
            ["FLUSHALL" | "FLUSHDB"] => {
                self.flush();
                ok
            }
            ["RPUSH", key, element] => {
                let list = self.lists.entry(key).or_default();
                list.push_back(element);
                Reply::Int(list.len() as i64)
            }
            ["LLEN", key] => Reply::Int(self.lists.get(key).map_or(0, VecDeque::len) as i64),
            ["LPOP", key] => self.pop(key).unwrap_or(Reply::Nil),
            ["BLPOP", key, _] => {
                let element = self.pop(key);
                element.map_or(Reply::Nil, |one| Reply::Array(vec![Reply::text(key), one]))
            }
            ["WATCH", key] => {
                let (key, watch) = match operation.reply == ok {
                    true => (key, Watch::Unchanged),
                    false => ("", Watch::InDoubt),
                };
                self.watches.entry((step.transaction, key)).or_insert(watch);
                ok
            }
            ["PUBLISH", _, message] => self.publish(message, operation, history)?,
            ["ACL", "SETUSER", _, rule] => {
                self.denies_getset = history.has_serial_permissions && rule == "-getset";
                ok
            }
            _ => panic!("the model lacks {words:?}"),
        })
    }

    fn get(&self, key: &str) -> Reply {
        let found = self.strings.get(key);
        found.map_or(Reply::Nil, |(value, _)| Reply::text(value))
    }

    /// Returns the old value.
    fn set(&mut self, key: &'h str, entry: Option<(&'h str, Option<Deadline>)>) -> Reply {
        let old = match entry {
            Some(entry) => self.strings.insert(key, entry),
            None => self.strings.remove(key),
        };
        for ((_, watched), watch) in &mut self.watches {
            if *watched == key && (old.is_some() || entry.is_some()) {
                *watch = Watch::Changed;
            }
        }
        old.map_or(Reply::Nil, |(value, _)| Reply::text(value))
    }

    fn flush(&mut self) {
        for ((_, key), watch) in &mut self.watches {
            *watch = match self.strings.contains_key(key) {
                true => Watch::Changed,
                false => Watch::InDoubt.max(*watch),
            };
        }
        self.strings.clear();
        self.lists.clear();
    }

    fn pop(&mut self, key: &str) -> Option<Reply> {
        self.lists.get_mut(key)?.pop_front().map(Reply::text)
    }

    /// `PUBLISH` ends its transaction.
    fn publish(
        &mut self,
        message: &str,
        operation: &Operation,
        history: &History,
    ) -> Option<Reply> {
        match history.messages.get(self.published_count) {
            Some(next) if next == message => self.published_count += 1,
            None if history.may_lack_messages => {}
            _ => return None,
        }
        let is_uncounted =
            matches!(&operation.reply, Reply::Array(all) if all.last() == Some(&Reply::Int(0)));
        Some(Reply::Int(
            (!(is_uncounted && history.may_miscount_subscribers)).into(),
        ))
    }
}

/// Compares errors by their codes.
fn is_same(first: &Reply, second: &Reply) -> bool {
    match (first, second) {
        (Reply::Error(_), _) => first.error_code() == second.error_code(),
        (Reply::Array(first), Reply::Array(second)) => {
            first.len() == second.len() && first.iter().zip(second).all(|(a, b)| is_same(a, b))
        }
        _ => first == second,
    }
}
