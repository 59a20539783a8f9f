//! A closed-loop load generator for etcd, in etcd's own protocol: gRPC over persistent HTTP/2 connections.
//!
//! A fixed number of gRPC calls is always in flight, spread evenly over the connections. The client shares its machine
//! with the servers, so it is kept light: one thread that sleeps when idle, and minimal message definitions instead of
//! code generated from etcd's `.proto` files.
//!
//! Invariants
//! - A call counts as successful only if it returns gRPC status 0 and the right content: the store's new revision for a
//!   put, or the key's value for a get.
//! - Keys and values are the same as in the Redis workloads ([`crate::command::value_for_key`]).
//!
//! Not supported: TLS and authentication, which the measured clusters do not use, and leader discovery, which the
//! benchmark harness (`perf/runner`) does.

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

use crate::command::{key_name, value_for_key};
use crate::latency;
use crate::random::Random;
use crate::server_cpu::CpuMeter;
use call::{Connection, Endpoint};
use messages::{PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, TxnRequest};

/// The number of keys per transaction when preloading the store. etcd accepts at most 128 operations in a transaction.
const KEYS_PER_PRELOAD_TXN: u64 = 100;
/// How long to wait for outstanding responses after the measurement window.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The etcd operation to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    /// A put of a random key.
    Put,
    /// A linearizable read (`Range`) of one random key.
    Get,
    /// Puts every key once, `KEYS_PER_PRELOAD_TXN` per transaction.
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

    fn grpc_path(self) -> &'static str {
        match self {
            Self::Put => "/etcdserverpb.KV/Put",
            Self::Get => "/etcdserverpb.KV/Range",
            Self::Preload => "/etcdserverpb.KV/Txn",
        }
    }
}

/// The parameters of a benchmark run.
pub struct RunConfig {
    pub address: SocketAddr,
    pub connections: usize,
    /// The number of gRPC calls in flight, summed over all connections.
    pub calls_in_flight: usize,
    pub command: Command,
    pub keys: u64,
    pub value_bytes: usize,
    pub warm_up: Duration,
    /// How long to measure after the warm-up. Ignored by a preload, which runs until all keys are written.
    pub window: Duration,
    pub server_pids: Vec<u32>,
    pub seed: u64,
}

/// The results of the measurement window.
pub struct Measurements {
    /// Responses received in the window.
    pub reply_count: u64,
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
pub fn run(config: &RunConfig) -> Result<Measurements, String> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| format!("the runtime: {error}"))?;
    LocalSet::new().block_on(&runtime, generate_load(config))
}

async fn generate_load(config: &RunConfig) -> Result<Measurements, String> {
    let shared = Rc::new(SharedWorkerState::new(config)?);
    let workers = spawn_workers(config, &shared).await?;
    if config.command != Command::Preload {
        tokio::time::sleep(config.warm_up).await;
    }
    let cpu = CpuMeter::start(&config.server_pids)?;
    let started = Instant::now();
    if config.command == Command::Preload {
        join_workers(workers, None).await?;
        return shared.measurements(started.elapsed(), cpu.end(&config.server_pids)?);
    }
    shared.reply_count.set(0);
    shared.window_start.set(Some(started));
    tokio::time::sleep(config.window).await;
    let measurements = shared.measurements(started.elapsed(), cpu.end(&config.server_pids)?);
    shared.stopped.set(true);
    join_workers(workers, Some(DRAIN_TIMEOUT)).await?;
    measurements
}

async fn spawn_workers(
    config: &RunConfig,
    shared: &Rc<SharedWorkerState>,
) -> Result<Vec<JoinHandle<Result<(), String>>>, String> {
    let mut endpoints = Vec::new();
    for _ in 0..config.connections.min(config.calls_in_flight) {
        let connection = Connection::open(config.address).await?;
        endpoints.push(connection.endpoint(config.command.grpc_path())?);
    }
    let worker = |endpoint: &Endpoint| {
        tokio::task::spawn_local(run_worker(endpoint.clone(), Rc::clone(shared)))
    };
    let spread = endpoints.iter().cycle().take(config.calls_in_flight);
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

/// Makes gRPC calls one at a time until the benchmark run ends.
async fn run_worker(mut endpoint: Endpoint, shared: Rc<SharedWorkerState>) -> Result<(), String> {
    while let Some(key) = shared.next_key() {
        let sent = Instant::now();
        match shared.command {
            Command::Put => put(&mut endpoint, key, shared.value_bytes).await?,
            Command::Get => get(&mut endpoint, key, shared.value_bytes).await?,
            Command::Preload => {
                let keys = key..(key + KEYS_PER_PRELOAD_TXN).min(shared.keys);
                put_in_transaction(&mut endpoint, keys, shared.value_bytes).await?;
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

async fn put_in_transaction(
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
        [found] if found.key == request.key && found.value == value_for_key(key, value_bytes) => {
            Ok(())
        }
        found => Err(format!("a get of key {key} found {found:?}")),
    }
}

fn put_request(key: u64, value_bytes: usize) -> PutRequest {
    PutRequest {
        key: key_name("key", key),
        value: value_for_key(key, value_bytes),
    }
}

fn check_revision(response: &PutResponse) -> Result<(), String> {
    match &response.header {
        Some(header) if header.revision > 0 => Ok(()),
        other => Err(format!("a put was answered without a revision: {other:?}")),
    }
}

/// State shared by the workers of one benchmark run, which are all on one thread.
struct SharedWorkerState {
    command: Command,
    keys: u64,
    value_bytes: usize,
    random: RefCell<Random>,
    /// The number of the first key in the next preload transaction.
    next_preload_key: Cell<u64>,
    stopped: Cell<bool>,
    reply_count: Cell<u64>,
    window_start: Cell<Option<Instant>>,
    latency: RefCell<Histogram<u64>>,
}

impl SharedWorkerState {
    fn new(config: &RunConfig) -> Result<Self, String> {
        Ok(Self {
            command: config.command,
            keys: config.keys,
            value_bytes: config.value_bytes,
            random: RefCell::new(Random::new(config.seed)),
            next_preload_key: Cell::new(0),
            stopped: Cell::new(false),
            reply_count: Cell::new(0),
            window_start: Cell::new(None),
            latency: RefCell::new(latency::new_histogram()?),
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
        self.next_preload_key.set(key + KEYS_PER_PRELOAD_TXN);
        (key < self.keys).then_some(key)
    }

    fn record_response(&self, sent: Instant) {
        self.reply_count.set(self.reply_count.get() + 1);
        if self
            .window_start
            .get()
            .is_some_and(|started| sent >= started)
        {
            let latency_ns = sent.elapsed().as_nanos() as u64;
            latency::record(&mut self.latency.borrow_mut(), latency_ns);
        }
    }

    fn measurements(
        &self,
        window: Duration,
        (server_cpu_ns, client_cpu_ns): (Option<u64>, u64),
    ) -> Result<Measurements, String> {
        match self.reply_count.get() {
            0 => Err("no answer at all".to_owned()),
            reply_count => Ok(Measurements {
                reply_count,
                window,
                latency: self.latency.borrow().clone(),
                server_cpu_ns,
                client_cpu_ns,
            }),
        }
    }
}
