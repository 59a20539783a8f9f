//! Simulations with `keyspace-scope cluster`, in which a client lists, counts, scans and flushes all keys of a database
//! while groups split, slots move and nodes fail. It is the only writer of that database, so it knows every reply.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use quorate::rt::sim::{self, Bug};

use crate::history::EventKind;
use crate::listeners::{self, Role, connect_to_any_node};
use crate::moving;
use crate::nemesis::{Fault, sleep_random_ms};
use crate::planted_bugs::expect_bug_detected;
use crate::reply::Reply;
use crate::run::{Plan, RunStats};
use crate::seeds::{env_number, run_seeds_in_parallel, seed_count};
use crate::splitting::SplitDriver;
use crate::transactions::TransactionFaults;
use crate::workload::Worker;

const DEFAULT_SEED_COUNT: u64 = 8;

/// The databases that no other client uses.
const DATABASES: std::ops::Range<u8> = 1..14;

struct KeyspaceClient {
    worker: Worker,
    db: u8,
    present: BTreeSet<String>,
    /// Keys whose `SET` has an unknown outcome. It may take effect at any later time.
    possible: BTreeSet<String>,
    /// A flush may still take effect, so the database is of no further use.
    has_uncertain_flush: bool,
}

impl KeyspaceClient {
    /// Sends a request through a random node.
    async fn request(&self, line: &str) -> Result<Reply, EventKind> {
        let session = connect_to_any_node(&self.worker).ok_or(EventKind::Fail)?;
        let select = [format!("SELECT {}", self.db)];
        self.worker
            .request(&session, &select)
            .await
            .map_err(|_| EventKind::Fail)?;
        let reply = self.worker.request(&session, &[line.into()]).await;
        reply.map_err(|error| error.kind)
    }

    async fn write(&mut self) {
        let key = format!("s{}", self.worker.history.next_unique_id());
        match self.request(&format!("SET {key} 1")).await {
            Ok(_) => drop(self.present.insert(key)),
            Err(EventKind::Fail) => {}
            Err(_) => drop(self.possible.insert(key)),
        }
    }

    async fn flush(&mut self) {
        match self.request("FLUSHDB").await {
            Ok(_) => self.present.clear(),
            Err(EventKind::Fail) => {}
            Err(_) => self.has_uncertain_flush = true,
        }
    }

    /// Returns the keys of a complete scan, which retries a failed step at its cursor.
    async fn scan(&self) -> Option<Vec<Reply>> {
        let (mut cursor, mut keys) = ("0".to_string(), Vec::new());
        while !self.worker.stop.get() {
            if let Ok(reply) = self.request(&format!("SCAN {cursor} COUNT 3")).await {
                keys.extend_from_slice(reply.elements()[1].elements());
                cursor = reply.elements()[0].text().into();
                if cursor == "0" {
                    return Some(keys);
                }
            }
            sleep_random_ms(0, 5).await;
        }
        None
    }

    fn check(&self, is_right: bool, command: &str, reply: &dyn std::fmt::Debug) {
        let cluster = &self.worker.cluster;
        cluster.keyspace_check_count.update(|count| count + 1);
        if !is_right {
            let (present, possible) = (&self.present, &self.possible);
            cluster.report_violation(format!(
                "{command} does not cover each slot once: {reply:?}, expected {present:?} and perhaps {possible:?}"
            ));
        }
    }

    fn check_keys(&self, command: &str, keys: &[Reply], may_repeat: bool) {
        let found = BTreeSet::from_iter(keys.iter().map(|key| key.text().to_string()));
        let is_right = (may_repeat || found.len() == keys.len())
            && self.present.is_subset(&found)
            && found
                .difference(&self.present)
                .all(|key| self.possible.contains(key));
        self.check(is_right, command, &keys);
    }

    async fn step(&mut self) -> Option<()> {
        match sim::below(20) {
            0 => self.flush().await,
            1 => {
                // A cursor from before the first split names a shard, and restarts the scan on other nodes.
                let may_repeat = !self.worker.cluster.setup.split_parent_cohorts.is_empty();
                self.check_keys("SCAN", &self.scan().await?, may_repeat);
            }
            2..6 => self.check_keys("KEYS", self.request("KEYS *").await.ok()?.elements(), false),
            6..10 => {
                let (reply, least) = (self.request("DBSIZE").await.ok()?, self.present.len());
                let is_right = (least..=least + self.possible.len())
                    .any(|count| reply == Reply::Int(count as i64));
                self.check(is_right, "DBSIZE", &reply);
            }
            _ => self.write().await,
        }
        Some(())
    }
}

pub fn start(driver: &Rc<SplitDriver>) {
    driver.spawn(run_client(driver.clone()));
    for role in [Role::Blocked, Role::Tracking, Role::Subscriber].repeat(2) {
        driver.spawn(listeners::run_client(driver.clone(), role));
    }
}

async fn run_client(driver: Rc<SplitDriver>) {
    for db in DATABASES {
        let mut client = KeyspaceClient {
            worker: (driver.new_worker)(1),
            db,
            present: BTreeSet::new(),
            possible: BTreeSet::new(),
            has_uncertain_flush: false,
        };
        while !driver.stop.get() && !client.has_uncertain_flush {
            client.step().await;
            sleep_random_ms(0, 10).await;
        }
    }
}

pub fn plan(seed: u64) -> Plan {
    let mut plan = moving::plan(seed);
    (plan.setup.is_cluster_scope, plan.setup.durability) = (true, "high");
    plan.setup.transactions = Some(TransactionFaults::Anywhere);
    plan.setup.orders_pipelines = seed % 2 == 1;
    plan
}

fn check_some_reply_was_checked(outcome: RunStats) -> Result<RunStats, String> {
    match outcome.keyspace_checks.min(outcome.listener_checks) {
        0 => Err(format!("a client has checked nothing: {outcome:?}")),
        _ => Ok(outcome),
    }
}

#[test]
fn scope_seeds_pass() {
    run_seeds_in_parallel(
        0..seed_count(DEFAULT_SEED_COUNT),
        u64::MAX,
        plan,
        check_some_reply_was_checked,
    );
}

#[test]
#[ignore = "runs for QUORATE_SIM_STEPS steps from QUORATE_SIM_SEED"]
fn scope_seeds_pass_in_a_long_run() {
    let first = env_number("QUORATE_SIM_SEED", 1_000_000);
    let steps_max = env_number("QUORATE_SIM_STEPS", 20_000_000);
    run_seeds_in_parallel(first..u64::MAX, steps_max, plan, Ok);
}

#[test]
fn checkers_detect_a_fan_out_without_the_coverage_check() {
    let broken = |seed| {
        let mut plan = moving::two_groups(seed);
        (plan.bug, plan.duration) = (Some(Bug::SkipCoverageCheck), Duration::from_secs(2));
        plan.setup.is_cluster_scope = true;
        plan
    };
    expect_bug_detected(
        "a fan-out without the coverage check",
        broken,
        |reason| reason.contains("does not cover each slot once"),
        |plan| Plan { bug: None, ..plan },
    );
}

#[test]
fn checkers_detect_an_unreported_gap_in_an_event_stream() {
    let broken = |seed| {
        let mut plan = moving::two_groups(seed);
        (plan.bug, plan.faults, plan.nemesis_count) =
            (Some(Bug::IgnoreEventGaps), vec![Fault::Stop], 1);
        // Later faults would close the connection of the client that has missed a write.
        plan.duration = Duration::from_secs(2);
        (plan.setup.is_cluster_scope, plan.setup.has_slot_moves) = (true, false);
        plan
    };
    expect_bug_detected(
        "an unreported gap",
        broken,
        |reason| reason.contains("a Subscriber client"),
        |plan| Plan { bug: None, ..plan },
    );
}
