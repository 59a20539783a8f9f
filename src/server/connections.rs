//! The connections of one core, each in a place of its own, and what is to be done with them.

use std::sync::Arc;

use crate::client::Wait;
use crate::limits::DescriptorBudget;
use crate::metrics::Counters;
use crate::rt;

use super::connection::Connection;
use super::events::ConnectionEvent;
use super::handoff::HandoffQueue;
use super::limits::Limits;
use super::listener::Listener;
use super::requests::DecodeScratch;
use super::service::Service;
use super::shared::{ClientMemory, SharedClients};

/// Connections that one core can hold: their place is part of a 56-bit token.
pub(super) const CORE_CONNECTIONS_MAX: usize = 1 << 24;

/// The connections of one core, and its listeners.
pub struct Connections {
    pub(super) listeners: Vec<Listener>,
    pub(super) handoffs: HandoffQueue,
    pub(super) entries: Vec<TableEntry>,
    free: Vec<u32>,
    pub(super) count: usize,
    /// Connections that are sent what a thread makes for them.
    pub(super) streaming: Vec<u64>,
    /// Connections that were written to.
    pub(super) dirty: Vec<u64>,
    /// Connections whose next request could not be taken, in the order of their turns.
    pub(super) waiting: Vec<u64>,
    /// The same where the end of a `CLIENT PAUSE` is waited for.
    pub(super) postponed: Vec<u64>,
    /// Some had a command under way that may wait for a key, and it was answered.
    pub(super) has_unblocked: bool,
    /// What clients waited for who are leaving, or are gone.
    pub(super) abandoned_waits: Vec<Wait>,
    /// Some of them wait for nothing but the next turn: who comes now stands behind them.
    pub(super) must_queue: bool,
    /// Connections to be received from again.
    pub(super) to_rearm: Vec<u64>,
    /// Connections to look at for whether they can go.
    pub(super) to_reap: Vec<u64>,
    /// Connections that have ended, and for which their core keeps something.
    pub(super) closed: Vec<u64>,
    /// Connections that are only told why they are not served.
    pub(super) rejected: usize,
    pub(super) scratch: DecodeScratch,
    pub(super) limits: Limits,
    /// As of the last accept: the limit of a running process can be changed.
    pub(super) descriptors: DescriptorBudget,
    /// Whoever connects is served without a password. `None` while the node knows no users.
    pub(super) needs_no_password: Option<bool>,
    pub(super) open: bool,
    pub(super) closing: bool,
    /// It began to close in this turn.
    pub(super) needs_poll: bool,
    /// Listeners whose accept failed: the next tick begins again.
    pub(super) accept_retries: Vec<u64>,
    /// The last accept failed, and that was said.
    pub(super) accept_failed: bool,
    /// Where the next tick begins to look after connections.
    pub(super) check_cursor: usize,
    pub(super) counters: Counters,
    pub(super) memory: ClientMemory,
    pub(super) shared: SharedClients,
    pub(super) service: Option<Arc<Service>>,
}

#[derive(Default)]
pub(super) struct TableEntry {
    pub(super) generation: u32,
    pub(super) connection: Option<Box<Connection>>,
}

/// Number of a connection's place.
pub(super) fn index_of(id: u64) -> usize {
    (id & (CORE_CONNECTIONS_MAX as u64 - 1)) as usize
}

/// What a connection in a place is known by: unlike that of whoever was there before.
pub(super) fn id_of(index: usize, generation: u32) -> u64 {
    u64::from(generation) << 24 | index as u64
}

impl Connections {
    /// The connections of one core, accepted on `listeners` once the node serves, or handed over by
    /// `handoffs`. `shared` is what
    /// all cores count together; `service`, where the process is one, is told by all.
    pub fn new(
        listeners: Vec<Listener>,
        handoffs: HandoffQueue,
        limits: Limits,
        shared: SharedClients,
        service: Option<Arc<Service>>,
    ) -> Self {
        Connections {
            listeners,
            handoffs,
            entries: Vec::new(),
            free: Vec::new(),
            count: 0,
            streaming: Vec::new(),
            dirty: Vec::new(),
            waiting: Vec::new(),
            postponed: Vec::new(),
            has_unblocked: false,
            abandoned_waits: Vec::new(),
            must_queue: false,
            to_rearm: Vec::new(),
            to_reap: Vec::new(),
            closed: Vec::new(),
            rejected: 0,
            scratch: DecodeScratch::default(),
            limits,
            descriptors: rt::descriptor_budget(),
            needs_no_password: None,
            open: false,
            closing: false,
            needs_poll: false,
            accept_retries: Vec::new(),
            accept_failed: false,
            check_cursor: 0,
            counters: Counters::default(),
            memory: ClientMemory::default(),
            shared,
            service,
        }
    }

    #[inline]
    pub(super) fn get(&mut self, id: u64) -> Option<&mut Connection> {
        let entry = self.entries.get_mut(index_of(id))?;
        if u64::from(entry.generation) != id >> 24 {
            return None;
        }
        entry.connection.as_deref_mut()
    }

    pub(super) fn ids(&self) -> Vec<u64> {
        let open = self.entries.iter().enumerate();
        let open = open.filter(|(_, index)| index.connection.is_some());
        open.map(|(index, entry)| id_of(index, entry.generation))
            .collect()
    }

    #[inline]
    pub(super) fn mark_dirty(&mut self, id: u64) {
        if let Some(connection) = self.get(id)
            && !connection.dirty
        {
            connection.dirty = true;
            self.dirty.push(id);
        }
    }

    /// Gives a connection its place. Answers what it is known by.
    pub(super) fn insert(&mut self, connection: Box<Connection>) -> u64 {
        let index = self.free.pop().unwrap_or_else(|| {
            self.entries.push(TableEntry::default());
            self.entries.len() as u32 - 1
        });
        let entry = &mut self.entries[index as usize];
        entry.connection = Some(connection);
        self.count += 1;
        id_of(index as usize, entry.generation)
    }

    /// Drops a connection of which the kernel holds nothing.
    pub(super) fn remove(&mut self, id: u64) {
        let entry = &mut self.entries[index_of(id)];
        let Some(connection) = entry.connection.take() else {
            return;
        };
        entry.generation = entry.generation.wrapping_add(1);
        self.free.push(index_of(id) as u32);
        self.count -= 1;
        self.memory.update(connection.counted_bytes, 0);
        self.rejected -= usize::from(connection.is_rejected);
        if connection.is_client {
            self.shared.remove_client();
            let closed = || ConnectionEvent::Closed(connection.client.session.id);
            self.shared.notify(closed);
        }
    }
}
