//! Move seeds in which memory is full, slots move while groups are being split, or the cluster returns to one group.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::{Duration, Instant};

use quorate::base::slot::SlotRange;
use quorate::rt::sim;

use crate::cluster::{Cluster, Machine};
use crate::moving::{self, check_some_move_completed, count, move_arguments, pick, run_command};
use crate::nemesis::sleep_random_ms;
use crate::run::{Plan, RunStats};
use crate::seeds::{run_seeds_in_parallel, seed_count};
use crate::splitting::SplitDriver;

/// The number of seeds of each kind in a default test run.
const DEFAULT_SEED_COUNT: u64 = 4;

/// Virtual time allowed for each stage of retiring a group.
const RETIRE_TIMEOUT: Duration = Duration::from_secs(60);

fn group_ids(cluster: &Cluster) -> Vec<u16> {
    let splits = cluster.entry_tracker.splits.completed_splits();
    let ids = splits.iter().map(|split| split.group).chain([0]);
    Vec::from_iter(BTreeSet::from_iter(ids))
}

/// Starts moves without regard to the splits, until those are complete. Each leaves its source most of its slots.
pub async fn move_during_splits(driver: Rc<SplitDriver>) {
    let cluster = &driver.cluster;
    let group_count = cluster.setup.groups as usize + cluster.setup.split_parent_cohorts.len();
    while !driver.stop.get() && group_ids(cluster).len() < group_count {
        let start = sim::below(15_000) as u16;
        let slots = SlotRange {
            start,
            end: start + 1000,
        };
        let arguments = move_arguments(
            slots,
            pick(&group_ids(cluster)),
            cluster.setup.is_memory_full,
        );
        if run_command(cluster, arguments).await {
            count(cluster, |counts| counts.started_during_splits += 1);
            sleep_random_ms(0, pick(&[20, 2000])).await;
        }
        sleep_random_ms(1, 30).await;
    }
}

/// Drains and retires one group after the other, while nodes are killed. Its nodes must stop, also one that was down.
///
/// # Errors
/// A stage takes too long, or an invariant is violated.
pub async fn retire_groups(cluster: &Rc<Cluster>) -> Result<(), String> {
    for group in group_ids(cluster).into_iter().skip(1).rev() {
        let is_member = |one: &&Rc<Machine>| one.group_id.get() == group;
        let members = Vec::from_iter(cluster.machines.iter().filter(is_member));
        let drain = move_arguments(SlotRange::ALL, 0, false);
        let is_drained = async || {
            run_command(cluster, drain.clone()).await;
            let state = |one: &Machine| one.running_node()?.move_state();
            members
                .iter()
                .all(|one| state(one).is_some_and(|(slots, ..)| slots.is_empty()))
        };
        repeat_until(cluster, &format!("group {group} is drained"), is_drained).await?;

        members.iter().for_each(|one| one.is_superseded.set(true));
        let absent = pick(&members);
        absent.is_spare.set(true);
        cluster.kill(absent);
        let mut kills = sim::below(3);
        let retire = async || {
            let fault = async {
                if kills > 0 {
                    kills -= 1;
                    sleep_random_ms(0, 20).await;
                    cluster.kill(cluster.random_machine());
                }
            };
            futures::join!(run_command(cluster, format!("RETIRE {group}")), fault).0
        };
        repeat_until(cluster, &format!("group {group} is retired"), retire).await?;

        absent.is_spare.set(false);
        let have_stopped = async || members.iter().all(|one| one.is_fenced.get());
        repeat_until(
            cluster,
            &format!("the nodes of group {group} stop"),
            have_stopped,
        )
        .await?;
        members.iter().for_each(|one| one.is_spare.set(true));
        count(cluster, |counts| counts.retired_groups += 1);
    }
    Ok(())
}

/// Restarts the nodes that are down between the attempts, except those that have stopped for good.
async fn repeat_until(
    cluster: &Rc<Cluster>,
    what: &str,
    mut attempt: impl AsyncFnMut() -> bool,
) -> Result<(), String> {
    let started = Instant::now();
    while !attempt().await {
        sleep_random_ms(20, 200).await;
        for machine in &cluster.machines {
            cluster.check_invariants(machine);
            if !machine.is_up() && !machine.is_fenced.get() {
                cluster.start(machine);
            }
        }
        cluster.violation.take().map_or(Ok(()), Err)?;
        if started.elapsed() > RETIRE_TIMEOUT {
            return Err(format!("not within {RETIRE_TIMEOUT:?}: {what}"));
        }
    }
    Ok(())
}

fn run_seeds(plan: fn(u64) -> Plan, check: fn(RunStats) -> Result<RunStats, String>) {
    run_seeds_in_parallel(0..seed_count(DEFAULT_SEED_COUNT), u64::MAX, plan, check);
}

#[test]
fn moves_into_full_memory_pass() {
    let plan = |seed| {
        let mut plan = moving::plan(seed);
        plan.setup.is_memory_full = true;
        plan
    };
    run_seeds(plan, check_some_move_completed);
}

#[test]
fn moves_during_splits_pass() {
    let plan = |seed| {
        let mut plan = moving::plan(seed);
        let setup = &mut plan.setup;
        setup.split_parent_cohorts = [&[0, 0], &[0, 1]][seed as usize % 2];
        (setup.groups, setup.nodes, setup.moves_during_splits) = (1, 9, true);
        setup.is_memory_full = seed % 4 == 3;
        plan.duration = Duration::from_secs(12);
        plan
    };
    run_seeds(plan, check_some_move_completed);
}

#[test]
fn retiring_all_other_groups_loses_no_key() {
    let plan = |seed| {
        let mut plan = moving::plan(seed);
        (plan.setup.retires_groups, plan.duration) = (true, Duration::from_secs(4));
        plan
    };
    run_seeds(plan, |stats| match stats.moves.retired_groups {
        0 => Err(format!("no group was retired: {stats:?}")),
        _ => Ok(stats),
    });
}
