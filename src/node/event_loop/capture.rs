//! The core's part in a checkpoint that is being written: its shard, slice by slice.

use crate::client::Clients;
use crate::node::core::engine::Engine;
use crate::node::core::message::Message;
use crate::node::core::outbox::Link;
use crate::rt::Parker;
use crate::shard::Captured;

/// What a shard captures in a microsecond: 64 KiB took 130 us (small values, release profile).
const CAPTURE_BYTES_PER_US: usize = 500;

impl Engine {
    /// Goes on with a checkpoint under way. Answers whether it took time.
    pub fn capture_turn(&mut self, clients: &mut impl Clients, parker: &Parker) -> bool {
        let Some(shard) = &mut self.shard else {
            return false;
        };
        if !shard.is_capturing() {
            return false;
        }
        let slice_us = self.config.checkpoint_slice().as_micros() as usize;
        match shard.capture_turn(slice_us * CAPTURE_BYTES_PER_US) {
            // Its time comes by itself: the core stays awake.
            Captured::Nothing | Captured::Slice => {}
            Captured::Full(feeder, bytes) => {
                // One waits for room, however many turns come before it.
                if !self.left.awaits_room.replace(true) {
                    let (awaited, parker) = (self.left.awaits_room.clone(), parker.clone());
                    crate::rt::spawn(async move {
                        feeder.room(bytes).await;
                        awaited.set(false);
                        parker.notify();
                    });
                }
                return false;
            }
            Captured::End(result) => {
                self.out
                    .send(self.layout.raft_core, Message::Captured(result));
            }
        }
        // Old images may have held deliveries back.
        let mut link = Link {
            out: &mut self.out,
            metrics: &mut self.metrics,
            clients,
        };
        shard.run(&mut link);
        self.forget_delivered();
        true
    }
}
