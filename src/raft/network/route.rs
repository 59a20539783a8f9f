//! What a link knows of the network path to its peer. It does no I/O: `link.rs` and `repair.rs` report what they see.
//!
//! The direct path has a *fault* from the first evidence against it until a connection proves it to work. Meanwhile
//! calls may pass through a *relay*: another node that reaches both ends.

use std::time::{Duration, Instant};

use super::dial::{Cause, ConnectError, DialError};
use crate::base::address::NodeAddress;
use crate::base::limits::{LINK_CHECK_INTERVAL_MS, LINK_INCONCLUSIVE_MS, LINK_STALL_MS};

#[derive(Default)]
pub(super) struct Route {
    fault: Option<Fault>,
    /// Set only while there is a fault.
    relay: Option<NodeAddress>,
    /// When to probe the direct path next. Set from any failure until a probe has passed.
    check_due: Option<Instant>,
    is_checking: bool,
    /// The start of the current series of failed direct connections.
    failing_since: Option<Instant>,
}

pub(super) struct Fault {
    pub reason: String,
    /// The start of the newest observation that confirms the fault.
    pub observed_from: Instant,
    /// Since when the peer is known to run nevertheless.
    pub peer_alive_since: Option<Instant>,
    pub cause: Cause,
}

impl Route {
    pub(super) fn fault(&self) -> Option<&Fault> {
        self.fault.as_ref()
    }

    pub(super) fn relay(&self) -> Option<&NodeAddress> {
        self.relay.as_ref()
    }

    /// Whether something has failed since the last probe.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.check_due.is_some()
    }

    /// Records a handshake on the current route. It does not prove that large packets arrive.
    pub(super) fn on_connected(&mut self) {
        if self.relay.is_none() {
            self.failing_since = None;
            self.fault.take_if(|fault| fault.cause != Cause::DataLost);
        }
    }

    pub(super) fn on_direct_probe_passed(&mut self) {
        *self = Route {
            is_checking: self.is_checking,
            ..Route::default()
        };
    }

    /// Asks for a probe of the direct path, unless one is due anyway.
    pub(super) fn doubt(&mut self, now: Instant) {
        self.check_due.get_or_insert(now);
    }

    /// Records the end of a connection on the current route. A relay is not used again without a new probe.
    pub(super) fn on_closed(&mut self, now: Instant) {
        self.relay = None;
        self.check_due = Some(now);
    }

    /// Records that the connection on the current route no longer delivers data.
    pub(super) fn on_stalled(&mut self, now: Instant) {
        if self.relay.is_none() {
            let failure = DialError::unreachable(Cause::DataLost, "packets are lost");
            let started = now.checked_sub(Duration::from_millis(LINK_STALL_MS));
            self.on_direct_failure(&failure, started.unwrap_or(now), now);
        }
        self.check_due = Some(now);
    }

    /// Records that the data of a stalled connection has arrived after all.
    pub(super) fn on_stall_ended(&mut self) {
        if self.relay.is_none() {
            (self.fault, self.failing_since) = (None, None);
        }
    }

    /// Records a failed attempt to connect on the current route.
    pub(super) fn on_dial_failed(&mut self, failure: &DialError, started: Instant, now: Instant) {
        match self.relay {
            Some(_) => self.on_closed(now),
            None => self.on_direct_failure(failure, started, now),
        }
    }

    pub(super) fn on_direct_failure(
        &mut self,
        failure: &DialError,
        started: Instant,
        now: Instant,
    ) {
        let failing_for = now - *self.failing_since.get_or_insert(started);
        match failure.error {
            // The peer would reject this node on any path.
            ConnectError::Handshake(_) => self.check_due = Some(next_check(now)),
            ConnectError::Unreachable(_) => self.doubt(now),
        }
        if failure.cause == Cause::Inconclusive
            && failing_for < Duration::from_millis(LINK_INCONCLUSIVE_MS)
        {
            return;
        }
        let earlier = self.fault.take();
        let has_lost_data = { earlier.as_ref() }.is_some_and(|one| one.cause == Cause::DataLost);
        self.fault = Some(Fault {
            reason: failure.error.to_string(),
            observed_from: started,
            peer_alive_since: earlier.and_then(|earlier| earlier.peer_alive_since),
            cause: if has_lost_data {
                Cause::DataLost
            } else {
                failure.cause
            },
        });
    }

    /// Adopts a relay that has passed a probe. Returns false if it is not needed any more.
    pub(super) fn on_relay_found(&mut self, relay: NodeAddress) -> bool {
        self.relay = self.fault.is_some().then_some(relay);
        self.relay.is_some()
    }

    /// Records whether the peer has a connection to this node.
    pub(super) fn observe_peer(&mut self, is_connected: bool, now: Instant) {
        if let Some(fault) = &mut self.fault {
            let is_alive = is_connected || self.relay.is_some();
            fault.peer_alive_since = is_alive.then(|| fault.peer_alive_since.unwrap_or(now));
        }
    }

    /// Whether a check is due. If so, the caller must end it with [`Route::end_check`].
    pub(super) fn start_check(&mut self, now: Instant) -> bool {
        let starts = !self.is_checking && self.check_due.is_some_and(|due| due <= now);
        if starts {
            self.is_checking = true;
            // Without a fault, no relay is sought. If this check finds one, the next follows at once.
            if self.fault.is_some() {
                self.check_due = Some(next_check(now));
            }
        }
        starts
    }

    pub(super) fn end_check(&mut self, now: Instant) {
        self.is_checking = false;
        if self.fault.is_none() {
            self.check_due = self.check_due.map(|_| next_check(now));
        }
    }
}

fn next_check(now: Instant) -> Instant {
    now + Duration::from_millis(LINK_CHECK_INTERVAL_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fail(route: &mut Route, cause: Cause, at: Instant) {
        route.on_dial_failed(&DialError::unreachable(cause, "failed"), at, at);
    }

    #[test]
    fn a_handshake_does_not_end_a_fault_that_lost_data() {
        let (mut route, now) = (Route::default(), Instant::now());
        fail(&mut route, Cause::NoConnection, now);
        assert!(route.fault().is_some());
        route.on_connected();
        assert!(route.fault().is_none() && route.is_in_doubt());
        route.on_stalled(now);
        fail(&mut route, Cause::NoConnection, now);
        route.on_connected();
        assert!(route.fault().is_some());
        route.on_stall_ended();
        assert!(route.fault().is_none() && route.is_in_doubt());
        route.on_stalled(now);
        route.on_direct_probe_passed();
        assert!(route.fault().is_none() && !route.is_in_doubt());
    }

    #[test]
    fn a_peer_that_may_be_busy_has_no_fault_at_first() {
        let (mut route, now) = (Route::default(), Instant::now());
        let limit = Duration::from_millis(LINK_INCONCLUSIVE_MS);
        for (elapsed, has_fault) in [(Duration::ZERO, false), (limit / 2, false), (limit, true)] {
            fail(&mut route, Cause::Inconclusive, now + elapsed);
            assert_eq!(route.fault().is_some(), has_fault, "after {elapsed:?}");
        }
    }

    #[test]
    fn a_failed_relay_is_replaced_at_once_and_other_checks_are_paced() {
        let (mut route, now) = (Route::default(), Instant::now());
        let relay: NodeAddress = "10.0.0.3:6379".parse().unwrap();
        assert!(!route.start_check(now) && !route.on_relay_found(relay.clone()));
        route.on_stalled(now);
        assert!(route.start_check(now) && route.on_relay_found(relay));
        assert!(!route.start_check(next_check(now)), "one check at a time");
        route.end_check(now);
        assert!(!route.start_check(now));
        route.on_connected();
        assert!(
            route.fault().is_some(),
            "a tunnel does not prove the direct path"
        );
        fail(&mut route, Cause::NoConnection, now);
        assert!(route.relay().is_none() && route.start_check(now));
    }
}
