//! The state of blocked clients (`BLPOP`, `XREAD BLOCK`), called *waiters*. It exists only on the node to which each
//! client is connected.
//!
//! A blocking command runs like any other, on every replica. If it returns null, the shard that ran it on the client's
//! node registers a waiter, and is that waiter's *home* shard. Waiters are not in the Raft log. When a key gets a value
//! that can serve a waiter, the first waiter in the key's queue is woken: its command is proposed again, and this
//! *retry* either succeeds or keeps waiting.
//!
//! ```text
//! BLPOP a b 0   finds nothing -> joins the queues of a and b
//! LPUSH b x     changes b     -> wakes the first waiter on b, and holds its own reply
//! BLPOP a b 0   the retry pops x -> leaves both queues; both replies are sent
//! ```
//!
//! Invariants
//! - A waiter is queued at its command's log position, so it misses no push. If a key belongs to another shard, that
//!   shard (the *lender*) moves the key to the home shard for the command, and gets the update for its wait queue
//!   together with the returned key.
//! - A waiter's id is the log position of the command that blocked it. So queues are in arrival order, and a waiter
//!   whose retry finds nothing keeps its place in them.
//! - After each change of a key, as many waiters are woken as its value can serve.
//! - A blocked `XREADGROUP` is also woken when its consumer group is deleted. An `XREADGROUP` that claims idle pending
//!   entries also has a retry timer. A change of the stream moves that timer earlier if an entry may become idle before
//!   it fires.
//! - A waiter with a retry in flight stays registered until the retry is applied, even past its timeout, so that a
//!   popped element reaches its client. If the retry of a pop times out in doubt, the client keeps waiting, and that
//!   retry is undone (`command/pops.rs`).
//! - A command's reply is held back until the waiters that it woke are served or block again. A reference count, the
//!   *hold*, tracks these waiters. So a chain of `BLMOVE`s completes before the client that triggered it gets its
//!   reply. Waiters on other nodes do not delay replies.
//! - Without waiters, the cost per command is one extra branch.
//!
//! This module holds the state. The logic is in `shard/blocking.rs` (while commands run) and `shard/wakeup.rs` (between
//! commands). `node/request/blocking.rs` proposes the retries. For other groups' keys, see `node/groups/waits/`.

mod holds;
mod queues;
mod waited_keys;
mod waiters;

use std::sync::Arc;

use crate::command::Spec;

use super::delivery::{CommandId, WaiterId};

pub use holds::{HeldReply, Holds, OnRelease};
pub use queues::{WaitQueues, WakeAction};
pub use waited_keys::WaitedKeys;
pub use waiters::{
    DEMOTED_TO_REPLICA_ERROR, UnblockReason, Waiter, WaiterRetry, WaiterStage, Waiters,
};

/// A database and a key.
pub type Key = (u8, Vec<u8>);

/// A shard's state for blocked clients.
#[derive(Default)]
pub struct WaitState {
    pub queues: WaitQueues,
    /// The waiters whose home is this shard.
    pub waiters: Waiters,
    pub holds: Holds,
    /// Clients of other nodes may be blocked on any key.
    pub has_remote_waiters: bool,
    /// Messages from other shards that are not handled yet.
    pub inbox: Vec<WaitMessage>,
    /// Keys that could not be checked for waiters yet, because they were lent to another shard or a snapshot was being
    /// installed.
    pub unchecked_keys: Vec<Key>,
    /// The shards that lent keys to the current command, and whether each has waiters.
    pub lenders: Vec<(usize, bool)>,
    /// The current command's effect on the wait queues, to be sent to the `lenders` with their keys.
    pub update_for_lenders: Option<Arc<WaitUpdate>>,
}

/// Changed keys that may unblock a waiter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadyKeys {
    Key(u8, Vec<u8>),
    /// Any key of this database.
    Database(u8),
}

/// Identifies a hold by the shard that keeps its count and by the command whose reply it delays.
#[derive(Debug, Clone, Copy)]
pub struct HoldId {
    pub shard: usize,
    pub id: CommandId,
}

/// Describes a waiter that is to be added to, or removed from, the wait queues of its keys.
#[derive(Debug, Clone)]
pub struct WaitQueueEntry {
    pub waiter: WaiterId,
    /// The shard that manages the waiter.
    pub home: usize,
    pub spec: &'static Spec,
    pub keys: Arc<[Key]>,
    /// Selects one of each key's wait queues; see [`crate::command::BlockingSpec::queue_name`].
    pub queue_name: Arc<[u8]>,
    /// Set if the waiter is an `XREADGROUP` that claims pending stream entries that have been idle this long.
    pub min_idle_ms: Option<u64>,
    /// If true, the waiter is added to the queues as still blocked. If false, it is removed from them.
    pub is_queued: bool,
}

/// A command's effect on the wait queues. Also sent to the shards that lent it keys.
#[derive(Debug, Default)]
pub struct WaitUpdate {
    pub queue_entry: Option<WaitQueueEntry>,
    /// The keys that the command changed.
    pub ready_keys: Vec<ReadyKeys>,
    /// The hold to release once all waiters woken by this update are served.
    pub hold: Option<HoldId>,
}

/// A message between shards about blocked clients.
#[derive(Debug)]
pub enum WaitMessage {
    Update(Arc<WaitUpdate>),
    /// Removes a waiter from the queues.
    Dequeue(WaitQueueEntry),
    /// Wakes a waiter. Sent to its home shard.
    Wake(WaiterId, WakeAction, Option<HoldId>),
    /// Decrements this command's hold: the waiters that the sending shard woke on behalf of the command have been
    /// served.
    ReleaseHold(CommandId),
}

impl WaitState {
    /// Whether this shard or a lender has waiters.
    #[inline]
    pub fn may_have_waiters(&self) -> bool {
        self.has_waiters() || self.lenders.iter().any(|lender| lender.1)
    }

    /// Whether an `XREADGROUP` may be blocked on a key of the command that runs next.
    pub fn may_have_group_readers(&self) -> bool {
        self.queues.has_group_readers()
            || self.has_remote_waiters
            || self.lenders.iter().any(|lender| lender.1)
    }

    /// Whether a client may be blocked on a key of this shard.
    #[inline]
    pub fn has_waiters(&self) -> bool {
        !self.queues.is_empty() || self.has_remote_waiters
    }

    /// Records the shards that lent keys to the next command, and whether each has waiters.
    pub fn set_lenders(&mut self, lenders: Vec<(usize, bool)>) {
        self.lenders = lenders;
    }

    /// Takes the wait queue update for the lenders, after the command has run.
    pub fn take_update(&mut self) -> Option<Arc<WaitUpdate>> {
        self.lenders.clear();
        self.update_for_lenders.take()
    }

    /// Queues the wait queue update that arrived with keys returned by another shard. `handle_wait_messages` applies
    /// it.
    pub fn receive_update(&mut self, update: Option<Arc<WaitUpdate>>) {
        self.inbox.extend(update.map(WaitMessage::Update));
    }

    /// Queues a message from another shard.
    pub fn receive(&mut self, message: WaitMessage) {
        self.inbox.push(message);
    }
}
