//! The first stage of a shutdown: the node keeps serving while it hands its clients off to other nodes.
//!
//! If any connection has enabled maintenance notifications, the Raft core transfers leadership and asks which members
//! would take clients. Each core then pushes `MOVING` to its connections. The stage ends when those have closed, or
//! after `handoff-timeout`; without such connections it ends at once. `main_task` then drains the rest.
//!
//! With `handoff-address`, a client could arrive at this node again through the load balancer, and node-redis does not
//! survive that. So the node gives the balancer half of the timeout to see the failing health checks. Then every core
//! stops listening, which also covers a slower balancer, and only then is `MOVING` pushed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use crate::base::clock;
use crate::base::limits::{
    HANDOFF_CONNECTION_AGE_MS_MIN, HANDOFF_SCAN_INTERVAL_MS, HANDOFF_SETTLE_MS,
};
use crate::base::sync::Mutex;
use crate::client::Clients;
use crate::command::session::Session;
use crate::node::cluster::referral::HandoffTargets;
use crate::node::core::engine::Engine;
use crate::node::core::event::Event;
use crate::node::request::maintenance::{
    Destination, can_hand_off, choose_destination, push_moving,
};
use crate::rt::{Parker, Ring};

use super::frontend::Frontend;
use super::main_task::DRAIN_TIMEOUT_MS;

/// The state of the handoff that a node's cores share.
pub(super) struct SharedHandoff {
    is_requested: AtomicBool,
    /// Some core has a connection that could be handed off.
    needs_targets: AtomicBool,
    /// `None` until the Raft core has looked for targets.
    targets: Mutex<Option<Arc<HandoffTargets>>>,
    /// The number of cores that still accept TCP connections.
    listening_cores: AtomicUsize,
    /// For each core, the monotonic time from which it is done; `u64::MAX` until that is known.
    done_at_ms: Vec<AtomicU64>,
}

impl SharedHandoff {
    pub fn new(cores: usize) -> SharedHandoff {
        SharedHandoff {
            is_requested: AtomicBool::new(false),
            needs_targets: AtomicBool::new(false),
            targets: Mutex::default(),
            listening_cores: AtomicUsize::new(cores),
            done_at_ms: (0..cores).map(|_| AtomicU64::new(u64::MAX)).collect(),
        }
    }

    /// Starts the handoff. The caller must wake the cores.
    pub fn request(&self) {
        self.is_requested.store(true, Ordering::SeqCst);
    }
}

/// One core's part in the handoff.
pub struct Handoff {
    shared: Arc<SharedHandoff>,
    /// When this core learned of the request. All times are on the monotonic clock.
    started_ms: Option<u64>,
    next_scan_ms: u64,
    /// When this core last had an open connection that it had notified.
    last_notified_ms: Option<u64>,
    is_listening: bool,
    has_ended: bool,
}

impl Handoff {
    pub(super) fn new(shared: Arc<SharedHandoff>) -> Handoff {
        Handoff {
            shared,
            started_ms: None,
            next_scan_ms: 0,
            last_notified_ms: None,
            is_listening: true,
            has_ended: false,
        }
    }

    #[inline]
    pub(super) fn is_in_progress(&self) -> bool {
        self.shared.is_requested.load(Ordering::Relaxed) && !self.has_ended
    }

    /// Advances the handoff, and asks the node to stop once it is over. Call it in every iteration while it is in
    /// progress.
    #[cold]
    pub(super) fn poll(
        &mut self,
        engine: &mut Engine,
        frontend: &mut impl Frontend,
        ring: &Ring,
        parker: &Parker,
    ) {
        let now_ms = clock::monotonic_ms();
        let started_ms = *self.started_ms.get_or_insert_with(|| {
            frontend.announce_shutdown();
            engine.raft.iter().for_each(|raft| raft.decline_clients());
            now_ms
        });
        let deadline_ms = started_ms + engine.config.handoff_timeout_s() * 1000;
        if self.is_listening
            && engine.config.handoff_address().is_some()
            && now_ms >= started_ms.midpoint(deadline_ms)
        {
            self.is_listening = false;
            frontend.stop_listening(ring);
            self.shared.listening_cores.fetch_sub(1, Ordering::SeqCst);
        }
        if let Some(raft) = &engine.raft
            && self.shared.needs_targets.load(Ordering::Relaxed)
            && let Some(targets) = raft.poll_handoff_targets(&engine.config, parker)
        {
            *self.shared.targets.lock() = Some(targets.into());
        }
        if now_ms >= self.next_scan_ms && now_ms < deadline_ms {
            self.next_scan_ms = now_ms + HANDOFF_SCAN_INTERVAL_MS;
            let done_at_ms = self.notify_clients(engine, frontend, now_ms, deadline_ms);
            self.shared.done_at_ms[engine.core].store(done_at_ms, Ordering::SeqCst);
            // The pushes are sent at the end of the next iteration.
            parker.notify();
        }
        let is_done = |done_at_ms: &AtomicU64| done_at_ms.load(Ordering::SeqCst) <= now_ms;
        if now_ms >= deadline_ms || self.shared.done_at_ms.iter().all(is_done) {
            self.has_ended = true;
            // Sending fails only if the node has been dropped.
            let _ = engine.events.send(Event::StopNowRequested);
        }
    }

    /// Pushes `MOVING` to the connections that are due. Returns the time from which this core is done.
    fn notify_clients(
        &mut self,
        engine: &Engine,
        clients: &mut impl Clients,
        now_ms: u64,
        deadline_ms: u64,
    ) -> u64 {
        if !engine.status.has_peers() && engine.config.handoff_address().is_none() {
            return 0;
        }
        let targets = self.shared.targets.lock().clone();
        let has_sentinel_clients = engine.sentinel_clients.exist();
        let could_return_here = engine.config.handoff_address().is_some()
            && self.shared.listening_cores.load(Ordering::SeqCst) > 0;
        let (mut due, mut is_waiting) = (Vec::new(), false);
        clients.for_each(&mut |view| {
            let session = view.session;
            if session.has_been_sent_moving() {
                self.last_notified_ms = Some(now_ms);
                is_waiting = true;
            } else if can_hand_off(session, &engine.admission, &engine.sentinel_clients) {
                self.shared.needs_targets.store(true, Ordering::Relaxed);
                let Some(targets) = &targets else {
                    is_waiting = true;
                    return;
                };
                if let Some(to) = choose_destination(session, targets, has_sentinel_clients) {
                    is_waiting = true;
                    let is_due = !could_return_here && is_ready_to_move(session, now_ms);
                    due.extend(is_due.then_some((view.id, to)));
                }
            }
        });
        // redis-py acts on a sequence number once per pool. So connections that are notified together share one, and a
        // connection that replaces them, on any node, gets a greater one.
        let sequence = engine.now_ms / HANDOFF_CONNECTION_AGE_MS_MIN;
        for (id, destination) in due {
            // A client without an address reconnects after half of the time, which must be before the drain.
            let left_ms = match destination {
                Destination::Address(_) => deadline_ms - now_ms + DRAIN_TIMEOUT_MS,
                Destination::Configured => deadline_ms - now_ms,
            };
            if let Some(client) = clients.client(id) {
                push_moving(client, sequence, left_ms.div_ceil(1000), destination);
                self.last_notified_ms = Some(now_ms);
            }
        }
        match is_waiting {
            true => u64::MAX,
            false => self.last_notified_ms.map_or(0, |ms| ms + HANDOFF_SETTLE_MS),
        }
    }
}

/// Whether a connection has settled, and is not in a transaction that moving would abort.
fn is_ready_to_move(session: &Session, now_ms: u64) -> bool {
    let maintenance = session.maintenance.as_ref();
    maintenance.is_some_and(|one| now_ms >= one.enabled_at_ms + HANDOFF_CONNECTION_AGE_MS_MIN)
        && !session.is_in_transaction()
}
