//! Bounds of pub/sub.

use super::SUBMITTED_BYTES_MAX;

/// Per-core limit on undelivered message bytes, applied separately to other nodes, other cores and local connections.
/// Above it `PUBLISH` blocks, and messages from scripts and keyspace notifications are dropped.
pub const PUBSUB_IN_FLIGHT_BYTES_MAX: usize = SUBMITTED_BYTES_MAX;

/// Bytes of messages queued for an unresponsive node; further ones are dropped. Twice Redis' limit for a subscriber.
pub const PUBSUB_PEER_QUEUE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Soft limit on the message bytes per RPC. It is small because forwarded writes and reads share the connection.
pub const PUBSUB_RPC_BYTES_SOFT: usize = 512 * 1024;

/// How long `PUBLISH` and `PUBSUB` wait for another node's count: about an election. After a timeout, that node is not
/// waited for until it responds again.
pub const PUBLISH_TIMEOUT_MS: u64 = 300;

/// The timeout for collecting other nodes' subscriber counts before a script runs. The script may branch on them.
pub const SUBSCRIBER_COUNT_TIMEOUT_MS: u64 = 1000;

/// How long an unresponsive node keeps publishers throttled: longer than a busy node's pauses, shorter than client
/// timeouts.
pub const PUBLISH_THROTTLE_MS: u64 = 3000;

/// How long messages are retried while no connection to their node can be made, in ms: several of the longest
/// reconnect backoffs.
pub const PUBLISH_RETRY_MS: u64 = 1000;

/// The longest that a message is delayed so that it does not overtake one that a script published earlier, while the
/// receiving node has yet to apply that script.
pub const PUBLISH_REORDER_TIMEOUT_MS: u64 = 250;

const _: () = assert!(PUBLISH_REORDER_TIMEOUT_MS < PUBLISH_TIMEOUT_MS);

/// The total size of the channel names that are remembered for dropped messages. Beyond that, every channel is assumed
/// to have lost messages.
pub const DROPPED_CHANNEL_NAMES_BYTES_MAX: usize = 256 * 1024;

/// How long `SUBSCRIBE` on a newly started node waits for the leader to report where the log replay ends: a few
/// elections.
pub const SUBSCRIBE_REPLAY_WAIT_MS: u64 = 2000;
