//! Eviction: tracks memory usage and picks the keys that the next Raft log entry evicts.
//!
//! Only the leader decides. In a *search*, it asks its shards for candidate keys (*victims*). A log entry evicts enough
//! of them to make room for its writes, before those writes run. Followers evict what the log says.
//!
//! Invariants
//! - Nothing is evicted while memory is below the limit. Fragmentation that has not been reclaimed counts in part.
//! - The policy ranks the keys of all shards together, however unevenly they are spread (`eviction/shares.rs`).
//! - No shard's keys are evicted while another frees enough memory by dropping the keys of other groups.
//! - A key that is modified after its selection is not evicted, because the eviction command carries the key's version.
//!   The selected entries of a typed map are, since a busy map always changes.
//! - Only as many candidates are requested as upcoming writes are expected to need. Old candidates are discarded,
//!   because clients may have accessed them since their selection.
//! - An iteration of the event loop starts one search, and more only to make room for its own writes. So a large
//!   excess, as after `maxmemory` is lowered, is evicted between requests.
//! - Writes wait while the usage rises above the limit faster than eviction lowers it, and while they fragment memory
//!   faster than it is reclaimed (`rt/waste.rs`).
//!
//! Outside this module: how a shard selects candidates (`keyspace::Victim`), and which memory limit applies
//! (`raft_core`).

#[cfg(test)]
mod policy_tests;
mod shares;

use crate::base::limits::{
    ENTRY_BYTES_SOFT, EVICTION_CANDIDATE_TTL_MS, EVICTION_HOLD_MS_MAX, EVICTION_RETRY_MS,
    FRAGMENTATION_IGNORED_BYTES_MIN, MOVE_HEADROOM_DIVISOR, TRANSFER_MARGIN_BYTES_MAX,
    TRANSFER_MARGIN_DIVISOR, TRANSFER_MARGIN_MS,
};
use crate::base::retry::Deadline;
use crate::base::slot::slot_of;
use crate::command::{EVICT_FIELDS_ID, EVICT_ID, mutation};
use crate::data::keyspace::{Victim, VictimSearch, Victims};
use crate::rt::{memory, waste};

use super::memory_usage::MemoryUsage;
use super::sequencer::Sequencer;
use shares::Shares;

/// Spare eviction candidates to keep, in bytes, beyond the need that the size of the last entry predicts.
const CANDIDATE_RESERVE_BYTES: u64 = 64 * 1024;

/// If the usage rises by more than this during an eviction, the writes take more memory than estimated, and no search
/// is postponed.
const USAGE_RISE_BYTES_MAX: u64 = 1024 * 1024;

/// Writes wait once the usage has risen by 1/32 of the limit during an eviction, or by [`USAGE_RISE_BYTES_MAX`] if that
/// is more.
const HOLD_RISE_DIVISOR: u64 = 32;

/// An estimate of the memory that a byte of writes takes.
const MEMORY_PER_ENTRY_BYTE: u64 = 2;

/// Fragmentation up to 1/6 of the memory limit is not counted as usage. Defragmentation keeps it near 1/8 if it can.
const FRAGMENTATION_IGNORED_DIVISOR: u64 = 6;

/// The fragmentation that is counted as usage is capped at 1/4 of the memory limit.
const FRAGMENTATION_CAP_DIVISOR: u64 = 4;

/// One entry evicts at most 1/64 of the memory limit, plus the size of its writes. Memory is freed a little after the
/// commit, so without this cap two entries could both evict for the same excess.
const EVICTION_PER_ENTRY_DIVISOR: u64 = 64;

/// The memory usage, the memory limit and the eviction candidates, as kept on the core that runs Raft.
#[derive(Debug, Default)]
pub struct Eviction {
    usage: MemoryUsage,
    /// The enforced limit in bytes; 0 means no limit. The next three fields determine it.
    limit_bytes: u64,
    maxmemory_bytes: u64,
    /// The lowest limit while the group has keys to drop, and otherwise 0.
    key_drop_limit_bytes: u64,
    /// Until then the leader may have buffers for a transfer of keys, which must not displace any.
    transfer_deadline: Option<Deadline>,
    /// The `maxmemory-policy` allows eviction.
    is_eviction_allowed: bool,
    /// Eviction candidates. Once sorted, the next one to evict is last.
    candidates: Vec<Victim>,
    has_unsorted_candidates: bool,
    candidate_bytes: u64,
    candidates_since_ms: u64,
    /// Candidates were discarded since the last search began. The shards still count them as pending, and would not
    /// select them again even if they are the last evictable keys.
    has_discarded_candidates: bool,
    /// The proposal id (tag) of each entry in flight, and the bytes that its evictions will free.
    evictions_in_flight: Vec<(u64, u64)>,
    /// The size of the last entry's writes.
    last_entry_bytes: u64,
    shares: Shares,
    /// The current or last search.
    search: Search,
    /// The mean size of the candidates in the last search that found any.
    victim_bytes_mean: Option<u64>,
    /// The last complete search found no evictable key, or too few among receipts.
    is_out_of_evictable_keys: bool,
    /// When the last search ended, if there was nothing to find.
    last_empty_search_at_ms: Option<u64>,
    iteration: IterationSearches,
    /// The lowest usage since candidates have been wanted without interruption.
    lowest_usage_bytes: Option<u64>,
    /// Since when writes have waited for eviction, on the monotonic clock.
    holding_since_ms: Option<u64>,
}

/// A search, and the sum of the responses so far.
#[derive(Debug, Default)]
struct Search {
    /// Shards that have yet to respond.
    pending_shards: usize,
    has_asked_all_shards: bool,
    wanted_keys: usize,
    found_keys: usize,
    found_bytes: u64,
    has_evictable_keys: bool,
    has_mostly_receipts: bool,
    may_find_more: bool,
    /// A shard drops unowned keys instead of selecting victims: in this search, and in the one before.
    drops_unowned_keys: bool,
    follows_key_drop: bool,
}

impl Search {
    /// Whether the shards' keys are not as the last survey showed them, or are hard to find.
    fn has_fallen_short(&self) -> bool {
        2 * self.found_keys < self.wanted_keys
    }
}

/// The searches of the current event loop iteration.
#[derive(Debug, Default)]
struct IterationSearches {
    has_searched: bool,
    /// The estimated memory that the iteration's writes take, and that of the candidates that it has found.
    written_bytes: u64,
    found_bytes: u64,
    /// A search waits for the next iteration.
    is_postponed: bool,
}

impl Eviction {
    /// Bytes to evict so that `incoming` more bytes fit within the limit.
    ///
    /// If only fragmentation exceeds the limit, at most twice the incoming bytes are evicted, since the new data may
    /// not fit into the free fragments. Evicting without new writes would only add fragmentation.
    fn excess_bytes(&self, incoming: u64) -> u64 {
        let limit = self.limit_bytes;
        if limit == 0 {
            return 0;
        }
        let in_flight: u64 = self
            .evictions_in_flight
            .iter()
            .map(|(_, bytes)| bytes)
            .sum();
        let needed = self.usage.bytes() + incoming;
        let over = needed.saturating_sub(limit + in_flight);
        if over > 0 {
            return over.min(incoming + limit / EVICTION_PER_ENTRY_DIVISOR);
        }
        // Evicting for fragmentation that is about to be removed would only thin the pages further.
        if waste::urgent_excess_bytes() > 0 {
            return 0;
        }
        let fragmented = memory::remaining_fragmented_bytes().saturating_sub(
            FRAGMENTATION_IGNORED_BYTES_MIN.max(limit / FRAGMENTATION_IGNORED_DIVISOR),
        );
        let needed = needed + fragmented.min(limit / FRAGMENTATION_CAP_DIVISOR);
        needed.saturating_sub(limit + in_flight).min(2 * incoming)
    }

    /// Whether commands that need memory must be rejected.
    pub fn is_memory_full(&self) -> bool {
        let is_over = self.limit_bytes > 0 && self.usage.bytes() > self.limit_bytes;
        is_over && (!self.is_eviction_allowed || self.is_out_of_evictable_keys)
    }

    /// The bytes that a move may add; `None` without a limit.
    pub fn free_bytes(&self) -> Option<u64> {
        let limit = self.maxmemory_bytes;
        (limit > 0)
            .then(|| (limit - limit / MOVE_HEADROOM_DIVISOR).saturating_sub(self.usage.bytes()))
    }

    fn update_limit(&mut self) {
        self.transfer_deadline
            .take_if(|deadline| deadline.has_passed());
        let limit = self.maxmemory_bytes;
        let margin = (limit / TRANSFER_MARGIN_DIVISOR).min(TRANSFER_MARGIN_BYTES_MAX);
        let has_margin = self.is_eviction_allowed && self.transfer_deadline.is_some();
        let raised = limit.saturating_add(if has_margin { margin } else { 0 });
        self.limit_bytes = match limit {
            0 => 0,
            _ => raised.max(self.key_drop_limit_bytes),
        };
    }

    /// Whether an entry may be due even without new writes: for evictions, or for the writes that wait for them.
    pub fn needs_eviction_entry(&self) -> bool {
        self.holding_since_ms.is_some() || !self.candidates.is_empty() && self.excess_bytes(0) > 0
    }

    fn rise_bytes_max(&self) -> u64 {
        USAGE_RISE_BYTES_MAX.max(self.limit_bytes / HOLD_RISE_DIVISOR)
    }

    /// Whether the next entry must take no writes, because eviction or defragmentation has fallen behind them.
    #[inline]
    pub fn should_hold_writes(&mut self, now_ms: u64) -> bool {
        let can_evict = self.is_eviction_allowed && self.last_empty_search_at_ms.is_none();
        let rise_max = self.rise_bytes_max();
        let is_behind = self.lowest_usage_bytes.is_some_and(|lowest| {
            self.limit_bytes > 0 && self.usage.bytes() > lowest.max(self.limit_bytes) + rise_max
        });
        let since_ms = self.holding_since_ms.unwrap_or(now_ms);
        let holds = (can_evict && is_behind || waste::must_writes_wait())
            && now_ms < since_ms + EVICTION_HOLD_MS_MAX;
        self.holding_since_ms = holds.then_some(since_ms);
        holds
    }

    /// How many bytes' worth of candidates to request from the shards, if any. Calls `now_ms` only if there is a limit.
    pub fn candidate_bytes_wanted(&mut self, now_ms: impl FnOnce() -> u64) -> Option<u64> {
        if !self.is_eviction_allowed || self.limit_bytes == 0 || self.search.pending_shards > 0 {
            return None;
        }
        let now_ms = now_ms();
        if now_ms.saturating_sub(self.candidates_since_ms) > EVICTION_CANDIDATE_TTL_MS {
            self.clear_candidates();
        }
        let since_empty_ms = self
            .last_empty_search_at_ms
            .map(|at| now_ms.saturating_sub(at));
        if since_empty_ms.is_some_and(|ms| ms < EVICTION_RETRY_MS) {
            return None;
        }
        let expected = MEMORY_PER_ENTRY_BYTE * self.last_entry_bytes + CANDIDATE_RESERVE_BYTES;
        let wanted = self.excess_bytes(expected);
        if wanted == 0 {
            self.lowest_usage_bytes = None;
            self.is_out_of_evictable_keys = false;
        }
        if wanted <= self.candidate_bytes {
            return None;
        }
        let usage = self.usage.bytes();
        let lowest = self.lowest_usage_bytes.unwrap_or(usage).min(usage);
        self.lowest_usage_bytes = Some(lowest);
        let iteration = &mut self.iteration;
        let has_kept_up = iteration.found_bytes >= iteration.written_bytes
            && usage - lowest <= USAGE_RISE_BYTES_MAX;
        // Searches among keys that cannot be evicted may go on for long.
        iteration.is_postponed =
            iteration.has_searched && (has_kept_up || self.search.has_fallen_short());
        (!iteration.is_postponed).then(|| wanted - self.candidate_bytes)
    }

    pub fn start_iteration(&mut self) {
        self.iteration = IterationSearches::default();
    }

    /// Whether the event loop must not sleep, because its next iteration has a search to start.
    pub fn has_postponed_search(&self) -> bool {
        self.iteration.is_postponed
    }

    /// Starts a search for `bytes` of candidates, and returns the shards to ask, out of `shards`, with their requests.
    /// `samples` is `maxmemory-samples`.
    pub fn start_search(
        &mut self,
        bytes: u64,
        shards: usize,
        samples: usize,
        now_ms: u64,
    ) -> Vec<(usize, VictimSearch)> {
        // One more for each shard, or every small write would cost a round of messages.
        let key_count = self.victim_bytes_mean.map_or(0, |mean| bytes / mean) as usize + shards;
        let request = VictimSearch {
            key_count,
            score_min: 0,
            is_survey: self.has_discarded_candidates
                || self.search.drops_unowned_keys
                || self.search.has_fallen_short(),
            reselects: std::mem::take(&mut self.has_discarded_candidates),
        };
        let requests = self.shares.divide(request, shards, samples, now_ms);
        self.search = Search {
            pending_shards: requests.len(),
            has_asked_all_shards: requests.len() == shards,
            wanted_keys: requests.iter().map(|(_, one)| one.key_count).sum(),
            follows_key_drop: self.search.drops_unowned_keys,
            ..Search::default()
        };
        self.iteration.has_searched = true;
        requests
    }

    /// Adds one shard's response.
    pub fn add_candidates(&mut self, shard: usize, victims: Victims, now_ms: u64) {
        let bytes: u64 = victims.keys.iter().map(|victim| victim.bytes).sum();
        let search = &mut self.search;
        search.pending_shards = search.pending_shards.saturating_sub(1);
        search.found_keys += victims.keys.len();
        search.found_bytes += bytes;
        search.has_evictable_keys |= !victims.no_evictable_keys;
        search.has_mostly_receipts |= victims.has_mostly_receipts;
        search.may_find_more |= victims.may_find_more;
        search.drops_unowned_keys |= victims.drops_unowned_keys;
        self.shares.add_survey(shard, victims.survey);
        if self.candidates.is_empty() {
            self.candidates_since_ms = now_ms;
        }
        self.candidate_bytes += bytes;
        self.iteration.found_bytes += bytes;
        self.candidates.extend(victims.keys);
        self.has_unsorted_candidates = true;
        if search.drops_unowned_keys || search.follows_key_drop {
            self.clear_candidates();
        }
        if self.search.pending_shards == 0 {
            self.end_search(now_ms);
        }
    }

    fn end_search(&mut self, now_ms: u64) {
        let search = &self.search;
        let is_empty = search.has_asked_all_shards && search.found_keys == 0;
        // Writes may keep adding a few evictable keys, while their receipts take far more than those free.
        let is_outgrown = search.has_mostly_receipts
            && search.found_keys <= search.wanted_keys / 2
            && search.found_bytes < CANDIDATE_RESERVE_BYTES
            && self.usage.bytes() > self.limit_bytes.saturating_add(2 * self.rise_bytes_max());
        self.is_out_of_evictable_keys = is_empty && !search.has_evictable_keys || is_outgrown;
        self.last_empty_search_at_ms = (is_empty && !search.may_find_more).then_some(now_ms);
        if let Some(mean) = search.found_bytes.checked_div(search.found_keys as u64) {
            self.victim_bytes_mean = Some(mean.max(1));
        }
        self.shares.end_search(now_ms);
    }

    /// Encodes the eviction commands for the entry with proposal id `tag`, which carries `incoming` bytes of writes.
    /// The result is empty if no eviction is needed or there are no candidates.
    pub fn take_evictions(&mut self, incoming: usize, tag: u64) -> Vec<u8> {
        let mut commands = Vec::new();
        if self.limit_bytes == 0 {
            return commands;
        }
        if incoming > 0 {
            self.last_entry_bytes = incoming as u64;
            self.iteration.written_bytes += MEMORY_PER_ENTRY_BYTE * incoming as u64;
        }
        let (excess, mut bytes) = (self.excess_bytes(incoming as u64), 0);
        if excess > 0 && std::mem::take(&mut self.has_unsorted_candidates) {
            self.candidates.sort_by_key(|victim| victim.score);
        }
        while bytes < excess
            && commands.len() < ENTRY_BYTES_SOFT
            && let Some(victim) = self.candidates.pop()
        {
            bytes += victim.bytes;
            let (slot, version) = (slot_of(&victim.key), victim.version.to_le_bytes());
            if victim.fields.is_empty() {
                let arguments: [&[u8]; 2] = [&victim.key, &version];
                mutation::write_slices(&mut commands, EVICT_ID, slot, victim.db, &arguments);
            } else {
                let words = std::iter::once(&victim.key).chain(&victim.fields);
                let arguments = Vec::from_iter(words.map(|word| &**word));
                mutation::write_slices(&mut commands, EVICT_FIELDS_ID, slot, victim.db, &arguments);
            }
        }
        self.candidate_bytes = self.candidate_bytes.saturating_sub(bytes);
        if bytes > 0 {
            self.evictions_in_flight.push((tag, bytes));
        }
        commands
    }

    /// Stops counting an entry's evictions as pending, once the entry has been handed to the shards or has failed.
    pub fn on_entry_done(&mut self, tag: u64) {
        self.evictions_in_flight
            .retain(|(in_flight, _)| *in_flight != tag);
    }

    pub fn clear_candidates(&mut self) {
        self.has_discarded_candidates |= !self.candidates.is_empty();
        self.candidates.clear();
        self.candidate_bytes = 0;
    }
}

impl Sequencer {
    /// Called at the start of each iteration of the event loop.
    #[inline]
    pub fn start_iteration(&self) {
        self.eviction().start_iteration();
    }

    /// Sets the source of the memory usage that is compared with the limit.
    pub fn set_memory_usage(&self, usage: MemoryUsage) {
        self.eviction().usage = usage;
    }

    /// Sets the memory limit; 0 means none.
    pub fn set_memory_limit(&self, bytes: u64) {
        let mut eviction = self.eviction();
        eviction.maxmemory_bytes = bytes;
        eviction.update_limit();
    }

    /// Raises the enforced limit to at least `bytes`. That gives a move no more room.
    pub fn set_key_drop_limit(&self, bytes: u64) {
        let mut eviction = self.eviction();
        eviction.key_drop_limit_bytes = bytes;
        eviction.update_limit();
    }

    /// Evicts no keys for the buffers of a transfer, for a few seconds.
    pub fn allow_transfer_margin(&self) {
        let mut eviction = self.eviction();
        eviction.transfer_deadline = Some(Deadline::in_ms(TRANSFER_MARGIN_MS));
        eviction.update_limit();
    }

    /// Sets whether the `maxmemory-policy` allows eviction.
    pub fn set_eviction_allowed(&self, is_eviction_allowed: bool) {
        self.eviction().is_eviction_allowed = is_eviction_allowed;
    }

    /// Whether commands that need memory must be rejected.
    pub fn is_memory_full(&self) -> bool {
        self.eviction().is_memory_full()
    }

    /// The bytes that count towards `maxmemory`.
    pub fn used_memory_bytes(&self) -> u64 {
        self.eviction().usage.bytes()
    }

    /// The bytes that a move may add below `maxmemory`; `None` without a limit.
    pub fn free_memory_bytes(&self) -> Option<u64> {
        self.eviction().free_bytes()
    }
}

#[cfg(test)]
mod tests {
    use crate::base::config;
    use crate::data::keyspace::{ChangeSink, EvictionPool, Keyspace, WriteHandle};

    use super::*;

    /// Writes are admitted beyond the limit while evictable keys exist, so the leader must always be able to get them.
    #[test]
    fn discarded_candidates_are_selected_again_at_once() {
        let mut keyspace = Keyspace::new(1);
        let mut sink = ChangeSink::default();
        WriteHandle::new(keyspace.db_mut(0), &mut sink, 0, 0, 1).set_string(b"key", b"value");
        let policy = config::Eviction {
            policy: Some(config::Policy {
                volatile: false,
                order: config::EvictionOrder::Random,
            }),
            ..config::Eviction::default()
        };
        let mut pool = EvictionPool::default();
        let mut eviction = Eviction {
            limit_bytes: 1,
            is_eviction_allowed: true,
            ..Eviction::default()
        };
        let mut count_after_search = |now_ms| {
            eviction.start_iteration();
            let bytes = eviction.candidate_bytes_wanted(|| now_ms).unwrap();
            let search = eviction.start_search(bytes, 1, 5, now_ms)[0].1;
            let victims =
                keyspace.find_victims(&mut pool, &policy, search, now_ms, rand::random, |_| true);
            eviction.add_candidates(0, victims, now_ms);
            eviction.candidates.len()
        };
        assert_eq!(count_after_search(1000), 1);
        assert_eq!(count_after_search(1001), 1, "a duplicate candidate");
        assert_eq!(count_after_search(1001 + EVICTION_CANDIDATE_TTL_MS), 1);
    }

    #[test]
    fn an_iteration_searches_again_only_for_its_own_writes() {
        let usage = MemoryUsage::new(1);
        usage.publish(0, None, || 1 << 30);
        let mut eviction = Eviction {
            usage: usage.clone(),
            limit_bytes: 1,
            is_eviction_allowed: true,
            ..Eviction::default()
        };
        let count_searches = |eviction: &mut Eviction| {
            let mut count = 0;
            while let Some(bytes) = eviction.candidate_bytes_wanted(|| 0).filter(|_| count < 99) {
                eviction.start_search(bytes.min(1), 1, 5, 0);
                let victim = Victim {
                    score: 0,
                    db: 0,
                    bytes: 1000,
                    version: 1,
                    key: b"key"[..].into(),
                    fields: Vec::new(),
                };
                let victims = Victims {
                    keys: vec![victim],
                    ..Victims::default()
                };
                eviction.add_candidates(0, victims, 0);
                count += 1;
            }
            count
        };
        assert_eq!(count_searches(&mut eviction), 1);
        assert!(eviction.has_postponed_search());
        eviction.start_iteration();
        eviction.take_evictions(2500, 0);
        assert_eq!(count_searches(&mut eviction), 5);
        // A short command has taken much memory.
        eviction.start_iteration();
        usage.publish(0, None, || (1 << 30) + 2 * USAGE_RISE_BYTES_MAX as usize);
        assert!(count_searches(&mut eviction) > 12);
    }

    #[test]
    fn writes_wait_for_a_bounded_time_while_the_usage_rises_above_the_limit() {
        const MB: usize = 1 << 20;
        let usage = MemoryUsage::new(1);
        let mut eviction = Eviction {
            usage: usage.clone(),
            limit_bytes: 64 * MB as u64,
            is_eviction_allowed: true,
            ..Eviction::default()
        };
        let mut holds_at = |megabytes: usize, now_ms| {
            usage.publish(0, None, || megabytes * MB);
            eviction.candidate_bytes_wanted(|| now_ms);
            eviction.should_hold_writes(now_ms)
        };
        // The limit was halved.
        assert!(!holds_at(128, 0) && !holds_at(100, 1) && !holds_at(102, 2));
        assert!(holds_at(103, 3) && holds_at(103, 2 + EVICTION_HOLD_MS_MAX));
        assert!(!holds_at(103, 3 + EVICTION_HOLD_MS_MAX));
        assert!(holds_at(103, 100) && !holds_at(101, 101));
        assert!(!holds_at(60, 102) && !holds_at(65, 103) && holds_at(68, 104));
    }

    #[test]
    fn memory_is_full_once_receipts_outgrow_the_few_evictable_keys() {
        let usage = MemoryUsage::new(1);
        let mut eviction = Eviction {
            usage: usage.clone(),
            limit_bytes: 16 << 20,
            is_eviction_allowed: true,
            ..Eviction::default()
        };
        let mut is_full_at = |megabytes: usize, has_mostly_receipts| {
            usage.publish(0, None, || megabytes << 20);
            eviction.start_search(1 << 20, 1, 5, 0);
            let victims = Victims {
                has_mostly_receipts,
                may_find_more: true,
                ..Victims::default()
            };
            eviction.add_candidates(0, victims, 0);
            eviction.is_memory_full()
        };
        assert!(!is_full_at(17, true) && is_full_at(19, true) && !is_full_at(19, false));
    }

    #[test]
    fn no_candidates_are_kept_while_another_shard_drops_unowned_keys() {
        let mut eviction = Eviction::default();
        let mut count_after_search = |drops_unowned_keys| {
            eviction.start_search(1, 2, 5, 0);
            let victim = Victim {
                score: 0,
                db: 0,
                bytes: 1000,
                version: 1,
                key: b"key"[..].into(),
                fields: Vec::new(),
            };
            let finished = Victims {
                keys: vec![victim],
                ..Victims::default()
            };
            let dropping = Victims {
                drops_unowned_keys,
                ..Victims::default()
            };
            eviction.add_candidates(0, finished, 0);
            eviction.add_candidates(1, dropping, 0);
            eviction.candidates.len()
        };
        assert_eq!(
            [true, true, false, false].map(&mut count_after_search),
            [0, 0, 0, 1]
        );
    }

    #[test]
    fn empty_victim_search_is_retried_after_a_delay() {
        let mut eviction = Eviction {
            limit_bytes: 1,
            is_eviction_allowed: true,
            ..Eviction::default()
        };
        assert!(eviction.candidate_bytes_wanted(|| 1000).is_some());
        eviction.start_search(1, 1, 5, 1000);
        assert!(
            eviction.candidate_bytes_wanted(|| 1000).is_none(),
            "no second search may start while one is running"
        );
        eviction.add_candidates(0, Victims::default(), 1000);
        eviction.start_iteration();
        assert!(
            eviction.candidate_bytes_wanted(|| 1001).is_none(),
            "an immediate retry would spin"
        );
        assert!(
            eviction
                .candidate_bytes_wanted(|| 1000 + EVICTION_RETRY_MS)
                .is_some()
        );
    }
}
