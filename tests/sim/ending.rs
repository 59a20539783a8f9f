//! The end of a run: all is healed, and the cluster has to come together and to serve.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;
use std::time::{Duration, Instant};

use quorate::rt;
use quorate::value::Digest;

use crate::cluster::{Cluster, Machine, Session};
use crate::history::Kind;
use crate::nemesis;
use crate::outages;
use crate::pipelines;
use crate::record::Generations;
use crate::splitting;
use crate::workload::{Refusal, Worker};

/// How long everything may take to come together once all is healed, and then each node to answer
/// all that it is asked, in virtual time.
const SETTLE: Duration = Duration::from_secs(90);

/// Between two looks or two tries.
const AGAIN: Duration = Duration::from_millis(100);

/// Heals everything, starts everybody and waits until all clients have ended, all splits are complete, and the nodes
/// of each group agree.
///
/// # Errors
/// Nodes differ, do not come together, or have seen what may never be.
pub async fn settle(cluster: &Rc<Cluster>, clients: &Cell<u64>) -> Result<String, String> {
    nemesis::heal_all(cluster);
    for machine in &cluster.machines {
        machine.disk.sync_us_max.set(2000);
        machine.disk.is_stalled.set(false);
        outages::end(machine);
    }
    let (mut groups, mut complete) = (BTreeMap::new(), Ok(()));
    let begun = Instant::now();
    while begun.elapsed() < SETTLE {
        rt::sleep(AGAIN).await;
        start_all(cluster)?;
        let digest = |one: &Rc<Machine>| one.running()?.digest();
        groups.clear();
        for machine in cluster.with_data() {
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
        let is_level = |digests: &Vec<Option<(u64, Digest)>>| {
            let index = |one: &Option<(u64, _)>| one.as_ref().map_or(0, |one| one.0);
            let first = index(&digests[0]);
            first > 0 && digests.iter().all(|one| index(one) == first)
        };
        if clients.get() > 0 || complete.is_err() || !groups.values().all(is_level) {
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
        "no agreement {SETTLE:?} after all was healed, {} clients wait: {complete:?} {groups:?}\n{}",
        clients.get(),
        states(cluster)
    ))
}

fn start_all(cluster: &Rc<Cluster>) -> Result<(), String> {
    for machine in &cluster.machines {
        cluster.look(machine);
        if machine.disk.is_broken.replace(false) {
            cluster.kill(machine);
        }
        cluster.power_up(machine);
        if !machine.is_up() {
            cluster.start(machine);
        }
    }
    cluster.alarm.take().map_or(Ok(()), Err)
}

/// How every node stands, a line each.
fn states(cluster: &Cluster) -> String {
    let state = |one: &Rc<Machine>| {
        let state = one.running().map(|running| running.state());
        format!("{}: {state:?}", one.number)
    };
    let states: Vec<String> = cluster.machines.iter().map(state).collect();
    states.join("\n")
}

/// What every node is asked at the end.
#[derive(Debug, Clone, Copy)]
enum Last {
    Write,
    Single(u64),
    List(u64),
    Texts(u64),
    Queue(u64),
    Piped(u64),
}

impl Last {
    /// One write, and every key that was ever in use.
    fn all(generations: Generations, has_pipelines: bool) -> impl Iterator<Item = Last> {
        let singles = (0..=generations.singles).flat_map(Generations::keys);
        let lists = (0..=generations.lists).flat_map(Generations::keys);
        let texts = 0..=generations.texts;
        let queues = (0..=generations.queues).flat_map(Generations::keys);
        let reads = singles.map(Last::Single).chain(lists.map(Last::List));
        let reads = reads.chain(texts.map(Last::Texts));
        let reads = reads.chain(queues.map(Last::Queue));
        let piped = (0..pipelines::KEYS).filter(move |_| has_pipelines);
        let reads = piped.map(Last::Piped).chain(reads);
        std::iter::once(Last::Write).chain(reads)
    }

    async fn ask(self, worker: &Worker, session: &Session) -> Result<(), Refusal> {
        match self {
            Last::Write => worker.write_last(session).await,
            Last::Single(key) => worker.read_single(session, key).await,
            Last::List(key) => worker.read_list(session, key).await,
            Last::Texts(generation) => worker.read_texts(session, generation).await,
            Last::Queue(key) => worker.read_queue(session, key).await,
            Last::Piped(key) => worker.read_piped(session, key).await,
        }
    }
}

impl fmt::Display for Last {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Last::Write => write!(out, "a write"),
            Last::Single(key) => write!(out, "a read of k{key}"),
            Last::List(key) => write!(out, "a read of l{key}"),
            Last::Texts(generation) => write!(out, "a read of texts, generation {generation}"),
            Last::Queue(key) => write!(out, "a read of q{key}"),
            Last::Piped(key) => write!(out, "a read of p{key}"),
        }
    }
}

/// Has every node answer one write and a read of every key, asked by a worker of its own. Of nodes
/// that did not settle, or behind the first that does not serve, takes what there is: what is
/// missing is then said by the histories.
///
/// # Errors
/// Why they did not settle, or what was not answered in time, and why.
pub async fn serve(
    cluster: &Rc<Cluster>,
    worker: impl Fn(u64) -> Worker,
    generations: Generations,
    settled: Result<(), String>,
) -> Result<(), String> {
    let mut served = settled;
    for machine in cluster.with_data() {
        let one = serve_on(machine, worker(machine.number), generations, served.is_ok()).await;
        served = served.and(one);
    }
    served
}

/// Without `insists`, until the first that is not answered.
async fn serve_on(
    machine: &Rc<Machine>,
    mut worker: Worker,
    generations: Generations,
    insists: bool,
) -> Result<(), String> {
    let cluster = worker.cluster.clone();
    let begun = Instant::now();
    let mut session = machine.connect();
    for last in Last::all(generations, cluster.setup.is_partitioned()) {
        let mut why = "no node runs there".to_string();
        loop {
            if let Some(open) = &session {
                let Err(refusal) = last.ask(&worker, open).await else {
                    break;
                };
                if refusal.kind == Kind::Info {
                    worker.take_new_name();
                }
                why = refusal.why;
            }
            if !insists || begun.elapsed() > SETTLE {
                let place = machine.number;
                return Err(format!(
                    "node {place} does not serve within {SETTLE:?}: {last}: {why}\n{}",
                    states(&cluster)
                ));
            }
            rt::sleep(AGAIN).await;
            start_all(&cluster)?;
            session = machine.connect();
        }
    }
    Ok(())
}
