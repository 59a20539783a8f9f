//! What cores know of each other's clients, and where they tell what changes: all that they share.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use crate::changes::FeedWriter;
use crate::node::order::memory_usage::MemoryUsage;
use crate::psync::HasReplicas;
use crate::pubsub::{Progress, SubscriberFilter};
use crate::tracking::Trackers;

/// On which cores somebody listens, or tracks; and whether a replica of Redis follows.
#[derive(Clone)]
pub struct Shared {
    pub listeners: SubscriberFilter,
    pub progress: Progress,
    pub trackers: Trackers,
    pub followed: HasReplicas,
    /// The change feed, if there is one.
    pub changes: Option<FeedWriter>,
    pub memory: MemoryUsage,
    /// The next id in the slow log: it orders the entries of all cores.
    pub slow_ids: Arc<AtomicU64>,
}

impl Shared {
    /// Nobody does.
    pub fn new(cores: usize) -> Shared {
        Shared {
            listeners: SubscriberFilter::new(cores),
            progress: Progress::default(),
            trackers: Trackers::new(cores),
            followed: HasReplicas::default(),
            changes: None,
            slow_ids: Arc::default(),
            memory: MemoryUsage::new(cores),
        }
    }
}
