//! Detects CPU starvation and process stalls. A starved leader sends no heartbeats and its followers start an
//! election, so this module logs a warning that explains the election.
//!
//! The kernel reports how long a thread has run, and how long it has waited for a CPU.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use crate::node::cluster::conditions::{ConditionLogLimiter, Transition, format_repeats};
use crate::node::cluster::event_log::{LogLine, format_duration};

/// The calling thread's run time in ns, its time waiting for a CPU in ns, and its number of time slices.
const SCHEDSTAT_PATH: &str = "/proc/thread-self/schedstat";

/// If at least this much time passes between two samples, and the thread was neither running nor runnable for most of
/// it, the process was paused.
const PROCESS_PAUSE_MS_MIN: u64 = 1000;

/// A thread's cumulative scheduler times at one instant.
#[derive(Debug, Clone, Copy, Default)]
struct SchedSample {
    at_ms: u64,
    ran_ms: u64,
    waited_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stall {
    CpuStarvation,
    ProcessPause,
}

/// Detects stalls of the thread that runs Raft.
pub struct StallDetector {
    /// `None` if the kernel does not provide the file.
    schedstat: Option<File>,
    election_timeout_ms: u64,
    last_sample: Option<SchedSample>,
    conditions: ConditionLogLimiter<Stall>,
}

impl StallDetector {
    /// Monitors the calling thread. `election` is the minimum election timeout.
    pub fn new(election: Duration) -> StallDetector {
        StallDetector {
            // The simulator has no real threads to measure.
            schedstat: File::open(SCHEDSTAT_PATH)
                .ok()
                .filter(|_| !cfg!(feature = "sim")),
            election_timeout_ms: election.as_millis() as u64,
            last_sample: None,
            conditions: ConditionLogLimiter::default(),
        }
    }

    /// Returns the warnings to log. Call it about ten times a second, on the monitored thread.
    pub fn poll(&mut self, now_ms: u64) -> Vec<LogLine> {
        let sample = self
            .schedstat
            .as_ref()
            .and_then(|file| read_sample(file, now_ms));
        sample.map_or(Vec::new(), |sample| self.update(sample))
    }

    fn update(&mut self, now: SchedSample) -> Vec<LogLine> {
        let Some(last) = self.last_sample.replace(now) else {
            return Vec::new();
        };
        let elapsed_ms = now.at_ms.saturating_sub(last.at_ms);
        let waited_ms = now.waited_ms.saturating_sub(last.waited_ms);
        let ran_ms = now.ran_ms.saturating_sub(last.ran_ms);
        let election_timeout_ms = self.election_timeout_ms;
        let is_starved = waited_ms >= election_timeout_ms / 2;
        let is_halted = elapsed_ms >= PROCESS_PAUSE_MS_MIN && ran_ms + waited_ms < elapsed_ms / 2;
        let starved = match self
            .conditions
            .update(Stall::CpuStarvation, is_starved, now.at_ms)
        {
            Some(Transition::Started { .. }) => Some(format!(
                "CPU starvation: this node waited {waited_ms} ms to be scheduled. Followers start an election \
                 after {election_timeout_ms} ms without a heartbeat: give the node more CPU, or raise \
                 cluster-election-ms on every node"
            )),
            Some(Transition::Repeated { times }) => Some(format!(
                "CPU starvation: this node waited to be scheduled {} within a minute",
                format_repeats(times)
            )),
            _ => None,
        };
        let halted = match self
            .conditions
            .update(Stall::ProcessPause, is_halted, now.at_ms)
        {
            Some(Transition::Started { .. }) => Some(format!(
                "this node stalled for {}: its process or machine was paused, or a disk did not respond",
                format_duration(elapsed_ms)
            )),
            Some(Transition::Repeated { times }) => Some(format!(
                "this node stalled {} within a minute",
                format_repeats(times)
            )),
            _ => None,
        };
        let lines = starved.into_iter().chain(halted);
        let is_warning = true;
        lines.map(|text| LogLine { is_warning, text }).collect()
    }
}

fn read_sample(file: &File, at_ms: u64) -> Option<SchedSample> {
    let mut bytes = [0; 96];
    let count = file.read_at(&mut bytes, 0).ok()?;
    let mut numbers = std::str::from_utf8(&bytes[..count])
        .ok()?
        .split_whitespace();
    let mut next_ms = || Some(numbers.next()?.parse::<u64>().ok()? / 1_000_000);
    Some(SchedSample {
        at_ms,
        ran_ms: next_ms()?,
        waited_ms: next_ms()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_starvation_is_logged_but_a_busy_thread_is_not() {
        let mut stall_detector = StallDetector::new(Duration::from_millis(300));
        let mut now = SchedSample::default();
        let mut after = |elapsed_ms, ran_ms, waited_ms| {
            now.at_ms += elapsed_ms;
            now.ran_ms += ran_ms;
            now.waited_ms += waited_ms;
            let lines = stall_detector.update(now).into_iter().map(|line| line.text);
            lines.collect::<Vec<_>>().join("\n")
        };
        assert_eq!(after(100, 1, 0), "");
        assert_eq!(after(100, 1, 5), "");
        // A long-running command keeps the thread busy, which is not a stall.
        assert_eq!(after(3000, 2990, 10), "");
        let starved = after(250, 40, 200);
        assert!(
            starved.contains("CPU starvation") && starved.contains("200 ms to be scheduled"),
            "{starved}"
        );
        assert!(starved.contains("cluster-election-ms"), "{starved}");
        assert_eq!(after(100, 1, 0), "");
        assert_eq!(after(250, 40, 200), "");
        assert_eq!(after(100, 1, 0), "");
        assert!(after(60_000, 59_000, 0).contains("1 more time"));
        let halted = after(12_000, 1, 1);
        assert!(halted.contains("stalled for 12 s"), "{halted}");
    }

    #[test]
    fn schedstat_reports_thread_run_time() {
        let file = File::open(SCHEDSTAT_PATH).unwrap();
        let before = read_sample(&file, 0).unwrap();
        let started = std::time::Instant::now();
        while started.elapsed() < Duration::from_millis(50) {
            std::hint::spin_loop();
        }
        let after = read_sample(&file, 0).unwrap();
        let used = |sample: SchedSample| sample.ran_ms + sample.waited_ms;
        assert!(used(after) >= used(before) + 30, "{before:?} {after:?}");
    }
}
