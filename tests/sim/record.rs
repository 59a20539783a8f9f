//! The history of client operations and their results, in virtual time order.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use quorate::rt::sim::{self, Process};

use crate::cluster::NODE_ENDED;
use crate::history::{Event, EventKind};
use crate::pipelines::PipelinedOp;
use crate::workload::RequestError;

/// The number of keys of each kind (register, list, string, queue) that are in use at a time. After
/// `OPS_PER_GENERATION` requests, a fresh set (generation) of keys replaces them, which keeps each key's history short
/// enough to check.
pub const KEYS_PER_GENERATION: u64 = 3;
const OPS_PER_GENERATION: usize = 40;

/// The current generation for each kind of key.
#[derive(Clone, Copy, Debug)]
pub struct KeyGenerations {
    pub registers: u64,
    pub lists: u64,
    pub strings: u64,
    pub queues: u64,
}

impl KeyGenerations {
    pub fn keys(generation: u64) -> std::ops::Range<u64> {
        generation * KEYS_PER_GENERATION..(generation + 1) * KEYS_PER_GENERATION
    }
}

/// An operation on one key, with its result.
#[derive(Clone, Debug, PartialEq)]
pub enum KeyOp {
    Set(String),
    /// The appended value, and the resulting length if known.
    Append(String, Option<i64>),
    Get(Option<String>),
    Pop(PopResult),
}

/// The result of a pop from the front of a queue.
#[derive(Clone, Debug, PartialEq)]
pub enum PopResult {
    Element(String),
    Nothing,
    /// The outcome is unknown: at most one element was removed.
    Unknown,
}

/// One request on one key, with its virtual start and end times. `ended_ns` is `u64::MAX` if the outcome is unknown.
#[derive(Clone, Debug)]
pub struct KeyRequest {
    pub client: u64,
    pub key: u64,
    pub started_ns: u64,
    pub ended_ns: u64,
    pub op: KeyOp,
}

/// The delivery of a stream entry to a consumer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamDelivery {
    pub key: u64,
    pub id: String,
    pub client: u64,
    /// A consumer had already acknowledged the entry with `XACK`.
    pub was_acked: bool,
}

/// Request counts by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestCounts {
    pub acknowledged: u64,
    pub refused: u64,
    pub uncertain: u64,
    /// Those of the uncertain ones whose own node has ended, so that no server could have answered them.
    pub lost: u64,
    /// Reads that found their key evicted.
    pub evicted: u64,
}

impl RequestCounts {
    /// Whether at least one request, and at least `percent` percent of all requests, were acknowledged.
    pub fn has_acknowledged_percent(&self, percent: u64) -> bool {
        let total = self.acknowledged + self.refused + self.uncertain;
        self.acknowledged > 0 && self.acknowledged * 100 >= total * percent
    }

    pub fn without_lost(self) -> RequestCounts {
        RequestCounts {
            uncertain: self.uncertain - self.lost,
            lost: 0,
            ..self
        }
    }

    pub fn add(&mut self, other: RequestCounts) {
        self.acknowledged += other.acknowledged;
        self.refused += other.refused;
        self.uncertain += other.uncertain;
        self.lost += other.lost;
        self.evicted += other.evicted;
    }
}

/// All client operations of a simulation, by kind of key.
#[derive(Default)]
pub struct History {
    pub register_requests: RefCell<Vec<KeyRequest>>,
    pub list_transactions: RefCell<Vec<Event>>,
    pub string_transactions: RefCell<Vec<Event>>,
    /// Operations on lists that clients pop from, possibly blocking.
    pub queue_requests: RefCell<Vec<KeyRequest>>,
    /// For each queue and node process, how many attempts to pop an outage may have interrupted.
    pub interrupted_pops: RefCell<BTreeMap<(u64, Option<Process>), u64>>,
    /// The node processes that have lived until the end of the run.
    pub survivors: RefCell<Vec<Process>>,
    /// Every delivery of a stream entry to a consumer.
    pub stream_deliveries: RefCell<Vec<StreamDelivery>>,
    /// The key and entry id of each stream entry that a consumer has acknowledged.
    pub acked_stream_entries: RefCell<BTreeSet<(u64, String)>>,
    /// The ids of the batches of evictable keys (keys with a TTL) whose writes were acknowledged.
    pub evictable_batch_ids: RefCell<Vec<u64>>,
    /// The commands of the pipelining clients (see the module `pipelines`).
    pub pipelined_ops: RefCell<Vec<PipelinedOp>>,
    /// The final reads of those clients' keys: the key, the number of commands that completed before the read, and the
    /// value.
    pub final_pipelined_reads: RefCell<Vec<(u64, usize, String)>>,
    pub request_counts: Cell<RequestCounts>,
    last_unique_id: Cell<u64>,
}

impl History {
    pub fn new() -> Rc<History> {
        Rc::default()
    }

    /// Returns a number that is unique in this simulation.
    pub fn next_unique_id(&self) -> u64 {
        self.last_unique_id.set(self.last_unique_id.get() + 1);
        self.last_unique_id.get()
    }

    pub fn generations(&self) -> KeyGenerations {
        // Each transaction records two events: its invocation and its completion.
        let transactions = |events: &RefCell<Vec<Event>>| events.borrow().len() / 2;
        KeyGenerations {
            registers: (self.register_requests.borrow().len() / OPS_PER_GENERATION) as u64,
            lists: (transactions(&self.list_transactions) / OPS_PER_GENERATION) as u64,
            strings: (transactions(&self.string_transactions) / OPS_PER_GENERATION) as u64,
            queues: (self.queue_requests.borrow().len() / OPS_PER_GENERATION) as u64,
        }
    }

    pub fn now_ns() -> u64 {
        sim::now_ns().unwrap_or(0)
    }

    pub fn record_eviction(&self) {
        let mut counts = self.request_counts.get();
        counts.evicted += 1;
        self.request_counts.set(counts);
    }

    pub fn count_outcome<T>(&self, result: &Result<T, RequestError>) {
        let (mut counts, error) = (self.request_counts.get(), result.as_ref().err());
        counts.lost += u64::from(error.is_some_and(|error| error.reason == NODE_ENDED));
        match error.map_or(EventKind::Ok, |error| error.kind) {
            EventKind::Ok => counts.acknowledged += 1,
            EventKind::Fail => counts.refused += 1,
            EventKind::Info | EventKind::Invoke => counts.uncertain += 1,
        }
        self.request_counts.set(counts);
    }
}
