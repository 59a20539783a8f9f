//! The admission *gate*: keeps a node's command batches queued while its Raft group is not allowed to serve requests.
//!
//! A group that has just been split off from another rejects every command until it owns its slots. If the first
//! commands of a pipeline were logged before that point and the rest after it, they would run out of order. So the gate
//! holds all of them back.

use futures::channel::oneshot;

use crate::base::error::Unavailable;
use crate::raft::group_of;

use super::entry;
use super::forwarded::{ForwardResponder, ForwardedBatch};
use super::sequencer::Sequencer;

/// When batches may leave the queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AdmissionGate {
    Open,
    /// The gate is open only while the node is in the group with this id, which is the group whose slot assignment the
    /// node has applied from the log. The node's current group is encoded in its Raft term.
    OpenInGroup(u16),
    Closed,
}

impl Sequencer {
    /// Logs an internal command ahead of the held batches, if this node is the leader in `term`. The receiver yields
    /// the outcome.
    pub fn bypass_gate(
        &self,
        command: Vec<u8>,
        term: u64,
    ) -> oneshot::Receiver<Result<(), Unavailable>> {
        let (sender, outcome) = oneshot::channel();
        self.submit_forwarded_batch(ForwardedBatch {
            id: entry::LEADER_BATCH_ID,
            commands: command.into(),
            sync: true,
            term,
            responder: ForwardResponder::new(sender, 1),
        });
        outcome
    }
}

impl AdmissionGate {
    /// Whether batches stay in the queue while the node is in `term`.
    #[inline]
    pub(super) fn holds_batches(self, term: u64) -> bool {
        match self {
            AdmissionGate::Open => false,
            AdmissionGate::OpenInGroup(group) => group != group_of(term),
            AdmissionGate::Closed => true,
        }
    }
}
