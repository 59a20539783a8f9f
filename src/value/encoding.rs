//! Up to where Redis keeps a collection in a small form.
//!
//! The forms that collections have here go by limits of their own. Which one Redis would have chosen is a
//! name that the collection keeps: `OBJECT ENCODING` tells it, and scans of a small one give all of it at
//! once, as there.

/// Limits of small forms, by the settings that they come from. A collection beyond one has the large
/// form, and only a list ever goes back. A stream consists of blocks whatever its size; their limits are
/// here as well.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EncodingLimits {
    /// `hash-max-listpack-entries`
    pub hash_fields: usize,
    /// `hash-max-listpack-value`: bytes of a field, or of its value.
    pub hash_bytes: usize,
    /// `set-max-intset-entries`
    pub set_numbers: usize,
    /// `set-max-listpack-entries`
    pub set_members: usize,
    /// `set-max-listpack-value`: bytes of a member.
    pub set_bytes: usize,
    /// `zset-max-listpack-entries`
    pub zset_members: usize,
    /// `zset-max-listpack-value`: bytes of a member.
    pub zset_bytes: usize,
    /// `list-max-listpack-size`: elements, or where it is negative a step of bytes.
    pub list_size: i64,
    /// `stream-node-max-entries`: of a block, 0 for as many as there may be.
    pub stream_entries: usize,
    /// `stream-node-max-bytes`: the same.
    pub stream_bytes: usize,
    /// `stream-idmp-duration` and `stream-idmp-maxsize`: of a new stream.
    pub stream_window: IdempotencyWindow,
    /// `hll-sparse-max-bytes`: of a HyperLogLog, which is a string with two forms of its own.
    pub hll_sparse_bytes: usize,
}

impl Default for EncodingLimits {
    /// Redis 7.2's.
    fn default() -> Self {
        EncodingLimits {
            hash_fields: 512,
            hash_bytes: 64,
            set_numbers: 512,
            set_members: 128,
            set_bytes: 64,
            zset_members: 128,
            zset_bytes: 64,
            list_size: -2,
            stream_entries: 100,
            stream_bytes: 4096,
            stream_window: IdempotencyWindow::DEFAULT,
            hll_sparse_bytes: 3000,
        }
    }
}

/// For how long, and how many, messages of each idempotent producer a stream remembers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IdempotencyWindow {
    pub duration_s: u32,
    pub messages_max: u32,
}

impl IdempotencyWindow {
    /// That of Redis, and of every stream that stores none.
    pub const DEFAULT: IdempotencyWindow = IdempotencyWindow {
        duration_s: 100,
        messages_max: 100,
    };

    pub(super) fn has_expired(self, added_ms: u64, now_ms: u64) -> bool {
        now_ms.saturating_sub(added_ms) >= u64::from(self.duration_s) * 1000
    }
}

/// Bytes of a list's small form for `list-max-listpack-size` -1 to -5 and below.
const LIST_BYTES: [usize; 5] = [4096, 8192, 16384, 32768, 65536];

/// Bytes that a small list has at most where its elements are counted.
const COUNTED_LIST_BYTES: usize = 8192;

impl EncodingLimits {
    /// For what has its name already, as it comes out of an image.
    pub(super) const NONE: EncodingLimits = EncodingLimits {
        hash_fields: usize::MAX,
        hash_bytes: usize::MAX,
        set_numbers: usize::MAX,
        set_members: usize::MAX,
        set_bytes: usize::MAX,
        zset_members: usize::MAX,
        zset_bytes: usize::MAX,
        list_size: i64::MAX,
        stream_entries: 0,
        stream_bytes: 0,
        stream_window: IdempotencyWindow::DEFAULT,
        hll_sparse_bytes: 0,
    };

    /// Whether a list of so many elements, which take so many bytes, is too large for the small form.
    #[inline]
    pub(super) fn is_large_list(&self, elements: usize, bytes: usize) -> bool {
        match self.list_bytes() {
            Some(bytes_max) => bytes > bytes_max,
            None => bytes > COUNTED_LIST_BYTES || elements > self.list_elements(),
        }
    }

    /// Whether a list that was large has shrunk far enough for the small form.
    #[inline]
    pub(super) fn is_small_list(&self, elements: usize, bytes: usize) -> bool {
        match self.list_bytes() {
            Some(bytes_max) => bytes <= bytes_max / 2,
            None => elements <= self.list_elements() / 2,
        }
    }

    fn list_bytes(&self) -> Option<usize> {
        let step = usize::try_from(-1 - self.list_size).ok()?;
        Some(LIST_BYTES[step.min(LIST_BYTES.len() - 1)])
    }

    fn list_elements(&self) -> usize {
        usize::try_from(self.list_size).unwrap_or(0).max(1)
    }
}
