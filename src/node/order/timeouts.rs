//! Timeouts of the command batches that wait to be committed or read, and the errors that their clients get.
//!
//! A batch is *in doubt* if it was sent, and this node does not know whether it has reached the Raft log.

use crate::base::error::Unavailable;
use crate::base::limits::{
    BATCH_TIMEOUT_MS, DEGRADED_TIMEOUT_MS, LARGE_VALUE_BYTES_PER_MS, NO_QUORUM_MS_MIN,
    NO_QUORUM_TIMEOUT_MS, SCRIPT_IN_DOUBT_GRACE_MS_MAX, SCRIPT_POLL_LEADER_MS,
    SCRIPT_TIMEOUT_SUSPENSION_MS,
};
use crate::node::raft_status::RaftRole;

use super::output::Output;
use super::proxy::must_proxy;
use super::queue::{Batch, BatchQueue, BatchState};

/// A longer gap between two timeout checks means that a script has blocked this core.
const CORE_BLOCKED_GAP_MS: u64 = 1000;

/// The setting `no-quorum-timeout`, in milliseconds.
///
/// The part of it above the default is time without a quorum that counts towards no timeout. So a command that has
/// waited through an outage still has the usual time to complete, and other failures are reported as early as ever.
#[derive(Debug, Clone, Copy)]
pub struct NoQuorumTimeout(pub u64);

impl Default for NoQuorumTimeout {
    fn default() -> Self {
        NoQuorumTimeout(NO_QUORUM_TIMEOUT_MS)
    }
}

impl NoQuorumTimeout {
    /// The timeout without its extension.
    pub fn base_ms(self) -> u64 {
        self.0.min(NO_QUORUM_TIMEOUT_MS)
    }

    pub fn extension_ms_max(self) -> u64 {
        self.0 - self.base_ms()
    }

    /// By how much the timeouts of a command are extended that has waited `outage_ms` for a quorum.
    pub fn extension_ms(self, outage_ms: u64) -> u64 {
        outage_ms.min(self.extension_ms_max())
    }
}

/// The timeout of a batch that has not been sent, before any delay extends it.
fn unsent_timeout_ms(role: RaftRole, degraded: Option<&Unavailable>) -> u64 {
    match degraded {
        None | Some(Unavailable::Diverged) => BATCH_TIMEOUT_MS,
        Some(Unavailable::Poisoned(_)) => 0,
        Some(_) if must_proxy(role, degraded) => BATCH_TIMEOUT_MS,
        Some(_) => DEGRADED_TIMEOUT_MS,
    }
}

/// Tracks the delays that extend timeouts: long scripts, large entries and outages.
#[derive(Default)]
pub(super) struct Timeouts {
    pub no_quorum: NoQuorumTimeout,
    /// When timeouts were last checked.
    last_check_ms: u64,
    /// When a fragment of a large log entry was last applied. A large entry is replicated in several fragments.
    last_fragment_ms: u64,
    /// When the leader was last asked whether it is running a long script.
    leader_polled_ms: u64,
    /// Until this time, the leader is assumed to be running a long script.
    leader_busy_until_ms: u64,
    /// Until this time, the leader is assumed to lack a quorum, although it still reaches this node.
    leader_lacks_quorum_until_ms: u64,
    /// Why no leader serves, if more is known than that none does.
    outage_cause: Option<Unavailable>,
}

impl Timeouts {
    pub fn on_fragment(&mut self, now_ms: u64) {
        self.last_fragment_ms = now_ms;
    }

    pub fn on_leader_busy(&mut self, now_ms: u64) {
        self.leader_busy_until_ms = now_ms + SCRIPT_TIMEOUT_SUSPENSION_MS;
    }

    pub fn on_leader_without_quorum(&mut self, now_ms: u64) {
        self.leader_lacks_quorum_until_ms = now_ms + 2 * SCRIPT_POLL_LEADER_MS;
    }

    /// Records a sign of a quorum, such as a commit.
    #[inline]
    pub fn on_quorum(&mut self) {
        self.leader_lacks_quorum_until_ms = 0;
    }

    pub fn lacks_quorum(&self, role: RaftRole, now_ms: u64) -> bool {
        match role {
            RaftRole::Leaderless | RaftRole::Leader { has_quorum: false } => true,
            RaftRole::Follower { .. } => now_ms < self.leader_lacks_quorum_until_ms,
            RaftRole::Standalone | RaftRole::Leader { has_quorum: true } | RaftRole::Down => false,
        }
    }

    pub fn set_outage_cause(&mut self, cause: Option<Unavailable>) {
        self.outage_cause = cause;
    }

    /// Records what the batches have waited for since the last call. The time does not count towards the timeouts if a
    /// long script or scan ran on this node (`is_busy`) or on the leader. Without a quorum, it is exempt only if that has
    /// blocked this core.
    pub fn record_waits(
        &mut self,
        queue: &mut BatchQueue,
        role: RaftRole,
        is_busy: bool,
        now_ms: u64,
    ) {
        let elapsed_ms = now_ms - std::mem::replace(&mut self.last_check_ms, now_ms);
        let is_script_wait = match role {
            RaftRole::Follower { .. } => is_busy || now_ms < self.leader_busy_until_ms,
            RaftRole::Leader { has_quorum: true } => is_busy,
            _ => is_busy && elapsed_ms > CORE_BLOCKED_GAP_MS,
        };
        let lacks_quorum = self.lacks_quorum(role, now_ms);
        for batch in queue.iter_mut() {
            let waited_ms = elapsed_ms.min(now_ms.saturating_sub(batch.submitted_ms));
            if is_script_wait {
                batch.script_wait_ms += waited_ms;
            } else if lacks_quorum {
                // A core that was blocked has yet to read its peers' messages, so one check is not conclusive.
                batch.no_quorum_ms += waited_ms.min(NO_QUORUM_MS_MIN / 2);
                batch.outage_ms += waited_ms;
            }
        }
    }

    /// Returns the leader's id if the oldest batch has waited so long that this node should ask the leader whether it
    /// is running a long script, or lacks a quorum.
    pub fn leader_due_for_busy_check(
        &mut self,
        queue: &BatchQueue,
        role: RaftRole,
        now_ms: u64,
    ) -> Option<u64> {
        let RaftRole::Follower { leader } = role else {
            return None;
        };
        let oldest_ms = queue.front()?.submitted_ms;
        let is_due = now_ms >= oldest_ms.max(self.leader_polled_ms) + SCRIPT_POLL_LEADER_MS;
        is_due.then(|| self.leader_polled_ms = now_ms)?;
        Some(leader)
    }

    /// The error for a batch that has timed out without any effect.
    pub fn refusal(&self, degraded: Option<&Unavailable>) -> Unavailable {
        let reason = degraded.or(self.outage_cause.as_ref());
        reason.cloned().unwrap_or(Unavailable::NoLeader)
    }

    /// The timeout and the error of a request that waits for a leader outside the queue.
    pub fn terms_of_waiting(
        &self,
        role: RaftRole,
        degraded: Option<&Unavailable>,
        lacks_quorum: bool,
    ) -> (u64, Unavailable) {
        let degraded = degraded.filter(|reason| **reason != Unavailable::Witness);
        let timeout_ms = match unsent_timeout_ms(role, degraded) {
            0 => 0,
            ms if lacks_quorum => {
                ms.min(self.no_quorum.base_ms()) + self.no_quorum.extension_ms_max()
            }
            ms => ms + self.no_quorum.extension_ms_max(),
        };
        (timeout_ms, self.refusal(degraded))
    }

    /// Fails the batches that have timed out.
    pub fn expire(
        &self,
        queue: &mut BatchQueue,
        output: &mut Output,
        role: RaftRole,
        degraded: Option<&Unavailable>,
        now_ms: u64,
    ) {
        let unsent_timeout_ms = unsent_timeout_ms(role, degraded);
        // With a full disk, this node cannot learn a sent batch's outcome from its log, so time out early.
        let sent_timeout_ms = match degraded {
            Some(Unavailable::DiskFull(_)) => DEGRADED_TIMEOUT_MS,
            _ => BATCH_TIMEOUT_MS,
        };
        // A large batch needs extra time to be replicated, and so do those queued after it.
        let transfer_ms = match role {
            RaftRole::Leaderless | RaftRole::Down => 0,
            _ => queue.largest_oversized_batch_bytes() as u64 / LARGE_VALUE_BYTES_PER_MS,
        };
        let since_ms = self.last_fragment_ms;
        let is_due = |batch: &Batch| {
            let timeout_ms = match batch.state() {
                BatchState::Waiting | BatchState::ReadOnly { .. } => unsent_timeout_ms,
                BatchState::Proxied => BATCH_TIMEOUT_MS,
                _ => sent_timeout_ms,
            };
            let timeout_ms = match batch.no_quorum_ms >= NO_QUORUM_MS_MIN {
                true => timeout_ms.min(self.no_quorum.base_ms()),
                false => timeout_ms,
            };
            // A batch in doubt may never appear in the log, and it blocks the batches queued after it. So other nodes'
            // large writes must not extend its timeout.
            let since_ms = match batch.state() {
                BatchState::InDoubt { .. } => {
                    batch.submitted_ms + batch.script_wait_ms.min(SCRIPT_IN_DOUBT_GRACE_MS_MAX)
                }
                _ => (batch.submitted_ms + batch.script_wait_ms).max(since_ms),
            };
            let extension_ms = match degraded {
                // A quorum would not help.
                Some(Unavailable::Poisoned(_)) => 0,
                _ => self.no_quorum.extension_ms(batch.outage_ms),
            };
            since_ms + timeout_ms + extension_ms + transfer_ms < now_ms
        };
        queue.remove_failed(is_due, |batch| {
            let had_no_effect = batch.is_unsent() || batch.commands().is_empty();
            let reason = match had_no_effect {
                true => self.refusal(degraded),
                false => Unavailable::Uncertain,
            };
            output.push_failure_front(batch.origin, reason);
        });
    }
}
