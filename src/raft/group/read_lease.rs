//! Renews the leader's read lease while reads use it, and answers a leader's requests for promises (`raft/lease.rs`).

use std::cell::Cell;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::AsyncRuntime;
use openraft::async_runtime::watch::WatchReceiver;

use crate::base::clock::{boot_ns, round_trip_average};
use crate::base::limits::{
    LEASE_IDLE_MS, LEASE_PROMISE_MS_MAX, LEASE_PROMISE_MS_MIN, LEASE_PROMISE_ROUND_TRIPS,
    LEASE_USABLE_PERCENT,
};
use crate::raft::lease::SharedLease;
use crate::raft::runtime::Glommio;
use crate::raft::types::Vote;

use super::Group;

const PROMISE_MIN: Duration = Duration::from_millis(LEASE_PROMISE_MS_MIN);
const PROMISE_MAX: Duration = Duration::from_millis(LEASE_PROMISE_MS_MAX);

#[derive(Default)]
pub(super) struct LeaseRenewal {
    is_enabled: Cell<bool>,
    is_running: Cell<bool>,
    /// The average time until a quorum has promised.
    round_trip: Cell<Duration>,
}

/// The part of a promise that the leader may rely on.
fn usable_part(promise: Duration) -> Duration {
    #[cfg(feature = "sim")]
    if crate::rt::sim::has_bug(crate::rt::sim::Bug::LeaseWithoutMargin) {
        return promise;
    }
    promise * LEASE_USABLE_PERCENT / 100
}

/// How long a promise to ask for, and when to ask for the next. A renewal may arrive late by one such interval.
fn promise_and_interval(round_trip: Duration, election_timeout: Duration) -> (Duration, Duration) {
    // A longer promise would make the candidate's election time out.
    let wanted = (round_trip * LEASE_PROMISE_ROUND_TRIPS).min(election_timeout);
    let promise = wanted.clamp(PROMISE_MIN, PROMISE_MAX);
    match usable_part(promise).checked_sub(round_trip) {
        Some(slack) => (promise, (slack / 2).max(PROMISE_MIN / 6)),
        // The lease would end before it is granted, so the requests only measure the round trip.
        None => (promise, promise),
    }
}

impl Group {
    /// Publishes this node's read lease in `shared`.
    pub fn share_read_lease(&self, shared: SharedLease) {
        self.read_lease.share(shared);
    }

    /// Sets whether this node serves reads from a lease when it leads. All members must support cluster version 4.
    pub fn set_uses_read_lease(&self, uses: bool) {
        self.vote_state.lease_renewal.is_enabled.set(uses);
        if !uses {
            self.read_lease.revoke();
        }
    }

    pub(super) fn uses_read_lease(&self) -> bool {
        self.vote_state.lease_renewal.is_enabled.get()
    }

    /// As [`read_index`](Group::read_index), without contacting a quorum. `None` unless this node holds a read lease;
    /// if it may hold one, it then asks for it.
    pub fn lease_read_index(&self) -> Option<u64> {
        let renewal = &self.vote_state.lease_renewal;
        if !renewal.is_enabled.get() {
            return None;
        }
        let (_, index) = self.leader_commit_index()?;
        if !renewal.is_running.replace(true) {
            drop(Glommio::spawn(self.clone().renew_lease_while_used()));
        }
        self.read_lease.use_now().then_some(index)
    }

    /// Whether this node promises the leader of `vote` to hold its next vote for `duration`.
    pub(in crate::raft) fn handle_promise_request(&self, vote: Vote, duration: Duration) -> bool {
        duration <= PROMISE_MAX
            && self.follows_leader(vote)
            && self.read_lease.promise(vote.leader_id, duration)
    }

    /// This node's vote, if it may hold a lease.
    fn lease_holder_vote(&self) -> Option<Vote> {
        let (vote, _) = self.leader_commit_index()?;
        let server = self.raft.server_metrics();
        let membership = *server.borrow_watched().membership_config.log_id();
        let may_hold =
            self.uses_read_lease() && self.read_lease.is_established(vote.leader_id, membership);
        may_hold.then_some(vote)
    }

    async fn renew_lease_while_used(self) {
        let (renewal, mut used_at) = (&self.vote_state.lease_renewal, Instant::now());
        while let Some(vote) = self.lease_holder_vote() {
            let now = Instant::now();
            if self.read_lease.take_used() {
                used_at = now;
            } else if now - used_at > Duration::from_millis(LEASE_IDLE_MS) {
                break;
            }
            let election_timeout = self.vote_state.election_timeout_min;
            let (promise, interval) =
                promise_and_interval(renewal.round_trip.get(), election_timeout);
            drop(Glommio::spawn(self.clone().renew_lease(vote, promise)));
            if self.sleep_until(now + interval).await.is_err() {
                break;
            }
        }
        renewal.is_running.set(false);
    }

    /// Asks all other voters for a promise, so that a slow one does not matter, and extends the lease once a quorum has
    /// given it.
    async fn renew_lease(self, vote: Vote, promise: Duration) {
        let (sent_ns, client) = (boot_ns(), &self.voter_client);
        let members = self.current_membership();
        let others = members.voter_ids().filter(|id| *id != self.node_id());
        let ask = async |id| (client.request_promise(id, vote, promise).await).then_some(id);
        let mut responses: FuturesUnordered<_> = others.map(ask).collect();
        let mut promised = Vec::new();
        let quorum = async {
            while !self.is_quorum(|voter| promised.contains(&voter)) {
                promised.extend(responses.next().await?);
            }
            Some(())
        };
        let has_quorum = Glommio::timeout(PROMISE_MAX, quorum).await;
        if matches!(has_quorum, Ok(Some(()))) && self.lease_holder_vote() == Some(vote) {
            let usable_ns = usable_part(promise).as_nanos() as u64;
            self.read_lease.extend(sent_ns + usable_ns);
        }
        if !matches!(has_quorum, Ok(None)) {
            let elapsed = Duration::from_nanos(boot_ns() - sent_ns);
            let round_trip = &self.vote_state.lease_renewal.round_trip;
            round_trip.update(|average| round_trip_average(average, elapsed));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_renewal_arrives_before_the_lease_ends() {
        let ms = Duration::from_millis;
        for (round_trip, election_timeout, expected) in [
            (0, 300, 30),
            (20, 300, 80),
            (150, 300, 300),
            (300, 600, 450),
        ] {
            let (promise, interval) = promise_and_interval(ms(round_trip), ms(election_timeout));
            assert_eq!(promise, ms(expected));
            assert!(ms(round_trip) + 2 * interval <= usable_part(promise));
        }
    }

    #[test]
    fn a_quorum_too_distant_for_a_lease_is_asked_rarely() {
        let (promise, interval) = promise_and_interval(PROMISE_MAX, PROMISE_MAX);
        assert_eq!((promise, interval), (PROMISE_MAX, PROMISE_MAX));
    }
}
