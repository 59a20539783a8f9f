//! Keys that one shard lends another while a command runs over both.

use std::sync::Arc;

use crate::catalog::Catalog;
use crate::keyspace::{Keyspace, Lent};
use crate::resp::Reply;

use super::delivery::CommandId;
use super::pieces::Results;
use super::waiting::{WaitMessage, WaitUpdate};

/// Names a loan by the command that it is for.
pub type LoanId = CommandId;

/// A database and a key, to look up a lent one without a copy.
#[derive(Hash)]
pub(super) struct KeyRef<'k>(pub u8, pub &'k [u8]);

impl hashbrown::Equivalent<(u8, Vec<u8>)> for KeyRef<'_> {
    fn equivalent(&self, key: &(u8, Vec<u8>)) -> bool {
        self.0 == key.0 && self.1 == key.1
    }
}

/// What a participant lends.
pub enum Loan {
    /// Some keys.
    Keys(Vec<Lent>),
    /// Everything it has, for a command that may touch any key.
    Keyspace(Box<Keyspace>),
}

/// What shards tell each other.
pub enum ShardMessage {
    /// Participant to coordinator: what the command needs, and whether somebody waits for keys there.
    Lend {
        id: LoanId,
        from: usize,
        loan: Loan,
        has_waiters: bool,
    },
    /// Coordinator to participant: the loan, as the command left it, and what that means to those who
    /// wait. A whole keyspace may have been used up to the command `through`.
    Return {
        id: LoanId,
        through: LoanId,
        loan: Loan,
        update: Option<Arc<WaitUpdate>>,
    },
    /// Coordinator to participants, before everything comes home: the command has changed the catalog.
    CatalogChanged(Arc<Catalog>),
    /// Participant to coordinator: this shard's part of a command that ran on every shard, and whether it
    /// called somebody who waits.
    PartialReply {
        id: LoanId,
        reply: Reply<'static>,
        woke_waiters: bool,
    },
    /// Coordinator to participants: all have run; go on.
    Release { id: LoanId },
    /// To a batch's collector: the results of the sender's pieces.
    Results(Box<Results>),
    /// Of those who wait for keys.
    Waiting(WaitMessage),
}
