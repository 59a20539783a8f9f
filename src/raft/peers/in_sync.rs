//! Tracks the in-sync data voters, which gate replication to witnesses and commits across zones.
//!
//! A witness stores log positions and votes for no candidate whose log ends before them. If it had a position
//! that only the leader can fill, no node could succeed that leader. So it gets an entry only once a quorum's
//! worth of *data* voters have it. Its acknowledgement then decides nothing; it counts only when voters are out
//! of sync and the rest are too few.
//!
//! The entry must also be on the leader's disk, at any durability level. Otherwise a crash could take it from all
//! data nodes, and the witness would refuse every candidate for ever.
//!
//! Committed entries must survive the loss of any zone. If the leader's zone has a quorum by itself, its
//! acknowledgements count only once a data voter in another zone has the entry too.
//!
//! An out-of-sync voter is not waited for. A voter drops out when it is silent or has lacked an entry for
//! [`VOTER_LACKS_MS_MAX`], and returns once it lacks only entries younger than [`VOTER_LAGS_MS_MAX`].
//!
//! Not done here: safety. Raft's own rules keep committed entries whoever is elected, using log positions. This
//! module is about liveness: whether some node *can* be elected.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures::future::LocalBoxFuture;
use openraft::AsyncRuntime;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftMetrics;

use crate::limits::{VOTER_LACKS_MS_MAX, VOTER_LAGS_MS_MAX};
use crate::log::Log;
use crate::raft::runtime::Glommio;
use crate::raft::runtime::watch::Receiver;
use crate::raft::types::{Node, Types};
use crate::rt::Moment;

use super::Peers;

/// What is to be decided of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Question {
    /// Whether a witness may be told of it.
    MayBeTold,
    /// Whether it counts that this voter, which has data, has it.
    Counts(u64),
}

/// Shared by a leader's ways to its followers, and its group.
#[derive(Clone)]
pub(in crate::raft) struct InSyncVoters(Rc<Shared>);

struct Shared {
    /// How the group stands; `None` before it runs.
    metrics: RefCell<Option<Receiver<RaftMetrics<Types>>>>,
    log: RefCell<Option<Weak<dyn Log>>>,
    /// Whether the members stand in several zones; and whether it matters at all who is there.
    has_zones: Cell<bool>,
    matters: Cell<bool>,
    /// When each node last answered anything.
    heard: RefCell<BTreeMap<u64, Moment>>,
    roll: RefCell<LagTracker>,
    heartbeat: Duration,
    lease: Duration,
}

impl InSyncVoters {
    /// `lease`: who is silent for so long is away.
    pub(in crate::raft) fn new(heartbeat: Duration, lease: Duration) -> InSyncVoters {
        InSyncVoters(Rc::new(Shared {
            metrics: RefCell::new(None),
            log: RefCell::new(None),
            has_zones: Cell::new(true),
            matters: Cell::new(true),
            heard: RefCell::default(),
            roll: RefCell::new(LagTracker::new(0, Moment::now())),
            heartbeat,
            lease,
        }))
    }

    /// The group runs.
    pub(in crate::raft) fn begin(&self, metrics: Receiver<RaftMetrics<Types>>, log: Weak<dyn Log>) {
        *self.0.log.borrow_mut() = Some(log);
        *self.0.metrics.borrow_mut() = Some(metrics);
    }

    /// These are the members from now on.
    pub(in crate::raft) fn follow<'n>(&self, members: impl Iterator<Item = &'n Node>) {
        let (mut zones, mut has_witness) = (BTreeSet::new(), false);
        for node in members {
            has_witness |= node.is_witness;
            zones.extend(Some(&node.zone).filter(|zone| !zone.is_empty()));
        }
        self.0.has_zones.set(zones.len() > 1);
        self.0.matters.set(zones.len() > 1 || has_witness);
    }

    /// Whether the answers of voters with data have to be looked at.
    pub(super) fn has_zones(&self) -> bool {
        self.0.has_zones.get()
    }

    /// `node` has answered something.
    pub(super) fn note(&self, node: u64) {
        if self.0.matters.get() {
            self.0.heard.borrow_mut().insert(node, Moment::now());
        }
    }

    /// Resolves once the answer is yes, for the entry at `index`. Never where this node does not lead any more.
    pub(super) fn wait(
        &self,
        question: Question,
        index: u64,
        peers: Rc<dyn Peers>,
    ) -> LocalBoxFuture<'static, ()> {
        let shared = self.0.clone();
        Box::pin(async move {
            let since = Moment::now();
            let mut metrics = loop {
                if let Some(metrics) = shared.metrics.borrow().clone() {
                    break metrics;
                }
                Glommio::sleep(shared.heartbeat).await;
            };
            loop {
                if shared.answer(&metrics.borrow_watched(), question, (index, since), &*peers) {
                    break;
                }
                // Whether somebody fell silent is looked at besides.
                if let Ok(Err(_gone)) = Glommio::timeout(shared.heartbeat, metrics.changed()).await
                {
                    return std::future::pending().await;
                }
            }
            if question == Question::MayBeTold {
                let committed = metrics.borrow_watched().local_committed;
                let is_committed = committed.is_some_and(|id| id.index >= index);
                shared.synced(index, is_committed).await;
            }
        })
    }
}

impl Shared {
    /// Resolves once the leader's log is durable up to `index`; never if it fails or loses the entry.
    async fn synced(&self, index: u64, is_committed: bool) {
        #[cfg(feature = "sim")]
        if crate::rt::sim::has(crate::rt::sim::Bug::WitnessAheadOfData) {
            return;
        }
        let log = || self.log.borrow().as_ref().and_then(Weak::upgrade);
        // No client waits for the witness then, so one sync can cover many entries.
        if is_committed && log().is_some_and(|log| log.synced() < index) {
            Glommio::sleep(self.heartbeat).await;
        }
        while let Some(log) = log().filter(|log| log.last().is_some_and(|last| last.index >= index))
        {
            if log.synced() >= index {
                return;
            }
            // Durable appends take priority over a sync request, and advance the index as well.
            if let Ok(Err(_poisoned)) = Glommio::timeout(self.lease, log.sync()).await {
                break;
            }
        }
        std::future::pending().await
    }

    fn answer(
        &self,
        now: &RaftMetrics<Types>,
        question: Question,
        (index, since): (u64, Moment),
        peers: &dyn Peers,
    ) -> bool {
        if !now.state.is_leader() {
            return false;
        }
        let moment = Moment::now();
        let mut roll = self.roll.borrow_mut();
        if roll.term != now.current_term {
            *roll = LagTracker::new(now.current_term, moment);
        }
        let heard = self.heard.borrow();
        // Nobody has to answer a new leader at once.
        let has_led = moment - roll.since > 2 * self.heartbeat;
        let is_silent = |id: u64| {
            let silence = heard.get(&id).map(|at| moment - *at);
            let is_gone = |silence| silence > 2 * self.heartbeat && !peers.is_connected(id);
            has_led && silence.is_none_or(|silence| silence > self.lease || is_gone(silence))
        };
        let matched = now.replication.as_ref();
        let voter = |id: &u64| {
            let node = now.membership_config.get_node(id)?;
            Some(Voter {
                id: *id,
                zone: &node.zone,
                is_witness: node.is_witness,
                matched: matched.and_then(|all| (*all.get(id)?).map(|at| at.index)),
                is_silent: *id != now.id && is_silent(*id),
            })
        };
        let configs = now.membership_config.get_joint_config().iter();
        let configs = configs.map(|config| config.iter().filter_map(voter).collect());
        let configs: Vec<Vec<Voter>> = configs.collect();
        roll.look(&configs, index, moment - since, moment);
        let is_yes = |config: &Vec<Voter>| match question {
            Question::MayBeTold => roll.have_data(config, index),
            Question::Counts(id) => roll.outlasts_zone(config, [now.id, id], index),
        };
        configs.iter().all(is_yes)
    }
}

/// What is known of a voter now.
#[derive(Debug, Clone, Copy)]
pub(super) struct Voter<'m> {
    pub id: u64,
    pub zone: &'m str,
    pub is_witness: bool,
    /// The last entry that it has.
    pub matched: Option<u64>,
    pub is_silent: bool,
}

impl Voter<'_> {
    fn has(&self, index: u64) -> bool {
        self.matched >= Some(index)
    }
}

/// Which voters are out of sync, within one term of this leader.
#[derive(Debug)]
pub(super) struct LagTracker {
    term: u64,
    since: Moment,
    away: BTreeSet<u64>,
    /// Entries that were asked about, and when: one that is older than [`VOTER_LAGS_MS_MAX`], and those since.
    asked: VecDeque<(Moment, u64)>,
}

impl LagTracker {
    pub(super) fn new(term: u64, since: Moment) -> LagTracker {
        LagTracker {
            term,
            since,
            away: BTreeSet::new(),
            asked: VecDeque::new(),
        }
    }

    /// Finds out who is away, as somebody has waited for so long for what is asked of the entry at `index`.
    pub(super) fn look(
        &mut self,
        configs: &[Vec<Voter>],
        index: u64,
        waited: Duration,
        now: Moment,
    ) {
        if self.asked.back().is_none_or(|(_, last)| *last < index) {
            self.asked.push_back((now, index));
        }
        let lags_max = Duration::from_millis(VOTER_LAGS_MS_MAX);
        let is_old =
            |asked: Option<&(Moment, u64)>| asked.is_some_and(|(at, _)| now - *at > lags_max);
        while is_old(self.asked.get(1)) {
            self.asked.pop_front();
        }
        let old = self.asked.front().filter(|first| is_old(Some(first)));
        let is_late = waited > Duration::from_millis(VOTER_LACKS_MS_MAX);
        for voter in configs.iter().flatten().filter(|voter| !voter.is_witness) {
            if !voter.has(index) && (voter.is_silent || is_late) {
                self.away.insert(voter.id);
            } else if !voter.is_silent && old.is_some_and(|(_, old)| voter.has(*old)) {
                self.away.remove(&voter.id);
            }
        }
    }

    fn is_there(&self, voter: &Voter) -> bool {
        !self.away.contains(&voter.id)
    }

    /// Whether as many voters with data have an entry as a quorum needs, or as are there.
    pub(super) fn have_data(&self, config: &[Voter], index: u64) -> bool {
        let with_data = || config.iter().filter(|voter| !voter.is_witness);
        let there = with_data().filter(|voter| self.is_there(voter)).count();
        let have = with_data().filter(|voter| voter.has(index)).count();
        have >= there.min(config.len() / 2 + 1)
    }

    /// Whether the answer of the second of two voters counts, the first of which leads: it is of another zone,
    /// or the zone of both is no quorum, or a voter of another zone has the entry, or all of those are away.
    pub(super) fn outlasts_zone(&self, config: &[Voter], pair: [u64; 2], index: u64) -> bool {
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
        let elsewhere =
            |voter: &&Voter| !voter.is_witness && !voter.zone.is_empty() && voter.zone != zone;
        let mut elsewhere = config.iter().filter(elsewhere).peekable();
        let has = elsewhere.clone().any(|voter| voter.has(index));
        has || !elsewhere.any(|voter| self.is_there(voter))
    }
}

#[cfg(test)]
#[path = "in_sync_tests.rs"]
mod tests;
