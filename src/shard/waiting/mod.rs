//! Clients that wait for keys (`BLPOP`, `XREAD BLOCK`), on the node that has their connections.
//!
//! A command that may wait runs like any other, on every replica. Where it answers null, the shard that
//! ran it for a client of its own node keeps a waiter: the shard is the waiter's home. Nothing of that is
//! in the log. When a key gets a value that may serve somebody, the first in its line is called: its
//! command is proposed again, and at its new place in the log it finds something or waits on.
//!
//! ```text
//! BLPOP a b 0   finds nothing -> stands in the lines of a and of b
//! LPUSH b x     changes b     -> calls the first in b's line, and keeps its own reply back
//! BLPOP a b 0   proposed for the waiter, pops x -> leaves both lines; both replies go out
//! ```
//!
//! Invariants
//! - A waiter stands in the lines from its command's own place in the log on: no push between "empty" and
//!   "I wait" is missed. A key of another shard is on loan meanwhile, and its way home carries the word.
//! - Waiters are named by the place of their first command. So a line is in the order of coming, and who
//!   was called in vain keeps its place.
//! - Behind each change of a key, as many of its line are called as its value may serve.
//! - A consumer of a group is also called when its group is gone. One that claims idle entries has a timer, which a
//!   change of the key brings forward where an entry may become idle earlier.
//! - A waiter whose command is under way stays until that has come back: its time may be over by then, but
//!   what was popped for it finds it.
//! - The reply of a command waits until those that it called are answered, or wait on. So a chain of
//!   `BLMOVE`s has moved on before whoever set it off hears of it. Waiters of other nodes are not waited for.
//! - Where nobody waits, a command costs one test more.
//!
//! Here is what a shard knows of them. What it does: `blocking.rs` where commands run, `wakeup.rs` in
//! between. Not done here: proposing (`node/request/blocking.rs`).

mod holds;
mod queues;
mod waiters;

use std::sync::Arc;

use crate::command::Spec;

use super::delivery::{CommandId, WaiterId};

pub use holds::{HeldReply, Holds, OnRelease};
pub use queues::{WaitQueues, Wake};
pub use waiters::{DEMOTED, UnblockReason, Waiter, WaiterRetry, WaiterStage, Waiters};

/// A database and a key.
pub type Key = (u8, Vec<u8>);

/// What a shard knows of those who wait.
#[derive(Default)]
pub struct WaitState {
    pub queues: WaitQueues,
    /// Those whose home is here.
    pub waiters: Waiters,
    pub holds: Holds,
    /// What other shards told, until the next chance to act on it.
    pub inbox: Vec<WaitMessage>,
    /// Keys to be looked at that were lent when it was time for that.
    pub unchecked: Vec<Key>,
    /// Shards that lent their keys to the command that runs now, and whether somebody waits there.
    pub lenders: Vec<(usize, bool)>,
    /// What they are to be told.
    pub update: Option<Arc<WaitUpdate>>,
}

/// What may serve somebody who waits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadyKeys {
    Key(u8, Vec<u8>),
    /// Any key of it.
    Database(u8),
}

/// A command whose reply waits for those that it called: where it ran, and its place.
#[derive(Debug, Clone, Copy)]
pub struct HoldId {
    pub shard: usize,
    pub id: CommandId,
}

/// A waiter's place in the lines of its keys.
#[derive(Debug, Clone)]
pub struct WaiterPosition {
    pub waiter: WaiterId,
    pub home: usize,
    pub spec: &'static Spec,
    pub keys: Arc<[Key]>,
    /// Which line it is, see [`Waits::queue`](crate::command::Waits::queue).
    pub queue_name: Arc<[u8]>,
    /// It claims pending entries that are idle for so long.
    pub min_idle_ms: Option<u64>,
    /// It stands there, and is not called; else it leaves.
    pub is_queued: bool,
}

/// What a command tells the shards whose keys it had on loan.
#[derive(Debug, Default)]
pub struct WaitUpdate {
    pub position: Option<WaiterPosition>,
    /// What it changed.
    pub ready: Vec<ReadyKeys>,
    /// Waits until all that are called for this have been answered.
    pub hold: Option<HoldId>,
}

/// What shards tell each other of those who wait.
#[derive(Debug)]
pub enum WaitMessage {
    Update(Arc<WaitUpdate>),
    /// A waiter leaves the lines.
    Dequeue(WaiterPosition),
    /// To its home: a waiter is called.
    Wake(WaiterId, Wake, Option<HoldId>),
    /// All that the sender called for the command with this place have been answered.
    ReleaseHold(CommandId),
}

impl WaitState {
    /// Whether somebody may wait for what a command changes.
    #[inline]
    pub fn may_have_waiters(&self) -> bool {
        !self.queues.is_empty() || self.lenders.iter().any(|lender| lender.1)
    }

    /// Whether a consumer of a group may wait for a key of the command that runs next.
    pub fn may_have_group_readers(&self) -> bool {
        self.queues.has_group_readers() || self.lenders.iter().any(|lender| lender.1)
    }

    /// Whether somebody waits for a key of this shard.
    pub fn has_waiters(&self) -> bool {
        !self.queues.is_empty()
    }

    /// The command that runs next has keys of these shards on loan; somebody may wait there.
    pub fn set_lenders(&mut self, lenders: Vec<(usize, bool)>) {
        self.lenders = lenders;
    }

    /// What they are to be told behind it.
    pub fn take_update(&mut self) -> Option<Arc<WaitUpdate>> {
        self.lenders.clear();
        self.update.take()
    }

    /// Keys are home, with this word. It counts from here on, see `handle_wait_messages`.
    pub fn receive_update(&mut self, update: Option<Arc<WaitUpdate>>) {
        self.inbox.extend(update.map(WaitMessage::Update));
    }

    /// Takes what another shard told.
    pub fn receive(&mut self, message: WaitMessage) {
        self.inbox.push(message);
    }
}
