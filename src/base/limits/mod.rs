//! All fixed limits and timeouts, each with its reason.
//!
//! A limit that users may want to change is a setting instead (`base/config`). This file has the general limits, and
//! the others are grouped by topic:
//! - `peers.rs`: traffic between nodes
//! - `scripts.rs`: scripts and functions
//! - `eviction.rs`: eviction
//! - `eventual.rs`: eventually consistent databases
//! - `apply.rs`: the backlog between the log and the shards
//! - `disk.rs`: full and stalled disks
//! - `pubsub.rs`: pub/sub
//! - `replicaof.rs`: replication from another server (`REPLICAOF`)
//! - `groups.rs`: partitioning
//! - `descriptors.rs`: open files
//! - `restart.rs`: crashes and clocks
//!
//! Names end in their unit, followed by `MAX` or `MIN` for a bound.

mod apply;
mod descriptors;
mod disk;
mod eventual;
mod eviction;
mod groups;
mod peers;
mod pubsub;
mod replicaof;
mod restart;
mod scripts;

pub use apply::*;
pub use descriptors::*;
pub use disk::*;
pub use eventual::*;
pub use eviction::*;
pub use groups::*;
pub use peers::*;
pub use pubsub::*;
pub use replicaof::*;
pub use restart::*;
pub use scripts::*;

/// Number of databases (Redis' default).
pub const DATABASES: usize = 16;

/// Largest bulk string in bytes, as Redis' `proto-max-bulk-len`.
pub const BULK_BYTES_MAX: usize = 512 * 1024 * 1024;

/// The size at which a large collection or a batch of keys from an RDB file is split into parts: small enough for one
/// log entry, and large enough to amortize the commit latency.
pub const RDB_PART_BYTES: usize = 1024 * 1024;

/// How far ahead of this machine's clock a backup may be dated, in seconds. The clocks of nodes that share a backup
/// location differ by far less; a later date comes from a wrong clock, and says nothing about the backup's age.
pub const BACKUP_CLOCK_SKEW_S_MAX: u64 = 300;

/// The maximum number of arguments in a request, as in Redis 7. The query buffer limit is reached long before.
pub const ARGS_MAX: usize = i32::MAX as usize;

/// The argument limit at cluster version 1, whose nodes cannot decode more. Also the largest capacity that a reused
/// argument list retains.
pub const ARGS_MAX_VERSION_1: usize = 1024 * 1024;

/// The maximum total size of a request's arguments. Offsets and lengths are 32 bits wide, and must leave room for the
/// per-argument overhead of the log's encoding.
pub const REQUEST_BYTES_MAX: usize = 2 * 1024 * 1024 * 1024;

/// Maximum number of ACL users, because each change scans them all on every shard. [`USER_BYTES_MAX`] limits one user's
/// rules to about a thousand key patterns.
pub const USERS_MAX: usize = 10_000;
pub const USER_BYTES_MAX: usize = 64 * 1024;

/// Delay of the reply to a failed `AUTH`: tolerable for a person, but limits a connection to two guesses a second. It
/// is multiplied by the number of replies that are being delayed for the same host, up to a maximum that is shorter
/// than client timeouts.
pub const AUTH_FAILURE_DELAY_MS: u64 = 500;
pub const AUTH_FAILURE_DELAY_MS_MAX: u64 = 4000;

/// Maximum argument size and count for an unauthenticated client, as in Redis.
pub const UNAUTHENTICATED_BULK_BYTES_MAX: usize = 16 * 1024;
pub const UNAUTHENTICATED_ARGS_MAX: usize = 10;

/// Limits of client TLS handshakes:
/// - concurrent handshakes; at the limit, a new one aborts the oldest
/// - the timeout: a few intercontinental round trips
/// - buffered bytes per handshake: enough for a full certificate chain
pub const TLS_HANDSHAKES_MAX: usize = 1000;
pub const TLS_HANDSHAKE_TIMEOUT_MS: u64 = 10_000;
pub const TLS_HANDSHAKE_BYTES_MAX: usize = 128 * 1024;

/// Size of the TLS 1.2 session cache, as in Redis. TLS 1.3 uses tickets, which the clients store.
pub const TLS_SESSIONS_MAX: usize = 20_480;

/// Reply bytes that are encrypted in one step: about 0.2 ms.
pub const TLS_ENCRYPT_BYTES_MAX: usize = 512 * 1024;

/// Longest inline command or protocol line in bytes, as Redis' `PROTO_INLINE_MAX_SIZE`.
pub const INLINE_BYTES_MAX: usize = 64 * 1024;

/// Maximum number of members that one command samples with repetition (`SRANDMEMBER key -n`). Redis has no such limit,
/// and can run out of memory.
pub const RANDOM_MEMBERS_MAX: u64 = 4 * 1024 * 1024;

/// The latest expiry, in Unix ms: replies and RDB files store it as a signed 64-bit integer.
pub const EXPIRY_MS_MAX: u64 = i64::MAX as u64;

/// Maximum number of cores, and so of shards, in one node. A shard id must fit in a byte, with values to spare for
/// markers.
pub const CORES_MAX: usize = 128;

/// Entries that the Raft core keeps in flight. One more is allowed once the last local write has finished and its
/// commit is not imminent (`node/order/group_commit.rs`). Commands that arrive during an fsync form the next entry, and
/// a second concurrent write would only split that batch (with 50 unpipelined clients: 16 commands per entry instead of
/// 25).
pub const ENTRIES_IN_FLIGHT: usize = 1;

/// If an entry commits more than this long after its local write, the quorum counts as distant, and up to
/// `ENTRIES_PIPELINED_MAX` entries are pipelined. A command then waits 1/32 of a round trip on average before it is
/// proposed. In the simulator the threshold is near the link latency, so that both modes occur.
pub const DISTANT_QUORUM_US_MIN: u64 = if cfg!(feature = "sim") { 250 } else { 600 };
pub const ENTRIES_PIPELINED_MAX: usize = 16;

/// The entry size at which the Raft core starts a new entry, so that replication and apply work in small steps. A
/// single larger command gets an entry to itself.
pub const ENTRY_BYTES_SOFT: usize = 1024 * 1024;

/// The size above which a proposal is split into several entries, because one huge RPC would delay all others,
/// including heartbeats. It exceeds any batch of small commands. The simulator uses a low value, so that some of its
/// small proposals are split too.
pub const PROPOSAL_PART_BYTES: usize = match cfg!(feature = "sim") {
    true => 160,
    false => ENTRY_BYTES_SOFT + ENTRY_BYTES_SOFT / 4,
};

/// The lowest assumed throughput for logging and replicating a large value. Timeouts are extended accordingly.
pub const LARGE_VALUE_BYTES_PER_MS: u64 = 4096;

/// Maximum number of batches in one entry. The log stores the count in 16 bits, and far more can accumulate while a
/// disk stalls for seconds.
pub const ENTRY_BATCHES_MAX: usize = 4096;

/// How long a batch or read waits for a leader, a quorum or its outcome before its clients get an error: several
/// elections.
pub const BATCH_TIMEOUT_MS: u64 = 5000;

/// The shorter timeout on a degraded node, which is out of space or lags far behind. Long enough for a slightly lagging
/// follower to still reply.
pub const DEGRADED_TIMEOUT_MS: u64 = 1000;

/// How long a write at `all` waits for the remaining voters before its outcome is reported as uncertain: longer than an
/// election, shorter than client timeouts.
pub const ALL_VOTERS_TIMEOUT_MS: u64 = 3000;

/// How long the Raft core holds a `WAIT` request before the client's core must renew it. This bounds the time spent
/// waiting on behalf of a connection that has closed.
pub const WAIT_ROUND_MS: u64 = 1000;

/// The pause before peers are asked again to fsync their logs, after too few of them did.
pub const SYNC_RETRY_MS: u64 = 100;

/// Recent batches per core whose log index is retained for `WAIT`. An older batch is assigned a later index, so `WAIT`
/// waits for more than necessary.
pub const BATCH_INDEXES_MAX: usize = 1024;

/// The maximum number of log indexes in one RPC that asks the leader which members have acknowledged them. The rest go
/// into the next RPC.
pub const ACK_REQUEST_ENTRIES_MAX: usize = 64;

/// How long the leader delays its response to an RPC for acknowledgements while some are still missing. Log indexes
/// that the follower wants to ask about meanwhile go into its next RPC.
pub const ACK_LONG_POLL_MS: u64 = 50;

/// The retry delay after a rejected RPC to the leader, or a failed read index round.
pub const FORWARD_RETRY_MS: u64 = 20;

/// How far the node's freshness timestamp (the time as of which its data is known to be current) must advance before it
/// is broadcast to the other cores. Otherwise every read index round would wake them, although only reads with bounded
/// staleness need it.
pub const FRESHNESS_BROADCAST_MS: u64 = 10;

/// Bytes of one log segment file.
pub const SEGMENT_BYTES: u64 = 64 * 1024 * 1024;

/// The average size of a durable write above which new log segments are not zero-filled in advance. Writing the zeros
/// would cost more than the file system journal commits that they avoid.
pub const LOG_ZERO_FILL_BYTES_PER_SYNC_MAX: u64 = 256 * 1024;

/// Size of the in-memory cache of recent log payloads, for replication and apply: enough to serve a follower that lags
/// by a second without reading the disk.
pub const LOG_RECENT_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The cache size of a standalone node, which needs only the entries about to be applied. Also the lower bound when the
/// cache is reduced to a sixteenth of `maxmemory`.
pub const LOG_RECENT_BYTES_MIN: usize = 2 * 1024 * 1024;

const _: () = assert!(LOG_RECENT_BYTES_MIN >= 2 * ENTRY_BYTES_SOFT);

/// The size above which queued records are split over several log writes: large enough for the disk's full throughput,
/// small enough not to delay the first record.
pub const LOG_FRAME_BYTES_SOFT: usize = 4 * 1024 * 1024;

/// A log frame (one write) up to this size suggests one or two clients on an idle machine; frames are larger under
/// load. Such a frame is written and synced in one operation, which is faster on an idle CPU: see
/// `rt::file::write_direct`.
pub const LOG_FRAME_BYTES_SMALL: usize = 512;

/// The largest frame that a core may write and sync inline (see `rt::blocking`): a fraction of a millisecond on a fast
/// disk.
pub const INLINE_SYNC_BYTES_MAX: usize = 256 * 1024;

/// The highest typical latency of durable writes at which a core syncs inline. A request that arrives meanwhile waits
/// no longer than it would for a busy client.
pub const INLINE_SYNC_US_MAX: u64 = 500;

/// How long a core avoids inline syncs after serving a request that did not depend on the log.
pub const INLINE_SYNC_COOLDOWN_MS: u64 = 100;

/// The frame size above which a log write moves to the helper thread, and its buffer is freed afterwards. Only single
/// huge commands reach it.
pub const LOG_FRAME_BYTES_LARGE: usize = 16 * 1024 * 1024;

/// Disk space that the log leaves free for the vote and other small, essential writes.
pub const LOG_RESERVE_BYTES: u64 = 1024 * 1024;

/// How often the log polls for free space while the disk is full.
pub const LOG_FREE_SPACE_POLL_MS: u64 = 250;

/// Purged segment files kept for reuse; further ones are deleted.
pub const LOG_SPARE_SEGMENTS_MAX: usize = 4;

/// Bytes read from a segment at once for records that are no longer in memory.
pub const LOG_READ_BYTES: usize = 256 * 1024;

/// Queue length of the meta store's thread. Callers await each request, so there are only a few per task.
pub const META_REQUESTS_MAX: usize = 256;

const _: () = assert!(ENTRY_BYTES_SOFT as u64 * 4 <= SEGMENT_BYTES);
const _: () = assert!(ENTRY_BATCHES_MAX <= u16::MAX as usize);

/// Outstanding replies at which a connection's input is paused: enough for any pipeline to fill a batch, and few enough
/// to keep its bookkeeping under 2 MiB. `WATCH` counts once per key.
pub const REPLIES_OUTSTANDING_MAX: usize = 64 * 1024;

/// Bytes of a core's commands in flight to the log at which its connections are paused. A single larger command is
/// still accepted.
pub const SUBMITTED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Unsent reply bytes at which a connection's requests are paused, which bounds a client that never reads. The limit
/// also applies to replies that are queued after an unfinished one.
pub const OUTPUT_BYTES_PAUSE: usize = 4 * 1024 * 1024;

/// The initial window of a connection's reads in flight to other cores or the log, while its reply sizes are unknown.
/// Each small reply doubles the window.
pub const READ_WINDOW_INITIAL: usize = 4;

/// The estimated rate at which large replies are written.
pub const REPLY_BYTES_PER_US: u64 = 4096;

/// Buffered request bytes at which the node stops reading from a connection, as back-pressure. A connection that is
/// paused on unread replies is still read, because its client may write everything before it reads.
pub const INPUT_BYTES_PAUSE: usize = 1024 * 1024;

/// The time budget for commands in one event-loop iteration. The rest is deferred, so that heartbeats, other
/// connections and the log get to run. It exceeds what 50 clients with pipelines of 64 need.
pub const ITERATION_BUDGET_NS: u64 = 2_000_000;

/// Writes that a core accepts per iteration. They execute later, so the time budget does not cover them.
pub const ITERATION_WRITES_MAX: usize = 16 * 1024;

/// How long the node drains the input of a connection that it closes. Unread input would make the kernel reset the
/// connection and discard the last reply.
pub const LINGER_MS: u64 = 30_000;

/// Draining ends early after this long without input.
pub const LINGER_IDLE_MS: u64 = 2000;

/// Rejected connections per core that may linger, so that their clients can read the error. Further ones are closed at
/// once.
pub const REJECTED_LINGERING_MAX: usize = 128;

/// The smallest string that `GET` sends zero-copy from the keyspace. For a smaller string, a copy costs less than the
/// reference and the vectored send.
pub const ZERO_COPY_BYTES_MIN: usize = 8 * 1024;

/// The idle time after which a connection's buffers are freed.
pub const BUFFER_IDLE_MS: u64 = 2000;

/// How far a core's client memory may change before it updates the shared total. This saves an atomic operation per
/// iteration.
pub const CLIENT_MEMORY_SLACK_BYTES: usize = 1024 * 1024;

/// The maximum number of in-process calls without a session that are in flight per core; the rest stay queued. It
/// equals one connection's pipeline depth, which fills any batch.
pub const CALLS_IN_FLIGHT_MAX: usize = REPLIES_OUTSTANDING_MAX;

/// In-process calls that a core dequeues per iteration, which keeps an iteration at 1 to 2 ms.
pub const CALLS_PER_ITERATION_MAX: usize = 1024;

/// In-process sessions per core. The application holds a handle for each, so a higher number indicates a leak.
pub const SESSIONS_MAX: usize = 1 << 20;

const _: () = assert!(CALLS_IN_FLIGHT_MAX + SESSIONS_MAX < 1 << 24);

/// Calls of one session that may be dequeued but not yet dispatched: enough for an iteration, and few enough that
/// dropping a future usually still cancels its call.
pub const SESSION_CALLS_DEQUEUED_MAX: usize = 1024;

/// Keys that a shard checks for expiry per iteration, and so the most that it proposes to remove. Checking and removing
/// each take well under a millisecond.
pub const EXPIRE_SCAN_KEYS: usize = 512;

/// The maximum number of keys in one expiry scan during an expiry backlog. The scan then grows beyond
/// [`EXPIRE_SCAN_KEYS`] with the number of commands since the previous scan.
pub const EXPIRE_SCAN_KEYS_MAX: usize = 8192;

/// The delay before the removal of an expired key is proposed again. The first proposal may have been rejected, for
/// example without a leader.
pub const EXPIRE_RETRY_MS: u64 = 1000;

/// A table or collection with up to this many elements is freed inline, in about 0.1 ms. A larger one goes to a
/// background thread ([`crate::rt::discard`]).
pub const INLINE_FREE_ELEMENTS_MAX: usize = 1024;

/// Hard limits of a stream block, regardless of `stream-node-max-bytes` and `-entries`, because finding an id scans its
/// block. A larger entry gets a block to itself.
pub const STREAM_BLOCK_BYTES_MAX: usize = 64 * 1024;
pub const STREAM_BLOCK_ENTRIES_MAX: usize = 1024;

/// The maximum duration and message count of a stream's idempotency window for each producer, as in Redis.
pub const STREAM_IDMP_DURATION_S_MAX: u32 = 86_400;
pub const STREAM_IDMP_MESSAGES_MAX: u32 = 10_000;

/// Largest entry of a stream in bytes, all fields and values together, as Redis.
pub const STREAM_ENTRY_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// The default `LIMIT` of an approximate trim, as in Redis: this many blocks, but at most this many entries.
pub const STREAM_TRIM_BLOCKS_MAX: usize = 100;
pub const STREAM_TRIM_ENTRIES_MAX: usize = 1_000_000;

/// The number of deliveries (batches of committed writes and ordered reads) queued for the shards at which the Raft
/// core stops proposing and applying.
pub const DELIVERIES_WAITING_MAX: usize = 64;

/// One-second samples that the latency monitor keeps per event, as in Redis.
pub const LATENCY_SAMPLES_MAX: usize = 160;

/// The maximum size of a transaction's commands, and separately of its watched keys. One log entry must hold both.
pub const TRANSACTION_BYTES_MAX: usize = BULK_BYTES_MAX;

const _: () = assert!(2 * TRANSACTION_BYTES_MAX <= REQUEST_BYTES_MAX);

/// The maximum clock drift that `read-lease` tolerates, in thousandths: many times that of a quartz oscillator or of
/// NTP slewing.
pub const CLOCK_DRIFT_PERMILLE: u32 = 10;

/// How late a timer may fire before the core counts as stalled: longer than a busy iteration, shorter than a heartbeat
/// interval.
pub const CORE_STALL_MS: u64 = 20;

/// How long one operation may block a leader before its followers consider it failed: longer than commands over a large
/// keyspace, shorter than the request timeout.
pub const LEADER_BUSY_MS_MAX: u64 = 4000;

const _: () = assert!(LEADER_BUSY_MS_MAX < BATCH_TIMEOUT_MS);

/// How long a stopping leader waits for its successor. A node that has just started needs an election timeout and then
/// an election.
pub const SHUTDOWN_TRANSFER_TIMEOUT_MS: u64 = 1500;

/// Payload bytes of one AppendEntries request: a few entries at their soft limit, and small enough not to delay the
/// next heartbeat for long.
pub const REPLICATE_BYTES_MAX: usize = 4 * ENTRY_BYTES_SOFT;

/// Payload bytes per log read during apply. This bounds recovery's extra memory, and how long it runs without yielding.
pub const APPLY_READ_BYTES: usize = 4 * ENTRY_BYTES_SOFT;

/// Entries of one AppendEntries request. An entry is a batch of commands, so bytes bound it first.
pub const REPLICATE_ENTRIES_MAX: u64 = 128;

/// Length of the Raft core's request queue. The node has [`ENTRIES_IN_FLIGHT`] proposals in flight; the rest are peer
/// requests, reads and administration.
pub const PROPOSALS_QUEUED_MAX: u64 = 4096;

/// The capacity of the Raft core's queue of ticks and completions (of disk writes, peer RPCs and applies). It is
/// effectively unbounded, because the core also sends to this queue and would deadlock on a full one. Ticks stop while
/// the core is stuck on its disk (`raft/group/watch.rs`).
pub const RAFT_NOTIFICATIONS_QUEUED_MAX: u64 = u64::MAX;

/// Committed batches that wait to be applied, as index ranges without payloads. A full queue stops heartbeats and
/// votes, so it must be long enough to absorb back-pressure from the shards.
pub const STATE_MACHINE_QUEUED_MAX: u64 = 64 * 1024;

const _: () = assert!(ENTRIES_PIPELINED_MAX as u64 * 16 <= PROPOSALS_QUEUED_MAX);
const _: () = assert!((REQUEST_BYTES_MAX / ENTRY_BYTES_SOFT) as u64 * 2 <= PROPOSALS_QUEUED_MAX);

/// The segment size of a witness (a voter without data), and the log size at which it takes an empty checkpoint and
/// purges its log: about 100,000 entries, of which it stores only the log ids.
pub const WITNESS_SEGMENT_BYTES: u64 = 4 * 1024 * 1024;
pub const WITNESS_LOG_BYTES: u64 = 2 * WITNESS_SEGMENT_BYTES;

/// Entries by which a learner may lag when it is promoted: the usual number in flight under load. With a larger lag,
/// the first commit that needs the new voter would stall.
pub const CAUGHT_UP_ENTRIES_MAX: u64 = 32;

/// How many checkpoints a reachable follower may lag before the log that it needs is purged. This lets a follower with
/// a slow disk or link install one checkpoint while the next is written. Each checkpoint of lag costs the leader the
/// disk space of the log between two checkpoints: `checkpoint-log-size`, or the last checkpoint's size if that is
/// larger. For a large dataset, the total is several times its size.
pub const LAGGING_CHECKPOINTS_MAX: usize = 4;

/// How long to wait for openraft to register a finished checkpoint, before purging the log is left to the next
/// checkpoint.
pub const CHECKPOINT_REGISTER_TIMEOUT_MS: u64 = 5000;

/// For how many lease periods an unresponsive follower still counts as reachable. It may be busy installing a
/// checkpoint.
pub const FOLLOWER_REACHABLE_LEASES: u32 = 4;

/// How long a promotion waits for the learner to catch up: enough for a new learner with a moderate dataset. A learner
/// that installs a large checkpoint is promoted later.
pub const CATCH_UP_MS_MAX: u64 = 60_000;

/// How long a membership change may take to commit before its outcome is reported as uncertain: many round trips, and
/// about as long as its client waits.
pub const MEMBERSHIP_CHANGE_MS_MAX: u64 = 10_000;

/// Maximum nesting of `include`, which also stops cycles.
pub const INCLUDE_DEPTH_MAX: usize = 16;

/// The maximum number of invalid configuration lines that one error message lists. If the path names an unrelated file,
/// every line is invalid.
pub const CONFIG_ERRORS_MAX: usize = 100;

/// Distinct error codes that are counted, as in Redis. The server has few, but a script can invent any.
pub const ERROR_CODES_MAX: usize = 128;
const _: () = assert!(ENTRY_BYTES_SOFT <= LOG_FRAME_BYTES_SOFT);
const _: () = assert!(LOG_FRAME_BYTES_SOFT < LOG_FRAME_BYTES_LARGE);
const _: () = assert!((LOG_FRAME_BYTES_LARGE as u64) < SEGMENT_BYTES);

/// Bytes that a shard serializes in one checkpoint step: 0.1 to 0.2 ms of its time.
pub const SNAPSHOT_SLICE_BYTES: usize = 64 * 1024;

/// Limit on buffered pre-images, which are keys serialized for a checkpoint just before they change. Above it, a shard
/// stops applying until they are flushed.
pub const SNAPSHOT_PRE_IMAGE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Bytes of chunks queued for the checkpoint thread, from all shards. This throttles serialization to the disk's speed.
pub const CHECKPOINT_QUEUE_BYTES: usize = 4 * 1024 * 1024;

/// Size of one checkpoint row. Larger entries are split, so that the storage engine never handles much more at once.
pub const CHECKPOINT_ROW_BYTES: usize = 1024 * 1024;

/// Bounds of the checkpoint thread's sort buffer. The buffer counts as used memory, so its size is a fraction of the
/// memory in use. Each sorted run is read separately, so a few large runs are best.
pub const CHECKPOINT_SORT_BYTES_MIN: usize = 4 * 1024 * 1024;
pub const CHECKPOINT_SORT_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The sort buffer's size is the used memory divided by this.
pub const CHECKPOINT_SORT_DIVISOR: u64 = 32;

/// Maximum number of incremental layers on a checkpoint's base. Loading reads them all in parallel, and deleting them
/// must use fewer fjall sequence numbers than the store skips for that (`storage/checkpoint/database.rs`).
pub const CHECKPOINT_LAYERS_MAX: usize = 16;

/// Once the layers exceed the base's size divided by this, the next checkpoint is a full one. This bounds the disk
/// space of obsolete rows.
pub const CHECKPOINT_LAYERS_DIVISOR: u64 = 2;

/// Bytes of deleted keys that one database of a shard tracks for the next checkpoint: about 400,000 keys. Beyond that,
/// the checkpoint is a full one.
pub const DELETED_KEYS_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Changed keys that one database of a shard tracks for the next checkpoint, at 8 bytes each. Beyond that, the
/// checkpoint scans all keys.
pub const CHANGED_KEYS_MAX: usize = 1 << 20;

/// The largest record that is packed with others into one row, and the size of such a row. Above these, the per-row
/// overhead no longer matters.
pub const CHECKPOINT_PACKED_RECORD_BYTES_MAX: usize = 2048;
pub const CHECKPOINT_PACKED_ROW_BYTES: usize = 32 * 1024;

/// The chunk size for reading a checkpoint.
pub const CHECKPOINT_READ_BYTES: usize = 256 * 1024;

/// Payload size of one message of a checkpoint transfer. It fits a complete chunk, unless the chunk has large values.
pub const CHECKPOINT_MESSAGE_BYTES: usize = 512 * 1024;

/// Chunks queued per shard while a running node installs a checkpoint, so that reading and loading overlap.
pub const CHECKPOINT_INSTALL_CHUNKS: usize = 4;

/// Connection events buffered for an embedding application's `Watch`, which polls them ten times a second.
pub const CONNECTION_EVENTS_MAX: usize = 100_000;

/// Bytes of changes queued for the change feed's thread. If a slow disk or a single entry exceeds this, the feed
/// restarts after that point and reports a gap.
pub const CHANGES_QUEUED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Size of one change feed file: an eighth of `change-feed-size`, within these bounds. One file is read completely at
/// startup.
pub const CHANGES_FILE_BYTES_MIN: u64 = 64 * 1024;
pub const CHANGES_FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Bytes of the feed that a consumer holds at a time, unless a single entry has more changes.
pub const CHANGES_READ_BYTES: usize = 64 * 1024;

/// Bytes of an RDB file buffered for a client, above which the writing thread blocks.
pub const RDB_BUFFER_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Block size of the replication backlog for Redis replicas, which is trimmed block by block.
pub const BACKLOG_BLOCK_BYTES: usize = 16 * 1024;

/// Backlog bytes sent to a replica at a time: enough to keep a socket busy.
pub const BACKLOG_SEND_BYTES: usize = 256 * 1024;

/// The ping interval and the timeout for Redis replicas, as in Redis. A replica reports its offset every second.
pub const REPLICA_PING_MS: u64 = 10_000;
pub const REPLICA_TIMEOUT_MS: u64 = 60_000;

/// Messages of a checkpoint transfer that are queued for a follower, so that reading and sending overlap.
pub const CHECKPOINT_EXPORT_MESSAGES: usize = 4;

const _: () = assert!(CHECKPOINT_READ_BYTES < CHECKPOINT_MESSAGE_BYTES);
const _: () = assert!(SNAPSHOT_SLICE_BYTES * 8 <= CHECKPOINT_QUEUE_BYTES);

/// How long a follower waits for the leader to report which members are reachable: about an election.
pub const PRESENCE_TIMEOUT_MS: u64 = 300;

/// Subscriptions of closed connections, or excess tracked keys, that a core removes per iteration: about 0.5 ms.
pub const CLEANUP_PER_ITERATION_MAX: usize = 1024;

/// Memory limit of the `CLIENT TRACKING` table: several readers for each of a million keys, the default of
/// `tracking-table-max-keys`. That setting counts neither readers nor key lengths.
pub const TRACKING_TABLE_BYTES_MAX: usize = 512 * 1024 * 1024;

/// How often tracking clients get a full invalidation while their node has no contact with a leader, so that their
/// caches are never much staler than the node's replies would be.
pub const TRACKING_LEADERLESS_FLUSH_MS: u64 = 1000;

/// The maximum number of members in a cluster, including learners. The leader sends a copy of the log to each, and more
/// than a handful of voters only make commits slower.
pub const MEMBERS_MAX: usize = 31;

/// The time budget for hashing one slice of the keyspace into a digest, by which replicas detect divergence. If it is
/// exceeded, the next slice is halved. At ten slices a second, this is under 0.5 % of a shard's time.
pub const DIGEST_SLICE_US: u64 = 300;

/// Collection elements and string bytes that one digest covers. Successive digests cover different parts of a larger
/// value.
pub const DIGEST_SAMPLE_ELEMENTS: usize = 1024;
pub const DIGEST_SAMPLE_BYTES: usize = 128 * 1024;

const _: () = assert!(DIGEST_SAMPLE_BYTES.is_multiple_of(DIGEST_SAMPLE_ELEMENTS));

/// The minimum interval between the starts of two digest sweeps (passes over the whole keyspace). A small keyspace
/// would otherwise be digested needlessly often.
pub const DIGEST_SWEEP_MS_MIN: u64 = 1000;

/// How long a leader waits for a digest entry before it proposes another.
pub const DIGEST_ENTRY_TIMEOUT_MS: u64 = 5000;

/// How often a leader polls the members' supported versions while the cluster version can still be raised. Also the
/// timeout after which it considers a proposed catalog change lost.
pub const VERSION_POLL_MS: u64 = 1000;

/// Time in ms between two comparisons of digests.
pub const DIGEST_COMPARE_MS: u64 = 1000;

/// Digests that a node retains: about 90 seconds' worth, so that a follower lagging that far can still be compared.
pub const DIGESTS_RETAINED: usize = 1024;

/// Keys that a scan for one slot's keys visits per iteration: about 0.1 ms.
pub const SLOT_SCAN_KEYS: usize = 1000;
