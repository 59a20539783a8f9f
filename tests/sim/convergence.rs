//! The end of a run: once all faults are healed, the cluster must converge and serve.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;
use std::time::{Duration, Instant};

use quorate::data::value::Digest;
use quorate::rt;

use crate::cluster::{Cluster, Machine, Session};
use crate::history::EventKind;
use crate::nemesis;
use crate::outages;
use crate::pipelines;
use crate::record::Generations;
use crate::splitting;
use crate::workload::{RequestError, Worker};

/// Virtual time allowed for the cluster to converge, and then for each node to answer its final requests.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(90);

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Heals all faults, starts all nodes, and waits until all clients have finished, all splits are complete, and the
/// nodes of each Raft group agree. Returns the digest of the whole dataset.
///
/// # Errors
/// Nodes diverge, do not converge in time, or have violated an invariant.
pub async fn converge(cluster: &Rc<Cluster>, clients: &Cell<u64>) -> Result<String, String> {
    nemesis::heal_all(cluster);
    for machine in &cluster.machines {
        machine.disk.sync_us_max.set(2000);
        machine.disk.is_stalled.set(false);
        outages::end_all(machine);
    }
    let (mut groups, mut complete) = (BTreeMap::new(), Ok(()));
    let started = Instant::now();
    while started.elapsed() < CONVERGE_TIMEOUT {
        rt::sleep(RETRY_INTERVAL).await;
        start_all(cluster)?;
        let digest = |one: &Rc<Machine>| one.running()?.digest();
        groups.clear();
        for machine in cluster.data_machines() {
            let digests: &mut Vec<_> = groups.entry(machine.group.get()).or_default();
            digests.push(digest(machine));
        }
        let witnesses = cluster.machines.iter().filter(|one| one.is_witness);
        for witness in witnesses.filter_map(digest) {
            if witness.1 != Digest::default() {
                return Err(format!("a witness has keys: {witness:?}"));
            }
        }
        if cluster.setup.is_partitioned() {
            complete = splitting::check_complete(cluster);
        }
        let is_caught_up = |digests: &Vec<Option<(u64, Digest)>>| {
            let index = |one: &Option<(u64, _)>| one.as_ref().map_or(0, |one| one.0);
            let first = index(&digests[0]);
            first > 0 && digests.iter().all(|one| index(one) == first)
        };
        if clients.get() > 0 || complete.is_err() || !groups.values().all(is_caught_up) {
            continue;
        }
        let mut sum = Digest::default();
        for (group, digests) in &groups {
            if digests.iter().any(|one| *one != digests[0]) {
                return Err(format!("the nodes of group {group} differ: {digests:?}"));
            }
            sum += digests[0].unwrap_or_default().1;
        }
        return Ok(sum.to_string());
    }
    Err(format!(
        "no agreement {CONVERGE_TIMEOUT:?} after all was healed, {} clients wait: {complete:?} {groups:?}\n{}",
        clients.get(),
        format_states(cluster)
    ))
}

fn start_all(cluster: &Rc<Cluster>) -> Result<(), String> {
    for machine in &cluster.machines {
        cluster.check_invariants(machine);
        if machine.disk.is_broken.replace(false) {
            cluster.kill(machine);
        }
        cluster.power_up(machine);
        if !machine.is_up() {
            cluster.start(machine);
        }
    }
    cluster.violation.take().map_or(Ok(()), Err)
}

/// The state of every node, one per line.
fn format_states(cluster: &Cluster) -> String {
    let state = |machine: &Rc<Machine>| {
        let state = machine.running().map(|running| running.state());
        format!("{}: {state:?}", machine.number)
    };
    let states: Vec<String> = cluster.machines.iter().map(state).collect();
    states.join("\n")
}

/// A request that every node must answer at the end of a run.
#[derive(Debug, Clone, Copy)]
enum FinalRequest {
    Write,
    Register(u64),
    List(u64),
    Strings(u64),
    Queue(u64),
    Pipelined(u64),
}

impl FinalRequest {
    /// One write, then a read of every key that was ever in use.
    fn all(generations: Generations, has_pipelines: bool) -> impl Iterator<Item = FinalRequest> {
        let registers = (0..=generations.registers).flat_map(Generations::keys);
        let lists = (0..=generations.lists).flat_map(Generations::keys);
        let texts = 0..=generations.strings;
        let queues = (0..=generations.queues).flat_map(Generations::keys);
        let reads = registers
            .map(FinalRequest::Register)
            .chain(lists.map(FinalRequest::List));
        let reads = reads.chain(texts.map(FinalRequest::Strings));
        let reads = reads.chain(queues.map(FinalRequest::Queue));
        let pipelined = (0..pipelines::KEYS).filter(move |_| has_pipelines);
        let reads = pipelined.map(FinalRequest::Pipelined).chain(reads);
        std::iter::once(FinalRequest::Write).chain(reads)
    }

    async fn send(self, worker: &Worker, session: &Session) -> Result<(), RequestError> {
        match self {
            FinalRequest::Write => worker.final_write(session).await,
            FinalRequest::Register(key) => worker.read_register(session, key).await,
            FinalRequest::List(key) => worker.read_list(session, key).await,
            FinalRequest::Strings(generation) => worker.read_strings(session, generation).await,
            FinalRequest::Queue(key) => worker.read_queue(session, key).await,
            FinalRequest::Pipelined(key) => worker.read_pipelined(session, key).await,
        }
    }
}

impl fmt::Display for FinalRequest {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FinalRequest::Write => write!(out, "a write"),
            FinalRequest::Register(key) => write!(out, "a read of k{key}"),
            FinalRequest::List(key) => write!(out, "a read of l{key}"),
            FinalRequest::Strings(generation) => {
                write!(out, "a read of strings, generation {generation}")
            }
            FinalRequest::Queue(key) => write!(out, "a read of q{key}"),
            FinalRequest::Pipelined(key) => write!(out, "a read of p{key}"),
        }
    }
}

/// Sends the final requests to every node, each through its own worker. If the cluster did not converge, or once a node
/// has failed to serve, requests are not retried; the history checkers still use the replies.
///
/// # Errors
/// The cluster did not converge, or a request did not succeed in time.
pub async fn check_service(
    cluster: &Rc<Cluster>,
    worker: impl Fn(u64) -> Worker,
    generations: Generations,
    converged: Result<(), String>,
) -> Result<(), String> {
    let mut served = converged;
    for machine in cluster.data_machines() {
        let result =
            check_machine_serves(machine, worker(machine.number), generations, served.is_ok())
                .await;
        served = served.and(result);
    }
    served
}

/// Sends the final requests to one machine. Without `retries`, gives up at the first failed request.
async fn check_machine_serves(
    machine: &Rc<Machine>,
    mut worker: Worker,
    generations: Generations,
    retries: bool,
) -> Result<(), String> {
    let cluster = worker.cluster.clone();
    let started = Instant::now();
    let mut session = machine.connect();
    for request in FinalRequest::all(generations, cluster.setup.is_partitioned()) {
        let mut reason = "no node runs there".to_string();
        loop {
            if let Some(open) = &session {
                let Err(error) = request.send(&worker, open).await else {
                    break;
                };
                if error.kind == EventKind::Info {
                    worker.take_new_id();
                }
                reason = error.reason;
            }
            if !retries || started.elapsed() > CONVERGE_TIMEOUT {
                let number = machine.number;
                return Err(format!(
                    "node {number} does not serve within {CONVERGE_TIMEOUT:?}: {request}: {reason}\n{}",
                    format_states(&cluster)
                ));
            }
            rt::sleep(RETRY_INTERVAL).await;
            start_all(&cluster)?;
            session = machine.connect();
        }
    }
    Ok(())
}
