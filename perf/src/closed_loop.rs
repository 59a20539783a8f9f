//! The closed-loop load generator: every connection keeps one batch of requests in flight.
//!
//! It is designed to need less CPU than any server it measures: one thread, pre-encoded requests, and replies that are
//! counted rather than parsed. With a dedicated core it busy-polls, and `idle_fraction` is the fraction of the
//! measurement window in which it had nothing to do. If that is near zero, the client was the bottleneck and the rate
//! says nothing about the server. Latency is per batch, from its send to its last reply byte.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use crate::check::{InFlightBatch, unexpected_reply};
use crate::latency;
use crate::server_cpu::CpuMeter;
use crate::socket_ring::{Event, SLEEP_MAX, SocketRing, WaitMode};
use crate::workload::Workload;

/// The run fails if no reply arrives for this long: either the server hangs or it answered with fewer
/// bytes than it should (an error instead of a value).
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The parameters of a benchmark run.
pub struct RunConfig {
    pub address: SocketAddr,
    pub connections: usize,
    /// Requests per batch.
    pub pipeline_depth: usize,
    pub warm_up: Duration,
    /// How long to measure after the warm-up.
    pub window: Duration,
    /// The server processes whose CPU time is measured during the window. May be empty.
    pub server_pids: Vec<u32>,
    pub wait_mode: WaitMode,
}

/// The results of the measurement window.
pub struct Measurements {
    pub reply_count: u64,
    pub window: Duration,
    /// The fraction of the window in which the client had nothing to do, 0 to 1. `None` with [`WaitMode::Sleep`].
    pub idle_fraction: Option<f64>,
    /// Latency in ns of the batches that started and ended in the window.
    pub latency: Histogram<u64>,
    pub server_cpu_ns: Option<u64>,
    pub client_cpu_ns: u64,
}

/// Runs the warm-up, then the measurement window.
///
/// # Errors
/// A wrong reply, a closed or stalled connection, or a failed system call.
pub fn run(config: &RunConfig, workload: &Workload) -> Result<Measurements, String> {
    let mut generator = LoadGenerator::start(config, workload)?;
    generator.run_until(Instant::now() + config.warm_up)?;

    let cpu = CpuMeter::start(&config.server_pids)?;
    let started = Instant::now();
    generator.window_start = Some(started);
    (generator.reply_count, generator.idle_time) = (0, Duration::ZERO);
    generator.run_until(started + config.window)?;
    let window = started.elapsed();
    let (server_cpu_ns, client_cpu_ns) = cpu.end(&config.server_pids)?;

    let idle = generator.idle_time.as_secs_f64() / window.as_secs_f64();
    let reply_count = generator.reply_count;
    generator.window_start = None;
    generator.drain()?;
    Ok(Measurements {
        reply_count,
        window,
        idle_fraction: (config.wait_mode == WaitMode::Spin).then_some(idle),
        latency: generator.latency,
        server_cpu_ns,
        client_cpu_ns,
    })
}

/// Sends every request of `workload` once, each batch on the next free connection. Returns the number of replies.
///
/// # Errors
/// The same as for [`run`].
pub fn send_all(config: &RunConfig, workload: &Workload) -> Result<u64, String> {
    let mut generator = LoadGenerator::start(config, workload)?;
    generator.single_pass = true;
    while generator.requests_sent < workload.len() {
        generator.poll()?;
    }
    generator.drain()?;
    Ok(generator.reply_count)
}

struct LoadGenerator<'run> {
    ring: SocketRing<'run>,
    workload: &'run Workload,
    batches: Vec<InFlightBatch>,
    /// When each connection's batch was sent.
    sent_at: Vec<Instant>,
    pipeline_depth: usize,
    wait_mode: WaitMode,
    /// The index in the workload of the next batch's first request.
    next_request: usize,
    /// Requests sent, summed over all passes through the workload.
    requests_sent: usize,
    /// Stop after one pass over the workload.
    single_pass: bool,
    /// Receive outstanding replies, but send nothing more.
    draining: bool,
    reply_count: u64,
    idle_time: Duration,
    idle_since: Option<Instant>,
    /// Only batches sent after this time are timed. `None` outside the measurement window.
    window_start: Option<Instant>,
    latency: Histogram<u64>,
    last_event_at: Instant,
    events: Vec<Event>,
}

impl<'run> LoadGenerator<'run> {
    fn start(config: &RunConfig, workload: &'run Workload) -> Result<Self, String> {
        let ring = SocketRing::connect(config.address, config.connections)
            .map_err(|error| format!("connecting to {}: {error}", config.address))?;
        let mut generator = Self {
            ring,
            workload,
            batches: (0..config.connections)
                .map(|_| InFlightBatch::default())
                .collect(),
            sent_at: vec![Instant::now(); config.connections],
            pipeline_depth: config.pipeline_depth.min(workload.len()),
            wait_mode: config.wait_mode,
            next_request: 0,
            requests_sent: 0,
            single_pass: false,
            draining: false,
            reply_count: 0,
            idle_time: Duration::ZERO,
            idle_since: None,
            window_start: None,
            latency: latency::new_histogram()?,
            last_event_at: Instant::now(),
            events: Vec::with_capacity(1024),
        };
        for connection in 0..config.connections {
            generator.send(connection)?;
        }
        Ok(generator)
    }

    fn run_until(&mut self, end: Instant) -> Result<(), String> {
        while self.poll()? < end {}
        Ok(())
    }

    /// Waits for the batches in flight, so that no work from this run remains on the server.
    fn drain(&mut self) -> Result<(), String> {
        self.draining = true;
        while self.batches.iter().any(InFlightBatch::is_pending) {
            self.poll()?;
        }
        Ok(())
    }

    /// Handles the available I/O completions, and returns the current time.
    fn poll(&mut self) -> Result<Instant, String> {
        let mut events = std::mem::take(&mut self.events);
        let found = self
            .ring
            .poll(&mut events, self.wait_mode.sleep_limit(SLEEP_MAX))
            .map_err(|error| format!("io_uring: {error}"))?;
        let now = Instant::now();
        if found {
            if let Some(since) = self.idle_since.take() {
                self.idle_time += now - since;
            }
        } else if self.idle_since.is_none() {
            self.idle_since = Some(now);
        }
        if !events.is_empty() {
            self.last_event_at = now;
        } else if now - self.last_event_at > STALL_TIMEOUT {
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
        let chunk = self.ring.received_bytes(buffer, bytes);
        let complete = batch.receive(self.workload, chunk);
        self.ring.recycle(buffer);
        if complete? {
            self.reply_count += batch.request_count() as u64;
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
        if self.single_pass && self.requests_sent >= total {
            return Ok(());
        }
        let from = self.next_request;
        let to = (from + self.pipeline_depth).min(total);
        self.next_request = if to == total { 0 } else { to };
        self.requests_sent += to - from;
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
                batch.partial_first_batch_replies(),
            ),
            None => format!("no reply for {seconds} s"),
        }
    }
}
