//! Startup options of a Raft group member, and the openraft configuration derived from them.

use std::sync::Arc;
use std::time::Duration;

use openraft::{Config, SnapshotPolicy};

use super::Member;
use crate::base::error::Fatal;
use crate::base::limits::{PROPOSALS_QUEUED_MAX, REPLICATE_ENTRIES_MAX, STATE_MACHINE_QUEUED_MAX};

/// The options for starting a group member.
#[derive(Debug, Clone)]
pub struct GroupOptions {
    /// This node's id. A node that loses its log or its vote must take a new id.
    pub node_id: u64,
    /// The initial voters, used only if this node's log is empty. All of them must get the same list. If it is empty,
    /// the node waits for a leader to add it, or for [`initialize`](super::Group::initialize).
    pub initial_voters: Vec<Member>,
    /// The leader's heartbeat interval. If a round trip takes longer, heartbeats follow each other at that pace.
    pub heartbeat_ms: u64,
    /// Bounds of the election timeout. The upper bound is also the leader's lease, and how long a leader remains leader
    /// without responses from a quorum.
    pub election_ms_min: u64,
    pub election_ms_max: u64,
    /// Whether this node votes and campaigns from the start; see [`set_may_vote`](super::Group::set_may_vote). A sole
    /// voter always does.
    pub may_vote: bool,
    /// Whether this node is a witness, a voter that stores no data; see [`Member::is_witness`].
    pub is_witness: bool,
}

impl GroupOptions {
    /// Options for a cluster member, with timeouts for a local network.
    pub fn member(node_id: u64, initial_voters: Vec<Member>) -> Self {
        GroupOptions {
            node_id,
            initial_voters,
            heartbeat_ms: 50,
            election_ms_min: 300,
            election_ms_max: 600,
            may_vote: true,
            is_witness: false,
        }
    }

    /// Options for a group of one voter, which others may join later.
    pub fn single(node_id: u64, address: impl Into<String>) -> Self {
        Self::member(node_id, vec![Member::new(node_id, address)])
    }

    /// The leader's lease: how long a quorum's acknowledgement remains valid.
    pub(super) fn lease(&self) -> Duration {
        Duration::from_millis(self.election_ms_max)
    }

    /// Builds openraft's configuration. `may_campaign` enables elections from the start.
    pub(super) fn to_openraft_config(&self, may_campaign: bool) -> Result<Arc<Config>, Fatal> {
        let config = Config {
            cluster_name: "quorate".to_string(),
            heartbeat_interval: self.heartbeat_ms,
            // A recent append replaces a heartbeat. With a whole interval, one heartbeat could replace the next.
            heartbeat_min_interval: Some(self.heartbeat_ms * 9 / 10),
            election_timeout_min: self.election_ms_min,
            election_timeout_max: self.election_ms_max,
            enable_elect: may_campaign,
            enable_pre_vote: Some(true),
            // Without this setting, a leader that has lost its quorum can keep the others from electing a new leader.
            quorum_loss_probe_interval: Some(2 * self.election_ms_max + self.election_ms_min),
            // A restarted leader must be re-elected, since only then does it learn the commit index.
            enable_leader_restore: Some(false),
            // Below durability `high`, a machine crash can lose acknowledged entries from a follower's log. The leader
            // sends them again; until then that node must not vote, see `set_may_vote`.
            allow_log_reversion: Some(true),
            // Keep the backoff short, so that replication resumes soon after a follower becomes reachable again.
            backoff: Some(self.backoff()),
            // The node triggers checkpoints (Raft snapshots) itself, based on log growth and elapsed time.
            snapshot_policy: SnapshotPolicy::Never,
            // The log is purged explicitly; see `retention`.
            max_in_snapshot_log_to_keep: u64::MAX,
            max_payload_entries: REPLICATE_ENTRIES_MAX,
            api_channel_size: Some(PROPOSALS_QUEUED_MAX),
            // One batch of openraft's core task must have room for the whole proposal queue, plus the message that the
            // task has already dequeued, so that the fragments of a large proposal are accepted or rejected together.
            api_batch_capacity: Some(PROPOSALS_QUEUED_MAX + 1),
            state_machine_channel_size: Some(STATE_MACHINE_QUEUED_MAX),
            ..Config::default()
        };
        let config = config.validate().map_err(|error| {
            Fatal::Setup(format!("invalid heartbeat or election timeout: {error}"))
        })?;
        Ok(Arc::new(config))
    }

    /// The backoff schedule for replication to an unreachable node, in openraft's syntax.
    fn backoff(&self) -> String {
        let (first, last) = (self.heartbeat_ms, self.election_ms_max);
        format!("{first}ms {}ms ..{last}ms", 2 * first)
    }
}
