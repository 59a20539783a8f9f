//! Transactions over several groups, with faults aimed at each of their steps. The list and string transactions of all
//! clients are checked as one history each (`check.rs`), whichever groups their keys are in.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use quorate::node::simulated::{AttemptId, Catalog};
use quorate::rt::sim::Bug;
use quorate::rt::{self, sim};

use crate::cluster::{ClientSession, Cluster};
use crate::history::EventKind;
use crate::listeners::connect_to_any_node;
use crate::moving::{self, STAGE_POLL_INTERVAL, Victims, inject_stage_fault, pick};
use crate::nemesis::sleep_random_ms;
use crate::pipelines::KEY_COUNT;
use crate::planted_bugs::expect_bug_detected;
use crate::record::History;
use crate::reply::Reply;
use crate::run::Plan;
use crate::splitting::{SplitDriver, SplitFault};
use crate::workload::{RequestError, Worker};

const CLIENT_COUNT: usize = 4;

/// Each quarter of the slots has one of them. A missing account has the balance 0.
pub const ACCOUNTS: [&str; 4] = ["a", "b", "c", "d"];

/// The step that a node has just applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Prepared,
    Committed,
    Aborted,
    Finished,
    Forgotten,
}

const STAGES: &[Stage] = &[
    Stage::Prepared,
    Stage::Committed,
    Stage::Finished,
    Stage::Forgotten,
];

const VICTIMS: &[Victims] = &[
    Victims::Origin,
    Victims::OwnGroup,
    Victims::OtherLeaders,
    Victims::AllLeaders,
    Victims::OneFollowerEach,
];

/// Where faults strike the transactions of a run.
#[derive(Debug, Clone, Copy)]
pub enum TransactionFaults {
    Anywhere,
    At(Stage, Victims),
}

pub fn start(driver: &Rc<SplitDriver>, faults: TransactionFaults) {
    for _ in 0..CLIENT_COUNT {
        let worker = (driver.new_worker)(1);
        match faults {
            TransactionFaults::At(..) if !driver.faults.is_empty() => {
                driver.spawn(run_ambushed_client(worker))
            }
            _ => driver.spawn(run_client(worker)),
        }
    }
    if matches!(faults, TransactionFaults::Anywhere) {
        crate::cuts::start(driver);
    }
    driver.spawn(watch_stages(driver.clone(), faults));
}

async fn run_client(mut worker: Worker) {
    worker.switch_to_new_client_id();
    while !worker.stop.get() {
        if let Some(session) = connect_to_any_node(&worker) {
            let result = match sim::below(10) {
                0..4 => worker.random_list_transaction(&session).await,
                4 => worker.random_string_transaction(&session).await,
                5..7 => transfer(&worker, &session).await,
                7..9 => audit(&worker, &session).await,
                _ => lock_other_clients_slots(&worker, &session).await,
            };
            if result.is_err_and(|error| error.kind == EventKind::Info) {
                worker.switch_to_new_client_id();
            }
        }
        sleep_random_ms(0, 20).await;
    }
}

/// Keeps a commit in flight on the first follower, which the faults strike. Its counters must stay equal.
async fn run_ambushed_client(worker: Worker) {
    let id = worker.history.next_unique_id();
    let increments = (0..4).map(|number| format!("INCR counter{id}:{number}"));
    let requests = Vec::from_iter(
        ["MULTI".into()]
            .into_iter()
            .chain(increments)
            .chain(["EXEC".into()]),
    );
    let mut is_checked = false;
    while !worker.stop.get() || !is_checked {
        let session = worker
            .cluster
            .data_machines()
            .filter(|one| !one.is_leader())
            .find_map(|one| one.connect());
        is_checked = false;
        if let Some(session) = session
            && let Ok(counts) = worker.request(&session, &requests).await
        {
            is_checked = true;
            if counts.elements().windows(2).any(|pair| pair[0] != pair[1]) {
                worker
                    .cluster
                    .report_violation(format!("the counters do not add up: {counts:?}"));
            }
        }
        sleep_random_ms(1, 4).await;
    }
}

fn balance(reply: &Reply) -> i64 {
    match reply {
        Reply::Nil => 0,
        reply => reply.text().parse().unwrap(),
    }
}

/// Writes absolute balances, so only `WATCH` prevents a lost update.
async fn transfer(worker: &Worker, session: &ClientSession) -> Result<(), RequestError> {
    let first = sim::below(4) as usize;
    let (from, to) = (
        ACCOUNTS[first],
        ACCOUNTS[(first + 1 + sim::below(3) as usize) % 4],
    );
    worker
        .request(session, &[format!("WATCH {from} {to}")])
        .await?;
    let balances = worker
        .request(session, &[format!("MGET {from} {to}")])
        .await?;
    let amount = 1 + sim::below(1000) as i64;
    let [debited, credited] =
        [(0, -amount), (1, amount)].map(|(at, change)| balance(&balances.elements()[at]) + change);
    let requests = [
        "MULTI".into(),
        format!("MSET {from} {debited} {to} {credited}"),
        "EXEC".into(),
    ];
    worker.request(session, &requests).await.map(drop)
}

async fn audit(worker: &Worker, session: &ClientSession) -> Result<(), RequestError> {
    let balances = worker
        .request(session, &[format!("MGET {}", ACCOUNTS.join(" "))])
        .await?;
    if balances.elements().iter().map(balance).sum::<i64>() != 0 {
        worker
            .cluster
            .report_violation(format!("the accounts do not add up: {balances:?}"));
    }
    Ok(())
}

/// Makes pipelines, pops and stream reads run into locks.
async fn lock_other_clients_slots(
    worker: &Worker,
    session: &ClientSession,
) -> Result<(), RequestError> {
    let keys = String::from_iter((0..KEY_COUNT).map(|key| format!(" {{p{key}}}absent")));
    let keys = format!(
        "{keys} {{q{}}}absent {{x0}}absent",
        worker.history.generations().queues
    );
    worker
        .request(session, &[format!("DEL{keys}")])
        .await
        .map(drop)
}

fn records(catalog: &Catalog) -> BTreeSet<(AttemptId, Stage)> {
    let locks = catalog
        .locks()
        .map(|lock| (lock.attempt.id, Stage::Prepared));
    let decisions = catalog.decisions().map(|decision| {
        (
            decision.attempt.id,
            if decision.is_commit {
                Stage::Committed
            } else {
                Stage::Aborted
            },
        )
    });
    locks.chain(decisions).collect()
}

/// Injects a fault whenever a leader reaches a chosen stage, at intervals. Aborts are rare, so any may get one.
async fn watch_stages(driver: Rc<SplitDriver>, faults: TransactionFaults) {
    let next_ambush = || match faults {
        TransactionFaults::At(stage, victims) => (stage, victims),
        TransactionFaults::Anywhere => (pick(STAGES), pick(VICTIMS)),
    };
    let (mut catalogs, mut ambush, mut due_ns) =
        (BTreeMap::new(), next_ambush(), sim::below(1_500_000_000));
    if matches!(faults, TransactionFaults::At(..)) {
        // The clients are stuck in the bootstrap until then.
        due_ns = History::now_ns() + 1_700_000_000;
    }
    while !driver.stop.get() && !driver.faults.is_empty() {
        rt::sleep(STAGE_POLL_INTERVAL).await;
        for machine in driver.cluster.data_machines() {
            let Some(after) = machine.running_node().and_then(|node| node.catalog()) else {
                continue;
            };
            let before = catalogs.insert(machine.number, after.clone());
            let Some(before) = before
                .filter(|before| !std::sync::Arc::ptr_eq(before, &after) && machine.is_leader())
            else {
                continue;
            };
            let (before, after) = (records(&before), records(&after));
            let ended = before.difference(&after).map(|(_, stage)| match stage {
                Stage::Prepared => Stage::Finished,
                _ => Stage::Forgotten,
            });
            let mut stages = after
                .difference(&before)
                .map(|(_, stage)| *stage)
                .chain(ended);
            let is_due = |stage: &Stage| match stage {
                Stage::Aborted => {
                    matches!(faults, TransactionFaults::Anywhere) && sim::below(3) == 0
                }
                stage => *stage == ambush.0 && History::now_ns() >= due_ns,
            };
            if let Some(stage) = stages.find(is_due) {
                inject_stage_fault(&driver, stage, machine, ambush.1);
                (ambush, due_ns) = (
                    next_ambush(),
                    History::now_ns() + 1_500_000_000 + sim::below(2_000_000_000),
                );
            }
        }
    }
}

/// Checks that no node has a lock, or the record of a commit.
pub fn check_transactions_complete(cluster: &Cluster) -> Result<(), String> {
    for machine in cluster.data_machines() {
        if let Some(catalog) = machine.running_node().and_then(|node| node.catalog())
            && (catalog.locked_slots().is_some() || catalog.has_unconfirmed_commits())
        {
            return Err(format!(
                "node {} still has {:?}",
                machine.number,
                records(&catalog)
            ));
        }
    }
    Ok(())
}

fn expect_detected(bug: Bug, ambush: Option<(SplitFault, Stage)>) {
    let broken = |seed| {
        let mut plan = moving::two_groups(seed);
        (plan.bug, plan.duration) = (
            Some(bug),
            Duration::from_secs(2 + u64::from(ambush.is_some())),
        );
        (plan.setup.is_cluster_scope, plan.setup.has_slot_moves) = (true, false);
        let stage = ambush.map_or(Stage::Prepared, |(_, stage)| stage);
        plan.setup.transactions = Some(TransactionFaults::At(stage, Victims::OneFollowerEach));
        plan.split_faults.extend(ambush.map(|(fault, _)| fault));
        plan
    };
    expect_bug_detected(
        &format!("{bug:?}"),
        broken,
        |reason| {
            [
                "not strictly serializable",
                "not linearizable",
                "do not add up",
            ]
            .iter()
            .any(|one| reason.contains(one))
        },
        |plan| Plan { bug: None, ..plan },
    );
}

#[test]
fn checkers_detect_a_read_past_a_lock() {
    expect_detected(Bug::ReadPastLock, None);
}

#[test]
fn checkers_detect_a_read_that_is_not_validated() {
    expect_detected(Bug::SkipReadValidation, None);
}

#[test]
fn checkers_detect_a_lock_that_ends_without_the_decision() {
    expect_detected(
        Bug::UnlockWithoutDecision,
        Some((SplitFault::Kill, Stage::Committed)),
    );
}

#[test]
fn checkers_detect_a_commit_that_is_forgotten_too_early() {
    expect_detected(
        Bug::ForgetUnconfirmedCommits,
        Some((SplitFault::Kill, Stage::Committed)),
    );
}

#[test]
fn checkers_detect_a_commit_after_an_abort() {
    expect_detected(
        Bug::CommitAfterAbort,
        Some((SplitFault::Pause, Stage::Prepared)),
    );
}
