//! A shard's position in the log, which never moves back.
//!
//! Indexes may repeat, since reads and checkpoints run between entries, and may have gaps: blank entries are not
//! delivered, and a checkpoint install skips entries.

use std::sync::Arc;

use super::delivery::Delivery;
use super::worker::Shard;

impl Shard {
    /// Takes a delivery; it runs with [`Shard::run`].
    ///
    /// # Panics
    /// If its index is lower than that of the previous delivery or of the loaded checkpoint.
    pub fn deliver(&mut self, delivery: Arc<Delivery>) {
        let index = delivery.index;
        let last = self.stream.back().map_or(self.applied, |last| last.index);
        assert!(index >= last, "log index {index} delivered after {last}");
        self.stream.push_back(delivery);
    }

    pub(super) fn advance_applied(&mut self, index: u64) {
        let applied = self.applied;
        assert!(
            index >= applied,
            "applied index moves back from {applied} to {index}"
        );
        self.applied = index;
    }
}
