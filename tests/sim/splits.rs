//! Simulations in which a cluster is split into up to four Raft groups, under load and with the overlapping random
//! faults of the module `swarm`.

use std::time::Duration;

use quorate::rt::sim::Bug;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::run::Plan;
use crate::seeds::{env_number, run_seeds_in_parallel, seed_count};
use crate::splitting::{SPLIT_FAULTS, SplitFault};
use crate::swarm;

/// The number of seeds in a default test run.
const DEFAULT_SEED_COUNT: u64 = 12;

/// An injected bug must be detected within this many seeds.
const SEEDS_TO_DETECT_MAX: u64 = 20;

/// Each topology is the number of Raft groups at bootstrap, and for each later split, which group it divides; see
/// [`ClusterSetup::split_parent_cohorts`](crate::cluster::ClusterSetup::split_parent_cohorts).
const TOPOLOGIES: &[(u64, &[usize])] = &[
    (1, &[0]),
    (1, &[0, 1]),
    (1, &[0]),
    (2, &[]),
    (1, &[0, 0]),
    (1, &[0]),
    (1, &[0, 1, 0]),
    (3, &[]),
];

/// Derives a plan from `seed`.
pub fn plan(seed: u64) -> Plan {
    let (mut plan, mut rng) = (swarm::plan(seed), StdRng::seed_from_u64(!seed));
    let setup = &mut plan.setup;
    (setup.groups, setup.split_parent_cohorts) = TOPOLOGIES[seed as usize % TOPOLOGIES.len()];
    if setup.groups > 1 {
        (setup.nodes, setup.has_witness) = (3 * setup.groups, false);
    }
    setup.nodes += 3 * setup.split_parent_cohorts.len() as u64;
    let fault = |_| SPLIT_FAULTS[rng.random_range(0..SPLIT_FAULTS.len())];
    plan.split_faults = (0..1 + seed % 3).map(fault).collect();
    plan.duration = Duration::from_secs(4 + 2 * setup.split_parent_cohorts.len() as u64);
    plan
}

#[test]
fn split_seeds_pass() {
    let seeds = seed_count(DEFAULT_SEED_COUNT);
    let (_, requests) = run_seeds_in_parallel(0..seeds, u64::MAX, plan, Ok);
    assert!(
        requests.acknowledged > 300 * seeds,
        "too little load: {requests:?}"
    );
}

#[test]
#[ignore = "runs for QUORATE_SIM_STEPS steps from QUORATE_SIM_SEED"]
fn split_seeds_pass_in_a_long_run() {
    let first = env_number("QUORATE_SIM_SEED", 1_000_000);
    let steps_max = env_number("QUORATE_SIM_STEPS", 20_000_000);
    run_seeds_in_parallel(first..u64::MAX, steps_max, plan, Ok);
}

/// A plan in which a group of three nodes is split once, with no faults other than `split_faults`.
fn plan_with_one_split(seed: u64, split_faults: &[SplitFault]) -> Plan {
    let mut plan = Plan::three_nodes(seed, &[]);
    (plan.setup.nodes, plan.setup.split_parent_cohorts) = (6, &[0]);
    (plan.nemesis_count, plan.duration) = (0, Duration::from_secs(3));
    plan.split_faults = split_faults.to_vec();
    plan
}

/// Without faults, no request fails during a split, except that blocking commands get `MOVED`.
#[test]
fn no_request_stalls_or_has_an_unknown_outcome_during_a_fault_free_split() {
    let plan = |seed| plan_with_one_split(seed, &[]);
    run_seeds_in_parallel(0..seed_count(20), u64::MAX, plan, |outcome| {
        match outcome.requests.uncertain == 0 && (1..900).contains(&outcome.longest_wait_ms) {
            true => Ok(outcome),
            false => Err(format!("{outcome:?}")),
        }
    });
}

/// Asserts that with `bug`, some seed fails with a message that contains `symptom`, even though acknowledgements are
/// not checked against the disks. The same seed must pass without the bug.
fn expect_bug_detected(bug: Bug, plan: impl Fn(u64) -> Plan, symptom: &str) {
    let found = (0..SEEDS_TO_DETECT_MAX).find_map(|seed| {
        let mut plan = plan(seed);
        (plan.bug, plan.setup.checks_acks_against_disks) = (Some(bug), false);
        let reason = plan.run().err().filter(|reason| reason.contains(symptom))?;
        Some((seed, reason))
    });
    let (seed, reason) =
        found.unwrap_or_else(|| panic!("{bug:?}: not found by {SEEDS_TO_DETECT_MAX} seeds"));
    let first = reason.lines().next().unwrap_or_default();
    eprintln!("{bug:?}: found by seed {seed}: {first}");
    let outcome = plan(seed).run();
    assert!(outcome.is_ok(), "without the bug: {outcome:?}");
}

#[test]
fn checkers_detect_a_group_that_serves_before_its_split_is_committed() {
    // Uses a split at bootstrap, because only then does the new group serve at once. After any other split, it first
    // waits for the old group's decision to commit or abort.
    let plan = |seed| {
        let mut plan = plan_with_one_split(seed, &[SplitFault::EntryReachesOnlyLeavingNodes]);
        (plan.setup.groups, plan.setup.split_parent_cohorts) = (2, &[]);
        plan
    };
    expect_bug_detected(
        Bug::StartNewGroupBeforeSplitCommits,
        plan,
        "which no split has given slots to",
    );
}

#[test]
fn checkers_detect_a_group_that_serves_after_its_split_was_aborted() {
    let plan = |seed| plan_with_one_split(seed, &[SplitFault::Abort]);
    expect_bug_detected(
        Bug::ServeSlotsBeforeSplitCommits,
        plan,
        "which no split has given slots to",
    );
}

#[test]
fn an_aborted_split_is_retried() {
    for fault in [SplitFault::Abort, SplitFault::LeavingNodesDown] {
        let mut outcomes =
            (0..SEEDS_TO_DETECT_MAX).map(|seed| plan_with_one_split(seed, &[fault]).run().unwrap());
        assert!(
            outcomes.any(|outcome| outcome.aborted_splits > 0),
            "{fault:?}"
        );
    }
}

#[test]
fn checkers_detect_a_write_applied_twice_when_its_node_moves_to_the_new_group() {
    expect_bug_detected(
        Bug::AcceptBatchesFromLeavingNode,
        |seed| plan_with_one_split(seed, &[]),
        "was applied twice",
    );
}
