//! Degraded states, in which a node cannot serve every request, and its response to each.
//!
//! - Disk full. The log waits for space, then resumes. Meanwhile the node transfers leadership. It applies only
//!   what it has logged, so it proxies its clients to the leader: see `order::proxy`.
//! - Disk stalled. The same applies in a cluster; a single node just waits.
//! - Catching up after downtime or a full disk. The same applies.
//! - Log failure: see [`Group::failure`].

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use crate::error::Unavailable;
use crate::limits::DISK_STALL_MS;
use crate::node::cluster::membership::Cluster;
use crate::node::cluster::rpc::Rpc;
use crate::raft::{Group, Role};
use crate::rt;

use super::Raft;

/// After how long a node that starts says that it is behind, and how often it tells how far it is.
const BEHIND_AFTER: Duration = Duration::from_millis(500);
const TOLD_EVERY: Duration = Duration::from_secs(5);

/// How often it looks for a leader to ask.
const ASK_EVERY: Duration = Duration::from_millis(100);

/// A node's degraded state, if any.
#[derive(Default)]
pub struct Condition {
    /// Much was written while the node was away.
    is_behind: Rc<Cell<bool>>,
    /// Its disk was full or stalled at the last check.
    is_disk_degraded: Cell<bool>,
    /// [`Cluster::are_votes_withheld`] at the last tick.
    pub(super) are_votes_withheld: Cell<bool>,
    /// The lead is being left to another node.
    is_leaving: Rc<Cell<bool>>,
    /// The first read index since the start, until it is taken: entries up to it are replayed.
    replay_end: Rc<Cell<Option<u64>>>,
    /// The same from then on, until it has been delivered.
    first_read_index: Cell<Option<u64>>,
}

impl Condition {
    /// Of a node that starts. A member of a cluster says how it catches up with the others.
    pub fn of_start(cluster: Option<&Rc<Cluster>>) -> Condition {
        let condition = Condition::default();
        let Some(cluster) = cluster else {
            // It serves nobody before it has replayed its log.
            condition.replay_end.set(Some(0));
            return condition;
        };
        let (rpc, is_behind) = (cluster.rpc.clone(), condition.is_behind.clone());
        let replay_end = Some(condition.replay_end.clone());
        rt::spawn(async move {
            if catch_up(rpc, is_behind, replay_end).await {
                tracing::info!("ready to accept connections");
            }
        });
        condition
    }

    /// The last log index that is older than this start, once, when it has become known.
    #[inline]
    pub fn take_replay_end(&self) -> Option<u64> {
        let index = self.replay_end.take()?;
        self.first_read_index.set(Some(index));
        Some(index)
    }

    /// True once: when `delivered_index` has reached the first read index.
    #[inline]
    pub fn take_caught_up(&self, delivered_index: u64) -> bool {
        let is_reached = self.is_caught_up_at(delivered_index);
        is_reached && self.first_read_index.take().is_some()
    }

    #[inline]
    pub(super) fn is_caught_up_at(&self, delivered_index: u64) -> bool {
        { self.first_read_index.get() }.is_some_and(|index| delivered_index >= index)
    }

    /// Whether the node is loading what was written while it was away.
    pub fn is_loading(&self) -> bool {
        self.is_behind.get()
    }
}

/// Answers whether the node has caught up, and not stopped before. `first_index` gets the first read index.
async fn catch_up(
    rpc: Rc<Rpc>,
    is_behind: Rc<Cell<bool>>,
    mut first_index: Option<Rc<Cell<Option<u64>>>>,
) -> bool {
    let mut told = None;
    while rpc.group.state().role != Role::Down {
        let Some(index) = rpc.read_index().await else {
            rt::sleep(ASK_EVERY).await;
            continue;
        };
        if let Some(first_index) = first_index.take() {
            first_index.set(Some(index));
            rpc.sequencer.parker.notify();
        }
        let soon = Instant::now() + BEHIND_AFTER;
        if rpc.group.wait_applied(index, soon).await.is_ok() {
            is_behind.set(false);
            return true;
        }
        is_behind.set(true);
        tell(&rpc.group, index, &mut told);
    }
    false
}

/// Says how far a node has come, not too often.
fn tell(group: &Group, last: u64, told: &mut Option<Instant>) {
    if told.is_none_or(|at| at.elapsed() > TOLD_EVERY) {
        *told = Some(Instant::now());
        let applied = group.applied_index().unwrap_or(0);
        tracing::info!("catching up: applied log entry {applied} of {last}");
    }
}

/// Says how a node replays its log, for as long as somebody waits for that.
pub async fn tell_replay(group: &Group) {
    let mut told = Some(Instant::now());
    loop {
        rt::sleep(ASK_EVERY).await;
        let last = group.state().last_index.unwrap_or(0);
        tell(group, last, &mut told);
    }
}

impl Raft {
    /// Why not everything can be served now.
    pub fn trouble(&self) -> Option<Unavailable> {
        if let Some(why) = self.group.failure() {
            return Some(Unavailable::Poisoned(why));
        }
        if self.group.is_witness() {
            return Some(Unavailable::Witness);
        }
        if let Some(why) = self.log.lacks_room() {
            return Some(Unavailable::NoRoom(why));
        }
        if self.group.is_disk_stalled() && !self.group.is_leader() && self.group.has_quorum() {
            return Some(Unavailable::Busy("the disk of this node is stalled"));
        }
        self.condition.is_loading().then_some(Unavailable::Loading)
    }

    /// Where the disk is full or stalled, has another node lead. About ten times a second.
    pub fn look_at_room(&self) {
        let lacks_room = self.log.lacks_room().is_some();
        let is_degraded = lacks_room || self.group.is_disk_stalled();
        self.group.decline_lead(is_degraded);
        match (
            self.condition.is_disk_degraded.replace(is_degraded),
            is_degraded,
        ) {
            (false, true) if !lacks_room => {
                tracing::warn!("disk stalled: no write has completed for {DISK_STALL_MS} ms");
            }
            // A leader has missed nothing.
            (true, false) if !self.group.is_leader() => self.catch_up_after_room(),
            _ => {}
        }
        let leads = self.group.is_leader() && !self.is_alone();
        if !is_degraded || !leads || self.condition.is_leaving.replace(true) {
            return;
        }
        let (group, is_leaving) = (self.group.clone(), self.condition.is_leaving.clone());
        rt::spawn(async move {
            match group.transfer(None).await {
                Ok(leader) if lacks_room => {
                    tracing::info!("disk full: leadership transferred to {}", leader.address);
                }
                Ok(leader) => tracing::info!("leadership transferred to {}", leader.address),
                Err(why) => tracing::debug!("leadership transfer failed: {why}"),
            }
            is_leaving.set(false);
        });
    }

    /// There is room again. What was written meanwhile is missing here.
    fn catch_up_after_room(&self) {
        if self.is_alone() || self.condition.is_behind.replace(true) {
            return;
        }
        if let Some(cluster) = &self.cluster {
            let (rpc, is_behind) = (cluster.rpc.clone(), self.condition.is_behind.clone());
            rt::spawn(async move {
                if catch_up(rpc, is_behind, None).await {
                    tracing::info!(
                        "this node has caught up and stopped proxying its clients to the leader"
                    );
                }
            });
        }
    }
}
