//! Which keys are to make room: as in Redis, the best of a few drawn at random, and of those that were
//! drawn before and are still there.
//!
//! Nothing is removed here. What was chosen is not chosen again while its removal may be on its way.

use std::collections::HashMap;

use crate::config::{Eviction, EvictionOrder};
use crate::limits::{EVICTION_SCAN_KEYS, VICTIMS_VALID_MS};

use super::{Clock, Database, EntryRef, Hash64, Keyspace};

/// Keys that were drawn and not chosen, at most; as in Redis.
const POOL_KEYS: usize = 16;

/// A key that is to make room.
#[derive(Debug, Clone)]
pub struct Victim {
    /// The higher, the sooner it goes.
    pub score: u64,
    pub db: u8,
    /// What goes free with it, in bytes.
    pub bytes: u64,
    pub version: u64,
    pub key: Box<[u8]>,
}

/// What a search has found.
#[derive(Debug, Default)]
pub struct Victims {
    pub found: Vec<Victim>,
    /// There is no key that may go.
    pub none_left: bool,
}

/// What one search leaves to the next.
#[derive(Debug, Default)]
pub struct EvictionPool {
    /// The most urgent one last.
    candidates: Vec<Candidate>,
    /// Keys whose removal may be on its way.
    chosen: HashMap<(u8, Hash64), Chosen>,
}

#[derive(Debug, Clone, Copy)]
struct Candidate {
    score: u64,
    db: u8,
    hash: Hash64,
}

#[derive(Debug, Clone, Copy)]
struct Chosen {
    version: u64,
    at_ms: u64,
}

impl EvictionPool {
    fn offer(&mut self, candidate: Candidate) {
        let is_known = |other: &Candidate| (other.db, other.hash) == (candidate.db, candidate.hash);
        if self.candidates.iter().any(is_known) {
            return;
        }
        let index = self
            .candidates
            .partition_point(|other| other.score < candidate.score);
        if self.candidates.len() < POOL_KEYS {
            self.candidates.insert(index, candidate);
        } else if index > 0 {
            // The least urgent one goes.
            self.candidates.rotate_left(1);
            self.candidates.pop();
            self.candidates.insert(index - 1, candidate);
        }
    }
}

impl Keyspace {
    /// Looks for keys that free `bytes` bytes, as far as [`EVICTION_SCAN_KEYS`] looks bring it. `next_seed`
    /// gives random numbers. O(looks).
    pub fn find_victims(
        &self,
        pool: &mut EvictionPool,
        eviction: &Eviction,
        bytes: u64,
        now_ms: u64,
        mut next_seed: impl FnMut() -> u64,
    ) -> Victims {
        let mut victims = Victims::default();
        let Some(policy) = eviction.policy else {
            return victims;
        };
        pool.chosen.retain(|(db, hash), one| {
            let entry = self.find(*db, *hash);
            let is_same = entry.is_some_and(|entry| entry.version() == one.version);
            is_same && now_ms.saturating_sub(one.at_ms) <= 2 * VICTIMS_VALID_MS
        });
        let count = |db: &Database| match policy.volatile {
            true => db.volatile(),
            false => db.len(),
        };
        let all: usize = self.databases().map(count).sum();
        victims.none_left = all == 0;
        let samples = eviction.samples as usize;
        let (mut budget, mut freed) = (EVICTION_SCAN_KEYS, 0);
        while freed < bytes && budget > 0 && all > 0 {
            budget = budget.saturating_sub(samples);
            // As many keys of a database go as it has.
            let (index, seed) = (next_seed() as usize % all, next_seed());
            let mut before = 0;
            let db = self.databases().position(|db| {
                before += count(db);
                index < before
            });
            let db = db.unwrap_or(0);
            let database = self.db(db);
            for (at, entry) in (0..).zip(database.sample(samples, policy.volatile, seed)) {
                let candidate = Candidate {
                    score: eviction_score(
                        entry,
                        policy.order,
                        eviction,
                        now_ms,
                        seed.rotate_left(at),
                    ),
                    db: db as u8,
                    hash: database.table().hash(entry.key()),
                };
                if !pool.chosen.contains_key(&(candidate.db, candidate.hash)) {
                    pool.offer(candidate);
                }
            }
            let Some(Candidate { score, db, hash }) = pool.candidates.pop() else {
                continue;
            };
            let is_volatile = |entry: &EntryRef<'_>| entry.expires_at_ms() != 0;
            let entry = self.find(db, hash);
            let Some(entry) = entry.filter(|entry| !policy.volatile || is_volatile(entry)) else {
                continue;
            };
            let (version, at_ms) = (entry.version(), now_ms);
            pool.chosen.insert((db, hash), Chosen { version, at_ms });
            freed += entry.bytes() as u64;
            victims.found.push(Victim {
                score,
                db,
                bytes: entry.bytes() as u64,
                version,
                key: entry.key().into(),
            });
        }
        victims
    }

    fn find(&self, db: u8, hash: Hash64) -> Option<EntryRef<'_>> {
        self.db(db.into()).table().find(hash, |_| true)
    }
}

/// How soon an entry is to go. Of one that has no clock nobody knows that it was touched since a policy asks.
fn eviction_score(
    entry: EntryRef<'_>,
    first: EvictionOrder,
    eviction: &Eviction,
    now_ms: u64,
    seed: u64,
) -> u64 {
    match first {
        EvictionOrder::LeastRecentlyUsed => {
            entry.clock().map_or(u64::MAX, |clock| clock.idle_s(now_ms))
        }
        EvictionOrder::LeastFrequentlyUsed => {
            let uses = |clock: Clock| clock.frequency(now_ms, eviction.lfu_decay_minutes);
            255 - u64::from(entry.clock().map_or(0, uses))
        }
        EvictionOrder::Random => seed,
        EvictionOrder::ShortestLived => u64::MAX - entry.expires_at_ms(),
    }
}
