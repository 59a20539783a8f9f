//! The reply slots of direct reads, and of those among them that are repeated (`client/direct_reads.rs`).

use crate::client::script_attempt::RerunQueue;
use crate::shard::{Caller, CallerPath};

use super::{Client, ReplySlot};

impl Client {
    /// Like [`Client::reserve_remote_reply`], for a command that is sent directly to a shard.
    #[inline]
    pub fn reserve_direct_reply(&mut self) -> u32 {
        self.read_window.start();
        self.direct_reads.in_flight += 1;
        self.reserve_remote_reply()
    }

    /// Keeps the direct read that `encode` appends, so that it can be repeated. The client asks for that in `repetitions`.
    #[inline]
    pub fn keep_direct_read(
        &mut self,
        caller: Caller,
        repetitions: &RerunQueue,
        encode: impl FnOnce(&Client, &mut Vec<u8>),
    ) {
        self.direct_reads.keep(caller, self.oldest_seq, repetitions);
        let mut commands = std::mem::take(&mut self.direct_reads.commands);
        encode(self, &mut commands);
        self.direct_reads.commands = commands;
    }

    #[inline]
    pub(super) fn on_read_done(&mut self, caller: &Caller, reply_bytes: usize) {
        self.read_window.on_reply(reply_bytes);
        if !caller.is_ordered() {
            self.direct_reads.on_reply(caller.client);
        }
    }

    #[inline]
    pub(super) fn may_affect_repetition(&self, caller: &Caller) -> bool {
        caller.path == CallerPath::Late || self.direct_reads.is_overtaken()
    }

    /// Empties the slots of the reads behind a late one. If `caller`'s read is among those, ends it without a reply and
    /// returns true.
    pub(super) fn discard_if_repeated(&mut self, caller: &Caller) -> bool {
        if self.direct_reads.is_repeated(caller) {
            self.decrement_in_flight(false);
            self.on_read_done(caller, 0);
            return true;
        }
        if caller.path == CallerPath::Late {
            for seq in self.direct_reads.on_late_read(caller.seq) {
                let slot = &mut self.reply_slots[seq.wrapping_sub(self.oldest_seq) as usize];
                self.held_bytes -= match std::mem::replace(slot, ReplySlot::Pending) {
                    ReplySlot::Ready(bytes) => bytes.len(),
                    ReplySlot::Inline(length, _) => usize::from(length),
                    ReplySlot::ZeroCopy(value) => value.len(),
                    _ => 0,
                };
            }
        }
        false
    }

    /// Has `repeat` send each direct read again that may have overtaken an earlier one. It gets the read's caller, its
    /// command, and whether it needs a read index.
    pub fn repeat_direct_reads(&mut self, mut repeat: impl FnMut(Caller, &[u8], bool)) {
        self.direct_reads
            .take_repeated(|caller, command, is_leased| {
                self.ordered_in_flight += 1;
                self.read_window.start();
                repeat(caller, command, is_leased);
            });
        self.hold_requests_until_answered();
    }
}
