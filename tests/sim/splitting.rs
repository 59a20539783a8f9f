//! Splits of Raft groups during a simulation: the simulated operators that request them, the faults aimed at them, and
//! the check of the result. A split moves three learners (the leaving nodes) and some hash slots from a parent group to
//! a new group. A cohort is a set of machines that join together: the bootstrap nodes, or the learners of one split.

use std::cell::Cell;
use std::rc::Rc;

use futures::StreamExt;
use futures::channel::{mpsc, oneshot};

use quorate::node::simulated::SimulatedNode;
use quorate::rt::sim::storage::{Device, Health};
use quorate::rt::{self, sim};

use crate::cluster::{Cluster, Machine, address};
use crate::global_clients::GlobalClients;
use crate::moving;
use crate::nemesis::{self, cut_link, heal_link, restart_later, sleep_random_ms, spawn_on_node};
use crate::outages::schedule_fault_end;
use crate::ownership::{SplitEvent, SplitStage};
use crate::transactions::TransactionFaults;
use crate::workload::Worker;

/// A fault injected at a stage of a split.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SplitFault {
    Kill,
    Crash,
    /// The victims cannot receive, cannot send, or both.
    Partition,
    Stall(Device),
    Pause,
    Checkpoint,
    TransferLeadership,
    /// A node that is moving to the new group loses its disk.
    WipeLeavingNode,
    /// The log entry that starts the split reaches only the nodes that move to the new group.
    EntryReachesOnlyLeavingNodes,
    /// An operator aborts the split.
    Abort,
    /// The nodes that move to the new group are down for longer than the old group waits for them.
    LeavingNodesDown,
    /// An operator removes a node that is moving to the new group.
    RemoveLeavingNode,
}

pub const SPLIT_FAULTS: &[SplitFault] = &[
    SplitFault::Kill,
    SplitFault::Crash,
    SplitFault::Partition,
    SplitFault::Stall(Device::Log),
    SplitFault::Stall(Device::Votes),
    SplitFault::Pause,
    SplitFault::Checkpoint,
    SplitFault::TransferLeadership,
    SplitFault::WipeLeavingNode,
    SplitFault::EntryReachesOnlyLeavingNodes,
    SplitFault::Abort,
    SplitFault::Abort,
    SplitFault::LeavingNodesDown,
    SplitFault::RemoveLeavingNode,
];

/// Drives the splits of a simulation, and injects faults into them. Its tasks share this state.
pub struct SplitDriver {
    pub cluster: Rc<Cluster>,
    pub faults: Vec<SplitFault>,
    pub stop: Rc<Cell<bool>>,
    /// The number of running tasks. The simulation's final checks wait until it is zero.
    pub active_tasks: Rc<Cell<u64>>,
    /// Creates a client for a machine.
    pub new_worker: Box<dyn Fn(u64) -> Worker>,
    pub global_clients: Rc<GlobalClients>,
}

impl SplitDriver {
    /// Starts an operator for each split, the fault injector, the clients whose commands concern all groups, and a
    /// pipelining client on each data node.
    pub fn start(self: Rc<Self>) {
        for cohort in 1..=self.cluster.setup.split_parent_cohorts.len() {
            self.spawn(self.clone().run_operator(cohort));
        }
        for machine in self.cluster.data_machines() {
            self.spawn_pipelines(machine.number, u64::MAX, 800);
        }
        self.spawn(self.global_clients.clone().run());
        let transactions = self.cluster.setup.transactions;
        // A run that looks for a planted bug in transactions is faster without the other clients.
        if self.cluster.setup.is_cluster_scope
            && !matches!(transactions, Some(TransactionFaults::At(..)))
        {
            crate::scope::start(&self);
        }
        if let Some(faults) = transactions {
            crate::transactions::start(&self, faults);
        }
        if self.cluster.setup.has_slot_moves {
            moving::start(&self);
        }
        let (listener, mut events) = mpsc::unbounded();
        self.cluster
            .entry_tracker
            .splits
            .listener
            .replace(Some(listener));
        rt::spawn(async move {
            while let Some(event) = events.next().await.filter(|_| !self.stop.get()) {
                self.spawn(self.clone().maybe_inject_fault(event));
            }
        });
    }

    pub fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        let clients = self.active_tasks.clone();
        clients.update(|count| count + 1);
        rt::spawn(async move {
            task.await;
            clients.update(|count| count - 1);
        });
    }

    pub fn spawn_pipelines(&self, machine: u64, count: u64, think_ms: u64) {
        self.spawn(Rc::new((self.new_worker)(machine)).run_pipelines(count, think_ms));
    }

    /// Starts the machines of `cohort` once their parent group exists, and retries their split until they own their
    /// slots.
    pub async fn run_operator(self: Rc<Self>, cohort: usize) {
        let cluster = &self.cluster;
        let splits = &cluster.entry_tracker.splits;
        let (leaving, parent) = (
            cluster.cohort(cohort),
            cluster.setup.split_parent_cohorts[cohort - 1],
        );
        let staying = cluster.cohort(parent);
        let has_left =
            |one: &Rc<Machine>| splits.new_group_of(one.number) == Some(one.group_id.get());
        while parent > 0 && !staying.iter().all(has_left) {
            sleep_random_ms(50, 100).await;
        }
        sleep_random_ms(0, 1000).await;
        for machine in &leaving {
            machine.is_spare.set(false);
            restart_later(cluster, machine, 300);
        }
        sleep_random_ms(300, 1800).await;
        let addresses: Vec<String> = leaving.iter().map(|one| address(one.number)).collect();
        while splits.new_group_of(leaving[0].number).is_none() {
            if splits.aborted_split_count(leaving[0].number)
                > leaving[0].split_aborts_at_last_wipe.get()
            {
                wipe_and_rejoin(cluster, &leaving).await;
            }
            let mut change = format!("SPLIT {}", addresses.join(" "));
            let slots = splits.slots_of_group(staying[0].group_id.get(), u64::MAX);
            if let Some(slots) = slots.filter(|_| sim::below(2) == 0) {
                let quarter = slots.len() as u64 / 4;
                let slot = u64::from(slots.start) + quarter + sim::below(2 * quarter);
                change += &format!(" SLOT {slot}");
            }
            let target = [&staying, &leaving][usize::from(sim::below(4) == 0)];
            let target = &target[sim::below(target.len() as u64) as usize];
            for machine in leaving.iter().chain([target]) {
                self.spawn_pipelines(machine.number, 12, 6);
            }
            let (sender, outcome) = oneshot::channel();
            spawn_on_node(target, |running| async move {
                drop(sender.send(running.change_membership(&format!("{change} FORCE")).await));
            });
            match outcome.await {
                Ok(Ok(())) if splits.new_group_of(leaving[0].number).is_none() => {
                    cluster.report_violation(
                        "ownership: RAFT SPLIT answered OK before the new group owned the slots"
                            .into(),
                    );
                }
                Ok(Err(reason)) if reason.contains("differs") || reason.contains("diverged") => {
                    cluster.report_violation(reason);
                }
                outcome => tracing::info!("the split of cohort {cohort}: {outcome:?}"),
            }
            sleep_random_ms(100, 600).await;
        }
    }

    async fn maybe_inject_fault(self: Rc<Self>, (stage, origin, split): SplitEvent) {
        let cluster = &self.cluster;
        if stage != SplitStage::RemovingMovedNode {
            for machine in &split.leaving {
                self.spawn_pipelines(*machine, 6, 4);
            }
        }
        let fault = self
            .faults
            .get(sim::below(self.faults.len() as u64) as usize);
        let Some(fault) = fault.copied().filter(|_| sim::below(2) == 0) else {
            return;
        };
        if fault != SplitFault::EntryReachesOnlyLeavingNodes && sim::below(3) > 0 {
            let us_max = [500, 3000, 20_000][sim::below(3) as usize];
            rt::sleep(std::time::Duration::from_micros(sim::below(us_max))).await;
        }
        if self.stop.get() {
            return;
        }
        let (kind, one) = (
            sim::below(6),
            split.leaving[sim::below(3) as usize % split.leaving.len()],
        );
        let cohort = cluster.machine(one).cohort;
        let parent = cohort
            .checked_sub(1)
            .map_or(0, |origin| cluster.setup.split_parent_cohorts[origin]);
        let leaves = |machine: &Machine| split.leaving.contains(&machine.number);
        let is_victim = |machine: &&Rc<Machine>| match (fault, kind) {
            (SplitFault::EntryReachesOnlyLeavingNodes, _) => {
                machine.number != origin && !leaves(machine)
            }
            (SplitFault::Abort, _) => machine.number == cluster.cohort(parent)[0].number + kind % 2,
            (SplitFault::LeavingNodesDown, _) => leaves(machine),
            (SplitFault::WipeLeavingNode | SplitFault::RemoveLeavingNode, _) | (_, 0) => {
                machine.number == one
            }
            (_, 1) => leaves(machine) && machine.number != one,
            (_, 2) => leaves(machine),
            (_, 3) => machine.number == origin,
            (_, 4) => !leaves(machine),
            _ => sim::below(2) == 0,
        };
        let victims: Vec<&Rc<Machine>> = cluster.machines.iter().filter(is_victim).collect();
        let numbers: Vec<u64> = victims.iter().map(|one| one.number).collect();
        tracing::info!("split fault: {fault:?} of {numbers:?}, {stage:?} on {origin}: {split:?}");
        for victim in victims {
            inject_fault(cluster, fault, victim, origin);
        }
    }
}

/// Lets the nodes of an aborted split run for a while, then wipes them and has them rejoin.
async fn wipe_and_rejoin(cluster: &Rc<Cluster>, cohort: &[Rc<Machine>]) {
    sleep_random_ms(0, 3000).await;
    let splits = &cluster.entry_tracker.splits;
    for machine in cohort {
        cluster.wipe(machine);
        machine.should_join.set(false);
        machine.group_id.set(0);
        machine
            .split_aborts_at_last_wipe
            .set(splits.aborted_split_count(machine.number));
        splits.forget_fork_entry(machine.number);
        restart_later(cluster, machine, 300);
    }
    sleep_random_ms(300, 1000).await;
}

/// Injects `fault` on `victim`. `origin` is the machine on which the split reached its stage.
pub fn inject_fault(cluster: &Rc<Cluster>, fault: SplitFault, victim: &Rc<Machine>, origin: u64) {
    let (number, Some(process)) = (victim.number, victim.process()) else {
        return;
    };
    let cut_for_a_while = |links: Vec<(u64, u64)>| {
        links.iter().for_each(|(from, to)| cut_link(*from, *to));
        schedule_fault_end(move || links.iter().for_each(|(from, to)| heal_link(*from, *to)));
    };
    match fault {
        SplitFault::Kill => cluster.kill(victim),
        SplitFault::Crash if nemesis::may_safely_lose_power(cluster, victim) => {
            cluster.crash(victim)
        }
        SplitFault::WipeLeavingNode if may_wipe(cluster, victim) => cluster.wipe(victim),
        SplitFault::Crash | SplitFault::WipeLeavingNode => {}
        SplitFault::Partition => {
            let others = (1..=cluster.setup.nodes).filter(|other| *other != number);
            let directions = [0..1, 1..2, 0..2][sim::below(3) as usize].clone();
            let links = |other| [(number, other), (other, number)][directions.clone()].to_vec();
            cut_for_a_while(others.flat_map(links).collect());
        }
        SplitFault::EntryReachesOnlyLeavingNodes => {
            cut_for_a_while(vec![(origin, number), (number, origin)])
        }
        SplitFault::Stall(device) => {
            device.set_health(number, Health::Stalled);
            schedule_fault_end(move || device.set_health(number, Health::Healthy));
        }
        SplitFault::Pause => {
            victim.pause_count.update(|count| count + 1);
            sim::suspend(process);
            schedule_fault_end(move || sim::resume(process));
        }
        SplitFault::Abort => spawn_on_node(victim, |running| async move {
            drop(running.change_membership("SPLIT ABORT").await);
        }),
        SplitFault::LeavingNodesDown => {
            cluster.kill(victim);
            // Marking the machine as a spare keeps it down, even when all nodes are restarted at the end of the
            // simulation.
            victim.is_spare.set(true);
            let (cluster, victim) = (cluster.clone(), victim.clone());
            return rt::spawn(async move {
                sleep_random_ms(9000, 12_000).await;
                victim.is_spare.set(false);
                restart_later(&cluster, &victim, 100);
            });
        }
        // The removal is tried only while the leader has the node marked as leaving, in which case it must be rejected.
        // At any other time it would be an ordinary removal, and would succeed.
        SplitFault::RemoveLeavingNode => {
            let (cluster, id) = (cluster.clone(), victim.node_id());
            spawn_on_node(
                &cluster.machine(origin).clone(),
                move |running| async move {
                    let state = running.state();
                    let is_marked = state
                        .members
                        .iter()
                        .any(|one| one.member.id == id && one.destination_group.is_some());
                    if is_marked
                        && state.leader == Some(state.node_id)
                        && running
                            .try_change_membership(&format!("REMOVEPEER {id}"))
                            .await
                    {
                        cluster.report_violation(format!(
                            "node {number} was removed while it was leaving"
                        ));
                    }
                },
            );
        }
        SplitFault::Checkpoint => spawn_on_node(victim, |running| async move {
            drop(running.checkpoint().await);
        }),
        SplitFault::TransferLeadership => spawn_on_node(victim, |running| async move {
            drop(running.transfer_leadership().await);
        }),
    }
    if !victim.is_up() {
        restart_later(cluster, victim, 1500);
    }
}

/// At most one learner of a cohort may lose its disk, and only before the new group has started.
fn may_wipe(cluster: &Cluster, victim: &Machine) -> bool {
    let is_first = cluster
        .group_voters(victim)
        .iter()
        .all(|one| !one.should_join.get());
    cluster.setup.is_durable() && is_first && cluster.is_split_learner(victim)
}

/// The machine's node and the id of its group, if the node is a member of the group that the splits have put it in.
pub fn settled_node(
    cluster: &Cluster,
    machine: &Machine,
) -> Result<(Rc<SimulatedNode>, u16), String> {
    let splits = &cluster.entry_tracker.splits;
    let (number, group) = (machine.number, splits.new_group_of(machine.number));
    let running = machine
        .running_node()
        .ok_or(format!("node {number} is down"))?;
    let (state, group) = (running.state(), group.unwrap_or(0));
    let is_member = state
        .members
        .iter()
        .any(|one| one.member.id == state.node_id);
    let is_splitting = state
        .members
        .iter()
        .any(|one| one.destination_group.is_some());
    if running.group_id() != group || !is_member || is_splitting || !state.has_quorum {
        return Err(format!("node {number} has not settled in group {group}"));
    }
    Ok((running, group))
}

/// Checks that every split has completed: each node is a member of its group, serves that group's slots, and has no
/// keys of other slots. The groups' slot ranges must cover all slots without overlap.
pub fn check_splits_complete(cluster: &Cluster) -> Result<(), String> {
    let splits = &cluster.entry_tracker.splits;
    let mut served = Vec::new();
    for machine in &cluster.machines {
        let (number, (running, group)) = (machine.number, settled_node(cluster, machine)?);
        let expected = splits.slots_of_group(group, u64::MAX);
        for slots in running.owned_slots_if_stable() {
            let slots = slots
                .and_then(|slots| slots.ranges().next())
                .map(|slots| slots.start..slots.end);
            if slots != expected && !machine.is_witness {
                return Err(format!("node {number} has {slots:?}, not {expected:?}"));
            }
        }
        served.extend(expected);
    }
    served.sort_by_key(|slots| slots.start);
    served.dedup();
    let tile = |end, slots: &std::ops::Range<u16>| (slots.start == end).then_some(slots.end);
    let count = cluster.setup.groups as usize + cluster.setup.split_parent_cohorts.len();
    match served.iter().try_fold(0, tile) == Some(16384) && served.len() == count {
        true => Ok(()),
        false => Err(format!("{count} groups are expected, not {served:?}")),
    }
}
