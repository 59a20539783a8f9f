//! The state that one core owns. `event_loop` drives it, and `request` handles clients' commands with it.
//!
//! A core is a thread with its own event loop, and usually owns one shard of the keyspace. The *Raft core* also runs
//! Raft. The *catalog* is the replicated state other than keys, such as settings, users and scripts. A *delivery* is a
//! set of committed writes, and of reads that must run in log order with them, that the Raft core hands to the shards.
//! An *iteration* is one pass of the event loop.

use std::rc::Rc;
use std::sync::Arc;

use crossbeam::channel::Sender;

use crate::base::clock;
use crate::base::config::{ActiveDefrag, Config, Consistency, Durability};
use crate::base::error::{ErrorCode, REMOVED_MESSAGE, Unavailable};
use crate::base::history::History;
use crate::base::layout::Layout;
use crate::base::merge::RoutedIndexes;
use crate::base::metrics::{CoreMetrics, Rates, Stage};
use crate::base::slot::SlotRange;
use crate::base::slot_set::SlotSet;
use crate::catalog::{Catalog, Feature, Source};
use crate::client::{DirectCommands, RerunQueue};
use crate::command::custom;
use crate::command::session::NodeIdentity;
use crate::data::acl::Users;
use crate::data::keyspace::VictimSearch;
use crate::features::changes::FeedService;
use crate::features::eventual::{EventualRunner, EventualState};
use crate::net::resp::Failure;
use crate::net::tls::Credentials;
use crate::node::cluster::view::ClusterView;
use crate::node::cluster::witness_users::SharedClusterUsers;
use crate::node::groups::Groups;
use crate::node::order::memory_usage::MemoryUsage;
use crate::node::order::reservations::{Requester, Reservations};
use crate::node::order::submission::{Submission, internal_caller};
use crate::node::raft_core::{KEY_HASH_SEED, RaftCore};
use crate::node::raft_status::{NodeStatus, RaftRole};
use crate::raft::SharedLease;
use crate::rt::mesh::Mesh;
use crate::rt::waste::WasteMonitor;
use crate::shard::{OnLock, PlanOptions, Router, Shard};

use super::admission::AdmissionState;
use super::auth_throttle::AuthThrottle;
use super::checkpoint::CheckpointWork;
use super::event::Event;
use super::eventual_host::EventualHost;
use super::expiry::ActiveExpiry;
use super::freshness::Freshness;
use super::message::Message;
use super::outbox::Outboxes;
use super::overdue::OverdueRequests;
use super::pop_tracker::Verdict;
use super::revocation_lock::RevocationLock;
use super::scatter_gather::ScatterGather;
use super::sentinel_clients::SentinelClients;
use super::settle_pops::PopSettler;
use super::shared::SharedState;
use super::user_lease::CoreUserLease;
use super::user_source::UserSource;
use super::writes::WriteBatcher;

/// The state of one core, without its I/O.
pub struct Engine {
    pub(in crate::node) core: usize,
    pub(in crate::node) layout: Layout,
    pub(in crate::node) config: Config,
    /// The catalog of this core's shard, or of the first shard if this core has none.
    pub(in crate::node) catalog: Arc<Catalog>,
    /// The ACL users that connections authenticate against.
    pub(in crate::node) users: Arc<Users>,
    /// Whether `users` is current enough to authenticate clients.
    pub(in crate::node) are_users_known: bool,
    pub(in crate::node) user_source: UserSource,
    pub(in crate::node) user_lease: CoreUserLease,
    /// Used only on a witness.
    pub(in crate::node) cluster_users: SharedClusterUsers,
    /// The copy against which the subscribers were last checked.
    pub(in crate::node) checked_cluster_users: Option<Arc<Users>>,
    pub(in crate::node) tls: Arc<Credentials>,
    /// Unix time at the start of the iteration.
    pub(in crate::node) now_ms: u64,
    /// Unix time at which this core last handled work that does not wait for the log, such as a read. A blocking fsync
    /// would delay such work: see `may_sync_inline`.
    pub(in crate::node) last_log_independent_work_ms: u64,
    /// `Some` on a core that owns a shard.
    pub(in crate::node) shard: Option<Shard>,
    /// Id of the last delivery received; 0 before the first.
    pub(in crate::node) last_delivery: u64,
    /// `Some` on the Raft core.
    pub(in crate::node) raft: Option<RaftCore>,
    pub(in crate::node) router: Router,
    /// On the Raft core: where the change feed and the stream for Redis replicas learn which shards to wait for.
    pub(in crate::node) routed_indexes: Vec<RoutedIndexes>,
    /// The change feed (change data capture) is enabled.
    pub(in crate::node) has_change_feed: bool,
    /// The node's Raft status, and its degraded conditions, such as full memory or clock skew.
    pub(in crate::node) status: NodeStatus,
    pub(in crate::node) freshness: Freshness,
    pub(in crate::node) read_lease: SharedLease,
    pub(in crate::node) default_guarantees: DefaultGuarantees,
    pub(in crate::node) active_defrag: Option<ActiveDefrag>,
    pub(in crate::node) admission: AdmissionState,
    pub(in crate::node) writes: WriteBatcher,
    /// This core's share of the eventually consistent databases, whose writes bypass the Raft log.
    pub(in crate::node) eventual: EventualState,
    pub(in crate::node) outbox: Outboxes,
    pub(in crate::node) deferred: DeferredWork,
    pub(in crate::node) overdue: OverdueRequests,
    /// The clients whose direct reads have to be repeated.
    pub(in crate::node) overtaken_clients: RerunQueue,
    pub(in crate::node) scatter_gather: ScatterGather,
    pub(in crate::node) auth_throttle: AuthThrottle,
    pub(in crate::node) sentinel_clients: SentinelClients,
    pub(in crate::node) metrics: CoreMetrics,
    pub(in crate::node) rates: Rates,
    pub(in crate::node) memory: MemoryUsage,
    pub(in crate::node) reservations: Reservations,
    pub(in crate::node) startup: Startup,
    pub(in crate::node) events: Sender<Event>,
}

/// The default durability and consistency, for connections that have not set their own.
#[derive(Debug, Clone, Copy)]
pub struct DefaultGuarantees {
    pub durability: Durability,
    pub consistency: Consistency,
    pub readonly_consistency: Consistency,
    pub reads_by_lease: bool,
}

/// Work deferred to later iterations.
#[derive(Default)]
pub struct DeferredWork {
    /// Reads from other cores that did not fit into an iteration, each with its origin core. The limit on each
    /// connection's requests in flight bounds the length of this list.
    pub reads: Vec<(usize, DirectCommands)>,
    pub expiry: ActiveExpiry,
    /// The Raft core's request for eviction candidates. It is deferred while this core's keyspace is lent to another
    /// shard for a multi-shard command, or a checkpoint holds up its deliveries.
    pub victim_search: Option<VictimSearch>,
    pub defrag: Defragmentation,
    /// Used on the Raft core.
    pub waste_monitor: WasteMonitor,
    /// On the Raft core: the monotonic times at which the usage rose above `maxmemory`, and was last seen there.
    pub over_limit_ms: Option<(u64, u64)>,
    pub unblocks: Vec<PendingUnblock>,
    pub redelivery: RedeliverySchedule,
    /// A blocked client's command has failed in an outage, so no waiter is retried before the next tick.
    pub are_waiters_backing_off: bool,
    /// Connections whose ACL user has changed. If one is blocked on a key, its permissions must be checked again.
    pub clients_with_changed_user: Vec<u64>,
    pub gated_writes: Vec<GatedWrite>,
    pub revocation_lock: RevocationLock,
    pub checkpoint: CheckpointWork,
}

/// A connection's write in flight that has a second step, which its reply waits for.
#[derive(Clone, Copy)]
pub struct GatedWrite {
    pub id: u64,
    /// An empty reply, which holds back that of the write, in the next slot, until the second step is done.
    pub gate: u32,
    pub then: AfterWrite,
}

/// What follows a write if it succeeds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum AfterWrite {
    /// A change of the ACL users is settled.
    SettleUsers,
    /// All nodes apply a change of cluster-wide settings.
    CatchUpNodes,
    /// `FLUSHALL` empties the eventual databases.
    FlushEventual,
}

#[derive(Default)]
pub struct Defragmentation {
    /// The Unix time at which the running pass began.
    pub since_ms: Option<u64>,
    /// The core continues instead of sleeping.
    pub is_urgent: bool,
    /// The last [round](crate::rt::waste::round) for which a pause was ended.
    pub round: u64,
}

/// A `CLIENT UNBLOCK` for a connection of this core.
#[derive(Clone, Copy)]
pub struct PendingUnblock {
    /// The connection's `CLIENT ID`.
    pub session: u64,
    pub with_error: bool,
    /// The core that has received the command, and the id of its request.
    pub requester: (usize, u64),
    /// The monotonic time until which it may wait for the connection to block.
    pub until_ms: u64,
}

/// When a leader's shard looks for unconfirmed pops. Times are on the monotonic clock.
#[derive(Default)]
pub struct RedeliverySchedule {
    pub last_tick_ms: u64,
    /// `None` unless this node leads a quorum.
    pub next_scan_ms: Option<u64>,
}

/// The progress of the node's startup.
pub struct Startup {
    /// By the system clock; see [`clock::correct_startup_ms`].
    pub started_ms: u64,
    /// Memory in use at startup.
    pub used_bytes: u64,
    pub backend: crate::rt::Backend,
    /// The log from before the restart has been handed to this core's shard, which has not applied all of it yet.
    pub is_recovering: bool,
    /// The node serves clients.
    pub is_serving: bool,
    /// When the node started serving, on the monotonic clock.
    pub serving_since_ms: u64,
    /// The node has started serving, but this core's client front end has not been told yet to accept connections.
    pub must_notify_frontend: bool,
    /// This core has sent `CatalogCaughtUp`.
    pub has_reported_catalog: bool,
}

impl Startup {
    fn new(used_bytes: u64, backend: crate::rt::Backend) -> Startup {
        Startup {
            backend,
            started_ms: clock::system_ms(),
            used_bytes,
            is_recovering: false,
            is_serving: false,
            serving_since_ms: 0,
            must_notify_frontend: false,
            has_reported_catalog: false,
        }
    }

    pub fn start_serving(&mut self) {
        (self.must_notify_frontend, self.is_serving) = (true, true);
        self.serving_since_ms = clock::monotonic_ms();
    }
}

impl DefaultGuarantees {
    pub fn from_config(config: &Config) -> DefaultGuarantees {
        DefaultGuarantees {
            durability: config.durability(),
            consistency: config.consistency(),
            readonly_consistency: config.readonly_consistency(),
            reads_by_lease: config.reads_by_lease(),
        }
    }
}

fn attach_shared_state(raft: &RaftCore, shared: &SharedState) {
    raft.sequencer.set_memory_usage(shared.memory.clone());
    raft.sequencer
        .set_client_labels(shared.client_labels.clone());
    raft.group.share_read_lease(shared.read_lease.clone());
    if let Some(feed) = &shared.change_feed {
        raft.state_machine
            .feed_queue
            .get_or_init(|| feed.queue.clone());
    }
    if let Some(cluster) = &raft.cluster {
        cluster.rpc.scripts.replace(shared.scripts.clone());
    }
    if let Some(groups) = &raft.groups {
        groups.node.attach_usage(shared.usage.clone());
        (groups.server.reservations).attach(shared.reservations.clone(), shared.memory.clone());
        let holder = &groups.user_leases.holder;
        holder.attach(shared.user_lease.clone(), shared.cluster_users.clone());
        groups
            .event_source
            .attach_event_filter(shared.event_filter.clone());
    }
}

impl Engine {
    /// Creates the engine of core `mesh.core()`. `raft` is `Some` on the Raft core, and `shard` on a core that owns a
    /// shard.
    pub fn new(
        layout: Layout,
        mesh: Mesh<Message>,
        mut shard: Option<Shard>,
        raft: Option<RaftCore>,
        config: Config,
        events: Sender<Event>,
        shared: SharedState,
    ) -> Self {
        let core = mesh.core();
        let (memory, backend) = (shared.memory.clone(), shared.backend);
        let router = Router::new(layout.shards, shared.router_links.clone());
        let (has_change_feed, freshness) = (shared.change_feed.is_some(), shared.freshness.clone());
        if let Some(shard) = &mut shard {
            router.connect(shard);
            shard.publish_waiters_in(shared.waited_keys.clone());
        }
        let mut routed_indexes = Vec::new();
        if let Some(raft) = &raft {
            attach_shared_state(raft, &shared);
            routed_indexes.push(raft.state_machine.replicas.routed_indexes());
            let feed = shared.change_feed.as_ref();
            routed_indexes.extend(feed.map(|feed| feed.routed_indexes.clone()));
        }
        let read_lease = shared.read_lease.clone();
        let reservations = Reservations::new(shared.reservations.clone(), Requester::Clients);
        let (tls, cluster_users) = (shared.tls.clone(), shared.cluster_users.clone());
        let user_source = UserSource::new(shared.user_file.clone(), config.is_witness());
        let user_lease = CoreUserLease::new(shared.user_lease.clone());
        let sentinel_clients =
            SentinelClients::new(shared.has_sentinel_clients.clone(), raft.as_ref());
        let eventual = shared.eventual.clone();
        let mut outbox = Outboxes::new(layout, mesh, raft.as_ref(), &config, shared);
        let cluster = raft.as_ref().and_then(|raft| raft.cluster.as_ref());
        let sync = cluster.map(|cluster| cluster.rpc.eventual.clone());
        if let (Some(change_buffer), Some(shard)) = (&mut outbox.change_buffer, &shard) {
            change_buffer.set_group_and_generation(shard.catalog());
            change_buffer.report_applied(shard.applied_index());
        }
        Engine {
            core,
            layout,
            now_ms: clock::now_ms(),
            last_log_independent_work_ms: clock::now_ms(),
            shard,
            last_delivery: 0,
            raft,
            router,
            routed_indexes,
            has_change_feed,
            status: NodeStatus::default(),
            freshness,
            read_lease,
            default_guarantees: DefaultGuarantees::from_config(&config),
            active_defrag: config.active_defrag(),
            admission: AdmissionState::new(&config),
            writes: WriteBatcher::new(core),
            eventual: EventualState::new(core, layout, KEY_HASH_SEED, sync, eventual),
            outbox,
            deferred: DeferredWork::default(),
            overdue: OverdueRequests::default(),
            overtaken_clients: RerunQueue::default(),
            scatter_gather: ScatterGather::default(),
            auth_throttle: AuthThrottle::default(),
            sentinel_clients,
            metrics: CoreMetrics::default(),
            rates: Rates::default(),
            startup: Startup::new(memory.bytes(), backend),
            memory,
            reservations,
            events,
            config,
            catalog: Arc::default(),
            users: Arc::default(),
            are_users_known: false,
            user_source,
            user_lease,
            cluster_users,
            checked_cluster_users: None,
            tls,
        }
    }

    /// The node's time at the start of the iteration, in Unix ms.
    #[inline]
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Whether this core's shard has deliveries that it has not finished.
    #[inline]
    pub(in crate::node) fn has_apply_backlog(&self) -> bool {
        self.shard.as_ref().is_some_and(|shard| shard.backlog() > 0)
    }

    /// Whether further commands must wait for the next iteration, to bound latency.
    #[inline]
    pub fn is_iteration_budget_spent(&self) -> bool {
        self.metrics.iteration_budget.is_exhausted() || self.writes.is_batch_full()
    }

    /// Whether more requests may be admitted: the bytes of submitted but unapplied requests are below their limit.
    #[inline]
    pub fn has_capacity(&self) -> bool {
        self.writes.has_capacity()
    }

    /// The effective `maxmemory`, which is the smallest among the voters; 0 means no limit.
    pub fn memory_limit_bytes(&self) -> u64 {
        match self.status.degraded.memory_limit_bytes {
            // The first status has not arrived, or no voter has a limit.
            0 => self.admission.oom.local_limit_bytes(),
            bytes => bytes,
        }
    }

    pub fn shard_count(&self) -> usize {
        self.layout.shards
    }

    /// Shortens this iteration's sleep, because a connection waits for memory whose release does not wake this core.
    pub fn poll_for_memory(&mut self) {
        self.admission.oom.last_wait_ms = self.now_ms;
    }

    /// Whether this node is the leader and is in contact with a quorum, as far as this core knows.
    pub fn is_leader_with_quorum(&self) -> bool {
        self.status.raft.is_active_leader()
    }

    /// Whether this node is in contact with a quorum or a leader, as far as this core knows.
    pub(in crate::node) fn has_quorum(&self) -> bool {
        match self.status.raft.role {
            RaftRole::Standalone | RaftRole::Follower { .. } => true,
            RaftRole::Leader { has_quorum } => has_quorum,
            RaftRole::Leaderless | RaftRole::Down => false,
        }
    }

    /// On the Raft core: whether this node has a leader, but its requests make no progress.
    pub fn is_stalled_follower(&self) -> bool {
        self.raft
            .as_ref()
            .is_some_and(RaftCore::is_stalled_follower)
    }

    /// The error that a client gets for `failure`, with the code that `no-quorum-error` selects.
    #[cold]
    pub(in crate::node) fn refusal_error(&self, failure: impl Into<Failure>) -> Failure {
        let reason = match failure.into() {
            Failure::Unavailable(reason) if reason.is_for_lack_of_quorum() => reason,
            other => return other,
        };
        let code = match self.config.reports_no_quorum_as_loading() {
            true => ErrorCode::Loading,
            false => ErrorCode::ClusterDown,
        };
        match self.status.degraded.is_removed {
            true => code.with(REMOVED_MESSAGE).into(),
            false => code.with(reason.message()).into(),
        }
    }

    /// `None` except on the Raft core of a node with a peer port.
    #[inline]
    pub(in crate::node) fn groups(&self) -> Option<&Rc<Groups>> {
        self.raft.as_ref()?.groups.as_ref()
    }

    /// Whether `reported-role master` is in effect. It is only on a node that takes writes whatever its Raft role.
    pub(in crate::node) fn reports_as_master(&self) -> bool {
        self.config.reports_role_as_master()
            && !self.admission.redirects()
            && !self.admission.is_witness()
            && !self.catalog.has_active_source()
    }

    /// What `HELLO` says about this node.
    pub(in crate::node) fn identity(&self) -> NodeIdentity {
        let is_leader = matches!(
            self.status.raft.role,
            RaftRole::Standalone | RaftRole::Leader { .. }
        );
        NodeIdentity {
            is_cluster: self.admission.redirects() || self.catalog.is_partitioned(),
            is_replica: !(is_leader || self.reports_as_master())
                || self.catalog.has_active_source(),
            has_modules: self.catalog.supports(Feature::ModuleTypes),
        }
    }

    /// Whether there may be other nodes, in this Raft group or in another.
    pub(in crate::node) fn has_other_nodes(&self) -> bool {
        self.status.has_peers() || self.catalog.is_partitioned()
    }

    /// The slots that this node's group serves, as far as this core has applied the log.
    pub fn slots(&self) -> &SlotSet {
        self.catalog.owned_slots()
    }

    /// On the Raft core: the group's history. `None` while this node leads, but is not in it yet.
    pub fn history(&self, is_leader: bool) -> Option<&History> {
        let run = &self.raft.as_ref()?.catalog_proposer.run;
        (!is_leader || !run.is_missing_in(&self.catalog)).then(|| self.catalog.history())
    }

    /// On the Raft core: logs a new run, because a copy of this cluster has continued its history.
    pub fn start_new_run(&self) {
        if let Some(raft) = &self.raft {
            raft.catalog_proposer.run.renew(&self.catalog);
        }
    }

    /// See [`Catalog::home_range`].
    pub fn home_range(&self) -> SlotRange {
        self.catalog.home_range()
    }

    /// Whether a split is moving this node to a new Raft group, whose slots it does not own yet. Meaningful only on the
    /// Raft core.
    pub fn is_changing_group(&self) -> bool {
        let group = self.raft.as_ref().map(|raft| &raft.group);
        group.is_some_and(|group| group.is_leaving_group() || group.id() != self.catalog.group_id())
            || self.home_range().count() == 0
    }

    /// This node's current view of its cluster; `None` except on the Raft core.
    pub fn cluster_view(&self) -> Option<ClusterView> {
        self.raft.as_ref().map(RaftCore::cluster_view)
    }

    /// The external Redis server that the cluster replicates from, or last replicated from (`REPLICAOF`), as far as
    /// this core knows.
    pub fn source(&self) -> Option<&Source> {
        self.catalog.source()
    }

    /// The cluster version, as far as this core has applied the log.
    pub fn cluster_version(&self) -> u16 {
        self.catalog.version()
    }

    /// Bit n is set if database n is eventually consistent. Until there is a catalog, the configuration says so.
    pub fn eventual_db_mask(&self) -> u16 {
        if self.catalog.is_initialized() {
            return self.catalog.eventually_consistent_db_mask();
        }
        let listed = (0..u16::BITS as u8).filter(|db| self.config.lists_eventual(*db));
        listed.fold(0, |mask, db| mask | 1 << db)
    }

    /// The ACL users, as this core knows them.
    pub fn users(&self) -> &Arc<Users> {
        &self.users
    }

    /// The fatal error that stops this core, if any.
    pub fn fatal_error(&self) -> Option<&str> {
        let groups = || self.raft.as_ref()?.groups.as_ref()?.fence.fence_reason();
        self.shard
            .as_ref()
            .and_then(Shard::fatal_error)
            .or_else(groups)
            .or_else(|| {
                Some(
                    self.raft
                        .as_ref()?
                        .cluster
                        .as_ref()?
                        .standalone
                        .refusal
                        .get()?,
                )
            })
    }

    /// Returns the runner for commands on eventually consistent databases, whose writes bypass the Raft log.
    #[inline]
    pub(in crate::node) fn eventual(&mut self) -> EventualRunner<'_, EventualHost<'_>> {
        EventualRunner {
            state: &mut self.eventual,
            host: EventualHost {
                outbox: &mut self.outbox,
                metrics: &mut self.metrics,
                scatter_gather: &mut self.scatter_gather,
                memory: &self.memory,
                shard: self.shard.as_ref(),
                caller: internal_caller(self.core),
            },
            catalog: &self.catalog,
            config: &self.config,
            now_ms: self.now_ms,
        }
    }

    /// Stores the size of this core's data in the node-wide counters that `maxmemory` is checked against. Only a node
    /// embedded in an application needs this; the server counts the memory of its whole process. Also publishes the size
    /// of the largest value, for reservations.
    #[inline]
    pub(in crate::node) fn publish_memory_usage(&self) {
        let shard = self
            .shard
            .as_ref()
            .filter(|shard| !shard.is_keyspace_lent());
        let eventual_bytes = || self.eventual.stats().bytes;
        self.memory
            .publish(self.core, shard.map(Shard::keyspace), eventual_bytes);
        if let Some(shard) = shard.filter(|_| self.memory_limit_bytes() > 0) {
            self.reservations
                .publish_largest_value(self.core, shard.keyspace());
        }
    }

    /// The current options for routing a batch's commands to the shards. The change feed and keyspace notifications
    /// expose the order in which a command changes its keys, so with either of them that order must be kept.
    #[inline]
    pub(in crate::node) fn plan_options(&self) -> PlanOptions {
        PlanOptions {
            layout: self.layout,
            keeps_change_order: self.has_change_feed || self.outbox.pubsub.has_notifications(),
            orders_custom_commands: self.outbox.pubsub.node_has_subscribers()
                && custom::are_any_registered(),
        }
    }

    /// Sends the node status to every core, if it has changed.
    pub(in crate::node) fn broadcast_status(&mut self) {
        let Some(raft) = &self.raft else {
            return;
        };
        if let Some(index) = raft.health.take_replay_end_index() {
            self.outbox.pubsub.set_replay_end_index(index);
        }
        if !raft.refresh_status(&mut self.status) {
            return;
        }
        self.on_status_change();
        for core in (0..self.layout.cores).filter(|core| *core != self.core) {
            let message = Message::Status(self.status.clone());
            self.outbox.mailbox.mesh.send(core, message);
        }
    }

    pub(in crate::node) fn on_status_change(&mut self) {
        self.admission
            .oom
            .on_status_change(&self.status, &self.memory);
        let limit_bytes = self.memory_limit_bytes();
        self.writes
            .set_memory_limit(limit_bytes, self.layout.shards);
        self.outbox.tracking.set_memory_limit(limit_bytes);
        self.outbox.events.set_memory_limit(limit_bytes);
        self.outbox
            .pubsub
            .set_memory_limit(limit_bytes, self.layout.shards);
        if let Some(shard) = &mut self.shard {
            shard.set_memory_limit(limit_bytes);
        }
        if let Some(raft) = &self.raft {
            raft.state_machine.set_memory_limit(limit_bytes);
        }
        self.outbox.pubsub.set_has_peers(self.has_other_nodes());
        // Notifications, scripts' messages and the change feed come from this node's data.
        let service = match self.status.degraded {
            degraded if degraded.is_quarantined => FeedService::Withheld,
            degraded if degraded.is_removed => FeedService::Ended,
            _ => FeedService::Open,
        };
        if service != FeedService::Open {
            self.outbox.pubsub.disconnect_all_subscribers();
        }
        if let Some(change_buffer) = &mut self.outbox.change_buffer {
            change_buffer.set_service(service);
        }
        if let Some(raft) = self.raft.as_ref().filter(|_| service == FeedService::Ended) {
            raft.state_machine.replicas.force_full_resync();
        }
    }

    /// Why a subscriber or a blocked client would wait on this node in vain, if it would.
    #[inline]
    pub(in crate::node) fn waiting_refusal(&self) -> Option<Failure> {
        match self.status.degraded {
            degraded if degraded.is_quarantined => Some(Unavailable::Diverged.into()),
            degraded if degraded.is_removed => Some(self.refusal_error(Unavailable::NoLeader)),
            _ => None,
        }
    }

    /// Whether this member is still catching up after a restart, and so may not know the cluster's `min-durability`
    /// setting yet. Its writes are then synced to disk, to be safe.
    #[inline]
    fn may_not_know_min_durability(&mut self) -> bool {
        let has_backlog = || self.shard.as_ref().is_some_and(|shard| shard.backlog() > 0);
        self.user_source.is_catching_up(has_backlog) && self.status.has_peers()
    }

    /// Submits the iteration's batch of writes, and the reads that must run in log order, to the Raft core.
    pub(in crate::node) fn submit_batch(&mut self) {
        if self.outbox.pops.settlements.has_pending(Verdict::Confirm) {
            self.pop_settler().add_due_confirmations();
        }
        if self.writes.is_empty() {
            return;
        }
        for submission in self.writes.take().into_iter().flatten() {
            self.submit(submission);
        }
        if let Some(started) = self.writes.take_first_write_time() {
            self.metrics
                .stage_latencies
                .record_since(Stage::Queue, started);
        }
    }

    #[inline]
    pub(in crate::node) fn submit(&mut self, mut submission: Submission) {
        self.outbox.pops.flush_journal();
        submission.plan(self.plan_options(), &mut |script| {
            self.router.confinement.is_confined(&self.catalog, script)
        });
        submission.local.submitted_ms = clock::monotonic_ms();
        submission.local.is_overdue = self.overdue.is_batch_overdue();
        submission.local.on_lock = match self.outbox.routing.expects_locks {
            _ if submission.is_immediate => OnLock::Run,
            true => OnLock::Retry,
            false => OnLock::RetryIfLast,
        };
        submission.local.sync |= self.may_not_know_min_durability();
        let (counters, callers) = (&mut self.metrics.counters, &submission.local.callers);
        counters.commands_proposed +=
            callers.iter().filter(|caller| !caller.is_read).count() as u64;
        match &self.raft {
            Some(raft) => raft.sequencer.submit(submission),
            None => {
                counters.core_commands_sent += callers.len() as u64;
                let message = Message::Submit(submission.into());
                self.outbox
                    .mailbox
                    .mesh
                    .send(self.layout.raft_core, message);
            }
        }
    }

    #[inline]
    pub(in crate::node) fn pop_settler(&mut self) -> PopSettler<'_> {
        PopSettler {
            core: self.core,
            catalog: &self.catalog,
            default_durability: self.default_guarantees.durability,
            settlements: &mut self.outbox.pops.settlements,
            writes: &mut self.writes,
            routing: &mut self.outbox.routing,
        }
    }
}
