//! What cores know of each other's clients, and where they tell what changes: all that they share.

use crate::changes::Keeper;
use crate::node::order::memory_usage::MemoryUsage;
use crate::node::pubsub::Ears;
use crate::node::replicas::Followed;
use crate::node::tracking::Trackers;

/// On which cores somebody listens, or tracks; and whether a replica of Redis follows.
#[derive(Clone)]
pub struct Presence {
    pub listeners: Ears,
    pub trackers: Trackers,
    pub followed: Followed,
    /// The change feed, if there is one.
    pub changes: Option<Keeper>,
    pub memory: MemoryUsage,
}

impl Presence {
    /// Nobody does.
    pub fn new(cores: usize) -> Presence {
        Presence {
            listeners: Ears::new(cores),
            trackers: Trackers::new(cores),
            followed: Followed::default(),
            changes: None,
            memory: MemoryUsage::new(cores),
        }
    }
}
