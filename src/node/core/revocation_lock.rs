//! One core's state of the revocation lock (`request/revocation.rs`). Times are on the monotonic clock.

use crate::base::limits::{REVOCATION_LOCK_MS, REVOCATION_OVERDUE_MS};
use crate::client::{LockToken, lock_token};

#[derive(Default)]
pub struct RevocationLock {
    /// The requests of this core's clients.
    pub requests: Vec<LockRequest>,
    request_count: u64,
    /// On the Raft core that grants the lock: its holder, and since when.
    holder: Option<(LockToken, u64)>,
}

pub struct LockRequest {
    pub client: u64,
    pub token: LockToken,
    pub step: LockStep,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockStep {
    Acquiring,
    /// Since the given time. The command has yet to be dispatched again.
    Acquired(u64),
    HoldingScripts,
    /// Like `Acquired`, with nothing left to prepare.
    Ready(u64),
    Dispatching,
    /// The command is complete once the client has all replies before this sequence number.
    Running(u32),
}

impl RevocationLock {
    /// A token for the connection with this `CLIENT ID`. It differs from that connection's previous one.
    pub fn new_token(&mut self, session_id: u64) -> LockToken {
        self.request_count += 1;
        lock_token(session_id, self.request_count)
    }

    /// The request for the command that `client` has at the head of its input.
    pub fn request_of(&mut self, client: u64) -> Option<&mut LockRequest> {
        let mut requests = self.requests.iter_mut();
        requests.find(|one| one.client == client && !matches!(one.step, LockStep::Running(_)))
    }

    pub fn set_step(&mut self, token: LockToken, step: LockStep) {
        let requests = self.requests.iter_mut();
        requests
            .filter(|one| one.token == token)
            .for_each(|one| one.step = step);
    }

    /// Whether the request may go on: it has the lock, or the holder is overdue.
    pub fn try_grant(&mut self, token: LockToken, now_ms: u64) -> bool {
        self.holder
            .take_if(|(_, since_ms)| now_ms >= *since_ms + REVOCATION_LOCK_MS);
        let (holder, since_ms) = *self.holder.get_or_insert((token, now_ms));
        holder == token || now_ms >= since_ms + REVOCATION_OVERDUE_MS
    }

    pub fn release(&mut self, token: LockToken) {
        self.holder.take_if(|(holder, _)| *holder == token);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lock_passes_on_when_its_holder_releases_it_or_stays_silent() {
        let mut lock = RevocationLock::default();
        let [first, second, third] = [7, 7, 8].map(|id| lock.new_token(id));
        assert!(lock.try_grant(first, 0));
        lock.release(third);
        assert!(!lock.try_grant(second, 1));
        lock.release(first);
        assert!(lock.try_grant(second, 2));
        assert!(!lock.try_grant(third, 1 + REVOCATION_OVERDUE_MS));
        for token in [first, third] {
            assert!(lock.try_grant(token, 2 + REVOCATION_OVERDUE_MS));
        }
        assert!(lock.try_grant(third, 2 + REVOCATION_LOCK_MS));
        assert!(!lock.try_grant(first, 2 + REVOCATION_LOCK_MS));
    }
}
