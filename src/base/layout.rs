//! The assignment of Raft and the shards to cores. A *core* is one event-loop thread, and a *shard* is the partition of
//! the keys that one core owns.
//!
//! With one or two cores, the Raft tasks share core 0 with a shard. With three or more, core 0 is dedicated to them.
//! `src/server/assembly/placement.rs` decides this, and no other code depends on the core count.

/// The assignment of Raft and the shards to cores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Layout {
    pub cores: usize,
    pub shards: usize,
    /// The core that runs the Raft tasks. If it is dedicated to them, the shards use the cores after it.
    pub raft_core: usize,
    /// Whether the Raft core is dedicated to Raft, and so has no shard.
    pub dedicated: bool,
}

impl Layout {
    /// The layout of `cores` cores. Core 0 is reserved for Raft if `dedicated` is set and there is another core.
    pub fn new(cores: usize, dedicated: bool) -> Self {
        let dedicated = dedicated && cores > 1;
        Layout {
            cores,
            shards: cores - dedicated as usize,
            raft_core: 0,
            dedicated,
        }
    }

    /// The core that owns `shard`.
    #[inline]
    pub fn core_of(&self, shard: usize) -> usize {
        shard + self.dedicated as usize
    }

    /// The shard that `core` owns; `None` for a dedicated Raft core.
    pub fn shard_on(&self, core: usize) -> Option<usize> {
        core.checked_sub(self.dedicated as usize)
    }
}
