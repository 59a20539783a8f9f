//! What cores know of each other's clients, and where they tell what changes: all that they share.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use crate::changes::Keeper;
use crate::node::order::memory_usage::MemoryUsage;
use crate::node::pubsub::{Ears, Progress};
use crate::node::replicas::Followed;
use crate::node::tracking::Trackers;

/// On which cores somebody listens, or tracks; and whether a replica of Redis follows.
#[derive(Clone)]
pub struct Presence {
    pub listeners: Ears,
    pub progress: Progress,
    pub trackers: Trackers,
    pub followed: Followed,
    /// The change feed, if there is one.
    pub changes: Option<Keeper>,
    pub memory: MemoryUsage,
    /// The next id in the slow log: it orders the entries of all cores.
    pub slow_ids: Arc<AtomicU64>,
}

impl Presence {
    /// Nobody does.
    pub fn new(cores: usize) -> Presence {
        Presence {
            listeners: Ears::new(cores),
            progress: Progress::default(),
            trackers: Trackers::new(cores),
            followed: Followed::default(),
            changes: None,
            slow_ids: Arc::default(),
            memory: MemoryUsage::new(cores),
        }
    }
}
