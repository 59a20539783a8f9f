//! The state of a connection's blocking command, such as `BLPOP`. No further request is read from the connection until
//! that command has a reply.

use crate::shard::WaiterId;

/// Identifies a blocked client's entry in the wait queues: the shard that holds the entry, and its id on that shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WaitHandle {
    /// `None` for a remote wait, which the Raft core holds.
    pub shard: Option<usize>,
    pub waiter: WaiterId,
    /// One of the awaited keys already exists, so the shard retries the command immediately.
    pub retries_immediately: bool,
}

/// The progress of a blocking command. Each `u32` is the sequence number of its reply in the client's reply queue.
#[derive(Debug, Clone, Copy, Default)]
enum BlockingPhase {
    /// No blocking command is pending.
    #[default]
    None,
    /// The command was submitted, and it is not known yet whether it finds data or blocks.
    Submitted(u32),
    /// The command found no data, and waits on a shard.
    Blocked(u32, WaitHandle),
    /// The client is disconnecting, and the shard was asked to cancel the wait.
    Cancelling(u32),
}

/// What a connection's writes in flight may add to keys that other clients are blocked on.
#[derive(Debug, Clone, Copy, Default)]
pub struct PushesInFlight {
    /// An upper bound on the elements that commands other than scripts add.
    pub elements: u32,
    pub has_script: bool,
}

impl PushesInFlight {
    #[inline]
    pub fn is_empty(self) -> bool {
        self.elements == 0 && !self.has_script
    }
}

/// One connection's blocking state.
#[derive(Debug, Default)]
pub struct BlockingState {
    phase: BlockingPhase,
    /// The hash of the last blocking request, and whether it actually blocked.
    last_request: (u64, bool),
    pub pushes: PushesInFlight,
}

impl BlockingState {
    /// Whether a blocking command awaits its reply.
    #[inline]
    pub fn is_in_flight(&self) -> bool {
        !matches!(self.phase, BlockingPhase::None)
    }

    /// Whether a blocking command is in flight that has not blocked yet.
    pub fn is_undecided(&self) -> bool {
        matches!(self.phase, BlockingPhase::Submitted(_))
    }

    /// Records a submitted blocking request, with its reply's sequence number and its hash.
    pub fn start(&mut self, seq: u32, hash: u64) {
        self.phase = BlockingPhase::Submitted(seq);
        self.last_request = (hash, false);
    }

    /// Whether the last blocking request had this hash and actually blocked.
    pub fn did_same_request_block(&self, hash: u64) -> bool {
        self.last_request == (hash, true)
    }

    /// Marks the command as blocked, and returns its reply's sequence number.
    pub fn set_blocked(&mut self, wait: WaitHandle) -> Option<u32> {
        let BlockingPhase::Submitted(seq) = self.phase else {
            return None;
        };
        self.phase = BlockingPhase::Blocked(seq, wait);
        self.last_request.1 = !wait.retries_immediately;
        Some(seq)
    }

    /// The client's entry in the wait queues, if the command is blocked.
    pub fn wait(&self) -> Option<WaitHandle> {
        match self.phase {
            BlockingPhase::Blocked(_, wait) => Some(wait),
            _ => None,
        }
    }

    /// Starts cancelling the wait of a disconnecting client. Only the first call returns the handle. The caller then
    /// notifies the shard, which sends an empty reply unless a result is already in flight.
    pub fn cancel(&mut self) -> Option<WaitHandle> {
        let BlockingPhase::Blocked(seq, wait) = self.phase else {
            return None;
        };
        self.phase = BlockingPhase::Cancelling(seq);
        Some(wait)
    }

    /// Whether the reply `seq` belongs to a blocking command that has not blocked yet.
    pub fn is_submitted(&self, seq: u32) -> bool {
        matches!(self.phase, BlockingPhase::Submitted(submitted) if submitted == seq)
    }

    /// Whether the reply `seq` belongs to a command that has blocked.
    pub fn is_blocked_on(&self, seq: u32) -> bool {
        matches!(self.phase, BlockingPhase::Blocked(blocked, _) if blocked == seq)
    }

    /// Whether the reply `seq` belongs to a command whose wait is being cancelled.
    pub fn is_cancelling(&self, seq: u32) -> bool {
        matches!(self.phase, BlockingPhase::Cancelling(cancelled) if cancelled == seq)
    }

    /// Clears the state if `replied_seq` is the sequence number of the blocking command's reply.
    #[cold]
    pub fn on_reply(&mut self, replied_seq: u32) {
        if let BlockingPhase::Submitted(seq)
        | BlockingPhase::Blocked(seq, _)
        | BlockingPhase::Cancelling(seq) = self.phase
            && seq == replied_seq
        {
            self.phase = BlockingPhase::None;
        }
    }
}
