//! Runs the attempt of a blocking command over several slots (`waits/`) as one transaction.

use std::rc::Rc;

use crate::net::resp::is_null_reply;
use crate::node::groups::ForwardedCommandReply;
use crate::shard::ForwardedCommand;

use super::Transactions;
use super::coordinator::Purpose;
use super::merge::{merge, unmerge};
use super::sharing::Shared;

impl Transactions {
    /// Runs `parts` at one instant, and returns a reply for each. Returns `None` if one of the encoded `guards` does not
    /// hold (`command/wait_parts.rs`).
    pub async fn run_attempt(
        self: &Rc<Self>,
        parts: Rc<[ForwardedCommand]>,
        guards: &[u8],
    ) -> Option<Vec<ForwardedCommandReply>> {
        let is_overdue = match self.share(&parts, Some(guards)).await {
            Shared::Replies(replies) => return Some(replies),
            Shared::Conflict => return None,
            Shared::Returned { has_timed_out } => has_timed_out,
        };
        let transaction = merge(guards, parts.iter());
        let merged = self
            .coordinate(&transaction, Purpose::Wait, is_overdue, None)
            .await;
        if is_null_reply(merged.bytes()) {
            return None;
        }
        let refuse = |part: &ForwardedCommand| merged.error_for(part.caller);
        unmerge(parts.iter(), &merged).or_else(|| Some(parts.iter().map(refuse).collect()))
    }
}
