//! When this core proposes the removal of expired keys.
//!
//! Expiry is a write. Each shard of the leader looks about ten times a second which keys are due, and
//! proposes their removal, one batch after the other until nothing is due. Reads take a key for absent from
//! the moment it is due.

use crate::limits::{EXPIRE_LOOKS, EXPIRE_LOOKS_MAX};

/// How far that is.
#[derive(Debug, Default)]
pub(in crate::node) struct Removals {
    /// It is time to look, or the last look found some.
    due: bool,
    /// None is to be proposed (`DEBUG SET-ACTIVE-EXPIRE 0`).
    pub are_off: bool,
    /// The core's batch that holds the last ones, until it was delivered or refused.
    under_way: Option<u64>,
    /// The core's count of commands at the last look.
    commands: u64,
    /// The last look used up its budget.
    is_behind: bool,
}

impl Removals {
    /// It is time to look for expired keys.
    pub fn look(&mut self) {
        self.due = true;
    }

    /// Whether to propose some now.
    #[inline]
    pub fn are_due(&self) -> bool {
        self.due && self.under_way.is_none() && !self.are_off
    }

    /// How many keys this look may examine, given the core's count of `commands`. With a backlog it grows with
    /// the commands since the last look, so that expiry keeps pace with writes that set a TTL.
    pub fn budget(&mut self, commands: u64) -> usize {
        let since = commands.saturating_sub(std::mem::replace(&mut self.commands, commands));
        match self.is_behind {
            true => (EXPIRE_LOOKS + 2 * since as usize).min(EXPIRE_LOOKS_MAX),
            false => EXPIRE_LOOKS,
        }
    }

    /// Some went into the core's batch of this number, or none; there may be `more`.
    pub fn proposed(&mut self, batch: Option<u64>, more: bool) {
        (self.due, self.is_behind) = (more, more);
        self.under_way = batch;
    }

    /// A batch of this core was delivered, or refused.
    #[inline]
    pub fn ended(&mut self, batch: u64) {
        if self.under_way.is_some_and(|last| last <= batch) {
            self.under_way = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_budget_grows_with_the_load() {
        let mut removals = Removals::default();
        assert_eq!(removals.budget(500), EXPIRE_LOOKS, "no backlog");
        removals.proposed(Some(1), true);
        assert_eq!(removals.budget(1500), EXPIRE_LOOKS + 2000);
        assert_eq!(removals.budget(1_000_000), EXPIRE_LOOKS_MAX);
        assert_eq!(removals.budget(0), EXPIRE_LOOKS, "after CONFIG RESETSTAT");
    }

    #[test]
    fn one_batch_at_a_time_until_nothing_is_due() {
        let mut removals = Removals::default();
        assert!(!removals.are_due());
        removals.look();
        assert!(removals.are_due());
        removals.proposed(Some(7), true);
        removals.ended(6);
        assert!(!removals.are_due(), "the one before");
        removals.ended(8);
        assert!(removals.are_due(), "there may be more");
        removals.proposed(Some(9), false);
        removals.ended(9);
        assert!(!removals.are_due());
    }
}
