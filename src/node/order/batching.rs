//! How the sequencer builds a log entry from queued local and forwarded batches.
//!
//! Neither starves the other: local batches get half of an entry, forwarded ones the rest. A batch too
//! large for its share gets an entry to itself; the two sides alternate in that with every entry.

use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::base::clock;
use crate::base::error::Unavailable;
use crate::base::limits::{
    DELIVERIES_WAITING_MAX, ENTRIES_IN_FLIGHT, ENTRIES_PIPELINED_MAX, ENTRY_BYTES_SOFT,
    ENTRY_PARTS_MAX,
};
use crate::node::raft_status::{Proposer, RaftRole};

use super::entry::{self, BatchId, EntryWriter, HEAD_BYTES};
use super::forward::{ForwardResponder, ForwardedBatch};
use super::queue::{BatchRun, BatchState, RunTarget};
use super::sequencer::{Proposal, Sequencer, State};

/// How soon to check again whether the group has appended the previous entry.
const APPEND_POLL: Duration = Duration::from_micros(100);

impl Sequencer {
    /// The longest that the next entry still waits for more commands.
    pub fn commit_delay(&self) -> Option<Duration> {
        let until = self.state.borrow().collects_until?;
        Some(until.saturating_duration_since(Instant::now()))
    }
}

impl State {
    /// Builds and proposes entries up to the limit in flight. Returns whether the group accepted any.
    pub fn propose(&mut self, group: &impl Proposer) -> bool {
        if self.polled_ms < self.send_after_ms {
            // Backing off, for example during a leadership transfer. The next tick retries at the latest.
            return false;
        }
        if self.should_delay() {
            return false;
        }
        let mut proposed = false;
        while self.outgoing.len() < DELIVERIES_WAITING_MAX && self.may_propose(group) {
            let tag = self.next_tag;
            let Some((payload, sync, forwarded)) = self.build_entry(tag) else {
                break;
            };
            self.next_tag += 1;
            self.is_write_done = false;
            if self.pipelines_at().is_some() {
                self.proposed_after = group.last_index();
            }
            self.group_commit.proposed(tag, sync, Instant::now());
            self.proposals.push_back(Proposal {
                tag,
                term: self.raft_status.term,
                responders: forwarded,
            });
            match group.propose(self.raft_status.term, tag, payload, sync) {
                Ok(()) => proposed = true,
                Err(reason) => {
                    self.failed(tag, &reason);
                    break;
                }
            }
        }
        proposed
    }

    /// Whether another entry may be in flight now. If it may later, `collects_until` says when.
    fn may_propose(&mut self, group: &impl Proposer) -> bool {
        let Some(at) = self.pipelines_at() else {
            return self.proposals.len() < ENTRIES_IN_FLIGHT + self.is_write_done as usize;
        };
        // Twice the usual number: a late commit must not hold up the next entries.
        if self.proposals.len() >= 2 * ENTRIES_PIPELINED_MAX {
            return false;
        }
        if self.proposals.is_empty() {
            return true;
        }
        // An entry that is not appended yet may still be refused, and its successor accepted.
        let now = Instant::now();
        let at = match group.last_index() > self.proposed_after {
            true => at,
            false => at.max(now + APPEND_POLL),
        };
        if at > now && self.commands_waiting() > 0 {
            self.collects_until = Some(at);
        }
        at <= now
    }

    fn pipelines_at(&self) -> Option<Instant> {
        self.group_commit
            .pipelines_at()
            .filter(|_| self.pipelines && self.raft_status.role != RaftRole::Standalone)
    }

    /// Whether the next entry has waited long enough for more commands.
    pub fn is_commit_delay_over(&self) -> bool {
        self.collects_until
            .is_some_and(|until| until <= Instant::now())
    }

    /// Whether the next entry waits for more commands.
    fn should_delay(&mut self) -> bool {
        let commands = match self.raft_status.role {
            RaftRole::Standalone => 0,
            _ if self.pipelines_at().is_some() => 0,
            _ => self.commands_waiting(),
        };
        if commands > 0 {
            self.collects_until = self.group_commit.collects_until(commands, Instant::now());
        }
        self.collects_until.is_some()
    }

    /// Builds an entry from the waiting batches, up to the soft limit. Returns `None` if nothing may be sent.
    pub fn build_entry(&mut self, tag: u64) -> Option<(Bytes, bool, Vec<Rc<ForwardResponder>>)> {
        let now_ms = clock::now_ms();
        let seed = self.rng.number();
        let node = self.node;
        let run = self.local_run();
        let waiting: usize = self
            .forwarded
            .iter()
            .map(|forwarded| forwarded.commands.len())
            .sum();
        let evictions = self
            .eviction
            .take_evictions(run.bytes + waiting.min(ENTRY_BYTES_SOFT), tag);
        let is_single = run.batches == 1 && self.forwarded.is_empty();
        if is_single && self.digest_due.is_none() && evictions.is_empty() {
            // One core's batch: its buffer becomes the entry.
            let batch = self.queue.waiting_in(&run).next()?;
            let number = batch.number;
            let id = BatchId { node, number };
            let payload = entry::seal_one(batch.take_commands(), id, now_ms, seed);
            let commands = HEAD_BYTES..payload.len();
            batch.mark_sent(payload.clone(), commands, BatchState::Proposed(tag));
            return Some((payload, batch.sync, Vec::new()));
        }
        let taken = self.take_forwarded(&run);
        let forwarded_bytes: usize = taken.iter().map(|forwarded| forwarded.commands.len()).sum();
        let fits = taken.is_empty() || forwarded_bytes + run.bytes <= ENTRY_BYTES_SOFT;
        let run = if fits { run } else { BatchRun::default() };
        self.forwarded_first = !self.forwarded_first;
        let digest = self.digest_due.take();
        let parts = taken.len() + run.batches;
        if parts == 0 && digest.is_none() && evictions.is_empty() {
            return None;
        }
        let bytes = evictions.len() + forwarded_bytes + run.bytes;
        let mut writer = EntryWriter::new(bytes, parts + 2);
        if !evictions.is_empty() {
            writer.push(entry::LEADER, &evictions);
        }
        let (mut sync, mut responders) = (false, Vec::with_capacity(taken.len()));
        for forwarded in taken {
            writer.push(forwarded.id, &forwarded.commands);
            sync |= forwarded.sync;
            responders.push(forwarded.responder);
            self.counts.accepted += 1;
        }
        sync |= self.queue.write(&run, node, &mut writer).0;
        sync |= parts == 0 && self.syncs_internal(self.polled_ms);
        if let Some(slice) = digest {
            let id = BatchId {
                node: entry::DIGEST_NODE,
                number: slice.code(),
            };
            writer.push(id, &[]);
        }
        let payload = writer.seal(now_ms, seed);
        let parts_before = responders.len() + !evictions.is_empty() as usize;
        self.queue
            .mark_sent(&run, &payload, parts_before, BatchState::Proposed(tag));
        Some((payload, sync, responders))
    }

    /// The number of commands that wait for the next entry. A forward request counts as one, because a follower sends
    /// only one at a time.
    pub fn commands_waiting(&self) -> usize {
        let responders = self.forwarded.iter().map(|forwarded| &forwarded.responder);
        self.queue.commands_waiting() + count_requests(responders)
    }

    /// The local batches that fit into the next entry.
    fn local_run(&self) -> BatchRun {
        if self.is_held() {
            return BatchRun::default();
        }
        let share = if self.forwarded.is_empty() { 1 } else { 2 };
        let bytes_max = ENTRY_BYTES_SOFT / share;
        self.queue
            .next_run(RunTarget::Group, bytes_max, ENTRY_PARTS_MAX / share)
    }

    /// Takes the forwarded batches that fit into the next entry, along with `next_run` or instead of it. Rejects batches
    /// that were sent for another term, or that follow a failed batch of their request.
    fn take_forwarded(&mut self, run: &BatchRun) -> Vec<ForwardedBatch> {
        let spare_bytes = ENTRY_BYTES_SOFT.saturating_sub(run.bytes);
        let bytes_max = match self.forwarded_first {
            true => spare_bytes.max(ENTRY_BYTES_SOFT / 2),
            false => spare_bytes,
        };
        // An oversized batch gets an entry to itself.
        let may_be_large = self.forwarded_first || run.batches == 0;
        let (mut taken, mut bytes) = (Vec::new(), 0);
        while let Some(next) = self.forwarded.pop_front() {
            if next.term != self.raft_status.term || next.responder.has_failed() {
                next.responder.complete(Err(Unavailable::NoLeader));
                continue;
            }
            bytes += next.commands.len();
            let is_full = bytes > bytes_max || taken.len() + run.batches == ENTRY_PARTS_MAX;
            if is_full && !(taken.is_empty() && may_be_large) {
                self.forwarded.push_front(next);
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
