//! The history of client operations and their results, in virtual time order.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use quorate::rt::sim;

use crate::history::{Event, EventKind};
use crate::pipelines::PipelinedOp;

/// Keys of each kind in use at a time. After `OPS_PER_GENERATION` requests, a new generation of keys replaces them.
pub const KEYS: u64 = 3;
const OPS_PER_GENERATION: usize = 40;

/// The current generation for each kind of key.
#[derive(Clone, Copy, Debug)]
pub struct Generations {
    pub registers: u64,
    pub lists: u64,
    pub strings: u64,
    pub queues: u64,
}

impl Generations {
    pub fn keys(generation: u64) -> std::ops::Range<u64> {
        generation * KEYS..(generation + 1) * KEYS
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

/// One request on one key. `ended` is `u64::MAX` if the outcome is unknown.
#[derive(Clone, Debug)]
pub struct KeyRequest {
    pub client: u64,
    pub key: u64,
    pub started: u64,
    pub ended: u64,
    pub op: KeyOp,
}

/// The delivery of a stream entry to a consumer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamDelivery {
    pub key: u64,
    pub id: String,
    pub client: u64,
    /// The entry had already been acknowledged.
    pub was_acked: bool,
}

/// Request counts by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestCounts {
    pub acknowledged: u64,
    pub refused: u64,
    pub uncertain: u64,
    /// Reads that found their key evicted.
    pub evicted: u64,
}

impl RequestCounts {
    /// Whether any requests were acknowledged, and at least `percent` of all.
    pub fn has_acknowledged(&self, percent: u64) -> bool {
        let total = self.acknowledged + self.refused + self.uncertain;
        self.acknowledged > 0 && self.acknowledged * 100 >= total * percent
    }

    pub fn add(&mut self, other: RequestCounts) {
        self.acknowledged += other.acknowledged;
        self.refused += other.refused;
        self.uncertain += other.uncertain;
        self.evicted += other.evicted;
    }
}

/// All client operations of a run, by kind of key.
#[derive(Default)]
pub struct History {
    pub registers: RefCell<Vec<KeyRequest>>,
    pub lists: RefCell<Vec<Event>>,
    pub strings: RefCell<Vec<Event>>,
    /// Operations on lists that clients pop from, possibly blocking.
    pub queues: RefCell<Vec<KeyRequest>>,
    /// Stream deliveries, and the keys and ids that consumers have acknowledged.
    pub deliveries: RefCell<Vec<StreamDelivery>>,
    pub acked_stream_entries: RefCell<BTreeSet<(u64, String)>>,
    /// The numbers of the evictable keys whose writes were acknowledged.
    pub evictable_keys: RefCell<Vec<u64>>,
    /// The commands of the clients in `pipelines`, and the final values of their keys.
    pub pipelined: RefCell<Vec<PipelinedOp>>,
    pub pipelined_values: RefCell<Vec<(u64, usize, String)>>,
    pub counts: Cell<RequestCounts>,
    last_unique: Cell<u64>,
}

impl History {
    pub fn new() -> Rc<History> {
        Rc::default()
    }

    /// Returns a number that is unique in this run.
    pub fn next_unique(&self) -> u64 {
        self.last_unique.set(self.last_unique.get() + 1);
        self.last_unique.get()
    }

    pub fn generations(&self) -> Generations {
        // Each transaction records two events: its invocation and its completion.
        let transactions = |events: &RefCell<Vec<Event>>| events.borrow().len() / 2;
        Generations {
            registers: (self.registers.borrow().len() / OPS_PER_GENERATION) as u64,
            lists: (transactions(&self.lists) / OPS_PER_GENERATION) as u64,
            strings: (transactions(&self.strings) / OPS_PER_GENERATION) as u64,
            queues: (self.queues.borrow().len() / OPS_PER_GENERATION) as u64,
        }
    }

    pub fn now() -> u64 {
        sim::now_ns().unwrap_or(0)
    }

    pub fn record_eviction(&self) {
        let mut counts = self.counts.get();
        counts.evicted += 1;
        self.counts.set(counts);
    }

    pub fn count_outcome(&self, kind: EventKind) {
        let mut counts = self.counts.get();
        match kind {
            EventKind::Ok => counts.acknowledged += 1,
            EventKind::Fail => counts.refused += 1,
            EventKind::Info | EventKind::Invoke => counts.uncertain += 1,
        }
        self.counts.set(counts);
    }
}
