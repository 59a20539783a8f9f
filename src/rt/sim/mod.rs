//! Deterministic simulation in one thread: one seed drives every node's tasks, timers, sockets and clocks.
//!
//! With the cargo feature `sim` (only the test target `sim` enables it) this module replaces glommio and the kernel: it
//! implements [`spawn`](super::spawn), [`sleep`](super::sleep), [`net`](super::net) and the parking of cores. All
//! higher layers run unchanged.
//!
//! Invariants
//! - The seed alone determines the order of ready tasks, timer jitter and network latency.
//! - Virtual time advances by up to [`POLL_DURATION_NS_MAX`] per poll, and jumps to the next timer when no task is
//!   ready.
//! - A node's new task is polled inside [`spawn`], so a `RefCell` borrow held across that call panics as it would in
//!   production.
//! - A task belongs to the process whose task spawned it. A killed process never runs again; its sockets are closed as
//!   a kernel would close them, or go silent as after a machine crash.
//!
//! Not simulated by this module: the log's disk (the tests implement `storage::log::Log`), and the clock that `std`
//! reads (the tests override `clock_gettime` to call [`wall_clock_ns`]).

pub mod net;
pub mod park;
pub mod scratch;
pub mod storage;
mod tasks;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use crate::base::clock::NodeClock;

use tasks::{Runnable, Tasks};

/// Maximum virtual time that one poll takes.
const POLL_DURATION_NS_MAX: u64 = 1000;

/// Maximum delay of a timer past its deadline.
const TIMER_JITTER_NS_MAX: u64 = 300_000;

/// Unix time at which a simulation starts.
const START_UNIX_TIME_NS: u64 = 1_800_000_000_000_000_000;

/// A simulated process: the tasks that are killed together. Process 0 is the test driver.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Hash)]
pub struct Process {
    /// The machine it runs on; 0 for the test driver.
    pub machine: u64,
    /// The process id, which is never reused.
    pub number: u64,
}

/// Bugs that tests inject into the production code, to show that the simulation's checks detect them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    /// A follower acknowledges entries before it has appended them to its log.
    AcknowledgeBeforeAppend,
    /// A leader keeps sending heartbeats to a follower that its entries do not reach.
    HeartbeatsCountAsProgress,
    /// A node reports neither broken links nor stalled steps.
    HideOutages,
    /// Calls never pass through a relay.
    NoTunnels,
    /// Linearizable reads skip Raft's ReadIndex step.
    SkipReadIndex,
    /// A leader that confirms its leadership for a read (ReadIndex) counts the response to an append that it
    /// sent before the read.
    TrustStaleResponses,
    /// Read index requests never complete once a second leader was elected.
    NoReadsAfterElection,
    /// Eventually consistent databases purge tombstones before every node has them.
    PurgeTombstonesEarly,
    /// A vote is saved without waiting for earlier appends.
    VoteOvertakesAppends,
    /// Entries that the leader reads back from disk are replicated without asking followers to fsync them.
    NoFsyncForEntriesReadFromDisk,
    /// A leader counts itself towards the quorum before its append has completed.
    LeaderCountsPendingAppend,
    /// A group's only member applies an entry before its append has completed.
    FastPathCommitsPendingAppend,
    /// A vote counts as saved as soon as its write has started, before it is durable.
    VoteSavedInBackground,
    /// A vote is granted even if the candidate's log is behind the voter's.
    VoteForShorterLog,
    /// When a Raft group is split, the nodes that move to the new group start it before the log entry that records the
    /// split is committed.
    StartNewGroupBeforeSplitCommits,
    /// The new Raft group of a split serves its hash slots even if the parent group has not committed the split.
    ServeSlotsBeforeSplitCommits,
    /// A forced recovery of one Raft group does not first ask the other groups for their state.
    RecoverWithoutQueryingOtherGroups,
    /// After a split entry, the leader still logs write batches forwarded by nodes that are leaving for the new group.
    AcceptBatchesFromLeavingNode,
    /// A received checkpoint is acknowledged as soon as its installation has started, before it is durable.
    AcknowledgeCheckpointBeforeInstall,
    /// A leader serves lease reads until it learns of another leader, even after its lease has expired.
    LeaseNeverExpires,
    /// A checkpoint is published before the log is durable up to the checkpoint's index.
    CheckpointAheadOfLog,
    /// A witness (a voter that stores no data) is sent entries that no data node has synced.
    WitnessAheadOfDataNodes,
    /// A voter completes a vote although it has promised its leader to hold it.
    VoteDespitePromise,
    /// A restarted voter abstains only for its own election timeout, although it may have given a longer promise.
    RestartForgetsPromise,
    /// A leader keeps its read lease when it starts a leadership transfer.
    LeaseOutlivesTransfer,
    /// A leader relies on the whole of a promise, with no margin for clock drift.
    LeaseWithoutMargin,
    /// A leased read runs on a shard that has not been sent an entry which a follower has applied.
    LeaseIgnoresExposedIndex,
    /// A follower uses a read index although the voters that it was to ask have not confirmed the leader.
    SkipVoterConfirmation,
    /// A read index does not cover the entries that followers may commit because of a sync notice.
    ReadIndexIgnoresNotice,
    /// A follower commits the entries of a sync notice before its own append has completed.
    NoticeCommitsPendingAppend,
    /// A leader sends a sync notice for an entry that is only in its page cache.
    NoticeBeforeSync,
    /// A leader of five voters sends sync notices.
    NoticeWithFiveVoters,
    /// A leader sends sync notices while the voters change.
    NoticeDuringMembershipChange,
    /// A leader sends sync notices although the commit must wait for another zone.
    NoticeWithinOneZone,
    /// A follower's next forward call waits for the response to one whose batches it has applied.
    AppliedCallBlocksNext,
    /// A follower sends a batch in doubt again without waiting for its fence.
    ResendWithoutFence,
    /// A node still serves the calls that arrive on a connection that a fence has replaced.
    ServeCallsAfterFence,
    /// Only the leader that ran a call from another node knows that it is in the log.
    ForgetOutcomes,
    /// A node reports a call as not logged although its checkpoint may contain it.
    IgnoreOutcomeHorizon,
    /// A request with `ONCE` runs although its receipt exists.
    IgnoreReceipts,
    /// A pop whose reply reaches no client is not undone.
    KeepAbandonedPops,
    /// A pop runs although its `__return` precedes it in the log.
    RunCancelledPops,
    /// Checkpoints omit the pops that await confirmation.
    CheckpointOmitsUnconfirmedPops,
    /// The target of a slot move owns the slots before the source has committed its decision.
    OwnSlotsBeforeDecision,
    /// A move whose slots were paused and resumed is decided without the last changes before its next pause.
    DecideOnEarlierPause,
    /// The target of a move cancels an import that is ready, without asking the source.
    CancelReadyImport,
    /// The target of a move acknowledges pieces that are not synced.
    ImportWithoutFsync,
    /// The target of a move expires the keys that it is importing.
    ExpireImportedKeys,
    /// A keyspace-wide command assumes that each group has covered all the slots that it was asked for.
    SkipCoverageCheck,
    /// A node does not tell its clients that an event stream has started anew.
    IgnoreEventGaps,
    /// A read runs on a slot that a transaction has locked.
    ReadPastLock,
    /// A read over several groups ignores that its keys have changed between its two rounds.
    SkipReadValidation,
    /// A participant drops a lock that has timed out, without asking the decider.
    UnlockWithoutDecision,
    /// The decider commits an attempt that it has aborted.
    CommitAfterAbort,
    /// A cut is taken although slots are locked.
    CutPastLocks,
    /// The decider forgets a commit while a participant still holds its lock.
    ForgetUnconfirmedCommits,
    /// A node proxies a read to the leader although it has already forwarded a later write of that connection.
    ProxyReadPastWrite,
    /// A read stays queued when a later write of its connection leaves the queue with an unknown outcome.
    KeepReadBeforeUncertainWrite,
    /// A read overtakes the queued requests of its own connection.
    ReadOvertakesOwnWrite,
    /// The direct reads behind a late one are not repeated.
    KeepOvertakingReads,
    /// A read that finds a key expired waits for no write in flight.
    ReadIgnoresRenewals,
    /// It waits for a write that can renew the key, but not for one that only finds the key alive.
    ExpiryOvertakesWrite,
    /// A script that the server stops keeps its writes.
    KeepStoppedScript,
    /// A transaction publishes after its writes, outside the log.
    PublishOutsideLog,
    /// Each group flushes at its own instant.
    FlushGroupsSeparately,
    /// Any deletion in its slot aborts the watch of an absent key.
    WatchWholeSlot,
    /// A change of the users is acknowledged before the other nodes have adopted it.
    SkipUserSettlement,
    /// A core judges requests by changed users while another still uses the former ones.
    ApplyUnsettledUsers,
    /// A user is changed while its scripts are in flight.
    SkipRevocationLock,
}

/// All state of one simulation.
struct World {
    tasks: RefCell<Tasks>,
    /// Keyed by deadline in ns and timer id.
    timers: RefCell<BTreeMap<(u64, u64), Waker>>,
    next_timer_id: Cell<u64>,
    now_ns: Cell<u64>,
    rng_state: Cell<u64>,
    /// The process of the running task.
    current_process: Cell<Process>,
    next_process_id: Cell<u64>,
    /// Offset of each machine's wall clock, in ns.
    clock_offsets: RefCell<BTreeMap<u64, i64>>,
    /// The time of each process, which stands for the thread-local one while a task of that process runs.
    node_clocks: RefCell<BTreeMap<Process, NodeClock>>,
    /// By how many thousandths each machine's boot clock, which times read leases, runs fast, and its offset in ns.
    boot_clock_drifts: RefCell<BTreeMap<u64, (i64, i64)>>,
    poll_count: Cell<u64>,
    injected_bug: Cell<Option<Bug>>,
    net: net::Net,
    /// Keyed by machine and device.
    device_health: RefCell<BTreeMap<(u64, storage::Device), storage::Health>>,
    exit_hooks: RefCell<Vec<Box<dyn FnOnce()>>>,
}

thread_local! {
    static WORLD: RefCell<Option<&'static World>> = const { RefCell::new(None) };
    static MONOTONIC_CLOCK_NS: Cell<Option<u64>> = const { Cell::new(None) };
    static INTERRUPTED_WAIT_COUNT: Cell<u64> = const { Cell::new(0) };
    static PIPELINED_CALL_COUNT: Cell<u64> = const { Cell::new(0) };
}

/// Records that a leader has accepted a forward call that did not wait for the previous one.
pub fn count_pipelined_call() {
    PIPELINED_CALL_COUNT.set(PIPELINED_CALL_COUNT.get() + 1);
}

/// The number of calls of [`count_pipelined_call`], on all nodes.
pub fn pipelined_call_count() -> u64 {
    PIPELINED_CALL_COUNT.get()
}

/// Records that a blocking command has failed in an outage, and that its client keeps waiting.
pub fn count_interrupted_wait() {
    INTERRUPTED_WAIT_COUNT.set(INTERRUPTED_WAIT_COUNT.get() + 1);
}

/// The number of calls of [`count_interrupted_wait`], on all nodes.
pub fn interrupted_wait_count() -> u64 {
    INTERRUPTED_WAIT_COUNT.get()
}

fn world() -> &'static World {
    let found = WORLD.with(|world| *world.borrow());
    found.expect("called inside a simulation")
}

fn try_world() -> Option<&'static World> {
    WORLD.try_with(|world| *world.borrow()).ok().flatten()
}

/// Runs `future`, the test driver, and all tasks that it spawns, until it completes. Use a new thread for each
/// simulation: the per-thread random state of `std` must come from this seed too.
pub fn run<T: 'static>(seed: u64, future: impl Future<Output = T> + 'static) -> T {
    let world: &'static World = Box::leak(Box::new(World {
        tasks: RefCell::default(),
        timers: RefCell::default(),
        next_timer_id: Cell::new(0),
        now_ns: Cell::new(1_000_000_000),
        rng_state: Cell::new(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ 0x5EED),
        current_process: Cell::default(),
        next_process_id: Cell::new(1),
        clock_offsets: RefCell::default(),
        node_clocks: RefCell::default(),
        boot_clock_drifts: RefCell::default(),
        poll_count: Cell::new(0),
        injected_bug: Cell::new(None),
        net: net::Net::default(),
        device_health: RefCell::default(),
        exit_hooks: RefCell::default(),
    }));
    WORLD.with(|slot| *slot.borrow_mut() = Some(world));
    MONOTONIC_CLOCK_NS.set(Some(world.now_ns.get()));
    let result = std::rc::Rc::new(Cell::new(None));
    let slot = result.clone();
    spawn(async move { slot.set(Some(future.await)) });
    let value = loop {
        if let Some(value) = result.take() {
            break value;
        }
        world.step();
    };
    world.shutdown();
    MONOTONIC_CLOCK_NS.set(None);
    WORLD.with(|slot| slot.borrow_mut().take());
    value
}

impl World {
    /// Runs one ready task, or advances the clock to the next timer.
    fn step(&self) {
        let random = random_u64();
        let next = self.tasks.borrow_mut().take_ready(random);
        let Some(task) = next else {
            return self.advance_to_next_timer();
        };
        self.advance_clock(random % POLL_DURATION_NS_MAX);
        self.poll(task);
        self.fire_timers();
    }

    /// Polls a task once, with its process set as the current one. The caller may be another task.
    fn poll(&self, (id, process, mut future, waker): Runnable) {
        self.poll_count.set(self.poll_count.get() + 1);
        let caller = self.current_process.replace(process);
        let clock = self
            .node_clocks
            .borrow_mut()
            .entry(process)
            .or_default()
            .clone();
        let caller_clock = NodeClock::replace_current(Some(clock));
        let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
        if polled.is_pending() {
            let dead = self.tasks.borrow_mut().put_back(id, future);
            drop(dead);
        } else {
            self.tasks.borrow_mut().remove(id);
            drop(future);
        }
        NodeClock::replace_current(caller_clock);
        self.current_process.set(caller);
    }

    fn advance_clock(&self, ns: u64) {
        self.now_ns.set(self.now_ns.get() + ns);
        MONOTONIC_CLOCK_NS.set(Some(self.now_ns.get()));
    }

    fn advance_to_next_timer(&self) {
        let first = self.timers.borrow().keys().next().copied();
        let (at, _) = first.expect("deadlock: no task is ready and no timer is pending");
        self.advance_clock(at.saturating_sub(self.now_ns.get()));
        self.fire_timers();
    }

    fn fire_timers(&self) {
        loop {
            let mut timers = self.timers.borrow_mut();
            match timers.first_entry() {
                Some(first) if first.key().0 <= self.now_ns.get() => {
                    let waker = first.remove();
                    drop(timers);
                    waker.wake();
                }
                _ => return,
            }
        }
    }

    /// Drops every task while the world is still accessible to destructors.
    fn shutdown(&self) {
        loop {
            let (all, hooks) = (self.tasks.borrow_mut().take_all(), self.exit_hooks.take());
            if all.is_empty() && hooks.is_empty() {
                break;
            }
            drop(all);
            hooks.into_iter().for_each(|hook| hook());
        }
        self.tasks.take();
        self.timers.take();
        self.node_clocks.take();
        self.net.clear();
    }
}

/// Runs `hook` when the simulation ends. A killed node never stops, so this is where it breaks its reference cycles.
pub fn at_exit(hook: impl FnOnce() + 'static) {
    world().exit_hooks.borrow_mut().push(Box::new(hook));
}

/// Starts a task of the running process. As with both real executors, a node's task runs until it first waits before
/// this returns. A task of the test driver is queued instead.
pub fn spawn(future: impl Future<Output = ()> + 'static) {
    let Some(world) = try_world() else { return };
    let process = world.current_process.get();
    if process == Process::default() || !world.tasks.borrow().is_running(process) {
        return spawn_in(process, future);
    }
    let task = world
        .tasks
        .borrow_mut()
        .add_for_immediate_poll(process, Box::pin(future));
    world.poll(task);
}

/// Starts a process on `machine` with `future` as its first task.
pub fn start_process(machine: u64, future: impl Future<Output = ()> + 'static) -> Process {
    let world = world();
    let number = world.next_process_id.get();
    world.next_process_id.set(number + 1);
    let process = Process { machine, number };
    spawn_in(process, future);
    process
}

/// Starts a task in `process`. It is suspended and killed together with the process.
pub fn spawn_in(process: Process, future: impl Future<Output = ()> + 'static) {
    let refused = world().tasks.borrow_mut().add(process, Box::pin(future));
    drop(refused);
}

/// Runs no task of `process` until [`resume`], as after SIGSTOP. Its sockets stay open.
pub fn suspend(process: Process) {
    world().tasks.borrow_mut().suspend(process);
}

/// Undoes [`suspend`].
pub fn resume(process: Process) {
    world().tasks.borrow_mut().resume(process);
}

/// Kills a process at once, and closes its sockets. With `machine_crash`, they are not closed: peers notice nothing
/// until the machine restarts.
pub fn kill(process: Process, machine_crash: bool) {
    let world = world();
    let dead = world.tasks.borrow_mut().kill(process);
    // Handle the sockets before dropping the tasks, so that their destructors cannot send anything from a crashed
    // machine.
    net::close_process_sockets(process, machine_crash);
    drop(dead);
}

/// The process of the running task.
pub fn current() -> Process {
    try_world()
        .map(|world| world.current_process.get())
        .unwrap_or_default()
}

/// The virtual monotonic clock. `None` outside a simulation.
pub fn now_ns() -> Option<u64> {
    MONOTONIC_CLOCK_NS.try_with(Cell::get).ok().flatten()
}

/// The wall clock of the running task's machine, in Unix ns. `None` outside a simulation.
pub fn wall_clock_ns() -> Option<u64> {
    let now_ns = now_ns()?;
    let world = try_world()?;
    let offset = world.clock_offsets.try_borrow().ok();
    let offset =
        offset.and_then(|clocks| clocks.get(&world.current_process.get().machine).copied());
    Some((START_UNIX_TIME_NS + now_ns).saturating_add_signed(offset.unwrap_or(0)))
}

/// Skews a machine's wall clock by `offset_ms` from the true time.
pub fn set_clock_offset(machine: u64, offset_ms: i64) {
    let mut clocks = world().clock_offsets.borrow_mut();
    clocks.insert(machine, offset_ms * 1_000_000);
}

/// The boot clock of the running task's machine. `None` outside a simulation.
pub fn boot_clock_ns() -> Option<u64> {
    let (now_ns, world) = (now_ns()?, try_world()?);
    let drifts = world.boot_clock_drifts.borrow();
    let drift = drifts.get(&world.current_process.get().machine);
    let (permille, offset_ns) = drift.copied().unwrap_or_default();
    Some(now_ns.saturating_add_signed(now_ns as i64 * permille / 1000 + offset_ns))
}

/// From now on, a machine's boot clock runs fast by `permille`, or slow if that is negative. It never jumps.
pub fn set_boot_clock_drift(machine: u64, permille: i64) {
    let (now_ns, mut drifts) = (
        now_ns().unwrap_or(0) as i64,
        world().boot_clock_drifts.borrow_mut(),
    );
    let (rate, offset_ns) = drifts.entry(machine).or_default();
    *offset_ns += now_ns * *rate / 1000 - now_ns * permille / 1000;
    *rate = permille;
}

/// The number of task polls so far.
pub fn poll_count() -> u64 {
    world().poll_count.get()
}

/// The next number of the seeded generator, which also backs `getrandom`. 0 outside a simulation.
pub fn random_u64() -> u64 {
    let Some(world) = try_world() else { return 0 };
    let state = world.rng_state.get().wrapping_add(0x9E37_79B9_7F4A_7C15);
    world.rng_state.set(state);
    let mut z = state;
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}

/// A random number in `0..bound`.
pub fn below(bound: u64) -> u64 {
    random_u64() % bound.max(1)
}

/// Injects `bug` into the production code for the rest of this simulation.
pub fn plant_bug(bug: Option<Bug>) {
    world().injected_bug.set(bug);
}

/// Whether `bug` is injected.
pub fn has_bug(bug: Bug) -> bool {
    try_world().is_some_and(|world| world.injected_bug.get() == Some(bug))
}

/// A timer future on the virtual clock.
pub struct Sleep {
    deadline_ns: u64,
    timer_key: Option<(u64, u64)>,
}

impl Sleep {
    /// Sleeps under 50 us are exact; longer ones get jitter.
    pub fn new(duration: Duration) -> Sleep {
        let duration_ns = duration.as_nanos() as u64;
        let jitter_ns = if duration_ns < 50_000 {
            0
        } else {
            below(TIMER_JITTER_NS_MAX)
        };
        Sleep {
            deadline_ns: now_ns()
                .unwrap_or(0)
                .saturating_add(duration_ns)
                .saturating_add(jitter_ns),
            timer_key: None,
        }
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Some(world) = try_world() else {
            return Poll::Pending;
        };
        if world.now_ns.get() >= self.deadline_ns {
            return Poll::Ready(());
        }
        let number = match self.timer_key {
            Some((_, number)) => number,
            None => {
                let number = world.next_timer_id.get();
                world.next_timer_id.set(number + 1);
                number
            }
        };
        let key = (self.deadline_ns, number);
        self.timer_key = Some(key);
        world
            .timers
            .borrow_mut()
            .insert(key, context.waker().clone());
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let (Some(key), Some(world)) = (self.timer_key, try_world()) {
            let waker = world.timers.borrow_mut().remove(&key);
            drop(waker);
        }
    }
}
