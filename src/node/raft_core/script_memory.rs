//! Computes how much memory this node can give a Lua script, and publishes that limit through the Raft log in the
//! catalog (the replicated state other than keys).
//!
//! Every replica runs every script, and must stop it at the same instruction. So no node applies its own limit: at each
//! log position, the smallest limit of all members in the catalog applies. That includes learners, but not witnesses,
//! which run no scripts.

use std::cell::Cell;

use crate::base::limits::{
    SCRIPT_MEMORY_AUTO_BYTES_MIN, SCRIPT_MEMORY_BYTES_DEFAULT, SCRIPT_MEMORY_CAP_BYTES_MIN,
    SCRIPT_SPARE_MEMORY_DIVISOR,
};
use crate::catalog::{Catalog, CatalogChange, Feature};
use crate::command::lua;
use crate::rt::memory;

use super::RaftCore;

const MIB: u64 = 1024 * 1024;

/// The inputs to a node's script memory limit. Sizes are in bytes.
#[derive(Debug, Clone, Copy)]
struct HostResources {
    /// The memory of the machine or the cgroup; 0 if unknown.
    memory: u64,
    /// This node's `maxmemory`; 0 means no limit.
    maxmemory: u64,
    /// The address space that the process's resource limits leave for the Lua VMs; `None` if unlimited.
    address_space: Option<u64>,
    shards: u64,
}

impl HostResources {
    /// The Lua heap limit for one script, in bytes; 0 if the host has enough memory for the default
    /// `script-max-memory`.
    fn script_heap_limit_bytes(self) -> u64 {
        let parts = SCRIPT_SPARE_MEMORY_DIVISOR * self.shards;
        let spare = match (self.memory, self.maxmemory) {
            (0, _) => u64::MAX,
            (memory, 0) => memory / 2,
            (memory, data) => memory.saturating_sub(data).max(memory / 8),
        };
        let mut bytes = spare / parts;
        if self.maxmemory > 0 {
            bytes = bytes.min(self.maxmemory.max(SCRIPT_MEMORY_CAP_BYTES_MIN));
        }
        if let Some(free) = self.address_space {
            // Free address space changes with every mapping. Rounding to a power of two avoids a new Raft log entry for
            // each small change.
            bytes = bytes.min(1 << (free / parts).max(1).ilog2());
        }
        match bytes < SCRIPT_MEMORY_BYTES_DEFAULT as u64 {
            true => (bytes / MIB * MIB).max(SCRIPT_MEMORY_AUTO_BYTES_MIN),
            false => 0,
        }
    }
}

/// The Raft core's state for computing the default `script-max-memory`.
#[derive(Debug)]
pub struct ScriptMemory {
    shards: usize,
    /// The last successful measurement of the address space that is available to the Lua VMs.
    address_space: Cell<Option<u64>>,
}

impl ScriptMemory {
    pub fn new(shards: usize) -> ScriptMemory {
        ScriptMemory {
            shards,
            address_space: Cell::new(None),
        }
    }

    /// Computes [`HostResources::script_heap_limit_bytes`] from current readings.
    fn limit_bytes(&self, maxmemory: u64) -> u64 {
        if cfg!(feature = "sim") {
            // A simulation must not depend on the host machine.
            return 0;
        }
        let mapped = lua::mapped_bytes();
        // Discard the measurement if a script has mapped or unmapped memory meanwhile: that memory would be counted
        // twice, or not at all.
        if let Ok(free) = memory::free_address_space_bytes()
            && mapped == lua::mapped_bytes()
        {
            self.address_space.set(free.map(|free| free + mapped));
        }
        let host = HostResources {
            memory: memory::total_bytes(),
            maxmemory,
            address_space: self.address_space.get(),
            shards: self.shards as u64,
        };
        host.script_heap_limit_bytes()
    }
}

impl RaftCore {
    /// Adds this node's script memory limit to `change`, if the catalog has a different value. A change that raises the
    /// cluster version to 3 includes the limit, so that no script runs at version 3 before the limit applies.
    pub fn report_script_memory(&self, catalog: &Catalog, change: &mut CatalogChange) {
        if !Feature::SharedScriptMemoryLimit.is_in(change.version().unwrap_or(catalog.version())) {
            return;
        }
        let (node_id, bytes) = (
            self.group.state().node_id,
            self.script_memory
                .limit_bytes(self.memory_limits.local_bytes()),
        );
        let mut reported = catalog.script_memory_limits();
        let reported = reported.find(|(node, _)| *node == node_id);
        if reported.map_or(0, |(_, bytes)| bytes) != bytes {
            change.set_node_script_memory_limit(node_id, bytes);
        }
    }

    /// Whether the catalog has this node's script memory limit, or the limit cannot be published now because the disk
    /// is full.
    pub(super) fn has_reported_script_memory(&self, catalog: &Catalog) -> bool {
        let mut change = CatalogChange::default();
        self.report_script_memory(catalog, &mut change);
        change.rows.is_empty() || self.log.disk_full_reason().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn script_limit_mib(
        memory: u64,
        maxmemory: u64,
        address_space: Option<u64>,
        shards: u64,
    ) -> u64 {
        let host = HostResources {
            memory: memory * MIB,
            maxmemory: maxmemory * MIB,
            address_space: address_space.map(|free| free * MIB),
            shards,
        };
        host.script_heap_limit_bytes() / MIB
    }

    #[test]
    fn script_limit_is_a_fraction_of_the_memory_beyond_maxmemory() {
        assert_eq!(script_limit_mib(2048, 0, None, 1), 256);
        assert_eq!(script_limit_mib(2048, 0, None, 4), 64);
        // The sizes in the Kubernetes manifest.
        assert_eq!(script_limit_mib(2048, 1433, None, 1), 153);
        assert_eq!(script_limit_mib(2048, 4096, None, 1), 64);
        assert_eq!(script_limit_mib(64, 0, None, 8), 32);
    }

    #[test]
    fn script_limit_on_a_large_host_is_capped_by_maxmemory_and_address_space() {
        assert_eq!(script_limit_mib(65_536, 0, None, 2), 0);
        assert_eq!(script_limit_mib(0, 0, None, 2), 0);
        assert_eq!(script_limit_mib(65_536, 100, None, 2), 256);
        assert_eq!(script_limit_mib(65_536, 1000, None, 2), 1000);
        assert_eq!(script_limit_mib(65_536, 0, Some(300), 1), 64);
        assert_eq!(script_limit_mib(65_536, 0, Some(0), 1), 32);
    }
}
