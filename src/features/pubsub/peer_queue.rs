//! The queue of pub/sub messages for one other node.
//!
//! | if the node | `PUBLISH` waits for its receiver count | publishers are throttled | messages |
//! |---|---|---|---|
//! | responds | yes | yes | all arrive |
//! | is silent for [`PUBLISH_TIMEOUT_MS`] | no | yes | all are queued |
//! | is silent for [`PUBLISH_THROTTLE_MS`] | no | no | queued up to [`PUBSUB_PEER_QUEUE_BYTES_MAX`] |
//! | cannot be connected to | no | no | queued up to the same limit, for at most [`PUBLISH_RETRY_MS`] |
//!
//! An RPC ("call") that may have been delivered is never retried. Dropped messages are recorded in a [`Gap`], which the
//! node gets before any further message.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::base::limits::{
    LARGE_VALUE_BYTES_PER_MS, PUBLISH_RETRY_MS, PUBLISH_THROTTLE_MS, PUBLISH_TIMEOUT_MS,
    PUBSUB_PEER_QUEUE_BYTES_MAX, PUBSUB_RPC_BYTES_SOFT,
};
use crate::raft::PeerCall;
use crate::rt::CoreInstant;

use super::gap::Gap;
use super::publish_batch::{PublishAck, PublishBatch};

/// One core's messages of one iteration, shared by the queues of all other nodes.
pub struct Batch {
    pub core: usize,
    published: PublishBatch,
    /// Log index of the last script that published on this node before this batch. The batch must not overtake that
    /// script's messages.
    script_index: u64,
    published_at: Instant,
    receiver_counts: RefCell<Vec<u64>>,
    /// The number of queues whose receiver counts the publishers still wait for.
    awaited_queues: Cell<usize>,
    /// The number of queues that still count the batch as in flight, which throttles its publishers.
    throttling_queues: Cell<usize>,
}

/// Acknowledgements for the publishing cores, and the number of dropped messages.
#[derive(Default)]
pub struct Outcomes {
    pub acks: Vec<(usize, PublishAck)>,
    pub dropped: u64,
}

struct QueuedBatch {
    batch: Rc<Batch>,
    /// The publishers still wait for this node's receiver counts.
    is_awaited: bool,
    /// This queue still counts the batch as in flight.
    throttles: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Health {
    Responsive,
    Suspect,
    Down,
}

enum Call {
    /// Reports dropped messages. With `None`, the call only probes whether the node responds.
    Gap(Option<Gap>),
    /// Waits until the node has delivered the messages of scripts up to this log index.
    AfterScript(u64),
    /// Sends this many batches from the front of the queue.
    Batches(usize),
}

pub enum CallOutcome<'a> {
    /// The payload of a success response, or `None` for any other response.
    Response(Option<&'a [u8]>),
    NotSent,
    /// The request may have arrived.
    NoResponse,
}

pub struct MessageQueue {
    lacks_log: bool,
    queue: VecDeque<QueuedBatch>,
    bytes: usize,
    gap: Option<Gap>,
    /// Log index of the last script that the node was asked to wait for.
    script_index: u64,
    /// The call in flight, its start time, and its size in bytes.
    call: Option<(Call, CoreInstant, usize)>,
    health: Health,
    /// The time of the first of the consecutive failed calls.
    failing_since: Option<Instant>,
}

impl Batch {
    /// Creates a batch, whose publishers get no acknowledgement before [`Batch::release`].
    pub fn new(core: usize, published: PublishBatch, script_index: u64) -> Rc<Batch> {
        Rc::new(Batch {
            core,
            receiver_counts: RefCell::new(vec![0; published.sequences.len()]),
            published,
            script_index,
            published_at: Instant::now(),
            awaited_queues: Cell::new(1),
            throttling_queues: Cell::new(1),
        })
    }

    /// Allows the batch to be acknowledged. Called once it has been pushed to all queues.
    pub fn release(self: Rc<Self>, outcomes: &mut Outcomes) {
        let mut queued = QueuedBatch {
            batch: self,
            is_awaited: true,
            throttles: true,
        };
        queued.release(Health::Down, outcomes);
    }

    fn size_bytes(&self) -> usize {
        self.published.commands.len()
    }
}

impl QueuedBatch {
    /// Stops waiting for this node's count if `health` is `Suspect` or worse, and stops throttling the publishers if it
    /// is `Down`. The last queue to do so acknowledges the batch.
    fn release(&mut self, health: Health, outcomes: &mut Outcomes) {
        let is_last = |holds: &mut bool, holders: &Cell<usize>| {
            std::mem::take(holds) && holders.replace(holders.get() - 1) == 1
        };
        let (batch, mut ack) = (&self.batch, PublishAck::default());
        if health >= Health::Suspect && is_last(&mut self.is_awaited, &batch.awaited_queues) {
            let counts = batch.receiver_counts.borrow();
            let sequences = batch.published.sequences.iter().copied();
            let counts = sequences.zip(counts.iter().copied());
            ack.counts = counts.filter(|(sequence, _)| *sequence > 0).collect();
        }
        if health >= Health::Down && is_last(&mut self.throttles, &batch.throttling_queues) {
            ack.peer_bytes = batch.size_bytes();
        }
        if !ack.counts.is_empty() || ack.peer_bytes > 0 {
            outcomes.acks.push((batch.core, ack));
        }
    }
}

impl MessageQueue {
    pub fn new(lacks_log: bool) -> MessageQueue {
        MessageQueue {
            lacks_log,
            queue: VecDeque::new(),
            bytes: 0,
            gap: None,
            script_index: 0,
            call: None,
            health: Health::Responsive,
            failing_since: None,
        }
    }

    /// Sets whether the node does not apply this node's log, because it is a witness or is in another Raft group. Such
    /// a node gets script messages from this queue instead.
    pub fn set_lacks_log(&mut self, lacks_log: bool) {
        self.lacks_log = lacks_log;
    }

    pub fn is_responsive(&self) -> bool {
        self.health == Health::Responsive
    }

    /// Whether the last call failed, in which case the retry waits for the next tick.
    pub fn is_failing(&self) -> bool {
        self.failing_since.is_some()
    }

    pub fn push(&mut self, batch: &Rc<Batch>, outcomes: &mut Outcomes) {
        let published = &batch.published;
        if published.is_for_nodes_without_log && !self.lacks_log {
            return;
        }
        if let Some(dropped) = &published.dropped {
            self.add_gap(Gap::clone(dropped));
        }
        if published.sequences.is_empty() {
            return;
        }
        let is_full = self.bytes + batch.size_bytes() > PUBSUB_PEER_QUEUE_BYTES_MAX;
        if is_full && self.health == Health::Down && !self.queue.is_empty() {
            return self.drop_batch(batch, outcomes);
        }
        let queued = QueuedBatch {
            batch: batch.clone(),
            is_awaited: self.health < Health::Suspect,
            throttles: self.health < Health::Down,
        };
        batch
            .awaited_queues
            .update(|count| count + usize::from(queued.is_awaited));
        batch
            .throttling_queues
            .update(|count| count + usize::from(queued.throttles));
        self.bytes += batch.size_bytes();
        self.queue.push_back(queued);
    }

    fn add_gap(&mut self, gap: Gap) {
        match &mut self.gap {
            Some(known) => known.merge(gap),
            None => self.gap = Some(gap),
        }
    }

    fn drop_batch(&mut self, batch: &Batch, outcomes: &mut Outcomes) {
        let gap = self.gap.get_or_insert_with(|| Gap::new(batch.published_at));
        gap.add_all(&batch.published, batch.published_at);
        outcomes.dropped += batch.published.sequences.len() as u64;
    }

    /// Removes the oldest batch. `counts` are the node's receiver counts, or `None` to drop the batch.
    fn pop(&mut self, counts: Option<&mut &[u8]>, outcomes: &mut Outcomes) {
        let Some(mut queued) = self.queue.pop_front() else {
            return;
        };
        self.bytes -= queued.batch.size_bytes();
        match counts {
            Some(counts) => {
                for receivers in queued.batch.receiver_counts.borrow_mut().iter_mut() {
                    *receivers += u64::from(counts.try_get_u32_le().unwrap_or(0));
                }
            }
            None => self.drop_batch(&queued.batch, outcomes),
        }
        queued.release(Health::Down, outcomes);
    }

    /// Starts the next call and returns its request, unless one is in flight or there is nothing to send.
    pub fn start_call(&mut self) -> Option<Bytes> {
        if self.call.is_some() {
            return None;
        }
        let (call, request) = match self.gap.take() {
            None if !self.queue.is_empty() => self.next_messages(),
            None if self.is_responsive() => return None,
            gap => {
                let mut request = vec![PeerCall::Gap as u8];
                let none = Gap::new(Instant::now());
                gap.as_ref().unwrap_or(&none).encode(&mut request);
                (Call::Gap(gap), request.into())
            }
        };
        self.call = Some((call, CoreInstant::now(), request.len()));
        Some(request)
    }

    fn next_messages(&self) -> (Call, Bytes) {
        let (mut count, mut bytes, mut script_index) = (0, 0, 0);
        for QueuedBatch { batch, .. } in &self.queue {
            if count > 0 && bytes + batch.size_bytes() > PUBSUB_RPC_BYTES_SOFT {
                break;
            }
            (count, bytes) = (count + 1, bytes + batch.size_bytes());
            script_index = batch.script_index;
        }
        if script_index > self.script_index && !self.lacks_log {
            let request = [
                &[PeerCall::AfterScript as u8][..],
                &script_index.to_le_bytes(),
            ]
            .concat();
            return (Call::AfterScript(script_index), request.into());
        }
        let mut request = BytesMut::with_capacity(1 + bytes);
        request.put_u8(PeerCall::Published as u8);
        for queued in self.queue.iter().take(count) {
            request.put_slice(&queued.batch.published.commands);
        }
        (Call::Batches(count), request.freeze())
    }

    pub fn end_call(&mut self, result: CallOutcome<'_>, outcomes: &mut Outcomes) {
        let Some((call, ..)) = self.call.take() else {
            return;
        };
        let has_responded = matches!(result, CallOutcome::Response(_));
        match (call, result) {
            // Even an error response completes an `AfterScript` or `Gap` call, since an older release rejects both as
            // unknown.
            (Call::AfterScript(index), CallOutcome::Response(_)) => self.script_index = index,
            (Call::Gap(Some(gap)), CallOutcome::NotSent | CallOutcome::NoResponse) => {
                self.add_gap(gap)
            }
            (Call::Batches(count), CallOutcome::Response(Some(mut counts))) => {
                (0..count).for_each(|_| self.pop(Some(&mut counts), outcomes));
            }
            (Call::Batches(count), CallOutcome::Response(None) | CallOutcome::NoResponse) => {
                (0..count).for_each(|_| self.pop(None, outcomes));
            }
            _ => {}
        }
        if has_responded {
            (self.health, self.failing_since) = (Health::Responsive, None);
            return;
        }
        self.degrade(Health::Down, outcomes);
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

    fn degrade(&mut self, health: Health, outcomes: &mut Outcomes) {
        if health > self.health {
            self.health = health;
            for queued in &mut self.queue {
                queued.release(health, outcomes);
            }
        }
    }

    /// Marks the node as suspect after an unrelated call timed out. The next tick probes it.
    pub fn mark_suspect(&mut self, outcomes: &mut Outcomes) {
        self.degrade(Health::Suspect, outcomes);
    }

    /// Releases all publishers and empties the queue, when the node leaves the cluster.
    pub fn close(&mut self, outcomes: &mut Outcomes) {
        self.degrade(Health::Down, outcomes);
        *self = MessageQueue::new(self.lacks_log);
    }

    /// Degrades the node's health if the call in flight is overdue.
    pub fn tick(&mut self, outcomes: &mut Outcomes) {
        let Some((_, since, bytes)) = &self.call else {
            return;
        };
        let transfer_ms = *bytes as u64 / LARGE_VALUE_BYTES_PER_MS;
        match (since.elapsed().as_millis() as u64).saturating_sub(transfer_ms) {
            late_ms if late_ms > PUBLISH_THROTTLE_MS => self.degrade(Health::Down, outcomes),
            late_ms if late_ms > PUBLISH_TIMEOUT_MS => self.degrade(Health::Suspect, outcomes),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Publishes one message whose publisher waits for the count. Returns the immediate outcomes.
    fn publish(queue: &mut MessageQueue, bytes: usize, script_index: u64) -> Outcomes {
        let (mut published, mut outcomes) = (PublishBatch::default(), Outcomes::default());
        published.add_internal(b"channel", &vec![0; bytes]);
        published.sequences[0] = 1;
        let batch = Batch::new(0, published, script_index);
        queue.push(&batch, &mut outcomes);
        batch.release(&mut outcomes);
        outcomes
    }

    /// Makes the next call and ends it with `result`. Returns its kind and outcomes.
    fn call(queue: &mut MessageQueue, result: CallOutcome<'_>) -> (PeerCall, Outcomes) {
        let kind = PeerCall::from_request(&queue.start_call().unwrap()).unwrap();
        let mut outcomes = Outcomes::default();
        assert_eq!(queue.start_call(), None, "only one call is in flight");
        queue.end_call(result, &mut outcomes);
        (kind, outcomes)
    }

    const TWO_RECEIVERS: CallOutcome<'_> = CallOutcome::Response(Some(&[2, 0, 0, 0]));
    const HALF_QUEUE_BYTES: usize = PUBSUB_PEER_QUEUE_BYTES_MAX / 2;

    #[test]
    fn nothing_is_dropped_for_a_responsive_or_suspect_node() {
        let (mut queue, mut outcomes) = (MessageQueue::new(false), Outcomes::default());
        assert!(publish(&mut queue, HALF_QUEUE_BYTES, 0).acks.is_empty());
        let ack = &call(&mut queue, TWO_RECEIVERS).1.acks[0].1;
        assert_eq!(
            (&ack.counts[..], ack.peer_bytes > HALF_QUEUE_BYTES),
            (&[(1, 2)][..], true)
        );
        queue.mark_suspect(&mut outcomes);
        for _ in 0..3 {
            let outcomes = publish(&mut queue, HALF_QUEUE_BYTES, 0);
            let ack = &outcomes.acks[0].1;
            assert_eq!(
                (outcomes.dropped, ack.counts.len(), ack.peer_bytes),
                (0, 1, 0)
            );
        }
        for _ in 0..3 {
            let (kind, outcomes) = call(&mut queue, TWO_RECEIVERS);
            assert!(
                kind == PeerCall::Published && outcomes.acks[0].1.peer_bytes > HALF_QUEUE_BYTES
            );
        }
        assert!(queue.is_responsive() && queue.start_call().is_none());
    }

    #[test]
    fn every_drop_is_announced_before_the_next_message() {
        let mut queue = MessageQueue::new(false);
        publish(&mut queue, 1, 0);
        assert_eq!(
            call(&mut queue, CallOutcome::NotSent).1.dropped,
            0,
            "an unsent batch is retried"
        );
        assert_eq!(call(&mut queue, CallOutcome::NoResponse).1.dropped, 1);
        assert_eq!(publish(&mut queue, HALF_QUEUE_BYTES, 0).dropped, 0);
        assert_eq!(publish(&mut queue, HALF_QUEUE_BYTES, 0).dropped, 1);
        assert_eq!(call(&mut queue, CallOutcome::NoResponse).0, PeerCall::Gap);
        assert_eq!(call(&mut queue, TWO_RECEIVERS).0, PeerCall::Gap);
        assert!(
            queue
                .start_call()
                .is_some_and(|request| request[0] == PeerCall::Published as u8)
        );
    }

    #[test]
    fn a_message_follows_the_script_that_published_before_it() {
        for (lacks_log, expected) in [
            (
                false,
                &[
                    PeerCall::AfterScript,
                    PeerCall::Published,
                    PeerCall::Published,
                ][..],
            ),
            (true, &[PeerCall::Published, PeerCall::Published]),
        ] {
            let (mut queue, mut kinds) = (MessageQueue::new(lacks_log), Vec::new());
            for _ in 0..2 {
                publish(&mut queue, 1, 7);
                while !queue.queue.is_empty() {
                    kinds.push(call(&mut queue, TWO_RECEIVERS).0);
                }
            }
            assert_eq!(kinds, expected);
        }
    }
}
