//! The sync state of one other member.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use bytes::{Buf, BufMut, Bytes};

use crate::base::address::NodeAddress;
use crate::base::clock;
use crate::base::limits::{
    EVENTUAL_CALL_BYTES_SOFT, EVENTUAL_HEARTBEAT_MS, EVENTUAL_SKEW_WARN_MS,
    EVENTUAL_WAITING_BYTES_MAX,
};
use crate::features::eventual::Stamp;

use super::clocks::Offset;

/// The sender's status, at the start of every request and response.
#[derive(Debug, Clone, Copy)]
pub struct SyncHeader {
    pub kind: u8,
    pub now_ms: u64,
    pub purged_up_to: Stamp,
    pub is_loading: bool,
    /// The sender is out of memory and can evict nothing.
    pub is_full: bool,
}

impl SyncHeader {
    pub fn put(self, out: &mut Vec<u8>) {
        out.put_u8(self.kind);
        out.put_u64_le(self.now_ms);
        out.put_u64_le(self.purged_up_to.0);
        out.put_u8(u8::from(self.is_loading) | u8::from(self.is_full) << 1);
    }

    /// Consumes a header from the front of `bytes`.
    pub fn read(bytes: &mut Bytes) -> Option<SyncHeader> {
        let (kind, now_ms) = (bytes.try_get_u8().ok()?, bytes.try_get_u64_le().ok()?);
        let purged_up_to = Stamp(bytes.try_get_u64_le().ok()?);
        let flags = bytes.try_get_u8().ok()?;
        (purged_up_to < Stamp::END).then_some(SyncHeader {
            kind,
            now_ms,
            purged_up_to,
            is_loading: flags & 1 != 0,
            is_full: flags & 2 != 0,
        })
    }
}

/// Another member. Times are in ms of the steady clock; 0 means never.
pub struct Peer {
    pub id: u64,
    pub address: NodeAddress,
    waiting: RefCell<VecDeque<Bytes>>,
    waiting_bytes: Cell<usize>,
    /// A task is sending the queued records.
    pub is_running: Cell<bool>,
    /// The peer may have missed records, and needs anti-entropy.
    pub has_gap: Cell<bool>,
    pub sent_ms: Cell<u64>,
    pub last_seen_ms: Cell<u64>,
    pub clock: Cell<Option<Offset>>,
    pub skew_logged: Cell<bool>,
    pub purged_up_to: Cell<Stamp>,
    /// The peer has not completed its initial sync.
    pub is_loading: Cell<bool>,
    pub is_full: Cell<bool>,
    /// The start time of the last completed comparison.
    pub compared_ms: Cell<u64>,
    pub tried_ms: Cell<u64>,
}

impl Peer {
    pub fn new(id: u64, address: NodeAddress) -> Peer {
        Peer {
            id,
            address,
            waiting: RefCell::default(),
            waiting_bytes: Cell::new(0),
            is_running: Cell::new(false),
            has_gap: Cell::new(true),
            sent_ms: Cell::new(0),
            last_seen_ms: Cell::new(0),
            clock: Cell::new(None),
            skew_logged: Cell::new(false),
            purged_up_to: Cell::default(),
            is_loading: Cell::new(true),
            is_full: Cell::new(false),
            compared_ms: Cell::new(0),
            tried_ms: Cell::new(0),
        }
    }

    /// Records the status in a header from this peer.
    pub fn observe(&self, header: &SyncHeader) {
        let now_ms = clock::monotonic_ms();
        self.last_seen_ms.set(now_ms);
        self.update_clock(header.now_ms as Offset - now_ms as Offset);
        self.purged_up_to.set(header.purged_up_to);
        self.is_loading.set(header.is_loading);
        self.is_full.set(header.is_full);
    }

    /// Whether the peer was seen within the last four heartbeat intervals.
    pub fn is_reachable(&self, now_ms: u64) -> bool {
        let last_seen_ms = self.last_seen_ms.get();
        last_seen_ms > 0 && now_ms.saturating_sub(last_seen_ms) < 4 * EVENTUAL_HEARTBEAT_MS
    }

    /// Network delay makes a clock look slow, so a slightly lower sample is smoothed in. Any other is adopted at once.
    fn update_clock(&self, sample: Offset) {
        let known = self.clock.get().unwrap_or(sample);
        let is_late = (0..EVENTUAL_SKEW_WARN_MS as Offset).contains(&(known - sample));
        self.clock.set(Some(match is_late {
            true => known - (known - sample) / 16,
            false => sample,
        }));
    }

    /// Queues records. If the queue is full, they are dropped and left to anti-entropy.
    pub fn enqueue(&self, records: Bytes) {
        let bytes = self.waiting_bytes.get() + records.len();
        if bytes > EVENTUAL_WAITING_BYTES_MAX && self.waiting_bytes.get() > 0 {
            return self.has_gap.set(true);
        }
        self.waiting_bytes.set(bytes);
        self.waiting.borrow_mut().push_back(records);
    }

    /// Dequeues the records for one request. Returns `None` if the queue is empty.
    pub fn next(&self, out: &mut Vec<u8>) -> Option<()> {
        let mut waiting = self.waiting.borrow_mut();
        let first = waiting.pop_front()?;
        out.extend_from_slice(&first);
        while let Some(records) = waiting.front()
            && out.len() + records.len() <= EVENTUAL_CALL_BYTES_SOFT
        {
            out.extend_from_slice(records);
            waiting.pop_front();
        }
        let left = waiting.iter().map(Bytes::len).sum();
        self.waiting_bytes.set(left);
        Some(())
    }

    /// Drops the queue after a failed request.
    pub fn drop_waiting(&self) {
        self.waiting.take();
        self.waiting_bytes.set(0);
        self.has_gap.set(true);
    }

    pub fn waiting_bytes(&self) -> usize {
        self.waiting_bytes.get()
    }
}
