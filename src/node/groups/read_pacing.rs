//! Bounds the bytes of replies that a group's leader produces for the forwarded reads of one call.
//!
//! A call carries as many reads as would have fitted into `FORWARD_REPLY_BYTES_SOFT` at the size of the last replies.
//! If they turn out larger, the leader's cores *defer* the rest, and those are sent again. So are the later reads of
//! their connections, which would otherwise see an older state.

use std::collections::HashSet;

use crate::base::limits::{FORWARD_LARGE_REPLY_BYTES, FORWARD_REPLY_BYTES_SOFT};
use crate::command::cross_group::{DEFERRED_REPLY, carries_part};
use crate::command::{
    EXEC_ID, Flags, by_id, custom, decode_queued_command, mutation, transaction_args,
};
use crate::shard::Caller;
use crate::shard::connection_order::{ConnectionId, connection};

/// Whether an encoded read may run twice. A script or a custom command may publish.
pub fn is_repeatable(read: &[u8]) -> bool {
    let check = || {
        let header = mutation::parse_header(read)?;
        if header.id != EXEC_ID && !carries_part(header.id) {
            return Some(!custom::may_return_any_error(header.id));
        }
        let (mut spans, mut inner) = (Vec::new(), Vec::new());
        let args = mutation::parse_args(read, header, &mut spans)?;
        let mut queued = transaction_args(by_id(header.id)?, args)?.iter_from(2);
        Some(queued.all(|command| {
            decode_queued_command(command, &mut inner).is_some_and(|(spec, ..)| {
                spec.flags.has(Flags::READONLY) && !custom::may_return_any_error(spec.id)
            })
        }))
    };
    check() == Some(true)
}

/// The replies to the reads of one call.
#[derive(Default)]
pub struct ReadReplies {
    count: usize,
    bytes: usize,
    deferred: HashSet<ConnectionId>,
}

impl ReadReplies {
    /// Takes the call's next reply. Returns whether its command must be sent again.
    pub fn is_deferred(&mut self, caller: &Caller, reply: &[u8]) -> bool {
        if !caller.is_read {
            return false;
        }
        if reply == DEFERRED_REPLY {
            self.deferred.insert(connection(caller));
            return true;
        }
        self.count += 1;
        self.bytes += reply.len();
        !self.deferred.is_empty() && self.deferred.contains(&connection(caller))
    }

    /// Whether other commands may have waited for the transfer of these replies.
    pub fn are_large(&self) -> bool {
        self.bytes >= FORWARD_LARGE_REPLY_BYTES
    }

    /// The most reads in the next calls, if this one had any.
    pub fn reads_max(&self) -> Option<usize> {
        Some(((FORWARD_REPLY_BYTES_SOFT * self.count).checked_div(self.bytes)?).max(1))
    }
}
