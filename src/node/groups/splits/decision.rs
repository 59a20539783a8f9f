//! Commits or aborts the split of a Raft group: the new group requests its slots, and the old (parent) group hands them
//! over or aborts (`catalog/handover.rs`).
//!
//! The new group sends its request once it has committed the *fork entry*, the first log entry that only the new group
//! has. The old group's leader aborts the split if that takes too long, or on `RAFT SPLIT ABORT`. If a handover and an
//! abort race, the one that is first in the old group's log wins.
//!
//! The *catalog* is a group's replicated state other than keys, including its slots and the state of its splits.

use std::rc::Rc;
use std::time::Duration;

use bytes::{BufMut, Bytes};

use crate::base::clock;
use crate::base::error::Unavailable;
use crate::base::limits::{GOSSIP_INTERVAL_MS, SPLIT_ABORT_TIMEOUT_MS, SPLIT_WAIT_MS};
use crate::base::payload::Payload;
use crate::catalog::{SplitAttempt, SplitDecision};
use crate::command::handover::{ABORT_SPLIT_ID, COMMIT_SPLIT_ID, TAKE_SLOT_OWNERSHIP_ID};
use crate::command::mutation;
use crate::net::resp::owned::Reply;
use crate::node::cluster::rpc;
use crate::node::groups::fence::REJOIN_ADVICE;
use crate::node::groups::local_node::{invalid_request_error, ok_response, retryable_error};
use crate::raft::{MemberState, MembershipChangeError, PeerCall, SplitTarget};
use crate::rt::{self, net};

use super::Splits;

/// Reply to the new group: the slots are handed over to it.
const SLOTS_GRANTED: u8 = 1;
/// Reply to the new group: the split was aborted.
const SPLIT_ABORTED: u8 = 2;
/// Reply to the new group: the old group's log does not show that the slots were handed over. But the old group has
/// been through a forced recovery or a restore since the split, and may have lost that entry.
const DECISION_MAYBE_LOST: u8 = 3;

impl Splits {
    /// Runs the internal split command `id` through this group's log. Returns whether the slots are handed over.
    ///
    /// # Errors
    /// As `LocalNode::run_internal_command`.
    pub(super) async fn run_split_command(
        &self,
        id: u16,
        attempt: SplitAttempt,
        extra_args: &[String],
    ) -> Result<bool, MembershipChangeError> {
        let numbers = [attempt.group.to_string(), attempt.epoch.to_string()];
        let arguments: Vec<&[u8]> = numbers
            .iter()
            .chain(extra_args)
            .map(String::as_bytes)
            .collect();
        match self.node.run_internal_command(id, &arguments).await? {
            Reply::Int(is_given) => Ok(is_given == 1),
            _ => retryable_error("unexpected reply"),
        }
    }

    /// Whether this node leads a new group with a quorum, and has applied the fork entry.
    pub(super) fn is_ready_for_slots(&self) -> bool {
        self.node.is_leader_with_quorum() && self.node.catalog().awaited_split().is_some()
    }

    /// In the new group: requests the slots from the old group, and acts on its decision. A node that is not
    /// [ready](Splits::is_ready_for_slots) only asks whether the split was aborted.
    pub(super) async fn request_slots(
        self: &Rc<Self>,
        attempt: SplitAttempt,
        parent: u16,
    ) -> Result<(), MembershipChangeError> {
        let term = self.node.group().status().term;
        let is_ready = self.is_ready_for_slots();
        if !is_ready {
            rt::sleep(Duration::from_millis(GOSSIP_INTERVAL_MS)).await;
        }
        let decision = self.query_parent_group(attempt, parent, is_ready).await;
        #[cfg(feature = "sim")]
        let decision = match rt::sim::has_bug(rt::sim::Bug::ServeSlotsBeforeSplitCommits) {
            true => Some(SplitDecision::Committed),
            false => decision,
        };
        match decision {
            Some(SplitDecision::Committed) if is_ready => {
                rt::failpoint("slots-given");
                let (mut command, group) = (Vec::new(), attempt.group.to_string());
                mutation::write_slices(&mut command, TAKE_SLOT_OWNERSHIP_ID, mutation::NO_SINGLE_SLOT, 0, &[group.as_bytes()]);
                let logged = self.node.unless_stopped(self.node.rpc().sequencer.bypass_gate(command, term)).await;
                logged.and_then(Result::ok).ok_or(Unavailable::Stopping)??;
                self.node.wait_until(SPLIT_WAIT_MS, || self.node.awaited_split().is_none()).await;
            }
            Some(SplitDecision::Aborted) => self.fence.fence(format!(
                "the split that named this node for group {} was aborted, and group {parent} has kept the slots. \
                 {REJOIN_ADVICE}",
                attempt.group
            )),
            _ => {}
        }
        Ok(())
    }

    async fn query_parent_group(
        self: &Rc<Self>,
        attempt: SplitAttempt,
        parent: u16,
        is_ready: bool,
    ) -> Option<SplitDecision> {
        let query = async |to| {
            let mut request = self.node.request_header(PeerCall::DecideSplit);
            request.put_u16_le(parent);
            request.put_u16_le(attempt.group);
            request.put_u32_le(attempt.epoch);
            request.put_u8(is_ready.into());
            let timeout = Duration::from_millis(GOSSIP_INTERVAL_MS);
            net::with_timeout(timeout, self.node.call_node(&to, request))
                .await?
                .ok()
        };
        let leader = self.node.leader_of(parent).map(|(_, address)| address);
        let mut response =
            query(leader.or_else(|| self.gossip.next_member_to_poll(parent))?).await?;
        if let Some(leader) = rpc::redirect_target(&response) {
            response = query(leader).await?;
        }
        match rpc::parse_ok(&response)? {
            [SLOTS_GRANTED] => Some(SplitDecision::Committed),
            [SPLIT_ABORTED] => Some(SplitDecision::Aborted),
            [DECISION_MAYBE_LOST] if self.has_never_owned_slots().await => {
                Some(SplitDecision::Aborted)
            }
            _ => None,
        }
    }

    /// Whether this node leads a group that has never taken ownership of its slots. During log replay, even a
    /// long-established group appears to be waiting for them.
    async fn has_never_owned_slots(&self) -> bool {
        // The shards have applied the fork entry. If the log has an entry that takes ownership of the slots, it follows
        // soon after, so a short wait for it is enough.
        let owns = || self.node.awaited_split().is_none();
        self.node.is_leader_with_quorum()
            && self.node.group().wait_committed_applied().await.is_ok()
            && !self.node.wait_until(SPLIT_WAIT_MS, owns).await
    }

    /// In the old group: handles the new group's request for its slots.
    pub async fn serve_split_decision(self: Rc<Self>, mut body: Bytes) -> Bytes {
        let mut decode = || {
            let (parent, group) = (body.read_u16()?, body.read_u16()?);
            let epoch = body.read_u32()?;
            Some((parent, SplitAttempt { group, epoch }, body.read_u8()? == 1))
        };
        let Some((parent, attempt, is_ready)) = decode() else {
            return rpc::error("truncated request");
        };
        if !self.node.is_leader_with_quorum() || self.node.group().id() != parent {
            let leader = self
                .node
                .group()
                .leader()
                .filter(|_| self.node.group().id() == parent);
            return rpc::not_leader(leader.as_ref().map(|leader| &leader.address[..]));
        }
        // A split's epoch is higher than the old group's epoch, unless a forced recovery has since raised the latter.
        // Such a recovery may have lost the handover.
        let refusal = match attempt.epoch > self.node.group().epoch() {
            true => SPLIT_ABORTED,
            false => DECISION_MAYBE_LOST,
        };
        if !is_ready {
            let is_aborted =
                self.node.catalog().split_decision(attempt) == Some(SplitDecision::Aborted);
            return ok_response(is_aborted.then_some(refusal).as_slice());
        }
        let members = self.node.group().state().members.into_iter();
        let leaves = |one: &MemberState| one.destination_group == Some(attempt.group);
        let addresses: Vec<String> = members
            .filter(leaves)
            .map(|one| one.member.address)
            .collect();
        match self
            .run_split_command(COMMIT_SPLIT_ID, attempt, &addresses)
            .await
        {
            Ok(is_given) => ok_response(&[if is_given { SLOTS_GRANTED } else { refusal }]),
            Err(reason) => rpc::error(&reason.to_string()),
        }
    }

    /// On the old group's leader: whether it has waited too long for the new group to request its slots. Called about
    /// ten times a second.
    pub(super) fn is_split_overdue(&self, attempt: SplitAttempt) -> bool {
        let (now_ms, waiting) = (
            clock::monotonic_ms(),
            (attempt, self.node.group().status().term),
        );
        let since = self
            .split_undecided_since
            .get()
            .filter(|(known, _)| *known == waiting);
        let since_ms = since.map_or(now_ms, |(_, since_ms)| since_ms);
        self.split_undecided_since.set(Some((waiting, since_ms)));
        now_ms - since_ms > SPLIT_ABORT_TIMEOUT_MS
    }

    /// Aborts a split, unless its slots are already handed over.
    pub(super) async fn abort_split_attempt(
        &self,
        attempt: SplitAttempt,
        reason: &str,
    ) -> Result<(), MembershipChangeError> {
        let group = attempt.group;
        if self.run_split_command(ABORT_SPLIT_ID, attempt, &[]).await? {
            return invalid_request_error(format!(
                "the split cannot be aborted: group {group} has its slots"
            ));
        }
        tracing::warn!("split aborted {reason}: this group serves the slots from {group} on again");
        Ok(())
    }

    /// Implements `RAFT SPLIT ABORT`.
    pub async fn abort_split_on_request(&self) -> Result<(), MembershipChangeError> {
        // A forced recovery removes the learners that were to form the new group from the membership, but leaves the
        // split undecided. The split is then recorded only in the catalog.
        let unmarked =
            self.node
                .catalog()
                .undecided_split()
                .map(|SplitAttempt { group, epoch }| SplitTarget {
                    group,
                    epoch: Some(epoch),
                });
        let Some(SplitTarget { group, epoch }) = self.node.group().split_in_progress().or(unmarked)
        else {
            return invalid_request_error("no split is waiting for its new group");
        };
        let Some(epoch) = epoch else {
            return invalid_request_error(
                "a split of a bootstrap, or below cluster version 3, cannot be aborted",
            );
        };
        self.abort_split_attempt(SplitAttempt { group, epoch }, "on request")
            .await?;
        // Wait until the split's learners are removed from the membership, because only then can they rejoin.
        self.node
            .wait_until(SPLIT_WAIT_MS, || {
                self.node.group().split_in_progress().is_none()
            })
            .await;
        Ok(())
    }

    /// Waits until a split that this node has proposed is committed or aborted.
    ///
    /// # Errors
    /// If the split was aborted, or is still undecided.
    pub(super) async fn wait_for_split_decision(
        &self,
        attempt: SplitAttempt,
    ) -> Result<(), MembershipChangeError> {
        let decision = || self.node.catalog().split_decision(attempt);
        self.node
            .wait_until(SPLIT_ABORT_TIMEOUT_MS + SPLIT_WAIT_MS, || {
                decision().is_some()
            })
            .await;
        match decision().ok_or(Unavailable::Uncertain)? {
            SplitDecision::Committed => Ok(()),
            SplitDecision::Aborted => invalid_request_error(
                "the split was aborted before the new group started: this group has kept its slots",
            ),
        }
    }
}
