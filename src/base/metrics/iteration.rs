//! The time budget of one event-loop iteration.
//!
//! Commands may run for a total of [`ITERATION_BUDGET_NS`] per iteration, so that no client waits long for another's
//! work. The remaining commands, whether from connections, other cores or the Raft log, run in order in the next
//! iteration. A single long command is not interrupted.

use std::time::{Duration, Instant};

use crate::base::limits::{ITERATION_BUDGET_NS, REPLY_BYTES_PER_US};

/// The measured or estimated command time of the current iteration.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct IterationBudget {
    spent_ns: u64,
    /// When the oldest log entry with unsent replies was applied.
    first_applied_at: Option<Instant>,
}

impl IterationBudget {
    /// Starts a new iteration.
    #[inline]
    pub fn reset(&mut self) {
        self.spent_ns = 0;
    }

    /// Charges a command's measured duration to the budget. The simulator charges a constant instead, so that
    /// simulations are deterministic.
    #[inline]
    pub fn charge_measured(&mut self, ns: u64) {
        let ns = match cfg!(feature = "sim") {
            true => ITERATION_BUDGET_NS / 16,
            false => ns,
        };
        self.spent_ns = self.spent_ns.saturating_add(ns);
    }

    /// Charges an estimated duration to the budget, for work that was not timed.
    #[inline]
    pub fn charge_estimated(&mut self, ns: u64) {
        self.spent_ns = self.spent_ns.saturating_add(ns);
    }

    /// Charges the estimated time for writing a reply of `bytes` bytes to the budget.
    #[inline]
    pub fn charge_reply(&mut self, bytes: usize) {
        let ns = bytes as u64 * 1000 / REPLY_BYTES_PER_US;
        self.spent_ns = self.spent_ns.saturating_add(ns);
    }

    /// Records that a log entry was applied, to measure how long its replies wait before they are sent.
    pub fn record_applied(&mut self) {
        self.first_applied_at.get_or_insert_with(Instant::now);
    }

    /// Called when replies are sent. Returns when the oldest log entry with unsent replies was applied, and clears that
    /// time.
    pub fn take_first_applied_at(&mut self) -> Option<Instant> {
        self.first_applied_at.take()
    }

    /// The command time of this iteration so far.
    #[inline]
    pub fn spent(&self) -> Duration {
        Duration::from_nanos(self.spent_ns)
    }

    /// Whether further commands must wait for the next iteration.
    #[inline]
    pub fn is_exhausted(&self) -> bool {
        self.spent_ns >= ITERATION_BUDGET_NS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_budget_is_exhausted_at_the_limit_until_reset() {
        let mut budget = IterationBudget::default();
        budget.charge_measured(ITERATION_BUDGET_NS - 1);
        assert!(!budget.is_exhausted());
        budget.charge_measured(u64::MAX);
        assert!(budget.is_exhausted());
        budget.reset();
        assert!(!budget.is_exhausted());
    }
}
