//! Closed loop against etcd, in its own protocol: gRPC over persistent HTTP/2 connections.
//!
//! A fixed number of calls is always in flight, spread evenly over the connections. The client shares its machine with
//! the servers, so it is kept light: one thread that sleeps when idle, and minimal message definitions instead of code
//! generated from etcd's `.proto` files.
//!
//! Invariants
//! - A call counts only with gRPC status 0 and the right content: the store's new revision for a put, the key's value
//!   for a get.
//! - Keys and values are those of the Redis loads ([`crate::command::value_of`]).
//!
//! Not supported: TLS and authentication, which the measured clusters do not use, and finding the leader, which the
//! runner does.

mod call;
mod messages;
#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use tokio::task::{JoinHandle, LocalSet};

use crate::command::{key_name, value_of};
use crate::latency;
use crate::random::Random;
use crate::server_cpu::CpuMeter;
use call::{Connection, Endpoint};
use messages::{PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, TxnRequest};

/// Keys per transaction of a preload. etcd accepts at most 128 operations in a transaction.
const PRELOAD_KEYS: u64 = 100;
/// How long to wait for outstanding responses after the window.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The kind of call to make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    /// A put of a random key.
    Put,
    /// A linearizable read (`Range`) of one random key.
    Get,
    /// Puts every key once, `PRELOAD_KEYS` per transaction.
    Preload,
}

impl Command {
    /// Parses the value of `--command`.
    ///
    /// # Errors
    /// If `name` is unknown. The message lists the known commands.
    pub fn parse(name: &str) -> Result<Self, String> {
        match name {
            "put" => Ok(Self::Put),
            "get" => Ok(Self::Get),
            "preload" => Ok(Self::Preload),
            other => Err(format!("unknown command '{other}': put, get or preload")),
        }
    }

    fn path(self) -> &'static str {
        match self {
            Self::Put => "/etcdserverpb.KV/Put",
            Self::Get => "/etcdserverpb.KV/Range",
            Self::Preload => "/etcdserverpb.KV/Txn",
        }
    }
}

/// The parameters of a run.
pub struct Plan {
    pub address: SocketAddr,
    pub connections: usize,
    /// Calls in flight, over all connections.
    pub calls: usize,
    pub command: Command,
    pub keys: u64,
    pub value_bytes: usize,
    pub warm_up: Duration,
    /// Ignored by a preload, which runs until all keys are written.
    pub window: Duration,
    pub server_pids: Vec<u32>,
    pub seed: u64,
}

/// The results of the measurement window.
pub struct Outcome {
    /// Responses received in the window.
    pub replies: u64,
    pub window: Duration,
    /// Latency in ns of the calls that started and ended in the window.
    pub latency: Histogram<u64>,
    pub server_cpu_ns: Option<u64>,
    pub client_cpu_ns: u64,
}

/// Runs the warm-up and the measurement window, or the whole preload.
///
/// # Errors
/// A failed call, a wrong response, a broken connection, or no response at all.
pub fn run(plan: &Plan) -> Result<Outcome, String> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| format!("the runtime: {error}"))?;
    LocalSet::new().block_on(&runtime, load(plan))
}

async fn load(plan: &Plan) -> Result<Outcome, String> {
    let shared = Rc::new(Shared::new(plan)?);
    let workers = spawn_workers(plan, &shared).await?;
    if plan.command != Command::Preload {
        tokio::time::sleep(plan.warm_up).await;
    }
    let cpu = CpuMeter::start(&plan.server_pids)?;
    let started = Instant::now();
    if plan.command == Command::Preload {
        join_workers(workers, None).await?;
        return shared.outcome(started.elapsed(), cpu.end(&plan.server_pids)?);
    }
    shared.replies.set(0);
    shared.window_start.set(Some(started));
    tokio::time::sleep(plan.window).await;
    let outcome = shared.outcome(started.elapsed(), cpu.end(&plan.server_pids)?);
    shared.stopped.set(true);
    join_workers(workers, Some(DRAIN_TIMEOUT)).await?;
    outcome
}

async fn spawn_workers(
    plan: &Plan,
    shared: &Rc<Shared>,
) -> Result<Vec<JoinHandle<Result<(), String>>>, String> {
    let mut endpoints = Vec::new();
    for _ in 0..plan.connections.min(plan.calls) {
        let connection = Connection::open(plan.address).await?;
        endpoints.push(connection.endpoint(plan.command.path())?);
    }
    let worker = |endpoint: &Endpoint| {
        tokio::task::spawn_local(run_worker(endpoint.clone(), Rc::clone(shared)))
    };
    let spread = endpoints.iter().cycle().take(plan.calls);
    Ok(spread.map(worker).collect())
}

/// Waits for the workers, for at most `limit` if given.
async fn join_workers(
    workers: Vec<JoinHandle<Result<(), String>>>,
    limit: Option<Duration>,
) -> Result<(), String> {
    let all = async {
        for worker in workers {
            worker
                .await
                .map_err(|error| format!("a worker ended: {error}"))??;
        }
        Ok(())
    };
    match limit {
        None => all.await,
        Some(limit) => tokio::time::timeout(limit, all)
            .await
            .map_err(|_| format!("calls unanswered {} s after the window", limit.as_secs()))?,
    }
}

/// Makes calls one at a time until the run ends.
async fn run_worker(mut endpoint: Endpoint, shared: Rc<Shared>) -> Result<(), String> {
    while let Some(key) = shared.next_key() {
        let sent = Instant::now();
        match shared.command {
            Command::Put => put(&mut endpoint, key, shared.value_bytes).await?,
            Command::Get => get(&mut endpoint, key, shared.value_bytes).await?,
            Command::Preload => {
                let keys = key..(key + PRELOAD_KEYS).min(shared.keys);
                put_all(&mut endpoint, keys, shared.value_bytes).await?;
            }
        }
        shared.record_response(sent);
    }
    Ok(())
}

async fn put(endpoint: &mut Endpoint, key: u64, value_bytes: usize) -> Result<(), String> {
    let response = endpoint.call(&put_request(key, value_bytes)).await?;
    check_revision(&response)
}

async fn put_all(
    endpoint: &mut Endpoint,
    keys: std::ops::Range<u64>,
    value_bytes: usize,
) -> Result<(), String> {
    let put = |key| RequestOp {
        request_put: Some(put_request(key, value_bytes)),
    };
    let transaction = TxnRequest {
        success: keys.map(put).collect(),
    };
    check_revision(&endpoint.call(&transaction).await?)
}

async fn get(endpoint: &mut Endpoint, key: u64, value_bytes: usize) -> Result<(), String> {
    let request = RangeRequest {
        key: key_name("key", key),
    };
    let response: RangeResponse = endpoint.call(&request).await?;
    match &response.kvs[..] {
        [found] if found.key == request.key && found.value == value_of(key, value_bytes) => Ok(()),
        found => Err(format!("a get of key {key} found {found:?}")),
    }
}

fn put_request(key: u64, value_bytes: usize) -> PutRequest {
    PutRequest {
        key: key_name("key", key),
        value: value_of(key, value_bytes),
    }
}

fn check_revision(response: &PutResponse) -> Result<(), String> {
    match &response.header {
        Some(header) if header.revision > 0 => Ok(()),
        other => Err(format!("a put was answered without a revision: {other:?}")),
    }
}

/// State shared by the workers of one run, which are all on one thread.
struct Shared {
    command: Command,
    keys: u64,
    value_bytes: usize,
    random: RefCell<Random>,
    /// The next key of a preload.
    next_preload_key: Cell<u64>,
    stopped: Cell<bool>,
    replies: Cell<u64>,
    window_start: Cell<Option<Instant>>,
    latency: RefCell<Histogram<u64>>,
}

impl Shared {
    fn new(plan: &Plan) -> Result<Self, String> {
        Ok(Self {
            command: plan.command,
            keys: plan.keys,
            value_bytes: plan.value_bytes,
            random: RefCell::new(Random::new(plan.seed)),
            next_preload_key: Cell::new(0),
            stopped: Cell::new(false),
            replies: Cell::new(0),
            window_start: Cell::new(None),
            latency: RefCell::new(latency::histogram()?),
        })
    }

    fn next_key(&self) -> Option<u64> {
        if self.stopped.get() {
            return None;
        }
        if self.command != Command::Preload {
            return Some(self.random.borrow_mut().below(self.keys));
        }
        let key = self.next_preload_key.get();
        self.next_preload_key.set(key + PRELOAD_KEYS);
        (key < self.keys).then_some(key)
    }

    fn record_response(&self, sent: Instant) {
        self.replies.set(self.replies.get() + 1);
        if self
            .window_start
            .get()
            .is_some_and(|started| sent >= started)
        {
            let latency_ns = sent.elapsed().as_nanos() as u64;
            latency::record(&mut self.latency.borrow_mut(), latency_ns);
        }
    }

    fn outcome(
        &self,
        window: Duration,
        (server_cpu_ns, client_cpu_ns): (Option<u64>, u64),
    ) -> Result<Outcome, String> {
        match self.replies.get() {
            0 => Err("no answer at all".to_owned()),
            replies => Ok(Outcome {
                replies,
                window,
                latency: self.latency.borrow().clone(),
                server_cpu_ns,
                client_cpu_ns,
            }),
        }
    }
}
