//! Between nodes.

use super::{CHECKPOINT_ROW_BYTES, REPLICATE_BYTES_MAX, REQUEST_BYTES_MAX};

/// Bytes of one request or answer between nodes: the largest command, alone in its entry, with what
/// is around it. Lengths on the wire have 32 bits.
pub const PEER_FRAME_BYTES_MAX: usize = REQUEST_BYTES_MAX + 1024 * 1024 * 1024;

const _: () = assert!(PEER_FRAME_BYTES_MAX < u32::MAX as usize);

/// Bytes of the replies that go to another node in one answer; a single larger one still goes alone.
pub const PEER_RESPONSE_BYTES_MAX: usize = 1024 * 1024 * 1024;

const _: () = assert!(PEER_RESPONSE_BYTES_MAX < PEER_FRAME_BYTES_MAX);

/// Bytes of a vote or a heartbeat, which are a few dozen.
pub const PEER_VOTE_BYTES_MAX: usize = 64 * 1024;

/// Bytes of one chunk of a checkpoint between nodes: rows are split at [`CHECKPOINT_ROW_BYTES`].
pub const PEER_CHUNK_BYTES_MAX: usize = 16 * CHECKPOINT_ROW_BYTES;

/// Bytes that wait to be sent to one node on one of its connections; further requests are refused.
/// A single larger one still goes alone.
pub const PEER_QUEUED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Entries' bytes on their way to one follower and not yet acknowledged: a few requests at their
/// soft limit, enough for a fast link at the delay of a disk.
pub const PEER_APPEND_BYTES_IN_FLIGHT: usize = 4 * REPLICATE_BYTES_MAX;

/// Requests with entries on their way to one follower, as many as openraft itself keeps.
pub const PEER_APPENDS_IN_FLIGHT: usize = 64;

/// How long a voter may take to say whom it follows before all are asked, in ms; and in times of what
/// it usually takes, where that is more.
pub const READ_ROUND_MS: u64 = 5;
pub const READ_ROUND_TRIPS: u32 = 4;

/// For how long a voter that could not be asked whom it follows is not asked again, in ms: one of an
/// older version ends the connection at that question.
pub const READ_ROUND_BACKOFF_MS: u64 = 10_000;

/// How long the word that an entry is committed waits for another entry to travel with, where its
/// receiver asks for nothing: longer than a busy leader's next entry takes, and no more than its
/// followers' state may be behind.
pub const PEER_COMMIT_DELAY_MS: u64 = 2;

/// How long ago a node has asked this one for something at most, for it to be told of commits at
/// once.
pub const PEER_AWAITS_COMMITS_MS: u64 = 100;

/// Requests of one connection that are served at a time, and their bytes: past either it is not
/// read. Above what one sender keeps in flight.
pub const PEER_SERVED_MAX: usize = 1024;
pub const PEER_SERVED_BYTES_MAX: usize = 64 * 1024 * 1024;

const _: () = assert!(PEER_APPENDS_IN_FLIGHT < PEER_SERVED_MAX);
const _: () = assert!(PEER_APPEND_BYTES_IN_FLIGHT <= PEER_SERVED_BYTES_MAX);

/// Bytes of a checkpoint that are sent before the oldest of them is acknowledged: what fills a
/// link of 10 Gbit/s at 3 ms.
pub const PEER_CHECKPOINT_WINDOW_BYTES: usize = 4 * 1024 * 1024;

/// How long a checkpoint that came only in part is kept for a sender that goes on with it, in ms.
pub const PEER_CHECKPOINT_RESUME_MS: u64 = 10 * 60 * 1000;

/// Connections from peers at a time: a few lanes of each member, and what a restart leaves behind.
pub const PEER_CONNECTIONS_MAX: usize = 512;

/// Connections that have not yet shown that they know the secret; further ones are dropped. As many again of
/// those that come from where members were.
pub const PEER_UNAUTHENTICATED_MAX: usize = 64;

/// Addresses at which members were, that are remembered: some for each member a cluster may have.
pub const PEER_ADDRESSES_MAX: usize = 256;

/// Connections that the kernel accepts ahead of a node: above what strangers usually have at hand, since a
/// member that finds no place there tries again after a second.
pub const PEER_BACKLOG: i32 = 4096;

/// How often a node looks whether it is connected to all other voters, in ms: far below the time between two
/// failures.
pub const PEER_PRECONNECT_MS: u64 = 1000;

/// Names that one core looks up at a time, each on a thread of its own: while the name service does
/// not answer, every attempt to reach a node would leave one more behind.
pub const LOOKUPS_MAX: usize = 16;

/// How long an attempt to reach a node may take, and how long a stranger may take to show that it
/// is none, in ms.
pub const PEER_CONNECT_MS: u64 = 1000;
pub const PEER_HANDSHAKE_MS: u64 = 2000;

/// How long the kernel waits for acknowledgements before it gives a connection up, in ms: after a
/// partition that lasted longer, a new connection is faster than the old one's retransmissions.
pub const PEER_TCP_TIMEOUT_MS: u64 = 2000;

/// How long votes and heartbeats may stay unanswered, with nothing coming at all, before their
/// connection is made anew, in ms: several of a cluster's heartbeats.
pub const PEER_VOTE_TIMEOUT_MS: u64 = 1000;

/// The same for other requests: above what a disk may stall, and a call to a leader without quorum
/// may take.
pub const PEER_CALL_TIMEOUT_MS: u64 = 30_000;

/// The same for what nodes say of eventual databases: their clocks go this way, twice a second.
pub const PEER_EVENTUAL_TIMEOUT_MS: u64 = 3000;

/// Bounds of the pause after a failed attempt to reach a node, in ms; it doubles. A node that
/// restarts is found again within the larger one.
pub const PEER_BACKOFF_MS_MIN: u64 = 20;
pub const PEER_BACKOFF_MS_MAX: u64 = 320;

/// After how long without a request a connection to a node is closed, in ms.
pub const PEER_IDLE_MS: u64 = 60_000;

/// How often connections are looked after, in ms.
pub const PEER_SWEEP_MS: u64 = 200;

const _: () = assert!(PEER_SWEEP_MS * 2 < PEER_VOTE_TIMEOUT_MS);

/// How long a leader waits for a voter that is there and lacks an entry, where a witness could stand in for it
/// or its zone be done without, in ms: above what a disk may stall. Writes wait meanwhile.
pub const VOTER_OUT_OF_SYNC_MS: u64 = 3000;

/// How much such a voter may be behind when it is waited for again, in ms: writes then wait for it to have the
/// rest.
pub const VOTER_IN_SYNC_LAG_MS: u64 = 100;

/// Answers that wait for another zone: as many as are sent while the longest wait of a voter lasts, at a rate that
/// no leader reaches.
pub const PEER_HELD_RESPONSES_MAX: usize = 64 * 1024;
