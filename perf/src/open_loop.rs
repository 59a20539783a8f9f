//! Open loop: requests arrive at a fixed rate, whether or not the server keeps up.
//!
//! Latency counts from when a request was due, not from when it could be sent, so a stall counts against every request
//! scheduled meanwhile (no coordinated omission). `send_lag` is how late the client itself sent: if its p99 is near the
//! latency's, the figures describe the client.
//!
//! Each connection walks the workload from its own offset, so its due requests are always one slice. At most one send
//! per connection is in flight.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use crate::check::unexpected_reply;
use crate::latency;
use crate::random::Random;
use crate::server_cpu::CpuMeter;
use crate::socket_ring::{Event, SLEEP_MAX, SocketRing, Wait};
use crate::workload::Workload;

/// The run counts as overloaded above this many requests, over all connections, that are due but unanswered.
const BACKLOG_MAX: usize = 1_000_000;
/// How long to wait for outstanding replies after the window.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// How requests are spaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrivals {
    /// Exponentially distributed gaps, as with independent users.
    Poisson,
    /// Equal gaps.
    Constant,
}

/// The parameters of a run.
pub struct Plan {
    pub address: SocketAddr,
    pub connections: usize,
    /// Requests per second over all connections.
    pub rate: f64,
    pub arrivals: Arrivals,
    pub warm_up: Duration,
    pub window: Duration,
    pub server_pids: Vec<u32>,
    pub seed: u64,
    pub wait: Wait,
}

/// The results of the measurement window. Histograms are in nanoseconds.
pub struct Outcome {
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
pub fn run(plan: &Plan, workload: &Workload) -> Result<Outcome, String> {
    let mut load = Load::new(plan, workload)?;
    let window_ns = load.window_ns.clone();
    while load.now_ns() < window_ns.start {
        load.poll(true)?;
    }
    let cpu = CpuMeter::start(&plan.server_pids)?;
    while load.now_ns() < window_ns.end {
        load.poll(true)?;
    }
    let (server_cpu_ns, client_cpu_ns) = cpu.end(&plan.server_pids)?;
    // Sends the requests that fell due in the window while the client was not running.
    load.dispatch_due_requests(window_ns.end)?;
    let give_up_ns = load.now_ns() + DRAIN_TIMEOUT.as_nanos() as u64;
    while load.backlog > 0 {
        if load.poll(false)? > give_up_ns {
            return Err(format!(
                "{} requests unanswered after the window",
                load.backlog
            ));
        }
    }
    Ok(Outcome {
        latency: load.latency,
        send_lag: load.send_lag,
        window: plan.window,
        server_cpu_ns,
        client_cpu_ns,
    })
}

/// The send and reply progress of one connection.
struct ConnectionState {
    /// Indexes into the workload: the next request to send, and the next to be answered.
    unsent: usize,
    unanswered: usize,
    /// Due times of the requests not yet sent, and of those not yet answered (sent or not).
    due_unsent: VecDeque<u64>,
    due_unanswered: VecDeque<u64>,
    sending: bool,
    /// Bytes or lines (see `Counting`) received after the last complete reply.
    units: u64,
    /// Whether the last chunk ended inside a line. `units` cannot show that when it counts lines.
    inside_line: bool,
}

struct Load<'run> {
    ring: SocketRing<'run>,
    workload: &'run Workload,
    connections: Vec<ConnectionState>,
    random: Random,
    arrivals: Arrivals,
    mean_gap_ns: f64,
    next_due_ns: f64,
    started: Instant,
    window_ns: std::ops::Range<u64>,
    backlog: usize,
    wait: Wait,
    latency: Histogram<u64>,
    send_lag: Histogram<u64>,
    events: Vec<Event>,
}

impl<'run> Load<'run> {
    fn new(plan: &Plan, workload: &'run Workload) -> Result<Self, String> {
        let ring = SocketRing::connect(plan.address, plan.connections)
            .map_err(|error| format!("connecting to {}: {error}", plan.address))?;
        let state = |index: usize| {
            let offset = index * workload.len() / plan.connections;
            ConnectionState {
                unsent: offset,
                unanswered: offset,
                due_unsent: VecDeque::new(),
                due_unanswered: VecDeque::new(),
                sending: false,
                units: 0,
                inside_line: false,
            }
        };
        let warm_up_ns = plan.warm_up.as_nanos() as u64;
        Ok(Self {
            ring,
            workload,
            connections: (0..plan.connections).map(state).collect(),
            random: Random::new(plan.seed),
            arrivals: plan.arrivals,
            mean_gap_ns: 1e9 / plan.rate,
            next_due_ns: 0.0,
            started: Instant::now(),
            window_ns: warm_up_ns..warm_up_ns + plan.window.as_nanos() as u64,
            backlog: 0,
            wait: plan.wait,
            latency: latency::histogram()?,
            send_lag: latency::histogram()?,
            events: Vec::with_capacity(1024),
        })
    }

    fn now_ns(&self) -> u64 {
        self.started.elapsed().as_nanos() as u64
    }

    /// Sends due requests if `arriving`, and handles completions. Returns the time at the start of the call.
    fn poll(&mut self, arriving: bool) -> Result<u64, String> {
        let now_ns = self.now_ns();
        if arriving {
            self.dispatch_due_requests(now_ns)?;
        }
        let sleep_max = match arriving {
            true => Duration::from_nanos((self.next_due_ns as u64).saturating_sub(now_ns)),
            false => SLEEP_MAX,
        };
        let mut events = std::mem::take(&mut self.events);
        self.ring
            .poll(&mut events, self.wait.sleep_limit(sleep_max))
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
                        self.connections[connection].sending = false;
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
            state.due_unsent.push_back(self.next_due_ns as u64);
            state.due_unanswered.push_back(self.next_due_ns as u64);
            self.backlog += 1;
            if self.backlog > BACKLOG_MAX {
                return Err(format!("overloaded: {BACKLOG_MAX} requests unanswered"));
            }
            self.next_due_ns += match self.arrivals {
                Arrivals::Poisson => self.random.exponential(self.mean_gap_ns),
                Arrivals::Constant => self.mean_gap_ns,
            };
            self.send(connection)?;
        }
        Ok(())
    }

    /// Sends all that is due on `connection`, up to the end of the workload's buffer.
    fn send(&mut self, connection: usize) -> Result<(), String> {
        let now_ns = self.now_ns();
        let state = &mut self.connections[connection];
        if state.sending || state.due_unsent.is_empty() {
            return Ok(());
        }
        let from = state.unsent;
        let to = (from + state.due_unsent.len()).min(self.workload.len());
        for due_ns in state.due_unsent.drain(..to - from) {
            if self.window_ns.contains(&due_ns) {
                latency::record(&mut self.send_lag, now_ns.saturating_sub(due_ns));
            }
        }
        state.unsent = if to == self.workload.len() { 0 } else { to };
        state.sending = true;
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
        let chunk = self.ring.chunk(buffer, bytes);
        let at_reply = state.units == 0 && !state.inside_line;
        if at_reply && chunk[0] != self.workload.first_reply_byte(state.unanswered) {
            return Err(unexpected_reply("a reply of another kind", chunk));
        }
        state.inside_line = chunk[chunk.len() - 1] != b'\n';
        state.units += self.workload.count_reply_units(chunk);
        while let Some(due_ns) = state.due_unanswered.front().copied() {
            let needed = self
                .workload
                .reply_units(state.unanswered, state.unanswered + 1);
            if state.units < needed {
                break;
            }
            state.units -= needed;
            state.due_unanswered.pop_front();
            state.unanswered = (state.unanswered + 1) % self.workload.len();
            self.backlog -= 1;
            if self.window_ns.contains(&due_ns) {
                latency::record(&mut self.latency, received_ns.saturating_sub(due_ns));
            }
        }
        if state.due_unanswered.is_empty() && state.units > 0 {
            return Err(unexpected_reply("more than the replies asked for", chunk));
        }
        self.ring.recycle(buffer);
        Ok(())
    }
}
