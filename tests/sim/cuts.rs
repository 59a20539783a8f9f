//! Takes cuts as a backup does, through any members, and checks each against what the clients have done: the accounts of
//! `transactions.rs` add up, and of a series of writes to all groups, the cut has those up to some point in time.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::join_all;
use quorate::node::simulated::CutContent;
use quorate::rt::sim::Bug;
use quorate::rt::{self, sim};

use crate::cluster::{Cluster, Machine};
use crate::listeners::connect_to_any_node;
use crate::moving::{self, pick};
use crate::nemesis::{sleep_random_ms, spawn_on_node};
use crate::planted_bugs::expect_bug_detected;
use crate::run::Plan;
use crate::splitting::SplitDriver;
use crate::transactions::{ACCOUNTS, TransactionFaults};
use crate::workload::Worker;

const STEP_PREFIX: &str = "step:";

const SLOT_COUNT: usize = 16384;

pub fn start(driver: &Rc<SplitDriver>) {
    let acknowledged_count = Rc::<Cell<u64>>::default();
    driver.spawn(write_steps(
        (driver.new_worker)(1),
        acknowledged_count.clone(),
    ));
    // Not among the driver's tasks: the run does not wait for a cut that faults have stalled.
    rt::spawn(take_cuts(driver.clone(), acknowledged_count));
}

/// Writes each step only once the previous one is acknowledged.
async fn write_steps(worker: Worker, acknowledged_count: Rc<Cell<u64>>) {
    while !worker.stop.get() {
        let request = format!("SET {STEP_PREFIX}{} 1", acknowledged_count.get());
        if let Some(session) = connect_to_any_node(&worker)
            && worker.request(&session, &[request]).await.is_ok()
        {
            acknowledged_count.update(|count| count + 1);
        }
        sleep_random_ms(0, 20).await;
    }
}

async fn take_cuts(driver: Rc<SplitDriver>, acknowledged_count: Rc<Cell<u64>>) {
    while !driver.stop.get() {
        let step_count_min = acknowledged_count.get();
        if let Some(cut) = take_cut(&driver.cluster).await
            && let Err(reason) = check(&cut, step_count_min, acknowledged_count.get() + 1)
        {
            driver
                .cluster
                .report_violation(format!("a cut is inconsistent: {reason}"));
        }
        sleep_random_ms(50, 600).await;
    }
}

/// Returns `None` unless the cut has all slots.
async fn take_cut(cluster: &Cluster) -> Option<Vec<CutContent>> {
    let mut groups: BTreeMap<u16, Vec<&Rc<Machine>>> = BTreeMap::new();
    for machine in cluster.data_machines() {
        let catalog = machine.running_node().and_then(|node| node.catalog());
        if let Some(catalog) =
            catalog.filter(|one| one.is_partitioned() && !one.owned_slots().is_empty())
        {
            groups.entry(catalog.group_id()).or_default().push(machine);
        }
    }
    let (token, count) = (sim::below(u64::MAX), groups.len());
    let join = |(index, machines): (usize, &Vec<&Rc<Machine>>)| {
        let (sender, content) = oneshot::channel();
        let group_count = if index + 1 == count { count as u16 } else { 0 };
        spawn_on_node(pick(machines), move |node| async move {
            drop(sender.send(node.join_cut(token, group_count).await));
        });
        async { content.await.ok().flatten() }
    };
    let parts = join_all(groups.values().enumerate().map(join));
    let parts = rt::net::with_timeout(Duration::from_secs(2), parts).await?;
    let cut: Vec<CutContent> = parts.into_iter().collect::<Option<_>>()?;
    (cut.iter().map(|part| part.slots.count()).sum::<usize>() >= SLOT_COUNT).then_some(cut)
}

fn check(cut: &[CutContent], step_count_min: u64, step_count_max: u64) -> Result<(), String> {
    if cut.iter().map(|part| part.slots.count()).sum::<usize>() != SLOT_COUNT {
        return Err("two groups have a slot".into());
    }
    let strings = || cut.iter().flat_map(|part| &part.strings);
    let accounts = Vec::from_iter(strings().filter(|(key, _)| ACCOUNTS.contains(&&key[..])));
    if accounts
        .iter()
        .map(|(_, balance)| balance.parse::<i64>().unwrap())
        .sum::<i64>()
        != 0
    {
        return Err(format!("its accounts are {accounts:?}"));
    }
    let steps: BTreeSet<u64> = strings()
        .filter_map(|(key, _)| key.strip_prefix(STEP_PREFIX)?.parse().ok())
        .collect();
    let count = steps.len() as u64;
    match steps.iter().copied().eq(0..count) && (step_count_min..=step_count_max).contains(&count) {
        true => Ok(()),
        false => Err(format!(
            "it has the steps {steps:?}, not the first {step_count_min} to {step_count_max}"
        )),
    }
}

#[test]
fn checkers_detect_a_cut_within_a_transaction() {
    let broken = |seed| {
        let mut plan = moving::two_groups(seed);
        (plan.bug, plan.setup.durability) = (Some(Bug::CutPastLocks), "high");
        (plan.setup.is_cluster_scope, plan.setup.has_slot_moves) = (true, false);
        plan.setup.transactions = Some(TransactionFaults::Anywhere);
        plan
    };
    expect_bug_detected(
        "a cut past locks",
        broken,
        |reason| reason.contains("a cut is inconsistent"),
        |plan| Plan { bug: None, ..plan },
    );
}
