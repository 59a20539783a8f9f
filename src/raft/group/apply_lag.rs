//! Keeps a slow follower's state machine queue short: openraft's core blocks while that queue is full.

use openraft::LogIdOptionExt;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::AppendEntriesRequest;

use super::Group;
use crate::base::limits::APPLY_LAG_ENTRIES_MAX;
use crate::raft::types::TypeConfig;

impl Group {
    /// Removes the commit index from `request` while many committed entries are not applied. Later requests and
    /// heartbeats repeat it.
    pub(super) fn defer_commit(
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
