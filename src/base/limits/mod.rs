//! All fixed limits and timeouts, each with its reason.
//!
//! A limit that users may want to change is a setting instead (`base/config`). This file has the general limits, and
//! the others are grouped by topic:
//! - `peers.rs`: traffic between nodes
//! - `scripts.rs`: scripts and functions
//! - `bloom.rs`: Bloom filters
//! - `eviction.rs`: eviction
//! - `eventual.rs`: eventually consistent databases
//! - `apply.rs`: the backlog between the log and the shards
//! - `disk.rs`: full and stalled disks
//! - `snapshot.rs`: a shard's snapshot for a checkpoint
//! - `json.rs`: JSON documents and paths
//! - `pubsub.rs`: pub/sub
//! - `receipts.rs`: the stored replies of `WITH ONCE`
//! - `replicaof.rs`: replication from another server (`REPLICAOF`)
//! - `groups.rs`: partitioning
//! - `cores.rs`: the automatic number of cores
//! - `descriptors.rs`: open files
//! - `restart.rs`: crashes and clocks
//! - `handoff.rs`: sending clients to another node
//! - `health.rs`: health reports
//!
//! Names end in their unit, followed by `MAX` or `MIN` for a bound. `SOFT` marks a limit that a single large item may
//! exceed.
//!
//! Terms used below:
//! - A *core* is one event-loop thread, and an *iteration* is one pass of its loop. The *Raft core* is the core that
//!   runs Raft and the log.
//! - A *shard* is the partition of the keys that one core owns.
//! - A *batch* is the write commands that one core collects in one iteration. A Raft log *entry* holds one or more
//!   batches.
//! - A *checkpoint* is a Raft snapshot on disk: a full *base* plus incremental *layers*, stored as key-value *rows* in
//!   fjall. Its serialized keys are passed around in buffers called *chunks*.
//! - The *cluster version* is the level of features and formats that all members support.

mod apply;
mod archive;
mod bloom;
mod clients;
mod cores;
mod descriptors;
mod disk;
mod eventual;
mod eviction;
mod failover;
mod groups;
mod handoff;
mod health;
mod json;
mod memory;
mod peers;
mod pops;
mod pubsub;
mod receipts;
mod replicaof;
mod restart;
mod scripts;
mod snapshot;
mod users;

pub use apply::*;
pub use archive::*;
pub use bloom::*;
pub use clients::*;
pub use cores::*;
pub use descriptors::*;
pub use disk::*;
pub use eventual::*;
pub use eviction::*;
pub use failover::*;
pub use groups::*;
pub use handoff::*;
pub use health::*;
pub use json::*;
pub use memory::*;
pub use peers::*;
pub use pops::*;
pub use pubsub::*;
pub use receipts::*;
pub use replicaof::*;
pub use restart::*;
pub use scripts::*;
pub use snapshot::*;
pub use users::*;

/// Number of databases (Redis' default).
pub const DATABASES: usize = 16;

/// Largest bulk string in bytes, as Redis' `proto-max-bulk-len`.
pub const BULK_BYTES_MAX: usize = 512 * 1024 * 1024;

/// When an RDB file is loaded, the size at which a large collection or a run of small keys is divided into separate
/// writes: small enough for one log entry, and large enough to amortize the commit latency.
pub const RDB_PART_BYTES: usize = 1024 * 1024;

/// How many leading processes a group remembers. A backup from before all of them counts as the cluster's own.
pub const HISTORY_RUNS_MAX: usize = 100;

/// The largest key that an import sends as one transaction. A larger one would hold up its shard for seconds.
pub const IMPORT_TRANSACTION_BYTES_MAX: usize = 64 * RDB_PART_BYTES;

/// How long the part of a larger key outlives an interrupted import. It exceeds the tool's timeout for a reply.
pub const IMPORT_STAGING_TTL_MS: u64 = 120_000;

/// How far ahead of this machine's clock a backup's timestamp may be, in seconds. The clocks of nodes that share a
/// backup location differ by far less; a later timestamp comes from a wrong clock, and says nothing about the backup's
/// age.
pub const BACKUP_CLOCK_SKEW_S_MAX: u64 = 300;

/// How many backups are opened at once to read their labels. At 50 ms a request, a year of hourly ones takes 14 s.
pub const BACKUP_LABEL_READERS_MAX: usize = 32;

/// The maximum number of arguments in a request, as in Redis 7. The query buffer limit is reached long before.
pub const ARGS_MAX: usize = i32::MAX as usize;

/// The argument limit at cluster version 1, whose nodes cannot decode more. Also the largest capacity that an argument
/// list keeps when it is reused for the next request.
pub const ARGS_MAX_VERSION_1: usize = 1024 * 1024;

/// The maximum total size of a request's arguments. Offsets and lengths are 32 bits wide, and must leave room for the
/// per-argument overhead of the log's encoding.
pub const REQUEST_BYTES_MAX: usize = 2 * 1024 * 1024 * 1024;

/// The maximum number of ACL users. It is limited because every change to a user scans all users, on every shard.
pub const USERS_MAX: usize = 10_000;
/// The maximum size of one ACL user's rules: about a thousand key patterns.
pub const USER_RULES_BYTES_MAX: usize = 64 * 1024;

/// Delay of the reply to a failed `AUTH`: tolerable for a person, but limits a connection to two guesses a second. The
/// delay is multiplied by the number of replies that are being delayed for the same host, up to a maximum that is
/// shorter than client timeouts.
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

/// The maximum number of reply bytes that are encrypted at a time: about 0.2 ms of work.
pub const TLS_ENCRYPT_BYTES_MAX: usize = 512 * 1024;

/// Longest inline command or protocol line in bytes, as Redis' `PROTO_INLINE_MAX_SIZE`.
pub const INLINE_BYTES_MAX: usize = 64 * 1024;

/// Maximum number of members that one command samples with repetition (`SRANDMEMBER key -n`). Redis has no such limit,
/// and can run out of memory.
pub const RANDOM_MEMBERS_MAX: u64 = 4 * 1024 * 1024;

/// The latest expiry, in Unix ms: replies and RDB files store it as a signed 64-bit integer.
pub const EXPIRY_MS_MAX: u64 = i64::MAX as u64;

/// Maximum number of cores, and so of shards, in one node. A shard id must fit in a byte, with values to spare for
/// sentinels.
pub const CORES_MAX: usize = 128;

/// The low bits of a client id hold its index in its core's table of connections or of in-process calls. The bits above
/// them hold its generation, which counts how often that index was reused.
pub const CLIENT_INDEX_BITS: u32 = 24;

/// The number of proposed but uncommitted entries that the Raft core normally allows. One more is allowed if the last
/// entry is already written to the local log and its commit is not imminent (`node/order/group_commit.rs`). Commands
/// that arrive during an fsync form the next entry, and a second concurrent log write would only spread them over more,
/// smaller entries (with 50 unpipelined clients: 16 commands per entry instead of 25).
pub const ENTRIES_IN_FLIGHT: usize = 1;

/// If an entry commits more than this long after it was written to the local log, the other voters are considered far
/// away in the network, and up to `ENTRIES_PIPELINED_MAX` entries are pipelined. A command then waits 1/32 of a round
/// trip on average before it is proposed. In the simulator the threshold is near the simulated network latency, so that
/// both modes occur. A follower pipelines its forward calls by the same limits.
pub const DISTANT_QUORUM_US_MIN: u64 = if cfg!(feature = "sim") { 250 } else { 600 };

/// The longest that an entry waits for more commands. The wait follows the average commit time, which one stall of the
/// disk inflates for many entries. This is about one fsync of a rotating disk.
pub const BATCH_WINDOW_MS_MAX: u64 = 10;
pub const ENTRIES_PIPELINED_MAX: usize = 16;

/// The size at which the Raft core closes an entry and starts a new one, so that entries are replicated and applied in
/// small units. A single larger command gets an entry to itself.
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

/// The timeout that replaces [`BATCH_TIMEOUT_MS`] on a degraded node: one that is out of disk space or lags far behind.
/// Long enough for a slightly lagging follower to still reply.
pub const DEGRADED_TIMEOUT_MS: u64 = 1000;

/// How long a write at durability `all` waits for the remaining voters before its outcome is reported as uncertain:
/// longer than an election, shorter than client timeouts.
pub const ALL_VOTERS_TIMEOUT_MS: u64 = 3000;

/// How long the Raft core waits on behalf of a `WAIT` command before the client's core must send the request again.
/// This bounds the time spent waiting for a connection that has closed.
pub const WAIT_LONG_POLL_MS: u64 = 1000;

/// The pause before peers are asked again to fsync their logs, after too few of them did.
pub const PEER_FSYNC_RETRY_MS: u64 = 100;

/// The number of recent batches for which a core remembers the log index, for `WAIT`. For an older batch a later index
/// is used, so `WAIT` waits for more entries than necessary.
pub const BATCH_INDEXES_MAX: usize = 1024;

/// The maximum number of log indexes in one RPC by which a follower asks the leader which members have acknowledged
/// them, as `WAIT` needs to know. The rest go into the next RPC.
pub const ACK_REQUEST_ENTRIES_MAX: usize = 64;

/// The long-poll timeout of a follower's RPC that asks which members have acknowledged a log index: how long the leader
/// delays its response while acknowledgements are still missing. Log indexes that the follower wants to ask about
/// meanwhile go into its next RPC.
pub const ACK_LONG_POLL_MS: u64 = 50;

/// The retry delay after a rejected RPC to the leader, or after a failed ReadIndex request.
pub const LEADER_REQUEST_RETRY_MS: u64 = 20;

/// The default size of one log segment file.
pub const SEGMENT_BYTES: u64 = 64 * 1024 * 1024;

/// The average size of a durable write above which new log segments are not zero-filled in advance. Writing the zeros
/// would cost more than the file system journal commits that they avoid.
pub const LOG_ZERO_FILL_BYTES_PER_SYNC_MAX: u64 = 256 * 1024;

/// The soft limit on the size of a log *frame*, which is the set of records in one write to a segment file. It is large
/// enough for the disk's full throughput, and small enough not to delay the frame's first record.
pub const LOG_FRAME_BYTES_SOFT: usize = 4 * 1024 * 1024;

/// A log frame up to this size suggests one or two clients; frames are larger under load. Only such a frame may be
/// written and synced in one operation; see `storage/log/segment/sync_method.rs`.
pub const LOG_FRAME_BYTES_SMALL: usize = 512;

/// The largest log frame that a core may write and sync *inline*, by a blocking system call (see `rt::blocking`). That
/// takes a fraction of a millisecond on a fast disk.
pub const INLINE_SYNC_BYTES_MAX: usize = 256 * 1024;

/// A core syncs the log inline only while the typical latency of a durable write is at most this. A request that
/// arrives during the sync is then delayed no more than it would be by another client's commands.
pub const INLINE_SYNC_US_MAX: u64 = 500;

/// How long a core avoids inline syncs after serving a request that did not depend on the log.
pub const INLINE_SYNC_COOLDOWN_MS: u64 = 100;

/// The size above which a log frame is written by a background thread, and its buffer is freed afterwards. Only a
/// single huge command makes a frame this large.
pub const LOG_FRAME_BYTES_LARGE: usize = 16 * 1024 * 1024;

/// Disk space that the log leaves free for the Raft vote and other small, essential writes.
pub const LOG_RESERVE_BYTES: u64 = 1024 * 1024;

/// How often the log polls for free space while the disk is full.
pub const LOG_FREE_SPACE_POLL_MS: u64 = 250;

/// If the next segment is not ready, the last one grows in steps of this size. On a busy disk, the syncs that create a
/// segment take longer than filling one. A segment smaller than two steps does not grow.
pub const LOG_EXTENSION_BYTES: u64 = 8 * 1024 * 1024;

/// A segment grows to at most this multiple of its size. Writes then wait for the next segment, which limits them to
/// the disk's speed.
pub const LOG_EXTENSION_FACTOR_MAX: u64 = 8;

/// Nor does it grow beyond the machine's memory divided by this, because recovery holds one segment in memory.
pub const LOG_EXTENSION_MEMORY_DIVISOR: u64 = 16;

/// The maximum number of purged segment files that are kept for reuse; further ones are deleted.
pub const LOG_SPARE_SEGMENTS_MAX: usize = 4;

/// Bytes read from a segment at once for records that are no longer in memory.
pub const LOG_READ_BYTES: usize = 256 * 1024;

/// The capacity of the request queue of the meta store (the small durable store for the Raft vote and the node's
/// identity). Callers await each request, so there are only a few per task.
pub const META_STORE_REQUESTS_MAX: usize = 256;

const _: () = assert!(ENTRY_BYTES_SOFT as u64 * 4 <= SEGMENT_BYTES);
const _: () = assert!(ENTRY_BATCHES_MAX <= u16::MAX as usize);

/// The number of unanswered requests at which a connection's input is paused: enough for any pipeline to fill a batch,
/// and few enough to keep the connection's bookkeeping under 2 MiB. `WATCH` counts once per key.
pub const REPLIES_OUTSTANDING_MAX: usize = 64 * 1024;

/// Unsent reply bytes at which a connection's requests are paused, which bounds a client that never reads. The limit
/// also applies to finished replies that are queued behind the reply to an unfinished request.
pub const OUTPUT_PAUSE_BYTES: usize = 4 * 1024 * 1024;

/// How many reads a connection may initially have in flight to other cores or to the Raft core, while the size of its
/// replies is unknown. Each small reply doubles this window.
pub const READ_WINDOW_INITIAL: usize = 4;

/// The estimated rate at which large replies are encoded, for counting them against an iteration's time budget.
pub const REPLY_BYTES_PER_US: u64 = 4096;

/// Buffered request bytes at which the node stops reading from a connection, as back-pressure. A connection that is
/// paused because of unsent replies is still read, because its client may send all its requests before it reads any
/// reply.
pub const INPUT_PAUSE_BYTES: usize = 1024 * 1024;

/// The time budget for commands in one event-loop iteration. Remaining commands are deferred, so that heartbeats, other
/// connections and the log get to run. The budget exceeds what 50 clients with pipelines of 64 need.
pub const ITERATION_BUDGET_NS: u64 = 2_000_000;

/// The maximum number of write commands that a core accepts per iteration. They execute later, so the time budget does
/// not cover them.
pub const ITERATION_WRITES_MAX: usize = 16 * 1024;

/// How long the node drains the input of a connection that it closes. Unread input would make the kernel reset the
/// connection and discard the last reply. It is long enough for a client to finish sending an oversized request.
pub const LINGER_MS: u64 = 30_000;

/// The node stops draining a closing connection early, after this long without input, or after malformed input.
pub const LINGER_IDLE_MS: u64 = 2000;

/// The maximum number of rejected connections per core that stay open for draining, so that their clients can read the
/// error. Further ones are closed at once.
pub const LINGERING_REJECTED_CONNECTIONS_MAX: usize = 128;

/// The smallest string that `GET` sends zero-copy from the keyspace. For a smaller string, a copy costs less than the
/// reference and the vectored send.
pub const ZERO_COPY_BYTES_MIN: usize = 8 * 1024;

/// The idle time after which a connection's buffers are freed.
pub const BUFFER_IDLE_MS: u64 = 2000;

/// By how much the memory used by a core's clients may change before the core updates the node-wide total. This saves
/// an atomic operation per iteration.
pub const CLIENT_MEMORY_SLACK_BYTES: usize = 1024 * 1024;

/// The maximum number of *calls* (requests through the in-process embedding API) without a session that are in flight
/// per core; the rest stay queued. It equals the maximum pipeline depth of one connection, which is enough to fill any
/// batch.
pub const INPROCESS_CALLS_IN_FLIGHT_MAX: usize = REPLIES_OUTSTANDING_MAX;

/// The maximum number of in-process calls that a core dequeues per iteration, which keeps an iteration at 1 to 2 ms.
pub const INPROCESS_CALLS_PER_ITERATION_MAX: usize = 1024;

/// The size up to which the commands of an in-process batch share a call. Their buffer is copied as it grows.
pub const INPROCESS_SHARED_CALL_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The maximum number of embedding API sessions per core. The application holds a handle for each, so a higher number
/// indicates a leak.
pub const INPROCESS_SESSIONS_MAX: usize = 1 << 20;

const _: () = assert!(INPROCESS_CALLS_IN_FLIGHT_MAX + INPROCESS_SESSIONS_MAX < 1 << 24);

/// The maximum number of one session's in-process calls that are dequeued but not yet dispatched: enough for an
/// iteration, and few enough that dropping a future usually still cancels its call.
pub const SESSION_CALLS_DEQUEUED_MAX: usize = 1024;

/// The capacity that a session's reply buffer keeps after large replies. No memory budget counts it.
pub const SESSION_OUTPUT_BYTES_RETAINED: usize = 64 * 1024;

/// The number of keys that a shard checks for expiry per iteration, and so the most that it proposes to remove.
/// Checking that many keys takes well under a millisecond, and so does removing them.
pub const EXPIRE_SCAN_KEYS: usize = 512;

/// The maximum number of keys in one expiry scan. While expired keys pile up, a scan checks more than
/// [`EXPIRE_SCAN_KEYS`]; the extra number is proportional to the number of commands since the previous scan.
pub const EXPIRE_SCAN_KEYS_MAX: usize = 8192;

/// The delay before the removal of an expired key is proposed again. The first proposal may have been rejected, for
/// example without a leader.
pub const EXPIRE_RETRY_MS: u64 = 1000;

/// A table or collection with up to this many elements is freed inline, in about 0.1 ms. A larger one goes to a
/// background thread ([`crate::rt::discard`]).
pub const INLINE_FREE_ELEMENTS_MAX: usize = 1024;

/// Hard limits of a stream block (Redis' stream node), regardless of `stream-node-max-bytes` and
/// `stream-node-max-entries`, because a lookup by id scans a whole block. A larger stream entry gets a block to itself.
pub const STREAM_BLOCK_BYTES_MAX: usize = 64 * 1024;
pub const STREAM_BLOCK_ENTRIES_MAX: usize = 1024;

/// The maximum duration and message count of a stream's idempotency window for each producer, as in Redis.
pub const STREAM_IDMP_DURATION_S_MAX: u32 = 86_400;
pub const STREAM_IDMP_MESSAGES_MAX: u32 = 10_000;

/// The maximum total size of the fields and values of one stream entry, as in Redis.
pub const STREAM_ENTRY_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// The default `LIMIT` of an approximate stream trim, as in Redis: the entries of `STREAM_TRIM_BLOCKS_MAX` blocks, but
/// at most `STREAM_TRIM_ENTRIES_MAX` entries.
pub const STREAM_TRIM_BLOCKS_MAX: usize = 100;
pub const STREAM_TRIM_ENTRIES_MAX: usize = 1_000_000;

/// The Raft core stops proposing and applying entries once this many *deliveries* are queued for the shards. A delivery
/// is a message with committed writes and the reads that must run in order with them.
pub const DELIVERIES_WAITING_MAX: usize = 64;

/// The number of samples (one per second) that the latency monitor keeps for each event, as in Redis.
pub const LATENCY_SAMPLES_MAX: usize = 160;

/// The maximum size of a transaction's commands, and separately of its watched keys. One log entry must hold both.
pub const TRANSACTION_BYTES_MAX: usize = BULK_BYTES_MAX;

const _: () = assert!(2 * TRANSACTION_BYTES_MAX <= REQUEST_BYTES_MAX);

/// How late a timer may fire before the core counts as stalled: longer than a busy iteration, shorter than a heartbeat
/// interval.
pub const CORE_STALL_MS: u64 = 20;

/// How long one operation may block a leader before its followers consider it failed: longer than a command takes over
/// a large keyspace, and shorter than [`BATCH_TIMEOUT_MS`].
pub const LEADER_BUSY_MS_MAX: u64 = 4000;

const _: () = assert!(LEADER_BUSY_MS_MAX < BATCH_TIMEOUT_MS);

/// How long a leader that is shutting down waits for its leadership transfer. If the successor has only just started,
/// it needs an election timeout and then an election.
pub const SHUTDOWN_TRANSFER_TIMEOUT_MS: u64 = 1500;

/// The maximum payload size of one AppendEntries request: a few entries of [`ENTRY_BYTES_SOFT`], and small enough not
/// to delay the next heartbeat for long.
pub const REPLICATE_BYTES_MAX: usize = 4 * ENTRY_BYTES_SOFT;

/// The payload bytes that are read from the log at a time in order to apply them. This bounds recovery's extra memory,
/// and how long it runs without yielding.
pub const APPLY_READ_BYTES: usize = 4 * ENTRY_BYTES_SOFT;

/// The maximum number of entries in one AppendEntries request. An entry holds many commands, so [`REPLICATE_BYTES_MAX`]
/// is usually reached first.
pub const REPLICATE_ENTRIES_MAX: u64 = 128;

/// The capacity of the request queue of openraft's main task. The node has [`ENTRIES_IN_FLIGHT`] proposals in flight;
/// the rest of the queue is for peer requests, reads and administrative commands.
pub const PROPOSALS_QUEUED_MAX: u64 = 4096;

/// The capacity of openraft's queue of apply requests for the state machine. Each is a range of committed log indexes,
/// without payloads. A full queue stops heartbeats and votes, so it must be long enough to absorb back-pressure from
/// the shards.
pub const STATE_MACHINE_QUEUED_MAX: u64 = 64 * 1024;

/// A group's only member tells openraft of this many entries at once. That takes about 50 us, which too few requests
/// meet to show in the p99. A simulated run has few entries.
pub const FAST_PATH_ANNOUNCE_ENTRIES: u64 = if cfg!(feature = "sim") { 4 } else { 256 };

/// A group's only member is at most this many entries ahead of openraft.
pub const FAST_PATH_LEAD_MAX: u64 = 4 * FAST_PATH_ANNOUNCE_ENTRIES;

const _: () = assert!(FAST_PATH_LEAD_MAX * 2 <= PROPOSALS_QUEUED_MAX);
const _: () = assert!(ENTRIES_PIPELINED_MAX as u64 * 16 <= PROPOSALS_QUEUED_MAX);
const _: () = assert!((REQUEST_BYTES_MAX / ENTRY_BYTES_SOFT) as u64 * 2 <= PROPOSALS_QUEUED_MAX);

/// The segment size of a witness (a voter without data), and the log size at which it takes an empty checkpoint and
/// purges its log: about 100,000 entries, of which it stores only the log ids.
pub const WITNESS_SEGMENT_BYTES: u64 = 4 * 1024 * 1024;
pub const WITNESS_LOG_BYTES: u64 = 2 * WITNESS_SEGMENT_BYTES;

/// The number of entries by which a learner may still lag when it is promoted to voter: the usual number in flight
/// under load. With a larger lag, the first commit that needs the new voter would stall.
pub const PROMOTION_LAG_ENTRIES_MAX: u64 = 32;

/// By how many checkpoints a reachable follower may lag before the leader purges the log entries that it still needs.
/// This lets a follower with a slow disk or link install one checkpoint while the next is written. Each checkpoint of
/// lag costs the leader the disk space of the log between two checkpoints: `checkpoint-log-size`, or the last
/// checkpoint's size if that is larger. For a large dataset, the retained log can therefore be several times the
/// dataset's size.
pub const FOLLOWER_LAG_CHECKPOINTS_MAX: usize = 4;

/// How long to wait for openraft to register a finished checkpoint, so that the log can be purged. After this time, the
/// purge is left to the next checkpoint.
pub const CHECKPOINT_REGISTER_TIMEOUT_MS: u64 = 5000;

/// For how many leader lease periods an unresponsive follower still counts as reachable. It may be busy installing a
/// checkpoint.
pub const FOLLOWER_REACHABLE_LEASES: u32 = 4;

/// How long a promotion waits for the learner to catch up: enough for a new learner with a moderate dataset. A learner
/// that installs a large checkpoint is promoted later.
pub const LEARNER_CATCH_UP_MS_MAX: u64 = 60_000;

/// How long a membership change may take to commit before its outcome is reported as uncertain: many round trips, and
/// about as long as its client waits.
pub const MEMBERSHIP_CHANGE_MS_MAX: u64 = 10_000;

/// Maximum nesting of `include`, which also stops cycles.
pub const INCLUDE_DEPTH_MAX: usize = 16;

/// Maximum nesting depth of a reply that is decoded, which bounds the recursion. The deepest reply of this server is
/// that of a script or of `JSON.RESP`, in a transaction.
pub const REPLY_DEPTH_MAX: usize = JSON_DEPTH_MAX + 8;

const _: () = assert!(SCRIPT_REPLY_DEPTH_MAX <= JSON_DEPTH_MAX);

/// The maximum number of invalid configuration lines that one error message lists. If the path names an unrelated file,
/// every line is invalid.
pub const CONFIG_ERRORS_MAX: usize = 100;

/// The maximum number of distinct error codes that `INFO errorstats` counts, as in Redis. The server has few, but a
/// script can invent any.
pub const ERROR_CODES_MAX: usize = 128;
const _: () = assert!(ENTRY_BYTES_SOFT <= LOG_FRAME_BYTES_SOFT);
const _: () = assert!(LOG_FRAME_BYTES_SOFT < LOG_FRAME_BYTES_LARGE);
const _: () = assert!((LOG_FRAME_BYTES_LARGE as u64) < SEGMENT_BYTES);

/// The total size of the chunks that all shards may queue for the thread that writes checkpoints. This throttles
/// serialization to the disk's speed.
pub const CHECKPOINT_QUEUE_BYTES: usize = 4 * 1024 * 1024;

/// The maximum size of one checkpoint row. A larger key and value is divided over several rows, so that the storage
/// engine never handles much more at once.
pub const CHECKPOINT_ROW_BYTES: usize = 1024 * 1024;

/// Bounds of the checkpoint thread's sort buffer. The buffer counts as used memory, so its size is a fraction of the
/// memory in use. Each sorted run is read separately, so a few large runs are best.
pub const CHECKPOINT_SORT_BYTES_MIN: usize = 4 * 1024 * 1024;
pub const CHECKPOINT_SORT_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The sort buffer's size is the used memory divided by this.
pub const CHECKPOINT_SORT_MEMORY_DIVISOR: u64 = 32;

/// Maximum number of incremental layers on a checkpoint's base. It is limited because loading reads all layers in
/// parallel.
pub const CHECKPOINT_LAYERS_MAX: usize = 16;

/// Once the total size of the incremental layers exceeds the size of the checkpoint's base divided by this, the next
/// checkpoint is a full one. This bounds the disk space of obsolete rows.
pub const CHECKPOINT_LAYER_BYTES_DIVISOR: u64 = 2;

/// The maximum total size of the deleted keys that a shard tracks per database for the next incremental checkpoint:
/// about 400,000 keys. Beyond that, the checkpoint is a full one.
pub const DELETED_KEYS_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The maximum number of changed keys that a shard tracks per database for the next incremental checkpoint, at 8 bytes
/// each. Beyond that, the checkpoint scans all keys.
pub const CHANGED_KEYS_MAX: usize = 1 << 20;

/// The largest serialized key and value that is packed with others into one checkpoint row, and the target size of such
/// a row. Above these sizes, the per-row overhead no longer matters.
pub const CHECKPOINT_PACKED_RECORD_BYTES_MAX: usize = 2048;
pub const CHECKPOINT_PACKED_ROW_BYTES: usize = 32 * 1024;

/// The largest serialized key and value that a reader or receiver of a checkpoint holds in memory at once. A larger one
/// is passed on in parts.
pub const CHECKPOINT_WHOLE_ENTRY_BYTES_MAX: usize = 2 * 1024 * 1024;

/// How long a voter's turn to write a checkpoint lasts unless it is renewed, and how long a voter waits for the
/// leader's answer before it goes ahead.
pub const CHECKPOINT_TURN_TIMEOUT_MS: u64 = 1000;

/// The chunk size for reading a checkpoint.
pub const CHECKPOINT_READ_BYTES: usize = 256 * 1024;

/// Payload size of one message of a checkpoint transfer. It fits a complete chunk, unless the chunk has large values.
pub const CHECKPOINT_MESSAGE_BYTES: usize = 512 * 1024;

/// The number of chunks queued per shard while a running node installs a checkpoint, so that reading from disk overlaps
/// with loading into the shard.
pub const CHECKPOINT_INSTALL_CHUNKS: usize = 4;

/// The maximum number of client connect and disconnect events that are buffered for an embedding application's `Watch`,
/// which polls them ten times a second.
pub const CONNECTION_EVENTS_MAX: usize = 100_000;

/// The maximum size of the key changes queued for the thread that writes the change feed (the stored record of key
/// changes). If the entries that are being applied make the queue exceed this, the feed restarts after that point and
/// reports a gap to its consumers.
pub const CHANGE_FEED_QUEUED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Size of one change feed file: an eighth of `change-feed-size`, within these bounds. One file is read completely at
/// startup.
pub const CHANGE_FEED_FILE_BYTES_MIN: u64 = 64 * 1024;
pub const CHANGE_FEED_FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// The bytes of the change feed that are read for a consumer at a time. The changes of a single log entry are always
/// read together, even if they are larger.
pub const CHANGE_FEED_READ_BYTES: usize = 64 * 1024;

/// The maximum bytes of an RDB file that are buffered for a client that downloads it. Above this, the thread that
/// produces the file blocks.
pub const RDB_BUFFER_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Block size of the replication backlog for Redis replicas, which is trimmed block by block.
pub const REPL_BACKLOG_BLOCK_BYTES: usize = 16 * 1024;

/// The bytes of the replication backlog that are sent to a Redis replica at a time: enough to keep a socket busy.
pub const REPL_BACKLOG_SEND_BYTES: usize = 256 * 1024;

/// The ping interval and the timeout for Redis replicas, as in Redis. A replica reports its offset every second.
pub const REPLICA_PING_MS: u64 = 10_000;
pub const REPLICA_TIMEOUT_MS: u64 = 60_000;

/// The number of messages of a checkpoint transfer that are queued for a follower, so that reading and sending overlap.
pub const CHECKPOINT_EXPORT_MESSAGES: usize = 4;

const _: () = assert!(CHECKPOINT_READ_BYTES < CHECKPOINT_MESSAGE_BYTES);

/// How long a follower waits for the leader to report which members are reachable: about as long as an election takes.
pub const REACHABILITY_QUERY_TIMEOUT_MS: u64 = 300;

/// The maximum number of closed connections' subscriptions, or of excess `CLIENT TRACKING` keys, that a core removes
/// per iteration: about 0.5 ms of work.
pub const CLEANUP_ITEMS_PER_ITERATION_MAX: usize = 1024;

/// How often clients with `CLIENT TRACKING` get a full invalidation while their node has no contact with a leader, so
/// that their caches are never much staler than the node's replies would be.
pub const TRACKING_LEADERLESS_FLUSH_MS: u64 = 1000;

/// The maximum number of members in a cluster, including learners. The leader sends a copy of the log to each, and more
/// than a handful of voters only make commits slower.
pub const MEMBERS_MAX: usize = 31;

/// The time budget for hashing one slice (hash range) of the keyspace into a *digest*: a checksum that members compare
/// to detect divergence. If the budget is exceeded, the next slice is half as large. At ten slices a second, this is
/// under 0.5 % of a shard's time.
pub const DIGEST_SLICE_US: u64 = 300;

/// The maximum number of elements of a collection, and of bytes of a string, that one digest covers. Successive digests
/// cover different parts of a larger value.
pub const DIGEST_SAMPLE_ELEMENTS: usize = 1024;
pub const DIGEST_SAMPLE_BYTES: usize = 128 * 1024;

/// The most bytes of one element that a digest covers.
pub const DIGEST_ELEMENT_BYTES: usize = 1024;

const _: () = assert!(DIGEST_SAMPLE_BYTES.is_multiple_of(DIGEST_SAMPLE_ELEMENTS));

/// The minimum interval between the starts of two digest sweeps (passes over the whole keyspace). A small keyspace
/// would otherwise be digested needlessly often.
pub const DIGEST_SWEEP_MS_MIN: u64 = 1000;

/// How long a leader waits for a log entry that requests a digest to be applied, before it proposes another.
pub const DIGEST_ENTRY_TIMEOUT_MS: u64 = 5000;

/// How often a leader polls the members' supported versions while the cluster version can still be raised. Also the
/// timeout after which it considers a proposed change to the catalog (the replicated state other than keys) to be lost.
pub const VERSION_POLL_MS: u64 = 1000;

/// The interval at which members compare their digests.
pub const DIGEST_COMPARE_MS: u64 = 1000;

/// The number of recent digests that a node retains: about 90 seconds' worth, so that a follower lagging that far can
/// still be compared.
pub const DIGESTS_RETAINED: usize = 1024;

/// How many keys `RAFT DIFF` names by default, and at most. The reply is built whole on the core that runs Raft.
pub const DIFF_KEYS_DEFAULT: u64 = 1000;
pub const DIFF_KEYS_MAX: u64 = 100_000;

/// The number of keys that a shard visits per iteration when it searches for the keys of one hash slot: about 0.1 ms of
/// work.
pub const SLOT_SCAN_KEYS: usize = 1000;
