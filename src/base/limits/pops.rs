//! Limits of returning popped elements that did not reach their client.

/// With `pop-redelivery`: how long a pop may stay unconfirmed before its elements go back. It bounds the unconfirmed
/// pops, whose elements only moved out of their keys, to those of this many milliseconds.
pub const POP_CONFIRMATION_TIMEOUT_MS: u64 = 5000;

/// Without `pop-redelivery`: how long the replicas keep an unconfirmed pop for a node that is cut off, and refuse a
/// cancelled one. A node that dies leaves only its last pops behind, so this can be generous.
pub const POP_RETENTION_MS: u64 = 24 * 60 * 60 * 1000;

/// A core confirms its delivered pops at once, instead of at its next tick, when the replicas keep this much for them.
pub const POP_CONFIRMATION_BYTES: usize = 64 * 1024;

/// About what a replica keeps for a pop besides its elements.
pub const POP_RECORD_OVERHEAD_BYTES: usize = 64;

/// For how long a leader must have been serving before it redelivers, so that the confirmations that an outage held up
/// come first.
pub const REDELIVERY_GRACE_MS: u64 = 3000;

/// How often the leader looks for pops to redeliver.
pub const REDELIVERY_SCAN_MS: u64 = 500;

// Elements are back within 10 s of their node's death, even if that takes an election of several seconds.
const _: () = assert!(POP_CONFIRMATION_TIMEOUT_MS + REDELIVERY_SCAN_MS < 10_000);
const _: () =
    assert!(super::NO_QUORUM_TIMEOUT_MS + REDELIVERY_GRACE_MS + REDELIVERY_SCAN_MS < 10_000);

/// A client that has closed its side of the connection may still read, as `nc` does. If its pop has taken longer than
/// this, it is assumed to have given up.
pub const HALF_CLOSED_POP_MS_MAX: u64 = 1000;

/// The size of the largest pop whose elements can go back. They must fit into one command and one checkpoint row.
pub const POP_RETURN_BYTES_MAX: usize = 1024 * 1024 * 1024;
