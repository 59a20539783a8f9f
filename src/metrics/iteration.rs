//! How much time a core has spent on commands in its present turn.
//!
//! A turn's commands take [`ITERATION_BUDGET_NS`] at most, so that nobody waits long for somebody else's
//! work. What is left of them, from connections, other cores or the log, runs in the next turn, in the
//! order it came. A single long command is not cut.

use std::time::Instant;

use crate::limits::{ITERATION_BUDGET_NS, REPLY_BYTES_PER_US};

/// The time of the commands that ran in the present turn, as far as it was taken.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct IterationBudget {
    spent_ns: u64,
    /// When its first entry had been applied, until the replies left.
    applied: Option<Instant>,
}

impl IterationBudget {
    /// A new turn begins.
    #[inline]
    pub fn reset(&mut self) {
        self.spent_ns = 0;
    }

    /// Commands took so long. In a simulation each that is timed takes the same, so that a seed is
    /// a run.
    #[inline]
    pub fn spend(&mut self, ns: u64) {
        let ns = match cfg!(feature = "sim") {
            true => ITERATION_BUDGET_NS / 16,
            false => ns,
        };
        self.spent_ns = self.spent_ns.saturating_add(ns);
    }

    /// Counts untimed work by an estimate.
    #[inline]
    pub fn charge(&mut self, ns: u64) {
        self.spent_ns = self.spent_ns.saturating_add(ns);
    }

    /// A reply of so many bytes was written.
    #[inline]
    pub fn charge_reply(&mut self, bytes: usize) {
        let ns = bytes as u64 * 1000 / REPLY_BYTES_PER_US;
        self.spent_ns = self.spent_ns.saturating_add(ns);
    }

    /// An entry was applied.
    pub fn record_applied(&mut self) {
        self.applied.get_or_insert_with(Instant::now);
    }

    /// The replies leave. Answers when the first entry since the last call had been applied.
    pub fn take_applied(&mut self) -> Option<Instant> {
        self.applied.take()
    }

    /// Whether further commands are left to the next turn.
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
        budget.spend(ITERATION_BUDGET_NS - 1);
        assert!(!budget.is_exhausted());
        budget.spend(u64::MAX);
        assert!(budget.is_exhausted());
        budget.reset();
        assert!(!budget.is_exhausted());
    }
}
