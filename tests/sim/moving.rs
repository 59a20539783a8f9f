//! Simulations in which an operator moves slots between Raft groups, aborts moves, moves slots back and drains groups,
//! under load, with the random faults of the module `swarm` and with faults aimed at the stages of each move.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use futures::channel::oneshot;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use quorate::base::slot::SlotRange;
use quorate::base::slot_set::SlotSet;
use quorate::node::simulated::{Import, Move, MovePhase};
use quorate::rt::sim::Bug;
use quorate::rt::sim::storage::Device;
use quorate::rt::{self, sim};

use crate::cluster::{Cluster, Cores, Machine};
use crate::nemesis::{sleep_random_ms, spawn_on_node};
use crate::planted_bugs::expect_bug_detected;
use crate::reply::Reply;
use crate::run::{Plan, RunStats};
use crate::seeds::{env_number, run_seeds_in_parallel, seed_count};
use crate::splitting::{SplitDriver, SplitFault, inject_fault, settled_node};
use crate::swarm;

/// The number of seeds in a default test run.
const DEFAULT_SEED_COUNT: u64 = 16;

/// How often the nodes' catalogs are inspected for a new stage. Shorter than most writes to a log.
pub const STAGE_POLL_INTERVAL: Duration = Duration::from_micros(500);

/// Each topology is the number of Raft groups at bootstrap, and the parent cohort of each later split.
const TOPOLOGIES: &[(u64, &[usize])] = &[(2, &[]), (3, &[]), (2, &[]), (1, &[0])];

const MOVE_FAULTS: &[SplitFault] = &[
    SplitFault::Kill,
    SplitFault::Kill,
    SplitFault::Crash,
    SplitFault::Partition,
    SplitFault::Stall(Device::Log),
    SplitFault::Pause,
    SplitFault::Checkpoint,
    SplitFault::TransferLeadership,
    SplitFault::Abort,
];

/// What the operator has achieved in a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MoveCounts {
    pub completed: u64,
    pub aborted: u64,
    pub moved_back: u64,
    pub drained_groups: u64,
    pub started_during_splits: u64,
    pub retired_groups: u64,
}

/// The stages of an attempt at a move, at which the simulation injects faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum MoveStage {
    Copying,
    Importing,
    Paused,
    Ready,
    Decided,
    Owned,
    Verifying,
}

/// The nodes that a fault strikes, relative to the one on which a move has reached a stage.
#[derive(Debug, Clone, Copy)]
pub enum Victims {
    Origin,
    OwnGroup,
    OtherGroups,
    OtherLeaders,
    AllLeaders,
    /// One follower of each group, so that all keep their leaders.
    OneFollowerEach,
}

const RANDOM_VICTIMS: &[Victims] = &[
    Victims::OwnGroup,
    Victims::OtherLeaders,
    Victims::AllLeaders,
    Victims::Origin,
    Victims::Origin,
    Victims::Origin,
];

/// A stage at which faults strike most attempts, and their victims.
#[derive(Debug, Clone, Copy)]
pub struct MoveAmbush(MoveStage, Victims);

/// Starts the operator, the fault injector, and a client whose keys expire during moves.
pub fn start(driver: &Rc<SplitDriver>) {
    driver.spawn(run_operator(driver.clone()));
    if driver.cluster.setup.moves_during_splits {
        driver.spawn(crate::scaling::move_during_splits(driver.clone()));
    }
    driver.spawn(watch_stages(driver.clone()));
    driver.spawn(write_expiring_keys(driver.clone()));
    if let Some(MoveAmbush(MoveStage::Paused, _)) = driver.cluster.setup.move_ambush {
        // So that keys change between the last pass and the next pause.
        for machine in driver.cluster.data_machines() {
            driver.spawn_pipelines(machine.number, u64::MAX, 30);
        }
    }
}

/// Sets keys with short TTLs, and persists some of them. Those must stay, whichever group has a copy with the TTL.
async fn write_expiring_keys(driver: Rc<SplitDriver>) {
    let (cluster, worker, mut persisted) = (&driver.cluster, (driver.new_worker)(1), Vec::new());
    let request = async |line: String| {
        let session = pick(&Vec::from_iter(cluster.data_machines())).connect()?;
        worker.request(&session, &[line]).await.ok()
    };
    while !driver.stop.get() {
        let key = format!("e{}", worker.history.next_unique_id());
        request(format!("SET {key} 1 PX {}", 1 + sim::below(300))).await;
        sleep_random_ms(1, 60).await;
        if sim::below(3) == 0
            && matches!(request(format!("PERSIST {key}")).await, Some(Reply::Int(1)))
        {
            persisted.push(key);
        } else if !persisted.is_empty() && cluster.setup.is_durable() {
            let key = pick(&persisted);
            if matches!(request(format!("EXISTS {key}")).await, Some(Reply::Int(0))) {
                cluster.report_violation(format!("{key} has expired after PERSIST"));
            }
        }
    }
}

pub fn count(cluster: &Cluster, change: impl FnOnce(&mut MoveCounts)) {
    let mut counts = cluster.move_counts.get();
    change(&mut counts);
    cluster.move_counts.set(counts);
}

pub fn pick<T: Clone>(items: &[T]) -> T {
    items[sim::below(items.len() as u64) as usize].clone()
}

/// The slots of each group according to its leader, once all groups have a leader and no move is in progress.
async fn wait_for_stable_owners(cluster: &Cluster) -> BTreeMap<u16, SlotSet> {
    let group_count = cluster.setup.groups as usize + cluster.setup.split_parent_cohorts.len();
    loop {
        sleep_random_ms(5, 40).await;
        let leaders = cluster.data_machines().filter(|one| one.is_leader());
        let mut leaders = Vec::from_iter(leaders.filter_map(|one| one.running_node()));
        leaders.sort_by_key(|running| running.state().term);
        let mut states = BTreeMap::new();
        for running in leaders {
            states.insert(running.group_id(), running.move_state());
        }
        let stable = states.into_iter().filter_map(|(group, state)| match state {
            Some((slots, None, None)) => Some((group, slots)),
            _ => None,
        });
        let owners = BTreeMap::from_iter(stable);
        let split_count = cluster.entry_tracker.splits.completed_splits().len();
        if split_count + 1 == group_count && owners.len() == group_count && is_partition(&owners) {
            return owners;
        }
    }
}

/// Whether every slot has exactly one owner.
fn is_partition(owners: &BTreeMap<u16, SlotSet>) -> bool {
    let all = owners
        .values()
        .fold(SlotSet::empty(), |all, one| all.union(one));
    all.is_all() && owners.values().map(SlotSet::count).sum::<usize>() == all.count()
}

/// Runs `RAFT arguments` on a random data node, and returns whether it replied with success.
pub async fn run_command(cluster: &Cluster, arguments: String) -> bool {
    let machine = pick(&Vec::from_iter(cluster.data_machines()));
    let (sender, outcome) = oneshot::channel();
    let sent = arguments.clone();
    spawn_on_node(machine, |running| async move {
        drop(sender.send(running.run_move_command(&sent).await));
    });
    let outcome = outcome.await;
    tracing::info!("RAFT {arguments} on node {}: {outcome:?}", machine.number);
    outcome == Ok(Ok(()))
}

pub fn move_arguments(slots: SlotRange, target: u16, may_evict: bool) -> String {
    let option = if may_evict { " EVICT" } else { "" };
    format!("MOVE {} {} TO {target}{option}", slots.start, slots.end - 1)
}

/// Repeats a move until `target` owns `slots`. If `aborts_first`, tries to abort the first move that starts.
async fn move_slots(cluster: &Cluster, slots: SlotRange, target: u16, mut aborts_first: bool) {
    let is_full = cluster.setup.is_memory_full;
    let arguments = move_arguments(slots, target, is_full);
    let is_owner =
        async || SlotSet::from(slots).is_subset(&wait_for_stable_owners(cluster).await[&target]);
    if is_owner().await {
        return;
    }
    loop {
        if !run_command(cluster, arguments.clone()).await {
            sleep_random_ms(50, 300).await;
            // A full target may have too little to evict.
            if is_full && sim::below(4) == 0 {
                // The run ends only after a move, so do as the error advises, and move fewer slots.
                if cluster.move_counts.get().completed == 0 && slots.count() > 1 {
                    let end = slots.start.midpoint(slots.end);
                    let half = SlotRange { end, ..slots };
                    Box::pin(move_slots(cluster, half, target, aborts_first)).await;
                }
                return;
            }
        } else if std::mem::take(&mut aborts_first) {
            sleep_random_ms(0, pick(&[1, 10, 50])).await;
            abort_moves(cluster).await;
        }
        if is_owner().await {
            return count(cluster, |counts| counts.completed += 1);
        }
    }
}

async fn abort_moves(cluster: &Cluster) {
    if run_command(cluster, "MOVE ABORT".into()).await {
        count(cluster, |counts| counts.aborted += 1);
    }
}

/// Moves slots until the workload stops, and completes at least one move.
async fn run_operator(driver: Rc<SplitDriver>) {
    let cluster = &driver.cluster;
    while !driver.stop.get() || cluster.move_counts.get().completed == 0 {
        let owners = wait_for_stable_owners(cluster).await;
        let sources = Vec::from_iter(owners.iter().filter(|(_, slots)| !slots.is_empty()));
        let (&source, owned) = pick(&sources);
        let targets = Vec::from_iter(owners.keys().copied().filter(|group| *group != source));
        let kind = sim::below(5);
        if kind == 0 {
            for slots in owned.ranges() {
                move_slots(cluster, slots, pick(&targets), false).await;
            }
            count(cluster, |counts| counts.drained_groups += 1);
            continue;
        }
        // Large ranges, because the workload has few keys. Some span several owners.
        let within = match kind {
            1 => SlotRange::ALL,
            _ => pick(&Vec::from_iter(owned.ranges())),
        };
        let margin = || sim::below(u64::from(within.end - within.start) / 3 + 1) as u16;
        let slots = SlotRange {
            start: within.start + margin(),
            end: within.end - margin(),
        };
        move_slots(cluster, slots, pick(&targets), sim::below(3) == 0).await;
        if kind == 2 {
            move_slots(cluster, slots, source, false).await;
            count(cluster, |counts| counts.moved_back += 1);
        }
        sleep_random_ms(0, 400).await;
    }
}

/// The attempts that a node's catalog shows, with their stages. `last_import` is the import that it showed before.
fn stages_of(
    (slots, outgoing, import): &(SlotSet, Option<Move>, Option<Import>),
    last_import: Option<Import>,
) -> impl Iterator<Item = (u64, MoveStage)> {
    let as_source = outgoing.as_ref().and_then(|one| match one.phase {
        MovePhase::Copying => Some((one.attempt, MoveStage::Copying)),
        MovePhase::Paused => Some((one.attempt, MoveStage::Paused)),
        MovePhase::Decided => Some((one.attempt, MoveStage::Decided)),
        MovePhase::Verifying => Some((one.attempt, MoveStage::Verifying)),
        MovePhase::Diverged | MovePhase::Done | MovePhase::Aborted => None,
    });
    let as_target = import.as_ref().map(|one| match one.is_ready {
        true => (one.attempt, MoveStage::Ready),
        false => (one.attempt, MoveStage::Importing),
    });
    let owned = last_import.filter(|one| one.slots.is_subset(slots));
    let owned = owned.map(|one| (one.attempt, MoveStage::Owned));
    [as_source, as_target, owned].into_iter().flatten()
}

/// Adds load, and sometimes a fault, whenever an attempt reaches a stage on the first node.
async fn watch_stages(driver: Rc<SplitDriver>) {
    let (mut seen, mut imports) = (BTreeSet::new(), BTreeMap::new());
    while !driver.stop.get() {
        rt::sleep(STAGE_POLL_INTERVAL).await;
        for machine in driver.cluster.data_machines() {
            let Some(state) = machine
                .running_node()
                .and_then(|running| running.move_state())
            else {
                continue;
            };
            if let Some(outgoing) = state
                .1
                .as_ref()
                .filter(|one| one.phase == MovePhase::Diverged)
            {
                let reason = format!("the digests of a move differ: {outgoing}");
                driver.cluster.report_violation(reason);
            }
            let last_import = imports.insert(machine.number, state.2.clone()).flatten();
            for (_, stage) in stages_of(&state, last_import).filter(|one| seen.insert(*one)) {
                if let Err(reason) = check_ended_moves(machine) {
                    driver.cluster.report_violation(reason);
                }
                if matches!(stage, MoveStage::Importing | MoveStage::Paused) {
                    let home = driver.cluster.random_machine().number;
                    driver.spawn_pipelines(home, 6, 4);
                }
                let victims = match driver.cluster.setup.move_ambush {
                    Some(MoveAmbush(at, victims)) => {
                        (at == stage && sim::below(4) > 0).then_some(victims)
                    }
                    None => (!driver.faults.is_empty() && sim::below(8) == 0)
                        .then(|| pick(RANDOM_VICTIMS)),
                };
                if let Some(victims) = victims {
                    inject_stage_fault(&driver, stage, machine, victims);
                }
            }
        }
    }
}

/// Checks that no move has ended in a way that only a forced recovery may cause.
fn check_ended_moves(machine: &Machine) -> Result<(), String> {
    let moves = machine.running_node().map(|running| running.ended_moves());
    let needs_recovery = |one: &&Move| {
        one.phase == MovePhase::Aborted
            && ["has lost the copy", "has overtaken it"]
                .iter()
                .any(|text| one.reason.ends_with(text))
    };
    match moves.iter().flatten().find(needs_recovery) {
        Some(one) => Err(format!(
            "the groups of a move disagree on its decision: {one}"
        )),
        None => Ok(()),
    }
}

/// `origin` is the machine on which a move or a transaction reached `stage`, normally a leader.
pub fn inject_stage_fault(
    driver: &SplitDriver,
    stage: impl std::fmt::Debug,
    origin: &Machine,
    victims: Victims,
) {
    let (cluster, fault) = (driver.cluster.clone(), pick(&driver.faults));
    if fault == SplitFault::Abort {
        return driver.spawn(async move { abort_moves(&cluster).await });
    }
    let is_in_group = |machine: &Machine| machine.group_id.get() == origin.group_id.get();
    let mut struck_groups = BTreeSet::new();
    let is_victim = |machine: &&Rc<Machine>| match victims {
        Victims::Origin => machine.number == origin.number,
        Victims::OwnGroup => is_in_group(machine),
        Victims::OtherGroups => !is_in_group(machine),
        Victims::OtherLeaders => !is_in_group(machine) && machine.is_leader(),
        Victims::AllLeaders => machine.is_leader(),
        Victims::OneFollowerEach => {
            !machine.is_leader() && struck_groups.insert(machine.group_id.get())
        }
    };
    let victims = Vec::from_iter(cluster.machines.iter().filter(is_victim));
    let numbers = Vec::from_iter(victims.iter().map(|one| one.number));
    tracing::info!(
        "stage fault: {fault:?} of {numbers:?}, {stage:?} on {}",
        origin.number
    );
    for victim in victims {
        inject_fault(&cluster, fault, victim, origin.number);
    }
}

/// Checks that every move has ended: the nodes of a group agree on its slots and have no keys of other slots, and every
/// slot has exactly one owner.
pub fn check_moves_complete(cluster: &Cluster) -> Result<(), String> {
    let mut owners = BTreeMap::new();
    for machine in &cluster.machines {
        let (number, (running, group)) = (machine.number, settled_node(cluster, machine)?);
        check_ended_moves(machine)
            .inspect_err(|reason| cluster.report_violation(reason.clone()))?;
        for slots in running
            .owned_slots_if_stable()
            .into_iter()
            .filter(|_| !machine.is_witness)
        {
            let slots = slots.ok_or_else(|| {
                format!("node {number} is not stable: {:?}", running.move_state())
            })?;
            let expected = owners.entry(group).or_insert_with(|| slots.clone());
            if slots != *expected {
                return Err(format!("node {number} has {slots}, not {expected}"));
            }
        }
    }
    match is_partition(&owners) {
        true => Ok(()),
        false => Err(format!("a slot has no owner or several: {owners:?}")),
    }
}

/// Derives a plan from `seed`.
pub fn plan(seed: u64) -> Plan {
    let (mut plan, mut rng) = (swarm::plan(seed), StdRng::seed_from_u64(!seed));
    let setup = &mut plan.setup;
    (setup.groups, setup.split_parent_cohorts) = TOPOLOGIES[seed as usize % TOPOLOGIES.len()];
    setup.nodes = 3 * (setup.groups + setup.split_parent_cohorts.len() as u64);
    setup.has_witness &= setup.groups == 1;
    // The module `scaling` has the plans with full memory.
    (setup.has_slot_moves, setup.is_memory_full) = (true, false);
    let fault = |_| MOVE_FAULTS[rng.random_range(0..MOVE_FAULTS.len())];
    plan.split_faults = (0..1 + seed % 3).map(fault).collect();
    // Some seeds have only the aimed faults, so that more moves complete under load.
    plan.nemesis_count = rng.random_range(0..=1);
    plan.duration = Duration::from_secs(8 + 2 * setup.split_parent_cohorts.len() as u64);
    plan
}

pub fn check_some_move_completed(outcome: RunStats) -> Result<RunStats, String> {
    match outcome.moves.completed {
        0 => Err(format!("no move completed: {outcome:?}")),
        _ => Ok(outcome),
    }
}

#[test]
fn move_seeds_pass() {
    let seeds = seed_count(DEFAULT_SEED_COUNT);
    let (_, requests) = run_seeds_in_parallel(0..seeds, u64::MAX, plan, check_some_move_completed);
    assert!(
        requests.acknowledged > 300 * seeds,
        "too little load: {requests:?}"
    );
}

#[test]
#[ignore = "runs for QUORATE_SIM_STEPS steps from QUORATE_SIM_SEED"]
fn move_seeds_pass_in_a_long_run() {
    let first = env_number("QUORATE_SIM_SEED", 1_000_000);
    let steps_max = env_number("QUORATE_SIM_STEPS", 20_000_000);
    run_seeds_in_parallel(first..u64::MAX, steps_max, plan, check_some_move_completed);
}

/// Two groups of three that exchange slots, without faults.
pub fn two_groups(seed: u64) -> Plan {
    let mut plan = Plan::three_nodes(seed, &[]);
    (
        plan.setup.nodes,
        plan.setup.groups,
        plan.setup.has_slot_moves,
    ) = (6, 2, true);
    (plan.nemesis_count, plan.duration) = (0, Duration::from_secs(4));
    plan
}

#[test]
fn no_request_has_an_unknown_outcome_during_fault_free_moves() {
    let (first_seed, mut totals) = (env_number("QUORATE_SIM_SEED", 0), [0; 4]);
    // The operator draws its moves, so one run may lack a kind.
    for seed in first_seed..first_seed + 5 {
        let plan = Plan {
            duration: Duration::from_secs(10),
            ..two_groups(seed)
        };
        let outcome = plan.run().unwrap_or_else(|reason| panic!("{reason}"));
        assert_eq!(outcome.requests.uncertain, 0, "seed {seed}: {outcome:?}");
        let moves = outcome.moves;
        let counts = [
            moves.completed,
            moves.aborted,
            moves.moved_back,
            moves.drained_groups,
        ];
        totals = std::array::from_fn(|kind| totals[kind] + counts[kind]);
        if !totals.contains(&0) {
            return;
        }
    }
    panic!("a kind of move has not occurred: {totals:?}");
}

fn expect_move_bug_detected(bug: Bug, ambush: Option<(SplitFault, MoveAmbush)>, symptoms: &[&str]) {
    let broken = |seed| {
        let mut plan = two_groups(seed);
        (plan.bug, plan.setup.move_ambush) = (Some(bug), ambush.map(|one| one.1));
        plan.split_faults.extend(ambush.map(|one| one.0));
        plan
    };
    expect_bug_detected(
        &format!("{bug:?}"),
        broken,
        |reason| symptoms.iter().any(|symptom| reason.contains(symptom)),
        |plan| Plan { bug: None, ..plan },
    );
}

#[test]
fn checkers_detect_a_target_that_owns_slots_before_the_decision() {
    let ambush = (
        SplitFault::Crash,
        MoveAmbush(MoveStage::Owned, Victims::OtherGroups),
    );
    let symptoms = ["after it has moved", "disagree on its decision"];
    expect_move_bug_detected(Bug::OwnSlotsBeforeDecision, Some(ambush), &symptoms);
}

#[test]
fn checkers_detect_a_decision_that_rests_on_an_earlier_pause() {
    // Few stalls outlast a pause, so these runs are longer.
    let broken = |seed| {
        let mut plan = two_groups(seed);
        (plan.bug, plan.duration) = (Some(Bug::DecideOnEarlierPause), Duration::from_secs(15));
        plan.setup.move_ambush = Some(MoveAmbush(MoveStage::Paused, Victims::OtherGroups));
        plan.setup.cores = Cores::One;
        plan.split_faults.push(SplitFault::Stall(Device::Log));
        plan
    };
    let symptoms = ["digests of a move differ", "not linearizable"];
    let is_symptom = |reason: &str| symptoms.iter().any(|symptom| reason.contains(symptom));
    expect_bug_detected("DecideOnEarlierPause", broken, is_symptom, |plan| Plan {
        bug: None,
        ..plan
    });
}

#[test]
fn checkers_detect_a_target_that_gives_up_when_it_is_ready() {
    let ambush = (
        SplitFault::Stall(Device::Log),
        MoveAmbush(MoveStage::Ready, Victims::OtherGroups),
    );
    expect_move_bug_detected(
        Bug::CancelReadyImport,
        Some(ambush),
        &["disagree on its decision"],
    );
}

#[test]
fn checkers_detect_a_target_that_does_not_sync_its_import() {
    let ambush = (
        SplitFault::Crash,
        MoveAmbush(MoveStage::Decided, Victims::OtherGroups),
    );
    expect_move_bug_detected(
        Bug::ImportWithoutFsync,
        Some(ambush),
        &["acknowledged an unsynced entry"],
    );
}

#[test]
fn checkers_detect_a_target_that_expires_imported_keys() {
    expect_move_bug_detected(
        Bug::ExpireImportedKeys,
        None,
        &["ownership", "digests of a move differ"],
    );
}
