//! Forwarding: a follower's batches of writes enter the log through the leader. A *batch* is one core's commands from
//! one event loop iteration, and a *call* is one RPC that carries batches to the leader.
//!
//! **A write on a follower.** The follower sends its waiting batches to the leader. The leader puts them into its next
//! entries, each identified by the follower's node id and a batch number. When the follower applies such an entry, it
//! recognizes its batch and replies to the clients from its own shards. So no replies travel between nodes, and
//! pipelines, transactions and `WATCH` work on every node. A call may span several entries. It counts as rejected only
//! if none of its batches was logged, and no batch is proposed after an earlier one of its call has failed.
//!
//! **Pipelining.** From cluster version 3 on, a call to a distant leader does not wait for the previous one's response.
//! It names that call, and the leader logs it only after all of that call's batches ([`super::forwarded`]). So what is
//! logged is always a prefix of what was sent. After a failure, the follower sends nothing until every call has ended.
//!
//! **Loss of the leader or the connection.** A batch in flight is then *in doubt*: it may or may not be in the log. No
//! later batch is sent. If the leader stays, the follower sends it a *fence*: an empty batch, after which the leader
//! accepts no earlier call. The outcome is known when the follower applies the fence, or an entry of a later term.
//! Either the batch has been applied by then, or it never will be and is sent again. If it times out first (`timeouts`),
//! its clients get `-UNCERTAIN`.

use std::time::Instant;

use bytes::Bytes;

use crate::base::error::Unavailable;
use crate::base::limits::{ENTRIES_PIPELINED_MAX, ENTRY_BATCHES_MAX, ENTRY_BYTES_SOFT};

use super::call_timing::CallTiming;
use super::entry::{BatchId, EntryWriter};
use super::forwarded::CallSequence;
use super::output::Output;
use super::queue::{BatchQueue, BatchState, SendTarget};
use super::remote::Outcome;
use super::renewals::SlotFilter;

/// A call that carries this node's batches to the leader.
pub struct ForwardCall {
    pub call_id: u64,
    pub leader: u64,
    pub term: u64,
    pub sync: bool,
    /// The batches must reach every voter's disk.
    pub needs_all_voters: bool,
    /// The call's only batch is a fence.
    pub is_fence: bool,
    /// Set if calls are pipelined.
    pub sequence: Option<CallSequence>,
    /// The batches, in the payload format of a log entry.
    pub batches: Bytes,
    /// The slots of the reads that run with the batches, if there are any (`renewals`). They follow the batches in the
    /// request, where earlier releases ignore them.
    pub read_slots: Option<Box<SlotFilter>>,
}

/// The leader's final answer to a forward call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ForwardCallResult {
    Applied,
    /// The writes fail, because they must reach the disks of all voters and one voter is unreachable.
    NoReplicas,
}

/// When a follower may send a call while others are in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum CallPipelining {
    /// The leader may not support it.
    #[default]
    Never,
    /// If the leader is distant. The calls are then evenly spaced over the time that one takes.
    IfDistant,
    /// Independent of timing.
    #[cfg(test)]
    Always,
}

/// Whether the next call may be prepared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Readiness {
    Now,
    At(Instant),
    AfterResponse,
}

/// Sends this node's batches to the leader.
#[derive(Default)]
pub(super) struct BatchForwarder {
    pub pipelining: CallPipelining,
    unsent: Option<ForwardCall>,
    /// The ids of the calls in flight.
    in_flight: Vec<u64>,
    /// The last call and when it was sent, if another may follow it: it has a [`CallSequence`], and no call of its
    /// pipeline has failed.
    pipeline_end: Option<(u64, Instant)>,
    pub timing: CallTiming,
    last_fence: Option<u64>,
}

impl BatchForwarder {
    pub fn readiness(&self, queue: &BatchQueue) -> Readiness {
        if self.unsent.is_some() || self.in_flight.len() >= 2 * ENTRIES_PIPELINED_MAX {
            return Readiness::AfterResponse;
        }
        if self.in_flight.is_empty() {
            return Readiness::Now;
        }
        // After a sync notice, this node applies its batches a round trip before the leader responds.
        let is_applied = !queue.has_forwarded_batches();
        #[cfg(feature = "sim")]
        let is_applied =
            is_applied && !crate::rt::sim::has_bug(crate::rt::sim::Bug::AppliedCallBlocksNext);
        match (self.pipelining, self.pipeline_end) {
            (_, Some(_)) if is_applied => Readiness::Now,
            (CallPipelining::IfDistant, Some((_, sent_at))) if self.timing.is_distant() => {
                let at = sent_at + self.timing.pipelined_spacing();
                match at <= Instant::now() {
                    true => Readiness::Now,
                    false => Readiness::At(at),
                }
            }
            #[cfg(test)]
            (CallPipelining::Always, Some(_)) => Readiness::Now,
            _ => Readiness::AfterResponse,
        }
    }

    /// Builds a fence if batches are in doubt with this leader, or else a call from the waiting batches, if any.
    pub fn prepare(&mut self, queue: &mut BatchQueue, leader: u64, term: u64) {
        let previous = self.pipeline_end.filter(|_| !self.in_flight.is_empty());
        assert!(
            self.unsent.is_none() && (self.in_flight.is_empty() || previous.is_some()),
            "a forward call may only follow an intact pipeline"
        );
        #[cfg(feature = "sim")]
        if crate::rt::sim::has_bug(crate::rt::sim::Bug::ResendWithoutFence)
            && let Some(number) = queue.start_fence(term)
        {
            queue.requeue_fenced_batches(number);
        }
        if let Some(number) = queue.start_fence(term) {
            self.last_fence = Some(number);
            let (mut writer, node) = (EntryWriter::new(0, 1), queue.node());
            writer.push(BatchId { node, number }, &[]);
            self.unsent = Some(ForwardCall {
                call_id: number,
                leader,
                term,
                sync: true,
                needs_all_voters: false,
                is_fence: true,
                sequence: None,
                batches: writer.finish(0, 0),
                read_slots: None,
            });
            return;
        }
        let selection =
            queue.select_batches(SendTarget::Leader, ENTRY_BYTES_SOFT, ENTRY_BATCHES_MAX);
        if selection.batches == 0 {
            return;
        }
        let call_id = queue.allocate_number();
        let mut writer = EntryWriter::new(selection.bytes, selection.batches);
        let (sync, needs_all_voters) = queue.write_batches(&selection, &mut writer);
        let batches = writer.finish(0, 0);
        let mut read_slots: Option<Box<SlotFilter>> = None;
        for batch in queue.batches_with_reads(&selection) {
            let slots = read_slots.get_or_insert_with(|| SlotFilter::EMPTY.into());
            slots.add_reads(&batch.reads);
        }
        queue.mark_sent(
            &selection,
            &batches,
            0,
            BatchState::Forwarded { call_id, term },
        );
        let sequence = CallSequence {
            call_id,
            previous: previous.map(|(call_id, _)| call_id),
        };
        self.unsent = Some(ForwardCall {
            call_id,
            leader,
            term,
            sync,
            needs_all_voters,
            is_fence: false,
            sequence: (self.pipelining != CallPipelining::Never).then_some(sequence),
            batches,
            read_slots,
        });
    }

    /// Takes the call that is ready to be sent.
    pub fn take_call(&mut self) -> Option<ForwardCall> {
        let call = self.unsent.take()?;
        let sent = (call.call_id, Instant::now());
        self.in_flight.push(call.call_id);
        let is_intact =
            |sequence: CallSequence| sequence.previous.is_none() || self.pipeline_end.is_some();
        self.pipeline_end = call.sequence.is_some_and(is_intact).then_some(sent);
        Some(call)
    }

    /// Whether `call_id` is the id of the last fence. Its batches stay in doubt until this node has applied it.
    pub fn is_fence(&self, call_id: u64) -> bool {
        self.last_fence == Some(call_id)
    }

    /// Ends a call. Its batches are queued again if it was refused, and are in doubt if its outcome is unknown.
    pub fn on_done(
        &mut self,
        call_id: u64,
        outcome: Outcome<ForwardCallResult>,
        queue: &mut BatchQueue,
        output: &mut Output,
    ) {
        if let Some(index) = self.in_flight.iter().position(|id| *id == call_id) {
            self.in_flight.remove(index);
            if outcome != Outcome::Done(ForwardCallResult::Applied) {
                self.pipeline_end = None;
            }
        }
        if let Outcome::Done(reply) = outcome {
            if reply == ForwardCallResult::NoReplicas {
                queue.fail_forwarded_writes(call_id, |local| {
                    output.push_failure(local, Unavailable::NoReplicas)
                });
            }
            return;
        }
        for batch in queue.iter_mut() {
            if let BatchState::Forwarded { call_id: one, term } = batch.state()
                && one == call_id
            {
                match outcome {
                    Outcome::Refused => batch.requeue(),
                    _ => batch.mark_in_doubt(term),
                }
            }
        }
    }

    /// Stops waiting for the leader. The batches that were already sent are in doubt, and the others are queued again.
    pub fn abandon(&mut self, queue: &mut BatchQueue) {
        let unsent = self.unsent.take().map(|call| call.call_id);
        self.in_flight.clear();
        self.pipeline_end = None;
        for batch in queue.iter_mut() {
            if let BatchState::Forwarded { call_id, term } = batch.state() {
                match unsent == Some(call_id) {
                    true => batch.requeue(),
                    false => batch.mark_in_doubt(term),
                }
            }
        }
    }
}
