//! The open-loop load generator: requests arrive at a fixed rate, whether or not the server keeps up.
//!
//! Latency counts from when a request was due, not from when it could be sent, so a stall counts against every request
//! scheduled meanwhile (no coordinated omission). `send_lag` is how late the client itself sent: if its p99 is near the
//! p99 latency, the results measure the client rather than the server.
//!
//! Each connection reads the workload's pre-encoded requests in order from its own offset, so the requests that are due
//! on it form one contiguous slice. At most one send per connection is in flight.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use crate::check::unexpected_reply;
use crate::latency;
use crate::random::Random;
use crate::server_cpu::CpuMeter;
use crate::socket_ring::{Event, SLEEP_MAX, SocketRing, WaitMode};
use crate::workload::Workload;

/// The run fails as overloaded if more than this many requests, summed over all connections, are due but unanswered.
const BACKLOG_MAX: usize = 1_000_000;
/// How long to wait for outstanding replies after the measurement window.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The distribution of the time between requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArrivalProcess {
    /// Exponentially distributed gaps, as with independent users.
    Poisson,
    /// Equal gaps.
    Constant,
}

/// The parameters of a benchmark run.
pub struct RunConfig {
    pub address: SocketAddr,
    pub connections: usize,
    /// Requests per second over all connections.
    pub rate: f64,
    pub arrivals: ArrivalProcess,
    pub warm_up: Duration,
    pub window: Duration,
    pub server_pids: Vec<u32>,
    pub seed: u64,
    pub wait_mode: WaitMode,
}

/// The results of the measurement window. Histograms are in nanoseconds.
pub struct Measurements {
    pub latency: Histogram<u64>,
    pub send_lag: Histogram<u64>,
    pub window: Duration,
    pub server_cpu_ns: Option<u64>,
    pub client_cpu_ns: u64,
}

/// Runs the warm-up and the measurement window, then waits for outstanding replies.
///
/// # Errors
/// An overloaded server, a wrong reply, a closed connection, or a failed system call.
pub fn run(config: &RunConfig, workload: &Workload) -> Result<Measurements, String> {
    let mut generator = LoadGenerator::new(config, workload)?;
    let window_ns = generator.window_ns.clone();
    while generator.now_ns() < window_ns.start {
        generator.poll(true)?;
    }
    let cpu = CpuMeter::start(&config.server_pids)?;
    while generator.now_ns() < window_ns.end {
        generator.poll(true)?;
    }
    let (server_cpu_ns, client_cpu_ns) = cpu.end(&config.server_pids)?;
    // Sends the requests that became due during the window while this thread was descheduled.
    generator.dispatch_due_requests(window_ns.end)?;
    let give_up_ns = generator.now_ns() + DRAIN_TIMEOUT.as_nanos() as u64;
    while generator.backlog > 0 {
        if generator.poll(false)? > give_up_ns {
            return Err(format!(
                "{} requests unanswered after the window",
                generator.backlog
            ));
        }
    }
    Ok(Measurements {
        latency: generator.latency,
        send_lag: generator.send_lag,
        window: config.window,
        server_cpu_ns,
        client_cpu_ns,
    })
}

/// The send and reply progress of one connection.
struct ConnectionState {
    /// Indexes into the workload: the next request to send, and the next to be answered.
    next_to_send: usize,
    next_awaiting_reply: usize,
    /// Due times of the requests not yet sent, and of those not yet answered (sent or not).
    unsent_due_times_ns: VecDeque<u64>,
    unanswered_due_times_ns: VecDeque<u64>,
    is_send_in_flight: bool,
    /// Bytes or lines (see `ReplySizeUnit`) received after the last complete reply.
    partial_reply_size: u64,
    /// Whether the last received chunk ended inside a line. `partial_reply_size` cannot show that when it counts lines.
    is_mid_line: bool,
}

struct LoadGenerator<'run> {
    ring: SocketRing<'run>,
    workload: &'run Workload,
    connections: Vec<ConnectionState>,
    random: Random,
    arrivals: ArrivalProcess,
    mean_gap_ns: f64,
    next_due_ns: f64,
    started: Instant,
    /// The measurement window, in nanoseconds since `started`.
    window_ns: std::ops::Range<u64>,
    /// The number of requests that are due but unanswered.
    backlog: usize,
    wait_mode: WaitMode,
    latency: Histogram<u64>,
    send_lag: Histogram<u64>,
    events: Vec<Event>,
}

impl<'run> LoadGenerator<'run> {
    fn new(config: &RunConfig, workload: &'run Workload) -> Result<Self, String> {
        let ring = SocketRing::connect(config.address, config.connections)
            .map_err(|error| format!("connecting to {}: {error}", config.address))?;
        let state = |index: usize| {
            let offset = index * workload.len() / config.connections;
            ConnectionState {
                next_to_send: offset,
                next_awaiting_reply: offset,
                unsent_due_times_ns: VecDeque::new(),
                unanswered_due_times_ns: VecDeque::new(),
                is_send_in_flight: false,
                partial_reply_size: 0,
                is_mid_line: false,
            }
        };
        let warm_up_ns = config.warm_up.as_nanos() as u64;
        Ok(Self {
            ring,
            workload,
            connections: (0..config.connections).map(state).collect(),
            random: Random::new(config.seed),
            arrivals: config.arrivals,
            mean_gap_ns: 1e9 / config.rate,
            next_due_ns: 0.0,
            started: Instant::now(),
            window_ns: warm_up_ns..warm_up_ns + config.window.as_nanos() as u64,
            backlog: 0,
            wait_mode: config.wait_mode,
            latency: latency::new_histogram()?,
            send_lag: latency::new_histogram()?,
            events: Vec::with_capacity(1024),
        })
    }

    fn now_ns(&self) -> u64 {
        self.started.elapsed().as_nanos() as u64
    }

    /// Sends due requests if `sends_new_requests` is set, and handles completions. Returns the time at the start of the
    /// call.
    fn poll(&mut self, sends_new_requests: bool) -> Result<u64, String> {
        let now_ns = self.now_ns();
        if sends_new_requests {
            self.dispatch_due_requests(now_ns)?;
        }
        let sleep_max = match sends_new_requests {
            true => Duration::from_nanos((self.next_due_ns as u64).saturating_sub(now_ns)),
            false => SLEEP_MAX,
        };
        let mut events = std::mem::take(&mut self.events);
        self.ring
            .poll(&mut events, self.wait_mode.sleep_limit(sleep_max))
            .map_err(|error| format!("io_uring: {error}"))?;
        if !events.is_empty() {
            let received_ns = self.now_ns();
            for event in events.drain(..) {
                match event {
                    Event::Received {
                        connection,
                        buffer,
                        bytes,
                    } => {
                        self.receive(connection, buffer, bytes, received_ns)?;
                    }
                    Event::Sent { connection } => {
                        self.connections[connection].is_send_in_flight = false;
                        self.send(connection)?;
                    }
                    Event::Closed => return Err("the server closed a connection".into()),
                }
            }
        }
        self.events = events;
        Ok(now_ns)
    }

    /// Assigns the requests that are due to random connections.
    fn dispatch_due_requests(&mut self, now_ns: u64) -> Result<(), String> {
        while self.next_due_ns <= now_ns as f64 {
            let connection = self.random.below(self.connections.len() as u64) as usize;
            let state = &mut self.connections[connection];
            state.unsent_due_times_ns.push_back(self.next_due_ns as u64);
            state
                .unanswered_due_times_ns
                .push_back(self.next_due_ns as u64);
            self.backlog += 1;
            if self.backlog > BACKLOG_MAX {
                return Err(format!("overloaded: {BACKLOG_MAX} requests unanswered"));
            }
            self.next_due_ns += match self.arrivals {
                ArrivalProcess::Poisson => self.random.exponential(self.mean_gap_ns),
                ArrivalProcess::Constant => self.mean_gap_ns,
            };
            self.send(connection)?;
        }
        Ok(())
    }

    /// Sends all requests that are due on `connection`, up to the end of the workload's buffer.
    fn send(&mut self, connection: usize) -> Result<(), String> {
        let now_ns = self.now_ns();
        let state = &mut self.connections[connection];
        if state.is_send_in_flight || state.unsent_due_times_ns.is_empty() {
            return Ok(());
        }
        let from = state.next_to_send;
        let to = (from + state.unsent_due_times_ns.len()).min(self.workload.len());
        for due_ns in state.unsent_due_times_ns.drain(..to - from) {
            if self.window_ns.contains(&due_ns) {
                latency::record(&mut self.send_lag, now_ns.saturating_sub(due_ns));
            }
        }
        state.next_to_send = if to == self.workload.len() { 0 } else { to };
        state.is_send_in_flight = true;
        self.ring
            .send(connection, self.workload.requests(from, to), true)
            .map_err(|error| format!("sending: {error}"))
    }

    fn receive(
        &mut self,
        connection: usize,
        buffer: u16,
        bytes: usize,
        received_ns: u64,
    ) -> Result<(), String> {
        let state = &mut self.connections[connection];
        let chunk = self.ring.received_bytes(buffer, bytes);
        let at_reply = state.partial_reply_size == 0 && !state.is_mid_line;
        if at_reply && chunk[0] != self.workload.first_reply_byte(state.next_awaiting_reply) {
            return Err(unexpected_reply("a reply of another kind", chunk));
        }
        state.is_mid_line = chunk[chunk.len() - 1] != b'\n';
        state.partial_reply_size += self.workload.chunk_size_in_reply_units(chunk);
        while let Some(due_ns) = state.unanswered_due_times_ns.front().copied() {
            let needed = self
                .workload
                .expected_reply_size(state.next_awaiting_reply, state.next_awaiting_reply + 1);
            if state.partial_reply_size < needed {
                break;
            }
            state.partial_reply_size -= needed;
            state.unanswered_due_times_ns.pop_front();
            state.next_awaiting_reply = (state.next_awaiting_reply + 1) % self.workload.len();
            self.backlog -= 1;
            if self.window_ns.contains(&due_ns) {
                latency::record(&mut self.latency, received_ns.saturating_sub(due_ns));
            }
        }
        if state.unanswered_due_times_ns.is_empty() && state.partial_reply_size > 0 {
            return Err(unexpected_reply("more than the replies asked for", chunk));
        }
        self.ring.recycle(buffer);
        Ok(())
    }
}
