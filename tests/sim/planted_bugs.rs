//! Deliberately planted bugs, each of which the checkers must detect.

use quorate::rt::sim::Bug;

use crate::nemesis::Fault;
use crate::run::Plan;

/// A bug must be detected within this many seeds.
const SEEDS: u64 = 40;

/// Runs seeds until one exposes the bug. The same seed must pass without the bug.
///
/// `is_symptom` selects which failures count: an inconsistent history is stronger evidence than a failure to converge.
fn expect_found(
    what: &str,
    plan: impl Fn(u64) -> Plan,
    is_symptom: impl Fn(&str) -> bool,
    without_bug: impl Fn(Plan) -> Plan,
) {
    for seed in 0..SEEDS {
        let mut broken = plan(seed);
        broken.setup.checks_disks = false;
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
    panic!("{what}: not found by {SEEDS} seeds");
}

fn is_history_violation(reason: &str) -> bool {
    reason.contains("not linearizable") || reason.contains("not strictly serializable")
}

#[test]
fn acknowledging_before_the_commit_is_found() {
    let faults = [Fault::Kill];
    let broken = |seed| Plan {
        bug: Some(Bug::AcknowledgeBeforeAppend),
        ..Plan::three_nodes(seed, &faults)
    };
    expect_found(
        "acknowledged before commit",
        broken,
        is_history_violation,
        |plan| Plan { bug: None, ..plan },
    );
}

#[test]
fn reading_without_a_read_index_is_found() {
    let faults = [Fault::Partition, Fault::SlowLink];
    let broken = |seed| Plan {
        bug: Some(Bug::ReadWithoutIndex),
        ..Plan::three_nodes(seed, &faults)
    };
    expect_found(
        "read without a read index",
        broken,
        is_history_violation,
        |plan| Plan { bug: None, ..plan },
    );
}

/// A liveness bug: the nodes converge and lose nothing, but serve no reads.
#[test]
fn stalled_reads_after_an_election_are_found() {
    let broken = |seed| Plan {
        bug: Some(Bug::NoReadsAfterElection),
        ..Plan::three_nodes(seed, &[Fault::Kill])
    };
    let is_symptom = |reason: &str| reason.contains("does not serve");
    expect_found("no reads after an election", broken, is_symptom, |plan| {
        Plan { bug: None, ..plan }
    });
}

#[test]
fn a_read_confirmed_by_a_stale_response_is_found() {
    for reads_by_lease in [false, true] {
        let broken = |seed| {
            let mut plan = Plan::three_nodes(seed, &[Fault::LateResponse]);
            plan.setup.reads_by_lease = reads_by_lease;
            plan.bug = Some(Bug::TrustStaleResponses);
            plan
        };
        expect_found(
            "a read confirmed by a stale response",
            broken,
            is_history_violation,
            |plan| Plan { bug: None, ..plan },
        );
    }
}

#[test]
fn a_vote_that_is_not_synced_is_found() {
    let broken = |seed| {
        let mut plan = Plan::three_nodes(seed, &[Fault::ForgottenVote]);
        plan.setup.skips_vote_sync = true;
        plan
    };
    // Two leaders then overwrite each other's committed entries, which can make openraft panic.
    let is_symptom =
        |reason: &str| is_history_violation(reason) || reason.contains("the raft core panicked");
    expect_found(
        "a vote that was not synced",
        broken,
        is_symptom,
        |mut plan| {
            plan.setup.skips_vote_sync = false;
            plan
        },
    );
}
