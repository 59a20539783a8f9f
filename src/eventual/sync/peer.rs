//! The sync state of one other member.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use bytes::{Buf, BufMut, Bytes};

use crate::address::NodeAddress;
use crate::clock;
use crate::eventual::Stamp;
use crate::limits::{
    EVENTUAL_CALL_BYTES_SOFT, EVENTUAL_CLOCK_OFF_MS, EVENTUAL_SIGN_MS, EVENTUAL_WAITING_BYTES_MAX,
};

use super::clocks::Offset;

/// What a node says of itself each time.
#[derive(Debug, Clone, Copy)]
pub struct Head {
    pub kind: u8,
    pub now_ms: u64,
    pub forgotten: Stamp,
    pub is_loading: bool,
    /// It has no room, and nothing may go.
    pub is_full: bool,
}

impl Head {
    pub fn put(self, out: &mut Vec<u8>) {
        out.put_u8(self.kind);
        out.put_u64_le(self.now_ms);
        out.put_u64_le(self.forgotten.0);
        out.put_u8(u8::from(self.is_loading) | u8::from(self.is_full) << 1);
    }

    /// Takes one off the front.
    pub fn read(bytes: &mut Bytes) -> Option<Head> {
        let (kind, now_ms) = (bytes.try_get_u8().ok()?, bytes.try_get_u64_le().ok()?);
        let forgotten = Stamp(bytes.try_get_u64_le().ok()?);
        let flags = bytes.try_get_u8().ok()?;
        (forgotten < Stamp::END).then_some(Head {
            kind,
            now_ms,
            forgotten,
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
    pub heard_ms: Cell<u64>,
    pub clock: Cell<Option<Offset>>,
    pub is_told_off: Cell<bool>,
    pub forgotten: Cell<Stamp>,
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
            heard_ms: Cell::new(0),
            clock: Cell::new(None),
            is_told_off: Cell::new(false),
            forgotten: Cell::default(),
            is_loading: Cell::new(true),
            is_full: Cell::new(false),
            compared_ms: Cell::new(0),
            tried_ms: Cell::new(0),
        }
    }

    /// Takes note of what it says of itself.
    pub fn hear(&self, head: &Head) {
        let now_ms = clock::steady_ms();
        self.heard_ms.set(now_ms);
        self.hear_clock(head.now_ms as Offset - now_ms as Offset);
        self.forgotten.set(head.forgotten);
        self.is_loading.set(head.is_loading);
        self.is_full.set(head.is_full);
    }

    /// Whether it said something just now.
    pub fn is_heard(&self, now_ms: u64) -> bool {
        let heard_ms = self.heard_ms.get();
        heard_ms > 0 && now_ms.saturating_sub(heard_ms) < 4 * EVENTUAL_SIGN_MS
    }

    /// What took long on its way looks late: the latest is believed, and only slowly less.
    fn hear_clock(&self, heard: Offset) {
        let known = self.clock.get().unwrap_or(heard);
        let is_late = (0..EVENTUAL_CLOCK_OFF_MS as Offset).contains(&(known - heard));
        self.clock.set(Some(match is_late {
            true => known - (known - heard) / 16,
            false => heard,
        }));
    }

    /// Has records go with the next call. What there is no room for, it gets when the two compare.
    pub fn add(&self, records: Bytes) {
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
