//! Eviction: tracks memory usage and picks the keys that the next entry evicts.
//!
//! Only the leader decides. Its shards submit candidates; an entry evicts as many as its writes need, in a
//! part that precedes them. Followers evict what the log says.
//!
//! Invariants
//! - Nothing is evicted while memory is below the limit.
//! - A key changed after its selection is kept: the eviction carries its version.
//! - The candidate pool is bounded by demand, and old candidates are dropped: they may have been accessed
//!   since.
//!
//! Not done here: how a shard selects candidates (`keyspace::Victim`), and which limit applies (`raft_core`).

use crate::clock;
use crate::command::{EVICT, mutation};
use crate::keyspace::{Victim, Victims};
use crate::limits::{ENTRY_BYTES_SOFT, HOLES_BYTES_MIN, VICTIMS_AGAIN_MS, VICTIMS_KEPT_MS};
use crate::rt::memory;
use crate::slot::slot_of;

use super::memory_usage::MemoryUsage;
use super::sequencer::Sequencer;

/// What is kept ready besides what the last entry needed, in bytes that go free.
const READY_BYTES: u64 = 64 * 1024;

/// Of holes, so large a part of the limit does not count: 1 in 16.
const HOLES_FREE_SHARE: u64 = 16;

/// The largest part of the limit that holes may take: 1 in 4.
const HOLES_SHARE_MAX: u64 = 4;

/// One entry makes so large a part of the limit free at most, besides what it brings: 1 in 64. What goes with an
/// entry is free a little after it was committed, and would be counted twice.
const STEP_SHARE: u64 = 64;

/// The Raft core's view of memory usage.
#[derive(Debug, Default)]
pub struct Eviction {
    usage: MemoryUsage,
    /// Bytes at which memory is full; 0 is no limit.
    pub limit_bytes: u64,
    /// A policy says which keys may go.
    pub evicts: bool,
    /// What may go, the first one last.
    ready: Vec<Victim>,
    ready_bytes: u64,
    ready_since_ms: u64,
    /// What goes free with entries that are on their way, with their tags.
    leaving: Vec<(u64, u64)>,
    /// What the last entry with writes brought.
    last_bytes: u64,
    /// Shards that are looking for keys.
    asked: usize,
    /// None of those that have answered has a key that may go.
    none_left: bool,
    /// The same of all, when they last looked.
    is_exhausted: bool,
    /// None of those that have answered has found a key that was not known.
    none_found: bool,
    /// When that was so of all.
    in_vain_ms: Option<u64>,
}

impl Eviction {
    /// Bytes by which memory is over its limit once `coming` have come.
    ///
    /// Where only holes between what is in use make it so, what comes makes room for itself, and as much again:
    /// it may not fit into them. Removals alone would make nothing but more holes.
    fn missing(&self, coming: u64) -> u64 {
        let limit = self.limit_bytes;
        if limit == 0 {
            return 0;
        }
        let leaving: u64 = self.leaving.iter().map(|(_, bytes)| bytes).sum();
        let needed = self.usage.bytes() + coming;
        let over = needed.saturating_sub(limit + leaving);
        if over > 0 {
            return over.min(coming + limit / STEP_SHARE);
        }
        let holes = memory::wasted().saturating_sub(HOLES_BYTES_MIN.max(limit / HOLES_FREE_SHARE));
        let needed = needed + holes.min(limit / HOLES_SHARE_MAX);
        needed.saturating_sub(limit + leaving).min(2 * coming)
    }

    /// Whether what needs room is to be refused.
    pub fn is_full(&self) -> bool {
        let is_over = self.limit_bytes > 0 && self.usage.bytes() > self.limit_bytes;
        is_over && (!self.evicts || self.is_exhausted)
    }

    /// Whether an entry is due for the sake of room alone.
    pub fn is_due(&self) -> bool {
        !self.ready.is_empty() && self.missing(0) > 0
    }

    /// How many bytes the shards are to find keys for, if they are to look. `now_ms` is asked where there is a
    /// limit.
    pub fn wants(&mut self, now_ms: impl FnOnce() -> u64) -> Option<u64> {
        if !self.evicts || self.limit_bytes == 0 || self.asked > 0 {
            return None;
        }
        let now_ms = now_ms();
        if now_ms.saturating_sub(self.ready_since_ms) > VICTIMS_KEPT_MS {
            self.forget();
        }
        let in_vain_ms = self.in_vain_ms.map(|at| now_ms.saturating_sub(at));
        if in_vain_ms.is_some_and(|ms| ms < VICTIMS_AGAIN_MS) {
            return None;
        }
        let wanted = self.missing(2 * self.last_bytes + READY_BYTES);
        (wanted > self.ready_bytes).then(|| wanted - self.ready_bytes)
    }

    /// So many shards were asked.
    pub fn ask(&mut self, shards: usize) {
        (self.asked, self.none_left, self.none_found) = (shards, true, true);
    }

    /// Takes what a shard has found.
    pub fn add(&mut self, victims: Victims, now_ms: u64) {
        self.asked = self.asked.saturating_sub(1);
        self.none_left &= victims.none_left;
        self.none_found &= victims.found.is_empty();
        if self.asked == 0 {
            self.is_exhausted = self.none_left;
            self.in_vain_ms = self.none_found.then_some(now_ms);
        }
        let victims = victims.found;
        if self.ready.is_empty() {
            self.ready_since_ms = now_ms;
        }
        self.ready_bytes += victims.iter().map(|one| one.bytes).sum::<u64>();
        self.ready.extend(victims);
        self.ready.sort_by_key(|one| one.urgency);
    }

    /// The removal of as many keys as an entry with `coming` bytes of writes needs; empty where it needs
    /// none, or none is known. Goes with the entry `tag`.
    pub fn make(&mut self, coming: usize, tag: u64) -> Vec<u8> {
        let mut commands = Vec::new();
        if self.limit_bytes == 0 {
            return commands;
        }
        if coming > 0 {
            self.last_bytes = coming as u64;
        }
        let (missing, mut bytes) = (self.missing(coming as u64), 0);
        while bytes < missing
            && commands.len() < ENTRY_BYTES_SOFT
            && let Some(victim) = self.ready.pop()
        {
            bytes += victim.bytes;
            let (slot, version) = (slot_of(&victim.key), victim.version.to_le_bytes());
            let arguments: [&[u8]; 2] = [&victim.key, &version];
            mutation::write_slices(&mut commands, EVICT, slot, victim.db, &arguments);
        }
        self.ready_bytes = self.ready_bytes.saturating_sub(bytes);
        if bytes > 0 {
            self.leaving.push((tag, bytes));
        }
        commands
    }

    /// An entry was delivered, or will not be.
    pub fn ended(&mut self, tag: u64) {
        self.leaving.retain(|(leaving, _)| *leaving != tag);
    }

    /// Forgets what was found.
    pub fn forget(&mut self) {
        self.ready.clear();
        self.ready_bytes = 0;
    }
}

impl Sequencer {
    /// Sets what is compared with the limit.
    pub fn set_memory_usage(&self, usage: MemoryUsage) {
        self.state.borrow_mut().room.usage = usage;
    }

    /// Memory is full at so many bytes; 0 is no limit.
    pub fn limit_memory(&self, bytes: u64) {
        self.state.borrow_mut().room.limit_bytes = bytes;
    }

    /// Whether a policy says which keys may go.
    pub fn set_evicts(&self, evicts: bool) {
        self.state.borrow_mut().room.evicts = evicts;
    }

    /// Whether what needs room is to be refused.
    pub fn is_memory_full(&self) -> bool {
        self.state.borrow().room.is_full()
    }

    /// How many bytes the shards are to find keys for, if they are to look. To be followed by
    /// [`Sequencer::ask_for_victims`].
    #[inline]
    pub fn wants_victims(&self) -> Option<u64> {
        let mut state = self.state.borrow_mut();
        state.fresh |= state.room.is_due();
        state.room.wants(clock::steady_ms)
    }

    /// So many shards were asked.
    pub fn ask_for_victims(&self, shards: usize) {
        self.state.borrow_mut().room.ask(shards);
    }

    /// Lets the next entries remove what a shard has found, as far as they need room.
    pub fn add_victims(&self, victims: Victims) {
        let mut state = self.state.borrow_mut();
        state.room.add(victims, clock::steady_ms());
        state.fresh |= state.room.is_due();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn where_nothing_may_go_shards_look_again_later() {
        let mut room = Eviction {
            limit_bytes: 1,
            evicts: true,
            ..Eviction::default()
        };
        assert!(room.wants(|| 1000).is_some());
        room.ask(1);
        assert!(room.wants(|| 1000).is_none(), "they are looking");
        room.add(Victims::default(), 1000);
        assert!(room.wants(|| 1001).is_none(), "it would go on for ever");
        assert!(room.wants(|| 1000 + VICTIMS_AGAIN_MS).is_some());
    }
}
