//! A log wrapper that times appends, for the per-stage write latencies in `INFO` and `LATENCY STAGES`.

use std::cell::{Cell, RefCell};
use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::time::Instant;

use futures::future::LocalBoxFuture;

use crate::base::clock;
use crate::base::metrics::{LOG_WRITE_EVENT, LatencyEvents, Stage, StageLatencies};
use crate::storage::log::{AppendCallback, Log, Position, Record, forward_to_log};

/// Latencies of the stages that a log entry goes through (such as append, fsync and commit), measured on the core that
/// runs Raft.
#[derive(Default)]
pub struct StageTimers {
    pub stages: RefCell<StageLatencies>,
    /// Latency monitor events for log writes that took at least `latency_threshold_ms`. A threshold of 0 disables this.
    pub events: RefCell<LatencyEvents>,
    pub latency_threshold_ms: Cell<u64>,
    /// When the log last reported an append as done.
    last_append_done: Cell<Option<Instant>>,
}

impl StageTimers {
    /// Records that a stage has ended, and returns the time.
    pub fn record(&self, stage: Stage, since: Instant) -> Instant {
        let now = Instant::now();
        let ns = (now - since).as_nanos() as u64;
        self.stages.borrow_mut().record(stage, ns);
        let (ms, ms_min) = (ns / 1_000_000, self.latency_threshold_ms.get());
        if ms_min > 0 && ms >= ms_min && stage == Stage::Sync {
            let time_s = clock::now_ms() / 1000;
            self.events.borrow_mut().record(LOG_WRITE_EVENT, time_s, ms);
        }
        now
    }

    /// Records the time from the last completed append to this commit.
    pub fn record_commit(&self) {
        if let Some(done) = self.last_append_done.take() {
            self.record(Stage::Commit, done);
        }
    }
}

/// A log whose appends are timed.
pub struct TimedLog {
    pub log: Rc<dyn Log>,
    pub timers: Rc<StageTimers>,
}

impl Log for TimedLog {
    fn append(&self, records: Vec<Record>, done: AppendCallback) {
        let started = Instant::now();
        let timers = self.timers.clone();
        let timed: AppendCallback = Box::new(move |result| {
            let now = timers.record(Stage::Sync, started);
            timers.last_append_done.set(Some(now));
            done(result);
        });
        self.log.append(records, timed);
        self.timers.record(Stage::Append, started);
    }

    fn truncate_after(&self, last: Option<Position>) -> LocalBoxFuture<'_, io::Result<()>> {
        self.log.truncate_after(last)
    }

    fn read(
        &self,
        range: Range<u64>,
        bytes_max: usize,
    ) -> LocalBoxFuture<'_, io::Result<Vec<Record>>> {
        self.log.read(range, bytes_max)
    }

    forward_to_log!();
}
