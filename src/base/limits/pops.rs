//! Limits of returning popped elements that did not reach their client.

/// With `pop-redelivery`: how long a pop may stay unconfirmed before its elements go back. It bounds the unconfirmed
/// pops, whose elements only moved out of their keys, to those of this many milliseconds.
pub const POP_CONFIRMATION_TIMEOUT_MS: u64 = 5000;

/// Without `pop-redelivery`: how long the replicas keep an unconfirmed pop for a node that is cut off, and refuse a
/// cancelled one. A node that dies leaves only its last pops behind, so this can be generous.
pub const POP_RETENTION_MS: u64 = 24 * 60 * 60 * 1000;

/// How long a delivered pop waits for its confirmation, which involves every shard of every replica.
#[derive(Debug, Clone, Copy)]
pub struct ConfirmationDelays {
    /// Until the confirmation joins a batch of other writes.
    pub with_writes_ms: u64,
    /// Until the next tick logs it in an entry of its own, which costs an fsync.
    pub alone_ms: u64,
}

/// By default a confirmation only frees memory.
pub const DEFAULT_CONFIRMATION_DELAYS: ConfirmationDelays = ConfirmationDelays {
    with_writes_ms: 100,
    alone_ms: 2000,
};

/// With `pop-redelivery`, the pops that are unconfirmed when their node dies are delivered twice.
pub const REDELIVERY_CONFIRMATION_DELAYS: ConfirmationDelays = ConfirmationDelays {
    with_writes_ms: 2,
    alone_ms: 2,
};

/// When the replicas keep this much for a core's delivered pops, it confirms them with its next write or tick. An entry
/// of their own right after the replies would hold up the clients' next requests for an fsync.
pub const POP_CONFIRMATION_BYTES: usize = 64 * 1024;

/// About what a replica keeps for a pop besides its elements.
pub const POP_RECORD_OVERHEAD_BYTES: usize = 64;

/// About how much unused capacity a replica keeps for one core's next pops.
pub const POP_BUFFER_SPARE_BYTES_MAX: usize = 256 * 1024;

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

/// A client has given up on its requests if it closes its connection after this many ticks of 100 ms without any
/// traffic. That is below the usual timeouts of a second or more, and above the delay between the data and the close of
/// a client that does not wait. Ticks are counted, because a core that was blocked sees a close late.
pub const GIVE_UP_TICKS_MIN: u64 = 5;

/// A core's part of the pop journal grows by this much, which holds 16,384 pops. It is a multiple of every page size.
pub const POP_JOURNAL_SEGMENT_BYTES: usize = 256 * 1024;

/// A send ends before the last byte of a pop's reply that lies further ahead than this. Pops in a send count as delivered
/// after a crash, so this bounds what is lost for a client that has stopped reading.
pub const POP_SEND_BYTES_SOFT: usize = 256 * 1024;

/// The number of buckets in a node's table of the keys that clients are blocked on. A write to a key in an empty one takes
/// no lock.
pub const WAITED_KEY_BUCKETS: usize = 1024;

/// Data that lives this long outlasts the wake-up of a blocked client, which takes two commits.
pub const WAKEUP_MS_MAX: i64 = 1000;

/// The size of the largest pop whose elements can go back. They must fit into one command and one checkpoint row.
pub const POP_RETURN_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// How long `CLIENT UNBLOCK` waits to learn whether a blocking command that is in flight blocks.
pub const UNBLOCK_WAIT_MS_MAX: u64 = 1000;
