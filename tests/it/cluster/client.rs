//! A client for fault injection tests, which classifies each request as done, refused or unknown.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::kit::{Connection, NodeEndpoint, Value};

/// Longer than any of a node's own timeouts.
const REPLY_TIMEOUT: Duration = Duration::from_secs(20);

const RETRY_DELAY: Duration = Duration::from_millis(20);

/// The outcome of a request, as far as the client can know.
#[derive(Debug)]
pub enum Outcome {
    Done(Vec<Value>),
    /// The request certainly had no effect.
    Refused,
    /// The request may have taken effect, or may do so later.
    Unknown,
}

/// State shared by all clients of a test run: the start time, the stop flag and outcome counters.
pub struct WorkloadRun {
    pub started: Instant,
    pub stopping: AtomicBool,
    /// The number of requests with each [`Outcome`]: `done`, `refused` and `unknown`.
    pub done: AtomicU64,
    pub refused: AtomicU64,
    pub unknown: AtomicU64,
}

impl WorkloadRun {
    pub fn start() -> WorkloadRun {
        WorkloadRun {
            started: Instant::now(),
            stopping: AtomicBool::new(false),
            done: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            unknown: AtomicU64::new(0),
        }
    }

    pub fn should_stop(&self) -> bool {
        self.stopping.load(Ordering::SeqCst)
    }

    /// The number of requests that all clients have made so far, whatever their outcome.
    pub fn request_count(&self) -> u64 {
        let counters = [&self.done, &self.refused, &self.unknown];
        let counts = counters.map(|one| one.load(Ordering::Relaxed));
        counts.iter().sum()
    }

    pub fn now_us(&self) -> i64 {
        self.started.elapsed().as_micros() as i64
    }
}

/// A client of one node.
pub struct WorkloadClient<'run> {
    endpoint: NodeEndpoint,
    connection: Option<Connection>,
    run: &'run WorkloadRun,
    /// The times at which its writes were acknowledged, in microseconds since the run started.
    pub ack_times_us: Vec<i64>,
}

/// Classifies the error reply to a write.
///
/// # Panics
/// If the error is not one that an injected fault can cause.
fn classify_error(text: &str) -> Outcome {
    let code = text.split(' ').next().unwrap_or_default();
    match code {
        "UNCERTAIN" => Outcome::Unknown,
        "CLUSTERDOWN" | "TRYAGAIN" | "LOADING" | "BUSY" | "MISCONF" | "SHUTDOWN" | "EXECABORT" => {
            Outcome::Refused
        }
        _ => panic!("unexpected error reply: {text}"),
    }
}

impl<'run> WorkloadClient<'run> {
    pub fn new(endpoint: NodeEndpoint, run: &'run WorkloadRun) -> WorkloadClient<'run> {
        WorkloadClient {
            endpoint,
            connection: None,
            run,
            ack_times_us: Vec::new(),
        }
    }

    /// Connects if needed. Returns false once the workload has been told to stop.
    pub fn connect(&mut self) -> bool {
        while self.connection.is_none() {
            if self.run.should_stop() {
                return false;
            }
            match self.endpoint.open(REPLY_TIMEOUT) {
                Ok(connection) => self.connection = Some(connection),
                Err(_) => std::thread::sleep(RETRY_DELAY),
            }
        }
        !self.run.should_stop()
    }

    /// Drops the connection, and with it the session state.
    pub fn disconnect(&mut self) {
        self.connection = None;
    }

    /// Pipelines requests and waits for all replies. The last reply (in a transaction, that of `EXEC`) decides the
    /// outcome.
    pub fn execute(&mut self, lines: &[String]) -> Outcome {
        let outcome = self.send_and_classify(lines);
        let counter = match outcome {
            Outcome::Done(_) => &self.run.done,
            Outcome::Refused => &self.run.refused,
            Outcome::Unknown => &self.run.unknown,
        };
        counter.fetch_add(1, Ordering::Relaxed);
        if matches!(outcome, Outcome::Refused) {
            std::thread::sleep(RETRY_DELAY);
        }
        outcome
    }

    /// Records that a write was acknowledged just now.
    pub fn record_ack(&mut self) {
        self.ack_times_us.push(self.run.now_us());
    }

    fn send_and_classify(&mut self, lines: &[String]) -> Outcome {
        let Some(connection) = &mut self.connection else {
            return Outcome::Refused;
        };
        match connection.pipeline(lines) {
            Ok(replies) => match replies.last() {
                Some(Value::Error(text)) => classify_error(text),
                _ => Outcome::Done(replies),
            },
            Err(_) => {
                self.connection = None;
                Outcome::Unknown
            }
        }
    }
}
