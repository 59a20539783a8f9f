//! Keeps a member responsive while its disk is full or stalled.
//!
//! Such a member cannot save a vote, so openraft's core task blocks at the next election (see `pending_io.rs`). The
//! other members elect a leader and commit without it. Until the disk recovers, the member rejects Raft requests
//! instead of queueing them, and learns from the rejected heartbeats which node is the leader, so that it can forward
//! its clients' requests there. This *leader hint* only routes requests: no vote, acknowledgement or read confirmation
//! depends on it.

use std::io;
use std::pin::pin;
use std::time::{Duration, Instant};

use openraft::AsyncRuntime;

use crate::base::hint::unlikely;
use crate::base::limits::DISK_STALL_MS;
use crate::raft::runtime::Glommio;
use crate::raft::types::{LeaderId, Vote};

use super::Group;

impl Group {
    /// Whether writes to the log or the vote store are pending, and none has completed for [`DISK_STALL_MS`].
    pub fn is_disk_stalled(&self) -> bool {
        self.pending_io.stalled_for() > Duration::from_millis(DISK_STALL_MS)
    }

    /// Whether openraft's core task is blocked on a disk that is full or stalled.
    pub(super) fn is_blocked_on_disk(&self) -> bool {
        let is_full = || {
            self.log
                .upgrade()
                .and_then(|log| log.disk_full_reason())
                .is_some()
        };
        unlikely(self.pending_io.is_blocked()) && (self.is_disk_stalled() || is_full())
    }

    /// Checks that openraft can take a request.
    ///
    /// # Errors
    /// If openraft is blocked on a full or stalled disk, so that a request to it would wait indefinitely.
    pub(in crate::raft) fn reject_if_blocked_on_disk(&self) -> io::Result<()> {
        match self.is_blocked_on_disk() {
            true => Err(io::Error::other("the disk is full or stalled")),
            false => Ok(()),
        }
    }

    /// Records the sender of an append or heartbeat as the leader hint, while openraft is blocked on the disk.
    pub(super) fn record_leader_hint(&self, vote: Vote) {
        let known = self.vote_state.leader_hint.get().map(|(vote, _)| vote);
        if Some(vote) >= known && Some(vote) >= self.voter_client.saved_vote() {
            self.vote_state
                .leader_hint
                .set(Some((vote, Instant::now())));
        }
    }

    /// The leader that made contact recently, if openraft is blocked on the disk. It overrides the leader in openraft's
    /// metrics, which are not updated meanwhile.
    pub(super) fn leader_hint(&self) -> Option<LeaderId> {
        if !self.is_blocked_on_disk() {
            return None;
        }
        let (vote, received_at) = self.vote_state.leader_hint.get()?;
        self.vote_state
            .is_recent(Some(received_at))
            .then_some(vote.leader_id)
    }

    /// Waits for the purges that run in the background, unless the disk is stalled.
    pub(super) async fn wait_for_background_purges(&self) {
        let deadline = Instant::now() + Duration::from_millis(DISK_STALL_MS);
        while self.pending_io.background_purge_count.get() > 0 && Instant::now() < deadline {
            Glommio::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Stops openraft's core task, even if it is blocked on the disk. The write that is then abandoned was never
    /// acknowledged.
    pub(super) async fn shut_down_openraft(&self) {
        let mut shutdown = pin!(self.raft.core().shutdown());
        loop {
            match Glommio::timeout(self.lease() / 8, &mut shutdown).await {
                Ok(Ok(())) => return,
                Ok(Err(error)) => return tracing::warn!("raft did not stop cleanly: {error}"),
                Err(_elapsed) if self.is_blocked_on_disk() => self.pending_io.abort(),
                Err(_elapsed) => {}
            }
        }
    }
}
