//! Partitioning: coordinates this node's Raft group with the other groups. Runs on the Raft core.
//!
//! Each group serves one range of slots. A *split* turns some of a group's learners into a new group, which takes over
//! the upper part of the range. The *shared catalog* holds the settings, users and scripts that all groups have in
//! common.
//!
//! | file | what it does |
//! |---|---|
//! | `split` | `RAFT SPLIT`: checks the conditions, and proposes the split entry |
//! | `objections` | the preconditions of a split, and which of them `FORCE` overrides |
//! | `decision` | ends the split: the old group hands over the slots, or aborts |
//! | `maintenance` | after a split, the leader removes the moved learners and keys, and continues a bootstrap |
//! | `unowned` | makes the replicas drop the keys of other groups |
//! | `gossip`, `caller` | keep the map of the groups current |
//! | `survey`, `fence` | query the other groups before a forced recovery, and stop the nodes that it supersedes |
//! | `forwarder`, `calls` | order and send the commands of this node's clients that other groups run |
//! | `serve` | runs the commands of other groups' clients |
//! | `mirror` | keeps the shared catalog equal to the first group's |
//! | `usage` | tracks shard sizes, and client commands that a split would affect |
//!
//! Invariants
//! - A group serves a slot only while its own log says so (`catalog/owned_slots.rs`, `shard/ownership.rs`).
//! - A group is created by a committed entry of the group that it splits from (`raft/lineage.rs`), never by a message.
//! - A slot belongs to the group with the highest id (first slot) at or below it, among the groups whose split is
//!   final. If that group has several histories, the one with the highest epoch owns the slot.
//! - A forwarded command is sent again only if it has certainly not run, or is a read.
//! - The commands of one connection on one slot run in their order.
//!
//! A request is its `PeerCall` code, the cluster id (u64) and a payload. The responses below follow the status byte 0.
//! Booleans take one byte.
//!
//! - `GroupReports` (80): whether to return the whole map, then the sender's identity (see `caller`). The response has
//!   the groups' reports (see `group_map`).
//! - `GroupRun` (81): the target group (u16), whether the commands change the shared catalog, then the commands (see
//!   `order::remote`). For the response, see `serve`.
//! - `GroupAcks` (82): the group (u16), a log index (u64), the required number of replicas (u8), whether the entry must
//!   be on their disks, and a timeout in ms (u16). The response is the number of replicas that have the entry (u8).
//! - `CatalogDifference` (83): the hashes of the caller's shared catalog rows. The response is the catalog change that
//!   brings the caller up to date.
//! - `MirrorCatalog` (84): a revision of the shared catalog (u64). The empty response is sent once the node has applied
//!   it.
//! - `SplitObjections` (85) has no payload. The response is a text that says why a split needs `FORCE`, or is empty.
//! - `CleanSlots` (86) has no payload. The response is the start and end of the node's slot range (u16 each), or is
//!   empty while the node still has keys outside that range.
//! - `DecideSplit` (87): the old group (u16), the new group (u16), the new group's epoch (u32), and whether the new
//!   group has committed its first entry. The response is 1 if the slots are handed over, 2 if the split was aborted, 3
//!   if the old group has no handover but may have lost it in a forced recovery, and empty if the split is undecided.
//! - `SharedCatalog` (88) has no payload. The response is this node's copy, encoded as a catalog change.

mod caller;
mod calls;
mod decision;
pub mod fence;
mod forwarder;
#[cfg(test)]
mod forwarder_tests;
mod gossip;
mod maintenance;
mod mirror;
mod objections;
mod serve;
mod split;
pub mod survey;
mod unowned;
pub mod usage;
mod walk;

use std::cell::{Cell, OnceCell, RefCell};
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use futures::future::LocalBoxFuture;

use crate::base::address::NodeAddress;
use crate::base::config::Durability;
use crate::base::error::Unavailable;
use crate::catalog::{Catalog, SplitAttempt};
use crate::command::{by_id, mutation};
use crate::net::resp::Protocol;
use crate::net::resp::owned::Reply;
use crate::node::cluster::membership::{Cluster, Partitioner};
use crate::node::cluster::rpc::{self, Rpc};
use crate::node::order::gate::Gate;
use crate::node::order::remote::{Request, decode_replies};
use crate::raft::{CallError, ChangeError, Group, PeerCall, PeerHandler, response};
use crate::rt::{self, net};

use caller::GossipCaller;
pub use forwarder::ForwardReply;
use forwarder::Forwarder;
use gossip::Gossip;
pub use gossip::{GROUP_MAP_KEY, Routes, load_stored_map};
use usage::PartitionUsage;

/// How often a task that waits for the shards checks whether the node has stopped.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Poll interval for conditions that have no notification.
const CONDITION_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// This node's partitioning state.
pub struct Groups {
    cluster: Rc<Cluster>,
    /// Serves the calls that this node addresses to itself.
    dispatcher: Rc<dyn PeerHandler>,
    /// The Raft core's copy of the catalog.
    catalog: RefCell<Arc<Catalog>>,
    usage: RefCell<PartitionUsage>,
    /// Number of Redis replicas of this node.
    replica_count: Cell<usize>,
    forwarder: RefCell<Forwarder>,
    gossip: Gossip,
    split_lock: TaskLock,
    maintenance_lock: TaskLock,
    /// Guards the steps that must not wait for `maintenance_lock`.
    urgent_step_lock: TaskLock,
    mirror_lock: TaskLock,
    /// The catalog has changed since [`Groups::maintain`] last ran.
    is_maintenance_due: Cell<bool>,
    /// While this leader waits for a new group to request its slots: the split, this leader's term, and the monotonic
    /// time at which the wait began.
    undecided_since: Cell<Option<((SplitAttempt, u64), u64)>>,
    /// Cached digest of the catalog's shared part.
    catalog_digest: Cell<Option<u64>>,
    is_fencing: Cell<bool>,
    fence_reason: OnceCell<String>,
}

/// A non-blocking lock that admits one task at a time.
#[derive(Default)]
struct TaskLock(Rc<Cell<bool>>);

struct TaskGuard(Rc<Cell<bool>>);

impl TaskLock {
    /// Returns `None` if another task holds the lock.
    fn try_lock(&self) -> Option<TaskGuard> {
        (!self.0.replace(true)).then(|| TaskGuard(self.0.clone()))
    }
}

impl Drop for TaskGuard {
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
            replica_count: Cell::new(0),
            forwarder: RefCell::default(),
            split_lock: TaskLock::default(),
            maintenance_lock: TaskLock::default(),
            urgent_step_lock: TaskLock::default(),
            mirror_lock: TaskLock::default(),
            is_maintenance_due: Cell::new(false),
            undecided_since: Cell::new(None),
            catalog_digest: Cell::new(None),
            is_fencing: Cell::new(false),
            fence_reason: OnceCell::new(),
        });
        groups.update_gate();
        let weak: Weak<Groups> = Rc::downgrade(&groups);
        groups.cluster.partitioner.get_or_init(|| weak);
        groups
    }

    /// Attaches the usage counters that the cores update. Called once, before they serve.
    pub fn attach_usage(&self, usage: PartitionUsage) {
        self.usage.replace(usage);
    }

    pub fn on_catalog_change(&self, catalog: Arc<Catalog>) {
        self.is_maintenance_due
            .set(catalog.awaited_split().is_some());
        self.catalog.replace(catalog);
        self.catalog_digest.set(None);
        self.apply_split_decisions();
        self.update_gate();
    }

    /// Makes the sequencer delay this node's commands while its group has no slots, or may have been superseded by a
    /// forced recovery without this node.
    fn update_gate(&self) {
        let slots = self.catalog.borrow().slots();
        let is_in_doubt = self.is_fencing.get() || self.gossip.is_first_round_due();
        self.rpc()
            .sequencer
            .set_admission_gate(match slots.count() {
                _ if self.cluster.local.is_witness => Gate::Open,
                1.. if !is_in_doubt => Gate::OpenIn(slots.start),
                _ => Gate::Closed,
            });
    }

    /// Called about ten times a second, with the number of this node's Redis replicas.
    pub fn tick(self: &Rc<Self>, replicas: usize) {
        self.replica_count.set(replicas);
        self.apply_split_decisions();
        self.gossip_when_due();
        if self.cluster.group_map.borrow().version() > 0 || self.catalog().is_partitioned() {
            self.expire_calls();
            self.maintain();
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

    /// Runs an internal command in this group.
    ///
    /// # Errors
    /// If the command is rejected or fails, or its outcome is unknown.
    async fn run_internal(&self, id: u16, arguments: &[&[u8]]) -> Result<Reply, ChangeError> {
        let (mut command, mut request) = (Vec::new(), Request::with_durability(Durability::High));
        mutation::write_slices(&mut command, id, mutation::NO_SINGLE_SLOT, 0, arguments);
        let is_read = by_id(id).is_some_and(|spec| !spec.writes());
        request.push(&command, is_read, Protocol::Resp2);
        let submitted = self.rpc().sequencer.submit_proxied(request.to_bytes());
        let response = self
            .unless_stopped(submitted.ok_or(Unavailable::NoLeader)?)
            .await;
        let response = response.and_then(Result::ok).ok_or(Unavailable::Stopping)?;
        let replies = response
            .and_then(decode_replies)
            .ok_or(Unavailable::NoLeader)?
            .replies;
        match replies
            .first()
            .and_then(|reply| crate::net::resp::parse(reply))
        {
            Some(Reply::Error(reason)) => Err(ChangeError::Timeout(reason)),
            Some(reply) => Ok(reply),
            None => Err(Unavailable::NoLeader.into()),
        }
    }

    /// Builds the header of a request of this kind.
    fn request(&self, kind: PeerCall) -> BytesMut {
        request(kind, self.cluster.cluster_id.get())
    }

    /// Calls a node, which may be this one.
    fn call_node(
        self: &Rc<Self>,
        to: &NodeAddress,
        request: BytesMut,
    ) -> LocalBoxFuture<'static, Result<Bytes, CallError>> {
        self.call_node_with(to, |out| out.put_slice(&request))
    }

    /// As [`Groups::call_node`], with the request that `encode` appends to the send buffer.
    fn call_node_with(
        self: &Rc<Self>,
        to: &NodeAddress,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> LocalBoxFuture<'static, Result<Bytes, CallError>> {
        if *to != self.cluster.address {
            return self.rpc().transport.call_with(to, encode);
        }
        let mut request = Vec::new();
        encode(&mut request);
        let response = self.dispatcher.call(self.cluster.local.id, request.into());
        Box::pin(async { response.await.map_err(CallError::Refused) })
    }

    /// Checks the cluster id in a request's header. Returns the body after it, or the error response.
    pub fn check_header(self: &Rc<Self>, request: &Bytes) -> Result<Bytes, Bytes> {
        let cluster_id = self.cluster.cluster_id.get();
        if cluster_id != 0 && request.get(1..9) == Some(&cluster_id.to_le_bytes()) {
            return Ok(request.slice(9..));
        }
        if let Some(caller) = GossipCaller::from_request(request)
            && let Some(claimed) = caller.claimed_group
        {
            self.handle_claim(&caller, claimed);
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

    pub fn serve_objections(&self) -> Bytes {
        ok_response(self.objection().unwrap_or_default().as_bytes())
    }

    pub fn serve_shared_catalog(&self) -> Bytes {
        if self.cluster.local.is_witness {
            return response::unsupported();
        }
        ok_response(&self.catalog().shared_copy().to_bytes())
    }
}

/// Builds the header of a request to a node of cluster `cluster_id`.
fn request(kind: PeerCall, cluster_id: u64) -> BytesMut {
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
    ) -> LocalBoxFuture<'static, Result<(), ChangeError>> {
        Box::pin(async move {
            match self.is_bootstrapping() {
                true => Err(ChangeError::Timeout(
                    "the bootstrap is still forming its groups".into(),
                )),
                false => self.split_off(ids, slot, force).await,
            }
        })
    }

    fn abort_split(self: Rc<Self>) -> LocalBoxFuture<'static, Result<(), ChangeError>> {
        Box::pin(async move { self.abort_on_request().await })
    }

    fn destination_group(&self, address: &str) -> Option<u16> {
        let group = self.catalog().departed_to_group(address);
        group.filter(|group| *group != self.group().id())
    }

    fn is_bootstrapping(&self) -> bool {
        self.catalog().planned_groups() > 1
    }

    fn has_unknown_groups(&self) -> bool {
        let map = self.cluster.group_map.borrow();
        let has_split =
            self.catalog().slots().count() < crate::base::slot::SLOTS || !map.is_empty();
        has_split && map.has_gap()
    }
}
