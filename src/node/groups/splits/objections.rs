//! Preconditions of `RAFT SPLIT`: which nodes may form the new group, and the *objections*, which are risks that block
//! the split unless `FORCE` is given.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;

use crate::base::limits::{GOSSIP_TIMEOUT_MS, SPLIT_WAIT_MS};
use crate::base::retry::Deadline;
use crate::base::slot::Placement;
use crate::command::cross_group::is_divisible;
use crate::command::wait_parts::can_run_as_parts;
use crate::command::{by_name, is_keyspace_wide};
use crate::node::cluster::rpc;
use crate::node::cluster::view::address_of;
use crate::node::groups::local_node::{invalid_request_error, ok_response, retryable_error};
use crate::node::groups::usage::SplitImpact;
use crate::raft::{Member, MemberState, MembershipChangeError, PeerCall};
use crate::rt::{self, net};

use super::{POLL_INTERVAL, Splits};

/// No objection, since most clients do not depend on that order.
const PIPELINE_ADVICE: &str =
    ". A pipeline's writes then keep their order only per slot, unless ordered-pipelines is yes";

impl Splits {
    /// Resolves `ids` to the learners that will form the new group.
    pub(super) fn resolve_learners(
        &self,
        ids: &[u64],
    ) -> Result<Vec<Member>, MembershipChangeError> {
        let state = self.node.group().state();
        let named = state
            .members
            .iter()
            .filter(|peer| ids.contains(&peer.member.id));
        let mut learners = Vec::new();
        for MemberState {
            member,
            is_voter,
            destination_group,
            ..
        } in named
        {
            let address = &member.address;
            match destination_group {
                Some(group) => {
                    return invalid_request_error(format!("{address} belongs to group {group}"));
                }
                _ if member.is_witness => {
                    return invalid_request_error(format!(
                        "{address} is a witness, which stays in its group"
                    ));
                }
                _ if *is_voter => {
                    return invalid_request_error(format!(
                        "{address} is a voter: start new nodes with --join-as learner, or use RAFT DEMOTE"
                    ));
                }
                _ => learners.push(member.clone()),
            }
        }
        if learners.len() != ids.len() {
            return invalid_request_error("a node is named twice");
        }
        Ok(learners)
    }

    pub fn serve_split_objections(&self) -> Bytes {
        ok_response(self.local_split_objection().unwrap_or_default().as_bytes())
    }

    /// Describes what a split would break for this node's clients, if anything.
    fn local_split_objection(&self) -> Option<String> {
        let usage = self.node.usage();
        let is_cluster_scope = (self.node.catalog()).is_cluster_scope_on_node(usage.redirects());
        let mut objections = Vec::new();
        for (kind, what, remedy) in [
            (
                SplitImpact::CrossSlot,
                "has recently run commands that a partitioned cluster refuses",
                "",
            ),
            (
                SplitImpact::PerGroup,
                "has recently served requests that would reach only one group",
                "",
            ),
            (
                SplitImpact::SlotMap,
                "has cluster clients that would not learn of the new group",
                "every node has follower-mode redirect or ",
            ),
        ] {
            let (covered, others): (Vec<&str>, Vec<&str>) = usage
                .commands_at_risk(kind)
                .into_iter()
                .partition(|name| works_in_cluster_scope(kind, name));
            if !others.is_empty() {
                objections.push(format!("{what} ({})", others.join(", ")));
            }
            if !covered.is_empty() && !is_cluster_scope {
                let names = covered.join(", ");
                objections.push(format!(
                    "{what} ({names}) unless {remedy}keyspace-scope is cluster"
                ));
            }
        }
        if self.redis_replica_count.get() > 0 {
            objections.push("has Redis replicas, which would keep only one group's keys".into());
        }
        (!objections.is_empty()).then(|| objections.join(", and "))
    }

    /// Collects the objections to a split: the ways in which a group of the learners `ids` would be less resilient than
    /// this group, and what each member reports that the split would break for its clients.
    ///
    /// # Errors
    /// If one of these learners does not respond, or there are objections and `force` is not set.
    pub(super) async fn check_split_objections(
        self: &Rc<Self>,
        ids: &[u64],
        force: bool,
    ) -> Result<(), MembershipChangeError> {
        let state = self.node.group().state();
        let mut objections = resilience_objections(&state.voters, &self.resolve_learners(ids)?);
        objections.extend(self.node.catalog().missing_groups().map(|group| {
            format!(
                "group {group} has been missing since a forced recovery, and would lose its keys to the new group if \
                 it returns"
            )
        }));
        let members = state.members.iter().map(|peer| &peer.member);
        let responses =
            members.map(|member| self.fetch_objection(member, ids.contains(&member.id)));
        for response in join_all(responses).await {
            objections.extend(response?);
        }
        let catalog = self.node.catalog();
        let advice = match catalog.orders_pipelines() {
            true => "",
            false => PIPELINE_ADVICE,
        };
        match force || objections.is_empty() {
            true if catalog.is_cluster_scope() && !advice.is_empty() => {
                tracing::warn!("splitting the group{advice}");
                Ok(())
            }
            true => Ok(()),
            false => invalid_request_error(format!(
                "{}: add FORCE to split anyway{advice}",
                objections.join("; ")
            )),
        }
    }

    /// Fetches a member's objection. A member that would move to the new group (`is_leaving`) must respond, which also
    /// shows that it knows the cluster id.
    async fn fetch_objection(
        self: &Rc<Self>,
        member: &Member,
        is_leaving: bool,
    ) -> Result<Option<String>, MembershipChangeError> {
        let address = address_of(member);
        let deadline = Deadline::in_ms(SPLIT_WAIT_MS);
        loop {
            let call = self.node.call_node(
                &address,
                self.node.request_header(PeerCall::SplitObjections),
            );
            let response = net::with_timeout(Duration::from_millis(GOSSIP_TIMEOUT_MS), call).await;
            match response
                .and_then(Result::ok)
                .as_deref()
                .and_then(rpc::parse_ok)
            {
                Some(reason @ [_, ..]) => {
                    let reason = String::from_utf8_lossy(reason);
                    return Ok(Some(format!("{} {reason}", address.client())));
                }
                None if is_leaving && !deadline.has_passed() => rt::sleep(POLL_INTERVAL).await,
                None if is_leaving => {
                    return retryable_error(format!("{} does not answer", address.client()));
                }
                _ => return Ok(None),
            }
        }
    }
}

/// Whether `keyspace-scope cluster` keeps the use `name` working after a split.
fn works_in_cluster_scope(kind: SplitImpact, name: &str) -> bool {
    let spec = by_name(name.as_bytes());
    match kind {
        SplitImpact::CrossSlot => {
            matches!(name, "exec" | "watch")
                || spec.is_some_and(|spec| {
                    is_divisible(spec) || can_run_as_parts(spec, Placement::CrossSlot)
                })
        }
        SplitImpact::PerGroup => {
            matches!(
                name,
                "blocked-clients" | "client-tracking" | "keyspace-notifications"
            ) || spec.is_some_and(|spec| is_keyspace_wide(spec) || spec.blocking.is_some())
        }
        SplitImpact::SlotMap => true,
    }
}

/// Lists the ways in which a group of `learners` would be less resilient than one of `voters`.
fn resilience_objections(voters: &[Member], learners: &[Member]) -> Vec<String> {
    let copies = |group: &[Member]| group.iter().filter(|peer| !peer.is_witness).count();
    let failures = |group: &[Member]| group.len().saturating_sub(1) / 2;
    let zones = |group: &[Member]| BTreeSet::from_iter(group.iter().map(|peer| &peer.zone)).len();
    let mut found = Vec::new();
    for (what, old, new) in [
        ("have fewer copies", copies(voters), copies(learners)),
        (
            "tolerate fewer failures",
            failures(voters),
            failures(learners),
        ),
    ] {
        if new < old {
            found.push(format!(
                "the new group would {what} ({new} instead of {old})"
            ));
        }
    }
    if zones(voters) > 1 && zones(learners) < 2 {
        found.push("this group spans several zones, and the new one would not".into());
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn witness_counts_towards_fault_tolerance_but_not_towards_data_copies() {
        let group = |copies: u64, witnesses: u64| {
            let member = |id| Member {
                is_witness: id >= copies,
                ..Member::new(id, "host:1")
            };
            Vec::from_iter((0..copies + witnesses).map(member))
        };
        for (copies, witnesses, learners, expected) in [
            (3, 0, 3, &[][..]),
            (1, 0, 2, &[]),
            (2, 1, 3, &[]),
            (4, 0, 3, &["copies (3 instead of 4)"]),
            (2, 1, 2, &["failures (0 instead of 1)"]),
            (
                3,
                0,
                2,
                &["copies (2 instead of 3)", "failures (0 instead of 1)"],
            ),
        ] {
            let found = resilience_objections(&group(copies, witnesses), &group(learners, 0));
            let ends = found
                .iter()
                .filter_map(|reason| reason.split("fewer ").nth(1));
            assert_eq!(Vec::from_iter(ends), expected);
        }
    }
}
