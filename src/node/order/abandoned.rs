//! The writes of a client that has waited for them, given up and closed its connection. It will probably send them again,
//! so those that are in no log must not run.

use crate::base::error::{ErrorCode, Unavailable};
use crate::client::is_seq_before;
use crate::shard::Caller;
use crate::shard::connection_order::{ConnectionId, connection};

/// A connection's requests before the one with the reply `end_seq`.
#[derive(Debug, Clone, Copy)]
pub struct AbandonedRequests {
    pub connection: ConnectionId,
    pub end_seq: u32,
}

impl AbandonedRequests {
    pub fn has_write_of(self, caller: &Caller) -> bool {
        !caller.is_read
            && connection(caller) == self.connection
            && is_seq_before(caller.seq, self.end_seq)
    }

    /// The reply to an abandoned write. A client that has only closed its sending side reads it.
    pub fn refusal() -> Unavailable {
        ErrorCode::TryAgain
            .with("the connection was closed while the command waited, so it has not run")
    }
}
