//! An LRU cache of snapshots of the Lua VM's memory, each taken after a script was compiled or a library was loaded.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use foldhash::fast::RandomState;
use hashbrown::{Equivalent, HashMap};

use crate::base::limits::{COMPILED_SCRIPTS_SHARE, SCRIPT_CACHE_BYTES_MAX};

use super::engine::{BaseSnapshotKey, VmSnapshot};

/// The size of the caches of all VMs, and its limit.
static TOTAL_BYTES: AtomicUsize = AtomicUsize::new(0);
static TOTAL_BYTES_MAX: AtomicUsize = AtomicUsize::new(COMPILED_SCRIPTS_SHARE.bytes_max);

/// Limits the caches of all VMs together. A cache still keeps its newest snapshot.
pub fn set_compiled_bytes_max(bytes: usize) {
    TOTAL_BYTES_MAX.store(bytes, Relaxed);
}

/// The size of the caches of all VMs. O(1).
pub fn total_compiled_bytes() -> usize {
    TOTAL_BYTES.load(Relaxed)
}

/// A cached script or library, as [`Cache::retain`] shows it.
pub struct Compiled<'c> {
    /// A library's name, or the SHA-1 of a script.
    pub name: &'c [u8],
    pub is_library: bool,
    /// It has not run since the last [`Cache::start_idle_period`].
    pub is_idle: bool,
}

/// Identifies a snapshot by what it was built from: a base snapshot (the empty sandbox), and a script or library.
#[derive(Clone, Copy)]
pub struct CacheKey<'k> {
    pub base: BaseSnapshotKey,
    /// A library's name, or the SHA-1 of a script.
    pub name: &'k [u8],
    /// A library's source, since another library with the same name may replace it. Empty for a script, whose SHA-1
    /// identifies its source.
    pub source: &'k [u8],
}

#[derive(PartialEq, Eq)]
struct OwnedKey {
    base: BaseSnapshotKey,
    name: Box<[u8]>,
}

impl std::hash::Hash for OwnedKey {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        (self.base, &*self.name).hash(state);
    }
}

impl std::hash::Hash for CacheKey<'_> {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        (self.base, self.name).hash(state);
    }
}

impl Equivalent<OwnedKey> for CacheKey<'_> {
    fn equivalent(&self, name: &OwnedKey) -> bool {
        self.base == name.base && *self.name == *name.name
    }
}

struct CacheEntry {
    snapshot: VmSnapshot,
    source: Box<[u8]>,
    /// The cache's use counter at the last access.
    last_use: u64,
}

impl CacheEntry {
    fn size_bytes(&self) -> usize {
        self.snapshot.bytes.len() + self.source.len()
    }
}

/// The snapshot cache. Its contents affect only speed, never results, so they may differ between replicas.
#[derive(Default)]
pub struct Cache {
    snapshots: HashMap<OwnedKey, CacheEntry, RandomState>,
    bytes: usize,
    use_counter: u64,
    /// The use counter at the last [`Cache::start_idle_period`].
    idle_up_to_use: u64,
}

impl Cache {
    pub fn get(&mut self, key: CacheKey<'_>) -> Option<&VmSnapshot> {
        self.use_counter += 1;
        let entry = self.snapshots.get_mut(&key)?;
        entry.last_use = self.use_counter;
        (*entry.source == *key.source).then_some(&entry.snapshot)
    }

    /// The size of the scripts' snapshots, and of the libraries'. O(snapshots).
    pub fn script_and_library_bytes(&self) -> (usize, usize) {
        let libraries = self.snapshots.iter().filter(|(key, _)| key.base.is_library);
        let library_bytes = libraries.map(|(_, entry)| entry.size_bytes()).sum();
        (self.bytes - library_bytes, library_bytes)
    }

    /// Inserts a snapshot, evicting the least recently used ones to stay within the size limit.
    pub fn put(&mut self, key: CacheKey<'_>, snapshot: VmSnapshot) -> &VmSnapshot {
        let name = OwnedKey {
            base: key.base,
            name: key.name.into(),
        };
        let entry = CacheEntry {
            snapshot,
            source: key.source.into(),
            last_use: self.use_counter,
        };
        if let Some(old) = self.snapshots.remove(&key) {
            self.subtract(old.size_bytes());
        }
        self.bytes += entry.size_bytes();
        TOTAL_BYTES.fetch_add(entry.size_bytes(), Relaxed);
        while self.bytes > SCRIPT_CACHE_BYTES_MAX
            || total_compiled_bytes() > TOTAL_BYTES_MAX.load(Relaxed)
        {
            let oldest = self
                .snapshots
                .iter()
                .min_by_key(|(_, entry)| entry.last_use);
            let Some((name, _)) = oldest else { break };
            let oldest = CacheKey {
                base: name.base,
                name: &name.name.clone(),
                source: &[],
            };
            if let Some(entry) = self.snapshots.remove(&oldest) {
                self.subtract(entry.size_bytes());
            }
        }
        &self.snapshots.entry(name).or_insert(entry).snapshot
    }

    /// Drops the snapshots for which `keep` returns false.
    pub fn retain(&mut self, keep: impl Fn(Compiled<'_>) -> bool) {
        let dropped = self.snapshots.extract_if(|key, entry| {
            !keep(Compiled {
                name: &key.name,
                is_library: key.base.is_library,
                is_idle: entry.last_use <= self.idle_up_to_use,
            })
        });
        let bytes = dropped.map(|(_, entry)| entry.size_bytes()).sum();
        self.subtract(bytes);
    }

    /// Makes every snapshot count as idle until its next use.
    pub fn start_idle_period(&mut self) {
        self.idle_up_to_use = self.use_counter;
    }

    fn subtract(&mut self, bytes: usize) {
        self.bytes -= bytes;
        TOTAL_BYTES.fetch_sub(bytes, Relaxed);
    }
}
