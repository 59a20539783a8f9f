//! Installs a checkpoint (a Raft snapshot) that the leader sends.

use std::io;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, SnapshotResponse};
use openraft::storage::Snapshot;

use super::Group;
use super::serve::to_io_error;
use crate::raft::applier::CheckpointMeta;
use crate::raft::codec;
use crate::raft::lineage::check_may_reveal_vote;
use crate::raft::peers::Checkpoint;
use crate::raft::types::{LogId, TypeConfig, Vote};
use crate::storage::log::Position;

impl Group {
    /// Receives a checkpoint from the leader of `vote`, then installs it.
    ///
    /// The checkpoint is fully received before openraft sees it, because from then on any error stops the group. A
    /// broken connection must not stop it.
    ///
    /// # Errors
    /// If the group has stopped, or the transfer failed. In the latter case nothing has changed, and the sender may
    /// retry.
    pub(in crate::raft) async fn handle_install(
        &self,
        vote: Vote,
        checkpoint: Checkpoint,
    ) -> io::Result<SnapshotResponse<TypeConfig>> {
        let Snapshot { meta, snapshot } = checkpoint;
        let wanted = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            // The applied index and the vote only increase. So if this check fails, openraft will reject the checkpoint
            // too, and its content need not be received.
            meta.last_log_id > metrics.last_applied && vote >= metrics.vote
        };
        let snapshot = if wanted {
            let received = CheckpointMeta {
                position: meta.last_log_id.map(Position::from).unwrap_or_default(),
                membership: codec::encode_stored_membership(&meta.last_membership),
            };
            self.applier.receive(received, snapshot).await?
        } else {
            snapshot
        };
        if wanted && let Some(last) = meta.last_log_id {
            self.truncate_conflicting_entries(vote, last).await?;
        }
        let checkpoint = Snapshot { meta, snapshot };
        #[cfg(feature = "sim")]
        if crate::rt::sim::has_bug(crate::rt::sim::Bug::AcknowledgeCheckpointBeforeInstall) {
            let raft = self.raft.clone();
            crate::rt::spawn(async move {
                drop(raft.core().install_full_snapshot(vote, checkpoint).await)
            });
            return Ok(SnapshotResponse::new(vote));
        }
        let installed = self
            .raft
            .core()
            .install_full_snapshot(vote, checkpoint)
            .await;
        let response = installed.map_err(to_io_error)?;
        check_may_reveal_vote(vote, response.vote)?;
        Ok(response)
    }

    /// Truncates the log from the index of `last` on, if it has a different entry there.
    ///
    /// During an install, openraft would otherwise truncate every entry that it does not know to be committed. After a
    /// restart that includes committed membership entries, which it cannot revert.
    async fn truncate_conflicting_entries(&self, vote: Vote, last: LogId) -> io::Result<()> {
        let local = self
            .raft
            .core()
            .with_raft_state(move |state| state.log_ids.get(last.index));
        let local = local.await.map_err(to_io_error)?;
        if local.is_some_and(|local| local != last) {
            let probe = AppendEntriesRequest {
                vote,
                prev_log_id: Some(last),
                entries: Vec::new(),
                leader_commit: None,
            };
            let response = self.raft.core().append_entries(probe).await;
            // openraft truncates the log when it rejects the probe.
            let _conflict = response.map_err(to_io_error)?;
        }
        Ok(())
    }
}
