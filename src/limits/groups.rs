//! Limits of a partitioned cluster.

use super::BATCH_TIMEOUT_MS;

/// How often a node refreshes its map of the groups.
pub const GOSSIP_MS: u64 = 1000;

/// How long it waits for one node's answer before it asks another.
pub const GOSSIP_TIMEOUT_MS: u64 = 500;

/// A group that nobody has heard from for this long counts as down. A follower hears it second-hand, so its map is
/// up to two intervals old.
pub const GROUP_DOWN_AFTER_MS: u64 = 4 * GOSSIP_MS;

/// Calls with forwarded commands that one node has in flight to one group. Below that, a command does not wait for
/// another connection's; beyond it, load makes calls larger and not more.
pub const FORWARD_CALLS_MAX: usize = 8;

/// Bytes that a connection may have forwarded before it waits for the replies. The bound is per connection, so a group
/// that is down holds up only those that use it.
pub const FORWARD_CLIENT_BYTES: usize = 1024 * 1024;

/// The first and the longest pause before a group without a known leader is tried again. A new group elects one
/// within a few fsyncs.
pub const FORWARD_BACKOFF_MS_MIN: u64 = 2;
pub const FORWARD_BACKOFF_MS_MAX: u64 = 50;

/// How long a call with forwarded commands may stay unanswered, besides a millisecond for each so many bytes. The
/// other group gives up first, unless it runs a long script.
pub const FORWARD_TIMEOUT_MS: u64 = 6 * BATCH_TIMEOUT_MS;
pub const FORWARD_BYTES_PER_MS: u64 = 10_000;

/// How long such a call, or a proxied one, may stay unanswered once its leader is deposed. A leader that hands over
/// answers within that time.
pub const FORWARD_DEPOSED_MS: u64 = 1000;

/// How long a change of the shared catalog waits for other groups to apply it. A group that is later gets it by itself.
pub const SHARED_CATALOG_WAIT_MS: u64 = 2000;

/// Keys that one step of a walk over the keyspace visits, at most: about a millisecond.
pub const WALK_KEYS_MAX: u64 = 2000;

/// Keys that one step of the drop after a split visits: about 50 us, which a request may have to wait.
pub const DROP_STEP_KEYS: usize = 256;

/// The time that the drop takes for a key that it visits, about.
pub const DROP_KEY_NS: u64 = 200;

/// The drop takes one part in this many of a shard's time. All replicas drop at once, and may share CPUs.
pub const DROP_SHARE: u32 = 16;

/// The longest that a shard drops keys without a pause, to catch up with that share.
pub const DROP_CATCH_UP_US_MAX: u64 = 500;

/// How often a leader checks whether the replicas have finished the drop.
pub const DROP_POLL_MS: u64 = 10;

/// How long `RAFT SPLIT` waits for one of its conditions, and for the new group's first leader.
pub const SPLIT_WAIT_MS: u64 = 5000;

/// How long the old group's leader waits for the new group's first commit before it aborts the split. The slots are down
/// meanwhile. It outlasts a restart of the new nodes and an election.
pub const SPLIT_DECISION_MS: u64 = 10_000;

/// How long a node has run before it bootstraps a cluster with others: longer than a silent group's members wait for a
/// claim, which is a tick and the longest backoff of a connection.
pub const CLAIM_LISTEN_MS: u64 = 500;

/// How long a claim keeps it from that.
pub const CLAIM_VALID_MS: u64 = 3000;

/// How long after its start a node that has bootstrapped a cluster stops at a claim. Later, the remains of an old
/// cluster must not take down a new one at its addresses.
pub const RECENT_BOOTSTRAP_MS: u64 = 30_000;

/// A forced recovery raises the epoch to a multiple of this, past those of any splits that its log has lost.
pub const RECOVERY_EPOCHS: u32 = 100;

/// It adds an offset that depends on the node: one of this many for the group's former members, and of as many for others.
pub const RECOVERY_OFFSETS: u32 = 32;
const _: () = assert!(2 * RECOVERY_OFFSETS < RECOVERY_EPOCHS);

/// How long `--cluster-recover` listens for groups that it does not know of, and how long it tries to reach the others.
pub const SURVEY_LISTEN_MS: u64 = GOSSIP_MS + CLAIM_LISTEN_MS;
pub const SURVEY_MS_MAX: u64 = GROUP_DOWN_AFTER_MS + GOSSIP_MS;

/// For how long a command that a split would change makes `RAFT SPLIT` require `FORCE`.
pub const INCOMPATIBLE_USE_WINDOW_MS: u64 = 10 * 60 * 1000;

/// Names of such commands that `INFO` shows, of each kind.
pub const INCOMPATIBLE_NAMES_MAX: usize = 16;

/// The share of `maxmemory` from which the log advises a split: new nodes have to hold all data once.
pub const SPLIT_ADVICE_PERCENT: u64 = 70;
