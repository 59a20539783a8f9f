//! The writes of a client that has waited for them, given up and closed its connection. It will probably send them again,
//! so those that are in no log must not run.
//!
//! In a batch, such a write is replaced by an error reply. Its caller keeps its place, and is answered like any other.

use crate::base::error::{ErrorCode, Unavailable};
use crate::client::is_seq_before;
use crate::command::{ERROR_REPLY_ID, mutation};
use crate::shard::connection_order::{ConnectionId, connection};
use crate::shard::{BatchOrigin, Caller};

use super::entry::RESERVED_HEADER_BYTES;
use super::proxy::commands_with_callers;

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

/// A batch's `writes` without the abandoned ones, after the space for an entry's header.
pub(super) fn replace_abandoned(
    writes: &[u8],
    origin: &BatchOrigin,
    abandoned: &[AbandonedRequests],
) -> Vec<u8> {
    let (mut out, error) = (
        vec![0; RESERVED_HEADER_BYTES],
        AbandonedRequests::refusal().to_string(),
    );
    for (caller, command) in commands_with_callers(writes, origin) {
        if abandoned.iter().any(|one| one.has_write_of(caller)) {
            mutation::write_slices(
                &mut out,
                ERROR_REPLY_ID,
                mutation::NO_SINGLE_SLOT,
                0,
                &[error.as_bytes()],
            );
        } else if !caller.is_read {
            out.extend_from_slice(command);
        }
    }
    out
}
