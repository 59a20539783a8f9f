//! Tests that run the simulation with one fault at a time: the default range of seeds, fixed seeds for the scripted
//! scenarios, and long runs.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate::rt::sim::storage::Device;

use crate::nemesis::{BACKGROUND_FAULTS, BASIC_FAULTS, Fault, SCRIPTED_SCENARIOS};
use crate::record::RequestCounts;
use crate::run::{Plan, RunStats};
use crate::{disasters, moving, splits, swarm};

/// The number of seeds in a default test run.
const DEFAULT_SEED_COUNT: u64 = 200;

/// The number of seeds with lease reads.
const LEASE_SEED_COUNT: u64 = 30;

/// The number of seeds with a witness or with zones.
const WITNESS_SEED_COUNT: u64 = 40;

/// The number of seeds with a single node.
const SINGLE_NODE_SEED_COUNT: u64 = 100;

/// The minimum percentage of acknowledged requests over all seeds together. The default seeds reach about 98 %.
const OVERALL_ACKNOWLEDGED_PERCENT_MIN: u64 = 95;

/// The same without the requests that are lost with their node. The default seeds reach 99.8 %.
const OVERALL_SURVIVING_PERCENT_MIN: u64 = 99;

/// The minimum percentage of all requests over the seeds with a single node.
const SINGLE_NODE_ACKNOWLEDGED_PERCENT_MIN: u64 = 75;

/// The minimum percentage and number of acknowledged requests for each seed. The number matters because clients of an
/// unavailable cluster mostly wait rather than fail.
///
/// This percentage leaves out the requests that are lost with their node. How many those are depends on how often the
/// seed kills nodes, and can reach a third.
const PER_SEED_ACKNOWLEDGED_PERCENT_MIN: u64 = 75;
pub const PER_SEED_ACKNOWLEDGED_REQUESTS_MIN: u64 = 50;

fn describe_plan(plan: &Plan) -> String {
    let (seed, setup) = (plan.seed, &plan.setup);
    format!(
        "seed {seed}: {setup:?}, {:?}, {:?}, {:?}",
        plan.faults, plan.split_faults, plan.disaster
    )
}

fn plan(seed: u64) -> Plan {
    with_env_overrides(Plan::from_seed(seed))
}

/// Applies overrides from the environment: `QUORATE_SIM_FAULTS=Crash,Kill`, `QUORATE_SIM_DURABILITY=low`,
/// `QUORATE_SIM_LEASE=1`. Scripted scenarios force three nodes.
pub fn with_env_overrides(mut plan: Plan) -> Plan {
    if let Ok(names) = std::env::var("QUORATE_SIM_FAULTS") {
        let fault = |name: &str| {
            let mut all = BASIC_FAULTS
                .iter()
                .chain(BACKGROUND_FAULTS)
                .chain(SCRIPTED_SCENARIOS);
            let found = all.find(|fault| name == format!("{fault:?}"));
            *found.unwrap_or_else(|| panic!("no fault is named `{name}`"))
        };
        plan.faults = names.split(',').map(fault).collect();
        if plan
            .faults
            .iter()
            .any(|fault| SCRIPTED_SCENARIOS.contains(fault))
        {
            plan.setup.nodes = 3;
        }
    }
    if let Ok(level) = std::env::var("QUORATE_SIM_DURABILITY") {
        let levels = ["low", "medium", "high", "all"];
        let found = levels.into_iter().find(|one| *one == level);
        plan.setup.durability = found.expect("a level");
    }
    plan.setup.uses_lease_reads |= env_number("QUORATE_SIM_LEASE", 0) > 0;
    plan
}

/// Runs seeds on all CPUs; each must pass. Also checks overall availability, unless there are too few seeds or the
/// environment selects the faults.
fn run_seeds_and_check_availability(
    seeds: std::ops::Range<u64>,
    steps_max: u64,
    plan: impl Fn(u64) -> Plan + Sync,
) {
    let (passed, requests) = run_seeds_in_parallel(seeds, steps_max, plan, check_availability);
    let is_significant =
        passed >= LEASE_SEED_COUNT && std::env::var_os("QUORATE_SIM_FAULTS").is_none();
    let is_available = requests.has_acknowledged_percent(OVERALL_ACKNOWLEDGED_PERCENT_MIN)
        && (requests.without_lost()).has_acknowledged_percent(OVERALL_SURVIVING_PERCENT_MIN);
    assert!(
        is_available || !is_significant,
        "too few acknowledged: {requests:?}"
    );
    assert!(
        requests.evicted > 0 || !is_significant,
        "nothing was evicted: {requests:?}"
    );
}

/// Runs `seeds` on all CPUs, and starts no more once they have used `steps_max` task polls in total. Each must pass and
/// satisfy `judge`. Returns the number of seeds that ran, and their total request counts.
pub fn run_seeds_in_parallel(
    seeds: std::ops::Range<u64>,
    steps_max: u64,
    plan: impl Fn(u64) -> Plan + Sync,
    judge: fn(RunStats) -> Result<RunStats, String>,
) -> (u64, RequestCounts) {
    let (next, steps) = (AtomicU64::new(seeds.start), AtomicU64::new(0));
    let requests = Mutex::new(RequestCounts::default());
    let (passed, failures) = (AtomicU64::new(0), AtomicU64::new(0));
    let threads = std::thread::available_parallelism().map_or(2, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end || steps.load(Ordering::Relaxed) >= steps_max {
                        return;
                    }
                    let plan = plan(seed);
                    match plan.run().and_then(judge) {
                        Ok(outcome) => {
                            steps.fetch_add(outcome.steps, Ordering::Relaxed);
                            requests.lock().unwrap().add(outcome.requests);
                            passed.fetch_add(1, Ordering::Relaxed);
                            if std::env::var_os("QUORATE_SIM_SHOW").is_some() {
                                eprintln!("{}: {outcome:?}", describe_plan(&plan));
                            }
                        }
                        Err(reason) => {
                            eprintln!("{}: {reason}", describe_plan(&plan));
                            failures.fetch_add(1, Ordering::Relaxed);
                        }
                    }
                }
            });
        }
    });
    let (requests, failures) = (requests.into_inner().unwrap(), failures.into_inner());
    let (passed, steps) = (passed.into_inner(), steps.into_inner());
    eprintln!("{passed} seeds, {steps} steps, {requests:?}");
    assert_eq!(failures, 0, "the number of failed seeds");
    (passed, requests)
}

/// Faults may delay requests, but most must still succeed.
fn check_availability(outcome: RunStats) -> Result<RunStats, String> {
    let requests = outcome.requests.without_lost();
    let is_available = requests.has_acknowledged_percent(PER_SEED_ACKNOWLEDGED_PERCENT_MIN)
        && requests.acknowledged >= PER_SEED_ACKNOWLEDGED_REQUESTS_MIN;
    match is_available {
        true => Ok(outcome),
        false => Err(format!("too few acknowledged: {outcome:?}")),
    }
}

pub fn env_number(name: &str, default: u64) -> u64 {
    let text = std::env::var(name).ok();
    text.map_or(default, |text| text.parse().expect(name))
}

/// How many seeds to run of a test that has `default` many: `QUORATE_SIM_SEEDS`, or `QUORATE_SIM_PERCENT` of those.
pub fn seed_count(default: u64) -> u64 {
    let share = (default * env_number("QUORATE_SIM_PERCENT", 100)).div_ceil(100);
    env_number("QUORATE_SIM_SEEDS", share)
}

#[test]
fn default_seeds_pass() {
    run_seeds_and_check_availability(0..seed_count(DEFAULT_SEED_COUNT), u64::MAX, plan);
}

/// With leases, leaders serve reads without contacting a quorum. Wall clocks may jump, and the clocks that time
/// leases run at different rates.
#[test]
fn seeds_pass_with_leases() {
    let by_lease = |seed| {
        let mut plan = plan(seed);
        plan.setup.uses_lease_reads = true;
        plan
    };
    let seeds = 0..seed_count(LEASE_SEED_COUNT);
    run_seeds_and_check_availability(seeds, u64::MAX, by_lease);
}

/// Even seeds have a witness (a voter that stores no keys) and two or four data nodes. Odd seeds have two zones.
#[test]
fn seeds_pass_with_a_witness_or_zones() {
    let with_topology = |seed| {
        let mut plan = plan(seed);
        plan.setup.has_witness = seed % 2 == 0;
        plan.setup.has_zones = seed % 2 == 1;
        if plan.setup.has_witness {
            plan.setup.durability = "high";
        }
        plan
    };
    let seeds = 0..seed_count(WITNESS_SEED_COUNT);
    run_seeds_and_check_availability(seeds, u64::MAX, with_topology);
}

/// A single node commits most entries without openraft. Checkpoints and restarts hand its log back and forth.
#[test]
fn seeds_pass_on_a_single_node() {
    let single = |seed| {
        let mut plan = Plan::from_seed(seed);
        plan.setup.nodes = 1;
        plan.faults = vec![
            Fault::Kill,
            Fault::Stop,
            Fault::Disk,
            Fault::Clock,
            Fault::Checkpoint,
            Fault::Checkpoint,
            Fault::Stall(Device::Log),
            Fault::Full(Device::Log),
        ];
        // At other levels, a power failure may lose acknowledged writes.
        if plan.setup.is_durable() {
            plan.faults.push(Fault::Crash);
        }
        plan
    };
    let seeds = 0..seed_count(SINGLE_NODE_SEED_COUNT);
    let (_, requests) = run_seeds_in_parallel(seeds, u64::MAX, single, Ok);
    assert!(
        requests.has_acknowledged_percent(SINGLE_NODE_ACKNOWLEDGED_PERCENT_MIN),
        "{requests:?}"
    );
}

/// Runs `plan`, which must pass and must complete its scripted scenario at least once.
pub fn expect_scenario_passes(plan: &Plan) {
    let outcome = plan.run();
    let completed = outcome
        .as_ref()
        .is_ok_and(|outcome| outcome.completed_scenarios > 0);
    assert!(completed, "{}: {outcome:?}", describe_plan(plan));
}

/// A deposed leader must not count a response from before the election towards the quorum that confirms a read.
#[test]
fn a_deposed_leader_does_not_confirm_a_read_with_a_delayed_response() {
    for (seed, uses_lease_reads) in [(5, false), (6, false), (13, false), (0, true), (15, true)] {
        let mut plan = Plan::three_nodes(seed, &[Fault::LateResponse]);
        plan.setup.uses_lease_reads = uses_lease_reads;
        expect_scenario_passes(&plan);
    }
}

/// At durability `low`, a node loses acknowledged entries in a power failure and then restarts three times. It must not
/// help elect a leader that lacks those entries.
#[test]
fn a_node_remembers_across_restarts_that_it_lost_acknowledged_entries() {
    for seed in 0..seed_count(20) {
        let mut plan = Plan::three_nodes(seed, &[Fault::LostLogTail]);
        plan.setup.durability = "low";
        expect_scenario_passes(&plan);
    }
}

/// Even seeds also evict and expire keys.
#[test]
fn a_majority_elects_a_leader_after_any_reboot_at_high_durability() {
    for seed in 0..6 {
        let mut plan = Plan::three_nodes(seed, &[Fault::PowerLoss]);
        plan.setup.is_memory_full = seed % 2 == 0;
        plan.duration = Duration::from_secs(5);
        expect_scenario_passes(&plan);
    }
}

/// Acknowledged writes survive as long as one surviving node has them, and former members cannot interfere.
#[test]
fn forced_recovery_restores_a_cluster_that_lost_its_majority() {
    let recovered = |(seed, nodes, durability)| {
        let mut plan = Plan::three_nodes(seed, &[Fault::LostMajority]);
        plan.setup.nodes = nodes;
        plan.setup.durability = durability;
        plan.duration = Duration::from_secs(7);
        expect_scenario_passes(&plan);
    };
    let cases = [
        (0, 3, "high"),
        (1, 5, "low"),
        (2, 3, "medium"),
        (3, 3, "low"),
    ];
    std::thread::scope(|scope| {
        for case in cases {
            scope.spawn(move || recovered(case));
        }
    });
}

#[test]
fn a_seed_runs_deterministically() {
    let plans = (1..=seed_count(3)).flat_map(|seed| [Plan::from_seed(seed), swarm::plan(seed)]);
    for plan in plans.chain([splits::plan(1), crate::moving::two_groups(0)]) {
        assert_eq!(plan.run(), plan.run(), "{}", describe_plan(&plan));
    }
}

#[test]
fn a_simulation_frees_its_nodes() {
    for plan in (0..4)
        .map(swarm::plan)
        .chain([splits::plan(0), disasters::plan(0)])
    {
        assert_eq!(
            plan.run().map(|stats| stats.leaked_nodes),
            Ok(0),
            "{}",
            describe_plan(&plan)
        );
    }
}

#[test]
#[ignore = "long; configured by QUORATE_SIM_STEPS, QUORATE_SIM_SEED"]
fn default_seeds_pass_in_a_long_run() {
    let first = env_number("QUORATE_SIM_SEED", 1_000_000);
    let steps_max = env_number("QUORATE_SIM_STEPS", 20_000_000);
    run_seeds_and_check_availability(first..u64::MAX, steps_max, plan);
}

#[test]
#[ignore = "one seed, with the nodes' logs: QUORATE_SIM_SEED, QUORATE_SIM_LOG"]
fn replay_one_seed() {
    let seed = env_number("QUORATE_SIM_SEED", 0);
    let plan = match env_number("QUORATE_SIM_SWARM", 0) {
        0 if env_number("QUORATE_SIM_SPLITS", 0) > 0 => splits::plan(seed),
        0 if env_number("QUORATE_SIM_MOVES", 0) > 0 => moving::plan(seed),
        0 if env_number("QUORATE_SIM_SCOPE", 0) > 0 => crate::scope::plan(seed),
        0 if env_number("QUORATE_SIM_DISASTERS", 0) > 0 => disasters::plan(seed),
        0 => plan(seed),
        _ => swarm::plan(seed),
    };
    eprintln!("{}", describe_plan(&plan));
    let outcome = plan.run().unwrap_or_else(|reason| panic!("{reason}"));
    eprintln!("{outcome:?}");
}
