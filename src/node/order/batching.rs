//! Builds a log entry from this node's (*local*) batches and those that followers have *forwarded*. A batch is one
//! core's commands from one event loop iteration. A *forward call* is the RPC that carries a follower's batches to the
//! leader.
//!
//! Neither source starves the other: local batches get half of an entry, and forwarded batches the rest. A batch that
//! is too large for that space gets an entry to itself. Priority for such an entry alternates between local and
//! forwarded batches with every entry.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use crate::base::clock;
use crate::base::error::Unavailable;
use crate::base::limits::{ENTRY_BATCHES_MAX, ENTRY_BYTES_SOFT, INTERNAL_ENTRY_NO_FSYNC_MS};
use crate::data::keyspace::DigestRequest;
use crate::shard::BatchOrigin;

use super::entry::{self, BatchId, EntryWriter};
use super::eviction::Eviction;
use super::forwarded::{ForwardResponder, ForwardedBatch};
use super::queue::{BatchQueue, BatchSelection, BatchState, SendTarget};
use super::submission::Submission;

/// Chooses the contents of the next entry.
#[derive(Default)]
pub struct Batcher {
    /// Batches from other nodes.
    forwarded_batches: VecDeque<ForwardedBatch>,
    /// Forwarded batches take priority in the next entry, if the local and forwarded batches do not all fit.
    forwarded_has_priority: bool,
    /// The digests to request, one in each entry.
    digest_requests: VecDeque<DigestRequest>,
    /// The confirmed digests that the next entry records, encoded.
    confirmed_digests: Vec<u8>,
    /// Until this monotonic time, entries that contain no client write skip the fsync, because a client has recently
    /// written without fsync.
    unsynced_until_ms: u64,
}

/// The parameters of the next entry.
pub struct EntryContext {
    /// The local id of the entry's proposal.
    pub tag: u64,
    pub term: u64,
    pub seed: u64,
    /// The time on the monotonic clock.
    pub monotonic_ms: u64,
    /// Local batches must stay queued, because this node's Raft group is not allowed to serve requests now (see
    /// `gate`).
    pub is_admission_paused: bool,
}

/// An entry that is ready to be proposed.
pub struct BuiltEntry {
    pub payload: Bytes,
    pub sync: bool,
    /// For each forwarded batch in the entry, the handle that reports its outcome to the follower.
    pub responders: Vec<Rc<ForwardResponder>>,
    /// This node's batches in the entry that have reads too.
    pub batches_with_reads: Vec<Arc<BatchOrigin>>,
}

impl Batcher {
    pub fn push_forwarded_batch(&mut self, batch: ForwardedBatch, now_ms: u64) {
        if !batch.sync {
            self.unsynced_until_ms = now_ms + INTERNAL_ENTRY_NO_FSYNC_MS;
        }
        self.forwarded_batches.push_back(batch);
    }

    pub fn has_forwarded_batches(&self) -> bool {
        !self.forwarded_batches.is_empty()
    }

    /// Rejects the waiting batches of the nodes that `is_rejected` selects.
    pub fn reject_forwarded_batches(&mut self, is_rejected: impl Fn(u64) -> bool) {
        self.forwarded_batches.retain(|batch| {
            let is_rejected = is_rejected(batch.id.node);
            if is_rejected {
                batch.responder.complete(Err(Unavailable::NoLeader));
            }
            !is_rejected
        });
    }

    pub fn request_digest(&mut self, request: DigestRequest) {
        if !self.digest_requests.contains(&request) {
            self.digest_requests.push_back(request);
        }
    }

    pub fn log_digests(&mut self, encoded: &[u8]) {
        self.confirmed_digests.extend_from_slice(encoded);
    }

    /// Drops the digest work of a term that has ended.
    pub fn clear_digests(&mut self) {
        self.digest_requests.clear();
        self.confirmed_digests.clear();
    }

    fn has_digest_batch(&self) -> bool {
        !self.digest_requests.is_empty() || !self.confirmed_digests.is_empty()
    }

    /// Requests an fsync for a batch of internal writes, such as expiry, unless a client has recently written without
    /// one.
    pub fn decide_fsync(&mut self, submission: &mut Submission, now_ms: u64) {
        if !submission.local.sync && !submission.commands.is_empty() {
            match submission.is_internal() {
                true => submission.local.sync = self.should_sync_internal_entry(now_ms),
                false => self.unsynced_until_ms = now_ms + INTERNAL_ENTRY_NO_FSYNC_MS,
            }
        }
    }

    /// Whether to fsync an entry that contains no client write. Without an fsync, a machine crash could lose the entry
    /// after another node has applied it, so the crashed node could not vote after its reboot.
    fn should_sync_internal_entry(&self, now_ms: u64) -> bool {
        now_ms >= self.unsynced_until_ms
    }

    /// Builds an entry from the waiting batches, up to [`ENTRY_BYTES_SOFT`]. Returns `None` if there is nothing that
    /// may be proposed.
    pub fn build_entry(
        &mut self,
        queue: &mut BatchQueue,
        eviction: &mut Eviction,
        context: EntryContext,
    ) -> Option<BuiltEntry> {
        let EntryContext { tag, seed, .. } = context;
        let is_held = eviction.should_hold_writes(context.monotonic_ms);
        let selection = match context.is_admission_paused || is_held {
            true => BatchSelection::default(),
            false => self.select_local_batches(queue),
        };
        let waiting: usize = self
            .forwarded_batches
            .iter()
            .map(|forwarded| forwarded.commands.len())
            .sum();
        let evictions =
            eviction.take_evictions(selection.bytes + waiting.min(ENTRY_BYTES_SOFT), tag);
        let is_single = selection.batches == 1 && self.forwarded_batches.is_empty();
        if is_single && !self.has_digest_batch() && evictions.is_empty() {
            let (now_ms, batches_with_reads) =
                (clock::now_ms(), queue.batches_with_reads(&selection));
            let (payload, sync) = queue.build_single_batch_entry(&selection, tag, now_ms, seed)?;
            return Some(BuiltEntry {
                payload,
                sync,
                responders: Vec::new(),
                batches_with_reads,
            });
        }
        let taken = match is_held {
            true => Vec::new(),
            false => self.take_forwarded_batches(&selection, context.term),
        };
        let forwarded_bytes: usize = taken.iter().map(|forwarded| forwarded.commands.len()).sum();
        let fits = taken.is_empty() || forwarded_bytes + selection.bytes <= ENTRY_BYTES_SOFT;
        let selection = if fits {
            selection
        } else {
            BatchSelection::default()
        };
        self.forwarded_has_priority = !self.forwarded_has_priority;
        let batch_count = taken.len() + selection.batches;
        if batch_count == 0 && !self.has_digest_batch() && evictions.is_empty() {
            return None;
        }
        let bytes = evictions.len() + forwarded_bytes + selection.bytes;
        let mut writer = EntryWriter::new(bytes, batch_count + 2);
        if !evictions.is_empty() {
            writer.push(entry::LEADER_BATCH_ID, &evictions);
        }
        let (mut sync, mut responders) = (false, Vec::with_capacity(taken.len()));
        for forwarded in taken {
            writer.push(forwarded.id, &forwarded.commands);
            sync |= forwarded.sync;
            responders.push(forwarded.responder);
        }
        sync |= queue.write_batches(&selection, &mut writer).0;
        sync |= batch_count == 0 && self.should_sync_internal_entry(context.monotonic_ms);
        if self.has_digest_batch() {
            let request = self.digest_requests.pop_front();
            let id = BatchId {
                node: entry::DIGEST_REQUEST_NODE_ID,
                number: request.map_or(entry::NO_DIGEST_REQUEST, DigestRequest::to_u64),
            };
            writer.push(id, &std::mem::take(&mut self.confirmed_digests));
        }
        let payload = writer.finish(clock::now_ms(), seed);
        let batches_before = responders.len() + !evictions.is_empty() as usize;
        let batches_with_reads = queue.batches_with_reads(&selection);
        queue.mark_sent(
            &selection,
            &payload,
            batches_before,
            BatchState::Proposed(tag),
        );
        Some(BuiltEntry {
            payload,
            sync,
            responders,
            batches_with_reads,
        })
    }

    /// The number of commands that wait for the next entry. Each forward call counts as one command.
    pub fn commands_waiting(&self, queue: &BatchQueue) -> usize {
        let responders = self
            .forwarded_batches
            .iter()
            .map(|forwarded| &forwarded.responder);
        queue.commands_waiting() + count_forward_calls(responders)
    }

    /// The local batches that fit into the next entry.
    fn select_local_batches(&self, queue: &BatchQueue) -> BatchSelection {
        let share = if self.forwarded_batches.is_empty() {
            1
        } else {
            2
        };
        let bytes_max = ENTRY_BYTES_SOFT / share;
        queue.select_batches(SendTarget::LocalRaft, bytes_max, ENTRY_BATCHES_MAX / share)
    }

    /// Takes the forwarded batches that fit into the next entry, along with the local batches in `selection` or instead
    /// of them. Rejects batches that were sent for another term, or that follow a failed batch of the same forward
    /// call.
    fn take_forwarded_batches(
        &mut self,
        selection: &BatchSelection,
        term: u64,
    ) -> Vec<ForwardedBatch> {
        let spare_bytes = ENTRY_BYTES_SOFT.saturating_sub(selection.bytes);
        let bytes_max = match self.forwarded_has_priority {
            true => spare_bytes.max(ENTRY_BYTES_SOFT / 2),
            false => spare_bytes,
        };
        // An oversized batch gets an entry to itself.
        let may_be_large = self.forwarded_has_priority || selection.batches == 0;
        let (mut taken, mut bytes) = (Vec::new(), 0);
        while let Some(next) = self.forwarded_batches.pop_front() {
            if next.term != term || next.responder.has_failed() {
                next.responder.complete(Err(Unavailable::NoLeader));
                continue;
            }
            bytes += next.commands.len();
            let is_full = bytes > bytes_max || taken.len() + selection.batches == ENTRY_BATCHES_MAX;
            if is_full && !(taken.is_empty() && may_be_large) {
                self.forwarded_batches.push_front(next);
                break;
            }
            taken.push(next);
        }
        taken
    }
}

/// Counts the distinct forward calls among `responders`. The batches of one call are adjacent.
pub fn count_forward_calls<'a>(
    responders: impl Iterator<Item = &'a Rc<ForwardResponder>>,
) -> usize {
    let mut last = None;
    responders
        .map(Rc::as_ptr)
        .filter(|responder| last.replace(*responder) != Some(*responder))
        .count()
}
