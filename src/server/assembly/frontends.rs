//! The two frontends that supply requests to a core (an event-loop thread): client connections, and *calls*, which are
//! commands sent by other threads of this process.
//!
//! One bit of a client id says which frontend owns it, so routing a reply costs one bit test. Both frontends open and
//! close together: on shutdown neither accepts new work, and each drains what is in flight.

use std::sync::Arc;

use crate::base::config::{Config, Name};
use crate::base::hint::unlikely;
use crate::base::metrics::{BackupInfo, Counters};
use crate::client::Flow;
use crate::client::{
    AnsweredPop, CALL_ID_BIT, Client, ClientView, Clients, OutputProgress, SourceLinkStatus,
    Takeover, WaitHandle,
};
use crate::data::acl::{User, Users};
use crate::net::resp::Args;
use crate::node::{Engine, Frontend};
use crate::rt::{Completion, Ring};
use crate::server::inprocess::CallSlots;
use crate::server::socket::Connections;

use super::lifecycle::Lifecycle;
use super::node_state::NodeState;

/// Both frontends of one core.
pub(crate) struct Frontends {
    pub connections: Connections,
    pub calls: CallSlots,
    /// Set only on the core that runs Raft. It is dropped after `calls`, so every call has its reply before the node is
    /// marked as stopped.
    pub state_publisher: Option<StatePublisher>,
    /// Notified on this core's first timer tick that the core has started.
    pub startup_notifier: Option<Arc<Lifecycle>>,
}

/// Keeps the [`NodeState`] current: on every tick, and at once when this node's leadership, the ACL users or the
/// eventual databases change.
pub(crate) struct StatePublisher {
    state: Arc<NodeState>,
    users: Arc<Users>,
    /// The frontends have started to accept requests.
    is_serving: bool,
}

impl StatePublisher {
    pub fn new(state: Arc<NodeState>) -> StatePublisher {
        StatePublisher {
            state,
            users: Arc::default(),
            is_serving: false,
        }
    }

    fn is_published_state_stale(&self, engine: &Engine) -> bool {
        self.state.is_leader() != engine.is_leader_with_quorum()
            || !Arc::ptr_eq(&self.users, engine.users())
            || self.state.eventual_db_mask() != engine.eventual_db_mask()
    }

    fn publish(&mut self, engine: &Engine) {
        self.users.clone_from(engine.users());
        self.state.publish(engine, self.is_serving);
    }
}

impl Drop for StatePublisher {
    fn drop(&mut self) {
        self.state.mark_stopped();
    }
}

impl Clients for Frontends {
    #[inline]
    fn client(&mut self, id: u64) -> Option<&mut Client> {
        match id & CALL_ID_BIT {
            0 => self.connections.client(id),
            _ => self.calls.client(id),
        }
    }

    fn for_each(&mut self, visit: &mut dyn FnMut(ClientView<'_>)) {
        self.connections.for_each(visit);
        self.calls.for_each(visit);
    }

    fn take_counters(&mut self) -> Counters {
        self.connections.take_counters()
    }

    fn serve_while_busy(&mut self, serve: &mut dyn FnMut(&mut Client, Args<'_>) -> Flow) {
        self.connections.serve_while_busy(serve);
    }

    fn kill(&mut self, id: u64) {
        match id & CALL_ID_BIT {
            0 => self.connections.kill(id),
            _ => self.calls.kill(id),
        }
    }

    #[inline]
    fn take_cancelled_waits(&mut self) -> Vec<WaitHandle> {
        let mut waits = self.connections.take_cancelled_waits();
        let of_calls = self.calls.take_cancelled_waits();
        if unlikely(!of_calls.is_empty()) {
            waits.extend(of_calls);
        }
        waits
    }

    #[inline]
    fn client_for_push(&mut self, id: u64, bytes: usize) -> Option<&mut Client> {
        match id & CALL_ID_BIT {
            0 => self.connections.client_for_push(id, bytes),
            // In-process calls receive no push messages.
            _ => None,
        }
    }

    fn output_progress(&mut self, id: u64) -> OutputProgress {
        match id & CALL_ID_BIT {
            0 => self.connections.output_progress(id),
            _ => self.calls.output_progress(id),
        }
    }

    #[inline]
    fn take_over_pop(&mut self, id: u64, seq: u32, pop: AnsweredPop) -> Option<Takeover> {
        match id & CALL_ID_BIT {
            0 => None,
            _ => self.calls.take_over_pop(id, seq, pop),
        }
    }

    #[inline]
    fn take_closed(&mut self) -> Vec<u64> {
        self.connections.take_closed()
    }

    fn set_default_user(&mut self, user: Option<&User>) {
        self.connections.set_default_user(user);
    }

    fn background_status(&self) -> (Option<SourceLinkStatus>, Option<BackupInfo>) {
        let Some(StatePublisher { state, .. }) = &self.state_publisher else {
            return (None, None);
        };
        // Only the leader replicates from the `REPLICAOF` source.
        let report = state.is_leader().then(|| state.replicaof.link_status());
        (report, state.backups.info())
    }

    fn configure(&mut self, config: &Config, names: &[Name]) {
        self.connections.configure(config, names);
        if let Some(publisher) = &self.state_publisher {
            publisher.state.configure(config);
            // `CONFIG SET` has reloaded them, but without the change that another core made at the same time.
            let tls = &publisher.state.tls;
            if names.iter().any(|name| name.is_tls()) && !tls.has_settings_of(config) {
                tls.reload_or_log(Some(config));
            }
        }
    }
}

impl Frontend for Frontends {
    fn open(&mut self, ring: &Ring) {
        self.connections.open(ring);
        self.calls.open(ring);
        if let Some(publisher) = &mut self.state_publisher {
            publisher.is_serving = true;
        }
    }

    /// I/O completions are only for connections; in-process calls do no I/O.
    #[inline]
    fn complete(&mut self, ring: &Ring, completion: Completion, engine: &mut Engine) {
        self.connections.complete(ring, completion, engine);
    }

    fn resume(&mut self, ring: &Ring, engine: &mut Engine) -> bool {
        let resumed = self.connections.resume(ring, engine);
        if let Some(publisher) = &mut self.state_publisher
            && publisher.is_serving
            && unlikely(publisher.is_published_state_stale(engine))
        {
            publisher.publish(engine);
        }
        resumed | self.calls.resume(ring, engine)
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
        if let Some(publisher) = &mut self.state_publisher {
            publisher.publish(engine);
        }
        self.calls.tick(ring, engine);
        if let Some(lifecycle) = self.startup_notifier.take() {
            lifecycle.mark_core_started();
        }
    }

    fn announce_shutdown(&mut self) {
        self.connections.announce_shutdown();
        if let Some(publisher) = &self.state_publisher {
            publisher.state.mark_stopping();
        }
    }

    fn stop_listening(&mut self, ring: &Ring) {
        self.connections.stop_listening(ring);
    }

    fn close(&mut self, ring: &Ring, is_graceful: bool) {
        self.connections.close(ring, is_graceful);
        self.calls.close(ring, is_graceful);
    }

    fn abandon(&mut self) {
        self.connections.abandon();
        self.calls.abandon();
        if let Some(publisher) = &self.state_publisher {
            publisher.state.mark_drain_timed_out();
        }
    }

    fn is_closed(&self) -> bool {
        self.connections.is_closed() && self.calls.is_closed()
    }
}
