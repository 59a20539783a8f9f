//! Partitioning: coordinates this node's Raft group with the other groups. Runs on the core that runs Raft.
//!
//! Each group serves some of the slots. A *split* turns some of a group's learners into a new group, which takes over
//! the upper part of them. The *shared catalog* holds the settings, users and scripts that all groups have in
//! common. It is a section of the *catalog*, a group's replicated state other than keys.
//!
//! | file | what it does |
//! |---|---|
//! | `split` | `RAFT SPLIT`: checks the conditions, and proposes the split entry |
//! | `objections` | the preconditions of a split, and which of them `FORCE` overrides |
//! | `decision` | commits the split by handing the slots to the new group, or aborts it |
//! | `maintenance` | after a split, the leader removes the moved learners and keys, and continues a bootstrap |
//! | `unowned` | makes the replicas delete the keys that belong to another group after a split |
//! | `moves` | moves slots between groups, and retires a group without slots |
//! | `gossip`, `caller` | keep the *group map* (each group's slots, leader and members) current |
//! | `survey`, `fence` | query the other groups before a forced recovery, and stop the nodes that it supersedes |
//! | `forwarder`, `calls` | queue and send the commands of local clients whose slots belong to other groups |
//! | `serve` | runs the commands that nodes of other groups forward to this group |
//! | `fan_out`, `waits`, `parts` | run keyspace-wide and blocking commands as parts, under `keyspace-scope cluster` |
//! | `transactions` | runs commands and transactions over several slots atomically, under the same setting |
//! | `events` | brings other groups' key events to this node's blocked, tracking and subscribed clients |
//! | `mirror` | copies the shared catalog from the first group, which owns slot 0 |
//! | `usage` | tracks shard sizes, and client commands that a split would affect |
//!
//! Invariants
//! - A group serves a slot only while its own log says so (`catalog/owned_slots.rs`, `shard/ownership.rs`).
//! - A group is created by a committed entry of the group that it splits from (`raft/lineage.rs`), never by a message.
//! - A group's id is the start of its home range. A slot that has never moved belongs to
//!   the group with the highest id at or below that slot, among the
//!   groups whose split is committed. If forced recoveries have left several incarnations of that group, the one with
//!   the highest epoch owns the slot.
//! - A forwarded command is sent again only if it has certainly not run, or is a read.
//! - The commands of one connection on one slot run in the order in which the client sent them.
//!
//! RPC formats: a request consists of its `PeerCall` code, the cluster id (u64) and the payload that is listed below. A
//! successful response consists of the status byte 0 and the listed content. Booleans take one byte.
//!
//! - `GroupReports` (80): whether to return the whole map, then the sender's identity (see `caller`). The response has
//!   the groups' reports (see `group_map`).
//! - `RunForwardedCommands` (81): the target group (u16), whether the commands change the shared catalog, then the
//!   commands (see `order::remote`). For the response, see `serve`.
//! - `MoveSlots` (91): see `moves/calls.rs`.
//! - `PollKeyEvents` (92): see `events`.
//! - `WaitForForwardedWriteAcks` (82): the group (u16), a log index (u64), the required number of replicas (u8),
//!   whether the entry must be on their disks, and a timeout in ms (u16). The response is the number of replicas that
//!   have the entry (u8).
//! - `CatalogDifference` (83): the hashes of the caller's shared catalog rows. The response is the catalog change that
//!   brings the caller up to date.
//! - `UpdateSharedCatalog` (84): a revision of the shared catalog (u64). The empty response is sent once the node has
//!   applied it.
//! - `SplitObjections` (85) has no payload. The response is a text that says why a split needs `FORCE`, or is empty.
//! - `SlotsIfNoUnownedKeys` (86) has no payload. The response is the start and end of each range of slots that the node
//!   keeps (u16 each; two zeros if there is none), or is empty while the node still has keys outside them.
//! - `DecideSplit` (87): the old group (u16), the new group (u16), the new group's epoch (u32), and whether the new
//!   group has committed its first entry. The response is 1 if the slots are handed over, 2 if the split was aborted, 3
//!   if the old group has no handover but may have lost it in a forced recovery, and empty if the split is undecided.
//! - `SharedCatalog` (88) has no payload. The response is this node's copy, encoded as a catalog change.
//! - `RunForwardedCommandsWithId` (90): as `RunForwardedCommands`, with a call id (`order::call_id`) before the group.

mod caller;
mod calls;
mod decision;
pub mod events;
mod fan_out;
pub mod fence;
mod forwarder;
#[cfg(test)]
mod forwarder_tests;
mod gossip;
mod maintenance;
mod mirror;
pub mod moves;
mod objections;
mod parts;
mod serve;
mod split;
pub mod survey;
mod transactions;
mod unowned;
pub mod usage;
mod waits;
mod walk;

use std::cell::{Cell, OnceCell, RefCell};
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use futures::future::LocalBoxFuture;

use crate::base::address::NodeAddress;
use crate::base::clock;
use crate::base::config::Durability;
use crate::base::error::{ErrorCode, Unavailable};
use crate::catalog::{Catalog, SplitAttempt};
use crate::command::{by_id, mutation};
use crate::net::resp::Protocol;
use crate::net::resp::owned::Reply;
use crate::node::cluster::membership::{Cluster, Partitioner};
use crate::node::cluster::rpc::{self, Rpc};
use crate::node::order::gate::AdmissionGate;
use crate::node::order::remote::{RemoteRequest, decode_replies, decode_reply};
use crate::raft::{CallError, Group, MembershipChangeError, PeerCall, PeerHandler, response};
use crate::rt::{self, net};

use caller::GossipCaller;
pub use events::GroupOutput;
pub use forwarder::ForwardedCommandReply;
use forwarder::Forwarder;
use gossip::Gossip;
pub use gossip::{GROUP_MAP_KEY, Routes, load_stored_map};
use usage::PartitioningStats;

pub fn no_peer_port() -> Unavailable {
    ErrorCode::ClusterDown.with("this node has no peer port to reach other groups")
}

/// How often a task that waits for the shards checks whether the node has stopped.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Poll interval for conditions that have no notification.
const CONDITION_POLL_INTERVAL: Duration = Duration::from_millis(1);

type SubmittedCommand = Option<futures::channel::oneshot::Receiver<Option<Bytes>>>;

/// This node's partitioning state.
pub struct Groups {
    cluster: Rc<Cluster>,
    /// Serves the RPCs that this node sends to itself.
    dispatcher: Rc<dyn PeerHandler>,
    /// This core's copy of the catalog.
    catalog: RefCell<Arc<Catalog>>,
    usage: RefCell<PartitioningStats>,
    /// The number of Redis replicas that are attached to this node with `PSYNC`.
    redis_replica_count: Cell<usize>,
    forwarder: RefCell<Forwarder>,
    pending_parts: parts::PendingParts,
    waits: waits::RemoteWaits,
    transactions: transactions::Transactions,
    event_source: RefCell<events::Source>,
    event_listener: RefCell<events::Listener>,
    output: RefCell<Vec<GroupOutput>>,
    gossip: Gossip,
    split_lock: TaskLock,
    maintenance_lock: TaskLock,
    /// Used instead of `maintenance_lock` by the maintenance steps that must not wait for a running step.
    urgent_maintenance_lock: TaskLock,
    catalog_mirror_lock: TaskLock,
    /// The catalog has changed since [`Groups::run_split_maintenance`] last ran.
    is_maintenance_due: Cell<bool>,
    /// While this leader waits for a new group to request its slots: the split, this leader's term, and the monotonic
    /// time at which the wait began.
    split_undecided_since: Cell<Option<((SplitAttempt, u64), u64)>>,
    /// The cached digest of the shared catalog.
    catalog_digest: Cell<Option<u64>>,
    is_fencing: Cell<bool>,
    fence_reason: OnceCell<String>,
    moves: moves::MoveState,
}

/// A non-blocking lock that admits one task at a time.
#[derive(Default)]
struct TaskLock(Rc<Cell<bool>>);

struct TaskLockGuard(Rc<Cell<bool>>);

impl TaskLock {
    /// Returns `None` if another task holds the lock.
    fn try_lock(&self) -> Option<TaskLockGuard> {
        (!self.0.replace(true)).then(|| TaskLockGuard(self.0.clone()))
    }
}

impl Drop for TaskLockGuard {
    fn drop(&mut self) {
        self.0.set(false);
    }
}

impl Groups {
    pub fn start(cluster: Rc<Cluster>, dispatcher: Rc<dyn PeerHandler>) -> Rc<Groups> {
        let groups = Rc::new(Groups {
            gossip: Gossip::new(&cluster),
            cluster,
            dispatcher,
            catalog: RefCell::default(),
            usage: RefCell::default(),
            redis_replica_count: Cell::new(0),
            forwarder: RefCell::default(),
            pending_parts: parts::PendingParts::default(),
            waits: waits::RemoteWaits::default(),
            transactions: transactions::Transactions::default(),
            event_source: RefCell::default(),
            event_listener: RefCell::default(),
            output: RefCell::default(),
            split_lock: TaskLock::default(),
            maintenance_lock: TaskLock::default(),
            urgent_maintenance_lock: TaskLock::default(),
            catalog_mirror_lock: TaskLock::default(),
            is_maintenance_due: Cell::new(false),
            split_undecided_since: Cell::new(None),
            catalog_digest: Cell::new(None),
            is_fencing: Cell::new(false),
            fence_reason: OnceCell::new(),
            moves: moves::MoveState::default(),
        });
        groups.update_admission_gate();
        let weak: Weak<Groups> = Rc::downgrade(&groups);
        groups.cluster.partitioner.get_or_init(|| weak);
        groups
    }

    /// Attaches the statistics that the cores update. Called once, before the cores serve clients.
    pub fn attach_usage(&self, usage: PartitioningStats) {
        self.usage.replace(usage);
    }

    pub fn on_catalog_change(&self, catalog: Arc<Catalog>) {
        self.is_maintenance_due
            .set(catalog.awaited_split().is_some() || catalog.outgoing_move().is_some());
        self.catalog.replace(catalog);
        self.catalog_digest.set(None);
        self.apply_split_decisions();
        self.update_admission_gate();
    }

    /// Like [`Groups::on_catalog_change`], if only locks and decisions have changed.
    pub fn on_transactions_change(&self, catalog: Arc<Catalog>) {
        self.catalog.replace(catalog);
    }

    /// Holds this node's commands back from the log while its group has no slots, or may have been superseded by a
    /// forced recovery without this node.
    fn update_admission_gate(&self) {
        let slots = self.catalog.borrow().home_range();
        let is_in_doubt = self.is_fencing.get() || self.gossip.is_first_round_due();
        self.rpc()
            .sequencer
            .set_admission_gate(match slots.count() {
                _ if self.cluster.local.is_witness => AdmissionGate::Open,
                1.. if !is_in_doubt => AdmissionGate::OpenInGroup(slots.start),
                _ => AdmissionGate::Closed,
            });
    }

    /// Called about ten times a second, with the number of this node's Redis replicas.
    pub fn tick(self: &Rc<Self>, replicas: usize) {
        self.redis_replica_count.set(replicas);
        self.apply_split_decisions();
        self.gossip_when_due();
        if !self.waits.is_empty() {
            self.listen(events::EventKind::ReadyKey);
        }
        self.update_event_demands();
        self.event_source
            .borrow_mut()
            .end_idle_streams(clock::monotonic_ms());
        if self.cluster.group_map.borrow().version() > 0 || self.catalog().is_partitioned() {
            self.expire_calls();
            self.tick_transactions();
            self.run_split_maintenance();
        }
    }

    /// Whether this node is executing `RAFT SPLIT`.
    pub fn is_splitting(&self) -> bool {
        self.split_lock.0.get()
    }

    fn rpc(&self) -> &Rc<Rpc> {
        &self.cluster.rpc
    }

    fn group(&self) -> &Group {
        &self.cluster.rpc.group
    }

    fn catalog(&self) -> Arc<Catalog> {
        self.catalog.borrow().clone()
    }

    fn is_leader_with_quorum(&self) -> bool {
        let raft_status = self.group().status();
        raft_status.is_leader && raft_status.has_quorum
    }

    fn has_stopped(&self) -> bool {
        self.group().status().has_failed
    }

    /// Waits up to `timeout_ms` for `is_done`. Returns false on a timeout or if the node stops.
    async fn wait_until(&self, timeout_ms: u64, is_done: impl Fn() -> bool) -> bool {
        let deadline = Instant::now() + Duration::from_millis(timeout_ms);
        while !is_done() {
            if Instant::now() > deadline || self.has_stopped() {
                return false;
            }
            rt::sleep(CONDITION_POLL_INTERVAL).await;
        }
        true
    }

    /// Awaits `response`, or returns `None` if the node stops first.
    async fn unless_stopped<T>(&self, response: impl Future<Output = T>) -> Option<T> {
        let mut response = pin!(response);
        while !self.has_stopped() {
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
    async fn run_internal_command(
        &self,
        id: u16,
        arguments: &[&[u8]],
    ) -> Result<Reply, MembershipChangeError> {
        self.await_internal_command(self.submit_internal_command(id, arguments))
            .await
    }

    fn submit_internal_command(&self, id: u16, arguments: &[&[u8]]) -> SubmittedCommand {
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

    async fn await_internal_command(
        &self,
        submitted: SubmittedCommand,
    ) -> Result<Reply, MembershipChangeError> {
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
            Some(Reply::Error(reason)) => Err(MembershipChangeError::Timeout(reason)),
            Some(reply) => Ok(reply),
            None => Err(Unavailable::NoLeader.into()),
        }
    }

    /// Builds the header of an RPC request of type `kind`.
    fn request_header(&self, kind: PeerCall) -> BytesMut {
        request_header(kind, self.cluster.cluster_id.get())
    }

    /// Sends an RPC to a node, which may be this node itself.
    fn call_node(
        self: &Rc<Self>,
        to: &NodeAddress,
        request: BytesMut,
    ) -> LocalBoxFuture<'static, Result<Bytes, CallError>> {
        self.call_node_with_encoder(to, |out| out.put_slice(&request))
    }

    /// Like [`Groups::call_node`], but `encode` writes the request directly into the send buffer.
    fn call_node_with_encoder(
        self: &Rc<Self>,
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

    /// Checks the cluster id in a request's header. Returns the body after it, or the error response.
    pub fn check_cluster_id(self: &Rc<Self>, request: &Bytes) -> Result<Bytes, Bytes> {
        let cluster_id = self.cluster.cluster_id.get();
        if cluster_id != 0 && request.get(1..9) == Some(&cluster_id.to_le_bytes()) {
            return Ok(request.slice(9..));
        }
        if let Some(caller) = GossipCaller::from_request(request)
            && let Some(claimed) = caller.claimed_group
        {
            self.handle_address_claim(&caller, claimed);
        }
        Err(rpc::error(
            "belongs to another cluster, or has yet to learn the id of its own",
        ))
    }

    pub fn serve_gossip(self: Rc<Self>, request: &[u8], body: &[u8]) -> Bytes {
        self.serve_reports(
            body.first() == Some(&1),
            GossipCaller::from_request(request),
        )
    }

    pub fn serve_split_objections(&self) -> Bytes {
        ok_response(self.local_split_objection().unwrap_or_default().as_bytes())
    }

    pub fn serve_shared_catalog(&self) -> Bytes {
        if self.cluster.local.is_witness {
            return response::unsupported();
        }
        ok_response(&self.catalog().copy_shared_rows().to_bytes())
    }
}

/// Builds the header of a request to a node of cluster `cluster_id`.
fn request_header(kind: PeerCall, cluster_id: u64) -> BytesMut {
    let mut request = BytesMut::from(&[kind as u8][..]);
    request.put_u64_le(cluster_id);
    request
}

fn ok_response(result: &[u8]) -> Bytes {
    [&rpc::ok()[..], result].concat().into()
}

impl Partitioner for Groups {
    fn split(
        self: Rc<Self>,
        ids: Vec<u64>,
        slot: Option<u16>,
        force: bool,
    ) -> LocalBoxFuture<'static, Result<(), MembershipChangeError>> {
        Box::pin(async move {
            match self.is_bootstrapping() {
                true => Err(MembershipChangeError::Timeout(
                    "the bootstrap is still forming its groups".into(),
                )),
                false => self.split_group(ids, slot, force).await,
            }
        })
    }

    fn abort_split(self: Rc<Self>) -> LocalBoxFuture<'static, Result<(), MembershipChangeError>> {
        Box::pin(async move { self.abort_split_on_request().await })
    }

    fn destination_group(&self, address: &str) -> Option<u16> {
        let group = self.catalog().group_of_moved_node(address);
        let is_retired = |group: u16| self.cluster.group_map.borrow().owners().is_retired(group);
        group.filter(|group| *group != self.group().id() && !is_retired(*group))
    }

    fn is_bootstrapping(&self) -> bool {
        self.catalog().planned_group_count() > 1
    }

    fn has_unknown_groups(&self) -> bool {
        let map = self.cluster.group_map.borrow();
        let has_split =
            self.catalog().home_range().count() < crate::base::slot::SLOTS || !map.is_empty();
        has_split && map.has_unmapped_slots()
    }
}
