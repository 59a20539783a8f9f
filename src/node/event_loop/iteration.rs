//! One iteration of a core's event loop, generic over its I/O. The server (`main_task`) and the simulator (`simulated`)
//! both run it.
//!
//! An iteration takes the I/O completions, and runs requests, messages from other cores and *deliveries* (committed
//! writes, and reads that must run in log order with them, for this core's shard). It then submits its writes as one
//! batch, and sends one buffer of replies per connection. The *engine* is the core's state and logic, without its I/O.
//!
//! The caller is responsible for sleeping between iterations, and for shutdown.

use std::io;
use std::ops::DerefMut;
use std::time::Duration;

use crate::client::Clients;
use crate::node::core::engine::Engine;
use crate::node::request::health::answer_info_requests;
use crate::rt::{self, Parker};

/// Interval of periodic work, such as expiry and idle timeouts.
const TICK_MS: u64 = 100;

/// How many times the event loop's task yields so that the Raft tasks can commit and deliver a proposed entry. After
/// that, the entry's replies wait for a later iteration.
pub(super) const RAFT_YIELDS_MAX: usize = 12;

/// The maximum number of times per iteration that the core blocks to sync the log itself. Several are allowed because,
/// during one sync, other cores may submit the batches for the next.
const INLINE_SYNCS_MAX: usize = 4;

/// What an iteration needs from its environment: the core's engine, client I/O and file I/O.
///
/// The engine is borrowed for one step at a time, because the simulator inspects it while the core yields.
pub(super) trait CoreIo {
    type Clients: Clients;

    fn engine(&mut self) -> impl DerefMut<Target = Engine>;

    /// Runs an engine step that may reply to clients.
    fn with_clients<R>(&mut self, step: impl FnOnce(&mut Engine, &mut Self::Clients) -> R) -> R;

    /// Handles the client I/O that completed since the last iteration, and runs the requests that have arrived.
    fn on_completions(&mut self);

    /// Resumes clients whose requests were stalled, for example by backpressure. Returns whether any made progress.
    fn resume_clients(&mut self) -> bool;

    /// Starts accepting clients.
    fn accept_clients(&mut self);

    /// Enforces the clients' idle timeouts and limits. Called once per tick.
    fn tick_clients(&mut self);

    /// Frees buffers if the core has become idle. Called once per tick.
    fn release_idle_memory(&mut self);

    /// Whether a file operation has completed since the last call.
    fn take_file_io_completed(&mut self) -> bool;

    /// Whether a file or peer socket operation is queued, and will be submitted only at the end of this iteration.
    fn has_unsubmitted_io(&self) -> bool;

    /// Performs the pending log writes that are done synchronously on this thread, blocking it. Returns whether there
    /// were any.
    fn run_inline_writes(&mut self) -> io::Result<bool>;

    /// Sends the iteration's replies. `now_ms` is Unix time.
    fn flush(&mut self, now_ms: u64);
}

/// The result of an iteration.
pub(super) struct IterationOutcome {
    /// The Unix time at which the iteration started.
    pub now_ms: u64,
    /// The iteration made progress, so the core must not sleep.
    pub is_busy: bool,
    /// The iteration's replies were held back until a change of ACL users is saved. See [`Engine::holds_replies`].
    pub holds_replies: bool,
    /// The time from the iteration's start to the next tick. It is never zero.
    pub until_tick: Duration,
}

/// The state that a core keeps between iterations.
pub(super) struct EventLoop {
    parker: Parker,
    next_tick_ms: u64,
}

impl EventLoop {
    pub fn new(parker: Parker) -> EventLoop {
        EventLoop {
            parker,
            next_tick_ms: 0,
        }
    }

    /// Runs one iteration.
    ///
    /// # Errors
    /// If [`CoreIo::run_inline_writes`] fails, which is fatal.
    pub async fn iterate(&mut self, core: &mut impl CoreIo) -> io::Result<IterationOutcome> {
        core.engine().start_iteration();
        let now_ms = core.engine().now_ms();
        core.with_clients(Engine::take_parked_keyspace);
        core.with_clients(Engine::poll_user_lease);
        core.on_completions();
        let mut is_busy = core.with_clients(|engine, clients| self.run_steps(engine, clients));
        // A script may have run for a long time.
        core.with_clients(Engine::poll_user_lease);
        is_busy |= core.resume_clients();
        if core.engine().take_started_serving() {
            core.accept_clients();
        }
        // Tick at once if the wall clock was set back.
        if now_ms >= self.next_tick_ms || self.next_tick_ms - now_ms > TICK_MS {
            self.next_tick_ms = now_ms + TICK_MS;
            core.tick_clients();
            core.with_clients(Engine::collect_counters);
            core.engine().tick();
            core.with_clients(|engine, clients| answer_info_requests(engine, clients));
            core.release_idle_memory();
        }
        // A proposal or a completed log write makes the Raft tasks runnable.
        let file_op_done = core.take_file_io_completed();
        if file_op_done {
            core.engine().on_log_write_done();
        }
        core.engine().outbox.pops.flush_journal();
        let has_proposed = core.engine().end_iteration();
        if has_proposed || file_op_done {
            is_busy |= let_raft_run(core, has_proposed).await;
        }
        for _ in 0..INLINE_SYNCS_MAX {
            if !core.run_inline_writes()? {
                break;
            }
            core.engine().on_log_write_done();
            is_busy |= let_raft_run(core, false).await;
        }
        core.with_clients(|engine, clients| {
            engine
                .reservations
                .release_answered(clients, &engine.memory)
        });
        let holds_replies = core.engine().holds_replies();
        if !holds_replies {
            core.with_clients(|engine, clients| engine.outbox.pops.before_flush(clients));
            core.flush(now_ms);
            core.engine().on_replies_flushed();
        }
        Ok(IterationOutcome {
            now_ms,
            is_busy,
            holds_replies,
            until_tick: Duration::from_millis(self.next_tick_ms.saturating_sub(now_ms)),
        })
    }

    /// Handles messages and deliveries, and advances each background job. Returns whether any made progress.
    fn run_steps(&self, engine: &mut Engine, clients: &mut impl Clients) -> bool {
        engine.renew_budget_for_lagging_shard();
        let mut is_busy = engine.receive(clients);
        is_busy |= engine.repeat_overtaking_reads(clients);
        is_busy |= engine.poll_key_expiry();
        is_busy |= engine.snapshot_step(clients, &self.parker);
        is_busy |= engine.poll_slot_scan();
        is_busy |= engine.drop_unowned_keys_step();
        is_busy |= engine.install_checkpoint_step(clients, &self.parker);
        is_busy
    }
}

/// Lets this executor's Raft tasks advance the proposed entry as far as possible without I/O, so that its replies are
/// sent in this iteration. With `has_proposed`, the entry may be committed already. Returns whether the engine received
/// anything.
async fn let_raft_run(core: &mut impl CoreIo, mut has_proposed: bool) -> bool {
    let mut has_received = false;
    for _ in 0..RAFT_YIELDS_MAX {
        let is_proposing = core.engine().is_proposing();
        if is_proposing && !core.has_unsubmitted_io() {
            rt::yield_now().await;
        } else if is_proposing || !has_proposed {
            break;
        }
        has_proposed = false;
        if core.with_clients(Engine::receive) {
            has_received = true;
            has_proposed = core.engine().end_iteration();
        }
    }
    has_received
}
