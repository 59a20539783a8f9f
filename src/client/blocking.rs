//! A connection's blocking command. No other is taken until it is answered.

use crate::shard::WaiterId;

/// A wait for a key, as the shard knows it that keeps the waiter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Wait {
    pub shard: usize,
    pub waiter: WaiterId,
    /// There may be what it waits for, and its command runs at once.
    pub may_end_now: bool,
}

/// How far such a command is, with its place among the connection's replies.
#[derive(Debug, Clone, Copy, Default)]
enum Stage {
    /// There is none.
    #[default]
    None,
    /// It is under way for the first time.
    Submitted(u32),
    Blocked(u32, Wait),
    /// It waits, and the shard was told that the client is leaving.
    Cancelling(u32),
}

/// The command of one connection.
#[derive(Debug, Default)]
pub struct Blocking {
    stage: Stage,
    /// Hash of the last request that might wait, and whether it did.
    last: (u64, bool),
}

impl Blocking {
    /// Whether one is not answered yet.
    #[inline]
    pub fn is_in_flight(&self) -> bool {
        !matches!(self.stage, Stage::None)
    }

    /// One with this hash is sent, with the place `seq` for its reply.
    pub fn start(&mut self, seq: u32, hash: u64) {
        self.stage = Stage::Submitted(seq);
        self.last = (hash, false);
    }

    /// Whether the last one was the same, and had to wait.
    pub fn has_waited_with(&self, hash: u64) -> bool {
        self.last == (hash, true)
    }

    /// It waits from now on. Answers the place of its reply.
    pub fn set_blocked(&mut self, wait: Wait) -> Option<u32> {
        let Stage::Submitted(seq) = self.stage else {
            return None;
        };
        self.stage = Stage::Blocked(seq, wait);
        self.last.1 = !wait.may_end_now;
        Some(seq)
    }

    /// What is waited for.
    pub fn wait(&self) -> Option<Wait> {
        match self.stage {
            Stage::Blocked(_, wait) => Some(wait),
            _ => None,
        }
    }

    /// What is waited for, once: the client is leaving, and the shard is to be told. It will answer with
    /// nothing, or with what was on its way.
    pub fn cancel(&mut self) -> Option<Wait> {
        let Stage::Blocked(seq, wait) = self.stage else {
            return None;
        };
        self.stage = Stage::Cancelling(seq);
        Some(wait)
    }

    /// The reply came for which place `replied_seq` was reserved.
    #[cold]
    pub fn on_reply(&mut self, replied_seq: u32) {
        if let Stage::Submitted(seq) | Stage::Blocked(seq, _) | Stage::Cancelling(seq) = self.stage
            && seq == replied_seq
        {
            self.stage = Stage::None;
        }
    }
}
