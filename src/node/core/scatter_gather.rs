//! Scatter-gather: requests to one or more cores, whose responses are combined into one reply (`INFO`, `CLIENT LIST`,
//! `CONFIG SET` and the like). Ordinary reads and writes do not use it. A core is a thread with its own event loop; the
//! *Raft core* is the one that runs Raft.

use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

use futures::channel::mpsc::UnboundedSender;

use crate::base::config::Name;
use crate::base::metrics::{
    CommandLogEntry, CommandLogKind, CoreMetrics, Histogram, KeyspaceInfo, PersistenceInfo,
};
use crate::client::{BusyClients, ClientFilter, LockToken, ScriptHold, SourceLinkStatus};
use crate::command::session::Redirect;
use crate::features::eventual::{self, ReplicaStats};
use crate::features::pubsub::{ChannelCounts, CountsQuery, PeerResponder, SubscriptionStats};
use crate::features::tracking::{PeerInvalidation, TrackingStats};
use crate::net::resp::Failure;
use crate::node::cluster::acks::ReplicaWait;
use crate::node::cluster::reply::ClusterQuery;
use crate::node::cluster::sentinel::SentinelQuery;
use crate::node::cluster::topology::Topology;
use crate::node::cluster::view::{ClusterChange, ClusterView};
use crate::node::groups::clients::{NodeAnswer, NodeQuery};
use crate::node::health::Survey;
use crate::node::raft_core::SaveKind;
use crate::psync::{ReplicaView, SyncOutput, SyncRequest};
use crate::raft::CheckpointProgress;
use crate::rt::mesh::Outbox;

use super::admission::Pause;
use super::hot_keys::{HotKeysChange, HotKeysReport, Timestamp};
use super::message::{Mailbox, Message};
use super::slot_scan::SlotScan;

/// A request from one core to another.
#[derive(Debug, Clone)]
pub enum CoreRequest {
    /// Collect the core's statistics.
    Report,
    /// Like `Report`, but without the per-command statistics, whose histograms take most of the time to collect.
    ReportWithoutCommandStats,
    /// The connections that the filter selects, as lines of `CLIENT LIST`.
    ListClients(ClientFilter),
    /// Close the connections that the filter selects, and respond once their requests in flight have run.
    KillClients(ClientFilter),
    /// Apply `CONFIG SET`. Carries its pairs of name and value, and the names of the node-local settings among them.
    Configure(Vec<(String, String)>, Vec<Name>),
    /// Raft core: send a change of the node's state to all cores. So every core sees concurrent changes in one order.
    ChangeAllCores(Box<CoreRequest>),
    /// A no-op. The response shows that the core has processed its earlier messages.
    Barrier,
    /// Adopt the shard's catalog, and the node's lease on the ACL users. Respond once the requests that were admitted
    /// under former users have run.
    RefreshUsers,
    /// Raft core: wait until the committed changes of the ACL users hold on every node.
    SettleUsers,
    /// Raft core: a request that involves the other nodes.
    AllNodes(ClusterRequest),
    /// Respond once the shard has applied its deliveries, and the core has adopted the resulting catalog.
    AdoptCatalog,
    /// Respond once the writes that are in flight have run.
    Drain,
    /// Until the first split, give each connection one request in flight. Respond once those from before have run.
    StopPipelining,
    /// Raft core: respond with a count of 1 once the revocation lock is granted, or with 0 after a while.
    LockRevocations(LockToken),
    /// Hold back some users' scripts. Respond once their requests in flight have run.
    HoldScripts(ScriptHold),
    /// End the lock and the hold.
    UnlockRevocations(LockToken),
    /// Deliver another node's invalidations to their `REDIRECT` targets.
    Invalidate(Arc<[PeerInvalidation]>),
    /// Start or end a client pause of this node.
    Pause(Option<Pause>),
    /// Reset the statistics.
    ResetStats,
    /// Reset these events of the latency monitor, or all if the list is empty.
    ResetLatencies(Vec<Vec<u8>>),
    /// Enable or disable active expiry.
    SetActiveExpire(bool),
    /// `DEBUG RELOAD`: serialize and reload every value of the shard.
    Reload,
    /// `DEBUG SPOIL`: change a key of a database without a log entry, to test the detection of a divergence.
    #[cfg(debug_assertions)]
    Spoil(usize, Vec<u8>),
    /// Raft core: report this replication id in `INFO replication` from now on.
    ChangeReplicationId(u64),
    /// The core's entries of a command log.
    CommandLog(CommandLogKind),
    ResetCommandLog(CommandLogKind),
    /// What the core has measured for `HOTKEYS`.
    HotKeys,
    ChangeHotKeys(HotKeysChange, Timestamp),
    /// Raft core: wait until enough nodes acknowledge a connection's writes. Carries the group id and log index of the
    /// connection's writes in other Raft groups, and a timeout in ms.
    Acks(ReplicaWait, Vec<(u16, u64)>, u64),
    /// Raft core: write a checkpoint.
    Checkpoint(SaveKind),
    /// Raft core: `BGSAVE CANCEL`.
    CancelCheckpoint,
    /// Raft core: start a `SYNC` or `PSYNC`.
    Sync(SyncRequest),
    /// Unblock the client with this `CLIENT ID`: with an error if the flag is set, otherwise as if it had timed out.
    Unblock(u64, bool),
    /// Look up the connection with this `CLIENT ID`.
    FindClient(u64),
    /// Raft core: kill the functions, or the scripts, that the other members run.
    KillPeerScripts {
        is_function: bool,
    },
    /// `MEMORY PURGE`: return free memory to the OS.
    PurgeMemory,
    /// Cancel a pending `SHUTDOWN`.
    AbortShutdown,
    /// The subscribed channels and patterns.
    Subscriptions(CountsQuery),
    /// Raft core: the subscriptions on the other nodes.
    PeerSubscriptions(CountsQuery),
    /// Sets whether the given core has `MONITOR` clients.
    Monitor(usize, bool),
    /// Raft core: the cluster view.
    Cluster,
    /// Raft core: the cluster view, after asking the leader which members are reachable.
    Members,
    /// Raft core: ask all nodes of all groups for their state.
    Survey,
    /// Raft core: respond once a leader has confirmed its role, or the wait for one has timed out.
    AwaitLeader,
    /// Raft core: catch up with the messages that were published so far.
    SubscribeRound,
    /// Raft core: change the membership, transfer leadership or split the Raft group.
    ChangeCluster(ClusterChange),
    /// Raft core: run `RAFT MOVE`, `RETIRE` or `SLOTSIZES`.
    Move(crate::node::groups::moves::MoveCommand),
    /// Raft core: run `RAFT DIFF` for this many keys, and encode its reply.
    Diff(u64, crate::net::resp::Protocol),
    /// Raft core: run `RAFT CLEARALARM`.
    ClearAlarm,
    /// Raft core: count the keys of all groups.
    CountKeys {
        may_wait: bool,
    },
    /// A request to this core's part of the eventually consistent databases.
    Eventual(eventual::ReplicaRequest),
    /// To the core that owns the slot: list the keys in the slot, or count them if `keys_max` is `None`.
    SlotKeys {
        db: u8,
        slot: u16,
        keys_max: Option<usize>,
    },
}

/// See `groups/clients/`.
#[derive(Debug, Clone)]
pub enum ClusterRequest {
    /// Ask the other nodes about their clients.
    Ask(NodeQuery),
    /// Wait until the nodes have the committed settings.
    CatchUp,
    Pause {
        timeout_ms: u64,
        pauses_all: bool,
    },
    Unpause,
    /// Ask the leader of group 0 for the revocation lock. The response is `Unchanged` if none answers.
    LockRevocations(LockToken),
}

/// A request that has no response yet (`request/core_waits.rs`).
pub struct PendingWait {
    /// The core and the id of the request.
    pub requester: (usize, u64),
    pub awaited: Awaited,
    /// On the monotonic clock.
    pub since_ms: u64,
}

pub enum Awaited {
    /// `AdoptCatalog`
    Catalog,
    /// `RefreshUsers`
    Users,
    /// `KillClients`
    KilledClients { count: usize, busy: BusyClients },
    /// `Drain`
    Writes(BusyClients),
    /// `StopPipelining`, `HoldScripts`
    Requests(BusyClients),
    /// `LockRevocations`
    RevocationLock(LockToken),
}

/// A core's response to a [`CoreRequest`].
#[derive(Debug)]
pub enum CoreResponse {
    Report(Box<CoreReport>),
    Lines(Vec<String>),
    CommandLog(Vec<CommandLogEntry>),
    HotKeys(Option<Box<HotKeysReport>>),
    /// A change had nothing to do. The reply is null.
    Unchanged,
    Count(usize),
    /// The requested connection, if the responding core has it.
    Client(Option<Redirect>),
    /// The invalidations whose targets have closed.
    Undelivered(Vec<PeerInvalidation>),
    Cluster(Box<ClusterView>, Box<Topology>),
    Survey(Arc<Survey>),
    /// The number of other nodes that have acknowledged the connection's writes.
    Acks(usize),
    Keys(Vec<Vec<u8>>),
    /// The keys of all groups, by database.
    KeyCounts(Result<Vec<KeyspaceInfo>, Failure>),
    Subscriptions(ChannelCounts),
    /// `None` if no leader has given one.
    ReadIndex(Option<u64>),
    Eventual(eventual::ReplicaResponse),
    Sync(SyncOutput),
    /// The status reply for a background operation.
    Status(&'static str),
    Reply(crate::net::resp::Reply<'static>),
    /// Events of the latency monitor.
    LatencyEvents(Vec<&'static str>),
    /// Success, or an error message.
    Done(Result<(), String>),
    /// An error reply, with its error code.
    Refused(Failure),
}

impl CoreResponse {
    pub fn from_result(result: Result<(), impl Into<Failure>>) -> CoreResponse {
        result.map_or_else(CoreResponse::refused, |()| CoreResponse::Done(Ok(())))
    }

    pub fn refused(error: impl Into<Failure>) -> CoreResponse {
        CoreResponse::Refused(error.into())
    }
}

/// One core's statistics.
#[derive(Debug, Default)]
pub struct CoreReport {
    pub metrics: CoreMetrics,
    /// Commands, input bytes and output bytes per second.
    pub rates: [f64; 3],
    /// For how long the running defragmentation pass has lasted, and the usage has exceeded `maxmemory`.
    pub defrag_ms: Option<u64>,
    pub memory_excess_ms: u64,
    pub client_count: usize,
    /// Clients that wait for a key, the end of a pause, or other nodes.
    pub blocked_clients: usize,
    /// Keys of this core's shard that clients are blocked on.
    pub blocking_keys: usize,
    /// Those of them on which an `XREADGROUP` waits, which their deletion unblocks.
    pub group_blocking_keys: usize,
    pub clients_with_timeout: usize,
    /// The number of clients that have watched keys (`WATCH`).
    pub watching_clients: usize,
    /// The hashes of the watched keys, so that a key that is watched on several cores can be counted once.
    pub watched_keys: Vec<u64>,
    pub input_bytes_max: u64,
    pub output_bytes_max: u64,
    pub dataset_bytes: u64,
    pub expiry_index_bytes: u64,
    pub dirty_key_bytes: u64,
    pub deleted_key_bytes: u64,
    pub writes_in_flight_bytes: u64,
    pub pubsub_in_flight_bytes: u64,
    pub change_feed_queued_bytes: u64,
    /// The process's memory use, sampled before this report allocated any.
    pub used_bytes: u64,
    /// The memory of the clients' connections, and of the replicas'.
    pub clients_bytes: u64,
    pub replicas_bytes: u64,
    pub keyspace: Vec<KeyspaceInfo>,
    /// Statistics of the eventually consistent databases.
    pub eventual: ReplicaStats,
    /// From the Raft core: the `INFO` fields about the synchronization of eventually consistent databases with other
    /// nodes.
    pub eventual_sync_info_fields: Vec<(String, String)>,
    pub subscriptions: SubscriptionStats,
    pub tracking: TrackingStats,
    /// The state of replication from the `REPLICAOF` source, from the core that tracks it.
    pub source_link: Option<SourceLinkStatus>,
    /// From the Raft core: this node's Redis replicas.
    pub replicas: Vec<ReplicaView>,
    /// From the Raft core: heartbeat round-trip times by node.
    pub round_trips: Vec<(u64, Histogram)>,
    /// From the Raft core: the cluster view, and the data for `INFO persistence`.
    pub raft: Option<Box<(ClusterView, PersistenceInfo)>>,
    pub topology: Topology,
    /// From the Raft core: fields of `INFO node`.
    pub node_fields: Vec<(String, String)>,
    pub incoming_checkpoint: Option<CheckpointProgress>,
}

/// This core's pending scatter-gather work.
#[derive(Default)]
pub struct ScatterGather {
    last_id: u64,
    in_flight: HashMap<u64, Gather>,
    /// Pending scans of this core's shard for the keys of one slot, oldest first. A client waits for each, so the limit
    /// on a client's pending requests bounds their number.
    pub(in crate::node) scans: VecDeque<SlotScan>,
    /// Requests that arrived while this core's keyspace was lent to another shard for a multi-shard command, each with
    /// its origin core and id. Their number is bounded in the same way as that of `scans`.
    pub(in crate::node) postponed_requests: Vec<(usize, u64, Box<CoreRequest>)>,
    pub(in crate::node) task_responses: TaskResponses,
    pub(in crate::node) waits: Vec<PendingWait>,
}

/// Responses that this core's background tasks produced, each with its destination core and request id. Bounded by the
/// limit on a client's pending requests.
#[derive(Clone, Default)]
pub struct TaskResponses(Rc<RefCell<Vec<(usize, u64, CoreResponse)>>>);

impl TaskResponses {
    /// Queues a response for the task that runs this core's event loop. The caller must wake that task.
    pub fn push(&self, from: usize, id: u64, response: CoreResponse) {
        self.0.borrow_mut().push((from, id, response));
    }

    pub fn take(&self) -> Vec<(usize, u64, CoreResponse)> {
        self.0.take()
    }

    pub fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }
}

/// One scatter-gather operation in flight: its client, and the responses so far.
pub struct Gather {
    pub client: u64,
    pub seq: u32,
    pub continuation: Continuation,
    pub responses: Vec<CoreResponse>,
    missing_responses: usize,
}

/// What to do once all responses have arrived.
#[derive(Debug, Clone)]
pub enum Continuation {
    /// `INFO` with these sections.
    Info(Vec<String>),
    MemoryStats,
    MemoryDoctor,
    LatencyDoctor,
    LatencyStages,
    LatencyLatest,
    /// `LATENCY HISTORY` of this event.
    LatencyHistory(Vec<u8>),
    /// `LATENCY GRAPH` of this event.
    LatencyGraph(Vec<u8>),
    LatencyReset,
    /// `LATENCY HISTOGRAM` with these commands.
    LatencyHistogram(Vec<Vec<u8>>),
    ClientListLines,
    /// `SLOWLOG GET` or `COMMANDLOG GET` with at most this many entries.
    CommandLogGet(usize),
    /// The length of a command log, which is at most this.
    CommandLogLen(usize),
    HotKeys,
    /// `CLIENT KILL` replies `OK` in its old form (`CLIENT KILL addr`), and with a count in its filter form.
    ClientKill {
        old_form: bool,
    },
    Done,
    /// On the Raft core: all cores have applied a change. Holds the core that asked for it, and the id of its request.
    AllCoresChanged(usize, u64),
    /// `CONFIG SET`. Its reply waits for a `Barrier` on all cores, so that every core has received the node status that
    /// results from the new settings.
    ConfigSet,
    /// On the Raft core: the cores have answered a `RefreshUsers`, for which a task waits.
    UsersRefreshed(UnboundedSender<()>),
    /// On the Raft core: the cores have answered a query for which a task waits.
    Answer(UnboundedSender<NodeAnswer>),
    /// `CLIENT PAUSE` of this node. Its reply waits for a `Drain` on all cores.
    Paused,
    /// Release the reply to a change of the ACL users or of a cluster-wide setting.
    UsersSettled,
    /// Forget the users that this core has replaced, up to the change with this number.
    FormerUsersSettled(u64),
    /// `WAIT`, `WAITAOF`
    Acks(ReplicaWait),
    /// `BGSAVE`, `BGREWRITEAOF`: reply with the status.
    Status,
    /// `SHUTDOWN SAVE`: the node stops once the checkpoint is complete, or with `FORCE` even if it fails.
    Shutdown {
        force: bool,
        now: bool,
    },
    /// `CLIENT UNBLOCK`: reply with the number of unblocked clients.
    ClientUnblock,
    /// `SHUTDOWN ABORT`: reply whether a shutdown was pending.
    ShutdownAbort,
    LastSave,
    Cluster(ClusterQuery),
    /// Like `Cluster`, as if this node's group owned all slots.
    ClusterAsOneShard(ClusterQuery),
    /// `ROLE` while the cluster replicates from an external server (`REPLICAOF`).
    ReplicaRole,
    /// `CLUSTER COUNTKEYSINSLOT`, `GETKEYSINSLOT`
    SlotKeys,
    /// `PUBSUB ..`
    Subscriptions(CountsQuery),
    /// A `PUBSUB` query from another node.
    SubscriptionsForPeer(PeerResponder),
    /// Subscriber counts were collected for a script that may call `PUBLISH`. Dispatch the script again with them.
    SubscriberCounts,
    /// A step for which a subscribe command waits.
    Subscribe,
    /// A step for which a revocation waits.
    RevocationStep(LockToken),
    /// `MONITOR`
    Monitor,
    /// `CLIENT TRACKING` with `REDIRECT`: dispatch the command again once the target connection is found.
    FindClient,
    Sentinel(SentinelQuery),
    /// A `SENTINEL` subcommand has waited for a leader. Fetch the cluster view next.
    SentinelAfterElection(SentinelQuery),
    /// `SYNC`, `PSYNC`
    Sync,
    /// Combine the responses to a command on an eventually consistent database.
    Eventual(eventual::ResponseJoin),
    /// A `CONFIG SET` that changes which databases are eventually consistent, with all of its settings.
    SetEventualDatabases(Vec<(String, String)>),
}

impl ScatterGather {
    /// Whether a request of another core needs this core's keyspace.
    pub(in crate::node) fn awaits_keyspace(&self) -> bool {
        !self.postponed_requests.is_empty() || !self.scans.is_empty()
    }

    /// Sends each core its request, and returns the id of the new [`Gather`]. The final reply goes to request `seq` of
    /// `client`.
    pub fn scatter(
        &mut self,
        mail: &mut Mailbox,
        (client, seq): (u64, u32),
        continuation: Continuation,
        requests: impl IntoIterator<Item = (usize, CoreRequest)>,
    ) -> u64 {
        self.last_id += 1;
        let mut missing_responses = 0;
        for (core, request) in requests {
            missing_responses += 1;
            mail.send(core, Message::Request(self.last_id, request.into()));
        }
        let gather = Gather {
            client,
            seq,
            continuation,
            responses: Vec::new(),
            missing_responses,
        };
        self.in_flight.insert(self.last_id, gather);
        self.last_id
    }

    /// Adds a response that this core computed itself, without a request message, to the operation `id`.
    pub fn add_local_response(&mut self, id: u64, response: CoreResponse) {
        if let Some(gather) = self.in_flight.get_mut(&id) {
            gather.responses.push(response);
        }
    }

    /// Removes and returns the in-flight operations that match `predicate`.
    pub fn take(&mut self, predicate: impl Fn(&Gather) -> bool) -> Vec<Gather> {
        let taken = self.in_flight.extract_if(|_, gather| predicate(gather));
        taken.map(|(_, gather)| gather).collect()
    }

    /// Records a response. Returns the operation once all of its responses have arrived.
    pub fn on_response(&mut self, id: u64, response: CoreResponse) -> Option<Gather> {
        let gather = self.in_flight.get_mut(&id)?;
        gather.responses.push(response);
        gather.missing_responses -= 1;
        if gather.missing_responses > 0 {
            return None;
        }
        self.in_flight.remove(&id)
    }
}

/// Pairs each of `cores` with the same request.
pub fn to_each_core(
    cores: impl IntoIterator<Item = usize>,
    request: CoreRequest,
) -> impl Iterator<Item = (usize, CoreRequest)> {
    cores.into_iter().map(move |core| (core, request.clone()))
}
