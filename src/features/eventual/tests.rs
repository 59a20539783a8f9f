//! Convergence tests for eventually consistent databases: replicas with skewed clocks, whose messages are lost or
//! delayed.

#[path = "history_tests.rs"]
mod histories;
#[path = "outage_tests.rs"]
mod outages;

use std::collections::{BTreeMap, HashMap};

use crate::base::clock;
use crate::base::limits::EVENTUAL_CLOCK_ERROR_MS;
use crate::base::slot::{shard_of, slot_of};
use crate::catalog::{Catalog, CatalogChange};
use crate::command::{Listener, by_name};
use crate::data::keyspace::{EventSet, ScanOrderRange};
use crate::net::resp::{Args, OwnedArgs, Protocol, Span, encode};
use crate::rt::test_rng::scaled_rounds;

use super::replica::{Replica, Request};
use super::*;

const NOW_MS: u64 = 1_800_000_000_000;
const HOUR_MS: i64 = 3_600_000;

/// A simulated node, with one replica per shard.
struct Node {
    replicas: Vec<Replica>,
    clock_skew_ms: i64,
    /// When it last compared its keys with each node.
    compared_ms: HashMap<usize, u64>,
}

impl Node {
    fn new(shards: usize) -> Node {
        let deleted_keys = std::sync::Arc::<DeletedKeys>::default();
        let replica = |shard| {
            let mut replica = Replica::new((shard, shards), 7, deleted_keys.clone());
            replica.set_databases(1);
            replica.peers_read_history = true;
            replica.set_sync_status(true, Stamp::default(), Stamp::default());
            replica
        };
        Node {
            replicas: (0..shards).map(replica).collect(),
            clock_skew_ms: 0,
            compared_ms: HashMap::new(),
        }
    }

    fn compared_until(&self, other: usize) -> Stamp {
        let compared_ms = self.compared_ms.get(&other).copied().unwrap_or(0);
        Stamp::from_unix_ms(compared_ms.saturating_sub(EVENTUAL_CLOCK_ERROR_MS))
    }

    /// Runs a whole pass of tombstone collection.
    fn collect(&mut self, progress: PeerProgress, now_ms: u64) {
        for replica in &mut self.replicas {
            replica.set_peer_progress(progress);
            while replica.collect_tombstones(now_ms) {}
        }
    }
}

struct TestCluster {
    nodes: Vec<Node>,
    now_ms: u64,
    catalog: Catalog,
}

impl TestCluster {
    fn new(shards: &[usize]) -> TestCluster {
        let mut catalog = Catalog::default();
        let setting = ("eventual-databases".to_string(), "0".to_string());
        catalog
            .apply_change(CatalogChange::from_settings(&[setting]))
            .unwrap();
        TestCluster {
            nodes: shards.iter().copied().map(Node::new).collect(),
            now_ms: NOW_MS,
            catalog,
        }
    }

    fn node_time_ms(&self, node: usize) -> u64 {
        self.now_ms
            .saturating_add_signed(self.nodes[node].clock_skew_ms)
    }

    fn run(&mut self, node: usize, line: &str) -> String {
        self.run_with_listener(node, line, &mut ())
    }

    fn run_with_listener(
        &mut self,
        node: usize,
        line: &str,
        listener: &mut impl Listener,
    ) -> String {
        let words = OwnedArgs::new(line.split(' '));
        let args = words.args();
        let now_ms = self.node_time_ms(node);
        let replicas = &mut self.nodes[node].replicas;
        let key = args.try_get(1).unwrap_or_default();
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
        let stamp = replicas[shard].prepare(&request, None);
        replicas[shard].run(request, stamp, &self.catalog, listener, |_, reply| {
            encode(reply, Protocol::Resp2, &mut out);
        });
        String::from_utf8(out).unwrap()
    }

    fn get(&mut self, node: usize, key: &str) -> Option<String> {
        let reply = self.run(node, &format!("get {key}"));
        let text = reply
            .split("\r\n")
            .nth(1)
            .filter(|_| !reply.starts_with("$-1"));
        text.map(String::from)
    }

    fn merge_into_node(&mut self, from: usize, to: usize, records: &[u8]) {
        let current_until = (self.nodes[to].compared_until(from)).max(self.purge_watermark(from));
        let now_ms = self.node_time_ms(to);
        for replica in &mut self.nodes[to].replicas {
            let records = replica.decode_records(records).unwrap();
            replica.merge_records(records, current_until, now_ms, EventSet::NONE);
        }
    }

    /// The records that a node pushes next.
    fn take_changes(&mut self, node: usize) -> Vec<u8> {
        let mut records = Vec::new();
        for replica in &mut self.nodes[node].replicas {
            replica.encode_floors(&mut records);
            while replica.encode_changed_keys(usize::MAX, &mut records) {}
        }
        records
    }

    /// Pushes each node's changes to the others, dropping a message when `is_lost` returns true.
    fn push_changes(&mut self, mut is_lost: impl FnMut() -> bool) {
        for from in 0..self.nodes.len() {
            let records = self.take_changes(from);
            for to in (0..self.nodes.len()).filter(|to| *to != from) {
                if !is_lost() {
                    self.merge_into_node(from, to, &records);
                }
            }
        }
    }

    fn key_summaries(&mut self, node: usize, since: Stamp) -> BTreeMap<u64, KeySummary> {
        let now_ms = self.node_time_ms(node);
        let mut list = Vec::new();
        for replica in &mut self.nodes[node].replicas {
            replica.list_summaries(ScanOrderRange::ALL, since, now_ms, &mut list);
        }
        decode_summaries(&list)
            .map(|item| (item.scan_position, item))
            .collect()
    }

    fn fetch_records(&self, node: usize, positions: impl Iterator<Item = u64>) -> Vec<u8> {
        let (mut request, mut records) = (Vec::new(), Vec::new());
        for scan_position in positions {
            request.push(0);
            request.extend_from_slice(&scan_position.to_le_bytes());
        }
        for replica in &self.nodes[node].replicas {
            replica.fetch_records(&request, &mut records);
        }
        records
    }

    fn purge_watermark(&self, node: usize) -> Stamp {
        let replicas = self.nodes[node].replicas.iter();
        replicas
            .map(|replica| replica.purge_watermark)
            .max()
            .unwrap()
    }

    /// Runs anti-entropy between two nodes. Returns whether they differed.
    fn run_anti_entropy(&mut self, node: usize, other: usize) -> bool {
        let since = self.purge_watermark(node).max(self.purge_watermark(other));
        let (ours, theirs) = (
            self.key_summaries(node, since),
            self.key_summaries(other, since),
        );
        let lacks = |mine: &BTreeMap<u64, KeySummary>, item: &KeySummary| {
            let known = mine.get(&item.scan_position);
            known.is_none_or(|known| {
                known.fingerprint != item.fingerprint && item.should_send(known)
            })
        };
        let to_send: Vec<u64> = { ours.values() }
            .filter(|item| lacks(&theirs, item))
            .map(|item| item.scan_position)
            .collect();
        let to_fetch: Vec<u64> = { theirs.values() }
            .filter(|item| lacks(&ours, item))
            .map(|item| item.scan_position)
            .collect();
        let differs = !to_send.is_empty() || !to_fetch.is_empty();
        let records = self.fetch_records(node, to_send.into_iter());
        self.merge_into_node(node, other, &records);
        let records = self.fetch_records(other, to_fetch.into_iter());
        self.merge_into_node(other, node, &records);
        self.nodes[node].compared_ms.insert(other, self.now_ms);
        self.nodes[other].compared_ms.insert(node, self.now_ms);
        differs
    }

    /// Runs anti-entropy between all pairs of nodes until they converge.
    fn sync_until_converged(&mut self) {
        for _ in 0..20 {
            self.push_changes(|| false);
            let mut differs = false;
            for node in 0..self.nodes.len() {
                for other in 0..node {
                    differs |= self.run_anti_entropy(node, other);
                }
            }
            if !differs {
                return;
            }
        }
        panic!("the replicas do not converge");
    }

    /// Removes, on all nodes, the keys older than their database's floor (the timestamp of the last flush or eviction).
    fn sweep(&mut self) {
        for replica in self.nodes.iter_mut().flat_map(|node| &mut node.replicas) {
            while replica.sweep(self.now_ms, EventSet::NONE).1 {}
        }
    }

    /// Runs `FLUSHDB` on all shards of a node.
    fn flush(&mut self, node: usize) {
        let now_ms = self.node_time_ms(node);
        let replicas = &mut self.nodes[node].replicas;
        let newest = replicas
            .iter()
            .map(|one| one.metadata_by_db[0].newest_stamp);
        let newest = newest.map(|stamp| stamp.unless_ahead_of(now_ms));
        let floor =
            (newest.fold(Stamp::from_unix_ms(now_ms), Stamp::max)).with_max_logical_counter();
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
            replica.run_flush(request, floor, &self.catalog, &mut (), |(), _| {});
        }
    }

    /// Purges all tombstones of a node.
    fn purge_tombstones(&mut self, node: usize) {
        let later_ms = self.now_ms + 2 * HOUR_MS as u64;
        let progress = PeerProgress {
            purge_before_ms: clock::monotonic_ms() + 10_000,
            ..PeerProgress::default()
        };
        self.nodes[node].collect(progress, later_ms);
        for replica in &self.nodes[node].replicas {
            assert_eq!(replica.stats().tombstones, 0);
        }
        // All nodes learn the timestamp up to which tombstones were purged, and give new writes a later one.
        let cluster_purge_watermark = self.purge_watermark(node);
        for replica in self.nodes.iter_mut().flat_map(|node| &mut node.replicas) {
            replica.set_sync_status(true, Stamp::default(), cluster_purge_watermark);
        }
    }

    /// The timestamp of a key's last write, as a node knows it.
    fn write_stamp(&mut self, node: usize, key: &str) -> Stamp {
        let scan_position = self.nodes[0].replicas[0]
            .hasher
            .hash(key.as_bytes())
            .sort_key();
        let items = self.key_summaries(node, Stamp::default());
        items
            .get(&scan_position)
            .map_or_else(Stamp::default, |item| item.write_stamp)
    }
}

#[test]
fn overwrites_and_deletes_win_despite_clock_skew() {
    let mut cluster = TestCluster::new(&[1, 2, 1]);
    cluster.nodes[0].clock_skew_ms = HOUR_MS;
    cluster.nodes[1].clock_skew_ms = -HOUR_MS;
    cluster.run(0, "set key ahead");
    cluster.sync_until_converged();
    cluster.run(1, "set key behind");
    cluster.sync_until_converged();
    assert!((0..3).all(|node| cluster.get(node, "key") == Some("behind".into())));
    for (key, is_purged) in [("known", false), ("forgotten", true)] {
        cluster.run(2, &format!("set {key} there"));
        cluster.sync_until_converged();
        // Node 2 is partitioned, and keeps the key while the others delete it.
        cluster.run(1, &format!("del {key}"));
        cluster.run_anti_entropy(0, 1);
        assert_eq!(cluster.get(2, key), Some("there".into()));
        if is_purged {
            cluster.purge_tombstones(0);
            cluster.purge_tombstones(1);
        }
        cluster.run(2, &format!("set new:{key} here"));
        cluster.sync_until_converged();
        for node in 0..3 {
            assert_eq!(cluster.get(node, key), None, "{key} on {node}");
            assert!(cluster.get(node, &format!("new:{key}")).is_some());
        }
    }
}

#[test]
fn writes_of_several_keys_in_one_millisecond_leave_no_mixture() {
    let mut cluster = TestCluster::new(&[1, 1, 1]);
    for (lower_peers, node) in (0..).zip(&mut cluster.nodes) {
        node.replicas[0].rank = Rank {
            lower_peers,
            peers: 2,
        };
    }
    for _ in 0..10 {
        cluster.now_ms += 1;
        cluster.run(0, "mset x 1 y 3");
        cluster.run(1, "mset x 3 y 1");
        cluster.run(2, "mset x 2 y 2");
        cluster.sync_until_converged();
        let values = ["x", "y"].map(|key| cluster.get(0, key).unwrap().parse::<u8>().unwrap());
        assert_eq!(values[0] + values[1], 4, "{values:?}");
    }
}

#[test]
fn flushdb_reaches_a_partitioned_node() {
    let mut cluster = TestCluster::new(&[2, 1]);
    (0..2000).for_each(|n| drop(cluster.run(n % 2, &format!("set k{n} v"))));
    cluster.sync_until_converged();
    cluster.run(0, "set late v");
    cluster.now_ms += 10;
    cluster.nodes[1].clock_skew_ms = -HOUR_MS;
    assert_eq!(cluster.run(1, "flushdb"), "+OK\r\n");
    cluster.run(1, "set new v");
    cluster.sync_until_converged();
    cluster.sweep();
    cluster.sync_until_converged();
    for node in 0..2 {
        let present = (0..2000).filter(|n| cluster.get(node, &format!("k{n}")).is_some());
        assert_eq!(
            (present.count(), cluster.get(node, "new").is_some()),
            (0, true)
        );
    }
}

/// Writes after a flush survive, even if the shards' newest timestamps differ widely.
#[test]
fn counters_created_after_a_flush_survive() {
    for (from, to) in [(0, 1), (1, 0)] {
        let mut cluster = TestCluster::new(&[4, 1]);
        // Give some keys timestamps far ahead of the real time.
        cluster.nodes[0].clock_skew_ms = HOUR_MS;
        (0..3).for_each(|n| drop(cluster.run(0, &format!("set ahead{n} v"))));
        cluster.sync_until_converged();
        cluster.nodes[0].clock_skew_ms = 0;
        cluster.flush(from);
        for n in 0..50 {
            cluster.run(from, &format!("incr k{n}"));
        }
        // The other node has not received the flush yet.
        cluster.now_ms += 1000;
        (0..50).for_each(|n| drop(cluster.run(to, &format!("incr k{n}"))));
        for _ in 0..2 {
            cluster.sync_until_converged();
            cluster.sweep();
        }
        for node in 0..2 {
            for n in 0..3 {
                assert_eq!(cluster.get(node, &format!("ahead{n}")), None);
            }
            let present =
                (0..50).filter(|n| cluster.get(node, &format!("k{n}")) == Some("2".into()));
            assert_eq!(present.count(), 50, "{from}: {node}");
        }
    }
}

/// A write treats a key that predates the last flush as missing, even before the background sweep removes it.
#[test]
fn incr_of_a_flushed_key_starts_from_zero() {
    let mut cluster = TestCluster::new(&[1, 1]);
    cluster.run(0, "incrby count 7");
    cluster.run(0, "set key v");
    cluster.sync_until_converged();
    cluster.now_ms += 10;
    cluster.flush(0);
    cluster.push_changes(|| false);
    assert_eq!(cluster.run(1, "expire key 100"), ":0\r\n");
    assert_eq!(cluster.run(1, "incr count"), ":1\r\n");
    cluster.sweep();
    cluster.sync_until_converged();
    assert!((0..2).all(|node| cluster.get(node, "count") == Some("1".into())));
}

/// A partitioned node modifies keys after the others have deleted them and purged the tombstones.
#[test]
fn a_stale_node_does_not_resurrect_purged_keys() {
    let mut cluster = TestCluster::new(&[1, 1, 1]);
    cluster.run(0, "set key v");
    cluster.run(0, "incrby hits 1000");
    cluster.sync_until_converged();
    cluster.now_ms += 10;
    cluster.run(1, "del key");
    cluster.run(1, "del hits");
    cluster.run_anti_entropy(0, 1);
    cluster.purge_tombstones(0);
    cluster.purge_tombstones(1);
    cluster.now_ms += 10;
    cluster.run(2, "expire key 100");
    cluster.run(2, "incr hits");
    cluster.run(0, "incr hits");
    cluster.sync_until_converged();
    for node in 0..3 {
        assert_eq!(cluster.get(node, "key"), None);
        // Only the two increments after the delete count.
        assert_eq!(cluster.get(node, "hits"), Some("2".into()), "{node}");
    }
}

/// A node without peers keeps no tombstones, but the keys that it deleted stay deleted when a peer rejoins.
#[test]
fn a_key_deleted_without_peers_stays_deleted_when_a_peer_rejoins() {
    let mut cluster = TestCluster::new(&[1, 1]);
    cluster.run(0, "set key v");
    cluster.sync_until_converged();
    cluster.nodes[0].replicas[0].set_sync_status(false, Stamp::default(), Stamp::default());
    cluster.now_ms += 10;
    cluster.run(0, "del key");
    cluster.nodes[0].replicas[0].set_sync_status(true, Stamp::default(), Stamp::default());
    cluster.sync_until_converged();
    assert!((0..2).all(|node| cluster.get(node, "key").is_none()));
}

#[test]
fn keys_expire_on_all_nodes_and_the_last_expiry_change_wins() {
    let mut cluster = TestCluster::new(&[1, 1]);
    cluster.run(0, "set key v px 1000");
    cluster.run(0, "incr count");
    cluster.run(0, "pexpire count 1000");
    cluster.sync_until_converged();
    cluster.run(1, "pexpire key 5000");
    cluster.now_ms += 2000;
    // Node 0 expires the key, while node 1 has extended it.
    let expired = cluster.nodes[0].replicas[0].expire(cluster.now_ms, &mut 100, EventSet::ALL);
    assert_eq!(expired.len(), 2);
    assert_eq!(cluster.get(0, "key"), None);
    cluster.sync_until_converged();
    assert!((0..2).all(|node| cluster.get(node, "key") == Some("v".into())));
    // After the expiry, both nodes restart the counter.
    (0..2).for_each(|node| drop(cluster.run(node, "incr count")));
    cluster.sync_until_converged();
    assert!((0..2).all(|node| cluster.get(node, "count") == Some("2".into())));
}

#[test]
fn eviction_removes_the_oldest_keys_on_all_nodes() {
    let mut cluster = TestCluster::new(&[1, 1]);
    for n in 0..2000 {
        cluster.now_ms += 1;
        cluster.run(n % 2, &format!("set k{n} v"));
    }
    cluster.sync_until_converged();
    let replica = &mut cluster.nodes[0].replicas[0];
    let bytes = replica.stats().bytes as u64 / 8;
    let (changes, freed) = replica.evict(bytes, false, cluster.now_ms, EventSet::ALL);
    assert!(freed > 0 && changes.len() > 50 && replica.stats().tombstones == 0);
    assert_eq!(
        replica.evict(bytes, true, cluster.now_ms, EventSet::ALL).1,
        0
    );
    cluster.sync_until_converged();
    cluster.sweep();
    let present = |cluster: &mut TestCluster, node: usize| {
        let keys = (0..2000).filter(|n| cluster.get(node, &format!("k{n}")).is_some());
        keys.collect::<Vec<_>>()
    };
    let left = present(&mut cluster, 0);
    assert_eq!(left, present(&mut cluster, 1));
    assert!(left.iter().filter(|n| **n > 1000).count() > left.len() / 2);
}

/// All nodes write while clocks jump and messages are lost. After anti-entropy, every node has each key's newest write
/// and each counter's full sum.
#[test]
fn replicas_converge_despite_random_writes_clock_skew_and_message_loss() {
    for seed in 0..scaled_rounds(60) {
        let mut rng_state = seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1;
        let mut random = move |bound: u64| {
            rng_state = rng_state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (rng_state >> 33) % bound
        };
        let mut cluster = TestCluster::new(&[1, 2, 3]);
        let mut newest: HashMap<String, (Stamp, Option<String>)> = HashMap::new();
        let mut sums: HashMap<String, i64> = HashMap::new();
        for round in 0..8 {
            // From a converged state, delete some counters and purge the tombstones on some nodes.
            for n in 0..6 {
                if random(3) == 0 {
                    let key = format!("count{n}");
                    cluster.run(random(3) as usize, &format!("del {key}"));
                    sums.insert(key, 0);
                }
            }
            cluster.sync_until_converged();
            (0..3).for_each(|node| {
                if random(2) == 0 {
                    cluster.purge_tombstones(node);
                }
            });
            for _ in 0..60 {
                cluster.now_ms += random(5);
                let node = random(3) as usize;
                match random(12) {
                    0 => cluster.nodes[node].clock_skew_ms = (random(3) as i64 - 1) * HOUR_MS,
                    1 => cluster.push_changes(|| random(2) == 0),
                    2..5 => {
                        let (key, by) = (format!("count{}", random(6)), random(9) as i64 - 4);
                        cluster.run(node, &format!("incrby {key} {by}"));
                        *sums.entry(key).or_default() += by;
                    }
                    5 => drop(cluster.run(node, &format!("incr mixed{}", random(3)))),
                    6 => drop(cluster.run(node, &format!("set mixed{} {}", random(3), random(9)))),
                    7 => drop(cluster.run(node, &format!("del mixed{}", random(3)))),
                    kind => {
                        let key = format!("key{}", random(9));
                        let value = Some(format!("{seed}:{round}:{}", random(1 << 30)));
                        let value = value.filter(|_| kind != 8);
                        let request = match &value {
                            Some(value) => format!("set {key} {value}"),
                            None => format!("del {key}"),
                        };
                        cluster.run(node, &request);
                        let written = cluster.write_stamp(node, &key);
                        let known = newest.entry(key).or_default();
                        *known = known.clone().max((written, value));
                    }
                }
            }
            cluster.sync_until_converged();
            for node in 0..3 {
                for (key, (_, value)) in &newest {
                    assert_eq!(
                        cluster.get(node, key),
                        *value,
                        "{key} on {node}, seed {seed}"
                    );
                }
                for (key, sum) in &sums {
                    let found = cluster
                        .get(node, key)
                        .map_or(0, |text| text.parse().unwrap());
                    assert_eq!(found, *sum, "{key} on {node}, seed {seed}, round {round}");
                }
                for key in ["mixed0", "mixed1", "mixed2"] {
                    assert_eq!(
                        cluster.get(node, key),
                        cluster.get(0, key),
                        "{key}, seed {seed}"
                    );
                }
            }
        }
    }
}

/// The delete may overtake the write, as when a client's requests go to several nodes.
#[test]
fn deleting_a_key_that_has_not_arrived_deletes_it() {
    let script = "return(redis.call('unlink',KEYS[1]))";
    for delete in [
        "del key",
        "getdel key",
        "delex key",
        &format!("eval {script} 1 key"),
    ] {
        let mut cluster = TestCluster::new(&[1, 1]);
        cluster.run(0, "set key stale");
        cluster.now_ms += 1;
        cluster.run(1, delete);
        cluster.sync_until_converged();
        assert!(
            (0..2).all(|node| cluster.get(node, "key").is_none()),
            "{delete}"
        );
    }
}

/// The cut-off node renews its old copy, which no longer is the key's newest value.
#[test]
fn a_replaced_key_keeps_its_tombstone_during_an_outage() {
    for lines in [
        &["set key new px 10"][..],
        &["del key", "set key new px 10"],
    ] {
        let mut cluster = TestCluster::new(&[1, 1]);
        cluster.run(0, "set key old px 100000");
        cluster.now_ms += 5000;
        cluster.sync_until_converged();
        let progress = PeerProgress {
            compared_until: cluster.nodes[0].compared_until(1),
            outage_start: Stamp::from_unix_ms(cluster.now_ms),
            delivered_to_reachable: Stamp::INFINITY,
            ..PeerProgress::default()
        };
        cluster.nodes[0].replicas[0].set_tombstone_budget(usize::MAX, true);
        cluster.nodes[0].collect(progress, cluster.now_ms);
        cluster.now_ms += 5000;
        lines.iter().for_each(|line| drop(cluster.run(0, line)));
        cluster.now_ms += 5000;
        cluster.nodes[0].replicas[0].expire(cluster.now_ms, &mut 100, EventSet::NONE);
        cluster.nodes[0].collect(progress, cluster.now_ms);
        assert_eq!(cluster.run(1, "expire key 3600"), ":1\r\n");
        cluster.sync_until_converged();
        assert!(
            (0..2).all(|node| cluster.get(node, "key").is_none()),
            "{lines:?}"
        );
    }
}

/// Node 1 has all increments of node 0, and neither has the write of node 2 that lies between them.
fn increments_around(write: &str, peers_read_history: bool) -> TestCluster {
    let mut cluster = TestCluster::new(&[1, 1, 1]);
    for node in &mut cluster.nodes {
        node.replicas[0].peers_read_history = peers_read_history;
    }
    let lines = ["incr n", "incrby n 2", write, "incrby n 4", "incrby n 8"];
    for (node, line) in [0, 0, 2, 0, 0].into_iter().zip(lines) {
        cluster.now_ms += 10;
        cluster.run(node, line);
    }
    cluster.run_anti_entropy(0, 1);
    assert_eq!(cluster.get(1, "n"), Some("15".into()));
    cluster
}

#[test]
fn increments_after_a_concurrent_write_outlast_their_node() {
    for (write, sum) in [("set n 100", "112"), ("del n", "12")] {
        let mut cluster = increments_around(write, true);
        cluster.nodes[0] = Node::new(1);
        cluster.sync_until_converged();
        assert!((0..3).all(|node| cluster.get(node, "n") == Some(sum.into())));
    }
}

/// As during a rolling upgrade.
#[test]
fn without_runs_in_the_records_the_incrementing_node_divides_its_increments() {
    let mut cluster = increments_around("set n 100", false);
    cluster.sync_until_converged();
    assert!((0..3).all(|node| cluster.get(node, "n") == Some("112".into())));
    (0..3).for_each(|_| cluster.push_changes(|| false));
    assert!((0..3).all(|node| cluster.take_changes(node).is_empty()));
}

#[test]
fn evicting_an_expiring_key_spares_a_write_that_the_node_has_not_seen() {
    let mut cluster = TestCluster::new(&[1, 1]);
    for key in ["kept", "evicted"] {
        cluster.run(0, &format!("set {key} old ex 1000"));
    }
    cluster.sync_until_converged();
    cluster.now_ms += 10;
    cluster.run(0, "set kept new");
    cluster.now_ms += 10;
    cluster.nodes[1].replicas[0].evict(u64::MAX, true, cluster.now_ms, EventSet::NONE);
    cluster.sync_until_converged();
    for node in 0..2 {
        assert_eq!(cluster.get(node, "kept"), Some("new".into()));
        assert_eq!(cluster.get(node, "evicted"), None);
    }
}

/// The command listener of a node that propagates its writes to a Redis replica.
struct PropagatingListener;

impl Listener for PropagatingListener {
    fn wanted_events(&self) -> EventSet {
        EventSet::CHANGES_AND_PROPAGATION
    }
}

#[test]
fn writes_are_not_buffered_for_redis_replicas() {
    let mut cluster = TestCluster::new(&[1]);
    for line in ["set a 1", "incr a", "del a"] {
        cluster.run_with_listener(0, line, &mut PropagatingListener);
    }
    assert!(cluster.nodes[0].replicas[0].sink.propagated.is_empty());
}
