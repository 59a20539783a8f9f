//! Keeps a slow follower's state machine queue short: openraft's core task blocks while that queue is full.

use openraft::LogIdOptionExt;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::AppendEntriesRequest;

use super::Group;
use crate::base::limits::APPLY_LAG_ENTRIES_MAX;
use crate::raft::types::TypeConfig;

impl Group {
    /// Removes the commit index from `request` while many committed entries are not applied. Nothing is lost, because
    /// later requests and heartbeats carry the commit index too.
    pub(super) fn withhold_commit_index_if_lagging(
        &self,
        mut request: AppendEntriesRequest<TypeConfig>,
    ) -> AppendEntriesRequest<TypeConfig> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let applied = metrics.last_applied.next_index();
        if metrics.local_committed.next_index() >= applied + APPLY_LAG_ENTRIES_MAX {
            request.leader_commit = None;
        }
        request
    }
}
