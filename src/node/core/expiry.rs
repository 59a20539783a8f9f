//! Active expiry: schedules this core's proposals to remove expired keys.
//!
//! Removing an expired key is a write, and goes through the Raft log. Each shard of the leader scans for expired keys
//! about ten times a second and proposes their removal, one batch at a time until none is left. Reads treat a key as
//! absent as soon as it expires.

use crate::base::limits::{EXPIRE_SCAN_KEYS, EXPIRE_SCAN_KEYS_MAX};

/// The state of active expiry on one core.
#[derive(Debug, Default)]
pub(in crate::node) struct ActiveExpiry {
    /// A scan is needed: the periodic timer has scheduled one, or the last scan stopped before it found all expired
    /// keys.
    is_scheduled: bool,
    /// Set by `DEBUG SET-ACTIVE-EXPIRE 0`.
    pub is_disabled: bool,
    /// The sequence number of the write batch that holds the last scan's removals, until that batch is committed and
    /// handed to the shard, or rejected.
    in_flight_batch: Option<u64>,
    /// How many commands this core had executed at the time of the last scan.
    last_command_count: u64,
    /// The last scan reached its limit on keys, so more keys may have expired.
    has_backlog: bool,
}

impl ActiveExpiry {
    pub fn schedule_scan(&mut self) {
        self.is_scheduled = true;
    }

    /// Whether to scan for expired keys now.
    #[inline]
    pub fn is_due(&self) -> bool {
        self.is_scheduled && self.in_flight_batch.is_none() && !self.is_disabled
    }

    /// How many keys this scan may examine, given the total number of `commands` that this core has executed. While
    /// there is a backlog, the budget grows with the number of commands since the last scan, so that expiry keeps pace
    /// with writes that set a TTL.
    pub fn next_scan_budget(&mut self, commands: u64) -> usize {
        let since =
            commands.saturating_sub(std::mem::replace(&mut self.last_command_count, commands));
        match self.has_backlog {
            true => (EXPIRE_SCAN_KEYS + 2 * since as usize).min(EXPIRE_SCAN_KEYS_MAX),
            false => EXPIRE_SCAN_KEYS,
        }
    }

    /// Records the batch that holds a scan's removals, if any, and whether `more` keys may have expired.
    pub fn record_scan(&mut self, batch: Option<u64>, more: bool) {
        (self.is_scheduled, self.has_backlog) = (more, more);
        self.in_flight_batch = batch;
    }

    /// Called when one of this core's write batches has been committed and handed to the shard, or rejected.
    #[inline]
    pub fn on_batch_done(&mut self, batch: u64) {
        if self.in_flight_batch.is_some_and(|last| last <= batch) {
            self.in_flight_batch = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scan_budget_grows_with_the_command_rate_while_there_is_a_backlog() {
        let mut expiry = ActiveExpiry::default();
        assert_eq!(expiry.next_scan_budget(500), EXPIRE_SCAN_KEYS, "no backlog");
        expiry.record_scan(Some(1), true);
        assert_eq!(expiry.next_scan_budget(1500), EXPIRE_SCAN_KEYS + 2000);
        assert_eq!(expiry.next_scan_budget(1_000_000), EXPIRE_SCAN_KEYS_MAX);
        assert_eq!(
            expiry.next_scan_budget(0),
            EXPIRE_SCAN_KEYS,
            "after CONFIG RESETSTAT"
        );
    }

    #[test]
    fn next_scan_is_due_only_once_the_last_removals_are_done_and_expired_keys_remain() {
        let mut expiry = ActiveExpiry::default();
        assert!(!expiry.is_due());
        expiry.schedule_scan();
        assert!(expiry.is_due());
        expiry.record_scan(Some(7), true);
        expiry.on_batch_done(6);
        assert!(!expiry.is_due(), "only an earlier batch is done");
        expiry.on_batch_done(8);
        assert!(expiry.is_due(), "more keys may have expired");
        expiry.record_scan(Some(9), false);
        expiry.on_batch_done(9);
        assert!(!expiry.is_due());
    }
}
