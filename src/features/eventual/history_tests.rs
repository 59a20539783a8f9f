//! Seeded histories of writes, renewals, counters, collection, eviction and restarts. Messages are delayed, reordered,
//! repeated and lost, and one node at a time is cut off. In the end all nodes must agree with a sequential model.

use crate::rt::test_rng::TestRng;

use super::*;

const NODES: usize = 3;
const TTLS_MS: [u64; 4] = [30, 300, 3000, 30_000];

/// Up to this many increments per node, a counter is exact.
const INCREMENTS_MAX: usize = 16;

/// What a history has besides writes, faults, restarts and regular collection.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Extra {
    None,
    FlushAndEviction,
    /// Tombstones are dropped early, and keep no data.
    ShortMemory,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Kind {
    /// Any node sets, renews and deletes it. The newest write and the newest expiry win.
    Session,
    /// Any node increments, sets and deletes it. The increments after the newest write add up.
    Counter,
    /// One node does anything with it, so it behaves as in Redis.
    Owned(usize),
    /// Any node does anything with it. The nodes only have to agree.
    Shared,
}

#[derive(Debug, Clone, Copy)]
enum Write {
    /// With the expiry time, or 0.
    Set(i64, u64),
    Delete,
    Expire(u64),
    Add(i64),
}

struct Key {
    name: String,
    kind: Kind,
    /// The writes that had an effect, with their time and node.
    writes: Vec<(u64, usize, Write)>,
    /// The time of each renewal, and that of the value which its node had.
    renewals: Vec<(u64, u64)>,
}

impl Key {
    /// Whether a node has renewed a value below `floor`. If it evicts that value first, the renewal goes with it, and
    /// never reaches a newer value.
    fn has_renewal_across(&self, floor: Stamp) -> bool {
        let is_above = |ms: u64| Stamp::from_unix_ms(ms) > floor;
        (self.renewals.iter()).any(|(ms, set_ms)| is_above(*ms) && !is_above(*set_ms))
    }

    /// The value and the expiry time after all writes in the order of their times.
    fn expected(&self, floor: Stamp, now_ms: u64) -> Option<(i64, u64)> {
        let (mut value, mut expires_at_ms) = (None, 0);
        let writes = self.writes.iter();
        for (ms, _, write) in writes.filter(|(ms, ..)| Stamp::from_unix_ms(*ms) > floor) {
            if self.kind != Kind::Session && (1..=*ms).contains(&expires_at_ms) {
                (value, expires_at_ms) = (None, 0);
            }
            match *write {
                Write::Set(new, at_ms) => (value, expires_at_ms) = (Some(new), at_ms),
                Write::Delete => (value, expires_at_ms) = (None, 0),
                Write::Expire(at_ms) => expires_at_ms = at_ms,
                Write::Add(delta) => value = Some(value.unwrap_or(0) + delta),
            }
        }
        let value = value.filter(|_| !(1..=now_ms).contains(&expires_at_ms));
        value.map(|value| (value, expires_at_ms))
    }
}

struct History {
    cluster: TestCluster,
    rng: TestRng,
    extra: Extra,
    keys: Vec<Key>,
    /// Sender, receiver and records.
    in_flight: Vec<(usize, usize, Vec<u8>)>,
    cut_off: Option<usize>,
    progress: [PeerProgress; NODES],
    has_evicted: bool,
    /// The steps so far, for a failure's message.
    trace: Vec<String>,
}

impl History {
    fn new(seed: u64, extra: Extra) -> History {
        let kinds = [Kind::Session, Kind::Session, Kind::Counter, Kind::Shared];
        let kinds = kinds.into_iter().chain((0..NODES).map(Kind::Owned));
        let key = |(number, kind)| Key {
            name: format!("key{number}"),
            kind,
            writes: Vec::new(),
            renewals: Vec::new(),
        };
        let mut history = History {
            cluster: TestCluster::new(&[1, 2, 3]),
            rng: TestRng(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15)),
            extra,
            keys: kinds.enumerate().map(key).collect(),
            in_flight: Vec::new(),
            cut_off: None,
            progress: Default::default(),
            has_evicted: false,
            trace: Vec::new(),
        };
        (0..NODES).for_each(|node| history.configure(node));
        history
    }

    fn configure(&mut self, node: usize) {
        for replica in &mut self.cluster.nodes[node].replicas {
            replica.set_tombstone_budget(usize::MAX, self.extra == Extra::ShortMemory);
            replica.set_peer_progress(self.progress[node]);
        }
    }

    fn reachable_from(&self, node: usize) -> Vec<usize> {
        let is_linked = |other: &usize| self.cut_off.is_none_or(|cut| cut != node && cut != *other);
        (0..NODES)
            .filter(|other| *other != node)
            .filter(is_linked)
            .collect()
    }

    fn log(&mut self, node: usize, what: &str) {
        let ms = self.cluster.now_ms - NOW_MS;
        self.trace.push(format!("{ms} ms, node {node}: {what}"));
    }

    fn step(&mut self) {
        // Even times for writes and odd ones for expiries, so that no two coincide.
        let pause_ms = [10, 10, 10, 200, 200, 2000, 12_000][self.rng.below(7usize)];
        self.cluster.now_ms += 2 + 2 * self.rng.below(pause_ms / 2u64);
        let node = self.rng.below(NODES);
        match self.rng.below(40u32) {
            0..18 => self.write(node),
            18..23 => {
                self.log(node, "pushes");
                let records = self.cluster.take_changes(node);
                let receivers = self.reachable_from(node).into_iter();
                self.in_flight
                    .extend(receivers.map(|to| (node, to, records.clone())));
            }
            23..29 => self.deliver(),
            29..33 => self.expire_and_sweep(node),
            33..36 => self.collect(node),
            36 | 37 => self.cut_or_heal(node),
            38 => self.restart(node),
            _ if self.extra == Extra::FlushAndEviction => self.raise_floor(node),
            _ => {}
        }
    }

    fn write(&mut self, node: usize) {
        let (index, now_ms) = (self.rng.below(self.keys.len()), self.cluster.now_ms);
        let (number, expires_at_ms) = (
            self.rng.below(1000i64),
            now_ms + 1 + TTLS_MS[self.rng.below(4usize)],
        );
        let key = &self.keys[index];
        let (set, add) = (Write::Set(number, 0), Write::Add(number));
        let (brief, renew) = (
            Write::Set(number, expires_at_ms),
            Write::Expire(expires_at_ms),
        );
        let (delete, persist) = (Write::Delete, Write::Expire(0));
        let (node, choices) = match key.kind {
            Kind::Session => (
                node,
                [set, brief, brief, renew, renew, renew, persist, delete],
            ),
            Kind::Counter => (node, [add, add, add, add, add, add, set, delete]),
            Kind::Owned(owner) => (owner, [add, add, set, brief, renew, renew, persist, delete]),
            Kind::Shared => (node, [add, add, add, brief, renew, renew, set, delete]),
        };
        let (write, name) = (choices[self.rng.below(choices.len())], &key.name);
        let by_node = key.writes.iter().filter(|(_, writer, _)| *writer == node);
        if key.kind == Kind::Counter && by_node.count() >= INCREMENTS_MAX {
            return;
        }
        let line = match write {
            Write::Set(value, 0) => format!("set {name} {value}"),
            Write::Set(value, at_ms) => format!("set {name} {value} pxat {at_ms}"),
            Write::Delete => format!("del {name}"),
            Write::Expire(0) => format!("persist {name}"),
            Write::Expire(at_ms) => format!("pexpireat {name} {at_ms}"),
            Write::Add(delta) => format!("incrby {name} {delta}"),
        };
        let reply = self.cluster.run(node, &line);
        assert!(!reply.starts_with('-'), "{line}: {reply}");
        self.log(node, &format!("{line} {}", reply.trim()));
        if reply != ":0\r\n" || !matches!(write, Write::Expire(_)) {
            self.keys[index].writes.push((now_ms, node, write));
        }
        let key = &mut self.keys[index];
        if key.kind == Kind::Session && matches!(write, Write::Expire(_)) && reply == ":1\r\n" {
            let value: i64 = self.cluster.get(node, &key.name).unwrap().parse().unwrap();
            let is_set = |write: Write| matches!(write, Write::Set(set, _) if set == value);
            let set = key.writes.iter().find(|(.., write)| is_set(*write));
            key.renewals.push((now_ms, set.unwrap().0));
        }
    }

    /// Delivers any message. It may be lost instead, or be delivered again later.
    fn deliver(&mut self) {
        if self.in_flight.is_empty() {
            return;
        }
        let index = self.rng.below(self.in_flight.len());
        let (from, to, records) = self.in_flight.remove(index);
        let fate = self.rng.below(5u32);
        if fate > 0 && self.reachable_from(from).contains(&to) {
            self.log(to, &format!("gets message {index}, from node {from}"));
            self.cluster.merge_into_node(from, to, &records);
        }
        if fate == 1 {
            self.in_flight.push((from, to, records));
        }
    }

    fn expire_and_sweep(&mut self, node: usize) {
        self.log(node, "expires and sweeps");
        let now_ms = self.cluster.now_ms;
        for replica in &mut self.cluster.nodes[node].replicas {
            replica.expire(now_ms, &mut 1000, EventSet::NONE);
            while replica.sweep(now_ms, EventSet::NONE).1 {}
        }
    }

    /// Compares a node with those that it reaches. The second round covers the tombstones that the first has created.
    fn compare(&mut self, node: usize) {
        for other in self.reachable_from(node).repeat(2) {
            for (from, to) in [(node, other), (other, node)] {
                let mut floors = Vec::new();
                for replica in &self.cluster.nodes[from].replicas {
                    replica.encode_floors(&mut floors);
                }
                self.cluster.merge_into_node(from, to, &floors);
            }
            self.cluster.run_anti_entropy(node, other);
            let watermark = self
                .cluster
                .purge_watermark(node)
                .max(self.cluster.purge_watermark(other));
            for replica in &mut self.cluster.nodes[node].replicas {
                replica.set_sync_status(true, watermark, watermark);
            }
        }
    }

    fn collect(&mut self, node: usize) {
        self.expire_and_sweep(node);
        self.log(node, "compares and collects");
        self.compare(node);
        if self.extra == Extra::FlushAndEviction {
            // A sweep is faster than a comparison, so its results arrive before any tombstone is purged.
            let mut nodes = self.reachable_from(node);
            nodes.push(node);
            nodes.into_iter().for_each(|one| self.expire_and_sweep(one));
            self.compare(node);
        }
        let (now_ms, state) = (self.cluster.now_ms, &mut self.cluster.nodes[node]);
        let others = (0..NODES).filter(|other| *other != node);
        let progress = &mut self.progress[node];
        progress.compared_until = others
            .map(|other| state.compared_until(other))
            .min()
            .unwrap();
        progress.delivered_to_reachable = Stamp::from_unix_ms(now_ms);
        let mut purge_before_ms = 0;
        if self.cut_off.is_none() {
            progress.delivered_to_all = progress.delivered_to_reachable;
            purge_before_ms = clock::monotonic_ms() + 10_000;
        }
        let progress = PeerProgress {
            purge_before_ms,
            ..*progress
        };
        state.collect(progress, now_ms);
        if self.extra == Extra::ShortMemory {
            // Dropping a tombstone early relies on messages being no older than a request's timeout.
            self.in_flight.clear();
        }
    }

    fn cut_or_heal(&mut self, node: usize) {
        self.cut_off = self.cut_off.xor(Some(node));
        self.log(node, &format!("cut off is {:?}", self.cut_off));
        (0..NODES).for_each(|node| self.notice_outage(node));
    }

    fn notice_outage(&mut self, node: usize) {
        let start = Stamp::from_unix_ms(self.cluster.now_ms + EVENTUAL_CLOCK_ERROR_MS);
        self.progress[node].outage_start = self.cut_off.map_or_else(Stamp::default, |_| start);
        self.configure(node);
    }

    /// The node dies once it has sent its writes to those that it reaches, and starts with empty memory.
    fn restart(&mut self, node: usize) {
        // A restarted node cannot tell whether the one that is cut off has missed a dropped tombstone.
        let is_lossy = self.extra == Extra::ShortMemory && self.cut_off.is_some();
        if self.cut_off == Some(node) || is_lossy {
            return;
        }
        self.log(node, "restarts");
        self.compare(node);
        self.cluster.nodes[node] = Node::new(1 + self.rng.below(3usize));
        self.progress[node] = PeerProgress::default();
        self.notice_outage(node);
        self.compare(node);
    }

    fn raise_floor(&mut self, node: usize) {
        if self.rng.below(2u32) == 0 {
            self.log(node, "flushes");
            return self.cluster.flush(node);
        }
        self.log(node, "evicts");
        self.has_evicted = true;
        let now_ms = self.cluster.now_ms;
        self.cluster.nodes[node].replicas[0].evict(1, false, now_ms, EventSet::NONE);
    }

    fn observe(&mut self, node: usize, name: &str) -> Option<(i64, u64)> {
        let value = self.cluster.get(node, name)?.parse().unwrap();
        let expiry = self.cluster.run(node, &format!("pexpiretime {name}"));
        Some((value, expiry[1..].trim().parse().unwrap_or(0)))
    }

    fn settle(&mut self) {
        for _ in 0..3 {
            self.cluster.push_changes(|| false);
            for node in 0..NODES {
                self.expire_and_sweep(node);
                self.compare(node);
            }
        }
    }

    fn check(&mut self) -> Result<(), String> {
        self.cut_off = None;
        while !self.in_flight.is_empty() {
            self.deliver();
        }
        self.settle();
        let floor = self.cluster.nodes[0].replicas[0].metadata_by_db[0].floor;
        for key in std::mem::take(&mut self.keys) {
            let is_exact = match key.kind {
                Kind::Session if self.has_evicted => !key.has_renewal_across(floor),
                Kind::Session => self.extra != Extra::ShortMemory,
                Kind::Counter => true,
                Kind::Owned(_) => self.extra != Extra::FlushAndEviction,
                Kind::Shared => false,
            };
            let mut expected = match is_exact {
                true => key.expected(floor, self.cluster.now_ms),
                false => self.observe(0, &key.name),
            };
            for stage in ["at the end", "after one more increment"] {
                let found = Vec::from_iter((0..NODES).map(|node| self.observe(node, &key.name)));
                if found != [expected; NODES] {
                    let name = &key.name;
                    self.trace
                        .retain(|line| !line.contains(" key") || line.contains(name));
                    return Err(format!(
                        "{name} ({:?}) is {found:?} {stage}, not {expected:?}",
                        key.kind
                    ));
                }
                self.cluster
                    .run(self.rng.below(NODES), &format!("incr {}", key.name));
                expected = expected.map(|(value, ms)| (value + 1, ms)).or(Some((1, 0)));
                self.cluster.push_changes(|| false);
            }
        }
        Ok(())
    }
}

fn check_histories(extra: Extra) {
    for seed in 0..scaled_rounds(300) {
        let mut history = History::new(seed, extra);
        (0..20 + seed % 8 * 20).for_each(|_| history.step());
        if let Err(reason) = history.check() {
            panic!("seed {seed}: {reason}\n{}", history.trace.join("\n"));
        }
    }
}

#[test]
fn any_delivery_order_converges_to_the_newest_writes() {
    check_histories(Extra::None);
}

#[test]
fn flushes_and_evictions_delete_only_older_writes() {
    check_histories(Extra::FlushAndEviction);
}

#[test]
fn dropping_tombstones_early_neither_loses_nor_revives_a_write() {
    check_histories(Extra::ShortMemory);
}
