//! Eventually consistent databases under faults: writes on all sides of network partitions, a clock that is an hour off
//! and jumps, nodes that are unreachable for many rounds of anti-entropy, nodes whose disks are wiped, full
//! memory, and rolling restarts. Meanwhile sessions are renewed on one node, and expire on those that it cannot reach.
//!
//! Once all faults are healed, the nodes must converge: each key has its last write, each counter the sum of all
//! acknowledged `INCR`s, each renewed session exists, and no deleted key reappears.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures::channel::oneshot;
use quorate::rt;
use quorate::rt::sim::{self, Bug};

use crate::cluster::{Cluster, Cores, Machine};
use crate::nemesis::{isolate, reset_all_links, sleep_random_ms, spawn_on_node};
use crate::reply::Reply;
use crate::run::Plan;

/// How long a reply may take.
const REPLY_TIMEOUT: Duration = Duration::from_secs(12);
/// How long the nodes may take to agree once all faults are healed.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum error of the cluster-wide clock that timestamps writes. If one write starts more than this long after
/// another has completed, the later write must win.
const CLOCK_ERROR_MS: u64 = 1000;

/// The number of string keys, of counters, and of keys that each round deletes.
const KEYS_PER_KIND: u64 = 6;

/// An acknowledged `SET`.
struct AckedWrite {
    value: String,
    started: Instant,
    ended: Instant,
}

/// The acknowledged writes, from which the expected final values follow.
#[derive(Default)]
struct Oracle {
    acked_sets: RefCell<BTreeMap<String, Vec<AckedWrite>>>,
    counter_sums: RefCell<BTreeMap<String, i64>>,
    deleted_keys: RefCell<Vec<String>>,
    /// Keys that only one node writes, with their values.
    owned_keys: RefCell<BTreeMap<String, Reply>>,
    last_value: Cell<u64>,
}

/// Sends `request` to database 14, which is eventually consistent, over a new connection.
async fn send(machine: &Rc<Machine>, request: &str) -> Result<Reply, String> {
    let session = machine.connect().ok_or("the node is down")?;
    let requests = ["SELECT 14".to_string(), request.to_string()];
    session
        .send_and_await_last_reply(&requests, REPLY_TIMEOUT)
        .await
}

/// Retries on errors, such as while the node is loading.
async fn send_with_retries(machine: &Rc<Machine>, request: &str) -> Result<Reply, String> {
    let started = Instant::now();
    loop {
        match send(machine, request).await {
            Ok(Reply::Error(_)) | Err(_) if started.elapsed() < CONVERGE_TIMEOUT => {
                rt::sleep(Duration::from_millis(100)).await;
            }
            Ok(Reply::Error(reason)) | Err(reason) => {
                return Err(format!("node {}: {request}: {reason}", machine.number));
            }
            Ok(reply) => return Ok(reply),
        }
    }
}

impl Oracle {
    /// Sends random `SET`s and `INCR`s to one node until `stop` is set, and records those that are acknowledged.
    async fn run_writer(self: Rc<Self>, machine: Rc<Machine>, stop: Rc<Cell<bool>>) {
        while !stop.get() {
            let (key, started) = (sim::below(KEYS_PER_KIND), Instant::now());
            let is_count = sim::below(2) == 0;
            self.last_value.set(self.last_value.get() + 1);
            let value = self.last_value.get().to_string();
            let request = match is_count {
                true => format!("INCR count{key}"),
                false => format!("SET key{key} {value}"),
            };
            match send(&machine, &request).await {
                Ok(Reply::Int(_)) if is_count => {
                    *self
                        .counter_sums
                        .borrow_mut()
                        .entry(format!("count{key}"))
                        .or_default() += 1;
                }
                Ok(Reply::Text(_)) => {
                    let ended = Instant::now();
                    let written = AckedWrite {
                        value,
                        started,
                        ended,
                    };
                    let mut values = self.acked_sets.borrow_mut();
                    values.entry(format!("key{key}")).or_default().push(written);
                }
                other => panic!("{request}: {other:?}"),
            }
            sleep_random_ms(5, 100).await;
        }
    }

    /// Runs a command on a key that only `machine` writes, and records the result.
    async fn write_owned(
        &self,
        machine: &Rc<Machine>,
        key: &str,
        request: &str,
    ) -> Result<(), String> {
        send_with_retries(machine, &request.replace('#', key)).await?;
        let value = send_with_retries(machine, &format!("GET {key}")).await?;
        self.owned_keys.borrow_mut().insert(key.into(), value);
        Ok(())
    }

    /// Gives each node a session and two counters that expire soon, and returns once they have spread.
    async fn start_sessions(&self, cluster: &Cluster) -> Result<(), String> {
        for machine in &cluster.machines {
            let number = machine.number;
            for (key, request) in [
                ("session", "SET # ada"),
                ("visits", "INCR #"),
                ("limit", "INCR #"),
            ] {
                self.write_owned(machine, &format!("{key}{number}"), request)
                    .await?;
                send(machine, &format!("PEXPIRE {key}{number} 900")).await?;
            }
        }
        rt::sleep(Duration::from_millis(400)).await;
        Ok(())
    }

    /// Renews a node's session and one of its counters, and starts the other one again after its expiry.
    async fn renew_sessions(&self, machines: &[Rc<Machine>]) -> Result<(), String> {
        for machine in machines {
            for key in ["session", "visits"] {
                let key = format!("{key}{}", machine.number);
                self.write_owned(machine, &key, "EXPIRE # 86400").await?;
            }
        }
        rt::sleep(Duration::from_secs(1)).await;
        for machine in machines {
            for key in ["visits", "limit"] {
                let key = format!("{key}{}", machine.number);
                self.write_owned(machine, &key, "INCR #").await?;
            }
        }
        Ok(())
    }

    /// Waits until all nodes agree, and returns the value of each key.
    async fn await_agreement(
        &self,
        cluster: &Rc<Cluster>,
    ) -> Result<BTreeMap<String, Reply>, String> {
        let keys = (0..KEYS_PER_KIND).flat_map(|n| [format!("key{n}"), format!("count{n}")]);
        let keys: Vec<String> = keys
            .chain(self.deleted_keys.borrow().iter().cloned())
            .chain(self.owned_keys.borrow().keys().cloned())
            .collect();
        let (started, mut all, mut since) = (Instant::now(), Vec::new(), Instant::now());
        while started.elapsed() < CONVERGE_TIMEOUT {
            let mut now = Vec::new();
            for machine in &cluster.machines {
                let reply = send_with_retries(machine, &format!("MGET {}", keys.join(" "))).await?;
                now.push(reply.elements().to_vec());
            }
            let is_same = now.iter().all(|one| *one == now[0]);
            if !is_same || now != all {
                since = Instant::now();
            }
            // The values must stay unchanged for another anti-entropy round.
            if is_same && since.elapsed() > Duration::from_secs(7) {
                let found = keys.into_iter().zip(now.swap_remove(0));
                return Ok(found.collect());
            }
            all = now;
            rt::sleep(Duration::from_millis(300)).await;
        }
        Err(format!("no agreement: {all:?}"))
    }

    fn check(&self, found: &BTreeMap<String, Reply>) -> Result<(), String> {
        for key in self.deleted_keys.borrow().iter() {
            if found[key] != Reply::Nil {
                return Err(format!(
                    "{key} was deleted, but reappeared: {:?}",
                    found[key]
                ));
            }
        }
        for (key, value) in self.owned_keys.borrow().iter() {
            if found[key] != *value {
                return Err(format!(
                    "{key} is {:?}, but its writer saw {value:?}",
                    found[key]
                ));
            }
        }
        for (key, sum) in self.counter_sums.borrow().iter() {
            if found[key] != Reply::Text(sum.to_string()) {
                return Err(format!(
                    "{key} is {:?}, but {sum} increments were acknowledged",
                    found[key]
                ));
            }
        }
        for (key, all) in self.acked_sets.borrow().iter() {
            let is_found = |one: &&AckedWrite| found[key] == Reply::Text(one.value.clone());
            let Some(winner) = all.iter().find(is_found) else {
                return Err(format!("{key} is {:?}, which nobody wrote", found[key]));
            };
            let limit = winner.ended + Duration::from_millis(CLOCK_ERROR_MS);
            if let Some(later) = all.iter().find(|one| one.started > limit) {
                let (value, late) = (&later.value, later.started - winner.ended);
                return Err(format!(
                    "{key} is {:?}, and {late:?} later {value} was written",
                    found[key]
                ));
            }
        }
        Ok(())
    }
}

/// The fault that a round injects.
#[derive(Clone, Copy, PartialEq)]
enum RoundFault {
    /// The network is partitioned, and all nodes keep accepting writes.
    Partition,
    /// One node is unreachable for many rounds of anti-entropy.
    LongOutage,
    /// One node is unreachable, while the others delete more keys than they have room for tombstones, and restart.
    Deletes,
    /// One node is killed, and may lose its disk. It has not learnt of a `DEL` between its increments.
    Crash,
    /// Each node in turn increments a counter, stops at once, and starts again.
    RollingRestart,
    /// The database is flushed while one node is cut off and keeps writing.
    Flush,
    /// The same, but a full node evicts all earlier keys.
    Eviction,
}

/// This leaves room for about a thousand tombstones. A simulated node reports more memory in use, so it is always full.
const SMALL_MEMORY: &str = "CONFIG SET maxmemory 2mb maxmemory-policy allkeys-lru";
const UNLIMITED_MEMORY: &str = "CONFIG SET maxmemory 0";

async fn sleep_past_clock_error() {
    rt::sleep(Duration::from_millis(CLOCK_ERROR_MS)).await;
}

/// Writes large values until the first is evicted, and with it everything older.
async fn evict_all(machine: &Rc<Machine>) -> Result<(), String> {
    sleep_past_clock_error().await;
    send_with_retries(machine, SMALL_MEMORY).await?;
    let value = "x".repeat(50_000);
    for number in 0..1000 {
        send_with_retries(machine, &format!("SET filler{number} {value}")).await?;
        rt::sleep(Duration::from_millis(10)).await;
        if send(machine, "EXISTS filler0").await? == Reply::Int(0) {
            return send_with_retries(machine, UNLIMITED_MEMORY).await.map(drop);
        }
    }
    Err("nothing was evicted".into())
}

/// Cuts `victim` off right after it has received many keys, and deletes them until their tombstones are dropped.
async fn delete_many(
    cluster: &Cluster,
    oracle: &Oracle,
    victim: &Rc<Machine>,
    other: &Rc<Machine>,
) -> Result<(), String> {
    let keys = Vec::from_iter((0..3000).map(|number| format!("many{number}")));
    // They lose this limit when they restart.
    for machine in (cluster.machines.iter()).filter(|one| one.number != victim.number) {
        send_with_retries(machine, SMALL_MEMORY).await?;
    }
    send_with_retries(other, &format!("MSET {} 1", keys.join(" 1 "))).await?;
    let exists = format!("EXISTS {}", keys.join(" "));
    while send(victim, &exists).await? != Reply::Int(keys.len() as i64) {
        rt::sleep(Duration::from_millis(20)).await;
    }
    isolate(cluster, victim.number);
    // This write must survive, although it is older than the data of the dropped tombstones.
    oracle.write_owned(victim, "alone", "SET # 1").await?;
    sleep_past_clock_error().await;
    send_with_retries(other, &format!("MSET {} 2", keys.join(" 2 "))).await?;
    send(other, &format!("DEL {}", keys.join(" "))).await?;
    (oracle.deleted_keys.borrow_mut()).extend(keys.into_iter().step_by(100));
    Ok(())
}

async fn await_dropped_tombstones(machine: &Rc<Machine>) -> Result<(), String> {
    let started = Instant::now();
    while started.elapsed() < CONVERGE_TIMEOUT {
        let Reply::Text(info) = send(machine, "INFO eventual").await? else {
            return Err("no INFO".into());
        };
        let count = |line: &str| {
            line.strip_prefix("eventual_deletes_remembered:")?
                .parse()
                .ok()
        };
        if info
            .lines()
            .find_map(count)
            .is_some_and(|count: u64| count < 1500)
        {
            return Ok(());
        }
        rt::sleep(Duration::from_secs(1)).await;
    }
    Err("the tombstones exceed their budget".into())
}

/// Cuts `other` off, which then deletes a counter between two increments of `victim`.
async fn divide_counter(
    cluster: &Cluster,
    oracle: &Oracle,
    victim: &Rc<Machine>,
    other: &Rc<Machine>,
) -> Result<(), String> {
    isolate(cluster, other.number);
    for (machine, request) in [
        (victim, "INCRBY n 100"),
        (other, "DEL n"),
        (victim, "INCR n"),
    ] {
        send(machine, request).await?;
        sleep_past_clock_error().await;
    }
    (oracle.owned_keys.borrow_mut()).insert("n".into(), Reply::Text("1".into()));
    Ok(())
}

/// An orderly stop, and a start.
async fn restart(cluster: &Rc<Cluster>, machine: &Rc<Machine>) -> Result<(), String> {
    let (done, is_done) = oneshot::channel();
    spawn_on_node(machine, |running| async move {
        running.finish_eventual_sync().await;
        let _ = done.send(());
    });
    is_done.await.map_err(|_| "the node is down")?;
    cluster.kill(machine);
    cluster.start(machine);
    send_with_retries(machine, "GET nothing").await.map(drop)
}

async fn restart_one_by_one(cluster: &Rc<Cluster>, oracle: &Oracle) -> Result<(), String> {
    for machine in &cluster.machines {
        send_with_retries(machine, "INCR count0").await?;
        *oracle
            .counter_sums
            .borrow_mut()
            .entry("count0".into())
            .or_default() += 1;
        restart(cluster, machine).await?;
    }
    Ok(())
}

/// Injects `fault` at `victim`, or anywhere if it is a partition. Returns the nodes whose writes must survive.
async fn inject(
    cluster: &Rc<Cluster>,
    oracle: &Oracle,
    (fault, victim): (RoundFault, &Rc<Machine>),
) -> Result<Vec<Rc<Machine>>, String> {
    if fault == RoundFault::RollingRestart {
        restart_one_by_one(cluster, oracle).await?;
        return Ok(cluster.machines.to_vec());
    }
    let other = cluster.machine(1 + victim.number % 3);
    if fault == RoundFault::Crash {
        divide_counter(cluster, oracle, victim, other).await?;
        cluster.kill(victim);
        reset_all_links(cluster);
        cluster.start(victim);
        oracle.await_agreement(cluster).await?;
    }
    oracle.start_sessions(cluster).await?;
    if matches!(fault, RoundFault::Flush | RoundFault::Eviction) {
        isolate(cluster, victim.number);
        match fault {
            RoundFault::Flush => drop(send(other, "FLUSHDB").await?),
            _ => evict_all(other).await?,
        }
        oracle.acked_sets.take();
        oracle.counter_sums.take();
        (oracle.owned_keys.borrow_mut().values_mut()).for_each(|value| *value = Reply::Nil);
        sleep_past_clock_error().await;
        return Ok(cluster.machines.to_vec());
    }
    match fault {
        RoundFault::Crash if sim::below(2) == 0 => cluster.wipe(victim),
        RoundFault::Crash => cluster.kill(victim),
        RoundFault::Deletes => delete_many(cluster, oracle, victim, other).await?,
        RoundFault::Partition if sim::below(3) == 0 => {
            (1..=3).for_each(|one| isolate(cluster, one))
        }
        _ => isolate(cluster, victim.number),
    }
    let mut writers = cluster.machines.to_vec();
    if fault != RoundFault::Partition {
        writers.retain(|machine| machine.number != victim.number);
        for key in ["session", "visits", "limit"] {
            let key = format!("{key}{}", victim.number);
            oracle.owned_keys.borrow_mut().insert(key, Reply::Nil);
        }
    }
    oracle.renew_sessions(&writers).await?;
    if fault == RoundFault::Deletes {
        for machine in &writers {
            await_dropped_tombstones(machine).await?;
        }
        for machine in &writers {
            restart(cluster, machine).await?;
        }
    }
    Ok(writers)
}

async fn run_rounds(seed: u64, rounds: &'static [RoundFault]) -> Result<(), String> {
    let mut setup = Plan::three_nodes(seed, &[]).setup;
    (setup.has_eventually_consistent_db, setup.cores) =
        (true, [Cores::One, Cores::Mixed][seed as usize % 2]);
    let cluster = Cluster::new(setup);
    cluster.machines.iter().for_each(|one| cluster.start(one));
    let oracle = Rc::new(Oracle::default());
    for machine in &cluster.machines {
        send_with_retries(machine, "GET nothing").await?;
    }
    for (number, round) in rounds.iter().enumerate() {
        // Only one clock is skewed. The cluster-wide time is the median of the nodes' clocks, so two skewed clocks of
        // three would move it.
        let off_ms = [0, 3_600_000, -3_600_000, 5000][sim::below(4) as usize];
        sim::set_clock_offset(1 + seed % 3, off_ms);
        let doomed: Vec<String> = (0..KEYS_PER_KIND)
            .map(|n| format!("gone{number}:{n}"))
            .collect();
        for key in &doomed {
            send_with_retries(cluster.random_machine(), &format!("SET {key} 1")).await?;
        }
        for machine in &cluster.machines {
            for key in &doomed {
                let started = Instant::now();
                while send_with_retries(machine, &format!("GET {key}")).await? == Reply::Nil {
                    rt::sleep(Duration::from_millis(50)).await;
                    if started.elapsed() > CONVERGE_TIMEOUT {
                        return Err(format!("node {} never received {key}", machine.number));
                    }
                }
            }
        }
        // Resets some counters, so that all sides of the coming fault recreate them.
        for key in (0..KEYS_PER_KIND).map(|n| format!("count{n}")) {
            if sim::below(2) == 0 {
                send_with_retries(cluster.random_machine(), &format!("DEL {key}")).await?;
                oracle.counter_sums.borrow_mut().remove(&key);
            }
        }
        // Waits until all increments have replicated, so that a crash loses none.
        oracle.await_agreement(&cluster).await?;
        let victim = cluster.random_machine().clone();
        let stop = Rc::new(Cell::new(false));
        for machine in inject(&cluster, &oracle, (*round, &victim)).await? {
            rt::spawn(oracle.clone().run_writer(machine, stop.clone()));
        }
        let others = cluster
            .machines
            .iter()
            .filter(|one| one.number != victim.number);
        let other = others.last().expect("three machines").clone();
        for key in doomed {
            send(&other, &format!("DEL {key}")).await?;
            oracle.deleted_keys.borrow_mut().push(key);
        }
        match round {
            RoundFault::LongOutage => sleep_random_ms(14_000, 16_000).await,
            _ => sleep_random_ms(1000, 5000).await,
        }
        let jumps_ms = [0, 3_600_000, -3_600_000][sim::below(3) as usize];
        sim::set_clock_offset(1 + seed % 3, jumps_ms);
        sleep_random_ms(500, 1000).await;
        reset_all_links(&cluster);
        cluster.power_up(&victim);
        if !victim.is_up() {
            cluster.start(&victim);
        }
        sleep_random_ms(100, 1000).await;
        stop.set(true);
        rt::sleep(Duration::from_secs(1)).await;
        let found = oracle.await_agreement(&cluster).await?;
        oracle
            .check(&found)
            .map_err(|reason| format!("round {number}: {reason}"))?;
    }
    cluster.violation.take().map_or(Ok(()), Err)
}

fn run(seed: u64, rounds: &'static [RoundFault], bug: Option<Bug>) -> Result<(), String> {
    let thread = std::thread::Builder::new().stack_size(16 * 1024 * 1024);
    let running = thread.spawn(move || {
        sim::run(seed, async move {
            sim::plant_bug(bug);
            run_rounds(seed, rounds).await
        })
    });
    let panicked = |_| Err("a panic".to_string());
    running.expect("a thread").join().unwrap_or_else(panicked)
}

#[test]
fn eventually_consistent_databases_converge_under_faults() {
    for seed in 0..3 {
        let result = run(
            seed,
            &[
                RoundFault::Partition,
                RoundFault::LongOutage,
                RoundFault::Crash,
                RoundFault::RollingRestart,
                RoundFault::Flush,
                RoundFault::Partition,
            ],
            None,
        );
        assert_eq!(result, Ok(()), "seed {seed}");
    }
}

#[test]
fn eventually_consistent_databases_converge_with_little_memory() {
    for seed in 0..2 {
        let rounds = &[RoundFault::Deletes, RoundFault::Eviction];
        assert_eq!(run(seed, rounds, None), Ok(()), "seed {seed}");
    }
}

/// Injects a bug to show that the checks can fail.
#[test]
fn checkers_detect_tombstones_that_are_purged_too_early() {
    let found = (0..40).find_map(|seed| {
        run(
            seed,
            &[RoundFault::Partition],
            Some(Bug::PurgeTombstonesEarly),
        )
        .err()
    });
    assert!(
        found
            .as_ref()
            .is_some_and(|reason| reason.contains("was deleted")),
        "{found:?}"
    );
}
