//! A voter that may have lost acknowledged entries in a machine crash withholds its vote. Otherwise it could form a
//! majority with voters that never had those entries, and elect a leader that lacks them.
//!
//! The node votes again once it has caught up with a leader. Before that, if every voter has reported the end of its
//! log, it votes, but only for a candidate whose log is as up to date as the longest of those. With the setting
//! `cluster-vote-after-loss`, the node accepts the possible loss and votes normally.

use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures::future::join_all;

use crate::base::clock;
use crate::base::config::Config;
use crate::base::error::Fatal;
use crate::base::limits::WITHHELD_VOTE_VALID_MS;
use crate::raft::{Member, PeerCall, Role};
use crate::rt;
use crate::storage::log::Position;
use crate::storage::log::meta::MetaStore;

use super::membership::{Cluster, RETRY_INTERVAL};
use super::membership_rpc;
use super::rpc;

/// Key in the meta store (the node's persistent metadata): one byte, 1 if this node has to catch up before it votes.
const NEEDS_CATCH_UP_KEY: &str = "behind";

/// How long a node that is catching up waits for its applied index to reach a read index, before it asks the leader for
/// a new one.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether an earlier start found that entries may be lost, and the node has not caught up since.
pub fn needs_catch_up(meta: &MetaStore) -> bool {
    meta.get(NEEDS_CATCH_UP_KEY).is_some_and(|byte| byte == [1])
}

pub(super) async fn clear(meta: &MetaStore) -> io::Result<()> {
    meta.put(NEEDS_CATCH_UP_KEY, vec![0]).await
}

/// Decides whether this node withholds its vote at startup. The decision is persisted until the node has caught up.
///
/// # Errors
/// If the meta store cannot be written.
pub async fn decide_at_startup(
    meta: &MetaStore,
    may_have_lost: bool,
    config: &Config,
) -> Result<bool, Fatal> {
    let must_catch_up = may_have_lost || needs_catch_up(meta);
    let accepted = must_catch_up && config.votes_after_loss();
    if may_have_lost || accepted {
        let persisted = meta
            .put(NEEDS_CATCH_UP_KEY, vec![u8::from(!accepted)])
            .await;
        persisted
            .map_err(|error| Fatal::Setup(format!("cannot persist the catch-up flag: {error}")))?;
    }
    if accepted {
        tracing::warn!(
            "voting although acknowledged writes may be lost, because cluster-vote-after-loss is set"
        );
    }
    Ok(must_catch_up && !accepted)
}

impl Cluster {
    /// Whether there is no leader while this node, or a reachable peer, withholds its vote.
    pub fn are_votes_withheld(&self) -> bool {
        let by_peer = clock::monotonic_ms() < self.peer_withholds_until_ms.get();
        (by_peer || self.rpc.group.withholds_vote()) && !self.rpc.group.has_quorum()
    }

    pub(super) fn record_peer_withholds_vote(&self) {
        let until_ms = clock::monotonic_ms() + WITHHELD_VOTE_VALID_MS;
        self.peer_withholds_until_ms.set(until_ms);
    }

    pub(super) async fn vote_once_caught_up(self: Rc<Self>) {
        let group = &self.rpc.group;
        if group.withholds_vote() {
            tracing::warn!(
                "the machine crashed soon after a write at low or medium, which may be lost here: this node does \
                 not vote until it has caught up with a leader or heard from every voter, unless it is started \
                 with cluster-vote-after-loss"
            );
        }
        let mut floor = None;
        while group.state().role != Role::Down {
            let longest = self.fetch_longest_log_end().await;
            if let Some(end) = longest.filter(|_| longest != floor) {
                floor = longest;
                group.set_vote_floor(end);
            }
            if let Some(index) = self.rpc.read_index().await {
                let deadline = Instant::now() + CATCH_UP_TIMEOUT;
                let caught_up = group.wait_applied(index, deadline).await.is_ok();
                // An entry may be applied before it is on disk. Sync the log, so that the entries survive a restart.
                let caught_up = caught_up && self.rpc.acks.sync_local_log(index).await.is_ok();
                if caught_up && clear(&self.meta).await.is_ok() {
                    group.set_may_vote(true);
                    tracing::info!("caught up: this node votes again");
                    return;
                }
            }
            rt::sleep(RETRY_INTERVAL).await;
        }
    }

    /// The last position of the longest log among the voters that are not witnesses; `None` unless all of them answer.
    /// That log has every entry that any of them still has. A witness stores no data, so entries that only a witness
    /// has seen are lost.
    async fn fetch_longest_log_end(&self) -> Option<Option<Position>> {
        let group = &self.rpc.group;
        let local_end = group.log_end().filter(|_| !self.local.is_witness);
        let mut others = group.state().members;
        others.retain(|peer| {
            peer.is_voter && !peer.member.is_witness && peer.member.id != self.local.id
        });
        let ends = join_all(others.iter().map(|peer| self.fetch_log_end(&peer.member))).await;
        ends.into_iter()
            .try_fold(local_end, |longest, end| Some(longest.max(end?)))
    }

    /// The last position of another member's log: `None` if it does not answer, `Some(None)` if its log is empty.
    pub(super) async fn fetch_log_end(&self, member: &Member) -> Option<Option<Position>> {
        let address = member.address.parse().ok()?;
        let request = vec![
            PeerCall::LogEnd as u8,
            self.rpc.group.withholds_vote().into(),
        ];
        let response = self.rpc.transport.call(&address, request.into()).await;
        Some(membership_rpc::decode_log_end(rpc::parse_ok(&response.ok()?)?)?.position)
    }
}
