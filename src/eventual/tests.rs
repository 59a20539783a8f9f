//! Several replicas with clocks that are wrong, which hear of each other in part and late.

use std::collections::{BTreeMap, HashMap};

use crate::catalog::{Catalog, Change};
use crate::clock;
use crate::command::{Listener, by_name};
use crate::keyspace::{Events, OrderSlice};
use crate::resp::{Args, OwnedArgs, Protocol, Span, encode};
use crate::slot::{shard_of, slot_of};

use super::replica::{Replica, Request};
use super::*;

const NOW_MS: u64 = 1_800_000_000_000;
const HOUR_MS: i64 = 3_600_000;

/// A node with some shards.
struct Node {
    replicas: Vec<Replica>,
    clock_off_ms: i64,
}

struct Room {
    nodes: Vec<Node>,
    now_ms: u64,
    catalog: Catalog,
}

impl Room {
    fn new(shards: &[usize]) -> Room {
        let mut catalog = Catalog::default();
        let setting = ("eventual-databases".to_string(), "0".to_string());
        catalog.make(Change::of_settings(&[setting])).unwrap();
        let node = |shards: &usize| {
            let replica = |shard| {
                let mut replica = Replica::new((shard, *shards), 7);
                replica.declare(1);
                replica.follow(true, Stamp::default(), Stamp::default());
                replica
            };
            Node {
                replicas: (0..*shards).map(replica).collect(),
                clock_off_ms: 0,
            }
        };
        Room {
            nodes: shards.iter().map(node).collect(),
            now_ms: NOW_MS,
            catalog,
        }
    }

    fn clock_of(&self, node: usize) -> u64 {
        self.now_ms
            .saturating_add_signed(self.nodes[node].clock_off_ms)
    }

    fn ask(&mut self, node: usize, line: &str) -> String {
        self.ask_heard(node, line, &mut ())
    }

    fn ask_heard(&mut self, node: usize, line: &str, listener: &mut impl Listener) -> String {
        let words = OwnedArgs::new(line.split(' '));
        let args = words.args();
        let now_ms = self.clock_of(node);
        let replicas = &mut self.nodes[node].replicas;
        let key = args.at(1).unwrap_or_default();
        let shard = shard_of(slot_of(key), replicas.len());
        let request = Request {
            spec: by_name(args.get(0)).unwrap(),
            db: 0,
            args,
            now_ms,
            resp3: false,
            user: None,
            is_memory_full: false,
        };
        let mut out = Vec::new();
        replicas[shard].run(request, &self.catalog, listener, |_, reply| {
            encode(reply, Protocol::Resp2, &mut out);
        });
        String::from_utf8(out).unwrap()
    }

    fn get(&mut self, node: usize, key: &str) -> Option<String> {
        let reply = self.ask(node, &format!("get {key}"));
        let text = reply
            .split("\r\n")
            .nth(1)
            .filter(|_| !reply.starts_with("$-1"));
        text.map(String::from)
    }

    fn give(&mut self, to: usize, records: &[u8]) {
        let now_ms = self.clock_of(to);
        for replica in &mut self.nodes[to].replicas {
            replica.take(records, now_ms, Events::NONE).unwrap();
        }
    }

    /// Sends what has changed; some of it is lost.
    fn push(&mut self, mut is_lost: impl FnMut() -> bool) {
        for from in 0..self.nodes.len() {
            let mut records = Vec::new();
            for replica in &mut self.nodes[from].replicas {
                replica.tell_floors(&mut records);
                while replica.tell_changed(usize::MAX, &mut records) {}
            }
            for to in (0..self.nodes.len()).filter(|to| *to != from) {
                if !is_lost() {
                    self.give(to, &records);
                }
            }
        }
    }

    fn items_of(&mut self, node: usize, since: Stamp) -> BTreeMap<u64, Item> {
        let now_ms = self.clock_of(node);
        let mut list = Vec::new();
        for replica in &mut self.nodes[node].replicas {
            replica.list(OrderSlice::WHOLE, since, now_ms, &mut list);
        }
        items(&list).map(|item| (item.place, item)).collect()
    }

    fn fetch(&self, node: usize, places: impl Iterator<Item = u64>) -> Vec<u8> {
        let (mut asked, mut records) = (Vec::new(), Vec::new());
        for place in places {
            asked.push(0);
            asked.extend_from_slice(&place.to_le_bytes());
        }
        for replica in &self.nodes[node].replicas {
            replica.fetch(&asked, &mut records);
        }
        records
    }

    fn forgotten(&self, node: usize) -> Stamp {
        let replicas = self.nodes[node].replicas.iter();
        replicas.map(|one| one.forgotten).max().unwrap()
    }

    /// Two nodes compare all they have. Answers whether something differed.
    fn compare(&mut self, one: usize, other: usize) -> bool {
        let since = self.forgotten(one).max(self.forgotten(other));
        let (own, theirs) = (self.items_of(one, since), self.items_of(other, since));
        let lacks = |mine: &BTreeMap<u64, Item>, item: &Item| {
            let known = mine.get(&item.place);
            known.is_none_or(|known| known.mark != item.mark && item.may_tell(known))
        };
        let given: Vec<u64> = { own.values() }
            .filter(|item| lacks(&theirs, item))
            .map(|item| item.place)
            .collect();
        let brought: Vec<u64> = { theirs.values() }
            .filter(|item| lacks(&own, item))
            .map(|item| item.place)
            .collect();
        let differs = !given.is_empty() || !brought.is_empty();
        let records = self.fetch(one, given.into_iter());
        self.give(other, &records);
        let records = self.fetch(other, brought.into_iter());
        self.give(one, &records);
        differs
    }

    /// All pairs compare until nothing differs.
    fn heal(&mut self) {
        for _ in 0..20 {
            self.push(|| false);
            let mut differs = false;
            for one in 0..self.nodes.len() {
                for other in 0..one {
                    differs |= self.compare(one, other);
                }
            }
            if !differs {
                return;
            }
        }
        panic!("no end of differences");
    }

    /// All nodes remove what lies below a floor.
    fn sweep(&mut self) {
        for replica in self.nodes.iter_mut().flat_map(|node| &mut node.replicas) {
            while replica.sweep(self.now_ms, Events::NONE).1 {}
        }
    }

    /// `FLUSHDB` on all shards of a node.
    fn flush(&mut self, node: usize) {
        let now_ms = self.clock_of(node);
        let replicas = &mut self.nodes[node].replicas;
        let floor = replicas[0].floor_at(0, now_ms);
        for replica in replicas {
            let request = Request {
                spec: by_name(b"flushdb").unwrap(),
                db: 0,
                args: Args::new(b"flushdb", &[Span { start: 0, end: 7 }]),
                now_ms,
                resp3: false,
                user: None,
                is_memory_full: false,
            };
            replica.empty(request, floor, &self.catalog, &mut (), |(), _| {});
        }
    }

    /// A node forgets all deletes.
    fn forget(&mut self, node: usize) {
        let later_ms = self.now_ms + 2 * HOUR_MS as u64;
        for replica in &mut self.nodes[node].replicas {
            for _ in 0..20 {
                replica.forget(clock::steady_ms() + 10_000, later_ms);
            }
            assert_eq!(replica.held().gone, 0);
        }
        // All hear of it, and stamp what they write behind it.
        let ground = self.forgotten(node);
        for replica in self.nodes.iter_mut().flat_map(|node| &mut node.replicas) {
            replica.follow(true, Stamp::default(), ground);
        }
    }

    /// What a node knows of a key: when it was written last.
    fn written(&mut self, node: usize, key: &str) -> Stamp {
        let place = self.nodes[0].replicas[0]
            .hasher
            .hash(key.as_bytes())
            .place();
        let items = self.items_of(node, Stamp::default());
        items
            .get(&place)
            .map_or_else(Stamp::default, |item| item.written)
    }
}

#[test]
fn a_key_can_always_be_overwritten_and_deleted_stays_deleted() {
    let mut room = Room::new(&[1, 2, 1]);
    room.nodes[0].clock_off_ms = HOUR_MS;
    room.nodes[1].clock_off_ms = -HOUR_MS;
    room.ask(0, "set key ahead");
    room.heal();
    room.ask(1, "set key behind");
    room.heal();
    assert!((0..3).all(|node| room.get(node, "key") == Some("behind".into())));
    for (key, is_forgotten) in [("known", false), ("forgotten", true)] {
        room.ask(2, &format!("set {key} there"));
        room.heal();
        // One is away and keeps the key while the others delete it.
        room.ask(1, &format!("del {key}"));
        room.compare(0, 1);
        assert_eq!(room.get(2, key), Some("there".into()));
        if is_forgotten {
            room.forget(0);
            room.forget(1);
        }
        room.ask(2, &format!("set new:{key} here"));
        room.heal();
        for node in 0..3 {
            assert_eq!(room.get(node, key), None, "{key} on {node}");
            assert!(room.get(node, &format!("new:{key}")).is_some());
        }
    }
}

#[test]
fn a_flush_reaches_who_is_away() {
    let mut room = Room::new(&[2, 1]);
    (0..2000).for_each(|n| drop(room.ask(n % 2, &format!("set k{n} v"))));
    room.heal();
    room.ask(0, "set late v");
    room.now_ms += 10;
    room.nodes[1].clock_off_ms = -HOUR_MS;
    assert_eq!(room.ask(1, "flushdb"), "+OK\r\n");
    room.ask(1, "set new v");
    room.heal();
    room.sweep();
    room.heal();
    for node in 0..2 {
        let there = (0..2000).filter(|n| room.get(node, &format!("k{n}")).is_some());
        assert_eq!((there.count(), room.get(node, "new").is_some()), (0, true));
    }
}

/// Whatever the shards of a node have for clocks: what comes behind a flush stays.
#[test]
fn counters_begun_behind_a_flush_stay() {
    for (from, to) in [(0, 1), (1, 0)] {
        let mut room = Room::new(&[4, 1]);
        // One shard has gone far ahead of the clock.
        room.nodes[0].clock_off_ms = HOUR_MS;
        (0..3).for_each(|n| drop(room.ask(0, &format!("set ahead{n} v"))));
        room.heal();
        room.nodes[0].clock_off_ms = 0;
        room.flush(from);
        for n in 0..50 {
            room.ask(from, &format!("incr k{n}"));
        }
        // Not heard of there yet.
        room.now_ms += 1000;
        (0..50).for_each(|n| drop(room.ask(to, &format!("incr k{n}"))));
        for _ in 0..2 {
            room.heal();
            room.sweep();
        }
        for node in 0..2 {
            for n in 0..3 {
                assert_eq!(room.get(node, &format!("ahead{n}")), None);
            }
            let there = (0..50).filter(|n| room.get(node, &format!("k{n}")) == Some("2".into()));
            assert_eq!(there.count(), 50, "{from}: {node}");
        }
    }
}

/// A key below a floor that is not swept away yet is not there for what adds to it.
#[test]
fn what_is_added_to_a_flushed_key_begins_anew() {
    let mut room = Room::new(&[1, 1]);
    room.ask(0, "incrby count 7");
    room.ask(0, "set key v");
    room.heal();
    room.now_ms += 10;
    room.flush(0);
    room.push(|| false);
    assert_eq!(room.ask(1, "expire key 100"), ":0\r\n");
    assert_eq!(room.ask(1, "incr count"), ":1\r\n");
    room.sweep();
    room.heal();
    assert!((0..2).all(|node| room.get(node, "count") == Some("1".into())));
}

/// The others have deleted it long ago, and forgotten that; one goes on with what it had.
#[test]
fn what_is_changed_while_away_for_long_does_not_come_back() {
    let mut room = Room::new(&[1, 1, 1]);
    room.ask(0, "set key v");
    room.ask(0, "incrby hits 1000");
    room.heal();
    room.now_ms += 10;
    room.ask(1, "del key");
    room.ask(1, "del hits");
    room.compare(0, 1);
    room.forget(0);
    room.forget(1);
    room.now_ms += 10;
    room.ask(2, "expire key 100");
    room.ask(2, "incr hits");
    room.ask(0, "incr hits");
    room.heal();
    for node in 0..3 {
        assert_eq!(room.get(node, "key"), None);
        // What both have added since.
        assert_eq!(room.get(node, "hits"), Some("2".into()), "{node}");
    }
}

/// A node that was alone remembers no deletes, and yet they hold once another comes back.
#[test]
fn what_was_deleted_alone_stays_deleted() {
    let mut room = Room::new(&[1, 1]);
    room.ask(0, "set key v");
    room.heal();
    room.nodes[0].replicas[0].follow(false, Stamp::default(), Stamp::default());
    room.now_ms += 10;
    room.ask(0, "del key");
    room.nodes[0].replicas[0].follow(true, Stamp::default(), Stamp::default());
    room.heal();
    assert!((0..2).all(|node| room.get(node, "key").is_none()));
}

#[test]
fn keys_expire_everywhere_and_the_last_change_of_an_expiry_counts() {
    let mut room = Room::new(&[1, 1]);
    room.ask(0, "set key v px 1000");
    room.ask(0, "incr count");
    room.ask(0, "pexpire count 1000");
    room.heal();
    room.ask(1, "pexpire key 5000");
    room.now_ms += 2000;
    // Here it is gone, there somebody wanted it to stay.
    let expired = room.nodes[0].replicas[0].expire(room.now_ms, &mut 100, Events::ALL);
    assert_eq!(expired.len(), 2);
    assert_eq!(room.get(0, "key"), None);
    room.heal();
    assert!((0..2).all(|node| room.get(node, "key") == Some("v".into())));
    // Behind its end, both begin the counter anew.
    (0..2).for_each(|node| drop(room.ask(node, "incr count")));
    room.heal();
    assert!((0..2).all(|node| room.get(node, "count") == Some("2".into())));
}

#[test]
fn evicted_keys_go_everywhere_the_oldest_first() {
    let mut room = Room::new(&[1, 1]);
    for n in 0..2000 {
        room.now_ms += 1;
        room.ask(n % 2, &format!("set k{n} v"));
    }
    room.heal();
    let replica = &mut room.nodes[0].replicas[0];
    let bytes = replica.held().bytes as u64 / 8;
    let (changes, freed) = replica.evict(bytes, false, room.now_ms, Events::ALL);
    assert!(freed > 0 && changes.len() > 50 && replica.held().gone == 0);
    assert_eq!(replica.evict(bytes, true, room.now_ms, Events::ALL).1, 0);
    room.heal();
    room.sweep();
    let there = |room: &mut Room, node: usize| {
        let keys = (0..2000).filter(|n| room.get(node, &format!("k{n}")).is_some());
        keys.collect::<Vec<_>>()
    };
    let left = there(&mut room, 0);
    assert_eq!(left, there(&mut room, 1));
    assert!(left.iter().filter(|n| **n > 1000).count() > left.len() / 2);
}

/// Writes on all sides while clocks jump and most that is said is lost; then all is healed. Each key has its newest
/// write, counters are the sum of what was added, and it is the same everywhere.
#[test]
fn whatever_happens_all_come_to_the_same() {
    for seed in 0..60u64 {
        let mut dice = seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1;
        let mut draw = move |bound: u64| {
            dice = dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (dice >> 33) % bound
        };
        let mut room = Room::new(&[1, 2, 3]);
        let mut newest: HashMap<String, (Stamp, Option<String>)> = HashMap::new();
        let mut sums: HashMap<String, i64> = HashMap::new();
        for round in 0..8 {
            // All have all: some counters are deleted, and some nodes forget that.
            for n in 0..6 {
                if draw(3) == 0 {
                    let key = format!("count{n}");
                    room.ask(draw(3) as usize, &format!("del {key}"));
                    sums.insert(key, 0);
                }
            }
            room.heal();
            (0..3).for_each(|node| {
                if draw(2) == 0 {
                    room.forget(node);
                }
            });
            for _ in 0..60 {
                room.now_ms += draw(5);
                let node = draw(3) as usize;
                match draw(12) {
                    0 => room.nodes[node].clock_off_ms = (draw(3) as i64 - 1) * HOUR_MS,
                    1 => room.push(|| draw(2) == 0),
                    2..5 => {
                        let (key, by) = (format!("count{}", draw(6)), draw(9) as i64 - 4);
                        room.ask(node, &format!("incrby {key} {by}"));
                        *sums.entry(key).or_default() += by;
                    }
                    5 => drop(room.ask(node, &format!("incr mixed{}", draw(3)))),
                    6 => drop(room.ask(node, &format!("set mixed{} {}", draw(3), draw(9)))),
                    7 => drop(room.ask(node, &format!("del mixed{}", draw(3)))),
                    kind => {
                        let key = format!("key{}", draw(9));
                        let value = Some(format!("{seed}:{round}:{}", draw(1 << 30)));
                        let value = value.filter(|_| kind != 8);
                        let asked = match &value {
                            Some(value) => format!("set {key} {value}"),
                            None => format!("del {key}"),
                        };
                        if room.ask(node, &asked) != ":0\r\n" {
                            let written = room.written(node, &key);
                            let known = newest.entry(key).or_default();
                            *known = known.clone().max((written, value));
                        }
                    }
                }
            }
            room.heal();
            for node in 0..3 {
                for (key, (_, value)) in &newest {
                    assert_eq!(room.get(node, key), *value, "{key} on {node}, seed {seed}");
                }
                for (key, sum) in &sums {
                    let found = room.get(node, key).map_or(0, |text| text.parse().unwrap());
                    assert_eq!(found, *sum, "{key} on {node}, seed {seed}, round {round}");
                }
                for key in ["mixed0", "mixed1", "mixed2"] {
                    assert_eq!(room.get(node, key), room.get(0, key), "{key}, seed {seed}");
                }
            }
        }
    }
}

/// Hears what a node does that a Redis follows.
struct Followed;

impl Listener for Followed {
    fn asked(&self) -> Events {
        Events::PASSED_ON
    }
}

#[test]
fn nothing_piles_up_for_a_redis_that_follows() {
    let mut room = Room::new(&[1]);
    for line in ["set a 1", "incr a", "del a"] {
        room.ask_heard(0, line, &mut Followed);
    }
    assert!(room.nodes[0].replicas[0].sink.passed.is_empty());
}
