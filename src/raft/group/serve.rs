//! Handlers for peers' Raft requests. All requests pass through here before they reach openraft, to enforce voting
//! restrictions and to record contact with the leader.

use std::io;
use std::time::Instant;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{
    AppendEntriesRequest, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};

use crate::raft::lineage::check_may_reveal_vote;
use crate::raft::types::{AppendResponse, LogId, TypeConfig, Vote};

use super::Group;
use super::split::FORK_POLL_INTERVAL;

impl Group {
    /// Handles a leader's entries or heartbeat.
    pub(in crate::raft) async fn handle_append(
        &self,
        mut request: AppendEntriesRequest<TypeConfig>,
    ) -> io::Result<AppendResponse> {
        let vote = request.vote;
        // openraft records the commit index even of a request that it rejects. If a group split has moved this node to
        // a new Raft group, a request from the old group would thus set the new group's commit index.
        if let Some(local_vote) = self.voter_client.saved_vote() {
            check_may_reveal_vote(vote, local_vote)?;
        }
        self.reject_if_diverged(&request)?;
        let stopped_at = self.truncate_at_split(&mut request);
        if self.pending_io.is_blocked() {
            self.record_leader_hint(vote);
            self.reject_if_blocked_on_disk()?;
        }
        let last = request.entries.last().map(|entry| entry.log_id);
        let last = last.or(request.prev_log_id);
        let response = self
            .raft
            .core()
            .append_entries(self.withhold_commit_index_if_lagging(request))
            .await;
        let response = AppendResponse::from(response.map_err(to_io_error)?);
        if let (AppendResponse::Success, Some(last)) = (&response, last) {
            #[cfg(feature = "sim")]
            crate::raft::probe::report_ack(vote, Some(last));
            self.assert_written(vote, last);
            self.on_entries_written(vote, last);
        }
        match response {
            AppendResponse::HigherVote(local_vote) => check_may_reveal_vote(vote, local_vote)?,
            _ => self.record_leader_contact(),
        }
        if stopped_at.is_some() && matches!(response, AppendResponse::Success) {
            // Delay the response: until the split is committed, the leader keeps resending the entries that
            // `truncate_at_split` removed, without any pause of its own.
            crate::rt::sleep(FORK_POLL_INTERVAL).await;
            return Ok(AppendResponse::PartialSuccess(stopped_at));
        }
        Ok(response)
    }

    /// Rejects entries that would replace applied ones. A learner can receive such entries if it survived a crash in
    /// which all voters lost unsynced entries; openraft would skip them as already known.
    fn reject_if_diverged(&self, request: &AppendEntriesRequest<TypeConfig>) -> io::Result<()> {
        let Some(committed) = self.raft.metrics().borrow_watched().local_committed else {
            return Ok(());
        };
        let entries = request.entries.iter().map(|entry| entry.log_id);
        let ids = request.prev_log_id.into_iter().chain(entries);
        let mut known = ids.take_while(|id| id.index <= committed.index);
        if !known.any(|id| id > committed) {
            return Ok(());
        }
        let reason = "this node has applied entries that the voters lost in a crash: restart it with an empty directory";
        if !self.vote_state.has_diverged.replace(true) {
            tracing::error!("{reason}");
        }
        Err(io::Error::other(reason))
    }

    /// Asserts that entry `last` has been written to the log, or is in a checkpoint, before it is acknowledged to the
    /// leader of `vote`.
    fn assert_written(&self, vote: Vote, last: LogId) {
        // The simulator's own checks must detect this injected bug, so skip the assertion.
        #[cfg(feature = "sim")]
        if crate::rt::sim::has_bug(crate::rt::sim::Bug::VoteOvertakesAppends) {
            return;
        }
        assert!(
            !self.pending_io.has_pending_append(vote, last) || self.is_in_checkpoint(last),
            "entry {last} was about to be acknowledged before it was written"
        );
    }

    fn is_in_checkpoint(&self, id: LogId) -> bool {
        let checkpoint = self.applier.checkpoint();
        checkpoint.is_some_and(|meta| meta.position.index >= id.index)
    }

    /// Handles a vote request.
    ///
    /// # Errors
    /// If this node must not respond to the candidate.
    pub(in crate::raft) async fn handle_vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> io::Result<VoteResponse<TypeConfig>> {
        self.fork_before_voting(&request).await?;
        self.check_may_vote(self.vote_state.accepts_candidate(request.last_log_id))?;
        #[cfg(feature = "sim")]
        let request = crate::raft::probe::inject_vote_bug(request);
        let candidate = request.vote;
        let response = self.answer_vote(request).await?;
        check_may_reveal_vote(candidate, response.vote)?;
        #[cfg(feature = "sim")]
        if response.vote_granted {
            crate::raft::probe::report_ack(response.vote, None);
        }
        Ok(response)
    }

    /// Handles a pre-vote request.
    ///
    /// # Errors
    /// If this node must not respond to the candidate.
    pub(in crate::raft) async fn handle_pre_vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> io::Result<VoteResponse<TypeConfig>> {
        self.fork_before_voting(&request).await?;
        self.check_may_vote(self.vote_state.accepts_candidate(request.last_log_id))?;
        #[cfg(feature = "sim")]
        let request = crate::raft::probe::inject_vote_bug(request);
        let candidate = request.vote;
        let response = self.answer_pre_vote(request).await?;
        check_may_reveal_vote(candidate, response.vote)?;
        Ok(response)
    }

    /// Handles a leader's announcement that it transfers leadership, to this node or another.
    ///
    /// # Errors
    /// If this node's disk is full or stalled, the group has stopped, or this node is the target and declines.
    pub(in crate::raft) async fn handle_leadership_transfer(
        &self,
        request: TransferLeaderRequest<TypeConfig>,
    ) -> io::Result<TransferLeaderResponse<TypeConfig>> {
        let leader = request.from_leader().leader_id;
        self.read_lease.on_transfer_received(leader);
        self.reject_if_blocked_on_disk()?;
        if request.to_node_id() == self.raft.node_id() {
            self.check_may_vote(self.would_accept_leadership())?;
        }
        let response = self.raft.core().handle_transfer_leader(request).await;
        response.map_err(to_io_error)
    }

    fn check_may_vote(&self, allowed: bool) -> io::Result<()> {
        if allowed {
            return self.reject_if_blocked_on_disk();
        }
        Err(io::Error::other("this node is not voting at present"))
    }

    /// Records that this node's leader has just made contact. [`handle_append`](Group::handle_append) does so itself;
    /// this is for callers that do not wait for its result.
    pub(in crate::raft) fn record_leader_contact(&self) {
        self.vote_state
            .last_leader_contact
            .set(Some(Instant::now()));
    }
}

pub(super) fn to_io_error(error: impl std::fmt::Display) -> io::Error {
    io::Error::other(error.to_string())
}
