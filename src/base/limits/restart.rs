//! Crashes, restarts and clocks.

/// Bounds of the quiet period: how long the log must have no unsynced records before the shutdown marker stops flagging
/// them, so that the node can vote at once after a machine crash. The period starts at the minimum, and doubles
/// whenever unsynced records reappear within the maximum.
pub const MARKER_QUIET_S_MIN: u32 = 2;
pub const MARKER_QUIET_S_MAX: u32 = 60;

/// For how long after a client's write at `low` or `medium` the entries that the node itself proposes are not synced
/// either, in ms. Such clients would otherwise wait behind the fsyncs of expiry, eviction and digests.
pub const UNSYNCED_GRACE_MS: u64 = 500;

/// For how long a peer's report that it withholds its vote stays valid. The peer repeats it after each round of
/// requests, which may take a connection timeout.
pub const WITHHELD_VOTE_VALID_MS: u64 = 10_000;

/// How long withheld votes must block an election before that is logged, in ms. After most reboots a leader or
/// the other voters answer sooner.
pub const WITHHELD_VOTE_WARN_MS: u64 = 3000;

/// How often an idle follower reads the leader's clock, in ms.
pub const CLOCK_POLL_MS: u64 = 1000;

/// A clock skew below this is reported as zero, because it is within the measurement error.
pub const CLOCK_SKEW_MS_MIN: u64 = 20;

/// The clock skew from which the server log and `quorate status` report it. `packaging/alerts.yml` has the same
/// threshold.
pub const CLOCK_SKEW_WARN_MS: u64 = 1000;

/// The longest that a core delays its replies until changed ACL users are on disk. The limit keeps the node responsive
/// if the disk stalls.
pub const USERS_SAVE_WAIT_MS_MAX: u64 = 1000;

/// The retry interval for saving ACL users after a failed write.
pub const USERS_SAVE_RETRY_MS: u64 = 1000;

/// The retry interval for saving the cluster version while descriptors or disk space are short.
pub const VERSION_SAVE_RETRY_MS: u64 = 1000;
