//! Crashes, restarts and clocks.

/// Seconds without an unsynced record after which the shutdown marker is cleared, so that the node votes at once
/// after a machine crash. It doubles from the minimum while such records return within the maximum.
pub const MARKER_QUIET_S_MIN: u32 = 2;
pub const MARKER_QUIET_S_MAX: u32 = 60;

/// For how long after a client's write at `low` or `medium` the node's own entries are not synced either, in ms.
/// Such clients would otherwise wait behind the fsyncs of expiry, eviction and digests.
pub const UNSYNCED_GRACE_MS: u64 = 500;

/// For how long a peer's report that it withholds its vote stays valid. The peer repeats it after each round of
/// requests, which may take a connection timeout.
pub const WITHHELD_VOTE_VALID_MS: u64 = 10_000;

/// How long withheld votes must block an election before that is logged, in ms. After most reboots a leader or
/// the other voters answer sooner.
pub const WITHHELD_VOTE_WARN_MS: u64 = 3000;

/// How often an idle follower reads the leader's clock, in ms.
pub const CLOCK_POLL_MS: u64 = 1000;

/// A smaller skew counts as none, in ms: it is within the error of the measurement.
pub const CLOCK_SKEW_MS_MIN: u64 = 20;

/// From this skew on, the log and `status` report it, in ms. `packaging/alerts.yml` has the same threshold.
pub const CLOCK_SKEW_WARN_MS: u64 = 1000;

/// For how long a change of users holds back a core's replies until the users are on disk, in ms. A stalled disk
/// must not silence the node.
pub const USERS_SAVE_HOLD_MS: u64 = 1000;

/// Pause before users that could not be saved are written again, in ms.
pub const USERS_SAVE_RETRY_MS: u64 = 1000;

/// The retry interval for saving the cluster version while descriptors or disk space are short.
pub const VERSION_SAVE_RETRY_MS: u64 = 1000;
