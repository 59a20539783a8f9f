//! Simulation runs in which a cluster is split into up to four Raft groups, under load and all faults of `swarm`.

use std::time::Duration;

use quorate::rt::sim::Bug;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::run::Plan;
use crate::seeds::{env_number, run_all};
use crate::splitting::{SPLIT_FAULTS, SplitFault};
use crate::swarm;

/// The number of seeds in a default test run.
const SEEDS: u64 = 12;

/// A planted bug must be detected within this many seeds.
const BUG_SEEDS: u64 = 20;

/// Each topology is the number of groups at bootstrap, and the later splits as in
/// [`Setup::splits`](crate::cluster::Setup::splits).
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
    (setup.groups, setup.splits) = TOPOLOGIES[seed as usize % TOPOLOGIES.len()];
    if setup.groups > 1 {
        (setup.nodes, setup.has_witness) = (3 * setup.groups, false);
    }
    setup.nodes += 3 * setup.splits.len() as u64;
    let fault = |_| SPLIT_FAULTS[rng.random_range(0..SPLIT_FAULTS.len())];
    plan.split_faults = (0..1 + seed % 3).map(fault).collect();
    plan.duration = Duration::from_secs(4 + 2 * setup.splits.len() as u64);
    plan
}

#[test]
fn split_seeds_pass() {
    let seeds = env_number("QUORATE_SIM_SEEDS", SEEDS);
    let (_, requests) = run_all(0..seeds, u64::MAX, plan, Ok);
    assert!(
        requests.acknowledged > 300 * seeds,
        "too little load: {requests:?}"
    );
}

#[test]
#[ignore = "runs for QUORATE_SIM_STEPS steps from QUORATE_SIM_SEED"]
fn splits_at_length() {
    let first = env_number("QUORATE_SIM_SEED", 1_000_000);
    let steps_max = env_number("QUORATE_SIM_STEPS", 20_000_000);
    run_all(first..u64::MAX, steps_max, plan, Ok);
}

/// A plan in which a group of three nodes is split once, with no faults other than `split_faults`.
fn one_split(seed: u64, split_faults: &[SplitFault]) -> Plan {
    let mut plan = Plan::three_nodes(seed, &[]);
    (plan.setup.nodes, plan.setup.splits) = (6, &[0]);
    (plan.nemeses, plan.duration) = (0, Duration::from_secs(3));
    plan.split_faults = split_faults.to_vec();
    plan
}

/// Without faults, no request fails during a split, except that blocking commands get `MOVED`.
#[test]
fn a_fault_free_split_leaves_no_request_uncertain() {
    for seed in 0..3 {
        let outcome = one_split(seed, &[]).run().unwrap();
        assert_eq!(outcome.requests.uncertain, 0, "seed {seed}: {outcome:?}");
    }
}

/// Some seed must expose `bug` with `symptom`, with disk checks off, and must pass without the bug.
fn expect_found(bug: Bug, plan: impl Fn(u64) -> Plan, symptom: &str) {
    let found = (0..BUG_SEEDS).find_map(|seed| {
        let mut plan = plan(seed);
        (plan.bug, plan.setup.checks_disks) = (Some(bug), false);
        let reason = plan.run().err().filter(|reason| reason.contains(symptom))?;
        Some((seed, reason))
    });
    let (seed, reason) = found.unwrap_or_else(|| panic!("{bug:?}: not found by {BUG_SEEDS} seeds"));
    let first = reason.lines().next().unwrap_or_default();
    eprintln!("{bug:?}: found by seed {seed}: {first}");
    let outcome = plan(seed).run();
    assert!(outcome.is_ok(), "without the bug: {outcome:?}");
}

#[test]
fn finds_a_group_that_serves_before_its_split_is_committed() {
    // Only a split at bootstrap is final immediately: any other new group waits for the parent's decision.
    let plan = |seed| {
        let mut plan = one_split(seed, &[SplitFault::ReachesOnlyLeavers]);
        (plan.setup.groups, plan.setup.splits) = (2, &[]);
        plan
    };
    expect_found(
        Bug::ForkBeforeCommit,
        plan,
        "which no split has given slots to",
    );
}

#[test]
fn finds_a_group_that_serves_after_its_split_was_aborted() {
    let plan = |seed| one_split(seed, &[SplitFault::Abort]);
    expect_found(
        Bug::ServeSlotsBeforeSplitCommits,
        plan,
        "which no split has given slots to",
    );
}

#[test]
fn an_aborted_split_is_retried() {
    for fault in [SplitFault::Abort, SplitFault::LeaversDown] {
        let mut outcomes = (0..BUG_SEEDS).map(|seed| one_split(seed, &[fault]).run().unwrap());
        assert!(outcomes.any(|outcome| outcome.aborts > 0), "{fault:?}");
    }
}

#[test]
fn finds_a_write_of_a_leaving_node_applied_twice() {
    expect_found(
        Bug::AcceptBatchesFromLeavingNode,
        |seed| one_split(seed, &[]),
        "was applied twice",
    );
}
