//! State that the cores of a node share, outside their messages.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use crate::features::changes::FeedWriter;
use crate::features::pubsub;
use crate::features::tracking::Trackers;
use crate::node::groups::usage::Usage;
use crate::node::order::memory_usage::MemoryUsage;
use crate::psync::HasReplicas;
use crate::rt::Backend;
use crate::shard::Fences;

use super::user_source::UserFile;

/// Which cores have subscribers or tracking clients, whether there are Redis replicas, and other node-wide state.
#[derive(Clone)]
pub struct Shared {
    pub pubsub: pubsub::Shared,
    pub trackers: Trackers,
    pub has_replicas: HasReplicas,
    /// The change feed, if there is one.
    pub changes: Option<FeedWriter>,
    /// `None` on a simulated disk.
    pub user_file: Option<Arc<UserFile>>,
    pub memory: MemoryUsage,
    pub usage: Usage,
    pub fences: Fences,
    pub backend: Backend,
    /// The next id in the slow log: it orders the entries of all cores.
    pub slow_ids: Arc<AtomicU64>,
}

impl Shared {
    /// The state of a node without clients.
    pub fn new(cores: usize) -> Shared {
        Shared {
            pubsub: pubsub::Shared::new(cores),
            trackers: Trackers::new(cores),
            has_replicas: HasReplicas::default(),
            changes: None,
            user_file: None,
            slow_ids: Arc::default(),
            memory: MemoryUsage::new(cores),
            usage: Usage::default(),
            fences: Fences::new(cores),
            backend: Backend::default(),
        }
    }
}
