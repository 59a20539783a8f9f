//! Bounds of pub/sub.

use super::SUBMITTED_BYTES_MAX;

/// Bytes of messages that one core has in flight to other nodes, to other cores, or for its own connections,
/// before its publishers wait: as for writes. Scripts and notifications cannot wait: theirs are dropped.
pub const PUBLISHED_BYTES_MAX: usize = SUBMITTED_BYTES_MAX;

/// Bytes of messages queued for an unresponsive node; further ones are dropped. Twice Redis' limit for a subscriber.
pub const PUBLISHED_WAITING_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Bytes of messages in one RPC. Forwarded batches and reads share the same lane.
pub const PUBLISHED_CALL_BYTES_SOFT: usize = 512 * 1024;

/// How long `PUBLISH` and `PUBSUB` wait for another node's count: about an election. After a timeout, that node is not
/// waited for until it responds again.
pub const PUBLISH_TIMEOUT_MS: u64 = 300;

/// The timeout for the subscriber counts of a script, which may branch on them.
pub const SUBSCRIBER_COUNT_TIMEOUT_MS: u64 = 1000;

/// How long an unresponsive node keeps publishers throttled: longer than a busy node's pauses, shorter than client
/// timeouts.
pub const PUBLISH_THROTTLE_MS: u64 = 3000;

/// How long messages are retried while no connection to their node can be made, in ms: several of the longest
/// reconnect backoffs.
pub const PUBLISH_RETRY_MS: u64 = 1000;

/// How long a node holds other nodes' messages until it has run the script that published before them, in ms.
pub const PUBLISH_ORDER_MS: u64 = 250;

const _: () = assert!(PUBLISH_ORDER_MS < PUBLISH_TIMEOUT_MS);

/// Bytes of the channel names of dropped messages that are remembered. Beyond that, all channels count as
/// affected.
pub const GAP_BYTES_MAX: usize = 256 * 1024;

/// How long `SUBSCRIBE` on a newly started node waits for the leader to report where the log replay ends: a few
/// elections. Also the clock skew that is tolerated when the replay is recognized without a leader.
pub const SUBSCRIBE_REPLAY_WAIT_MS: u64 = 2000;
