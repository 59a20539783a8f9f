//! The admission *gate*: holds a node's batches in its queue while its Raft group may not serve.
//!
//! A group that a split has just created rejects every command until it owns its slots. If the first commands of a
//! pipeline were logged before that point and the rest after it, they would run out of order. So they all wait here.

use futures::channel::oneshot;

use crate::base::error::Unavailable;
use crate::raft::group_of;

use super::entry;
use super::forward::{ForwardResponder, ForwardedBatch};
use super::sequencer::Sequencer;

/// When batches may leave the queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Gate {
    Open,
    /// The gate is open only while the node's Raft term belongs to the group with this id, whose slots the node has
    /// applied from the log.
    OpenIn(u16),
    Closed,
}

impl Sequencer {
    /// Logs an internal command ahead of the held batches, if this node leads in `term`. The receiver yields the
    /// outcome.
    pub fn bypass_gate(
        &self,
        command: Vec<u8>,
        term: u64,
    ) -> oneshot::Receiver<Result<(), Unavailable>> {
        let (sender, outcome) = oneshot::channel();
        self.submit_forwarded(ForwardedBatch {
            id: entry::LEADER_BATCH_ID,
            commands: command.into(),
            sync: true,
            term,
            responder: ForwardResponder::new(sender, 1),
        });
        outcome
    }
}

impl Gate {
    /// Whether batches stay in the queue while the node is in `term`.
    #[inline]
    pub(super) fn holds(self, term: u64) -> bool {
        match self {
            Gate::Open => false,
            Gate::OpenIn(group) => group != group_of(term),
            Gate::Closed => true,
        }
    }
}
