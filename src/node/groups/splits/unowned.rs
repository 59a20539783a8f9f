//! The leader's side of dropping *unowned keys*: keys whose slots belong to another Raft group after a group split.
//!
//! One log entry allows the drop, which each replica then runs on its own (`shard/unowned.rs`). A second entry marks
//! the drop as complete. A replica that has not finished stalls at that entry, so the leader waits for the members to
//! finish before it proposes the entry.

use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::join_all;

use crate::base::limits::{GOSSIP_TIMEOUT_MS, SLOT_CLEANUP_POLL_MS, SPLIT_WAIT_MS};
use crate::base::retry::Deadline;
use crate::base::slot_set::SlotSet;
use crate::catalog::Feature;
use crate::command::group_split::{ALLOW_KEY_DROP_ID, DROP_UNOWNED_KEYS_ID, FINISH_KEY_DROP_ID};
use crate::net::resp::owned::Reply;
use crate::node::cluster::rpc;
use crate::node::cluster::view::address_of;
use crate::node::groups::local_node::{LocalNode, ok_response};
use crate::node::groups::walk::KeyspaceWalk;
use crate::raft::{MemberState, MembershipChangeError, PeerCall};
use crate::rt::{self, net};

const DROP_POLL_INTERVAL: Duration = Duration::from_millis(SLOT_CLEANUP_POLL_MS);

fn encode_slots(slots: &SlotSet) -> Vec<u8> {
    let bounds = slots.ranges().flat_map(|range| [range.start, range.end]);
    let mut bytes = Vec::from_iter(bounds.flat_map(u16::to_le_bytes));
    bytes.resize(bytes.len().max(4), 0);
    bytes
}

pub struct UnownedKeys {
    node: Rc<LocalNode>,
}

impl UnownedKeys {
    pub fn new(node: &Rc<LocalNode>) -> Rc<UnownedKeys> {
        Rc::new(UnownedKeys { node: node.clone() })
    }

    /// Drops the keys outside this group's slots, which end at `end`. Replicas delete no such key until a leader has
    /// called this.
    pub(super) async fn drop_unowned_keys(&self, end: u16) -> Result<(), MembershipChangeError> {
        // A new leader's view of the group's slots may be outdated. So the internal commands carry `end`, and do
        // nothing if a later split has changed it.
        let (term, end_arg) = (self.node.group().status().term, end.to_string());
        if self.node.catalog().supports(Feature::LocalKeyDrop) {
            self.node
                .run_internal_command(ALLOW_KEY_DROP_ID, &[end_arg.as_bytes()])
                .await?;
            self.wait_until_keys_dropped(self.node.catalog().kept_slots(), term)
                .await?;
        } else {
            self.drop_keys_through_log(&end_arg, term).await?;
        }
        self.node
            .run_internal_command(FINISH_KEY_DROP_ID, &[end_arg.as_bytes()])
            .await?;
        let has_arrived = || !self.node.catalog().has_unowned_keys();
        self.node.wait_until(SPLIT_WAIT_MS, has_arrived).await;
        let catalog = self.node.catalog();
        let what = if catalog.has_seen_moves() {
            "cleanup"
        } else {
            "split"
        };
        tracing::info!(
            "{what} complete: this group serves slots {}, and holds no other keys",
            catalog.owned_slots()
        );
        Ok(())
    }

    /// Waits until this node has no keys outside `slots`. Then waits for the other members to finish, for up to as long
    /// as this node took, or [`SPLIT_WAIT_MS`] if that is longer.
    async fn wait_until_keys_dropped(
        &self,
        slots: &SlotSet,
        term: u64,
    ) -> Result<(), MembershipChangeError> {
        let started = Instant::now();
        while self.node.usage().slots_if_no_unowned_keys().as_ref() != Some(slots) {
            self.node.check_still_leader(term)?;
            if self.node.has_stopped() || self.node.catalog().kept_slots() != slots {
                return Err(MembershipChangeError::Timeout(
                    "the drop was interrupted".into(),
                ));
            }
            rt::sleep(DROP_POLL_INTERVAL).await;
        }
        let deadline = Deadline::in_ms(SPLIT_WAIT_MS.max(started.elapsed().as_millis() as u64));
        while !deadline.has_passed() && self.is_any_member_dropping_keys(slots).await {
            self.node.check_still_leader(term)?;
            rt::sleep(DROP_POLL_INTERVAL).await;
        }
        self.node.check_still_leader(term)
    }

    /// Whether another member reports that it still has keys outside `slots`.
    async fn is_any_member_dropping_keys(&self, slots: &SlotSet) -> bool {
        let state = self.node.group().state();
        let is_dropping = async |peer: &MemberState| {
            let (address, request) = (
                address_of(&peer.member),
                self.node.request_header(PeerCall::SlotsIfNoUnownedKeys),
            );
            let call = self.node.rpc().transport.call(&address, request.freeze());
            let response = net::with_timeout(Duration::from_millis(GOSSIP_TIMEOUT_MS), call).await;
            let response = response.and_then(Result::ok);
            let clean = response.as_deref().and_then(rpc::parse_ok);
            clean.is_some_and(|clean| clean != encode_slots(slots))
        };
        let others = state.members.iter().filter(|peer| {
            peer.is_reachable && !peer.member.is_witness && peer.member.id != state.node_id
        });
        join_all(others.map(is_dropping)).await.contains(&true)
    }

    /// Responds with this node's slot range, or with an empty payload while the node still has unowned keys.
    pub fn serve_slots_if_no_unowned_keys(&self) -> Bytes {
        let slots = self.node.usage().slots_if_no_unowned_keys();
        ok_response(&slots.as_ref().map(encode_slots).unwrap_or_default())
    }

    /// Deletes the unowned keys with one log entry for each slice of the keyspace. Used below cluster version 3.
    async fn drop_keys_through_log(
        &self,
        end: &str,
        term: u64,
    ) -> Result<(), MembershipChangeError> {
        let mut walk = KeyspaceWalk::new(&self.node.usage());
        while let Some(slice) = walk.current_slice() {
            self.node.check_still_leader(term)?;
            let slice = slice.to_u64().to_string();
            match self
                .node
                .run_internal_command(DROP_UNOWNED_KEYS_ID, &[end.as_bytes(), slice.as_bytes()])
                .await?
            {
                Reply::Int(keys) => walk.advance(keys as u64),
                _ => return Err(MembershipChangeError::Timeout("unexpected reply".into())),
            }
        }
        Ok(())
    }
}
