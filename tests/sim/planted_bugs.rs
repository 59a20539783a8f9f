//! Tests of the simulation's checkers: each test injects a deliberate bug into the server, which they must detect.

use quorate::rt::sim::Bug;
use quorate::rt::sim::storage::Device;

use crate::nemesis::Fault;
use crate::run::Plan;

/// A bug must be detected within this many seeds.
const SEEDS_TO_DETECT_MAX: u64 = 40;

/// Runs seeds until one exposes the bug. The same seed must pass without the bug.
///
/// `is_symptom` selects which failure messages count as detecting the bug. An inconsistent history, for example, is
/// stronger evidence than a failure to converge.
pub fn expect_bug_detected(
    what: &str,
    plan: impl Fn(u64) -> Plan,
    is_symptom: impl Fn(&str) -> bool,
    without_bug: impl Fn(Plan) -> Plan,
) {
    for seed in 0..SEEDS_TO_DETECT_MAX {
        let mut broken = plan(seed);
        broken.setup.checks_acks_against_disks = false;
        let Err(reason) = broken.run() else { continue };
        if !is_symptom(&reason) {
            continue;
        }
        let first = reason.lines().next().unwrap_or_default();
        eprintln!("{what}: found by seed {seed}: {first}");
        let outcome = without_bug(broken).run();
        assert!(outcome.is_ok(), "without the defect: {outcome:?}");
        return;
    }
    panic!("{what}: not found by {SEEDS_TO_DETECT_MAX} seeds");
}

fn is_history_violation(reason: &str) -> bool {
    reason.contains("not linearizable") || reason.contains("not strictly serializable")
}

#[test]
fn checkers_detect_a_follower_that_acknowledges_before_appending() {
    let faults = [Fault::Kill];
    let broken = |seed| Plan {
        bug: Some(Bug::AcknowledgeBeforeAppend),
        ..Plan::three_nodes(seed, &faults)
    };
    expect_bug_detected(
        "acknowledged before the append",
        broken,
        is_history_violation,
        |plan| Plan { bug: None, ..plan },
    );
}

#[test]
fn checkers_detect_a_single_node_that_commits_before_its_append_completes() {
    let broken = |seed| {
        let mut plan = Plan::three_nodes(seed, &[Fault::Stall(Device::Log), Fault::Crash]);
        plan.setup.nodes = 1;
        plan.bug = Some(Bug::FastPathCommitsPendingAppend);
        plan
    };
    expect_bug_detected(
        "committed before the append completed",
        broken,
        is_history_violation,
        |plan| Plan { bug: None, ..plan },
    );
}

#[test]
fn checkers_detect_reads_without_a_read_index() {
    let faults = [Fault::Partition, Fault::SlowLink];
    let broken = |seed| Plan {
        bug: Some(Bug::SkipReadIndex),
        ..Plan::three_nodes(seed, &faults)
    };
    expect_bug_detected(
        "read without a read index",
        broken,
        is_history_violation,
        |plan| Plan { bug: None, ..plan },
    );
}

/// A liveness bug: the nodes converge and lose nothing, but serve no reads.
#[test]
fn checkers_detect_stalled_reads_after_an_election() {
    let broken = |seed| Plan {
        bug: Some(Bug::NoReadsAfterElection),
        ..Plan::three_nodes(seed, &[Fault::Kill])
    };
    let is_symptom = |reason: &str| reason.contains("does not serve");
    expect_bug_detected("no reads after an election", broken, is_symptom, |plan| {
        Plan { bug: None, ..plan }
    });
}

#[test]
fn checkers_detect_a_read_confirmed_by_a_stale_response() {
    for uses_lease_reads in [false, true] {
        let broken = |seed| {
            let mut plan = Plan::three_nodes(seed, &[Fault::LateResponse]);
            plan.setup.uses_lease_reads = uses_lease_reads;
            plan.bug = Some(Bug::TrustStaleResponses);
            plan
        };
        expect_bug_detected(
            "a read confirmed by a stale response",
            broken,
            is_history_violation,
            |plan| Plan { bug: None, ..plan },
        );
    }
}

#[test]
fn checkers_detect_a_vote_that_is_not_synced() {
    let broken = |seed| {
        let mut plan = Plan::three_nodes(seed, &[Fault::ForgottenVote]);
        plan.setup.skips_vote_sync = true;
        plan
    };
    // Two leaders then overwrite each other's committed entries, which can make openraft panic.
    let is_symptom =
        |reason: &str| is_history_violation(reason) || reason.contains("the raft core panicked");
    expect_bug_detected(
        "a vote that was not synced",
        broken,
        is_symptom,
        |mut plan| {
            plan.setup.skips_vote_sync = false;
            plan
        },
    );
}

/// A planted bug in the order of a pipeline must be found in a single group.
fn expect_reordering_detected(bug: Bug, fault: Fault) {
    let broken = |seed| {
        let mut plan = Plan::three_nodes(seed, &[fault]);
        plan.setup.pipeline_think_ms = Some(30);
        plan.bug = Some(bug);
        plan
    };
    let is_symptom = |reason: &str| reason.contains("has overtaken");
    expect_bug_detected(&format!("{bug:?}"), broken, is_symptom, |plan| Plan {
        bug: None,
        ..plan
    });
}

#[test]
fn checkers_detect_a_read_that_outlasts_a_later_uncertain_write() {
    expect_reordering_detected(Bug::KeepReadBeforeUncertainWrite, Fault::MissedEntries);
}

#[test]
fn checkers_detect_a_read_that_overtakes_its_own_write() {
    expect_reordering_detected(Bug::ReadOvertakesOwnWrite, Fault::SlowLink);
}

#[test]
fn checkers_detect_a_majority_that_a_half_broken_network_stops() {
    let plan = |seed| Plan {
        duration: std::time::Duration::from_millis(200),
        ..Plan::three_nodes(seed, &[Fault::Checkpoint])
    };
    assert!(plan(0).run().unwrap().has_met_lasting_fault);
    expect_bug_detected(
        "heartbeats count as progress",
        |seed| Plan {
            bug: Some(Bug::HeartbeatsCountAsProgress),
            ..plan(seed)
        },
        |reason| reason.contains("a connected majority does not serve"),
        |plan| Plan { bug: None, ..plan },
    );
}
