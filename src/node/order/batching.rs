//! Builds a log entry from this node's (*local*) batches and those that followers have *forwarded*. A batch is one
//! core's commands from one event loop iteration.
//!
//! Neither kind starves the other: local batches get half of an entry, forwarded ones the rest. A batch that is too
//! large for that space gets an entry to itself. Which kind has priority for such an entry alternates with every entry.

use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;

use crate::base::clock;
use crate::base::error::Unavailable;
use crate::base::limits::{ENTRY_BATCHES_MAX, ENTRY_BYTES_SOFT, UNSYNCED_GRACE_MS};
use crate::data::keyspace::ScanOrderRange;

use super::entry::{self, BatchId, EntryWriter};
use super::eviction::Eviction;
use super::forward::{ForwardResponder, ForwardedBatch};
use super::queue::{BatchRun, BatchState, Queue, RunTarget};
use super::submission::Submission;

/// Chooses the contents of the next entry.
#[derive(Default)]
pub struct Batcher {
    /// Batches from other nodes.
    forwarded_batches: VecDeque<ForwardedBatch>,
    /// Forwarded batches take priority in the next entry, if they and the local ones do not both fit.
    forwarded_first: bool,
    /// The key hash range whose digest the next entry requests.
    digest_range: Option<ScanOrderRange>,
    /// Until this monotonic time, entries without a client's write are not synced, because a client has recently
    /// written without fsync.
    unsynced_until_ms: u64,
}

/// The parameters of the next entry.
pub struct EntryContext {
    pub tag: u64,
    pub term: u64,
    pub seed: u64,
    /// The time on the monotonic clock.
    pub polled_ms: u64,
    /// Local batches must stay queued, because the group may not serve (see `gate`).
    pub is_admission_paused: bool,
}

/// An entry that is ready to be proposed.
pub struct BuiltEntry {
    pub payload: Bytes,
    pub sync: bool,
    /// The responder of each forwarded batch in the entry.
    pub responders: Vec<Rc<ForwardResponder>>,
}

impl Batcher {
    pub fn push_forwarded(&mut self, batch: ForwardedBatch, now_ms: u64) {
        if !batch.sync {
            self.unsynced_until_ms = now_ms + UNSYNCED_GRACE_MS;
        }
        self.forwarded_batches.push_back(batch);
    }

    pub fn has_forwarded(&self) -> bool {
        !self.forwarded_batches.is_empty()
    }

    /// Rejects the waiting batches of the nodes that `is_rejected` selects.
    pub fn reject_forwarded(&mut self, is_rejected: impl Fn(u64) -> bool) {
        self.forwarded_batches.retain(|batch| {
            let is_rejected = is_rejected(batch.id.node);
            if is_rejected {
                batch.responder.complete(Err(Unavailable::NoLeader));
            }
            !is_rejected
        });
    }

    pub fn request_digest(&mut self, slice: ScanOrderRange) {
        self.digest_range = Some(slice);
    }

    /// Requests an fsync for a batch of internal writes, such as expiry, unless a client has recently written without
    /// one.
    pub fn decide_sync(&mut self, submission: &mut Submission, now_ms: u64) {
        if !submission.sync && !submission.commands.is_empty() {
            match submission.is_internal() {
                true => submission.sync = self.syncs_internal(now_ms),
                false => self.unsynced_until_ms = now_ms + UNSYNCED_GRACE_MS,
            }
            submission.local.sync = submission.sync;
        }
    }

    /// Whether an entry without a client's write is synced. If it were not, a machine crash could lose it after
    /// another node has applied it, and the node could not vote after its reboot.
    fn syncs_internal(&self, now_ms: u64) -> bool {
        now_ms >= self.unsynced_until_ms
    }

    /// Builds an entry from the waiting batches, up to the soft limit. Returns `None` if nothing may be sent.
    pub fn build_entry(
        &mut self,
        queue: &mut Queue,
        eviction: &mut Eviction,
        context: EntryContext,
    ) -> Option<BuiltEntry> {
        let EntryContext { tag, seed, .. } = context;
        let now_ms = clock::now_ms();
        let run = match context.is_admission_paused {
            true => BatchRun::default(),
            false => self.local_run(queue),
        };
        let waiting: usize = self
            .forwarded_batches
            .iter()
            .map(|forwarded| forwarded.commands.len())
            .sum();
        let evictions = eviction.take_evictions(run.bytes + waiting.min(ENTRY_BYTES_SOFT), tag);
        let is_single = run.batches == 1 && self.forwarded_batches.is_empty();
        if is_single && self.digest_range.is_none() && evictions.is_empty() {
            let (payload, sync) = queue.seal_single(&run, tag, now_ms, seed)?;
            return Some(BuiltEntry {
                payload,
                sync,
                responders: Vec::new(),
            });
        }
        let taken = self.take_forwarded(&run, context.term);
        let forwarded_bytes: usize = taken.iter().map(|forwarded| forwarded.commands.len()).sum();
        let fits = taken.is_empty() || forwarded_bytes + run.bytes <= ENTRY_BYTES_SOFT;
        let run = if fits { run } else { BatchRun::default() };
        self.forwarded_first = !self.forwarded_first;
        let digest = self.digest_range.take();
        let parts = taken.len() + run.batches;
        if parts == 0 && digest.is_none() && evictions.is_empty() {
            return None;
        }
        let bytes = evictions.len() + forwarded_bytes + run.bytes;
        let mut writer = EntryWriter::new(bytes, parts + 2);
        if !evictions.is_empty() {
            writer.push(entry::LEADER_BATCH_ID, &evictions);
        }
        let (mut sync, mut responders) = (false, Vec::with_capacity(taken.len()));
        for forwarded in taken {
            writer.push(forwarded.id, &forwarded.commands);
            sync |= forwarded.sync;
            responders.push(forwarded.responder);
        }
        sync |= queue.write(&run, &mut writer).0;
        sync |= parts == 0 && self.syncs_internal(context.polled_ms);
        if let Some(slice) = digest {
            let id = BatchId {
                node: entry::DIGEST_NODE,
                number: slice.to_code(),
            };
            writer.push(id, &[]);
        }
        let payload = writer.seal(now_ms, seed);
        let parts_before = responders.len() + !evictions.is_empty() as usize;
        queue.mark_sent(&run, &payload, parts_before, BatchState::Proposed(tag));
        Some(BuiltEntry {
            payload,
            sync,
            responders,
        })
    }

    /// The number of commands that wait for the next entry. A forward request counts as one, because a follower sends
    /// only one at a time.
    pub fn commands_waiting(&self, queue: &Queue) -> usize {
        let responders = self
            .forwarded_batches
            .iter()
            .map(|forwarded| &forwarded.responder);
        queue.commands_waiting() + count_requests(responders)
    }

    /// The local batches that fit into the next entry.
    fn local_run(&self, queue: &Queue) -> BatchRun {
        let share = if self.forwarded_batches.is_empty() {
            1
        } else {
            2
        };
        let bytes_max = ENTRY_BYTES_SOFT / share;
        queue.next_run(RunTarget::Group, bytes_max, ENTRY_BATCHES_MAX / share)
    }

    /// Takes the forwarded batches that fit into the next entry, along with `run` or instead of it. Rejects batches
    /// that were sent for another term, or that follow a failed batch of their request.
    fn take_forwarded(&mut self, run: &BatchRun, term: u64) -> Vec<ForwardedBatch> {
        let spare_bytes = ENTRY_BYTES_SOFT.saturating_sub(run.bytes);
        let bytes_max = match self.forwarded_first {
            true => spare_bytes.max(ENTRY_BYTES_SOFT / 2),
            false => spare_bytes,
        };
        // An oversized batch gets an entry to itself.
        let may_be_large = self.forwarded_first || run.batches == 0;
        let (mut taken, mut bytes) = (Vec::new(), 0);
        while let Some(next) = self.forwarded_batches.pop_front() {
            if next.term != term || next.responder.has_failed() {
                next.responder.complete(Err(Unavailable::NoLeader));
                continue;
            }
            bytes += next.commands.len();
            let is_full = bytes > bytes_max || taken.len() + run.batches == ENTRY_BATCHES_MAX;
            if is_full && !(taken.is_empty() && may_be_large) {
                self.forwarded_batches.push_front(next);
                break;
            }
            taken.push(next);
        }
        taken
    }
}

/// Counts the distinct forward requests among `responders`. The batches of one request are adjacent.
pub fn count_requests<'a>(responders: impl Iterator<Item = &'a Rc<ForwardResponder>>) -> usize {
    let mut last = None;
    responders
        .map(Rc::as_ptr)
        .filter(|responder| last.replace(*responder) != Some(*responder))
        .count()
}
