//! A core's part in checkpoints: writing its shard slice by slice, or replacing it by the leader's snapshot.

use std::time::Duration;

use crate::client::Clients;
use crate::node::core::engine::Engine;
use crate::node::core::message::Message;
use crate::rt::{self, Parker};
use crate::shard::{Captured, Replaced};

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
            Captured::Nothing => return false,
            Captured::Slice => {}
            Captured::Full(feeder, bytes) => {
                // One waits for room, however many turns come before it.
                if !self.left.awaits_room.replace(true) {
                    let (awaited, parker) = (self.left.awaits_room.clone(), parker.clone());
                    rt::spawn(async move {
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
        let mut link = self.out.link(&mut self.metrics, clients);
        shard.run(&mut link);
        self.forget_delivered();
        self.follow_catalog();
        true
    }

    /// The time until the checkpoint's next slice, unless something else wakes the core for it.
    pub(super) fn next_slice_in(&self) -> Option<Duration> {
        let shard = self.shard.as_ref()?;
        shard
            .next_slice_in()
            .filter(|_| !self.left.awaits_room.get())
    }

    /// Goes on with a keyspace that is being replaced: one chunk a turn, so that connections and
    /// the Raft tasks of this core have theirs. Answers whether it took time.
    pub fn replace_turn(&mut self, clients: &mut impl Clients, parker: &Parker) -> bool {
        let now_ms = self.leader_ms();
        let Some(shard) = self.shard.as_mut().filter(|shard| shard.is_replacing()) else {
            return false;
        };
        // It comes from what other nodes have changed, and nobody has told this one.
        if let (Some(change_buffer), Some(index)) =
            (&mut self.out.change_buffer, shard.replaced_at())
        {
            change_buffer.lose(index);
        }
        let skipped = shard.replaced_at().filter(|_| shard.id() == 0);
        let mut link = self.out.link(&mut self.metrics, clients);
        // Who has read the old keys is told once the new ones are here.
        link.out.tracking.forget_readers();
        match shard.replace_turn(now_ms, &mut link) {
            Replaced::Nothing => return false,
            Replaced::Chunk => {}
            Replaced::NotYet(supply) => {
                // One waits for the next chunk, however many turns come before it.
                if !self.left.awaits_supply.replace(true) {
                    let (awaited, parker) = (self.left.awaits_supply.clone(), parker.clone());
                    let shard = shard.id();
                    rt::spawn(async move {
                        supply.ready(shard).await;
                        awaited.set(false);
                        parker.notify();
                    });
                }
                return false;
            }
            Replaced::End => {
                self.out.tracking.note_replaced(&mut self.out.mail);
                if let Some(index) = skipped {
                    self.out.pubsub.skipped(index, &mut self.out.mail);
                }
                self.forget_delivered();
                // The next requests are routed by the new slots.
                self.follow_catalog();
            }
        }
        true
    }
}
