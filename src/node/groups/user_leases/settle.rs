//! The part of the node whose client has changed the users: it has every group's leader settle the change.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use futures::future::join_all;

use crate::base::error::{ErrorCode, Unavailable};
use crate::base::limits::{BATCH_TIMEOUT_MS, GOSSIP_TIMEOUT_MS, USERS_SETTLE_TIMEOUT_MS};
use crate::base::payload::Payload;
use crate::base::retry::Deadline;
use crate::node::cluster::rpc::Rpc;
use crate::node::groups::gossip::Gossip;
use crate::node::groups::leader_calls::RETRY_INTERVAL;
use crate::node::groups::local_node::LocalNode;
use crate::raft::{PeerCall, response};
use crate::rt::{self, net};

use super::is_from_earlier_release;

pub struct Settler {
    node: Rc<LocalNode>,
    gossip: Rc<Gossip>,
}

/// A leader's response.
#[derive(Default)]
struct Settlement {
    revision: u64,
    known_groups: Vec<u16>,
}

impl Settler {
    pub fn new(node: &Rc<LocalNode>, gossip: &Rc<Gossip>) -> Rc<Settler> {
        Rc::new(Settler {
            node: node.clone(),
            gossip: gossip.clone(),
        })
    }

    /// Waits until the changes of the users that are committed now hold on every node.
    ///
    /// # Errors
    /// `-UNCERTAIN` if a group has no leader that this node can reach.
    pub async fn settle(&self) -> Result<(), Unavailable> {
        let settled = self.settle_shared_catalog().await;
        settled.map_err(|group| ErrorCode::Uncertain.with(match self.node.catalog().is_partitioned() {
            true => format!(
                "the users have changed, but group {group} has not confirmed that: its nodes may still accept the old ones"
            ),
            false => "the users have changed, but no leader has confirmed that all nodes know it".into(),
        }))
    }

    /// Waits until every group has committed and settled the shared catalog as it is now.
    ///
    /// # Errors
    /// The id of a group that has not confirmed it.
    pub async fn settle_shared_catalog(&self) -> Result<(), u16> {
        let first = self.settle_in(0, 0).await?;
        let mut settled = BTreeSet::from([0]);
        let mut known = BTreeSet::from_iter(first.known_groups);
        // A group that has just been split off may be known only to its parent.
        while let pending = Vec::from_iter(known.difference(&settled).copied())
            && !pending.is_empty()
        {
            let calls = pending.iter().map(|id| self.settle_in(*id, first.revision));
            for settlement in join_all(calls).await {
                known.extend(settlement?.known_groups);
            }
            settled.extend(pending);
        }
        Ok(())
    }

    async fn settle_in(&self, group: u16, revision: u64) -> Result<Settlement, u16> {
        let mut deadline = Deadline::in_ms(USERS_SETTLE_TIMEOUT_MS);
        while !deadline.has_passed() && !self.node.has_stopped() {
            let timeout = Duration::from_millis(BATCH_TIMEOUT_MS);
            let attempt = net::with_timeout(timeout, self.ask_leader(group, revision));
            if let Some(settlement) = attempt.await.flatten() {
                return Ok(settlement);
            }
            rt::sleep(RETRY_INTERVAL).await;
            if deadline.has_passed() && self.is_leader_busy(group).await {
                deadline = Deadline::in_ms(USERS_SETTLE_TIMEOUT_MS);
            }
        }
        Err(group)
    }

    /// Whether the leader of `group` runs a long script or scan, which delays its shards but is no outage.
    async fn is_leader_busy(&self, group: u16) -> bool {
        if group != self.node.group().id() && self.node.leader_of(group).is_none() {
            self.gossip.poll_group(group, false).await;
        }
        let Some((_, address)) = self.node.leader_of(group) else {
            return false;
        };
        let call = (self.node)
            .call_node_with_encoder(&address, |out| out.put_u8(PeerCall::IsBusyWithScript as u8));
        let response = net::with_timeout(Duration::from_millis(GOSSIP_TIMEOUT_MS), call).await;
        matches!(response, Some(Ok(response)) if Rpc::reports_long_command(&response))
    }

    async fn ask_leader(&self, group: u16, revision: u64) -> Option<Settlement> {
        let is_own = group == self.node.group().id();
        if !is_own && self.node.leader_of(group).is_none() {
            self.gossip.poll_group(group, true).await;
        }
        let (leader, address) = self.node.leader_of(group)?;
        let mut request = self.node.request_header(PeerCall::SettleUsers);
        request.put_u16_le(group);
        request.put_u64_le(revision);
        let call = self.node.call_node(&address, request);
        let response = self.node.await_transfer(group, call).await?;
        let settlement = response.ok().and_then(|bytes| self.decode(&bytes));
        if settlement.is_none() && !is_own {
            self.node.map_mut().invalidate_leader(group, leader);
        }
        settlement
    }

    fn decode(&self, response: &Bytes) -> Option<Settlement> {
        if is_from_earlier_release(&self.node, response) {
            return Some(Settlement::default());
        }
        let mut body = response::parse_ok(response)?;
        Some(Settlement {
            revision: body.read_u64()?,
            known_groups: std::iter::from_fn(|| body.read_u16()).collect(),
        })
    }
}
