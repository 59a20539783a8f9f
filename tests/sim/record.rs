//! What clients did and what came back, in the order of virtual time.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use quorate::rt::sim;

use crate::history::{Event, Kind};
use crate::pipelines::PipelinedOp;

/// Keys in use at a time, of each kind; after their share of requests they make room for new ones,
/// the next generation.
pub const KEYS: u64 = 3;
const OPS_PER_GENERATION: usize = 40;

/// The generation of keys that is in use, of each kind.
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

/// What was done to one key, and what came back.
#[derive(Clone, Debug, PartialEq)]
pub enum KeyOp {
    Set(String),
    /// The length behind it, where it is known.
    Append(String, Option<i64>),
    Get(Option<String>),
    Pop(Popped),
}

/// What was taken from the front of a queue.
#[derive(Clone, Debug, PartialEq)]
pub enum Popped {
    One(String),
    Nothing,
    /// One element at most.
    Unknown,
}

/// One request for one key. `ended` is the end of time where its end was not heard of.
#[derive(Clone, Debug)]
pub struct KeyRequest {
    pub client: u64,
    pub key: u64,
    pub started: u64,
    pub ended: u64,
    pub op: KeyOp,
}

/// An entry of a stream that a consumer of its group was given.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamDelivery {
    pub key: u64,
    pub id: String,
    pub client: u64,
    /// It was acknowledged before.
    pub was_acked: bool,
}

/// How many requests came to which end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub acknowledged: u64,
    pub refused: u64,
    pub uncertain: u64,
    /// Reads that found a key gone for want of room.
    pub evicted: u64,
}

impl Counts {
    /// Whether at least so many percent of the requests were acknowledged, and there were any.
    pub fn has_acknowledged(&self, percent: u64) -> bool {
        let total = self.acknowledged + self.refused + self.uncertain;
        self.acknowledged > 0 && self.acknowledged * 100 >= total * percent
    }

    pub fn add(&mut self, other: Counts) {
        self.acknowledged += other.acknowledged;
        self.refused += other.refused;
        self.uncertain += other.uncertain;
        self.evicted += other.evicted;
    }
}

/// Everything that was recorded.
#[derive(Default)]
pub struct History {
    pub registers: RefCell<Vec<KeyRequest>>,
    pub lists: RefCell<Vec<Event>>,
    pub strings: RefCell<Vec<Event>>,
    /// Lists from which clients pop, and may wait for that.
    pub queues: RefCell<Vec<KeyRequest>>,
    /// What consumers of groups were given, and what they have acknowledged: keys and ids.
    pub deliveries: RefCell<Vec<StreamDelivery>>,
    pub acknowledged: RefCell<BTreeSet<(u64, String)>>,
    /// Keys that may go for want of room were set with these numbers, and acknowledged.
    pub cached: RefCell<Vec<u64>>,
    /// The commands of `pipelines`, and what their keys held at the end.
    pub pipelined: RefCell<Vec<PipelinedOp>>,
    pub pipelined_values: RefCell<Vec<(u64, usize, String)>>,
    pub counts: Cell<Counts>,
    next: Cell<u64>,
}

impl History {
    pub fn new() -> Rc<History> {
        Rc::default()
    }

    /// A number that was never given before.
    pub fn unique(&self) -> u64 {
        self.next.set(self.next.get() + 1);
        self.next.get()
    }

    pub fn generations(&self) -> Generations {
        // A transaction is two events.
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

    pub fn count(&self, kind: Kind) {
        let mut counts = self.counts.get();
        match kind {
            Kind::Ok => counts.acknowledged += 1,
            Kind::Fail => counts.refused += 1,
            Kind::Info | Kind::Invoke => counts.uncertain += 1,
        }
        self.counts.set(counts);
    }
}
