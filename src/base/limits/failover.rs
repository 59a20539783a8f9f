//! Limits of how long clients wait during a failure, and of the state that settles calls with a lost response.

/// How long a batch or read waits for its outcome before its clients get an error. The error must arrive before common
/// clients time out, after 5 s, and silently send the command again.
pub const BATCH_TIMEOUT_MS: u64 = 4700;

/// The default of `no-quorum-timeout`, which replaces [`BATCH_TIMEOUT_MS`] while there is no quorum. It is long enough
/// for several elections, and lets the error leave within 4 s.
pub const NO_QUORUM_TIMEOUT_MS: u64 = 3500;

/// The range of `no-quorum-timeout`. A shorter timeout would fail commands during an election. The maximum bounds how
/// long a command can still run after its client has given up.
pub const NO_QUORUM_TIMEOUT_MS_MIN: i64 = 1000;
pub const NO_QUORUM_TIMEOUT_MS_MAX: i64 = 3_600_000;

/// For how long a quorum must have been missing before [`NO_QUORUM_TIMEOUT_MS`] applies: longer than an election.
pub const NO_QUORUM_MS_MIN: u64 = 400;

/// For how long after a request has failed in an outage those that waited behind it are refused without a timeout of
/// their own. Each refusal starts this time again.
pub const OVERDUE_BACKLOG_MS: u64 = 1000;

/// How long such a request waits for another group that is unreachable, but for which no command has timed out yet.
pub const OVERDUE_FORWARD_TIMEOUT_MS: u64 = NO_QUORUM_MS_MIN / 2;

/// How long a node waits for the response to commands that it sent to a leader before it also asks that leader's group
/// for their outcome. It is longer than a commit under load, and shorter than it takes to replace a silent leader.
pub const SETTLE_AFTER_MS: u64 = 250;

/// The first and the longest pause between two such questions to one node.
pub const SETTLE_POLL_MS_MIN: u64 = 4;
pub const SETTLE_POLL_MS_MAX: u64 = 40;

/// From this size on, the leader repeats a call's response only once the original is known to be lost. That may take
/// two more round trips, but a second copy would block a slow link.
pub const SETTLE_LARGE_RESPONSE_BYTES: usize = 16 * 1024;

/// The maximum size of the replies that a node keeps for other nodes whose response may have been lost. Those of one
/// call may take half of it. A healthy sender needs only the replies to its last few calls.
pub const CALL_OUTCOME_BYTES_MAX: usize = 32 * 1024 * 1024;

/// How long such replies are kept at most: longer than a sender waits for them. A `no-quorum-timeout` above the default
/// extends it.
pub const CALL_OUTCOME_MS_MAX: u64 = 2 * super::FORWARD_TIMEOUT_MS;
