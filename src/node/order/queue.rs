//! The queue of this node's pending batches, in submission order.
//!
//! A *batch* is one core's commands from one event loop iteration. A leader proposes its batches. A follower sends them
//! to the leader in an RPC (*call*): it *forwards* them for the leader to log, or *proxies* them for the leader to run
//! and answer. A batch is *in doubt* if it was sent and may or may not be in the log. A *round* is one ReadIndex
//! request for all waiting reads.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::base::clock;
use crate::base::error::Unavailable;
use crate::base::limits::REPLICATE_BYTES_MAX;
use crate::shard::BatchOrigin;
use crate::shard::connection_order::LaterWrites;

use super::entry::{self, BatchId, EntryWriter, RESERVED_HEADER_BYTES};
use super::read_index::ReadIndex;
use super::submission::Submission;

mod dropped;
mod reads;

/// One core's writes from one iteration, and the reads that must be ordered relative to the log. A batch may have only
/// reads.
pub struct Batch {
    pub number: u64,
    data: BatchData,
    /// The core and the clients that submitted the batch, and the batch's reads.
    pub origin: Arc<BatchOrigin>,
    /// When the batch was submitted.
    pub submitted_ms: u64,
    /// The same in Unix ms. On a leader, it is the read time (`renewals.rs`) of a read-only batch.
    submitted_unix_ms: u64,
    /// Time spent waiting for long scripts, which does not count towards the timeout.
    pub script_wait_ms: u64,
    /// Time spent waiting while this node saw no quorum.
    pub no_quorum_ms: u64,
    /// Like `no_quorum_ms`, but including the time for which this core was blocked.
    pub outage_ms: u64,
    /// See [`Submission::required_term`].
    pub required_term: Option<u64>,
    /// See [`Submission::is_barrier`].
    is_barrier: bool,
    /// The number of a batch that this batch's reads were found to wait for.
    blocked_by: Option<u64>,
    /// The writes to drop if the batch turns out not to be in the log, by the index of their callers, with their errors.
    dropped: BTreeMap<usize, Unavailable>,
    state: BatchState,
}

/// Where the encoded writes of a batch are stored.
enum BatchData {
    /// A buffer that starts with [`RESERVED_HEADER_BYTES`] reserved bytes.
    OwnedBuffer(Vec<u8>),
    /// A range of the payload in which the batch was sent.
    SharedPayload(Bytes, Range<usize>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchState {
    /// The batch was not sent, or is certainly not in the log.
    Waiting,
    /// The batch is in the entry that this node has proposed with this tag (proposal id).
    Proposed(u64),
    /// The batch is in a forward call to the leader of `term`.
    Forwarded { call_id: u64, term: u64 },
    /// The batch may or may not have been logged in `term`. Holds the number of the first fence that was sent for it.
    InDoubt { term: u64, fence: Option<u64> },
    /// The batch is in the proxy call to the leader.
    Proxied,
    /// The batch has only reads. Holds its ReadIndex round once that has started, and the read index once it is known.
    ReadOnly {
        round: Option<u64>,
        index: Option<ReadIndex>,
    },
}

/// A range of the queue whose waiting batches are sent together, with their number and total size.
#[derive(Debug, Default)]
pub struct BatchSelection {
    range: Range<usize>,
    pub batches: usize,
    pub bytes: usize,
}

/// Where a selection of batches is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SendTarget {
    /// The batches are proposed to the local Raft group.
    LocalRaft,
    /// The batches are forwarded to the leader.
    Leader,
}

pub struct BatchQueue {
    /// This node's id.
    node: u64,
    batches: VecDeque<Batch>,
    last_number: u64,
    /// The read indexes of rounds up to this number are outdated.
    reads_restarted_at: u64,
}

impl Batch {
    pub fn new(number: u64, submission: Submission, now_ms: u64) -> Batch {
        let state = match submission.commands.is_empty() {
            true => BatchState::ReadOnly {
                round: None,
                index: None,
            },
            false => BatchState::Waiting,
        };
        Batch {
            number,
            data: BatchData::OwnedBuffer(submission.commands),
            origin: Arc::new(submission.local),
            submitted_ms: now_ms,
            submitted_unix_ms: clock::now_ms(),
            script_wait_ms: 0,
            no_quorum_ms: 0,
            outage_ms: 0,
            required_term: submission.required_term,
            is_barrier: submission.is_barrier,
            blocked_by: None,
            dropped: BTreeMap::new(),
            state,
        }
    }

    pub fn state(&self) -> BatchState {
        self.state
    }

    pub fn commands(&self) -> &[u8] {
        match &self.data {
            BatchData::OwnedBuffer(commands) => {
                commands.get(RESERVED_HEADER_BYTES..).unwrap_or_default()
            }
            BatchData::SharedPayload(payload, range) => {
                payload.get(range.clone()).unwrap_or_default()
            }
        }
    }

    /// Takes the commands in a buffer with space for an entry's header. The caller must then call [`Batch::mark_sent`].
    fn take_commands(&mut self) -> Vec<u8> {
        match &mut self.data {
            BatchData::OwnedBuffer(commands) => std::mem::take(commands),
            BatchData::SharedPayload(..) => {
                let mut buffer = vec![0; RESERVED_HEADER_BYTES];
                buffer.extend_from_slice(self.commands());
                buffer
            }
        }
    }

    /// Returns the commands without copying them, in a buffer that may outlive the batch.
    pub fn commands_as_shared_bytes(&mut self) -> Bytes {
        match &mut self.data {
            BatchData::SharedPayload(payload, range) => payload.slice(range.clone()),
            BatchData::OwnedBuffer(buffer) => {
                let start = RESERVED_HEADER_BYTES.min(buffer.len());
                let commands = Bytes::from(std::mem::take(buffer)).slice(start..);
                self.data = BatchData::SharedPayload(commands.clone(), 0..commands.len());
                commands
            }
        }
    }

    /// Records that the batch was sent as `range` of `payload`.
    fn mark_sent(&mut self, payload: Bytes, range: Range<usize>, state: BatchState) {
        assert!(
            self.state == BatchState::Waiting,
            "only a waiting batch may be sent"
        );
        assert!(
            self.required_term.is_none() || matches!(state, BatchState::Proposed(_)),
            "a batch that is bound to this node's term must not be forwarded"
        );
        self.data = BatchData::SharedPayload(payload, range);
        self.state = state;
    }

    /// Records that the batch is in the proxy call.
    pub fn mark_proxied(&mut self) {
        assert!(self.is_unsent(), "a batch must not be sent twice");
        assert!(
            self.required_term.is_none(),
            "a batch that is bound to this node's term must not be proxied"
        );
        self.state = BatchState::Proxied;
    }

    /// Records that the batch may or may not have been logged in `term`.
    pub fn mark_in_doubt(&mut self, term: u64) {
        assert!(
            matches!(
                self.state,
                BatchState::Proposed(_) | BatchState::Forwarded { .. }
            ),
            "only a batch that was proposed or forwarded can be in doubt"
        );
        self.state = BatchState::InDoubt { term, fence: None };
    }

    /// Makes a batch that was certainly not logged eligible for sending again.
    pub fn requeue(&mut self) {
        assert!(
            !matches!(self.state, BatchState::InDoubt { .. }),
            "only a fence or an entry of a later term may requeue a batch in doubt"
        );
        self.mark_unsent();
    }

    fn mark_unsent(&mut self) {
        self.state = match self.commands().is_empty() {
            true => BatchState::ReadOnly {
                round: None,
                index: None,
            },
            false => BatchState::Waiting,
        };
        self.replace_dropped_writes();
    }

    /// Whether the batch waits to be sent, or has only reads.
    pub fn is_unsent(&self) -> bool {
        matches!(
            self.state,
            BatchState::Waiting | BatchState::ReadOnly { .. }
        )
    }

    /// Consumes a read-only batch, whose reads go to the shards without a log entry.
    fn into_read_only_origin(self) -> Arc<BatchOrigin> {
        assert!(
            self.commands().is_empty(),
            "a batch with writes must go through the log"
        );
        self.origin
    }

    fn is_read_only(&self) -> bool {
        matches!(self.state, BatchState::ReadOnly { .. })
    }

    fn bytes(&self) -> usize {
        self.commands().len()
    }
}

impl BatchQueue {
    pub fn new(node: u64) -> BatchQueue {
        BatchQueue {
            node,
            batches: VecDeque::new(),
            // A random start avoids the numbers used before a restart, without relying on the clock.
            last_number: rand::random::<u64>() >> 1,
            reads_restarted_at: 0,
        }
    }

    pub fn node(&self) -> u64 {
        self.node
    }

    /// Returns an unused number for a batch, a call or a read index round.
    pub fn allocate_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub fn front(&self) -> Option<&Batch> {
        self.batches.front()
    }

    pub fn push(&mut self, batch: Batch) {
        let is_newest = self
            .batches
            .back()
            .is_none_or(|last| last.number < batch.number);
        assert!(is_newest, "batch numbers must increase along the queue");
        self.batches.push_back(batch);
    }

    pub fn pop(&mut self) -> Option<Batch> {
        self.batches.pop_front()
    }

    /// Removes the batch with this number. O(1) at the front.
    pub fn remove(&mut self, number: u64) -> Option<Batch> {
        let index = self
            .batches
            .iter()
            .position(|batch| batch.number == number)?;
        self.batches.remove(index)
    }

    /// Makes the batch with this number eligible for sending again, unless it has left the queue.
    pub fn requeue(&mut self, number: u64) {
        if let Some(batch) = self.iter_mut().find(|batch| batch.number == number) {
            batch.requeue();
        }
    }

    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    pub fn has_forwarded_batches(&self) -> bool {
        let mut batches = self.batches.iter();
        batches.any(|batch| matches!(batch.state, BatchState::Forwarded { .. }))
    }

    pub fn has_proxied_batches(&self) -> bool {
        let mut batches = self.batches.iter();
        batches.any(|batch| batch.state == BatchState::Proxied)
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Batch> {
        self.batches.iter_mut()
    }

    /// The number of commands in the waiting batches.
    pub fn commands_waiting(&self) -> usize {
        let waiting = self
            .batches
            .iter()
            .filter(|batch| batch.state == BatchState::Waiting);
        waiting.map(|batch| batch.origin.callers.len()).sum()
    }

    /// The size of the largest batch if it exceeds `REPLICATE_BYTES_MAX`, otherwise 0.
    pub fn largest_oversized_batch_bytes(&self) -> usize {
        let bytes = self.batches.iter().map(Batch::bytes);
        bytes
            .filter(|bytes| *bytes > REPLICATE_BYTES_MAX)
            .max()
            .unwrap_or(0)
    }

    /// Selects the first waiting batches, up to `bytes_max` and `batches_max`; an oversized batch is sent by itself.
    /// The selection stops at a batch that is in doubt, is proxied, or was sent to a different target, because that
    /// batch must complete first.
    pub fn select_batches(
        &self,
        target: SendTarget,
        bytes_max: usize,
        batches_max: usize,
    ) -> BatchSelection {
        let mut selection = BatchSelection::default();
        for (index, batch) in self.batches.iter().enumerate() {
            match (batch.state, target) {
                (BatchState::ReadOnly { .. }, _) => {}
                (BatchState::Waiting, _) => {
                    // The leader accepts or rejects a call as a whole, so do not mix durability `all` with other
                    // levels.
                    let first = self.batches.get(selection.range.start);
                    let same_durability = first.is_none_or(|first| {
                        first.origin.needs_all_voters == batch.origin.needs_all_voters
                    });
                    if selection.batches > 0 && target == SendTarget::Leader && !same_durability {
                        break;
                    }
                    let bytes = selection.bytes + batch.bytes();
                    if selection.batches > 0
                        && (bytes > bytes_max || selection.batches == batches_max)
                    {
                        break;
                    }
                    if selection.batches == 0 {
                        selection.range.start = index;
                    }
                    selection.range.end = index + 1;
                    selection.batches += 1;
                    selection.bytes = bytes;
                }
                (BatchState::Proposed(_), SendTarget::LocalRaft)
                | (BatchState::Forwarded { .. }, SendTarget::Leader) => {}
                _ => break,
            }
        }
        selection
    }

    /// The batches in `selection` that still wait to be sent.
    fn waiting_batches(&mut self, selection: &BatchSelection) -> impl Iterator<Item = &mut Batch> {
        self.batches
            .range_mut(selection.range.clone())
            .filter(|batch| batch.state == BatchState::Waiting)
    }

    /// The batches in `selection` that have reads between their writes.
    pub fn batches_with_reads(&mut self, selection: &BatchSelection) -> Vec<Arc<BatchOrigin>> {
        let batches = self.waiting_batches(selection);
        let with_reads = batches.filter(|batch| !batch.origin.reads.is_empty());
        with_reads.map(|batch| batch.origin.clone()).collect()
    }

    /// Asserts that `selection` does not overtake an earlier write batch that is unsent, in doubt or proxied.
    fn assert_in_order(&self, selection: &BatchSelection) {
        for (index, batch) in self.batches.iter().enumerate().take(selection.range.end) {
            let is_overtaken = match batch.state {
                BatchState::Waiting => index < selection.range.start,
                BatchState::InDoubt { .. } | BatchState::Proxied => true,
                _ => false,
            };
            assert!(!is_overtaken, "batches must be sent in queue order");
        }
    }

    /// Turns the buffer of the only batch in `selection` into the payload of the entry that is proposed with `tag`.
    /// Returns the payload, and whether it needs an fsync.
    pub fn build_single_batch_entry(
        &mut self,
        selection: &BatchSelection,
        tag: u64,
        now_ms: u64,
        seed: u64,
    ) -> Option<(Bytes, bool)> {
        self.assert_in_order(selection);
        let node = self.node;
        let batch = self.waiting_batches(selection).next()?;
        let number = batch.number;
        let id = BatchId { node, number };
        let payload = entry::build_single_batch_entry(batch.take_commands(), id, now_ms, seed);
        let commands = RESERVED_HEADER_BYTES..payload.len();
        batch.mark_sent(payload.clone(), commands, BatchState::Proposed(tag));
        Some((payload, batch.origin.sync))
    }

    /// Appends the batches in `selection` to `writer`. Returns whether any needs an fsync, and whether any must be
    /// acknowledged by all voters.
    pub fn write_batches(
        &mut self,
        selection: &BatchSelection,
        writer: &mut EntryWriter,
    ) -> (bool, bool) {
        self.assert_in_order(selection);
        let node = self.node;
        let (mut sync, mut needs_all_voters) = (false, false);
        for batch in self.waiting_batches(selection) {
            let number = batch.number;
            writer.push(BatchId { node, number }, batch.commands());
            sync |= batch.origin.sync;
            needs_all_voters |= batch.origin.needs_all_voters;
        }
        (sync, needs_all_voters)
    }

    /// Marks the batches in `selection` as sent in `payload`, where they follow `batches_before` other batches.
    pub fn mark_sent(
        &mut self,
        selection: &BatchSelection,
        payload: &Bytes,
        batches_before: usize,
        state: BatchState,
    ) {
        let batches = entry::decode_batches(payload).unwrap_or_default();
        let local_batches = batches.into_iter().skip(batches_before);
        for (batch, (_, range)) in self.waiting_batches(selection).zip(local_batches) {
            batch.mark_sent(payload.clone(), range, state);
        }
    }

    /// Fails the writes of a permanently rejected forward call, and passes each of its batches to `refused`. The reads
    /// of those batches stay in the queue, at the same positions.
    pub fn fail_forwarded_writes(
        &mut self,
        call_id: u64,
        mut refused: impl FnMut(Arc<BatchOrigin>),
    ) {
        let mut origins = Vec::new();
        for batch in &mut self.batches {
            if matches!(batch.state, BatchState::Forwarded { call_id: one, .. } if one == call_id) {
                origins.push((batch.number, batch.origin.clone()));
                batch.origin = Arc::new(batch.origin.without_writes());
                batch.data = BatchData::OwnedBuffer(Vec::new());
                batch.state = BatchState::ReadOnly {
                    round: None,
                    index: None,
                };
            }
        }
        let is_empty = |batch: &Batch| batch.is_read_only() && batch.origin.callers.is_empty();
        self.batches.retain(|batch| !is_empty(batch));
        self.drop_writes_behind(origins.iter().map(|(number, origin)| (*number, &**origin)));
        origins.into_iter().for_each(|(_, origin)| refused(origin));
    }

    /// Removes and returns the committed batch `number`. Also removes the read-only batches ahead of it, and passes
    /// them to `reads` in order.
    pub fn take_committed(
        &mut self,
        number: u64,
        mut reads: impl FnMut(Arc<BatchOrigin>),
    ) -> Option<Arc<BatchOrigin>> {
        let index = self
            .batches
            .iter()
            .position(|batch| batch.number == number)?;
        let mut others = Vec::new();
        let mut found = None;
        for batch in self.batches.drain(..=index) {
            if batch.number == number {
                found = Some(batch.origin);
            } else if batch.is_read_only() {
                reads(batch.into_read_only_origin());
            } else {
                others.push(batch);
            }
        }
        for batch in others.into_iter().rev() {
            self.batches.push_front(batch);
        }
        found
    }

    /// The number of the latest batch, call or round.
    pub fn last_number(&self) -> u64 {
        self.last_number
    }

    /// Requeues the batches in doubt that were sent before `term`. An entry of `term` has been applied and they did not
    /// precede it, so they were never logged. Returns whether there were any.
    pub fn requeue_batches_in_doubt(&mut self, term: u64) -> bool {
        let mut any = false;
        for batch in &mut self.batches {
            if let BatchState::InDoubt {
                term: sent_term, ..
            } = batch.state
                && sent_term < term
            {
                batch.mark_unsent();
                any = true;
            }
        }
        any
    }

    /// If batches are in doubt in `term`, returns the number for a new fence.
    pub fn start_fence(&mut self, term: u64) -> Option<u64> {
        let (number, mut any) = (self.last_number + 1, false);
        for batch in &mut self.batches {
            if let BatchState::InDoubt {
                term: sent_term,
                fence,
            } = &mut batch.state
                && *sent_term == term
            {
                fence.get_or_insert(number);
                any = true;
            }
        }
        any.then(|| self.allocate_number())
    }

    /// Requeues the batches that were in doubt when the fence `number` was sent. The fence has been applied and they did
    /// not precede it, so they were never logged.
    pub fn requeue_fenced_batches(&mut self, number: u64) {
        for batch in &mut self.batches {
            // The upper bound excludes a fence from before a restart.
            if let BatchState::InDoubt {
                fence: Some(first), ..
            } = batch.state
                && (first..=self.last_number).contains(&number)
            {
                batch.mark_unsent();
            }
        }
    }

    /// Removes the batches that `must_fail` selects, and passes them to `on_removed` in order. A write that was sent may
    /// still be applied, so the earlier reads of its connection are removed too: they could see it. A write that was not
    /// sent is refused, and so are the later writes of its connection.
    pub fn remove_failed(
        &mut self,
        must_fail: impl Fn(&Batch) -> bool,
        on_removed: impl FnMut(Batch),
    ) {
        if !self.batches.iter().any(&must_fail) {
            return;
        }
        let mut later_writes = LaterWrites::default();
        let mut removed = Vec::new();
        for batch in std::mem::take(&mut self.batches).into_iter().rev() {
            #[cfg(feature = "sim")]
            if crate::rt::sim::has_bug(crate::rt::sim::Bug::KeepReadBeforeUncertainWrite) {
                later_writes = LaterWrites::default();
            }
            let callers = &batch.origin.callers;
            if must_fail(&batch) || batch.is_read_only() && later_writes.follows_any(callers) {
                if !batch.is_unsent() {
                    later_writes.add(callers);
                }
                removed.push(batch);
            } else {
                self.batches.push_front(batch);
            }
        }
        removed.reverse();
        let refused = removed.iter().filter(|batch| batch.is_unsent());
        self.drop_writes_behind(refused.map(|batch| (batch.number, &*batch.origin)));
        removed.into_iter().for_each(on_removed);
    }
}
