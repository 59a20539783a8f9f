//! What dropping a call does to the transaction of its session.
//!
//! A transaction is the calls from `MULTI` to `EXEC`, and they share one [`Transaction`]. Dropping any of them before
//! its result cancels the transaction: the core discards what it has queued, and refuses the other calls.
//!
//! Invariants
//! - A transaction runs whole or not at all.
//! - No call of a cancelled transaction runs on its own, and no later call is silently queued in it. The node cannot
//!   know whether the application means a call as the next of the transaction, so it refuses calls until one of them
//!   ends the transaction or starts another.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::request::{Request, SessionEffect};

/// The state that the calls of one transaction share.
#[derive(Default)]
pub(crate) struct Transaction {
    is_cancelled: AtomicBool,
    /// The node has refused its `MULTI`, so the calls after it run one by one, as on a connection.
    is_refused: AtomicBool,
}

impl Transaction {
    pub fn cancel(&self) {
        if !self.is_refused.load(Ordering::Acquire) {
            self.is_cancelled.store(true, Ordering::Release);
        }
    }

    pub fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(Ordering::Acquire)
    }

    pub fn mark_refused(&self) {
        self.is_refused.store(true, Ordering::Release);
    }
}

/// A session's transaction whose `MULTI` has been sent, and whose end has not.
#[derive(Default)]
pub(crate) struct OpenTransaction(Option<Arc<Transaction>>);

impl OpenTransaction {
    /// Called when a call of the session is dropped before it was sent, and so may be missing from the transaction.
    pub fn cancel(&self) {
        self.0.iter().for_each(|open| open.cancel());
    }

    /// Returns the transaction to which the session's next request belongs.
    pub fn assign(&mut self, request: &mut Request) -> Option<Arc<Transaction>> {
        self.0
            .take_if(|open| open.is_refused.load(Ordering::Acquire) && !open.is_cancelled());
        let effect = request.session_effect;
        if let SessionEffect::Multi | SessionEffect::Watch | SessionEffect::Reset = effect {
            let cancelled = self.0.take_if(|open| open.is_cancelled());
            request.follows_cancelled_transaction = cancelled.is_some();
        }
        match effect {
            SessionEffect::Multi => Some(self.0.get_or_insert_default().clone()),
            SessionEffect::Exec | SessionEffect::Discard => self.0.take(),
            SessionEffect::Reset => {
                self.0 = None;
                None
            }
            SessionEffect::None | SessionEffect::Setting | SessionEffect::Watch => self.0.clone(),
        }
    }
}
