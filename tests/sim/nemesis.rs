//! The nemesis (Jepsen's term for a fault injector): it injects random network, process, disk and membership faults
//! into the simulated cluster.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures::channel::oneshot;

use quorate::rt::sim::net::{self, NetLink};
use quorate::rt::sim::storage::{Device, Health};
use quorate::rt::{self, sim};

use crate::cluster::{Cluster, Machine};
use crate::workload::Worker;
use crate::{bad_disk, broken_links, outages, scenarios};

/// A kind of fault. `QUORATE_SIM_FAULTS` selects faults by the names of these variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// A temporary network partition: one machine is cut off in one or both directions, two machines cannot reach each
    /// other, or the cluster is divided into two halves.
    Partition,
    /// A link becomes slow or lossy.
    SlowLink,
    /// The TCP connections between two machines are reset, at one or both ends.
    ConnectionReset,
    /// `kill -9` of one node, the leaders, or all nodes.
    Kill,
    /// A graceful shutdown, which transfers leadership first.
    Stop,
    /// A power failure of a minority or, with durability `high`, of all machines.
    Crash,
    /// A disk becomes slow, or fails all writes until its node is restarted.
    Disk,
    /// A wall clock jumps.
    Clock,
    /// A node writes a checkpoint, which lets it purge its log.
    Checkpoint,
    /// A leadership transfer.
    Transfer,
    /// A voter is demoted and promoted again.
    DemoteAndPromote,
    /// A machine loses its disk and rejoins.
    Wipe,
    /// A node loses power just after it has voted, while the candidates are partitioned from each other.
    ForgottenVote,
    /// A follower loses acknowledged entries in a power failure, and restarts repeatedly before it has caught up.
    LostLogTail,
    /// With durability `high`, two or all three machines lose power, and one of them stays down. The other two must
    /// elect a leader.
    PowerLoss,
    /// A deposed leader gets a delayed response from before the election, while it is serving reads.
    LateResponse,
    /// A majority of the nodes is lost, and a forced recovery rebuilds the cluster from the most up-to-date node.
    LostMajority,
    /// A follower receives nothing until the leader has purged its log, but can still forward writes.
    MissedEntries,
    /// One disk stays full or stalled, and the cluster must keep serving.
    BadDisk,
    /// One store (log, votes or checkpoints) completes no write for a while.
    Stall(Device),
    /// One store has no space for a while.
    Full(Device),
    /// Processes are suspended for a while.
    Pause,
    /// Some network links drop all traffic in one direction for a while.
    OneWayCut,
    /// Some links lose large packets or connections in one direction, or become slow, for a while.
    BrokenLinks,
    /// Processes run out of file descriptors for a while.
    OutOfDescriptors,
}

/// Faults that continue in the background. The most important are listed twice, so that they are drawn more often.
pub const BACKGROUND_FAULTS: &[Fault] = &[
    Fault::Stall(Device::Log),
    Fault::Stall(Device::Log),
    Fault::Stall(Device::Votes),
    Fault::Stall(Device::Checkpoints),
    Fault::Full(Device::Log),
    Fault::Full(Device::Votes),
    Fault::Full(Device::Checkpoints),
    Fault::Pause,
    Fault::Pause,
    Fault::OneWayCut,
    Fault::OneWayCut,
    Fault::OutOfDescriptors,
    Fault::BrokenLinks,
    Fault::BrokenLinks,
];

/// The faults from which the default seeds draw.
pub const BASIC_FAULTS: &[Fault] = &[
    Fault::Partition,
    Fault::SlowLink,
    Fault::ConnectionReset,
    Fault::Kill,
    Fault::Crash,
    Fault::Disk,
    Fault::Clock,
    Fault::Checkpoint,
    Fault::Transfer,
    Fault::DemoteAndPromote,
    Fault::Wipe,
    Fault::Stop,
];

/// Scripted multi-step faults for three nodes, which have their own tests.
pub const SCRIPTED_SCENARIOS: &[Fault] = &[
    Fault::ForgottenVote,
    Fault::LostLogTail,
    Fault::PowerLoss,
    Fault::LateResponse,
    Fault::LostMajority,
    Fault::MissedEntries,
    Fault::BadDisk,
];

/// Injects random `faults` until `stop` is set, and finishes the fault in progress. Returns the number of scripted
/// scenarios that ran to completion. `reader` creates the client that a scenario uses on a given machine.
pub async fn inject_faults(
    cluster: &Rc<Cluster>,
    faults: &[Fault],
    stop: &Cell<bool>,
    reader: impl Fn(u64) -> Worker,
) -> u64 {
    let mut completed = 0;
    let mut count = |scenario: Option<()>| completed += u64::from(scenario.is_some());
    while !stop.get() {
        sleep_random_ms(20, 600).await;
        let fault = faults[sim::below(faults.len() as u64) as usize];
        if stop.get() {
            break;
        }
        match fault {
            Fault::Partition => partition(cluster).await,
            Fault::SlowLink => degrade_link(cluster),
            Fault::ConnectionReset => reset_random_connections(cluster),
            Fault::Kill => kill(cluster),
            Fault::Stop => stop_node_gracefully(cluster),
            Fault::Crash => crash(cluster),
            Fault::Disk => degrade_disk(cluster),
            Fault::Clock => skew_clock(cluster),
            Fault::Checkpoint => trigger_checkpoint(cluster),
            Fault::Transfer => transfer_leadership(cluster),
            Fault::DemoteAndPromote => demote_and_promote(cluster).await,
            Fault::Wipe => wipe(cluster),
            Fault::Stall(device) => outages::degrade_device(cluster, device, Health::Stalled),
            Fault::Full(device) => outages::degrade_device(cluster, device, Health::Full),
            Fault::Pause => outages::suspend(cluster),
            Fault::OneWayCut => outages::cut_one_way(cluster),
            Fault::BrokenLinks => broken_links::break_links(cluster),
            Fault::OutOfDescriptors => outages::exhaust_file_descriptors(cluster),
            Fault::BadDisk => count(bad_disk::scenario(cluster, &reader).await),
            Fault::LostLogTail => count(scenarios::lost_log_tail(cluster).await),
            Fault::ForgottenVote => count(scenarios::forgotten_vote(cluster).await),
            Fault::PowerLoss => count(scenarios::power_loss(cluster).await),
            Fault::LateResponse => count(scenarios::late_response(cluster, &reader).await),
            Fault::MissedEntries => count(scenarios::missed_entries(cluster, &reader).await),
            Fault::LostMajority => count(scenarios::lost_majority(cluster).await),
        }
    }
    completed
}

pub async fn sleep_random_ms(ms_min: u64, ms_max: u64) {
    let ms = ms_min + sim::below(ms_max - ms_min);
    rt::sleep(Duration::from_millis(ms)).await;
}

pub fn update_link(from: u64, to: u64, change: impl Fn(&mut NetLink)) {
    let mut link = net::net_link(from, to);
    change(&mut link);
    net::set_net_link(from, to, link);
}

pub fn cut_link(from: u64, to: u64) {
    update_link(from, to, |link| link.is_partitioned = true);
}

pub fn heal_link(from: u64, to: u64) {
    update_link(from, to, |link| link.is_partitioned = false);
}

pub fn cut_between(first: u64, second: u64) {
    cut_link(first, second);
    cut_link(second, first);
}

pub fn heal_between(first: u64, second: u64) {
    heal_link(first, second);
    heal_link(second, first);
}

pub fn isolate(cluster: &Cluster, machine: u64) {
    for other in 1..=cluster.setup.nodes {
        cut_between(machine, other);
    }
}

/// Resets every network link to its default, which ends partitions, extra delay and packet loss.
pub fn reset_all_links(cluster: &Cluster) {
    for from in 1..=cluster.setup.nodes {
        for to in 1..=cluster.setup.nodes {
            net::set_net_link(from, to, NetLink::default());
        }
    }
}

/// Ends all network partitions, but keeps the links' delay and packet loss.
pub fn heal_partitions(cluster: &Cluster) {
    for from in 1..=cluster.setup.nodes {
        for to in 1..=cluster.setup.nodes {
            heal_link(from, to);
        }
    }
}

async fn partition(cluster: &Cluster) {
    let nodes = cluster.setup.nodes;
    let victim = cluster.random_machine().number;
    match sim::below(5) {
        // One machine cannot receive, cannot send, or both.
        0 => (1..=nodes)
            .filter(|other| *other != victim)
            .for_each(|other| cut_link(other, victim)),
        1 => (1..=nodes)
            .filter(|other| *other != victim)
            .for_each(|other| cut_link(victim, other)),
        2 => isolate(cluster, victim),
        // Two machines reach all others, but not each other.
        3 => {
            cut_between(victim, 1 + victim % nodes);
        }
        _ => {
            for from in 1..=nodes {
                for to in 1..=nodes {
                    let sides = ((from * 7 + victim) % 2, (to * 7 + victim) % 2);
                    if sides.0 != sides.1 {
                        cut_link(from, to);
                    }
                }
            }
        }
    }
    sleep_random_ms(50, 2500).await;
    heal_partitions(cluster);
}

fn degrade_link(cluster: &Cluster) {
    let nodes = cluster.setup.nodes;
    let (from, to) = (1 + sim::below(nodes), 1 + sim::below(nodes));
    let severity = sim::below(3);
    update_link(from, to, |link| {
        link.delay_us_max = [400, 5000, 80_000][severity as usize];
        link.loss_permille = [0, 10, 100][severity as usize];
    });
}

fn reset_random_connections(cluster: &Cluster) {
    let (first, second) = (
        cluster.random_machine().number,
        cluster.random_machine().number,
    );
    match sim::below(2) {
        0 => net::reset_connections_between(first, second),
        _ => net::reset_connections_at(first, second),
    }
}

/// After a random delay of up to `ms_max`, restores the machine's power and disk, and starts its node if it is still
/// down.
pub fn restart_later(cluster: &Rc<Cluster>, machine: &Rc<Machine>, ms_max: u64) {
    let (cluster, machine) = (cluster.clone(), machine.clone());
    rt::spawn(async move {
        sleep_random_ms(20, ms_max).await;
        cluster.power_up(&machine);
        machine.disk.is_broken.set(false);
        if !machine.is_up() {
            cluster.start(&machine);
        }
    });
}

fn kill(cluster: &Rc<Cluster>) {
    let machines: Vec<Rc<Machine>> = match sim::below(6) {
        0 => cluster.machines.clone(),
        1 | 2 => cluster
            .machines
            .iter()
            .filter(|one| one.is_leader())
            .cloned()
            .collect(),
        _ => vec![cluster.random_machine().clone()],
    };
    for machine in machines.iter().filter(|one| one.is_up()) {
        cluster.kill(machine);
        restart_later(cluster, machine, 2500);
    }
}

/// Shuts a node down gracefully, usually the leader.
fn stop_node_gracefully(cluster: &Rc<Cluster>) {
    let group = cluster.random_group_voters();
    let leader = group.iter().find(|one| one.is_leader());
    let machine = match leader {
        Some(leader) if sim::below(4) > 0 => leader,
        _ => cluster.random_machine(),
    };
    let (shared, stopped) = (cluster.clone(), machine.clone());
    let start = machine.start_count.get();
    let (left, has_left) = oneshot::channel();
    spawn_on_node(machine, move |running| async move {
        running.prepare_shutdown().await;
        let _ = left.send(());
    });
    rt::spawn(async move {
        if has_left.await.is_ok() && stopped.is_up() && stopped.start_count.get() == start {
            shared.kill(&stopped);
            restart_later(&shared, &stopped, 500);
        }
    });
}

/// Whether `victim` may safely lose its unsynced writes, because none of them was acknowledged or the other voters have
/// them.
pub fn may_safely_lose_power(cluster: &Cluster, victim: &Machine) -> bool {
    cluster.setup.is_durable()
        || cluster.is_split_learner(victim)
        || cluster
            .group_voters(victim)
            .iter()
            .filter(|one| one.number != victim.number)
            .all(|one| one.is_healthy_voter())
}

fn crash(cluster: &Rc<Cluster>) {
    let all = sim::below(4) == 0 && cluster.setup.is_durable();
    let machines = match all {
        true => cluster.machines.clone(),
        false => vec![cluster.random_machine().clone()],
    };
    for machine in machines.iter().filter(|one| one.is_up()) {
        if may_safely_lose_power(cluster, machine) {
            cluster.crash(machine);
            restart_later(cluster, machine, 3000);
        }
    }
}

fn degrade_disk(cluster: &Rc<Cluster>) {
    let machine = cluster.random_machine();
    match sim::below(5) {
        0 => {
            machine.disk.is_broken.set(true);
            let (cluster, machine) = (cluster.clone(), machine.clone());
            rt::spawn(async move {
                sleep_random_ms(100, 1500).await;
                cluster.kill(&machine);
                restart_later(&cluster, &machine, 500);
            });
        }
        1 => machine.disk.sync_us_max.set(400_000),
        2 => machine.disk.sync_us_max.set(30_000),
        _ => machine.disk.sync_us_max.set(2000),
    }
}

fn skew_clock(cluster: &Cluster) {
    let offset_ms = [0, 5000, -5000, 3_600_000, -3_600_000, 40, -40][sim::below(7) as usize];
    sim::set_clock_offset(cluster.random_machine().number, offset_ms);
}

/// Spawns `task` in the node's process, if it is up. The task may never finish.
pub fn spawn_on_node<F>(
    machine: &Rc<Machine>,
    task: impl FnOnce(Rc<quorate::node::simulated::SimulatedNode>) -> F,
) where
    F: Future<Output = ()> + 'static,
{
    if let (Some(process), Some(running)) = (machine.process(), machine.running_node()) {
        sim::spawn_in(process, task(running));
    }
}

fn trigger_checkpoint(cluster: &Cluster) {
    spawn_on_node(cluster.random_machine(), |running| async move {
        // May fail if a checkpoint is in progress or the node stops.
        let _ = running.checkpoint().await;
    });
}

pub fn transfer_leadership(cluster: &Cluster) {
    for machine in cluster.machines.iter().filter(|one| one.is_leader()) {
        spawn_on_node(machine, |running| async move {
            let _ = running.transfer_leadership().await;
        });
    }
}

async fn demote_and_promote(cluster: &Rc<Cluster>) {
    // A demotion may leave only two voters, which tolerate no further failure, so membership changes must not overlap.
    let group = cluster.random_group_voters();
    if !are_healthy_voters(&group) || cluster.pending_membership_changes.get() > 0 {
        return;
    }
    cluster
        .pending_membership_changes
        .set(cluster.pending_membership_changes.get() + 1);
    cluster.has_changed_voters.set(true);
    let shared = cluster.clone();
    let any = || &group[sim::below(group.len() as u64) as usize];
    let id = any().node_id();
    let target = any().clone();
    spawn_on_node(&target, move |running| async move {
        let _ = running.change_membership(&format!("DEMOTE {id}")).await;
        sleep_random_ms(100, 2000).await;
        let promoted = running.change_membership(&format!("PROMOTE {id}")).await;
        // If the promotion failed, its outcome is unknown, so the membership change stays counted as pending.
        if promoted.is_ok() {
            shared
                .pending_membership_changes
                .set(shared.pending_membership_changes.get() - 1);
        }
    });
}

fn wipe(cluster: &Rc<Cluster>) {
    let victim = cluster.random_machine().clone();
    let group = cluster.group_voters(&victim);
    if !victim.is_up()
        || !are_healthy_voters(&group)
        || cluster.pending_membership_changes.get() > 0
    {
        return;
    }
    // A witness stores no keys, so in a cluster with one, another data node must have synced every entry that is on
    // this disk.
    let mut others = group
        .iter()
        .filter(|one| !one.is_witness && one.number != victim.number);
    if cluster.setup.has_witness
        && !others.any(|other| other.last_synced_position() >= victim.last_position())
    {
        return;
    }
    cluster.wipe(&victim);
    restart_later(cluster, &victim, 2000);
}

/// Whether every node runs and is a voter according to a leader that has a quorum.
pub fn all_nodes_are_voters(cluster: &Cluster) -> bool {
    are_healthy_voters(&cluster.machines)
}

fn are_healthy_voters(machines: &[Rc<Machine>]) -> bool {
    let leader = machines.iter().find(|one| one.is_leader());
    let Some(running) = leader.and_then(|leader| leader.running_node()) else {
        return false;
    };
    let state = running.state();
    let is_voter = |machine: &Rc<Machine>| {
        let id = machine.node_id();
        machine.is_healthy_voter() && state.voters.iter().any(|voter| voter.id == id)
    };
    let is_stable = state.has_quorum && !state.is_joint;
    is_stable && machines.iter().all(is_voter) && state.voters.len() == machines.len()
}
