//! How much time a core has spent on commands in its present turn.
//!
//! A turn's commands take [`TURN_COMMANDS_NS`] at most, so that nobody waits long for somebody else's
//! work. What is left of them, from connections, other cores or the log, runs in the next turn, in the
//! order it came. A single long command is not cut.

use std::time::Instant;

use crate::limits::{REPLY_BYTES_PER_US, TURN_COMMANDS_NS};

/// The time of the commands that ran in the present turn, as far as it was taken.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Turn {
    spent_ns: u64,
    /// When its first entry had been applied, until the replies left.
    applied: Option<Instant>,
}

impl Turn {
    /// A new turn begins.
    #[inline]
    pub fn begin(&mut self) {
        self.spent_ns = 0;
    }

    /// Commands took so long. In a simulation each that is timed takes the same, so that a seed is
    /// a run.
    #[inline]
    pub fn spend(&mut self, ns: u64) {
        let ns = match cfg!(feature = "sim") {
            true => TURN_COMMANDS_NS / 16,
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
    pub fn write(&mut self, bytes: usize) {
        let ns = bytes as u64 * 1000 / REPLY_BYTES_PER_US;
        self.spent_ns = self.spent_ns.saturating_add(ns);
    }

    /// An entry was applied.
    pub fn applied(&mut self) {
        self.applied.get_or_insert_with(Instant::now);
    }

    /// The replies leave. Answers when the first entry since the last call had been applied.
    pub fn take_applied(&mut self) -> Option<Instant> {
        self.applied.take()
    }

    /// Whether further commands are left to the next turn.
    #[inline]
    pub fn is_over(&self) -> bool {
        self.spent_ns >= TURN_COMMANDS_NS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_turn_ends_by_what_was_spent() {
        let mut turn = Turn::default();
        turn.spend(TURN_COMMANDS_NS - 1);
        assert!(!turn.is_over());
        turn.spend(u64::MAX);
        assert!(turn.is_over());
        turn.begin();
        assert!(!turn.is_over());
    }
}
