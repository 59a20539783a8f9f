//! Tombstones: the version (log position) of the last key deletion in each hash slot. They let `WATCH` detect that an
//! absent key was created and deleted again.
//!
//! Deletions are tracked by hash slot because a key's slot is the same on all replicas, regardless of shard count and
//! hash table seed. `data/keyspace/deleted_keys.rs` tells which of a slot's keys were deleted.

use std::sync::Arc;

use crate::base::slot::SLOTS;

const SLOTS_PER_BLOCK: usize = 256;
const BLOCK_COUNT: usize = SLOTS / SLOTS_PER_BLOCK;

/// A flag bit in a version. It means that the key was last written at that version and has since expired.
const EXPIRED_BIT: u64 = 1 << 63;

/// The deletion version of an expired key that was last written at `version`. It does not depend on when the key is
/// removed.
pub fn expired_version(version: u64) -> u64 {
    version | EXPIRED_BIT
}

/// The version of the write that a deletion version refers to.
pub fn write_version(deletion: u64) -> u64 {
    deletion & !EXPIRED_BIT
}

/// The sort key of a deletion version. A version with `EXPIRED_BIT` sorts directly after the same version without it,
/// which is the key's last write.
pub fn deletion_order(version: u64) -> u64 {
    version.rotate_left(1)
}

/// The later of two deletion versions.
pub fn later_version(a: u64, b: u64) -> u64 {
    std::cmp::max_by_key(a, b, |version| deletion_order(*version))
}

/// The tombstones of 256 consecutive hash slots.
pub type Block = Arc<[u64; SLOTS_PER_BLOCK]>;

/// One database's tombstones: the version of the last key deletion in each hash slot.
#[derive(Default, Clone)]
pub struct Tombstones {
    /// The version of the last `SWAPDB` or [`Tombstones::clear`], which count as a deletion in every slot.
    last_flush_version: u64,
    /// Allocated lazily, and shared copy-on-write with a running snapshot.
    blocks: Vec<Option<Block>>,
}

impl Tombstones {
    /// Records that a key of `slot` was deleted. O(1).
    pub fn record(&mut self, slot: u16, version: u64) {
        if self.blocks.is_empty() {
            self.blocks = vec![None; BLOCK_COUNT];
        }
        let block =
            self.blocks[slot as usize / SLOTS_PER_BLOCK].get_or_insert_with(|| Arc::new([0; _]));
        Arc::make_mut(block)[slot as usize % SLOTS_PER_BLOCK] = version;
    }

    /// Records a deletion unless a later one is known.
    pub fn merge(&mut self, slot: u16, version: u64) {
        let known = self.slot_version(slot);
        if later_version(known, version) != known {
            self.record(slot, version);
        }
    }

    /// Like [`Tombstones::record`], but allocates and copies nothing if the slot has that version already.
    pub fn set_last_deletion(&mut self, slot: u16, version: u64) {
        if self.last_deletion(slot) != version {
            self.record(slot, version);
        }
    }

    /// The version of the last deletion of a single key in `slot`, or 0 if none.
    pub fn last_deletion(&self, slot: u16) -> u64 {
        let block = self.blocks.get(slot as usize / SLOTS_PER_BLOCK);
        block
            .and_then(Option::as_ref)
            .map_or(0, |block| block[slot as usize % SLOTS_PER_BLOCK])
    }

    /// The version of the last deletion in `slot`, including flushes, or 0 if none.
    pub fn slot_version(&self, slot: u16) -> u64 {
        later_version(self.last_deletion(slot), self.last_flush_version)
    }

    /// Whether a key of `slot` that was last written at `version` may have expired and been removed.
    pub fn covers_expiry(&self, slot: u16, version: u64) -> bool {
        let known = self.slot_version(slot);
        later_version(known, expired_version(version)) == known
    }

    /// Records that all keys were deleted. O(1).
    pub fn clear(&mut self, version: u64) {
        self.last_flush_version = version;
        self.blocks.clear();
    }

    /// Records a flush without discarding the per-slot versions, which may be later.
    pub fn merge_flush_version(&mut self, version: u64) {
        self.last_flush_version = self.last_flush_version.max(version);
    }

    pub fn last_flush_version(&self) -> u64 {
        self.last_flush_version
    }

    /// The allocated blocks, each with its first slot. Cloning a block is O(1), since it is copied only on the next
    /// write.
    pub fn blocks(&self) -> impl Iterator<Item = (u16, &Block)> {
        (0u16..)
            .step_by(SLOTS_PER_BLOCK)
            .zip(&self.blocks)
            .filter_map(|(slot, block)| Some((slot, block.as_ref()?)))
    }
}
