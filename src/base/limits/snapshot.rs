//! Limits of the copy-on-write snapshot that a shard writes to a checkpoint.

/// A value that takes more memory than this is written in parts. Serializing this much takes up to half a millisecond.
/// The simulator's values are small, so its limit is too.
pub const SNAPSHOT_WHOLE_VALUE_BYTES_MAX: usize = match cfg!(feature = "sim") {
    true => 0,
    false => 128 * 1024,
};

/// The target size of a part of a large value. A command pays for the parts that it changes first, and the checkpoint
/// for one row per part.
pub const SNAPSHOT_PART_BYTES: usize = match cfg!(feature = "sim") {
    true => 8,
    false => 16 * 1024,
};

/// The most members of a set, hash or sorted set in one part: about 5 us of work.
pub const SNAPSHOT_PART_MEMBERS_MAX: usize = 128;

/// The most bytes in a part with several members, however much their sizes differ.
pub const SNAPSHOT_PART_BYTES_MAX: usize = 64 * 1024 * 1024;
