//! Limits of a partitioned cluster, whose slots are divided among several Raft groups.
//!
//! A *split* moves some of a group's slots to a new group. A node *forwards* a command to the group that owns its slot.
//! A *claim* is a message that tells a node that its address already belongs to a group of an existing cluster, so that
//! it does not bootstrap a second cluster after losing its disk. A *forced recovery* (`--cluster-recover`) rebuilds a
//! group that has lost its quorum for good.

/// The gossip interval: how often a node refreshes its map of the groups, their slots and their leaders.
pub const GOSSIP_INTERVAL_MS: u64 = 1000;

/// How long a gossip request waits for one node's response before another node is tried.
pub const GOSSIP_TIMEOUT_MS: u64 = 500;

/// A group counts as down after this long without contact. The value allows for a follower's map of the groups being up
/// to two gossip intervals old, because a follower hears of other groups only indirectly.
pub const GROUP_DOWN_AFTER_MS: u64 = 4 * GOSSIP_INTERVAL_MS;

/// The maximum number of forwarding RPCs that one node has in flight to one group. Below the limit, a command is sent
/// without waiting for other connections' commands. At the limit, further commands are batched into larger RPCs.
pub const FORWARD_RPCS_IN_FLIGHT_MAX: usize = 8;

/// The bytes of replies to one forwarding RPC beyond which a core defers its further reads. The sender sizes its RPCs
/// to match.
pub const FORWARD_REPLY_BYTES_SOFT: usize = if cfg!(feature = "sim") {
    64
} else {
    1024 * 1024
};

/// A response with this many bytes of replies to reads restarts the timeouts of the commands behind it.
pub const FORWARD_LARGE_REPLY_BYTES: usize = 256 * 1024;

/// The bytes of forwarded, unanswered commands above which a client connection is paused until replies arrive. The
/// bound is per connection, so a group that is down holds up only the connections that use it.
pub const FORWARD_BYTES_PER_CLIENT_MAX: usize = 1024 * 1024;

/// The first and the longest pause before a group without a known leader is tried again. A new group elects a leader
/// within a few fsyncs.
pub const FORWARD_BACKOFF_MS_MIN: u64 = 2;
pub const FORWARD_BACKOFF_MS_MAX: u64 = 50;

/// The base timeout of a forwarding RPC. It is long enough that the receiving group's own request timeout expires
/// first. It starts again whenever that group is known to be working.
pub const FORWARD_TIMEOUT_MS: u64 = 30_000;
/// The assumed throughput of forwarding: an RPC's timeout is extended by 1 ms for every this many bytes.
pub const FORWARD_BYTES_PER_MS: u64 = 10_000;

/// Below cluster version 3: how long a node still waits for the response to a request that it sent to a leader, once
/// that leader has been deposed. A leader that transfers its leadership responds within this time.
pub const DEPOSED_LEADER_TIMEOUT_MS: u64 = 1000;

/// How long a command that changes the *shared catalog* (the settings, ACL users, functions and loaded scripts, which
/// are equal in all groups) waits for the other groups to apply the change. A slower group catches up later.
pub const SHARED_CATALOG_WAIT_MS: u64 = 2000;

/// The largest change of the shared catalog that shares a connection with forwarded commands: half a second at 1 Mbit/s.
pub const SMALL_CATALOG_DIFFERENCE_BYTES_MAX: usize = 64 * 1024;

/// The maximum number of keys in one step of an incremental scan over the whole keyspace: about a millisecond of work.
pub const KEYSPACE_WALK_STEP_KEYS_MAX: u64 = 2000;

/// The fewest keys that each shard visits for one `SCAN`, unless `COUNT` is lower. The scan advances only as far as its
/// slowest shard, which with fewer keys and many shards would be almost nowhere.
pub const SCAN_SHARD_KEYS_MIN: usize = 4;

/// A scan looks at the clock after matching this many bytes of keys: some milliseconds with the costliest pattern.
pub const SCAN_CHECK_BYTES: usize = 32 * 1024;

/// How long the source of an event stream holds a poll while it has no events. The empty response is its heartbeat.
pub const EVENT_POLL_MS: u64 = 250;

/// A listener turns to the group's leader once its source has been silent or stale for this long. That is longer than
/// an election, because a new stream disconnects the subscribers of notifications.
pub const EVENT_SOURCE_TIMEOUT_MS: u64 = 2000;

const _: () = assert!(2 * EVENT_POLL_MS < super::TRACKING_LEADERLESS_FLUSH_MS);

/// How long an event stream outlasts its listener's last client, and its source's last poll.
pub const EVENT_STREAM_IDLE_MS: u64 = 10_000;

/// How long a node's first `SUBSCRIBE` or `CLIENT TRACKING` waits for the streams of all groups.
pub const EVENT_STREAM_START_MS: u64 = 1000;

/// How often a remote wait checks for what no event reports: the end of an outage or of `CLIENT PAUSE`, and stream
/// entries that have become idle.
pub const REMOTE_WAIT_RETRY_MS: u64 = 100;

/// How long a blocking command over several slots waits for a silent group, before it takes its other keys out of order.
pub const REMOTE_WAIT_ORDER_MS: u64 = 1000;

/// How long a request for an unknown script waits for a silent group that may have it, or that is to cache it.
pub const SCRIPT_LOOKUP_MS: u64 = 1000;

/// A blocking command over several slots becomes one command for each key, each with a copy of the options. These bound
/// the keys, and the sum of those copies.
pub const REMOTE_WAIT_KEYS_MAX: usize = 10_000;
pub const REMOTE_WAIT_OPTION_BYTES_MAX: usize = 16 * 1024 * 1024;

/// How long `INFO` with several sections waits for the key counts of all groups. Clients send it to connect, and
/// operators to diagnose an outage, so it must not wait for a quorum.
pub const INFO_KEY_COUNTS_TIMEOUT_MS: u64 = 250;

/// A group that stores keys of other groups is counted in slices of up to 8,000 keys per shard. `INFO` with several
/// sections pays for at most 2 to the power of this many, because monitoring sends it to every node.
pub const INFO_KEY_COUNTS_PREFIX_BITS_MAX: u8 = 3;

/// After a split, each group deletes the keys of the slots that it does not own, in steps. One step visits this many
/// keys. That takes about 50 us, during which requests wait.
pub const SLOT_CLEANUP_STEP_KEYS: usize = 256;

/// The estimated time to visit one key while deleting the keys of unowned slots.
pub const SLOT_CLEANUP_KEY_NS: u64 = 200;

/// Deleting the keys of unowned slots may use a shard's time divided by this. The fraction is small because all members
/// delete them at the same time, and may share CPUs.
pub const SLOT_CLEANUP_TIME_DIVISOR: u32 = 16;

/// The longest that a shard deletes the keys of unowned slots without a pause, when it has fallen behind the rate that
/// [`SLOT_CLEANUP_TIME_DIVISOR`] allows.
pub const SLOT_CLEANUP_BURST_US_MAX: u64 = 500;

/// How often a leader checks whether the members of its group have finished deleting the keys of unowned slots.
pub const SLOT_CLEANUP_POLL_MS: u64 = 10;

/// How long `RAFT SPLIT` waits for one of its preconditions to hold, and for the new group's first leader.
pub const SPLIT_WAIT_MS: u64 = 5000;

/// How long the old group's leader waits for the new group's first commit before it aborts the split. The slots being
/// moved are unavailable meanwhile. The timeout is long enough for a restart of the new nodes and an election.
pub const SPLIT_ABORT_TIMEOUT_MS: u64 = 10_000;

/// How long a node listens before it bootstraps a cluster, in case an existing cluster claims its address for a group
/// that is down. A claim takes up to one timer tick of its sender plus the longest reconnect backoff to arrive.
pub const CLAIM_LISTEN_MS: u64 = 500;

/// How long a claim prevents the node from bootstrapping.
pub const CLAIM_VALID_MS: u64 = 3000;

/// For how long after startup a claim shuts down a node that has already bootstrapped a cluster. Later claims are
/// ignored, so that leftover nodes of an old cluster cannot take down a new cluster that reuses its addresses.
pub const RECENT_BOOTSTRAP_MS: u64 = 30_000;

/// A group's *epoch* is a number that increases with each attempted split and each forced recovery. A forced recovery
/// raises it to a multiple of this, so that it exceeds the epoch of any split that is missing from the recovered log.
pub const RECOVERY_EPOCH_STEP: u32 = 100;

/// A forced recovery also adds a node-specific offset to the epoch. There are this many possible offsets for the
/// group's former members, and as many again for other nodes.
pub const RECOVERY_EPOCH_OFFSET_COUNT: u32 = 32;
const _: () = assert!(2 * RECOVERY_EPOCH_OFFSET_COUNT < RECOVERY_EPOCH_STEP);

/// How long `--cluster-recover` at least listens for messages from groups that it does not know of.
pub const RECOVERY_GROUP_DISCOVERY_MS_MIN: u64 = GOSSIP_INTERVAL_MS + CLAIM_LISTEN_MS;
/// How long `--cluster-recover` keeps trying to reach the known groups that have not responded.
pub const RECOVERY_GROUP_DISCOVERY_MS_MAX: u64 = GROUP_DOWN_AFTER_MS + GOSSIP_INTERVAL_MS;

/// How long `RAFT SPLIT` requires `FORCE` after a client used a command that is incompatible with partitioning, such as
/// one with keys in several slots.
pub const SPLIT_INCOMPATIBLE_COMMAND_WINDOW_MS: u64 = 10 * 60 * 1000;

/// The maximum number of command names that `INFO` shows for each kind of incompatibility with partitioning.
pub const SPLIT_INCOMPATIBLE_COMMAND_NAMES_MAX: usize = 16;

/// The percentage of `maxmemory` in use at which the server log recommends a split. The advice comes early because the
/// new nodes must hold all the data before the split.
pub const SPLIT_ADVICE_MEMORY_PERCENT: u64 = 70;

/// While a group has keys to drop, its memory may grow by this share of `maxmemory`, or by this many bytes if that is
/// more. That covers the writes until the drop begins, and the list of dropped keys for the next checkpoint.
pub const KEY_DROP_MARGIN_DIVISOR: u64 = 32;
pub const KEY_DROP_MARGIN_BYTES_MIN: u64 = 4 * 1024 * 1024;

/// What the buffers may take beyond `maxmemory` while a leader sends keys to a learner or another group, before any key is
/// evicted for them. A small limit allows only this share of itself.
pub const TRANSFER_MARGIN_BYTES_MAX: u64 = 32 * 1024 * 1024;
pub const TRANSFER_MARGIN_DIVISOR: u64 = 4;

/// How long that margin outlasts the transfer, whose buffers are not freed at once.
pub const TRANSFER_MARGIN_MS: u64 = 3000;

/// A move must leave this share of its target's `maxmemory` free, for the pieces in the log and the growth of tables.
pub const MOVE_HEADROOM_DIVISOR: u64 = 16;

/// The default of `slot-move-pause-max`. With the commits around it, it stays below the default `no-quorum-timeout`.
pub const MOVE_PAUSE_MS_DEFAULT: u64 = 1000;

/// One step of a slot move's export visits this many keys on each shard, or serializes this many bytes: about half a
/// millisecond of work. The simulator has few keys, so its steps are small.
pub const MOVE_STEP_KEYS: usize = if cfg!(feature = "sim") { 4 } else { 512 };
pub const MOVE_STEP_BYTES: usize = 256 * 1024;

/// A move tracks and sends the changes of a large string in units of this size.
pub const MOVE_STRING_UNIT_BYTES: usize = if cfg!(feature = "sim") { 4 } else { 1024 };

/// A source with one voter divides each step of its scan into this many. It answers a read faster than a whole step
/// takes, and a step costs it no round trip to a quorum.
pub const MOVE_SHORT_STEPS: usize = 4;

/// The most pieces of a move that the target has not acknowledged.
pub const MOVE_PIECES_IN_FLIGHT_MAX: usize = 8;

/// A move keeps fewer pieces in flight once they queue for as long as its fastest piece took, within these bounds. The
/// target's own writes wait that long too. The upper bound is more than the jitter of a distant commit.
pub const MOVE_QUEUEING_MS_MIN: u64 = 2;
pub const MOVE_QUEUEING_MS_MAX: u64 = 50;

/// While a move scans the keyspace, keys that have changed since they were sent wait until their names take this much
/// memory, so that a hot key is not sent at every step.
pub const MOVE_CHANGED_BYTES_SOFT: u64 = 4 * 1024 * 1024;

/// The limit on those names in one database of one shard, reached if the target is down. The copy then starts over.
pub const MOVE_CHANGED_BYTES_MAX: usize = 16 * 1024 * 1024;

/// A move pauses its slots once sending the changed keys takes no longer than this, or stops getting faster.
pub const MOVE_CATCH_UP_MS_TARGET: u64 = 10;

/// A move is aborted after this many passes over the changed keys that have not led to a handover.
pub const MOVE_CATCH_UP_PASSES_MAX: usize = 30;

/// A move is aborted when its copy has been started this often.
pub const MOVE_ATTEMPTS_MAX: u32 = 10;

/// The base timeout of one RPC of a move.
pub const MOVE_CALL_TIMEOUT_MS: u64 = 2000;

/// The longest that `RAFT MOVE` and `RAFT RETIRE` wait for one group, which may have to weigh all its keys.
pub const MOVE_COMMAND_TIMEOUT_MS: u64 = 600_000;

/// How many ended moves a group remembers.
pub const MOVE_HISTORY_MAX: usize = 8;

/// The most ranges that a move may leave a group with. Backup folders are named after them, within 255 bytes.
pub const GROUP_RANGES_MAX: usize = 20;

/// How long a group waits for the coordinator of a transaction that has locked some of its slots, before it asks for the
/// decision. With an election before it, it stays below the default `no-quorum-timeout`.
pub const LOCK_TIMEOUT_MS: u64 = 1000;

/// After how long a waiting command makes its node ask whether the group is working, and how often it asks again. Several
/// questions fit into the shortest timeout that the answer restarts.
pub const LIVENESS_POLL_MS: u64 = 200;

const _: () = assert!(4 * LIVENESS_POLL_MS <= super::NO_QUORUM_TIMEOUT_MS_MIN as u64);
const _: () = assert!(4 * LIVENESS_POLL_MS <= REMOTE_WAIT_ORDER_MS);
const _: () = assert!(4 * LIVENESS_POLL_MS <= SCRIPT_LOOKUP_MS);

/// How long a node prepares participants one at a time, after it has prepared them at once and met a lock.
pub const CONTENTION_MS: u64 = 200;

/// How long after [`LOCK_TIMEOUT_MS`] a leader logs that the deciding group is silent.
pub const LOCK_WARNING_MS: u64 = 3000;

/// How long a split or a move waits for the locks on its slots. New transactions on them wait meanwhile.
pub const LOCK_DRAIN_MS: u64 = 2 * LOCK_TIMEOUT_MS;

/// The longest that a leader pauses writes for the cut of a backup, unless [`CUT_PAUSE_ROUND_TRIPS`] take longer. After
/// [`CUT_SHORT_ATTEMPTS`], each further attempt doubles that, up to [`CUT_PAUSE_MS_MAX`].
pub const CUT_PAUSE_MS: u64 = 40;

/// Three quarters of a pause must hold two calls of the coordinator, their two reads, and the commits of the
/// transactions in flight.
pub const CUT_PAUSE_ROUND_TRIPS: u64 = 12;

/// Enough for round trips of 150 ms. With the commit after it, a write stays below the default `no-quorum-timeout`.
pub const CUT_PAUSE_MS_MAX: u64 = 2400;

/// These outlast the locks of a coordinator that has died.
pub const CUT_SHORT_ATTEMPTS: u32 = 8;
pub const CUT_ATTEMPTS_MAX: u32 = 16;

/// The least time between two attempts at a cut.
pub const CUT_RETRY_MS: u64 = 150;

/// The timeout of a call that does not wait for a pause.
pub const CUT_CALL_TIMEOUT_MS: u64 = 1500;

/// How long a node keeps other checkpoints from starting for a cut whose coordinator is silent.
pub const CUT_RESERVATION_MS: u64 = 5000;

/// How long a cut waits for the running checkpoints to end.
pub const CUT_RESERVE_WAIT_MS: u64 = 30 * 60 * 1000;

/// How long a scheduled backup waits for a group's leader before it leaves that group out.
pub const CUT_LEADER_WAIT_MS: u64 = 5000;

/// How long a tool's connection waits for a cut whose coordinator is silent.
pub const CUT_TOOL_IDLE_MS: u64 = 30_000;

/// A command that found a slot locked is sent again after the time that it has waited, divided by this.
pub const LOCK_BACKOFF_DIVISOR: u64 = 16;

/// A request loses its place in a leader's queue for locks unless it is sent again within this time.
pub const LOCK_WAITER_IDLE_MS: u64 = 4 * FORWARD_BACKOFF_MS_MAX;

/// The length of that queue. Further requests compete without a place in it.
pub const LOCK_WAITERS_MAX: usize = 1024;

/// How often a read over several groups is tried without locks, while its keys keep changing.
pub const OPTIMISTIC_READS_MAX: usize = 2;

/// A leader drops the decisions that nobody needs at this interval, or at each tick while it has this many.
pub const DECISION_CLEANUP_MS: u64 = 1000;
pub const DECISION_CLEANUP_COUNT: usize = 128;

/// How long a group keeps the record of an abort. Only the cost of dropping it depends on that.
pub const ABORT_RETENTION_MS: u64 = if cfg!(feature = "sim") { 2000 } else { 60_000 };

/// How long a leader keeps the reply to a part that it has run in place of a slow coordinator.
pub const RESOLVED_REPLY_RETENTION_MS: u64 = 10_000;

/// The maximum size of a request that locks slots in several groups. A group also takes no further lock while its
/// stored parts exceed this, since checkpoints and digests copy them. Logged commands depend on the value.
pub const LOCKED_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Bounds on the pipelined commands that run as one transaction. At these, its commits cost less than its commands, and
/// more keys would lock too many slots at once.
pub const MERGED_ARGUMENTS_MAX: usize = 4096;
pub const MERGED_BYTES_MAX: usize = 1024 * 1024;

/// The bound on pipelined reads that run as one. A change of any of their keys repeats them all.
pub const MERGED_READ_ARGUMENTS_MAX: usize = 512;

/// A larger command does not share a transaction with other connections, so that the command logs can name its client.
pub const SHARED_COMMAND_BYTES_MAX: usize = 64 * 1024;

/// How long pipelines wait for the previous shared transaction. After that, each takes a transaction of its own.
pub const SHARED_TRANSACTION_WAIT_MS: u64 = 250;
