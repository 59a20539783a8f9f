//! Limits of pub/sub.

use super::WRITES_IN_FLIGHT_SHARE;

/// The maximum size of the undelivered messages of one core (event-loop thread). It applies separately to messages for
/// other cores and for the core's own connections. Above it, messages from scripts and keyspace notifications are
/// dropped. `PUBLISH` waits from [`WRITES_IN_FLIGHT_SHARE`] on.
pub const PUBSUB_IN_FLIGHT_BYTES_MAX: usize = WRITES_IN_FLIGHT_SHARE.bytes_max;

/// Soft limit on the message bytes per RPC. It is small because forwarded writes and reads share the connection.
pub const PUBSUB_RPC_BYTES_SOFT: usize = 512 * 1024;

/// How long `PUBLISH` and `PUBSUB` wait for another node's subscriber count: about as long as an election takes. After
/// a timeout, that node is not waited for until it responds again.
pub const PUBLISH_TIMEOUT_MS: u64 = 300;

/// The timeout for collecting other nodes' subscriber counts before a script runs. The counts matter because the script
/// may branch on the result of `PUBLISH`.
pub const SUBSCRIBER_COUNT_TIMEOUT_MS: u64 = 1000;

/// The timeout for a full listing of the subscriptions of a node that has just answered.
pub const SUBSCRIBER_LISTING_TIMEOUT_MS: u64 = 10_000;

/// For how long publishers are subject to back-pressure from a node that has stopped responding: longer than a busy
/// node's pauses, shorter than client timeouts.
pub const PUBLISH_THROTTLE_MS: u64 = 3000;

/// How long messages are retried while no connection to their node can be made, in ms: several of the longest
/// reconnect backoffs.
pub const PUBLISH_RETRY_MS: u64 = 1000;

/// Each node publishes the messages of a script when it applies the script's log entry. A message that is published
/// after the script must not overtake those, so it is held back until the receiving node has applied that entry, but at
/// most for this long.
pub const PUBLISH_REORDER_TIMEOUT_MS: u64 = 250;

const _: () = assert!(PUBLISH_REORDER_TIMEOUT_MS < PUBLISH_TIMEOUT_MS);

/// The total size of the channel names that are remembered because a message to them was dropped. Beyond that, every
/// channel is assumed to have lost messages.
pub const DROPPED_CHANNEL_NAMES_BYTES_MAX: usize = 256 * 1024;

/// The same limit once a report of those channels was lost in flight, so that the next one passes a wrong MTU.
pub const DROPPED_CHANNEL_NAMES_RETRY_BYTES_MAX: usize = 1024;

/// How long `SUBSCRIBE` on a newly started node waits for the leader to report the log index at which the node's replay
/// of old entries ends. It is long enough for a few elections.
pub const SUBSCRIBE_REPLAY_WAIT_MS: u64 = 2000;

/// How long `SUBSCRIBE` waits for a read index, counted from the loss of the quorum if that was earlier. It is long
/// enough for a few elections.
pub const SUBSCRIBE_LEADER_WAIT_MS: u64 = 2000;

/// The pause between its requests for that index.
pub const SUBSCRIBE_READ_INDEX_RETRY_MS: u64 = 10;

/// How long a node tries to send its queued messages to one that is about to confirm a subscription. That one waits for
/// [`SUBSCRIBER_COUNT_TIMEOUT_MS`].
pub const SUBSCRIBE_QUEUE_WAIT_MS: u64 = 500;
const _: () = assert!(SUBSCRIBE_QUEUE_WAIT_MS < SUBSCRIBER_COUNT_TIMEOUT_MS);
