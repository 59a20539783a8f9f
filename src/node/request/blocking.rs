//! Blocking commands, from the request to the timeout or wake-up. The shard keeps the waiters (`shard/waiting`).
//!
//! They run like any other command; until one is answered, its connection takes nothing else. If a connection repeats
//! a command that had to wait, it first checks by a read whether it has to wait again, so idle workers that poll
//! every second write nothing to the log.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use crate::client::{Client, Clients, Flow, Request, Wait};
use crate::clock;
use crate::command::{Route, mutation};
use crate::config::Durability;
use crate::error::Unavailable;
use crate::node::core::engine::Engine;
use crate::node::core::message::Message;
use crate::node::core::outbox::Link;
use crate::node::groups::usage::Use;
use crate::node::raft_status::Authority;
use crate::resp::{Args, Error};
use crate::shard::{Call, Ending, Shard, WaiterId};

use super::dispatch::Target;

impl Engine {
    /// A command that may wait.
    #[cold]
    pub(super) fn block(
        &mut self,
        client: &mut Client,
        request: Request<'_>,
        durability: Option<Durability>,
    ) -> Flow {
        let Request { id, spec, args } = request;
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
        self.out
            .partition
            .note_use(Use::PerGroup, spec.name, &client.session);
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
        self.with_waiters(clients, |shard, link| {
            shard.end_wait(wait.waiter, ending, link)
        });
    }

    /// Ends the waits of clients that are leaving, and those whose time is over. Answers whether there were
    /// any.
    pub(in crate::node) fn end_waits(&mut self, clients: &mut impl Clients) -> bool {
        let left = clients.take_left();
        for wait in &left {
            self.end_wait_of(*wait, Ending::Left, clients);
        }
        let due_ms = self.shard.as_ref().and_then(Shard::next_wait_due_ms);
        let is_due = due_ms.is_some_and(|due_ms| due_ms <= clock::steady_ms());
        if is_due {
            self.with_waiters(clients, |shard, link| shard.end_waits_due(link));
        }
        is_due || !left.is_empty()
    }

    /// How long the core may sleep for those that wait here.
    pub(in crate::node) fn waits_for(&self) -> Option<Duration> {
        let due_ms = self.shard.as_ref()?.next_wait_due_ms()?;
        let left_ms = due_ms.saturating_sub(clock::steady_ms());
        Some(Duration::from_millis(left_ms))
    }

    /// Proposes the commands of waiters that were called. Answers whether there were any.
    pub(in crate::node) fn propose_calls(&mut self, clients: &mut impl Clients) -> bool {
        let mut any = false;
        let is_paused = self.is_paused();
        while self.has_room()
            && let Some(shard) = &mut self.shard
            && let Some(call) = shard.next_call(is_paused)
        {
            any = true;
            self.propose_call(&call, clients);
        }
        any
    }

    fn propose_call(&mut self, call: &Call, clients: &mut impl Clients) {
        let caller = call.caller.for_waiter(call.waiter, self.core, call.is_read);
        let write = |commands: &mut Vec<u8>| commands.extend_from_slice(&call.command);
        if caller.read {
            return self.writes.push_read(caller, false, write);
        }
        let level = self.durability(call.level);
        match self.batch_for(level) {
            Some(_) => self.writes.push(caller, level >= Durability::High, write),
            None => self.call_refused(call.waiter, &Unavailable::NoReplicas, clients),
        }
    }

    /// The command of a waiter was refused: what may be tried again is.
    pub(in crate::node) fn call_refused(
        &mut self,
        waiter: WaiterId,
        why: &Unavailable,
        clients: &mut impl Clients,
    ) {
        let again = matches!(
            why,
            Unavailable::NoLeader
                | Unavailable::VotesWithheld
                | Unavailable::NotLeader { .. }
                | Unavailable::Busy(_)
        );
        let error = (!again).then(|| Error::new(why.to_string()));
        self.with_waiters(clients, |shard, link| {
            shard.call_refused(waiter, error, link)
        });
    }

    /// Has this core's shard do something for those who wait.
    pub(in crate::node) fn with_waiters<C: Clients>(
        &mut self,
        clients: &mut C,
        act: impl FnOnce(&mut Shard, &mut Link<'_, C>),
    ) {
        if let Some(shard) = &mut self.shard {
            let mut link = self.out.link(&mut self.metrics, clients);
            act(shard, &mut link);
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
