//! Timeouts of queued batches, and the errors that their clients get.

use crate::error::Unavailable;
use crate::limits::{
    BATCH_PATIENCE_MS, LARGE_BYTES_PER_MS, SCRIPT_ASK_LEADER_MS, SCRIPT_LOST_GRACE_MS_MAX,
    TROUBLE_PATIENCE_MS,
};
use crate::node::raft_status::Authority;

use super::queue::{Batch, Way};
use super::sequencer::{Outgoing, State, push_outcome};

/// A gap between two ticks that no ordinary turn causes, in ms.
const PREEMPTED_MS: u64 = 1000;

impl State {
    /// Nothing can be written here any more: what waits is refused, what was sent is uncertain.
    pub fn refuse_all(&mut self, why: &Unavailable) {
        while let Some(batch) = self.queue.pop() {
            let why = match batch.way {
                Way::Waiting | Way::Reads { .. } => why.clone(),
                _ => Unavailable::Uncertain,
            };
            push_outcome(&mut self.outgoing, Outgoing::Refuse(batch.local, why));
        }
    }

    /// Does not count the time since the last call toward timeouts if a long script ran here (`is_busy`) or on the
    /// leader, as long as there is a quorum. If the script has preempted this core, it does not count anyway.
    pub fn excuse_scripts(&mut self, is_busy: bool, now_ms: u64) {
        let passed_ms = now_ms - std::mem::replace(&mut self.ticked_ms, now_ms);
        let is_excused = match self.standing.authority {
            Authority::Follower { .. } => is_busy || now_ms < self.leader_busy_until_ms,
            Authority::Leader { has_quorum: true } => is_busy,
            _ => is_busy && passed_ms > PREEMPTED_MS,
        };
        for batch in self.queue.iter_mut().filter(|_| is_excused) {
            batch.excused_ms += passed_ms.min(now_ms.saturating_sub(batch.since_ms));
        }
    }

    /// The leader, if a request has waited so long that it is to be asked whether it runs a script.
    pub fn leader_to_ask(&mut self, now_ms: u64) -> Option<u64> {
        let Authority::Follower { leader } = self.standing.authority else {
            return None;
        };
        let oldest_ms = self.queue.iter_mut().next()?.since_ms;
        let is_due = now_ms >= oldest_ms.max(self.leader_asked_ms) + SCRIPT_ASK_LEADER_MS;
        is_due.then(|| self.leader_asked_ms = now_ms)?;
        Some(leader)
    }

    pub fn give_up(&mut self, now_ms: u64) {
        // Looked at, at least this often: times to try again may have come.
        self.fresh |= !self.queue.is_empty() || !self.foreign.is_empty();
        self.abandon_deposed_proxy(now_ms);
        if self.standing.authority == Authority::Alone && self.trouble.is_none() {
            return;
        }
        let here_ms = match &self.trouble {
            None => BATCH_PATIENCE_MS,
            Some(Unavailable::Poisoned(_)) => 0,
            Some(_) if self.has_proxy() => BATCH_PATIENCE_MS,
            Some(_) => TROUBLE_PATIENCE_MS,
        };
        // Without room the log does not tell how it ended.
        let sent_ms = match &self.trouble {
            Some(Unavailable::NoRoom(_)) => TROUBLE_PATIENCE_MS,
            _ => BATCH_PATIENCE_MS,
        };
        // What is large takes its time, and so does what stands behind it.
        let large_ms = match self.standing.authority {
            Authority::Lost | Authority::Down => 0,
            _ => self.queue.largest_bytes() as u64 / LARGE_BYTES_PER_MS,
        };
        let since_ms = self.large_ms;
        let is_due = |batch: &Batch| {
            let patience_ms = match batch.way {
                Way::Waiting | Way::Reads { .. } => here_ms,
                Way::Proxied { .. } => BATCH_PATIENCE_MS,
                _ => sent_ms,
            };
            // A lost batch may never be in the log, and blocks the queue: others' large writes must not
            // extend its timeout.
            let since_ms = match batch.way {
                Way::Lost { .. } => batch.since_ms + batch.excused_ms.min(SCRIPT_LOST_GRACE_MS_MAX),
                _ => (batch.since_ms + batch.excused_ms).max(since_ms),
            };
            since_ms + patience_ms + large_ms < now_ms
        };
        let no_leader = match self.are_votes_withheld {
            true => Unavailable::VotesWithheld,
            false => Unavailable::NoLeader,
        };
        let (outgoing, trouble) = (&mut self.outgoing, &self.trouble);
        self.queue.expire(is_due, |batch| {
            let has_done_nothing = batch.is_here() || batch.commands().is_empty();
            let why = match has_done_nothing {
                true => trouble.clone().unwrap_or_else(|| no_leader.clone()),
                false => Unavailable::Uncertain,
            };
            // Behind deliveries that take their time it would be late.
            outgoing.push_front(Outgoing::Refuse(batch.local, why));
        });
        self.forget_proxied();
        self.deliver_reads();
    }
}
