//! The connections of one core, each in a place of its own, and what is to be done with them.

use std::sync::Arc;

use crate::client::Wait;
use crate::limits::DescriptorBudget;
use crate::metrics::Counters;
use crate::rt;

use super::connection::Connection;
use super::events::ConnectionEvent;
use super::everywhere::{Everywhere, Memory};
use super::handoff::HandoffQueue;
use super::limits::Limits;
use super::listener::Listener;
use super::requests::Wire;
use super::service::Service;

/// Connections that one core can hold: their place is part of a 56-bit token.
pub(super) const PLACES_MAX: usize = 1 << 24;

/// The connections of one core, and its listeners.
pub struct Connections {
    pub(super) listeners: Vec<Listener>,
    pub(super) handoffs: HandoffQueue,
    pub(super) places: Vec<Place>,
    free: Vec<u32>,
    pub(super) count: usize,
    /// Connections that are sent what a thread makes for them.
    pub(super) fed: Vec<u64>,
    /// Connections that were written to.
    pub(super) dirty: Vec<u64>,
    /// Connections whose next request could not be taken, in the order of their turns.
    pub(super) waiting: Vec<u64>,
    /// The same where the end of a `CLIENT PAUSE` is waited for.
    pub(super) postponed: Vec<u64>,
    /// Some had a command under way that may wait for a key, and it was answered.
    pub(super) answered: bool,
    /// What clients waited for who are leaving, or are gone.
    pub(super) left: Vec<Wait>,
    /// Some of them wait for nothing but the next turn: who comes now stands behind them.
    pub(super) in_line: bool,
    /// Connections to be received from again.
    pub(super) deaf: Vec<u64>,
    /// Connections to look at for whether they can go.
    pub(super) ending: Vec<u64>,
    /// Connections that have ended, and for which their core keeps something.
    pub(super) gone: Vec<u64>,
    /// Connections that are only told why they are not served.
    pub(super) turned_away: usize,
    pub(super) wire: Wire,
    pub(super) limits: Limits,
    /// As of the last accept: the limit of a running process can be changed.
    pub(super) descriptors: DescriptorBudget,
    /// Whoever connects is served without a password. `None` while the node knows no users.
    pub(super) needs_no_password: Option<bool>,
    pub(super) open: bool,
    pub(super) closing: bool,
    /// It began to close in this turn.
    pub(super) looks_again: bool,
    /// Listeners whose accept failed: the next tick begins again.
    pub(super) unaccepting: Vec<u64>,
    /// The last accept failed, and that was said.
    pub(super) accept_failed: bool,
    /// Where the next tick begins to look after connections.
    pub(super) looked_after: usize,
    pub(super) counters: Counters,
    pub(super) memory: Memory,
    pub(super) everywhere: Everywhere,
    pub(super) service: Option<Arc<Service>>,
}

#[derive(Default)]
pub(super) struct Place {
    pub(super) generation: u32,
    pub(super) connection: Option<Box<Connection>>,
}

/// Number of a connection's place.
pub(super) fn place_of(id: u64) -> usize {
    (id & (PLACES_MAX as u64 - 1)) as usize
}

/// What a connection in a place is known by: unlike that of whoever was there before.
pub(super) fn id_of(place: usize, generation: u32) -> u64 {
    u64::from(generation) << 24 | place as u64
}

impl Connections {
    /// The connections of one core, accepted on `listeners` once the node serves, or handed over by
    /// `handoffs`. `everywhere` is what
    /// all cores count together; `service`, where the process is one, is told by all.
    pub fn new(
        listeners: Vec<Listener>,
        handoffs: HandoffQueue,
        limits: Limits,
        everywhere: Everywhere,
        service: Option<Arc<Service>>,
    ) -> Self {
        Connections {
            listeners,
            handoffs,
            places: Vec::new(),
            free: Vec::new(),
            count: 0,
            fed: Vec::new(),
            dirty: Vec::new(),
            waiting: Vec::new(),
            postponed: Vec::new(),
            answered: false,
            left: Vec::new(),
            in_line: false,
            deaf: Vec::new(),
            ending: Vec::new(),
            gone: Vec::new(),
            turned_away: 0,
            wire: Wire::default(),
            limits,
            descriptors: rt::descriptor_budget(),
            needs_no_password: None,
            open: false,
            closing: false,
            looks_again: false,
            unaccepting: Vec::new(),
            accept_failed: false,
            looked_after: 0,
            counters: Counters::default(),
            memory: Memory::default(),
            everywhere,
            service,
        }
    }

    #[inline]
    pub(super) fn get(&mut self, id: u64) -> Option<&mut Connection> {
        let place = self.places.get_mut(place_of(id))?;
        if u64::from(place.generation) != id >> 24 {
            return None;
        }
        place.connection.as_deref_mut()
    }

    pub(super) fn ids(&self) -> Vec<u64> {
        let open = self.places.iter().enumerate();
        let open = open.filter(|(_, place)| place.connection.is_some());
        open.map(|(place, found)| id_of(place, found.generation))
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
    pub(super) fn keep(&mut self, connection: Box<Connection>) -> u64 {
        let place = self.free.pop().unwrap_or_else(|| {
            self.places.push(Place::default());
            self.places.len() as u32 - 1
        });
        let found = &mut self.places[place as usize];
        found.connection = Some(connection);
        self.count += 1;
        id_of(place as usize, found.generation)
    }

    /// Drops a connection of which the kernel holds nothing.
    pub(super) fn let_go(&mut self, id: u64) {
        let place = &mut self.places[place_of(id)];
        let Some(connection) = place.connection.take() else {
            return;
        };
        place.generation = place.generation.wrapping_add(1);
        self.free.push(place_of(id) as u32);
        self.count -= 1;
        self.memory.count(connection.counted_bytes, 0);
        self.turned_away -= usize::from(connection.turned_away);
        if connection.is_client {
            self.everywhere.leave();
            let closed = || ConnectionEvent::Closed(connection.client.session.id);
            self.everywhere.tell(closed);
        }
    }
}
