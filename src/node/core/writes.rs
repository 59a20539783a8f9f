//! What this core has on its way to the log: this turn's batch, and the batches before it.
//!
//! Invariants
//! - A batch is numbered when it is handed over, from 1. Where in the log the last ones were met is
//!   kept for WAIT.
//! - Bytes count as under way until they are refused, or have run on this core's shard: a shard that
//!   waits holds connections back.

use std::collections::VecDeque;
use std::time::Instant;

use crate::limits::{
    BATCH_INDEXES_MAX, ENTRY_BYTES_SOFT, ITERATION_WRITES_MAX, SUBMITTED_BYTES_MAX,
};
use crate::node::order::entry::HEAD_BYTES;
use crate::node::order::submission::Submission;
use crate::shard::{BatchOrigin, Caller};

/// This core's writes, and the reads that travel with them.
pub struct Writes {
    core: usize,
    /// Writes, and reads behind them.
    batch: Submission,
    /// Reads over several shards that stand behind no write of their connection.
    immediate: Submission,
    /// Number that the batch will bear.
    number: u64,
    /// Bytes of the last batch's writes, up to those of an entry.
    last_bytes: usize,
    /// When its first write came.
    started: Option<Instant>,
    /// Bytes handed over and not answered; those of them that were delivered.
    submitted_bytes: usize,
    delivered_bytes: usize,
    indexes: BatchIndexes,
}

impl Writes {
    /// Nothing is under way on `core`.
    pub fn new(core: usize) -> Writes {
        Writes {
            core,
            batch: Submission::default(),
            immediate: Submission {
                is_immediate: true,
                ..Submission::default()
            },
            number: 1,
            last_bytes: 0,
            started: None,
            submitted_bytes: 0,
            delivered_bytes: 0,
            indexes: BatchIndexes::default(),
        }
    }

    /// Whether more may be taken: what is on its way is within its bound.
    #[inline]
    pub fn has_capacity(&self) -> bool {
        self.in_flight_bytes() < SUBMITTED_BYTES_MAX
    }

    /// Bytes taken and neither refused nor run.
    #[inline]
    pub fn in_flight_bytes(&self) -> usize {
        self.submitted_bytes + self.batch.bytes() + self.immediate.bytes()
    }

    /// Whether the batch holds as much as a turn may bring.
    #[inline]
    pub fn is_batch_full(&self) -> bool {
        self.batch.local.callers.len() >= ITERATION_WRITES_MAX
    }

    /// Number that the batch will bear.
    #[inline]
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Whether the batch's replies wait for every voter.
    #[inline]
    pub fn requires_all_voters(&self) -> bool {
        self.batch.local.all
    }

    /// Says so of a batch that is empty.
    pub fn set_requires_all_voters(&mut self, all_voters: bool) {
        debug_assert!(self.batch.commands.is_empty());
        self.batch.local.all = all_voters;
    }

    /// Whether the batch has writes.
    pub fn has_writes(&self) -> bool {
        !self.batch.commands.is_empty()
    }

    /// Whether a further write of about `bytes` would make the batch too large for one entry. Such a batch would be
    /// copied as it grows, and again when it is split and joined.
    #[inline]
    pub fn would_overflow(&self, bytes: usize) -> bool {
        self.has_writes() && self.batch.commands.len() + bytes > ENTRY_BYTES_SOFT
    }

    /// Adds a write: `write` appends it as `command::mutation` lays it out. `sync`: it is on disk
    /// before it is acknowledged.
    #[inline]
    pub fn push(&mut self, caller: Caller, sync: bool, write: impl FnOnce(&mut Vec<u8>)) {
        let commands = &mut self.batch.commands;
        if commands.is_empty() {
            // The last batch predicts this one, so that it rarely grows by copying.
            commands.reserve(self.last_bytes);
            // Room for the entry's head.
            commands.resize(HEAD_BYTES, 0);
            self.started = Some(Instant::now());
        }
        write(commands);
        self.batch.sync |= sync;
        self.batch.local.callers.push(caller);
    }

    /// Adds a read that takes a position in the log's order: behind the writes of the batch, or the
    /// present one.
    #[inline]
    pub fn push_read(
        &mut self,
        caller: Caller,
        after_writes: bool,
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        let local = match after_writes {
            true => &mut self.batch.local,
            false => &mut self.immediate.local,
        };
        write(&mut local.reads);
        local.callers.push(caller);
    }

    /// Takes what is to be handed over, in this order: what runs at the present position goes first,
    /// since a connection's write behind such a read is in the batch.
    #[inline]
    pub fn take(&mut self) -> [Option<Submission>; 2] {
        let immediate = Submission {
            is_immediate: true,
            ..Submission::default()
        };
        let immediate = std::mem::replace(&mut self.immediate, immediate);
        let batch = std::mem::take(&mut self.batch);
        [immediate, batch].map(|submission| self.seal(submission))
    }

    fn seal(&mut self, mut submission: Submission) -> Option<Submission> {
        if submission.local.callers.is_empty() {
            return None;
        }
        if !submission.commands.is_empty() {
            self.last_bytes = submission.commands.len().min(ENTRY_BYTES_SOFT);
            // The log keeps the buffer for a while, and counts only its length.
            if submission.commands.capacity() > 2 * submission.commands.len() {
                submission.commands.shrink_to_fit();
            }
        }
        submission.local.bytes = submission.bytes();
        submission.local.sync = submission.sync;
        submission.local.origin = self.core;
        self.on_submitted(submission.local.bytes);
        if !submission.is_immediate {
            submission.local.number = self.number;
            self.number += 1;
        }
        Some(submission)
    }

    /// So many bytes are handed over.
    pub fn on_submitted(&mut self, bytes: usize) {
        self.submitted_bytes += bytes;
    }

    /// When the first write of the batch came that was taken last, once.
    pub fn take_started(&mut self) -> Option<Instant> {
        self.started.take()
    }

    /// A batch of this core was delivered, behind the entry at `index`.
    pub fn on_delivered(&mut self, local: &BatchOrigin, index: u64, has_writes: bool) {
        self.delivered_bytes += local.bytes;
        if has_writes {
            self.indexes.record(local.number, index);
        }
    }

    /// All that was delivered has run.
    pub fn on_applied(&mut self) {
        let delivered = std::mem::take(&mut self.delivered_bytes);
        self.submitted_bytes = self.submitted_bytes.saturating_sub(delivered);
    }

    /// So many bytes were refused.
    pub fn on_rejected(&mut self, bytes: usize) {
        self.submitted_bytes = self.submitted_bytes.saturating_sub(bytes);
    }

    /// A batch of this core was answered by another node, whose log had its writes at `index` or before.
    pub fn on_proxied(&mut self, local: &BatchOrigin, index: u64) {
        self.on_rejected(local.bytes);
        if index > 0 {
            self.indexes.record(local.number, index);
        }
    }

    /// An index that is not below the one at which batch `number`, and every one before it, went
    /// into the log; 0 for number 0, which stands for nothing written.
    pub fn index_of(&self, number: u64) -> u64 {
        self.indexes.index_of(number)
    }
}

/// Where in the log the last batches of a core were met: their numbers and the index.
#[derive(Default)]
struct BatchIndexes(VecDeque<(u64, u64)>);

impl BatchIndexes {
    fn record(&mut self, number: u64, index: u64) {
        if self.0.len() == BATCH_INDEXES_MAX {
            self.0.pop_front();
        }
        self.0.push_back((number, index));
    }

    fn index_of(&self, number: u64) -> u64 {
        let at = self.0.partition_point(|(found, _)| *found < number);
        match self.0.get(at).or(self.0.back()) {
            Some((_, index)) if number > 0 => *index,
            _ => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_of_bounds_the_log_index_of_a_batch() {
        let mut indexes = BatchIndexes::default();
        assert_eq!((indexes.index_of(0), indexes.index_of(3)), (0, 0));
        for (number, index) in [(1, 10), (2, 10), (4, 15)] {
            indexes.record(number, index);
        }
        // Number 3 was refused: what came behind it holds for what came before.
        for (number, index) in [(0, 0), (1, 10), (2, 10), (3, 15), (4, 15), (5, 15)] {
            assert_eq!(indexes.index_of(number), index, "{number}");
        }
        for number in 5..10_000 {
            indexes.record(number, 100 + number);
        }
        assert_eq!(indexes.index_of(9_999), 10_099);
        assert!(indexes.index_of(1) >= 10 && indexes.0.len() <= BATCH_INDEXES_MAX);
    }
}
