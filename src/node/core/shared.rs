//! State that all cores of a node access through shared memory rather than by message passing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use crate::base::metrics::{AclLog, CommandLogKind};
use crate::base::sync::Mutex;
use crate::features::changes::FeedWriter;
use crate::features::eventual;
use crate::features::pubsub;
use crate::features::tracking::TrackingFlags;
use crate::net::tls::Credentials;
use crate::node::cluster::witness_users::SharedClusterUsers;
use crate::node::groups::events::SharedEventFilter;
use crate::node::groups::usage::PartitioningStats;
use crate::node::groups::user_leases::SharedUserLease;
use crate::node::order::client_labels::ClientLabels;
use crate::node::order::memory_usage::MemoryUsage;
use crate::node::order::reservations::SharedReservations;
use crate::node::script_watch::ScriptWatch;
use crate::psync::HasReplicas;
use crate::raft::SharedLease;
use crate::rt::Backend;
use crate::shard::{RouterLinks, WaitedKeys};
use crate::storage::pop_journal::OpenedPopJournal;

use super::freshness::Freshness;
use super::user_source::UserFile;

/// Which cores have subscribers or tracking clients, whether there are Redis replicas, and other node-wide state.
#[derive(Clone)]
pub struct SharedState {
    pub pubsub: pubsub::Shared,
    pub trackers: TrackingFlags,
    pub has_replicas: HasReplicas,
    /// The key events that nodes of other groups have asked for.
    pub event_filter: SharedEventFilter,
    /// The writer of the change feed (change data capture), if the feed is enabled.
    pub change_feed: Option<FeedWriter>,
    /// The file in which the node saves its ACL users; `None` on a simulated disk.
    pub user_file: Option<Arc<UserFile>>,
    pub tls: Arc<Credentials>,
    pub cluster_users: SharedClusterUsers,
    pub user_lease: SharedUserLease,
    pub memory: MemoryUsage,
    pub reservations: Arc<SharedReservations>,
    /// Statistics for partitioning: shard sizes, and commands that splitting the Raft group would affect.
    pub usage: PartitioningStats,
    pub router_links: RouterLinks,
    pub waited_keys: WaitedKeys,
    pub pop_journal: OpenedPopJournal,
    pub freshness: Freshness,
    pub read_lease: SharedLease,
    pub backend: Backend,
    /// The id of the next entry of each command log.
    pub next_command_log_ids: Arc<[AtomicU64; CommandLogKind::ALL.len()]>,
    pub acl_log: Arc<Mutex<AclLog>>,
    pub client_labels: ClientLabels,
    pub scripts: ScriptWatch,
    pub eventual: Arc<eventual::Shared>,
    /// A Sentinel has named this node as the master.
    pub has_sentinel_clients: Arc<AtomicBool>,
}

impl SharedState {
    /// Creates the initial state of a node with `cores` cores.
    pub fn new(cores: usize) -> SharedState {
        SharedState {
            pubsub: pubsub::Shared::new(cores),
            trackers: TrackingFlags::new(cores),
            has_replicas: HasReplicas::default(),
            event_filter: SharedEventFilter::default(),
            change_feed: None,
            user_file: None,
            tls: Arc::default(),
            cluster_users: Arc::default(),
            user_lease: Arc::default(),
            next_command_log_ids: Arc::default(),
            acl_log: Arc::default(),
            client_labels: ClientLabels::new(cores),
            scripts: ScriptWatch::default(),
            eventual: eventual::Shared::new(cores).into(),
            has_sentinel_clients: Arc::default(),
            memory: MemoryUsage::new(cores),
            reservations: SharedReservations::new(cores),
            usage: PartitioningStats::default(),
            router_links: RouterLinks::new(cores),
            waited_keys: WaitedKeys::default(),
            pop_journal: OpenedPopJournal::default(),
            freshness: Freshness::default(),
            read_lease: SharedLease::default(),
            backend: Backend::default(),
        }
    }
}
