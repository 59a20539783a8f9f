//! The handle through which each protocol between groups reaches this node: it reads the catalog and the group map,
//! proposes commands to the local group, and calls peers.

use std::cell::{Cell, Ref, RefCell, RefMut};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures::future::LocalBoxFuture;

use crate::base::address::NodeAddress;
use crate::base::config::Durability;
use crate::base::error::Unavailable;
use crate::base::limits::{GOSSIP_INTERVAL_MS, RECOVERY_EPOCH_STEP};
use crate::base::retry::Deadline;
use crate::catalog::{Catalog, GroupPosition, SplitAttempt};
use crate::command::{by_id, mutation};
use crate::net::resp::owned::Reply;
use crate::net::resp::{Error, Failure, Protocol};
use crate::node::cluster::group_map::GroupMap;
use crate::node::cluster::membership::Cluster;
use crate::node::cluster::rpc::{self, Rpc};
use crate::node::cluster::view::address_of;
use crate::node::order::remote::{RemoteRequest, decode_replies, decode_reply};
use crate::raft::{CallError, Group, MembershipChangeError, PeerCall, PeerHandler, epoch_of};
use crate::rt::{self, net};

use super::usage::PartitioningStats;

/// How often a task that waits for the shards checks whether the node has stopped.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Poll interval for conditions that have no notification.
pub const CONDITION_POLL_INTERVAL: Duration = Duration::from_millis(1);

pub type SubmittedCommand = Option<futures::channel::oneshot::Receiver<Option<Bytes>>>;

pub struct LocalNode {
    pub cluster: Rc<Cluster>,
    /// Serves the RPCs that this node sends to itself.
    dispatcher: Rc<dyn PeerHandler>,
    /// This core's copy of the catalog.
    catalog: RefCell<Arc<Catalog>>,
    /// The cached digest of the shared catalog.
    catalog_digest: Cell<Option<u64>>,
    usage: RefCell<PartitioningStats>,
    /// The group map has changed since the forwarder last checked its queues.
    has_map_changed: Cell<bool>,
}

impl LocalNode {
    pub fn new(cluster: Rc<Cluster>, dispatcher: Rc<dyn PeerHandler>) -> Rc<LocalNode> {
        Rc::new(LocalNode {
            cluster,
            dispatcher,
            catalog: RefCell::default(),
            catalog_digest: Cell::new(None),
            usage: RefCell::default(),
            has_map_changed: Cell::new(false),
        })
    }

    /// Attaches the statistics that the cores update. Called once, before the cores serve clients.
    pub fn attach_usage(&self, usage: PartitioningStats) {
        self.usage.replace(usage);
    }

    pub fn usage(&self) -> Ref<'_, PartitioningStats> {
        self.usage.borrow()
    }

    pub fn set_catalog(&self, catalog: Arc<Catalog>) {
        self.catalog.replace(catalog);
        self.catalog_digest.set(None);
    }

    /// Like [`LocalNode::set_catalog`], if only locks and decisions have changed.
    pub fn set_transactions(&self, catalog: Arc<Catalog>) {
        self.catalog.replace(catalog);
    }

    pub fn shared_catalog_digest(&self) -> u64 {
        let digest = self
            .catalog_digest
            .get()
            .unwrap_or_else(|| self.catalog().shared_digest());
        self.catalog_digest.set(Some(digest));
        digest
    }

    /// Whether the bootstrap is still forming its groups.
    pub fn is_bootstrapping(&self) -> bool {
        self.catalog().planned_group_count() > 1
    }

    pub fn map(&self) -> Ref<'_, GroupMap> {
        self.cluster.group_map.borrow()
    }

    pub fn map_mut(&self) -> RefMut<'_, GroupMap> {
        self.cluster.group_map.borrow_mut()
    }

    /// Makes the forwarder check its queues again.
    pub fn on_map_change(&self) {
        self.has_map_changed.set(true);
        self.wake_event_loop();
    }

    #[inline]
    pub fn has_map_changed(&self) -> bool {
        self.has_map_changed.get()
    }

    pub fn take_map_change(&self) -> bool {
        self.has_map_changed.take()
    }

    pub fn wake_event_loop(&self) {
        self.rpc().sequencer.parker().notify();
    }

    pub fn rpc(&self) -> &Rc<Rpc> {
        &self.cluster.rpc
    }

    pub fn group(&self) -> &Group {
        &self.cluster.rpc.group
    }

    pub fn catalog(&self) -> Arc<Catalog> {
        self.catalog.borrow().clone()
    }

    pub fn is_leader_with_quorum(&self) -> bool {
        let raft_status = self.group().status();
        raft_status.is_leader && raft_status.has_quorum
    }

    /// The last entry that this node has passed to its shards.
    pub fn applied_position(&self) -> GroupPosition {
        let position = self.rpc().sequencer.position();
        GroupPosition {
            group: self.group().id(),
            generation: epoch_of(position.term) / RECOVERY_EPOCH_STEP,
            index: position.index,
        }
    }

    pub fn has_stopped(&self) -> bool {
        self.group().status().has_failed
    }

    /// Waits up to `timeout_ms` for `is_done`. Returns false on a timeout or if the node stops.
    pub async fn wait_until(&self, timeout_ms: u64, is_done: impl Fn() -> bool) -> bool {
        let deadline = Deadline::in_ms(timeout_ms);
        while !is_done() {
            if deadline.has_passed() || self.has_stopped() {
                return false;
            }
            rt::sleep(CONDITION_POLL_INTERVAL).await;
        }
        true
    }

    /// Awaits `response`, or returns `None` if the node stops first.
    pub async fn unless_stopped<T>(&self, response: impl Future<Output = T>) -> Option<T> {
        let mut response = pin!(response);
        while !self.has_stopped() {
            if let Some(response) = net::with_timeout(STOP_POLL_INTERVAL, &mut response).await {
                return Some(response);
            }
        }
        None
    }

    /// Awaits the `response` to a call that was just sent to the leader of `group`, and may take long on a slow link.
    /// Returns `None` once the group has another leader, or this node stops. Only the connection has a timeout, for lack
    /// of progress.
    pub async fn await_transfer<T>(
        &self,
        group: u16,
        response: impl Future<Output = T>,
    ) -> Option<T> {
        let leader = || self.leader_of(group).map(|(id, _)| id);
        let (sent_to, mut response) = (leader(), pin!(response));
        while !self.has_stopped() && [None, sent_to].contains(&leader()) {
            if let Some(response) = net::with_timeout(STOP_POLL_INTERVAL, &mut response).await {
                return Some(response);
            }
        }
        None
    }

    /// Runs the internal command `id` in this node's Raft group, and returns its reply.
    ///
    /// # Errors
    /// If the command is rejected or fails, or its outcome is unknown.
    pub async fn run_internal_command(
        &self,
        id: u16,
        arguments: &[&[u8]],
    ) -> Result<Reply, Failure> {
        self.await_internal_command(self.submit_internal_command(id, arguments))
            .await
    }

    pub fn submit_internal_command(&self, id: u16, arguments: &[&[u8]]) -> SubmittedCommand {
        let durability = Durability::High;
        #[cfg(feature = "sim")]
        let durability = match rt::sim::has_bug(rt::sim::Bug::ImportWithoutFsync) {
            true if id == crate::command::moves::TAKE_ID => Durability::Low,
            _ => durability,
        };
        let (mut command, mut request) = (Vec::new(), RemoteRequest::with_durability(durability));
        mutation::write_slices(&mut command, id, mutation::NO_SINGLE_SLOT, 0, arguments);
        let is_read = by_id(id).is_some_and(|spec| !spec.writes());
        request.push(&command, is_read, Protocol::Resp2);
        self.rpc()
            .sequencer
            .submit_proxied_request(request.to_bytes(), None)
    }

    pub async fn await_internal_command(
        &self,
        submitted: SubmittedCommand,
    ) -> Result<Reply, Failure> {
        let response = self
            .unless_stopped(submitted.ok_or(Unavailable::NoLeader)?)
            .await;
        let response = response.and_then(Result::ok).ok_or(Unavailable::Stopping)?;
        let replies = response
            .and_then(decode_replies)
            .ok_or(Unavailable::NoLeader)?
            .replies;
        let mut reply = replies.into_iter().next().ok_or(Unavailable::NoLeader)?;
        decode_reply(&mut reply, &[]);
        match crate::net::resp::parse(&crate::net::resp::into_result(reply)?) {
            Some(Reply::Error(reason)) => Err(Error::new(reason).into()),
            Some(reply) => Ok(reply),
            None => Err(Unavailable::NoLeader.into()),
        }
    }

    /// Builds the header of an RPC request of type `kind`.
    pub fn request_header(&self, kind: PeerCall) -> BytesMut {
        request_header(kind, self.cluster.cluster_id.get())
    }

    /// Sends an RPC to a node, which may be this node itself.
    pub fn call_node(
        &self,
        to: &NodeAddress,
        request: BytesMut,
    ) -> LocalBoxFuture<'static, Result<Bytes, CallError>> {
        self.call_node_with_encoder(to, |out| out.put_slice(&request))
    }

    /// Like [`LocalNode::call_node`], but `encode` writes the request directly into the send buffer.
    pub fn call_node_with_encoder(
        &self,
        to: &NodeAddress,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> LocalBoxFuture<'static, Result<Bytes, CallError>> {
        if *to != self.cluster.address {
            return self.rpc().transport.call_with_encoder(to, encode);
        }
        let mut request = Vec::new();
        encode(&mut request);
        let response = self.dispatcher.call(self.cluster.local.id, request.into());
        Box::pin(async { response.await.map_err(CallError::Refused) })
    }

    /// The leader of a group: its id and its address.
    pub fn leader_of(&self, id: u16) -> Option<(u64, NodeAddress)> {
        if id == self.group().id() {
            let leader = self
                .group()
                .leader()
                .filter(|_| self.group().has_quorum())?;
            return Some((leader.id, address_of(&leader)));
        }
        let map = self.map();
        map.leader(id)
            .map(|leader| (leader.id, leader.address.clone()))
    }

    /// The id and address of each known member of `group`.
    pub fn members_of(&self, group: u16) -> Vec<(u64, NodeAddress)> {
        if group == self.group().id() {
            return self.rpc().members();
        }
        let map = self.map();
        let members = map.members().filter(|(id, _)| *id == group);
        members
            .map(|(_, member)| (member.id, member.address.clone()))
            .collect()
    }

    pub fn check_still_leader(&self, term: u64) -> Result<(), MembershipChangeError> {
        match self.is_leader_with_quorum() && self.group().status().term == term {
            true => Ok(()),
            false => Err(Unavailable::NoLeader.into()),
        }
    }

    /// If this node is in a new group that does not own its slots yet: the split that created the group, and the id of
    /// the parent group, which commits or aborts it.
    pub fn awaited_split(&self) -> Option<(SplitAttempt, u16)> {
        let catalog = self.catalog.borrow();
        // If the new group has no quorum, its fork entry is not applied, and the catalog still shows the split as the
        // old group sees it.
        let forked = catalog
            .undecided_split()
            .map(|attempt| (attempt, catalog.group_id()));
        // During log replay, the catalog also shows earlier splits, which created this group's ancestors. Ignore those.
        let awaited = catalog.awaited_split().or(forked);
        awaited.filter(|(attempt, _)| attempt.group == self.group().id())
    }

    pub fn is_retired(&self, group: u16) -> bool {
        self.map().owners().is_retired(group)
    }
}

/// Builds the header of a request to a node of cluster `cluster_id`.
pub fn request_header(kind: PeerCall, cluster_id: u64) -> BytesMut {
    let mut request = BytesMut::from(&[kind as u8][..]);
    request.put_u64_le(cluster_id);
    request
}

pub fn ok_response(result: &[u8]) -> Bytes {
    [&rpc::ok()[..], result].concat().into()
}

pub fn invalid_request_error<T>(reason: impl Into<String>) -> Result<T, MembershipChangeError> {
    Err(MembershipChangeError::Invalid(reason.into()))
}

pub fn retryable_error<T>(reason: impl Into<String>) -> Result<T, MembershipChangeError> {
    Err(MembershipChangeError::Timeout(reason.into()))
}

/// Checks that no other group owns some of this group's slots, as it may if a forced recovery has lost a split. A
/// new group on those slots would supersede that owner, which would then drop its keys.
pub async fn check_sole_slot_owner(node: &LocalNode) -> Result<(), MembershipChangeError> {
    let conflict = || {
        let (map, catalog) = (node.map(), node.catalog());
        let slots = catalog.home_range();
        let mut others = map
            .groups_with_final_split()
            .map(|one| one.group)
            .filter(|id| *id != slots.start);
        others.find_map(|id| match slots.contains(id) {
            true => Some(format!("group {id} has the slots from {id} on")),
            false => (catalog.generation() > 0 && !map.has_had_leader(id)).then(|| {
                format!(
                    "group {id} has not answered, and may know of a split that a forced recovery has lost: \
                     bring it back or restore it first"
                )
            }),
        })
    };
    // A newly started leader needs a round of gossip before it has reports of the other groups.
    node.wait_until(GOSSIP_INTERVAL_MS, || conflict().is_none())
        .await;
    conflict().map_or(Ok(()), retryable_error)
}
