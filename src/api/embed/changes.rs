//! The change feed (change data capture) for applications that embed a node.

use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::task::{Context, Poll, ready};

use futures::stream::{self, Stream};

use crate::base::sync::block_on;
use crate::features::changes::{ChangeSet, Consumer, Gone};
use crate::server::inprocess::Error;

use super::pending::Pending;

/// A feed of key changes in Raft log order, created by [`Node::changes`](super::Node::changes). Use it as a blocking
/// iterator, await [`Changes::next_set`], or turn it into a [stream](Changes::into_stream). The feed ends when the node
/// stops. It also ends, after a gap, when the node is quarantined because its data differs from the majority's, and
/// without a gap when the node is removed from its cluster. Continue on another node then.
///
/// Each item holds the changes made by the log entry at one index. A consumer that stores that index with its results
/// can resume after it, even after a restart or on another node: indexes are the same on all nodes.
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
/// // Resume after that index, later or on another node.
/// let mut rest = node.changes(set.index + 1)?;
/// node.execute(["DEL", "greeting"]).wait()?;
/// assert_eq!(rest.next().ok_or("the node has stopped")??.changes[0].event, "del");
/// # node.stop().wait()?;
/// # Ok(())
/// # }
/// ```
///
/// An error reports a gap: the changes are older than `change-feed-size` retains, or the node has installed a Raft
/// snapshot in place of those log entries. The error gives the index at which the feed resumes. Re-read the keys before
/// continuing.
///
/// In a cluster that is sharded over several Raft groups, each group has a separate feed, which only its nodes serve. A
/// change without a key and with the event `split:SLOT` means that the slots from `SLOT` on have moved to a new group,
/// whose id is `SLOT`. Nodes of the new group then emit `group:SLOT`. To follow the other group's feed, connect to one
/// of its nodes and read from the index of the `split:SLOT` change.
///
/// Writes acknowledged at durability `low` or `medium` may be lost if the machines of a quorum crash. The log then
/// reuses their indexes for other changes. In contrast, a forced recovery (an operator restarting the cluster from a
/// surviving node after the quorum is lost) is reported as [`Gone`] if the cluster version is 3 or later.
pub struct Changes {
    consumer: Consumer,
    buffered: VecDeque<Result<ChangeSet, Gone>>,
    /// See [`Changes::resume_index`]. `None` until a feed that starts now has its first response.
    position: Option<u64>,
}

impl Changes {
    pub(super) fn new(consumer: Consumer, from: u64) -> Changes {
        Changes {
            consumer,
            buffered: VecDeque::new(),
            position: (from > 0).then_some(from),
        }
    }

    /// Returns the next change set, or `None` once the feed has ended.
    ///
    /// # Errors
    /// Some changes are missing. The feed resumes after them.
    ///
    /// # Cancel safety
    /// Dropping the future loses no changes.
    pub async fn next_set(&mut self) -> Option<Result<ChangeSet, Gone>> {
        poll_fn(|context| self.poll_change_set(context)).await
    }

    /// The change sets as a `Stream`. To resume it later, continue after the index of its last item.
    pub fn into_stream(mut self) -> impl Stream<Item = Result<ChangeSet, Gone>> + Send + Unpin {
        stream::poll_fn(move |context| self.poll_change_set(context))
    }

    /// The index with which [`Node::changes`](super::Node::changes) continues where this feed is, on any node. It is
    /// known even before the first change.
    ///
    /// # Errors
    /// [`Error::Stopped`] if the node stopped before the feed had started.
    ///
    /// # Cancel safety
    /// Dropping the future loses no changes.
    pub fn resume_index(&mut self) -> Pending<'_, u64> {
        Pending::new(poll_fn(|context| {
            if self.position.is_none() {
                ready!(self.poll_refill(context));
            }
            Poll::Ready(self.position.ok_or_else(Error::stopped))
        }))
    }

    fn poll_change_set(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<ChangeSet, Gone>>> {
        loop {
            if let Some(item) = self.buffered.pop_front() {
                self.position = Some(
                    item.as_ref()
                        .map_or_else(|gap| gap.first, |set| set.index + 1),
                );
                return Poll::Ready(Some(item));
            }
            if ready!(self.poll_refill(context)).is_none() {
                return Poll::Ready(None);
            }
        }
    }

    /// Buffers the next batch. Returns `None` once the feed has ended.
    fn poll_refill(&mut self, context: &mut Context<'_>) -> Poll<Option<()>> {
        let Some(batch) = ready!(self.poll_batch(context)) else {
            return Poll::Ready(None);
        };
        let first = match &batch {
            Ok(sets) => (sets.first().map(|set| set.index))
                .or(self.consumer.last_index().map(|last| last + 1)),
            Err(gap) => Some(gap.first),
        };
        self.position = self.position.or(first);
        match batch {
            Ok(sets) => self.buffered.extend(sets.into_iter().map(Ok)),
            Err(gap) => self.buffered.push_back(Err(gap)),
        }
        Poll::Ready(Some(()))
    }

    /// Returns the next batch of change sets. The first batch may be empty.
    pub(crate) fn poll_batch(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Vec<ChangeSet>, Gone>>> {
        self.consumer.poll_next(context)
    }

    /// The index after which the next batch starts.
    pub(crate) fn last_batch_index(&self) -> Option<u64> {
        self.consumer.last_index()
    }
}

impl Iterator for Changes {
    type Item = Result<ChangeSet, Gone>;

    /// Blocks the thread until the next change set arrives, so do not call it from async code.
    fn next(&mut self) -> Option<Result<ChangeSet, Gone>> {
        block_on(self.next_set())
    }
}

impl fmt::Debug for Changes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Changes").finish_non_exhaustive()
    }
}
