//! Closed loop: every connection keeps one batch of requests in flight.
//!
//! Designed to be lighter than any server it measures: one thread, pre-encoded requests, and replies that are counted
//! rather than parsed. With a dedicated core it spins, and `idle_share` is the share of the window in which it had
//! nothing to do. If that is near zero, the client was the bottleneck and the rate says nothing about the server.
//! Latency is per batch, from its send to its last reply byte.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use crate::check::{Batch, unexpected_reply};
use crate::latency;
use crate::server_cpu::CpuMeter;
use crate::socket_ring::{Event, SLEEP_MAX, SocketRing, Wait};
use crate::workload::Workload;

/// No reply at all for this long ends the run: either the server hangs or it answered with fewer
/// bytes than it should (an error instead of a value).
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The parameters of a run.
pub struct Plan {
    pub address: SocketAddr,
    pub connections: usize,
    /// Requests per batch.
    pub pipeline: usize,
    pub warm_up: Duration,
    pub window: Duration,
    /// Processes whose CPU time is read over the window; may be empty.
    pub server_pids: Vec<u32>,
    pub wait: Wait,
}

/// The results of the measurement window.
pub struct Outcome {
    pub replies: u64,
    pub window: Duration,
    /// The fraction of the window in which the client had nothing to do, 0 to 1. `None` with [`Wait::Sleep`].
    pub idle_share: Option<f64>,
    /// Latency in ns of the batches that started and ended in the window.
    pub latency: Histogram<u64>,
    pub server_cpu_ns: Option<u64>,
    pub client_cpu_ns: u64,
}

/// Runs the warm-up, then the measurement window.
///
/// # Errors
/// A wrong reply, a closed or stalled connection, or a failed system call.
pub fn run(plan: &Plan, workload: &Workload) -> Result<Outcome, String> {
    let mut load = Load::start(plan, workload)?;
    load.run_until(Instant::now() + plan.warm_up)?;

    let cpu = CpuMeter::start(&plan.server_pids)?;
    let started = Instant::now();
    load.window_start = Some(started);
    (load.replies, load.idle) = (0, Duration::ZERO);
    load.run_until(started + plan.window)?;
    let window = started.elapsed();
    let (server_cpu_ns, client_cpu_ns) = cpu.end(&plan.server_pids)?;

    let idle = load.idle.as_secs_f64() / window.as_secs_f64();
    let replies = load.replies;
    load.window_start = None;
    load.drain()?;
    Ok(Outcome {
        replies,
        window,
        idle_share: (plan.wait == Wait::Spin).then_some(idle),
        latency: load.latency,
        server_cpu_ns,
        client_cpu_ns,
    })
}

/// Sends every request of `workload` once, each batch on the next free connection.
///
/// # Errors
/// As [`run`].
pub fn send_all(plan: &Plan, workload: &Workload) -> Result<u64, String> {
    let mut load = Load::start(plan, workload)?;
    load.single_pass = true;
    while load.sent < workload.len() {
        load.poll()?;
    }
    load.drain()?;
    Ok(load.replies)
}

struct Load<'run> {
    ring: SocketRing<'run>,
    workload: &'run Workload,
    batches: Vec<Batch>,
    /// When each connection's batch was sent.
    sent_at: Vec<Instant>,
    pipeline: usize,
    wait: Wait,
    /// Where the next batch begins in the workload.
    cursor: usize,
    /// Requests sent, summed over all passes through the workload.
    sent: usize,
    /// Stop after one pass over the workload.
    single_pass: bool,
    /// Receive outstanding replies, but send nothing more.
    draining: bool,
    replies: u64,
    idle: Duration,
    idle_since: Option<Instant>,
    /// Only batches sent after this time are timed. `None` outside the window.
    window_start: Option<Instant>,
    latency: Histogram<u64>,
    last_event: Instant,
    events: Vec<Event>,
}

impl<'run> Load<'run> {
    fn start(plan: &Plan, workload: &'run Workload) -> Result<Self, String> {
        let ring = SocketRing::connect(plan.address, plan.connections)
            .map_err(|error| format!("connecting to {}: {error}", plan.address))?;
        let mut load = Self {
            ring,
            workload,
            batches: (0..plan.connections).map(|_| Batch::default()).collect(),
            sent_at: vec![Instant::now(); plan.connections],
            pipeline: plan.pipeline.min(workload.len()),
            wait: plan.wait,
            cursor: 0,
            sent: 0,
            single_pass: false,
            draining: false,
            replies: 0,
            idle: Duration::ZERO,
            idle_since: None,
            window_start: None,
            latency: latency::histogram()?,
            last_event: Instant::now(),
            events: Vec::with_capacity(1024),
        };
        for connection in 0..plan.connections {
            load.send(connection)?;
        }
        Ok(load)
    }

    fn run_until(&mut self, end: Instant) -> Result<(), String> {
        while self.poll()? < end {}
        Ok(())
    }

    /// Waits for the batches in flight, so that the server has nothing of this run left to do.
    fn drain(&mut self) -> Result<(), String> {
        self.draining = true;
        while self.batches.iter().any(Batch::is_pending) {
            self.poll()?;
        }
        Ok(())
    }

    fn poll(&mut self) -> Result<Instant, String> {
        let mut events = std::mem::take(&mut self.events);
        let found = self
            .ring
            .poll(&mut events, self.wait.sleep_limit(SLEEP_MAX))
            .map_err(|error| format!("io_uring: {error}"))?;
        let now = Instant::now();
        if found {
            if let Some(since) = self.idle_since.take() {
                self.idle += now - since;
            }
        } else if self.idle_since.is_none() {
            self.idle_since = Some(now);
        }
        if !events.is_empty() {
            self.last_event = now;
        } else if now - self.last_event > STALL_TIMEOUT {
            return Err(self.stall_error());
        }
        for event in events.drain(..) {
            match event {
                Event::Received {
                    connection,
                    buffer,
                    bytes,
                } => {
                    self.receive(connection, buffer, bytes, now)?;
                }
                Event::Closed => return Err("the server closed a connection".to_owned()),
                Event::Sent { .. } => {}
            }
        }
        self.events = events;
        Ok(now)
    }

    fn receive(
        &mut self,
        connection: usize,
        buffer: u16,
        bytes: usize,
        now: Instant,
    ) -> Result<(), String> {
        let batch = &mut self.batches[connection];
        let chunk = self.ring.chunk(buffer, bytes);
        let complete = batch.receive(self.workload, chunk);
        self.ring.recycle(buffer);
        if complete? {
            self.replies += batch.requests() as u64;
            let sent = self.sent_at[connection];
            if self.window_start.is_some_and(|started| sent >= started) {
                latency::record(&mut self.latency, (now - sent).as_nanos() as u64);
            }
            if !self.draining {
                self.sent_at[connection] = now;
                self.send(connection)?;
            }
        }
        Ok(())
    }

    fn send(&mut self, connection: usize) -> Result<(), String> {
        let total = self.workload.len();
        if self.single_pass && self.sent >= total {
            return Ok(());
        }
        let from = self.cursor;
        let to = (from + self.pipeline).min(total);
        self.cursor = if to == total { 0 } else { to };
        self.sent += to - from;
        self.batches[connection].start(self.workload, from, to);
        self.ring
            .send(connection, self.workload.requests(from, to), false)
            .map_err(|error| format!("sending: {error}"))
    }

    fn stall_error(&self) -> String {
        let seconds = STALL_TIMEOUT.as_secs();
        match self.batches.iter().find(|batch| batch.is_pending()) {
            Some(batch) => unexpected_reply(
                &format!("nothing more for {seconds} s; last was"),
                batch.partial_first_batch(),
            ),
            None => format!("no reply for {seconds} s"),
        }
    }
}
