//! The main task of a core: runs the event loop (`iteration`) on the core's *ring* (io_uring or its epoll equivalent),
//! and drains the connections at shutdown, after the `handoff`. The [`Frontend`] (the network layer) owns them.
//!
//! An idle core sleeps in the ring ([`Ring::submit_and_wait`]), where completions, timers and other cores wake it.

use std::io;
use std::ops::DerefMut;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use crate::base::hint::unlikely;
use crate::base::limits::SHUTDOWN_TRANSFER_TIMEOUT_MS;
use crate::node::core::engine::Engine;
use crate::rt::{Completion, Parker, Ring, blocking, preempt};

use super::frontend::Frontend;
use super::handoff::Handoff;
use super::idle::{BYTES_PER_WORK_UNIT, IdleDetector};
use super::iteration::{CoreIo, EventLoop, RAFT_YIELDS_MAX};

/// How long a stopping core waits for its clients to read their pending replies, in ms.
pub(super) const DRAIN_TIMEOUT_MS: u64 = 2000;

/// For this long at the start of the drain, requests that were already received are still executed.
const DRAIN_GRACE_PERIOD_MS: u64 = 1000;

const _: () = assert!(
    DRAIN_GRACE_PERIOD_MS < DRAIN_TIMEOUT_MS && SHUTDOWN_TRANSFER_TIMEOUT_MS < DRAIN_TIMEOUT_MS
);

/// How long a stopping core waits for the kernel to release abandoned connections. Their sockets are shut down, so the
/// release is normally immediate.
const SOCKET_RELEASE_TIMEOUT_MS: u64 = 1000;

/// A core's main task.
pub struct CoreTask<F> {
    pub engine: Engine,
    pub frontend: F,
    pub ring: Ring,
    pub parker: Parker,
    pub handoff: Handoff,
    /// Set when the handoff is over, and the node must close its connections.
    pub stop: Arc<AtomicBool>,
    /// The number of this node's cores that still have connections.
    pub cores_with_connections: Arc<AtomicUsize>,
}

impl<F: Frontend> CoreTask<F> {
    /// Runs until the node stops and its connections are closed, or until a fatal error.
    ///
    /// # Errors
    /// If an operation on the ring fails.
    pub async fn run(&mut self) -> io::Result<()> {
        if self.engine.shard.is_none() {
            return self.run_loop().await;
        }
        let (ring, parker) = (self.ring.clone(), self.parker.clone());
        // A long script is preempted periodically so that the Raft tasks can run. I/O completions for client
        // connections are deferred to the next event loop iteration, or to the script once it is overdue.
        let serve_raft = async || {
            let deferred = ring.deferred_completions();
            let mut completions = deferred.take();
            blocking::set_inline_sync_allowed(false);
            for _ in 0..RAFT_YIELDS_MAX {
                // The main task will hit the same ring error and report it.
                let _ = ring.run_inline_writes(&mut completions);
                let ring_poll =
                    ring.submit_and_wait(&mut completions, true, Duration::ZERO, || true);
                let _ = ring_poll.await;
            }
            deferred.replace(completions);
            // Polling the ring has consumed the notifications that were meant for the main task.
            parker.notify();
        };
        preempt::run(self.run_loop(), serve_raft).await?
    }

    /// Runs the event loop until shutdown.
    async fn run_loop(&mut self) -> io::Result<()> {
        let mut event_loop = EventLoop::new(self.parker.clone());
        let mut io = RingIo {
            core: self,
            completions: Vec::with_capacity(1024),
            idle: IdleDetector::default(),
        };
        let (mut draining_until_ms, mut drained) = (None, false);
        loop {
            let iteration = event_loop.iterate(&mut io).await?;
            io.idle.record(iteration.is_busy.into());
            let (core, now_ms) = (&mut *io.core, iteration.now_ms);
            if unlikely(core.stop.load(Ordering::Relaxed) || core.engine.fatal_error().is_some()) {
                let until_ms = *draining_until_ms.get_or_insert(now_ms + DRAIN_TIMEOUT_MS);
                let has_fatal_error = core.engine.fatal_error().is_some();
                let is_graceful = !has_fatal_error
                    && now_ms + DRAIN_TIMEOUT_MS - DRAIN_GRACE_PERIOD_MS < until_ms;
                core.frontend.close(&core.ring, is_graceful);
                // Transfer leadership before exiting, so that the other nodes' clients keep a leader.
                let is_leadership_released = has_fatal_error
                    || core.engine.prepare_shutdown(&core.parker)
                    || now_ms >= until_ms;
                if now_ms >= until_ms {
                    core.frontend.abandon();
                }
                // Keep running until the connections are closed: the kernel may still be sending from their buffers.
                let is_closed =
                    core.frontend.is_closed() || now_ms >= until_ms + SOCKET_RELEASE_TIMEOUT_MS;
                // After the timeout, the next process returns the pops that the journal lists.
                let are_pops_listed = !core.engine.outbox.pops.has_unsent()
                    || now_ms >= until_ms + SOCKET_RELEASE_TIMEOUT_MS;
                let are_pops_settled = has_fatal_error
                    || now_ms >= until_ms && are_pops_listed
                    || core.engine.flush_pop_settlements();
                let is_done = is_closed && is_leadership_released && are_pops_settled;
                if !drained && is_done && !iteration.holds_replies {
                    drained = true;
                    core.cores_with_connections.fetch_sub(1, Ordering::SeqCst);
                }
                // Until all cores are drained, their clients may need this core's shard or log.
                let all_drained = core.cores_with_connections.load(Ordering::SeqCst) == 0;
                let is_idle = all_drained && now_ms < until_ms && core.engine.finish_relaying();
                let is_synced = || core.engine.eventual.finish_sync();
                if drained && (has_fatal_error || (is_idle || now_ms >= until_ms) && is_synced()) {
                    return Ok(());
                }
            } else if unlikely(core.handoff.is_in_progress()) {
                let (engine, frontend) = (&mut core.engine, &mut core.frontend);
                core.handoff
                    .poll(engine, frontend, &core.ring, &core.parker);
            }
            let sleep_max = core.engine.sleep_duration(iteration.until_tick);
            io.completions
                .append(&mut core.ring.deferred_completions().borrow_mut());
            let has_work = || core.engine.has_work() || core.frontend.has_work();
            core.ring
                .submit_and_wait(&mut io.completions, iteration.is_busy, sleep_max, has_work)
                .await?;
        }
    }
}

/// Implements the event loop's I/O with the core's ring and its client connections.
struct RingIo<'a, F> {
    core: &'a mut CoreTask<F>,
    /// The I/O completions that the next iteration handles.
    completions: Vec<Completion>,
    idle: IdleDetector,
}

impl<F: Frontend> CoreIo for RingIo<'_, F> {
    type Clients = F;

    fn engine(&mut self) -> impl DerefMut<Target = Engine> {
        &mut self.core.engine
    }

    fn with_clients<R>(&mut self, step: impl FnOnce(&mut Engine, &mut F) -> R) -> R {
        step(&mut self.core.engine, &mut self.core.frontend)
    }

    fn on_completions(&mut self) {
        let core = &mut *self.core;
        blocking::set_inline_sync_allowed(core.engine.may_sync_inline());
        for completion in self.completions.drain(..) {
            if let Completion::Received {
                result: Ok(bytes), ..
            } = &completion
            {
                self.idle.record((bytes / BYTES_PER_WORK_UNIT) as u64);
            }
            core.frontend
                .complete(&core.ring, completion, &mut core.engine);
        }
        core.ring.publish_buffers();
    }

    fn resume_clients(&mut self) -> bool {
        let core = &mut *self.core;
        core.frontend.resume(&core.ring, &mut core.engine)
    }

    fn accept_clients(&mut self) {
        self.core.frontend.open(&self.core.ring);
    }

    fn tick_clients(&mut self) {
        self.core
            .frontend
            .tick(&self.core.ring, &mut self.core.engine);
    }

    fn release_idle_memory(&mut self) {
        // Completions that were deferred during a script's preemption still refer to the ring's buffers.
        if self.idle.tick() && self.core.ring.deferred_completions().borrow().is_empty() {
            self.core.ring.release_buffers();
            self.engine().release_idle_memory();
        }
    }

    fn take_file_io_completed(&mut self) -> bool {
        self.core.ring.take_file_io_completed()
    }

    fn has_unsubmitted_io(&self) -> bool {
        self.core.ring.has_unsubmitted_ops()
    }

    fn run_inline_writes(&mut self) -> io::Result<bool> {
        let ring = &self.core.ring;
        ring.run_inline_writes(&mut ring.deferred_completions().borrow_mut())
    }

    fn flush(&mut self, now_ms: u64) {
        self.core.frontend.flush(&self.core.ring, now_ms);
    }
}
