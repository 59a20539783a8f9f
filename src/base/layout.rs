//! The assignment of Raft and the shards to cores.
//!
//! With one or two cores, the Raft tasks share core 0 with a shard. With three or more, core 0 is dedicated to them.
//! `src/server/assembly/placement.rs` decides this, and no other code depends on the core count.

/// The assignment of Raft and the shards to cores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Layout {
    pub cores: usize,
    pub shards: usize,
    /// The core of the Raft tasks. If it is dedicated, the shards use the cores after it.
    pub raft_core: usize,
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

    /// Core of a shard.
    #[inline]
    pub fn core_of(&self, shard: usize) -> usize {
        shard + self.dedicated as usize
    }

    /// Shard of a core, if it has one.
    pub fn shard_on(&self, core: usize) -> Option<usize> {
        core.checked_sub(self.dedicated as usize)
    }
}
