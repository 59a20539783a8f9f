//! The main task of a core: its event loop.
//!
//! An iteration takes the ring's completions, runs requests, messages and deliveries, submits its batch of writes, and
//! sends one buffer of replies per connection. An idle core sleeps in the ring ([`Ring::submit_and_wait`]), where completions,
//! timers and other cores wake it.

use std::cell::RefCell;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use crate::base::limits::SHUTDOWN_TRANSFER_TIMEOUT_MS;
use crate::node::core::engine::Engine;
use crate::rt::{self, Completion, Parker, Ring, allocator, blocking, preempt};

use super::front::Front;
use super::idle::{BYTES_PER_UNIT, IdleWatch};

/// Interval of periodic work, such as expiry and idle timeouts.
const TICK_MS: u64 = 100;

/// How often the main task yields so that the Raft tasks can take an entry from proposal to delivery, before it sends
/// replies without that entry's.
const RAFT_YIELDS_MAX: usize = 12;

/// Inline log syncs per iteration, at most. During one, other cores may submit the batches for the next.
const INLINE_SYNCS_MAX: usize = 4;

/// How long a stopping core waits for replies to be read, in ms.
const DRAIN_MS: u64 = 2000;

/// The part of `DRAIN_MS` in which requests that were already received still run.
const GRACEFUL_MS: u64 = 1000;

const _: () = assert!(GRACEFUL_MS < DRAIN_MS && SHUTDOWN_TRANSFER_TIMEOUT_MS < DRAIN_MS);

/// How long a stopping core waits for the kernel to release abandoned connections. They are reset, so this is normally
/// immediate.
const SOCKET_RELEASE_MS: u64 = 1000;

/// A core's main task.
pub struct Core<F> {
    pub engine: Engine,
    pub front: F,
    pub ring: Ring,
    pub parker: Parker,
    pub stop: Arc<AtomicBool>,
    /// Cores of the node that still have connections.
    pub undrained: Arc<AtomicUsize>,
}

impl<F: Front> Core<F> {
    /// Runs until the node stops and its connections are closed, or until a fatal error.
    ///
    /// # Errors
    /// If an operation on the ring fails.
    pub async fn run(&mut self) -> io::Result<()> {
        let deferred = RefCell::new(Vec::new());
        if self.engine.raft.is_none() || self.engine.shard.is_none() {
            return self.run_loop(&deferred).await;
        }
        let (ring, parker) = (self.ring.clone(), self.parker.clone());
        // While a long script is preempted, Raft runs. Clients' completions wait for the next iteration.
        let serve_raft = async || {
            let mut completions = deferred.take();
            blocking::allow(false);
            for _ in 0..RAFT_YIELDS_MAX {
                // The main task will hit the same ring error and report it.
                let _ = ring.run_inline_writes(&mut completions);
                let rested = ring.submit_and_wait(&mut completions, true, Duration::ZERO, || true);
                let _ = rested.await;
            }
            deferred.replace(completions);
            // Polling the ring has consumed the notifications that were meant for the main task.
            parker.notify();
        };
        preempt::run(self.run_loop(&deferred), serve_raft).await?
    }

    /// `deferred` gets the completions that arrive while the task is preempted.
    async fn run_loop(&mut self, deferred: &RefCell<Vec<Completion>>) -> io::Result<()> {
        let mut completions: Vec<Completion> = Vec::with_capacity(1024);
        let (mut next_tick_ms, mut idle) = (0, IdleWatch::default());
        let (mut draining_until_ms, mut drained) = (None, false);
        loop {
            self.engine.start_iteration();
            blocking::allow(self.engine.may_sync_inline());
            let now_ms = self.engine.now_ms();
            for completion in completions.drain(..) {
                if let Completion::Received {
                    result: Ok(bytes), ..
                } = &completion
                {
                    idle.record((bytes / BYTES_PER_UNIT) as u64);
                }
                self.front
                    .complete(&self.ring, completion, &mut self.engine);
            }
            self.ring.publish_buffers();
            self.engine.reserve_apply_time();
            let mut busy = self.engine.receive(&mut self.front);
            busy |= self.engine.expire_step();
            busy |= self.engine.capture_step(&mut self.front, &self.parker);
            busy |= self.engine.scan_slot();
            busy |= self.engine.drop_unowned_step();
            busy |= self.engine.install_step(&mut self.front, &self.parker);
            busy |= self.front.resume(&self.ring, &mut self.engine);
            if self.engine.take_started_serving() {
                self.front.open(&self.ring);
            }
            // Tick at once if the wall clock was set back.
            if now_ms >= next_tick_ms || next_tick_ms - now_ms > TICK_MS {
                next_tick_ms = now_ms + TICK_MS;
                self.front.tick(&self.ring, &mut self.engine);
                self.engine.tick();
                // A preempted script may have deferred completions, whose buffers are in use.
                if idle.tick() && deferred.borrow().is_empty() {
                    self.ring.release_buffers();
                    allocator::release();
                }
            }
            // A proposal or a completed log write makes the Raft tasks runnable.
            let file_op_done = self.ring.take_file_completed();
            if file_op_done {
                self.engine.on_log_write_done();
            }
            if self.engine.end_iteration() | file_op_done {
                busy |= self.let_raft_run().await;
            }
            for _ in 0..INLINE_SYNCS_MAX {
                completions.append(&mut deferred.borrow_mut());
                if !self.ring.run_inline_writes(&mut completions)? {
                    break;
                }
                self.engine.on_log_write_done();
                busy |= self.let_raft_run().await;
            }
            idle.record(busy.into());
            let is_held = self.flush(now_ms);
            if self.stop.load(Ordering::Relaxed) || self.engine.fault().is_some() {
                let until_ms = *draining_until_ms.get_or_insert(now_ms + DRAIN_MS);
                let has_fault = self.engine.fault().is_some();
                let is_graceful = !has_fault && now_ms + DRAIN_MS - GRACEFUL_MS < until_ms;
                self.front.close(&self.ring, is_graceful);
                // Transfer leadership before exiting, so that the other nodes' clients keep a leader.
                let has_left = has_fault || self.engine.leave(&self.parker) || now_ms >= until_ms;
                if now_ms >= until_ms {
                    self.front.abandon();
                }
                // Until the front end is closed, the kernel may still send from its memory.
                let is_closed = self.front.is_closed() || now_ms >= until_ms + SOCKET_RELEASE_MS;
                if !drained && is_closed && has_left && !is_held {
                    drained = true;
                    self.undrained.fetch_sub(1, Ordering::SeqCst);
                }
                // Until all cores are drained, their clients may need this core's shard or log.
                let all_drained = self.undrained.load(Ordering::SeqCst) == 0;
                if drained && (all_drained || has_fault || now_ms >= until_ms) {
                    return Ok(());
                }
            }
            let tick = Duration::from_millis(next_tick_ms.saturating_sub(now_ms));
            let sleep_max = self.engine.sleep_duration(tick);
            let (ring, engine, front) = (&self.ring, &self.engine, &self.front);
            completions.append(&mut deferred.borrow_mut());
            let has_work = || engine.has_work() || front.has_work();
            ring.submit_and_wait(&mut completions, busy, sleep_max, has_work)
                .await?;
        }
    }

    /// Sends the iteration's replies. Returns true if they have to wait instead.
    fn flush(&mut self, now_ms: u64) -> bool {
        let is_held = self.engine.holds_replies();
        if !is_held {
            self.front.flush(&self.ring, now_ms);
            self.engine.on_flushed();
        }
        is_held
    }

    /// Lets this executor's Raft tasks advance the proposed entry as far as possible without I/O, so that its replies
    /// are sent in this iteration.
    async fn let_raft_run(&mut self) -> bool {
        let mut any = false;
        for _ in 0..RAFT_YIELDS_MAX {
            if !self.engine.is_proposing() || self.ring.has_file_to_submit() {
                break;
            }
            rt::yield_now().await;
            if self.engine.receive(&mut self.front) {
                any = true;
                self.engine.end_iteration();
            }
        }
        any
    }
}
