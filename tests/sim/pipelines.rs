//! Clients that pipeline `APPEND` and `STRLEN` over keys of all Raft groups.
//!
//! Appended values are unique and never removed, so a key's final value gives the order of its writes, and every reply
//! (a length) is an offset into that value. This makes long histories fast to check, including the order of commands
//! within a pipeline.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use quorate::rt::{self, sim};

use crate::cluster::ClientSession;
use crate::history::EventKind;
use crate::nemesis::sleep_random_ms;
use crate::record::History;
use crate::reply::Reply;
use crate::workload::{REFUSAL_BACKOFF, REPLY_TIMEOUT, RequestError, Worker, classify_reply};

/// The number of keys, named `p0`, `p1` and so on. Each quarter of the hash slot range has at least one of them.
pub const KEY_COUNT: u64 = 12;

/// One recorded command.
#[derive(Debug, Clone)]
pub struct PipelinedOp {
    key: u64,
    /// The appended value; `None` for a read.
    value: Option<String>,
    /// Identifies the pipeline that the command was sent in. A pipeline's commands are recorded in order.
    pipeline_id: u64,
    started_ns: u64,
    ended_ns: u64,
    /// The length of the key's value after the command, or whether the command failed (`Fail`) or has an unknown
    /// outcome (`Info`).
    length: Result<usize, EventKind>,
}

impl Worker {
    /// Sends up to `count` pipelines to the client's home machine, or fewer if the workload is stopped. Pauses for less
    /// than `think_ms` after each.
    pub async fn run_pipelines(self: Rc<Self>, count: u64, think_ms: u64) {
        let mut session = None;
        for _ in (0..count).take_while(|_| !self.stop.get()) {
            let open = session.take().filter(ClientSession::is_alive);
            session = open.or_else(|| self.cluster.machine(self.home_machine).connect());
            if let Some(session) = &session {
                self.send_random_pipeline(session).await;
            }
            sleep_random_ms(0, think_ms).await;
        }
    }

    /// Sends a read and then, in a batch of its own, a write of the same key.
    pub async fn send_read_then_write(&self, session: &ClientSession) {
        let (key, value) = (
            sim::below(KEY_COUNT),
            format!("{};", self.history.next_unique_id()),
        );
        self.send_pipeline(session, vec![(key, None), (key, Some(value))], 1)
            .await;
    }

    async fn send_random_pipeline(&self, session: &ClientSession) {
        let first = sim::below(KEY_COUNT);
        let random_command = |_| {
            let value = (sim::below(3) > 0).then(|| format!("{};", self.history.next_unique_id()));
            ((first + sim::below(3)) % KEY_COUNT, value)
        };
        let commands: Vec<(u64, Option<String>)> =
            (0..1 + sim::below(8)).map(random_command).collect();
        let first_part_len = 1 + sim::below(commands.len() as u64) as usize;
        self.send_pipeline(session, commands, first_part_len).await;
    }

    /// Each command is a key, with the value to append unless it is a read.
    async fn send_pipeline(
        &self,
        session: &ClientSession,
        commands: Vec<(u64, Option<String>)>,
        first_part_len: usize,
    ) {
        let (pipeline_id, started_ns) = (self.history.next_unique_id(), History::now_ns());
        let words = |(key, value): &(u64, Option<String>)| match value {
            Some(value) => format!("APPEND p{key} {value}"),
            None => format!("STRLEN p{key}"),
        };
        let requests: Vec<String> = commands.iter().map(words).collect();
        // Parts that arrive at different times form different batches, which a follower sends in different calls.
        let (first, rest) = requests.split_at(first_part_len);
        let mut replies = session.send(first);
        if !rest.is_empty() {
            rt::sleep(Duration::from_micros(sim::below(600))).await;
            replies.extend(session.send(rest));
        }
        let mut needs_backoff = false;
        for (((key, value), request), reply) in commands.into_iter().zip(&requests).zip(replies) {
            let reply = session.receive(reply, REPLY_TIMEOUT).await;
            self.expect_reply(session, request, &reply);
            let reply = classify_reply(&self.cluster, reply, request);
            self.history.count_outcome(&reply);
            let length = match reply {
                Ok(Reply::Int(length)) => Ok(length as usize),
                Ok(other) => panic!("{request}: {other:?}"),
                Err(error) => {
                    needs_backoff |= error.needs_backoff();
                    Err(error.kind)
                }
            };
            self.history.pipelined_ops.borrow_mut().push(PipelinedOp {
                key,
                value,
                pipeline_id,
                started_ns,
                ended_ns: History::now_ns(),
                length,
            });
        }
        if needs_backoff {
            rt::sleep(REFUSAL_BACKOFF).await;
        }
    }

    /// Reads a key's final value, and records it with the number of commands that had completed before the read.
    pub async fn read_pipelined(
        &self,
        session: &ClientSession,
        key: u64,
    ) -> Result<(), RequestError> {
        let known = self.history.pipelined_ops.borrow().len();
        let text = match self.request(session, &[format!("GET p{key}")]).await? {
            Reply::Nil => String::new(),
            reply => reply.text().to_string(),
        };
        self.history
            .final_pipelined_reads
            .borrow_mut()
            .push((key, known, text));
        Ok(())
    }
}

/// The longest time from sending a pipeline to one of its replies.
pub fn longest_wait_ms(ops: &[PipelinedOp]) -> u64 {
    let waits_ns = ops.iter().map(|op| op.ended_ns - op.started_ns);
    waits_ns.max().unwrap_or(0) / 1_000_000
}

/// Like [`longest_wait_ms`], without the time before the cluster first acknowledged a command.
pub fn longest_wait_after_bootstrap_ms(ops: &[PipelinedOp]) -> u64 {
    let acknowledged = ops.iter().filter(|op| op.length.is_ok());
    let serving_ns = acknowledged.map(|op| op.ended_ns).min().unwrap_or(0);
    let wait_ns = |op: &PipelinedOp| op.ended_ns.saturating_sub(op.started_ns.max(serving_ns));
    ops.iter().map(wait_ns).max().unwrap_or(0) / 1_000_000
}

/// Checks that `ops` are consistent with each final read in `texts`. A final read is given as its key, the number of
/// `ops` that completed before it, and the value that it returned.
pub fn check(ops: &[PipelinedOp], texts: &[(u64, usize, String)]) -> Result<(), String> {
    let mut texts = texts.to_vec();
    texts.sort();
    texts.dedup();
    texts.iter().try_for_each(|(key, known, text)| {
        let commands: Vec<&PipelinedOp> =
            ops[..*known].iter().filter(|op| op.key == *key).collect();
        check_key_linearizable(&commands, text)
            .map_err(|reason| format!("p{key} is not linearizable: {reason}"))
    })
}

fn check_key_linearizable(commands: &[&PipelinedOp], text: &str) -> Result<(), String> {
    let (mut ends, mut end) = (BTreeMap::new(), 0);
    for value in text.split_inclusive(';') {
        end += value.len();
        if ends.insert(value, end).is_some() {
            return Err(format!("{value} was applied twice"));
        }
    }
    for (index, op) in commands.iter().enumerate() {
        let found = op.value.as_deref().map(|value| ends.get(value).copied());
        let end_offset = match (op.length, found) {
            (Ok(length), Some(found)) if found != Some(length) => {
                return Err(format!(
                    "{op:?} was acknowledged, but its value ends at offset {found:?}"
                ));
            }
            (Ok(length), None) if length > text.len() => {
                return Err(format!("{op:?} has read data that was later lost"));
            }
            (Err(EventKind::Fail), Some(Some(_))) => {
                return Err(format!("{op:?} was refused, but applied"));
            }
            (Ok(end_offset), _) | (Err(_), Some(Some(end_offset))) => end_offset,
            (Err(_), _) => continue,
        };
        let start = end_offset - op.value.as_ref().map_or(0, String::len);
        // Commands are recorded on completion, so every predecessor has a lower index.
        let precedes = |other: &PipelinedOp| {
            other.ended_ns < op.started_ns || other.pipeline_id == op.pipeline_id
        };
        let is_later = |other: &PipelinedOp| other.length.is_ok_and(|length| length > start);
        let mut earlier = commands[..index].iter();
        if let Some(other) = earlier.find(|other| precedes(other) && is_later(other)) {
            return Err(format!("{op:?} has overtaken {other:?}"));
        }
    }
    Ok(())
}

#[test]
fn the_pipeline_checker_rejects_duplicated_lost_and_reordered_commands() {
    let command = |value: Option<&str>, pipeline_id, length| PipelinedOp {
        key: 0,
        value: value.map(str::to_string),
        pipeline_id,
        started_ns: pipeline_id * 10,
        ended_ns: pipeline_id * 10 + 5,
        length,
    };
    let first = command(Some("1;"), 1, Ok(2));
    for (second, text, symptom) in [
        (command(Some("2;"), 1, Ok(4)), "1;2;", ""),
        (command(Some("2;"), 1, Err(EventKind::Info)), "1;", ""),
        (command(Some("2;"), 1, Ok(4)), "1;2;2;", "applied twice"),
        (command(Some("2;"), 1, Ok(4)), "1;", "was acknowledged"),
        (
            command(Some("2;"), 1, Err(EventKind::Fail)),
            "1;2;",
            "refused",
        ),
        (command(None, 1, Ok(0)), "1;", "overtaken"),
        (command(None, 2, Ok(0)), "1;", "overtaken"),
        (command(None, 2, Ok(4)), "1;", "later lost"),
    ] {
        let reason = check_key_linearizable(&[&first, &second], text).err();
        let reason = reason.unwrap_or_default();
        let is_expected = reason.contains(symptom) && reason.is_empty() == symptom.is_empty();
        assert!(is_expected, "{second:?} in {text}: {reason}");
    }
}
