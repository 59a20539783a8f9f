//! The queue of pub/sub messages for one other node. What happens to a publisher and its messages depends on how the
//! node responds. (A message's *receiver count* is the number of subscribers that it reached.)
//!
//! | state of the node | `PUBLISH` waits for its receiver count | publishers are throttled | fate of the messages |
//! |---|---|---|---|
//! | responds | yes | yes | all are delivered |
//! | silent for [`PUBLISH_TIMEOUT_MS`] | no | yes | all are queued |
//! | silent for [`PUBLISH_THROTTLE_MS`] | no | no | queued up to [`BACKLOG_SHARE`], then dropped |
//! | connecting fails | no | no | queued up to the same limit, and dropped after [`PUBLISH_RETRY_MS`] |
//!
//! Messages whose RPC may have been delivered are never resent. The channels of dropped messages are recorded in a
//! [`Gap`], which is sent to the node before any further message.
//!
//! The queue dies with the process. While it [owes](PeerMessageQueue::owes_messages) the node messages, the transport
//! therefore makes sure that the node would notice (`raft/network/callers.rs`).

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};

use crate::base::limits::{
    BACKLOG_SHARE, LARGE_VALUE_BYTES_PER_MS, PUBLISH_RETRY_MS, PUBLISH_THROTTLE_MS,
    PUBLISH_TIMEOUT_MS, PUBSUB_RPC_BYTES_SOFT,
};
use crate::base::payload::Payload;
use crate::raft::PeerCall;
use crate::rt::CoreInstant;

use super::gap::Gap;
use super::publish_batch::{PublishAck, PublishBatch};

/// The messages that one core published in one event-loop iteration. The queues for all other nodes share it.
pub struct SharedBatch {
    pub core: usize,
    messages: PublishBatch,
    /// The Raft log index of the last script that published on this node before this batch. The batch must not overtake
    /// that script's messages.
    script_log_index: u64,
    published_at: Instant,
    receiver_counts: RefCell<Vec<u64>>,
    /// The number of queues whose receiver counts the publishers still wait for.
    queues_awaiting_counts: Cell<usize>,
    /// The number of queues that still count the batch as in flight, which throttles its publishers.
    throttling_queues: Cell<usize>,
}

/// Acknowledgements for the publishing cores, and the number of dropped messages.
#[derive(Default)]
pub struct PublishOutcomes {
    pub acks: Vec<(usize, PublishAck)>,
    pub dropped_count: u64,
}

struct QueuedBatch {
    batch: Rc<SharedBatch>,
    /// The publishers still wait for this node's receiver counts.
    awaits_receiver_counts: bool,
    /// This queue still counts the batch as in flight.
    throttles_publishers: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum PeerHealth {
    Responsive,
    Suspect,
    Down,
}

enum PeerRpc {
    /// Reports dropped messages. With `None`, the RPC only probes whether the node responds.
    Gap(Option<Gap>),
    /// Asks the node to respond once it has delivered the messages of all scripts up to this Raft log index.
    AfterScript(u64),
    /// Sends this many batches from the front of the queue.
    Batches(usize),
}

pub enum RpcOutcome<'a> {
    /// The payload of a success response, or `None` for any other response.
    Response(Option<&'a [u8]>),
    NotSent,
    /// The request may have arrived.
    NoResponse,
}

pub struct PeerMessageQueue {
    is_non_replica: bool,
    /// Scripts or transactions publish through this queue. They are acknowledged without waiting for it, even before
    /// their messages have reached it.
    serves_scripts: bool,
    /// The queue has had a `keymiss` event since a tick last found it empty. Its read has not waited for it either.
    has_misses: bool,
    queue: VecDeque<QueuedBatch>,
    queued_bytes: usize,
    /// How many batches have left the queue.
    popped_count: u64,
    gap: Option<Gap>,
    /// The Raft log index of the last script whose messages the node was asked to deliver first.
    script_log_index: u64,
    /// The RPC in flight, its start time, and its size in bytes.
    rpc_in_flight: Option<(PeerRpc, CoreInstant, usize)>,
    health: PeerHealth,
    /// When the current series of consecutive RPC failures began.
    failing_since: Option<Instant>,
}

impl SharedBatch {
    /// Creates a batch. Its publishers get no acknowledgement until [`SharedBatch::finish_enqueuing`] is called.
    pub fn new(core: usize, messages: PublishBatch, script_log_index: u64) -> Rc<SharedBatch> {
        Rc::new(SharedBatch {
            core,
            receiver_counts: RefCell::new(vec![0; messages.sequences.len()]),
            messages,
            script_log_index,
            published_at: Instant::now(),
            queues_awaiting_counts: Cell::new(1),
            throttling_queues: Cell::new(1),
        })
    }

    /// Allows the batch to be acknowledged. Called once it has been pushed to all queues.
    pub fn finish_enqueuing(self: Rc<Self>, outcomes: &mut PublishOutcomes) {
        let mut queued = QueuedBatch {
            batch: self,
            awaits_receiver_counts: true,
            throttles_publishers: true,
        };
        queued.release_publishers(PeerHealth::Down, outcomes);
    }

    fn size_bytes(&self) -> usize {
        self.messages.commands.len()
    }
}

impl QueuedBatch {
    /// Stops waiting for the peer's receiver counts if `health` is `Suspect` or worse, and stops throttling the
    /// publishers if it is `Down`. The last queue to do so acknowledges the batch.
    fn release_publishers(&mut self, health: PeerHealth, outcomes: &mut PublishOutcomes) {
        let is_last = |holds: &mut bool, holders: &Cell<usize>| {
            std::mem::take(holds) && holders.replace(holders.get() - 1) == 1
        };
        let (batch, mut ack) = (&self.batch, PublishAck::default());
        if health >= PeerHealth::Suspect
            && is_last(
                &mut self.awaits_receiver_counts,
                &batch.queues_awaiting_counts,
            )
        {
            let counts = batch.receiver_counts.borrow();
            let sequences = batch.messages.sequences.iter().copied();
            let counts = sequences.zip(counts.iter().copied());
            ack.counts = counts.filter(|(sequence, _)| *sequence > 0).collect();
        }
        if health >= PeerHealth::Down
            && is_last(&mut self.throttles_publishers, &batch.throttling_queues)
        {
            ack.acked_peer_bytes = batch.size_bytes();
        }
        if !ack.counts.is_empty() || ack.acked_peer_bytes > 0 {
            outcomes.acks.push((batch.core, ack));
        }
    }
}

impl PeerMessageQueue {
    pub fn new(is_non_replica: bool) -> PeerMessageQueue {
        PeerMessageQueue {
            is_non_replica,
            serves_scripts: false,
            has_misses: false,
            queue: VecDeque::new(),
            queued_bytes: 0,
            popped_count: 0,
            gap: None,
            script_log_index: 0,
            rpc_in_flight: None,
            health: PeerHealth::Responsive,
            failing_since: None,
        }
    }

    /// Sets whether the peer does not apply this node's Raft log, because it is a witness or is in another Raft group.
    /// Such a peer does not run this node's scripts, so it gets their messages from this queue.
    pub fn set_is_non_replica(&mut self, is_non_replica: bool) {
        self.is_non_replica = is_non_replica;
    }

    pub fn is_responsive(&self) -> bool {
        self.health == PeerHealth::Responsive
    }

    /// Whether the last RPC failed, in which case it is retried on the next tick.
    pub fn is_failing(&self) -> bool {
        self.failing_since.is_some()
    }

    /// Whether the node may yet get messages or a gap, if this one keeps running.
    pub fn is_delivering(&self) -> bool {
        !self.is_failing() && (!self.queue.is_empty() || self.has_gap())
    }

    fn has_gap(&self) -> bool {
        self.gap.is_some() || matches!(self.rpc_in_flight, Some((PeerRpc::Gap(Some(_)), ..)))
    }

    /// Whether a publisher may have its reply, while the node has neither the message nor a gap in its place.
    pub fn owes_messages(&self) -> bool {
        // Publishers stop waiting for all queued batches at once, so the oldest stands for the others.
        let is_released = |queued: &QueuedBatch| !queued.awaits_receiver_counts;
        self.serves_scripts
            || self.has_misses
            || self.has_gap()
            || self.queue.front().is_some_and(is_released)
    }

    /// Called before a script or transaction that may publish is logged.
    pub fn expect_script_messages(&mut self) {
        self.serves_scripts |= self.is_non_replica;
    }

    /// Called once the queue has been given the last message of this process.
    pub fn on_last_message(&mut self) {
        self.serves_scripts &= !self.queue.is_empty();
        self.has_misses &= !self.queue.is_empty();
    }

    /// The numbers of the batches in the queue.
    pub fn batch_numbers(&self) -> Range<u64> {
        self.popped_count..self.popped_count + self.queue.len() as u64
    }

    /// The size of the queue, once publishers no longer count it as in flight.
    pub fn backlog_bytes(&self) -> usize {
        usize::from(self.health == PeerHealth::Down) * self.queued_bytes
    }

    /// `limit_bytes` is the effective `maxmemory`.
    pub fn push(
        &mut self,
        batch: &Rc<SharedBatch>,
        limit_bytes: u64,
        outcomes: &mut PublishOutcomes,
    ) {
        let messages = &batch.messages;
        if messages.is_for_non_replicas && !self.is_non_replica {
            return;
        }
        let uncounted = messages.sequences.iter().filter(|sequence| **sequence == 0);
        self.serves_scripts |= uncounted.count() > messages.miss_count;
        self.has_misses |= messages.miss_count > 0;
        if let Some(dropped) = &messages.dropped_channels {
            self.add_gap(Gap::clone(dropped));
        }
        if messages.sequences.is_empty() {
            return;
        }
        let is_full = self.queued_bytes + batch.size_bytes() > BACKLOG_SHARE.of(limit_bytes);
        if is_full && self.health == PeerHealth::Down && !self.queue.is_empty() {
            return self.drop_batch(batch, outcomes);
        }
        let queued = QueuedBatch {
            batch: batch.clone(),
            awaits_receiver_counts: self.health < PeerHealth::Suspect,
            throttles_publishers: self.health < PeerHealth::Down,
        };
        batch
            .queues_awaiting_counts
            .update(|count| count + usize::from(queued.awaits_receiver_counts));
        batch
            .throttling_queues
            .update(|count| count + usize::from(queued.throttles_publishers));
        self.queued_bytes += batch.size_bytes();
        self.queue.push_back(queued);
    }

    fn add_gap(&mut self, gap: Gap) {
        match &mut self.gap {
            Some(known) => known.merge(gap),
            None => self.gap = Some(gap),
        }
    }

    fn drop_batch(&mut self, batch: &SharedBatch, outcomes: &mut PublishOutcomes) {
        let gap = self.gap.get_or_insert_with(|| Gap::new(batch.published_at));
        gap.add_batch_channels(&batch.messages, batch.published_at);
        outcomes.dropped_count += batch.messages.sequences.len() as u64;
    }

    /// Removes the oldest batch. `counts` holds the node's receiver counts for it, or is `None` if the batch is
    /// dropped.
    fn pop(&mut self, counts: Option<&mut &[u8]>, outcomes: &mut PublishOutcomes) {
        let Some(mut queued) = self.queue.pop_front() else {
            return;
        };
        self.popped_count += 1;
        self.queued_bytes -= queued.batch.size_bytes();
        match counts {
            Some(counts) => {
                for receivers in queued.batch.receiver_counts.borrow_mut().iter_mut() {
                    *receivers += u64::from(counts.read_u32().unwrap_or(0));
                }
            }
            None => self.drop_batch(&queued.batch, outcomes),
        }
        queued.release_publishers(PeerHealth::Down, outcomes);
    }

    /// Starts the next RPC and returns its request. Returns `None` if an RPC is in flight or there is nothing to send.
    pub fn start_rpc(&mut self) -> Option<Bytes> {
        if self.rpc_in_flight.is_some() {
            return None;
        }
        let (rpc, request) = match self.gap.take() {
            None if !self.queue.is_empty() => self.build_next_rpc(),
            None if self.is_responsive() => return None,
            gap => {
                let mut request = vec![PeerCall::PubSubMessagesDropped as u8];
                let none = Gap::new(Instant::now());
                gap.as_ref().unwrap_or(&none).encode(&mut request);
                (PeerRpc::Gap(gap), request.into())
            }
        };
        self.rpc_in_flight = Some((rpc, CoreInstant::now(), request.len()));
        Some(request)
    }

    fn build_next_rpc(&self) -> (PeerRpc, Bytes) {
        let (mut count, mut bytes, mut script_log_index) = (0, 0, 0);
        for QueuedBatch { batch, .. } in &self.queue {
            if count > 0 && bytes + batch.size_bytes() > PUBSUB_RPC_BYTES_SOFT {
                break;
            }
            (count, bytes) = (count + 1, bytes + batch.size_bytes());
            script_log_index = batch.script_log_index;
        }
        if script_log_index > self.script_log_index && !self.is_non_replica {
            let request = [
                &[PeerCall::WaitForScriptMessages as u8][..],
                &script_log_index.to_le_bytes(),
            ]
            .concat();
            return (PeerRpc::AfterScript(script_log_index), request.into());
        }
        let mut request = BytesMut::with_capacity(1 + bytes);
        request.put_u8(PeerCall::PubSubMessages as u8);
        for queued in self.queue.iter().take(count) {
            request.put_slice(&queued.batch.messages.commands);
        }
        (PeerRpc::Batches(count), request.freeze())
    }

    pub fn finish_rpc(&mut self, result: RpcOutcome<'_>, outcomes: &mut PublishOutcomes) {
        let Some((rpc, ..)) = self.rpc_in_flight.take() else {
            return;
        };
        let has_responded = matches!(result, RpcOutcome::Response(_));
        match (rpc, result) {
            // Even an error response completes an `WaitForScriptMessages` or `PubSubMessagesDropped` RPC, since an
            // older release rejects both as unknown.
            (PeerRpc::AfterScript(index), RpcOutcome::Response(_)) => self.script_log_index = index,
            (PeerRpc::Gap(Some(gap)), RpcOutcome::NotSent) => self.add_gap(gap),
            (PeerRpc::Gap(Some(mut gap)), RpcOutcome::NoResponse) => {
                gap.fit_small_packet();
                self.add_gap(gap);
            }
            (PeerRpc::Batches(count), RpcOutcome::Response(Some(mut counts))) => {
                (0..count).for_each(|_| self.pop(Some(&mut counts), outcomes));
            }
            (PeerRpc::Batches(count), RpcOutcome::Response(None) | RpcOutcome::NoResponse) => {
                (0..count).for_each(|_| self.pop(None, outcomes));
            }
            _ => {}
        }
        if has_responded {
            (self.health, self.failing_since) = (PeerHealth::Responsive, None);
            return;
        }
        self.degrade_health(PeerHealth::Down, outcomes);
        let retry = Duration::from_millis(PUBLISH_RETRY_MS);
        if self
            .failing_since
            .get_or_insert_with(Instant::now)
            .elapsed()
            > retry
        {
            let is_old = |queued: &QueuedBatch| queued.batch.published_at.elapsed() > retry;
            while self.queue.front().is_some_and(is_old) {
                self.pop(None, outcomes);
            }
        }
    }

    fn degrade_health(&mut self, health: PeerHealth, outcomes: &mut PublishOutcomes) {
        if health > self.health {
            self.health = health;
            for queued in &mut self.queue {
                queued.release_publishers(health, outcomes);
            }
        }
    }

    /// Marks the node as suspect after an RPC from outside this queue timed out. The next tick probes the node.
    pub fn mark_suspect(&mut self, outcomes: &mut PublishOutcomes) {
        self.degrade_health(PeerHealth::Suspect, outcomes);
    }

    /// Stops all publishers from waiting for this node, and empties the queue. Called when the node leaves the cluster.
    pub fn close(&mut self, outcomes: &mut PublishOutcomes) {
        self.degrade_health(PeerHealth::Down, outcomes);
        *self = PeerMessageQueue::new(self.is_non_replica);
    }

    /// Degrades the node's health if the RPC in flight is overdue.
    pub fn tick(&mut self, outcomes: &mut PublishOutcomes) {
        self.has_misses &= !self.queue.is_empty();
        let Some((_, since, bytes)) = &self.rpc_in_flight else {
            return;
        };
        let transfer_ms = *bytes as u64 / LARGE_VALUE_BYTES_PER_MS;
        match (since.elapsed().as_millis() as u64).saturating_sub(transfer_ms) {
            late_ms if late_ms > PUBLISH_THROTTLE_MS => {
                self.degrade_health(PeerHealth::Down, outcomes)
            }
            late_ms if late_ms > PUBLISH_TIMEOUT_MS => {
                self.degrade_health(PeerHealth::Suspect, outcomes)
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Publishes one message whose publisher waits for the receiver count. Returns the immediate acknowledgements and
    /// drop count.
    fn publish(
        queue: &mut PeerMessageQueue,
        bytes: usize,
        script_log_index: u64,
    ) -> PublishOutcomes {
        let (mut messages, mut outcomes) = (PublishBatch::default(), PublishOutcomes::default());
        messages.add_internal(b"channel", &vec![0; bytes]);
        messages.sequences[0] = 1;
        let batch = SharedBatch::new(0, messages, script_log_index);
        queue.push(&batch, 0, &mut outcomes);
        batch.finish_enqueuing(&mut outcomes);
        outcomes
    }

    /// Starts the next RPC and ends it with `result`. Returns the RPC's kind, and the resulting acknowledgements and
    /// drop count.
    fn run_rpc(
        queue: &mut PeerMessageQueue,
        result: RpcOutcome<'_>,
    ) -> (PeerCall, PublishOutcomes) {
        let kind = PeerCall::from_request(&queue.start_rpc().unwrap()).unwrap();
        let mut outcomes = PublishOutcomes::default();
        assert_eq!(queue.start_rpc(), None, "only one call is in flight");
        queue.finish_rpc(result, &mut outcomes);
        (kind, outcomes)
    }

    const TWO_RECEIVERS: RpcOutcome<'_> = RpcOutcome::Response(Some(&[2, 0, 0, 0]));
    const HALF_QUEUE_BYTES: usize = BACKLOG_SHARE.bytes_max / 2;

    #[test]
    fn queue_drops_no_messages_for_a_responsive_or_suspect_node() {
        let (mut queue, mut outcomes) = (PeerMessageQueue::new(false), PublishOutcomes::default());
        assert!(publish(&mut queue, HALF_QUEUE_BYTES, 0).acks.is_empty());
        let ack = &run_rpc(&mut queue, TWO_RECEIVERS).1.acks[0].1;
        assert_eq!(
            (&ack.counts[..], ack.acked_peer_bytes > HALF_QUEUE_BYTES),
            (&[(1, 2)][..], true)
        );
        queue.mark_suspect(&mut outcomes);
        for _ in 0..3 {
            let outcomes = publish(&mut queue, HALF_QUEUE_BYTES, 0);
            let ack = &outcomes.acks[0].1;
            assert_eq!(
                (
                    outcomes.dropped_count,
                    ack.counts.len(),
                    ack.acked_peer_bytes
                ),
                (0, 1, 0)
            );
        }
        for _ in 0..3 {
            let (kind, outcomes) = run_rpc(&mut queue, TWO_RECEIVERS);
            assert!(
                kind == PeerCall::PubSubMessages
                    && outcomes.acks[0].1.acked_peer_bytes > HALF_QUEUE_BYTES
            );
        }
        assert!(queue.is_responsive() && queue.start_rpc().is_none());
    }

    #[test]
    fn dropped_messages_are_reported_to_the_peer_before_the_next_message() {
        let mut queue = PeerMessageQueue::new(false);
        publish(&mut queue, 1, 0);
        assert_eq!(
            run_rpc(&mut queue, RpcOutcome::NotSent).1.dropped_count,
            0,
            "an unsent batch is retried"
        );
        assert_eq!(
            run_rpc(&mut queue, RpcOutcome::NoResponse).1.dropped_count,
            1
        );
        assert_eq!(publish(&mut queue, HALF_QUEUE_BYTES, 0).dropped_count, 0);
        assert_eq!(publish(&mut queue, HALF_QUEUE_BYTES, 0).dropped_count, 1);
        assert_eq!(
            run_rpc(&mut queue, RpcOutcome::NoResponse).0,
            PeerCall::PubSubMessagesDropped
        );
        assert_eq!(
            run_rpc(&mut queue, TWO_RECEIVERS).0,
            PeerCall::PubSubMessagesDropped
        );
        assert!(
            queue
                .start_rpc()
                .is_some_and(|request| request[0] == PeerCall::PubSubMessages as u8)
        );
    }

    #[test]
    fn messages_are_owed_from_their_acknowledgement_to_their_delivery_or_report() {
        let mut queue = PeerMessageQueue::new(false);
        queue.expect_script_messages();
        publish(&mut queue, 1, 0);
        assert!(!queue.owes_messages(), "the publisher still waits");
        queue.mark_suspect(&mut PublishOutcomes::default());
        assert!(queue.owes_messages());
        run_rpc(&mut queue, RpcOutcome::NoResponse);
        assert!(queue.owes_messages(), "the gap is not reported yet");
        run_rpc(&mut queue, TWO_RECEIVERS);
        assert!(!queue.owes_messages());
        queue.set_is_non_replica(true);
        queue.expect_script_messages();
        assert!(queue.owes_messages());
        queue.on_last_message();
        assert!(!queue.owes_messages());
    }

    #[test]
    fn a_replica_is_asked_to_deliver_earlier_script_messages_before_the_next_message() {
        for (is_non_replica, expected) in [
            (
                false,
                &[
                    PeerCall::WaitForScriptMessages,
                    PeerCall::PubSubMessages,
                    PeerCall::PubSubMessages,
                ][..],
            ),
            (true, &[PeerCall::PubSubMessages, PeerCall::PubSubMessages]),
        ] {
            let (mut queue, mut kinds) = (PeerMessageQueue::new(is_non_replica), Vec::new());
            for _ in 0..2 {
                publish(&mut queue, 1, 7);
                while !queue.queue.is_empty() {
                    kinds.push(run_rpc(&mut queue, TWO_RECEIVERS).0);
                }
            }
            assert_eq!(kinds, expected);
        }
    }
}
