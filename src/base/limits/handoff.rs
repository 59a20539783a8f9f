//! Sending clients to another node: the *handoff* of a stopping node's clients with `MOVING` notifications, and the
//! return of a former leader's Sentinel clients to the Sentinels.

use super::REACHABILITY_QUERY_TIMEOUT_MS;

/// The largest `handoff-timeout`. The systemd unit and the Kubernetes manifest allow a node longer than this to stop.
pub const HANDOFF_TIMEOUT_S_MAX: i64 = 60;

/// A connection gets `MOVING` no sooner than this after it has enabled notifications. It may be the result of another
/// handoff, and ioredis and node-redis lose a notification that arrives before they have switched to the connection.
pub const HANDOFF_CONNECTION_AGE_MS_MIN: u64 = 300;

/// How long a handoff continues after the last notified connection has closed. redis-py closes before it reconnects,
/// and a load balancer may send it to the same node again.
pub const HANDOFF_SETTLE_MS: u64 = 200;

/// How often a stopping core checks its connections, which costs O(connections).
pub const HANDOFF_SCAN_INTERVAL_MS: u64 = 50;

/// How often a stopping node asks the other members whether they would take its clients. They may be stopping too.
pub const HANDOFF_TARGETS_REFRESH_MS: u64 = 500;

/// How long a node waits for a member to say whether clients may be sent to it. A slower member is a poor destination.
pub const REFERRAL_TIMEOUT_MS: u64 = 300;

/// How long `SENTINEL` waits for a leader, counted from when the node last had one. It covers several elections.
pub const SENTINEL_LEADER_WAIT_MS: u64 = 3000;

// redis-py and go-redis give up on a Sentinel after five seconds.
const _: () =
    assert!(SENTINEL_LEADER_WAIT_MS + REFERRAL_TIMEOUT_MS + REACHABILITY_QUERY_TIMEOUT_MS < 4000);

/// A client that connects to a former leader within this time may still have got the address from a Sentinel.
pub const SENTINEL_REFERRAL_AGE_MS_MAX: u64 = 1000;

/// A client that still sends commands this long after its first `-MOVED` does not follow redirects.
pub const REDIRECT_IGNORED_MS: u64 = 1000;

/// How long a former leader postpones the commands of clients that drop their connections when a Sentinel announces the
/// new master. It does so within two ticks of the election.
pub const SWITCH_MASTER_WAIT_MS: u64 = 500;

/// At shutdown, a pipelining connection that was active this recently gets a lingering close.
pub const SHUTDOWN_LINGER_ACTIVITY_MS: u64 = 1000;

/// That lingering close ends after this long if the client sends nothing more: a few network round trips.
pub const SHUTDOWN_LINGER_IDLE_MS: u64 = 100;
