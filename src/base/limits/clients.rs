//! Limits of the commands that reach the clients of all nodes (`node/groups/clients/`).

use std::ops::Range;

/// A process numbers its clients from a random point in this range. The ids stay above those of earlier releases, which
/// count from 1, and below 2^53, up to which JavaScript's numbers are exact.
pub const FIRST_CLIENT_IDS: Range<u64> = 1 << 40..(1 << 53) - (1 << 48);

/// How long `CLIENT LIST` and its relatives wait for a node.
pub const NODE_QUERY_TIMEOUT_MS: u64 = 1000;

/// The same for a node whose last response is overdue, so that a stopped node delays only the first command.
pub const SILENT_NODE_QUERY_TIMEOUT_MS: u64 = 50;

/// How long a node tries to catch up with its log, and then how long its shards may take to apply it.
pub const NODE_CATCH_UP_MS: u64 = 400;

/// How long a revocation and the first split wait for the requests that clients have in flight.
pub const CLIENT_DRAIN_MS: u64 = 800;

const _: () = assert!(2 * NODE_CATCH_UP_MS < NODE_QUERY_TIMEOUT_MS);
const _: () = assert!(CLIENT_DRAIN_MS < NODE_QUERY_TIMEOUT_MS);

/// For how long a revocation keeps its lock and holds back scripts at most. Settling a change of the users takes a lease
/// period if a node has just failed.
pub const REVOCATION_LOCK_MS: u64 = super::USER_LEASE_MS + 1000;

/// Once a revocation has had the lock for this long, the others stop waiting for it, so that their errors in an outage
/// still come within 5 s.
pub const REVOCATION_OVERDUE_MS: u64 = 1400;

/// How long a node delays its response to a request for that lock while another has it.
pub const REVOCATION_LOCK_POLL_MS: u64 = NODE_QUERY_TIMEOUT_MS / 2;

/// A connection gives the lock back if its command has not been dispatched for this long.
pub const REVOCATION_LOCK_UNUSED_MS: u64 = 250;

/// How long `CLIENT PAUSE` lets a node finish its writes in flight. They may wait for an election or a lock.
pub const PAUSE_DRAIN_MS: u64 = 3000;

/// For how long writes are held while a `CLIENT PAUSE` begins or ends, if the node that runs the command fails.
pub const PAUSE_TRANSITION_MS: u64 = 10_000;

const _: () = assert!(
    super::USERS_SETTLE_TIMEOUT_MS + 2 * NODE_QUERY_TIMEOUT_MS + PAUSE_DRAIN_MS
        < PAUSE_TRANSITION_MS
);

/// Nodes hold writes for this much longer than the log refuses them, because their clocks may be ahead of a leader's.
pub const PAUSE_CLOCK_MARGIN_MS: u64 = 100;

/// How long a node delays its response to a poll for redirected invalidations while it has none.
pub const REDIRECT_POLL_MS: u64 = 500;

/// A redirect's target is disconnected if a poll takes longer, which bounds the time for which its cache can be stale.
pub const REDIRECT_POLL_TIMEOUT_MS: u64 = 3000;

/// Invalidations are no longer queued for a node that has not polled for this long, and so has given up.
pub const REDIRECT_ROUTE_IDLE_MS: u64 = REDIRECT_POLL_TIMEOUT_MS + 2000;

/// The queued invalidations for one node. Beyond this, its targets are disconnected, as at an output buffer limit.
pub const REDIRECT_QUEUE_BYTES_MAX: usize = 8 << 20;

/// How often a node checks whether targets have closed that get no invalidations.
pub const REDIRECT_PROBE_MS: u64 = 5000;
