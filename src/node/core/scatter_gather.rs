//! Scatter-gather: questions to one or more cores, and what is made of their answers (`INFO`, `CLIENT LIST`,
//! `CONFIG SET` and the like). Not on the path of reads and writes.

use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};
use std::rc::Rc;

use crate::client::SourceLinkStatus;
use crate::config::Name;
use crate::eventual::{self, ReplicaStats};
use crate::metrics::{
    AclLogEntry, CoreMetrics, Histogram, KeyspaceInfo, PersistenceInfo, SlowEntry,
};
use crate::node::cluster::acks::ReplicaWait;
use crate::node::cluster::reply::ClusterQuery;
use crate::node::cluster::sentinel::SentinelQuery;
use crate::node::cluster::topology::Topology;
use crate::node::cluster::view::{Change, ClusterView};
use crate::node::raft_core::Save;
use crate::psync::{ReplicaView, Started, SyncRequest};
use crate::pubsub::{ChannelCounts, PeerResponder, Query, SubscriptionStats};
use crate::resp::Error;
use crate::rt::mesh::Outbox;
use crate::session::Redirect;
use crate::tracking::TrackingStats;

use super::admission::Pause;
use super::message::{Mailbox, Message};
use super::slot_scan::SlotScan;

/// What one core asks another.
#[derive(Debug, Clone)]
pub enum CoreRequest {
    /// What is measured.
    Report,
    /// The same without the statistics of each command, whose histograms take most of the time.
    BriefReport,
    /// The connections that the filter selects, as lines of `CLIENT LIST`.
    Clients(Filter),
    /// Close the connections that the filter selects.
    Kill(Filter),
    /// Settings as pairs of name and value, and the names of those that change.
    Configure(Vec<(String, String)>, Vec<Name>),
    /// Nothing. The answer shows that the core has processed its earlier messages.
    Barrier,
    /// Keep clients waiting, or no longer.
    Pause(Option<Pause>),
    /// Forget what was counted.
    ResetCounts,
    /// With names: of these events alone.
    ResetLatencies(Vec<Vec<u8>>),
    /// Remove keys that are past their expiry, or leave them until somebody asks for them.
    SetActiveExpire(bool),
    /// Read every value of the shard anew from its image.
    Reload,
    /// Raft core: show this replication id from now on.
    ChangeReplicationId(u64),
    /// The slow log, or that it be emptied.
    SlowLog,
    ResetSlowLog,
    /// What users were refused, or that it be forgotten.
    AclLog,
    ResetAclLog,
    /// Raft core: how many other nodes have a write, and those in other groups by their log indexes, once they are
    /// enough or after so many ms.
    Acks(ReplicaWait, Vec<(u16, u64)>, u64),
    /// Raft core: write a checkpoint.
    Checkpoint(Save),
    /// Raft core: start a `SYNC` or `PSYNC`.
    Sync(SyncRequest),
    /// End what the client with this `CLIENT ID` waits for, with an error or as its timeout would.
    Unblock(u64, bool),
    /// What the receiver knows the connection with this `CLIENT ID` by.
    FindClient(u64),
    /// Give up what a SHUTDOWN waits for.
    AbortShutdown,
    /// Names that are listened to.
    Subscriptions(Query),
    /// Raft core: the same of the other nodes.
    PeerSubscriptions(Query),
    /// A client of this core watches what others ask from now on (`MONITOR`), or none any more.
    Monitor(usize, bool),
    /// Raft core: how it sees the cluster.
    Cluster,
    /// Raft core: the same, with the leader's word on which members are there.
    Members,
    /// Raft core: change the cluster.
    Change(Change),
    Eventual(eventual::ReplicaRequest),
    /// The shard's core: keys of its own that lie in a slot, or how many.
    SlotKeys {
        db: u8,
        slot: u16,
        keys_max: Option<usize>,
    },
}

/// What a core answers.
#[derive(Debug)]
pub enum CoreResponse {
    Report(Box<Report>),
    Lines(Vec<String>),
    Slow(Vec<SlowEntry>),
    AclLog(Vec<AclLogEntry>),
    Count(usize),
    /// The connection that was asked for, if it is on the core that answers.
    Client(Option<Redirect>),
    Cluster(Box<ClusterView>, Box<Topology>),
    /// So many other nodes have it.
    Acks(usize),
    Keys(Vec<Vec<u8>>),
    Subscriptions(ChannelCounts),
    Eventual(eventual::ReplicaResponse),
    Sync(Started),
    /// A line that says what has begun.
    Status(&'static str),
    /// Events of the latency monitor.
    Events(Vec<&'static str>),
    /// Done, or why not.
    Done(Result<(), String>),
    /// Not done, with an error that has its code word.
    Refused(Error),
}

/// What a core measures.
#[derive(Debug, Default)]
pub struct Report {
    pub metrics: CoreMetrics,
    pub commands_per_second: f64,
    pub clients: usize,
    /// Of these wait for something: a key, a pause's end, other nodes.
    pub blocked: usize,
    /// Keys of this core's shard that are waited for, and clients that wait with a timeout.
    pub blocking_keys: usize,
    pub clients_with_timeout: usize,
    /// Clients that `WATCH`, and a hash of each key that they watch: cores may share keys.
    pub watching: usize,
    pub watched_keys: Vec<u64>,
    pub input_bytes_max: u64,
    pub output_bytes_max: u64,
    pub dataset_bytes: u64,
    /// In use in the whole process when this core was asked: a report takes some itself.
    pub used_bytes: u64,
    /// What connections hold of requests and replies.
    pub clients_bytes: u64,
    pub keyspace: Vec<KeyspaceInfo>,
    pub eventual: ReplicaStats,
    /// From the Raft core: what it knows of the other nodes' eventual databases.
    pub eventual_fields: Vec<(String, String)>,
    pub subscriptions: SubscriptionStats,
    pub tracked: TrackingStats,
    /// From the core that knows how the server is followed which the cluster follows.
    pub source_link: Option<SourceLinkStatus>,
    /// From the Raft core: servers of Redis that follow this node.
    pub replicas: Vec<ReplicaView>,
    /// From the Raft core: how long heartbeats took to each node and back.
    pub round_trips: Vec<(u64, Histogram)>,
    /// From the Raft core.
    pub raft: Option<Box<(ClusterView, PersistenceInfo)>>,
    pub topology: Topology,
}

/// Which connections `CLIENT LIST` and `CLIENT KILL` mean. Empty: all.
#[derive(Debug, Clone, Default)]
pub struct Filter {
    pub ids: Vec<u64>,
    pub address: Option<String>,
    pub local_address: Option<String>,
    pub user: Option<String>,
    /// `normal` or `pubsub`; there are no others.
    pub kind: Option<String>,
    /// Connections at least this old, in seconds.
    pub age_s_min: Option<u64>,
    /// Not this one.
    pub except: Option<u64>,
}

/// Questions under way that this core asked.
#[derive(Default)]
pub struct ScatterGather {
    last_id: u64,
    in_flight: HashMap<u64, Gather>,
    /// Walks of this core's shard, for any core, oldest first. Each is one that a client waits
    /// for, and what a client may wait for is bounded.
    pub(in crate::node) scans: VecDeque<SlotScan>,
    /// Questions about this core's keyspace that came while it was lent, with who asked and the number
    /// of the question. Bounded as the walks are.
    pub(in crate::node) postponed: Vec<(usize, u64, Box<CoreRequest>)>,
    pub(in crate::node) task_responses: TaskResponses,
}

/// Answers that tasks of this core worked for: whom to, under which number. What a client may wait
/// for bounds them.
#[derive(Clone, Default)]
pub struct TaskResponses(Rc<RefCell<Vec<(usize, u64, CoreResponse)>>>);

impl TaskResponses {
    /// Leaves an answer for the core's main task, which is to be woken.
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

/// One question: who wants to know, and what came so far.
pub struct Gather {
    pub client: u64,
    pub seq: u32,
    pub continuation: Continuation,
    pub responses: Vec<CoreResponse>,
    missing: usize,
}

/// What is made of the answers.
#[derive(Debug, Clone)]
pub enum Continuation {
    /// `INFO` with these sections.
    Info(Vec<String>),
    MemoryStats,
    MemoryDoctor,
    LatencyDoctor,
    LatencyStages,
    LatencyLatest,
    /// `LATENCY HISTORY`, `LATENCY GRAPH` of this event.
    LatencyHistory(Vec<u8>),
    LatencyGraph(Vec<u8>),
    LatencyReset,
    /// `LATENCY HISTOGRAM` with these commands.
    LatencyHistogram(Vec<Vec<u8>>),
    ClientLines,
    /// `SLOWLOG GET` with at most so many entries; `SLOWLOG LEN`.
    SlowEntries(usize),
    SlowCount,
    /// `ACL LOG` with at most so many entries.
    AclLog(usize),
    /// `CLIENT KILL` in its old form answers OK, in its new one a count.
    Killed {
        old_form: bool,
    },
    Done,
    /// `CONFIG SET`, which is answered after a barrier: by then every core has the node status that results from it.
    Configured,
    /// `WAIT`, `WAITAOF`
    Acks(ReplicaWait),
    /// `BGSAVE`, `BGREWRITEAOF`: the status that is answered.
    Status,
    /// `SHUTDOWN SAVE`: the node stops once the checkpoint is complete; with `FORCE` also without.
    Shutdown {
        force: bool,
    },
    /// `CLIENT UNBLOCK`: how many it found.
    Unblocked,
    /// `SHUTDOWN ABORT`: whether there was one.
    Aborted,
    LastSave,
    Cluster(ClusterQuery),
    /// `ROLE` while the cluster follows a source.
    ReplicaRole,
    /// `CLUSTER COUNTKEYSINSLOT`, `GETKEYSINSLOT`
    SlotKeys,
    /// `PUBSUB ..`
    Subscriptions(Query),
    /// The same, which another node asks.
    SubscriptionsForPeer(PeerResponder),
    /// A script that may publish, which comes again with the counts.
    SubscriberCounts,
    /// `MONITOR`
    Monitor,
    /// `CLIENT TRACKING`, which comes again with whom it names.
    FindClient,
    Sentinel(SentinelQuery),
    /// `SYNC`, `PSYNC`
    Sync,
    Eventual(eventual::Join),
    /// `CONFIG SET` of which databases are eventual, with all settings that go with it.
    DeclareEventual(Vec<(String, String)>),
}

impl ScatterGather {
    /// Sends each core its question. The reply goes to this client and place. Returns the number of the gather.
    pub fn scatter(
        &mut self,
        mail: &mut Mailbox,
        (client, seq): (u64, u32),
        continuation: Continuation,
        requests: impl IntoIterator<Item = (usize, CoreRequest)>,
    ) -> u64 {
        self.last_id += 1;
        let mut missing = 0;
        for (core, request) in requests {
            missing += 1;
            mail.send(core, Message::Request(self.last_id, request.into()));
        }
        let gather = Gather {
            client,
            seq,
            continuation,
            responses: Vec::new(),
            missing,
        };
        self.in_flight.insert(self.last_id, gather);
        self.last_id
    }

    /// Adds an answer of this core that was not asked for.
    pub fn add_local(&mut self, id: u64, response: CoreResponse) {
        if let Some(gather) = self.in_flight.get_mut(&id) {
            gather.responses.push(response);
        }
    }

    /// Forgets the questions that `predicate` selects, and gives them back.
    pub fn take(&mut self, predicate: impl Fn(&Gather) -> bool) -> Vec<Gather> {
        let taken = self.in_flight.extract_if(|_, gather| predicate(gather));
        taken.map(|(_, gather)| gather).collect()
    }

    /// Takes an answer. Gives the question back when it was the last one.
    pub fn on_response(&mut self, id: u64, response: CoreResponse) -> Option<Gather> {
        let gather = self.in_flight.get_mut(&id)?;
        gather.responses.push(response);
        gather.missing -= 1;
        if gather.missing > 0 {
            return None;
        }
        self.in_flight.remove(&id)
    }
}

/// The same question for each of `cores`.
pub fn to_each_core(
    cores: impl IntoIterator<Item = usize>,
    request: CoreRequest,
) -> impl Iterator<Item = (usize, CoreRequest)> {
    cores.into_iter().map(move |core| (core, request.clone()))
}
