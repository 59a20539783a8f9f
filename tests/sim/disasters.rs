//! Simulations in which a cluster is split into three Raft groups, and then one group loses its quorum or all its
//! disks. A forced recovery then rebuilds that group from a single node. A cohort is the three machines of one group;
//! cohorts are numbered from 0 in the order in which they join.
//!
//! Acknowledged writes may be lost, so the client history is not checked. The checks are instead that a hash slot has
//! only one owning group whenever a write is acknowledged, that nodes excluded by the recovery stop, and that in the
//! end all groups serve clients and have the same ACL users.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures::future::{join, join_all};

use quorate::base::config::RecoveryOptions;
use quorate::base::slot::SlotRange;
use quorate::rt;
use quorate::rt::sim::{self, Bug};

use crate::cluster::{Cluster, ClusterSetup, Cores, Machine, address};
use crate::durability;
use crate::global_clients::GlobalClients;
use crate::nemesis::{heal_partitions, isolate, restart_later, sleep_random_ms};
use crate::record::History;
use crate::run::{Plan, RunStats};
use crate::seeds::{env_number, run_seeds_in_parallel, seed_count};
use crate::splitting::SplitDriver;
use crate::workload::Worker;

/// The number of seeds in a default test run.
const DEFAULT_SEED_COUNT: u64 = 8;

/// Virtual time allowed for each wait, such as for a split to complete or for a group to become stable.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy)]
pub struct Disaster {
    /// The cohort whose group fails: 0 or 1.
    failed_cohort: usize,
    /// `Some(n)`: one voter keeps its disk. It is killed once `n` splits are complete, and so misses the later ones.
    /// `None`: all the group's disks are lost.
    splits_seen_by_survivor: Option<usize>,
    /// The group's other two voters restart with their old data after the recovery.
    old_voters_return: bool,
    /// The last cohort is down during the recovery.
    has_offline_cohort: bool,
}

pub fn plan(seed: u64) -> Plan {
    let mut plan = Plan::three_nodes(seed, &[]);
    let bit = |at: u64| (seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> (40 + at)) & 1 == 1;
    let cohort = (seed / 4 % 2) as usize;
    plan.setup.nodes = 9;
    plan.setup.split_parent_cohorts = if bit(0) { &[0, 0] } else { &[0, 1] };
    (plan.setup.cores, plan.setup.uses_lease_reads) =
        (if bit(1) { Cores::Mixed } else { Cores::One }, bit(2));
    plan.disaster = Some(Disaster {
        failed_cohort: cohort,
        splits_seen_by_survivor: [Some(0), Some(1), Some(2), None][seed as usize % 4]
            .map(|seen| seen.max(cohort)),
        old_voters_return: bit(3),
        has_offline_cohort: bit(4),
    });
    plan
}

/// Waits until `check` succeeds.
async fn wait_until(
    cluster: &Cluster,
    check: impl Fn() -> Result<(), String>,
) -> Result<(), String> {
    let started = Instant::now();
    loop {
        cluster
            .machines
            .iter()
            .for_each(|machine| cluster.check_invariants(machine));
        if let Some(reason) = cluster.violation.take() {
            return Err(reason);
        }
        match check() {
            Err(reason) if started.elapsed() > WAIT_TIMEOUT => return Err(reason),
            Err(_) => sleep_random_ms(20, 80).await,
            Ok(()) => return Ok(()),
        }
    }
}

/// Lets the clients run for about `seconds`, while checking invariants.
async fn run_for(cluster: &Cluster, seconds: u64) -> Result<(), String> {
    let end = Instant::now() + Duration::from_secs(seconds);
    wait_until(cluster, || {
        (Instant::now() > end).then_some(()).ok_or(String::new())
    })
    .await
}

/// The hash slots that a cohort's group owns. Fails unless its running nodes agree on the slots, hold no keys of other
/// slots, and report three voters and a quorum.
fn stable_slots_of_cohort(cluster: &Cluster, cohort: usize) -> Result<SlotRange, String> {
    let mut all = Vec::new();
    for running in cluster
        .cohort(cohort)
        .iter()
        .filter_map(|machine| machine.running_node())
    {
        let state = running.state();
        if !state.has_quorum || state.voters.len() != 3 || state.members.len() != 3 {
            return Err(format!("cohort {cohort} has not settled: {state:?}"));
        }
        all.extend(running.owned_slots_if_stable());
    }
    all.dedup();
    match &all[..] {
        [Some(slots)] if slots.ranges().count() == 1 => Ok(slots.ranges().next().unwrap()),
        _ => Err(format!("cohort {cohort} has the slots {all:?}")),
    }
}

/// Keeps writing unique values (markers), whose acknowledgements are checked for slot ownership.
async fn write_markers(worker: Worker) {
    while !worker.stop.get() {
        if let Some(session) = worker.cluster.machine(worker.home_machine).connect() {
            drop(worker.write_marker(&session).await);
        }
        sleep_random_ms(0, 120).await;
    }
}

impl Disaster {
    /// Runs the splits, the disaster and the recovery under load.
    ///
    /// # Errors
    /// The check that failed.
    pub async fn run(self, setup: ClusterSetup, history: Rc<History>) -> Result<RunStats, String> {
        let (cluster, stop) = (Cluster::new(setup), Rc::new(Cell::new(false)));
        cluster.entry_tracker.allows_data_loss.set(true);
        durability::install_checks(&cluster);
        cluster
            .machines
            .iter()
            .for_each(|machine| cluster.start(machine));
        let shared = (cluster.clone(), history.clone(), stop.clone());
        let worker = move |home_machine| Worker {
            cluster: shared.0.clone(),
            history: shared.1.clone(),
            home_machine,
            stop: shared.2.clone(),
            id: home_machine,
        };
        let global_clients = GlobalClients::new(worker(1));
        let writers = join_all(
            cluster
                .machines
                .iter()
                .map(|machine| write_markers(worker(machine.number))),
        );
        let splitter = Rc::new(SplitDriver {
            cluster: cluster.clone(),
            faults: Vec::new(),
            stop: stop.clone(),
            active_tasks: Rc::default(),
            new_worker: Box::new(worker),
            global_clients: global_clients.clone(),
        });
        let scenario = async {
            let result = self.run_scenario(&splitter).await;
            stop.set(true);
            result
        };
        join(scenario, join(writers, global_clients.clone().run()))
            .await
            .0?;
        global_clients.check_convergence().await?;
        cluster.violation.take().map_or(Ok(()), Err)?;
        Ok(RunStats {
            keyspace_checks: 0,
            listener_checks: 0,
            leaked_nodes: 0,
            has_met_lasting_fault: false,
            steps: sim::poll_count(),
            virtual_ms: History::now_ns() / 1_000_000,
            requests: history.request_counts.get(),
            digest: String::new(),
            highest_term: 0,
            longest_wait_ms: 0,
            completed_scenarios: 1,
            completed_splits: 2,
            aborted_splits: 0,
            moves: cluster.move_counts.get(),
        })
    }

    async fn run_scenario(self, splitter: &Rc<SplitDriver>) -> Result<(), String> {
        let cluster = &splitter.cluster;
        let all = || {
            (0..3)
                .map(|cohort| stable_slots_of_cohort(cluster, cohort))
                .collect::<Result<Vec<_>, _>>()
        };
        let victims = cluster.cohort(self.failed_cohort);
        for seen in 0..3 {
            wait_until(cluster, || {
                (0..=seen).try_for_each(|cohort| stable_slots_of_cohort(cluster, cohort).map(drop))
            })
            .await?;
            run_for(cluster, 1).await?;
            if self.splits_seen_by_survivor == Some(seen) {
                cluster.kill(&victims[0]);
            }
            if seen < 2 {
                let split =
                    rt::net::with_timeout(WAIT_TIMEOUT, splitter.clone().run_operator(seen + 1))
                        .await;
                split.ok_or("a split did not complete in time")?;
            }
        }
        // Gives all groups time to learn of each other and to acknowledge some writes.
        run_for(cluster, 3).await?;
        let before = all()?;
        self.fail_and_recover(splitter, &victims, &before).await?;
        wait_until(cluster, || all().map(drop)).await?;
        splitter.global_clients.may_lose_user_changes.set(false);
        run_for(cluster, 3).await?;
        match all()? {
            after if after == before => Ok(()),
            after => Err(format!(
                "the groups had the slots {before:?}, and have {after:?}"
            )),
        }
    }

    /// Injects the disaster, then recovers as an operator would.
    async fn fail_and_recover(
        self,
        splitter: &SplitDriver,
        victims: &[Rc<Machine>],
        slots: &[SlotRange],
    ) -> Result<(), String> {
        let (cluster, first) = (&splitter.cluster, &victims[0]);
        let mut recovery = RecoveryOptions::default();
        let offline = if self.has_offline_cohort {
            cluster.cohort(2)
        } else {
            Vec::new()
        };
        offline.iter().for_each(|one| cluster.kill(one));
        recovery
            .assumed_down_groups
            .extend(offline.first().map(|_| slots[2].start));
        victims.iter().for_each(|one| cluster.kill(one));
        if self.has_offline_cohort && self.failed_cohort == 0 {
            // A change of ACL users may have reached only the offline cohort.
            splitter.global_clients.allow_loss_of_user_changes();
        }
        if self.splits_seen_by_survivor.is_none() {
            recovery.as_group = Some(slots[self.failed_cohort].start);
            self.lose_all_disks(cluster, victims).await?;
        }
        cluster.recover(first, recovery).await?;
        first.is_restoring.set(false);
        cluster.start(first);
        offline
            .iter()
            .for_each(|one| restart_later(cluster, one, 3000));
        run_for(cluster, 2).await?;
        if self.old_voters_return && self.splits_seen_by_survivor.is_some() {
            for zombie in &victims[1..] {
                zombie.is_superseded.set(true);
                restart_later(cluster, zombie, 100);
            }
            let are_fenced = || victims[1..].iter().all(|one| one.is_fenced.get());
            wait_until(cluster, || {
                are_fenced()
                    .then_some(())
                    .ok_or("an old voter still runs".into())
            })
            .await?;
        }
        for machine in &victims[1..] {
            cluster.wipe(machine);
            machine
                .option_overrides
                .replace(Some(format!(" --join {}", address(first.number))));
            restart_later(cluster, machine, 500);
        }
        run_for(cluster, 1).await
    }

    /// Wipes the disks of all `victims`, and checks that their empty nodes do not become members when restarted. Then
    /// prepares the first node as `quorate restore` would.
    async fn lose_all_disks(
        self,
        cluster: &Rc<Cluster>,
        victims: &[Rc<Machine>],
    ) -> Result<(), String> {
        victims.iter().for_each(|one| cluster.wipe(one));
        run_for(cluster, 2).await?;
        for machine in victims {
            machine.should_join.set(false);
            restart_later(cluster, machine, 100);
        }
        run_for(cluster, 3).await?;
        if let Some(one) = victims.iter().find(|one| {
            one.running_node()
                .is_some_and(|it| !it.state().members.is_empty())
        }) {
            return Err(format!("the empty node {} has become a member", one.number));
        }
        victims.iter().for_each(|one| cluster.wipe(one));
        let first = &victims[0];
        first.is_restoring.set(true);
        first.option_overrides.replace(Some(String::new()));
        isolate(cluster, first.number);
        restart_later(cluster, first, 100);
        run_for(cluster, 1).await?;
        cluster.entry_tracker.restorer_id.set(Some(first.node_id()));
        cluster.kill(first);
        heal_partitions(cluster);
        let live_node = &cluster.cohort(1 - self.failed_cohort)[0];
        first
            .option_overrides
            .replace(Some(format!(" --join {}", address(live_node.number))));
        Ok(())
    }
}

#[test]
fn disaster_seeds_pass() {
    let seeds = seed_count(DEFAULT_SEED_COUNT);
    let (_, requests) = run_seeds_in_parallel(0..seeds, u64::MAX, plan, Ok);
    assert!(
        requests.acknowledged > 500 * seeds,
        "too little load: {requests:?}"
    );
}

#[test]
#[ignore = "runs for a quarter of QUORATE_SIM_STEPS steps from QUORATE_SIM_SEED"]
fn disaster_seeds_pass_in_a_long_run() {
    let first = env_number("QUORATE_SIM_SEED", 1_000_000);
    run_seeds_in_parallel(
        first..u64::MAX,
        env_number("QUORATE_SIM_STEPS", 20_000_000) / 4,
        plan,
        Ok,
    );
}

#[test]
fn checkers_detect_a_forced_recovery_that_does_not_query_the_other_groups() {
    let mut plan = plan(0);
    plan.bug = Some(Bug::RecoverWithoutQueryingOtherGroups);
    let reason = plan.run().unwrap_err();
    assert!(
        reason.contains("two owners") || reason.contains("second history"),
        "{reason}"
    );
}
