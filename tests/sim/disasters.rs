//! Seeds in which a cluster splits twice, and then one of its groups loses its quorum or all its disks.
//!
//! Acknowledged writes are lost then, so no history is checked. What has to hold: at every acknowledgement the slot has one
//! owner, the nodes that were left behind stop, and in the end all groups serve and have the same users.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures::future::{join, join_all};

use quorate::config::Recovery;
use quorate::rt;
use quorate::rt::sim::{self, Bug};
use quorate::slot::SlotRange;

use crate::bystanders::Bystanders;
use crate::cluster::{Cluster, Machine, Setup, address};
use crate::durability;
use crate::nemesis::{come_back, cut_off, heal_cuts, pause};
use crate::record::History;
use crate::run::{Outcome, Plan};
use crate::seeds::{number, run_all};
use crate::splitting::Splitter;
use crate::workload::Worker;

/// Seeds that every change runs.
const SEEDS: u64 = 8;

/// How long anything may take that needs no operator, in virtual time.
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy)]
pub struct Disaster {
    /// The cohort whose group is struck: 0 or 1.
    cohort: usize,
    /// One voter survives, which has been down since this many splits were complete. `None`: all disks are lost.
    survivor_has_seen: Option<usize>,
    /// The other voters come back with their data after the recovery.
    has_zombies: bool,
    /// The last cohort is down during the recovery.
    has_absentees: bool,
}

pub fn plan(seed: u64) -> Plan {
    let mut plan = Plan::of_three(seed, &[]);
    let bit = |at: u64| (seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> (40 + at)) & 1 == 1;
    let cohort = (seed / 4 % 2) as usize;
    plan.setup.nodes = 9;
    plan.setup.splits = if bit(0) { &[0, 0] } else { &[0, 1] };
    (plan.setup.cores, plan.setup.reads_by_lease) = (if bit(1) { 3 } else { 1 }, bit(2));
    plan.disaster = Some(Disaster {
        cohort,
        survivor_has_seen: [Some(0), Some(1), Some(2), None][seed as usize % 4]
            .map(|seen| seen.max(cohort)),
        has_zombies: bit(3),
        has_absentees: bit(4),
    });
    plan
}

/// Waits until `check` succeeds.
async fn until(cluster: &Cluster, check: impl Fn() -> Result<(), String>) -> Result<(), String> {
    let begun = Instant::now();
    loop {
        cluster.machines.iter().for_each(|one| cluster.look(one));
        if let Some(why) = cluster.alarm.take() {
            return Err(why);
        }
        match check() {
            Err(why) if begun.elapsed() > PATIENCE => return Err(why),
            Err(_) => pause(20, 80).await,
            Ok(()) => return Ok(()),
        }
    }
}

/// Lets the clients work for about so long.
async fn watch(cluster: &Cluster, seconds: u64) -> Result<(), String> {
    let end = Instant::now() + Duration::from_secs(seconds);
    until(cluster, || {
        (Instant::now() > end).then_some(()).ok_or(String::new())
    })
    .await
}

/// The slots of a cohort, if its running nodes agree, hold no other keys, and see three voters with a quorum.
fn settled(cluster: &Cluster, cohort: usize) -> Result<SlotRange, String> {
    let mut all = Vec::new();
    for running in cluster
        .cohort(cohort)
        .iter()
        .filter_map(|one| one.running())
    {
        let state = running.state();
        if !state.has_quorum || state.voters.len() != 3 || state.members.len() != 3 {
            return Err(format!("cohort {cohort} has not settled: {state:?}"));
        }
        all.extend(running.settled_slots());
    }
    all.dedup();
    match all[..] {
        [Some(slots)] => Ok(slots),
        _ => Err(format!("cohort {cohort} has the slots {all:?}")),
    }
}

async fn write_markers(worker: Worker) {
    while !worker.stop.get() {
        if let Some(session) = worker.cluster.machine(worker.home).connect() {
            drop(worker.marker(&session).await);
        }
        pause(0, 120).await;
    }
}

impl Disaster {
    /// # Errors
    /// What did not hold.
    pub async fn run(self, setup: Setup, history: Rc<History>) -> Result<Outcome, String> {
        let (cluster, stop) = (Cluster::new(setup), Rc::new(Cell::new(false)));
        cluster.entries.has_disasters.set(true);
        durability::watch(&cluster);
        cluster.machines.iter().for_each(|one| cluster.start(one));
        let shared = (cluster.clone(), history.clone(), stop.clone());
        let worker = move |home| Worker {
            cluster: shared.0.clone(),
            history: shared.1.clone(),
            home,
            stop: shared.2.clone(),
            name: home,
        };
        let bystanders = Bystanders::new(worker(1));
        let writers = join_all(
            cluster
                .machines
                .iter()
                .map(|one| write_markers(worker(one.number))),
        );
        let splitter = Rc::new(Splitter {
            cluster: cluster.clone(),
            ambushes: Vec::new(),
            stop: stop.clone(),
            clients: Rc::default(),
            worker: Box::new(worker),
            bystanders: bystanders.clone(),
        });
        let story = async {
            let told = self.tell(&splitter).await;
            stop.set(true);
            told
        };
        join(story, join(writers, bystanders.clone().act()))
            .await
            .0?;
        bystanders.check().await?;
        cluster.alarm.take().map_or(Ok(()), Err)?;
        Ok(Outcome {
            steps: sim::steps(),
            virtual_ms: History::now() / 1_000_000,
            asked: history.counts.get(),
            digest: String::new(),
            elections: 0,
            stories: 1,
            splits: 2,
            aborts: 0,
        })
    }

    async fn tell(self, splitter: &Rc<Splitter>) -> Result<(), String> {
        let cluster = &splitter.cluster;
        let all = || {
            (0..3)
                .map(|cohort| settled(cluster, cohort))
                .collect::<Result<Vec<_>, _>>()
        };
        let struck = cluster.cohort(self.cohort);
        for seen in 0..3 {
            until(cluster, || {
                (0..=seen).try_for_each(|cohort| settled(cluster, cohort).map(drop))
            })
            .await?;
            watch(cluster, 1).await?;
            if self.survivor_has_seen == Some(seen) {
                cluster.kill(&struck[0]);
            }
            if seen < 2 {
                let split = rt::net::within(PATIENCE, splitter.clone().operate(seen + 1)).await;
                split.ok_or("a split does not end")?;
            }
        }
        // All groups learn of each other, and have acknowledged something.
        watch(cluster, 3).await?;
        let before = all()?;
        self.strike(splitter, &struck, &before).await?;
        until(cluster, || all().map(drop)).await?;
        splitter.bystanders.may_forget.set(false);
        watch(cluster, 3).await?;
        match all()? {
            after if after == before => Ok(()),
            after => Err(format!(
                "the groups had the slots {before:?}, and have {after:?}"
            )),
        }
    }

    /// The disaster, and what the operator does about it.
    async fn strike(
        self,
        splitter: &Splitter,
        struck: &[Rc<Machine>],
        slots: &[SlotRange],
    ) -> Result<(), String> {
        let (cluster, first) = (&splitter.cluster, &struck[0]);
        let mut recovery = Recovery::default();
        let absentees = if self.has_absentees {
            cluster.cohort(2)
        } else {
            Vec::new()
        };
        absentees.iter().for_each(|one| cluster.kill(one));
        recovery
            .down
            .extend(absentees.first().map(|_| slots[2].start));
        struck.iter().for_each(|one| cluster.kill(one));
        if self.has_absentees && self.cohort == 0 {
            // A change may have reached only them.
            splitter.bystanders.forget_users();
        }
        if self.survivor_has_seen.is_none() {
            recovery.as_group = Some(slots[self.cohort].start);
            self.lose_all_disks(cluster, struck).await?;
        }
        cluster.recover(first, recovery).await?;
        first.is_scratch.set(false);
        cluster.start(first);
        absentees
            .iter()
            .for_each(|one| come_back(cluster, one, 3000));
        watch(cluster, 2).await?;
        if self.has_zombies && self.survivor_has_seen.is_some() {
            for zombie in &struck[1..] {
                zombie.is_superseded.set(true);
                come_back(cluster, zombie, 100);
            }
            let are_fenced = || struck[1..].iter().all(|one| one.is_fenced.get());
            until(cluster, || {
                are_fenced()
                    .then_some(())
                    .ok_or("an old voter still runs".into())
            })
            .await?;
        }
        for machine in &struck[1..] {
            cluster.wipe(machine);
            machine
                .options
                .replace(Some(format!(" --join {}", address(first.number))));
            come_back(cluster, machine, 500);
        }
        watch(cluster, 1).await
    }

    /// Starts the empty nodes as usual first. Then leaves on the first one what `quorate restore` makes of a backup.
    async fn lose_all_disks(
        self,
        cluster: &Rc<Cluster>,
        struck: &[Rc<Machine>],
    ) -> Result<(), String> {
        struck.iter().for_each(|one| cluster.wipe(one));
        watch(cluster, 2).await?;
        for machine in struck {
            machine.joins.set(false);
            come_back(cluster, machine, 100);
        }
        watch(cluster, 3).await?;
        if let Some(one) = struck.iter().find(|one| {
            one.running()
                .is_some_and(|it| !it.state().members.is_empty())
        }) {
            return Err(format!("the empty node {} has become a member", one.number));
        }
        struck.iter().for_each(|one| cluster.wipe(one));
        let first = &struck[0];
        first.is_scratch.set(true);
        first.options.replace(Some(String::new()));
        cut_off(cluster, first.number);
        come_back(cluster, first, 100);
        watch(cluster, 1).await?;
        cluster.kill(first);
        heal_cuts(cluster);
        let living = &cluster.cohort(1 - self.cohort)[0];
        first
            .options
            .replace(Some(format!(" --join {}", address(living.number))));
        Ok(())
    }
}

#[test]
fn disaster_seeds_hold() {
    let seeds = number("QUORATE_SIM_SEEDS", SEEDS);
    let (_, asked) = run_all(0..seeds, u64::MAX, plan, Ok);
    assert!(
        asked.acknowledged > 500 * seeds,
        "too little load: {asked:?}"
    );
}

#[test]
#[ignore = "runs for a quarter of QUORATE_SIM_STEPS steps from QUORATE_SIM_SEED"]
fn disasters_at_length() {
    let first = number("QUORATE_SIM_SEED", 1_000_000);
    run_all(
        first..u64::MAX,
        number("QUORATE_SIM_STEPS", 20_000_000) / 4,
        plan,
        Ok,
    );
}

#[test]
fn finds_a_recovery_that_does_not_ask_the_other_groups() {
    let mut plan = plan(0);
    plan.bug = Some(Bug::RecoverWithoutSurvey);
    let why = plan.run().unwrap_err();
    assert!(
        why.contains("two owners") || why.contains("second history"),
        "{why}"
    );
}
