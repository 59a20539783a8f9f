//! Selects keys for eviction (victims). As in Redis, each victim is the best candidate from a random sample and a pool
//! of earlier candidates.
//!
//! This module removes nothing: evictions go through the Raft log. A key is not selected again while its eviction may
//! still be waiting to be applied. A receipt of `WITH ONCE` is never selected: without it, a retry would run again.

use std::collections::HashMap;

use crate::base::config::{Eviction, EvictionOrder};
use crate::base::limits::{EVICTION_CANDIDATE_TTL_MS, EVICTION_SCAN_KEYS};
use crate::data::value::{Receipt, StringRef};

use super::{AccessClock, Database, EntryRef, Hash64, Keyspace};

/// The size of the candidate pool, as in Redis.
const POOL_CANDIDATES_MAX: usize = 16;

/// A key selected for eviction.
#[derive(Debug, Clone)]
pub struct Victim {
    /// Higher scores are evicted first.
    pub score: u64,
    pub db: u8,
    /// The memory that evicting the key frees.
    pub bytes: u64,
    pub version: u64,
    pub key: Box<[u8]>,
}

/// The result of one search for keys to evict.
#[derive(Debug, Default)]
pub struct Victims {
    pub keys: Vec<Victim>,
    /// No key is eligible for eviction, or a whole search has sampled nothing but receipts.
    pub no_evictable_keys: bool,
}

/// The leader's request to a shard for victims.
#[derive(Debug, Default, Clone, Copy)]
pub struct VictimSearch {
    /// The memory that evicting the victims should free.
    pub bytes: u64,
    /// The leader has discarded victims of earlier searches without evicting them, so they may be selected again.
    pub reselects: bool,
}

/// The state that is kept from one search for victims to the next.
#[derive(Debug, Default)]
pub struct EvictionPool {
    /// Sorted by ascending score.
    candidates: Vec<Candidate>,
    /// Selected keys whose eviction may not have been applied yet, by database and key hash.
    pending_evictions: HashMap<(u8, Hash64), PendingEviction>,
}

#[derive(Debug, Clone, Copy)]
struct Candidate {
    score: u64,
    db: u8,
    hash: Hash64,
}

#[derive(Debug, Clone, Copy)]
struct PendingEviction {
    version: u64,
    selected_at_ms: u64,
}

impl EvictionPool {
    fn add_candidate(&mut self, candidate: Candidate) {
        let is_known = |other: &Candidate| (other.db, other.hash) == (candidate.db, candidate.hash);
        if self.candidates.iter().any(is_known) {
            return;
        }
        let index = self
            .candidates
            .partition_point(|other| other.score < candidate.score);
        if self.candidates.len() < POOL_CANDIDATES_MAX {
            self.candidates.insert(index, candidate);
        } else if index > 0 {
            // Drop the lowest-scoring candidate.
            self.candidates.rotate_left(1);
            self.candidates.pop();
            self.candidates.insert(index - 1, candidate);
        }
    }
}

impl Keyspace {
    /// The database that holds key number `index`, if each database has `count` keys.
    fn database_of_nth_key(&self, index: usize, count: impl Fn(&Database) -> usize) -> usize {
        let mut before = 0;
        let db = self.databases().position(|db| {
            before += count(db);
            index < before
        });
        db.unwrap_or(0)
    }

    /// Selects keys whose eviction frees `search.bytes`. Gives up after sampling about [`EVICTION_SCAN_KEYS`] keys.
    /// `next_seed` supplies random numbers. Only keys for which `is_served` is true are selected.
    pub fn find_victims(
        &self,
        pool: &mut EvictionPool,
        eviction: &Eviction,
        search: VictimSearch,
        now_ms: u64,
        mut next_seed: impl FnMut() -> u64,
        is_served: impl Fn(&[u8]) -> bool,
    ) -> Victims {
        let mut victims = Victims::default();
        let Some(policy) = eviction.policy else {
            return victims;
        };
        if search.reselects {
            pool.pending_evictions.clear();
        }
        self.prune_pending_evictions(pool, now_ms);
        let count = |db: &Database| match policy.volatile {
            true => db.volatile_keys(),
            false => db.len(),
        };
        let all: usize = self.databases().map(count).sum();
        victims.no_evictable_keys = all == 0;
        let samples = eviction.samples as usize;
        let (mut budget, mut freed) = (EVICTION_SCAN_KEYS, 0);
        let (mut has_sampled_receipt, mut has_sampled_other_key) = (false, false);
        while freed < search.bytes && budget > 0 && all > 0 {
            budget = budget.saturating_sub(samples);
            // Pick a database with probability proportional to its key count.
            let (index, seed) = (next_seed() as usize % all, next_seed());
            let db = self.database_of_nth_key(index, count);
            let database = self.db(db);
            for (sample_index, entry) in (0..).zip(database.sample(samples, policy.volatile, seed))
            {
                if is_receipt(entry) {
                    has_sampled_receipt = true;
                    continue;
                }
                has_sampled_other_key = true;
                if !is_served(entry.key()) {
                    continue;
                }
                let candidate = Candidate {
                    score: eviction_score(
                        entry,
                        policy.order,
                        eviction,
                        now_ms,
                        seed.rotate_left(sample_index),
                    ),
                    db: db as u8,
                    hash: database.table().hash(entry.key()),
                };
                if !pool
                    .pending_evictions
                    .contains_key(&(candidate.db, candidate.hash))
                {
                    pool.add_candidate(candidate);
                }
            }
            let Some(Candidate { score, db, hash }) = pool.candidates.pop() else {
                continue;
            };
            let is_volatile = |entry: &EntryRef<'_>| entry.expires_at_ms() != 0;
            let entry = self.entry_by_hash(db, hash);
            let entry = entry.filter(|entry| !is_receipt(*entry));
            let Some(entry) = entry.filter(|entry| !policy.volatile || is_volatile(entry)) else {
                continue;
            };
            let (version, selected_at_ms) = (entry.version(), now_ms);
            pool.pending_evictions.insert(
                (db, hash),
                PendingEviction {
                    version,
                    selected_at_ms,
                },
            );
            freed += entry.allocated_bytes() as u64;
            victims.keys.push(Victim {
                score,
                db,
                bytes: entry.allocated_bytes() as u64,
                version,
                key: entry.key().into(),
            });
        }
        victims.no_evictable_keys |=
            has_sampled_receipt && !has_sampled_other_key && victims.keys.is_empty();
        victims
    }

    /// Drops the pending evictions whose key has changed or is gone, and those too old to be applied.
    fn prune_pending_evictions(&self, pool: &mut EvictionPool, now_ms: u64) {
        pool.pending_evictions.retain(|(db, hash), pending| {
            let entry = self.entry_by_hash(*db, *hash);
            let is_same = entry.is_some_and(|entry| entry.version() == pending.version);
            is_same
                && now_ms.saturating_sub(pending.selected_at_ms) <= 2 * EVICTION_CANDIDATE_TTL_MS
        });
    }

    fn entry_by_hash(&self, db: u8, hash: Hash64) -> Option<EntryRef<'_>> {
        self.db(db.into()).table().find(hash, |_| true)
    }
}

fn is_receipt(entry: EntryRef<'_>) -> bool {
    entry.expires_at_ms() != 0
        && match entry.string() {
            Some(StringRef::Bytes(bytes) | StringRef::Growable(bytes)) => Receipt::has_magic(bytes),
            _ => false,
        }
}

/// An entry's eviction score. An entry without an LRU/LFU clock has not been accessed since the policy was set, so it
/// scores highest.
fn eviction_score(
    entry: EntryRef<'_>,
    order: EvictionOrder,
    eviction: &Eviction,
    now_ms: u64,
    seed: u64,
) -> u64 {
    match order {
        EvictionOrder::LeastRecentlyUsed => {
            entry.clock().map_or(u64::MAX, |clock| clock.idle_s(now_ms))
        }
        EvictionOrder::LeastFrequentlyUsed => {
            let uses = |clock: AccessClock| clock.frequency(now_ms, eviction.lfu_decay_minutes);
            255 - u64::from(entry.clock().map_or(0, uses))
        }
        EvictionOrder::Random => seed,
        EvictionOrder::SoonestToExpire => u64::MAX - entry.expires_at_ms(),
    }
}
