//! Turns entries and reads into deliveries for the shards.

use std::sync::Arc;

use bytes::Bytes;

use crate::clock;
use crate::log::Position;
use crate::node::raft_status::Authority;
use crate::shard::{Delivery, Local, Part};

use super::entry;
use super::sequencer::{Outgoing, State};

impl State {
    /// Delivers the reads at the front of the queue that may run.
    pub fn deliver_reads(&mut self) {
        let index = self.position.index.max(self.reached_index);
        if index >= self.current.2 {
            self.current = (self.current.1, 0, u64::MAX);
        }
        let alone = self.standing.authority == Authority::Alone;
        let mut parts = Vec::new();
        while let Some(local) = self.queue.pop_reads(alone, index) {
            parts.push(reads_part_of(local));
        }
        if !parts.is_empty() {
            self.deliver(None, Bytes::new(), parts);
        }
    }

    /// `position` is the entry's; reads alone have none and the present time.
    pub(super) fn deliver(&mut self, position: Option<Position>, payload: Bytes, parts: Vec<Part>) {
        let (now_ms, seed) = match position {
            Some(position) => {
                self.position = position;
                entry::stamps(&payload)
            }
            None => (clock::now_ms(), self.rng.number()),
        };
        let id = self.next_delivery;
        self.next_delivery += 1;
        let index = self.position.index;
        let delivery = Delivery {
            id,
            index,
            now_ms,
            seed,
            payload,
            parts,
            capture: None,
            digest: None,
            replace: None,
        };
        self.outgoing
            .push_back(Outgoing::Deliver(Arc::new(delivery)));
    }
}

pub(super) fn reads_part(local: Local) -> Part {
    reads_part_of(Arc::new(local))
}

pub(super) fn reads_part_of(local: Arc<Local>) -> Part {
    Part {
        commands: 0..0,
        local: Some(local),
    }
}
