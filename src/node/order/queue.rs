//! What this node's cores handed over and what is not answered yet, in order.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::limits::REPLICATE_BYTES_MAX;
use crate::shard::BatchOrigin;

use super::entry::{self, BatchId, EntryWriter, HEAD_BYTES};

/// A batch of one core, or reads of one core.
pub struct Batch {
    pub number: u64,
    pub data: BatchData,
    pub local: Arc<BatchOrigin>,
    pub sync: bool,
    /// When it was handed over.
    pub submitted_ms: u64,
    /// How much of its wait was for long scripts.
    pub script_wait_ms: u64,
    pub state: BatchState,
}

/// The commands of a batch.
pub enum BatchData {
    /// Behind [`HEAD_BYTES`] of room.
    Commands(Vec<u8>),
    /// Here in what was sent.
    Sent(Bytes, Range<usize>),
}

/// How far a batch has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchState {
    /// Not sent, or certainly not in the log.
    Waiting,
    /// In the entry with this tag.
    Proposed(u64),
    /// In a call to the node that led in `term`.
    Forwarded { call: u64, term: u64 },
    /// Perhaps in the log, with this term.
    InDoubt { term: u64 },
    /// In a call to the leader, which serves for this node.
    Proxied { call: u64 },
    /// Reads alone: the round that asks for their index, and the index once it is known.
    Reads {
        round: Option<u64>,
        index: Option<u64>,
    },
}

/// Batches that may be sent together: places in the queue.
#[derive(Debug, Default)]
pub struct BatchRun {
    range: Range<usize>,
    pub batches: usize,
    pub bytes: usize,
}

/// Who is to take a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunTarget {
    /// The group on this node.
    Group,
    /// The leader, by a call.
    Leader,
}

#[derive(Default)]
pub struct Queue(VecDeque<Batch>);

impl Batch {
    /// Its commands.
    pub fn commands(&self) -> &[u8] {
        match &self.data {
            BatchData::Commands(commands) => commands.get(HEAD_BYTES..).unwrap_or_default(),
            BatchData::Sent(payload, range) => payload.get(range.clone()).unwrap_or_default(),
        }
    }

    /// Its buffer, with room for a head. To be followed by [`Batch::mark_sent`].
    pub fn take_commands(&mut self) -> Vec<u8> {
        match &mut self.data {
            BatchData::Commands(commands) => std::mem::take(commands),
            BatchData::Sent(..) => {
                let mut buffer = vec![0; HEAD_BYTES];
                buffer.extend_from_slice(self.commands());
                buffer
            }
        }
    }

    /// It was sent as the part `range` of `payload`.
    pub fn mark_sent(&mut self, payload: Bytes, range: Range<usize>, state: BatchState) {
        self.data = BatchData::Sent(payload, range);
        self.state = state;
    }

    /// It was certainly not logged.
    pub fn requeue(&mut self) {
        self.state = match self.commands().is_empty() {
            true => BatchState::Reads {
                round: None,
                index: None,
            },
            false => BatchState::Waiting,
        };
    }

    /// Whether it was not sent, or has nothing to be sent.
    pub fn is_unsent(&self) -> bool {
        matches!(self.state, BatchState::Waiting | BatchState::Reads { .. })
    }

    fn is_reads(&self) -> bool {
        matches!(self.state, BatchState::Reads { .. })
    }

    fn bytes(&self) -> usize {
        self.commands().len()
    }
}

impl Queue {
    pub fn push(&mut self, batch: Batch) {
        self.0.push_back(batch);
    }

    pub fn pop(&mut self) -> Option<Batch> {
        self.0.pop_front()
    }

    /// Takes out the batch with this number. O(1) at the front.
    pub fn remove(&mut self, number: u64) -> Option<Batch> {
        let index = self.0.iter().position(|batch| batch.number == number)?;
        self.0.remove(index)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Batch> {
        self.0.iter_mut()
    }

    /// Commands of the batches that wait.
    pub fn commands_waiting(&self) -> usize {
        let waiting = self
            .0
            .iter()
            .filter(|batch| batch.state == BatchState::Waiting);
        waiting.map(|batch| batch.local.callers.len()).sum()
    }

    /// Bytes of the largest batch, where it is so large that it takes time; otherwise 0.
    pub fn largest_bytes(&self) -> usize {
        let bytes = self.0.iter().map(Batch::bytes);
        bytes
            .filter(|bytes| *bytes > REPLICATE_BYTES_MAX)
            .max()
            .unwrap_or(0)
    }

    /// The first batches that wait, up to the bounds (one larger batch goes alone). Empty where
    /// one ahead of them went another way: it has to come to its end first.
    pub fn next_run(&self, target: RunTarget, bytes_max: usize, batches_max: usize) -> BatchRun {
        let mut run = BatchRun::default();
        for (index, batch) in self.0.iter().enumerate() {
            match (batch.state, target) {
                (BatchState::Reads { .. }, _) => {}
                (BatchState::Waiting, _) => {
                    // The leader refuses, or not, a call as a whole.
                    let first = self.0.get(run.range.start);
                    let same_level = first.is_none_or(|first| first.local.all == batch.local.all);
                    if run.batches > 0 && target == RunTarget::Leader && !same_level {
                        break;
                    }
                    let bytes = run.bytes + batch.bytes();
                    if run.batches > 0 && (bytes > bytes_max || run.batches == batches_max) {
                        break;
                    }
                    if run.batches == 0 {
                        run.range.start = index;
                    }
                    run.range.end = index + 1;
                    run.batches += 1;
                    run.bytes = bytes;
                }
                (BatchState::Proposed(_), RunTarget::Group)
                | (BatchState::Forwarded { .. }, RunTarget::Leader) => {}
                _ => break,
            }
        }
        run
    }

    /// The batches of a run that still wait.
    pub fn waiting_in(&mut self, run: &BatchRun) -> impl Iterator<Item = &mut Batch> {
        self.0
            .range_mut(run.range.clone())
            .filter(|batch| batch.state == BatchState::Waiting)
    }

    /// Writes the batches of a run as this `node`'s. Answers whether one is to be synced, and whether
    /// one is by every voter.
    pub fn write(&mut self, run: &BatchRun, node: u64, writer: &mut EntryWriter) -> (bool, bool) {
        let (mut sync, mut all) = (false, false);
        for batch in self.waiting_in(run) {
            let number = batch.number;
            writer.push(BatchId { node, number }, batch.commands());
            sync |= batch.sync;
            all |= batch.local.all;
        }
        (sync, all)
    }

    /// What was written of a run was sent, in `payload` behind `parts_before` other parts.
    pub fn mark_sent(
        &mut self,
        run: &BatchRun,
        payload: &Bytes,
        parts_before: usize,
        state: BatchState,
    ) {
        let parts = entry::parts(payload).unwrap_or_default();
        let local_parts = parts.into_iter().skip(parts_before);
        for (batch, (_, range)) in self.waiting_in(run).zip(local_parts) {
            batch.mark_sent(payload.clone(), range, state);
        }
    }

    /// The batches of a call were refused for good: to `refused` with them. Their reads go on in
    /// their places.
    pub fn refuse_writes(&mut self, call: u64, mut refused: impl FnMut(Arc<BatchOrigin>)) {
        for batch in &mut self.0 {
            if matches!(batch.state, BatchState::Forwarded { call: one, .. } if one == call) {
                refused(batch.local.clone());
                batch.local = Arc::new(batch.local.only_reads());
                batch.data = BatchData::Commands(Vec::new());
                batch.state = BatchState::Reads {
                    round: None,
                    index: None,
                };
            }
        }
        let is_empty = |batch: &Batch| batch.is_reads() && batch.local.callers.is_empty();
        self.0.retain(|batch| !is_empty(batch));
    }

    /// Takes out the batch with this number, which was met in the log, and the reads ahead of it,
    /// in order, to `reads`.
    pub fn take(
        &mut self,
        number: u64,
        mut reads: impl FnMut(Arc<BatchOrigin>),
    ) -> Option<Arc<BatchOrigin>> {
        let index = self.0.iter().position(|batch| batch.number == number)?;
        let mut others = Vec::new();
        let mut found = None;
        for batch in self.0.drain(..=index) {
            if batch.number == number {
                found = Some(batch.local);
            } else if batch.is_reads() {
                reads(batch.local);
            } else {
                others.push(batch);
            }
        }
        for batch in others.into_iter().rev() {
            self.0.push_front(batch);
        }
        found
    }

    /// Takes the reads at the front where they may run with `applied` applied.
    pub fn pop_reads(&mut self, is_standalone: bool, applied: u64) -> Option<Arc<BatchOrigin>> {
        let BatchState::Reads { index, .. } = self.0.front()?.state else {
            return None;
        };
        if !is_standalone && index.is_none_or(|index| index > applied) {
            return None;
        }
        self.0.pop_front().map(|batch| batch.local)
    }

    pub fn has_reads_without_round(&self) -> bool {
        self.0
            .iter()
            .any(|batch| matches!(batch.state, BatchState::Reads { round: None, .. }))
    }

    pub fn start_round(&mut self, number: u64) {
        for batch in &mut self.0 {
            if let BatchState::Reads { round, .. } = &mut batch.state {
                round.get_or_insert(number);
            }
        }
    }

    /// The round told `read_index`, or failed: then its reads wait for another.
    pub fn end_round(&mut self, number: u64, read_index: Option<u64>) {
        for batch in &mut self.0 {
            if let BatchState::Reads { round, index } = &mut batch.state
                && *round == Some(number)
            {
                *index = read_index;
                if read_index.is_none() {
                    *round = None;
                }
            }
        }
    }

    /// All reads wait for a new round, also those that have an index: it may be that of an
    /// uncommitted entry, which the next leader's log does not reach.
    pub fn restart_reads(&mut self) {
        for batch in &mut self.0 {
            if let BatchState::Reads { round, index } = &mut batch.state {
                (*round, *index) = (None, None);
            }
        }
    }

    /// An entry of `term` was applied: what may have been logged in an earlier one was not.
    /// Answers whether something waits again.
    pub fn resolve_in_doubt(&mut self, term: u64) -> bool {
        let mut any = false;
        for batch in &mut self.0 {
            if let BatchState::InDoubt { term: sent_term } = batch.state
                && sent_term < term
            {
                batch.requeue();
                any = true;
            }
        }
        any
    }

    /// Takes out every batch that was sent and has not come to its end.
    pub fn take_sent(&mut self, mut sent: impl FnMut(Batch)) {
        for batch in std::mem::take(&mut self.0) {
            match batch.state {
                BatchState::Waiting | BatchState::Reads { .. } | BatchState::Proxied { .. } => {
                    self.0.push_back(batch)
                }
                BatchState::Proposed(_)
                | BatchState::Forwarded { .. }
                | BatchState::InDoubt { .. } => sent(batch),
            }
        }
    }

    /// Takes out what is due.
    pub fn expire(&mut self, is_due: impl Fn(&Batch) -> bool, mut expired: impl FnMut(Batch)) {
        if !self.0.iter().any(&is_due) {
            return;
        }
        for batch in std::mem::take(&mut self.0) {
            if is_due(&batch) {
                expired(batch);
            } else {
                self.0.push_back(batch);
            }
        }
    }
}
