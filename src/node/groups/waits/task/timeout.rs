//! Ends a remote wait whose time is up.
//!
//! A null says that all keys were empty at one instant. Parts that were each found empty do not prove that: a transaction
//! may have emptied one and filled another in between, and its events may be late.

use std::ops::ControlFlow::Continue;

use crate::base::limits::REMOTE_WAIT_ORDER_MS;
use crate::command::wait_parts::Readiness;
use crate::node::groups::events::wait_queues::Action;

use super::{Progress, Task, is_outage};

impl Task {
    /// Whether all parts have been empty at one instant, or an outage keeps the task from finding that out.
    pub(super) fn may_time_out(&self) -> bool {
        let is_down = |part: usize| {
            self.silent_parts.contains(&part) && !self.awaited_parts.contains(&part)
                || self.waits.node.leader_of(self.group_of(part)).is_none()
        };
        !self.is_transactional
            || self.has_seen_all_empty
            || !self.skipped_parts.is_empty()
            || (0..self.parts.len()).any(is_down)
    }

    /// Looks at all parts at one instant. Those that may have data become unchecked again, so they are attempted.
    pub(super) async fn check_all_parts(&mut self) -> Progress {
        let parts = 0..self.parts.len();
        if self.is_stream_read() {
            // A probe does not compare ids, but an attempt covers all streams.
            self.unchecked_parts.extend(parts.clone());
            self.await_probes(parts);
            return Continue(());
        }
        let groups = Vec::from_iter(parts.clone().map(|part| self.group_of(part)));
        let forwarding = &self.waits.forwarding;
        let probed = forwarding.unless_silent(&groups, REMOTE_WAIT_ORDER_MS, self.probe_together());
        let Some(replies) = probed.await else {
            self.silent_parts.extend(parts);
            return Continue(());
        };
        self.has_seen_all_empty = true;
        for (part, reply) in replies.into_iter().enumerate() {
            match self.parts[part].apply_probe_reply(reply.bytes()) {
                Some(Readiness::Ready) => {
                    (self.has_seen_all_empty, self.has_fresh_probes) = (false, true);
                    self.unchecked_parts.insert(part);
                    self.waiter
                        .actions
                        .borrow_mut()
                        .insert(part, Action::Attempt);
                }
                Some(_) => {}
                None if is_outage(&reply) || reply.is_uncertain() => self.skip(part, reply)?,
                None => return Progress::Break(reply),
            }
        }
        Continue(())
    }
}
