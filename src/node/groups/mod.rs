//! Partitioning: coordinates this node's Raft group with the other groups. Runs on the core that runs Raft.
//!
//! Each group serves some of the slots. A *split* turns some of a group's learners into a new group, which takes over
//! the upper part of them. The *shared catalog* holds the settings, users and scripts that all groups have in
//! common. It is a section of the *catalog*, a group's replicated state other than keys.
//!
//! | file | what it does |
//! |---|---|
//! | `local_node`, `leader_calls` | what the protocols below share: this node's log, map and peers, and requests to leaders |
//! | `splits` | `RAFT SPLIT`, its decision, and the cleanup after it |
//! | `moves`, `move_error`, `move_status` | moves slots between groups, and retires a group without slots |
//! | `gossip`, `caller` | keep the *group map* (each group's slots, leader and members) current |
//! | `survey`, `fence` | query the other groups before a forced recovery, and stop the nodes that it supersedes |
//! | `forwarder`, `calls` | queue and send the commands of local clients whose slots belong to other groups |
//! | `liveness` | keeps those commands from timing out while their group is only slow |
//! | `serve`, `reserve` | run the commands that nodes of other groups forward to this group, within `maxmemory` |
//! | `fan_out`, `waits`, `parts` | run keyspace-wide and blocking commands as parts, under `keyspace-scope cluster` |
//! | `transactions` | runs commands and transactions over several slots atomically, under the same setting |
//! | `scripts` | finds a script that `EVAL` has cached in another group |
//! | `cuts` | takes a checkpoint of each group at one instant, for backups |
//! | `events` | brings other groups' key events to this node's blocked, tracking and subscribed clients |
//! | `mirror` | copies the shared catalog from the first group, which owns slot 0 |
//! | `user_leases` | makes a change of the users hold on every node, also in a cluster of one group |
//! | `clients`, `client_query` | let `CLIENT LIST`, `PAUSE` and their relatives reach every node, also in a cluster of one group |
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
//! - `MoveSlots` (91): see `leader_calls`.
//! - `PollKeyEvents` (92): see `events`.
//! - `BackupCut` (94): see `cuts`.
//! - `WaitForForwardedWriteAcks` (82): the group (u16), a log index (u64), the required number of replicas (u8),
//!   whether the entry must be on their disks, and a timeout in ms (u16). The response is the number of replicas that
//!   have the entry (u8).
//! - `CatalogDifference` (83): the hashes of the caller's shared catalog rows. The response is the catalog change that
//!   brings the caller up to date. `SmallCatalogDifference` (93) is the same, but fails for a large change.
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
mod client_query;
pub mod clients;
pub mod cuts;
pub mod events;
mod fan_out;
pub mod fence;
mod forwarder;
#[cfg(test)]
mod forwarder_tests;
mod gossip;
mod leader_calls;
mod liveness;
mod local_node;
mod mirror;
mod move_error;
mod move_status;
pub mod moves;
#[cfg(test)]
mod order_model_tests;
mod parts;
mod read_pacing;
mod reserve;
mod scripts;
mod serve;
mod splits;
pub mod survey;
mod task_lock;
mod transactions;
pub mod usage;
pub mod user_leases;
mod waits;
mod walk;

use std::rc::{Rc, Weak};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::LocalBoxFuture;

use crate::base::clock;
use crate::base::error::{ErrorCode, Unavailable};
use crate::base::metrics::KeyspaceInfo;
use crate::base::slot::Placement;
use crate::catalog::Catalog;
use crate::net::resp::Failure;
use crate::node::cluster::membership::{Cluster, Partitioner};
use crate::node::cluster::rpc;
use crate::raft::{MembershipChangeError, PeerHandler};
use crate::shard::ForwardedCommand;

use caller::GossipCaller;
use calls::Forwarding;
use clients::ClusterClients;
use cuts::Cuts;

pub use events::GroupOutput;
use events::{EventListener, EventSource, Output};
use fence::Fence;
pub use forwarder::ForwardedCommandReply;
use gossip::Gossip;
pub use gossip::{GROUP_MAP_KEY, Routes, load_stored_map};
use leader_calls::LeaderCalls;
use local_node::LocalNode;
use mirror::CatalogMirror;
use moves::{MoveCommands, Moves};
use serve::ForwardedCommandServer;
use splits::{Maintenance, Splits, UnownedKeys};
use transactions::{Locks, Resolver, Transactions};
use user_leases::UserLeases;
use waits::RemoteWaits;

const OVERTAKEN_MESSAGE: &str =
    "the command has not run: the cluster was split, or keyspace-scope changed, meanwhile";

pub fn no_peer_port() -> Unavailable {
    ErrorCode::ClusterDown.with("this node has no peer port to reach other groups")
}

/// This node's protocols between groups. Each owns its state, and refers only to those that are built before it.
pub struct Groups {
    pub node: Rc<LocalNode>,
    pub fence: Rc<Fence>,
    pub gossip: Rc<Gossip>,
    pub mirror: Rc<CatalogMirror>,
    pub forwarding: Rc<Forwarding>,
    pub server: Rc<ForwardedCommandServer>,
    pub resolver: Rc<Resolver>,
    transactions: Rc<Transactions>,
    pub cuts: Rc<Cuts>,
    pub output: Rc<Output>,
    pub event_source: Rc<EventSource>,
    pub event_listener: Rc<EventListener>,
    pub user_leases: UserLeases,
    pub clients: Rc<ClusterClients>,
    pub waits: Rc<RemoteWaits>,
    pub splits: Rc<Splits>,
    pub unowned: Rc<UnownedKeys>,
    pub moves: Rc<Moves>,
    pub move_commands: Rc<MoveCommands>,
    maintenance: Rc<Maintenance>,
}

impl Groups {
    pub fn start(cluster: Rc<Cluster>, dispatcher: Rc<dyn PeerHandler>) -> Rc<Groups> {
        let node = LocalNode::new(cluster, dispatcher);
        let fence = Fence::new(&node);
        let move_status = Rc::default();
        let gossip = Gossip::new(&node, &fence, &move_status);
        let leader_calls = LeaderCalls::new(&node, &gossip);
        let mirror = CatalogMirror::new(&node, &gossip);
        let forwarding = Forwarding::new(&node, &gossip, &leader_calls);
        let locks = Locks::new(&node);
        let resolver = Resolver::new(&node, &leader_calls, &locks);
        let transactions = Transactions::new(&node, &gossip, &forwarding, &resolver);
        let output = Output::new(&node);
        let user_leases = UserLeases::new(&node, &gossip, &mirror, &output);
        let wait_queues = Rc::default();
        let event_listener = EventListener::new(&node, &gossip, &output, &wait_queues);
        let clients = ClusterClients::new(&node, &output, &leader_calls, &user_leases.settler);
        let splits = Splits::new(&node, &gossip, &fence, &locks, &clients);
        let unowned = UnownedKeys::new(&node);
        let moves = Moves::new(
            &node,
            &gossip,
            &leader_calls,
            &resolver,
            &locks,
            move_status,
            splits.lock(),
        );
        let groups = Rc::new(Groups {
            server: ForwardedCommandServer::new(&node, &gossip, &locks, &mirror),
            clients,
            cuts: Cuts::new(&node, &locks),
            event_source: EventSource::new(&node),
            waits: RemoteWaits::new(
                &node,
                &forwarding,
                &transactions,
                &output,
                &event_listener,
                &wait_queues,
                &user_leases.holder,
            ),
            move_commands: MoveCommands::new(&node, &leader_calls),
            maintenance: Maintenance::new(&node, &splits, &unowned, &moves, &mirror),
            node,
            fence,
            gossip,
            mirror,
            forwarding,
            resolver,
            transactions,
            output,
            user_leases,
            event_listener,
            splits,
            unowned,
            moves,
        });
        groups.fence.update_admission_gate();
        groups.fence.watch_for_former_cluster();
        let weak: Weak<Groups> = Rc::downgrade(&groups);
        groups.node.cluster.partitioner.get_or_init(|| weak);
        groups
    }

    pub fn on_catalog_change(&self, catalog: Arc<Catalog>) {
        self.maintenance.on_catalog_change(&catalog);
        self.node.set_catalog(catalog);
        self.gossip.apply_split_decisions();
        self.fence.update_admission_gate();
    }

    /// Called about ten times a second, with the number of this node's Redis replicas.
    pub fn tick(&self, replicas: usize) {
        self.splits.set_redis_replica_count(replicas);
        self.gossip.apply_split_decisions();
        self.gossip.gossip_when_due();
        self.user_leases.holder.tick();
        self.waits.tick();
        self.cuts.recorder.tick();
        self.event_listener.update_event_demands();
        self.event_source.end_idle_streams();
        if self.node.map().version() > 0 || self.node.catalog().is_partitioned() {
            self.forwarding.ask_slow_groups();
            self.forwarding.expire_calls();
            self.resolver.tick_transactions();
            self.maintenance.run_split_maintenance();
        }
    }

    /// Hands each command to the protocol that runs it in other groups.
    pub fn queue_for_forwarding(&self, commands: Vec<ForwardedCommand>, is_overdue: bool) {
        let now_ms = clock::monotonic_ms();
        let mut transactions = Vec::new();
        for command in commands {
            match command.placement {
                // A shard has declined it, so its connection may have other requests in flight.
                placement
                    if placement.needs_coordinator() && command.returned_by_group.is_some() =>
                {
                    self.forwarding
                        .push_reply(ForwardedCommandReply::returned(command, OVERTAKEN_MESSAGE));
                }
                Placement::AllSlots if scripts::is_lookup(&command) => {
                    scripts::start_lookup(&self.forwarding, command)
                }
                Placement::AllSlots if self.transactions.is_flush_over_groups(&command) => {
                    transactions.push(command)
                }
                Placement::AllSlots => {
                    fan_out::start(&self.forwarding, &self.transactions, command, is_overdue)
                }
                Placement::SeveralSlots => transactions.push(command),
                _ => self.forwarding.queue(command, is_overdue, now_ms),
            }
        }
        self.transactions
            .queue_transactions(transactions, is_overdue);
    }

    /// Whether the event loop has commands to forward, or replies to pass to clients.
    #[inline]
    pub fn has_work(&self) -> bool {
        self.forwarding.has_work() || !self.output.is_empty()
    }

    /// Starts every RPC that is ready to be sent, and any split maintenance that is due. Called once per event loop
    /// iteration.
    #[inline]
    pub fn send_pending_calls(&self) {
        self.gossip.add_new_groups_to_pubsub_relay();
        self.maintenance.run_if_due();
        if self.forwarding.has_work() {
            self.forwarding.send_calls();
        }
    }

    /// Counts the keys of each database in all groups; see `fan_out::count_keys`.
    ///
    /// # Errors
    /// Some slots could not be counted.
    pub async fn count_keys(&self, may_wait: bool) -> Result<Vec<KeyspaceInfo>, Failure> {
        fan_out::count_keys(&self.forwarding, may_wait).await
    }

    /// Checks the cluster id in a request's header. Returns the body after it, or the error response.
    pub fn check_cluster_id(&self, request: &Bytes) -> Result<Bytes, Bytes> {
        let cluster_id = self.node.cluster.cluster_id.get();
        if cluster_id != 0 && request.get(1..9) == Some(&cluster_id.to_le_bytes()) {
            return Ok(request.slice(9..));
        }
        if let Some(caller) = GossipCaller::from_request(request)
            && let Some(claimed) = caller.claimed_group
        {
            self.fence.handle_address_claim(&caller, claimed);
        }
        Err(rpc::error(
            "belongs to another cluster, or has yet to learn the id of its own",
        ))
    }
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
                false => self.splits.split_group(ids, slot, force).await,
            }
        })
    }

    fn abort_split(self: Rc<Self>) -> LocalBoxFuture<'static, Result<(), MembershipChangeError>> {
        Box::pin(async move { self.splits.abort_split_on_request().await })
    }

    fn destination_group(&self, address: &str) -> Option<u16> {
        let group = self.node.catalog().group_of_moved_node(address);
        let is_retired = |group: u16| self.node.map().owners().is_retired(group);
        group.filter(|group| *group != self.node.group().id() && !is_retired(*group))
    }

    fn is_bootstrapping(&self) -> bool {
        self.node.is_bootstrapping()
    }

    fn has_unknown_groups(&self) -> bool {
        let map = self.node.map();
        let has_split =
            self.node.catalog().home_range().count() < crate::base::slot::SLOTS || !map.is_empty();
        has_split && map.has_unmapped_slots()
    }
}
