//! One sequential server, as a model of any deployment at the default settings. The socket tests and the simulator
//! share it.
//!
//! Several connections send the pipelines of `workload`. Their history must have one serial order that keeps real time
//! and each connection's order, and in which `server` gives the same replies; `search` looks for it.
//!
//! Invariants
//! - A refused operation has no effect. An uncertain one runs at most once, at any time after it was sent.
//! - A key expires once, and no command finds it alive after that. Different keys need not expire in order.
//! - A command has the permissions that its user had at some time between its sending and its reply (`permissions`).

mod permissions;
mod search;
mod server;
pub mod workload;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Instant;

/// The codes of the errors after which a command has not run.
const REFUSALS: [&str; 8] = [
    "BUSY",
    "CLUSTERDOWN",
    "EXECABORT",
    "LOADING",
    "MISCONF",
    "NOREPLICAS",
    "SHUTDOWN",
    "TRYAGAIN",
];

/// A reply, without what differs between the protocols.
#[derive(Debug, Clone, PartialEq)]
pub enum Reply {
    Nil,
    Int(i64),
    Text(String),
    Error(String),
    Array(Vec<Reply>),
}

impl Reply {
    pub fn text(text: &str) -> Reply {
        Reply::Text(text.into())
    }

    fn error_code(&self) -> Option<&str> {
        match self {
            Reply::Error(text) => text.split(' ').next(),
            _ => None,
        }
    }
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reply::Nil => write!(f, "nil"),
            Reply::Int(number) => write!(f, ":{number}"),
            Reply::Text(text) => write!(f, "{text}"),
            Reply::Error(text) => write!(f, "-{text}"),
            Reply::Array(items) => {
                let items = Vec::from_iter(items.iter().map(Reply::to_string));
                write!(f, "[{}]", items.join(" "))
            }
        }
    }
}

/// A command or a whole transaction, with its reply. A broken connection counts as `-UNCERTAIN`.
#[derive(Debug)]
pub struct Operation {
    pub lines: Vec<String>,
    pub reply: Reply,
    pub sent: Instant,
    pub answered: Instant,
}

impl Operation {
    /// Pairs a pipeline that left at `sent` with the reply to each of its lines, and that reply's time.
    pub fn of_pipeline(
        pipeline: Vec<Vec<String>>,
        sent: Instant,
        replies: Vec<(Reply, Instant)>,
    ) -> Vec<Operation> {
        let (mut replies, mut operations) = (replies.into_iter(), Vec::new());
        for lines in pipeline {
            let mut own = Vec::from_iter(replies.by_ref().take(lines.len()));
            assert_eq!(own.len(), lines.len(), "a reply is missing");
            let is_multi_refused = lines.len() > 1 && is_refusal(&own[0].0);
            let mut record = |lines, (reply, answered)| {
                operations.push(Operation {
                    lines,
                    reply,
                    sent,
                    answered,
                });
            };
            let last = own.pop().expect("a line");
            if !is_multi_refused {
                record(lines, last);
                continue;
            }
            // The commands of the transaction have then run one by one.
            for (line, reply) in lines.into_iter().zip(own).skip(1) {
                record(vec![line], reply);
            }
        }
        operations
    }

    pub fn is_uncertain(&self) -> bool {
        self.reply.error_code() == Some("UNCERTAIN")
    }

    fn is_refused(&self) -> bool {
        is_refusal(&self.reply)
    }

    fn is_denied(&self) -> bool {
        self.reply.error_code() == Some("NOPERM")
    }

    /// The name of the first command. The script that calls `GETSET` counts as that.
    fn name(&self) -> &str {
        match self.lines[0].contains(workload::GETSET_SCRIPT) {
            true => "GETSET",
            false => self.lines[0].split(' ').next().unwrap_or_default(),
        }
    }
}

fn is_refusal(reply: &Reply) -> bool {
    reply
        .error_code()
        .is_some_and(|code| REFUSALS.contains(&code))
}

/// What the clients of an empty database have seen.
#[derive(Default)]
pub struct History {
    /// Each connection's operations, in its order.
    pub connections: Vec<Vec<Operation>>,
    /// What the only subscriber has received.
    pub messages: Vec<String>,
    /// The subscriber may have left early.
    pub may_lack_messages: bool,
    /// `PUBLISH` may have left the subscriber out of its count.
    pub may_miscount_subscribers: bool,
    /// A command has the permissions of its place in the serial order. That holds unless a node is too slow for its lease.
    pub has_serial_permissions: bool,
}

/// Something that a history must contain to be a test of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Event {
    /// An operation ran while one of another connection was in flight.
    Overlap,
    /// A key was found expired.
    Expiry,
    AbortedTransaction,
    Message,
    StoppedScript,
    Permitted,
    Denied,
    Refused,
    Uncertain,
}

/// How often each event has occurred in the histories that were checked.
#[derive(Debug, Clone, Default)]
pub struct Coverage(BTreeMap<Event, usize>);

impl Coverage {
    fn add(&mut self, event: Event, count: usize) {
        *self.0.entry(event).or_default() += count;
    }

    pub fn has(&self, event: Event) -> bool {
        self.0.get(&event).is_some_and(|count| *count > 0)
    }

    /// Whether every event that needs no fault has occurred.
    pub fn is_complete(&self) -> bool {
        use Event::{
            AbortedTransaction, Denied, Expiry, Message, Overlap, Permitted, StoppedScript,
        };
        let data = [Overlap, Expiry, AbortedTransaction, StoppedScript];
        let mut all = data.into_iter().chain([Message, Permitted, Denied]);
        all.all(|event| self.has(event))
    }
}

impl History {
    /// Checks the history against the model, and adds its events to `coverage`.
    ///
    /// # Errors
    /// One server cannot have given these replies. The message shows the operations around the contradiction.
    pub fn check(&self, coverage: &mut Coverage) -> Result<(), String> {
        permissions::check(self)?;
        let order = search::find_serial_order(self)?;
        coverage.add(Event::Overlap, order.overlap_count);
        coverage.add(Event::Expiry, order.expiry_count);
        coverage.add(Event::Message, self.messages.len());
        for operation in self.connections.iter().flatten() {
            let event = match operation.name() {
                _ if operation.is_uncertain() => Event::Uncertain,
                _ if operation.is_refused() => Event::Refused,
                _ if operation.is_denied() => Event::Denied,
                "GETSET" => Event::Permitted,
                "MULTI" if operation.reply == Reply::Nil => Event::AbortedTransaction,
                "EVAL" if operation.reply.error_code() == Some("ERR") => Event::StoppedScript,
                _ => continue,
            };
            coverage.add(event, 1);
        }
        Ok(())
    }

    /// Lists the operations around one of each connection, which `marks` gives by its index.
    fn describe(&self, marks: &[usize]) -> String {
        let start = self.connections.iter().flatten().map(|one| one.sent).min();
        let micros = |at: Instant| start.map_or(0, |start| (at - start).as_micros());
        let mut text = String::new();
        for (connection, (all, marked)) in self.connections.iter().zip(marks).enumerate() {
            text += &format!("connection {connection}\n");
            let around = all.iter().enumerate().skip(marked.saturating_sub(12));
            for (at, one) in around.take(20) {
                let mark = if at == *marked { '>' } else { ' ' };
                let (lines, reply) = (one.lines.join("; "), &one.reply);
                let (sent, answered) = (micros(one.sent), micros(one.answered));
                text += &format!("{mark} {sent}..{answered} us  {lines} -> {reply}\n");
            }
        }
        text
    }
}
