//! The memory that counts toward a node's `maxmemory`.
//!
//! The server owns its process, so every allocation counts, except those of unconfirmed pops. An embedded node shares
//! the process with the application and other nodes, under an allocator that it cannot query, so only its dataset
//! counts: each core publishes the size of its own data.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crossbeam::utils::CachePadded;

use crate::data::keyspace::{Database, Keyspace};
use crate::rt::memory;

/// The source of one node's memory usage. Clones share the same counters.
#[derive(Debug, Clone, Default)]
pub enum MemoryUsage {
    /// All allocations of the process count, as in the server.
    #[default]
    Process,
    /// Only the node's data counts, as in an embedded node.
    Dataset(Arc<DatasetSize>),
}

/// The size of an embedded node's dataset.
#[derive(Debug)]
pub struct DatasetSize {
    cores: Vec<CachePadded<CoreBytes>>,
    peak_bytes: AtomicU64,
}

#[derive(Debug, Default)]
struct CoreBytes {
    shard_bytes: AtomicU64,
    /// The size of the core's data in eventually consistent databases.
    eventual_db_bytes: AtomicU64,
}

impl MemoryUsage {
    pub fn new(cores: usize) -> Self {
        if memory::is_usage_per_node() {
            return MemoryUsage::Process;
        }
        MemoryUsage::Dataset(Arc::new(DatasetSize {
            cores: (0..cores).map(|_| CachePadded::default()).collect(),
            peak_bytes: AtomicU64::new(0),
        }))
    }

    /// Bytes in use that count towards `maxmemory`. O(cores).
    #[inline]
    pub fn bytes(&self) -> u64 {
        let MemoryUsage::Dataset(dataset) = self else {
            return memory::used_bytes().saturating_sub(memory::exempt_bytes());
        };
        let cores = dataset.cores.iter();
        cores
            .map(|core| core.shard_bytes.load(Relaxed) + core.eventual_db_bytes.load(Relaxed))
            .sum()
    }

    /// Bytes in use beyond [`MemoryUsage::bytes`].
    pub fn exempt_bytes(&self) -> u64 {
        match self {
            MemoryUsage::Process => memory::exempt_bytes(),
            MemoryUsage::Dataset(_) => 0,
        }
    }

    /// The highest usage that [`MemoryUsage::sample`] has seen.
    pub fn peak_bytes(&self) -> u64 {
        match self {
            MemoryUsage::Process => memory::peak_used_bytes(),
            MemoryUsage::Dataset(dataset) => dataset.peak_bytes.load(Relaxed),
        }
    }

    /// Updates the peak, and in the server the fragmentation estimate. Called about ten times a second.
    pub fn sample(&self, cores: usize) {
        match self {
            MemoryUsage::Process => memory::sample_usage(cores),
            MemoryUsage::Dataset(dataset) => {
                dataset.peak_bytes.fetch_max(self.bytes(), Relaxed);
            }
        }
    }

    /// The size of a database in bytes. O(1).
    ///
    /// An embedded node does not count the list of dirty keys that is kept for the next checkpoint. Every eviction adds
    /// to that list, so counting it under a small limit would cause all keys to be evicted.
    pub fn database_bytes(&self, db: &Database) -> u64 {
        match self {
            MemoryUsage::Process => db.memory_bytes() as u64,
            MemoryUsage::Dataset(_) => {
                (db.table().allocated_bytes() + db.entry_bytes() + db.expiry_bytes()) as u64
            }
        }
    }

    /// Publishes the size of a core's data. Without a `keyspace`, the shard's previous size is kept. O(databases).
    #[inline]
    pub fn publish(
        &self,
        core: usize,
        keyspace: Option<&Keyspace>,
        eventual_db_bytes: impl FnOnce() -> usize,
    ) {
        let MemoryUsage::Dataset(dataset) = self else {
            return;
        };
        let core = &dataset.cores[core];
        if let Some(keyspace) = keyspace {
            let sizes = keyspace.databases().map(|db| self.database_bytes(db));
            core.shard_bytes.store(sizes.sum(), Relaxed);
        }
        core.eventual_db_bytes
            .store(eventual_db_bytes() as u64, Relaxed);
    }
}
