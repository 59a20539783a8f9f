//! One core's connection table and its work lists.

use std::sync::Arc;

use crate::base::limits::DescriptorBudget;
use crate::base::metrics::Counters;
use crate::client::WaitHandle;
use crate::rt;

use super::connection::Connection;
use super::events::ConnectionEvent;
use super::handoff::HandoffQueue;
use super::limits::ConnectionLimits;
use super::listener::Listener;
use super::requests::DecodeScratch;
use super::service::Service;
use super::shared::{ClientMemory, SharedClients};

/// Maximum connections per core: the table index is part of a 56-bit token.
pub(super) const CORE_CONNECTIONS_MAX: usize = 1 << 24;

/// The connections of one core, and its listeners.
pub struct Connections {
    pub(super) listeners: Vec<Listener>,
    pub(super) handoffs: HandoffQueue,
    pub(super) entries: Vec<TableEntry>,
    free_indexes: Vec<u32>,
    pub(super) count: usize,
    /// Connections that receive a snapshot or replication stream.
    pub(super) streaming: Vec<u64>,
    /// Connections with output to flush.
    pub(super) dirty: Vec<u64>,
    /// Connections whose next request could not be dispatched, in FIFO order.
    pub(super) waiting: Vec<u64>,
    /// Connections that wait for the end of a `CLIENT PAUSE`.
    pub(super) postponed: Vec<u64>,
    /// A connection joined `waiting` because its blocking command got its reply.
    pub(super) has_unblocked: bool,
    /// The blocking waits of closing or closed clients, which the engine must cancel.
    pub(super) abandoned_waits: Vec<WaitHandle>,
    /// Some connections have been deferred to the next event-loop iteration. For fairness, new requests must queue
    /// after them.
    pub(super) must_queue: bool,
    /// Connections whose receive must be restarted.
    pub(super) to_rearm: Vec<u64>,
    /// Closing connections for `reap` to check.
    pub(super) to_reap: Vec<u64>,
    /// Closed connections whose state the core has yet to clean up.
    pub(super) closed: Vec<u64>,
    /// Number of rejected or lingering connections.
    pub(super) rejected_count: usize,
    pub(super) scratch: DecodeScratch,
    pub(super) limits: ConnectionLimits,
    /// The descriptor budget as of the last accept. It is reread because a running process' limit can change.
    pub(super) descriptors: DescriptorBudget,
    /// Whether the default user needs no password. `None` while the node knows no users.
    pub(super) is_default_user_nopass: Option<bool>,
    pub(super) is_open: bool,
    pub(super) is_closing: bool,
    /// Shutdown started in this iteration. One more iteration must run, to pick up requests that the kernel has already
    /// received.
    pub(super) needs_poll: bool,
    /// Listeners whose accept failed; the next tick retries.
    pub(super) accept_retries: Vec<u64>,
    /// The last accept failed, and the failure was logged.
    pub(super) accept_failed: bool,
    /// The table index at which the next tick continues its periodic checks.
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

/// The table index in a connection id.
pub(super) fn index_of(id: u64) -> usize {
    (id & (CORE_CONNECTIONS_MAX as u64 - 1)) as usize
}

/// A connection's id. The generation distinguishes it from earlier connections at the same index.
pub(super) fn id_of(index: usize, generation: u32) -> u64 {
    u64::from(generation) << 24 | index as u64
}

impl Connections {
    /// Creates one core's table. Connections come from `listeners`, once the node serves, and from `handoffs`. `shared`
    /// has the totals of all cores. Every core reports its readiness to `service`, if there is one.
    pub fn new(
        listeners: Vec<Listener>,
        handoffs: HandoffQueue,
        limits: ConnectionLimits,
        shared: SharedClients,
        service: Option<Arc<Service>>,
    ) -> Self {
        Connections {
            listeners,
            handoffs,
            entries: Vec::new(),
            free_indexes: Vec::new(),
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
            rejected_count: 0,
            scratch: DecodeScratch::default(),
            limits,
            descriptors: rt::descriptor_budget(),
            is_default_user_nopass: None,
            is_open: false,
            is_closing: false,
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

    pub(super) fn connection_ids(&self) -> Vec<u64> {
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

    /// Adds a connection to the table and returns its id.
    pub(super) fn insert(&mut self, connection: Box<Connection>) -> u64 {
        let index = self.free_indexes.pop().unwrap_or_else(|| {
            self.entries.push(TableEntry::default());
            self.entries.len() as u32 - 1
        });
        let entry = &mut self.entries[index as usize];
        entry.connection = Some(connection);
        self.count += 1;
        id_of(index as usize, entry.generation)
    }

    /// Removes a connection that has no kernel operations in flight.
    pub(super) fn remove(&mut self, id: u64) {
        let entry = &mut self.entries[index_of(id)];
        let Some(connection) = entry.connection.take() else {
            return;
        };
        entry.generation = entry.generation.wrapping_add(1);
        self.free_indexes.push(index_of(id) as u32);
        self.count -= 1;
        self.memory.update(connection.counted_bytes, 0);
        self.rejected_count -= usize::from(connection.is_rejected);
        if connection.counts_as_client {
            self.shared.remove_client();
            let closed = || ConnectionEvent::Closed(connection.client.session.id);
            self.shared.notify(closed);
        }
    }
}
