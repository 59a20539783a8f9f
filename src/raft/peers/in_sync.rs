//! Tracks which *data voters* (voters that store the data, unlike witnesses) are in sync with the leader. That decides
//! when an entry may be sent to a witness, and when it may commit in a cluster that spans zones (failure domains).
//!
//! A *witness* is a voter that stores log positions but no data. Like any voter, it rejects candidates whose log is
//! behind its own. If a witness had an entry whose data only the leader has, no node could succeed that leader. So a
//! witness gets an entry only once enough data voters have it to form a quorum by themselves. The witness's ack matters
//! only when too few data voters are in sync.
//!
//! Before a witness gets an entry, the entry must also be on the leader's disk, whatever durability the client chose.
//! Otherwise all data nodes could lose it in a crash, and the witness would reject every candidate forever.
//!
//! Committed entries must survive the loss of any zone. If the voters in the leader's zone form a quorum by themselves,
//! their acks count toward committing an entry only once a data voter in another zone has the entry too.
//!
//! The leader does not wait for an out-of-sync voter. A voter falls out of sync when it is unresponsive or has lacked
//! an entry for [`VOTER_OUT_OF_SYNC_MS`], and is in sync again once it lacks only entries younger than
//! [`VOTER_IN_SYNC_LAG_MS`] and a round trip. The previous leader may have been replaced for a broken link that passes
//! heartbeats, so it also counts as unresponsive until it has acknowledged an append that followed a probe.
//!
//! This module is about liveness: whether some node *can* be elected. Safety follows from Raft's own rules, which need
//! only log positions.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures::future::LocalBoxFuture;
use openraft::AsyncRuntime;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftMetrics;

use crate::base::limits::{FIRST_ACK_MS_MIN, VOTER_IN_SYNC_LAG_MS, VOTER_OUT_OF_SYNC_MS};
use crate::raft::runtime::Glommio;
use crate::raft::runtime::watch::Receiver;
use crate::raft::types::{Node, TypeConfig, Vote};
use crate::rt::CoreInstant;
use crate::storage::log::Log;

use super::RaftTransport;

/// A condition that replication waits for before it proceeds with a log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EntryCondition {
    /// The entry may be sent to a witness.
    MaySendToWitness,
    /// The ack of the data voter with this node id may count toward committing the entry.
    MayCountAckOfVoter(u64),
}

/// Resolves once an [`EntryCondition`] holds, and fails if it never will.
pub(super) type ConditionFuture = LocalBoxFuture<'static, io::Result<()>>;

/// Tracks which voters are in sync. Clones share their state: the Raft group and each of the leader's replication
/// pipelines hold one.
#[derive(Clone)]
pub(in crate::raft) struct InSyncVoters(Rc<InSyncState>);

struct InSyncState {
    /// openraft's metrics, which include each voter's replication progress; `None` until the Raft group has started.
    metrics: RefCell<Option<Receiver<RaftMetrics<TypeConfig>>>>,
    log: RefCell<Option<Weak<dyn Log>>>,
    /// Whether the members span several zones.
    spans_multiple_zones: Cell<bool>,
    /// Whether responses need to be recorded: only if the members span several zones, or include a witness.
    tracks_responses: Cell<bool>,
    /// When each node last responded to any request.
    last_response_at: RefCell<BTreeMap<u64, CoreInstant>>,
    /// The last node that this node has followed.
    previous_leader: Cell<Option<u64>>,
    /// The vote under which the previous leader was last probed.
    probed_under: Cell<Option<Vote>>,
    lag_tracker: RefCell<LagTracker>,
    heartbeat_interval: Duration,
    lease: Duration,
}

impl InSyncVoters {
    /// A voter that does not respond for `lease` is out of sync.
    pub(in crate::raft) fn new(heartbeat_interval: Duration, lease: Duration) -> InSyncVoters {
        InSyncVoters(Rc::new(InSyncState {
            metrics: RefCell::new(None),
            log: RefCell::new(None),
            spans_multiple_zones: Cell::new(true),
            tracks_responses: Cell::new(true),
            last_response_at: RefCell::default(),
            previous_leader: Cell::new(None),
            probed_under: Cell::new(None),
            lag_tracker: RefCell::new(LagTracker::new(0, CoreInstant::now(), Duration::ZERO)),
            heartbeat_interval,
            lease,
        }))
    }

    /// Gives the tracker access to the Raft group's metrics and log, once the group has started.
    pub(in crate::raft) fn start(
        &self,
        metrics: Receiver<RaftMetrics<TypeConfig>>,
        log: Weak<dyn Log>,
    ) {
        *self.0.log.borrow_mut() = Some(log);
        *self.0.metrics.borrow_mut() = Some(metrics);
    }

    /// Updates the tracker for a new membership.
    pub(in crate::raft) fn set_members<'n>(&self, members: impl Iterator<Item = &'n Node>) {
        let (mut zones, mut has_witness) = (BTreeSet::new(), false);
        for node in members {
            has_witness |= node.is_witness;
            zones.extend(Some(&node.zone).filter(|zone| !zone.is_empty()));
        }
        self.0.spans_multiple_zones.set(zones.len() > 1);
        self.0.tracks_responses.set(zones.len() > 1 || has_witness);
    }

    /// Whether the members span several zones, so that acks from the leader's zone may have to wait for another zone.
    pub(super) fn spans_multiple_zones(&self) -> bool {
        self.0.spans_multiple_zones.get()
    }

    /// Records that this node follows `node`, and has just heard from it.
    pub(in crate::raft) fn record_leader(&self, node: u64) {
        self.0.previous_leader.set(Some(node));
        self.record_response(node);
    }

    /// Whether `node` is the previous leader, and writes may have to wait for it. True once for each `vote`.
    pub(super) fn start_probe(&self, node: u64, vote: Vote) -> bool {
        self.0.tracks_responses.get()
            && self.0.previous_leader.get() == Some(node)
            && self.0.probed_under.replace(Some(vote)) != Some(vote)
    }

    /// Records a response from `node`.
    pub(super) fn record_response(&self, node: u64) {
        if self.0.tracks_responses.get() {
            self.0
                .last_response_at
                .borrow_mut()
                .insert(node, CoreInstant::now());
        }
    }

    /// Resolves once `condition` holds for the entry at `index`. Fails once this node no longer leads under `vote`,
    /// because openraft polls a closed replication stream to its end.
    pub(super) fn wait_for_condition(
        &self,
        condition: EntryCondition,
        vote: Vote,
        index: u64,
        peers: Rc<dyn RaftTransport>,
    ) -> ConditionFuture {
        let shared = self.0.clone();
        Box::pin(async move {
            let since = CoreInstant::now();
            let mut metrics = loop {
                if let Some(metrics) = shared.metrics.borrow().clone() {
                    break metrics;
                }
                Glommio::sleep(shared.heartbeat_interval).await;
            };
            loop {
                if has_stepped_down(&metrics.borrow_watched(), vote) {
                    return Err(io::Error::other("this node is no longer the leader"));
                }
                if shared.is_condition_met(
                    &metrics.borrow_watched(),
                    condition,
                    (index, since),
                    &*peers,
                ) {
                    break;
                }
                // The timeout also rechecks for voters that have stopped responding.
                if let Ok(Err(_closed)) =
                    Glommio::timeout(shared.heartbeat_interval, metrics.changed()).await
                {
                    return Err(io::Error::other("the Raft group has stopped"));
                }
            }
            if condition == EntryCondition::MaySendToWitness {
                let committed = metrics.borrow_watched().local_committed;
                let is_committed = committed.is_some_and(|id| id.index >= index);
                shared.wait_until_durable(index, is_committed).await?;
            }
            Ok(())
        })
    }
}

/// Whether this node has stopped leading under `vote`. The metrics may not show yet that it has begun to.
fn has_stepped_down(metrics: &RaftMetrics<TypeConfig>, vote: Vote) -> bool {
    metrics.vote > vote || metrics.vote == vote && !metrics.state.is_leader()
}

impl InSyncState {
    /// The longest round trip for which the lease is meant. Two of them are shorter than [`VOTER_OUT_OF_SYNC_MS`].
    fn round_trip_max(&self) -> Duration {
        self.lease.min(Duration::from_millis(VOTER_OUT_OF_SYNC_MS)) / 3
    }

    /// Resolves once the leader's log is durable up to `index`.
    ///
    /// # Errors
    /// If the log fails or the entry is truncated.
    async fn wait_until_durable(&self, index: u64, is_committed: bool) -> io::Result<()> {
        #[cfg(feature = "sim")]
        if crate::rt::sim::has_bug(crate::rt::sim::Bug::WitnessAheadOfDataNodes) {
            return Ok(());
        }
        let log = || self.log.borrow().as_ref().and_then(Weak::upgrade);
        // No client waits for the witness once the entry is committed, so delay the fsync to let it cover many entries.
        if is_committed && log().is_some_and(|log| log.synced_index() < index) {
            Glommio::sleep(self.heartbeat_interval).await;
        }
        while let Some(log) = log().filter(|log| log.last().is_some_and(|last| last.index >= index))
        {
            if log.synced_index() >= index {
                return Ok(());
            }
            // Recheck after a timeout: appends that need an fsync take priority over this explicit `sync`, and may
            // delay it, but they advance the durable index too.
            if let Ok(Err(_poisoned)) = Glommio::timeout(self.lease, log.sync()).await {
                break;
            }
        }
        Err(io::Error::other("the entry cannot become durable"))
    }

    fn is_condition_met(
        &self,
        metrics: &RaftMetrics<TypeConfig>,
        condition: EntryCondition,
        (index, since): (u64, CoreInstant),
        peers: &dyn RaftTransport,
    ) -> bool {
        if !metrics.state.is_leader() {
            return false;
        }
        let instant = CoreInstant::now();
        let mut lag = self.lag_tracker.borrow_mut();
        if lag.term != metrics.current_term {
            *lag = LagTracker::new(metrics.current_term, instant, self.round_trip_max());
        }
        let last_response_at = self.last_response_at.borrow();
        let first_ack_timeout =
            Duration::from_millis(FIRST_ACK_MS_MIN).max(2 * self.round_trip_max());
        let (term_age, previous_leader) = (instant - lag.started_at, self.previous_leader.get());
        let is_silent = |id: u64| {
            // Give voters a grace period to respond to a new leader. One that is connected may just be distant, unless
            // it has fallen silent as the leader.
            let grace_is_over = term_age > 2 * self.heartbeat_interval
                && (term_age > first_ack_timeout
                    || previous_leader == Some(id)
                    || !peers.is_connected(id));
            let idle = last_response_at.get(&id).map(|at| instant - *at);
            let is_disconnected =
                |idle| idle > 2 * self.heartbeat_interval && !peers.is_connected(id);
            grace_is_over && idle.is_none_or(|idle| idle > self.lease || is_disconnected(idle))
        };
        let matched = metrics.replication.as_ref();
        let voter = |id: &u64| {
            let node = metrics.membership_config.get_node(id)?;
            let matched_index = matched.and_then(|all| (*all.get(id)?).map(|at| at.index));
            let fails_probe = previous_leader == Some(*id)
                && matched_index.is_none()
                && instant - since > first_ack_timeout;
            Some(Voter {
                id: *id,
                zone: &node.zone,
                is_witness: node.is_witness,
                matched_index,
                is_unresponsive: *id != metrics.id && (is_silent(*id) || fails_probe),
            })
        };
        let configs = metrics.membership_config.get_joint_config().iter();
        let configs = configs.map(|config| config.iter().filter_map(voter).collect());
        let configs: Vec<Vec<Voter>> = configs.collect();
        lag.update(&configs, index, instant - since, instant);
        let is_met = |config: &Vec<Voter>| match condition {
            EntryCondition::MaySendToWitness => lag.is_on_enough_data_voters(config, index),
            EntryCondition::MayCountAckOfVoter(id) => {
                lag.survives_zone_loss(config, [metrics.id, id], index)
            }
        };
        configs.iter().all(is_met)
    }
}

/// A snapshot of one voter's replication state.
#[derive(Debug, Clone, Copy)]
pub(super) struct Voter<'m> {
    pub id: u64,
    pub zone: &'m str,
    pub is_witness: bool,
    /// The index of the last entry known to be replicated to the voter.
    pub matched_index: Option<u64>,
    pub is_unresponsive: bool,
}

impl Voter<'_> {
    fn has_entry(&self, index: u64) -> bool {
        self.matched_index >= Some(index)
    }
}

/// Tracks which voters are out of sync, within one term of this leader.
#[derive(Debug)]
pub(super) struct LagTracker {
    term: u64,
    started_at: CoreInstant,
    /// The lag within which a voter is in sync again.
    lag_max: Duration,
    out_of_sync_voters: BTreeSet<u64>,
    /// Pairs of the time at which `update` first saw an entry, and that entry's index. Holds the newest pair that is
    /// older than `lag_max`, and all later pairs.
    entry_first_seen_times: VecDeque<(CoreInstant, u64)>,
}

impl LagTracker {
    pub(super) fn new(term: u64, started_at: CoreInstant, round_trip: Duration) -> LagTracker {
        LagTracker {
            term,
            started_at,
            lag_max: Duration::from_millis(VOTER_IN_SYNC_LAG_MS) + round_trip,
            out_of_sync_voters: BTreeSet::new(),
            entry_first_seen_times: VecDeque::new(),
        }
    }

    /// Updates the out-of-sync set, given that replication has waited for the duration `waited` for voters to get the
    /// entry at `index`.
    pub(super) fn update(
        &mut self,
        configs: &[Vec<Voter>],
        index: u64,
        waited: Duration,
        now: CoreInstant,
    ) {
        if self
            .entry_first_seen_times
            .back()
            .is_none_or(|(_, last)| *last < index)
        {
            self.entry_first_seen_times.push_back((now, index));
        }
        let lag_max = self.lag_max;
        let is_old =
            |sample: Option<&(CoreInstant, u64)>| sample.is_some_and(|(at, _)| now - *at > lag_max);
        while is_old(self.entry_first_seen_times.get(1)) {
            self.entry_first_seen_times.pop_front();
        }
        let old = self
            .entry_first_seen_times
            .front()
            .filter(|first| is_old(Some(first)));
        let timed_out = waited > Duration::from_millis(VOTER_OUT_OF_SYNC_MS);
        for voter in configs.iter().flatten().filter(|voter| !voter.is_witness) {
            if !voter.has_entry(index) && (voter.is_unresponsive || timed_out) {
                self.out_of_sync_voters.insert(voter.id);
            } else if !voter.is_unresponsive && old.is_some_and(|(_, old)| voter.has_entry(*old)) {
                self.out_of_sync_voters.remove(&voter.id);
            }
        }
    }

    fn is_in_sync(&self, voter: &Voter) -> bool {
        !self.out_of_sync_voters.contains(&voter.id)
    }

    /// Whether enough data voters have the entry at `index`. The required number is the quorum size or the number of
    /// in-sync data voters, whichever is smaller.
    pub(super) fn is_on_enough_data_voters(&self, config: &[Voter], index: u64) -> bool {
        let with_data = || config.iter().filter(|voter| !voter.is_witness);
        let in_sync = with_data().filter(|voter| self.is_in_sync(voter)).count();
        let have = with_data().filter(|voter| voter.has_entry(index)).count();
        have >= in_sync.min(config.len() / 2 + 1)
    }

    /// Whether a follower's ack counts toward committing the entry at `index`. `pair` holds the node ids of the leader
    /// and the follower. The ack counts in any of these cases:
    /// - The two are in different zones.
    /// - Their zone does not hold a quorum by itself.
    /// - A data voter in another zone has the entry, or all such voters are out of sync.
    pub(super) fn survives_zone_loss(&self, config: &[Voter], pair: [u64; 2], index: u64) -> bool {
        let zone_of = |id| {
            config
                .iter()
                .find(|voter| voter.id == id)
                .map(|voter| voter.zone)
        };
        let [Some(zone), Some(other)] = pair.map(zone_of) else {
            return true;
        };
        let of_zone = config.iter().filter(|voter| voter.zone == zone).count();
        if zone.is_empty() || zone != other || of_zone <= config.len() / 2 {
            return true;
        }
        let other_zones =
            |voter: &&Voter| !voter.is_witness && !voter.zone.is_empty() && voter.zone != zone;
        let mut other_zones = config.iter().filter(other_zones).peekable();
        let has = other_zones.clone().any(|voter| voter.has_entry(index));
        has || !other_zones.any(|voter| self.is_in_sync(voter))
    }
}

#[cfg(test)]
#[path = "in_sync_tests.rs"]
mod tests;
