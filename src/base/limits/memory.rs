//! The shares of `maxmemory` that caches, buffers and queues may take, and the bounds on state that is exempt from it.

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

/// A bound that grows with the memory limit, from the least that keeps its user fast to the most that helps.
#[derive(Debug, Clone, Copy)]
pub struct MemoryShare {
    divisor: u64,
    pub bytes_min: usize,
    pub bytes_max: usize,
}

impl MemoryShare {
    /// The bound under a limit of `limit_bytes`; 0 means no limit.
    pub fn of(self, limit_bytes: u64) -> usize {
        self.per_core(limit_bytes, 1)
    }

    /// The bound for each of `cores` cores that divide the share. The minimum and maximum apply to each.
    pub fn per_core(self, limit_bytes: u64, cores: usize) -> usize {
        if limit_bytes == 0 {
            return self.bytes_max;
        }
        let bytes = limit_bytes / self.divisor / cores as u64;
        bytes.clamp(self.bytes_min as u64, self.bytes_max as u64) as usize
    }
}

/// A core's submitted but unanswered write commands, at which its connections are paused. A single larger command is
/// still accepted.
pub const WRITES_IN_FLIGHT_SHARE: MemoryShare = MemoryShare {
    divisor: 16,
    bytes_min: 512 * KIB,
    bytes_max: 64 * MIB,
};

/// The changes that wait for a slower shard or for the disk, at which no further entry is applied. It holds for the
/// change feed, and for the stream to Redis replicas.
pub const UNMERGED_CHANGES_SHARE: MemoryShare = MemoryShare {
    divisor: 16,
    bytes_min: 4 * MIB,
    bytes_max: super::CHANGE_FEED_QUEUED_BYTES_MAX / 2,
};

/// A queue for other nodes that drops data at its bound: the pub/sub messages for unresponsive nodes, and each kind of
/// key event for other Raft groups. The maximum is twice Redis' output buffer limit for a subscriber, or about a
/// million events.
pub const BACKLOG_SHARE: MemoryShare = MemoryShare {
    divisor: 8,
    bytes_min: 16 * MIB,
    bytes_max: 64 * MIB,
};

/// The input of a node's connections that have more than [`LARGE_INPUT_BYTES_MIN`]. Further ones are not read until
/// there is room. A single larger request is still accepted.
pub const LARGE_INPUT_SHARE: MemoryShare = MemoryShare {
    divisor: 32,
    bytes_min: 4 * MIB,
    bytes_max: usize::MAX,
};

/// The input that a connection may buffer without a permit: two receive buffers, so that ordinary requests need none.
pub const LARGE_INPUT_BYTES_MIN: usize = 64 * KIB;

/// How long a permit counts against [`LARGE_INPUT_SHARE`] while its sender delivers nothing, and the rate of input that
/// prolongs it: 20 MB/s. So stalled and slow senders hold up the others only briefly.
pub const LARGE_INPUT_PERMIT_MS: u64 = 250;
pub const LARGE_INPUT_BYTES_PER_MS_MIN: usize = 20_000;

/// How long a permit counts while its input waits for the node, as in a stall of the disk.
pub const LARGE_INPUT_BACKLOG_PERMIT_MS: u64 = 3000;

/// A core is crowded once this many of its connections wait for a permit, and for this long after. Each crowded period
/// begins with a pass over all connections, so a few large requests must not cause one.
pub const LARGE_INPUT_CROWD_MIN: usize = 3;
pub const LARGE_INPUT_CROWDED_MS: u64 = 2000;

/// A core's receive buffers, besides two for each connection. The kernel fills them in turn, so all become resident.
pub const RECEIVE_BUFFERS_SHARE: MemoryShare = MemoryShare {
    divisor: 128,
    bytes_min: 512 * KIB,
    bytes_max: 16 * MIB,
};

/// The cache of recent log payloads, for replication and apply. The maximum is enough to serve a follower that lags by a
/// second without reading the disk.
pub const LOG_CACHE_SHARE: MemoryShare = MemoryShare {
    divisor: 16,
    bytes_min: 2 * MIB,
    bytes_max: 32 * MIB,
};

const _: () = assert!(LOG_CACHE_SHARE.bytes_min >= 2 * super::ENTRY_BYTES_SOFT);

/// The same on a standalone node, which needs only the entries about to be applied.
pub const STANDALONE_LOG_CACHE_SHARE: MemoryShare = MemoryShare {
    divisor: 16,
    bytes_min: 512 * KIB,
    bytes_max: 2 * MIB,
};

/// A shard's buffered pre-images, which are keys and parts of large values that were serialized for a checkpoint just
/// before they changed. Above the bound, the shard stops applying writes until the pre-images are flushed. As much again
/// may be waiting for the checkpoint's writer.
pub const SNAPSHOT_PRE_IMAGE_SHARE: MemoryShare = MemoryShare {
    divisor: 128,
    bytes_min: 128 * KIB,
    bytes_max: 4 * MIB,
};

/// How far the large values that are deleted, but not written to a checkpoint yet, may raise a shard's memory above its
/// peak. Above the bound, the shard stops applying writes until they are written.
pub const SNAPSHOT_RETAINED_SHARE: MemoryShare = MemoryShare {
    divisor: 16,
    bytes_min: MIB,
    bytes_max: 64 * MIB,
};

/// A node's `CLIENT TRACKING` table. The maximum is enough for several clients on each of a million keys, the default
/// of `tracking-table-max-keys`. That setting counts neither clients nor key lengths.
pub const TRACKING_TABLE_SHARE: MemoryShare = MemoryShare {
    divisor: 8,
    bytes_min: MIB,
    bytes_max: 512 * MIB,
};

/// The readers in a shard's tracking table that a tick checks for closed connections: about 0.5 ms of work.
pub const TRACKING_SWEEP_READERS_PER_TICK: usize = 16 * 1024;

/// The compiled scripts and libraries of all Lua VMs. Each takes about 50 KB or more in every VM that has run it.
pub const COMPILED_SCRIPTS_SHARE: MemoryShare = MemoryShare {
    divisor: 16,
    bytes_min: 2 * MIB,
    bytes_max: 512 * MIB,
};

/// While memory is free, compiled scripts may exceed their share, up to this fraction of the limit.
pub const COMPILED_SCRIPTS_SPARE_DIVISOR: u64 = 4;

/// When memory is short, a compiled script is dropped once it has not run for this long, or at most twice as long.
pub const COMPILED_SCRIPT_IDLE_MS: u64 = 1000;

/// Memory is short within this fraction of the limit. Caches are trimmed from there, before a key is evicted.
pub const MEMORY_SHORT_DIVISOR: u64 = 16;

// The next three limit the deleted keys that a slot remembers for `WATCH`. They decide the result of a logged `EXEC`, so a
// change needs a new cluster version.

/// How many deleted keys a slot remembers however old they are. Keys without a hash tag spread over all slots, so this
/// covers tens of thousands of deletions in a database, for about 2 MB.
pub const DELETED_KEYS_PER_SLOT_MIN: usize = 4;

/// How many recently deleted keys a slot remembers while they all have one hash tag. Each deletion searches them.
pub const DELETED_KEYS_PER_SLOT_MAX: usize = 128;

/// A deletion is recent if its slot's last one is at most this many log entries later. A transaction takes a few round
/// trips, and a group commits a few entries in each.
pub const RECENT_DELETION_ENTRIES: u64 = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_is_divided_among_the_cores_within_its_bounds() {
        let per_core = |limit, cores| WRITES_IN_FLIGHT_SHARE.per_core(limit, cores) / KIB;
        assert_eq!(per_core(0, 128), 65_536);
        assert_eq!(per_core(512 << 20, 1), 32_768);
        assert_eq!(per_core(512 << 20, 16), 2048);
        assert_eq!(per_core(512 << 20, 128), 512);
        assert_eq!(per_core(u64::MAX, 1), 65_536);
    }
}
