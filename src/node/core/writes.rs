//! This core's writes on their way to the Raft log: the batch that the current event loop iteration collects, and the
//! batches in flight. A committed batch is *delivered* when it is handed to the shards to be applied.
//!
//! Invariants
//! - A connection's requests of one iteration stay in one batch. The reads of the connections without a write in flight
//!   get a batch of their own, which need not wait for the log.
//! - Batches are numbered from 1 as they are submitted. The log indexes of recent batches are kept for `WAIT`.
//! - Bytes count as in flight until they are rejected or applied on this core's shard, so a stalled shard applies
//!   backpressure to connections.

use std::collections::VecDeque;
use std::time::Instant;

use crate::base::limits::{
    BATCH_INDEXES_MAX, ENTRY_BYTES_SOFT, ITERATION_WRITES_MAX, WRITES_IN_FLIGHT_SHARE,
};
use crate::node::order::entry::RESERVED_HEADER_BYTES;
use crate::node::order::submission::Submission;
use crate::shard::connection_order::Connections;
use crate::shard::{BatchOrigin, Caller, ResumedWait};

/// When a read in log order may run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadOrder {
    /// At the current log position.
    Immediate,
    /// After its connection's earlier requests, and in a cluster after a read index. Holds the number of the batch with
    /// the connection's last write, or 0.
    Queued { last_write_batch: u64 },
}

/// Collects this core's writes, and the reads that must run in log order with them, into batches.
pub struct WriteBatcher {
    core: usize,
    /// The current batch: writes, and the reads that must run after them.
    batch: Submission,
    /// Reads that must run in log order but depend on no earlier write of the same connection, so they need not wait
    /// for the batch.
    immediate_reads: Submission,
    /// The connections with a read in `batch` that follows a write in flight.
    writing_connections: Connections,
    /// `batch` has a read that followed no write in flight.
    has_independent_reads: bool,
    batch_number: u64,
    /// The size of the last batch's writes, capped at the soft size limit of a log entry.
    last_batch_bytes: usize,
    /// When the batch's first write arrived.
    first_write_at: Option<Instant>,
    /// Bytes submitted and not yet applied or rejected. `delivered_bytes` counts those among them that are committed
    /// and have been handed to the shards.
    submitted_bytes: usize,
    delivered_bytes: usize,
    in_flight_bytes_max: usize,
    indexes: BatchIndexes,
}

impl WriteBatcher {
    pub fn new(core: usize) -> WriteBatcher {
        WriteBatcher {
            core,
            batch: Submission::default(),
            immediate_reads: Submission {
                is_immediate: true,
                ..Submission::default()
            },
            writing_connections: Connections::default(),
            has_independent_reads: false,
            batch_number: 1,
            last_batch_bytes: 0,
            first_write_at: None,
            submitted_bytes: 0,
            delivered_bytes: 0,
            in_flight_bytes_max: WRITES_IN_FLIGHT_SHARE.bytes_max,
            indexes: BatchIndexes::default(),
        }
    }

    /// Applies the effective `maxmemory`, which `cores` cores share.
    pub fn set_memory_limit(&mut self, limit_bytes: u64, cores: usize) {
        self.in_flight_bytes_max = WRITES_IN_FLIGHT_SHARE.per_core(limit_bytes, cores);
    }

    /// Whether the bytes in flight are below their bound.
    #[inline]
    pub fn has_capacity(&self) -> bool {
        self.in_flight_bytes() < WRITES_IN_FLIGHT_SHARE.bytes_max
    }

    /// Whether the bytes in flight are also below this core's share of `maxmemory`. Only clients' writes wait for that:
    /// reads and internal commands are small, and must not queue behind them.
    #[inline]
    pub fn has_capacity_for_client_write(&self) -> bool {
        self.in_flight_bytes() < self.in_flight_bytes_max
    }

    /// Bytes accepted and not yet applied or rejected.
    #[inline]
    pub fn in_flight_bytes(&self) -> usize {
        self.submitted_bytes + self.batch.bytes() + self.immediate_reads.bytes()
    }

    /// Whether the batch has reached the limit on requests per iteration.
    #[inline]
    pub fn is_batch_full(&self) -> bool {
        self.batch.local.callers.len() >= ITERATION_WRITES_MAX
    }

    #[inline]
    pub fn batch_number(&self) -> u64 {
        self.batch_number
    }

    /// Whether the batch's replies wait for every voter.
    #[inline]
    pub fn requires_all_voters(&self) -> bool {
        self.batch.local.needs_all_voters
    }

    /// Sets whether the batch's replies wait for every voter. The batch must be empty.
    pub fn set_requires_all_voters(&mut self, all_voters: bool) {
        debug_assert!(self.batch.commands.is_empty());
        self.batch.local.needs_all_voters = all_voters;
    }

    /// Whether there is neither a write nor a read to submit.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.batch.local.callers.is_empty() && self.immediate_reads.local.callers.is_empty()
    }

    /// Whether the batch has writes.
    pub fn has_writes(&self) -> bool {
        !self.batch.commands.is_empty()
    }

    /// Whether a further write of about `bytes` would make the batch too large for one entry. Such a batch would be
    /// copied as its buffer grows, and again when Raft fragments and reassembles the entry.
    #[inline]
    pub fn would_overflow(&self, bytes: usize) -> bool {
        self.has_writes() && self.batch.commands.len() + bytes > ENTRY_BYTES_SOFT
    }

    /// Adds a write command. The closure `write` encodes it into the buffer, in the format of `command::mutation`. With
    /// `sync`, the write must be on disk before it is acknowledged.
    #[inline]
    pub fn push(&mut self, caller: Caller, sync: bool, write: impl FnOnce(&mut Vec<u8>)) {
        let commands = &mut self.batch.commands;
        if commands.is_empty() {
            // Reserve the size of the last batch, so that the buffer rarely has to be reallocated.
            commands.reserve(self.last_batch_bytes);
            // Reserve space for the entry's header.
            commands.resize(RESERVED_HEADER_BYTES, 0);
            self.first_write_at = Some(Instant::now());
        }
        write(commands);
        self.batch.local.sync |= sync;
        self.batch.local.callers.push(caller);
    }

    /// Adds a read that must run in log order.
    #[inline]
    pub fn push_read(
        &mut self,
        caller: Caller,
        order: ReadOrder,
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        let local = match order {
            ReadOrder::Immediate => &mut self.immediate_reads.local,
            ReadOrder::Queued { last_write_batch } => {
                match last_write_batch > self.indexes.last_number() {
                    true => self.writing_connections.extend([&caller]),
                    false => self.has_independent_reads = true,
                }
                &mut self.batch.local
            }
        };
        write(&mut local.reads);
        local.callers.push(caller);
    }

    /// Keeps this core's later reads from overtaking the current batch.
    pub fn set_barrier(&mut self) {
        self.batch.is_barrier = true;
    }

    #[inline]
    pub fn has_barrier(&self) -> bool {
        self.batch.is_barrier
    }

    /// Takes the submissions in the order in which to submit them. `immediate_reads` goes first, because the batch may
    /// hold a later write of the same connection.
    #[inline]
    pub fn take(&mut self) -> [Option<Submission>; 3] {
        let immediate = Submission {
            is_immediate: true,
            ..Submission::default()
        };
        let immediate = std::mem::replace(&mut self.immediate_reads, immediate);
        let mut batch = std::mem::take(&mut self.batch);
        let independent = self.split_off_independent_reads(&mut batch);
        if !batch.commands.is_empty() {
            batch.local.sequence = self.batch_number;
        }
        self.batch_number += u64::from(!batch.local.callers.is_empty());
        [
            self.finalize_submission(immediate),
            independent.and_then(|reads| self.finalize_submission(reads)),
            self.finalize_submission(batch),
        ]
    }

    /// Takes the reads out of `batch` whose connections have no write in flight, unless it has only such reads.
    #[inline]
    fn split_off_independent_reads(&mut self, batch: &mut Submission) -> Option<Submission> {
        let writing = &mut self.writing_connections;
        let is_mixed = std::mem::take(&mut self.has_independent_reads)
            && (!batch.commands.is_empty() || !writing.is_empty());
        let independent = (is_mixed && !batch.is_barrier).then(|| {
            writing.extend(batch.local.callers.iter().filter(|one| !one.is_read));
            batch.split_off_reads(|caller| !writing.contains(caller))
        });
        writing.clear();
        independent
    }

    /// Builds the submission that registers a waiter for a blocking command, without running it or waiting for a quorum.
    pub fn resume_wait(
        &mut self,
        caller: Caller,
        command: &[u8],
        wait: ResumedWait,
    ) -> Option<Submission> {
        self.finalize_submission(Submission {
            local: BatchOrigin {
                callers: vec![Caller {
                    is_read: true,
                    ..caller
                }],
                reads: command.to_vec(),
                resumed_wait: Some(wait),
                ..BatchOrigin::default()
            },
            is_immediate: true,
            ..Submission::default()
        })
    }

    fn finalize_submission(&mut self, mut submission: Submission) -> Option<Submission> {
        if submission.local.callers.is_empty() {
            return None;
        }
        if !submission.commands.is_empty() {
            self.last_batch_bytes = submission.commands.len().min(ENTRY_BYTES_SOFT);
            // Free excess capacity: the log keeps this buffer for a while, and its memory accounting counts only the
            // length.
            if submission.commands.capacity() > 2 * submission.commands.len() {
                submission.commands.shrink_to_fit();
            }
        }
        submission.local.bytes = submission.bytes();
        submission.local.core = self.core;
        self.on_submitted(submission.local.bytes);
        Some(submission)
    }

    /// Counts `bytes` as in flight.
    pub fn on_submitted(&mut self, bytes: usize) {
        self.submitted_bytes += bytes;
    }

    /// Takes the arrival time of the last batch's first write.
    pub fn take_first_write_time(&mut self) -> Option<Instant> {
        self.first_write_at.take()
    }

    /// Records that a batch of this core was delivered at log index `index`.
    pub fn on_delivered(&mut self, local: &BatchOrigin, index: u64, has_writes: bool) {
        self.delivered_bytes += local.bytes;
        if has_writes {
            self.indexes.record(local.sequence, index);
        }
    }

    /// Stops counting the delivered batches as in flight. Called once the shard has applied them all.
    pub fn on_applied(&mut self) {
        let delivered = std::mem::take(&mut self.delivered_bytes);
        self.submitted_bytes = self.submitted_bytes.saturating_sub(delivered);
    }

    /// Stops counting the bytes of a rejected batch as in flight.
    pub fn on_rejected(&mut self, bytes: usize) {
        self.submitted_bytes = self.submitted_bytes.saturating_sub(bytes);
    }

    /// Records that a batch which this core proxied to the leader was executed there, at log index `index` or earlier.
    pub fn on_executed_by_leader(&mut self, local: &BatchOrigin, index: u64) {
        self.on_rejected(local.bytes);
        if index > 0 && local.sequence > 0 {
            self.indexes.record(local.sequence, index);
        }
    }

    /// An upper bound on the log indexes of batch `number` and all earlier ones. Returns 0 for number 0, which means
    /// that nothing was written.
    pub fn log_index_upper_bound(&self, number: u64) -> u64 {
        self.indexes.log_index_upper_bound(number)
    }
}

/// The sequence number and log index of each of a core's recent batches.
#[derive(Default)]
struct BatchIndexes(VecDeque<(u64, u64)>);

impl BatchIndexes {
    fn record(&mut self, number: u64, index: u64) {
        if self.0.len() == BATCH_INDEXES_MAX {
            self.0.pop_front();
        }
        self.0.push_back((number, index));
    }

    #[inline]
    fn last_number(&self) -> u64 {
        self.0.back().map_or(0, |(number, _)| *number)
    }

    fn log_index_upper_bound(&self, number: u64) -> u64 {
        let position = self.0.partition_point(|(found, _)| *found < number);
        match self.0.get(position).or(self.0.back()) {
            Some((_, index)) if number > 0 => *index,
            _ => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::mutation;
    use crate::node::order::proxy::commands_with_callers;
    use crate::node::order::submission::internal_caller;

    /// Pushes a command for each letter, from the connection of that name: a read in lower case, a write in upper case.
    /// Renders the submissions in the same way. Connection `w` has a write in an earlier batch.
    fn batches_of(writes: &mut WriteBatcher, letters: &str) -> String {
        for letter in letters.chars() {
            let caller = Caller {
                client: letter.to_ascii_lowercase().into(),
                is_read: letter.is_lowercase(),
                ..internal_caller(0)
            };
            let key = [letter as u8];
            let encode = |out: &mut Vec<u8>| mutation::write_slices(out, 1, 0, 0, &[&key]);
            let last_write_batch = u64::from(letter == 'w');
            match caller.is_read {
                true => writes.push_read(caller, ReadOrder::Queued { last_write_batch }, encode),
                false => writes.push(caller, false, encode),
            }
        }
        let render = |batch: Submission| {
            let logged = batch
                .commands
                .get(RESERVED_HEADER_BYTES..)
                .unwrap_or_default();
            let commands = commands_with_callers(logged, &batch.local);
            String::from_iter(commands.map(|(caller, command)| {
                let letter = char::from(mutation::first_argument(command).unwrap()[0]);
                assert_eq!(caller.client, u64::from(letter.to_ascii_lowercase()));
                letter
            }))
        };
        Vec::from_iter(writes.take().into_iter().flatten().map(render)).join(" ")
    }

    #[test]
    fn reads_of_connections_without_a_write_get_their_own_batch() {
        let mut writes = WriteBatcher::new(0);
        for (requests, batches) in [
            ("abc", "abc"),
            ("aBc", "ac B"),
            ("abAcb", "bcb aA"),
            ("awb", "ab w"),
            ("aAa", "aAa"),
        ] {
            assert_eq!(batches_of(&mut writes, requests), batches);
        }
        writes.set_barrier();
        assert_eq!(batches_of(&mut writes, "aBc"), "aBc");
    }

    #[test]
    fn batch_lookup_returns_an_upper_bound_on_its_log_index() {
        let mut indexes = BatchIndexes::default();
        assert_eq!(
            (
                indexes.log_index_upper_bound(0),
                indexes.log_index_upper_bound(3)
            ),
            (0, 0)
        );
        for (number, index) in [(1, 10), (2, 10), (4, 15)] {
            indexes.record(number, index);
        }
        // Batch 3 was rejected, so the next batch's index is its bound.
        for (number, index) in [(0, 0), (1, 10), (2, 10), (3, 15), (4, 15), (5, 15)] {
            assert_eq!(indexes.log_index_upper_bound(number), index, "{number}");
        }
        for number in 5..10_000 {
            indexes.record(number, 100 + number);
        }
        assert_eq!(indexes.log_index_upper_bound(9_999), 10_099);
        assert!(indexes.log_index_upper_bound(1) >= 10 && indexes.0.len() <= BATCH_INDEXES_MAX);
    }
}
