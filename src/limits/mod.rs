//! Every bound of the product, once, with its reason.
//!
//! A bound that users may want to change is a setting instead (`config`). What nodes may take of each
//! other stands in `peers.rs`, what scripts may take in `scripts.rs`, what evicting keys may take in `eviction.rs`,
//! what eventual databases may take in `eventual.rs`, what waits between the log and the shards in `apply.rs`,
//! full and stalled disks in `disk.rs`, messages in `pubsub.rs`, replication from a source in `replicaof.rs`,
//! partitioning in `groups.rs`, open files in `descriptors.rs`, crashes and clocks in `restart.rs`, all else in this
//! file.
//!
//! Names end in their unit, and in `MAX` or `MIN` where they are one.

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

/// Databases that `SELECT` reaches (Redis' default).
pub const DATABASES: usize = 16;

/// Largest bulk string in bytes, as Redis' `proto-max-bulk-len`.
pub const BULK_BYTES_MAX: usize = 512 * 1024 * 1024;

/// Bytes after which a large collection out of an RDB file, or a batch of its keys, goes on with the next part:
/// little enough for one log entry, much enough that nobody waits for each.
pub const RDB_PART_BYTES: usize = 1024 * 1024;

/// How far ahead of this machine's clock a backup may be dated, in seconds. Nodes that share a location differ by far
/// less; a later date comes from a wrong clock, and says nothing about the backup's age.
pub const BACKUP_CLOCK_SKEW_S_MAX: u64 = 300;

/// Largest count in one request's array, as Redis 7. The query buffer limit is reached long before.
pub const ARGS_MAX: usize = i32::MAX as usize;

/// The same at cluster version 1, whose nodes decode no more. Also what a reused list of arguments keeps
/// allocated.
pub const ARGS_MAX_VERSION_1: usize = 1024 * 1024;

/// Largest request in bytes, all its arguments together: spans and lengths are 32 bits wide, with
/// room for what a mutation adds to each argument.
pub const REQUEST_BYTES_MAX: usize = 2 * 1024 * 1024 * 1024;

/// Users of a cluster, each change of which looks at them all on every shard, and bytes of one user's rules: a
/// thousand patterns of keys.
pub const USERS_MAX: usize = 10_000;
pub const USER_BYTES_MAX: usize = 64 * 1024;

/// How long the answer to a wrong password is held back, in ms: no person minds, and who guesses gets two
/// tries a second from a connection. With each other such answer that its machine waits for, as much more, up to
/// what clients wait for.
pub const AUTH_FAILURE_DELAY_MS: u64 = 500;
pub const AUTH_FAILURE_DELAY_MS_MAX: u64 = 4000;

/// Bytes of an argument, and arguments, that are waited for from who has not given a password, as Redis.
pub const UNAUTHENTICATED_BULK_BYTES_MAX: usize = 16 * 1024;
pub const UNAUTHENTICATED_ARGS_MAX: usize = 10;

/// Clients' TLS handshakes under way at once; with one more, the oldest is given up. How long one may take, in ms:
/// a few round trips around the world. Bytes of one that wait: certificates with all that stands behind them.
pub const TLS_HANDSHAKES_MAX: usize = 1000;
pub const TLS_HANDSHAKE_TIMEOUT_MS: u64 = 10_000;
pub const TLS_HANDSHAKE_BYTES_MAX: usize = 128 * 1024;

/// Sessions of TLS 1.2 that are remembered, as Redis; those of TLS 1.3 are with their clients.
pub const TLS_SESSIONS_MAX: usize = 20_480;

/// Bytes of replies that are encrypted in one go: some 0.2 ms.
pub const TLS_ENCRYPT_BYTES_MAX: usize = 512 * 1024;

/// Longest inline command or protocol line in bytes, as Redis' `PROTO_INLINE_MAX_SIZE`.
pub const INLINE_BYTES_MAX: usize = 64 * 1024;

/// Most members that one command draws with repetition (`SRANDMEMBER key -n`). Redis has no bound
/// here and answers until it is out of memory.
pub const RANDOM_MEMBERS_MAX: u64 = 4 * 1024 * 1024;

/// The latest expiry, in Unix ms: replies and RDB files have signed 64 bits for it.
pub const EXPIRY_MS_MAX: u64 = i64::MAX as u64;

/// Most cores (executors, shards) of one node. Shard ids fit a byte with room for markers.
pub const CORES_MAX: usize = 128;

/// Entries that the Raft core keeps in flight, and one more once the write of the last has ended
/// where its commit is not about to follow (`node/order/group_commit.rs`): what comes while one is being synced
/// forms the next. A second one under the disk would only split that batch (50 clients, each one
/// request at a time: 16 commands an entry, not 25).
pub const ENTRIES_IN_FLIGHT: usize = 1;

/// Microseconds between an entry's local write and its commit from which the quorum is distant, and the entries in
/// flight to such a quorum. A command then waits for 1/32 of a round trip on average before it is proposed.
/// The simulation's links are near the bound, so that it changes between both ways.
pub const DISTANT_QUORUM_US_MIN: u64 = if cfg!(feature = "sim") { 250 } else { 600 };
pub const ENTRIES_PIPELINED_MAX: usize = 16;

/// Bytes of one log entry above which the Raft core starts the next one, so that followers and
/// apply work in slices. A single larger command still travels alone.
pub const ENTRY_BYTES_SOFT: usize = 1024 * 1024;

/// Bytes of a proposal above which it is logged as several entries: what is larger than a call between nodes
/// would hold up all others, and their heartbeats. Above what the Raft core makes of many small commands. The
/// simulation, whose values are small, has it of some of them.
pub const PROPOSAL_PART_BYTES: usize = match cfg!(feature = "sim") {
    true => 160,
    false => ENTRY_BYTES_SOFT + ENTRY_BYTES_SOFT / 4,
};

/// Bytes that a cluster logs and replicates in a ms, at the very least, of one large value: for so much longer
/// it is waited for.
pub const LARGE_VALUE_BYTES_PER_MS: u64 = 4096;

/// Batches that one entry takes. Their number is 16 bits in the log, and a disk that stands still
/// for seconds lets far more of them pile up.
pub const ENTRY_PARTS_MAX: usize = 4096;

/// How long a batch or a read may wait for a leader, a quorum or word of its fate before its clients
/// are told, in ms: several elections.
pub const BATCH_TIMEOUT_MS: u64 = 5000;

/// The same where it is known why a node cannot serve: it has no room, or is far behind. Long enough for a
/// follower that is a little behind to answer all the same.
pub const DEGRADED_TIMEOUT_MS: u64 = 1000;

/// How long the reply to a write at `all` waits for the voters that do not have it yet, in ms, before
/// its client is told that it does not know: above an election, below what clients wait for.
pub const ALL_VOTERS_TIMEOUT_MS: u64 = 3000;

/// How long the Raft core waits for a connection's WAIT, in ms, before it is asked again: until then
/// it does not know that the connection is gone.
pub const WAIT_ROUND_MS: u64 = 1000;

/// After nodes that did not sync their logs, when they are asked again, in ms.
pub const SYNC_RETRY_MS: u64 = 100;

/// Batches of a core of which it is known where they went, for WAIT. For an older one a later place
/// stands: WAIT then waits for more than it would have to.
pub const BATCH_INDEXES_MAX: usize = 1024;

/// Entries whose copies one call asks the leader for, at most; further ones are in the next.
pub const ACK_REQUEST_ENTRIES_MAX: usize = 64;

/// How long the leader holds back its answer about copies that are not there yet, in ms: what comes
/// in between is asked for with the next call.
pub const ACK_LONG_POLL_MS: u64 = 50;

/// After a refused call to the leader, or a failed round for a read index, when to try again, in ms.
pub const FORWARD_RETRY_MS: u64 = 20;

/// How much fresher, in ms, what a node has must be than the other cores know before they are told:
/// they would all be woken by every round for a read index, and only bounded reads ask.
pub const FRESHNESS_BROADCAST_MS: u64 = 10;

/// Bytes of one log segment file.
pub const SEGMENT_BYTES: u64 = 64 * 1024 * 1024;

/// Bytes per durable write from which a new segment is not filled with zeros first: writing them would cost more than
/// the file system's journal commits that they save.
pub const LOG_UNZEROED_BYTES_PER_SYNC: u64 = 256 * 1024;

/// Bytes of recent log payloads kept in memory, for followers and for apply: what a follower that
/// is a second behind asks for, without the disk.
pub const LOG_RECENT_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The same of a node that is alone: only what is about to be applied. Also the least under `maxmemory`, of
/// which it is a sixteenth at most.
pub const LOG_RECENT_BYTES_MIN: usize = 2 * 1024 * 1024;

const _: () = assert!(LOG_RECENT_BYTES_MIN >= 2 * ENTRY_BYTES_SOFT);

/// Bytes above which what queued behind a log write is split over several writes: large enough
/// for the disk's full speed, small enough that the first in the queue is not held up.
pub const LOG_FRAME_BYTES_SOFT: usize = 4 * 1024 * 1024;

/// Bytes up to which a frame is that of a client or two, who find the machine idle: see
/// `rt::file::write_direct`. What comes of load is larger.
pub const LOG_FRAME_BYTES_SMALL: usize = 512;

/// Bytes up to which a core may stand still for a frame, see `rt::blocking`: a fraction of a
/// millisecond for a disk that is quick.
pub const INLINE_SYNC_BYTES_MAX: usize = 256 * 1024;

/// What a durable write usually takes, at most, for a core to stand still for the next, in us: what
/// comes meanwhile waits no longer than for a busy neighbour.
pub const INLINE_SYNC_US_MAX: u64 = 500;

/// For how long after something that did not have to wait for the log a core does not stand still for
/// it, in ms.
pub const INLINE_SYNC_COOLDOWN_MS: u64 = 100;

/// Bytes above which a log write leaves the executor for the helper thread, and above which write
/// buffers are given back: only single huge commands get there.
pub const LOG_FRAME_BYTES_LARGE: usize = 16 * 1024 * 1024;

/// Bytes of the disk that the log leaves free, for the vote and what else is small and must be written.
pub const LOG_RESERVE_BYTES: u64 = 1024 * 1024;

/// How often a log that has no room looks whether there is some, in ms.
pub const LOG_FREE_SPACE_POLL_MS: u64 = 250;

/// Emptied segment files kept for reuse; further ones are deleted.
pub const LOG_SPARES_MAX: usize = 4;

/// Bytes read from a segment at once for records that are no longer in memory.
pub const LOG_READ_BYTES: usize = 256 * 1024;

/// Requests that wait for the thread of the meta store: callers await each, so a few per task.
pub const META_REQUESTS_MAX: usize = 256;

const _: () = assert!(ENTRY_BYTES_SOFT as u64 * 4 <= SEGMENT_BYTES);
const _: () = assert!(ENTRY_PARTS_MAX <= u16::MAX as usize);

/// Replies that one connection may have outstanding before its input waits: deep enough for any
/// pipeline to fill a batch, small enough that a connection's bookkeeping stays under 2 MiB. A WATCH
/// awaits one for each of its keys.
pub const REPLIES_OUTSTANDING_MAX: usize = 64 * 1024;

/// Bytes of commands that one core may have between its connections and the log before its
/// connections wait. A single larger command still goes alone.
pub const SUBMITTED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Bytes that one connection's replies may take before its further requests wait for them to be
/// read: what bounds a client that sends and does not read. The same holds for replies that came
/// and wait behind an older one.
pub const OUTPUT_BYTES_PAUSE: usize = 4 * 1024 * 1024;

/// Reads of a new connection that may be under way to other cores or the log, until the size of its
/// replies is known. Twice as many may follow each that is small.
pub const READ_WINDOW_INITIAL: usize = 4;

/// Bytes of replies that are written in a microsecond, about, where they are large.
pub const REPLY_BYTES_PER_US: u64 = 4096;

/// Bytes of requests that may wait for the node before it stops receiving more of them: the client
/// is slowed down. One whose replies wait to be read is received from all the same, since it may
/// write everything before it reads.
pub const INPUT_BYTES_PAUSE: usize = 1024 * 1024;

/// Time of commands in one turn of a core, in nanoseconds, after which the rest waits for the next:
/// heartbeats, other connections and the log have theirs in between. Above what 50 clients with
/// pipelines of 64 ask for at a time.
pub const ITERATION_BUDGET_NS: u64 = 2_000_000;

/// Writes that one core takes in a turn, for the same reason: they run later, and are not timed here.
pub const ITERATION_WRITES_MAX: usize = 16 * 1024;

/// How long a connection that the node closes is received from at most, in ms, so that its client
/// reads the last reply: the kernel throws that away where something comes that nobody takes.
pub const LINGER_MS: u64 = 30_000;

/// It ends sooner when nothing came for so long, in ms.
pub const LINGER_IDLE_MS: u64 = 2000;

/// Connections of one core that are only there to read why they are not served, or not any more, at a
/// time; others are closed without waiting for that.
pub const REJECTED_LINGERING_MAX: usize = 128;

/// Bytes of a string from which `GET` sends it from the keyspace, without a copy: below, a copy costs less than the
/// reference and the vectored send.
pub const SHARED_BYTES_MIN: usize = 8 * 1024;

/// After how many ms of silence a connection's buffers are given back.
pub const BUFFER_IDLE_MS: u64 = 2000;

/// How far a core's share of the memory of all connections may be off, in bytes: what spares it an
/// atomic operation a turn.
pub const CLIENT_MEMORY_SLACK_BYTES: usize = 1024 * 1024;

/// Calls of an embedding application that one core works on at a time; the rest wait in their
/// futures. As deep as one connection's pipeline, which fills any batch.
pub const CALLS_IN_FLIGHT_MAX: usize = REPLIES_OUTSTANDING_MAX;

/// Calls that one core takes over in a turn: what keeps a turn at a millisecond or two.
pub const CALLS_PER_ITERATION_MAX: usize = 1024;

/// Sessions of an application on one core: a handle each, so more are a mistake.
pub const SESSIONS_MAX: usize = 1 << 20;

const _: () = assert!(CALLS_IN_FLIGHT_MAX + SESSIONS_MAX < 1 << 24);

/// Calls of one session that its core takes over before they can be carried out: enough for a
/// turn, little enough that a dropped future usually still takes its call back.
pub const SESSION_CALLS_DEQUEUED_MAX: usize = 1024;

/// Keys that one shard looks at in a turn for whether they have expired, and proposes to remove at
/// most: well below a millisecond, here and where they are removed.
pub const EXPIRE_SCAN_KEYS: usize = 512;

/// The same with a backlog, when it grows with the commands since the last look.
pub const EXPIRE_SCAN_KEYS_MAX: usize = 8192;

/// After how many ms the removal of an expired key is proposed again that is still there: the
/// proposal may have been refused, as before a leader is known.
pub const EXPIRE_RETRY_MS: u64 = 1000;

/// Elements up to which a table or a collection is freed by whoever drops it, in some 0.1 ms; a
/// larger one is handed to a thread ([`crate::rt::discard`]).
pub const INLINE_FREE_ELEMENTS_MAX: usize = 1024;

/// Bytes and entries of a stream's block, whatever `stream-node-max-bytes` and `-entries` say: an id is
/// found by walking through its block. An entry that is larger has a block of its own.
pub const STREAM_BLOCK_BYTES_MAX: usize = 64 * 1024;
pub const STREAM_BLOCK_ENTRIES_MAX: usize = 1024;

/// The longest and the largest idempotency window of a stream, for each producer, as in Redis.
pub const STREAM_IDMP_DURATION_S_MAX: u32 = 86_400;
pub const STREAM_IDMP_MESSAGES_MAX: u32 = 10_000;

/// Largest entry of a stream in bytes, all fields and values together, as Redis.
pub const STREAM_ENTRY_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// Most entries that go in one approximate trim unless it says otherwise, as Redis: so many blocks'
/// worth, within these bounds.
pub const STREAM_TRIM_BLOCKS_MAX: usize = 100;
pub const STREAM_TRIM_ENTRIES_MAX: usize = 1_000_000;

/// Deliveries that may wait on the Raft core to be sent to the shards before it proposes and applies
/// no more.
pub const DELIVERIES_WAITING_MAX: usize = 64;

/// Seconds that the latency monitor keeps of each kind of event, as Redis.
pub const LATENCY_SAMPLES_MAX: usize = 160;

/// Bytes of one transaction's commands, and of the keys watched for it: one entry must hold both.
pub const TRANSACTION_BYTES_MAX: usize = BULK_BYTES_MAX;

const _: () = assert!(2 * TRANSACTION_BYTES_MAX <= REQUEST_BYTES_MAX);

/// How much faster or slower than time the clock of a node may run, in thousandths, for reads by
/// `read-lease` to be right: many times what quartz does, or what is done to set a clock right.
pub const CLOCK_DRIFT_PERMILLE: u32 = 10;

/// How late a core may serve its timers, in ms, before the time counts as one in which it stood still:
/// above a turn of a busy core, below a heartbeat.
pub const CORE_STALL_MS: u64 = 20;

/// How long a leader may be busy with one thing, in ms, before its followers take it for lost: longer
/// than commands over a large keyspace take, shorter than what waits for a leader is patient.
pub const LEADER_BUSY_MS_MAX: u64 = 4000;

const _: () = assert!(LEADER_BUSY_MS_MAX < BATCH_TIMEOUT_MS);

/// How long a node that stops waits until another one leads, in ms: one that was just started takes the lead
/// after an election timeout, and has to be elected.
pub const SHUTDOWN_TRANSFER_TIMEOUT_MS: u64 = 1500;

/// Payload bytes of one AppendEntries request: a few entries at their soft limit, little enough
/// that a heartbeat behind it does not wait for long.
pub const REPLICATE_BYTES_MAX: usize = 4 * ENTRY_BYTES_SOFT;

/// Payload bytes read from the log at a time while applying: what recovery holds beside the
/// dataset, and how long it goes without giving way.
pub const APPLY_READ_BYTES: usize = 4 * ENTRY_BYTES_SOFT;

/// Entries of one AppendEntries request. An entry is a batch of commands, so bytes bound it first.
pub const REPLICATE_ENTRIES_MAX: u64 = 128;

/// Requests of any kind that wait for a Raft core. The node has [`ENTRIES_IN_FLIGHT`] proposals
/// under way; the rest are peers' requests, reads and administration.
pub const PROPOSALS_QUEUED_MAX: u64 = 4096;

/// Completions (disk, peers, applied) and ticks that wait for a Raft core. Never reached: the core also sends to
/// this queue, and would deadlock on a full one. Ticks stop while it is stuck on its disk (`raft/group/watch.rs`).
pub const RAFT_NOTIFICATIONS_QUEUED_MAX: u64 = u64::MAX;

/// Committed batches that wait to be applied, as index ranges without payloads. A full queue stops heartbeats and
/// votes, so it has to outlast back-pressure from the shards.
pub const STATE_MACHINE_QUEUED_MAX: u64 = 64 * 1024;

const _: () = assert!(ENTRIES_PIPELINED_MAX as u64 * 16 <= PROPOSALS_QUEUED_MAX);
const _: () = assert!((REQUEST_BYTES_MAX / ENTRY_BYTES_SOFT) as u64 * 2 <= PROPOSALS_QUEUED_MAX);

/// Bytes of one file of a witness' log, and of its log before it takes a checkpoint of nothing and forgets it: some
/// 100,000 entries, of which it has the places alone.
pub const WITNESS_SEGMENT_BYTES: u64 = 4 * 1024 * 1024;
pub const WITNESS_LOG_BYTES: u64 = 2 * WITNESS_SEGMENT_BYTES;

/// Entries that a learner may still lack when it becomes a voter: what is on its way under load.
/// More, and the first commit that needs it would wait.
pub const CAUGHT_UP_ENTRIES_MAX: u64 = 32;

/// How many checkpoints a follower that can be reached may lag behind before the log that it lacks
/// goes: it takes one while the next is made, also where its disk or the way to it is slow. Each
/// keeps on the leader's disk the log between two checkpoints: `checkpoint-log-size`, or as much as
/// the last checkpoint took where that is more. In large datasets that is some images' worth.
pub const LAGGING_CHECKPOINTS_MAX: usize = 4;

/// How long in ms a complete checkpoint may take to become known to the Raft core, before the log
/// is left to the next one.
pub const CHECKPOINT_REGISTER_TIMEOUT_MS: u64 = 5000;

/// For how many leases a follower that does not answer still counts as one that can be reached:
/// one that takes a checkpoint is busy.
pub const FOLLOWER_REACHABLE_LEASES: u32 = 4;

/// How long in ms a promotion waits for its learner to catch up: for one that was just added to a
/// group of moderate size. One that takes a large checkpoint is promoted later.
pub const CATCH_UP_MS_MAX: u64 = 60_000;

/// How long in ms a change of membership may take to be committed before its outcome is reported
/// as uncertain: many round trips, and what a client of such a command waits for.
pub const MEMBERSHIP_CHANGE_MS_MAX: u64 = 10_000;

/// Configuration files within files, at most: a circle of includes ends here.
pub const INCLUDE_DEPTH_MAX: usize = 16;

/// Wrong lines of configuration that one message repeats: somebody may have named another file.
pub const CONFIG_ERRORS_MAX: usize = 100;

/// Different error codes counted by name, at most, as Redis. Codes are the server's own words, but
/// a script may make up any.
pub const ERROR_CODES_MAX: usize = 128;
const _: () = assert!(ENTRY_BYTES_SOFT <= LOG_FRAME_BYTES_SOFT);
const _: () = assert!(LOG_FRAME_BYTES_SOFT < LOG_FRAME_BYTES_LARGE);
const _: () = assert!((LOG_FRAME_BYTES_LARGE as u64) < SEGMENT_BYTES);

/// Bytes of images that one slice of a checkpoint writes: 0.1 to 0.2 milliseconds of a shard's
/// time.
pub const CAPTURE_SLICE_BYTES: usize = 64 * 1024;

/// Bytes of images captured early, because their keys were about to change, above which a shard
/// applies nothing until slices have handed them out.
pub const CAPTURE_EARLY_BYTES: usize = 4 * 1024 * 1024;

/// Bytes of chunks that wait for the checkpoint's thread, of all shards together. Its disk sets
/// the pace of the slices.
pub const CHECKPOINT_QUEUE_BYTES: usize = 4 * 1024 * 1024;

/// Bytes of one row of the image; larger entries are split, so that the storage engine
/// never handles much more in one piece.
pub const CHECKPOINT_ROW_BYTES: usize = 1024 * 1024;

/// Memory in bytes that the checkpoint's thread takes to sort rows before it writes them: a part of what
/// is in use, since it counts as that too. Each run is read by itself, so few large ones are better.
pub const CHECKPOINT_RUN_BYTES_MIN: usize = 4 * 1024 * 1024;
pub const CHECKPOINT_RUN_BYTES_MAX: usize = 64 * 1024 * 1024;

/// What is in use divided by this is the memory of a run.
pub const CHECKPOINT_RUN_DIVISOR: u64 = 32;

/// Layers that a checkpoint may have on its base. A load reads all of them side by side, and sweeping
/// them away must stay below what the store keeps free for it (`checkpoint/database.rs`).
pub const CHECKPOINT_LAYERS_MAX: usize = 16;

/// Layers of a checkpoint together take at most the size of its base divided by this, before the next
/// is whole again: that much of the disk may be rows that no longer count.
pub const CHECKPOINT_LAYERS_DIVISOR: u64 = 2;

/// Bytes of removed keys that one database of a shard remembers for the next checkpoint: some
/// 400,000 keys. That one is whole where more go.
pub const REMOVED_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Changed keys that one database of a shard remembers for the next checkpoint, at 8 bytes each. Where
/// more change, it looks at every key.
pub const CHANGED_KEYS_MAX: usize = 1 << 20;

/// Bytes of the longest record that goes into a pack, and of a pack: above them, a row's fixed cost no longer matters.
pub const CHECKPOINT_PACKED_BYTES_MAX: usize = 2048;
pub const CHECKPOINT_PACK_BYTES: usize = 32 * 1024;

/// Bytes of the chunks in which an image is read back.
pub const CHECKPOINT_READ_BYTES: usize = 256 * 1024;

/// Content bytes of one piece of an image on its way to another node: a whole chunk but for large
/// values, and little enough that a transport sends it as one message.
pub const CHECKPOINT_PIECE_BYTES: usize = 512 * 1024;

/// Chunks of an image that wait for one shard of a running node that is given it: one is taken
/// over while the next is read.
pub const CHECKPOINT_INSTALL_CHUNKS: usize = 4;

/// Connections opened or closed that wait for an application that watches them: it looks ten times a second.
pub const CONNECTION_EVENTS_MAX: usize = 100_000;

/// Bytes of the change feed that cores have noted and its thread has not written. Where its disk is as slow as
/// that, or one entry changes as much, the feed begins anew behind it, and says so.
pub const CHANGES_WAITING_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Bytes of one file of the feed: an eighth of `change-feed-size`, within these bounds. One is read whole when the
/// node starts.
pub const CHANGES_FILE_BYTES_MIN: u64 = 64 * 1024;
pub const CHANGES_FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Bytes of the feed that one who follows it holds at a time, unless one entry has changed more.
pub const CHANGES_READ_BYTES: usize = 64 * 1024;

/// Bytes of an RDB file that wait for the client who asked for it, before the thread that writes it waits.
pub const RDB_BUFFER_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Bytes of the stream for replicas of Redis that go at a time, once nobody needs them.
pub const BACKLOG_BLOCK_BYTES: usize = 16 * 1024;

/// Bytes of it that a replica is sent at a time: enough to keep a socket busy.
pub const BACKLOG_SEND_BYTES: usize = 256 * 1024;

/// How often a replica of Redis is shown that this node lives, in ms, and how long it may be silent, as in Redis. It
/// says every second how far it is.
pub const REPLICA_PING_MS: u64 = 10_000;
pub const REPLICA_TIMEOUT_MS: u64 = 60_000;

/// Pieces of an image that wait to be sent to a follower: one is sent while the next is read.
pub const CHECKPOINT_EXPORT_PIECES: usize = 4;

const _: () = assert!(CHECKPOINT_READ_BYTES < CHECKPOINT_PIECE_BYTES);
const _: () = assert!(CAPTURE_SLICE_BYTES * 8 <= CHECKPOINT_QUEUE_BYTES);

/// How long a follower waits for its leader's word on which members are there, in ms: about an election.
pub const PRESENCE_TIMEOUT_MS: u64 = 300;

/// Names that a core forgets in a turn, of those that connections listened to which are gone, or that are
/// tracked and have no room: some 0.5 ms.
pub const CLEANUP_PER_ITERATION_MAX: usize = 1024;

/// Bytes that a node remembers for `CLIENT TRACKING` of who has read what: several readers for each of a
/// million keys, which is what `tracking-table-max-keys` is by default. That counts neither readers nor the
/// length of names.
pub const TRACKED_BYTES_MAX: usize = 512 * 1024 * 1024;

/// How often connections that track are told to forget everything while their node hears no leader: what they
/// keep is never much older than what the node itself would answer.
pub const TRACKING_LEADERLESS_FLUSH_MS: u64 = 1000;

/// Members of a cluster, learners included: each is one more copy that the leader sends, and more
/// voters than a handful only make commits slower.
pub const MEMBERS_MAX: usize = 31;

/// What the digest of one slice of the keyspace may take of a shard's time, in microseconds; the next
/// slice is half as large where it took longer. Ten a second: below half a percent.
pub const DIGEST_SLICE_US: u64 = 300;

/// Elements of a collection, and bytes of a string, that one digest looks at: a larger value is
/// looked at part by part, from digest to digest.
pub const SAMPLE_ELEMENTS: usize = 1024;
pub const SAMPLE_BYTES: usize = 128 * 1024;

const _: () = assert!(SAMPLE_BYTES.is_multiple_of(SAMPLE_ELEMENTS));

/// Time in ms from the beginning of one sweep over the keyspace to that of the next, at least: a
/// small one is digested at once, which need not be more often.
pub const DIGEST_SWEEP_MS_MIN: u64 = 1000;

/// How long in ms a leader waits for the entry that carries a digest before it asks for another.
pub const DIGEST_ENTRY_TIMEOUT_MS: u64 = 5000;

/// Time in ms after which a leader asks the members again which versions they speak, while the
/// cluster's may rise, and after which it takes a change of the catalog for lost.
pub const VERSION_POLL_MS: u64 = 1000;

/// Time in ms between two comparisons of digests.
pub const DIGEST_COMPARE_MS: u64 = 1000;

/// Digests that a node keeps: of a minute and a half, so that a follower which is as far behind can
/// still be compared.
pub const DIGESTS_RETAINED: usize = 1024;

/// Keys that a walk for the keys of a slot meets in one turn of a core: some 0.1 ms.
pub const SLOT_SCAN_KEYS: usize = 1000;
