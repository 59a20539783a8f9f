//! Commands that may wait for a key. They run as any other; while one is not answered, its connection takes
//! nothing else. How the waiting goes on: `shard/waiting`.
//!
//! Where a connection asks for the same as the last time, and had to wait then, it asks as a read whether it
//! has to wait again. So the log does not hear of workers that look for work every second.

use std::hash::{DefaultHasher, Hash, Hasher};

use crate::client::{Client, Clients, Wait};
use crate::command::{Route, Spec, mutation};
use crate::config::Durability;
use crate::node::core::engine::Engine;
use crate::node::core::message::Message;
use crate::node::core::outbox::Link;
use crate::node::raft_status::Authority;
use crate::resp::Args;
use crate::shard::Ending;

use super::dispatch::{Flow, Target};

impl Engine {
    /// A command that may wait.
    #[cold]
    pub(super) fn block(
        &mut self,
        client: &mut Client,
        id: u64,
        spec: &'static Spec,
        args: Args<'_>,
        durability: Option<Durability>,
    ) -> Flow {
        // Who tracks is told of changes behind the replies that it awaits. This one may never come.
        let is_behind = client.session.tracking.is_on() && !client.is_idle();
        if !self.has_room() || client.has_remote() || !client.reads.has_room() || is_behind {
            return Flow::Wait;
        }
        let slot = match self.target(spec, args) {
            Target::One(slot, _) => slot,
            Target::Many => mutation::MANY,
        };
        let hash = hash_of(client, args);
        // A waiter's write goes by the server's level, and its read is to see all that was acknowledged.
        let may_look = durability.is_none()
            && spec.waits.is_some_and(|waits| !waits.marks)
            && (self.stand.standing.authority == Authority::Alone || !self.reads_now(client));
        if spec.route == Route::Read || (may_look && client.blocking.has_waited_with(hash)) {
            self.push_read(client, id, spec.id, slot, args);
        } else {
            self.push_write(client, id, spec.id, slot, args, durability);
        }
        client.block(hash);
        Flow::Continue
    }

    /// Ends a wait: the shard's core does, with word to the client.
    pub(in crate::node) fn end_wait_of(
        &mut self,
        wait: Wait,
        ending: Ending,
        clients: &mut impl Clients,
    ) {
        let core = self.layout.core_of(wait.shard);
        if core != self.core {
            let message = Message::EndWait(wait.waiter, ending);
            return self.out.send(core, message);
        }
        if let Some(shard) = &mut self.shard {
            let mut link = Link {
                out: &mut self.out,
                metrics: &mut self.metrics,
                clients,
            };
            shard.end_wait(wait.waiter, ending, &mut link);
        }
    }
}

fn hash_of(client: &Client, args: Args<'_>) -> u64 {
    let mut hasher = DefaultHasher::new();
    client.session.db.hash(&mut hasher);
    args.iter_from(0)
        .for_each(|argument| argument.hash(&mut hasher));
    hasher.finish()
}
