//! A core's part of the eventual databases, and commands on it.

use std::sync::Arc;

use crate::acl::User;
use crate::catalog::Catalog;
use crate::clock;
use crate::command::{At, Context, Denied, Fanout, Flags, Listener, Rng, Spec, added_by, run};
use crate::keyspace::{Change, ChangeSink, Event, Events, Hash64, Keyspace, Table, WriteHandle};
use crate::limits::DATABASES;
use crate::metrics::Timing;
use crate::resp::{Args, Reply, parse_int};
use crate::slot::slot_of;

use super::Stamp;
use super::metadata::{Beside, Counter, Gone, Metadata};
use super::state::{Part, State, Times};

/// What the books need to hear of.
pub(super) const HEARD: Events = Events::of(&[
    Event::Created,
    Event::Written,
    Event::ExpirySet,
    Event::ExpiryTaken,
    Event::Removed,
    Event::Expired,
    Event::Flushed,
]);

/// The eventual databases of a shard's slots.
pub struct Replica {
    pub(super) keyspace: Keyspace,
    pub(super) metadata_by_db: Vec<Metadata>,
    pub(super) sink: ChangeSink,
    pub(super) rng: Rng,
    /// This shard, and how many there are.
    pub(super) place: (usize, usize),
    /// Hashes keys as the keyspace does.
    pub(super) hasher: Table,
    /// Deletes up to here are forgotten.
    pub(super) forgotten: Stamp,
    /// Some node has forgotten deletes up to here: what is written now is newer.
    pub(super) ground: Stamp,
    /// There are other nodes, who are to hear of changes.
    pub(super) has_peers: bool,
    /// Where the search for deletes that may be forgotten goes on: database, and place.
    pub(super) forgetting: (usize, u64),
    /// Keys to be told, taken out of the books.
    pub(super) telling: Vec<(u8, Hash64)>,
    /// Which databases are eventual: bit n for database n.
    pub(super) databases: u16,
    /// Up to where the command that runs empties a database; 0: up to all that there is.
    emptying: Stamp,
    revised: Option<Arc<Catalog>>,
    noted: Vec<Noted>,
    lives: Vec<Life>,
}

/// A command for the replica.
pub struct Request<'r> {
    pub spec: &'static Spec,
    pub db: u8,
    pub args: Args<'r>,
    /// The time that the nodes share, Unix ms.
    pub now_ms: u64,
    pub resp3: bool,
    /// Whose rights bind what a script calls; `None`: nobody's do.
    pub user: Option<Arc<User>>,
    pub is_memory_full: bool,
}

/// What a replica holds, for `INFO`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Held {
    pub keys: usize,
    /// Deletes that are remembered.
    pub gone: usize,
    /// Bytes of all of it, about.
    pub bytes: usize,
}

impl Held {
    /// With what another core holds.
    pub fn add(&mut self, other: Held) {
        self.keys += other.keys;
        self.gone += other.gone;
        self.bytes += other.bytes;
    }

    /// As `INFO` says it.
    pub fn fields(&self) -> [(String, String); 3] {
        let field = |name: &str, value: usize| (format!("eventual_{name}"), value.to_string());
        [
            field("keys", self.keys),
            field("deletes_remembered", self.gone),
            field("bytes", self.bytes),
        ]
    }
}

/// An event of a key of the command that runs.
struct Noted {
    hash: Hash64,
    /// Of a key that is gone.
    slot: u16,
    event: Event,
    /// What was added, where the command adds.
    added: Option<i64>,
}

/// What a command finds of one of its keys, and what it makes of it.
struct Life {
    hash: Hash64,
    slot: u16,
    times: Times,
    /// What was there before this is gone, where there is nothing.
    gone_before: Stamp,
    is_there: bool,
    is_changed: bool,
    /// The counter began with this command.
    begins: bool,
    changes: u64,
    amount: i64,
}

impl Life {
    /// Follows an event of the command that has this stamp.
    fn follow(&mut self, noted: &Noted, stamp: Stamp) {
        let is_new = self.times.written == stamp;
        match (noted.event, noted.added) {
            (Event::Created, Some(by)) if !is_new => {
                let begin = self.gone_before;
                (self.times.written, self.times.touched) = (begin, begin);
                (self.begins, self.changes, self.amount) = (true, 1, by);
                self.is_there = true;
            }
            (Event::Written, Some(by)) if !is_new => {
                self.changes += 1;
                self.amount = self.amount.wrapping_add(by);
            }
            (Event::Created | Event::Written, _) => {
                (self.times.written, self.times.touched) = (stamp, stamp);
                (self.begins, self.changes, self.amount) = (false, 0, 0);
                self.is_there = true;
            }
            (Event::ExpirySet | Event::ExpiryTaken, _) => self.times.touched = stamp,
            (Event::Removed, _) => {
                (self.times.written, self.times.touched) = (stamp, stamp);
                self.times.expires_at_ms = 0;
                (self.is_there, self.slot, self.changes) = (false, noted.slot, 0);
            }
            (Event::Expired, _) => {
                (self.is_there, self.slot, self.changes) = (false, noted.slot, 0);
            }
            _ => return,
        }
        self.is_changed = true;
    }
}

/// Hears for the books what a command does.
struct Ear<'e, L> {
    listener: &'e mut L,
    noted: &'e mut Vec<Noted>,
    hasher: &'e Table,
}

impl<L: Listener> Listener for Ear<'_, L> {
    #[inline]
    fn asked(&self) -> Events {
        // A Redis that follows is sent what is in the log: nobody would take what is written down for it here.
        HEARD.or(self.listener.asked()).not_passed_on()
    }

    fn publish(&mut self, spec: &'static Spec, args: Args<'_>, fanout: Fanout) {
        self.listener.publish(spec, args, fanout);
    }

    fn script_calls(&mut self, db: u8, spec: &Spec, args: Args<'_>) {
        self.listener.script_calls(db, spec, args);
    }

    fn changed(&mut self, at: At, spec: &Spec, args: Args<'_>, changes: Vec<Change>) {
        let added = added_by(spec, args);
        for change in changes.iter().filter(|change| HEARD.has(change.event)) {
            let key = change.key.bytes().unwrap_or_default();
            let is_gone = matches!(change.event, Event::Removed | Event::Expired);
            self.noted.push(Noted {
                hash: self.hasher.hash(key),
                slot: if is_gone { slot_of(key) } else { 0 },
                event: change.event,
                added,
            });
        }
        self.listener.changed(at, spec, args, changes);
    }

    fn begin(&mut self, spec: &Spec, args: Args<'_>) -> Timing {
        self.listener.begin(spec, args)
    }

    fn ended(&mut self, spec: &Spec, args: Args<'_>, timing: Timing, reply: &Reply<'_>) {
        self.listener.ended(spec, args, timing, reply);
    }

    fn denied(&mut self, user: &User, denied: Denied, spec: &'static Spec, args: Args<'_>) {
        self.listener.denied(user, denied, spec, args);
    }
}

impl Replica {
    /// Shard `place.0` of `place.1`, empty; `seed` fixes the order of scans, the same on all nodes.
    pub fn new(place: (usize, usize), seed: u64) -> Replica {
        Replica {
            keyspace: Keyspace::new(seed),
            metadata_by_db: (0..DATABASES).map(|_| Metadata::default()).collect(),
            sink: ChangeSink::default(),
            rng: Rng::new(rand::random()),
            place,
            hasher: Table::new(seed),
            forgotten: Stamp::default(),
            ground: Stamp::default(),
            has_peers: false,
            forgetting: (0, 0),
            telling: Vec::new(),
            databases: 0,
            emptying: Stamp::default(),
            revised: None,
            noted: Vec::new(),
            lives: Vec::new(),
        }
    }

    /// The keys, for looking at.
    pub fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    /// O(databases).
    pub fn held(&self) -> Held {
        let gone = self
            .metadata_by_db
            .iter()
            .map(|metadata| metadata.gone.len())
            .sum();
        let beside: usize = self
            .metadata_by_db
            .iter()
            .map(|metadata| metadata.beside.len())
            .sum();
        let databases = || self.keyspace.databases();
        Held {
            keys: databases().map(|db| db.len()).sum(),
            gone,
            bytes: databases().map(|db| db.bytes()).sum::<usize>()
                + gone * 2 * size_of::<(u64, Gone)>()
                + beside * 2 * size_of::<(Hash64, Beside)>(),
        }
    }

    /// These databases are eventual from now on, bit n for database n. Those that are no more, or were not, are empty.
    pub fn declare(&mut self, databases: u16) {
        let changed = self.databases ^ databases;
        for db in (0..DATABASES).filter(|db| changed >> db & 1 != 0) {
            self.metadata_by_db[db] = Metadata::default();
            WriteHandle::new(self.keyspace.db_mut(db), &mut self.sink, db, 0, 0).clear();
        }
        self.sink.take();
        self.databases = databases;
    }

    /// There are other nodes or not. This one has forgotten deletes up to `forgotten`, and some node up to `ground`.
    pub fn follow(&mut self, has_peers: bool, forgotten: Stamp, ground: Stamp) {
        if self.has_peers && !has_peers {
            for metadata in &mut self.metadata_by_db {
                metadata.changed.clear();
                metadata.gone.clear();
            }
        }
        if has_peers && !self.has_peers {
            // Of a node that was alone, nobody knows what it deleted.
            let newest = self.metadata_by_db.iter().map(|metadata| metadata.newest);
            self.forgotten = newest.fold(self.forgotten, Stamp::max);
        }
        self.has_peers = has_peers;
        self.forgotten = self.forgotten.max(forgotten);
        self.ground = self.ground.max(ground).max(self.forgotten);
    }

    /// Runs a command on keys of this shard, and lets `answer` see its reply. `listener` hears of changes.
    #[inline]
    pub fn run<L: Listener>(
        &mut self,
        request: Request<'_>,
        catalog: &Catalog,
        listener: &mut L,
        answer: impl FnOnce(&mut L, &Reply<'_>),
    ) {
        let (db, args) = (request.db, request.args);
        let stamp = match request.spec.flags.has(Flags::READONLY) {
            true => Stamp::default(),
            false => self.look(request.spec, db, args, request.now_ms),
        };
        let mut context = Context {
            keyspace: &mut self.keyspace,
            others: &mut [],
            catalog,
            revised: &mut self.revised,
            user: request.user,
            sink: &mut self.sink,
            db: db.into(),
            now_ms: request.now_ms,
            keys_ms: request.now_ms,
            version: stamp.0,
            rng: &mut self.rng,
            shard: self.place.0,
            shards: self.place.1,
            resp3: request.resp3,
            is_memory_full: request.is_memory_full,
            is_legacy: false,
            publishes: true,
            in_script: false,
            reply_bytes_max: None,
            census: None,
        };
        let mut ear = Ear {
            listener,
            noted: &mut self.noted,
            hasher: &self.hasher,
        };
        run(request.spec, &mut context, args, &mut ear, |ear, reply| {
            answer(ear.listener, reply);
        });
        // A script that is new is kept by way of the log.
        self.revised = None;
        if !self.noted.is_empty() {
            self.settle(db, stamp);
        }
    }

    /// A stamp up to which all shards of this node are to empty a database now.
    pub fn floor_at(&self, db: u8, now_ms: u64) -> Stamp {
        let (now, newest) = (
            Stamp::at(now_ms).last_of_ms(),
            self.metadata_by_db[usize::from(db)].newest,
        );
        match newest > now.a_second_on() {
            true => now,
            false => now.max(newest),
        }
    }

    /// As [`Replica::run`], of a command that empties a database up to `floor`.
    pub fn empty<L: Listener>(
        &mut self,
        request: Request<'_>,
        floor: Stamp,
        catalog: &Catalog,
        listener: &mut L,
        answer: impl FnOnce(&mut L, &Reply<'_>),
    ) {
        let db = request.db;
        // What is newer by far has its stamp from a clock that was ahead once.
        let mut ahead = Vec::new();
        if self.has_peers && self.metadata_by_db[usize::from(db)].newest > floor.a_second_on() {
            let entries = self.keyspace.db(db.into()).table().iter();
            for entry in entries.filter(|entry| entry.version() > floor.0) {
                let gone = State::gone_before(Stamp(entry.version()).next());
                let key = entry.key();
                ahead.push((self.hasher.hash(key), slot_of(key), gone.times));
            }
        }
        self.emptying = floor;
        self.run(request, catalog, listener, answer);
        self.emptying = Stamp::default();
        if self.metadata_by_db[usize::from(db)].floor < floor {
            // There was nothing.
            self.flushed(db, floor);
        }
        for (hash, slot, times) in ahead {
            self.bury(db, hash, slot, times);
            self.metadata_by_db[usize::from(db)].changed.insert(hash);
        }
    }

    /// Looks at the keys of a write, and gives it a stamp: newer than all that is known of them.
    #[inline]
    fn look(&mut self, spec: &Spec, db: u8, args: Args<'_>, now_ms: u64) -> Stamp {
        if self.metadata_by_db[usize::from(db)].sweep.is_some() {
            self.clean_named(spec, db, args, now_ms);
        }
        let (metadata, table) = (
            &self.metadata_by_db[usize::from(db)],
            self.keyspace.db(db.into()).table(),
        );
        let ground = self.ground.max(metadata.floor);
        let mut stamp = Stamp::at(now_ms).max(ground.next());
        if !spec.has_keys() {
            // What goes with the whole database is older.
            return match self.emptying {
                Stamp(0) => stamp.max(metadata.newest),
                floor => floor,
            };
        }
        let lives = &mut self.lives;
        lives.clear();
        spec.each_key(args, |at| {
            let key = args.get(at);
            let hash = table.hash(key);
            let entry = table.get(hash, key);
            let times = match entry {
                Some(entry) => metadata.times_of(hash, entry),
                None => metadata.gone(hash).map(Gone::times).unwrap_or_default(),
            };
            let is_over = entry.is_none_or(|entry| entry.is_expired(now_ms));
            let gone_before = match is_over {
                true => times.end(now_ms).max(metadata.floor).next(),
                false => Stamp::default(),
            };
            stamp = stamp.max(times.newest).max(gone_before).next();
            lives.push(Life {
                hash,
                slot: 0,
                times,
                gone_before,
                is_there: entry.is_some(),
                is_changed: false,
                begins: false,
                changes: 0,
                amount: 0,
            });
        });
        stamp
    }

    /// Enters in the books what a command with this stamp has done.
    fn settle(&mut self, db: u8, stamp: Stamp) {
        let (mut noted, mut lives) = (
            std::mem::take(&mut self.noted),
            std::mem::take(&mut self.lives),
        );
        let mut at = 0;
        for one in noted.drain(..) {
            if one.event == Event::Flushed {
                self.flushed(db, stamp);
                continue;
            }
            // Events come in the order of the keys, mostly.
            let places = (at..lives.len()).chain(0..at);
            if let Some(place) = { places }.find(|place| lives[*place].hash == one.hash) {
                at = place;
                lives[place].follow(&one, stamp);
            }
        }
        for life in lives.drain(..).filter(|life| life.is_changed) {
            self.keep(db, &life, stamp);
        }
        (self.noted, self.lives) = (noted, lives);
    }

    fn keep(&mut self, db: u8, life: &Life, stamp: Stamp) {
        let metadata = &mut self.metadata_by_db[usize::from(db)];
        metadata.newest = metadata.newest.max(stamp);
        if self.has_peers {
            metadata.changed.insert(life.hash);
        }
        if !life.is_there {
            metadata.beside.remove(&life.hash);
            self.bury(db, life.hash, life.slot, life.times);
            return;
        }
        if !metadata.gone.is_empty() {
            metadata.gone.remove(&life.hash.place());
        }
        if life.times.written == stamp {
            if !metadata.beside.is_empty() {
                metadata.beside.remove(&life.hash);
            }
            return;
        }
        let mut beside = match life.begins {
            true => Beside::default(),
            false => metadata.beside.remove(&life.hash).unwrap_or_default(),
        };
        (beside.written, beside.touched) = (life.times.written, life.times.touched);
        if life.changes > 0 {
            let table = self.keyspace.db(db.into()).table();
            let entry = table.find(life.hash, |_| true);
            let sum = entry.and_then(|entry| entry.string()?.as_int());
            let counter = beside.counter.get_or_insert_with(|| {
                let base = sum.unwrap_or(0).wrapping_sub(life.amount);
                Box::new(Counter {
                    base: (!life.begins).then_some(base),
                    ..Counter::default()
                })
            });
            counter.add(life, stamp, &mut self.rng);
        }
        metadata.beside.insert(life.hash, beside);
    }

    /// Remembers that a key is gone, for as long as another node may not have heard of it.
    pub(super) fn bury(&mut self, db: u8, hash: Hash64, slot: u16, times: Times) {
        if !self.has_peers {
            return;
        }
        let gone = Gone {
            written: times.written,
            touched: times.touched,
            expires_at_ms: times.expires_at_ms,
            slot,
            since_s: (clock::steady_ms() / 1000) as u32,
        };
        let metadata = &mut self.metadata_by_db[usize::from(db)];
        metadata.gone.insert(hash.place(), gone);
    }

    /// All keys of a database are gone.
    fn flushed(&mut self, db: u8, floor: Stamp) {
        let metadata = &mut self.metadata_by_db[usize::from(db)];
        let floor = floor.max(metadata.floor);
        let mut gone = std::mem::take(&mut metadata.gone);
        gone.retain(|_, gone| gone.newest() > floor);
        *metadata = Metadata {
            floor,
            newest: floor,
            gone,
            ..Metadata::default()
        };
    }
}

impl Counter {
    /// Adds what a command of this replica did.
    fn add(&mut self, life: &Life, stamp: Stamp, rng: &mut Rng) {
        if self.own == 0 {
            self.own = rng.number().max(1);
        }
        let own = self.own;
        match self.parts.binary_search_by_key(&own, |part| part.id) {
            Ok(at) => {
                let part = &mut self.parts[at];
                part.changes += life.changes;
                part.amount = part.amount.wrapping_add(life.amount);
            }
            Err(at) => {
                let part = Part {
                    id: own,
                    began: stamp,
                    changes: life.changes,
                    amount: life.amount,
                };
                self.parts.insert(at, part);
            }
        }
    }
}

/// The number that a text is.
pub(super) fn number_of(value: &[u8]) -> Option<i64> {
    parse_int(value)
}
