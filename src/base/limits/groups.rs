//! Limits of a partitioned cluster, whose slots are divided among several Raft groups.
//!
//! A *split* moves part of a group's slots to a new group. A *claim* is a message by which a cluster tells a node that
//! its address belongs to one of the cluster's groups.

use super::BATCH_TIMEOUT_MS;

/// How often a node refreshes its map of the groups.
pub const GOSSIP_MS: u64 = 1000;

/// How long a refresh waits for one node's response before it tries another.
pub const GOSSIP_TIMEOUT_MS: u64 = 500;

/// A group counts as down after this long without contact. A follower learns of such contact only indirectly, so its
/// map of the groups is up to two gossip intervals old.
pub const GROUP_DOWN_AFTER_MS: u64 = 4 * GOSSIP_MS;

/// The maximum number of forwarding RPCs that one node has in flight to one group. Below the limit, a command is sent
/// without waiting for other connections' commands. At the limit, further commands are batched into larger RPCs.
pub const FORWARD_CALLS_MAX: usize = 8;

/// Bytes that a connection may have forwarded before it waits for the replies. The bound is per connection, so a group
/// that is down holds up only the connections that use it.
pub const FORWARD_CLIENT_BYTES: usize = 1024 * 1024;

/// The first and the longest pause before a group without a known leader is tried again. A new group elects a leader
/// within a few fsyncs.
pub const FORWARD_BACKOFF_MS_MIN: u64 = 2;
pub const FORWARD_BACKOFF_MS_MAX: u64 = 50;

/// The timeout of a forwarding RPC, which grows by 1 ms per `FORWARD_BYTES_PER_MS`. The other group times out first,
/// unless it runs a long script.
pub const FORWARD_TIMEOUT_MS: u64 = 6 * BATCH_TIMEOUT_MS;
pub const FORWARD_BYTES_PER_MS: u64 = 10_000;

/// The timeout of a forwarded or proxied request once its leader is deposed. A leader that transfers leadership
/// responds within this time.
pub const DEPOSED_LEADER_TIMEOUT_MS: u64 = 1000;

/// How long a change to the catalog state that all groups share waits for the other groups to apply it. A slower group
/// catches up later.
pub const SHARED_CATALOG_WAIT_MS: u64 = 2000;

/// The maximum number of keys that one step of a keyspace scan visits: about a millisecond.
pub const WALK_STEP_KEYS_MAX: u64 = 2000;

/// Keys visited per step when deleting the keys of slots that a split has moved away: about 50 us, for which a request
/// may have to wait.
pub const DROP_STEP_KEYS: usize = 256;

/// The estimated time per key visited while dropping the moved slots.
pub const DROP_KEY_NS: u64 = 200;

/// Dropping the moved slots may use a shard's time divided by this. All replicas drop them at the same time, and may
/// share CPUs.
pub const DROP_TIME_DIVISOR: u32 = 16;

/// The longest that a shard drops keys without a pause when it has fallen behind the rate that [`DROP_TIME_DIVISOR`]
/// allows.
pub const DROP_CATCH_UP_US_MAX: u64 = 500;

/// How often a leader checks whether the replicas have finished dropping the moved slots.
pub const DROP_POLL_MS: u64 = 10;

/// How long `RAFT SPLIT` waits for one of its preconditions to hold, and for the new group's first leader.
pub const SPLIT_WAIT_MS: u64 = 5000;

/// How long the old group's leader waits for the new group's first commit before it aborts the split. The slots are
/// down meanwhile. The timeout is long enough for a restart of the new nodes and an election.
pub const SPLIT_DECISION_MS: u64 = 10_000;

/// How long a node listens before it bootstraps a cluster, in case an existing cluster claims its address for a group
/// that is down. A claim takes up to a tick plus the longest reconnect backoff to arrive.
pub const CLAIM_LISTEN_MS: u64 = 500;

/// How long a claim prevents the node from bootstrapping.
pub const CLAIM_VALID_MS: u64 = 3000;

/// For how long after startup a claim still stops a node that has bootstrapped a cluster. After that, the remains of an
/// old cluster must not take down a new one at its addresses.
pub const RECENT_BOOTSTRAP_MS: u64 = 30_000;

/// A forced recovery raises the group's epoch to a multiple of this, so that it exceeds the epoch of any split that is
/// missing from the recovered log.
pub const RECOVERY_EPOCH_STEP: u32 = 100;

/// A forced recovery also adds a node-specific offset to the epoch. There are this many offsets for the group's former
/// members, and as many for other nodes.
pub const RECOVERY_OFFSETS: u32 = 32;
const _: () = assert!(2 * RECOVERY_OFFSETS < RECOVERY_EPOCH_STEP);

/// How long `--cluster-recover` listens for groups that it does not know of, and how long it tries to reach the groups
/// that it knows.
pub const RECOVERY_SURVEY_LISTEN_MS: u64 = GOSSIP_MS + CLAIM_LISTEN_MS;
pub const RECOVERY_SURVEY_MS_MAX: u64 = GROUP_DOWN_AFTER_MS + GOSSIP_MS;

/// How long `RAFT SPLIT` requires `FORCE` after a client used a command that is incompatible with partitioning.
pub const INCOMPATIBLE_USE_WINDOW_MS: u64 = 10 * 60 * 1000;

/// The maximum number of command names that `INFO` shows for each kind of incompatibility with partitioning.
pub const INCOMPATIBLE_NAMES_MAX: usize = 16;

/// The percentage of `maxmemory` in use at which the server log recommends a split. The advice comes early because the
/// new nodes must hold all the data before the split.
pub const SPLIT_ADVICE_PERCENT: u64 = 70;
