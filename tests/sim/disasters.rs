//! Simulation runs in which a cluster is split into three Raft groups, and then one group loses its quorum or all its
//! disks and is recovered by force. A cohort is the three machines of one group, numbered in the order of joining.
//!
//! Acknowledged writes may be lost, so no history is checked. The checks are instead that a slot has one owner at every
//! acknowledgement, that nodes excluded by the recovery stop, and that in the end all groups serve and have the same
//! ACL users.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures::future::{join, join_all};

use quorate::base::config::Recovery;
use quorate::base::slot::SlotRange;
use quorate::rt;
use quorate::rt::sim::{self, Bug};

use crate::cluster::{Cluster, Machine, Setup, address};
use crate::durability;
use crate::global_clients::GlobalClients;
use crate::nemesis::{heal_cuts, isolate, restart_later, sleep_random_ms};
use crate::record::History;
use crate::run::{Outcome, Plan};
use crate::seeds::{env_number, run_all};
use crate::splitting::Splitter;
use crate::workload::Worker;

/// The number of seeds in a default test run.
const SEEDS: u64 = 8;

/// Virtual time allowed for any step that needs no operator.
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy)]
pub struct Disaster {
    /// The cohort whose group fails: 0 or 1.
    cohort: usize,
    /// One voter survives. It is killed once this many splits are complete, and so misses the later ones. `None` if all
    /// disks are lost.
    splits_seen_by_survivor: Option<usize>,
    /// The other voters come back with their data after the recovery.
    old_voters_return: bool,
    /// The last cohort is down during the recovery.
    has_offline_cohort: bool,
}

pub fn plan(seed: u64) -> Plan {
    let mut plan = Plan::three_nodes(seed, &[]);
    let bit = |at: u64| (seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> (40 + at)) & 1 == 1;
    let cohort = (seed / 4 % 2) as usize;
    plan.setup.nodes = 9;
    plan.setup.splits = if bit(0) { &[0, 0] } else { &[0, 1] };
    (plan.setup.cores, plan.setup.reads_by_lease) = (if bit(1) { 3 } else { 1 }, bit(2));
    plan.disaster = Some(Disaster {
        cohort,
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
            Err(reason) if started.elapsed() > TIMEOUT => return Err(reason),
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

/// The slots that a cohort owns. Fails unless its running nodes agree on them, hold no keys of other slots, and see
/// three voters with a quorum.
fn converged_slots(cluster: &Cluster, cohort: usize) -> Result<SlotRange, String> {
    let mut all = Vec::new();
    for running in cluster
        .cohort(cohort)
        .iter()
        .filter_map(|machine| machine.running())
    {
        let state = running.state();
        if !state.has_quorum || state.voters.len() != 3 || state.members.len() != 3 {
            return Err(format!("cohort {cohort} has not settled: {state:?}"));
        }
        all.extend(running.converged_slots());
    }
    all.dedup();
    match all[..] {
        [Some(slots)] => Ok(slots),
        _ => Err(format!("cohort {cohort} has the slots {all:?}")),
    }
}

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
    pub async fn run(self, setup: Setup, history: Rc<History>) -> Result<Outcome, String> {
        let (cluster, stop) = (Cluster::new(setup), Rc::new(Cell::new(false)));
        cluster.entries.allows_data_loss.set(true);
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
        let splitter = Rc::new(Splitter {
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
        global_clients.check().await?;
        cluster.violation.take().map_or(Ok(()), Err)?;
        Ok(Outcome {
            steps: sim::steps(),
            virtual_ms: History::now() / 1_000_000,
            requests: history.counts.get(),
            digest: String::new(),
            elections: 0,
            scenarios: 1,
            splits: 2,
            aborts: 0,
        })
    }

    async fn run_scenario(self, splitter: &Rc<Splitter>) -> Result<(), String> {
        let cluster = &splitter.cluster;
        let all = || {
            (0..3)
                .map(|cohort| converged_slots(cluster, cohort))
                .collect::<Result<Vec<_>, _>>()
        };
        let victims = cluster.cohort(self.cohort);
        for seen in 0..3 {
            wait_until(cluster, || {
                (0..=seen).try_for_each(|cohort| converged_slots(cluster, cohort).map(drop))
            })
            .await?;
            run_for(cluster, 1).await?;
            if self.splits_seen_by_survivor == Some(seen) {
                cluster.kill(&victims[0]);
            }
            if seen < 2 {
                let split =
                    rt::net::with_timeout(TIMEOUT, splitter.clone().run_operator(seen + 1)).await;
                split.ok_or("a split does not end")?;
            }
        }
        // Gives all groups time to learn of each other and to acknowledge some writes.
        run_for(cluster, 3).await?;
        let before = all()?;
        self.fail_and_recover(splitter, &victims, &before).await?;
        wait_until(cluster, || all().map(drop)).await?;
        splitter.global_clients.may_lose_users.set(false);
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
        splitter: &Splitter,
        victims: &[Rc<Machine>],
        slots: &[SlotRange],
    ) -> Result<(), String> {
        let (cluster, first) = (&splitter.cluster, &victims[0]);
        let mut recovery = Recovery::default();
        let offline = if self.has_offline_cohort {
            cluster.cohort(2)
        } else {
            Vec::new()
        };
        offline.iter().for_each(|one| cluster.kill(one));
        recovery
            .down
            .extend(offline.first().map(|_| slots[2].start));
        victims.iter().for_each(|one| cluster.kill(one));
        if self.has_offline_cohort && self.cohort == 0 {
            // A user change may have reached only the offline cohort.
            splitter.global_clients.allow_user_loss();
        }
        if self.splits_seen_by_survivor.is_none() {
            recovery.as_group = Some(slots[self.cohort].start);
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
                .options
                .replace(Some(format!(" --join {}", address(first.number))));
            restart_later(cluster, machine, 500);
        }
        run_for(cluster, 1).await
    }

    /// Wipes the group and checks that its empty nodes do not become members. Then prepares the first node as
    /// `quorate restore` would.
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
            one.running()
                .is_some_and(|it| !it.state().members.is_empty())
        }) {
            return Err(format!("the empty node {} has become a member", one.number));
        }
        victims.iter().for_each(|one| cluster.wipe(one));
        let first = &victims[0];
        first.is_restoring.set(true);
        first.options.replace(Some(String::new()));
        isolate(cluster, first.number);
        restart_later(cluster, first, 100);
        run_for(cluster, 1).await?;
        cluster.kill(first);
        heal_cuts(cluster);
        let live_node = &cluster.cohort(1 - self.cohort)[0];
        first
            .options
            .replace(Some(format!(" --join {}", address(live_node.number))));
        Ok(())
    }
}

#[test]
fn disaster_seeds_pass() {
    let seeds = env_number("QUORATE_SIM_SEEDS", SEEDS);
    let (_, requests) = run_all(0..seeds, u64::MAX, plan, Ok);
    assert!(
        requests.acknowledged > 500 * seeds,
        "too little load: {requests:?}"
    );
}

#[test]
#[ignore = "runs for a quarter of QUORATE_SIM_STEPS steps from QUORATE_SIM_SEED"]
fn disasters_at_length() {
    let first = env_number("QUORATE_SIM_SEED", 1_000_000);
    run_all(
        first..u64::MAX,
        env_number("QUORATE_SIM_STEPS", 20_000_000) / 4,
        plan,
        Ok,
    );
}

#[test]
fn finds_a_forced_recovery_that_does_not_query_the_other_groups() {
    let mut plan = plan(0);
    plan.bug = Some(Bug::RecoverWithoutSurvey);
    let reason = plan.run().unwrap_err();
    assert!(
        reason.contains("two owners") || reason.contains("second history"),
        "{reason}"
    );
}
