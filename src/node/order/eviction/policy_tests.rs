//! The leader and several shards together, without threads or timers.

use xxhash_rust::xxh3::xxh3_64;

use crate::base::config::{self, EvictionOrder, Policy};
use crate::data::keyspace::{AccessTracking, ChangeSink, EvictionPool, Keyspace, WriteHandle};
use crate::data::value::{Receipt, Text, Value};

use super::*;

const NOW_MS: u64 = 1_800_000_000_000;

const ORDERS: [EvictionOrder; 3] = [
    EvictionOrder::LeastRecentlyUsed,
    EvictionOrder::LeastFrequentlyUsed,
    EvictionOrder::SoonestToExpire,
];

/// A kind of key, and the first byte of its name.
#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Hot,
    Cold,
    Receipt,
    /// In a slot that is locked, or that another group serves.
    Unserved,
}

struct Node {
    shards: Vec<(Keyspace, EvictionPool)>,
    config: config::Eviction,
    leader: Eviction,
    seed: u64,
    now_ms: u64,
    requests: usize,
}

impl Node {
    fn new(shards: usize, order: EvictionOrder, volatile: bool) -> Node {
        let tracking = match order {
            EvictionOrder::LeastRecentlyUsed => AccessTracking::Recency,
            _ => AccessTracking::Frequency {
                log_factor: 10,
                decay_minutes: 1,
            },
        };
        let shard = |_| {
            let mut keyspace = Keyspace::new(1);
            keyspace.set_access_tracking(tracking, NOW_MS);
            (keyspace, EvictionPool::default())
        };
        Node {
            shards: (0..shards).map(shard).collect(),
            config: config::Eviction {
                policy: Some(Policy { volatile, order }),
                ..config::Eviction::default()
            },
            leader: Eviction::default(),
            seed: 0,
            now_ms: NOW_MS,
            requests: 0,
        }
    }

    /// Adds keys. Every policy but the random ones prefers cold keys to hot ones.
    fn add(&mut self, (shard, db): (usize, u8), kind: Kind, count: u32) {
        let receipt = Receipt {
            fingerprint: [0; 16],
            reply: None,
        };
        let mut value = receipt.to_bytes();
        if kind != Kind::Receipt {
            value.fill(b'v');
        }
        let age_ms = if kind == Kind::Hot { 0 } else { 180_000 };
        let (database, mut sink) = (
            self.shards[shard].0.db_mut(db.into()),
            ChangeSink::default(),
        );
        for number in 0..count {
            let key = [&[kind as u8, shard as u8][..], &number.to_le_bytes()].concat();
            let mut handle = WriteHandle::new(database, &mut sink, db.into(), NOW_MS - age_ms, 1);
            let expires_at_ms = NOW_MS + 600_000 - age_ms + u64::from(number);
            handle.set(&key, Value::String(Text::from_bytes(&value)), expires_at_ms);
        }
    }

    /// Runs one search, and evicts all that it finds.
    fn search(&mut self, bytes: u64) -> Vec<Victim> {
        self.now_ms += 1;
        let (now_ms, samples) = (self.now_ms, self.config.samples as usize);
        let (leader, mut sink) = (&mut self.leader, ChangeSink::default());
        let seed = &mut self.seed;
        let mut next_seed = || {
            *seed += 1;
            xxh3_64(&seed.to_le_bytes())
        };
        for (shard, search) in leader.start_search(bytes, self.shards.len(), samples, now_ms) {
            let (keyspace, pool) = &mut self.shards[shard];
            let is_served = |key: &[u8]| key[0] != Kind::Unserved as u8;
            let victims = keyspace.find_victims(
                pool,
                &self.config,
                search,
                now_ms,
                &mut next_seed,
                is_served,
            );
            for one in &victims.keys {
                let database = keyspace.db_mut(one.db.into());
                let mut handle = WriteHandle::new(database, &mut sink, one.db.into(), now_ms, 2);
                assert!(handle.evict(&one.key, one.version));
            }
            leader.add_candidates(shard, victims, now_ms);
            self.requests += 1;
        }
        std::mem::take(&mut leader.candidates)
    }

    /// Evicts at least `count` keys, in searches for `bytes` each. None of them may make the leader wait or refuse writes.
    fn evict(&mut self, count: usize, bytes: u64) -> Vec<Victim> {
        let mut victims = Vec::new();
        while victims.len() < count {
            victims.extend(self.search(bytes));
            assert!(!self.leader.is_out_of_evictable_keys && self.now_ms < NOW_MS + 5000);
            assert_eq!(self.leader.last_empty_search_at_ms, None);
        }
        victims
    }
}

fn count_of(victims: &[Victim], kind: Kind) -> usize {
    let of_kind = victims.iter().filter(|one| one.key[0] == kind as u8);
    of_kind.count()
}

#[test]
fn hot_keys_stay_while_another_shard_has_cold_ones() {
    for (order, volatile) in ORDERS
        .into_iter()
        .flat_map(|one| [(one, false), (one, true)])
    {
        for (shards, bytes) in [(1, 1), (3, 1), (3, 20_000), (31, 2000)] {
            let mut node = Node::new(shards, order, volatile);
            (0..shards).for_each(|shard| node.add((shard, 0), Kind::Hot, 1000 / shards as u32));
            node.add((shards - 1, 3), Kind::Cold, 3000);
            let hot = count_of(&node.evict(1000, bytes), Kind::Hot);
            assert!(
                hot <= 10,
                "{hot}: {order:?}, {shards} shards, {bytes} bytes"
            );
        }
    }
}

#[test]
fn a_small_shard_of_cold_keys_is_evicted_before_a_large_one_of_hot_keys() {
    for order in ORDERS {
        let mut node = Node::new(2, order, true);
        node.add((0, 0), Kind::Hot, 3000);
        node.add((1, 0), Kind::Cold, 1500);
        assert_eq!(count_of(&node.evict(500, 1000), Kind::Hot), 0, "{order:?}");
    }
}

#[test]
fn random_eviction_takes_the_same_fraction_of_every_shard() {
    for bytes in [1, 1 << 20] {
        let mut node = Node::new(8, EvictionOrder::Random, false);
        (0..8).for_each(|shard| node.add((shard, 0), Kind::Hot, 100));
        node.add((5, 0), Kind::Cold, 7200);
        let victims = node.evict(2000, bytes);
        let percent = 100 * count_of(&victims, Kind::Hot) / victims.len();
        assert!((8..=12).contains(&percent), "{percent} %");
    }
}

#[test]
fn equal_shards_evict_alike_with_at_most_one_request_per_key() {
    for order in ORDERS {
        let mut node = Node::new(8, order, true);
        (0..8).for_each(|shard| node.add((shard, 0), Kind::Cold, 1000));
        let victims = node.evict(2000, 1);
        assert!(node.requests <= victims.len() + 8, "{}", node.requests);
        for shard in 0..8 {
            let count = victims.iter().filter(|one| one.key[1] == shard).count();
            assert!((190..310).contains(&count), "{count}: {order:?}");
        }
    }
}

#[test]
fn keys_that_cannot_be_evicted_neither_hide_the_others_nor_change_their_order() {
    let cases = [
        (Kind::Receipt, 1, false),
        (Kind::Receipt, 2, true),
        (Kind::Unserved, 2, false),
    ];
    for (crowd, shards, volatile) in cases {
        let mut node = Node::new(shards, EvictionOrder::LeastRecentlyUsed, volatile);
        node.add((0, 0), crowd, 20_000);
        node.add((0, 0), Kind::Hot, 10);
        node.add((0, 0), Kind::Cold, 20);
        let victims = node.evict(8, 1);
        assert_eq!(count_of(&victims, Kind::Cold), victims.len());
    }
}

#[test]
fn writes_are_refused_once_only_receipts_are_left() {
    for (shards, volatile) in [(1, false), (3, false), (3, true)] {
        let mut node = Node::new(shards, EvictionOrder::LeastFrequentlyUsed, volatile);
        node.add((0, 0), Kind::Receipt, 2000);
        node.add((0, 0), Kind::Hot, 20);
        let evicted: usize = (0..100).map(|_| node.search(1000).len()).sum();
        assert!(evicted >= 19 && node.leader.is_out_of_evictable_keys);
        assert!(node.leader.last_empty_search_at_ms.is_some());
    }
}

#[test]
fn lfu_evicts_new_unread_keys_before_those_of_a_checkpoint() {
    let mut node = Node::new(1, EvictionOrder::LeastFrequentlyUsed, false);
    let tracking = AccessTracking::Frequency {
        log_factor: 10,
        decay_minutes: 1,
    };
    node.shards[0]
        .0
        .set_access_tracking(AccessTracking::Off, NOW_MS);
    node.add((0, 0), Kind::Cold, 500);
    node.shards[0].0.mark_loaded(1);
    node.shards[0].0.set_access_tracking(tracking, NOW_MS);
    node.add((0, 0), Kind::Hot, 1000);
    assert!(count_of(&node.evict(200, 1), Kind::Cold) <= 2);
}
