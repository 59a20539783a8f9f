//! Measures a node's requests to its leader or quorum, to decide whether several should be in flight at a time.

use std::time::Duration;

use crate::base::clock::moving_average;
use crate::base::limits::{DISTANT_QUORUM_US_MIN, ENTRIES_PIPELINED_MAX};

/// How long calls take, and how much of that is the network's.
#[derive(Default)]
pub(super) struct CallTiming {
    /// The average time from sending a call to its response.
    call_time: Duration,
    /// The recent minimum of a call's time outside the leader: the round trip, without queueing under load.
    round_trip: Duration,
}

impl CallTiming {
    pub fn record(&mut self, call_time: Duration, at_leader: Duration) {
        self.call_time = moving_average(self.call_time, call_time);
        let round_trip = call_time.saturating_sub(at_leader);
        self.round_trip = round_trip.min(self.round_trip + round_trip / 16);
    }

    /// Whether the round trip is a large part of a call. If not, more calls only divide the clients into more batches.
    pub fn is_distant(&self) -> bool {
        self.round_trip >= Duration::from_micros(DISTANT_QUORUM_US_MIN)
            && self.round_trip * 3 >= self.call_time
    }

    /// The time between two calls to a distant node.
    pub fn pipelined_spacing(&self) -> Duration {
        self.call_time / ENTRIES_PIPELINED_MAX as u32
    }

    /// The time after which a call to a nearby node waits for something other than the network.
    pub fn overdue_after(&self) -> Duration {
        (2 * self.call_time).max(Duration::from_micros(DISTANT_QUORUM_US_MIN))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_is_distant_only_if_the_network_takes_much_of_a_call() {
        let mut timing = CallTiming::default();
        let mut is_distant_after = |calls, network_us, leader_us| {
            let [network, leader] = [network_us, leader_us].map(Duration::from_micros);
            (0..calls).for_each(|_| timing.record(network + leader, leader));
            timing.is_distant()
        };
        assert!(!is_distant_after(50, 100, 100), "one rack");
        assert!(!is_distant_after(50, 1000, 5000), "a slow disk");
        assert!(!is_distant_after(1, 10_000, 5000), "one slow call");
        assert!(is_distant_after(50, 10_000, 11_000));
        assert!(!is_distant_after(1, 100, 500), "a new leader nearby");
    }
}
