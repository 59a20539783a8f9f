//! What speaks against a split: nodes that cannot leave, and what `FORCE` overrides.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures::future::join_all;

use crate::limits::{GOSSIP_TIMEOUT_MS, SPLIT_WAIT_MS};
use crate::node::cluster::rpc;
use crate::node::cluster::view::address_of;
use crate::raft::{ChangeError, Member, MemberState};
use crate::rt::{self, net};

use super::split::{ASK_AGAIN, invalid, late};
use super::{Groups, OBJECTIONS};

impl Groups {
    /// The members that are to leave.
    pub(super) fn learners(&self, ids: &[u64], force: bool) -> Result<Vec<Member>, ChangeError> {
        let state = self.group().state();
        let named = state
            .members
            .iter()
            .filter(|one| ids.contains(&one.member.id));
        let mut learners = Vec::new();
        for MemberState {
            member,
            is_voter,
            leaves_for,
            ..
        } in named
        {
            let address = &member.address;
            match leaves_for {
                Some(group) => return invalid(format!("{address} belongs to group {group}")),
                _ if member.is_witness => {
                    return invalid(format!("{address} is a witness, which stays in its group"));
                }
                _ if *is_voter => {
                    return invalid(format!(
                        "{address} is a voter: start new nodes with --join-as learner, or use RAFT DEMOTE"
                    ));
                }
                _ => learners.push(member.clone()),
            }
        }
        if learners.len() != ids.len() {
            return invalid("a node is named twice");
        }
        let zones = |members: &[Member]| {
            members
                .iter()
                .map(|one| &one.zone)
                .collect::<BTreeSet<_>>()
                .len()
        };
        if zones(&state.voters) > 1 && zones(&learners) < 2 && !force {
            return invalid(
                "this group spans several zones, and the new one would not: add FORCE to accept that",
            );
        }
        Ok(learners)
    }

    /// What would break on this node.
    pub(super) fn objection(&self) -> Option<String> {
        let names = self.usage.borrow().recent_names();
        if !names.is_empty() {
            return Some(format!(
                "has lately run commands that a partitioned cluster refuses ({})",
                names.join(", ")
            ));
        }
        (self.replicas.get() > 0)
            .then(|| "has Redis replicas, which would keep only one group's keys".to_string())
    }

    /// Asks every member for its objection. A learner that is to leave has to answer, which also shows that it knows
    /// the cluster's id.
    pub(super) async fn check_members(
        self: &Rc<Self>,
        ids: &[u64],
        force: bool,
    ) -> Result<(), ChangeError> {
        let ask = async |one: MemberState| {
            let (address, deadline) = (
                address_of(&one.member),
                Instant::now() + Duration::from_millis(SPLIT_WAIT_MS),
            );
            loop {
                let call = self.ask(&address, self.request(OBJECTIONS));
                let answer = net::within(Duration::from_millis(GOSSIP_TIMEOUT_MS), call).await;
                match answer.and_then(Result::ok).as_deref().and_then(rpc::done) {
                    Some(why @ [_, ..]) if !force => {
                        let why = String::from_utf8_lossy(why);
                        return invalid(format!(
                            "{} {why}: add FORCE to split anyway",
                            address.client()
                        ));
                    }
                    None if ids.contains(&one.member.id) && Instant::now() < deadline => {
                        rt::sleep(ASK_AGAIN).await
                    }
                    None if ids.contains(&one.member.id) => {
                        return late(format!("{} does not answer", address.client()));
                    }
                    _ => return Ok(()),
                }
            }
        };
        let members = self.group().state().members.into_iter();
        join_all(members.map(ask)).await.into_iter().collect()
    }
}
