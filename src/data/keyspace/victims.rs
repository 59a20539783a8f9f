//! Selects keys for eviction (victims). As in Redis, each victim is the best candidate from a random sample and a pool
//! of earlier candidates.
//!
//! This module removes nothing: evictions go through the Raft log. A key is not selected again while its eviction may
//! still be waiting to be applied. A receipt of `WITH ONCE` is never selected: without it, a retry would run again.
//!
//! A typed map ranks like any key, but gives up only a few entries each time that it is selected. One map can
//! hold most of the memory, and samples may miss it among receipts, so the pool remembers the last one.
//!
//! Keys that cannot be selected do not count towards a sample, so they make a search longer but not worse. A search
//! does bounded work, and the next one continues it.

use foldhash::HashMap;

use crate::base::config::{Eviction, EvictionOrder, Policy};
use crate::base::limits::{
    EVICTION_CANDIDATE_TTL_MS, EVICTION_SAMPLE_PASSES, EVICTION_SAMPLES_TTL_MS, EVICTION_SCAN_KEYS,
    EVICTION_SURVEY_KEYS, MAP_EVICTION_BYTES_MAX, MAP_EVICTION_DIVISOR, MAP_EVICTION_ENTRIES_MAX,
};
use crate::data::value::{Hash, Receipt, StringRef};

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
    /// Empty, unless only these entries of a typed map are evicted.
    pub fields: Vec<Box<[u8]>>,
}

/// The result of one search for keys to evict.
#[derive(Debug, Default)]
pub struct Victims {
    pub keys: Vec<Victim>,
    /// The shard has no key that the policy may evict, other than receipts.
    pub no_evictable_keys: bool,
    /// Most of the sampled keys were receipts.
    pub has_mostly_receipts: bool,
    /// Another search may find more victims right away.
    pub may_find_more: bool,
    /// The shard frees memory by dropping the keys of other groups instead.
    pub drops_unowned_keys: bool,
    /// Empty unless the search was a survey.
    pub survey: Survey,
}

/// Describes the keys that a shard can select.
#[derive(Debug, Default, Clone)]
pub struct Survey {
    /// An estimate of their number.
    pub key_count: u64,
    /// The scores of a random sample of them. All are 0 under a random policy, which prefers no key.
    pub scores: Vec<u64>,
}

/// The leader's request to a shard for victims.
#[derive(Debug, Default, Clone, Copy)]
pub struct VictimSearch {
    /// The number of victims to select.
    pub key_count: usize,
    /// No key with a lower score is selected, because other shards have better candidates.
    pub score_min: u64,
    /// The shard also responds with a [`Survey`].
    pub is_survey: bool,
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
    /// The selectable keys that were sampled for the next victim.
    sampled_for_next: usize,
    /// The keys that were sampled since the last one that could be selected.
    sampled_since_selectable: usize,
    /// The keys that were sampled since the last one that was no receipt.
    sampled_since_evictable: usize,
    /// The typed map that was sampled last, by database and key hash.
    last_map: Option<(u8, Hash64)>,
    searched_at_ms: u64,
    policy: Option<Policy>,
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
    /// Discards what earlier searches have sampled if it is outdated.
    fn start_search(&mut self, policy: Policy, reselects: bool, now_ms: u64) {
        let pause_ms = now_ms.abs_diff(self.searched_at_ms);
        if self.policy != Some(policy) || pause_ms > EVICTION_SAMPLES_TTL_MS {
            *self = EvictionPool {
                policy: Some(policy),
                last_map: self.last_map,
                ..EvictionPool::default()
            };
        }
        if reselects {
            self.pending_evictions.clear();
        }
        self.searched_at_ms = now_ms;
    }

    /// Records whether the searches so far have sampled `key_count` keys often enough to give up.
    fn conclude(&self, victims: &mut Victims, key_count: usize) {
        let conclusive = (EVICTION_SAMPLE_PASSES * key_count).max(EVICTION_SCAN_KEYS / 2);
        victims.no_evictable_keys = self.sampled_since_evictable >= conclusive;
        victims.may_find_more = self.sampled_since_selectable < conclusive;
    }

    /// Adds a sampled key to the candidates if it can be selected, and then returns its score.
    fn add_sample(
        &mut self,
        (db, database): (u8, &Database),
        entry: EntryRef<'_>,
        is_served: impl Fn(&[u8]) -> bool,
        score: impl FnOnce() -> u64,
    ) -> Option<u64> {
        if is_receipt(entry) {
            return None;
        }
        self.sampled_since_evictable = 0;
        let hash = database.table().hash(entry.key());
        if divisible_map(entry).is_some() {
            self.last_map = Some((db, hash));
        }
        if self.pending_evictions.contains_key(&(db, hash)) || !is_served(entry.key()) {
            return None;
        }
        self.sampled_since_selectable = 0;
        self.sampled_for_next += 1;
        let score = score();
        self.add_candidate(Candidate { score, db, hash });
        Some(score)
    }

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

    /// Selects up to `search.key_count` keys. Gives up after sampling about [`EVICTION_SCAN_KEYS`] keys. `next_seed`
    /// supplies random numbers. Only keys for which `is_served` is true are selected.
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
        pool.start_search(policy, search.reselects, now_ms);
        self.prune_pending_evictions(pool, now_ms);
        if self.is_last_map_lent(pool) {
            victims.may_find_more = true;
            return victims;
        }
        let count = |db: &Database| match policy.volatile {
            true => db.volatile_keys(),
            false => db.len(),
        };
        let all: usize = self.databases().map(count).sum();
        if all == 0 {
            victims.no_evictable_keys = true;
            return victims;
        }
        let scorer = Scorer {
            policy,
            lfu_decay_minutes: eviction.lfu_decay_minutes,
            now_ms,
        };
        let samples = eviction.samples as usize;
        let survey_len = usize::from(search.is_survey) * EVICTION_SURVEY_KEYS;
        let mut scores = Vec::with_capacity(survey_len);
        // A small shard runs out of keys that are neither selected yet nor below `score_min`.
        let mut budget = EVICTION_SCAN_KEYS.min(2 * samples * all + EVICTION_SURVEY_KEYS);
        let (mut sampled_count, mut selectable_count, mut receipt_count) = (0, 0, 0);
        while budget > 0 && (victims.keys.len() < search.key_count || scores.len() < survey_len) {
            budget = budget.saturating_sub(samples);
            // Pick a database with probability proportional to its key count.
            let (index, seed) = (next_seed() as usize % all, next_seed());
            let db = self.database_of_nth_key(index, count);
            let database = self.db(db);
            let sample = database.sample(samples, policy.volatile, seed);
            sampled_count += sample.len();
            receipt_count += sample.iter().filter(|entry| is_receipt(**entry)).count();
            // An empty sample counts too, so that a series of searches always ends.
            pool.sampled_since_selectable += sample.len().max(1);
            pool.sampled_since_evictable += sample.len();
            for (sample_index, entry) in (0..).zip(sample) {
                let score = || scorer.score(database, entry, seed.rotate_left(sample_index));
                if let Some(score) = pool.add_sample((db as u8, database), entry, &is_served, score)
                {
                    selectable_count += 1;
                    scores.extend((scores.len() < survey_len).then_some(score));
                }
            }
            if pool.sampled_for_next >= samples && victims.keys.len() < search.key_count {
                pool.sampled_for_next %= samples;
                let pick = |map: &Hash| pick_map_entries(map, samples, &mut next_seed);
                let victim = self.select_best(pool, scorer, search.score_min, &is_served, pick);
                victims.keys.extend(victim);
            }
        }
        let map = self.last_sampled_map(pool, policy);
        if let Some((db, entry)) = map.filter(|_| victims.keys.is_empty()) {
            let database = self.db(db.into());
            let score = || scorer.score(database, entry, next_seed());
            let score = pool.add_sample((db, database), entry, &is_served, score);
            scores.extend(score.filter(|_| scores.len() < survey_len));
            selectable_count += usize::from(score.is_some());
            if search.key_count > 0 {
                let pick = |map: &Hash| pick_map_entries(map, samples, &mut next_seed);
                let victim = self.select_best(pool, scorer, search.score_min, &is_served, pick);
                victims.keys.extend(victim);
            }
        }
        if policy.order == EvictionOrder::Random {
            scores.fill(0);
        }
        victims.survey = Survey {
            key_count: (all * selectable_count).div_ceil(sampled_count.max(1)) as u64,
            scores,
        };
        victims.has_mostly_receipts = 2 * receipt_count > sampled_count && map.is_none();
        pool.conclude(&mut victims, all);
        victims
    }

    /// Whether another shard may have borrowed the pool's last map, as to write it together with a receipt. Forgets a
    /// map that is gone.
    fn is_last_map_lent(&self, pool: &mut EvictionPool) -> bool {
        let is_missing = |(db, hash): &mut (u8, Hash64)| self.entry_by_hash(*db, *hash).is_none();
        if !self.has_lent_slots() {
            pool.last_map.take_if(is_missing);
            return false;
        }
        pool.last_map.as_mut().is_some_and(is_missing)
    }

    /// The pool's last map and its database, if `policy` can still take entries from it.
    fn last_sampled_map(&self, pool: &EvictionPool, policy: Policy) -> Option<(u8, EntryRef<'_>)> {
        let (db, hash) = pool.last_map?;
        let entry = self.entry_by_hash(db, hash)?;
        let is_evictable = !policy.volatile || entry.expires_at_ms() != 0;
        (is_evictable && divisible_map(entry).is_some()).then_some((db, entry))
    }

    /// Takes the best candidate from the pool, and selects it unless it has become worse or is below `score_min`.
    fn select_best(
        &self,
        pool: &mut EvictionPool,
        scorer: Scorer,
        score_min: u64,
        is_served: impl Fn(&[u8]) -> bool,
        pick_entries: impl FnOnce(&Hash) -> (Vec<Box<[u8]>>, usize),
    ) -> Option<Victim> {
        let candidate = pool.candidates.pop()?;
        let Candidate { db, hash, .. } = candidate;
        let entry = self.entry_by_hash(db, hash)?;
        let score = scorer.score(self.db(db.into()), entry, candidate.score);
        let is_evictable =
            !is_receipt(entry) && (!scorer.policy.volatile || entry.expires_at_ms() != 0);
        if !is_evictable || score < candidate.score.max(score_min) || !is_served(entry.key()) {
            return None;
        }
        let (version, selected_at_ms) = (entry.version(), scorer.now_ms);
        let pending = PendingEviction {
            version,
            selected_at_ms,
        };
        let map = divisible_map(entry);
        let (fields, bytes) = map.map_or((Vec::new(), entry.allocated_bytes()), pick_entries);
        // A map may have to give up more entries before these are gone.
        if fields.is_empty() {
            pool.pending_evictions.insert((db, hash), pending);
        } else if scorer.policy.order != EvictionOrder::Random {
            // It is still the best candidate, and the next sample may miss it.
            pool.candidates.push(candidate);
        }
        Some(Victim {
            score,
            db,
            bytes: bytes as u64,
            version,
            key: entry.key().into(),
            fields,
        })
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

/// The entry's typed map, if it is one that eviction takes single entries from.
fn divisible_map(entry: EntryRef<'_>) -> Option<&Hash> {
    entry
        .read::<Hash>()
        .filter(|map| map.is_map() && map.len() > 1)
}

/// Picks entries of a typed map, and returns their fields and the memory that they take. Entries have no access clocks,
/// so each is the first to expire among `samples` random ones.
fn pick_map_entries(
    map: &Hash,
    samples: usize,
    mut next_seed: impl FnMut() -> u64,
) -> (Vec<Box<[u8]>>, usize) {
    let count = (map.len() / MAP_EVICTION_DIVISOR).clamp(1, MAP_EVICTION_ENTRIES_MAX);
    let samples = map.next_expiry_ms().map_or(1, |_| samples);
    let (mut fields, mut bytes) = (Vec::<Box<[u8]>>::new(), 0);
    for _ in 0..count {
        let sample = (0..samples).filter_map(|_| map.get_index(next_seed() as usize % map.len()));
        let first = sample.min_by_key(|(field, _)| map.expiry_ms(field).unwrap_or(u64::MAX));
        if let Some((field, value)) = first
            && bytes < MAP_EVICTION_BYTES_MAX
            && fields.iter().all(|picked| **picked != *field)
        {
            fields.push(field.into());
            // With its place in the hash's index.
            bytes += field.len() + value.len() + 3 * size_of::<usize>();
        }
    }
    (fields, bytes)
}

fn is_receipt(entry: EntryRef<'_>) -> bool {
    entry.expires_at_ms() != 0
        && match entry.string() {
            Some(StringRef::Bytes(bytes) | StringRef::Growable(bytes)) => Receipt::has_magic(bytes),
            _ => false,
        }
}

/// Ranks keys by the eviction policy.
#[derive(Clone, Copy)]
struct Scorer {
    policy: Policy,
    lfu_decay_minutes: u32,
    now_ms: u64,
}

impl Scorer {
    /// An entry's eviction score, which is `seed` under a random policy.
    fn score(self, database: &Database, entry: EntryRef<'_>, seed: u64) -> u64 {
        let now_ms = self.now_ms;
        match self.policy.order {
            // The last access of a key without a clock precedes all that have set one, even in a replayed log.
            EvictionOrder::LeastRecentlyUsed => {
                entry.clock().map_or(u64::MAX, |clock| clock.idle_s(now_ms))
            }
            EvictionOrder::LeastFrequentlyUsed => {
                let clock = entry.clock().or_else(|| database.assumed_clock(now_ms));
                let uses = |clock: AccessClock| clock.frequency(now_ms, self.lfu_decay_minutes);
                255 - u64::from(clock.map_or(0, uses))
            }
            EvictionOrder::Random => seed,
            EvictionOrder::SoonestToExpire => u64::MAX - entry.expires_at_ms(),
        }
    }
}
