//! What the core's main task and the engine ask of connections.

use std::os::fd::AsRawFd;

use crate::acl::User;
use crate::client::{Client, ClientView, Clients, Wait};
use crate::config::{Config, Name};
use crate::limits::BUFFERS_KEPT_MS;
use crate::metrics::Counters;
use crate::node::{Engine, Front};
use crate::rt::{Completion, Ring};
use crate::session::Role;
use crate::tls::Settings;

use super::connection::{Connection, Phase};
use super::connections::{Connections, id_of, place_of};
use super::limits::Limits;
use super::listener::Door;

/// Ticks in which every connection is looked after once: a second.
const TICKS_A_ROUND: usize = 10;

impl Clients for Connections {
    #[inline]
    fn client(&mut self, id: u64) -> Option<&mut Client> {
        let place = self.places.get_mut(place_of(id))?;
        if u64::from(place.generation) != id >> 24 {
            return None;
        }
        let connection = place.connection.as_deref_mut()?;
        if connection.phase == Phase::Broken {
            return None;
        }
        if !connection.dirty {
            connection.dirty = true;
            self.dirty.push(id);
        }
        Some(&mut connection.client)
    }

    fn each(&mut self, show: &mut dyn FnMut(ClientView<'_>)) {
        for id in self.ids() {
            // The others are gone for their clients: only the kernel still has to let go.
            if let Some(connection) = self.get(id)
                && matches!(connection.phase, Phase::Open | Phase::Ending)
                && !connection.turned_away
            {
                show(ClientView {
                    id,
                    session: &connection.client.session,
                    descriptor: connection.transport.descriptor(),
                    input_bytes: connection.input_bytes(),
                    output_bytes: connection.output_bytes(),
                    is_blocked: connection.client.is_blocked(),
                });
            }
        }
    }

    fn count(&self, counters: &mut Counters) {
        counters.merge(&self.counters);
    }

    fn kill(&mut self, id: u64) {
        if let Some(connection) = self.get(id) {
            connection.end();
            connection.is_killed = true;
            // Nothing more of the data is for who may not have it any longer.
            (connection.client.feed, connection.client.replica) = (None, None);
            self.ending.push(id);
            self.mark_dirty(id);
        }
    }

    fn take_left(&mut self) -> Vec<Wait> {
        std::mem::take(&mut self.left)
    }

    fn listener(&mut self, id: u64, bytes: usize) -> Option<&mut Client> {
        let unread = self.limits.unread;
        let connection = self.get(id)?;
        if connection.phase != Phase::Open {
            return None;
        }
        let limit = unread.of(&connection.client.session);
        if limit.is_passed(connection.output_bytes() + bytes) {
            self.overflowed(id);
            return None;
        }
        self.client(id)
    }

    fn take_gone(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.gone)
    }

    fn take_default_user(&mut self, user: Option<&User>) {
        self.needs_no_password = user.map(User::takes_any);
    }

    fn configure(&mut self, config: &Config, names: &[Name]) {
        self.limits = Limits::of(config);
        if names.iter().any(|name| name.is_of_client_tls()) {
            let doors = self.listeners.iter().map(|listener| &listener.door);
            let handshakes = doors.filter_map(Door::handshakes).next();
            if let Some(handshakes) = handshakes {
                handshakes.follow(Settings::of(config));
            }
        }
    }
}

impl Connections {
    /// Idle time, unread replies, buffers of a connection.
    fn look_after(&mut self, id: u64, now_ms: u64) {
        let (unread, timeout_ms) = (self.limits.unread, self.limits.timeout_s * 1000);
        let Some(connection) = self.get(id) else {
            return;
        };
        if connection.phase != Phase::Open {
            return self.ending.push(id);
        }
        let silent_ms = connection.silent_ms(now_ms);
        let unread_bytes = connection.output_bytes();
        let limit = unread.of(&connection.client.session);
        if limit.is_passed(unread_bytes) {
            return self.overflowed(id);
        }
        if limit.soft_bytes == 0 || unread_bytes as u64 <= limit.soft_bytes {
            connection.over_soft_since_ms = None;
        } else {
            let since_ms = *connection.over_soft_since_ms.get_or_insert(now_ms);
            if now_ms.saturating_sub(since_ms) > limit.soft_seconds * 1000 {
                return self.overflowed(id);
            }
        }
        if timeout_ms > 0 && silent_ms > timeout_ms {
            connection.end();
            connection.is_killed = true;
            self.ending.push(id);
        } else if silent_ms > BUFFERS_KEPT_MS || connection.client.session.role != Role::Requests {
            // What listens may be sent nothing for hours, or need them again at once.
            connection.rest();
            self.mark_dirty(id);
        }
    }

    /// Counts what a connection takes now.
    #[inline]
    pub(super) fn weigh(&mut self, id: u64) {
        if let Some(connection) = self.get(id) {
            let bytes = connection.bytes();
            let before = std::mem::replace(&mut connection.counted_bytes, bytes);
            if bytes != before {
                self.memory.count(before, bytes);
            }
        }
    }
}

impl Front for Connections {
    fn open(&mut self, ring: &Ring) {
        if !self.open && !self.closing {
            self.open = true;
            for number in 0..self.listeners.len() {
                self.accept(ring, number as u64);
            }
            if let Some(service) = &self.service {
                service.step();
            }
        }
    }

    #[inline]
    fn complete(&mut self, ring: &Ring, completion: Completion, engine: &mut Engine) {
        self.completed(ring, completion, engine);
    }

    fn resume(&mut self, ring: &Ring, engine: &mut Engine) -> bool {
        let mut any = self.listen_again(ring);
        if self.handoffs.has_any() {
            any |= self.take_arrivals(ring, engine);
        }
        any | self.take_waiting(engine) | self.listen_again(ring)
    }

    fn has_work(&self) -> bool {
        !self.ending.is_empty()
            || !self.deaf.is_empty()
            || !self.left.is_empty()
            || !self.gone.is_empty()
            || self.answered
            || self.looks_again
            || self.handoffs.has_any()
    }

    fn flush(&mut self, ring: &Ring, now_ms: u64) {
        let mut dirty = std::mem::take(&mut self.dirty);
        let unread = self.limits.unread;
        for &id in &dirty {
            let Some(mut connection) = self.get(id) else {
                continue;
            };
            connection.dirty = false;
            if connection.client.is_demoted {
                connection.end();
            }
            let goes_on = connection.is_behind && !connection.client.blocking.is_under_way();
            connection.is_behind &= !goes_on;
            if connection.is_fed() {
                connection.take_feed();
                if !self.fed.contains(&id) {
                    self.fed.push(id);
                }
                let Some(same) = self.get(id) else {
                    continue;
                };
                connection = same;
            }
            if !connection.send(ring, id) {
                let limit = unread.of(&connection.client.session);
                if limit.is_passed(connection.output_bytes()) {
                    // At once: until the next tick far more could pile up behind what is being sent.
                    self.overflowed(id);
                } else if connection.phase != Phase::Open {
                    self.ending.push(id);
                }
            }
            if goes_on {
                self.take_up(id);
            }
            self.weigh(id);
        }
        dirty.clear();
        // Whoever was closed just now is looked at once more.
        dirty.append(&mut self.dirty);
        self.dirty = dirty;
        let bytes_max = self.limits.memory_bytes_max;
        if let Some(bytes) = self.memory.tell(&self.everywhere)
            && bytes_max > 0
            && bytes > bytes_max
        {
            self.evict();
        }
        if !self.ending.is_empty() {
            self.reap(now_ms);
        }
    }

    fn tick(&mut self, ring: &Ring, engine: &mut Engine) {
        for token in std::mem::take(&mut self.unaccepting) {
            self.accept(ring, token);
        }
        for id in std::mem::take(&mut self.fed) {
            if self.get(id).is_some_and(|one| one.is_cut_off()) {
                self.abort(id);
            }
            self.mark_dirty(id);
        }
        let now_ms = engine.now_ms();
        let (begin, places) = (self.looked_after, self.places.len());
        let end = (begin + places / TICKS_A_ROUND + 1).min(places);
        for place in begin..end {
            let found = &self.places[place];
            if found.connection.is_some() {
                self.look_after(id_of(place, found.generation), now_ms);
            }
        }
        self.looked_after = if end == places { 0 } else { end };
    }

    fn close(&mut self, ring: &Ring, is_patient: bool) {
        // What the kernel has brought by now is seen with the next turn.
        self.looks_again = !self.closing;
        if !self.closing {
            self.closing = true;
            if let Some(service) = &self.service {
                service.stopping();
            }
            for (number, listener) in self.listeners.iter().enumerate() {
                ring.cancel_accept(listener.as_raw_fd(), number as u64);
            }
        }
        if self.looks_again && is_patient {
            return;
        }
        for id in self.ids() {
            let ends =
                |one: &mut Connection| one.phase == Phase::Open && (!is_patient || one.is_done());
            if self.get(id).is_some_and(ends) {
                self.kill(id);
            }
        }
    }

    fn abandon(&mut self) {
        for id in self.ids() {
            self.abort(id);
        }
    }

    fn is_closed(&self) -> bool {
        self.count == 0
    }
}
