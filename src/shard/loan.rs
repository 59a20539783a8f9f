//! Messages between shards, and *loans*: data that a participant shard moves to the coordinator shard for the duration
//! of a cross-shard command.

use std::sync::Arc;

use crate::catalog::Catalog;
use crate::data::keyspace::{Keyspace, SlotLoan};
use crate::net::resp::Reply;

use super::delivery::CommandId;
use super::subrequests::SubrequestResults;
use super::waiting::{WaitMessage, WaitUpdate};

/// Identifies a loan by the command that needs it.
pub type LoanId = CommandId;

/// The data that a participant moves to the coordinator.
pub enum Loan {
    /// The participant's slots in which the command names a key.
    Slots(SlotLoan),
    /// The participant's entire keyspace, for a command that may touch any key.
    Keyspace(Box<Keyspace>),
}

/// One shard's reply to a command that every shard runs, and how long it took.
pub struct PartialReply {
    pub reply: Reply<'static>,
    pub elapsed_ns: u64,
}

/// A message between shards.
pub enum ShardMessage {
    /// Participant to coordinator: the keys that the command needs, and whether the participant has blocked clients.
    Lend {
        id: LoanId,
        from: usize,
        loan: Loan,
        has_waiters: bool,
    },
    /// Coordinator to participant: returns the loan, with an update for the queues of blocked clients. If the loan is
    /// an entire keyspace, the coordinator has run all commands up to `through` on it, and the participant skips them.
    Return {
        through: LoanId,
        loan: Loan,
        update: Option<Arc<WaitUpdate>>,
    },
    /// Coordinator to participants, before it returns their keyspaces: the command has changed the catalog (the
    /// replicated state other than keys).
    CatalogChanged(Arc<Catalog>),
    /// Participant to coordinator: its reply to a command that ran on every shard, and whether the command woke a
    /// blocked client there.
    PartialReply {
        id: LoanId,
        reply: PartialReply,
        woke_waiters: bool,
    },
    /// Coordinator to participants: all shards have run the command, so they may resume.
    Release { id: LoanId },
    /// To the shard that combines a batch's replies: the sender's results for the batch's multi-shard commands.
    SubrequestResults(Box<SubrequestResults>),
    /// A message about blocked clients.
    Waiting(WaitMessage),
}
