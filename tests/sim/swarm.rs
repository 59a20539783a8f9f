//! Swarm testing: each seed draws its own topology, durability level and mix of faults, and the faults overlap.
//!
//! A quorum may be down for most of such a run, so these seeds check only safety and recovery once the faults end.
//! `seeds.rs` injects one fault at a time, and also checks availability.

use std::time::Duration;

use quorate::rt::sim::Bug;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::cluster::{ClusterSetup, Cores};
use crate::nemesis::{BACKGROUND_FAULTS, BASIC_FAULTS, Fault};
use crate::run::Plan;
use crate::seeds::{env_number, run_seeds_in_parallel, seed_count, with_env_overrides};

/// The number of seeds in a default test run.
const DEFAULT_SEED_COUNT: u64 = 200;

/// Derives a plan from `seed`.
pub fn plan(seed: u64) -> Plan {
    let mut rng = StdRng::seed_from_u64(seed);
    let setup = ClusterSetup {
        nodes: [3, 3, 3, 5][rng.random_range(0..4)],
        cores: [Cores::One, Cores::Mixed, Cores::Mixed, Cores::Mixed][rng.random_range(0..4)],
        pipeline_think_ms: Some(400),
        durability: ["low", "medium", "high", "high", "high", "all"][rng.random_range(0..6)],
        uses_lease_reads: rng.random_ratio(1, 3),
        mixes_lease_settings: seed.is_multiple_of(2),
        is_memory_full: rng.random_ratio(1, 4),
        has_witness: rng.random_ratio(1, 4),
        has_zones: rng.random_ratio(1, 4),
        log_cache_entries: [0, 8, usize::MAX][rng.random_range(0..3)],
        mixes_durability_levels: true,
        ..Plan::three_nodes(seed, &[]).setup
    };
    // Sampled with replacement: a fault that is drawn twice is injected twice as often.
    let mut faults = vec![Fault::Checkpoint; rng.random_range(0..3)];
    for kinds in [BASIC_FAULTS, BACKGROUND_FAULTS] {
        for _ in 0..rng.random_range(1..=4) {
            faults.push(kinds[rng.random_range(0..kinds.len())]);
        }
    }
    with_env_overrides(Plan {
        seed,
        setup,
        faults,
        split_faults: Vec::new(),
        has_read_only_clients: true,
        nemesis_count: rng.random_range(1..=2),
        duration: Duration::from_secs(8),
        bug: None,
        disaster: None,
    })
}

#[test]
fn swarm_seeds_pass() {
    let seeds = seed_count(DEFAULT_SEED_COUNT);
    let (_, requests) = run_seeds_in_parallel(0..seeds, u64::MAX, plan, Ok);
    assert!(
        requests.acknowledged > 100 * seeds,
        "too little load: {requests:?}"
    );
}

#[test]
#[ignore = "runs for QUORATE_SIM_STEPS steps from QUORATE_SIM_SEED"]
fn swarm_seeds_pass_in_a_long_run() {
    let first = env_number("QUORATE_SIM_SEED", 1_000_000);
    let steps_max = env_number("QUORATE_SIM_STEPS", 20_000_000);
    run_seeds_in_parallel(first..u64::MAX, steps_max, plan, Ok);
}

/// Asserts that with `bug`, one of the seeds of `swarm_seeds_pass` fails with a message that contains one of
/// `symptoms`.
fn expect_bug_detected(bug: Bug, symptoms: &[&str]) {
    let found = (0..DEFAULT_SEED_COUNT).find_map(|seed| {
        let bug = Some(bug);
        let reason = Plan { bug, ..plan(seed) }.run().err()?;
        let is_symptom = symptoms.iter().any(|symptom| reason.contains(symptom));
        is_symptom.then_some((seed, reason))
    });
    let (seed, reason) =
        found.unwrap_or_else(|| panic!("{bug:?}: not found by {DEFAULT_SEED_COUNT} seeds"));
    eprintln!(
        "{bug:?}: found by seed {seed}: {}",
        reason.lines().next().unwrap()
    );
}

#[test]
fn checkers_detect_a_vote_saved_before_earlier_appends_are_on_disk() {
    expect_bug_detected(Bug::VoteOvertakesAppends, &["is not on its disk"]);
}

#[test]
fn checkers_detect_entries_replicated_without_their_fsync_flag() {
    expect_bug_detected(Bug::NoFsyncForEntriesReadFromDisk, &["is not on its disk"]);
}

#[test]
fn checkers_detect_a_leader_that_counts_its_unfinished_append_towards_the_quorum() {
    expect_bug_detected(Bug::LeaderCountsPendingAppend, &["is only on disks"]);
}

#[test]
fn checkers_detect_a_vote_granted_before_it_is_saved() {
    expect_bug_detected(Bug::VoteSavedInBackground, &["before saving it"]);
}

#[test]
fn checkers_detect_a_vote_for_a_candidate_with_a_shorter_log() {
    let symptoms = [
        "over the committed",
        "not linearizable",
        "raft core panicked",
    ];
    expect_bug_detected(Bug::VoteForShorterLog, &symptoms);
}

#[test]
fn checkers_detect_a_checkpoint_acknowledged_before_it_is_installed() {
    expect_bug_detected(
        Bug::AcknowledgeCheckpointBeforeInstall,
        &["is not on its disk"],
    );
}

#[test]
fn checkers_detect_a_lease_that_never_expires() {
    let symptoms = ["stale read index", "not linearizable"];
    expect_bug_detected(Bug::LeaseNeverExpires, &symptoms);
}

#[test]
fn checkers_detect_a_checkpoint_ahead_of_the_log() {
    expect_bug_detected(Bug::CheckpointAheadOfLog, &["is ahead of the log"]);
}

#[test]
fn checkers_detect_a_witness_ahead_of_the_data_nodes() {
    expect_bug_detected(Bug::WitnessAheadOfDataNodes, &["only the witness has"]);
}
