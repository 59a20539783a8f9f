//! What stands in front of a core: connections, and the calls of this process' own threads.
//!
//! The number that the engine knows a client by says which front it belongs to, so that a reply finds
//! it by one test of a bit. Both begin and end at the same time: when the node stops, neither takes
//! anything new, and each waits for what it has under way.

use crate::acl::User;
use crate::client::{Client, ClientView, Clients, FollowReport, Wait};
use crate::config::{Config, Name};
use crate::metrics::{BackupInfo, Counters};
use crate::node::{Engine, Front};
use crate::rt::{Completion, Ring};
use crate::server::Connections;

use super::call_slots::CallSlots;

/// What numbers of calls have and those of connections, which are below 2^56, have not.
pub(super) const CALL: u64 = 1 << 63;

/// Both fronts of one core.
pub(super) struct Fronts {
    pub connections: Connections,
    pub calls: CallSlots,
}

impl Clients for Fronts {
    #[inline]
    fn client(&mut self, id: u64) -> Option<&mut Client> {
        match id & CALL {
            0 => self.connections.client(id),
            _ => self.calls.client(id),
        }
    }

    fn each(&mut self, show: &mut dyn FnMut(ClientView<'_>)) {
        self.connections.each(show);
        self.calls.each(show);
    }

    fn count(&self, counters: &mut Counters) {
        self.connections.count(counters);
        self.calls.count(counters);
    }

    fn kill(&mut self, id: u64) {
        match id & CALL {
            0 => self.connections.kill(id),
            _ => self.calls.kill(id),
        }
    }

    fn take_left(&mut self) -> Vec<Wait> {
        let mut left = self.connections.take_left();
        left.append(&mut self.calls.take_left());
        left
    }

    #[inline]
    fn listener(&mut self, id: u64, bytes: usize) -> Option<&mut Client> {
        match id & CALL {
            0 => self.connections.listener(id, bytes),
            // Calls take replies alone.
            _ => None,
        }
    }

    fn take_gone(&mut self) -> Vec<u64> {
        self.connections.take_gone()
    }

    fn take_default_user(&mut self, user: &User) {
        self.connections.take_default_user(user);
    }

    fn threads(&self) -> (Option<FollowReport>, Option<BackupInfo>) {
        self.calls.threads()
    }

    fn configure(&mut self, config: &Config, names: &[Name]) {
        self.connections.configure(config, names);
        self.calls.configure(config, names);
    }
}

impl Front for Fronts {
    fn open(&mut self, ring: &Ring) {
        self.connections.open(ring);
        self.calls.open(ring);
    }

    /// Calls have no sockets.
    #[inline]
    fn complete(&mut self, ring: &Ring, completion: Completion, engine: &mut Engine) {
        self.connections.complete(ring, completion, engine);
    }

    fn resume(&mut self, ring: &Ring, engine: &mut Engine) -> bool {
        self.connections.resume(ring, engine) | self.calls.resume(ring, engine)
    }

    fn has_work(&self) -> bool {
        self.connections.has_work() || self.calls.has_work()
    }

    fn flush(&mut self, ring: &Ring, now_ms: u64) {
        self.connections.flush(ring, now_ms);
        self.calls.flush(ring, now_ms);
    }

    fn tick(&mut self, ring: &Ring, engine: &mut Engine) {
        self.connections.tick(ring, engine);
        self.calls.tick(ring, engine);
    }

    fn close(&mut self, ring: &Ring, is_patient: bool) {
        self.connections.close(ring, is_patient);
        self.calls.close(ring, is_patient);
    }

    fn abandon(&mut self) {
        self.connections.abandon();
        self.calls.abandon();
    }

    fn is_closed(&self) -> bool {
        self.connections.is_closed() && self.calls.is_closed()
    }
}
