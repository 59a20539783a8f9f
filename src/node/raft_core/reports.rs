//! Periodic checks that log cluster events and warnings for operators.

use std::cell::{Cell, RefCell};

use crate::base::clock;
use crate::base::config::Config;
use crate::base::error::WITHHELD_VOTE_MESSAGE;
use crate::base::limits::{CLOCK_SKEW_WARN_MS, WITHHELD_VOTE_WARN_MS};
use crate::node::cluster::conditions::{ConditionLogLimiter, Transition};
use crate::node::cluster::event_log::{EventLog, RaftSample};
use crate::raft::Role;

use super::RaftCore;
use super::stall_detector::StallDetector;

/// Remembers which events and warnings were logged, to avoid repeating them.
pub struct OperatorWarnings {
    event_log: RefCell<EventLog>,
    stall_detector: RefCell<StallDetector>,
    /// While no leader can be elected because nodes refuse to vote after a crash: the time at which to log a warning,
    /// or `u64::MAX` once it is logged.
    withheld_votes_warning_due_ms: Cell<Option<u64>>,
    clock_skew: RefCell<ConditionLogLimiter<()>>,
}

impl OperatorWarnings {
    /// Must be called on the thread that runs Raft, whose stalls it detects.
    pub fn new(config: &Config) -> OperatorWarnings {
        OperatorWarnings {
            event_log: RefCell::new(EventLog::new(config.cluster_election_max())),
            stall_detector: RefCell::new(StallDetector::new(config.cluster_election())),
            withheld_votes_warning_due_ms: Cell::new(None),
            clock_skew: RefCell::default(),
        }
    }
}

impl RaftCore {
    /// Logs cluster events. Called about ten times a second.
    pub(super) fn log_cluster_events(&self) {
        let Some(cluster) = &self.cluster else {
            return;
        };
        let state = self.group.state();
        // The cause of the failure is already logged.
        if state.role == Role::Down {
            return;
        }
        let transport = &cluster.rpc.transport;
        let now_ms = clock::monotonic_ms();
        let sample = RaftSample {
            state: &state,
            is_connected: &|id| transport.is_connected(id),
            now_ms,
        };
        let mut lines = self
            .operator_warnings
            .event_log
            .borrow_mut()
            .update(&sample);
        if state.members.len() > 1 {
            lines.extend(
                self.operator_warnings
                    .stall_detector
                    .borrow_mut()
                    .poll(now_ms),
            );
        }
        for line in lines {
            match line.is_warning {
                true => tracing::warn!("{}", line.text),
                false => tracing::info!("{}", line.text),
            }
        }
        self.report_withheld_votes(now_ms);
        if state.has_quorum {
            self.report_clock_skew(now_ms);
        }
    }

    fn report_clock_skew(&self, now_ms: u64) {
        let skew_ms = self.sequencer.clock_skew_ms();
        let is_skewed = skew_ms.unsigned_abs() >= CLOCK_SKEW_WARN_MS;
        let mut condition = self.operator_warnings.clock_skew.borrow_mut();
        match condition.update((), is_skewed, now_ms) {
            Some(Transition::Started { .. }) => {
                tracing::warn!("clock skew detected: {}", clock::describe_skew(skew_ms));
            }
            Some(Transition::Ended { .. }) => {
                tracing::info!("no clock skew to the leader any more")
            }
            Some(Transition::Repeated { .. }) | None => {}
        }
    }

    fn report_withheld_votes(&self, now_ms: u64) {
        let due = &self.operator_warnings.withheld_votes_warning_due_ms;
        match due.get() {
            _ if !self.health.are_votes_withheld.get() => due.set(None),
            None => due.set(Some(now_ms + WITHHELD_VOTE_WARN_MS)),
            Some(due_ms) if now_ms >= due_ms => {
                due.set(Some(u64::MAX));
                tracing::warn!("no leader can be elected: {WITHHELD_VOTE_MESSAGE}");
            }
            Some(_) => {}
        }
    }
}
