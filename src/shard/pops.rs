//! Keeps the elements of the pops that may have to be undone; see `command/pops.rs`.

use crate::command::Flags;
use crate::command::pops::{Popped, pop_id};
use crate::data::keyspace::UnconfirmedPop;

use super::delivery::WaiterId;
use super::execute::Command;
use super::worker::Shard;

impl Command<'_> {
    /// Whether this is a pop that awaits confirmation, or whose client has been answered already.
    #[inline]
    pub(super) fn must_keep_popped(&self) -> bool {
        self.spec.flags.has(Flags::POP)
            && (self.is_abandoned || pop_id(self.bytes, self.header).is_some())
    }
}

impl Shard {
    pub(super) fn keep_popped(&mut self, command: &Command<'_>, popped: Popped) {
        let db = command.header.db;
        let Some(id) = pop_id(command.bytes, command.header) else {
            assert!(command.caller.is_none(), "an abandoned pop has no client");
            #[cfg(feature = "sim")]
            if crate::rt::sim::has_bug(crate::rt::sim::Bug::KeepAbandonedPops) {
                return;
            }
            return self.abandoned_pops.push((db, popped));
        };
        let pop = UnconfirmedPop {
            id,
            popped_ms: command.now_ms,
            source: popped.source,
            elements: popped.elements,
        };
        self.keyspace
            .unconfirmed_pops
            .push(db.into(), &popped.key.as_bytes(), pop);
    }

    /// Takes the pops that this node must undo because they committed after their clients were answered. They are in
    /// log order, each with its database.
    #[inline]
    pub fn take_abandoned_pops(&mut self) -> Vec<(u8, Popped)> {
        std::mem::take(&mut self.abandoned_pops)
    }

    /// Whether the waiter's command is a pop.
    pub fn is_waiting_to_pop(&mut self, id: WaiterId) -> bool {
        let waiter = self.waiting.waiters.get_mut(id);
        waiter.is_some_and(|waiter| waiter.spec.flags.has(Flags::POP))
    }
}
