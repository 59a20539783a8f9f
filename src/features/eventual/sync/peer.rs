//! The state that this node keeps about one peer in order to synchronize the eventually consistent databases with it.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use bytes::{BufMut, Bytes};

use crate::base::address::NodeAddress;
use crate::base::clock;
use crate::base::limits::{
    EVENTUAL_CLOCK_ERROR_MS, EVENTUAL_HEARTBEAT_MS, EVENTUAL_PEER_QUEUE_BYTES_MAX,
    EVENTUAL_RPC_BYTES_SOFT,
};
use crate::base::payload::Payload;
use crate::features::eventual::Stamp;

/// The sender's status, at the start of every request and response.
#[derive(Debug, Clone, Copy)]
pub struct SyncHeader {
    /// The request kind. In a response, 0 means success.
    pub kind: u8,
    /// The sender's wall clock, in Unix ms.
    pub now_ms: u64,
    /// The timestamp up to which the sender has purged tombstones.
    pub purge_watermark: Stamp,
    pub is_initial_sync_pending: bool,
    /// The sender is out of memory and can evict nothing.
    pub is_memory_full: bool,
    pub is_stopping: bool,
    /// The sender has a filter of deleted keys.
    pub has_filter: bool,
    /// Writes add tombstones faster than the sender can collect them.
    pub is_overrun: bool,
}

impl SyncHeader {
    pub fn encode(self, out: &mut Vec<u8>) {
        out.put_u8(self.kind);
        out.put_u64_le(self.now_ms);
        out.put_u64_le(self.purge_watermark.0);
        let flags = [
            self.is_initial_sync_pending,
            self.is_memory_full,
            self.is_stopping,
            self.has_filter,
            self.is_overrun,
        ];
        out.put_u8((0..).zip(flags).map(|(bit, on)| u8::from(on) << bit).sum());
    }

    /// Consumes a header from the front of `bytes`.
    pub fn decode(bytes: &mut Bytes) -> Option<SyncHeader> {
        let (kind, now_ms) = (bytes.read_u8()?, bytes.read_u64()?);
        let purge_watermark = Stamp(bytes.read_u64()?);
        let flags = bytes.read_u8()?;
        (purge_watermark < Stamp::INFINITY).then_some(SyncHeader {
            kind,
            now_ms,
            purge_watermark,
            is_initial_sync_pending: flags & 1 != 0,
            is_memory_full: flags & 2 != 0,
            is_stopping: flags & 4 != 0,
            has_filter: flags & 8 != 0,
            is_overrun: flags & 16 != 0,
        })
    }
}

/// Reads a timestamp that earlier releases do not send. Zero if it is missing or invalid.
pub fn read_optional_stamp(mut bytes: &[u8]) -> Stamp {
    let stamp = bytes.read_u64().map(Stamp);
    stamp
        .filter(|stamp| *stamp < Stamp::INFINITY)
        .unwrap_or_default()
}

fn is_recent(ms: u64, now_ms: u64) -> bool {
    ms > 0 && now_ms.saturating_sub(ms) < 4 * EVENTUAL_HEARTBEAT_MS
}

/// Up to when this node has the changes of some members. It bounds the tombstones that can be purged.
#[derive(Debug, Clone, Copy, Default)]
pub struct Horizon {
    /// When the last comparison started, on the monotonic clock.
    pub compared_ms: u64,
    pub compared_until: Stamp,
    pub received_until: Stamp,
}

impl Horizon {
    pub fn min(self, other: Horizon) -> Horizon {
        Horizon {
            compared_ms: self.compared_ms.min(other.compared_ms),
            compared_until: self.compared_until.min(other.compared_until),
            received_until: self.received_until.min(other.received_until),
        }
    }
}

/// Another member of the Raft group. Times are in ms on the monotonic clock; 0 means never.
pub struct Peer {
    pub id: u64,
    pub address: NodeAddress,
    send_queue: RefCell<VecDeque<Bytes>>,
    queued_bytes: Cell<usize>,
    /// A task is sending the queued records.
    pub is_sending: Cell<bool>,
    /// The peer may have missed records, and needs anti-entropy.
    pub may_have_missed_records: Cell<bool>,
    /// The anti-entropy for those records is running.
    pub is_being_repaired: Cell<bool>,
    /// Anti-entropy is due ahead of its interval, although no records were missed.
    pub is_comparison_due: Cell<bool>,
    /// The peer has received this node's changes up to this timestamp.
    pub delivered_until: Cell<Stamp>,
    /// This node has received the peer's changes up to this timestamp.
    pub received_until: Cell<Stamp>,
    /// Both nodes had all of each other's data up to this timestamp after their last comparison.
    pub compared_until: Cell<Stamp>,
    /// Another member has reported that the peer has all deletes up to this timestamp.
    pub reported_current_until: Cell<Stamp>,
    /// While the peer is unreachable: a timestamp after the last change that it can have received.
    pub outage_start: Cell<Option<Stamp>>,
    /// The peer has been unreachable, or has restarted, since the last comparison.
    pub was_away: Cell<bool>,
    /// The peer's horizon when it was seen to have lost its data, until `track_outages` takes it.
    pub horizon_before_restart: Cell<Option<Horizon>>,
    /// How often the peer was seen to have lost its data.
    pub restart_count: Cell<u64>,
    pub last_sent_ms: Cell<u64>,
    pub last_answered_ms: Cell<u64>,
    /// When the last request that has failed was sent.
    pub last_failed_ms: Cell<u64>,
    pub last_seen_ms: Cell<u64>,
    /// How far the peer's system clock was ahead of this node's time, when its last message arrived.
    pub clock_skew_ms: Cell<i64>,
    /// The timestamp up to which the peer has purged tombstones.
    pub purge_watermark: Cell<Stamp>,
    /// The peer has not yet fetched the existing data from another node.
    pub is_initial_sync_pending: Cell<bool>,
    pub is_memory_full: Cell<bool>,
    pub is_overrun: Cell<bool>,
    pub is_stopping: Cell<bool>,
    pub has_filter: Cell<bool>,
    /// The start time of the last completed anti-entropy comparison with the peer.
    pub last_comparison_start_ms: Cell<u64>,
    pub last_comparison_attempt_ms: Cell<u64>,
}

impl Peer {
    pub fn new(id: u64, address: NodeAddress) -> Peer {
        Peer {
            id,
            address,
            send_queue: RefCell::default(),
            queued_bytes: Cell::new(0),
            is_sending: Cell::new(false),
            may_have_missed_records: Cell::new(true),
            is_being_repaired: Cell::new(false),
            is_comparison_due: Cell::new(false),
            delivered_until: Cell::default(),
            received_until: Cell::default(),
            compared_until: Cell::default(),
            reported_current_until: Cell::default(),
            outage_start: Cell::default(),
            was_away: Cell::new(true),
            horizon_before_restart: Cell::default(),
            restart_count: Cell::new(0),
            last_sent_ms: Cell::new(0),
            last_answered_ms: Cell::new(0),
            last_failed_ms: Cell::new(0),
            last_seen_ms: Cell::new(0),
            clock_skew_ms: Cell::new(0),
            purge_watermark: Cell::default(),
            is_initial_sync_pending: Cell::new(true),
            is_memory_full: Cell::new(false),
            is_overrun: Cell::new(false),
            is_stopping: Cell::new(false),
            has_filter: Cell::new(false),
            last_comparison_start_ms: Cell::new(0),
            last_comparison_attempt_ms: Cell::new(0),
        }
    }

    /// Records the status in a header from this peer.
    pub fn record_status(&self, header: &SyncHeader) {
        self.last_seen_ms.set(clock::monotonic_ms());
        self.clock_skew_ms
            .set(header.now_ms.wrapping_sub(clock::now_ms()) as i64);
        self.purge_watermark.set(header.purge_watermark);
        let was_loading = (self.is_initial_sync_pending).replace(header.is_initial_sync_pending);
        if header.is_initial_sync_pending && !was_loading {
            self.restart_count.update(|count| count + 1);
            self.horizon_before_restart.set(Some(self.horizon()));
            self.was_away.set(true);
            self.may_have_missed_records.set(true);
        }
        self.is_memory_full.set(header.is_memory_full);
        self.is_overrun.set(header.is_overrun);
        self.is_stopping.set(header.is_stopping);
        self.has_filter.set(header.has_filter);
    }

    /// Records a comparison of all keys that has just ended.
    pub fn record_comparison(&self, elapsed_ms: u64) {
        self.was_away.set(false);
        let started_ms = clock::monotonic_ms().saturating_sub(elapsed_ms);
        self.last_comparison_start_ms
            .update(|ms| ms.max(started_ms));
        let until_ms = clock::now_ms().saturating_sub(elapsed_ms + EVENTUAL_CLOCK_ERROR_MS);
        let until = Stamp::from_unix_ms(until_ms);
        self.compared_until.update(|stamp| stamp.max(until));
        self.delivered_until.update(|stamp| stamp.max(until));
    }

    pub fn horizon(&self) -> Horizon {
        let compared_until = self.compared_until.get();
        self.horizon_before_restart.get().unwrap_or(Horizon {
            compared_ms: self.last_comparison_start_ms.get(),
            compared_until,
            // The later timestamp tells a member that has missed dropped tombstones from one that is current.
            received_until: self.received_until.get().max(compared_until.next()),
        })
    }

    /// Whether the peer has all data, apart from the records in its queue.
    pub fn is_complete(&self) -> bool {
        !self.may_have_missed_records.get()
            && !self.is_being_repaired.get()
            && !self.is_initial_sync_pending.get()
    }

    /// The timestamp up to which the peer has all deletes.
    pub fn current_until(&self) -> Stamp {
        let known = self.compared_until.get().max(self.purge_watermark.get());
        known.max(self.reported_current_until.get())
    }

    /// Whether the peer was seen lately.
    pub fn is_reachable(&self, now_ms: u64) -> bool {
        is_recent(self.last_seen_ms.get(), now_ms)
    }

    /// Whether it has answered a request of this node lately.
    pub fn is_answering(&self, now_ms: u64) -> bool {
        is_recent(self.last_answered_ms.get(), now_ms)
    }

    /// Queues encoded key records for sending. If the queue is full, they are dropped, and anti-entropy repairs the
    /// loss.
    pub fn enqueue(&self, records: Bytes) {
        let bytes = self.queued_bytes.get() + records.len();
        if bytes > EVENTUAL_PEER_QUEUE_BYTES_MAX && self.queued_bytes.get() > 0 {
            return self.may_have_missed_records.set(true);
        }
        self.queued_bytes.set(bytes);
        self.send_queue.borrow_mut().push_back(records);
    }

    /// Dequeues the records for one request. Returns `None` if the queue is empty.
    pub fn dequeue_batch(&self, out: &mut Vec<u8>) -> Option<()> {
        let mut queue = self.send_queue.borrow_mut();
        let first = queue.pop_front()?;
        out.extend_from_slice(&first);
        while let Some(records) = queue.front()
            && out.len() + records.len() <= EVENTUAL_RPC_BYTES_SOFT
        {
            out.extend_from_slice(records);
            queue.pop_front();
        }
        let left = queue.iter().map(Bytes::len).sum();
        self.queued_bytes.set(left);
        Some(())
    }

    /// Drops the queue after a failed request.
    pub fn clear_queue(&self) {
        self.last_failed_ms.set(self.last_sent_ms.get());
        self.send_queue.take();
        self.queued_bytes.set(0);
        self.may_have_missed_records.set(true);
    }

    pub fn queued_bytes(&self) -> usize {
        self.queued_bytes.get()
    }
}
