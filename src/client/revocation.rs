//! What the cores and nodes tell each other about a revocation (`node/request/revocation.rs`).

use crate::base::limits::FIRST_CLIENT_IDS;

/// Identifies one request for the lock in the whole cluster: a `CLIENT ID`, with a counter in the bits above it.
pub type LockToken = u64;

const CLIENT_ID_BITS: u32 = FIRST_CLIENT_IDS.end.ilog2() + 1;

pub fn lock_token(session_id: u64, count: u64) -> LockToken {
    session_id | count << CLIENT_ID_BITS
}

/// The scripts and transactions of some users wait, because the holder of the lock is about to change those users.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScriptHold {
    pub token: LockToken,
    /// Sorted.
    pub users: Vec<Vec<u8>>,
}

impl ScriptHold {
    pub fn covers(&self, user: &[u8]) -> bool {
        (self.users.binary_search_by(|one| one[..].cmp(user))).is_ok()
    }

    /// Whether the connection with this `CLIENT ID` has asked for it.
    pub fn is_from(&self, session_id: u64) -> bool {
        self.token % (1 << CLIENT_ID_BITS) == session_id
    }
}
