//! An LRU cache of VM images (snapshots of Lua's memory) for compiled scripts and loaded libraries.

use foldhash::fast::RandomState;
use hashbrown::{Equivalent, HashMap};

use crate::base::limits::SCRIPT_CACHE_BYTES_MAX;

use super::engine::{BaseImageKey, Image};

/// Identifies an image by what it was built from: a base image, and a script or library.
#[derive(Clone, Copy)]
pub struct CacheKey<'k> {
    pub base: BaseImageKey,
    /// A library's name, or the SHA-1 of a script.
    pub name: &'k [u8],
    /// A library's source, since another library with the same name may replace it. Empty for a script, whose SHA-1
    /// identifies its source.
    pub source: &'k [u8],
}

#[derive(PartialEq, Eq)]
struct OwnedKey {
    base: BaseImageKey,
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
    image: Image,
    source: Box<[u8]>,
    /// The cache's use counter at the last access.
    used_at: u64,
}

impl CacheEntry {
    fn size_bytes(&self) -> usize {
        self.image.bytes.len() + self.source.len()
    }
}

/// The image cache. Its contents affect only speed, never results, so they may differ between replicas.
#[derive(Default)]
pub struct Cache {
    images: HashMap<OwnedKey, CacheEntry, RandomState>,
    bytes: usize,
    use_counter: u64,
}

impl Cache {
    pub fn get(&mut self, key: CacheKey<'_>) -> Option<&Image> {
        self.use_counter += 1;
        let entry = self.images.get_mut(&key)?;
        entry.used_at = self.use_counter;
        (*entry.source == *key.source).then_some(&entry.image)
    }

    /// Inserts an image, evicting the least recently used ones to stay within the size limit.
    pub fn put(&mut self, key: CacheKey<'_>, image: Image) -> &Image {
        let name = OwnedKey {
            base: key.base,
            name: key.name.into(),
        };
        let entry = CacheEntry {
            image,
            source: key.source.into(),
            used_at: self.use_counter,
        };
        if let Some(old) = self.images.remove(&key) {
            self.bytes -= old.size_bytes();
        }
        self.bytes += entry.size_bytes();
        while self.bytes > SCRIPT_CACHE_BYTES_MAX {
            let oldest = self.images.iter().min_by_key(|(_, entry)| entry.used_at);
            let Some((name, _)) = oldest else { break };
            let oldest = CacheKey {
                base: name.base,
                name: &name.name.clone(),
                source: &[],
            };
            if let Some(entry) = self.images.remove(&oldest) {
                self.bytes -= entry.size_bytes();
            }
        }
        &self.images.entry(name).or_insert(entry).image
    }
}
