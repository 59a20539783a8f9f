//! The final phase of a simulation: once all faults are healed, the nodes must converge on the same data and serve
//! clients.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;
use std::time::{Duration, Instant};

use quorate::data::value::Digest;
use quorate::rt;

use crate::cluster::{ClientSession, Cluster, Machine};
use crate::history::EventKind;
use crate::moving;
use crate::nemesis;
use crate::outages;
use crate::pipelines;
use crate::record::KeyGenerations;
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
pub async fn heal_and_converge(
    cluster: &Rc<Cluster>,
    clients: &Cell<u64>,
) -> Result<String, String> {
    nemesis::reset_all_links(cluster);
    for machine in &cluster.machines {
        machine.disk.sync_us_max.set(2000);
        machine.disk.is_stalled.set(false);
        outages::end_outages(machine);
    }
    let (mut groups, mut complete) = (BTreeMap::new(), Ok(()));
    let started = Instant::now();
    while started.elapsed() < CONVERGE_TIMEOUT {
        rt::sleep(RETRY_INTERVAL).await;
        restart_stopped_nodes(cluster)?;
        let digest = |one: &Rc<Machine>| one.running_node()?.digest();
        groups.clear();
        for machine in cluster.data_machines() {
            let digests: &mut Vec<_> = groups.entry(machine.group_id.get()).or_default();
            digests.push(digest(machine));
        }
        let witnesses = cluster.machines.iter().filter(|one| one.is_witness);
        for witness in witnesses.filter_map(digest) {
            if witness.1 != Digest::default() {
                return Err(format!("a witness has keys: {witness:?}"));
            }
        }
        if cluster.setup.has_slot_moves {
            complete = moving::check_moves_complete(cluster);
        } else if cluster.setup.has_multiple_groups() {
            complete = splitting::check_splits_complete(cluster);
        }
        complete =
            complete.and_then(|()| crate::transactions::check_transactions_complete(cluster));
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
        "no agreement {CONVERGE_TIMEOUT:?} after all faults were healed, {} clients are still running: {complete:?} {groups:?}\n{}",
        clients.get(),
        format_node_states(cluster)
    ))
}

fn restart_stopped_nodes(cluster: &Rc<Cluster>) -> Result<(), String> {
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
fn format_node_states(cluster: &Cluster) -> String {
    let state = |machine: &Rc<Machine>| {
        let state = machine.running_node().map(|running| running.state());
        format!("{}: {state:?}", machine.number)
    };
    let states: Vec<String> = cluster.machines.iter().map(state).collect();
    states.join("\n")
}

/// A request that every node must answer at the end of a run.
#[derive(Debug, Clone, Copy)]
enum FinalRequest {
    Write,
    ReadRegister(u64),
    ReadList(u64),
    ReadStrings(u64),
    ReadQueue(u64),
    ReadPipelined(u64),
}

impl FinalRequest {
    /// One write, then a read of every key that the workload has used. The workload moves to a fresh set (generation)
    /// of keys at intervals; `generations` has the latest of each kind.
    fn all(generations: KeyGenerations, has_pipelines: bool) -> impl Iterator<Item = FinalRequest> {
        let registers = (0..=generations.registers).flat_map(KeyGenerations::keys);
        let lists = (0..=generations.lists).flat_map(KeyGenerations::keys);
        let texts = 0..=generations.strings;
        let queues = (0..=generations.queues).flat_map(KeyGenerations::keys);
        let reads = registers
            .map(FinalRequest::ReadRegister)
            .chain(lists.map(FinalRequest::ReadList));
        let reads = reads.chain(texts.map(FinalRequest::ReadStrings));
        let reads = reads.chain(queues.map(FinalRequest::ReadQueue));
        let pipelined = (0..pipelines::KEY_COUNT).filter(move |_| has_pipelines);
        let reads = pipelined.map(FinalRequest::ReadPipelined).chain(reads);
        std::iter::once(FinalRequest::Write).chain(reads)
    }

    async fn send(self, worker: &Worker, session: &ClientSession) -> Result<(), RequestError> {
        match self {
            FinalRequest::Write => worker.final_write(session).await,
            FinalRequest::ReadRegister(key) => worker.read_register(session, key).await,
            FinalRequest::ReadList(key) => worker.read_list(session, key).await,
            FinalRequest::ReadStrings(generation) => worker.read_strings(session, generation).await,
            FinalRequest::ReadQueue(key) => worker.read_queue(session, key).await,
            FinalRequest::ReadPipelined(key) => worker.read_pipelined(session, key).await,
        }
    }
}

impl fmt::Display for FinalRequest {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FinalRequest::Write => write!(out, "a write"),
            FinalRequest::ReadRegister(key) => write!(out, "a read of k{key}"),
            FinalRequest::ReadList(key) => write!(out, "a read of l{key}"),
            FinalRequest::ReadStrings(generation) => {
                write!(out, "a read of strings, generation {generation}")
            }
            FinalRequest::ReadQueue(key) => write!(out, "a read of q{key}"),
            FinalRequest::ReadPipelined(key) => write!(out, "a read of p{key}"),
        }
    }
}

/// Sends the final requests to every data node that is in use, each through its own client. If the cluster did not converge, or once a
/// node has failed to serve, requests are still sent but not retried, because the history checkers can use their
/// replies.
///
/// # Errors
/// The cluster did not converge, or a request did not succeed in time.
pub async fn check_all_nodes_serve(
    cluster: &Rc<Cluster>,
    worker: impl Fn(u64) -> Worker,
    generations: KeyGenerations,
    converged: Result<(), String>,
) -> Result<(), String> {
    let mut served = converged;
    for machine in cluster.data_machines().filter(|one| !one.is_spare.get()) {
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
    generations: KeyGenerations,
    retries: bool,
) -> Result<(), String> {
    let cluster = worker.cluster.clone();
    let started = Instant::now();
    let mut session = machine.connect();
    let has_pipelines =
        cluster.setup.has_multiple_groups() || cluster.setup.pipeline_think_ms.is_some();
    for request in FinalRequest::all(generations, has_pipelines) {
        let mut reason = "the node is down".to_string();
        loop {
            if let Some(open) = &session {
                let Err(error) = request.send(&worker, open).await else {
                    break;
                };
                if error.kind == EventKind::Info {
                    worker.switch_to_new_client_id();
                }
                reason = error.reason;
            }
            if !retries || started.elapsed() > CONVERGE_TIMEOUT {
                let number = machine.number;
                return Err(format!(
                    "node {number} does not serve within {CONVERGE_TIMEOUT:?}: {request}: {reason}\n{}",
                    format_node_states(&cluster)
                ));
            }
            rt::sleep(RETRY_INTERVAL).await;
            restart_stopped_nodes(&cluster)?;
            session = machine.connect();
        }
    }
    Ok(())
}
