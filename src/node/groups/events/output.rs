//! What event streams, and the remote waits that they wake, hand to the Raft core's event loop.

use bytes::Bytes;

use crate::node::groups::{ForwardedCommandReply, Groups};
use crate::shard::{Caller, WaiterId};

use super::EventKind;

/// The event loop handles these in order.
pub enum GroupOutput {
    /// A remote wait has found its keys empty, or is slow to check them.
    Blocked(Caller, WaiterId),
    /// An attempt has an unknown outcome. Holds the pop id of the next ones.
    PopAbandoned(Caller, u64),
    Reply(ForwardedCommandReply),
    /// The last reply to a tracking client came from these keys, which nothing tracks. So it must not stay cached.
    UntrackedRead(Caller, Vec<Vec<u8>>),
    /// The core and the request id of a `CLIENT UNBLOCK`, and whether it has ended a wait.
    UnblockResult((usize, u64), bool),
    Events(EventKind, Bytes),
    /// Events may be missing.
    Gap(EventKind),
    /// Whether new clients can count on this kind of event, or at least on a gap.
    Listening(EventKind, bool),
}

impl Groups {
    pub(in crate::node::groups) fn push_output(&self, output: GroupOutput) {
        self.output.borrow_mut().push(output);
        self.rpc().sequencer.parker().notify();
    }

    #[inline]
    pub fn take_output(&self) -> Vec<GroupOutput> {
        self.output.take()
    }
}
