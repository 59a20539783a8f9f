//! The sync state of one other member.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use bytes::{Buf, BufMut, Bytes};

use crate::address::NodeAddress;
use crate::clock;
use crate::eventual::Stamp;
use crate::limits::{
    EVENTUAL_CALL_BYTES_SOFT, EVENTUAL_HEARTBEAT_MS, EVENTUAL_SKEW_WARN_MS,
    EVENTUAL_WAITING_BYTES_MAX,
};

use super::clocks::Offset;

/// What a node says of itself each time.
#[derive(Debug, Clone, Copy)]
pub struct SyncHeader {
    pub kind: u8,
    pub now_ms: u64,
    pub purged_up_to: Stamp,
    pub is_loading: bool,
    /// It has no room, and nothing may go.
    pub is_full: bool,
}

impl SyncHeader {
    pub fn put(self, out: &mut Vec<u8>) {
        out.put_u8(self.kind);
        out.put_u64_le(self.now_ms);
        out.put_u64_le(self.purged_up_to.0);
        out.put_u8(u8::from(self.is_loading) | u8::from(self.is_full) << 1);
    }

    /// Takes one off the front.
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

/// Times are of the steady clock, in ms; 0: never.
pub struct Peer {
    pub id: u64,
    pub address: NodeAddress,
    waiting: RefCell<VecDeque<Bytes>>,
    waiting_bytes: Cell<usize>,
    /// A task sends it what waits.
    pub is_running: Cell<bool>,
    /// It may lack something that was not sent.
    pub has_gap: Cell<bool>,
    pub sent_ms: Cell<u64>,
    pub last_seen_ms: Cell<u64>,
    pub clock: Cell<Option<Offset>>,
    pub skew_logged: Cell<bool>,
    pub purged_up_to: Cell<Stamp>,
    /// It does not have the data yet.
    pub is_loading: Cell<bool>,
    pub is_full: Cell<bool>,
    /// When the last comparison with it began that came to its end.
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

    /// Takes note of what it says of itself.
    pub fn observe(&self, header: &SyncHeader) {
        let now_ms = clock::monotonic_ms();
        self.last_seen_ms.set(now_ms);
        self.update_clock(header.now_ms as Offset - now_ms as Offset);
        self.purged_up_to.set(header.purged_up_to);
        self.is_loading.set(header.is_loading);
        self.is_full.set(header.is_full);
    }

    /// Whether it said something just now.
    pub fn is_reachable(&self, now_ms: u64) -> bool {
        let last_seen_ms = self.last_seen_ms.get();
        last_seen_ms > 0 && now_ms.saturating_sub(last_seen_ms) < 4 * EVENTUAL_HEARTBEAT_MS
    }

    /// What took long on its way looks late: the latest is believed, and only slowly less.
    fn update_clock(&self, sample: Offset) {
        let known = self.clock.get().unwrap_or(sample);
        let is_late = (0..EVENTUAL_SKEW_WARN_MS as Offset).contains(&(known - sample));
        self.clock.set(Some(match is_late {
            true => known - (known - sample) / 16,
            false => sample,
        }));
    }

    /// Has records go with the next call. What there is no room for, it gets when the two compare.
    pub fn enqueue(&self, records: Bytes) {
        let bytes = self.waiting_bytes.get() + records.len();
        if bytes > EVENTUAL_WAITING_BYTES_MAX && self.waiting_bytes.get() > 0 {
            return self.has_gap.set(true);
        }
        self.waiting_bytes.set(bytes);
        self.waiting.borrow_mut().push_back(records);
    }

    /// Takes what goes with the next call. `None` where nothing waits.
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

    /// It does not answer: what waits for it is dropped.
    pub fn drop_waiting(&self) {
        self.waiting.take();
        self.waiting_bytes.set(0);
        self.has_gap.set(true);
    }

    pub fn waiting_bytes(&self) -> usize {
        self.waiting_bytes.get()
    }
}
