//! Following what changes.

use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::task::{Context, Poll, ready};

use crate::changes::{ChangeSet, Consumer, Gone};
use crate::sync::block_on;

/// What happens to keys, in the order of the log: from [`Node::changes`](super::Node::changes). An iterator for
/// threads, and [`Changes::next_set`] for tasks. It ends with the node.
///
/// Each item is what one log index has changed. Who keeps that index with what he makes of the changes goes on
/// behind it, also after a restart, and through any node: the index is the same everywhere.
///
/// ```
/// use quorate::Node;
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let folder = tempfile::tempdir()?;
/// let node = Node::builder()
///     .dir(folder.path())
///     .setting("change-feed-size", "100mb")
///     .start()?;
/// node.ready().wait()?;
/// let mut changes = node.changes(0)?;
/// node.execute(["SET", "greeting", "hello"]).wait()?;
///
/// let set = changes.next().ok_or("the node has stopped")??;
/// assert_eq!(set.changes[0].key.as_deref(), Some(&b"greeting"[..]));
/// assert_eq!(set.changes[0].event, "set");
///
/// // Later, or elsewhere.
/// let mut rest = node.changes(set.index + 1)?;
/// node.execute(["DEL", "greeting"]).wait()?;
/// assert_eq!(rest.next().ok_or("the node has stopped")??.changes[0].event, "del");
/// # node.stop().wait()?;
/// # Ok(())
/// # }
/// ```
///
/// An error is a gap: what is missing is not kept any more, since it is longer ago than `change-feed-size` holds, or
/// the node has taken over another one's data since. It says where the next item comes from; before that, look at
/// the keys anew.
///
/// In a partitioned cluster each group has a feed of its own, which only its nodes serve. A change without a key and
/// with the event `split:SLOT` says that the slots from `SLOT` on have left for the group `SLOT`. A node that went with
/// them follows it with `group:SLOT`. To read the other side, ask one of its nodes for the index of the split.
///
/// What was acknowledged at `low` or `medium` may be lost with the machines of a quorum. Then the log goes on with
/// other changes at the same indexes. A forced recovery, in contrast, is reported as [`Gone`] from cluster version 3 on.
pub struct Changes {
    consumer: Consumer,
    sets: VecDeque<ChangeSet>,
}

impl Changes {
    pub(super) fn new(consumer: Consumer) -> Changes {
        Changes {
            consumer,
            sets: VecDeque::new(),
        }
    }

    /// What comes next; `None` when the node has ended.
    ///
    /// # Errors
    /// Some changes are missing. It goes on behind them.
    ///
    /// # Cancel safety
    /// Nothing is lost when this is dropped.
    pub async fn next_set(&mut self) -> Option<Result<ChangeSet, Gone>> {
        poll_fn(|context| self.poll_set(context)).await
    }

    fn poll_set(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<ChangeSet, Gone>>> {
        loop {
            if let Some(set) = self.sets.pop_front() {
                return Poll::Ready(Some(Ok(set)));
            }
            match ready!(self.poll_batch(context)) {
                None => return Poll::Ready(None),
                Some(Ok(sets)) => self.sets = sets.into(),
                Some(Err(gap)) => return Poll::Ready(Some(Err(gap))),
            }
        }
    }

    /// What comes next, as much as there is at a time: at the first time also nothing.
    pub(crate) fn poll_batch(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Vec<ChangeSet>, Gone>>> {
        self.consumer.poll_next(context)
    }
}

impl Iterator for Changes {
    type Item = Result<ChangeSet, Gone>;

    /// Not for threads that run an executor.
    fn next(&mut self) -> Option<Result<ChangeSet, Gone>> {
        block_on(self.next_set())
    }
}

impl fmt::Debug for Changes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Changes").finish_non_exhaustive()
    }
}
