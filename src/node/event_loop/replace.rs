//! The core's part when the node is given another node's checkpoint: its shard, chunk by chunk.

use crate::client::Clients;
use crate::node::core::engine::Engine;
use crate::node::core::outbox::Link;
use crate::pubsub::Gap;
use crate::rt::{self, Parker};
use crate::shard::Replaced;

impl Engine {
    /// Goes on with a keyspace that is being replaced: one chunk a turn, so that connections and
    /// the Raft tasks of this core have theirs. Answers whether it took time.
    pub fn replace_turn(&mut self, clients: &mut impl Clients, parker: &Parker) -> bool {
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
        let mut link = Link {
            out: &mut self.out,
            metrics: &mut self.metrics,
            clients,
        };
        // Who has read the old keys is told once the new ones are here.
        link.out.tracking.forget_readers();
        match shard.replace_turn(self.now_ms, &mut link) {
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
                self.out.note_replaced();
                // What the skipped entries published is lost here.
                if skipped.is_some_and(|index| self.out.pubsub.is_gap_up_to(index)) {
                    self.out.announce_gap(Gap::everywhere());
                }
                self.forget_delivered();
            }
        }
        true
    }
}
