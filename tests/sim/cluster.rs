//! The simulated machines: starting and killing their nodes, and connecting to them.
//!
//! A cluster may have several Raft groups, each of which owns a range of hash slots. In a *split*, three new machines
//! join an existing group (the parent) as learners, and then form a new group with some of its slots. A *cohort* is a
//! set of machines that join together: the bootstrap nodes are cohort 0, the learners of the first split are cohort 1,
//! and so on. A *forced recovery* rebuilds a group that has lost its quorum from one surviving node.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::{Either, select};

use quorate::base::config::{Config, RecoveryOptions, Startup};
use quorate::base::layout::Layout;
use quorate::node::simulated::{self, Disks, SimulatedNode};
use quorate::raft::{Role, probe};
use quorate::rt;
use quorate::rt::sim::{self, Process};
use quorate::storage::checkpoint::{CheckpointDb, Store};
use quorate::storage::log::Position;
use quorate::storage::log::meta::MetaDisk;

use crate::client::SimConnections;
use crate::disk::{Disk, DiskLog};
use crate::durability::{self, EntryTracker};
use crate::moving::{MoveAmbush, MoveCounts};
use crate::record::History;
use crate::reply::Reply;

/// The fastest that chrony slews a clock. The clocks that time leases are off by that much, in both directions.
pub const SLEW_PERMILLE: i64 = 83;

/// The cluster configuration of a simulation run.
#[derive(Debug, Clone)]
pub struct ClusterSetup {
    /// The number of machines: the bootstrap nodes, then three for each split.
    pub nodes: u64,
    /// The number of Raft groups at bootstrap.
    pub groups: u64,
    /// One element per planned split: the cohort whose Raft group is the parent.
    pub split_parent_cohorts: &'static [usize],
    /// An operator moves slots between the groups, once all splits are complete.
    pub has_slot_moves: bool,
    /// Another operator moves slots while splits are pending. Needs `has_slot_moves`.
    pub moves_during_splits: bool,
    /// The run ends with draining and retiring every group but 0. Needs `has_slot_moves`.
    pub retires_groups: bool,
    /// `keyspace-scope` is `cluster`, and a client checks the commands that cover all slots.
    pub is_cluster_scope: bool,
    pub orders_pipelines: bool,
    /// Adds the clients and faults of the module `transactions`. Needs `is_cluster_scope`.
    pub transactions: Option<crate::transactions::TransactionFaults>,
    /// Replaces the random choice of where the faults of slot moves strike.
    pub move_ambush: Option<MoveAmbush>,
    pub cores: Cores,
    /// Each data node has a client of the module `pipelines`, which pauses for less than this. Runs with several groups
    /// start their own.
    pub pipeline_think_ms: Option<u64>,
    /// The nodes' `durability` setting: `low`, `medium`, `high` or `all`.
    pub durability: &'static str,
    /// A deliberate bug: Raft votes are not synced to disk.
    pub skips_vote_sync: bool,
    pub uses_lease_reads: bool,
    /// With `uses_lease_reads`, a node is started without that setting one time in three.
    pub mixes_lease_settings: bool,
    /// The nodes behave as if `maxmemory` were reached from the start, so writes evict keys that have a TTL.
    pub is_memory_full: bool,
    /// The last bootstrap node is a witness: it votes, but stores no keys.
    pub has_witness: bool,
    /// A majority of the bootstrap nodes is in one zone, and the rest in another.
    pub has_zones: bool,
    /// Database 14 is eventually consistent.
    pub has_eventually_consistent_db: bool,
    /// How many synced entries the log keeps in memory.
    pub log_cache_entries: usize,
    /// Some writes request durability `high` or `all`, regardless of `durability`.
    pub mixes_durability_levels: bool,
    /// Whether every acknowledgement is checked against the contents of the simulated disks. Disabled only to test that
    /// the history checkers detect a bug without this check.
    pub checks_acks_against_disks: bool,
}

/// The cores of the nodes.
#[derive(Debug, Clone, Copy)]
pub enum Cores {
    /// A single core, with Raft and one shard.
    One,
    /// The nodes differ, and each changes at every start.
    Mixed,
}

impl Cores {
    fn layout(self, machine: &Machine) -> Layout {
        let layouts: &[(usize, bool)] = match self {
            Cores::One => &[(1, false)],
            Cores::Mixed => &[(4, false), (1, false), (2, false), (4, true), (3, true)],
        };
        let (cores, is_dedicated) =
            layouts[(machine.number + machine.start_count.get()) as usize % layouts.len()];
        Layout::new(cores, is_dedicated)
    }
}

impl ClusterSetup {
    /// Whether every write is synced before it is acknowledged.
    pub fn is_durable(&self) -> bool {
        matches!(self.durability, "high" | "all")
    }

    pub fn has_multiple_groups(&self) -> bool {
        self.groups > 1 || !self.split_parent_cohorts.is_empty()
    }

    fn bootstrap_node_count(&self) -> u64 {
        self.nodes - 3 * self.split_parent_cohorts.len() as u64
    }
}

pub fn address(machine: u64) -> String {
    format!("10.0.0.{machine}:7000")
}

/// The number of the machine at an address.
pub fn machine_number(address: &str) -> u64 {
    let number = address.split(['.', ':']).nth(3);
    number
        .and_then(|digits| digits.parse().ok())
        .expect(address)
}

/// A simulated machine with its disks and, while it is up, its node's process.
pub struct Machine {
    pub number: u64,
    /// The machine's cohort: 0 for a bootstrap node, n for a learner of the nth split.
    pub cohort: usize,
    /// While set, the machine's node is not started. The learners of a split are spares until that split begins.
    pub is_spare: Cell<bool>,
    /// The id of the Raft group in which the machine's node was last seen.
    pub group_id: Cell<u16>,
    pub disk: Rc<Disk>,
    checkpoint_db: RefCell<Arc<CheckpointDb>>,
    /// The disk of the metadata store, which holds the Raft vote.
    meta: Rc<MetaDisk>,
    process: Cell<Option<Process>>,
    running_node: RefCell<Option<Rc<SimulatedNode>>>,
    /// The client connections of each core.
    connections: RefCell<Vec<Rc<RefCell<SimConnections>>>>,
    pub start_count: Cell<u64>,
    /// When the node was last started.
    pub started_ns: Cell<u64>,
    /// The node joins an existing cluster instead of bootstrapping one.
    pub should_join: Cell<bool>,
    /// Command-line options that replace the default ones for bootstrapping or joining.
    pub option_overrides: RefCell<Option<String>>,
    /// A forced recovery has superseded this machine's data, or its group is being retired. So its node may stop and
    /// refuse to start.
    pub is_superseded: Cell<bool>,
    /// The node has stopped or refused to start, because its split was aborted or a forced recovery excluded it.
    pub is_fenced: Cell<bool>,
    /// The node runs a temporary standalone cluster, as `quorate restore` does. The checkers ignore it.
    pub is_restoring: Cell<bool>,
    /// How many splits that included this machine had been aborted when it was last wiped. If more have been aborted
    /// since, the machine has to be wiped again.
    pub split_aborts_at_last_wipe: Cell<usize>,
    pub is_witness: bool,
    pub is_powered_off: Cell<bool>,
    /// How many times the machine's process has been suspended.
    pub pause_count: Cell<u64>,
    /// The position of the newest checkpoint that a wipe of this machine has erased.
    wiped_checkpoint: Cell<Option<Position>>,
}

pub struct Cluster {
    pub setup: ClusterSetup,
    pub machines: Vec<Rc<Machine>>,
    /// The number of membership changes that are in flight or were interrupted.
    pub pending_membership_changes: Cell<u64>,
    /// A voter was demoted or wiped, so the set of voters may have changed during the simulation.
    pub has_changed_voters: Cell<bool>,
    pub entry_tracker: Rc<EntryTracker>,
    pub move_counts: Cell<MoveCounts>,
    pub keyspace_check_count: Cell<u64>,
    pub listener_check_count: Cell<u64>,
    /// The first invariant violation, which fails the run.
    pub violation: RefCell<Option<String>>,
}

impl Cluster {
    pub fn new(setup: ClusterSetup) -> Rc<Cluster> {
        let entry_tracker = Rc::new(EntryTracker::default());
        let machine = |number: u64| {
            sim::set_boot_clock_drift(number, [-SLEW_PERMILLE, SLEW_PERMILLE][number as usize % 2]);
            let disk = Disk::new(entry_tracker.clone(), setup.log_cache_entries);
            let meta = Rc::new(MetaDisk::default());
            meta.skips_vote_sync.set(setup.skips_vote_sync);
            Rc::new(Machine {
                number,
                cohort: number
                    .saturating_sub(setup.bootstrap_node_count())
                    .div_ceil(3) as usize,
                is_spare: Cell::new(number > setup.bootstrap_node_count()),
                group_id: Cell::new(0),
                disk,
                checkpoint_db: RefCell::default(),
                meta,
                process: Cell::new(None),
                running_node: RefCell::new(None),
                connections: RefCell::default(),
                start_count: Cell::new(0),
                started_ns: Cell::new(0),
                should_join: Cell::new(false),
                option_overrides: RefCell::new(None),
                is_superseded: Cell::new(false),
                is_fenced: Cell::new(false),
                is_restoring: Cell::new(false),
                split_aborts_at_last_wipe: Cell::new(0),
                is_witness: setup.has_witness && number == setup.bootstrap_node_count(),
                is_powered_off: Cell::new(false),
                pause_count: Cell::new(0),
                wiped_checkpoint: Cell::new(None),
            })
        };
        let machines = Vec::from_iter((1..=setup.nodes).map(machine));
        for machine in machines.iter().cloned() {
            sim::at_exit(move || drop((machine.running_node.take(), machine.connections.take())));
        }
        Rc::new(Cluster {
            machines,
            setup,
            pending_membership_changes: Cell::new(0),
            has_changed_voters: Cell::new(false),
            entry_tracker,
            move_counts: Cell::default(),
            keyspace_check_count: Cell::new(0),
            listener_check_count: Cell::new(0),
            violation: RefCell::new(None),
        })
    }

    pub fn machine(&self, number: u64) -> &Rc<Machine> {
        &self.machines[number as usize - 1]
    }

    /// All machines except the witness.
    pub fn data_machines(&self) -> impl Iterator<Item = &Rc<Machine>> {
        self.machines.iter().filter(|machine| !machine.is_witness)
    }

    pub fn random_machine(&self) -> &Rc<Machine> {
        let index = sim::below(self.machines.len() as u64) as usize;
        &self.machines[index]
    }

    pub fn cohort(&self, cohort: usize) -> Vec<Rc<Machine>> {
        let machines = self
            .machines
            .iter()
            .filter(|machine| machine.cohort == cohort);
        machines.cloned().collect()
    }

    /// The machines that are or will be the voters of `machine`'s group.
    pub fn group_voters(&self, machine: &Machine) -> Vec<Rc<Machine>> {
        let mut voters = self.cohort(machine.cohort);
        if self.setup.groups > 1 {
            let group = |other: &Machine| self.entry_tracker.splits.new_group_of(other.number);
            voters.retain(|other| group(other) == group(machine));
        }
        voters
    }

    /// The [voters](Cluster::group_voters) of a random group.
    pub fn random_group_voters(&self) -> Vec<Rc<Machine>> {
        match self.setup.has_multiple_groups() {
            true => self.group_voters(self.random_machine()),
            false => self.machines.clone(),
        }
    }

    /// Whether `machine` is one of a split's learners, and their new Raft group has not started yet.
    pub fn is_split_learner(&self, machine: &Machine) -> bool {
        machine.cohort > 0 && !self.entry_tracker.splits.is_in_fork_entry(machine.number)
    }

    pub fn report_violation(&self, reason: String) {
        self.violation.borrow_mut().get_or_insert(reason);
    }

    /// Whether the node's stop `reason` is expected: its split was aborted, or a forced recovery excluded it. Updates
    /// `is_fenced`.
    fn is_expected_fencing(&self, machine: &Machine, reason: &str) -> bool {
        let is_aborted = self
            .entry_tracker
            .splits
            .aborted_split_count(machine.number)
            > machine.split_aborts_at_last_wipe.get();
        // A learner of an aborted split may learn of the next attempt before it learns of the abort.
        let is_expected = reason.contains("was aborted") && is_aborted
            || reason.contains("has been retired") && machine.is_superseded.get()
            || reason.contains("without this node") && (is_aborted || machine.is_superseded.get());
        machine.is_fenced.set(is_expected);
        is_expected
    }

    fn config(&self, machine: &Machine) -> Config {
        let all: Vec<String> = (1..=self.setup.bootstrap_node_count())
            .map(address)
            .collect();
        let mut line = format!(
            "--dir /nowhere --port 7000 --bind 10.0.0.{} --cluster-secret known --durability {}",
            machine.number, self.setup.durability
        );
        let omits_lease = self.setup.mixes_lease_settings && sim::below(3) == 0;
        if self.setup.uses_lease_reads && !omits_lease {
            line += " --read-lease yes";
        }
        if self.setup.is_memory_full {
            line += " --maxmemory 1gb --maxmemory-policy volatile-random";
        }
        if self.setup.has_eventually_consistent_db {
            line += " --eventual-databases 14";
        }
        if !self.setup.is_cluster_scope {
            line += " --keyspace-scope group";
        }
        if !self.setup.orders_pipelines {
            line += " --ordered-pipelines no";
        }
        if machine.is_witness {
            line += " --witness yes";
        }
        if self.setup.has_zones {
            let is_large = machine.number <= self.setup.bootstrap_node_count() / 2 + 1;
            line += if is_large {
                " --zone large"
            } else {
                " --zone small"
            };
        }
        if let Some(option_overrides) = &*machine.option_overrides.borrow() {
            line += option_overrides;
        } else if machine.cohort > 0 {
            let parent = self.cohort(self.setup.split_parent_cohorts[machine.cohort - 1]);
            let members: Vec<String> = parent.iter().map(|member| address(member.number)).collect();
            line += &format!(" --join {} --join-as learner", members.join(","));
        } else if machine.should_join.get() {
            let others = all
                .iter()
                .filter(|member| **member != address(machine.number));
            line += &format!(" --join {}", others.cloned().collect::<Vec<_>>().join(","));
            // A replacement may become the leader that initializes the cluster.
            line += &format!(" --groups {}", self.setup.groups);
        } else {
            line += &format!(" --cluster-peers {} --expect {}", all.join(","), all.len());
            line += &format!(" --groups {}", self.setup.groups);
        }
        let args: Vec<String> = line.split(' ').map(String::from).collect();
        match Config::from_args(&args) {
            Ok(Startup::Run(config)) => config,
            other => panic!("{other:?}"),
        }
    }

    /// Starts a machine's node, which must be down. Does nothing while [`Machine::is_spare`] is set.
    pub fn start(self: &Rc<Self>, machine: &Rc<Machine>) {
        if machine.is_spare.get() {
            return;
        }
        assert!(machine.process.get().is_none());
        let (cluster, started) = (self.clone(), machine.clone());
        machine.start_count.set(machine.start_count.get() + 1);
        machine.started_ns.set(History::now_ns());
        let start = machine.start_count.get();
        let config = self.config(machine);
        let layout = self.setup.cores.layout(machine);
        let core_connections: Vec<_> = (0..layout.cores).map(|_| SimConnections::new()).collect();
        *machine.connections.borrow_mut() = core_connections.clone();
        let process = sim::start_process(machine.number, async move {
            let machine = started;
            let disks = machine.open_disks();
            match SimulatedNode::start(config, layout, disks, |core| core_connections[core].clone())
                .await
            {
                Ok(running) if machine.start_count.get() == start => {
                    *machine.running_node.borrow_mut() = Some(Rc::new(running));
                }
                Ok(_) => {}
                Err(error) if cluster.is_expected_fencing(&machine, &error.to_string()) => {}
                Err(error) => cluster
                    .report_violation(format!("node {} did not start: {error}", machine.number)),
            }
        });
        machine.process.set(Some(process));
    }

    /// Runs a forced recovery on a machine whose node is down.
    ///
    /// # Errors
    /// The recovery failed, or its process was killed.
    pub async fn recover(
        &self,
        machine: &Rc<Machine>,
        recovery: RecoveryOptions,
    ) -> Result<(), String> {
        assert!(machine.process.get().is_none());
        self.entry_tracker.is_recovering.set(true);
        // A new start count invalidates the existing client sessions.
        machine.start_count.set(machine.start_count.get() + 1);
        let (sender, outcome) = oneshot::channel();
        let (config, survivor) = (self.config(machine), machine.clone());
        let process = sim::start_process(machine.number, async move {
            let recovered = simulated::recover(
                &config,
                survivor.open_disks(),
                &RecoveryOptions {
                    is_confirmed: true,
                    ..recovery
                },
            )
            .await;
            drop(sender.send(recovered.map_err(|error| error.to_string())));
        });
        machine.process.set(Some(process));
        let ended = |_| Err("the recovery process was killed".to_string());
        let recovered = outcome.await.unwrap_or_else(ended);
        if machine.process.get() == Some(process) {
            self.kill(machine);
        }
        recovered.map(drop)
    }

    /// Kills the node of a machine, as kill -9 does.
    pub fn kill(&self, machine: &Machine) {
        if self.end_process(machine, false) {
            machine.disk.on_process_kill();
        }
    }

    /// Simulates a power failure: kills the node, and may lose the machine's unsynced writes.
    pub fn crash(&self, machine: &Machine) {
        if self.end_process(machine, true) {
            machine.is_powered_off.set(true);
        }
        machine.disk.on_power_loss();
        machine.meta.crash();
        if self.setup.is_durable() && machine.disk.may_have_lost_acked_entries() {
            let number = machine.number;
            self.report_violation(format!(
                "node {number} acknowledged an unsynced entry, though all writes had durability high or all"
            ));
        }
    }

    /// Restores a machine's power, without starting its node.
    pub fn power_up(&self, machine: &Machine) {
        if machine.is_powered_off.replace(false) {
            sim::net::reset_half_open_connections(machine.number);
        }
    }

    /// Kills the machine's process, and returns whether there was one. If `silently`, its sockets are not closed, as in
    /// a power failure.
    fn end_process(&self, machine: &Machine, silently: bool) -> bool {
        self.check_invariants(machine);
        let Some(process) = machine.process.take() else {
            return false;
        };
        let running = machine.running_node.take();
        let core_connections = machine.connections.take();
        sim::kill(process, silently);
        drop((running, core_connections));
        true
    }

    /// Erases a machine's disks, and with them its identity. The node will join as a new member.
    pub fn wipe(&self, machine: &Rc<Machine>) {
        self.crash(machine);
        self.has_changed_voters.set(true);
        let checkpoint = machine.checkpoint_position();
        machine.wiped_checkpoint.update(|old| old.max(checkpoint));
        machine.disk.wipe();
        machine.checkpoint_db.take();
        machine.meta.wipe();
        machine.should_join.set(true);
        machine.is_superseded.set(false);
        machine.is_fenced.set(false);
    }

    /// Reports a violation if the machine's node has failed or breaks an invariant.
    pub fn check_invariants(&self, machine: &Machine) {
        let Some(running) = machine.running_node() else {
            return;
        };
        if running
            .fatal_error()
            .is_some_and(|reason| self.is_expected_fencing(machine, &reason))
        {
            // A real node would exit now, so end its process.
            drop(machine.running_node.take());
            return self.kill(machine);
        }
        machine.group_id.update(|seen| seen.max(running.group_id()));
        let failure = running.state().failure;
        let failure = failure.filter(|_| !machine.disk.has_failed());
        let disks = durability::check_disk_invariants(self, machine).err();
        let disks = disks.filter(|_| self.setup.checks_acks_against_disks);
        if let Some(reason) = running.fatal_error().or(failure).or(disks) {
            self.report_violation(format!("node {}: {reason}", machine.number));
        }
    }
}

impl Machine {
    /// Opens the stores for a starting process.
    fn open_disks(&self) -> Disks {
        let log_write_done = Rc::<quorate::node::simulated::LogWriteSignal>::default();
        Disks {
            log: DiskLog::open(&self.disk, log_write_done.clone()),
            may_have_lost_entries: self.disk.may_have_lost_acked_entries(),
            meta: self.meta.clone(),
            checkpoint_db: self.checkpoint_db.borrow().clone(),
            log_write_done,
        }
    }

    /// The position of the last log entry on the machine's disks, in its log or its checkpoint.
    pub fn last_position(&self) -> Option<Position> {
        self.disk.last_position().max(self.checkpoint_position())
    }

    /// The position of the last log entry that would survive a power failure.
    pub fn last_synced_position(&self) -> Option<Position> {
        self.disk
            .last_synced_position()
            .max(self.checkpoint_position())
    }

    fn checkpoint_position(&self) -> Option<Position> {
        let newest = Store::with_database(self.checkpoint_db.borrow().clone()).newest();
        newest.map(|meta| Position {
            term: meta.origin.term,
            leader: meta.origin.leader,
            index: meta.origin.index,
        })
    }

    /// Whether the log entry at `position` is in the machine's log or covered by its checkpoint. If `synced` is set, an
    /// entry that is only in the page cache does not count.
    pub fn has_entry(&self, position: Position, synced: bool) -> bool {
        let covers = |end: Position| {
            self.disk
                .entry_tracker
                .is_covered_by_checkpoint(position, end)
        };
        self.disk.has_entry(position, synced)
            || self.checkpoint_position().is_some_and(covers)
            || self.wiped_checkpoint.get().is_some_and(covers)
    }

    /// The log index of the newest checkpoint, unless that checkpoint may be ahead of the log, for example because it
    /// was received from another node.
    pub fn local_checkpoint_index(&self) -> Option<u64> {
        let newest = Store::with_database(self.checkpoint_db.borrow().clone()).newest()?;
        (!newest.is_ahead_of_log).then_some(newest.origin.index)
    }

    /// Term and node id of the vote that would survive a crash.
    pub fn durable_vote(&self) -> Option<(u64, u64)> {
        probe::decode_vote(&self.meta.durable_value("vote")?)
    }

    pub fn process(&self) -> Option<Process> {
        self.process.get()
    }

    pub fn is_up(&self) -> bool {
        self.process.get().is_some()
    }

    pub fn running_node(&self) -> Option<Rc<SimulatedNode>> {
        self.running_node.borrow().clone()
    }

    /// The node's Raft id, or 0 while the node is down.
    pub fn node_id(&self) -> u64 {
        self.running_node()
            .map_or(0, |running| running.state().node_id)
    }

    pub fn is_leader(&self) -> bool {
        let running = self.running_node();
        running.is_some_and(|running| running.state().role == Role::Leader)
    }

    /// Whether the node is running and is allowed to vote. A node that may have lost acknowledged entries is not
    /// allowed to.
    pub fn is_healthy_voter(&self) -> bool {
        self.running_node().is_some_and(|running| {
            let state = running.state();
            state.is_voting && state.voters.iter().any(|voter| voter.id == self.node_id())
        })
    }

    /// Connects to a random core. Returns `None` if the node is down or serves no clients.
    pub fn connect(self: &Rc<Self>) -> Option<ClientSession> {
        self.process
            .get()
            .filter(|_| !self.is_witness && !self.is_fenced.get() && !self.is_restoring.get())?;
        let core_connections = self.connections.borrow();
        if core_connections.is_empty() {
            return None;
        }
        let core = sim::below(core_connections.len() as u64) as usize;
        let connections = core_connections.get(core)?.clone();
        let id = connections.borrow_mut().connect();
        Some(ClientSession {
            machine: self.clone(),
            start_count: self.start_count.get(),
            core,
            connections: Rc::downgrade(&connections),
            id,
        })
    }
}

/// A client's connection to one core of a simulated server process.
pub struct ClientSession {
    pub machine: Rc<Machine>,
    start_count: u64,
    core: usize,
    connections: std::rc::Weak<RefCell<SimConnections>>,
    id: u64,
}

impl Drop for ClientSession {
    fn drop(&mut self) {
        if let Some(connections) = self.connections.upgrade() {
            connections.borrow_mut().close(self.id);
        }
    }
}

/// The error of a request whose node was killed or stopped before it replied.
pub const NODE_ENDED: &str = "the connection was closed by the end of its node";

impl ClientSession {
    /// Whether the process that accepted this connection still runs.
    pub fn is_alive(&self) -> bool {
        self.machine.is_up()
            && !self.machine.is_fenced.get()
            && self.machine.start_count.get() == self.start_count
    }

    pub fn is_open(&self) -> bool {
        let connections = self.connections.upgrade();
        self.is_alive()
            && connections.is_some_and(|connections| connections.borrow().is_open(self.id))
    }

    pub fn take_pushes(&self) -> Vec<Reply> {
        let connections = self.connections.upgrade();
        connections.map_or(Vec::new(), |connections| {
            connections.borrow_mut().take_pushes(self.id)
        })
    }

    /// Sends all of `requests` and waits for the last one's reply.
    ///
    /// # Errors
    /// The connection was closed, or the timeout passed.
    pub async fn send_and_await_last_reply(
        &self,
        requests: &[String],
        timeout: Duration,
    ) -> Result<Reply, String> {
        let last = self.send(requests).pop().expect("a request");
        self.receive(last, timeout).await
    }

    /// Sends `requests` at once.
    pub fn send(&self, requests: &[String]) -> Vec<oneshot::Receiver<Reply>> {
        let Some(connections) = self.connections.upgrade() else {
            return requests.iter().map(|_| oneshot::channel().1).collect();
        };
        let send = |request: &String| connections.borrow_mut().send(self.id, request);
        let replies = requests.iter().map(send).collect();
        if self.machine.start_count.get() == self.start_count
            && let Some(running) = self.machine.running_node()
        {
            running.wake(self.core);
        }
        replies
    }

    /// A receiver for the next unsolicited message, such as a Pub/Sub message. Messages that arrived before this call
    /// are dropped.
    pub fn next_message(&self) -> oneshot::Receiver<Reply> {
        let connections = self.connections.upgrade();
        connections.map_or(oneshot::channel().1, |connections| {
            connections.borrow_mut().next_reply(self.id)
        })
    }

    /// Waits for one of the replies to [`ClientSession::send`].
    ///
    /// # Errors
    /// The connection was closed, or the timeout passed.
    pub async fn receive(
        &self,
        reply: oneshot::Receiver<Reply>,
        timeout: Duration,
    ) -> Result<Reply, String> {
        let closed = || match self.is_alive() {
            true => "the connection was closed".to_string(),
            false => NODE_ENDED.to_string(),
        };
        // The timeout restarts if the server's process was suspended in the meantime.
        let timer = std::pin::pin!(async {
            let mut pauses = None;
            while pauses.replace(self.machine.pause_count.get()) != pauses {
                rt::sleep(timeout).await;
            }
        });
        match select(reply, timer).await {
            Either::Left((reply, _)) => reply.map_err(|_dropped| closed()),
            Either::Right(_) => Err(format!("no reply within {timeout:?}")),
        }
    }
}
