//! A core's verdicts on its pops, until the log has them as `__confirm` or `__return`.

use foldhash::HashMap;

use crate::base::clock;
use crate::base::limits::{POP_CONFIRMATION_BYTES, POP_RECORD_OVERHEAD_BYTES};
use crate::client::AnsweredPop;
use crate::command::pops::{CONFIRM_ID, RETURN_ID, encode_settlement};
use crate::node::order::submission::internal_caller;
use crate::shard::{Caller, POP_TRACKER_CLIENT};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Confirm,
    Return,
}

/// A pop, and the slot of a key from which it may have taken elements.
#[derive(Debug, Clone, Copy)]
pub(super) struct PopRef {
    pub id: u64,
    pub slot: u16,
}

/// A `__confirm` or `__return` for the Raft group that serves `slot`.
pub struct SettlementWrite {
    pub caller: Caller,
    pub slot: u16,
    pub command: Vec<u8>,
}

#[derive(Default)]
pub struct Settlements {
    delivered: Vec<PopRef>,
    /// About how much memory the pops in `delivered` hold on each replica.
    delivered_bytes: usize,
    /// When the first pop in `delivered` was added, on the monotonic clock.
    delivered_since_ms: u64,
    undelivered: Vec<PopRef>,
    /// The writes in flight, by sequence number.
    writes: HashMap<u32, (Verdict, Vec<PopRef>)>,
    last_write_seq: u32,
    failed: Vec<(Verdict, Vec<PopRef>)>,
}

impl Settlements {
    #[inline]
    pub fn settle(
        &mut self,
        AnsweredPop {
            id,
            slot,
            reply_bytes,
        }: AnsweredPop,
        verdict: Verdict,
    ) {
        match verdict {
            Verdict::Confirm => self.add_delivered(PopRef { id, slot }, reply_bytes),
            Verdict::Return => self.add_undelivered(PopRef { id, slot }),
        }
    }

    #[inline]
    pub(super) fn add_delivered(&mut self, pop: PopRef, reply_bytes: usize) {
        if self.delivered.is_empty() {
            self.delivered_since_ms = clock::monotonic_ms();
        }
        self.delivered.push(pop);
        self.delivered_bytes += reply_bytes + POP_RECORD_OVERHEAD_BYTES;
    }

    pub(super) fn add_undelivered(&mut self, pop: PopRef) {
        #[cfg(feature = "sim")]
        if crate::rt::sim::has_bug(crate::rt::sim::Bug::KeepAbandonedPops) {
            return;
        }
        self.undelivered.push(pop);
    }

    #[inline]
    pub fn has_pending(&self, verdict: Verdict) -> bool {
        match verdict {
            Verdict::Confirm => !self.delivered.is_empty(),
            Verdict::Return => !self.undelivered.is_empty(),
        }
    }

    pub fn oldest_delivered_ms(&self) -> Option<u64> {
        self.has_pending(Verdict::Confirm)
            .then_some(self.delivered_since_ms)
    }

    /// Whether the log has every verdict.
    pub(super) fn is_empty(&self) -> bool {
        self.delivered.is_empty()
            && self.undelivered.is_empty()
            && self.writes.is_empty()
            && self.failed.is_empty()
    }

    /// Whether the replicas keep so much for delivered pops that their confirmation must not wait.
    #[inline]
    pub fn is_confirmation_urgent(&self) -> bool {
        self.delivered_bytes >= POP_CONFIRMATION_BYTES
    }

    /// Takes the pending verdicts of one kind, as writes for `core` to submit: one for each value of `group_of` a slot.
    pub fn take_writes(
        &mut self,
        verdict: Verdict,
        core: usize,
        group_of: impl Fn(u16) -> Option<u16>,
    ) -> Vec<SettlementWrite> {
        let mut pops = match verdict {
            Verdict::Confirm => {
                self.delivered_bytes = 0;
                std::mem::take(&mut self.delivered)
            }
            Verdict::Return => std::mem::take(&mut self.undelivered),
        };
        pops.sort_by_key(|pop| (group_of(pop.slot), pop.id));
        let groups = pops.chunk_by(|one, next| group_of(one.slot) == group_of(next.slot));
        groups
            .map(|pops| self.start_write(verdict, core, pops))
            .collect()
    }

    /// Makes the verdicts of the failed writes pending again.
    pub fn retry_failed(&mut self) {
        for (verdict, pops) in std::mem::take(&mut self.failed) {
            match verdict {
                Verdict::Confirm => self.delivered.extend(pops),
                Verdict::Return => self.undelivered.extend(pops),
            }
        }
    }

    /// Returns the pops that the write has returned.
    pub(super) fn on_write_done(&mut self, seq: u32, reply: &[u8]) -> Vec<PopRef> {
        match self.writes.remove(&seq) {
            Some(write) if !reply.starts_with(b"+") => self.failed.push(write),
            Some((Verdict::Return, pops)) => return pops,
            Some((Verdict::Confirm, _)) | None => {}
        }
        Vec::new()
    }

    fn start_write(&mut self, verdict: Verdict, core: usize, pops: &[PopRef]) -> SettlementWrite {
        let (first, last) = pops.iter().fold((u16::MAX, 0), |(first, last), pop| {
            (first.min(pop.slot), last.max(pop.slot))
        });
        let command_id = match verdict {
            Verdict::Confirm => CONFIRM_ID,
            Verdict::Return => RETURN_ID,
        };
        self.last_write_seq = self.last_write_seq.wrapping_add(1);
        self.writes
            .insert(self.last_write_seq, (verdict, pops.to_vec()));
        SettlementWrite {
            caller: Caller {
                client: POP_TRACKER_CLIENT,
                seq: self.last_write_seq,
                ..internal_caller(core)
            },
            slot: first,
            command: encode_settlement(command_id, first..=last, pops.iter().map(|pop| pop.id)),
        }
    }
}
