//! A core's part of the eventual databases, and what it knows of the other nodes'.

use std::collections::VecDeque;

use crate::catalog::Catalog;
use crate::clock;
use crate::command::{At, Fanout, Flags, Listener, Spec};
use crate::eventual::sync::News;
use crate::eventual::{Held, Replica, Stamp};
use crate::keyspace::{Change, Events, Keyspace};
use crate::metrics::{CoreMetrics, Timing};
use crate::node::raft_core::SEED;
use crate::resp::{Args, Error, Reply, Span};
use crate::tracking::ClientAt;

use super::message::Reads;
use super::outbox::Outboxes;

const LOADING: Error = Error::fixed(
    "LOADING this node has no copy of its eventual databases yet: another node gives it one",
);

/// What a core has of eventual databases.
pub struct Eventual {
    /// Which they are: bit n for database n.
    databases: u16,
    pub replica: Option<Box<Replica>>,
    pub news: News,
    /// The last that was told to the other cores; on the Raft core.
    pub told: Option<News>,
    /// Commands for the replicas of other cores, by core.
    pub out: Vec<Reads>,
    /// Commands of other cores that were not carried out yet.
    pub inbox: VecDeque<Reads>,
    /// When changes are next handed over, on the steady clock; 0: as soon as possible.
    pub next_ms: u64,
    /// There is no room here, and nothing may go.
    pub is_full: bool,
}

/// What a core tells the Raft core for the other nodes.
pub struct Changed {
    pub records: Vec<u8>,
    /// Deletes up to here are forgotten, and so many remembered.
    pub forgotten: Stamp,
    pub gone: usize,
    /// This core refuses what needs room.
    pub is_full: bool,
}

impl Eventual {
    pub fn new(cores: usize) -> Eventual {
        Eventual {
            databases: 0,
            replica: None,
            news: News::default(),
            told: None,
            out: (0..cores).map(|_| Reads::default()).collect(),
            inbox: VecDeque::new(),
            next_ms: 0,
            is_full: false,
        }
    }

    /// Whether a database is eventual.
    #[inline]
    pub fn has(&self, db: u8) -> bool {
        self.databases >> db & 1 != 0
    }

    /// Whether any is.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.databases != 0
    }

    /// Follows the catalog. `place`: this core's shard, and how many there are. Answers whether something changed.
    pub fn follow(&mut self, catalog: &Catalog, place: Option<(usize, usize)>) -> bool {
        let databases = catalog.eventual_databases();
        if databases == self.databases {
            return false;
        }
        if !self.is_on() {
            // Until it is known otherwise.
            self.news.is_loading = true;
        }
        self.databases = databases;
        self.told = None;
        match (databases, place) {
            (0, _) | (_, None) => self.replica = None,
            (_, Some(place)) => {
                let replica = &mut self.replica;
                let replica = replica.get_or_insert_with(|| Replica::new(place, SEED).into());
                replica.declare(databases);
                replica.follow(true, Stamp::default(), Stamp::default());
            }
        }
        true
    }

    pub fn hear(&mut self, news: News) {
        self.news = news;
        if let Some(replica) = &mut self.replica {
            replica.follow(news.has_peers, news.forgotten, news.ground);
        }
    }

    /// The time that the nodes share; of a node that is alone, its own, `now_ms`.
    #[inline]
    pub fn now_ms(&self, now_ms: u64) -> u64 {
        match self.news.has_peers {
            true => clock::steady_ms().saturating_add_signed(self.news.offset),
            false => now_ms,
        }
    }

    /// Whether what needs room is refused: here, or on another node that would have to take it, too.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.is_full || self.news.is_full
    }

    /// Why a command cannot be carried out now.
    #[inline]
    pub fn trouble(&self, spec: &Spec) -> Option<Error> {
        if self.news.is_loading {
            return Some(LOADING);
        }
        (self.is_full() && spec.flags.has(Flags::DENYOOM)).then_some(Error::OUT_OF_MEMORY)
    }

    /// The keys of a database that is eventual.
    pub fn keyspace_of(&self, db: usize) -> Option<&Keyspace> {
        let replica = self.replica.as_ref().filter(|_| self.has(db as u8));
        replica.map(|replica| replica.keyspace())
    }

    pub fn held(&self) -> Held {
        self.replica
            .as_ref()
            .map(|one| one.held())
            .unwrap_or_default()
    }
}

/// Hears what a command does on this core's replica.
pub(in crate::node) struct Hearing<'h> {
    pub out: &'h mut Outboxes,
    pub metrics: &'h mut CoreMetrics,
    /// Who asked for it.
    pub by: Option<ClientAt>,
}

impl Listener for Hearing<'_> {
    #[inline]
    fn asked(&self) -> Events {
        self.out.asked
    }

    fn publish(&mut self, spec: &'static Spec, args: Args<'_>, fanout: Fanout) {
        self.out.pubsub.publish_nested(spec, args, fanout);
    }

    #[inline]
    fn script_calls(&mut self, db: u8, spec: &Spec, args: Args<'_>) {
        self.out.show_call(db, spec, args);
    }

    fn changed(&mut self, _: At, spec: &Spec, args: Args<'_>, changes: Vec<Change>) {
        self.out
            .tell_changes(self.metrics, self.by, spec, args, &changes);
    }

    fn begin(&mut self, spec: &Spec, args: Args<'_>) -> Timing {
        self.metrics.time(self.out.is_short(spec, args))
    }

    fn ended(&mut self, spec: &Spec, args: Args<'_>, timing: Timing, reply: &Reply<'_>) {
        let error = match reply {
            Reply::Error(error) => Some(&*error.0),
            _ => None,
        };
        let us = self.metrics.ran(spec.id, timing, error);
        if let Some(us) = us.filter(|us| *us >= self.out.slow_us_min) {
            self.out.note_slow(self.metrics, spec, args, us, None);
        }
    }
}

/// Arguments of a command that nobody sent.
pub(in crate::node) fn no_args() -> Args<'static> {
    static NAME: [Span; 1] = [Span { start: 0, end: 0 }];
    Args::new(b"", &NAME)
}
