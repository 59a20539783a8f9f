//! Tells a slow group from one that is down, so that only an outage makes a command time out.
//!
//! While a forwarded command waits, for a lock or behind a long command, this node keeps asking that group's leader
//! whether the group is *working*: it commits, and so does the decider of each of its locks, which therefore all end. The
//! answer needs no shard. Timeouts count from the last question that was answered with yes.

use std::collections::BTreeSet;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures::future::try_join_all;

use crate::base::clock;
use crate::base::limits::{GOSSIP_TIMEOUT_MS, LIVENESS_POLL_MS, LOCK_TIMEOUT_MS};
use crate::base::retry::Deadline;
use crate::catalog::Feature;
use crate::command::long_scan::is_long_scan_running;
use crate::command::lua::is_long_script_running;
use crate::rt::{self, net};

use super::calls::Forwarding;
use super::leader_calls::{LeaderCalls, LeaderRequest, RETRY_INTERVAL, Request};
use super::local_node::LocalNode;
use super::move_error::{MoveResult, temporary};

/// Whether a long scan or script runs in this process, or has just ended.
pub(super) fn is_long_command_running() -> bool {
    is_long_scan_running() || is_long_script_running()
}

impl Forwarding {
    /// Restarts the timeouts if a long command on this core has kept it from sending, asking and gossiping.
    #[inline]
    pub(super) fn restart_timeouts_after_stall(&self, now_ms: u64) {
        if now_ms > self.last_tick_ms.get() + LOCK_TIMEOUT_MS && is_long_command_running() {
            self.last_tick_ms.set(now_ms);
            let map = self.node.map();
            self.forwarder.borrow_mut().restart_timeouts(&map, now_ms);
        }
    }

    /// Asks the groups for which commands wait. Called about ten times a second.
    pub fn ask_slow_groups(self: &Rc<Self>) {
        let now_ms = clock::monotonic_ms();
        self.restart_timeouts_after_stall(now_ms);
        self.last_tick_ms.set(now_ms);
        if !self.node.catalog().supports(Feature::Liveness) {
            return;
        }
        let slow_groups = self.forwarder.borrow_mut().take_slow_groups(now_ms);
        for (group, guard) in slow_groups {
            let forwarding = self.clone();
            rt::spawn(async move {
                let request = Request::from(LeaderRequest::Working);
                let answer = forwarding.leader_calls.call_leader(group, &request).await;
                if answer.is_ok() {
                    let mut forwarder = forwarding.forwarder.borrow_mut();
                    forwarder.on_group_working(group, now_ms);
                }
                drop(guard);
            });
        }
    }

    /// When a slow one of `groups` was last known to be working, on the monotonic clock; 0 if never.
    pub(super) fn working_ms(&self, groups: impl IntoIterator<Item = u16>) -> u64 {
        let forwarder = self.forwarder.borrow();
        let times = groups.into_iter().map(|group| forwarder.working_ms(group));
        times.max().unwrap_or(0)
    }

    /// The earliest time at which a request that needs `groups` may time out.
    pub(super) fn earliest_deadline(&self, groups: impl IntoIterator<Item = u16>) -> Deadline {
        let timeout = self.node.rpc().sequencer.no_quorum_timeout();
        Deadline::after(self.working_ms(groups), timeout.0)
    }

    /// Awaits `response`. Returns `None` once none of `groups` has been known to be working for `timeout_ms`.
    pub(super) async fn unless_silent<T>(
        &self,
        groups: &[u16],
        timeout_ms: u64,
        response: impl Future<Output = T>,
    ) -> Option<T> {
        let (mut started_ms, mut response) = (clock::monotonic_ms(), pin!(response));
        loop {
            // Tasks run during a long command on this core, but its event loop neither sends nor asks.
            if clock::monotonic_ms() > self.last_tick_ms.get() + LIVENESS_POLL_MS
                && is_long_command_running()
            {
                started_ms = clock::monotonic_ms();
            }
            let due_ms = started_ms.max(self.working_ms(groups.iter().copied())) + timeout_ms;
            let left_ms = due_ms.checked_sub(clock::monotonic_ms() + 1)? + 1;
            let timeout = Duration::from_millis(left_ms);
            if let Some(response) = net::with_timeout(timeout, &mut response).await {
                return Some(response);
            }
        }
    }
}

/// On a leader: answers [`LeaderRequest::Committing`].
///
/// # Errors
/// The group may be unable to commit.
pub(super) async fn check_committing(node: &LocalNode) -> MoveResult<()> {
    let (group, last_index) = (node.group(), node.group().last_index());
    let deadline = Deadline::in_ms(GOSSIP_TIMEOUT_MS);
    while !node.rpc().sequencer.is_degraded() && !group.is_disk_stalled() && !deadline.has_passed()
    {
        if group.state().committed_index >= Some(last_index) {
            return Ok(());
        }
        rt::sleep(RETRY_INTERVAL).await;
    }
    temporary("the group does not commit")
}

/// On a leader: answers [`LeaderRequest::Working`].
///
/// # Errors
/// The group, or the decider of one of its locks, may be unable to commit.
pub(super) async fn check_working(
    node: &LocalNode,
    leader_calls: &Rc<LeaderCalls>,
) -> MoveResult<()> {
    let mut deciders = BTreeSet::from_iter(node.catalog().locks().map(|one| one.attempt.decider));
    deciders.retain(|decider| *decider != node.group().id() && !node.is_retired(*decider));
    let request = Request::from(LeaderRequest::Committing);
    let ask = |decider| leader_calls.call_leader(decider, &request);
    try_join_all(deciders.into_iter().map(ask)).await?;
    check_committing(node).await
}
