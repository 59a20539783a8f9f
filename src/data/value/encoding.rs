//! The size limits of Redis' compact encodings.
//!
//! These limits do not affect how quorate stores a collection. They determine only its *reported encoding*, the one
//! that Redis would use. `OBJECT ENCODING` returns it, and `HSCAN`, `SSCAN` and `ZSCAN` return a whole compactly
//! encoded collection in one call, as in Redis.

/// The configured limits of compact encodings. A collection that exceeds one converts to the general encoding
/// (`hashtable`, `skiplist` or `quicklist`), and only lists convert back. A stream is always stored in blocks of
/// entries (Redis' stream nodes), whose size limits are here too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EncodingLimits {
    /// `hash-max-listpack-entries`
    pub hash_listpack_entries_max: usize,
    /// `hash-max-listpack-value`: the maximum length of a field or value.
    pub hash_listpack_value_len_max: usize,
    /// `set-max-intset-entries`
    pub intset_entries_max: usize,
    /// `set-max-listpack-entries`
    pub set_listpack_entries_max: usize,
    /// `set-max-listpack-value`: the maximum length of a member.
    pub set_listpack_value_len_max: usize,
    /// `zset-max-listpack-entries`
    pub zset_listpack_entries_max: usize,
    /// `zset-max-listpack-value`: the maximum length of a member.
    pub zset_listpack_value_len_max: usize,
    /// `list-max-listpack-size`: the maximum element count or, if negative, a byte limit from 4 KB (-1) to 64 KB (-5).
    pub list_listpack_size_max: i64,
    /// `stream-node-max-entries`: the most entries per block; 0 selects the built-in upper limit.
    pub stream_node_entries_max: usize,
    /// `stream-node-max-bytes`: the most bytes per block; 0 selects the built-in upper limit.
    pub stream_node_bytes_max: usize,
    /// `stream-idmp-duration` and `stream-idmp-maxsize`: the defaults for a new stream.
    pub stream_idempotency_window: IdempotencyWindow,
    /// `hll-sparse-max-bytes`: the size limit of a sparse HyperLogLog.
    pub hll_sparse_bytes_max: usize,
}

impl Default for EncodingLimits {
    /// The defaults of Redis 7.2.
    fn default() -> Self {
        EncodingLimits {
            hash_listpack_entries_max: 512,
            hash_listpack_value_len_max: 64,
            intset_entries_max: 512,
            set_listpack_entries_max: 128,
            set_listpack_value_len_max: 64,
            zset_listpack_entries_max: 128,
            zset_listpack_value_len_max: 64,
            list_listpack_size_max: -2,
            stream_node_entries_max: 100,
            stream_node_bytes_max: 4096,
            stream_idempotency_window: IdempotencyWindow::DEFAULT,
            hll_sparse_bytes_max: 3000,
        }
    }
}

/// A stream's deduplication window for `XADD .. IDMP`: for how long it remembers a message, and how many messages it
/// remembers per producer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IdempotencyWindow {
    pub duration_s: u32,
    pub messages_max: u32,
}

impl IdempotencyWindow {
    /// Redis' default, used by every stream that has no window of its own.
    pub const DEFAULT: IdempotencyWindow = IdempotencyWindow {
        duration_s: 100,
        messages_max: 100,
    };

    pub(super) fn has_expired(self, added_ms: u64, now_ms: u64) -> bool {
        now_ms.saturating_sub(added_ms) >= u64::from(self.duration_s) * 1000
    }
}

/// The listpack size limits for `list-max-listpack-size` -1 to -5. Lower settings count as -5.
const LIST_SIZE_CLASSES: [usize; 5] = [4096, 8192, 16384, 32768, 65536];

/// The listpack's byte limit when `list-max-listpack-size` is an element count (Redis' `SIZE_SAFETY_LIMIT`).
const LIST_SAFETY_BYTES_MAX: usize = 8192;

impl EncodingLimits {
    /// No limits, for loading a serialized value that already specifies its encoding.
    pub(super) const UNLIMITED: EncodingLimits = EncodingLimits {
        hash_listpack_entries_max: usize::MAX,
        hash_listpack_value_len_max: usize::MAX,
        intset_entries_max: usize::MAX,
        set_listpack_entries_max: usize::MAX,
        set_listpack_value_len_max: usize::MAX,
        zset_listpack_entries_max: usize::MAX,
        zset_listpack_value_len_max: usize::MAX,
        list_listpack_size_max: i64::MAX,
        stream_node_entries_max: 0,
        stream_node_bytes_max: 0,
        stream_idempotency_window: IdempotencyWindow::DEFAULT,
        hll_sparse_bytes_max: 0,
    };

    /// Whether a list of this size exceeds the listpack limit.
    #[inline]
    pub(super) fn exceeds_list_listpack_limit(&self, elements: usize, bytes: usize) -> bool {
        match self.list_bytes_max() {
            Some(bytes_max) => bytes > bytes_max,
            None => bytes > LIST_SAFETY_BYTES_MAX || elements > self.list_elements_max(),
        }
    }

    /// Whether a quicklist has shrunk enough to become a listpack again.
    #[inline]
    pub(super) fn can_list_revert_to_listpack(&self, elements: usize, bytes: usize) -> bool {
        match self.list_bytes_max() {
            Some(bytes_max) => bytes <= bytes_max / 2,
            None => elements <= self.list_elements_max() / 2,
        }
    }

    fn list_bytes_max(&self) -> Option<usize> {
        let step = usize::try_from(-1 - self.list_listpack_size_max).ok()?;
        Some(LIST_SIZE_CLASSES[step.min(LIST_SIZE_CLASSES.len() - 1)])
    }

    fn list_elements_max(&self) -> usize {
        usize::try_from(self.list_listpack_size_max)
            .unwrap_or(0)
            .max(1)
    }
}
