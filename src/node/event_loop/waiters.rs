//! The core's part for clients that wait for keys, see `shard/waiting`: their time, their leaving, and the
//! commands that run for those that were called.

use std::time::Duration;

use crate::client::Clients;
use crate::clock;
use crate::config::Durability;
use crate::error::Unavailable;
use crate::node::core::engine::Engine;
use crate::node::core::outbox::Link;
use crate::resp::Error;
use crate::shard::{Call, Ending, Shard, WaiterId};

impl Engine {
    /// Ends the waits of clients that are leaving, and those whose time is over. Answers whether there were
    /// any.
    pub(super) fn end_waits(&mut self, clients: &mut impl Clients) -> bool {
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
    pub(super) fn waits_for(&self) -> Option<Duration> {
        let due_ms = self.shard.as_ref()?.next_wait_due_ms()?;
        let left_ms = due_ms.saturating_sub(clock::steady_ms());
        Some(Duration::from_millis(left_ms))
    }

    /// Proposes the commands of waiters that were called. Answers whether there were any.
    pub(super) fn propose_calls(&mut self, clients: &mut impl Clients) -> bool {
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
        let level = call.level.unwrap_or(self.levels.durability);
        match self.batch_for(level) {
            Some(_) => self.writes.push(caller, level >= Durability::High, write),
            None => self.call_refused(call.waiter, &Unavailable::NoReplicas, clients),
        }
    }

    /// The command of a waiter was refused: what may be tried again is.
    pub(super) fn call_refused(
        &mut self,
        waiter: WaiterId,
        why: &Unavailable,
        clients: &mut impl Clients,
    ) {
        let again = matches!(
            why,
            Unavailable::NoLeader | Unavailable::NotLeader { .. } | Unavailable::Busy(_)
        );
        let error = (!again).then(|| Error::new(why.to_string()));
        self.with_waiters(clients, |shard, link| {
            shard.call_refused(waiter, error, link)
        });
    }

    /// Has this core's shard do something for those who wait.
    pub(super) fn with_waiters<C: Clients>(
        &mut self,
        clients: &mut C,
        act: impl FnOnce(&mut Shard, &mut Link<'_, C>),
    ) {
        if let Some(shard) = &mut self.shard {
            let mut link = Link {
                out: &mut self.out,
                metrics: &mut self.metrics,
                clients,
            };
            act(shard, &mut link);
        }
    }
}
