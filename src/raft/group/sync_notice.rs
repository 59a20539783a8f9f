//! Lets the followers of three voters commit an entry without waiting for the leader to count their acknowledgements.
//!
//! The leader and one follower are a quorum. So the leader sends a *sync notice* once an entry is on its disk, and a
//! follower that has written the entry under the same vote knows it to be committed. That saves a forwarded write its
//! second round trip. The price is that reads wait for noticed entries, so notices are sent only on request, and only
//! while reads take a long round trip anyway.
//!
//! Invariants
//! - A noticed entry is exposed (`raft/lease.rs`) before the notice leaves, so every later read index covers it.
//! - It is synced on the leader at every durability. A leader that lost it in a crash could poll the voters' log ends
//!   before its append has arrived, and then vote for a log without it.
//! - A follower commits only entries of the notice's term that it would acknowledge. openraft alone would also apply
//!   entries that are merely submitted to the log.
//! - The leader and any receiver are a quorum that needs no other zone, and the membership is not changing.

use std::cell::Cell;
use std::time::{Duration, Instant};

use openraft::AsyncRuntime;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::AppendEntriesRequest;

use crate::base::clock::moving_average;
use crate::base::limits::SYNC_NOTICE_PAUSE_MS;
use crate::raft::runtime::Glommio;
use crate::raft::types::{LogId, Vote};
#[cfg(feature = "sim")]
use crate::rt::sim::{Bug, has_bug};

use super::Group;

/// A leader syncs an entry only for its notice while a sync takes less than the round trip divided by this. Otherwise
/// the syncs would delay the writes that asked for none.
const ROUND_TRIP_PER_SYNC_MIN: u32 = 4;

#[derive(Default)]
pub(super) struct SyncNotices {
    /// The leader sends no notice before this time.
    paused_until: Cell<Option<Instant>>,
    /// The average time of a sync for a notice. It decays while such syncs are skipped, so that one is tried again.
    sync_time: Cell<Duration>,
    /// On a follower: the last notice, and the last entry that it has written under a leader's vote.
    noticed: Cell<Option<(Vote, LogId)>>,
    written: Cell<Option<(Vote, LogId)>>,
}

impl Group {
    /// Asks for a sync notice for the entry that this node has just proposed, which takes about `round_trip` to commit.
    /// All members must support cluster version 4.
    pub fn request_sync_notice(&self, round_trip: Duration) {
        let has_near_voter = { self.voter_client.shortest_round_trip() }
            .is_some_and(|shortest| shortest * 2 < round_trip);
        if has_near_voter || self.sync_notice_receivers().is_empty() {
            return;
        }
        let (group, written) = (self.clone(), self.pending_io.subscribe_to_next_append());
        drop(Glommio::spawn(async move {
            if let Ok(last) = written.await
                && group.sync_for_notice(last, round_trip).await
            {
                group.send_sync_notice(last);
            }
        }));
    }

    /// Pauses the notices, and waits until this node has applied what a follower may have acknowledged because of them.
    /// Gives up after a lease period. Returns whether it had to wait.
    pub async fn wait_noticed_applied(&self) -> bool {
        let index = self.read_lease.noticed_index();
        if index == 0 || self.applied_index() >= Some(index) {
            return false;
        }
        self.pause_sync_notices();
        let applied = self.wait_applied(index, Instant::now() + self.lease());
        // Without a quorum, the caller makes do with this node's state, as on a follower.
        applied.await.ok();
        true
    }

    fn pause_sync_notices(&self) {
        let until = Instant::now() + Duration::from_millis(SYNC_NOTICE_PAUSE_MS);
        self.vote_state.sync_notices.paused_until.set(Some(until));
    }

    /// The followers that may get a notice now.
    fn sync_notice_receivers(&self) -> Vec<u64> {
        if self.uses_read_lease() {
            return Vec::new();
        }
        if self.read_lease.take_used() {
            self.pause_sync_notices();
        }
        let paused_until = self.vote_state.sync_notices.paused_until.get();
        let server = self.raft.server_metrics();
        let server = server.borrow_watched();
        let (members, id) = (&server.membership_config, server.id);
        let is_stable = members.get_joint_config().len() == 1
            && members.log_id() == server.committed_membership_config.log_id()
            && members.nodes().all(|(_, node)| node.split_target.is_none())
            && self.leader_commit_index().is_some_and(|(vote, _)| {
                (self.read_lease).is_established(vote.leader_id, *members.log_id())
            });
        let voters = || {
            members
                .voter_ids()
                .filter_map(|id| Some((id, members.get_node(&id)?)))
        };
        let is_pair_a_quorum = voters().count() <= 3 && voters().any(|(voter, _)| voter == id);
        let own_zone = members.get_node(&id).map_or("", |node| &node.zone);
        let zones = || {
            voters()
                .map(|(_, node)| &*node.zone)
                .filter(|zone| !zone.is_empty())
        };
        let needs_other_zone = zones().filter(|zone| *zone == own_zone).count() > 1
            && zones().any(|zone| zone != own_zone);
        #[cfg(feature = "sim")]
        let (is_stable, is_pair_a_quorum, needs_other_zone) = (
            is_stable || has_bug(Bug::NoticeDuringMembershipChange),
            is_pair_a_quorum || has_bug(Bug::NoticeWithFiveVoters),
            needs_other_zone && !has_bug(Bug::NoticeWithinOneZone),
        );
        let is_paused = paused_until.is_some_and(|until| Instant::now() < until);
        if is_paused || !is_stable || !is_pair_a_quorum || needs_other_zone {
            return Vec::new();
        }
        let receivers = voters().filter(|(voter, node)| *voter != id && !node.is_witness);
        receivers.map(|(voter, _)| voter).collect()
    }

    /// Whether the log is durable up to `last`, which it has written. Syncs it if that is fast enough.
    async fn sync_for_notice(&self, last: LogId, round_trip: Duration) -> bool {
        #[cfg(feature = "sim")]
        if has_bug(Bug::NoticeBeforeSync) {
            return true;
        }
        let Some(log) = self.log.upgrade() else {
            return false;
        };
        if log.synced_index() >= last.index {
            return true;
        }
        let sync_time = &self.vote_state.sync_notices.sync_time;
        if sync_time.get() * ROUND_TRIP_PER_SYNC_MIN > round_trip {
            sync_time.update(|time| time * 255 / 256);
            return false;
        }
        let started = Instant::now();
        // The timeout releases the log if the group stops.
        let synced = Glommio::timeout(self.lease(), log.sync()).await;
        sync_time.update(|average| moving_average(average, started.elapsed()));
        matches!(synced, Ok(Ok(()))) && log.synced_index() >= last.index
    }

    fn send_sync_notice(&self, last: LogId) {
        let vote = self.voter_client.saved_vote();
        let vote = vote.filter(|vote| vote.leader_id == last.leader_id);
        let receivers = self.sync_notice_receivers();
        let is_news = self.read_lease.exposed() < Some(last) && !receivers.is_empty();
        let Some(vote) = vote.filter(|_| is_news) else {
            return;
        };
        #[cfg(feature = "sim")]
        crate::raft::probe::report(crate::raft::probe::Guarantee::Synced(last.into()));
        self.read_lease.expose_by_notice(last);
        for id in receivers {
            self.voter_client.send_sync_notice(id, vote, last);
        }
    }

    /// Handles a notice that the leader of `vote` has synced its log up to `last`.
    pub(in crate::raft) fn handle_sync_notice(&self, vote: Vote, last: LogId) {
        let notices = &self.vote_state.sync_notices;
        notices.noticed.update(|known| latest(known, vote, last));
        #[cfg(feature = "sim")]
        if has_bug(Bug::NoticeCommitsPendingAppend) {
            notices.written.set(Some((vote, last)));
        }
        self.commit_noticed_entries();
    }

    /// Records that this node acknowledges the log of the leader of `vote` up to `last`.
    pub(super) fn on_entries_written(&self, vote: Vote, last: LogId) {
        let written = &self.vote_state.sync_notices.written;
        written.update(|known| latest(known, vote, last));
        self.commit_noticed_entries();
    }

    /// Passes openraft an empty append, as the leader would send it a round trip later.
    fn commit_noticed_entries(&self) {
        let notices = &self.vote_state.sync_notices;
        let (Some((vote, noticed)), Some((written_vote, written))) =
            (notices.noticed.get(), notices.written.get())
        else {
            return;
        };
        let committed = noticed.min(written);
        if vote != written_vote
            || committed.leader_id != vote.leader_id
            || self.read_lease.exposed() >= Some(committed)
            || !self.follows_leader(vote)
            || self.pending_io.is_blocked()
        {
            return;
        }
        let request = self.withhold_commit_index_if_lagging(AppendEntriesRequest {
            vote,
            prev_log_id: Some(committed),
            entries: Vec::new(),
            leader_commit: Some(committed),
        });
        let raft = self.raft.clone();
        // The leader's own commit index follows, so a failure only costs time.
        drop(Glommio::spawn(async move {
            drop(raft.core().append_entries(request).await);
        }));
    }
}

/// The later of a `known` position and `last`, each with the vote of the leader that has named it.
fn latest(known: Option<(Vote, LogId)>, vote: Vote, last: LogId) -> Option<(Vote, LogId)> {
    let is_later = |(known, id): &(Vote, LogId)| (known.leader_id, *id) > (vote.leader_id, last);
    known.filter(is_later).or(Some((vote, last)))
}
