//! The state of a connection's blocking command. No further request is read until it has a reply.

use crate::shard::WaiterId;

/// Identifies a blocked client's wait: the shard that manages it, and its id there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WaitHandle {
    pub shard: usize,
    pub waiter: WaiterId,
    /// One of the awaited keys already exists, so the shard retries the command immediately.
    pub may_end_now: bool,
}

/// The state of a blocking command, with the sequence number of its reply.
#[derive(Debug, Clone, Copy, Default)]
enum Stage {
    /// No blocking command is pending.
    #[default]
    None,
    /// The first attempt is in flight.
    Submitted(u32),
    Blocked(u32, WaitHandle),
    /// The client is disconnecting, and the shard was asked to cancel the wait.
    Cancelling(u32),
}

/// One connection's blocking state.
#[derive(Debug, Default)]
pub struct BlockingState {
    stage: Stage,
    /// The hash of the last blocking request, and whether it actually blocked.
    last_request: (u64, bool),
}

impl BlockingState {
    /// Whether a blocking command awaits its reply.
    #[inline]
    pub fn is_in_flight(&self) -> bool {
        !matches!(self.stage, Stage::None)
    }

    /// Records a submitted blocking request, with its reply's sequence number and its hash.
    pub fn start(&mut self, seq: u32, hash: u64) {
        self.stage = Stage::Submitted(seq);
        self.last_request = (hash, false);
    }

    /// Whether the last blocking request had this hash and actually blocked.
    pub fn last_blocked_with_hash(&self, hash: u64) -> bool {
        self.last_request == (hash, true)
    }

    /// Marks the command as blocked, and returns its reply's sequence number.
    pub fn set_blocked(&mut self, wait: WaitHandle) -> Option<u32> {
        let Stage::Submitted(seq) = self.stage else {
            return None;
        };
        self.stage = Stage::Blocked(seq, wait);
        self.last_request.1 = !wait.may_end_now;
        Some(seq)
    }

    /// The current wait, if the command is blocked.
    pub fn wait(&self) -> Option<WaitHandle> {
        match self.stage {
            Stage::Blocked(_, wait) => Some(wait),
            _ => None,
        }
    }

    /// Starts cancelling the wait of a disconnecting client. Only the first call returns the handle. The caller then
    /// notifies the shard, which sends an empty reply unless a result is already in flight.
    pub fn cancel(&mut self) -> Option<WaitHandle> {
        let Stage::Blocked(seq, wait) = self.stage else {
            return None;
        };
        self.stage = Stage::Cancelling(seq);
        Some(wait)
    }

    /// Clears the state if `replied_seq` is the blocking command's reply.
    #[cold]
    pub fn on_reply(&mut self, replied_seq: u32) {
        if let Stage::Submitted(seq) | Stage::Blocked(seq, _) | Stage::Cancelling(seq) = self.stage
            && seq == replied_seq
        {
            self.stage = Stage::None;
        }
    }
}
