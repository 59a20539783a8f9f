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
//! Here is what a shard knows of them. What it does: `shard/wait.rs` where commands run, `shard/call.rs` in
//! between. Not done here: proposing (`node/request/blocking.rs`).

mod holds;
mod lines;
mod waiters;

use std::sync::Arc;

use crate::command::Spec;

use super::delivery::{CommandId, WaiterId};

pub use holds::{Answer, Holds, Then};
pub use lines::{Lines, Wake};
pub use waiters::{Call, DEMOTED, Ending, Stage, Waiter, Waiters};

/// A database and a key.
pub type Key = (u8, Vec<u8>);

/// What a shard knows of those who wait.
#[derive(Default)]
pub struct Waiting {
    pub lines: Lines,
    /// Those whose home is here.
    pub waiters: Waiters,
    pub holds: Holds,
    /// What other shards told, until the next chance to act on it.
    pub news: Vec<News>,
    /// Keys to be looked at that were lent when it was time for that.
    pub unseen: Vec<Key>,
    /// Shards that lent their keys to the command that runs now, and whether somebody waits there.
    pub lenders: Vec<(usize, bool)>,
    /// What they are to be told.
    pub word: Option<Arc<Word>>,
}

/// What may serve somebody who waits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ready {
    Key(u8, Vec<u8>),
    /// Any key of it.
    Database(u8),
}

/// A command whose reply waits for those that it called: where it ran, and its place.
#[derive(Debug, Clone, Copy)]
pub struct Cause {
    pub shard: usize,
    pub id: CommandId,
}

/// A waiter's place in the lines of its keys.
#[derive(Debug, Clone)]
pub struct Place {
    pub waiter: WaiterId,
    pub home: usize,
    pub spec: &'static Spec,
    pub keys: Arc<[Key]>,
    /// Which line it is, see [`Waits::line`](crate::command::Waits::line).
    pub line: Arc<[u8]>,
    /// It claims pending entries that are idle for so long.
    pub min_idle_ms: Option<u64>,
    /// It stands there, and is not called; else it leaves.
    pub stands: bool,
}

/// What a command tells the shards whose keys it had on loan.
#[derive(Debug, Default)]
pub struct Word {
    pub place: Option<Place>,
    /// What it changed.
    pub ready: Vec<Ready>,
    /// Waits until all that are called for this have been answered.
    pub cause: Option<Cause>,
}

/// What shards tell each other of those who wait.
#[derive(Debug)]
pub enum News {
    Word(Arc<Word>),
    /// A waiter leaves the lines.
    Leaves(Place),
    /// To its home: a waiter is called.
    Call(WaiterId, Wake, Option<Cause>),
    /// All that the sender called for the command with this place have been answered.
    Calm(CommandId),
}

impl Waiting {
    /// Whether somebody may wait for what a command changes.
    #[inline]
    pub fn is_anybody(&self) -> bool {
        !self.lines.is_empty() || self.lenders.iter().any(|lender| lender.1)
    }

    /// Whether a consumer of a group may wait for a key of the command that runs next.
    pub fn may_have_group_readers(&self) -> bool {
        self.lines.has_group_readers() || self.lenders.iter().any(|lender| lender.1)
    }

    /// Whether somebody waits for a key of this shard.
    pub fn is_awaited(&self) -> bool {
        !self.lines.is_empty()
    }

    /// The command that runs next has keys of these shards on loan; somebody may wait there.
    pub fn borrow(&mut self, lenders: Vec<(usize, bool)>) {
        self.lenders = lenders;
    }

    /// What they are to be told behind it.
    pub fn take_word(&mut self) -> Option<Arc<Word>> {
        self.lenders.clear();
        self.word.take()
    }

    /// Keys are home, with this word. It counts from here on, see `take_news`.
    pub fn hear(&mut self, word: Option<Arc<Word>>) {
        self.news.extend(word.map(News::Word));
    }

    /// Takes what another shard told.
    pub fn take(&mut self, news: News) {
        self.news.push(news);
    }
}
