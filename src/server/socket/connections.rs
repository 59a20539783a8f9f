//! The connection table of one core (event-loop thread), and its lists of connections with pending work.

use std::sync::Arc;

use foldhash::HashMap;

use crate::base::limits::{CLIENT_INDEX_BITS, DescriptorBudget};
use crate::base::metrics::Counters;
use crate::client::WaitHandle;
use crate::rt;

use super::connection::Connection;
use super::events::ConnectionEvent;
use super::handoff::HandoffQueue;
use super::limits::ConnectionLimits;
use super::listener::Listener;
use super::memory::ClientMemory;
use super::requests::DecodeScratch;
use super::service::Service;
use super::shared::SharedClients;

/// Maximum connections per core: the table index takes 24 bits of the connection id, which must fit in the 56-bit token
/// of an I/O operation.
pub(super) const CORE_CONNECTIONS_MAX: usize = 1 << CLIENT_INDEX_BITS;

/// The connections of one core, and its listeners.
pub struct Connections {
    pub(super) listeners: Vec<Listener>,
    pub(super) handoffs: HandoffQueue,
    pub(super) entries: Vec<TableEntry>,
    free_indexes: Vec<u32>,
    pub(super) count: usize,
    /// Connections that receive an RDB snapshot or replication stream (`SYNC`, `PSYNC`).
    pub(super) streaming: Vec<u64>,
    /// Connections with output to flush.
    pub(super) dirty: Vec<u64>,
    /// Connections whose next request could not be dispatched, in FIFO order.
    pub(super) waiting: Vec<u64>,
    /// Connections that wait for the end of a `CLIENT PAUSE`.
    pub(super) postponed: Vec<u64>,
    /// Those whose clients have left while their writes are paced, each with the bytes that it counts.
    pub(super) departed: HashMap<u64, usize>,
    /// Whether a connection was added to `waiting` because its blocking command got its reply.
    pub(super) has_unblocked_connection: bool,
    /// Handles of the blocked commands (such as `BLPOP`) of closing or closed clients, which the engine must cancel.
    pub(super) cancelled_waits: Vec<WaitHandle>,
    /// Some connections have been deferred to the next event-loop iteration. For fairness, new requests must queue
    /// after them.
    pub(super) has_deferred_connections: bool,
    /// Connections whose multishot receive must be submitted again.
    pub(super) to_rearm: Vec<u64>,
    /// Connections whose send found no room, and counts as in flight until the next tick repeats it.
    pub(super) sends_to_retry: Vec<u64>,
    /// The number of receives that have brought input.
    pub(super) receive_count: u64,
    /// Connections that are not read until they get a permit for large input.
    pub(super) awaiting_permits: Vec<u64>,
    /// Set while many connections wait for permits, and until this time on the monotonic clock.
    pub(super) crowded_until_ms: Option<u64>,
    /// The node's limit on large input.
    pub(super) large_input_bytes_max: usize,
    /// Closing connections for `reap` to check.
    pub(super) to_reap: Vec<u64>,
    /// Closed connections whose client state, such as subscriptions, the engine has yet to clean up.
    pub(super) closed: Vec<u64>,
    /// The clients that have waited for replies and then gone, each with the sequence number after those replies.
    pub(super) abandoned: Vec<(u64, u32)>,
    pub(super) tick_count: u64,
    /// [`Engine::is_paused`](crate::node::Engine::is_paused) in the last iteration.
    pub(super) is_paused: bool,
    /// The number of connections that are open only so that the client can read a final reply: rejected ones, and those
    /// in a lingering close.
    pub(super) rejected_or_lingering_count: usize,
    pub(super) scratch: DecodeScratch,
    pub(super) limits: ConnectionLimits,
    /// The process' file descriptor limit as of the last accept. It is reread because it can change at run time.
    pub(super) descriptor_budget: DescriptorBudget,
    /// Whether the default user needs no password. `None` until the node has loaded the ACL users.
    pub(super) is_default_user_nopass: Option<bool>,
    pub(super) is_open: bool,
    pub(super) is_closing: bool,
    /// The node is about to stop, but still serves its clients.
    pub(super) is_shutdown_announced: bool,
    /// Shutdown started in this iteration. One more iteration must run, to pick up requests that the kernel has already
    /// received.
    pub(super) needs_final_poll: bool,
    /// The indexes of listeners whose accept failed. The next timer tick retries them.
    pub(super) listeners_to_retry: Vec<u64>,
    /// The last accept failed, and the failure was logged.
    pub(super) accept_failed: bool,
    /// The table index at which the next tick continues its periodic checks.
    pub(super) next_sweep_index: usize,
    pub(super) counters: Counters,
    pub(super) memory: ClientMemory,
    pub(super) shared: SharedClients,
    pub(super) service: Option<Arc<Service>>,
}

#[derive(Default)]
pub(super) struct TableEntry {
    pub(super) generation: u32,
    /// The id of the last connection here that closed before it had sent the reply to a pop, and the sequence number of
    /// the first such reply.
    pub(super) unsent_at_close: Option<(u64, u32)>,
    pub(super) connection: Option<Box<Connection>>,
}

/// The table index in a connection id.
pub(super) fn index_of(id: u64) -> usize {
    (id & (CORE_CONNECTIONS_MAX as u64 - 1)) as usize
}

/// A connection's id. The generation distinguishes it from earlier connections at the same index.
pub(super) fn id_of(index: usize, generation: u32) -> u64 {
    u64::from(generation) << CLIENT_INDEX_BITS | index as u64
}

impl Connections {
    /// Creates one core's table. Connections come from `listeners`, once the node is ready to serve, and from
    /// `handoffs`. `shared` holds the client count and memory total of all cores. Every core reports its readiness to
    /// `service`, if there is one.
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
            departed: HashMap::default(),
            has_unblocked_connection: false,
            cancelled_waits: Vec::new(),
            has_deferred_connections: false,
            to_rearm: Vec::new(),
            sends_to_retry: Vec::new(),
            receive_count: 0,
            awaiting_permits: Vec::new(),
            crowded_until_ms: None,
            large_input_bytes_max: usize::MAX,
            to_reap: Vec::new(),
            closed: Vec::new(),
            abandoned: Vec::new(),
            tick_count: 0,
            is_paused: false,
            rejected_or_lingering_count: 0,
            scratch: DecodeScratch::default(),
            limits,
            descriptor_budget: rt::descriptor_budget(),
            is_default_user_nopass: None,
            is_open: false,
            is_closing: false,
            is_shutdown_announced: false,
            needs_final_poll: false,
            listeners_to_retry: Vec::new(),
            accept_failed: false,
            next_sweep_index: 0,
            counters: Counters::default(),
            memory: shared.register_core(),
            shared,
            service,
        }
    }

    #[inline]
    pub(super) fn get(&mut self, id: u64) -> Option<&mut Connection> {
        let entry = self.entries.get_mut(index_of(id))?;
        if u64::from(entry.generation) != id >> CLIENT_INDEX_BITS {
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
    pub(super) fn insert(&mut self, mut connection: Box<Connection>) -> u64 {
        connection.active_tick = self.tick_count;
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
        if let Some(seq) = connection.client.marks.first_unsent_seq() {
            entry.unsent_at_close = Some((id, seq));
        }
        entry.generation = entry.generation.wrapping_add(1);
        self.free_indexes.push(index_of(id) as u32);
        self.count -= 1;
        self.departed.remove(&id);
        self.memory.update(connection.accounted_memory_bytes, 0);
        self.rejected_or_lingering_count -= usize::from(connection.is_rejected_or_lingering);
        if connection.counts_as_client {
            self.shared.remove_client();
            let closed = || ConnectionEvent::Closed(connection.client.session.id);
            self.shared.notify(closed);
        }
    }
}
