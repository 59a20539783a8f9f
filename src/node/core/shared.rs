//! State that the cores of a node share, outside their messages.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use crate::features::changes::FeedWriter;
use crate::features::pubsub;
use crate::features::tracking::TrackingFlags;
use crate::node::groups::usage::PartitionUsage;
use crate::node::order::memory_usage::MemoryUsage;
use crate::psync::HasReplicas;
use crate::rt::Backend;
use crate::shard::Fences;

use super::user_source::UserFile;

/// Which cores have subscribers or tracking clients, whether there are Redis replicas, and other node-wide state.
#[derive(Clone)]
pub struct SharedState {
    pub pubsub: pubsub::Shared,
    pub trackers: TrackingFlags,
    pub has_replicas: HasReplicas,
    /// The change feed, if there is one.
    pub change_feed: Option<FeedWriter>,
    /// The file in which the node saves its ACL users; `None` on a simulated disk.
    pub user_file: Option<Arc<UserFile>>,
    pub memory: MemoryUsage,
    pub usage: PartitionUsage,
    pub fences: Fences,
    pub backend: Backend,
    /// The next id in the slow log: it orders the entries of all cores.
    pub next_slowlog_id: Arc<AtomicU64>,
}

impl SharedState {
    /// The state of a node without clients.
    pub fn new(cores: usize) -> SharedState {
        SharedState {
            pubsub: pubsub::Shared::new(cores),
            trackers: TrackingFlags::new(cores),
            has_replicas: HasReplicas::default(),
            change_feed: None,
            user_file: None,
            next_slowlog_id: Arc::default(),
            memory: MemoryUsage::new(cores),
            usage: PartitionUsage::default(),
            fences: Fences::new(cores),
            backend: Backend::default(),
        }
    }
}
