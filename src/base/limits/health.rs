//! Health reports. A *survey* asks all nodes of a cluster for their state.

/// A member that lacks more log entries is a problem. Under load even a healthy follower lacks those in flight.
pub const HEALTHY_LAG_ENTRIES_MAX: u64 = 10_000;

/// The first round of a survey asks the members that one node knows, and the second those that only they know.
pub const SURVEY_ROUNDS: usize = 2;

/// How long a node waits in each round. All rounds fit into the default timeouts of Prometheus and `quorate status`.
pub const SURVEY_TIMEOUT_MS: u64 = 1000;

/// Bounds a survey, however many members a server reports. No real group is this large.
pub const SURVEY_GROUP_MEMBERS_MAX: usize = 64;

/// The cluster events that a node keeps, and that a report shows. Older ones are only in the logs.
pub const NODE_EVENTS_MAX: usize = 20;
pub const REPORT_EVENTS_MAX: usize = 50;

/// Equal events of several members within this time are one event.
pub const EVENT_MERGE_MS: u64 = 2000;

/// A failed attempt to connect to a peer describes it for this long, which exceeds the time between two attempts.
pub const CONNECT_FAILURE_VALID_MS: u64 = 3000;

/// How often a node logs the progress of an incoming checkpoint.
pub const CHECKPOINT_PROGRESS_LOG_MS: u64 = 5000;

/// A checkpoint transfer without a chunk for this long is no longer reported as in progress.
pub const CHECKPOINT_PROGRESS_IDLE_MS: u64 = 5000;

/// A certificate's expiry is reported within the last quarter of its lifetime, but for 30 days at most. Automatic
/// renewal usually happens before the last third.
pub const CERTIFICATE_WARNING_LIFETIME_DIVISOR: u64 = 4;
pub const CERTIFICATE_WARNING_S_MAX: u64 = 30 * 24 * 3600;
